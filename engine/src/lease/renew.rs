//! Renews and releases a lease: one compare-and-set over the revision that the holder knows.
//!
//! A conflict does not prove that the lease is lost. Another clone of the same tenure may have written, or an earlier
//! renewal whose reply was lost. So while the record belongs to this tenure, the holder writes again over the revision
//! found.
//!
//! Uses [`held`](super::held). Proof: "How a renewal works" in `docs/internals/leases.md`. Tests:
//! `tests/src/cases/lease_renew.rs`, `engine/tests/engine/renewals.rs`.

use std::time::Duration;

use bytes::Bytes;
use coordproto::answer::{BadArgument, Cause, Error, Landing, Unknown};
use coordproto::lease::KnownVersion;
use coordproto::listing::KeyVersion;
use coordproto::record::lease::LeaseRecord;
use futures_util::future::{Either, join_all, try_join};
use futures_util::stream::{self, StreamExt};
use serde_json::Value;

use super::expected::ExpectedRecord;
use super::held::{LastWrite, LeaseState, SendTime, Tenure};
use super::operation::LeaseOperation;
use super::{CONFLICTS_MAX, HandoverResult, Leases, LeasesInner, contended};
use crate::env::{Env, Instant};
use crate::failover;
use crate::metrics::answers::OperationEnd;
use crate::priority::Priority;
use crate::store::{Bucket, ExpectedRevision, PutAnswer, Store, WriteContent};

/// The most renewals under way: twice what a connection sends at once. Each takes several kilobytes while it waits.
const RENEWALS_IN_FLIGHT_MAX: usize = 2048;

/// How long a burst has no reply before a barrier looks for a new leader.
const SILENCE_BEFORE_BARRIER: Duration = Duration::from_secs(1);

/// The definite answer to a renewal.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[must_use = "a holder that lost its lease has to stop"]
pub enum RenewAnswer {
    /// The lease has a new deadline.
    Extended,
    /// The lease is over: expired, released, or replaced by a later tenure. Claim it again.
    Lost,
}

impl Tenure {
    /// What the holder may do after a renewal. An unknown renewal changes nothing, and the holder's own bound ends the
    /// lease.
    pub fn state_after(&self, renewal: &Result<RenewAnswer, Unknown>, env: &Env) -> LeaseState {
        match renewal {
            Ok(RenewAnswer::Lost) => return LeaseState::Expired,
            Ok(RenewAnswer::Extended) => {}
            // One line for each lease of the node, so log it at debug level.
            Err(unknown) => tracing::debug!(%unknown, "lease_renewal_unanswered"),
        }
        self.state(env)
    }
}

/// One result of a burst.
#[derive(Clone, Debug)]
pub struct RenewalResult {
    /// The result, as for [`renew`](Leases::renew).
    pub answer: Result<RenewAnswer, Unknown>,
    /// When the result arrived.
    pub at: Instant,
}

/// The definite answer to a release.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[must_use = "a lease that was not held any more may have been a peer's for a while"]
pub enum ReleaseAnswer {
    /// The lease was held until now.
    Released,
    /// The lease was no longer held. A new holder's lease is unchanged.
    NotHeld,
}

impl<S: Store> Leases<S> {
    /// Gives a lease a new deadline. After the holder's own bound the lease is lost.
    ///
    /// # Errors
    /// Unknown, also when the record exceeds the broker's current limit. The lease is then good until
    /// [`Tenure::good_until`].
    pub async fn renew(&self, lease: &Tenure) -> Result<RenewAnswer, Unknown> {
        self.counted(LeaseOperation::Renew, async {
            match self.inner.renew(lease, None).await {
                Ok(renew) => Ok(renew),
                Err(Error::Unknown(unknown)) => Err(unknown.during("renew", lease.resource().name())),
                // The record was stored before, so the broker's limit was lowered since.
                Err(Error::BadArgument(error)) => Err(too_large("renew", lease, &error)),
            }
        })
        .no_if(|renew| *renew == RenewAnswer::Lost)
        .await
    }

