//! Reads the leader's index of a filter, on one page or on several.
//!
//! Uses [`coordproto::listing::Pages`]. Tests: `tests/tests/cluster/sizes.rs`.

use std::time::Duration;

use coordproto::answer::{Cause, Unknown};
use coordproto::key::Filter;
use coordproto::listing::{Index, KEYS_MAX, PAGED_KEYS_MAX, Pages, StreamState, is_whole};

use super::NatsBucket;
use crate::env::Instant;
use crate::store::Bucket;

const OP: &str = "index";

/// How long a busy broker may work on each name of an index.
const NAME_TIME: Duration = Duration::from_micros(10);

impl NatsBucket {
    /// How long the broker may work on an index. Half of the time is left for a resend to a new leader.
    pub(super) fn index_work(&self, by: Instant) -> Duration {
        (NAME_TIME * self.notes.records().min(PAGED_KEYS_MAX) as u32).min(by.since(self.env().now()) / 2)
    }

    pub(super) async fn read_index(&self, filter: &Filter, in_pages: bool, by: Instant) -> Result<Index, Unknown> {
        let subject = self.subject(filter.as_str());
        let mut pages = Pages::default();
        let mut first = None;
        let unknown = |cause| self.unknown(OP, cause);
        loop {
            let info = self.info(Some((&subject, pages.offset())), by).await?.ok_or_else(|| self.gone(OP))?;
            let stream = StreamState { clock: info.ts, last_seq: info.last_seq, records: info.messages };
            if first.is_none() && (info.total <= KEYS_MAX || !in_pages) {
                is_whole(info.total, info.subjects.len()).map_err(unknown)?;
                return Ok(Index::of_subjects(info.subjects, &self.prefix, stream));
            }
            let (began, restarts) = *first.get_or_insert_with(|| (stream, self.jetstream.restarts()));
            if restarts != self.jetstream.restarts() {
                return Err(unknown(Cause::Stale { answered: stream.last_seq, known: began.last_seq }));
            }
            if pages.take(&Vec::from_iter(info.subjects.iter()), info.total, &self.prefix).map_err(unknown)? {
                return Ok(pages.finish(began));
            }
        }
    }
}
