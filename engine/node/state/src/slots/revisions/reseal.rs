//! Replaces the sealed bodies by the same text under another key.
//!
//! The caller has the keys. A body that changed since it was read is never overwritten. Uses [`engine::store`]. Tests:
//! `tests/src/cases/config_kept.rs`.

use bytes::Bytes;
use coordproto::answer::{Cause, Error, Unknown};
use coordproto::key::Key;
use engine::store::modify::{FirstRequest, ModifyStep, modify};
use engine::store::{Bucket, Store, WriteContent, operation};
use nodeproto::record::kept::{KeptRecord, copies};

use super::Revisions;

impl<S: Store> Revisions<S> {
    /// The keys of the active revision's body and of all copies.
    ///
    /// # Errors
    /// Unknown. Only a cut-off leader gives a shorter list, for up to 20 s.
    pub async fn sealed_bodies(&self) -> Result<Vec<Key>, Unknown> {
        operation::list(&self.slot, async {
            let during = |unknown: Unknown| unknown.during("list", self.bucket.name());
            let active = self.activations.active_body_key().await.map_err(during)?;
            let copies = self.bucket.index(&copies(), self.bucket.deadline()).await.map_err(during)?;
            Ok(active.into_iter().chain(copies.keys()).collect())
        })
        .await
    }

    /// Replaces the body at `key` by what `seal` makes of it, unless that is `None`. Returns whether it was replaced. The
    /// epoch stays, so no node applies anything.
    ///
    /// # Errors
    /// A body that is too large, before anything is sent. Unknown, also when `seal` fails.
    pub async fn reseal(
        &self,
        key: &Key,
        seal: impl Fn(&Bytes) -> Result<Option<Bytes>, Cause>,
    ) -> Result<bool, Error> {
        operation::write(&self.slot, async {
            let is_copy = copies().selects(key.as_str());
            modify(&self.bucket, key, FirstRequest::Reading, ("reseal", key.as_str()), |there| {
                let next = match there {
                    None => None,
                    Some(value) if is_copy => {
                        let copy = KeptRecord::decode(value)?;
                        seal(&copy.body)?.map(|body| KeptRecord { body, ..copy }.encode())
                    }
                    Some(value) => seal(value)?,
                };
                Ok(next.map_or(ModifyStep::Keep(false), |value| ModifyStep::Put(WriteContent::Value(value), true)))
            })
            .await
        })
        .no_if(|is_done| !is_done)
        .await
    }
}
