//! The records of charges with an id. Only the attempt that has written an id's record may charge.
//!
//! Uses [`coordproto::record::charge`]. Tests: `tests/src/cases/charges.rs`.

use coordproto::answer::Error;
use coordproto::record::charge::{ChargeRecord, key};

use super::Ledger;
use crate::store::modify::{Begin, Step, modify};
use crate::store::{Store, Write, operation};

impl<S: Store> Ledger<S> {
    /// Writes an attempt's record under a charge's id. Returns `None` if it is stored, or else the record that stays.
    ///
    /// [`ChargeRecord::replaces`] decides. The first write of a new id takes one request.
    ///
    /// # Errors
    /// An empty or too long id, before anything is sent. Unknown, also for a record that does not decode.
    pub async fn note_charge(&self, id: &str, record: &ChargeRecord) -> Result<Option<ChargeRecord>, Error> {
        operation::write(&self.bucket, async {
            let (key, value) = (key(id)?, record.encode());
            let noted = modify(&self.bucket, &key, Begin::Writing, ("note charge", id), |found| {
                Ok(match found.map(|found| ChargeRecord::decode(found)).transpose()? {
                    Some(found) if found == *record => Step::Keep(None),
                    Some(found) if !record.replaces(&found) => Step::Keep(Some(found)),
                    _ => Step::Put(Write::Value(value.clone()), None),
                })
            });
            noted.await
        })
        .no_if(Option::is_some)
        .await
    }
}
