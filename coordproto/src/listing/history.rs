//! Decides whether a [`BucketMirror`](super::BucketMirror) pays for a filter, from the filter's earlier listings.
//!
//! Tests: in this file.

use super::{KEYS_MAX, StreamHead, StreamState};

/// The fewest keys for a mirror. A smaller class costs little either way.
const MIRROR_KEYS_MIN: u64 = 32;

/// The fewest keys for a listing by a quorum. Without a mirror it takes one round trip, and never a second barrier.
const MIRROR_KEYS_MIN_BY_QUORUM: u64 = 256;

/// The largest bucket that a process mirrors, in bytes.
pub const MIRROR_BYTES_MAX: u64 = 32 << 20;

/// The most listings that skip the mirror after a failure.
const PAUSE_MAX: u32 = 256;

/// At this credit, a mirror survives one listing after many writes.
const CREDIT_MAX: u8 = 2;

/// What the listings of one filter have shown.
#[derive(Clone, Debug)]
pub struct ListingHistory {
    /// The filter's keys and the stream's state at the last listing.
    keys: u64,
    stream: StreamState,
    /// Rises with each listing after few writes, and falls with each other one.
    credit: u8,
    /// How many listings still skip the mirror.
    pause: u32,
    /// How many listings skip it after the next failure.
    next_pause: u32,
}

impl ListingHistory {
    /// After the first listing, which found `keys` keys, removal markers included.
    pub fn new(keys: u64, stream: StreamState) -> ListingHistory {
        ListingHistory { keys, stream, credit: 1, pause: 0, next_pause: 1 }
    }

    /// Records another listing.
    pub fn listed(&mut self, keys: u64, stream: StreamState) {
        self.keys = keys;
        let had_few_writes = self.is_few(self.stream.last_seq, stream.last_seq);
        self.credit = if had_few_writes { CREDIT_MAX.min(self.credit + 1) } else { self.credit.saturating_sub(1) };
        self.stream = stream;
    }

    /// Whether the bucket gets few writes, and the class is at least a quarter of it. A mirror holds the whole bucket.
    pub fn wants_mirror(&self) -> bool {
        self.credit > 0 && self.keys >= MIRROR_KEYS_MIN && self.stream.records <= KEYS_MAX.min(self.keys * 4)
    }

    /// Whether this listing should try the mirror.
    pub fn is_due(&mut self, by_quorum: bool) -> bool {
        let is_paused = self.pause > 0;
        self.pause = self.pause.saturating_sub(1);
        !is_paused && self.wants_mirror() && (!by_quorum || self.keys >= MIRROR_KEYS_MIN_BY_QUORUM)
    }

    /// Whether the mirror still pays in this state of the stream.
    pub fn admits(&self, head: &StreamHead) -> bool {
        let fits = head.bytes <= MIRROR_BYTES_MAX && head.stream.records <= KEYS_MAX;
        fits && (self.credit == CREDIT_MAX || self.is_few(self.stream.last_seq, head.stream.last_seq))
    }

    /// Whether reading the sequences from `from` to `to` is cheaper than reading the class.
    pub fn is_few(&self, from: u64, to: u64) -> bool {
        to.checked_sub(from).is_some_and(|new| new <= self.keys / 2)
    }

    /// Records that the mirror gave no answer. The pause doubles with each failure in a row.
    pub fn failed(&mut self) {
        // Of several concurrent failures, only the first counts.
        if self.pause == 0 {
            self.pause = self.next_pause;
            self.next_pause = PAUSE_MAX.min(self.next_pause * 2);
        }
    }

    /// Records that a mirror from an earlier listing answered.
    pub fn worked(&mut self) {
        self.next_pause = 1;
    }
}

#[cfg(test)]
mod tests {
    use jiff::Timestamp;

    use super::super::StreamOrigin;
    use super::*;

    fn stream(last_seq: u64, records: u64) -> StreamState {
        StreamState { clock: Timestamp::UNIX_EPOCH, last_seq, records }
    }

    fn head(last_seq: u64, bytes: u64) -> StreamHead {
        StreamHead::new(stream(last_seq, 100), 1, bytes, StreamOrigin::default())
    }

    #[test]
    fn mirror_is_due_for_a_class_that_is_large_enough_for_its_bucket() {
        for (keys, records, by_quorum, is_due) in [
            (31, 31, false, false),
            (32, 128, false, true),
            (32, 129, false, false),
            (255, 255, true, false),
            (256, 256, true, true),
            (KEYS_MAX, KEYS_MAX + 1, false, false),
        ] {
            assert_eq!(ListingHistory::new(keys, stream(9, records)).is_due(by_quorum), is_due, "{keys} of {records}");
        }
    }

    #[test]
    fn mirror_survives_one_burst_of_writes_and_not_two() {
        let mut habit = ListingHistory::new(100, stream(100, 100));
        assert!(habit.admits(&head(150, 0)) && !habit.admits(&head(151, 0)));
        assert!(!habit.admits(&head(99, 0)), "the store went back");
        assert!(!habit.admits(&head(100, MIRROR_BYTES_MAX + 1)));
        habit.listed(100, stream(150, 100));
        assert!(habit.admits(&head(250, 0)));
        habit.listed(100, stream(250, 100));
        assert!(habit.is_due(false) && !habit.admits(&head(350, 0)));
        habit.listed(100, stream(350, 100));
        assert!(!habit.is_due(false));
        habit.listed(100, stream(351, 100));
        assert!(habit.is_due(false));
    }

    #[test]
    fn pause_doubles_with_failures_until_a_mirror_answers() {
        let mut habit = ListingHistory::new(100, stream(100, 100));
        let paused = |habit: &mut ListingHistory| {
            habit.failed();
            habit.failed();
            (0..1_000).take_while(|_| !habit.is_due(false)).count()
        };
        assert_eq!([(); 10].map(|()| paused(&mut habit)), [1, 2, 4, 8, 16, 32, 64, 128, 256, 256]);
        habit.worked();
        assert_eq!(paused(&mut habit), 1);
    }
}
