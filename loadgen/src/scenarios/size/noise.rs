//! Reads what the machine does to a step: stolen CPU time, stalls of the disk, and the speed of a core.
//!
//! Uses the totals of [`crate::measure::sampler`]. Tests: at the end of this file.

use std::time::Duration;

use serde::Serialize;

use crate::harness::run::Run;
use crate::measure::histogram::nanos;
use crate::measure::speed::fixed_work;
use crate::measure::stats::spread;
use crate::support::units::{plural, time};

/// A shorter loss within a second is no stall. The kernel counts stolen time in steps of 10 ms, and adds up all cores.
const STALL_MIN: Duration = Duration::from_millis(20);

/// A core's speed is named when it differs by this factor between steps.
const SPEED_CHANGE: f64 = 1.2;

/// The noise of one step. `docs/measuring/report.md` describes the fields.
#[derive(Clone, Debug, Default, PartialEq, Serialize)]
pub(super) struct Noise {
    pub(super) slow_seconds: u64,
    pub(super) stolen_cpu: Option<Stalls>,
    pub(super) disk: Option<Stalls>,
    pub(super) fixed_work_ns: Option<u64>,
}

/// The stalls of one kind in the seconds with slow answers.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize)]
pub(super) struct Stalls {
    pub(super) seconds: u64,
    pub(super) longest_ns: u64,
}

struct Reading {
    /// Whether answers were slow since the last reading.
    is_slow: bool,
    /// The totals of stolen time and of waits for the disk.
    lost: [Option<Duration>; 2],
    fixed_work: Option<Duration>,
}

/// One reading for each second of a step.
#[derive(Default)]
pub(super) struct NoiseReadings(Vec<Reading>);

impl NoiseReadings {
    pub(super) fn read(&mut self, run: &Run, is_slow: bool) {
        let lost = run.sampler.stolen_and_disk_wait();
        self.0.push(Reading { is_slow, lost, fixed_work: lost[0].map(|_| fixed_work(&run.env)) });
    }

    /// The disk of this machine matters only if it `has_brokers`.
    pub(super) fn noise(&self, has_brokers: bool, cores: usize) -> Noise {
        let seconds = |kind: usize| {
            let second =
                |two: &[Reading]| Some((two[1].is_slow, two[1].lost[kind]?.saturating_sub(two[0].lost[kind]?)));
            self.0.windows(2).map(second).collect::<Option<Vec<_>>>().filter(|seconds| !seconds.is_empty())
        };
        let disk = seconds(1).filter(|_| has_brokers).and_then(|seconds| {
            // Brokers always wait for their syncs, and longer in a busy second.
            let usual = median(seconds.iter().map(|(_, waited)| *waited))?;
            Some(stalls(&seconds, usual, STALL_MIN.max(usual / 2)))
        });
        Noise {
            slow_seconds: self.0.iter().filter(|reading| reading.is_slow).count() as u64,
            stolen_cpu: seconds(0).map(|seconds| stalls(&seconds, Duration::ZERO, STALL_MIN * cores.max(2) as u32 / 2)),
            disk,
            fixed_work_ns: median(self.0.iter().filter_map(|reading| reading.fixed_work)).map(nanos),
        }
    }
}

fn median(times: impl Iterator<Item = Duration>) -> Option<Duration> {
    spread(&Vec::from_iter(times.map(|time| time.as_secs_f64()))).map(|(median, ..)| Duration::from_secs_f64(median))
}

fn stalls(seconds: &[(bool, Duration)], usual: Duration, least: Duration) -> Stalls {
    let slow = seconds.iter().filter(|(is_slow, _)| *is_slow);
    let stalls = slow.map(|(_, lost)| lost.saturating_sub(usual)).filter(|excess| *excess >= least);
    Stalls { seconds: stalls.clone().count() as u64, longest_ns: stalls.max().map_or(0, nanos) }
}

/// Names the noise of these steps. Empty if nothing was slow, or the system does not report it.
pub(super) fn sentence(steps: &[&Noise]) -> String {
    let slow: u64 = steps.iter().map(|step| step.slow_seconds).sum();
    if slow == 0 {
        return String::new();
    }
    let slow = plural(slow, "second", "seconds");
    let stalls = |what: &str, of: fn(&Noise) -> Option<Stalls>| {
        let each = steps.iter().filter_map(|step| of(step));
        let seconds: u64 = each.clone().map(|stalls| stalls.seconds).sum();
        let longest = time(each.map(|stalls| stalls.longest_ns).max()?);
        (seconds > 0).then(|| format!("{what} in {seconds} of {slow} with slow answers (up to {longest} lost)"))
    };
    let works = Vec::from_iter(steps.iter().filter_map(|step| step.fixed_work_ns).map(|ns| ns as f64));
    let change = spread(&works).map(|(_, least, most)| most / least).filter(|change| *change >= SPEED_CHANGE);
    let causes = [
        stalls("the hypervisor stole CPU time", |step| step.stolen_cpu),
        stalls("the disk stalled", |step| step.disk),
        change.map(|change| format!("a core's speed varied by a factor of {change:.1}")),
    ];
    match Vec::from_iter(causes.into_iter().flatten()).join(", and ") {
        causes if causes.is_empty() && steps.iter().all(|step| step.disk.is_none()) => String::new(),
        causes if causes.is_empty() => " The slow answers had no stolen CPU time or disk stall.".to_owned(),
        causes => format!(" This machine has **noise**: {causes}."),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each second has whether it was slow, and its milliseconds of stolen time and of waits for the disk.
    fn readings(work_us: u64, seconds: &[(bool, u64, u64)]) -> NoiseReadings {
        let mut totals = [500, 7000];
        let read = |&(is_slow, stolen, disk): &(bool, u64, u64)| {
            totals = [totals[0] + stolen, totals[1] + disk];
            let lost = totals.map(|ms| Some(Duration::from_millis(ms)));
            Reading { is_slow, lost, fixed_work: Some(Duration::from_micros(work_us)) }
        };
        NoiseReadings([(false, 0, 100); 6].iter().chain(seconds).map(read).collect())
    }

    #[test]
    fn noise_is_named_only_for_seconds_with_slow_answers() {
        let quiet = readings(100, &[(false, 900, 900), (true, 10, 140)]).noise(true, 2);
        assert_eq!(sentence(&[&quiet]), " The slow answers had no stolen CPU time or disk stall.");
        let noisy = readings(160, &[(true, 80, 100), (true, 30, 400)]);
        assert_eq!(
            sentence(&[&quiet, &noisy.noise(true, 2)]),
            " This machine has **noise**: the hypervisor stole CPU time in 2 of 3 seconds with slow answers (up to 80.0 ms lost), and \
             the disk stalled in 1 of 3 seconds with slow answers (up to 300 ms lost), and a core's speed varied by a factor of 1.6."
        );
        assert_eq!(sentence(&[&noisy.noise(false, 32)]), "", "the disk of other brokers is unknown");
        assert_eq!(sentence(&[&Noise { slow_seconds: 1, ..Noise::default() }]), "", "unknown noise is not no noise");
    }
}
