//! What was said last in the turns of each seat: one history for each conversation, and one for the rest.
//!
//! The seat's holder reads its history before a turn, and writes it after the turn with a compare-and-set. So the next holder
//! knows what was said, on any node. The record has the writer's fencing token: a holder that finds a higher one has lost the
//! seat, and does not write.
//!
//! Uses [`table`](super::table). Tests: `tests/src/cases/histories.rs`.

use coordproto::answer::{Error, Unknown};
use coordproto::key::Key;
use coordproto::record::history::History;

use super::table::{Row, Table};
use crate::store::listing::LIST_WITHIN;
use crate::store::listing::names::{self, NamePage};
use crate::store::{Bucket, KeyScan, Store, Values, operation};

/// The recorded histories.
pub type Histories<S> = Table<S, History>;

/// Some conversations of a seat, by key.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct ConversationPage {
    /// Their histories.
    pub histories: Vec<History>,
    /// The `after` of the next page. `None` on the last one.
    pub next: Option<String>,
}

impl<S: Store> Histories<S> {
    /// At most `limit` conversations of a seat whose keys follow `after`. A recent erasure makes a page shorter.
    ///
    /// # Errors
    /// An empty or too long handle. Unknown, also for an unreadable history.
    pub async fn conversations(&self, seat: &str, after: &str, limit: usize) -> Result<ConversationPage, Error> {
        operation::list(&self.bucket, async {
            let filter = History::of_seat(seat)?;
            let mut histories = Vec::new();
            // Escaped keys sort differently from names.
            let name_of = |key: &Key| String::from_iter(key.segments().skip(2));
            let page = Box::pin(names::page(&self.bucket, &filter, name_of, after, limit)).await;
            let NamePage { versions, next } = page.map_err(|unknown| unknown.during("list", filter.as_str()))?;
            for (key, version) in versions {
                if let Some(row) = Row::live(Some(version)) {
                    histories.push(self.read("list", &key, row)?.record);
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
        operation::list(&self.bucket, async {
            let filter = History::conversations();
            let by = self.bucket.env().now() + LIST_WITHIN;
            let state = self.bucket.standing(by).await?;
            if state.records <= most {
                return Ok(0);
            }
            let mut scan = self.bucket.pass(&filter, Values::Without, by).await?;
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
