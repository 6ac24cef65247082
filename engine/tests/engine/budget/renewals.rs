//! A reservation lasts while its holder keeps it.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use coordproto::reserve::TTL_MAX;

use super::*;

#[tokio::test(start_paused = true)]
async fn kept_reservation_outlasts_any_ttl_and_counts_its_real_cost() {
    for work in [340 * SECOND, 2 * TTL_MAX] {
        let shared = SharedAccount::new().await;
        let plain = shared.own.reserve(800).await.unwrap().unwrap();
        let with_id = shared.own.reserve_with_id("call", 100).await.unwrap().unwrap();
        pass(&shared.env, work).await;
        assert!(shared.other.reserve(101).await.unwrap().is_err());
        assert_eq!(shared.used().await, (0, 900));
        plain.settle(150).await.unwrap();
        pass(&shared.env, work).await;
        assert!(shared.other.settle_with_id("call", 5).await.unwrap());
        assert_eq!(shared.used().await, (155, 0));
        with_id.settle(5).await.unwrap();
        assert_eq!(shared.used().await, (155, 0));
    }
}

#[tokio::test(start_paused = true)]
async fn reservation_survives_an_outage_of_half_its_ttl_at_any_moment() {
    for begins in (0..300).step_by(20) {
        let shared = SharedAccount::new().await;
        let reserved = shared.own.reserve(800).await.unwrap().unwrap();
        pass(&shared.env, begins * SECOND).await;
        shared.link.choose(|_| Fault::DropRequest);
        pass(&shared.env, 90 * SECOND).await;
        shared.repair_link().await;
        for _ in 0..40 {
            shared.other.charge(1).await.unwrap().unwrap();
            pass(&shared.env, 10 * SECOND).await;
        }
        reserved.settle(150).await.unwrap();
        assert_eq!(shared.used().await, (190, 0), "an outage from {begins} s on");
    }
}

#[tokio::test(start_paused = true)]
async fn dropped_reservation_counts_in_full_also_beside_a_kept_one() {
    let shared = SharedAccount::new().await;
    let _kept = shared.own.reserve(100).await.unwrap().unwrap();
    drop(shared.own.reserve(800).await.unwrap().unwrap());
    pass(&shared.env, 340 * SECOND).await;
    assert_eq!(shared.used().await, (800, 100));
}

#[tokio::test(start_paused = true)]
async fn renewed_reservation_of_a_silent_holder_counts_in_full_after_its_ttl() {
    let shared = SharedAccount::new().await;
    let _held = shared.own.reserve(800).await.unwrap().unwrap();
    pass(&shared.env, 600 * SECOND).await;
    shared.link.choose(|_| Fault::DropRequest);
    pass(&shared.env, 190 * SECOND).await;
    assert_eq!(shared.used().await, (0, 800));
    pass(&shared.env, 141 * SECOND).await;
    assert_eq!(shared.used().await, (800, 0));
}

#[tokio::test(start_paused = true)]
async fn short_call_is_never_renewed() {
    let shared = SharedAccount::new().await;
    let writes = Arc::new(AtomicUsize::new(0));
    let counted = writes.clone();
    shared.link.choose(move |call| {
        counted.fetch_add(usize::from(call.verb == BucketVerb::Put), Ordering::Relaxed);
        Fault::None
    });
    let reserved = shared.own.reserve(800).await.unwrap().unwrap();
    pass(&shared.env, 90 * SECOND).await;
    reserved.settle(150).await.unwrap();
    pass(&shared.env, 600 * SECOND).await;
    assert_eq!(writes.load(Ordering::Relaxed), 4);
}
