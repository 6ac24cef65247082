//! The size of the store, and the retention of the ledger.
#![cfg(target_os = "linux")]

use kit::{Fleet, Node};

/// A sample of a node's page, once it has one.
async fn gauge(node: &Node, series: &str) -> f64 {
    node.eventually(async || {
        let page = node.http.get(format!("{}/metrics", node.url)).send().await.unwrap().text().await.unwrap();
        page.lines()
            .find_map(|line| line.strip_prefix(series)?.trim().parse().ok())
            .ok_or_else(|| format!("no {series}"))
    })
    .await
}

#[tokio::test]
async fn retention_is_shortened_only_by_force_and_outlasts_a_restart_with_the_sizes() {
    let dir = tempfile::tempdir().unwrap();
    let fleet = Fleet::new(dir.path(), 1);
    let mut node = fleet.start_all().await.remove(0);
    let store = engine::connect_to(node.broker_access("crewlet").unwrap()).await.unwrap();
    for id in ["a", "b", "c"] {
        store.ledger().record("ada", id, &"x".repeat(100_000), node.env.wall()).await.unwrap();
    }
    let ledger = async |node: &Node| node.succeeds(&["store"], "").await.lines().nth(1).unwrap().to_owned();
    for (args, words) in [(&["2d"][..], "--force"), (&["24h", "--force"], "at least 25 h"), (&["8d"], "at most 7 days")]
    {
        let (exit, told) = node.crewlet(&[&["store", "retention"], args].concat(), "").await;
        assert!(exit == 2 && told.contains(words), "{exit}: {told}");
    }
    assert!(ledger(&node).await.ends_with("7 days"));
    node.succeeds(&["store", "retention", "2d", "--force"], "").await;
    node.stop().await;

    let node = fleet.start_all().await.remove(0);
    assert!(ledger(&node).await.ends_with("2 days") && !node.read("log").contains("retention_differs"));
    assert_eq!(gauge(&node, r#"crewlet_fleet_bucket_records{bucket="ledger"}"#).await as u64, 3);
    assert_eq!(gauge(&node, r#"crewlet_fleet_bucket_bytes{bucket="ledger"}"#).await as u64 / 1000, 300);
    let memory = gauge(&node, "crewlet_member_memory_bytes").await;
    assert!((1e6..gauge(&node, "crewlet_member_memory_limit_bytes").await).contains(&memory));
    assert_eq!(node.reply("/query/fleet?margin=true").await["inventory"]["store"]["buckets"][0]["records"], 3);
    node.succeeds(&["store", "retention", "7d"], "").await;
    assert!(ledger(&node).await.ends_with("7 days"));
}
