//! Seals and erases the records with the text of conversations: deliveries, webhooks, journals, outcomes and histories.
//!
//! Without a [`Sealer`] they are written as plain JSON, and a sealed one is unknown. Uses [`crate::store::sealing`]. Tests:
//! `engine/node/tests/node/sealed.rs`.

use std::sync::Arc;

use bytes::Bytes;
use coordproto::answer::{Cause, Error, Unknown};
use coordproto::backup::Cursor;
use coordproto::key::{Filter, Key};
use coordproto::listing::Version;
use coordproto::record::conversation::ConversationKey;
use coordproto::record::history::Remembered;
use coordproto::record::work::OpenWork;
use coordproto::slot::{HISTORIES, INBOX, LEDGER};
use futures_util::future::join_all;

use super::Settings;
use super::table::{Change, Row, Table};
use crate::env::Instant;
use crate::store::listing::LIST_WITHIN;
use crate::store::remove::delete_current;
use crate::store::replace::{purge_revision, replace};
use crate::store::sealing::{self, Sealer};
use crate::store::{Bucket, OpenError, Store, Write, bulk, operation};

/// How many records are read or written at once. Each may have 1 MiB.
const READ_AT_ONCE: usize = 32;

/// A larger bucket is read in pages, because each pass over an index reads the work of the earlier ones again.
const INDEXED_MAX: u64 = 256;

/// The buckets that hold conversations. Clones share them.
#[derive(Clone)]
#[non_exhaustive]
pub struct Conversations<S: Store> {
    inbox: S::Bucket,
    ledger: S::Bucket,
    histories: S::Bucket,
}

/// What one pass over the records has changed.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Revised {
    /// How many records it changed.
    pub changed: usize,
    /// Whether another pass has more to do.
    pub more: bool,
    /// The records that do not open.
    pub unopened: Vec<Unknown>,
}

/// What a pass does with the records that it selects.
#[derive(Clone, Copy)]
enum Action {
    Reseal,
    Delete,
}

impl<S: Store> Conversations<S> {
    /// Opens the buckets. Creates those that are missing.
    ///
    /// # Errors
    /// As [`Settings::open`].
    pub async fn open(store: &S, settings: &Settings) -> Result<Conversations<S>, OpenError> {
        Ok(Conversations {
            inbox: settings.open(store, &INBOX).await?,
            ledger: settings.open(store, &LEDGER).await?,
            histories: settings.open(store, &HISTORIES).await?,
        })
    }

    /// Seals and opens these records from now on, in every slot of the same `Coordination`. The first sealer stays.
    pub fn seal_with(&self, sealer: &Arc<dyn Sealer>) {
        for (bucket, slot) in [(&self.inbox, &INBOX), (&self.ledger, &LEDGER), (&self.histories, &HISTORIES)] {
            sealing::install(bucket, slot.name, sealer.clone());
        }
    }

    /// What the seats keep while they wait for answers.
    pub fn open_work(&self) -> Table<S, OpenWork> {
        Table::on(self.inbox.clone())
    }

