//! Counts the times of one group of operations, in fixed buckets.
//!
//! Tests: in this file.

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;

/// The bounds between 100 and 1,000. Each is at most a tenth above the last, which limits the error of a quantile.
const DECADE: [u32; 25] = [
    100, 110, 120, 132, 145, 159, 174, 191, 209, 229, 251, 275, 302, 331, 363, 398, 437, 479, 525, 575, 631, 692, 759,
    832, 912,
];

/// Wider buckets for rare times, in microseconds. Every bucket is a series for each node and group.
const SHORT_BOUNDS: [u32; 5] = [40, 48, 58, 69, 83];
const LONG_BOUNDS: [u32; 5] = [20_900_000, 27_500_000, 36_300_000, 47_900_000, 63_100_000];

/// How many bounds follow [`DECADE`]: those from 100 µs to 15.9 s.
const DENSE_BOUNDS: usize = 5 * DECADE.len() + 6;

/// The upper bounds of the buckets, in microseconds.
pub(super) const BOUNDS_US: [u32; SHORT_BOUNDS.len() + DENSE_BOUNDS + LONG_BOUNDS.len()] = {
    let mut bounds = [0; SHORT_BOUNDS.len() + DENSE_BOUNDS + LONG_BOUNDS.len()];
    let mut index = 0;
    while index < bounds.len() {
        bounds[index] = match index.checked_sub(SHORT_BOUNDS.len()) {
            None => SHORT_BOUNDS[index],
            Some(step) if step < DENSE_BOUNDS => DECADE[step % DECADE.len()] * 10_u32.pow((step / DECADE.len()) as u32),
            Some(step) => LONG_BOUNDS[step - DENSE_BOUNDS],
        };
        index += 1;
    }
    bounds
};

/// The last bucket has no bound.
const BUCKETS: usize = BOUNDS_US.len() + 1;

/// The counters of one group.
#[derive(Debug)]
pub(crate) struct LatencyHistogram {
    counts: [AtomicU64; BUCKETS],
    /// In microseconds. Nanoseconds would overflow within a month, with 10,000 operations always under way.
    sum_us: AtomicU64,
}

impl Default for LatencyHistogram {
    fn default() -> LatencyHistogram {
        LatencyHistogram { counts: [const { AtomicU64::new(0) }; BUCKETS], sum_us: AtomicU64::new(0) }
    }
}

impl LatencyHistogram {
    pub(crate) fn add(&self, took: Duration) {
        let micros = u64::from(took.subsec_nanos().div_ceil(1000));
        let micros = took.as_secs().saturating_mul(1_000_000).saturating_add(micros);
        self.counts[BOUNDS_US.partition_point(|bound| u64::from(*bound) < micros)].fetch_add(1, Relaxed);
        self.sum_us.fetch_add(micros, Relaxed);
    }
}

/// The times of one group of operations.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Latency {
    counts: Box<[u64; BUCKETS]>,
    sum_us: u64,
}

impl Default for Latency {
    fn default() -> Latency {
        Latency { counts: Box::new([0; BUCKETS]), sum_us: 0 }
    }
}

impl Latency {
    pub(crate) fn absorb(&mut self, histogram: &LatencyHistogram) {
        for (count, more) in self.counts.iter_mut().zip(&histogram.counts) {
            *count += more.load(Relaxed);
        }
        self.sum_us = self.sum_us.wrapping_add(histogram.sum_us.load(Relaxed));
    }

    /// How many operations were timed.
    pub fn count(&self) -> u64 {
        self.counts.iter().sum()
    }

    /// Their times together.
    pub fn sum(&self) -> Duration {
        Duration::from_micros(self.sum_us)
    }

    /// The time that this share of the operations stayed within, for example 0.99. It interpolates as Prometheus does, and
    /// is off by at most a tenth between 100 µs and 15 s. `None` without operations, and for a share outside 0 to 1.
    pub fn quantile(&self, share: f64) -> Option<Duration> {
        if !(0.0..=1.0).contains(&share) {
            return None;
        }
        let rank = share * self.count() as f64;
        let (index, cumulative) =
            self.cumulative().enumerate().find(|(_, cumulative)| *cumulative > 0 && *cumulative as f64 >= rank)?;
        // The last bucket has no upper bound, so a quantile in it is reported as its lower one.
        let lower = index.checked_sub(1).map_or(0.0, |below| f64::from(BOUNDS_US[below]));
        let upper = BOUNDS_US.get(index).map_or(lower, |bound| f64::from(*bound));
        let position_in_bucket = 1.0 - (cumulative as f64 - rank) / self.counts[index] as f64;
        Some(Duration::from_secs_f64((lower + (upper - lower) * position_in_bucket) / 1e6))
    }

    /// For each bucket, how many operations took at most its bound.
    pub(super) fn cumulative(&self) -> impl Iterator<Item = u64> {
        self.counts.iter().scan(0, |cumulative, count| {
            *cumulative += count;
            Some(*cumulative)
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn latency(times: impl IntoIterator<Item = Duration>) -> Latency {
        let histogram = LatencyHistogram::default();
        let mut latency = Latency::default();
        times.into_iter().for_each(|took| histogram.add(took));
        latency.absorb(&histogram);
        latency
    }

    /// The worst case is a time just beside a bound, so this tries both sides of each.
    #[test]
    fn quantile_between_100_us_and_15_s_is_off_by_less_than_a_tenth() {
        let beside = BOUNDS_US.into_iter().flat_map(|bound| [bound, bound + 1]);
        for micros in beside.filter(|micros| (101..=15_000_000).contains(micros)).chain([3_000, 48_000, 11_000_000]) {
            let took = Duration::from_micros(micros.into());
            for share in [0.01, 0.5, 0.99, 1.0] {
                let read = latency([took; 10]).quantile(share).unwrap();
                assert!((read.div_duration_f64(took) - 1.0).abs() < 0.1, "{took:?} is read as {read:?}");
            }
        }
    }

    #[test]
    fn time_on_a_bound_is_inside_it_and_a_longer_one_than_all_is_counted() {
        assert!(BOUNDS_US.is_sorted_by(|lower, upper| lower < upper));
        let times = [Duration::ZERO, Duration::from_micros(40), Duration::from_nanos(40_001), Duration::from_secs(99)];
        let latency = latency(times);
        let cumulative: Vec<u64> = latency.cumulative().collect();
        assert_eq!((cumulative[0], cumulative[1], cumulative[BUCKETS - 2], cumulative[BUCKETS - 1]), (2, 3, 3, 4));
        assert_eq!(latency.sum(), Duration::from_micros(99_000_081));
        assert_eq!(latency.quantile(1.0).unwrap().as_secs(), 63);
    }

    #[test]
    fn quantile_without_operations_or_of_a_bad_share_is_none() {
        assert_eq!(Latency::default().quantile(0.5), None);
        for share in [-0.1, 99.0, f64::NAN] {
            assert_eq!(latency([Duration::from_secs(1)]).quantile(share), None);
        }
    }
}
