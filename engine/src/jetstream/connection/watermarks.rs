//! Tracks the highest sequence that a connection has seen of each stream, its *watermark*.
//!
//! A reply below the watermark is stale. A stored write below it shows that the stream has lost records, and the watermark
//! then starts again from that write.
//!
//! Uses [`StreamWatermark`]. Tests: those of [`super`].

use std::sync::atomic::Ordering;

use coordproto::jetstream::verdict::StreamWatermark;

use super::Jetstream;

impl Jetstream {
    /// The highest known sequence of `stream`.
    pub(crate) fn watermark(&self, stream: &str) -> StreamWatermark {
        self.0.watermarks.lock().get(stream).copied().unwrap_or_default()
    }

    /// Updates what is known about `stream`.
    pub(in crate::jetstream) fn update_watermark(&self, stream: &str, update: impl FnOnce(&mut StreamWatermark)) {
        let mut watermarks = self.0.watermarks.lock();
        match watermarks.get_mut(stream) {
            Some(watermark) => update(watermark),
            None => update(watermarks.entry(stream.into()).or_default()),
        }
    }

    /// Records that a stream was reset. A write got the sequence `stored`, although the stream had reached `known` before.
    /// A quorum confirmed the write, so the stream was restored from an older copy, or lost its memory.
    pub(crate) fn record_rollback(&self, stream: &str, known: u64, stored: u64) {
        let mut watermarks = self.0.watermarks.lock();
        if watermarks.get(stream).is_some_and(|watermark| watermark.seq() < known) {
            // Another write has recorded the reset.
            return;
        }
        let mut watermark = StreamWatermark::default();
        watermark.raise(stored);
        watermarks.insert(stream.into(), watermark);
        drop(watermarks);
        let mut lost = self.0.lost.lock();
        let range = lost.entry(stream.into()).or_insert(stored..known);
        *range = range.start.min(stored)..range.end.max(known + 1);
        drop(lost);
        self.0.restarts.fetch_add(1, Ordering::Release);
        tracing::error!(target: "engine::jetstream::connection", stream, known, stored, "coordination_stream_went_back");
    }

    /// Whether the stream may have lost this revision in a reset.
    pub(crate) fn may_be_lost(&self, stream: &str, revision: u64) -> bool {
        self.restarts() > 0 && self.0.lost.lock().get(stream).is_some_and(|lost| lost.contains(&revision))
    }

    /// How many streams were reset during this connection.
    pub(crate) fn restarts(&self) -> u64 {
        self.0.restarts.load(Ordering::Acquire)
    }

    /// Removes what is known about a deleted stream.
    pub(in crate::jetstream) fn forget(&self, stream: &str) {
        self.0.watermarks.lock().remove(stream);
    }
}
