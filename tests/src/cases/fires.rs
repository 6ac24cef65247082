//! Scheduled dispatches, each claimed by one node.

use coordproto::slot::FIRES;
use engine::safe_default::OrSafeDefault;
use engine::slots::fires::{FireClaim, Fires};
use engine::store::Store;
use engine::store::counting::CountingStore;
use engine::store::faulty::Fault;
use futures_util::future::join_all;
use jiff::Timestamp;

use crate::Fixture;
use crate::rows::{bucket, faulty, may_land, refused, stands, stored, unasked, unreadable};

async fn fires<S: Store, T: Store>(t: &Fixture<T>, store: &S) -> Fires<S> {
    Fires::open(store, &t.settings()).await.expect("the bucket opens")
}

fn at() -> Timestamp {
    "2026-01-02T03:04:05Z".parse().expect("an instant")
}

/// The first claim gets the dispatch, and every later one is refused.
pub async fn a_fire_is_claimed_once<S: Store>(t: Fixture<S>) {
    let f = fires(&t, &t.store).await;
    assert_eq!(f.claim_fire("standup|2026-01-02T09:00", at()).await.unwrap(), FireClaim::Claimed);
    for _ in 0..3 {
        assert_eq!(f.claim_fire("standup|2026-01-02T09:00", at()).await.unwrap(), FireClaim::Taken);
    }
    assert_eq!(f.claim_fire("standup|2026-01-03T09:00", at()).await.unwrap(), FireClaim::Claimed, "another is another");
    let b = bucket(&t, &FIRES).await;
    let (_, record) = stands(&b, "standup=7C2026-01-02T09=3A00").await.expect("it is recorded");
    assert_eq!(record.as_deref(), Some(&br#"{"at":"2026-01-02T03:04:05Z"}"#[..]));
}

/// Of many concurrent claims exactly one fires.
pub async fn of_many_who_claim_a_fire_one_fires<S: Store>(t: Fixture<S>) {
    let f = fires(&t, &t.store).await;
    for round in 0..5 {
        let name = format!("standup {round}");
        let told = join_all((0..32).map(|_| f.claim_fire(&name, at()))).await;
        assert!(told.iter().all(Result::is_ok), "round {round}: {told:?}");
        assert_eq!(told.into_iter().filter(|told| *told == Ok(FireClaim::Claimed)).count(), 1, "round {round}");
    }
}

/// A dispatch without a valid name is refused before any request, and does not fire.
pub async fn a_fire_without_a_name_is_refused<S: Store>(t: Fixture<S>) {
    let store = CountingStore::new(t.store.clone());
    let f = fires(&t, &store).await;
    store.take();
    for name in ["", &"é".repeat(400)] {
        assert_eq!(refused(f.claim_fire(name, at()).await), "fire");
    }
    unasked(&store);
}

/// A claim without a reply may have been applied, so it does not fire. A retry then finds the dispatch taken.
pub async fn an_unanswered_fire_is_not_fired<S: Store>(t: Fixture<S>) {
    let f = fires(&t, &t.store).await;
    for (name, fault, then) in
        [("lost", Fault::DropRequest, FireClaim::Claimed), ("landed", Fault::DropReply, FireClaim::Taken)]
    {
        let told = fires(&t, &faulty(&t, fault)).await.claim_fire(name, at()).await;
        assert_eq!(told.clone().or_safe_default(), Ok(FireClaim::Taken), "{name}");
        may_land(told);
        assert_eq!(f.claim_fire(name, at()).await.unwrap(), then, "{name}");
    }
    let told = fires(&t, &unreadable(&t)).await.claim_fire("lost", at()).await;
    assert_eq!(told.clone().or_safe_default(), Ok(FireClaim::Taken));
    may_land(told);
}

/// The record's existence is the claim. An undecodable record, or one of a newer build, also counts.
pub async fn a_fire_that_cannot_be_read_is_taken<S: Store>(t: Fixture<S>) {
    let (f, b) = (fires(&t, &t.store).await, bucket(&t, &FIRES).await);
    for (name, value) in [("garbage", "garbage"), ("newer", r#"{"by":"n1"}"#)] {
        let revision = stored(&b, name, value).await;
        assert_eq!(f.claim_fire(name, at()).await.unwrap(), FireClaim::Taken);
        assert_eq!(stands(&b, name).await, Some((revision, Some(value.into()))), "nothing was written");
    }
}
