//! The claim of a seat in two writes: its guesses, its readers, late writes, and release 0.1.0 beside it.

use std::mem::take;
use std::sync::Arc;
use std::time::Duration;

use coordproto::lease::{PROTOCOL, THREE_WRITES_PROTOCOL};
use coordproto::record::lease::{EpochRecord, LeaseRecord};
use coordproto::slot::{EPOCHS, LEASES};
use engine::lease::{Claim, Config, Lease, LeaseRequest, Leases, Refusal, Release, Renew};
use engine::store::counting::Counting;
use engine::store::faulty::{Call, Fault, Faulty, Verb};
use engine::store::{Bucket, ReadConsistency, Store};
use futures_util::future::{join, join_all};
use parking_lot::Mutex;

use crate::bench::{arrived, bucket, stored};
use crate::{Fixture, GATE_CLEAR_FOR, before_it_goes_on, class, eventually, held, refused, resource, terms};

const SEAT: &str = "seat:a";

async fn with_faults<S: Store>(t: &Fixture<S>, config: Config) -> (Faulty<S>, Leases<Faulty<S>>) {
    let faulty = Faulty::new(t.store.clone(), t.env.clone(), |_| Fault::None);
    let leases = t.leases_on(&faulty, config).await;
    (faulty, leases)
}

fn is_bump(call: &Call<'_>) -> bool {
    call.verb == Verb::Put && call.bucket.ends_with("_epochs") && call.about.starts_with("seat.")
}

/// Gives the first bump the fault that `first` returns.
fn at_the_bump(first: impl FnOnce() -> Fault + Send + 'static) -> impl FnMut(&Call<'_>) -> Fault + Send + 'static {
    let mut first = Some(first);
    move |call| first.take_if(|_| is_bump(call)).map_or(Fault::None, |first| first())
}

/// The stored record of a seat.
async fn record<S: Store>(t: &Fixture<S>, name: &str) -> Option<LeaseRecord> {
    let value = bucket(t, &LEASES).await.get(resource(name).key()).await.unwrap()?.value?;
    Some(LeaseRecord::decode(&value).unwrap())
}

async fn counter<S: Store>(t: &Fixture<S>, name: &str) -> u64 {
    let version = bucket(t, &EPOCHS).await.get(resource(name).key()).await.unwrap();
    version.and_then(|version| version.value).map_or(0, |value| EpochRecord::decode(&value).unwrap().epoch)
}

/// Ends a seat's record as its age would.
async fn lapse<S: Store>(t: &Fixture<S>, name: &str) {
    assert_eq!(bucket(t, &LEASES).await.purge(resource(name).key(), u64::MAX - 1).await.unwrap(), 1);
}

/// Expects that a read, a listing and a refusal show this holder.
async fn is_shown<S: Store>(t: &Fixture<S>, lease: &Lease) {
    let (reader, name) = (t.leases().await, lease.resource().name());
    let view = reader.get(lease.resource()).await.unwrap().expect("held");
    assert_eq!((view.owner.as_str(), view.epoch), (lease.owner(), lease.epoch()));
    assert!(reader.list(&class("seat"), &ReadConsistency::Leader).await.unwrap().contains(&view));
    let refusal = refused(&reader, &terms(&reader, name, "reader:1")).await;
    assert_eq!(refusal, Refusal::Held { by: lease.owner().into(), epoch: Some(lease.epoch()) });
}

/// Readers find the epoch in the counter, until a renewal or a release writes it into the record.
pub async fn seat_has_its_epoch_in_the_counter_until_its_next_write<S: Store>(t: Fixture<S>) {
    let leases = t.leases().await;
    let lease = held(&leases, &terms(&leases, SEAT, "n1:1")).await;
    assert_eq!(record(&t, SEAT).await.unwrap().epoch, None);
    is_shown(&t, &lease).await;
    assert_eq!(leases.renew(&lease).await.unwrap(), Renew::Extended);
    assert_eq!(record(&t, SEAT).await.unwrap().epoch, Some(1));
    let other = held(&leases, &terms(&leases, "seat:b", "n1:1")).await;
    assert_eq!(leases.release(&other).await.unwrap(), Release::Released);
    assert_eq!(record(&t, "seat:b").await.map(|record| (record.owner, record.epoch)), Some((None, Some(1))));
    held(&leases, &terms(&leases, "node:n1", "n1:1")).await;
    assert_eq!(record(&t, "node:n1").await.unwrap().epoch, Some(1), "other classes commit");
}

