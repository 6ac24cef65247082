//! Credentials in cooldown.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use coordproto::answer::{Cause, Landing};
use coordproto::record::cooldown::{CAP, Credential};
use coordproto::slot::COOLDOWNS;
use engine::safe_default::OrSafeDefault;
use engine::slots::cooldowns::{Cooldowns, CoolingCredential};
use engine::store::counting::{CountingStore, RequestCounts};
use engine::store::faulty::{BucketVerb, Fault, FaultyStore};
use engine::store::{Bucket, ExpectedRevision, PutAnswer, Store, WriteContent};
use futures_util::FutureExt;
use futures_util::future::join_all;
use jiff::{SignedDuration, Timestamp};

use crate::bench::{assert_unknown, bucket, failing, failing_at, raw_key, stored, unknown};
use crate::{Fixture, eventually};

async fn cooldowns<S: Store>(t: &Fixture<S>) -> Cooldowns<S> {
    cooldowns_on(t, &t.store).await
}

async fn cooldowns_on<S: Store, T: Store>(t: &Fixture<S>, store: &T) -> Cooldowns<T> {
    Cooldowns::open(store, &t.settings()).await.expect("the bucket opens")
}

fn at(seconds: i64) -> Timestamp {
    let began: Timestamp = "2026-01-02T03:04:05Z".parse().expect("an instant");
    began + SignedDuration::from_secs(seconds)
}

fn credential(entry: &str, secret: &str) -> Credential {
    Credential::new(entry, secret.as_bytes()).expect("a good entry")
}

fn cooling(credential: &Credential, until: i64) -> CoolingCredential {
    CoolingCredential { credential: credential.clone(), until: at(until) }
}

/// Every node sees a reported cooldown until it ends. The later of two instants stays, whichever was written first.
pub async fn the_later_instant_stays<S: Store>(t: Fixture<S>) {
    let store = CountingStore::new(t.store.clone());
    let (c, peer) = (cooldowns_on(&t, &store).await, cooldowns(&t).await);
    let fast = credential("fast", "sk-1");
    assert_eq!(peer.active(at(0)).await.unwrap(), []);
    store.take();
    assert_eq!(c.report(&fast, at(60)).await.unwrap(), at(60));
    t.costs(store.take(), RequestCounts { put: 1, ..RequestCounts::default() });
    t.lists([cooling(&fast, 60)], || async { peer.active(at(0)).await.unwrap() }).await;
    assert_eq!(c.report(&fast, at(3600)).await.unwrap(), at(3600), "it is extended");
    for earlier in [0, 60, 3599, 3600] {
        assert_eq!(c.report(&fast, at(earlier)).await.unwrap(), at(3600), "{earlier}");
    }
    t.lists([cooling(&fast, 3600)], || async { peer.active(at(3599)).await.unwrap() }).await;
    // The cooldown is over, so the credential may be tried again.
    t.lists([], || async { peer.active(at(3600)).await.unwrap() }).await;
    // The bucket keeps the longest cooldown.
    let asked = at(0) + CAP;
    assert_eq!(c.report(&fast, asked).await.unwrap(), asked);
    let day = SignedDuration::try_from(CAP).unwrap().as_secs();
    t.lists([cooling(&fast, day)], || async { peer.active(at(day - 1)).await.unwrap() }).await;
    assert!(bucket(&t, &COOLDOWNS).await.age().is_some_and(|age| age >= CAP), "it is kept that long");
}

/// A cooldown applies to the entry that was refused. The record holds only a hint of the secret.
pub async fn a_credential_cools_under_its_entry<S: Store>(t: Fixture<S>) {
    let c = cooldowns(&t).await;
    let mut all = vec![credential("fast", "sk-1"), credential("fast", "sk-2"), credential("a|b. é", "sk-1")];
    for (nth, credential) in all.iter().enumerate() {
        assert_eq!(c.report(credential, at(60 + nth as i64)).await.unwrap(), at(60 + nth as i64));
    }
    let smart = credential("smart", "sk-1");
    let told = c.active(at(0)).await.unwrap();
    assert!(!told.iter().any(|cooling| cooling.credential == smart), "the same credential, another limit");
    let mut names: Vec<Credential> = told.into_iter().map(|cooling| cooling.credential).collect();
    names.sort_unstable();
    all.sort_unstable();
    assert_eq!(names, all);
    assert_eq!((all[1].entry(), all[1].hint().len()), ("fast", 12));
    let b = bucket(&t, &COOLDOWNS).await;
    let stands = b.get(smart.key()).await.unwrap();
    assert_eq!(stands, None);
    let stands = b.get(all[1].key()).await.unwrap().unwrap();
    let kept = format!("{} {:?}", all[1].key(), stands.value);
    assert!(!kept.contains("sk-"), "{kept}");
}

/// Of many concurrent reports the latest instant stays.
pub async fn of_many_instants_the_latest_stays<S: Store>(t: Fixture<S>) {
    let nodes = [cooldowns(&t).await, cooldowns(&t).await];
    for round in 0..5 {
        let fast = credential("fast", &format!("sk-{round}"));
        let told = join_all((0..16).map(|nth| nodes[nth % 2].report(&fast, at(60 + nth as i64)))).await;
        assert!(told[15].as_ref().map_or(true, |until| *until == at(75)), "{told:?}");
        for (nth, told) in told.into_iter().enumerate() {
            // On a busy machine a report can time out, so it is repeated.
            if told.is_err() && !t.leaps {
                assert_eq!(unknown(told).cause, Cause::Timeout);
                eventually(&t.env, "it is heard", || async { nodes[0].report(&fast, at(60 + nth as i64)).await.ok() })
                    .await;
            } else {
                told.expect("a definite answer");
            }
        }
        t.lists([cooling(&fast, 75)], || async { nodes[0].active(at(74)).await.unwrap() }).await;
        // Ends the cooldown before the next round.
        let b = bucket(&t, &COOLDOWNS).await;
        assert!(matches!(
            b.put(fast.key(), WriteContent::Removal, ExpectedRevision::Any).await.unwrap(),
            PutAnswer::Stored(_)
        ));
    }
}

