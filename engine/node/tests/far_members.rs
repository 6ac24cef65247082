//! Members that are far apart, in a program of its own, so that no other test runs beside it.
//!
//! The distance takes most of the time after which a node counts a reply as slow. Other clusters on the same cores can take
//! the rest, and the node then refuses messages, as in any overload.
#![cfg(target_os = "linux")]
#![expect(clippy::unwrap_used, reason = "a test that meets an error ends with it")]

#[path = "node/distance.rs"]
mod distance;

use std::time::Duration;

use futures_util::future::join_all;
use kit::provider::{Provider, Reply};
use kit::{Fleet, Node, ROUTED, text};
use serde_json::{Value, json};

use self::distance::{count_outcomes, pinned_company, store_outcomes, works};

#[tokio::test]
async fn far_members_restore_a_backup_take_every_message_and_confirm_a_pause() {
    let (dir, provider) = (tempfile::tempdir().unwrap(), Provider::start(|_| Reply::Says("yes".into())).await);
    let mut lone = Fleet::new(&dir.path().join("lone"), 1);
    let mut fleet = Fleet::with_client_port(&dir.path().join("far"), env!("CARGO_BIN_EXE_crewlet")).await;
    let (network, far, backup) = (fleet.network(), fleet.add_non_member().await.unwrap(), dir.path().join("backup"));
    let keys = json!({"secrets": {"keys": [{"id": "k", "material": format!("{}=", "E".repeat(43))}]}});
    [&mut lone, &mut fleet].into_iter().for_each(|fleet| fleet.set(&keys));
    let client = fleet.add_client().unwrap();
    network.set_round_trip(Duration::from_millis(100));
    let source = async {
        let node = lone.start_all().await.remove(0);
        node.apply(&json!({"name": "Acme"})).await;
        store_outcomes(&node, 1200).await;
        node.run(&["backup", text(&backup)], "").await;
    };
    let (nodes, ()) = tokio::join!(fleet.start_all(), Box::pin(source));
    nodes[far].run(&["restore", text(&backup)], "").await;
    assert_eq!(count_outcomes(&nodes[0]).await, 1200);

    pinned_company(&nodes, &provider).await;
    works(&nodes[client], "n5").await;
    takes_messages_and_pauses(&nodes[client], "n2").await;
    network.set_round_trip(Duration::from_millis(150));
    takes_messages_and_pauses(&nodes[far], "n1").await;
}

async fn takes_messages_and_pauses(node: &Node, seat: &str) {
    works(node, seat).await;
    let send = async |number: u32| {
        node.env.sleep(Duration::from_millis(100) * number).await;
        let request =
            node.http.post(format!("{}/seats/n{}/messages", node.url, number % 4 + 1)).bearer_auth(&node.token);
        request.body("hello").timeout(ROUTED).send().await.unwrap().status().as_u16()
    };
    assert_eq!(join_all((0..120).map(send)).await, [202; 120], "{}", node.read("log"));
    let paused = node.run(&["seats", "pause", seat, "--why", "far", "--output", "json"], "").await;
    assert_eq!(serde_json::from_str::<Value>(&paused).unwrap()["confirmed"], true);
}
