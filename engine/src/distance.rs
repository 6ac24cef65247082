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
const LONG_TERM_PERIOD: Duration = Duration::from_secs(600);

/// A write takes one to three round trips, so a move of the leaders explains at most this factor.
const LONG_TERM_FACTOR: u32 = 3;

/// The distance of one connection to the leaders. Clones share it.
#[derive(Clone, Debug, Default)]
pub(crate) struct BrokerDistance(Arc<MeasuredDistance>);

#[derive(Debug, Default)]
struct MeasuredDistance {
    /// The lock would take `UnwindSafe` from the released `Notes`. No change can panic halfway.
    writes: AssertUnwindSafe<Mutex<RecentWrites>>,
    /// The time of a write without a queue. Deadlines follow it.
    write_micros: AtomicU64,
    /// The part of that time which the network explains. Thresholds of overload follow it.
    transit_micros: AtomicU64,
}

#[derive(Debug, Default)]
struct RecentWrites {
    buckets: HashMap<Box<str>, FastestWrites>,
    long_term: FastestWrites,
}

/// The last periods that had a write. The newest is first.
type FastestWrites = VecDeque<WritePeriod>;

#[derive(Debug)]
struct WritePeriod {
    began: Instant,
    fastest: Duration,
}

/// Adds a write to at most `kept` periods of this `length`. Returns whether it begins a period.
fn add_write(periods: &mut FastestWrites, length: Duration, kept: usize, took: Duration, now: Instant) -> bool {
    if let Some(newest) = periods.front_mut()
        && now.since(newest.began) < length
    {
        newest.fastest = took.min(newest.fastest);
        return false;
    }
    periods.truncate(kept - 1);
    periods.push_front(WritePeriod { began: now, fastest: took });
    true
}

fn fastest(periods: &FastestWrites) -> Option<Duration> {
    periods.iter().map(|period| period.fastest).min()
}

/// The median of the buckets' fastest writes. It counts instead of sorting, so that it allocates nothing.
fn median_of_fastest(buckets: &HashMap<Box<str>, FastestWrites>) -> Option<Duration> {
    let times = || buckets.values().filter_map(fastest);
    let half = times().count() / 2;
    let faster_than = |time: &Duration| times().filter(|other| other < time).count();
    times().filter(|time| faster_than(time) <= half).max()
}

impl BrokerDistance {
    /// Records a write that a quorum has stored. A refusal would not show the way to the followers.
    pub(crate) fn record(&self, bucket: &str, took: Duration, now: Instant) {
        let RecentWrites { buckets, long_term } = &mut *self.0.writes.lock();
        add_write(long_term, LONG_TERM_PERIOD, 2, took, now);
        let periods = match buckets.get_mut(bucket) {
            Some(periods) => periods,
            None => buckets.entry(bucket.into()).or_insert_with(|| FastestWrites::with_capacity(PERIODS)),
        };
        let begins_period = add_write(periods, PERIOD, PERIODS, took, now);
        // The estimates change at most once in each period of a bucket, so most writes end here.
        if !begins_period {
            return;
        }
        buckets.retain(|_, periods| {
            periods.retain(|period| now.since(period.began) < PERIOD * PERIODS as u32);
            !periods.is_empty()
        });
        // Each bucket has its own leader. The median of those in use counts.
        let write = median_of_fastest(buckets).unwrap_or_default().min(WRITE_TIME_MAX);
        let transit = write.min(fastest(long_term).unwrap_or_default() * LONG_TERM_FACTOR);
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
