//! Leaders that are far or starved, or whose disk is slow or hangs.

use crewlet_state::fleet_store::FleetStore;
use reqwest::Method;
use testbed::disk::SlowDisk;
use testbed::starved::Starved;

use super::elections::{answering, answers, ask, seats_on_the_first, tokens};
use super::*;

const TTL: Duration = Duration::from_secs(45);

/// Waits until n3 leads no bucket.
async fn n3_follows(store: &FleetStore, node: &Node, within: Duration) {
    let follows = async || {
        let buckets = store.nats().unwrap().replicas().await.map_err(|unknown| unknown.to_string())?;
        buckets.iter().find(|(_, all)| &*all[0].name == "n3").map_or(Ok(()), |(bucket, _)| Err(bucket.to_string()))
    };
    node.wait(within).every_ms(500).get(follows).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn far_leader_is_named_and_replaced_and_an_operator_chooses_among_the_others() {
    let dir = tempfile::tempdir().unwrap();
    let mut fleet = fleet(dir.path(), 3, 45);
    let (network, nodes) = (fleet.network(), fleet.start_all().await);
    let store = FleetStore::connect(engine::connect(means::broker_url(&nodes[0]))).await.unwrap();
    nodes[0].succeeds(&["lead", "n3"], "").await;
    network.set_round_trip_of("n3", Duration::from_millis(400));
    n3_follows(&store, &nodes[0], ROUTED).await;
    let has_named = |node: &&Node| node.read("log").contains("ms on n3, so another member leads. Check its network");
    let witness = nodes[0].eventually(async || nodes.iter().find(has_named).ok_or_else(String::new)).await;
    for (member, why) in [("n3", "a round trip to a majority"), ("n9", "The members are n1, n2, n3")] {
        let (exit, told) = witness.crewlet(&["lead", member], "").await;
        assert!(exit == 3 && told.contains(why), "{exit}: {told}");
    }
    assert!(nodes[0].succeeds(&["lead", "n2"], "").await.contains("n2 leads all"));
    assert!(store.nats().unwrap().replicas().await.unwrap().iter().all(|(_, replicas)| &*replicas[0].name == "n2"));
}

#[tokio::test(flavor = "multi_thread")]
async fn starved_leader_is_named_and_replaced_and_keeps_its_broker() {
    let dir = tempfile::tempdir().unwrap();
    let nodes = fleet(dir.path(), 3, 45).start_all().await;
    let store = FleetStore::connect(engine::connect(means::broker_url(&nodes[0]))).await.unwrap();
    nodes[0].succeeds(&["lead", "n3"], "").await;
    let _starved = Starved::begin(&nodes[0].env, vec![nodes[2].pid().unwrap(), brokers(&nodes[2])[0]]);
    let names_n3 = |health: &Value| fault(health, "member_slow").is_some_and(|fault| fault["subject"] == "n3");
    nodes[0].until("it names n3", ROUTED, names_n3).await;
    n3_follows(&store, &nodes[0], ROUTED).await;
    assert_eq!(brokers(&nodes[2]).len(), 1);
}

/// The median time of nine acquires.
async fn acquire_time(node: &Node) -> Duration {
    let mut times = Vec::new();
    for _ in 0..9 {
        let (path, sent) = (format!("/leases/l{}/acquire", node.env.random()), node.env.now());
        let is_granted = ask(node, Method::POST, &path, json!({})).await.0 == 200;
        times.push(if is_granted { node.env.now().since(sent) } else { TTL });
    }
    times.sort_unstable();
    times[4]
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs strace"]
async fn strace_slow_or_hung_leader_is_replaced_within_a_ttl_and_ends_no_seat() {
    tokio::join!(Box::pin(sick_leader(Duration::from_millis(500))), Box::pin(sick_leader(SlowDisk::HUNG)));
    Box::pin(full_disk_that_then_hangs()).await;
}

/// The broker has reported a write error, so only the node's own write shows the hang.
async fn full_disk_that_then_hangs() {
    let dir = tempfile::tempdir().unwrap();
    let nodes = disk::second_has_a_full_disk(dir.path()).await;
    let node = &nodes[1];
    let own = node.pid().unwrap();
    let disk = SlowDisk::attach(own, SlowDisk::HUNG).await.unwrap();
    limit_files(own, None);
    node.logged("broker_disk_hangs", 1).await;
    disk.heal().await.unwrap();
    well(node).await;
}

async fn sick_leader(delay: Duration) {
    let dir = tempfile::tempdir().unwrap();
    let nodes = seats_on_the_first(dir.path(), TTL.as_secs()).start_all().await;
    let (_provider, n1) = (answering(&nodes).await, &nodes[0]);
    let store = FleetStore::connect(engine::connect(means::broker_url(n1))).await.unwrap();
    n1.succeeds(&["lead", "n3"], "").await;
    let probes = nodes[2].store_dir.join("server/data/jetstream/TRIAL/streams");
    nodes[2]
        .wait(ROUTED)
        .until("it measures its disk", async || probes.read_dir().is_ok_and(|all| all.count() > 0))
        .await;
    let before = acquire_time(n1).await;

    let (_disk, began) = (SlowDisk::attach(brokers(&nodes[2])[0], delay).await.unwrap(), n1.env.now());
    n3_follows(&store, n1, TTL).await;
    let is_back = async || Some(acquire_time(n1).await).filter(|time| *time <= before * 3).ok_or_else(String::new);
    let after = n1.wait((began + TTL).since(n1.env.now())).get(is_back).await;
    println!("syncs of {delay:?}: an acquire took {before:?}, and {after:?} after {:?}", n1.env.now().since(began));
    answers(n1).await;
    n1.env.sleep_until(began + TTL).await;
    assert!(tokens(n1).len() == 1 && !n1.read("log").contains("seat_lease_lost"), "{}", n1.read("log"));
    assert_eq!(nodes[2].read("log").contains("broker_disk_hangs"), delay == SlowDisk::HUNG);
    nodes[2].logged(r#"fault_raised kind="member_slow" subject="n3""#, 1).await;
}
