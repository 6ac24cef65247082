//! Members and nodes that are killed or frozen.

use super::*;

/// Two of three nodes are killed, one after the other, and started again.
#[tokio::test]
async fn lost_quorum_is_named_and_restarts_no_broker() {
    let dir = tempfile::tempdir().unwrap();
    let fleet = fleet(dir.path(), 3, 15);
    let mut nodes = fleet.start_all().await;
    activate(&nodes[0]).await;
    well(&nodes[0]).await;

    end(&mut nodes[2], Signal::KILL).await;
    assert_eq!(named(&nodes[0], "member_unreachable").await["subject"], "n3");
    let told = fleet_says(&nodes[0], "0 more of 3 members may fail: n3 is away or behind.").await;
    assert!(told.contains("member_unreachable n3 since"), "{told}");

    end(&mut nodes[1], Signal::KILL).await;
    named(&nodes[0], "no_quorum").await;
    let by = nodes[0].env.now() + ROUTED;
    while let Some(epoch) = sample(&nodes[0], "crewlet_config_target_epoch").await {
        assert!(epoch.parse::<u64>().unwrap() > 0 && nodes[0].env.now() < by, "{epoch}");
        nodes[0].env.sleep(Duration::from_millis(250)).await;
    }
    assert_eq!(nodes[0].ready().await.0, 200);
    nodes[0].until_told(&["fleet"], "", |exit, told| exit == 4 && told.contains("no_quorum: ")).await;

    (nodes[1], nodes[2]) = (fleet.start(1, &[]), fleet.start(2, &[]));
    fleet_says(&nodes[0], "1 more of 3 members may fail.").await;
    for node in &nodes {
        well(node).await;
    }
    assert_eq!(brokers(&nodes[0]).len(), 1);
}

/// The broker of one member is frozen. Its routes stay open.
#[tokio::test]
async fn frozen_broker_is_named_by_its_node_and_by_the_others() {
    let dir = tempfile::tempdir().unwrap();
    let nodes = fleet(dir.path(), 3, 45).start_all().await;
    activate(&nodes[0]).await;
    let broker = brokers(&nodes[2])[0];
    process::signal(broker, Signal::STOP).unwrap();
    named(&nodes[2], "broker_down").await;
    assert_eq!(named(&nodes[0], "member_unreachable").await["subject"], "n3");
    process::signal(broker, Signal::CONT).unwrap();
    for node in &nodes {
        well(node).await;
    }
}

/// Two nodes on a NATS with this many servers, which runs elsewhere.
async fn on_external_nats(mut fleet: Fleet, servers: u8) -> (engine::broker::EmbeddedCluster, Vec<Node>) {
    let settings = engine::broker::ClusterOptions::new(servers);
    let nats = engine::broker::EmbeddedCluster::start(settings, engine::env::Env::system()).await.unwrap();
    let urls = nats.access().exposed();
    for file in &mut fleet.files {
        file["stream"] = json!({"type": "nats", "urls": urls.split(',').collect::<Vec<_>>()});
    }
    let nodes = fleet.start_all().await;
    activate(&nodes[0]).await;
    (nats, nodes)
}

/// A node is frozen for most of its lease TTL, and then for longer.
#[tokio::test]
async fn frozen_node_is_shown_with_the_time_of_its_silence() {
    tokio::join!(Box::pin(frozen_node_is_shown(false)), Box::pin(frozen_node_is_shown(true)));
}

async fn frozen_node_is_shown(is_bound: bool) {
    let dir = tempfile::tempdir().unwrap();
    let mut fleet = fleet(dir.path(), 2, 15);
    if is_bound {
        fleet.files[1]["coordination"]["seat_ttl_seconds"] = 900.into();
    }
    let (_nats, nodes) = on_external_nats(fleet, 1).await;
    nodes[1].logged("seats_bound seat_ttl_s=900", is_bound.into()).await;
    well(&nodes[1]).await;
    nodes[0].until_told(&["fleet"], "", |_, told| told.matches(" serve ").count() == 2).await;
    nodes[1].signal(Signal::STOP);

    let told = fleet_says(&nodes[0], "silent ").await;
    let row = told.lines().find(|line| line.contains("silent ")).unwrap();
    let seconds: u64 = row.split_once("silent ").unwrap().1.split(' ').next().unwrap().parse().unwrap();
    assert!(row.trim_start().starts_with("n2") && seconds > 0 && !row.contains("serve"), "{told}");
    assert_eq!(named(&nodes[0], "node_silent").await["subject"], "n2");
    fleet_says(&nodes[0], "gone, silent").await;
    let is_kept = |health: &Value| {
        fault(health, "node_silent").unwrap()["detail"].as_str().unwrap().contains("is not in the fleet's list")
    };
    nodes[0].until("it names n2 after its presence has ended", ROUTED, is_kept).await;
}

/// The three servers of an external NATS are killed one after the other, and started again. Then one is stopped in order.
#[tokio::test]
async fn external_nats_names_a_lost_server_a_lost_quorum_and_a_lost_connection() {
    let dir = tempfile::tempdir().unwrap();
    let (nats, nodes) = on_external_nats(fleet(dir.path(), 2, 15), 3).await;
    fleet_says(&nodes[0], "1 more of 3 members may fail.").await;
    for (server, kind) in nats.members().iter().zip(["replica_behind", "no_quorum", "broker_down"]) {
        server.kill().await.unwrap();
        named(&nodes[0], kind).await;
    }
    for server in nats.members() {
        server.start().await.unwrap();
    }
    for node in &nodes {
        well(node).await;
    }
    nats.members()[2].terminate().await.unwrap();
    assert_eq!(named(&nodes[0], "member_unreachable").await["subject"], "n3");
}