/// A right guess saves reads. A wrong one costs requests, but stores nothing and uses no token.
pub async fn claim_guesses_what_the_last_one_found<S: Store>(t: Fixture<S>) {
    let (peer, counting) = (t.leases().await, Counting::new(t.store.clone()));
    let leases = t.leases_on(&counting, t.config()).await;
    let mut of_peer = Vec::new();
    for name in ["seat:lapsed1", "seat:lapsed2", "seat:released", "seat:held"] {
        of_peer.push(held(&peer, &terms(&peer, name, "n2:1")).await);
    }
    lapse(&t, "seat:lapsed1").await;
    lapse(&t, "seat:lapsed2").await;
    assert_eq!(peer.release(&of_peer[2]).await.unwrap(), Release::Released);
    assert_eq!(peer.renew(&of_peer[3]).await.unwrap(), Renew::Extended);
    let before = peer.get(&resource("seat:held")).await.unwrap();
    // The seat, its epoch or a refusal, and the number of requests.
    for (name, epoch, requests) in [
        ("seat:fresh1", Some(1), 5),
        ("seat:fresh2", Some(1), 3),
        ("seat:lapsed1", Some(2), 6),
        ("seat:lapsed2", Some(2), 4),
        ("seat:fresh3", Some(1), 4),
        ("seat:held", None, 3),
        ("seat:released", Some(2), 4),
        ("seat:fresh4", Some(1), 5),
        ("seat:fresh5", Some(1), 3),
    ] {
        t.env.sleep(GATE_CLEAR_FOR).await;
        counting.take();
        let lease = match leases.claim(&terms(&leases, name, "n1:1")).await.unwrap() {
            Claim::Held(lease) => Some(lease),
            Claim::Refused(_) => None,
        };
        let calls = counting.take();
        assert!(!t.counts || calls.total() == requests, "{name}: {calls:?}");
        assert_eq!(lease.as_ref().map(Lease::epoch), epoch, "{name}");
        if let Some(lease) = &lease {
            is_shown(&t, lease).await;
        }
    }
    assert_eq!((peer.get(&resource("seat:held")).await.unwrap(), counter(&t, "seat:held").await), (before, 1));
}

/// Claims that start together share a check of the gate. They do not take the answer of one that is under way.
pub async fn concurrent_claims_share_a_later_check_of_the_gate<S: Store>(t: Fixture<S>) {
    let (faulty, leases) = with_faults(&t, t.config()).await;
    held(&leases, &terms(&leases, SEAT, "n1:1")).await;
    t.env.sleep(GATE_CLEAR_FOR).await;
    let checks = Arc::new(Mutex::new(0));
    let counted = checks.clone();
    faulty.choose(move |call| {
        let is_check = call.about.starts_with("protocol");
        *counted.lock() += u32::from(is_check);
        if is_check { Fault::Delay(Duration::from_millis(20)) } else { Fault::None }
    });
    let asks: Vec<_> = (0..25).map(|n| terms(&leases, &format!("seat:s{n}"), "n1:1")).collect();
    assert!(join_all(asks.iter().map(|ask| held(&leases, ask))).await.iter().all(|lease| lease.epoch() == 1));
    assert_eq!(*checks.lock(), 2, "one for the first claim, and one for all that came during it");
}

/// Claims in a row share a check for a moment. Release 0.1.0 does not wait for that moment, and is seen after it.
pub async fn check_of_the_gate_serves_the_claims_of_the_next_moment<S: Store>(t: Fixture<S>) {
    let counting = Counting::new(t.store.clone());
    let leases = t.leases_on(&counting, t.config()).await;
    let claim = async |name: &str| {
        counting.take();
        held(&leases, &terms(&leases, name, "n1:1")).await;
        counting.take().total()
    };
    claim(SEAT).await;
    let mut requests = Vec::new();
    for seat in 0..6 {
        t.env.sleep(GATE_CLEAR_FOR * 2 / 5).await;
        requests.push(claim(&format!("seat:s{seat}")).await);
    }
    assert!(!(t.leaps && t.counts) || requests == [2, 2, 3, 2, 2, 3], "{requests:?}");
    stored(&bucket(&t, &EPOCHS).await, resource("protocol:3").key(), b"{}".to_vec()).await;
    t.env.sleep(GATE_CLEAR_FOR).await;
    claim("seat:b").await;
    assert_eq!(record(&t, "seat:b").await.unwrap().epoch, Some(1), "it took three writes");
}

