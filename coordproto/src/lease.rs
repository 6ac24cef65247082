//! Decides whether a lease is held, by which owner, and the next step of a claim.
//!
//! A seat or a presence is held while its record is readable, and the bucket's age deletes that record. Every other
//! lease ends at its own deadline, on the broker's clock. A node's clock decides nothing about another node's lease.
//!
//! Uses the records of [`crate::record::lease`]. Protocol: "How a claim works" in `docs/internals/leases.md`. Tests: in
//! this file.

use std::sync::Arc;
use std::time::Duration;

use jiff::Timestamp;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::answer::BadArgument;
use crate::key::Resource;
use crate::record::check_depth;
use crate::record::lease::{BoundPresence, LeaseRecord};
use crate::slot::DUTY_TTL_MAX;

/// The shortest TTL that outlasts an election. A third of it passes before a renewal is due, and an election takes up
/// to 9 s.
pub const SOUND_TTL_MIN: Duration = Duration::from_secs(20);

/// Whether leases of this class live in the bucket whose age is the lease TTL.
pub fn ends_by_age(class: &str) -> bool {
    matches!(class, "seat" | "node")
}

/// A request for a lease: resource, owner and duration.
#[derive(Clone, Debug, PartialEq)]
pub struct LeaseRequest {
    /// The resource to claim.
    pub resource: Resource,
    /// The owner, `{node id}:{random}`, new at every process start.
    pub owner: Arc<str>,
    /// How long the lease lasts without a renewal.
    pub ttl: Duration,
    /// The holder's data about itself.
    pub meta: Option<Value>,
}

impl LeaseRequest {
    /// A request without holder data.
    pub fn new(resource: Resource, owner: impl Into<Arc<str>>, ttl: Duration) -> LeaseRequest {
        LeaseRequest { resource, owner: owner.into(), ttl, meta: None }
    }

    /// Checks the request against the rules. `lease_ttl` is the longest TTL that the `leases` bucket allows.
    ///
    /// # Errors
    /// An empty owner, or a TTL that is zero, finer than a millisecond, or above its maximum.
    pub fn check(&self, lease_ttl: Duration) -> Result<(), BadArgument> {
        if self.owner.is_empty() {
            return Err(BadArgument::new("owner", "", "an owner cannot be empty"));
        }
        if let Some(meta) = &self.meta {
            check_depth("meta", meta)?;
        }
        let bad_ttl =
            |rule: String| Err(BadArgument::new("ttl", format!("{:?} for {}", self.ttl, self.resource), rule));
        if self.ttl.is_zero() {
            return bad_ttl("a lease lasts at least a millisecond".to_owned());
        }
        if !self.ttl.subsec_nanos().is_multiple_of(1_000_000) {
            return bad_ttl("a TTL is a whole number of milliseconds".to_owned());
        }
        if ends_by_age(self.resource.class()) {
            if self.ttl > lease_ttl {
                return bad_ttl(format!("at most {lease_ttl:?}, the age in force of the leases bucket"));
            }
        } else if self.ttl > DUTY_TTL_MAX {
            return bad_ttl(format!(
                "at most 3 h ({} s) for a lease other than a seat's or a presence",
                DUTY_TTL_MAX.as_secs()
            ));
        }
        Ok(())
    }
}

/// A version of a lease's record that a claim may replace without reading it: a release, or a tenure that its holder offers.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct KnownVersion {
    /// The record's revision.
    pub revision: u64,
    /// Its fencing token.
    pub token: u64,
    /// A base that was in force before the revision was learnt. Under another one, the revision can name a live lease.
    pub base: u64,
}

/// What ends a record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LeaseExpiry {
    /// The bucket's age ends it.
    ByAge(Duration),
    /// Its own deadline ends it. The bucket's age only cleans up.
    ByDeadline,
}

impl LeaseRecord {
    /// How long the record lasts.
    pub fn ttl(&self) -> Duration {
        Duration::from_millis(self.ttl_ms)
    }

    /// Whether only the broker's clock can tell if this record has expired.
    pub fn needs_clock(&self, expiry: LeaseExpiry) -> bool {
        match expiry {
            LeaseExpiry::ByDeadline => true,
            LeaseExpiry::ByAge(age) => self.ttl() < age,
        }
    }

