//! Reads the leader's index of a filter, on one page or on several.
//!
//! Uses [`coordproto::listing::PagedIndex`]. Tests: `tests/tests/cluster/sizes.rs`.

use std::time::Duration;

use coordproto::answer::{Cause, Unknown};
use coordproto::key::KeyFilter;
use coordproto::listing::{KEYS_MAX, KeyIndex, PAGED_KEYS_MAX, PagedIndex, is_whole};

use super::{NatsBucket, stream_state};
use crate::env::Instant;
use crate::store::Bucket;

const OP: &str = "index";

/// How long a busy broker may work on each name of an index.
const INDEX_TIME_PER_NAME: Duration = Duration::from_micros(10);

/// How many pages an index may have.
#[derive(Clone, Copy, PartialEq)]
pub(super) enum IndexPages {
    One,
    Many,
}

/// A request for the names under `subject`, without the first `offset` of them.
#[derive(Clone, Copy)]
pub(super) struct IndexPage<'a> {
    pub(super) subject: &'a str,
    pub(super) offset: u64,
}

impl NatsBucket {
    /// How long the broker may work on an index. Half of the time is left for a resend to a new leader.
    pub(super) fn index_work(&self, by: Instant) -> Duration {
        let names = self.notes.records().min(PAGED_KEYS_MAX) as u32;
        let time_left = by.since(self.env().now());
        (INDEX_TIME_PER_NAME * names).min(time_left / 2)
    }

    pub(super) async fn read_index(
        &self,
        filter: &KeyFilter,
        limit: IndexPages,
        by: Instant,
    ) -> Result<KeyIndex, Unknown> {
        let subject = self.subject(filter.as_str());
        let mut pages = PagedIndex::default();
        // The stream's state at the first of several pages, and the connection's count of rollbacks then.
        let mut first = None;
        let unknown = |cause| self.unknown(OP, cause);
        loop {
            let page = IndexPage { subject: &subject, offset: pages.offset() };
            let info = self.info(Some(page), by).await?.ok_or_else(|| self.stream_not_found(OP))?;
            let stream = stream_state(&info);
            if first.is_none() && (info.total <= KEYS_MAX || limit == IndexPages::One) {
                is_whole(info.total, info.subjects.len()).map_err(unknown)?;
                return Ok(KeyIndex::of_subjects(info.subjects, &self.prefix, stream));
            }
            let (began, restarts) = *first.get_or_insert_with(|| (stream, self.jetstream.restarts()));
            // If the store went back to an older copy meanwhile, the pages do not belong together.
            if restarts != self.jetstream.restarts() {
                return Err(unknown(Cause::Stale { answered: stream.last_seq, known: began.last_seq }));
            }
            let is_last =
                pages.take(&Vec::from_iter(info.subjects.iter()), info.total, &self.prefix).map_err(unknown)?;
            if is_last {
                return Ok(pages.finish(began));
            }
        }
    }
}
