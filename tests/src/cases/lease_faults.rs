//! Leases on a failing store: every verb returns unknown, never a refusal. An unfinished claim does not keep the resource
//! blocked.

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::Poll;
use std::time::Duration;

use coordproto::answer::{Cause, Error, Landing, Unknown};
use engine::env::Env;
use engine::lease::{LeaseClaim, LeaseRequest, LeaseState, Leases, Refusal, ReleaseAnswer, RenewAnswer, Tenure};
use engine::safe_default::OrSafeDefault;
use engine::store::faulty::{BucketCall, BucketVerb, Fault, FaultRates, FaultyStore};
use engine::store::{ExpectedRevision, ReadConsistency, Store};
use engine::tasks;
use futures_util::future::join_all;
use parking_lot::Mutex;

use crate::{Fixture, before_it_goes_on, behind_once, class, eventually, held, refused, resource, terms};

/// Leases on a store with faults from `choose`, and leases directly on the store.
async fn pair<S: Store>(
    t: &Fixture<S>,
    choose: impl FnMut(&BucketCall<'_>) -> Fault + Send + 'static,
) -> (FaultyStore<S>, Leases<FaultyStore<S>>, Leases<S>) {
    let faulty = FaultyStore::new(t.store.clone(), t.env.clone(), |_| Fault::None);
    let leases = t.leases_on(&faulty, t.config()).await;
    faulty.choose(choose);
    (faulty, leases, t.leases().await)
}

/// Injects `fault` into the next write of a lease.
pub(super) fn at_first_write(fault: Fault) -> impl FnMut(&BucketCall<'_>) -> Fault + Send + 'static {
    let mut fault = Some(fault);
    move |call| fault.take_if(|_| is_lease_write(call)).unwrap_or(Fault::None)
}

/// A claim can also write to `epochs`, if a slow broker has let its check lapse.
fn is_lease_write(call: &BucketCall<'_>) -> bool {
    call.verb == BucketVerb::Put && !call.bucket.ends_with("_epochs")
}

/// Waits until a peer is granted the resource of an unfinished claim.
async fn peer_is_granted<S: Store>(t: &Fixture<S>, leases: &Leases<S>, name: &str) -> Tenure {
    eventually(&t.env, "a peer is granted", || async {
        match leases.claim(&terms(leases, name, "peer:1")).await.unwrap() {
            LeaseClaim::Held(lease) => Some(lease),
            LeaseClaim::Refused(_) => None,
        }
    })
    .await
}

/// Without replies every verb is unknown, and the lease is kept.
pub async fn a_store_that_cannot_be_asked_is_unknown_in_every_verb<S: Store>(t: Fixture<S>) {
    for fault in [Fault::DropRequest, Fault::DropReply] {
        let (faulty, leases, direct) = pair(&t, |_| Fault::None).await;
        let name = if fault == Fault::DropRequest { "seat:a" } else { "seat:b" };
        let lease = held(&leases, &terms(&leases, name, "n1:1")).await;
        faulty.choose(move |_| fault);
        let unknown = |answer: Unknown| assert_eq!(answer.cause, Cause::Timeout, "{answer}");
        for other in ["seat:other", "node:other", "worker:other", name] {
            let claim = leases.claim(&terms(&leases, other, "n1:1")).await;
            unknown(claim.as_ref().unwrap_err().unknown().expect("unknown").clone());
            assert!(claim.or_safe_default().unwrap().is_none(), "{other} is not held");
        }
        let bound = lease.good_until();
        unknown(leases.renew(&lease).await.unwrap_err());
        assert_eq!(lease.good_until(), bound, "an unknown renewal changes nothing about the lease");
        let again = leases.renew(&lease).await;
        assert_eq!(lease.state_after(&again, &t.env), LeaseState::Valid { until: bound }, "ambiguity is not loss");
        unknown(leases.renew_with(&lease, serde_json::json!(1)).await.unwrap_err().unknown().unwrap().clone());
        for answer in leases.renew_all(std::slice::from_ref(&lease)).await {
            unknown(answer.answer.unwrap_err());
        }
        unknown(leases.get(&resource(name)).await.unwrap_err());
        unknown(leases.get(&resource("worker:a")).await.unwrap_err());
        unknown(leases.list(&class("seat"), &ReadConsistency::Leader).await.unwrap_err());
        unknown(leases.list(&class("worker"), &ReadConsistency::Leader).await.unwrap_err());
        unknown(leases.hints(&["a"]).await.unwrap_err());
        faulty.choose(|_| Fault::None);
        let answer = leases.renew(&lease).await;
        assert_eq!(answer.clone().unwrap(), RenewAnswer::Extended, "the lease was held all along");
        assert_eq!(lease.state_after(&answer, &t.env), LeaseState::Valid { until: lease.good_until() });
        assert_eq!(lease.state_after(&Ok(RenewAnswer::Lost), &t.env), LeaseState::Expired);
        faulty.choose(move |_| fault);
        unknown(leases.release(&lease).await.unwrap_err());
        faulty.choose(|_| Fault::None);
        // The unknown release may have been applied.
        let _either = leases.release(&lease).await.unwrap();
        assert_eq!(direct.get(&resource(name)).await.unwrap(), None);
    }
}

/// A renewal without a reply is in doubt: its write may still be applied.
pub async fn an_unanswered_renewal_may_still_land<S: Store>(t: Fixture<S>) {
    let (faulty, leases, _direct) = pair(&t, |_| Fault::None).await;
    let lease = held(&leases, &terms(&leases, "seat:a", "n1:1")).await;
    faulty.choose(|_| Fault::DropReply);
    let unknown = leases.renew(&lease).await.unwrap_err();
    assert_eq!((unknown.op, &*unknown.resource, unknown.landing), ("renew", "seat:a", Landing::InFlight));
    faulty.choose(|_| Fault::None);
    assert_eq!(leases.renew(&lease).await.unwrap(), RenewAnswer::Extended, "the straggler was our own");
    assert_eq!(leases.release(&lease).await.unwrap(), ReleaseAnswer::Released);
}

/// A claim that loses the reply to its write is unknown, and rolls back.
pub async fn a_claim_without_an_answer_gives_the_resource_back<S: Store>(t: Fixture<S>) {
    for kind in ["seat", "worker"] {
        for fault in [Fault::DropRequest, Fault::DropReply, Fault::Late(Duration::from_millis(60))] {
            for was_released in [false, true] {
                let name = format!("{kind}:{was_released}-{fault:?}");
                let (faulty, leases, direct) = pair(&t, |_| Fault::None).await;
                if was_released {
                    let former = held(&leases, &terms(&leases, &name, "n0:1")).await;
                    assert_eq!(leases.release(&former).await.unwrap(), ReleaseAnswer::Released);
                }
                faulty.choose(at_first_write(fault));
                let answer = leases.claim(&terms(&leases, &name, "n1:1")).await.unwrap_err();
                let unknown = answer.unknown().expect("unknown");
                assert_eq!((unknown.op, &*unknown.resource), ("claim", name.as_str()));
                let lease = peer_is_granted(&t, &direct, &name).await;
                eventually(&t.env, "the late write has arrived", || async {
                    (faulty.late_writes() == 0).then_some(())
                })
                .await;
                let view = direct.get(&resource(&name)).await.unwrap().expect("held");
                assert_eq!((view.owner.as_str(), view.epoch), ("peer:1", lease.token()), "{name}");
                assert_eq!(direct.renew(&lease).await.unwrap(), RenewAnswer::Extended, "{name}");
            }
        }
    }
}

/// A claim cancelled at any of 64 points does not block the owner's next claim, or a peer's after it.
pub async fn an_abandoned_claim_leaves_the_next_one_granted<S: Store>(t: Fixture<S>) {
    let leases = t.leases().await;
    let (faulty, slow, _) = pair(&t, |_| Fault::None).await;
    // Delays every call, so that a claim can be cancelled at many points.
    faulty.choose(|_| Fault::Delay(Duration::from_micros(300)));
    let mut finished = 0;
    for point in 0..64_u32 {
        let name = format!("seat:s{point}");
        let ask = terms(&slow, &name, "n1:1");
        let mut claim = Box::pin(slow.claim(&ask));
        // Early points cancel after a number of polls, later ones after a time. This covers short and long claims.
        let mut polls = 0;
        let cut = t.env.now() + Duration::from_micros(u64::from(point) * 150);
        let cancelled = std::future::poll_fn(|cx| match claim.as_mut().poll(cx) {
            Poll::Ready(answer) => Poll::Ready(Some(answer)),
            Poll::Pending => {
                polls += 1;
                if polls > point { Poll::Ready(None) } else { Poll::Pending }
            }
        });
        let answer = t.env.within(cut, cancelled).await.unwrap_or(None);
        drop(claim);
        if let Some(answer) = answer {
            assert!(matches!(answer.unwrap(), LeaseClaim::Held(_)));
            finished += 1;
        }
        let mine = held(&leases, &terms(&leases, &name, "n1:1")).await;
        eventually(&t.env, "the tenure settles and is released", || async {
            // A rollback may end the lease first. Either way the resource is free afterwards.
            let _either = leases.release(&mine).await.unwrap();
            leases.get(&resource(&name)).await.unwrap().is_none().then_some(())
        })
        .await;
        peer_is_granted(&t, &leases, &name).await;
    }
    assert!(finished < 64, "some claims were cut");
}

/// A stale read never makes a held lease look lost.
pub async fn a_stale_read_loses_no_lease<S: Store>(t: Fixture<S>) {
    let (faulty, leases, direct) = pair(&t, |_| Fault::None).await;
    let name = "seat:a";
    let lease = held(&leases, &terms(&leases, name, "n1:1")).await;
    leases.get(&resource(name)).await.unwrap();
    // Another handle renews the same lease. This handle's revision is outdated, so its renewal must read the record.
    let twin = held(&direct, &terms(&direct, name, "n1:1")).await;
    assert_eq!((twin.token(), direct.renew(&twin).await.unwrap()), (lease.token(), RenewAnswer::Extended));
    leases.get(&resource(name)).await.unwrap();
    for fault in [Fault::Stale, Fault::Before] {
        faulty.choose(move |call| if call.verb == BucketVerb::Read { fault } else { Fault::None });
        assert_eq!(leases.renew(&lease).await.unwrap(), RenewAnswer::Extended, "{fault:?}");
        assert_eq!(direct.renew(&twin).await.unwrap(), RenewAnswer::Extended);
    }
}

/// A listing with values of a stale replica still has every holder.
pub async fn a_listing_from_the_past_leaves_nobody_out<S: Store>(t: Fixture<S>) {
    let (faulty, leases, direct) = pair(&t, |_| Fault::None).await;
    for name in ["seat:a", "node:a", "worker:a"] {
        let former = held(&direct, &terms(&direct, name, "n1:1")).await;
        assert_eq!(direct.release(&former).await.unwrap(), ReleaseAnswer::Released);
        leases.get(&resource(name)).await.unwrap();
        let holder = held(&direct, &terms(&direct, name, "n2:1")).await;
        // The faulty store has now seen the lease as free, and can return that later.
        leases.get(&resource(name)).await.unwrap();
        faulty.choose(behind_once());
        let listed = leases.list(&class(resource(name).class()), &ReadConsistency::Leader).await.unwrap();
        let listed: Vec<_> =
            listed.iter().map(|view| (view.resource.name(), view.owner.as_str(), view.epoch)).collect();
        assert_eq!(listed, [(name, "n2:1", holder.token())]);
        faulty.choose(|_| Fault::None);
    }
}

/// One lost reply makes one renewal unknown. The lease is kept.
pub async fn one_lost_reply_is_not_a_lost_lease<S: Store>(t: Fixture<S>) {
    let (faulty, leases, _) = pair(&t, |_| Fault::None).await;
    let lease = held(&leases, &terms(&leases, "seat:a", "n1:1")).await;
    faulty.choose(at_first_write(Fault::DropReply));
    let mut unknown = 0;
    for _ in 0..5 {
        match leases.renew(&lease).await {
            Ok(answer) => assert_eq!(answer, RenewAnswer::Extended),
            Err(_) => unknown += 1,
        }
    }
    assert_eq!(unknown, 1);
}

/// Under lost, late, delayed and stale replies, two owners never share an epoch, and no holder loses its own lease.
pub async fn no_fault_breaks_the_fence<S: Store>(t: Fixture<S>) {
    let odds = FaultRates {
        drop_request: 30,
        drop_reply: 30,
        late: 40,
        delay: 200,
        stale: 20,
        wait: Duration::from_millis(15),
    };
    for seed in 0..4_u64 {
        let name = format!("seat:s{seed}");
        let env = Env::seeded(seed);
        let given: Arc<Mutex<HashMap<u64, String>>> = Arc::default();
        // Opens the buckets before any fault.
        t.leases().await;
        let workers =
            (0..6).map(|worker| {
                let (given, env, name) = (given.clone(), env.clone(), name.clone());
                let (store, config) = (t.store.clone(), t.config());
                tasks::spawn(async move {
                    let leases = Leases::open(env.clone(), &store, &config).await.expect("the buckets open");
                    let faults = FaultyStore::seeded(store, env.clone(), odds);
                    // Opening may meet a fault too, and then returns unknown. The worker tries again, so that all six claim.
                    let faulty = eventually(&env, "an opening meets no fault", || async {
                        match Leases::open(env.clone(), &faults, &config).await {
                            Ok(faulty) => Some(faulty),
                            Err(error) => {
                                assert!(error.to_string().contains("unknown"), "{error}");
                                None
                            }
                        }
                    })
                    .await;
                    let ask = LeaseRequest::new(resource(&name), format!("n{worker}:1"), leases.lease_ttl());
                    for _ in 0..40 {
                        match faulty.claim(&ask).await {
                            Ok(LeaseClaim::Held(lease)) => {
                                let before = given.lock().insert(lease.token(), ask.owner.to_string());
                                assert!(
                                    before.is_none_or(|owner| *owner == *ask.owner),
                                    "epoch {} given twice",
                                    lease.token()
                                );
                                if let Ok(answer) = faulty.renew(&lease).await {
                                    // Only a rollback by the same owner may end the lease. Others cannot claim what is held.
                                    if answer == RenewAnswer::Lost {
                                        let stands = leases.get(&resource(&name)).await.unwrap();
                                        assert!(stands.is_none_or(
                                            |v| (v.owner, v.epoch) != (ask.owner.to_string(), lease.token())
                                        ));
                                    }
                                }
                                let _unknown_lapses_by_itself = faulty.release(&lease).await;
                            }
                            Ok(LeaseClaim::Refused(Refusal::Held { by, .. })) => {
                                assert_ne!(*by, *ask.owner, "a winner told no")
                            }
                            Err(Error::Unknown(_)) => {}
                            Err(Error::BadArgument(error)) => panic!("{error}"),
                        }
                        env.sleep(env.jitter(Duration::from_millis(3))).await;
                    }
                })
            });
        join_all(workers.map(tasks::Task::join)).await;
        assert!(!given.lock().is_empty(), "somebody held it");
    }
}

/// Of a hundred concurrent writes with one expected revision, exactly one is stored.
pub async fn one_expectation_is_met_once<S: Store>(t: Fixture<S>) {
    use engine::store::{Bucket, BucketSpec, PutAnswer, WriteContent};
    let spec = BucketSpec { name: format!("{}_x", t.prefix), age: None, raise_age: false, replicas: t.replicas };
    let bucket = t.store.open(&spec).await.unwrap();
    let key = resource("seat:a").key().clone();
    let mut stands = 0;
    for round in 0..20 {
        let writes = (0..100).map(|i| {
            let (bucket, key) = (bucket.clone(), key.clone());
            tasks::spawn(async move {
                let value = WriteContent::Value(format!("{round}-{i}").into());
                bucket.put(&key, value, ExpectedRevision::At(stands)).await.expect("a definite answer")
            })
        });
        let stored: Vec<u64> = join_all(writes.map(tasks::Task::join))
            .await
            .into_iter()
            .filter_map(|put| match put {
                PutAnswer::Stored(revision) => Some(revision),
                PutAnswer::Conflict(_) => None,
            })
            .collect();
        assert_eq!(stored.len(), 1, "round {round}: {stored:?}");
        assert!(stored[0] > stands);
        stands = stored[0];
    }
}

/// A rollback that reads a record older than its claim continues until it sees the claim's own write.
pub async fn a_give_back_is_not_settled_by_the_past<S: Store>(t: Fixture<S>) {
    for name in ["seat:a", "worker:a"] {
        let (faulty, leases, direct) = pair(&t, |_| Fault::None).await;
        let former = held(&direct, &terms(&direct, name, "n0:1")).await;
        leases.get(&resource(name)).await.unwrap();
        assert_eq!(direct.release(&former).await.unwrap(), ReleaseAnswer::Released);
        leases.get(&resource(name)).await.unwrap();
        // The first write expects no record. The second is stored, but its reply is lost. The rollback's first read returns
        // the former holder's record.
        let (mut writes, mut reads) = (0, 0);
        faulty.choose(move |call| {
            writes += usize::from(is_lease_write(call));
            reads += usize::from(call.verb == BucketVerb::Read && !call.bucket.ends_with("_epochs") && writes > 2);
            match call.verb {
                BucketVerb::Put if writes == 2 => Fault::DropReply,
                BucketVerb::Read if reads == 1 => Fault::Stale,
                _ => Fault::None,
            }
        });
        leases.claim(&terms(&leases, name, "n1:1")).await.unwrap_err();
        peer_is_granted(&t, &direct, name).await;
    }
}

/// A claim that lost to a newer revision ignores replicas that are older than it.
pub async fn a_lost_race_is_not_told_from_the_past<S: Store>(t: Fixture<S>) {
    let (faulty, leases, direct) = pair(&t, |_| Fault::None).await;
    let name = "seat:a";
    let former = held(&direct, &terms(&direct, name, "n0:1")).await;
    leases.get(&resource(name)).await.unwrap();
    assert_eq!(direct.release(&former).await.unwrap(), ReleaseAnswer::Released);
    leases.get(&resource(name)).await.unwrap();
    let (mut writes, mut reads) = (0, 0);
    faulty.choose(move |call| {
        writes += usize::from(call.verb == BucketVerb::Put);
        reads += usize::from(
            call.verb == BucketVerb::Read && call.about.starts_with("seat") && call.bucket.ends_with("leases"),
        );
        if call.verb == BucketVerb::Put && writes == 1 {
            // The rival's claim is stored first.
            before_it_goes_on(held(&direct, &terms(&direct, name, "n2:1")));
        }
        if call.verb == BucketVerb::Read && reads == 1 { Fault::Stale } else { Fault::None }
    });
    let refusal = refused(&leases, &terms(&leases, name, "n1:1")).await;
    assert!(matches!(&refusal, Refusal::Held { by, .. } if by == "n2:1"), "{refusal}");
}

/// A peer claims and releases the lease before each of twenty writes. Every read shows it as free, and nothing is failing.
pub async fn claim_that_loses_many_races_for_a_free_lease_gets_a_definite_answer<S: Store>(t: Fixture<S>) {
    let (faulty, leases, peer) = pair(&t, |_| Fault::None).await;
    let mut races = 0..20;
    faulty.choose(move |call| {
        if is_lease_write(call) && races.next().is_some() {
            before_it_goes_on(async {
                let lease = held(&peer, &terms(&peer, "seat:a", "n2:1")).await;
                assert_eq!(peer.release(&lease).await.unwrap(), ReleaseAnswer::Released);
            });
        }
        Fault::None
    });
    let began = t.env.now();
    let claim = leases.claim(&terms(&leases, "seat:a", "n1:1")).await;
    // On a slow broker the races can outlast the claim's deadline.
    let is_late = !t.leaps && t.env.now().since(began) >= Duration::from_secs(5);
    assert!(matches!(claim, Ok(LeaseClaim::Held(_))) || is_late, "{claim:?}");
}

/// An unknown renewal or release is in doubt when one of its writes may still be applied.
pub async fn an_unknown_after_a_doubtful_refusal_may_still_land<S: Store>(t: Fixture<S>) {
    use engine::store::{Bucket, BucketSpec};
    let (faulty, leases, _) = pair(&t, |_| Fault::None).await;
    let config = t.config();
    for name in ["seat:a", "worker:a"] {
        let lease = held(&leases, &terms(&leases, name, "n1:1")).await;
        let slot = if name == "seat:a" { &coordproto::slot::LEASES } else { &coordproto::slot::DUTIES };
        let spec = BucketSpec::of(slot, &config.prefix, config.lease_ttl, config.replicas);
        let bucket = t.store.open(&spec).await.unwrap();
        bucket.purge(resource(name).key(), u64::MAX - 1).await.unwrap();
        // An empty reply may come from a stale replica while the leader stores the write.
        faulty.choose(|call| if call.verb == BucketVerb::Read { Fault::DropRequest } else { Fault::None });
        let renewal = leases.renew(&lease).await.unwrap_err();
        assert_eq!((renewal.op, renewal.landing), ("renew", Landing::InFlight));
        let release = leases.release(&lease).await.unwrap_err();
        assert_eq!((release.op, release.landing), ("release", Landing::InFlight));
        faulty.choose(|_| Fault::None);
        assert_eq!(leases.renew(&lease).await.unwrap(), RenewAnswer::Lost);
    }
}

/// Two nodes with one random seed draw the same claim ids. One node's rollback must not release the other's lease.
pub async fn a_give_back_touches_no_other_owners_lease<S: Store>(t: Fixture<S>) {
    let open = async || {
        let env = Env::seeded(7);
        let faulty = FaultyStore::new(t.store.clone(), env.clone(), |_| Fault::None);
        (faulty.clone(), Leases::open(env, &faulty, &t.config()).await.expect("the buckets open"))
    };
    // The process that creates the bases draws more random numbers than a later one.
    t.leases().await;
    let ((faulty, one), (_, other)) = (open().await, open().await);
    let granted = Arc::new(Mutex::new(None));
    let (peer, grants, looked) = (other.clone(), granted.clone(), Arc::new(AtomicBool::new(false)));
    let (in_use, looks) = (Arc::downgrade(&grants), looked.clone());
    let mut writes = 0;
    faulty.choose(move |call| {
        writes += usize::from(call.verb == BucketVerb::Put);
        match call.verb {
            BucketVerb::Put if writes == 1 => return Fault::DropRequest,
            // The peer's claim is stored before the rollback.
            BucketVerb::Put if writes == 2 => {
                *grants.lock() = Some(before_it_goes_on(held(&peer, &terms(&peer, "seat:a", "n2:1"))));
            }
            // The rollback reads the record.
            BucketVerb::Read if writes == 2 => looks.store(true, Ordering::Relaxed),
            _ => {}
        }
        Fault::None
    });
    one.claim(&terms(&one, "seat:a", "n1:1")).await.unwrap_err();
    drop((one, faulty));
    eventually(&t.env, "the give-back is over", || async { (in_use.strong_count() == 1).then_some(()) }).await;
    assert!(looked.load(Ordering::Relaxed), "its release was refused");
    let lease = granted.lock().take().expect("the peer was granted");
    assert_eq!(other.renew(&lease).await.unwrap(), RenewAnswer::Extended);
}

/// A claim lost to another claim of its owner, and then lost a reply. Its rollback leaves the other lease alone.
pub async fn a_give_back_spares_what_a_sibling_was_granted<S: Store>(t: Fixture<S>) {
    let (faulty, leases, direct) = pair(&t, |_| Fault::None).await;
    let ask = terms(&leases, "seat:a", "n1:1");
    let granted = Arc::new(Mutex::new(None));
    let (sibling, asks, grants) = (direct.clone(), ask.clone(), granted.clone());
    let in_use = Arc::downgrade(&grants);
    let mut writes = 0;
    faulty.choose(move |call| {
        writes += usize::from(call.verb == BucketVerb::Put);
        match (call.verb, writes) {
            // The sibling's claim is stored first.
            (BucketVerb::Put, 1) => *grants.lock() = Some(before_it_goes_on(held(&sibling, &asks))),
            (BucketVerb::Put, 2) => return Fault::DropReply,
            _ => {}
        }
        Fault::None
    });
    let error = leases.claim(&ask).await.expect_err("the answer was lost");
    assert_eq!(error.unknown().expect("unknown").landing, Landing::InFlight);
    drop((leases, faulty));
    eventually(&t.env, "no give-back is under way", || async { (in_use.strong_count() == 1).then_some(()) }).await;
    let granted = granted.lock().take().expect("the sibling was granted");
    assert_eq!(direct.renew(&granted).await.unwrap(), RenewAnswer::Extended);
}

/// The clock of a short seat's own stream decides its end. The leader of another stream may be an hour ahead.
pub async fn short_seat_is_judged_by_its_own_streams_clock<S: Store>(t: Fixture<S>) {
    let (faulty, leases, direct) = pair(&t, |_| Fault::None).await;
    let ask = |owner: &str| LeaseRequest::new(resource("seat:a"), owner, Duration::from_secs(20));
    let lease = held(&direct, &ask("n1:1")).await;
    faulty.choose(|call| match call.verb {
        BucketVerb::Index if call.bucket.ends_with("_epochs") => Fault::ClockAhead(Duration::from_secs(3600)),
        _ => Fault::None,
    });
    assert_eq!(refused(&leases, &ask("n2:1")).await, Refusal::Held { by: "n1:1".into(), epoch: Some(lease.token()) });
}

/// A new leader stores the release, a peer claims the seat, and only then does the old leader refuse the release.
pub async fn release_refused_after_a_peer_claimed_is_a_release<S: Store>(t: Fixture<S>) {
    let (faulty, leases, peer) = pair(&t, |_| Fault::None).await;
    let lease = held(&leases, &terms(&leases, "seat:a", "n1:1")).await;
    let (mut claims, granted) = (true, Arc::new(Mutex::new(None)));
    let grants = granted.clone();
    faulty.choose(move |call| match call.verb {
        BucketVerb::Put => Fault::Refused,
        BucketVerb::Read if std::mem::take(&mut claims) => {
            *grants.lock() = Some(before_it_goes_on(held(&peer, &terms(&peer, "seat:a", "n2:1"))));
            Fault::None
        }
        _ => Fault::None,
    });
    assert_eq!(leases.release(&lease).await.unwrap(), ReleaseAnswer::Released);
    assert!(granted.lock().take().expect("the peer was granted").token() > lease.token());
}
