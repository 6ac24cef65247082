//! Claims on a store in memory.

use std::time::Duration;

use coordproto::answer::Cause;
use coordproto::key::Resource;
use coordproto::record::lease::PROTOCOL;
use futures_util::future::join;
use jiff::SignedDuration;
use parking_lot::Mutex;

use super::*;
use crate::env::Env;
use crate::lease::{CHECK_LIFETIME, LeaseConfig, RenewAnswer};
use crate::store::counting::CountingStore;
use crate::store::faulty::{BucketVerb, Fault, FaultyStore};
use crate::store::memory::MemoryStore;

#[tokio::test(start_paused = true)]
async fn record_that_certainly_fits_is_within_the_limit() {
    let env = Env::seeded(1);
    let leases = Leases::open(env.clone(), &MemoryStore::new(env), &LeaseConfig::default()).await.unwrap();
    for text in ["a".to_owned(), "\u{1}".repeat(300)] {
        let terms = LeaseRequest::new(Resource::parse(&format!("a:{text}")).unwrap(), text, Duration::MAX);
        let bytes = encoded_len(&leases.inner.largest_record(&terms));
        assert!(!certainly_fits(&terms, bytes - 1) && certainly_fits(&terms, bytes + 200), "{bytes}");
    }
}

#[test]
fn a_record_is_as_long_as_what_is_written_of_it() {
    let bare = LeaseRecord {
        resource: "seat:\u{e4}\"".into(),
        owner: Some("n1:9f".into()),
        epoch: None,
        claim: None,
        ttl_ms: 45_000,
        protocol: PROTOCOL,
        base: None,
        under: None,
        meta: None,
        acquired_at: None,
    };
    let full = LeaseRecord {
        epoch: Some(u64::MAX),
        claim: Some("0123456789abcdef".into()),
        base: Some(1 << 48),
        meta: Some(serde_json::json!({"said": ["\n", 1.5, null]})),
        acquired_at: Some("2026-01-02T03:04:05.678Z".parse().unwrap()),
        ..bare.clone()
    };
    for record in [bare, full] {
        assert_eq!(encoded_len(&record), record.encode().len());
    }
}

/// Without a leader, the record of a lapsed lease is neither released nor removed. The next tenure needs a token of its
/// own, because work under the last one may still write.
#[tokio::test(start_paused = true)]
async fn claim_after_a_lost_and_dropped_lease_gets_a_new_token() {
    let env = Env::seeded(1);
    let away = Arc::new(Mutex::new(false));
    let is_away = away.clone();
    let faults = FaultyStore::new(MemoryStore::new(env.clone()), env.clone(), move |call| match call.verb {
        BucketVerb::Put if *is_away.lock() => Fault::DropRequest,
        _ => Fault::None,
    });
    let config = LeaseConfig { replicas: 1, ..LeaseConfig::default() };
    let leases = Leases::open(env.clone(), &faults, &config).await.unwrap();
    let ask = LeaseRequest::new(Resource::parse("seat:a").unwrap(), "n1:1", config.lease_ttl);
    let LeaseClaim::Held(lease) = leases.claim(&ask).await.unwrap() else { panic!("it is free") };
    let epoch = lease.token();
    *away.lock() = true;
    env.sleep_until(lease.good_until()).await;
    assert_eq!(leases.renew(&lease).await, Ok(RenewAnswer::Lost));
    drop(lease);
    *away.lock() = false;
    assert!(leases.get(&ask.resource).await.unwrap().is_some(), "the record is still there");
    let LeaseClaim::Held(lease) = leases.claim(&ask).await.unwrap() else { panic!("it is the same owner's") };
    assert!(lease.token() > epoch);
}

