//! Decides whether a step has enough independent samples for a verdict on a percentile.
//!
//! `docs/measuring/capacity.md` has the method. Tests: at the end of this file.

use crate::measure::histogram::Percentile;
use crate::measure::stats::gamma;

/// The error probability of each bound.
const DOUBT: f64 = 0.025;

/// Fewer independent samples than this may all be stalls of the machine.
const FEW_SAMPLES: f64 = 3.0;

/// The answers above the limit of one service level. Those of one second are one sample, because a burst or a stall delays them
/// together.
#[derive(Debug)]
pub(super) struct Tail {
    percentile: Percentile,
    answers: u64,
    slow: u64,
    /// The sum of the squared sizes of the samples.
    variance: f64,
    /// The size that a further sample may have.
    largest: u64,
}

impl Tail {
    /// `burst` operations are sent together.
    pub(super) fn new(percentile: Percentile, burst: u64) -> Tail {
        Tail { percentile, answers: 0, slow: 0, variance: 0.0, largest: burst.max(1) }
    }

    /// Takes the step's totals after another second. Returns whether that second had slow answers.
    pub(super) fn update(&mut self, answers: u64, slow: u64) -> bool {
        let sample = slow.saturating_sub(self.slow);
        self.answers = answers;
        self.slow = slow;
        self.largest = self.largest.max(sample);
        self.variance += (sample as f64).powi(2);
        sample > 0
    }

    fn allowed(&self) -> f64 {
        self.answers as f64 / self.percentile.needs() as f64
    }

    /// With how many times as many answers the level would clearly hold, if no further one were slow.
    pub(super) fn times_needed(&self) -> f64 {
        let unseen = self.largest as f64;
        gamma(1.0 - DOUBT, self.slow as f64 + unseen, self.variance + unseen * unseen) / self.allowed()
    }

    pub(super) fn clearly_holds(&self) -> bool {
        self.times_needed() <= 1.0
    }

    pub(super) fn misses(&self) -> bool {
        self.slow as f64 > self.allowed()
    }

    pub(super) fn clearly_misses(&self) -> bool {
        self.misses_repeatedly() && gamma(DOUBT, self.slow as f64, self.variance) > self.allowed()
    }

    /// Whether slow answers keep the level from clearly holding. Without any, only more samples would help.
    pub(super) fn is_close(&self) -> bool {
        self.slow > 0 && !self.clearly_holds()
    }

    /// Whether the level is missed, and not by one or two stalls.
    pub(super) fn misses_repeatedly(&self) -> bool {
        self.misses() && (self.slow as f64).powi(2) >= FEW_SAMPLES * self.variance
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Bursts of 87 renewals. `slow` has the slow bursts of each second that had any.
    fn tail(bursts: u64, slow: &[u64]) -> Tail {
        let mut tail = Tail::new(Percentile::P99, 87);
        for seconds in 0..=slow.len() {
            tail.update(bursts * 87, slow[..seconds].iter().sum::<u64>() * 87);
        }
        tail
    }

    #[test]
    fn verdict_is_clear_only_with_enough_bursts() {
        for (bursts, slow, holds_and_misses) in [
            (97, &[1][..], (false, false)),
            (360, &[], (false, false)),
            (370, &[], (true, false)),
            (800, &[1; 2], (true, false)),
            (800, &[2], (false, false)),
            (400, &[1; 6], (false, false)),
            (400, &[1; 10], (false, true)),
            (400, &[300], (false, false)),
        ] {
            let tail = tail(bursts, slow);
            assert_eq!((tail.clearly_holds(), tail.clearly_misses()), holds_and_misses, "{bursts} {slow:?}");
        }
    }

    #[test]
    fn miss_by_one_stall_is_not_repeated() {
        let misses = [&[1; 6][..], &[1, 9, 1], &[1; 3]].map(|slow| tail(400, slow).misses_repeatedly());
        assert_eq!(misses, [true, false, false]);
    }
}
