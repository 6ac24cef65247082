//! Counts the requests of one connection and their results.
//!
//! Counters only grow. Subtract two [`ConnectionStats`] to get what happened between them. Tests: in this file.

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

/// The kind of a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RequestKind {
    /// A message to a stream.
    Publish,
    /// A record from its stream's leader.
    LeaderRead,
    /// A batch of records from any replica.
    Direct,
    /// A stream's state without its index.
    Info,
    /// A page of a stream's index.
    Index,
    /// A purge.
    Purge,
    /// A stream's creation.
    StreamCreate,
    /// A stream's update.
    StreamUpdate,
    /// A stream's deletion.
    StreamDelete,
    /// A consumer's creation.
    ConsumerCreate,
    /// A consumer's deletion.
    ConsumerDelete,
    /// A pull from a consumer.
    ConsumerNext,
    /// A message to another process.
    Message,
}

/// Every kind, in the order of [`ConnectionStats::requests`].
pub const KINDS: [RequestKind; 13] = [
    RequestKind::Publish,
    RequestKind::LeaderRead,
    RequestKind::Direct,
    RequestKind::Info,
    RequestKind::Index,
    RequestKind::Purge,
    RequestKind::StreamCreate,
    RequestKind::StreamUpdate,
    RequestKind::StreamDelete,
    RequestKind::ConsumerCreate,
    RequestKind::ConsumerDelete,
    RequestKind::ConsumerNext,
    RequestKind::Message,
];

/// The counters.
#[derive(Debug, Default)]
pub(super) struct ConnectionCounters {
    requests: [AtomicU64; KINDS.len()],
    pub(super) resends: AtomicU64,
    pub(super) bytes_out: AtomicU64,
    pub(super) bytes_in: AtomicU64,
    pub(super) late: AtomicU64,
    pub(super) timeouts: AtomicU64,
    pub(super) disconnects: AtomicU64,
    pub(super) deliveries: AtomicU64,
}

impl ConnectionCounters {
    pub(super) fn request(&self, kind: RequestKind) {
        add(&self.requests[kind as usize], 1);
    }

    pub(super) fn snapshot(&self, in_flight: usize) -> ConnectionStats {
        let of = |counter: &AtomicU64| counter.load(Relaxed);
        ConnectionStats {
            requests: std::array::from_fn(|n| of(&self.requests[n])),
            resends: of(&self.resends),
            bytes_out: of(&self.bytes_out),
            bytes_in: of(&self.bytes_in),
            late: of(&self.late),
            timeouts: of(&self.timeouts),
            disconnects: of(&self.disconnects),
            deliveries: of(&self.deliveries),
            in_flight,
        }
    }
}

pub(super) fn add(counter: &AtomicU64, amount: usize) {
    counter.fetch_add(amount as u64, Relaxed);
}

/// The counters at one moment.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ConnectionStats {
    /// Requests sent, by kind, without re-sends; ordered as [`KINDS`].
    pub requests: [u64; KINDS.len()],
    /// Reads that were sent again after no reply, or an unusable one.
    pub resends: u64,
    /// Bytes sent: subjects, headers and payloads.
    pub bytes_out: u64,
    /// Bytes received: subjects, headers and payloads.
    pub bytes_in: u64,
    /// Replies that arrived after their request had ended.
    pub late: u64,
    /// Requests that ended at their deadline.
    pub timeouts: u64,
    /// How often the connection was lost.
    pub disconnects: u64,
    /// Messages that consumers delivered.
    pub deliveries: u64,
    /// Pending requests now: a level, not a count.
    pub in_flight: usize,
}

impl ConnectionStats {
    /// Requests of one kind.
    pub fn of(&self, kind: RequestKind) -> u64 {
        self.requests[kind as usize]
    }

    /// Requests of every kind.
    pub fn total(&self) -> u64 {
        self.requests.iter().sum()
    }

    /// The difference to `earlier`. `in_flight` keeps its current value.
    #[must_use]
    pub fn since(&self, earlier: &ConnectionStats) -> ConnectionStats {
        ConnectionStats {
            requests: std::array::from_fn(|n| self.requests[n] - earlier.requests[n]),
            resends: self.resends - earlier.resends,
            bytes_out: self.bytes_out - earlier.bytes_out,
            bytes_in: self.bytes_in - earlier.bytes_in,
            late: self.late - earlier.late,
            timeouts: self.timeouts - earlier.timeouts,
            disconnects: self.disconnects - earlier.disconnects,
            deliveries: self.deliveries - earlier.deliveries,
            in_flight: self.in_flight,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_difference_is_what_happened_between() {
        let counters = ConnectionCounters::default();
        counters.request(RequestKind::Publish);
        let before = counters.snapshot(3);
        counters.request(RequestKind::Publish);
        counters.request(RequestKind::LeaderRead);
        add(&counters.bytes_out, 40);
        let between = counters.snapshot(1).since(&before);
        assert_eq!((between.of(RequestKind::Publish), between.of(RequestKind::LeaderRead), between.total()), (1, 1, 2));
        assert_eq!((between.bytes_out, between.in_flight), (40, 1));
    }

    #[test]
    fn every_kind_counts_in_its_own_place() {
        for (place, kind) in KINDS.into_iter().enumerate() {
            assert_eq!(kind as usize, place, "{kind:?}");
        }
    }
}
