//! Runs one attempt: samples every benchmark, in turn with the work that it is compared with.
//!
//! A sample is the time of the work, divided by the time of the fixed work. Each time is the lower quartile of short
//! batches. Disturbances only make a batch longer, and most batches are too short to be disturbed.
//!
//! Uses `noise` and `operations`. Tests: in this file.

use std::time::Duration;

use engine::env::Env;

use crate::noise::{self, fixed};
use crate::operations::{Operation, Stand, stands};
use crate::paths;
use crate::sampled::Sampled;
use crate::work::{Path, Work};

/// The approximate length of a batch.
const BATCH: Duration = Duration::from_micros(200);

/// The number of batches in a sample.
const BATCHES: usize = 12;

/// How many runs of an operation and its baseline make one sample.
const PAIRS: usize = 24;

/// The same for a burst, which is long.
const BURSTS: usize = 6;

/// The same for a read, which is short.
const READS: usize = 200;

/// The samples in one attempt, for a path and for an operation.
const SAMPLES: (usize, usize) = (10, 5);

/// Samples the `wanted` benchmarks. Slows down the `planted` one.
pub async fn attempt(env: &Env, wanted: impl Fn(&str) -> bool, planted: Option<&str>, mut told: impl FnMut(Sampled)) {
    let began = env.now();
    let clock = || env.now().since(began);
    for all in [&noise::ALL[..], &paths::ALL[..]] {
        if all.iter().any(|path| wanted(path.name)) {
            // Run all paths, because the other paths in the process change a path's time by a few percent.
            let all = all.iter().map(|path| if planted == Some(path.name) { path.planted() } else { *path });
            let sampled = sampled(&clock, Batch::of(&clock, fixed()), all.collect());
            sampled.into_iter().filter(|sampled| wanted(&sampled.name)).for_each(&mut told);
        }
    }
    for members in [1, 3] {
        let named: Vec<_> = stands().filter(|(stand, _, name)| *stand == members && wanted(name)).collect();
        if named.is_empty() {
            continue;
        }
        let mut stand = Box::pin(Stand::open(members)).await;
        for (_, operation, name) in named {
            if planted == Some(name.as_str()) {
                stand.plant(operation);
            }
            let requests = stand.requests(operation).await;
            let mut samples = Vec::with_capacity(SAMPLES.1);
            let pairs = match operation {
                Operation::Burst => BURSTS,
                Operation::Get => READS,
                _ => PAIRS,
            };
            for _ in 0..SAMPLES.1 {
                let (mut work, mut floor) = (Vec::new(), Vec::new());
                for _ in 0..pairs {
                    floor.push(took(env, &mut stand, operation.floor()).await);
                    work.push(took(env, &mut stand, operation).await);
                }
                samples.push(quartile(work) / quartile(floor));
            }
            told(Sampled { name, requests, samples });
        }
    }
}

async fn took(env: &Env, stand: &mut Stand, operation: Operation) -> f64 {
    let began = env.now();
    stand.once(operation).await;
    env.now().since(began).as_secs_f64()
}

/// Returns the time since a fixed start.
type Clock<'a> = &'a dyn Fn() -> Duration;

/// Samples paths, each in turn with the same fixed work.
fn sampled(clock: Clock<'_>, mut against: Batch, paths: Vec<Path>) -> Vec<Sampled> {
    let mut batches: Vec<Batch> = paths.iter().map(|path| Batch::of(clock, path.warm())).collect();
    let mut found: Vec<Vec<f64>> = vec![Vec::new(); paths.len()];
    // Alternate between the paths. A short disturbance then affects one sample of many paths, not all samples of one.
    for _ in 0..SAMPLES.0 {
        for (batch, samples) in batches.iter_mut().zip(&mut found) {
            samples.push(sample(clock, batch, &mut against));
        }
    }
    let told = |(path, samples): (Path, _)| Sampled { name: path.name.to_owned(), requests: 0, samples };
    paths.into_iter().zip(found).map(told).collect()
}

