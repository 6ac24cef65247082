//! Writes in doubt that the store applies after their node has given up.

use super::*;

/// Cuts a node off. Its first write of a seat is applied `late` after it was sent.
fn lose_quorum(node: &Node, late: Duration) {
    let mut late = Some(late);
    node.store.choose(move |call| {
        let is_seat =
            call.verb == BucketVerb::Put && call.bucket.ends_with("leases") && call.about.starts_with("seat.");
        late.take_if(|_| is_seat).map_or(Fault::DropRequest, Fault::Late)
    });
}

async fn holder(observer: &FleetStore) -> Option<u64> {
    observer.holder("seat:s000").await.unwrap().map(|lease| lease.epoch)
}

/// The store stops answering, and applies a renewal shortly before the lease ends. The record then outlives the node's
/// work by almost a TTL.
#[tokio::test(start_paused = true)]
async fn renewal_that_lands_late_is_released_when_the_store_is_back() {
    let fleet = Fleet::new(1);
    let observer = FleetStore::open(fleet.env.clone(), &fleet.memory, options("observer")).await.unwrap();
    let n1 = fleet.start("n1").await;
    fleet.shared(&[("n1", 1)], SWEEP).await;
    fleet.env.sleep(TTL).await;
    let token = fleet.seat("s000").token();

    lose_quorum(&n1, TTL * 2 / 3 - Duration::from_secs(2));
    fleet.shared(&[], TTL).await;
    fleet.env.sleep(3 * SWEEP).await;
    assert_eq!(holder(&observer).await, Some(token), "the late renewal keeps the record");

    n1.cut(false);
    fleet.shared(&[("n1", 1)], 3 * SWEEP).await;
    assert!(fleet.seat("s000").token() > token);
    assert_eq!(holder(&observer).await, Some(fleet.seat("s000").token()));
}

/// The store stops answering at the write of a claim, and applies that write after more than a TTL.
#[tokio::test(start_paused = true)]
async fn claim_that_lands_after_a_ttl_is_released_when_the_store_is_back() {
    let fleet = Fleet::new(0);
    let observer = FleetStore::open(fleet.env.clone(), &fleet.memory, options("observer")).await.unwrap();
    let n1 = fleet.start("n1").await;
    let mut is_cut = false;
    n1.store.choose(move |call| {
        let is_win = !is_cut && call.verb == BucketVerb::Put && call.about.starts_with("seat.");
        is_cut |= is_win;
        match (is_win, is_cut) {
            (true, _) => Fault::Late(2 * TTL),
            (false, true) => Fault::DropRequest,
            (false, false) => Fault::None,
        }
    });
    assert!(n1.fleet_store.acquire("seat:s000", TTL).await.is_err());
    fleet.env.sleep(2 * TTL + SWEEP).await;
    let is_refused = async || matches!(observer.acquire("seat:s000", TTL).await.unwrap(), engine::Acquire::Refused(_));
    assert!(is_refused().await, "the late claim keeps other nodes out");

    n1.cut(false);
    fleet.env.sleep(2 * SWEEP).await;
    assert!(!is_refused().await);
}

#[tokio::test(start_paused = true)]
async fn host_withholds_admission_while_its_renewals_are_late() {
    let fleet = Fleet::new(1);
    let n1 = fleet.start("n1").await;
    fleet.shared(&[("n1", 1)], SWEEP).await;
    let (seat, host) = (fleet.seat("s000"), &n1.running.handle);
    assert!(!host.withholds_admission());
    n1.cut(true);
    seat.watch().wait_for(|state| !state.is_open()).await.unwrap();
    assert!(host.withholds_admission() && seat.state().end.is_none());
    n1.cut(false);
    seat.watch().wait_for(|state| state.is_open() || state.end.is_some()).await.unwrap();
    assert!(!host.withholds_admission() && seat.state().is_open());
}
