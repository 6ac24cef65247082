//! How each delivery ended. An outcome is the delivery's record in the [ledger](engine::slots::ledger), so it also marks it as worked.
//!
//! Uses [`engine::store`]. Tests: `tests/src/cases/ledger.rs`.

use std::borrow::Cow;

use bytes::Bytes;
use coordproto::answer::{Cause, Error, Unknown};
use coordproto::key::Key;
use coordproto::record::ledger::{self, LedgerRecord};
use coordproto::slot::LEDGER;
use engine::slots::BucketSettings;
use engine::store::create::create;
use engine::store::outcome::{ChangeAnswer, CreateAnswer, Row};
use engine::store::replace::replace;
use engine::store::{Bucket, OpenError, SlotBucket, Store, WriteContent, operation, sealing};
use nodeproto::record::conversation::ConversationKey;
use nodeproto::record::outcome::{End, Outcome};

use super::OpenSlot;

/// The outcomes of a fleet's deliveries. Clones share the bucket.
#[derive(Clone)]
pub struct Outcomes<S: Store> {
    slot: SlotBucket<S::Bucket>,
    bucket: S::Bucket,
}

impl<S: Store> Outcomes<S> {
    /// Opens the bucket. Creates it if it is missing.
    ///
    /// # Errors
    /// As [`BucketSettings::open`].
    pub async fn open(store: &S, settings: &BucketSettings) -> Result<Outcomes<S>, OpenError> {
        Ok(Outcomes::on(OpenSlot::open(store, settings, &LEDGER).await?))
    }

    pub fn on(OpenSlot { slot, bucket }: OpenSlot<S::Bucket>) -> Outcomes<S> {
        Outcomes { slot, bucket }
    }

    /// How a seat's delivery ended, or `None`. A dead letter has its outcome in the inbox.
    ///
    /// # Errors
    /// An empty or too long handle or id, before anything is sent. Unknown.
    pub async fn outcome(&self, seat: &str, id: &str) -> Result<Option<Outcome>, Error> {
        operation::read(&self.slot, async {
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
        operation::write(&self.slot, async {
            let key = ledger::key(seat, id)?;
            let value = fitting(&self.bucket, &key, outcome)?;
            let created = create(&self.bucket, &key, value.clone()).await;
            let CreateAnswer::Exists(row) = created.map_err(|error| error.during("record", key.as_str()))? else {
                return Ok(true);
            };
            let is_dropped =
                matches!(decode(&key, sealing::split(&row.record).0), Ok(Outcome { end: End::Dropped, .. }));
            if !is_dropped || outcome.end == End::Dropped {
                return Ok(false);
            }
            Ok(matches!(
                replace(&self.bucket, &key, WriteContent::Value(value), row.revision).await?,
                ChangeAnswer::Applied(_)
            ))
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