    /// Gives a lease a new deadline, and replaces the holder's data about itself.
    ///
    /// # Errors
    /// Data that nests too deep or makes the record too large; or unknown, as for [`renew`](Leases::renew).
    pub async fn renew_with(&self, lease: &Tenure, meta: Value) -> Result<RenewAnswer, Error> {
        self.counted(LeaseOperation::Renew, async {
            coordproto::record::check_depth("meta", &meta)?;
            let renewed = self.inner.renew(lease, Some(&meta)).await;
            renewed.map_err(|error| error.during("renew", lease.resource().name()))
        })
        .no_if(|renew| *renew == RenewAnswer::Lost)
        .await
    }

    /// Renews many leases in one pipelined burst, with one request each. The results are in the order of the leases.
    pub async fn renew_all(&self, leases: &[Tenure]) -> Vec<RenewalResult> {
        self.renew_burst(leases, None).await
    }

    /// Renews the leases. `reply_by` may extend the usual deadline.
    async fn renew_burst(&self, leases: &[Tenure], reply_by: Option<Instant>) -> Vec<RenewalResult> {
        let renewals = if leases.len() <= RENEWALS_IN_FLIGHT_MAX {
            let all = join_all(leases.iter().map(|lease| async {
                let answer = self.renew(lease).await;
                RenewalResult { answer, at: self.inner.env.now() }
            }));
            Either::Left(failover::wait_for_replies(reply_by, all))
        } else {
            Either::Right(Box::pin(self.renew_in_window(leases)))
        };
        renewals.await
    }

    /// As [`Leases::renew_all`]. If a dead leader has swallowed the burst, it is sent again as soon as a new one
    /// answers.
    ///
    /// A slow leader has until `reply_by`, because a copy would only queue behind the burst and then conflict with it.
    pub(crate) async fn renew_all_through_election(&self, leases: &[Tenure], reply_by: Instant) -> Vec<RenewalResult> {
        let sent = self.inner.env.now();
        tokio::select! {
            biased;
            renewals = self.renew_burst(leases, Some(reply_by)) => renewals,
            () = self.until_overtaken(leases, sent, reply_by), if leases.len() <= RENEWALS_IN_FLIGHT_MAX => {
                Box::pin(self.renew_all(leases)).await
            }
        }
    }

    /// Completes when a barrier that was sent after the renewals has its reply, and they still have none.
    ///
    /// A busy leader answers in order. So this shows that the renewals were lost, and do not just wait in a queue.
    async fn until_overtaken(&self, leases: &[Tenure], sent: Instant, reply_by: Instant) {
        let inner = &self.inner;
        let overdue = inner.leases.deadline()..reply_by;
        let is_silent = |bucket: &&S::Bucket| {
            let own = leases
                .iter()
                .filter(|lease| !lease.is_over() && inner.bucket(lease.resource()).name() == bucket.name());
            // After the usual deadline, one missing reply is enough: the leader may have died within the burst.
            let pick = if overdue.contains(&inner.env.now()) { Instant::min } else { Instant::max };
            own.map(Tenure::written).reduce(pick).is_some_and(|confirmed| confirmed < sent)
        };
        loop {
            inner.env.sleep(SILENCE_BEFORE_BARRIER).await;
            let Some(bucket) = [&inner.leases, &inner.duties].into_iter().find(is_silent) else { continue };
            match Box::pin(Priority::Renewal.run(bucket.barrier(bucket.deadline().max(reply_by)))).await {
                // Replies that arrived before the barrier's may not have been processed yet.
                Ok(_) => inner.env.sleep(SILENCE_BEFORE_BARRIER / 10).await,
                Err(_unanswered) => continue,
            }
            if is_silent(&bucket) {
                return;
            }
        }
    }

