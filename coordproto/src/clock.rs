//! Compares a node's clock with those of the members, and decides which one is wrong.
//!
//! See `docs/internals/leases.md`. Tests: in this file.

use std::time::Duration;

use jiff::{SignedDuration, Timestamp};

/// How far two clocks may differ without a fault. A holder stops this long before its lease ends.
pub const MARGIN: Duration = Duration::from_millis(500);
/// Beyond this offset, a member leads no bucket, and a node does not rely on its own clock.
pub const TOLERATED: Duration = Duration::from_secs(5);
/// Beyond this offset, a clock expires records that the fleet needs.
pub const FAR: Duration = Duration::from_secs(2 * 3600);

/// The times that a clock may show at one instant.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct ClockRange {
    earliest: Timestamp,
    latest: Timestamp,
}

impl ClockRange {
    /// A clock between two times.
    pub fn new(earliest: Timestamp, latest: Timestamp) -> ClockRange {
        ClockRange { earliest, latest }
    }

    /// A clock whose time is known.
    pub fn at(time: Timestamp) -> ClockRange {
        ClockRange::new(time, time)
    }

    /// How far it is certainly ahead of another clock. Negative if it is behind.
    pub fn ahead_of(self, other: ClockRange) -> SignedDuration {
        let ahead_min = self.earliest.duration_since(other.latest);
        let ahead_max = self.latest.duration_since(other.earliest);
        // Of the possible offsets, the one nearest to zero.
        SignedDuration::ZERO.max(ahead_min).min(ahead_max)
    }

    /// Whether the two clocks may be at most this far apart.
    pub fn is_within(self, offset_max: Duration, other: ClockRange) -> bool {
        self.ahead_of(other).unsigned_abs() <= offset_max
    }

    /// How uncertain the time is.
    pub fn width(self) -> SignedDuration {
        self.latest.duration_since(self.earliest)
    }
}

/// A node's clock and those of the members, at one instant.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ClockOffsets {
    own: Timestamp,
    /// The earliest first.
    members: Vec<(ClockRange, String)>,
}

impl ClockOffsets {
    /// The node's own time, and the clock of each member that it has heard.
    pub fn new(own: Timestamp, members: impl IntoIterator<Item = (ClockRange, String)>) -> ClockOffsets {
        let mut members = Vec::from_iter(members);
        members.sort_unstable();
        ClockOffsets { own, members }
    }

    /// The members' median. Of two it is the earlier one, because only a clock that is ahead destroys records.
    fn median(&self) -> ClockRange {
        let middle = self.members.len().saturating_sub(1) / 2;
        match self.members.get(middle) {
            Some((range, _)) => *range,
            None => ClockRange::at(self.own),
        }
    }

    /// Whether two members agree on the median, so that one wrong host cannot explain it.
    pub fn is_confirmed(&self) -> bool {
        self.members().filter(|(_, ahead)| ahead.unsigned_abs() <= TOLERATED).count() >= 2
    }

    /// How far each member is ahead of the median.
    pub fn members(&self) -> impl Iterator<Item = (&str, SignedDuration)> {
        self.members.iter().map(|(range, name)| (name.as_str(), range.ahead_of(self.median())))
    }

    /// The largest offset between the node and a member. It is positive if the node is ahead.
    pub fn largest(&self) -> Option<SignedDuration> {
        self.members.iter().map(|(range, _)| ClockRange::at(self.own).ahead_of(*range)).max_by_key(|ahead| ahead.abs())
    }

    /// Whether some member's clock differs from the node's by more than this.
    pub fn exceed(&self, offset_max: Duration) -> bool {
        self.largest().is_some_and(|ahead| ahead.unsigned_abs() > offset_max)
    }

    /// The clocks to correct, with their offsets from the median. `None` names the node's own.
    pub fn wrong(&self) -> Vec<(Option<&str>, SignedDuration)> {
        let own = (None, ClockRange::at(self.own).ahead_of(self.median()));
        let all = || self.members().map(|(name, ahead)| (Some(name), ahead)).chain([own]);
        let wrong: Vec<_> = all().filter(|(_, ahead)| ahead.unsigned_abs() > MARGIN).collect();
        if wrong.is_empty() && self.exceed(MARGIN) {
            // Two clocks are near the median, on either side of it.
            return all().max_by_key(|(_, ahead)| ahead.abs()).into_iter().collect();
        }
        wrong
    }

    /// The time to decide by: the node's own, unless the members contradict it. A single member can only set it back.
    pub fn fleet_time(&self) -> Timestamp {
        let ahead = ClockRange::at(self.own).ahead_of(self.median());
        let is_wrong = ahead.unsigned_abs() > TOLERATED && (ahead.is_positive() || self.is_confirmed());
        if is_wrong { self.own - ahead } else { self.own }
    }

    /// Whether the node's clock is further than [`FAR`] from [`ClockOffsets::fleet_time`].
    pub fn is_far_off(&self) -> bool {
        self.own.duration_since(self.fleet_time()).unsigned_abs() > FAR
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(ms: i64) -> Timestamp {
        Timestamp::from_millisecond(ms).unwrap()
    }

    #[test]
    fn one_wrong_host_is_named_and_never_sets_the_time_ahead() {
        const DAY: i64 = 86_400_000;
        for (own, members, wrong, time) in [
            (0, &[0, 100, -100][..], "", 0),
            (0, &[], "", 0),
            (0, &[0, 20_000, 0], "1", 0),
            (DAY, &[0, 0, 0], "own", 0),
            (DAY, &[DAY, 0, 0], "0 own", 0),
            (-DAY, &[-DAY, 0, 0], "0 own", 0),
            (DAY, &[DAY, 0], "0 own", 0),
            (0, &[DAY], "own", 0),
            (DAY, &[0], "own", 0),
            (2000, &[0, 0, 0], "own", 2000),
            (300, &[300, 0, -400], "2", 300),
        ] {
            let spans = members.iter().enumerate().map(|(name, ms)| (ClockRange::at(at(*ms)), name.to_string()));
            let offsets = ClockOffsets::new(at(own), spans);
            let named: Vec<_> = offsets.wrong().into_iter().map(|(name, _)| name.unwrap_or("own")).collect();
            assert_eq!((&*named.join(" "), offsets.fleet_time()), (wrong, at(time)), "{own} {members:?}");
            assert_eq!(offsets.is_far_off(), own.abs() == DAY);
        }
    }

    #[test]
    fn slow_reply_shows_only_the_certain_part_of_an_offset() {
        let slow = ClockRange::new(at(1000), at(9000));
        assert_eq!([0, 5000, 9500].map(|ms| slow.ahead_of(ClockRange::at(at(ms))).as_millis()), [1000, 0, -500]);
    }
}
