//! Seals and erases the records with the text of conversations: deliveries, webhooks, journals, outcomes and histories.
//!
//! Without a [`Sealer`] they are written as plain JSON, and a sealed one is unknown. Uses [`engine::store::sealing`]. Tests:
//! `engine/node/tests/node/sealed.rs`.

mod pass;

use std::collections::BTreeSet;
use std::sync::Arc;

use coordproto::answer::{Error, Unknown};
use coordproto::key::{Key, KeyFilter};
use coordproto::listing::PageCursor;
use coordproto::slot::{HISTORIES, INBOX, LEDGER};
use engine::env::Instant;
use engine::slots::BucketSettings;
use engine::slots::table::Table;
use engine::store::remove::delete_current;
use engine::store::sealing::{self, Sealer};
use engine::store::{Bucket, OpenError, Store, bulk, operation};
use nodeproto::record::conversation::{ConversationKey, split};
use nodeproto::record::history::History;
use nodeproto::record::work::OpenWork;

use self::pass::{Action, Jobs, Pass};
use super::OpenSlot;

/// The buckets that hold conversations. Clones share them.
#[derive(Clone)]
pub struct Conversations<S: Store> {
    inbox: OpenSlot<S::Bucket>,
    ledger: OpenSlot<S::Bucket>,
    histories: OpenSlot<S::Bucket>,
    jobs: Arc<Jobs>,
    job: Option<String>,
}

/// What one pass over the records has changed.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Revised {
    /// How many records it changed.
    pub changed: usize,
    /// How many records the passes changed that this one [continues](Conversations::for_job).
    pub changed_earlier: usize,
    /// Whether another pass has more to do.
    pub more: bool,
    /// The records that do not open.
    pub unopened: Vec<Unknown>,
}

/// The waiting deliveries and the dead letters of a conversation.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ConversationLetters {
    /// The seat and the id of each. Some may have left the inbox since.
    pub names: BTreeSet<(String, String)>,
    /// How many records of the inbox do not open, so that their conversation is unknown.
    pub unopened: usize,
}

impl<S: Store> Conversations<S> {
    /// Opens the buckets. Creates those that are missing.
    ///
    /// # Errors
    /// As [`BucketSettings::open`].
    pub async fn open(store: &S, settings: &BucketSettings) -> Result<Conversations<S>, OpenError> {
        let inbox = OpenSlot::open(store, settings, &INBOX).await?;
        let ledger = OpenSlot::open(store, settings, &LEDGER).await?;
        let histories = OpenSlot::open(store, settings, &HISTORIES).await?;
        Ok(Conversations::on(inbox, ledger, histories))
    }

    pub fn on(
        inbox: OpenSlot<S::Bucket>,
        ledger: OpenSlot<S::Bucket>,
        histories: OpenSlot<S::Bucket>,
    ) -> Conversations<S> {
        Conversations { inbox, ledger, histories, jobs: Arc::default(), job: None }
    }

    /// A clone whose passes also stop reading at `until`. Within an hour, the next pass of the same `job` continues there.
    ///
    /// All passes of a job must call the same method and select the same envelopes.
    #[must_use]
    pub fn for_job(&self, job: impl Into<String>) -> Conversations<S> {
        Conversations { job: Some(job.into()), ..self.clone() }
    }

    /// Seals and opens these records from now on, in every slot of the same `Coordination`. The first sealer stays.
    pub fn seal_with(&self, sealer: &Arc<dyn Sealer>) {
        for (bucket, slot) in
            [(&self.inbox.bucket, &INBOX), (&self.ledger.bucket, &LEDGER), (&self.histories.bucket, &HISTORIES)]
        {
            sealing::install(bucket, slot.name, sealer.clone());
        }
    }

    /// What the seats keep while they wait for answers.
    pub fn open_work(&self) -> Table<S, OpenWork> {
        Table::on(self.inbox.slot.clone())
    }

