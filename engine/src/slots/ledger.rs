//! The completion ledger: which triggers were worked. A node reads it before a turn and writes it after one.
//!
//! A trigger is a key within a scope. Its record is written once. The bucket's age is longer than any redelivery, and
//! deletes the record.
//!
//! When the result is unknown, the node does the work. Work done twice is limited and visible. Work that waits for the store
//! is neither. A stale leader that misses a new record has the same effect. Work that must not repeat asks
//! [`Ledger::worked_by_quorum`] first.
//!
//! A sealed outcome begins with its end and its time in plain text, so a missing key never makes a trigger run twice.
//!
//! Uses [`crate::store`]. Tests: `tests/src/cases/ledger.rs`.

mod charges;

use std::borrow::Cow;
use std::collections::BTreeMap;

use bytes::Bytes;
use coordproto::answer::{BadArgument, Cause, Error, Unknown};
use coordproto::key::Key;
use coordproto::record::conversation::ConversationKey;
use coordproto::record::ledger::{self, LedgerRecord};
use coordproto::record::outcome::{End, Outcome};
use coordproto::slot::LEDGER;
use futures_util::stream::{self, StreamExt, TryStreamExt};
use jiff::Timestamp;

pub(crate) use self::charges::ChargeIds;
use crate::safe_default::SafeDefault;
use crate::slots::Settings;
use crate::store::create::create;
use crate::store::listing::batches::written_once;
use crate::store::outcome::{Change, Create, Row};
use crate::store::replace::replace;
use crate::store::{Bucket, OpenError, Store, Write, operation, sealing};

/// The most reads of one call at the same time.
const READS_AT_ONCE: usize = 64;

/// The completion ledger of a fleet. Clones share the bucket.
#[derive(Clone)]
pub struct Ledger<S: Store> {
    pub(crate) bucket: S::Bucket,
}

/// The triggers that were worked, of those in the request.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[must_use = "what was worked must not be worked again"]
pub struct Worked(BTreeMap<String, LedgerRecord>);

impl Worked {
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
    /// As [`Settings::open`].
    pub async fn open(store: &S, settings: &Settings) -> Result<Ledger<S>, OpenError> {
        Ok(Ledger { bucket: settings.open(store, &LEDGER).await? })
    }

    /// Which of `keys` were worked in `scope`. Sends one request per key in a pipeline, and a second for a worked one.
    ///
    /// # Errors
    /// An empty or too long scope or key, before anything is sent. Unknown if one read fails or finds an unreadable record,
    /// which the error names. Never a partial result.
    pub async fn worked(&self, scope: &str, keys: &[&str]) -> Result<Worked, Error> {
        operation::read(&self.bucket, async {
            let keys = keys.iter().map(|key| Ok(((*key).to_owned(), ledger::key(scope, key)?)));
            let keys: Vec<_> = keys.collect::<Result<_, BadArgument>>()?;
            let by = self.bucket.deadline();
            let reads = stream::iter(keys).map(async |(name, key): (String, Key)| {
                let told = |unknown: Unknown| unknown.during("worked", format!("{scope} {name}"));
                let Some(value) =
                    self.bucket.read_rare(&key, by).await.map_err(told)?.and_then(|version| version.value)
                else {
                    return Ok(None);
                };
                let record = LedgerRecord::decode(sealing::split(&value).0);
                let record = record.map_err(|cause| told(Unknown::settled("worked", key.as_str(), cause)))?;
                Ok(Some((name, record)))
            });
            let worked: Result<Vec<_>, Unknown> = reads.buffer_unordered(READS_AT_ONCE).try_collect().await;
            Ok(Worked(worked?.into_iter().flatten().collect()))
        })
        .no_if(|worked| worked.0.is_empty())
        .await
    }