/// A listing leaves out lapsed and undecodable rows, and rows that name no credential.
pub async fn what_says_nothing_is_left_out<S: Store>(t: Fixture<S>) {
    let (c, b) = (cooldowns(&t).await, bucket(&t, &COOLDOWNS).await);
    let (fast, over, broken) = (credential("fast", "sk-1"), credential("over", "sk-1"), credential("broken", "sk-1"));
    assert_eq!(c.report(&fast, at(60)).await.unwrap(), at(60));
    assert_eq!(c.report(&over, at(30)).await.unwrap(), at(30));
    stored(&b, broken.key(), "garbage").await;
    for foreign in ["node.n1", "fast", "fast=7Cnohint"] {
        stored(&b, &raw_key(foreign), r#"{"until":"2026-01-02T04:04:05Z"}"#).await;
    }
    t.lists([cooling(&fast, 60)], || async { c.active(at(30)).await.unwrap() }).await;
    // A report overwrites an undecodable row.
    assert_eq!(c.report(&broken, at(45)).await.unwrap(), at(45));
    t.lists([cooling(&broken, 45), cooling(&fast, 60)], || async { c.active(at(30)).await.unwrap() }).await;
    stored(&b, broken.key(), r#"{"by":{"node":1},"until":"2026-01-02T03:05:00Z"}"#).await;
    assert_eq!(c.report(&broken, at(50)).await.unwrap(), at(55), "a newer build's says more");
}

/// Without a reply no new cooldown is known, and every known one still holds.
pub async fn without_an_answer_every_cooldown_holds<S: Store>(t: Fixture<S>) {
    let c = cooldowns(&t).await;
    for (fault, landed) in [(Fault::DropRequest, false), (Fault::DropReply, true)] {
        let fast = credential("fast", &format!("{fault:?}"));
        let f = cooldowns_on(&t, &failing(&t, fault)).await;
        assert_unknown(f.report(&fast, at(60)).await, "report", Landing::InFlight);
        let unread = f.active(at(0)).await;
        assert_unknown(unread.clone(), "active", Landing::Settled);
        assert_eq!(unread.or_safe_default(), [], "no news");
        let told = c.active(at(0)).await.or_safe_default();
        assert_eq!(told.contains(&cooling(&fast, 60)), landed, "{fault:?}");
        assert_eq!(c.report(&fast, at(30)).await.unwrap(), at(if landed { 60 } else { 30 }), "{fault:?}");
        let unread = cooldowns_on(&t, &failing_at(&t, BucketVerb::Read, fault)).await;
        assert_unknown(unread.report(&fast, at(90)).await, "report", Landing::InFlight);
    }
}

/// A report that began is completed although its caller was cancelled. It stays within its time limit.
pub async fn a_word_is_told_to_the_end_and_in_time<S: Store>(t: Fixture<S>) {
    let c = cooldowns(&t).await;
    let slow = |wait| failing_at(&t, BucketVerb::Put, Fault::Delay(wait));
    let fast = credential("fast", "sk-1");
    let f = cooldowns_on(&t, &slow(Duration::from_millis(50))).await;
    let told = eventually(&t.env, "the others are told", || async {
        assert!(f.report(&fast, at(60)).now_or_never().is_none(), "it is given up at once");
        c.active(at(0)).await.ok()?.pop()
    })
    .await;
    assert_eq!(told, cooling(&fast, 60));
    let f = cooldowns_on(&t, &slow(Duration::from_secs(3600))).await;
    let late = unknown(f.report(&fast, at(90)).await);
    assert_eq!((late.op, &*late.resource), ("report", &*fast.to_string()));
    assert_eq!((late.cause, late.landing), (Cause::Timeout, Landing::InFlight));
}

/// A stale replica returns an earlier instant. It shortens no cooldown, and readers reject it.
pub async fn the_past_shortens_no_cooldown<S: Store>(t: Fixture<S>) {
    let behind = Arc::new(AtomicUsize::new(0));
    let left = behind.clone();
    let store = FaultyStore::new(t.store.clone(), t.env.clone(), move |call| {
        let take = |n: usize| n.checked_sub(1);
        let stale = matches!(call.verb, BucketVerb::Read | BucketVerb::ReadBatch)
            && left.try_update(Ordering::Relaxed, Ordering::Relaxed, take).is_ok();
        if stale { Fault::Stale } else { Fault::None }
    });
    let (c, peer) = (cooldowns_on(&t, &store).await, cooldowns(&t).await);
    let fast = credential("fast", "sk-1");
    for until in [60, 120] {
        assert_eq!(c.report(&fast, at(until)).await.unwrap(), at(until));
        t.lists([cooling(&fast, until)], || async { c.active(at(0)).await.unwrap() }).await;
    }
    for reads in 1..4 {
        behind.store(reads, Ordering::Relaxed);
        assert_eq!(c.report(&fast, at(90)).await.unwrap(), at(120), "{reads}");
    }
    behind.store(1, Ordering::Relaxed);
    assert_eq!(c.active(at(0)).await.unwrap(), [cooling(&fast, 120)]);
    t.lists([cooling(&fast, 120)], || async { peer.active(at(60)).await.unwrap() }).await;
}
