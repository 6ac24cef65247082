//! The holder's side of a bound seat, which ends with its node's presence.
//!
//! Renewing every seat three times in a lease TTL is most of the writes of a large fleet. Simply giving seats a long
//! TTL would leave those of a dead node blocked for that long.
//!
//! So a bound seat's record has a long TTL, and also names one tenure of the presence, which keeps its short TTL. The
//! seat is free as soon as that tenure ends. [`presences`](super::presences) has the side of readers and claimers.
//!
//! Uses [`held`](super::held). Proof: "Bound seats" in `docs/internals/leases.md`. Tests:
//! `tests/src/cases/lease_bound.rs`.

use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use coordproto::answer::{BadArgument, Error, Unknown};
use coordproto::jetstream::ages::BucketAges;
use coordproto::record::lease::{BoundPresence, LeaseRecord};
use coordproto::slot::broken_rule;

use super::held::LastWrite;
use super::{ClaimMode, LeaseClaim, LeaseRequest, LeaseState, Leases, LeasesInner, Tenure};
use crate::store::{Bucket, Store};

/// The link from a seat to the presence under which it was claimed.
#[derive(Debug)]
pub(super) struct PresenceBinding {
    presence: Tenure,
    /// Set before the first write that binds the seat is sent.
    terms: OnceLock<BindingTerms>,
    /// Whether the presence counts this seat as one that may still work.
    is_counted: AtomicBool,
}

/// What a bound seat's record says about its binding.
#[derive(Clone, Copy, Debug)]
struct BindingTerms {
    ages: BucketAges,
    /// An acknowledged revision of the presence. A reader that finds a lower one knows that its read is stale.
    since: u64,
}

impl PresenceBinding {
    /// Tells the presence that the seat's work has stopped.
    pub(super) fn note_work_stopped(&self) {
        if self.is_counted.swap(false, Ordering::SeqCst) {
            self.presence.0.working_seats.fetch_sub(1, Ordering::SeqCst);
        }
    }
}

impl BindingTerms {
    /// For how long after a write the holder trusts its record. The margin is for the drift of clocks.
    fn trusted_for(self) -> Duration {
        self.ages.seat_ttl - self.ages.lease_ttl
    }
}

impl Tenure {
    fn terms(&self) -> Option<BindingTerms> {
        self.0.binding.get()?.terms.get().copied()
    }

    /// The presence that this seat ends with. It is set once the first binding write may have been sent.
    pub(crate) fn presence(&self) -> Option<&Tenure> {
        self.0.binding.get().filter(|binding| binding.terms.get().is_some()).map(|binding| &binding.presence)
    }

    /// The TTL of a seat that is bound to a presence. `None` until the broker has acknowledged that.
    pub fn seat_ttl(&self) -> Option<Duration> {
        self.terms().filter(|terms| terms.trusted_for() == self.ttl()).map(|terms| terms.ages.seat_ttl)
    }

    /// Whether this seat is bound to a presence that goes on. Without a release, it stays held for its long TTL.
    pub(crate) fn needs_release(&self) -> bool {
        self.presence().is_some_and(|presence| !presence.is_over())
    }

    /// Whether seats that may still work are bound to this presence.
    pub(crate) fn has_seats(&self) -> bool {
        self.0.working_seats.load(Ordering::SeqCst) > 0
    }
}

impl<S: Store> Leases<S> {
    /// Lets the fleet bind its seats, by raising the age of their bucket to `seat_ttl`. It never lowers the age.
    ///
    /// Other processes notice it with their next listing, or at an expired record.
    ///
    /// # Errors
    /// Less than four lease TTLs, or unknown: call it again.
    pub async fn bind_seats(&self, seat_ttl: Duration) -> Result<(), Error> {
        let leases = &self.inner.leases;
        let lease_ttl = self.inner.lease_ttl;
        let refuse = |rule: String| BadArgument::new("seat_ttl", format!("{seat_ttl:?}"), rule);
        let too_short =
            || refuse(format!("whole milliseconds, and at least four times the lease TTL of {lease_ttl:?}"));
        let ages = BucketAges::new(lease_ttl, seat_ttl).ok_or_else(too_short)?;
        if let Some(rule) = broken_rule(seat_ttl) {
            return Err(refuse(rule).into());
        }
        leases.raise_age(ages).await?;
        // Reads the stream's description, because this process learns the new age only from that.
        leases.stream_state(leases.deadline()).await?;
        Ok(())
    }

