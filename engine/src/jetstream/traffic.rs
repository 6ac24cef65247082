//! Counts the requests and bytes of one connection by bucket and kind.
//!
//! Uses `counters`. Tests: `engine/tests/engine/metrics.rs`.

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use super::counters::{KINDS, RequestKind, add};

/// What one connection has exchanged with one bucket, in requests of one kind.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct BucketTraffic {
    /// The bucket. Empty for messages between processes.
    pub bucket: String,
    /// The kind. The deliveries of a scan count for [`RequestKind::ConsumerNext`].
    pub kind: RequestKind,
    /// Requests sent, resends included.
    pub requests: u64,
    /// Messages received: replies, and the records of batches and scans.
    pub replies: u64,
    /// Bytes sent: subjects, headers and payloads.
    pub bytes_out: u64,
    /// Bytes received.
    pub bytes_in: u64,
}

/// The counters of one bucket.
#[derive(Default)]
pub(crate) struct TrafficCounters([[AtomicU64; 4]; KINDS.len()]);

impl TrafficCounters {
    pub(crate) fn sent(&self, kind: RequestKind, bytes: usize) {
        let [requests, _, bytes_out, _] = &self.0[kind as usize];
        add(requests, 1);
        add(bytes_out, bytes);
    }

    pub(crate) fn received(&self, kind: RequestKind, bytes: usize) {
        let [_, replies, _, bytes_in] = &self.0[kind as usize];
        add(replies, 1);
        add(bytes_in, bytes);
    }

    /// The kinds that have traffic.
    pub(super) fn rows<'a>(&'a self, bucket: &'a str) -> impl Iterator<Item = BucketTraffic> + 'a {
        KINDS.into_iter().zip(&self.0).filter_map(move |(kind, counters)| {
            let [requests, replies, bytes_out, bytes_in] = counters.each_ref().map(|counter| counter.load(Relaxed));
            let row = || BucketTraffic { bucket: bucket.to_owned(), kind, requests, replies, bytes_out, bytes_in };
            (requests + replies > 0).then(row)
        })
    }
}
