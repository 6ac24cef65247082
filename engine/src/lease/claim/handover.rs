//! Claims a lease that has just ended in one write: the commit of a token that was issued earlier.
//!
//! The next waiter should get a released lease at once. An ordinary claim would begin its two or three writes only
//! then, and the lease would be idle meanwhile.
//!
//! So the waiter bumps the counter while the lease is still held. Other tenures may have come since, so it checks
//! before the commit that its token is the counter's newest, and higher than the record's. If not, the round chooses
//! another protocol. [`successor`](crate::lease::successor) goes further, and saves the holder's release too.
//!
//! Uses [`writes`](super::writes). Proof: "A handover in one write" in `docs/internals/leases.md`. Tests:
//! `engine/src/lease/successor/tests.rs`.

use coordproto::answer::{Error, Unknown};
use futures_util::future::try_join;

use super::{ClaimAttempt, RoundOutcome};
use crate::lease::counter::{IssuedToken, decode_counter};
use crate::store::Bucket;

impl<B: Bucket> ClaimAttempt<'_, B> {
    /// Commits `token` over a released or expired record. Returns `None`, without a write, if the token cannot be used.
    pub(super) async fn claim_by_handover(&mut self, token: u64) -> Result<Option<RoundOutcome>, Error> {
        let inner = self.inner;
        let resource = &self.terms.resource;
        let read_record =
            async { inner.evaluate_record(resource, inner.duties.get(resource.key()).await?, None).await };
        let (found, counter) = try_join(read_record, inner.read_counter(resource)).await?;
        let counter = decode_counter(resource, counter.as_ref().map(|last| &last.version));
        let counter = counter.map_err(|cause| Unknown::settled("read", resource.name(), cause))?;

        let ended_record = found.as_ref().filter(|found| !found.live).and_then(|found| found.record.as_ref());
        let follows_ended_tenure = ended_record.and_then(|record| record.epoch).is_some_and(|last| last < token);
        if counter.epoch != token || !follows_ended_tenure {
            return Ok(None);
        }
        let predecessor = self.prepare_record(found);
        let issued = IssuedToken { epoch: token, preferred: counter.preferred };
        self.commit_without_win(predecessor, issued).await.map(Some)
    }
}