    /// The instant on the broker's clock at which it ends without a renewal.
    pub fn deadline(&self, written: Timestamp, expiry: LeaseExpiry) -> Timestamp {
        let ttl = match expiry {
            LeaseExpiry::ByDeadline => self.ttl(),
            LeaseExpiry::ByAge(age) => self.ttl().min(age),
        };
        let ttl = jiff::SignedDuration::try_from(ttl).unwrap_or(jiff::SignedDuration::MAX);
        written.saturating_add(ttl).unwrap_or(Timestamp::MAX)
    }

    /// Whether it is live at `now` on the broker's clock. A released record never is.
    pub fn is_live(&self, written: Timestamp, expiry: LeaseExpiry, now: Timestamp) -> bool {
        self.owner.is_some() && (!self.needs_clock(expiry) || now < self.deadline(written, expiry))
    }

    /// Whether this is the tenure of `owner` at `epoch`.
    pub fn is_tenure(&self, owner: &str, epoch: u64) -> bool {
        self.owner.as_deref() == Some(owner) && self.epoch == Some(epoch)
    }

    /// The record that a release or a rollback leaves.
    #[must_use]
    pub fn released(self) -> LeaseRecord {
        LeaseRecord { owner: None, claim: None, acquired_at: None, under: None, ..self }
    }

    /// Whether the holder's renewals are barred. See [`LeaseRecord::barred`].
    pub fn is_barred(&self) -> bool {
        self.claim.is_none() && self.owner.as_ref().is_some_and(|owner| owner.ends_with(BARRED_SUFFIX))
    }

    /// The record that replaces this one to bar its renewals. It keeps the deadline, if this record is `age_ms` old.
    ///
    /// A holder of any release takes it for another owner's record, so its next renewal fails.
    #[must_use]
    pub fn barred(self, age_ms: u64) -> LeaseRecord {
        let ttl_ms = self.ttl_ms.saturating_sub(age_ms);
        LeaseRecord { owner: self.owner.map(|owner| owner + BARRED_SUFFIX), claim: None, ttl_ms, ..self }
    }
}

/// What a bar appends to the owner.
const BARRED_SUFFIX: &str = " (barred)";

/// The holder that a record's owner names, and whether its renewals are barred.
pub fn split_bar(owner: &str) -> (&str, bool) {
    match owner.strip_suffix(BARRED_SUFFIX) {
        Some(holder) => (holder, true),
        None => (owner, false),
    }
}

/// What a version of a presence's key says about a seat that is bound to it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum BindingState {
    /// The version is stale, and proves nothing. The seat counts as held, as it does if the key has no version.
    Unproved,
    /// The seat is held.
    Held,
    /// The seat is free, but a late renewal of the presence may still be stored. A claimer must first write a release
    /// over this version.
    Expired,
    /// The seat is free for good.
    Ended,
}

impl BoundPresence {
    /// Judges a seat of `owner` by a version of its presence's key. A removal marker has no record.
    pub fn judge(&self, owner: &str, revision: u64, record: Option<&LeaseRecord>, is_live: bool) -> BindingState {
        if revision < self.since {
            return BindingState::Unproved;
        }
        let is_same_tenure = record.is_some_and(|record| record.is_tenure(owner, self.epoch));
        if !is_same_tenure {
            BindingState::Ended
        } else if is_live {
            BindingState::Held
        } else {
            BindingState::Expired
        }
    }
}

/// What a claim does about the record it found.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ClaimStep<'a> {
    /// The resource is free: begin a new tenure.
    Win,
    /// The claimer already holds it: write it again with a new deadline.
    Extend {
        /// The epoch, unchanged.
        epoch: u64,
    },
    /// A peer holds it.
    Refuse {
        /// The peer.
        by: &'a str,
        /// Its epoch. An older protocol's unfinished claim has none.
        epoch: Option<u64>,
    },
}