    /// As [`Ledger::worked`], confirmed by a quorum: a deposed leader cannot answer it. It takes two requests for all keys.
    ///
    /// # Errors
    /// As [`Ledger::worked`]. Unknown also without a quorum.
    pub async fn worked_by_quorum(&self, scope: &str, keys: &[&str]) -> Result<Worked, Error> {
        operation::read(&self.bucket, async {
            let named = keys.iter().map(|name| Ok((ledger::key(scope, name)?, *name)));
            let named: BTreeMap<Key, &str> = named.collect::<Result<_, BadArgument>>()?;
            let keys = Vec::from_iter(named.keys().map(Key::as_str));
            let mut worked = Worked::default();
            let found = Box::pin(written_once(&self.bucket, &keys)).await;
            for (key, version) in found.map_err(|unknown| unknown.during("worked", scope))? {
                let (Some(name), Some(value)) = (named.get(&key), version.value) else { continue };
                let record = LedgerRecord::decode(sealing::split(&value).0);
                worked.0.insert(
                    (*name).to_owned(),
                    record.map_err(|cause| Unknown::settled("worked", key.as_str(), cause))?,
                );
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
        operation::write(&self.bucket, async {
            let store_key = ledger::key(scope, key)?;
            let value = LedgerRecord { detail: detail.to_owned(), at }.encode();
            let created = create(&self.bucket, &store_key, value).await;
            let created = created.map_err(|error| error.during("record", format!("{scope} {key}")))?;
            Ok(matches!(created, Create::Created(_)))
        })
        .no_if(|is_done| !is_done)
        .await
    }

    /// How a seat's delivery ended, or `None`. A dead letter has its outcome in the inbox.
    ///
    /// # Errors
    /// An empty or too long handle or id, before anything is sent. Unknown.
    pub async fn outcome(&self, seat: &str, id: &str) -> Result<Option<Outcome>, Error> {
        operation::read(&self.bucket, async {
            let key = ledger::key(seat, id)?;
            let found = self.bucket.get(&key).await.map_err(|unknown| unknown.during("outcome", key.as_str()))?;
            let Some(row) = Row::live(found) else { return Ok(None) };
            let value = sealing::open(&self.bucket, &key, &row.record);
            Ok(Some(decode(&key, &value.map_err(|cause| Unknown::settled("outcome", key.as_str(), cause))?)?))
        })
        .no_if(Option::is_none)
        .await
    }

    /// Records that a delivery was worked, with its outcome. Returns whether it is stored.
    ///
    /// An existing outcome stays, except `dropped`: a drop does not stop a running turn.
    ///
    /// # Errors
    /// An empty or too long handle or id, before anything is sent. Unknown.
    pub async fn conclude(&self, seat: &str, id: &str, outcome: &Outcome) -> Result<bool, Error> {
        operation::write(&self.bucket, async {
            let key = ledger::key(seat, id)?;
            let value = fitting(&self.bucket, &key, outcome)?;
            let created = create(&self.bucket, &key, value.clone()).await;
            let Create::Exists(row) = created.map_err(|error| error.during("record", key.as_str()))? else {
                return Ok(true);
            };
            let is_dropped =
                matches!(decode(&key, sealing::split(&row.record).0), Ok(Outcome { end: End::Dropped, .. }));
            if !is_dropped || outcome.end == End::Dropped {
                return Ok(false);
            }
            Ok(matches!(replace(&self.bucket, &key, Write::Value(value), row.revision).await?, Change::Applied(_)))
        })
        .no_if(|is_done| !is_done)
        .await
    }
}

/// Encodes and seals an outcome. A broker with a low `max_payload` gets a shorter one.
fn fitting(bucket: &impl Bucket, key: &Key, outcome: &Outcome) -> Result<Bytes, Unknown> {
    let plain_part = || LedgerRecord { detail: outcome.end.name().to_owned(), at: outcome.at }.encode();
    let mut outcome = Cow::Borrowed(outcome);
    loop {
        let value = serde_json::to_vec(&outcome).expect("it has a JSON form");
        let value = sealing::seal_behind(bucket, key, plain_part, value.into())?;
        let reply = outcome.reply.as_ref().map_or(0, String::len);
        if value.len() <= bucket.value_bytes_max() || reply + outcome.calls.len() == 0 {
            return Ok(value);
        }
        let shorter = outcome.to_mut();
        if reply > 0 {
            shorter.shorten_reply(reply / 2);
        } else {
            shorter.calls_left_out += shorter.calls.drain(shorter.calls.len() / 2..).count() as u64;
        }
    }
}

/// The value that replaces an opened record, if that is an outcome of this conversation and is not erased yet.
pub(super) fn erased(
    bucket: &impl Bucket,
    key: &Key,
    record: &[u8],
    conversation: &ConversationKey,
) -> Result<Option<Bytes>, Unknown> {
    match decode(key, record) {
        Ok(outcome) if outcome.conversation.as_ref() == Some(conversation) && outcome.end != End::Erased => {
            fitting(bucket, key, &Outcome::erased(conversation, outcome.at)).map(Some)
        }
        // The bucket also has the records of charges.
        Ok(_) | Err(_) => Ok(None),
    }
}

fn decode(key: &Key, value: &[u8]) -> Result<Outcome, Unknown> {
    serde_json::from_slice(value).map_err(|error| Unknown::settled("outcome", key.as_str(), Cause::undecodable(error)))
}

/// No trigger counts as worked. At worst a turn runs twice.
impl SafeDefault for Worked {
    fn safe_default(unknown: Unknown) -> Worked {
        tracing::warn!(%unknown, "ledger_unread");
        Worked::default()
    }
}
