//! The records that say which seats each node held last.

use coordproto::record::hints::HintRecord;
use engine::store::Bucket;
use engine::store::faulty::BucketCall;

use super::bursts::record;
use super::*;

fn writes_hints(call: &BucketCall<'_>) -> bool {
    call.verb == BucketVerb::Put && call.about.starts_with("hints")
}

impl Fleet {
    /// How many seats the record of each node names. `None` for a node without a record.
    async fn hinted_seats(&self, nodes: &[&str]) -> Vec<Option<usize>> {
        let reader = self.join("reader").await;
        let (_, epochs) = reader.buckets().iter().find(|(slot, _)| slot.name == "epochs").unwrap();
        let mut counts = Vec::new();
        for node in nodes {
            let version = epochs.get(&HintRecord::key(node).unwrap()).await.unwrap();
            counts.push(version.map(|version| HintRecord::decode(&version.value.unwrap()).unwrap().seats.len()));
        }
        counts
    }
}

#[tokio::test(start_paused = true)]
async fn seats_return_to_their_hinted_nodes_after_all_have_crashed() {
    let fleet = Fleet::new(30);
    let n3 = fleet.start("n3").await;
    fleet.shared(&[("n3", 30)], SWEEP).await;
    let (n2, n1) = tokio::join!(fleet.start("n2"), fleet.start("n1"));
    fleet.shared(&[("n1", 10), ("n2", 10), ("n3", 10)], 2 * SWEEP).await;
    fleet.env.sleep(HINTS_STORED_WITHIN).await;
    let before = fleet.work.nodes();
    [n1, n2, n3].into_iter().for_each(|node| node.kill(&fleet));
    fleet.env.sleep(2 * TTL).await;
    // Each node has room beyond its hints, and must not fill it with those of another.
    fleet.apply(45);
    let _nodes = tokio::join!(fleet.start("n1"), fleet.start("n2"), fleet.start("n3"));
    fleet.shared(&[("n1", 15), ("n2", 15), ("n3", 15)], SWEEP).await;
    assert_eq!(fleet.work.nodes().into_iter().take(30).collect::<BTreeMap<_, _>>(), before);
}

#[tokio::test(start_paused = true)]
async fn hints_that_place_no_seat_are_purged_by_the_next_placer() {
    let fleet = Fleet::new(6);
    for name in ["n1", "n2"] {
        let node = fleet.start(name).await;
        fleet.shared(&[(name, 6)], SWEEP).await;
        fleet.env.sleep(HINTS_STORED_WITHIN).await;
        node.stop().await;
    }
    assert_eq!(fleet.hinted_seats(&["n1", "n2"]).await, [Some(6), Some(6)]);
    let _n3 = fleet.start("n3").await;
    fleet.shared(&[("n3", 6)], SWEEP).await;
    assert_eq!(fleet.hinted_seats(&["n1", "n2"]).await, [None, Some(6)], "the later record has the same seats");
}

#[tokio::test(start_paused = true)]
async fn hints_are_written_once_at_rest_and_never_by_a_leaving_node() {
    let fleet = Fleet::new(6);
    let n1 = fleet.start("n1").await;
    let writes = record(&fleet, &n1, Duration::ZERO, writes_hints);
    fleet.shared(&[("n1", 6)], SWEEP).await;
    assert_eq!(writes.lock().len(), 0, "its seats have just changed");
    fleet.env.sleep(4 * TTL).await;
    assert_eq!(writes.lock().len(), 1);

    // One seat stays for longer than the others need to count as settled.
    let turn = fleet.seat("s000").begin_turn().unwrap();
    n1.running.handle.drain();
    fleet.env.sleep(2 * HINTS_STORED_WITHIN).await;
    assert!(!fleet.seat("s000").is_fenced());
    drop(turn);
    n1.stop().await;
    assert_eq!(writes.lock().len(), 1);
    assert_eq!(fleet.hinted_seats(&["n1"]).await, [Some(6)]);
}

#[tokio::test(start_paused = true)]
async fn hints_are_written_again_after_a_lost_request() {
    let fleet = Fleet::new(6);
    let n1 = fleet.start("n1").await;
    let mut loss = Some(Fault::DropRequest);
    n1.store.choose(move |call| loss.take_if(|_| writes_hints(call)).unwrap_or(Fault::None));
    fleet.shared(&[("n1", 6)], SWEEP).await;
    for stored in [None, Some(6)] {
        fleet.env.sleep(HINTS_STORED_WITHIN).await;
        assert_eq!(fleet.hinted_seats(&["n1"]).await, [stored]);
    }
}