/// The record ends a TTL after the win, so the holder's bound must not count from the bump.
pub async fn deadline_counts_from_the_win_and_not_from_the_bump<S: Store>(t: Fixture<S>) {
    let (faulty, leases) = with_faults(&t, t.config()).await;
    let (bumped, env) = (Arc::new(Mutex::new(None)), t.env.clone());
    let bumps = bumped.clone();
    faulty.choose(move |call| {
        if is_bump(call) {
            bumps.lock().get_or_insert_with(|| env.now());
        }
        if call.verb == Verb::Put { Fault::Delay(Duration::from_millis(100)) } else { Fault::None }
    });
    let lease = held(&leases, &terms(&leases, SEAT, "n1:1")).await;
    assert!(lease.confirmed() + Duration::from_millis(100) <= bumped.lock().unwrap());
}

/// A bump is stored after the record has ended and a peer has won it. Only the peer holds the seat.
pub async fn bump_after_the_records_end_grants_nothing<S: Store>(t: Fixture<S>) {
    let ttl = Duration::from_millis(300);
    let (faulty, slow) = with_faults(&t, t.config()).await;
    let (stalled, peer) = with_faults(&t, t.config()).await;
    // On a real clock, the peer needs time to spare for its win.
    let stall = if t.leaps { ttl * 3 } else { Duration::from_secs(4) };
    faulty.choose(at_the_bump(move || Fault::Delay(stall)));
    stalled.choose(at_the_bump(move || Fault::Delay(stall)));
    let later = async {
        eventually(&t.env, "the slow claim wins", || record(&t, SEAT)).await;
        t.env.sleep(ttl).await;
        held(&peer, &terms(&peer, SEAT, "n2:1")).await
    };
    let ask = LeaseRequest::new(resource(SEAT), "n1:1", ttl);
    let (refusal, lease) = join(Box::pin(refused(&slow, &ask)), Box::pin(later)).await;
    assert!(matches!(&refusal, Refusal::Held { by, .. } if by == "n2:1"), "{refusal}");
    is_shown(&t, &lease).await;
}

/// The counter names the last tenure's claim while the next one is under way. Readers must not take that epoch.
pub async fn epoch_of_another_claim_is_not_shown<S: Store>(t: Fixture<S>) {
    let reader = t.leases().await;
    let former = held(&reader, &terms(&reader, SEAT, "n0:1")).await;
    assert_eq!(reader.release(&former).await.unwrap(), Release::Released);
    let (faulty, leases) = with_faults(&t, t.config()).await;
    faulty.choose(at_the_bump(move || {
        before_it_goes_on(async {
            assert_eq!(reader.get(&resource(SEAT)).await.unwrap(), None);
            assert_eq!(reader.list(&class("seat"), &ReadConsistency::Leader).await.unwrap(), []);
            let refusal = refused(&reader, &terms(&reader, SEAT, "n2:1")).await;
            assert_eq!(refusal, Refusal::Held { by: "n1:1".into(), epoch: None });
        });
        Fault::None
    }));
    assert_eq!(held(&leases, &terms(&leases, SEAT, "n1:1")).await.epoch(), 2);
}

/// A claim of either build stalls before its bump and loses its record. Its bump leaves the next holder's epoch readable.
pub async fn late_bump_under_a_lease_in_two_writes_changes_no_epoch<S: Store>(t: Fixture<S>) {
    for protocol in [PROTOCOL, THREE_WRITES_PROTOCOL] {
        let name = format!("seat:p{protocol}");
        let (faulty, slow) = with_faults(&t, Config { protocol, ..t.config() }).await;
        let (records, epochs, peer) = (bucket(&t, &LEASES).await, bucket(&t, &EPOCHS).await, t.leases().await);
        let (granted, ask) = (Arc::new(Mutex::new(None)), terms(&peer, &name, "n2:1"));
        let grants = granted.clone();
        faulty.choose(at_the_bump(move || {
            *grants.lock() = Some(before_it_goes_on(async {
                // The stall outlasts the record, and the key of the older protocol.
                records.purge(ask.resource.key(), u64::MAX - 1).await.unwrap();
                epochs.purge(resource("protocol:3").key(), u64::MAX - 1).await.unwrap();
                held(&peer, &ask).await
            }));
            Fault::None
        }));
        let refusal = refused(&slow, &terms(&slow, &name, "n1:1")).await;
        assert!(matches!(&refusal, Refusal::Held { by, .. } if by == "n2:1"), "{refusal}");
        let lease = granted.lock().take().expect("the peer was granted");
        assert_eq!((lease.epoch(), record(&t, &name).await.unwrap().epoch, counter(&t, &name).await), (1, None, 2));
        is_shown(&t, &lease).await;
    }
}

