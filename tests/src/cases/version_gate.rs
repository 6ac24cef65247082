//! The protocol gate: no new seat is claimed while a protocol below 3 is in use. `lease_two_writes.rs` has protocol 3.

use std::mem::take;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use coordproto::key::Key;
use coordproto::slot::EPOCHS;
use engine::lease::{Claim, Config, Leases, OlderLease, Refusal, Release};
use engine::store::counting::Counting;
use engine::store::faulty::{Fault, Faulty, Verb};
use engine::store::{Bucket, BucketSpec, Store};

use crate::{Fixture, eventually, held, refused, resource, terms};

/// The lease that closes the gate for the claim of a new seat.
async fn blocker<S: Store>(t: &Fixture<impl Store>, leases: &Leases<S>) -> Option<OlderLease> {
    let claim = eventually(&t.env, "a claim ends within its TTL", || async {
        leases.claim(&terms(leases, &format!("seat:new{:x}", t.env.random()), "n9:1")).await.ok()
    });
    match claim.await {
        Claim::Held(_) => None,
        Claim::Refused(Refusal::OlderProtocol { older }) => Some(older),
        Claim::Refused(other) => panic!("the seat is new: {other}"),
    }
}

/// A live seat or presence lease of an older protocol closes the gate for seats. Its release opens the gate.
pub async fn an_older_lease_closes_the_gate<S: Store>(t: Fixture<S>) {
    let (old, new) = (t.leases_at(2).await, t.leases_at(4).await);
    for name in ["node:n1", "seat:a"] {
        let lease = held(&old, &terms(&old, name, "n1:1")).await;
        let refusal = refused(&new, &terms(&new, "seat:b", "n2:1")).await;
        let Refusal::OlderProtocol { older } = refusal else { panic!("{refusal:?}") };
        assert_eq!((older.resource.name(), older.protocol), (name, 2));
        assert_eq!(new.get(&resource("seat:b")).await.unwrap(), None, "a gate refusal writes nothing");
        assert_eq!(old.release(&lease).await.unwrap(), Release::Released);
        t.lists(None, || async { blocker(&t, &new).await }).await;
    }
    let granted = async || match new.claim(&terms(&new, "seat:b", "n2:1")).await.unwrap() {
        Claim::Held(lease) => Some(lease.epoch()),
        Claim::Refused(_) => None,
    };
    // A refusal uses up no epoch.
    t.lists(Some(1), granted).await;
}

/// Duties of an older protocol do not close the gate. Presence and duties do not wait for it.
pub async fn the_gate_is_about_seats<S: Store>(t: Fixture<S>) {
    let (old, new) = (t.leases_at(2).await, t.leases_at(4).await);
    held(&old, &terms(&old, "worker:a", "n1:1")).await;
    held(&new, &terms(&new, "seat:a", "n2:1")).await;
    held(&old, &terms(&old, "node:n1", "n1:1")).await;
    held(&new, &terms(&new, "node:n2", "n2:1")).await;
    held(&new, &terms(&new, "worker:b", "n2:1")).await;
    refused(&new, &terms(&new, "seat:b", "n2:1")).await;
    held(&old, &terms(&old, "seat:b", "n1:1")).await;
}

/// The gate does not apply to a held resource. A peer's refusal names the holder, and the holder's own claim succeeds.
pub async fn a_holder_outranks_the_gate<S: Store>(t: Fixture<S>) {
    let (old, new) = (t.leases_at(2).await, t.leases_at(4).await);
    held(&new, &terms(&new, "seat:a", "n2:1")).await;
    held(&old, &terms(&old, "node:n1", "n1:1")).await;
    let refusal = refused(&new, &terms(&new, "seat:a", "n3:1")).await;
    assert_eq!(refusal, Refusal::Held { by: "n2:1".into(), epoch: Some(1) });
    assert_eq!(held(&new, &terms(&new, "seat:a", "n2:1")).await.epoch(), 1);
}

