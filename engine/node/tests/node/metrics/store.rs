//! The engine's metrics on the page of a real node.

use std::collections::BTreeMap;

use engine::metrics::Metrics;
use kit::{Fleet, Node, ROUTED};
use rustix::process::{Pid, Signal, kill_process};

const CONNECTED: &str = "crewlet_store_connected";
const PRESENT: &str = r#"crewlet_leases_held{class="node"}"#;

/// The engine's samples, by their series.
fn samples(text: &str) -> BTreeMap<String, f64> {
    let lines = text.lines().filter(|line| line.starts_with("crewlet_store_") || line.starts_with("crewlet_leases_"));
    let samples = lines.map(|line| line.rsplit_once(' ').unwrap());
    samples.map(|(series, value)| (series.to_owned(), value.parse().unwrap())).collect()
}

/// Scrapes until the samples are as expected. No counter may be below its value in `last`.
async fn until(node: &Node, last: &mut BTreeMap<String, f64>, holds: impl Fn(&BTreeMap<String, f64>) -> bool) {
    let scrape = async || {
        let Ok(reply) = node.http.get(format!("{}/metrics", node.url)).send().await else { return false };
        let now = samples(&reply.text().await.unwrap());
        assert!(now.keys().eq(last.keys()), "the page has other series than the engine");
        let is_counter = |series: &str| series != CONNECTED && !series.starts_with("crewlet_leases_held");
        for (series, was) in last.iter().filter(|(series, _)| is_counter(series)) {
            assert!(now[series] >= *was, "{series} went from {was} to {}", now[series]);
        }
        *last = now;
        holds(last)
    };
    node.wait(ROUTED).until("the metrics show it", scrape).await;
}

#[tokio::test]
async fn node_that_waits_for_its_broker_is_not_connected_and_has_every_series_at_zero() {
    let dir = tempfile::tempdir().unwrap();
    let mut fleet = Fleet::new(dir.path(), 1);
    // It accepts connections, and never speaks.
    let silent = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let url = format!("nats://{}", silent.local_addr().unwrap());
    fleet.files[0]["stream"] = serde_json::json!({"type": "nats", "urls": [url]});
    let (node, zeros) = (fleet.start(0, &[]), samples(&Metrics::default().prometheus()));
    let mut seen = zeros.clone();
    until(&node, &mut seen, |_| true).await;
    assert_eq!(seen, zeros);
}

#[tokio::test]
async fn counters_of_a_node_survive_a_restart_of_its_broker() {
    let dir = tempfile::tempdir().unwrap();
    let (node, mut seen) = (Fleet::new(dir.path(), 1).start(0, &[]), samples(&Metrics::default().prometheus()));
    until(&node, &mut seen, |now| now[CONNECTED] == 1.0 && now[PRESENT] == 1.0).await;
    assert!(seen[r#"crewlet_store_operations_total{family="lease_claim",answer="yes",cause="none"}"#] >= 1.0);
    assert!(seen[r#"crewlet_store_operation_seconds_sum{group="lease"}"#] > 0.0);

    let log = node.read("log");
    let start = log.lines().rfind(|line| line.contains("broker_member_start")).unwrap();
    let pid = start.split_once("pid=").unwrap().1.split(' ').next().unwrap();
    kill_process(Pid::from_raw(pid.parse().unwrap()).unwrap(), Signal::KILL).unwrap();
    until(&node, &mut seen, |now| now["crewlet_store_connection_losses_total"] >= 1.0 && now[CONNECTED] == 1.0).await;
}