/// A claim is given back, and its bump arrives between a peer's win and bump. The peer takes the next token.
pub async fn late_bump_of_a_claim_given_back_gives_no_token_twice<S: Store>(t: Fixture<S>) {
    let wait = Duration::from_millis(300);
    let ((faulty, leases), (stalled, peer)) = (with_faults(&t, t.config()).await, with_faults(&t, t.config()).await);
    faulty.choose(at_the_bump(move || Fault::Late(wait)));
    stalled.choose(at_the_bump(move || Fault::Delay(wait * 2)));
    leases.claim(&terms(&leases, SEAT, "n1:1")).await.unwrap_err();
    eventually(&t.env, "it is given back", || async { record(&t, SEAT).await.filter(|r| r.owner.is_none()) }).await;
    let lease = held(&peer, &terms(&peer, SEAT, "n2:1")).await;
    arrived(&t, &faulty).await;
    assert!(lease.epoch() == counter(&t, SEAT).await && (lease.epoch() == 2 || !t.leaps), "{}", lease.epoch());
    is_shown(&t, &lease).await;
}

/// A claim replaces the stalled claim of its owner, and then fails. The stalled one must not hold a seat without a record.
pub async fn replaced_claim_of_the_same_owner_cannot_end_with_its_bump<S: Store>(t: Fixture<S>) {
    let ((faulty, slow), (failing, next)) = (with_faults(&t, t.config()).await, with_faults(&t, t.config()).await);
    faulty.choose(at_the_bump(|| Fault::Delay(Duration::from_millis(1_500))));
    let mut has_won = false;
    failing.choose(move |call| {
        has_won |= call.verb == Verb::Put && call.bucket.ends_with("_leases");
        if has_won && is_bump(call) { Fault::DropRequest } else { Fault::None }
    });
    let ask = terms(&slow, SEAT, "n1:1");
    let replaces = async {
        eventually(&t.env, "the slow claim wins", || record(&t, SEAT)).await;
        next.claim(&ask).await
    };
    let (lease, replaced) = join(Box::pin(held(&slow, &ask)), Box::pin(replaces)).await;
    assert!(replaced.is_err() || !t.leaps, "{replaced:?}");
    is_shown(&t, &lease).await;
}

/// A listing reads the counters in a batch, and asks again when a replica has older ones.
pub async fn listing_with_stale_counters_is_never_short<S: Store>(t: Fixture<S>) {
    let (holder, counting) = (t.leases().await, Counting::new(t.store.clone()));
    let faulty = Faulty::new(counting.clone(), t.env.clone(), |_| Fault::None);
    let reader = t.leases_on(&faulty, t.config()).await;
    let asks: Vec<_> = (0..12).map(|n| terms(&holder, &format!("seat:s{n}"), "n1:1")).collect();
    let presence = held(&holder, &terms(&holder, "node:n1", "n1:1")).await;
    for (epoch, by_quorum) in [(1, false), (2, false), (3, true)] {
        let seats = join_all(asks.iter().map(|ask| held(&holder, ask))).await;
        assert_eq!(holder.renew(&presence).await.unwrap(), Renew::Extended);
        let certified =
            if by_quorum { ReadConsistency::Quorum(holder.barrier(&presence)) } else { ReadConsistency::Leader };
        let mut behind = true;
        faulty.choose(move |call| {
            let is_counters = call.verb == Verb::Copy && call.bucket.ends_with("_epochs");
            if is_counters && take(&mut behind) { Fault::Stale } else { Fault::None }
        });
        counting.take();
        let listed = reader.list(&class("seat"), &certified).await.unwrap();
        assert_eq!(listed.iter().map(|view| view.epoch).collect::<Vec<_>>(), [epoch; 12]);
        let calls = counting.take();
        assert_eq!((calls.read, calls.put > 0), (0, by_quorum), "only a write proves a quorum: {calls:?}");
        for seat in &seats {
            assert_eq!(holder.release(seat).await.unwrap(), Release::Released);
        }
    }
    held(&holder, &asks[0]).await;
    faulty.choose(|call| if call.bucket.ends_with("_epochs") { Fault::DropRequest } else { Fault::None });
    reader.list(&class("seat"), &ReadConsistency::Leader).await.unwrap_err();
    reader.get(&asks[0].resource).await.unwrap_err();
}