/// Between two indexes the gate probes one key. A build of a protocol that is too old writes that key too.
pub async fn gate_closes_at_once_for_an_older_build_that_comes_later<S: Store>(t: Fixture<S>) {
    let new = t.leases().await;
    held(&new, &terms(&new, "seat:a", "n2:1")).await;
    let old = t.leases_at(2).await;
    held(&old, &terms(&old, "seat:b", "n1:1")).await;
    let refusal = refused(&new, &terms(&new, "seat:b", "n2:1")).await;
    assert_eq!(refusal, Refusal::Held { by: "n1:1".into(), epoch: Some(1) }, "a guess does not hide the holder");
    assert!(matches!(refused(&new, &terms(&new, "seat:c", "n2:1")).await, Refusal::OlderProtocol { .. }));
}

/// The gate sees every older lease written before the check, a different one each time.
pub async fn the_gate_sees_every_lease_written_before<S: Store>(t: Fixture<S>) {
    let (old, new) = (t.leases_at(2).await, t.leases_at(4).await);
    let mut before = held(&old, &terms(&old, "seat:s0", "n1:1")).await;
    for i in 1..10 {
        // The lease seen last is released and another appears, so the cached blocker is not enough.
        let next = held(&old, &terms(&old, &format!("seat:s{i}"), "n1:1")).await;
        assert_eq!(old.release(&before).await.unwrap(), Release::Released);
        let want = Some(next.resource().clone());
        // A stale replica may still have the released lease, but always has one of the two.
        t.lists(want, || async { Some(blocker(&t, &new).await.expect("an older lease").resource) }).await;
        before = next;
    }
    assert_eq!(old.release(&before).await.unwrap(), Release::Released);
    t.lists(None, || async { blocker(&t, &new).await }).await;
}

/// A gate check costs the same for any number of held leases, whether the gate is open or closed.
pub async fn the_gates_cost_does_not_grow<S: Store>(t: Fixture<S>) {
    let counting = Counting::new(t.store.clone());
    let new = t.leases_on(&counting, Config { protocol: 4, ..t.config() }).await;
    let cost = async || {
        counting.take();
        let older = blocker(&t, &new).await;
        (older.is_some(), counting.take())
    };
    for i in 0..40 {
        held(&new, &terms(&new, &format!("seat:s{i}"), "n1:1")).await;
    }
    let (is_closed, open) = cost().await;
    assert_eq!((is_closed, open.pass, open.copy), (false, 0, 0), "an open gate lists no lease");

    let old = t.leases_at(2).await;
    held(&old, &terms(&old, "node:old", "n0:1")).await;
    let (is_closed, _) = cost().await;
    assert!(is_closed);
    let (_, with_witness) = cost().await;
    for i in 0..40 {
        held(&old, &terms(&old, &format!("seat:p{i}"), "n1:1")).await;
    }
    assert_eq!(cost().await, (true, with_witness));
    assert_eq!((with_witness.pass, with_witness.total()), (0, 3), "the index, the witness, and the seat");
}

/// An unused protocol is retired, so that a gate check costs one read again.
pub async fn a_protocol_out_of_use_is_retired<S: Store>(t: Fixture<S>) {
    let config = Config { lease_ttl: Duration::from_secs(1), ..t.config() };
    let new = t.leases_with(Config { protocol: 4, ..config.clone() }).await;
    let epochs = t.store.open(&BucketSpec::of(&EPOCHS, &config.prefix, config.lease_ttl, t.replicas)).await.unwrap();
    let old = t.leases_with(Config { protocol: 2, ..config }).await;
    let lease = held(&old, &terms(&old, "seat:a", "n1:1")).await;
    let _released_or_lapsed = old.release(&lease).await.unwrap();
    eventually(&t.env, "the older protocol is retired", || async {
        assert_eq!(blocker(&t, &new).await, None);
        epochs.get(&Key::parse("protocol.2").unwrap()).await.unwrap().is_none().then_some(())
    })
    .await;
    // A node of that protocol may come back at any time, and is seen at once.
    is_seen(&t, &old, &new, "seat:a").await;
}