/// Work, and its number of runs in a batch.
struct Batch {
    work: Box<dyn Work>,
    times: usize,
}

impl Batch {
    fn of(clock: Clock<'_>, work: Box<dyn Work>) -> Batch {
        let mut batch = Batch { work, times: 1 };
        while batch.took(clock) < BATCH && batch.times < 1 << 20 {
            batch.times *= 2;
        }
        batch
    }

    fn took(&mut self, clock: Clock<'_>) -> Duration {
        self.work.prepare(self.times);
        let began = clock();
        self.work.run();
        clock().saturating_sub(began)
    }

    fn each(&mut self, clock: Clock<'_>) -> f64 {
        self.took(clock).as_secs_f64() / self.times as f64
    }
}

fn sample(clock: Clock<'_>, batch: &mut Batch, against: &mut Batch) -> f64 {
    let (mut work, mut fixed) = (Vec::new(), Vec::new());
    for _ in 0..BATCHES {
        fixed.push(against.each(clock));
        work.push(batch.each(clock));
    }
    quartile(work) / quartile(fixed)
}

/// The lower quartile.
fn quartile(mut times: Vec<f64>) -> f64 {
    times.sort_unstable_by(f64::total_cmp);
    times[times.len() / 4]
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use super::*;
    use crate::baseline::Baseline;
    use crate::judge::{Sight, judge, to_write};
    use crate::verdict::Wrong;
    use crate::work::on;

    #[test]
    fn what_an_attempt_says_is_read_again() {
        let sampled =
            Sampled { name: "one broker: renew a seat".into(), requests: 1, samples: vec![1.25, 3.5e-3, f64::NAN] };
        let read = Sampled::parse(&sampled.line()).unwrap();
        assert_eq!((&read.name, read.requests, &read.samples[..2]), (&sampled.name, 1, &sampled.samples[..2]));
        assert!(read.samples[2].is_nan(), "and judged where all samples are");
        assert_eq!(Sampled::parse("name\t1"), None);
        assert_eq!(Sampled::parse("name\t1\tx"), None);
    }

    #[test]
    fn a_disturbed_batch_does_not_move_the_quartile() {
        assert_eq!(quartile(vec![1.0, 1.0, 9.0, 1.0, 1.0, 50.0, 1.0, 2.0]), 1.0);
    }

    thread_local! {
        /// The simulated time of this thread's work, in nanoseconds.
        static TAKEN: Cell<u64> = const { Cell::new(0) };
    }

    /// A path whose run takes about two microseconds of simulated time.
    const TAKING: Path =
        Path::quick("taking", || on((), |()| TAKEN.set(TAKEN.get() + 2_000 + TAKEN.get() * 7_919 % 41)));

    /// The gate's samples of this path, with fixed work of one microsecond.
    fn taken(path: Path) -> Sampled {
        let clock = || Duration::from_nanos(TAKEN.get());
        let against = || Batch::of(&clock, on((), |()| TAKEN.set(TAKEN.get() + 1_000)));
        let mut sampled = sampled(&clock, against(), vec![path]);
        for _ in 1..7 {
            let again = super::sampled(&clock, against(), vec![path]).swap_remove(0);
            sampled[0].samples.extend(again.samples);
        }
        sampled.swap_remove(0)
    }

    #[test]
    fn a_planted_path_fails_the_timed_gate_and_the_same_path_without_does_not() {
        let baseline = Baseline {
            rows: vec![("taking".to_owned(), to_write(&taken(TAKING)).expect("a row"))],
            ..Baseline::default()
        };
        for _ in 0..10 {
            assert_eq!(judge(&taken(TAKING), &baseline, 0.0), Ok(Sight::Sharp));
            let planted = judge(&taken(TAKING.planted()), &baseline, 0.0);
            let Err(Wrong::Changed(why)) = planted else { panic!("{planted:?}") };
            assert!(why.starts_with("taking: +"), "{why}");
        }
    }
}
