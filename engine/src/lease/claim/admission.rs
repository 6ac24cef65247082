//! Judges the record that a claim has found: the claim replaces it, is refused, or extends its owner's lease.
//!
//! Uses [`coordproto::lease::step`]. Tests: `tests/src/cases/lease_claim.rs` and `lease_bound.rs`.

use coordproto::answer::{Cause, Error, Landing, Unknown};
use coordproto::lease::{ClaimStep, step};
use coordproto::record::lease::{LeaseRecord, PROTOCOL, TenureValue};

use super::{ClaimAttempt, ClaimMode, LeaseClaim, Refusal, RoundOutcome, RoundStart};
use crate::lease::expected::ExpectedRecord;
use crate::lease::held::{LastWrite, SendTime, TenureStanding};
use crate::lease::records::FoundRecord;
use crate::lease::rollback::ReplacedVersion;
use crate::store::{Bucket, PutAnswer};

/// Whether a round goes on to its write.
pub(super) enum ClaimAdmission {
    /// The claim may begin a new tenure over this version.
    Replaces(ReplacedVersion),
    EndsRound(RoundOutcome),
}

impl<B: Bucket> ClaimAttempt<'_, B> {
    /// Decides whether this claim may begin a new tenure. If not, it finishes the round.
    pub(super) async fn admit(&mut self, start: RoundStart) -> Result<ClaimAdmission, Error> {
        let inner = self.inner;
        let resource = &self.terms.resource;
        let found = match start {
            RoundStart::Found(version) => inner.evaluate_record(resource, version, None).await?,
            RoundStart::Expecting(_) => {
                self.learnt_under = self.base.last_known();
                inner.read_record(resource).await?
            }
        };
        let predecessor = found.as_ref().map_or(ReplacedVersion::ABSENT, |found| ReplacedVersion {
            revision: found.revision,
            token: found.token(),
        });
        let Some((found, record)) = found.as_ref().and_then(|found| Some((found, found.record.as_ref()?))) else {
            self.check_absence()?;
            self.rollback.set_forbidden(false);
            return Ok(ClaimAdmission::Replaces(predecessor));
        };
        // An earlier round of this claim may have stored a record that it could not grant.
        if self.is_offered(predecessor) || self.rollback.has_written(record) {
            return Ok(ClaimAdmission::Replaces(predecessor));
        }
        let is_live = found.live && !inner.presence_has_ended(found).await?;
        match step(Some(record), is_live, &self.terms.owner) {
            ClaimStep::Refuse { by, epoch: token } => Ok(self.refuse(by, token)),
            ClaimStep::Extend { epoch: token } => self.admit_own(found, record, token).await,
            ClaimStep::Win => {
                if record.owner.is_some() && record.under.is_none() {
                    self.check_absence()?;
                }
                self.rollback.set_forbidden(false);
                Ok(ClaimAdmission::Replaces(predecessor))
            }
        }
    }

    /// Fails if a seat whose record has expired or is gone may still have a holder.
    fn check_absence(&self) -> Result<(), Unknown> {
        if self.is_seat() && self.inner.may_expire_early() {
            let cause = Cause::Garbage("the leader's clock has jumped ahead, so the seat may still be held".into());
            return Err(Unknown::settled("claim", self.terms.resource.name(), cause));
        }
        Ok(())
    }

    fn refuse(&self, by: &str, token: Option<u64>) -> ClaimAdmission {
        // The caller will probably ask again, and a write would only be refused.
        self.inner.expect(&self.terms.resource, ExpectedRecord::SomeRecord);
        let refusal = Refusal::Held { by: by.to_owned(), epoch: token };
        ClaimAdmission::EndsRound(RoundOutcome::Done(LeaseClaim::Refused(refusal)))
    }

    /// Decides about a live record that another claim of the same owner has written.
    async fn admit_own(
        &mut self,
        found: &FoundRecord,
        record: &LeaseRecord,
        token: u64,
    ) -> Result<ClaimAdmission, Error> {
        self.expects_progress = true;
        let replaces = ClaimAdmission::Replaces(ReplacedVersion { revision: found.revision, token: Some(token) });
        let standing = self.inner.tenures.standing(&self.terms.resource, token, &self.inner.env);
        if standing == TenureStanding::Over {
            // The holder has stopped, but the broker has not removed the record yet. A new tenure needs a new token.
            return Ok(replaces);
        }
        if record.under.is_some() {
            // Extending a bound seat would shorten its TTL. If the reply were lost, the holder would still trust the long one.
            return Ok(self.refuse(&self.terms.owner, Some(token)));
        }
        if self.mode == ClaimMode::Reserved && standing == TenureStanding::Unknown {
            // That claim has failed or was dropped. Its rollback spares this claim's write, which so needs its own.
            return Ok(replaces);
        }
        // The holder of that other claim may work, so this claim must not release the lease if it fails.
        self.rollback.set_forbidden(true);
        // That claim may have ended before it could confirm its token.
        if let Some(base) = found.claim_base.filter(|_| standing == TenureStanding::Unknown)
            && !self.base.confirms(base, found.revision).await?
        {
            return Ok(replaces);
        }
        self.extend(found.revision, record, token).await.map(ClaimAdmission::EndsRound)
    }

    /// Gives a new deadline to the lease that this claim's owner already holds.
    async fn extend(&mut self, found_revision: u64, record: &LeaseRecord, token: u64) -> Result<RoundOutcome, Error> {
        let env = &self.inner.env;
        let terms = self.terms;
        let meta = match self.mode {
            ClaimMode::Own | ClaimMode::Reserved => terms.meta.clone(),
            ClaimMode::Delegated => {
                terms.meta.clone().filter(|meta| !TenureValue::is(meta)).or_else(|| record.meta.clone())
            }
        };
        // This id is not the attempt's, so a later round takes the record for another claim's, and keeps its token.
        let claim = Some(format!("{:016x}", env.random()));
        let ttl_ms = self.rollback.record.ttl_ms;
        let value = LeaseRecord { claim, ttl_ms, protocol: PROTOCOL, meta, ..record.clone() }.encode();
        let base = self.base.last_known();
        let sent = SendTime::now(env);
        Ok(match self.put_record(value.clone(), found_revision).await? {
            // The reply took a whole TTL, so the lease may have expired already.
            PutAnswer::Stored(_) if env.now() >= sent.at + terms.ttl => {
                self.landing = Landing::InFlight;
                RoundOutcome::Retry(RoundStart::READING)
            }
            PutAnswer::Stored(revision) => {
                let restarts = self.restarts();
                self.grant(token, LastWrite { ttl: terms.ttl, restarts, revision, value, sent, next_sent: None, base })
            }
            PutAnswer::Conflict(found) => RoundOutcome::Retry(RoundStart::Found(found)),
        })
    }
}
