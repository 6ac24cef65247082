//! Nodes that work a company's seats: a message becomes one turn, also when the seat's node is killed.

use crewlet_state::fleet_store::FleetStore;
use kit::provider::{Provider, Reply};
use serde_json::json;

use super::*;

const TOKEN: &str = "a-token-of-the-tests-0123456789";
const SOON: Duration = Duration::from_secs(60);

/// Starts two nodes on the broker with this URL.
pub(super) async fn start_two_nodes(broker: &str, home: &Path) -> Vec<Node> {
    let mut fleet = kit::Fleet(testbed::Fleet::on_brokers(home, TOKEN, broker, ["n1", "n2"]).unwrap());
    let keys = json!([{"id": "k1", "material": base64_simd::STANDARD.encode_to_string([7; 32])}]);
    fleet.set(&json!({"secrets": {"keys": keys}, "api": {"auth": {"tokens": [{"id": "ada", "token": TOKEN}]}}}));
    fleet.start_all().await
}

#[tokio::test]
async fn message_becomes_one_turn_also_after_its_node_was_killed() {
    let env = Env::system();
    let fleet = FleetStore::connect(engine::embedded().lease_ttl(Duration::from_secs(15))).await.unwrap();
    let provider = Provider::start(|_| Reply::Says("done".to_owned())).await;
    let home = tempfile::tempdir().unwrap();
    let nodes = start_two_nodes(&fleet.embedded_url().unwrap(), home.path()).await;
    let document = json!({
        "name": "Acme",
        "providers": {"p": {"base_url": provider.url, "model": "m", "api_keys": ["k"]}},
        "roles": {"alpha": {}, "beta": {}},
    });
    nodes[0].run(&["config", "apply", "-", "--wait"], &document.to_string()).await;

    let holder = async |seat: &str| {
        let by = env.now() + SOON;
        loop {
            if let Some(view) = fleet.holder(&format!("seat:{seat}")).await.unwrap() {
                return view.owner.split(':').next().unwrap().to_owned();
            }
            assert!(env.now() < by, "no node claims {seat}");
            env.sleep(Duration::from_millis(100)).await;
        }
    };
    // Each turn sends what was said before, too. Its own message comes last.
    let turns = |text: &str| provider.requests().iter().filter(|request| request.last().contains(text)).count();
    let worked = async |text: &str| {
        let by = env.now() + SOON;
        while turns(text) == 0 {
            assert!(env.now() < by, "no turn for {text}\n{}\n{}", nodes[0].read("log"), nodes[1].read("log"));
            env.sleep(Duration::from_millis(50)).await;
        }
    };
    let send = async |node: &Node, text: &str| {
        let (exit, told) = node.crewlet(&["seats", "send", "alpha", text], "").await;
        assert_eq!(exit, 0, "{told}");
    };
    let by = env.now() + SOON;
    while holder("alpha").await == holder("beta").await {
        assert!(env.now() < by, "one node has both seats\n{}\n{}", nodes[0].read("log"), nodes[1].read("log"));
        env.sleep(Duration::from_millis(100)).await;
    }
    send(&nodes[0], "the first message").await;
    worked("the first message").await;

    // The node has recorded the turn when the inbox is empty.
    let by = env.now() + SOON;
    while !fleet.inbox().waiting_ids("alpha").await.unwrap().is_empty() {
        assert!(env.now() < by, "the message stays");
        env.sleep(Duration::from_millis(50)).await;
    }
    let (killed, other) = if holder("alpha").await == "n1" { (0, 1) } else { (1, 0) };
    let crashed = ["n1", "n2"][killed];
    let is_told = |changes: &str| {
        let has = |parts: [&str; 3]| changes.lines().any(|line| parts.iter().all(|part| line.contains(part)));
        has([crashed, "joined", ""]) && has([crashed, "took", "alpha"])
    };
    let by = env.now() + SOON;
    loop {
        let (exit, changes) = nodes[other].crewlet(&["changes"], "").await;
        if exit == 0 && is_told(&changes) {
            break;
        }
        assert!(env.now() < by, "{changes}");
    }
    nodes[killed].signal(Signal::KILL);
    send(&nodes[other], "the second message").await;
    worked("the second message").await;
    assert_eq!(holder("alpha").await, ["n1", "n2"][other]);
    assert_eq!([turns("the first message"), turns("the second message")], [1, 1]);

    let health = nodes[other].get("/health").await.unwrap().1;
    assert!(health["seats"].as_u64() >= Some(1) && health["stall_lag_seconds"].is_number(), "{health}");
    let (exit, changes) = nodes[other].crewlet(&["changes"], "").await;
    assert!(exit == 0 && is_told(&changes), "{changes}");
}
