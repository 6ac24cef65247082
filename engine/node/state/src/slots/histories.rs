//! What was said last in the turns of each seat: one history for each conversation, and one for the rest.
//!
//! The seat's holder reads its history before a turn, and writes it after the turn with a compare-and-set. So the next holder
//! knows what was said, on any node. The record has the writer's fencing token: a holder that finds a higher one has lost the
//! seat, and does not write.
//!
//! Uses [`table`](engine::slots::table). Tests: `tests/src/cases/histories.rs`.

use std::ops::Deref;

use coordproto::answer::{Error, Unknown};
use coordproto::key::Key;
use coordproto::slot::HISTORIES;
use engine::slots::BucketSettings;
use engine::slots::table::{Row, Table};
use engine::store::listing::LIST_TIMEOUT;
use engine::store::listing::names::{self, NamePage};
use engine::store::{Bucket, KeyScan, OpenError, ScanValues, Store, operation};
use nodeproto::record::history::History;

use super::OpenSlot;

/// The recorded histories. It has every method of its [`Table`] too.
#[derive(Clone)]
pub struct Histories<S: Store> {
    table: Table<S, History>,
    bucket: S::Bucket,
}

impl<S: Store> Deref for Histories<S> {
    type Target = Table<S, History>;

    fn deref(&self) -> &Table<S, History> {
        &self.table
    }
}

/// Some conversations of a seat, by key.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ConversationPage {
    /// Their histories.
    pub histories: Vec<History>,
    /// The `after` of the next page. `None` on the last one.
    pub next: Option<String>,
}

impl<S: Store> Histories<S> {
    /// Opens the bucket. Creates it if it is missing.
    ///
    /// # Errors
    /// As [`BucketSettings::open`].
    pub async fn open(store: &S, settings: &BucketSettings) -> Result<Histories<S>, OpenError> {
        Ok(Histories::on(OpenSlot::open(store, settings, &HISTORIES).await?))
    }

    pub fn on(OpenSlot { slot, bucket }: OpenSlot<S::Bucket>) -> Histories<S> {
        Histories { table: Table::on(slot), bucket }
    }

    /// At most `limit` conversations of a seat whose keys follow `after`. A recent erasure makes a page shorter.
    ///
    /// # Errors
    /// An empty or too long handle. Unknown, also for an unreadable history.
    pub async fn conversations(&self, seat: &str, after: &str, limit: usize) -> Result<ConversationPage, Error> {
        operation::list(self.slot_bucket(), async {
            let filter = History::of_seat(seat)?;
            let mut histories = Vec::new();
            // Escaped keys sort differently from names.
            let name_of = |key: &Key| String::from_iter(key.segments().skip(2));
            let page = Box::pin(names::page(&self.bucket, &filter, name_of, after, limit)).await;
            let NamePage { versions, next } = page.map_err(|unknown| unknown.during("list", filter.as_str()))?;
            for (key, version) in versions {
                if let Some(row) = Row::live(Some(version)) {
                    histories.push(Table::<S, History>::read(&self.bucket, "list", &key, row)?.record);
                }
            }
            histories.sort_unstable_by(|a, b| a.conversation.cmp(&b.conversation));
            Ok(ConversationPage { histories, next })
        })
        .await
    }

    /// Deletes the least recently used histories of conversations, so that `most` stay. Returns how many were above that.
    ///
    /// # Errors
    /// Unknown: call it again.
    pub async fn trim(&self, most: u64) -> Result<u64, Unknown> {
        operation::list(self.slot_bucket(), async {
            let filter = History::conversations();
            let by = self.bucket.env().now() + LIST_TIMEOUT;
            let state = self.bucket.stream_state(by).await?;
            if state.records <= most {
                return Ok(0);
            }
            let mut scan = self.bucket.scan_keys(&filter, ScanValues::Without, by).await?;
            let excess = scan.to_deliver().saturating_sub(most);
            let mut through = 0;
            for _ in 0..excess {
                through = scan.next(by).await?.version.revision;
            }
            if excess > 0 {
                // A history that was used meanwhile has a later revision, and stays.
                self.bucket.purge_all(&filter, through.min(state.last_seq)).await?;
            }
            Ok(excess)
        })
        .await
    }
}
