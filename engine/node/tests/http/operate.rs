//! What an operator sees of seats at work, and the stop of a node, over HTTP and the command line.

use engine::slots::table::ChangeAnswer;
use jiff::SignedDuration;
use nodeproto::record::brake::{Brake, Ended};

use super::cli::run;
use super::*;

impl Served {
    /// Serves a company with the seat `ada`.
    async fn with_ada() -> Served {
        let node = Served::start().await;
        let activated = node.put(&company("one")).await.1;
        node.until(|health| health["applied_epoch"] == activated["epoch"]).await;
        node
    }
}

#[tokio::test]
async fn seat_that_waits_after_crashes_is_explained_and_retried() {
    let node = Served::with_ada().await;
    let until = node.env.wall() + SignedDuration::from_mins(5);
    let mut brake = Brake { until: Some(until), ..Brake::none("ada") };
    for process in ["n1:a", "n2:b", "n1:c"] {
        brake.add(Ended { process: process.into(), at: until });
    }
    assert!(matches!(node.store.brakes().set(&brake, 0).await, Ok(ChangeAnswer::Applied(_))));
    assert_eq!(run(&node, &["seats", "pause", "ada", "--why", "it mails"], "").await.0, 0);
    assert_eq!(run(&node, &["seats", "send", "ada", "hello"], "").await.0, 0);

    let (exit, text, messages) = run(&node, &["explain", "seat", "ada"], "").await;
    assert_eq!(exit, 0, "{messages}");
    let parts = ["n1    yes", "No node holds", "ada paused it", "It ended n1, n2, n1, and waits", "One delivery waits"];
    assert!(parts.iter().all(|part| text.contains(part)), "{text}");
    let (_, text, _) = run(&node, &["fleet"], "").await;
    let parts = ["The seat ada ended n1, n2, n1", "ada paused the seat ada", "1 seats have no node yet: ada"];
    assert!(parts.iter().all(|part| text.contains(part)), "{text}");
    let fleet = node.get("/query/fleet").await.1;
    assert_eq!(fleet["braked"][0]["ended"], json!(["n1", "n2", "n1"]));
    assert_eq!(fleet["nodes"][0]["turns"], Value::Null, "the node does not say");

    assert_eq!(run(&node, &["seats", "retry", "ada"], "").await.0, 0);
    let (exit, _, messages) = run(&node, &["seats", "retry", "ada"], "").await;
    assert!(exit == 3 && messages.contains("does not wait"), "{exit} {messages}");
    assert_eq!(node.get("/query/fleet").await.1["braked"], json!([]));
}

#[tokio::test]
async fn changes_are_listed_with_their_reasons() {
    let node = Served::with_ada().await;
    assert_eq!(run(&node, &["seats", "pause", "ada", "--why", "it mails"], "").await.0, 0);
    assert_eq!(run(&node, &["seats", "resume", "ada"], "").await.0, 0);
    let by = node.env.now() + Duration::from_secs(20);
    let text = loop {
        let (exit, text, messages) = run(&node, &["changes", "--since", "10m"], "").await;
        assert_eq!(exit, 0, "{messages}");
        if text.contains("ada was resumed: by ada") {
            break text;
        }
        assert!(node.env.now() < by, "{text}");
        node.env.sleep(Duration::from_millis(100)).await;
    };
    let order = ["activated cfg-", "ada was paused: ada: it mails", "ada was resumed"].map(|part| text.find(part));
    assert!(order.is_sorted() && order[0].is_some(), "{text}");
    let (_, json, _) = run(&node, &["changes", "--output", "json"], "").await;
    let changes = serde_json::from_str::<Value>(&json).unwrap()["changes"].clone();
    let paused = changes.as_array().unwrap().iter().find(|change| change["kind"] == "seat_paused");
    assert_eq!(paused.unwrap()["names"], json!(["ada"]));
    assert_eq!(run(&node, &["changes", "--since", "yesterday"], "").await.0, 2);
}

#[tokio::test]
async fn node_that_the_fleet_needs_stops_only_by_force() {
    let node = Served::with_ada().await;
    let (exit, text, _) = run(&node, &["ok-to-stop", "n1"], "").await;
    assert!(exit == 14 && text.starts_with("no: ") && text.contains("hold the seat ada"), "{exit} {text}");
    let (_, json, _) = run(&node, &["ok-to-stop", "n1", "--output", "json"], "").await;
    assert_eq!(serde_json::from_str::<Value>(&json).unwrap()["may_stop"], "no", "{json}");
    assert_eq!(run(&node, &["ok-to-stop", "n9"], "").await.0, 1);
    let (exit, _, messages) = run(&node, &["drain", "n1"], "").await;
    assert!(exit == 14 && messages.contains("--force") && messages.contains("its broker only"), "{exit} {messages}");
    assert_eq!(run(&node, &["drain", "n1", "--force"], "").await.0, 0);
    assert_eq!(node.control.asked_to_drain().await, "ada");
}