    /// Renews more leases than may be in flight: each begins when an earlier one has ended. Those that are left at the
    /// deadline are not sent.
    async fn renew_in_window(&self, leases: &[Tenure]) -> Vec<RenewalResult> {
        let env = &self.inner.env;
        let deadline = self.inner.leases.deadline();
        let renewals = stream::iter(0..leases.len()).map(|index| async move {
            let lease = &leases[index];
            let answer = if env.now() < deadline {
                self.renew(lease).await
            } else {
                self.count_unsent(LeaseOperation::Renew, OperationEnd::Timeout);
                Err(Unknown::settled("renew", lease.resource().name(), Cause::Timeout))
            };
            (index, RenewalResult { answer, at: env.now() })
        });
        let mut renewals: Vec<_> = renewals.buffer_unordered(RENEWALS_IN_FLIGHT_MAX).collect().await;
        renewals.sort_unstable_by_key(|(index, _)| *index);
        renewals.into_iter().map(|(_, renewal)| renewal).collect()
    }

    /// Ends a lease. A presence whose bound seats are not released ends at its
    /// deadline.
    ///
    /// # Errors
    /// Unknown. The lease then ends at its deadline.
    pub async fn release(&self, lease: &Tenure) -> Result<ReleaseAnswer, Unknown> {
        self.counted_release(lease, self.inner.release(lease)).await
    }

    /// As [`Leases::release`]. The `offer` asks the first waiter to replace the tenure, which saves the release its
    /// write.
    pub(crate) async fn hand_over(
        &self,
        lease: &Tenure,
        offer: impl Future<Output = HandoverResult>,
    ) -> Result<ReleaseAnswer, Unknown> {
        self.counted_release(lease, self.inner.hand_over(lease, offer)).await
    }

    fn counted_release(
        &self,
        lease: &Tenure,
        release: impl Future<Output = Result<ReleaseAnswer, Error>>,
    ) -> impl Future<Output = Result<ReleaseAnswer, Unknown>> {
        self.counted(LeaseOperation::Release, async {
            match release.await {
                Ok(release) => Ok(release),
                Err(Error::Unknown(unknown)) => Err(unknown.during("release", lease.resource().name())),
                Err(Error::BadArgument(error)) => Err(too_large("release", lease, &error)),
            }
        })
        .no_if(|release| *release == ReleaseAnswer::NotHeld)
    }
}

fn too_large(op: &'static str, lease: &Tenure, error: &BadArgument) -> Unknown {
    Unknown::settled(op, lease.resource().name(), Cause::TooLarge(error.to_string().into()))
}

impl<B: Bucket> LeasesInner<B> {
    async fn renew(&self, lease: &Tenure, meta: Option<&Value>) -> Result<RenewAnswer, Error> {
        let renewed = match Priority::Renewal.run(self.try_renew(lease, meta)).await {
            // The record is gone with its bucket, and the next new handle can claim the lease.
            Err(Error::Unknown(Unknown { cause: Cause::BucketLost(_), .. })) => RenewAnswer::Lost,
            answer => answer?,
        };
        if renewed == RenewAnswer::Lost || self.has_gone_back(lease) {
            lease.end();
            return Ok(RenewAnswer::Lost);
        }
        Ok(renewed)
    }

