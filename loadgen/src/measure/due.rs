//! The measured operations of one kind, by the interval in which they were due. They become the interval log.
//!
//! An operation that was dropped or never ended has no end time, but it has a due time. So each interval knows all of its
//! operations without an answer. Uses [`crate::measure::timeline`]. Tests: in this file.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::measure::histogram::{TOP, nanos};
use crate::measure::timeline::{Period, Timeline};

/// Intervals last one second in a run of up to ten minutes. In a longer run, they are wider.
pub(crate) type DueTimeline = Timeline<DueInterval, 600>;

/// The bits that HdrHistogram keeps of a value, for three digits.
const SIGNIFICANT_BITS: u32 = 11;

/// The buckets between a latency and its double.
const BUCKETS_PER_DOUBLING: u64 = 1 << (SIGNIFICANT_BITS - 1);

/// The operations that were due in one interval.
#[derive(Clone, Debug, Default)]
pub(crate) struct DueInterval {
    scheduled: u64,
    /// The number of answers in each bucket. A full histogram would take 200 KB for each interval.
    answers: BTreeMap<u16, u32>,
}

impl DueInterval {
    pub(crate) fn schedule(&mut self) {
        self.scheduled += 1;
    }

    /// Counts a yes or a no.
    pub(crate) fn answer(&mut self, latency: Duration) {
        *self.answers.entry(bucket_of(nanos(latency.min(TOP)))).or_default() += 1;
    }

    /// Each latency in nanoseconds, to three digits, with its number of answers.
    pub(crate) fn answers(&self) -> impl Iterator<Item = (u64, u64)> {
        self.answers.iter().map(|(bucket, count)| (lowest_in(*bucket), u64::from(*count)))
    }

    pub(crate) fn unanswered(&self) -> u64 {
        self.scheduled.saturating_sub(self.answers().map(|(_, count)| count).sum())
    }
}

impl Period for DueInterval {
    fn join(&mut self, next: &DueInterval) {
        self.scheduled += next.scheduled;
        for (bucket, count) in &next.answers {
            *self.answers.entry(*bucket).or_default() += count;
        }
    }
}

fn bucket_of(ns: u64) -> u16 {
    let dropped_bits = (u64::BITS - ns.leading_zeros()).saturating_sub(SIGNIFICANT_BITS);
    let bucket = u64::from(dropped_bits) * BUCKETS_PER_DOUBLING + (ns >> dropped_bits);
    u16::try_from(bucket).expect("64 bits have 56,320 buckets")
}

fn lowest_in(bucket: u16) -> u64 {
    let bucket = u64::from(bucket);
    let dropped_bits = (bucket / BUCKETS_PER_DOUBLING).saturating_sub(1);
    (bucket - dropped_bits * BUCKETS_PER_DOUBLING) << dropped_bits
}

#[cfg(test)]
mod tests {
    use hdrhistogram::Histogram;

    use super::*;

    #[test]
    fn buckets_are_those_of_hdrhistogram() {
        let histogram = Histogram::<u64>::new_with_bounds(1, nanos(TOP), 3).unwrap();
        for ns in (0..5_000).chain([999_999, 1 << 20, 15_100_000, nanos(TOP)]) {
            assert_eq!(lowest_in(bucket_of(ns)), histogram.lowest_equivalent(ns), "{ns}");
        }
    }

    #[test]
    fn long_run_has_wider_intervals_and_loses_no_operation() {
        let mut timeline = DueTimeline::default();
        for second in 0..5_000 {
            let interval = timeline.at(Duration::from_secs(second));
            interval.schedule();
            interval.schedule();
            interval.answer(Duration::from_millis(1));
        }
        let intervals: Vec<DueInterval> = timeline.periods(timeline.width).map(|(_, interval)| interval).collect();
        assert_eq!(timeline.width, Duration::from_secs(16));
        assert_eq!(intervals.iter().map(DueInterval::unanswered).sum::<u64>(), 5_000);
        assert_eq!(intervals.iter().flat_map(DueInterval::answers).map(|(_, count)| count).sum::<u64>(), 5_000);
    }
}