/// Expects a live lease of an older protocol to be seen.
async fn is_seen<S: Store, T: Store>(t: &Fixture<S>, old: &Leases<S>, new: &Leases<T>, name: &str) {
    eventually(&t.env, "a lease of an older protocol lasts until it is asked about", || async {
        let lease = held(old, &terms(old, name, "n1:1")).await;
        let seen = blocker(t, new).await.map(|older| older.resource);
        let lasts = t.env.now() < lease.good_until();
        assert!(!lasts || seen.as_ref() == Some(lease.resource()), "{seen:?}");
        seen.map(drop)
    })
    .await;
}

/// A build that just started retires no protocol: an older node may have found no newer build yet, and announced nothing.
pub async fn a_build_that_just_came_retires_nothing<S: Store>(t: Fixture<S>) {
    let config = Config { lease_ttl: Duration::from_secs(2), ..t.config() };
    let old = t.leases_with(Config { protocol: 2, ..config.clone() }).await;
    let epochs = t.store.open(&BucketSpec::of(&EPOCHS, &config.prefix, config.lease_ttl, t.replicas)).await.unwrap();
    let key = Key::parse("protocol.2").unwrap();
    eventually(&t.env, "the older protocol's key is two TTLs old", || async {
        let written = epochs.get(&key).await.unwrap().expect("declared").written;
        let age = epochs.clock().await.unwrap().duration_since(written);
        (age.as_secs_f64() > 4.1).then_some(())
    })
    .await;
    // This claim finds no newer build.
    let lease = held(&old, &terms(&old, "seat:a", "n1:1")).await;
    let _released_or_lapsed = old.release(&lease).await.unwrap();
    let new = t.leases_with(Config { protocol: 4, ..config }).await;
    t.lists(None, || blocker(&t, &new)).await;
    is_seen(&t, &old, &new, "node:n1").await;
}

/// A failed retirement does not change the gate.
pub async fn a_retirement_that_cannot_be_done_holds_nobody_back<S: Store>(t: Fixture<S>) {
    let config = Config { lease_ttl: Duration::from_secs(1), ..t.config() };
    let old = t.leases_with(Config { protocol: 2, ..config.clone() }).await;
    let faulty = Faulty::new(t.store.clone(), t.env.clone(), |_| Fault::None);
    let new = t.leases_on(&faulty, Config { protocol: 4, ..config.clone() }).await;
    let tried = Arc::new(AtomicBool::new(false));
    let trying = tried.clone();
    faulty.choose(move |call| {
        if call.verb != Verb::Purge {
            return Fault::None;
        }
        trying.store(true, Ordering::Relaxed);
        Fault::DropRequest
    });
    drop(old);
    eventually(&t.env, "the older protocol is to be retired", || async {
        assert_eq!(blocker(&t, &new).await, None);
        tried.load(Ordering::Relaxed).then_some(())
    })
    .await;
    held(&new, &terms(&new, "seat:a", "n1:1")).await;
}

/// A seat moved from a newer build to an older one. A stale replica that still names the newer holder does not open the
/// gate.
pub async fn gate_stays_closed_though_a_stale_replica_names_a_newer_holder<S: Store>(t: Fixture<S>) {
    let stale = Faulty::new(t.store.clone(), t.env.clone(), |_| Fault::None);
    let new = t.leases_on(&stale, Config { protocol: 4, ..t.config() }).await;
    let lease = held(&new, &terms(&new, "seat:a", "n2:1")).await;
    let old = t.leases_at(2).await;
    assert_eq!(blocker(&t, &new).await, None, "the listing passes by");
    assert_eq!(new.release(&lease).await.unwrap(), Release::Released);
    held(&old, &terms(&old, "seat:a", "n1:1")).await;
    let mut behind = true;
    stale.choose(move |call| {
        let hit = call.verb == Verb::Copy && call.about.contains("seat") && take(&mut behind);
        if hit { Fault::Stale } else { Fault::None }
    });
    assert_eq!(blocker(&t, &new).await.expect("an older lease").resource, resource("seat:a"));
}