    /// The TTL of the fleet's bound seats. `None` while it binds none.
    pub fn seat_ttl(&self) -> Option<Duration> {
        self.inner.seat_ttl()
    }

    /// As [`Leases::claim`], for a seat. In a fleet that [binds its seats](Leases::bind_seats), its next renewal binds
    /// it.
    ///
    /// It then ends with `presence`, and needs a renewal only three times in its [seat TTL](Tenure::seat_ttl).
    ///
    /// # Errors
    /// As [`Leases::claim`], a resource that is no seat, or a lease that is no presence of the same owner.
    pub async fn claim_under(&self, presence: &Tenure, terms: &LeaseRequest) -> Result<LeaseClaim, Error> {
        self.claim_under_as(presence, terms, ClaimMode::Own).await
    }

    pub(crate) async fn claim_under_as(
        &self,
        presence: &Tenure,
        terms: &LeaseRequest,
        mode: ClaimMode,
    ) -> Result<LeaseClaim, Error> {
        if terms.resource.class() != "seat" {
            return Err(BadArgument::new("resource", terms.resource.name(), "only a seat can be bound").into());
        }
        if presence.resource().class() != "node" || presence.owner() != &*terms.owner {
            let rule = "a lease of the class node, with the seat's owner";
            return Err(BadArgument::new("presence", presence.resource().name(), rule).into());
        }
        let claim = self.claim_as(terms, mode).await?;
        if let LeaseClaim::Held(seat) = &claim {
            let binding =
                || PresenceBinding { presence: presence.clone(), terms: OnceLock::new(), is_counted: false.into() };
            seat.0.binding.get_or_init(|| Box::new(binding()));
        }
        Ok(claim)
    }
}

impl<B: Bucket> LeasesInner<B> {
    /// Makes the next write of a seat name its presence, if the seat is bound or can be now.
    pub(super) fn bind(&self, seat: &Tenure, next: &mut LastWrite) -> Result<(), Unknown> {
        let Some(binding) = seat.0.binding.get() else { return Ok(()) };
        let Some(terms) = self.settle_terms(binding) else { return Ok(()) };
        let record = next.record().map_err(|cause| Unknown::settled("renew", "", cause))?;
        let ttl_ms = u64::try_from(terms.ages.seat_ttl.as_millis()).unwrap_or(u64::MAX);
        let node = &binding.presence.resource().name()["node:".len()..];
        let under = Some(Box::new(BoundPresence::new(node, binding.presence.token(), terms.since)));
        next.value = LeaseRecord { ttl_ms, under, ..record }.encode();
        next.ttl = terms.trusted_for();
        Ok(())
    }

    /// The terms of a binding, or `None` if the seat cannot be bound now.
    ///
    /// They are fixed at the first call, so that a renewal recognises the bytes of an earlier one whose reply was lost.
    fn settle_terms(&self, binding: &PresenceBinding) -> Option<BindingTerms> {
        if let Some(terms) = binding.terms.get() {
            return Some(*terms);
        }
        let ages = self.binding_ages()?;
        let presence = &binding.presence;
        // Count the seat before checking the presence. A release ends the presence and then reads the count, so one of
        // the two sees the other.
        if !binding.is_counted.swap(true, Ordering::SeqCst) {
            presence.0.working_seats.fetch_add(1, Ordering::SeqCst);
        }
        let LastWrite { revision: since, restarts, .. } = presence.last();
        presence.0.bound_at_restarts.get_or_init(|| restarts);
        if self.has_gone_back(presence) || !matches!(presence.state(&self.env), LeaseState::Valid { .. }) {
            binding.note_work_stopped();
            return None;
        }
        Some(*binding.terms.get_or_init(|| BindingTerms { ages, since }))
    }

    /// Whether the store went back to an older copy since seats were bound to this presence. That copy may lack seats
    /// that are held, and show released ones as held, so the presence must end.
    pub(super) fn has_gone_back(&self, presence: &Tenure) -> bool {
        presence.0.bound_at_restarts.get().is_some_and(|restarts| *restarts != self.leases.notes().restarts())
    }
}