/// Slow followers can keep another write in process for longer than all rounds take.
#[tokio::test(start_paused = true)]
async fn claim_while_another_write_is_in_process_waits_until_its_deadline() {
    let env = Env::seeded(1);
    let store = MemoryStore::new(env.clone());
    let under_way = Arc::new(Mutex::new(0));
    let left = under_way.clone();
    let faults = FaultyStore::new(store.clone(), env.clone(), move |call| {
        let mut left = left.lock();
        if call.verb != BucketVerb::Put || !call.bucket.ends_with("leases") || *left == 0 {
            return Fault::None;
        }
        *left -= 1;
        Fault::InProcess
    });
    let config = LeaseConfig { replicas: 1, ..LeaseConfig::default() };
    let rival = Leases::open(env.clone(), &store, &config).await.unwrap();
    let leases = Leases::open(env.clone(), &faults, &config).await.unwrap();
    let terms = |name: &str, owner: &str| LeaseRequest::new(Resource::parse(name).unwrap(), owner, config.lease_ttl);

    *under_way.lock() = 12;
    assert!(matches!(leases.claim(&terms("seat:a", "n1:1")).await.unwrap(), LeaseClaim::Held(_)), "the rival gave up");
    *under_way.lock() = 10_000;
    let ask = terms("seat:b", "n2:1");
    let later = async {
        env.sleep(Duration::from_secs(4)).await;
        rival.claim(&ask).await.unwrap()
    };
    let (told, won) = join(Box::pin(leases.claim(&terms("seat:b", "n1:1"))), later).await;
    let LeaseClaim::Held(won) = won else { panic!("the seat is free") };
    let LeaseClaim::Refused(Refusal::Held { by, epoch }) = told.unwrap() else { panic!("the rival holds it") };
    assert_eq!((by, epoch), ("n2:1".to_owned(), Some(won.token())));
    let ask = terms("seat:c", "n1:1");
    let by = leases.inner.bucket(&ask.resource).deadline();
    let unknown = leases.claim(&ask).await.unwrap_err().unknown().cloned().expect("unknown");
    assert_eq!(unknown.cause, Cause::Refused);
    let late = env.now().since(by);
    assert!(env.now() >= by && late < Duration::from_secs(1), "{late:?} past the deadline");
    assert!(rival.get(&ask.resource).await.unwrap().is_none());
}

fn lock_for(owner: &str) -> LeaseRequest {
    LeaseRequest::new(Resource::parse("lock:a").unwrap(), owner, Duration::from_secs(600))
}

async fn held<S: Store>(leases: &Leases<S>, terms: &LeaseRequest) -> Tenure {
    match leases.claim(terms).await.unwrap() {
        LeaseClaim::Held(lease) => lease,
        LeaseClaim::Refused(refusal) => panic!("{refusal}"),
    }
}

#[tokio::test(start_paused = true)]
async fn offer_is_replaced_in_one_write_or_after_a_read_under_a_new_base() {
    let env = Env::seeded(1);
    let store = MemoryStore::new(env.clone());
    let counting = CountingStore::new(store.clone());
    let leases = Leases::open(env.clone(), &counting, &LeaseConfig::default()).await.unwrap();
    let take_over = async |from: &Tenure, owner: &str| {
        let answer = leases.claim_offered(&lock_for(owner), ClaimMode::Own, from.last_version()).await.unwrap();
        let LeaseClaim::Held(lease) = answer.claim else { panic!("it was offered") };
        assert!(answer.has_replaced && lease.token() > from.token());
        lease
    };
    let first = held(&leases, &lock_for("n1:1")).await;
    counting.take();
    counting.take_records_read("lock");
    let second = take_over(&first, "n2:1").await;
    assert_eq!((counting.take().put, counting.take_records_read("lock")), (1, 0));

    store.elect(SignedDuration::ZERO);
    env.sleep(CHECK_LIFETIME).await;
    let third = take_over(&second, "n3:1").await;
    assert!(counting.take_records_read("lock") > 0, "the offer has an older base");
    assert!(third.last_version().base > second.last_version().base);
}

/// The bucket loses the offered tenure, and a peer's claim gets its revision.
#[tokio::test(start_paused = true)]
async fn offer_from_before_a_loss_replaces_no_live_lease() {
    for waiter_knows_new_base in [false, true] {
        let env = Env::seeded(1);
        let store = MemoryStore::new(env.clone());
        let open = async || Leases::open(env.clone(), &store, &LeaseConfig::default()).await.unwrap();
        let holder = open().await;
        let early_waiter = open().await;
        let duties = &holder.inner.duties;
        let checkpoint = duties.checkpoint();
        // The opening of the next term writes a barrier too.
        duties.barrier(duties.deadline()).await.unwrap();
        let offer = held(&holder, &lock_for("n1:1")).await.last_version();
        checkpoint.lose_later_writes();
        env.sleep(CHECK_LIFETIME).await;
        store.elect(SignedDuration::ZERO);
        let live = held(&open().await, &lock_for("n2:1")).await;
        assert_eq!(live.last_version().revision, offer.revision);

        let waiter = if waiter_knows_new_base { open().await } else { early_waiter };
        let answer = waiter.claim_offered(&lock_for("n3:1"), ClaimMode::Own, offer).await.unwrap();
        let LeaseClaim::Refused(refusal) = answer.claim else { panic!("two holders") };
        assert_eq!(refusal, Refusal::Held { by: "n2:1".into(), epoch: Some(live.token()) });
        assert!(!answer.has_replaced);
    }
}
