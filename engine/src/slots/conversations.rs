//! Seals the records with the text of conversations: deliveries, webhooks, journals, outcomes and histories.
//!
//! Without a [`Sealer`] they are written as plain JSON, and a sealed one is unknown. Uses [`crate::store::sealing`]. Tests:
//! `engine/node/tests/node/sealed.rs`.

use std::sync::Arc;

use coordproto::answer::{Error, Unknown};
use coordproto::key::{Filter, Key};
use coordproto::slot::{HISTORIES, INBOX, LEDGER};

use super::Settings;
use super::table::{Change, Row};
use crate::env::Instant;
use crate::store::listing::LIST_WITHIN;
use crate::store::replace::{purge_revision, replace};
use crate::store::sealing::{self, Sealer};
use crate::store::{Bucket, OpenError, Store, Write, operation};

/// How many records one request reads. Each may have 1 MiB.
const READ_AT_ONCE: usize = 32;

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

async fn revise<B: Bucket>(
    bucket: &B,
    selected: &impl Fn(Option<&[u8]>) -> bool,
    action: Action,
    until: Instant,
    revised: &mut Revised,
) -> Result<(), Error> {
    let (env, every) = (bucket.env(), Filter::every());
    let index = bucket.index(&every, env.now() + LIST_WITHIN).await?;
    let keys: Vec<Key> = index.keys().filter(|key| *key != Key::barrier()).collect();
    for keys in keys.chunks(READ_AT_ONCE) {
        for (key, version) in bucket.since(&every, keys, index.last_seq, env.now() + LIST_WITHIN).await? {
            let Some(row) = Row::live(Some(version)).filter(|row| selected(sealing::split(&row.record).1)) else {
                continue;
            };
            // Every pass changes at least one record, so that repeated passes end.
            if env.now() >= until && revised.changed > 0 {
                revised.more = true;
                return Ok(());
            }
            if matches!(action, Action::Delete) {
                revised.changed += usize::from(purge_revision(bucket, &key, row.revision).await?);
                continue;
            }
            match sealing::open(bucket, &key, &row.record) {
                Ok(record) => {
                    let value = Write::Value(sealing::seal(bucket, &key, record)?);
                    match replace(bucket, &key, value, row.revision).await? {
                        Change::Applied(_) => revised.changed += 1,
                        // The seat's holder wrote it, and the next pass looks at that value.
                        Change::Conflict(_) => revised.more = true,
                        Change::Absent => {}
                    }
                }
                Err(cause) => revised.unopened.push(Unknown::settled("reseal", key.as_str(), cause)),
            }
        }
    }
    Ok(())
}