    async fn try_renew(&self, lease: &Tenure, meta: Option<&Value>) -> Result<RenewAnswer, Error> {
        let is_valid = match lease.state(&self.env) {
            LeaseState::Valid { .. } => true,
            // The monotonic clock may have missed a suspension, so ask the broker's clock.
            LeaseState::Doubtful => self.is_live(lease).await?,
            LeaseState::Expired => false,
        };
        if !is_valid {
            // Other nodes still see its record as held, so release it.
            if !lease.is_over()
                && let Err(error) = self.write_released(lease, false).await
            {
                tracing::debug!(resource = %lease.resource(), %error, "lapsed_lease_not_released");
            }
            return Ok(RenewAnswer::Lost);
        }
        let mut last = lease.last();
        for _ in 0..CONFLICTS_MAX {
            if lease.is_over()
                || lease.presence().is_some_and(|presence| presence.state(&self.env) == LeaseState::Expired)
            {
                return Ok(RenewAnswer::Lost);
            }
            let sent = SendTime::now(&self.env);
            if let Some(meta) = meta {
                last.value = with_meta(&last, meta)?;
            }
            self.bind(lease, &mut last)?;
            let write = WriteContent::Value(last.value.clone());
            let first_sent = lease.note_send(last.revision, sent);
            let put =
                self.bucket(lease.resource()).put(lease.resource().key(), write, ExpectedRevision::At(last.revision));
            let (revision, stored_write_sent) = match put.await? {
                PutAnswer::Stored(revision) => (revision, sent),
                PutAnswer::Conflict(found) => match own_record(lease, found)? {
                    // The record has these very bytes: from this write, or from an earlier one whose reply was lost.
                    // The deadline must count from the earlier send.
                    Some(found) if found.value == last.value => (found.revision, first_sent),
                    Some(found) => {
                        last = found.into_next_write(last)?;
                        continue;
                    }
                    None => return Ok(RenewAnswer::Lost),
                },
            };
            last.revision = revision;
            last.sent = stored_write_sent;
            last.restarts = self.bucket(lease.resource()).notes().restarts();
            lease.note_stored(last.clone());
            // Write again if the stored write may be an earlier one, or if the reply took as long as the lease lasts.
            if stored_write_sent == sent && lease.state(&self.env) != LeaseState::Expired {
                return Ok(RenewAnswer::Extended);
            }
        }
        Err(contended("renew", lease.resource()).into())
    }

    async fn release(&self, lease: &Tenure) -> Result<ReleaseAnswer, Error> {
        let state = lease.state(&self.env);
        // The holder's bound is earlier than the broker's deadline, so an unbound lease may still be held after it.
        let was_held = state != LeaseState::Expired || (lease.presence().is_none() && self.is_live(lease).await?);
        lease.end();
        self.finish_release(lease, state, was_held).await
    }

    async fn hand_over(
        &self,
        lease: &Tenure,
        offer: impl Future<Output = HandoverResult>,
    ) -> Result<ReleaseAnswer, Error> {
        let state = lease.state(&self.env);
        if !matches!(state, LeaseState::Valid { .. }) {
            return self.release(lease).await;
        }
        // The waiter may work as soon as it has the offer, so no clone of the tenure may show the lease as held by
        // then.
        lease.end();
        let handover = offer.await;
        if handover == HandoverResult::Stored {
            return Ok(ReleaseAnswer::Released);
        }
        match self.finish_release(lease, state, true).await {
            Err(Error::Unknown(unknown)) if handover == HandoverResult::Unknown => {
                Err(unknown.after(Landing::InFlight).into())
            }
            answer => answer,
        }
    }

    /// Writes the release of a lease that has ended. `state` and `was_held` are from just before its end.
    async fn finish_release(&self, lease: &Tenure, state: LeaseState, was_held: bool) -> Result<ReleaseAnswer, Error> {
        let released = match self.write_released(lease, true).await? {
            RecordAfterRelease::Released => was_held,
            // Before this holder's bound, only its release can let another holder in. So the release was stored,
            // although a deposed leader refused it.
            RecordAfterRelease::Taken => matches!(state, LeaseState::Valid { until } if self.env.now() < until),
            RecordAfterRelease::Nothing => false,
        };
        Ok(if released { ReleaseAnswer::Released } else { ReleaseAnswer::NotHeld })
    }

