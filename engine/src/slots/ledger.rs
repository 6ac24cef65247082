//! The completion ledger: which triggers were worked. A node reads it before a turn and writes it after one.
//!
//! A trigger is a key within a scope. Its record is written once. The bucket's age is longer than any redelivery, and
//! deletes the record.
//!
//! When the result is unknown, the node does the work. Work done twice is limited and visible. Work that waits for the store
//! would be neither. A stale leader that misses a new record has the same effect. Work that must not repeat asks
//! [`Ledger::worked_by_quorum`] first.
//!
//! A sealed outcome begins with its end and its time in plain text, so a missing key never makes a trigger run twice.
//!
//! Uses [`crate::store`]. Tests: `tests/src/cases/ledger.rs`.

mod charges;

use std::collections::BTreeMap;

use coordproto::answer::{BadArgument, Error, Unknown};
use coordproto::key::Key;
use coordproto::record::ledger::{self, LedgerRecord};
use coordproto::slot::LEDGER;
use futures_util::stream::{self, StreamExt, TryStreamExt};
use jiff::Timestamp;

pub(crate) use self::charges::ChargeIds;
use crate::safe_default::SafeDefault;
use crate::slots::BucketSettings;
use crate::store::create::create;
use crate::store::listing::batches::written_once;
use crate::store::outcome::CreateAnswer;
use crate::store::{Bucket, OpenError, SlotBucket, Store, operation, sealing};

/// The most reads of one call at the same time.
const READS_AT_ONCE: usize = 64;

/// The completion ledger of a fleet. Clones share the bucket.
#[derive(Clone)]
pub struct Ledger<S: Store> {
    slot: SlotBucket<S::Bucket>,
}

/// The triggers that were worked, of those in the request.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[must_use = "what was worked must not be worked again"]
pub struct WorkedTriggers(BTreeMap<String, LedgerRecord>);

impl WorkedTriggers {
    /// Whether the trigger `key` was worked. `key` must be in the request.
    pub fn contains(&self, key: &str) -> bool {
        self.0.contains_key(key)
    }

    /// The records by key.
    pub fn records(&self) -> &BTreeMap<String, LedgerRecord> {
        &self.0
    }
}

impl<S: Store> Ledger<S> {
    /// Opens the bucket. Creates it if it is missing.
    ///
    /// # Errors
    /// As [`BucketSettings::open`].
    #[doc(hidden)]
    pub async fn open(store: &S, settings: &BucketSettings) -> Result<Ledger<S>, OpenError> {
        Ok(Ledger::on(settings.open_slot(store, &LEDGER).await?))
    }

    pub(crate) fn on(slot: SlotBucket<S::Bucket>) -> Ledger<S> {
        Ledger { slot }
    }

    /// Which of `keys` were worked in `scope`. Sends one request per key in a pipeline, and a second for a worked one.
    ///
    /// # Errors
    /// An empty or too long scope or key, before anything is sent. Unknown if one read fails or finds an unreadable record,
    /// which the error names. Never a partial result.
    pub async fn worked(&self, scope: &str, keys: &[&str]) -> Result<WorkedTriggers, Error> {
        operation::read(&self.slot, async {
            let keys = keys.iter().map(|key| Ok(((*key).to_owned(), ledger::key(scope, key)?)));
            let keys: Vec<_> = keys.collect::<Result<_, BadArgument>>()?;
            let bucket = self.slot.bucket().await?;
            let by = bucket.deadline();
            let reads = stream::iter(keys).map(async |(name, key): (String, Key)| {
                let name_error = |unknown: Unknown| unknown.during("worked", format!("{scope} {name}"));
                let Some(value) =
                    bucket.read_rare(&key, by).await.map_err(name_error)?.and_then(|version| version.value)
                else {
                    return Ok(None);
                };
                let record = LedgerRecord::decode(sealing::split(&value).0);
                let record = record.map_err(|cause| name_error(Unknown::settled("worked", key.as_str(), cause)))?;
                Ok(Some((name, record)))
            });
            let worked: Result<Vec<_>, Unknown> = reads.buffer_unordered(READS_AT_ONCE).try_collect().await;
            Ok(WorkedTriggers(worked?.into_iter().flatten().collect()))
        })
        .no_if(|worked| worked.0.is_empty())
        .await
    }

    /// As [`Ledger::worked`], confirmed by a quorum: a deposed leader cannot answer it. It takes two requests for all keys.
    ///
    /// # Errors
    /// As [`Ledger::worked`]. Unknown also without a quorum.
    pub async fn worked_by_quorum(&self, scope: &str, keys: &[&str]) -> Result<WorkedTriggers, Error> {
        operation::read(&self.slot, async {
            let names_by_key = keys.iter().map(|name| Ok((ledger::key(scope, name)?, *name)));
            let names_by_key: BTreeMap<Key, &str> = names_by_key.collect::<Result<_, BadArgument>>()?;
            let keys = Vec::from_iter(names_by_key.keys().map(Key::as_str));
            let mut worked = WorkedTriggers::default();
            let bucket = self.slot.bucket().await?;
            let found = Box::pin(written_once(bucket, &keys)).await;
            for (key, version) in found.map_err(|unknown| unknown.during("worked", scope))? {
                let (Some(name), Some(value)) = (names_by_key.get(&key), version.value) else { continue };
                let record = LedgerRecord::decode(sealing::split(&value).0);
                let record = record.map_err(|cause| Unknown::settled("worked", key.as_str(), cause))?;
                worked.0.insert((*name).to_owned(), record);
            }
            Ok(worked)
        })
        .no_if(|worked| worked.0.is_empty())
        .await
    }

    /// Records that a trigger was worked, how it went and when. An existing record stays. Returns whether this is the first.
    ///
    /// # Errors
    /// An empty or too long scope or key, or a detail too large, before anything is sent. Unknown.
    pub async fn record(&self, scope: &str, key: &str, detail: &str, at: Timestamp) -> Result<bool, Error> {
        operation::write(&self.slot, async {
            let store_key = ledger::key(scope, key)?;
            let value = LedgerRecord { detail: detail.to_owned(), at }.encode();
            let bucket = self.slot.bucket().await?;
            let created = create(bucket, &store_key, value).await;
            let created = created.map_err(|error| error.during("record", format!("{scope} {key}")))?;
            Ok(matches!(created, CreateAnswer::Created(_)))
        })
        .no_if(|is_done| !is_done)
        .await
    }
}

/// No trigger counts as worked. At worst a turn runs twice.
impl SafeDefault for WorkedTriggers {
    fn safe_default(unknown: Unknown) -> WorkedTriggers {
        tracing::warn!(%unknown, "ledger_unread");
        WorkedTriggers::default()
    }
}
