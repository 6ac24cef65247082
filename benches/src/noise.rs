//! Measures the noise of a machine before any comparison.
//!
//! Two kinds of constant work are sampled like every path. The first is the fixed work, compared with itself. Above a
//! limit, its noise widens the limits of all benchmarks, and no baseline is written. The second is work on memory, compared
//! with the fixed work. Other programs on the same core slow it through the shared caches. Its noise is only printed,
//! because the effect differs between benchmarks. Each benchmark's own interval shows it.
//!
//! Tests: in this file.

use std::fmt;

use crate::judge::Interval;
use crate::sampled::Sampled;
use crate::work::{Path, Work, on};

/// The limit in percent. Above it, no baseline is written, and the measured noise widens all limits.
pub const MOST: f64 = 1.5;

const ITSELF: &str = "noise: the fixed work against itself";

const MEMORY: &str = "noise: memory against the fixed work";

/// The work that measures the noise.
pub const ALL: [Path; 2] = [Path::quick(ITSELF, fixed), Path::quick(MEMORY, memory)];

/// The apparent change of constant work, in percent.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Noise {
    /// The largest apparent difference of the fixed work to itself.
    pub itself: f64,
    /// Half the width of the interval of the work on memory.
    pub memory: f64,
}

impl Noise {
    /// Computes the noise from a round of [`ALL`].
    ///
    /// # Errors
    /// If a sample is missing.
    pub fn of(found: &[Sampled]) -> Result<Noise, String> {
        let interval = |name: &str| {
            let sampled = found.iter().find(|sampled| sampled.name == name);
            let sampled = sampled.ok_or_else(|| format!("{name}: missing from this run"))?;
            Interval::of(&sampled.samples).map_err(|why| format!("{name}: {why}"))
        };
        let (itself, memory) = (interval(ITSELF)?, interval(MEMORY)?);
        let itself = 100.0 * (itself.low - 1.0).abs().max((itself.high - 1.0).abs());
        Ok(Noise { itself, memory: memory.percent() })
    }

    /// Whether the noise is above the limit.
    pub fn is_too_much(&self) -> bool {
        self.itself > MOST
    }

    /// By how many percent the limits are widened.
    pub fn widens(&self) -> f64 {
        if self.is_too_much() { self.itself } else { 0.0 }
    }
}

impl fmt::Display for Noise {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Noise { itself, memory } = self;
        write!(out, "fixed work {itself:.2} %, at most {MOST} %; memory {memory:.2} %")
    }
}

/// Fixed work of about a microsecond, similar to the paths: multiplications, branches on bytes, an allocation and a copy. A
/// chain of dependent steps would not work. It leaves most of the core idle, so another thread of that core slows the paths
/// by a half, but not the chain.
pub(crate) fn fixed() -> Box<dyn Work> {
    let bytes: [u8; 512] = std::array::from_fn(|n| (n * 37 % 251) as u8);
    on(bytes, |bytes| {
        let mut lanes = [0xcbf2_9ce4_8422_2325_u64; 4];
        for four in bytes.chunks_exact(lanes.len()) {
            for (lane, byte) in lanes.iter_mut().zip(four) {
                *lane = (*lane ^ u64::from(*byte)).wrapping_mul(0x0100_0000_01b3);
            }
        }
        let text: Vec<u8> = bytes.iter().filter(|byte| byte.is_ascii_graphic()).copied().collect();
        std::hint::black_box((lanes, text));
    })
}

/// Work on memory, similar to the paths: allocates the pieces of a record, writes and reads them. It copies from no block
/// of its own, because the position of such a block changed the time by 20 %.
fn memory() -> Box<dyn Work> {
    let mut first = 0_u8;
    on((), move |()| {
        first = first.wrapping_add(1);
        let pieces: [Vec<u8>; 6] = std::array::from_fn(|n| vec![first; 24 + 31 * n]);
        std::hint::black_box(pieces.iter().map(|piece| u64::from(piece[piece.len() / 2])).sum::<u64>());
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn found(itself: f64, memory: [f64; 2]) -> [Sampled; 2] {
        let sampled = |name: &str, samples| Sampled { name: name.to_owned(), requests: 0, samples };
        [sampled(ITSELF, vec![itself; 35]), sampled(MEMORY, [vec![memory[0]; 18], vec![memory[1]; 17]].concat())]
    }

    #[test]
    fn a_noise_widens_the_limits_only_where_it_is_too_much() {
        for quiet in [found(0.999, [2.0, 2.02]), found(0.999, [2.0, 2.5])] {
            let quiet = Noise::of(&quiet).unwrap();
            assert_eq!((quiet.is_too_much(), quiet.widens()), (false, 0.0), "{quiet}");
        }
        let loud = Noise::of(&found(0.96, [2.0, 2.16])).unwrap();
        assert!(loud.is_too_much() && (3.8..4.2).contains(&loud.widens()), "{loud}");
        assert!((3.8..4.2).contains(&loud.memory), "{loud}");
    }

    #[test]
    fn a_noise_that_was_not_measured_is_no_quiet() {
        let [itself, memory] = found(1.0, [2.0, 2.0]);
        assert!(Noise::of(std::slice::from_ref(&itself)).is_err());
        assert!(Noise::of(&[itself, Sampled { samples: vec![f64::NAN], ..memory }]).is_err());
    }
}