    /// Writes a released record over this tenure's record. Unless `any_claim` is set, it spares a record that another
    /// process of this owner wrote.
    pub(super) async fn write_released(&self, lease: &Tenure, any_claim: bool) -> Result<RecordAfterRelease, Error> {
        // Two cases need no write. Releasing a presence would free seats that still work, so it is left to expire. And
        // a seat whose presence has expired is free already.
        let has_expired = |presence: &Tenure| presence.is_over() && presence.good_until() <= self.env.now();
        if lease.has_seats() || lease.presence().is_some_and(has_expired) {
            return Ok(RecordAfterRelease::Released);
        }
        let mut last = lease.last();
        for _ in 0..CONFLICTS_MAX {
            // The bytes were freed, because the tenure has ended and a later one has replaced it.
            if last.value.is_empty() {
                return Ok(RecordAfterRelease::Taken);
            }
            let released = last.record().map_err(|cause| undecodable(lease, cause))?.released().encode();
            let resource = lease.resource();
            let base = self.base(resource).last_known();
            let stored_at = |revision| {
                self.expect(resource, ExpectedRecord::Free(KnownVersion { revision, token: lease.token(), base }));
                RecordAfterRelease::Released
            };
            let write = WriteContent::Value(released.clone());
            match self.bucket(resource).put(resource.key(), write, ExpectedRevision::At(last.revision)).await? {
                PutAnswer::Stored(revision) => return Ok(stored_at(revision)),
                // Only the holder writes such a record while its lease lasts.
                PutAnswer::Conflict(Some(version)) if version.value.as_ref() == Some(&released) => {
                    return Ok(stored_at(version.revision));
                }
                PutAnswer::Conflict(None | Some(KeyVersion { value: None, .. })) => {
                    return Ok(RecordAfterRelease::Nothing);
                }
                PutAnswer::Conflict(found) => match own_record(lease, found)? {
                    Some(found) if any_claim || found.record.claim == claim_id_of(&last)? => {
                        last = found.into_next_write(last)?
                    }
                    _ => return Ok(RecordAfterRelease::Taken),
                },
            }
        }
        Err(contended("release", lease.resource()).into())
    }

    /// Whether the record still gives this tenure the resource, on the broker's clock.
    async fn is_live(&self, lease: &Tenure) -> Result<bool, Error> {
        let bucket = self.bucket(lease.resource());
        let resource = lease.resource();
        let (found, clock) = try_join(bucket.get(resource.key()), bucket.clock()).await?;
        let written = found.as_ref().map(|version| version.written);
        let (Some(own), Some(written)) = (own_record(lease, found)?, written) else { return Ok(false) };
        // The broker removes expired records at intervals, and a restarted stream may keep one for another age.
        Ok(clock < own.record.deadline(written, self.expiry(resource)))
    }
}

/// What the store has after a release.
pub(super) enum RecordAfterRelease {
    /// The released record, or one that ends with a presence.
    Released,
    /// The record of another tenure.
    Taken,
    /// No record.
    Nothing,
}

/// A stored record that belongs to the holder's tenure.
struct OwnRecord {
    revision: u64,
    value: Bytes,
    record: LeaseRecord,
}

impl OwnRecord {
    /// The holder's next write: over this record, and with its content. It keeps this process's claim id, by which the
    /// process recognises its own writes.
    fn into_next_write(self, last: LastWrite) -> Result<LastWrite, Error> {
        let record = LeaseRecord { claim: claim_id_of(&last)?, ..self.record };
        Ok(LastWrite { revision: self.revision, value: record.encode(), ttl: record.ttl(), ..last })
    }
}

fn claim_id_of(last: &LastWrite) -> Result<Option<String>, Error> {
    Ok(last.record().map_err(|cause| Unknown::settled("read", "", cause))?.claim)
}

/// Decodes a version, if it belongs to this lease's tenure.
fn own_record(lease: &Tenure, found: Option<KeyVersion>) -> Result<Option<OwnRecord>, Error> {
    let Some(KeyVersion { revision, value: Some(value), .. }) = found else { return Ok(None) };
    let record = LeaseRecord::decode(&value, revision).map_err(|cause| undecodable(lease, cause))?;
    Ok(record.is_tenure(lease.owner(), lease.token()).then_some(OwnRecord { revision, value, record }))
}

fn with_meta(last: &LastWrite, meta: &Value) -> Result<Bytes, Error> {
    let record = last.record().map_err(|cause| Unknown::settled("renew", "", cause))?;
    Ok(LeaseRecord { meta: Some(meta.clone()), ..record }.encode())
}

fn undecodable(lease: &Tenure, cause: Cause) -> Unknown {
    Unknown::settled("read", lease.resource().name(), cause)
}