    /// Deletes a conversation's histories and open work at all seats. Returns the seats whose history this call deleted.
    ///
    /// # Errors
    /// Unknown: call it again.
    pub async fn erase(&self, conversation: &ConversationKey) -> Result<Vec<String>, Error> {
        operation::list(&self.histories, async {
            delete_all(&self.inbox, &OpenWork::of(conversation)?).await?;
            let deleted = delete_all(&self.histories, &Remembered::of_conversation(conversation)?).await?;
            let mut seats = Vec::from_iter(deleted.iter().filter_map(|key| key.segments().nth(1)));
            seats.sort_unstable();
            Ok(seats)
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
        operation::list(&self.histories, async {
            let mut revised = Revised::default();
            revise(&self.histories, &selected, Action::Reseal, until, &mut revised).await?;
            Ok(revised)
        })
        .await
    }

    /// Deletes the deliveries, dead letters, webhooks, journal entries and histories whose envelope is `selected`. It stops at
    /// `until`. Outcomes stay, because they keep a delivery from running twice.
    ///
    /// # Errors
    /// Unknown: call it again.
    pub async fn delete_sealed(&self, selected: impl Fn(&[u8]) -> bool, until: Instant) -> Result<Revised, Error> {
        operation::list(&self.histories, async {
            let (mut revised, selected) =
                (Revised::default(), |envelope: Option<&[u8]>| envelope.is_some_and(&selected));
            for bucket in [&self.inbox, &self.histories] {
                revise(bucket, &selected, Action::Delete, until, &mut revised).await?;
            }
            Ok(revised)
        })
        .await
    }
}

async fn delete_all(bucket: &impl Bucket, filter: &Filter) -> Result<Vec<Key>, Unknown> {
    // After this write, the index of a deposed leader counts as stale.
    bucket.barrier(bucket.deadline()).await?;
    let (keys, mut deleted) = (Vec::from_iter(bucket.index(filter, bucket.deadline()).await?.keys()), Vec::new());
    for key in keys {
        if delete_current(bucket, &key).await? {
            deleted.push(key);
        }
    }
    Ok(deleted)
}

/// The records of a bucket that a pass has not read yet.
enum Records {
    /// The keys of an index, and its sequence.
    Indexed(std::vec::IntoIter<Key>, u64),
    /// The next page. A changed record leaves the front of the bucket, so the next pass begins with the unchanged ones.
    Paged(Option<Cursor>),
}

impl Records {
    async fn of(bucket: &impl Bucket) -> Result<Records, Unknown> {
        if bucket.head(bucket.deadline()).await?.is_some_and(|head| head.stream.records > INDEXED_MAX) {
            return Ok(Records::Paged(Some(Cursor::default())));
        }
        match bucket.index(&Filter::every(), bucket.env().now() + LIST_WITHIN).await {
            Ok(index) => {
                let keys = Vec::from_iter(index.keys().filter(|key| *key != Key::barrier()));
                Ok(Records::Indexed(keys.into_iter(), index.last_seq))
            }
            Err(Unknown { cause: Cause::TooMany { .. }, .. }) => Ok(Records::Paged(Some(Cursor::default()))),
            Err(unknown) => Err(unknown),
        }
    }

    async fn next(&mut self, bucket: &impl Bucket) -> Result<Option<Vec<(Key, Version)>>, Unknown> {
        match self {
            Records::Indexed(keys, seq) if keys.len() > 0 => {
                let keys = Vec::from_iter(keys.take(READ_AT_ONCE));
                bucket.since(&Filter::every(), &keys, *seq, bucket.env().now() + LIST_WITHIN).await.map(Some)
            }
            Records::Paged(Some(cursor)) => {
                let (records, next) = bulk::page(bucket, cursor.clone()).await?;
                *self = Records::Paged(next);
                Ok(Some(records))
            }
            Records::Indexed(..) | Records::Paged(None) => Ok(None),
        }
    }
}

async fn revise<B: Bucket>(
    bucket: &B,
    selected: &impl Fn(Option<&[u8]>) -> bool,
    action: Action,
    until: Instant,
    revised: &mut Revised,
) -> Result<(), Error> {
    let (env, mut records) = (bucket.env(), Records::of(bucket).await?);
    while let Some(part) = records.next(bucket).await? {
        let live = part.into_iter().filter_map(|(key, version)| Some((key, Row::live(Some(version))?)));
        let mut rows = Vec::from_iter(live.filter(|(_, row)| selected(sealing::split(&row.record).1))).into_iter();
        while rows.len() > 0 {
            // Every pass changes at least one record, so that repeated passes end.
            let is_late = env.now() >= until;
            if is_late && revised.changed > 0 {
                revised.more = true;
                return Ok(());
            }
            let next = rows.by_ref().take(if is_late { 1 } else { READ_AT_ONCE });
            let writes = Vec::from_iter(next.map(|(key, row)| revise_one(bucket, action, key, row)));
            for one in join_all(writes).await {
                let Revised { changed, more, unopened } = one?;
                revised.changed += changed;
                // A changed record is read again or is gone. Counting it would hide a replica that lacks others.
                if let Records::Paged(Some(cursor)) = &mut records {
                    cursor.read = cursor.read.saturating_sub(changed as u64);
                }
                revised.more |= more;
                revised.unopened.extend(unopened);
            }
        }
    }
    Ok(())
}

async fn revise_one(bucket: &impl Bucket, action: Action, key: Key, row: Row<Bytes>) -> Result<Revised, Error> {
    let mut revised = Revised::default();
    if matches!(action, Action::Delete) {
        revised.changed = usize::from(purge_revision(bucket, &key, row.revision).await?);
        return Ok(revised);
    }
    match sealing::open(bucket, &key, &row.record) {
        Ok(record) => {
            let value = Write::Value(sealing::seal(bucket, &key, record)?);
            match replace(bucket, &key, value, row.revision).await? {
                Change::Applied(_) => revised.changed = 1,
                // The seat's holder wrote it, and the next pass looks at that value.
                Change::Conflict(_) => revised.more = true,
                Change::Absent => {}
            }
        }
        Err(cause) => revised.unopened.push(Unknown::settled("reseal", key.as_str(), cause)),
    }
    Ok(revised)
}

#[cfg(test)]
mod tests {
    use coordproto::listing::KEYS_MAX;

    use super::*;
    use crate::env::Env;
    use crate::store::faulty::{Fault, Faulty, Verb};
    use crate::store::memory::Memory;
    use crate::store::remove::overwrite;

    #[tokio::test(start_paused = true)]
    async fn pass_on_a_replica_that_lacks_records_is_unknown() {
        let (env, mut first_page) = (Env::seeded(1), Some(Fault::Split(900)));
        let store = Faulty::new(Memory::new(env.clone()), env.clone(), move |call| {
            first_page.take_if(|_| call.verb == Verb::Drain).unwrap_or(Fault::None)
        });
        let settings = Settings { prefix: "t".into(), replicas: 1, retention: coordproto::slot::Retention::default() };
        let all = Conversations::open(&store, &settings).await.unwrap();
        for nth in 0..1500 {
            overwrite(&all.histories, &Key::parse(&nth.to_string()).unwrap(), "\0lost".into()).await.unwrap();
        }
        let error = all.delete_sealed(|_| true, env.now() + LIST_WITHIN).await.unwrap_err();
        assert!(error.to_string().contains("a replica with"), "{error}");
    }

    #[tokio::test(start_paused = true)]
    async fn pass_reads_more_records_than_an_index_names() {
        let env = Env::seeded(1);
        let settings = Settings { prefix: "t".into(), replicas: 1, retention: coordproto::slot::Retention::default() };
        let all = Conversations::open(&Memory::new(env.clone()), &settings).await.unwrap();
        for nth in 0..=KEYS_MAX {
            let value = if nth % KEYS_MAX == 0 { "\0lost" } else { "{}" };
            overwrite(&all.histories, &Key::parse(&nth.to_string()).unwrap(), value.into()).await.unwrap();
        }
        assert_eq!(
            all.delete_sealed(|_| true, env.now() + LIST_WITHIN).await,
            Ok(Revised { changed: 2, ..Revised::default() })
        );
    }
}
