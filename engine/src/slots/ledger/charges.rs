//! The records of charges with an id. Only the attempt that has written an id's record may charge.
//!
//! Uses [`coordproto::record::charge`]. Tests: `tests/src/cases/charges.rs`.

use coordproto::answer::{BadArgument, Error, Unknown};
use coordproto::key::{Key, KeyPrefix};
use coordproto::record::charge::{ChargeRecord, ReservationStage, key_of};

use super::Ledger;
use crate::store::modify::{FirstRequest, ModifyStep, change};
use crate::store::{Bucket, NewestVersion, SlotBucket, Store, WriteContent, operation};

impl<S: Store> Ledger<S> {
    /// The ids of the company's charges.
    pub(crate) fn charge_ids(&self) -> ChargeIds<S::Bucket> {
        ChargeIds { slot: self.slot.clone(), prefix: None }
    }

    /// Writes an attempt's record under a charge's id. Returns `None` if it is stored, or else the record that stays.
    ///
    /// [`ChargeRecord::replaces`] decides. The first write of a new id takes one request.
    ///
    /// # Errors
    /// An empty or too long id, before anything is sent. Unknown, also for a record that does not decode.
    pub async fn note_charge(&self, id: &str, record: &ChargeRecord) -> Result<Option<ChargeRecord>, Error> {
        self.charge_ids().note_charge_over(id, record, &mut None).await
    }
}

/// Where the ids of one budget are stored: the company's in the ledger, and a program's below its prefix, beside its records.
#[derive(Clone)]
pub(crate) struct ChargeIds<B> {
    slot: SlotBucket<B>,
    prefix: Option<KeyPrefix>,
}

impl<B: Bucket> ChargeIds<B> {
    pub(crate) fn below(slot: SlotBucket<B>, prefix: KeyPrefix) -> ChargeIds<B> {
        ChargeIds { slot, prefix: Some(prefix) }
    }

    fn key(&self, id: &str, stage: Option<ReservationStage>) -> Result<Key, BadArgument> {
        let key = key_of(id, stage)?;
        Ok(match &self.prefix {
            Some(prefix) => prefix.key(&key),
            None => key,
        })
    }

    /// The record that a reservation with this id has left.
    pub(crate) async fn reservation(&self, id: &str) -> Result<Option<ChargeRecord>, Error> {
        operation::read(&self.slot, async {
            let key = self.key(id, Some(ReservationStage::Reserve))?;
            let bucket = self.slot.bucket().await?;
            let found = bucket.get(&key).await.map_err(|unknown| unknown.during("read reservation", id))?;
            let value = found.and_then(|version| version.value);
            let record = value.map(|value| ChargeRecord::decode(&value)).transpose();
            Ok(record.map_err(|cause| Unknown::settled("read reservation", id, cause))?)
        })
        .no_if(Option::is_none)
        .await
    }

    /// As [`Ledger::note_charge`]. `own_version` keeps the attempt's last write, so that its next one needs no read.
    pub(crate) async fn note_charge_over(
        &self,
        id: &str,
        record: &ChargeRecord,
        own_version: &mut Option<NewestVersion>,
    ) -> Result<Option<ChargeRecord>, Error> {
        operation::write(&self.slot, async {
            let key = self.key(id, record.stage)?;
            let value = record.encode();
            let bucket = self.slot.bucket().await?;
            let noted = change(bucket, &key, FirstRequest::Found(own_version.take()), None, |found| {
                let found = found.and_then(|version| version.value.as_deref());
                Ok(match found.map(ChargeRecord::decode).transpose()? {
                    // An earlier copy of this write was stored.
                    Some(found) if found == *record => ModifyStep::Keep(None),
                    Some(found) if !record.replaces(&found) => ModifyStep::Keep(Some(found)),
                    _ => ModifyStep::Put(WriteContent::Value(value.clone()), None),
                })
            });
            let (kept_record, version) = noted.await.map_err(|error| error.during("note charge", id))?;
            *own_version = version.last(bucket).filter(|_| kept_record.is_none());
            Ok(kept_record)
        })
        .no_if(Option::is_some)
        .await
    }
}