    /// Deletes a conversation's histories and open work at all seats. Returns the seats whose history this call deleted.
    ///
    /// # Errors
    /// Unknown: call it again.
    pub async fn erase(&self, conversation: &ConversationKey) -> Result<Vec<String>, Error> {
        operation::list(&self.histories.slot, async {
            delete_all(&self.inbox.bucket, &OpenWork::of(conversation)?).await?;
            let deleted = delete_all(&self.histories.bucket, &History::of_conversation(conversation)?).await?;
            let mut seats = Vec::from_iter(deleted.iter().filter_map(|key| key.segments().nth(1)));
            seats.sort_unstable();
            Ok(seats)
        })
        .await
    }

    /// Finds the waiting deliveries and dead letters of a conversation at all seats, by a full scan of the inbox.
    ///
    /// # Errors
    /// Unknown, also without a quorum.
    pub async fn letters(&self, conversation: &ConversationKey) -> Result<ConversationLetters, Unknown> {
        operation::list(&self.inbox.slot, async {
            let mut found = ConversationLetters::default();
            let mut next = Some(PageCursor::default());
            while let Some(cursor) = next {
                let (records, after) = bulk::page(&self.inbox.bucket, cursor).await?;
                next = after;
                for (key, value) in records.into_iter().filter_map(|(key, version)| Some((key, version.value?))) {
                    // Only deliveries and dead letters have the wrapper.
                    match sealing::open(&self.inbox.bucket, &key, &value).and_then(|value| Ok(split(&value)?.0)) {
                        Ok(Some(own)) if own == *conversation => {
                            found.names.extend(key.segments().nth(1).zip(key.segments().nth(2)))
                        }
                        Ok(_) => {}
                        Err(_) => found.unopened += 1,
                    }
                }
            }
            Ok(found)
        })
        .await
    }

    /// Replaces the outcomes of a conversation with the end `erased`, by a full scan of the ledger. It stops at `until`.
    ///
    /// # Errors
    /// Unknown: call it again.
    pub async fn erase_outcomes(&self, conversation: &ConversationKey, until: Instant) -> Result<Revised, Error> {
        let selected = |_: Option<&[u8]>| true;
        let action = Action::EraseOutcomes(conversation);
        let pass = Pass { selected, action, until, job: self.job.as_deref() };
        operation::list(&self.ledger.slot, async {
            // After this write, the index of a deposed leader counts as stale.
            self.ledger.bucket.barrier(self.ledger.bucket.deadline()).await?;
            pass.run(&[&self.ledger.bucket], &self.jobs).await
        })
        .await
    }

    /// Seals the histories again whose envelope is `selected`. A plain one has no envelope. It stops at `until`.
    ///
    /// The other records are never rewritten: revisions order the inbox, and a write would restart the age of an outcome.
    ///
    /// # Errors
    /// Unknown: call it again.
    pub async fn reseal_histories(
        &self,
        selected: impl Fn(Option<&[u8]>) -> bool,
        until: Instant,
    ) -> Result<Revised, Error> {
        let pass = Pass { selected, action: Action::Reseal, until, job: self.job.as_deref() };
        operation::list(&self.histories.slot, pass.run(&[&self.histories.bucket], &self.jobs)).await
    }

    /// Deletes the deliveries, dead letters, webhooks, journal entries and histories whose envelope is `selected`. It stops at
    /// `until`. Outcomes stay, because they keep a delivery from running twice.
    ///
    /// # Errors
    /// Unknown: call it again.
    pub async fn delete_sealed(&self, selected: impl Fn(&[u8]) -> bool, until: Instant) -> Result<Revised, Error> {
        let selected = |envelope: Option<&[u8]>| envelope.is_some_and(&selected);
        let pass = Pass { selected, action: Action::Delete, until, job: self.job.as_deref() };
        operation::list(&self.histories.slot, pass.run(&[&self.inbox.bucket, &self.histories.bucket], &self.jobs)).await
    }
}

async fn delete_all(bucket: &impl Bucket, filter: &KeyFilter) -> Result<Vec<Key>, Unknown> {
    // After this write, the index of a deposed leader counts as stale.
    bucket.barrier(bucket.deadline()).await?;
    let keys = Vec::from_iter(bucket.index(filter, bucket.deadline()).await?.keys());
    let mut deleted = Vec::new();
    for key in keys {
        if delete_current(bucket, &key).await? {
            deleted.push(key);
        }
    }
    Ok(deleted)
}
