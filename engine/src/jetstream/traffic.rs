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
pub(crate) struct TrafficCounters([KindCounters; KINDS.len()]);

/// The counters of one kind of request, with the fields of [`BucketTraffic`].
#[derive(Default)]
struct KindCounters {
    requests: AtomicU64,
    replies: AtomicU64,
    bytes_out: AtomicU64,
    bytes_in: AtomicU64,
}

impl TrafficCounters {
    pub(crate) fn sent(&self, kind: RequestKind, bytes: usize) {
        let counters = &self.0[kind as usize];
        add(&counters.requests, 1);
        add(&counters.bytes_out, bytes);
    }

    pub(crate) fn received(&self, kind: RequestKind, bytes: usize) {
        let counters = &self.0[kind as usize];
        add(&counters.replies, 1);
        add(&counters.bytes_in, bytes);
    }

    /// The kinds that have traffic.
    pub(super) fn rows<'a>(&'a self, bucket: &'a str) -> impl Iterator<Item = BucketTraffic> + 'a {
        KINDS.into_iter().zip(&self.0).filter_map(move |(kind, counters)| {
            let requests = counters.requests.load(Relaxed);
            let replies = counters.replies.load(Relaxed);
            if requests + replies == 0 {
                return None;
            }
            let bytes_out = counters.bytes_out.load(Relaxed);
            let bytes_in = counters.bytes_in.load(Relaxed);
            Some(BucketTraffic { bucket: bucket.to_owned(), kind, requests, replies, bytes_out, bytes_in })
        })
    }
}