/// The next step of a claim by `owner`, given the `record` that it found and whether that is `live`.
pub fn step<'a>(record: Option<&'a LeaseRecord>, live: bool, owner: &str) -> ClaimStep<'a> {
    let Some(LeaseRecord { owner: Some(holder), epoch, .. }) = record else { return ClaimStep::Win };
    if !live {
        return ClaimStep::Win;
    }
    if holder != owner {
        return ClaimStep::Refuse { by: holder, epoch: *epoch };
    }
    match *epoch {
        Some(epoch) => ClaimStep::Extend { epoch },
        // The claimer's own unfinished claim, of an older protocol. It has no token to keep.
        None => ClaimStep::Win,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TTL: Duration = Duration::from_secs(45);

    fn record(owner: Option<&str>, epoch: Option<u64>) -> LeaseRecord {
        LeaseRecord {
            resource: "seat:a".into(),
            owner: owner.map(str::to_owned),
            epoch,
            claim: None,
            ttl_ms: 45_000,
            protocol: crate::record::lease::PROTOCOL,
            base: None,
            under: None,
            meta: Some(Value::Bool(true)),
            acquired_at: None,
        }
    }

    fn at(second: i64) -> Timestamp {
        Timestamp::from_second(second).unwrap()
    }

    #[test]
    fn every_step_of_a_claim() {
        let mine = record(Some("me"), Some(4));
        let in_flight = record(Some("me"), None);
        let peers = record(Some("peer"), Some(4));
        let peers_claim = record(Some("peer"), None);
        let released = record(None, Some(4));
        for (found, live, want) in [
            (None, false, ClaimStep::Win),
            (Some(&released), false, ClaimStep::Win),
            (Some(&mine), true, ClaimStep::Extend { epoch: 4 }),
            (Some(&mine), false, ClaimStep::Win),
            (Some(&in_flight), true, ClaimStep::Win),
            (Some(&in_flight), false, ClaimStep::Win),
            (Some(&peers), true, ClaimStep::Refuse { by: "peer", epoch: Some(4) }),
            (Some(&peers), false, ClaimStep::Win),
            (Some(&peers_claim), true, ClaimStep::Refuse { by: "peer", epoch: None }),
        ] {
            assert_eq!(step(found, live, "me"), want, "{found:?} live={live}");
        }
    }

    #[test]
    fn a_lease_at_the_full_age_needs_no_clock() {
        let full = record(Some("n"), Some(1));
        assert!(!full.needs_clock(LeaseExpiry::ByAge(TTL)));
        assert!(full.is_live(at(0), LeaseExpiry::ByAge(TTL), at(1_000_000)), "readable is held");
        assert!(full.needs_clock(LeaseExpiry::ByAge(TTL * 2)));
        assert!(full.needs_clock(LeaseExpiry::ByDeadline));
    }

    #[test]
    fn a_deadline_is_the_brokers_timestamp_plus_the_ttl() {
        let duty = record(Some("n"), Some(1));
        assert!(duty.is_live(at(100), LeaseExpiry::ByDeadline, at(144)));
        assert!(!duty.is_live(at(100), LeaseExpiry::ByDeadline, at(145)), "the deadline itself is past");
        assert!(
            !record(None, Some(1)).is_live(at(100), LeaseExpiry::ByDeadline, at(100)),
            "a released record is never live"
        );
        let longer = LeaseRecord { ttl_ms: u64::MAX, ..record(Some("n"), Some(1)) };
        assert_eq!(longer.deadline(at(0), LeaseExpiry::ByDeadline), Timestamp::MAX);
        assert_eq!(longer.deadline(at(0), LeaseExpiry::ByAge(TTL)), at(45), "the age ends it whatever it says");
    }

    #[test]
    fn a_release_keeps_the_token() {
        let released = record(Some("n"), Some(9)).released();
        assert_eq!((released.owner.as_deref(), released.epoch), (None, Some(9)));
        assert_eq!(released.meta, Some(Value::Bool(true)));
    }

    #[test]
    fn terms_are_checked_before_anything_is_sent() {
        let terms = |name: &str, ttl| LeaseRequest::new(Resource::parse(name).unwrap(), "n1:1", ttl);
        assert!(terms("seat:a", TTL).check(TTL).is_ok());
        assert!(terms("worker:a", DUTY_TTL_MAX).check(TTL).is_ok(), "a duty may outlast the lease TTL");
        for (bad, rule) in [
            (terms("seat:a", TTL + Duration::from_secs(1)), "at most 45s, the age in force"),
            (terms("worker:a", DUTY_TTL_MAX + Duration::from_secs(1)), "at most 3 h (10800 s)"),
            (terms("move:a", DUTY_TTL_MAX + Duration::from_secs(1)), "at most 3 h (10800 s)"),
            (terms("worker:a", Duration::ZERO), "at least a millisecond"),
            (terms("worker:a", Duration::from_micros(1_500)), "whole number of milliseconds"),
            (LeaseRequest { owner: "".into(), ..terms("seat:a", TTL) }, "an owner cannot be empty"),
        ] {
            let error = bad.check(TTL).unwrap_err();
            assert!(error.rule.contains(rule), "{error}");
        }
    }
}
