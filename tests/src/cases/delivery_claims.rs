//! Delivery claims: each delivery is handled by one node.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use coordproto::answer::Landing;
use coordproto::record::claim;
use coordproto::slot::CLAIMS;
use crewlet_state::slots::newest_bodies::NewestBodies;
use engine::safe_default::OrSafeDefault;
use engine::slots::deliveries::{DeliveryAttempt, DeliveryClaim, DeliveryClaims};
use engine::store::counting::{CountingStore, RequestCounts};
use engine::store::faulty::{BucketVerb, Fault, FaultyStore};
use engine::store::{Bucket, BucketSpec, Store};
use futures_util::future::{join, join_all};
use futures_util::stream::{self, StreamExt};
use jiff::{SignedDuration, Timestamp};
use nodeproto::record::newest_body::Arrival;

use crate::Fixture;
use crate::bench::{assert_refused, assert_unknown, bucket, counted, failing, failing_at, stored};

const MINUTE: Duration = Duration::from_secs(60);

async fn claims<S: Store>(t: &Fixture<S>) -> DeliveryClaims<S> {
    claims_on(t, &t.store).await
}

async fn claims_on<S: Store, T: Store>(t: &Fixture<S>, store: &T) -> DeliveryClaims<T> {
    DeliveryClaims::open(store, &t.settings()).await.expect("the bucket opens")
}

fn at(seconds: i64) -> Timestamp {
    let began: Timestamp = "2026-01-02T03:04:05Z".parse().expect("an instant");
    began + SignedDuration::from_secs(seconds)
}

fn attempt<S: Store>(claims: &DeliveryClaims<S>, id: &str) -> DeliveryAttempt {
    claims.attempt("slack", id).expect("a good id")
}

async fn claim<S: Store>(claims: &DeliveryClaims<S>, attempt: &DeliveryAttempt, seconds: i64) -> DeliveryClaim {
    claims.claim(attempt, MINUTE, at(seconds)).await.expect("a definite answer")
}

fn seen(until: i64) -> DeliveryClaim {
    DeliveryClaim::Seen { until: at(until) }
}

/// The first node to claim a delivery handles it, and the others learn until when. Sources have separate ids.
pub async fn a_delivery_is_first_once<S: Store>(t: Fixture<S>) {
    let store = CountingStore::new(t.store.clone());
    let c = claims_on(&t, &store).await;
    let (one, other) = (attempt(&c, "x1"), attempt(&c, "x1"));
    store.take();
    assert_eq!(claim(&c, &one, 0).await, DeliveryClaim::First);
    t.costs(store.take(), RequestCounts { put: 1, ..RequestCounts::default() });
    assert_eq!(claim(&c, &other, 1).await, seen(60));
    t.costs(store.take(), RequestCounts { put: 1, read: 1, ..RequestCounts::default() });
    assert_eq!(claim(&c, &one, 2).await, DeliveryClaim::First, "asked again it is told the same");
    assert_eq!(claim(&c, &other, 59).await, seen(60), "and that moves no deadline");
    assert_eq!(claim(&c, &attempt(&c, "x2"), 0).await, DeliveryClaim::First);
    let elsewhere = c.attempt("github", "x1").unwrap();
    assert_eq!(claim(&c, &elsewhere, 0).await, DeliveryClaim::First);
    for (source, id) in [("a|b", "c"), ("a", "b|c"), ("a", "b.c"), ("a b", "*"), ("é", ">")] {
        let awkward = c.attempt(source, id).unwrap();
        assert_eq!(claim(&c, &awkward, 0).await, DeliveryClaim::First, "{source} {id}");
        let again = c.attempt(source, id).unwrap();
        assert_eq!(claim(&c, &again, 0).await, seen(60), "{source} {id}");
    }
}

/// A claim lapses at the deadline in its record, by the clock of the next claimant. The next answer does not mention it.
pub async fn a_claim_lapses_at_its_own_deadline<S: Store>(t: Fixture<S>) {
    let c = claims(&t).await;
    let (short, long) = (attempt(&c, "short"), attempt(&c, "long"));
    assert_eq!(c.claim(&short, 5 * MINUTE, at(0)).await.unwrap(), DeliveryClaim::First);
    assert_eq!(c.claim(&long, 30 * MINUTE, at(0)).await.unwrap(), DeliveryClaim::First);
    let next = attempt(&c, "short");
    assert_eq!(claim(&c, &next, 299).await, seen(300));
    assert_eq!(claim(&c, &next, 300).await, DeliveryClaim::First);
    assert_eq!(claim(&c, &short, 301).await, seen(360), "it is the next one's");
    assert_eq!(claim(&c, &attempt(&c, "long"), 1799).await, seen(1800));
    assert_eq!(claim(&c, &long, 1800).await, DeliveryClaim::First, "its own has lapsed, and is claimed anew");
    assert_eq!(claim(&c, &attempt(&c, "long"), 1800).await, seen(1860));
}