/// The record is as the win left it again, as after a restore. Its holder keeps the lease, and a former holder does not get it.
pub async fn record_without_an_epoch_belongs_to_its_claim_alone<S: Store>(t: Fixture<S>) {
    let (leases, again) = (t.leases().await, t.leases().await);
    let former = held(&leases, &terms(&leases, SEAT, "n1:1")).await;
    lapse(&t, SEAT).await;
    let lease = held(&again, &terms(&again, SEAT, "n1:1")).await;
    assert_eq!(leases.renew(&former).await.unwrap(), Renew::Lost);
    let won = record(&t, SEAT).await.unwrap();
    assert_eq!(again.renew(&lease).await.unwrap(), Renew::Extended);
    stored(&bucket(&t, &LEASES).await, lease.resource().key(), won.encode()).await;
    assert_eq!(again.renew(&lease).await.unwrap(), Renew::Extended);
    is_shown(&t, &lease).await;
}

/// An old node that joins later takes no seat that lacks its epoch, and lists it after the first renewal. From then on the new
/// build claims in three writes, and both share the tokens.
pub async fn old_node_that_joins_later_shares_the_seats<S: Store>(t: Fixture<S>) {
    let new = t.leases().await;
    let lease = held(&new, &terms(&new, SEAT, "n1:1")).await;
    let old = t.leases_at(THREE_WRITES_PROTOCOL).await;
    held(&old, &terms(&old, "node:n0", "n0:1")).await;
    let seen = async || old.list(&class("seat"), &ReadConsistency::Leader).await.unwrap().len();
    assert_eq!(refused(&old, &terms(&old, SEAT, "n0:1")).await, Refusal::Held { by: "n1:1".into(), epoch: None });
    assert_eq!(seen().await, 0);
    assert_eq!(new.renew(&lease).await.unwrap(), Renew::Extended);
    assert_eq!(seen().await, 1);
    held(&new, &terms(&new, "seat:b", "n1:1")).await;
    assert_eq!(seen().await, 2, "the new build commits");
    assert_eq!(new.release(&lease).await.unwrap(), Release::Released);
    for (epoch, leases) in (2..).zip([&old, &new, &old]) {
        let lease = held(leases, &terms(leases, SEAT, &format!("n{epoch}:1"))).await;
        assert_eq!((lease.epoch(), record(&t, SEAT).await.unwrap().epoch), (epoch, Some(epoch)));
        assert_eq!(leases.release(&lease).await.unwrap(), Release::Released);
    }
}

/// The key of an old process costs a claim no listing. Heartbeats retire it, and claims take two writes again.
pub async fn claims_take_two_writes_again_when_the_old_build_is_gone<S: Store>(t: Fixture<S>) {
    let config = Config { lease_ttl: Duration::from_secs(1), ..t.config() };
    let counting = Counting::new(t.store.clone());
    let new = t.leases_on(&counting, config.clone()).await;
    drop(t.leases_with(Config { protocol: THREE_WRITES_PROTOCOL, ..config }).await);
    let claim = async |name: &str| {
        counting.take();
        held(&new, &terms(&new, name, "n1:1")).await;
        counting.take()
    };
    let calls = claim(SEAT).await;
    assert!(!t.leaps || (calls.put, calls.index, calls.copy + calls.pass) == (3, 1, 0), "{calls:?}");
    let epochs = bucket(&t, &EPOCHS).await;
    eventually(&t.env, "the key is retired", || async {
        new.renew_all(&[]).await;
        epochs.get(resource("protocol:3").key()).await.unwrap().is_none().then_some(())
    })
    .await;
    let calls = claim("seat:b").await;
    assert!(!t.leaps || calls.put == 2, "{calls:?}");
}
