//! The holder's side of a bound seat: its record lasts long, and names a presence with which it ends.
//!
//! Uses `held`. Proof: `docs/internals/leases.md`. Tests: `tests/src/cases/lease_bound.rs`.

use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use coordproto::answer::{BadArgument, Error, Unknown};
use coordproto::api::ages::Ages;
use coordproto::record::lease::{LeaseRecord, Under};
use coordproto::slot::broken_rule;

use super::held::LastWrite;
use super::{Claim, ClaimMode, Inner, Lease, LeaseRequest, LeaseState, Leases};
use crate::store::{Bucket, Store};

/// The presence under which a seat was claimed.
#[derive(Debug)]
pub(super) struct Tie {
    presence: Lease,
    /// Set before the first write that binds the seat is sent.
    terms: OnceLock<Terms>,
    /// Whether the presence counts this seat as one that may still work.
    is_counted: AtomicBool,
}

#[derive(Clone, Copy, Debug)]
struct Terms {
    ages: Ages,
    /// A revision of the presence.
    since: u64,
}

impl Tie {
    /// Tells the presence that the seat's work has stopped.
    pub(super) fn loosen(&self) {
        if self.is_counted.swap(false, Ordering::SeqCst) {
            self.presence.0.seats.fetch_sub(1, Ordering::SeqCst);
        }
    }
}

impl Terms {
    /// For how long after a write the holder trusts its record. The margin is for the drift of clocks.
    fn trusted(self) -> Duration {
        self.ages.seat_ttl - self.ages.lease_ttl
    }
}

impl Lease {
    fn terms(&self) -> Option<Terms> {
        self.0.tie.get()?.terms.get().copied()
    }

    /// The presence with which this seat ends, from the moment at which its record may name it.
    pub(crate) fn presence(&self) -> Option<&Lease> {
        self.0.tie.get().filter(|tie| tie.terms.get().is_some()).map(|tie| &tie.presence)
    }

    /// The TTL of a seat that is bound to a presence. `None` until the broker has acknowledged that.
    pub fn seat_ttl(&self) -> Option<Duration> {
        self.terms().filter(|terms| terms.trusted() == self.ttl()).map(|terms| terms.ages.seat_ttl)
    }

    /// Whether only a release frees this seat before its long TTL.
    pub(crate) fn needs_release(&self) -> bool {
        self.presence().is_some_and(|presence| !presence.is_over())
    }

    /// Whether seats that may still work are bound to this presence.
    pub(crate) fn has_seats(&self) -> bool {
        self.0.seats.load(Ordering::SeqCst) > 0
    }
}

impl<S: Store> Leases<S> {
    /// Lets the fleet bind its seats, by raising the age of their bucket to `seat_ttl`. It never lowers the age.
    ///
    /// Other processes notice it with their next listing, or at an expired record. Those of releases 0.1.0 and 0.2.0 stay safe, but their leases then outlive
    /// a crash by `seat_ttl`.
    ///
    /// # Errors
    /// Less than four lease TTLs, or unknown: call it again.
    pub async fn bind_seats(&self, seat_ttl: Duration) -> Result<(), Error> {
        let leases = &self.inner.leases;
        let lease_ttl = self.inner.lease_ttl;
        let refuse = |rule: String| BadArgument::new("seat_ttl", format!("{seat_ttl:?}"), rule);
        let least = || refuse(format!("whole milliseconds, and at least four times the lease TTL of {lease_ttl:?}"));
        let ages = Ages::new(lease_ttl, seat_ttl).ok_or_else(least)?;
        if let Some(rule) = broken_rule(seat_ttl) {
            return Err(refuse(rule).into());
        }
        leases.raise_age(ages).await?;
        // Only a description of the stream tells this process what is in force.
        leases.standing(leases.deadline()).await?;
        Ok(())
    }

    /// The TTL of the fleet's bound seats. `None` while it binds none.
    pub fn seat_ttl(&self) -> Option<Duration> {
        self.inner.seat_ttl()
    }

    /// As [`Leases::claim`], for a seat. In a fleet that [binds its seats](Leases::bind_seats), its next renewal binds it.
    ///
    /// It then ends with `presence`, and needs a renewal only three times in its [seat TTL](Lease::seat_ttl).
    ///
    /// # Errors
    /// As [`Leases::claim`], a resource that is no seat, or a lease that is no presence of the same owner.
    pub async fn claim_under(&self, presence: &Lease, terms: &LeaseRequest) -> Result<Claim, Error> {
        self.claim_under_as(presence, terms, ClaimMode::OWN).await
    }

    pub(crate) async fn claim_under_as(
        &self,
        presence: &Lease,
        terms: &LeaseRequest,
        mode: ClaimMode,
    ) -> Result<Claim, Error> {
        if terms.resource.class() != "seat" {
            return Err(BadArgument::new("resource", terms.resource.name(), "only a seat can be bound").into());
        }
        if presence.resource().class() != "node" || presence.owner() != &*terms.owner {
            let rule = "a lease of the class node, with the seat's owner";
            return Err(BadArgument::new("presence", presence.resource().name(), rule).into());
        }
        let claim = self.claim_as(terms, mode).await?;
        if let Claim::Held(seat) = &claim {
            let tie = || Tie { presence: presence.clone(), terms: OnceLock::new(), is_counted: false.into() };
            seat.0.tie.get_or_init(|| Box::new(tie()));
        }
        Ok(claim)
    }
}

impl<B: Bucket> Inner<B> {
    /// Makes the next write of a seat name its presence, if the seat is bound or can be now.
    pub(super) fn bind(&self, seat: &Lease, next: &mut LastWrite) -> Result<(), Unknown> {
        let Some(tie) = seat.0.tie.get() else { return Ok(()) };
        let Some(terms) = self.terms_of(tie) else { return Ok(()) };
        let record = LeaseRecord::decode(&next.value).map_err(|cause| Unknown::settled("renew", "", cause))?;
        let record =
            LeaseRecord { ttl_ms: u64::try_from(terms.ages.seat_ttl.as_millis()).unwrap_or(u64::MAX), ..record };
        let under = Under::new(&tie.presence.resource().name()["node:".len()..], tie.presence.epoch(), terms.since);
        next.value = record.encode_under(&under, Some(next.counter).filter(|revision| *revision > 0));
        next.ttl = terms.trusted();
        Ok(())
    }

    /// The terms stay the same, so that a renewal recognises an earlier one whose reply was lost.
    fn terms_of(&self, tie: &Tie) -> Option<Terms> {
        if let Some(terms) = tie.terms.get() {
            return Some(*terms);
        }
        let ages = self.leases.notes().ages()?;
        let presence = &tie.presence;
        // The count comes first: a release of the presence ends it, and then reads the count.
        if !tie.is_counted.swap(true, Ordering::SeqCst) {
            presence.0.seats.fetch_add(1, Ordering::SeqCst);
        }
        let LastWrite { revision: since, restarts, .. } = presence.last();
        presence.0.bound_at_restarts.get_or_init(|| restarts);
        if self.has_gone_back(presence) || !matches!(presence.state(&self.env), LeaseState::Valid { .. }) {
            tie.loosen();
            return None;
        }
        Some(*tie.terms.get_or_init(|| Terms { ages, since }))
    }

    /// Whether the store went back to an older copy since seats were bound to this presence. That copy may lack held seats and have
    /// released ones, so the presence must end.
    pub(super) fn has_gone_back(&self, presence: &Lease) -> bool {
        presence.0.bound_at_restarts.get().is_some_and(|restarts| *restarts != self.leases.notes().restarts())
    }
}
