//! Measures how long a write takes without a queue, so that deadlines and thresholds can allow for the network.
//!
//! Deadlines follow the fastest recent writes. A standing queue delays those too, so thresholds of overload also remember
//! much older ones. Reads no clock. Tests: in this file.

use std::collections::VecDeque;
use std::panic::AssertUnwindSafe;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use foldhash::HashMap;
use parking_lot::Mutex;

use crate::env::Instant;

/// Three round trips of 100 ms: from a client to its member, to the leader, and to a follower. More is taken for overload.
const WRITE_TIME_MAX: Duration = Duration::from_millis(300);

/// A bucket remembers the fastest write of each of the last periods.
const PERIOD: Duration = Duration::from_secs(1);
const PERIODS: usize = 6;

/// The fastest write of all buckets is remembered for one to two such periods.
const FLOOR_PERIOD: Duration = Duration::from_secs(600);

/// A write takes one to three round trips, so a move of the leaders explains at most this factor.
const FLOOR_FACTOR: u32 = 3;

/// The distance of one connection to the leaders. Clones share it.
#[derive(Clone, Debug, Default)]
pub(crate) struct BrokerDistance(Arc<MeasuredDistance>);

#[derive(Debug, Default)]
struct MeasuredDistance {
    /// The lock would take `UnwindSafe` from the released `Notes`. No change can panic halfway.
    writes: AssertUnwindSafe<Mutex<RecentWrites>>,
    write_micros: AtomicU64,
    transit_micros: AtomicU64,
}

#[derive(Debug, Default)]
struct RecentWrites {
    buckets: HashMap<Box<str>, FastestWrites>,
    floor: FastestWrites,
}

/// When each period began, and its fastest write. The newest is first.
type FastestWrites = VecDeque<(Instant, Duration)>;

/// Adds a write, and returns whether it begins a period.
fn add(periods: &mut FastestWrites, (length, kept): (Duration, usize), took: Duration, now: Instant) -> bool {
    if let Some((_, fastest)) = periods.front_mut().filter(|(began, _)| now.since(*began) < length) {
        *fastest = took.min(*fastest);
        return false;
    }
    periods.truncate(kept - 1);
    periods.push_front((now, took));
    true
}

fn fastest(periods: &FastestWrites) -> Option<Duration> {
    periods.iter().map(|(_, fastest)| *fastest).min()
}

impl BrokerDistance {
    /// Records a write that a quorum has stored. A refusal would not show the way to the followers.
    pub(crate) fn record(&self, bucket: &str, took: Duration, now: Instant) {
        let RecentWrites { buckets, floor } = &mut *self.0.writes.lock();
        add(floor, (FLOOR_PERIOD, 2), took, now);
        let periods = match buckets.get_mut(bucket) {
            Some(periods) => periods,
            None => buckets.entry(bucket.into()).or_insert_with(|| FastestWrites::with_capacity(PERIODS)),
        };
        if !add(periods, (PERIOD, PERIODS), took, now) {
            return;
        }
        buckets.retain(|_, periods| {
            periods.retain(|(began, _)| now.since(*began) < PERIOD * PERIODS as u32);
            !periods.is_empty()
        });
        // Each bucket has its own leader. The median of those in use counts.
        let times = buckets.values().filter_map(fastest);
        let half = times.clone().count() / 2;
        let median = times.clone().filter(|time| times.clone().filter(|other| other < time).count() <= half).max();
        let write = median.unwrap_or_default().min(WRITE_TIME_MAX);
        let transit = write.min(fastest(floor).unwrap_or_default() * FLOOR_FACTOR);
        self.0.write_micros.store(write.as_micros() as u64, Ordering::Relaxed);
        self.0.transit_micros.store(transit.as_micros() as u64, Ordering::Relaxed);
    }

    /// The part of a write's time that the network explains. Zero until a write was stored.
    pub(crate) fn transit(&self) -> Duration {
        Duration::from_micros(self.0.transit_micros.load(Ordering::Relaxed))
    }

    /// A deadline: `usual`, or else the time of this many writes in a row and half as much again.
    pub(crate) fn allow(&self, usual: Duration, writes: u32) -> Duration {
        usual.max(Duration::from_micros(self.0.write_micros.load(Ordering::Relaxed)) * writes * 3 / 2)
    }

    /// As [`BrokerDistance::allow`], for a threshold of overload. The overload itself does not raise it.
    pub(crate) fn slow_after(&self, usual: Duration, writes: u32) -> Duration {
        usual.max(self.transit() * writes * 3 / 2)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn threshold_of_overload_follows_a_moved_leader_and_no_standing_queue() {
        // The time of the first write, of all later ones, for how many seconds, and the threshold for four writes.
        for (first, later, seconds, expected) in [(2, 900, 1100, 250), (100, 300, 9, 1800), (2, 200, 1201, 1200)] {
            let (distance, start) = (BrokerDistance::default(), crate::env::Env::seeded(1).now());
            distance.record("a", Duration::from_millis(first), start);
            (1..=seconds)
                .for_each(|second| distance.record("a", Duration::from_millis(later), start + PERIOD * second));
            assert_eq!(distance.slow_after(Duration::from_millis(250), 4).as_millis(), expected, "{first} {later}");
        }
    }

    #[test]
    fn write_time_follows_the_fastest_writes_of_most_buckets_up_to_its_limit() {
        let (distance, mut now) = (BrokerDistance::default(), crate::env::Env::seeded(1).now());
        let mut after = |seconds, writes: &[(&str, u64)]| {
            for _ in 0..seconds {
                now = now + PERIOD;
                writes.iter().for_each(|(bucket, ms)| distance.record(bucket, Duration::from_millis(*ms), now));
            }
            distance.allow(Duration::from_millis(250), 1).as_millis()
        };
        assert_eq!(after(9, &[("a", 900), ("a", 2)]), 250, "a queue");
        assert_eq!(after(4, &[("a", 900)]), 250, "an overload begins");
        assert_eq!(after(9, &[("a", 900), ("b", 2), ("c", 2)]), 250, "one slow leader");
        assert_eq!(after(9, &[("a", 200), ("b", 200), ("c", 2)]), 300);
        assert_eq!(after(9, &[("a", 900)]), 450);
        assert_eq!(after(1, &[("a", 2)]), 250);
        after(9, &[]);
        assert_eq!(after(1, &[("a", 200)]), 300, "a bucket with rare writes");
    }
}
