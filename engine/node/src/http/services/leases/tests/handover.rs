//! The handover that the first waiter writes.

use coordproto::lease::KnownVersion;
use engine::lease::{CHECK_LIFETIME, raise_bases};

use super::*;

/// Ann holds the lease through the first node, which listens for waiters and knows the broker's clock. Returns her token.
async fn held() -> (Fleet, u64) {
    let f = Fleet::new().await;
    f.nodes[0].fleet_store.names("node").await.unwrap();
    let first = tokens(f.wait(0, ANN, WAIT_MAX).await).unwrap();
    (f, first)
}

/// Runs `then` once Bob waits on this node. Returns his answer.
async fn with_waiter(f: &Fleet, node: usize, then: impl Future<Output = ()>) -> Result<Answer, LeaseError> {
    let then = async { (f.env.sleep(TRIP).await, then.await) };
    join(f.wait(node, BOB, WAIT_MAX), then).await.0
}

#[tokio::test(start_paused = true)]
async fn handover_is_one_write_and_a_repeated_release_is_refused() {
    for node in 0..2 {
        let (f, first) = held().await;
        let release = async {
            f.counts.take();
            assert_eq!((f.release(0, first, ANN).await, f.counts.take().total()), (Ok(first), 1));
        };
        let second = above(first, tokens(with_waiter(&f, node, release).await));
        assert_eq!([f.release(0, first, ANN).await, f.release(1, first, ANN).await], [Err(Some(second)); 2]);
        assert_eq!(f.renew(0, second, BOB).await, Ok(second));
    }
}

#[tokio::test(start_paused = true)]
async fn long_tenure_is_handed_over_without_a_pause_through_any_node() {
    use BucketVerb::{Put, Read};
    // The first node's offer after a renewal through the other is stale, so the waiter declines it.
    let cases: [(usize, usize, &[BucketVerb]); 4] =
        [(0, 0, &[Put]), (1, 1, &[Put]), (0, 1, &[Read, Put]), (1, 0, &[Put, Read, Read, Put, Put])];
    for (renews_on, releases_on, expected) in cases {
        let (f, first) = held().await;
        let release = async {
            for node in [0, 0, renews_on] {
                f.env.sleep(TTL / 2).await;
                assert_eq!(f.renew(node, first, ANN).await, Ok(first));
            }
            let began = f.env.now();
            let requests = f.record_requests();
            assert_eq!(f.release(releases_on, first, ANN).await, Ok(first));
            (began, requests)
        };
        let (next, (began, requests)) = join(f.wait(1, BOB, WAIT_MAX), release).await;
        above(first, tokens(next));
        assert_eq!(*requests.lock(), expected, "renewed on {renews_on}, released on {releases_on}");
        assert!(f.env.now().since(began) < TRIP && f.nodes[0].listens());
    }
}

#[tokio::test(start_paused = true)]
async fn wrong_secret_wrong_token_and_a_bar_hand_nothing_over() {
    let (f, first) = held().await;
    let expiry = f.env.now() + TTL;
    let release = async {
        assert_eq!([f.release(0, first, BOB).await, f.release(0, first + 1, ANN).await], [Err(Some(first)); 2]);
        f.nodes[1].bar(&f.name, first).await.unwrap().unwrap();
        assert_eq!(f.release(0, first, ANN).await, Err(Some(first)));
    };
    above(first, tokens(with_waiter(&f, 1, release).await));
    assert!(f.env.now() >= expiry);
}

#[tokio::test(start_paused = true)]
async fn release_after_an_expiry_or_a_forced_end_is_refused_beside_a_waiter() {
    for is_forced in [false, true] {
        let (f, first) = held().await;
        let release = async {
            match is_forced {
                true => assert_eq!(tokens(f.nodes[1].end(&f.name, first).await), Ok(first)),
                false => f.env.sleep(TTL - TRIP).await,
            }
            assert!(f.release(0, first, ANN).await.is_err(), "{is_forced}");
        };
        above(first, tokens(with_waiter(&f, 1, release).await));
    }
}

#[tokio::test(start_paused = true)]
async fn release_is_a_yes_whatever_becomes_of_the_waiters_write() {
    for fault in [Fault::DropRequest, Fault::DropReply, Fault::Late(SECOND), Fault::Delay(SECOND), Fault::Refused] {
        let (f, first) = held().await;
        let release = async {
            f.befall(BucketVerb::Put, [fault]);
            let by = f.env.now() + OFFER_TIMEOUT;
            assert_eq!((f.release(0, first, ANN).await, f.env.now() <= by), (Ok(first), true), "{fault:?}");
        };
        let granted = with_waiter(&f, 1, release).await.map(|answer| answer.unwrap().epoch);
        f.env.sleep(2 * SECOND).await;
        assert_eq!(f.listed().await, Vec::from_iter(granted), "{fault:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn late_offer_leaves_a_later_grant_of_the_same_holder_alone() {
    let (f, first) = held().await;
    let revision = f.nodes[0].list("lock").await.unwrap()[0].revision;
    let expiry = f.env.now() + TTL;
    let offer = WaiterNotice::Offered(KnownVersion { revision, token: first, base: first - revision });
    let late = async {
        assert_eq!(f.acquire(0, ANN).await, Ok(first));
        f.nodes[0].fleet_store.queued().tell(f.name.as_str(), &offer).await;
    };
    above(first, tokens(with_waiter(&f, 1, late).await));
    assert!(f.env.now() >= expiry);
}

#[tokio::test(start_paused = true)]
async fn token_from_before_a_restore_is_not_handed_over() {
    let (f, first) = held().await;
    let floor = first + (1 << 40);
    let release = async {
        let store = f.join("restores").await;
        let (_, epochs) = store.buckets().iter().find(|(slot, _)| slot.name == "epochs").unwrap();
        raise_bases(epochs, floor).await.unwrap();
        f.env.sleep(CHECK_LIFETIME).await;
        assert_eq!(f.release(0, first, ANN).await, Ok(first));
    };
    above(floor, tokens(with_waiter(&f, 1, release).await));
}

#[tokio::test(start_paused = true)]
async fn node_keeps_listening_for_the_holder_that_it_handed_over_to() {
    let (f, first) = held().await;
    let terms = Terms { holder: "bob", secret: BOB, ttl: 5 * TTL, value: None };
    let release = async { (f.env.sleep(TRIP).await, f.release(0, first, ANN).await).1 };
    let (granted, released) = join(f.nodes[0].acquire(&f.name, &terms, f.env.now() + TTL, || false), release).await;
    f.env.sleep(3 * TTL).await;
    above(first, tokens(granted));
    assert_eq!((released, f.nodes[0].listens()), (Ok(first), true));
}