/// A claim with an unreadable deadline would never lapse, so it is ignored.
pub async fn a_claim_without_a_readable_deadline_is_taken_over<S: Store>(t: Fixture<S>) {
    let (c, b) = (claims(&t).await, bucket(&t, &CLAIMS).await);
    for (nth, broken) in ["", "garbage", "{}", r#"{"by":"n1","until":"soon"}"#].into_iter().enumerate() {
        let id = format!("x{nth}");
        stored(&b, &claim::key("slack", &id).unwrap(), broken).await;
        let own = attempt(&c, &id);
        assert!(!c.release(&own).await.unwrap(), "{broken:?} is not its own");
        assert_eq!(claim(&c, &own, 0).await, DeliveryClaim::First, "{broken:?}");
        assert_eq!(claim(&c, &attempt(&c, &id), 0).await, seen(60), "{broken:?}");
    }
    // A newer build's record has more fields. A record without an attempt belongs to no attempt of this build.
    stored(&b, &claim::key("slack", "newer").unwrap(), r#"{"node":{"id":1},"until":"2026-01-02T03:05:05Z"}"#).await;
    let own = attempt(&c, "newer");
    assert_eq!(claim(&c, &own, 0).await, seen(60));
    assert!(!c.release(&own).await.unwrap());
}

/// Of many concurrent attempts one is first, also over a lapsed or undecodable record.
pub async fn of_many_attempts_one_is_first<S: Store>(t: Fixture<S>) {
    let nodes = [claims(&t).await, claims(&t).await];
    let b = bucket(&t, &CLAIMS).await;
    for (id, before) in
        [("fresh", None), ("lapsed", Some(r#"{"until":"2026-01-02T03:04:04Z","by":"n9"}"#)), ("broken", Some("?"))]
    {
        if let Some(before) = before {
            stored(&b, &claim::key("slack", id).unwrap(), before).await;
        }
        let attempts: Vec<DeliveryAttempt> = (0..16).map(|_| attempt(&nodes[0], id)).collect();
        let told = join_all(attempts.iter().enumerate().map(|(i, attempt)| claim(&nodes[i % 2], attempt, 0))).await;
        assert_eq!(told.iter().filter(|told| **told == DeliveryClaim::First).count(), 1, "{id}: {told:?}");
        assert!(told.iter().all(|told| *told == DeliveryClaim::First || *told == seen(60)), "{id}: {told:?}");
    }
}

/// A thousand deliveries, each to two nodes at once, are handled a thousand times.
pub async fn a_thousand_deliveries_to_two_nodes_are_handled_once_each<S: Store>(t: Fixture<S>) {
    let nodes = [claims(&t).await, claims(&t).await];
    let handled = stream::iter(0..1000)
        .map(|nth| {
            let (id, nodes) = (format!("d{nth}"), &nodes);
            async move {
                let (one, two) = (attempt(&nodes[0], &id), attempt(&nodes[1], &id));
                let (one, two) = join(claim(&nodes[0], &one, 0), claim(&nodes[1], &two, 0)).await;
                [one, two].into_iter().filter(|told| *told == DeliveryClaim::First).count()
            }
        })
        .buffer_unordered(64);
    let handled: Vec<usize> = handled.collect().await;
    assert!(handled.len() == 1000 && handled.iter().all(|times| *times == 1), "{handled:?}");
}

/// An attempt releases only its own claim.
pub async fn a_release_gives_back_ones_own<S: Store>(t: Fixture<S>) {
    let (store, asked) = (CountingStore::new(t.store.clone()), RequestCounts { read: 1, ..RequestCounts::default() });
    let c = claims_on(&t, &store).await;
    let one = attempt(&c, "x1");
    store.take();
    assert!(!c.release(&one).await.unwrap(), "there is none");
    assert_eq!(store.take(), asked, "nothing was written");
    assert_eq!(claim(&c, &one, 0).await, DeliveryClaim::First);
    assert!(!c.release(&attempt(&c, "x1")).await.unwrap(), "it is another's");
    assert_eq!(claim(&c, &attempt(&c, "x1"), 0).await, seen(60));
    assert!(c.release(&one).await.unwrap());
    assert!(!c.release(&one).await.unwrap(), "it is gone");
    let later = attempt(&c, "x1");
    assert_eq!(claim(&c, &later, 1).await, DeliveryClaim::First);
    assert!(!c.release(&one).await.unwrap(), "it is a later one's");
    // A lapsed claim still belongs to its attempt until another takes it over.
    let last = attempt(&c, "x1");
    assert_eq!(claim(&c, &last, 61).await, DeliveryClaim::First);
    assert!(!c.release(&later).await.unwrap());
    assert_eq!(claim(&c, &attempt(&c, "x1"), 61).await, seen(121));
    assert!(c.release(&last).await.unwrap());
}

/// A late release does not remove the claim of the next attempt.
pub async fn a_late_release_takes_nothing_from_the_next<S: Store>(t: Fixture<S>) {
    let c = claims(&t).await;
    for round in 0..20 {
        let id = format!("x{round}");
        let (late, next) = (attempt(&c, &id), attempt(&c, &id));
        assert_eq!(claim(&c, &late, 0).await, DeliveryClaim::First);
        let (_, told) = join(c.release(&late), claim(&c, &next, 60)).await;
        assert_eq!(told, DeliveryClaim::First, "round {round}");
        assert_eq!(claim(&c, &attempt(&c, &id), 60).await, seen(120), "round {round}");
        assert!(c.release(&next).await.unwrap(), "round {round}");
    }
}

/// A claim may last as long as the bucket keeps it. A longer one is refused, never shortened.
pub async fn a_claim_lasts_no_longer_than_the_age_in_force<S: Store>(t: Fixture<S>) {
    let (store, asked) = counted(&t);
    let c = claims_on(&t, &store).await;
    let (half_an_hour, second) = (30 * MINUTE, Duration::from_secs(1));
    for (ttl, named) in
        [(half_an_hour + second, "1800s"), (half_an_hour + Duration::from_nanos(1), "1800s"), (Duration::ZERO, "0ns")]
    {
        let refused = c.claim(&attempt(&c, "x1"), ttl, at(0)).await;
        assert!(refused.as_ref().is_err_and(|error| error.to_string().contains(named)), "{refused:?}");
        assert_refused(refused, "ttl");
    }
    assert_eq!(asked.load(Ordering::Relaxed), 0, "nothing was asked");
    assert_eq!(c.claim(&attempt(&c, "x1"), half_an_hour, at(0)).await.unwrap(), DeliveryClaim::First);
    assert_eq!(claim(&c, &attempt(&c, "x1"), 1799).await, seen(1800));
    // The first node's age is in force, not this node's setting.
    let mut settings = t.settings();
    settings.prefix = format!("{}_young", t.prefix);
    let spec = BucketSpec::of(&CLAIMS, &settings.prefix, settings.retention, t.replicas);
    t.store.open(&BucketSpec { age: Some(10 * MINUTE), ..spec }).await.unwrap();
    let young = DeliveryClaims::open(&t.store, &settings).await.unwrap();
    assert_eq!((c.longest_claim().await.unwrap(), young.longest_claim().await.unwrap()), (half_an_hour, 10 * MINUTE));
    let refused = young.claim(&attempt(&young, "x1"), 10 * MINUTE + second, at(0)).await;
    assert!(refused.as_ref().is_err_and(|error| error.to_string().contains("600s")), "{refused:?}");
    assert_refused(refused, "ttl");
    assert_eq!(young.claim(&attempt(&young, "x1"), 10 * MINUTE, at(0)).await.unwrap(), DeliveryClaim::First);
}

/// An empty or oversized source or id is refused. Otherwise two deliveries without an id would look like one.
pub async fn what_names_no_delivery_is_refused<S: Store>(t: Fixture<S>) {
    let (store, asked) = counted(&t);
    let c = claims_on(&t, &store).await;
    let long = "a".repeat(10 * 1024);
    for (source, id, what) in [
        ("slack", "", "delivery id"),
        ("", "x1", "source"),
        ("slack", "x\n1", "delivery id"),
        ("slack", "x\u{0}1", "delivery id"),
        ("sl\tack", "x1", "source"),
        ("slack", &long, "delivery id"),
        (&long, "x1", "source"),
    ] {
        assert_refused(c.attempt(source, id).map_err(Into::into), what);
    }
    assert_eq!(asked.load(Ordering::Relaxed), 0, "nothing was asked");
}

/// Without a reply the delivery is not suppressed. If the claim was applied, it can still be released.
pub async fn a_claim_without_an_answer_suppresses_nothing<S: Store>(t: Fixture<S>) {
    let c = claims(&t).await;
    for (fault, landed) in [(Fault::DropRequest, false), (Fault::DropReply, true)] {
        let f = claims_on(&t, &failing(&t, fault)).await;
        let one = attempt(&f, &format!("{fault:?}"));
        let unanswered = f.claim(&one, MINUTE, at(0)).await;
        assert_unknown(unanswered.clone(), "claim", Landing::InFlight);
        assert_eq!(unanswered.or_safe_default().unwrap(), DeliveryClaim::First);
        assert_unknown(f.release(&one).await, "release", Landing::Settled);
        let other = attempt(&c, &format!("{fault:?}"));
        if landed {
            assert_eq!(claim(&c, &other, 0).await, seen(60));
            let unread = claims_on(&t, &failing_at(&t, BucketVerb::Read, fault)).await;
            assert_unknown(unread.claim(&other, MINUTE, at(0)).await, "claim", Landing::InFlight);
        }
        assert_eq!(c.release(&one).await.unwrap(), landed, "{fault:?}");
        assert_eq!(claim(&c, &other, 0).await, DeliveryClaim::First, "{fault:?}");
    }
    let refused = c.claim(&attempt(&c, "x1"), Duration::ZERO, at(0)).await.or_safe_default();
    assert_eq!(refused.unwrap_err().what, "ttl");
}

/// A stale replica returns an earlier claim. That frees no delivery and takes no claim away.
pub async fn the_past_frees_no_delivery<S: Store>(t: Fixture<S>) {
    let behind = Arc::new(AtomicUsize::new(0));
    let left = behind.clone();
    let store = FaultyStore::new(t.store.clone(), t.env.clone(), move |call| {
        let take = |n: usize| n.checked_sub(1);
        let stale =
            call.verb == BucketVerb::Read && left.try_update(Ordering::Relaxed, Ordering::Relaxed, take).is_ok();
        if stale { Fault::Stale } else { Fault::None }
    });
    let c = claims_on(&t, &store).await;
    let (one, two, three) = (attempt(&c, "x1"), attempt(&c, "x1"), attempt(&c, "x1"));
    assert_eq!(claim(&c, &one, 0).await, DeliveryClaim::First);
    assert_eq!(claim(&c, &two, 60).await, DeliveryClaim::First);
    assert_eq!(claim(&c, &three, 60).await, seen(120), "and the one before has passed by");
    for reads in 1..4 {
        behind.store(reads, Ordering::Relaxed);
        assert_eq!(claim(&c, &three, 60).await, seen(120), "{reads}");
        behind.store(reads, Ordering::Relaxed);
        assert!(!c.release(&one).await.unwrap(), "{reads}");
        behind.store(0, Ordering::Relaxed);
        let b = bucket(&t, &CLAIMS).await;
        let stands = b.get(&claim::key("slack", "x1").unwrap()).await.unwrap().expect("it stands");
        assert!(stands.value.is_some(), "{reads}");
    }
    assert!(c.release(&two).await.unwrap());
}

/// The newest body of a source is shared by all nodes, and belongs to that source alone.
pub async fn body_without_an_id_is_a_retry_only_of_the_newest<S: Store>(t: Fixture<S>) {
    let open = async || NewestBodies::open(&t.store, &t.settings()).await.expect("the bucket opens");
    let (first_node, second_node) = (open().await, open().await);
    let arrival = |body: &str, position| [Arrival::new(body.to_owned(), position, Timestamp::UNIX_EPOCH)];
    assert_eq!(first_node.claim_bodies("shop", &arrival("a", 1), MINUTE).await, Ok(vec![true]));
    assert_eq!(second_node.claim_bodies("shop", &arrival("a", 2), MINUTE).await, Ok(vec![false]));
    assert_eq!(second_node.claim_bodies("other", &arrival("a", 3), MINUTE).await, Ok(vec![true]));
    assert_eq!(second_node.claim_bodies("shop", &arrival("b", 4), MINUTE).await, Ok(vec![true]));
    assert_eq!(first_node.claim_bodies("shop", &arrival("a", 5), MINUTE).await, Ok(vec![true]));
}
