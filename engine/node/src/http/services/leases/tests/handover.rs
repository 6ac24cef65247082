//! The handover that the first waiter writes.

use coordproto::backup::floor::LIFT_GRACE;

use super::*;

/// How long a release waits for the first waiter's write.
const OFFER_TIMEOUT: Duration = Duration::from_millis(50);

/// Ann holds the lease through the first node, which listens for waiters and knows the broker's clock.
async fn held() -> Fleet {
    let f = Fleet::new().await;
    on!(&f.nodes[0].plane, store => store.names("node").await).unwrap();
    assert_eq!(tokens(f.wait(0, ANN, WAIT_MAX).await), Ok(1));
    f
}

/// Runs `then` once Bob has prepared on this node. Returns his answer.
async fn with_waiter(f: &Fleet, node: usize, then: impl Future<Output = ()>) -> Result<Answer, LeaseError> {
    let then = async { (f.env.sleep(TRIP).await, then.await) };
    join(f.wait(node, BOB, WAIT_MAX), then).await.0
}

#[tokio::test(start_paused = true)]
async fn handover_is_one_write_and_a_repeated_release_is_refused() {
    for node in 0..2 {
        let f = held().await;
        let release = async {
            f.counts.take();
            assert_eq!((f.release(0, 1, ANN).await, f.counts.take().total()), (Ok(1), 1));
            assert_eq!([f.release(0, 1, ANN).await, f.release(1, 1, ANN).await], [Err(Some(2)); 2]);
        };
        assert_eq!(tokens(with_waiter(&f, node, release).await), Ok(2));
        assert_eq!(f.renew(0, 2, BOB).await, Ok(2));
    }
}

#[tokio::test(start_paused = true)]
async fn long_tenure_is_handed_over_in_one_write_and_without_a_pause_right_after_a_renewal() {
    for (renews_on, rest, writes) in [(0, CLAIM_AGAIN, 1), (0, Duration::ZERO, 2), (1, Duration::ZERO, 3)] {
        let f = held().await;
        let release = async {
            for node in [0, 0, renews_on] {
                f.env.sleep(TTL / 2).await;
                assert_eq!(f.renew(node, 1, ANN).await, Ok(1));
            }
            f.env.sleep(rest).await;
            let (began, _) = (f.env.now(), f.counts.take());
            assert_eq!((f.release(0, 1, ANN).await, f.env.now()), (Ok(1), began));
        };
        assert_eq!(tokens(with_waiter(&f, 1, release).await), Ok(2));
        let calls = f.counts.take();
        assert_eq!((calls.put, calls.read > 0, f.nodes[0].listens()), (writes, writes > 1, true));
    }
}

#[tokio::test(start_paused = true)]
async fn wrong_secret_wrong_token_and_a_bar_hand_nothing_over() {
    let f = held().await;
    let expiry = f.env.now() + TTL;
    let release = async {
        assert_eq!([f.release(0, 1, BOB).await, f.release(0, 2, ANN).await], [Err(Some(1)); 2]);
        f.nodes[1].bar(&f.name, 1).await.unwrap().unwrap();
        assert_eq!(f.release(0, 1, ANN).await, Err(Some(1)));
    };
    assert_eq!((tokens(with_waiter(&f, 1, release).await), f.env.now() >= expiry), (Ok(2), true));
}

#[tokio::test(start_paused = true)]
async fn release_after_an_expiry_or_a_forced_end_is_refused_beside_a_prepared_waiter() {
    for is_forced in [false, true] {
        let f = held().await;
        let release = async {
            match is_forced {
                true => assert_eq!(tokens(f.nodes[1].end(&f.name, 1).await), Ok(1)),
                false => f.env.sleep(TTL - TRIP).await,
            }
            assert!(f.release(0, 1, ANN).await.is_err(), "{is_forced}");
        };
        assert_eq!(tokens(with_waiter(&f, 1, release).await), Ok(2));
    }
}

#[tokio::test(start_paused = true)]
async fn release_is_a_yes_whatever_becomes_of_the_waiters_write() {
    for fault in [Fault::DropRequest, Fault::DropReply, Fault::Late(SECOND), Fault::Delay(SECOND), Fault::Refused] {
        let f = held().await;
        let release = async {
            f.befall(Verb::Put, [fault]);
            let by = f.env.now() + OFFER_TIMEOUT;
            assert_eq!((f.release(0, 1, ANN).await, f.env.now() <= by), (Ok(1), true), "{fault:?}");
        };
        let granted = with_waiter(&f, 1, release).await.map(|answer| answer.unwrap().epoch);
        f.env.sleep(2 * SECOND).await;
        assert_eq!(f.listed().await, Vec::from_iter(granted), "{fault:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn late_offer_leaves_a_later_grant_of_the_same_holder_alone() {
    let f = held().await;
    let (first, expiry) = (f.nodes[0].list("lock").await.unwrap().remove(0), f.env.now() + TTL);
    let offer = Notice::Offered(Tenure::new(first.owner, 1, 10_000, (first.revision, first.deadline)));
    let late = async {
        assert_eq!(f.acquire(0, ANN).await, Ok(1));
        f.nodes[0].library().queued().tell(f.name.as_str(), &offer).await;
    };
    assert_eq!((tokens(with_waiter(&f, 1, late).await), f.env.now() >= expiry), (Ok(2), true));
}

const FLOOR: u64 = 1 << 50;

async fn lift(f: &Fleet) {
    let store = f.join("restores").await;
    let (_, epochs) = store.buckets().iter().find(|(slot, _)| slot.name == "epochs").unwrap();
    engine::store::bulk::empty(epochs, FLOOR, f.env.now() + TTL).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn token_from_before_a_restore_is_not_handed_over() {
    let f = held().await;
    let release = async {
        lift(&f).await;
        f.env.sleep(LIFT_GRACE).await;
        assert_eq!(f.release(0, 1, ANN).await, Ok(1));
    };
    assert!(tokens(with_waiter(&f, 1, release).await).unwrap() > FLOOR);
}

#[tokio::test(start_paused = true)]
async fn node_keeps_listening_for_the_holder_that_it_handed_over_to() {
    let f = held().await;
    let terms = Terms { holder: "bob", secret: BOB, ttl: 5 * TTL, value: None };
    let release = async { (f.env.sleep(TRIP).await, f.release(0, 1, ANN).await).1 };
    let (granted, released) = join(f.nodes[0].acquire(&f.name, &terms, f.env.now() + TTL, || false), release).await;
    f.env.sleep(3 * TTL).await;
    assert_eq!((tokens(granted), released, f.nodes[0].listens()), (Ok(2), Ok(1), true));
}
