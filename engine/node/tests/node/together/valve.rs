//! The notification valve on three real nodes, as the seat's provider sees it.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::SeqCst;
use std::time::Duration;

use engine::env::Env;
use futures_util::future::{join, join_all};
use kit::provider::{Provider, Reply};
use kit::{Fleet, Node};
use parking_lot::Mutex;
use serde_json::json;

const CAP: usize = 5;

/// Applies a company whose seats run on `holder`.
async fn place(node: &Node, provider: &Provider, holder: &str) {
    let role = |cap: usize| json!({"instructions": format!("cap-{cap}"), "rate": {"second": cap}, "placement": {"node": holder}});
    let providers = json!({"p": {"base_url": provider.url, "model": "m"}});
    let document =
        json!({"name": "Acme", "providers": providers, "roles": {"ada": role(CAP), "bob": role(1)}}).to_string();
    node.succeeds(&["config", "apply", "-", "--wait"], &document).await;
}

async fn post(node: &Node, seat: &str, id: &str) {
    node.eventually(async || {
        let request = node.http.post(format!("{}/seats/{seat}/messages", node.url)).bearer_auth(&node.token);
        let reply = request.json(&json!({"id": id, "text": id})).send().await.map_err(|error| error.to_string())?;
        reply.error_for_status().map(drop).map_err(|error| error.to_string())
    })
    .await;
}

#[tokio::test]
async fn capped_seat_is_woken_at_most_five_times_a_second_through_three_nodes_and_a_move() {
    let (env, seconds) = (Env::system(), Arc::new(Mutex::new(BTreeMap::<(usize, i64), usize>::new())));
    let (clock, counted) = (env.clone(), seconds.clone());
    let provider = Provider::start(move |request| {
        let cap = if request.body["messages"][0].to_string().contains("cap-1") { 1 } else { CAP };
        *counted.lock().entry((cap, clock.wall().as_second())).or_default() += 1;
        Reply::Says("done".to_owned())
    })
    .await;
    let dir = tempfile::tempdir().unwrap();
    let nodes = Fleet::new(dir.path(), 3).start_all().await;
    place(&nodes[0], &provider, "n1").await;

    let is_over = AtomicBool::new(false);
    let routes = [("ada", &nodes[0]), ("ada", &nodes[1]), ("ada", &nodes[2]), ("bob", &nodes[2])];
    let senders = join_all(routes.into_iter().enumerate().map(async |(index, (seat, node))| {
        let mut sent = Vec::new();
        while !is_over.load(SeqCst) {
            let id = format!("m{index}-{}", sent.len());
            post(node, seat, &id).await;
            sent.push((seat, id));
            env.sleep(Duration::from_millis(150)).await;
        }
        sent
    }));
    let wakes_of_ada =
        || seconds.lock().iter().filter(|((cap, _), _)| *cap == CAP).map(|(_, wakes)| wakes).sum::<usize>();
    let watched = async {
        for (holder, name) in nodes.iter().zip(["n1", "n2"]) {
            if name != "n1" {
                place(&nodes[2], &provider, name).await;
            }
            holder.shows("/query/seats/ada/placement", |placement| placement["holder"] == name).await;
            let before = wakes_of_ada();
            // A busy machine may keep `ada` below its cap. `bob` always reaches its own.
            holder.shows("/health", |health| health["seats_waiting"]["rate"].as_u64() > Some(0)).await;
            holder.shows("/health", |_| wakes_of_ada() > before + CAP).await;
        }
        nodes[0]
            .eventually(async || match nodes[0].crewlet(&["explain", "seat", "bob"], "").await {
                (_, shown) if shown.contains("(rate)") => Ok(()),
                (_, shown) => Err(shown),
            })
            .await;
        is_over.store(true, SeqCst);
    };
    let sent = join(senders, watched).await.0.concat();

    for (seat, id) in &sent {
        let path = format!("/seats/{seat}/messages/{id}?wait=2");
        nodes[2].shows(&path, |found| found["outcome"]["reply"] == "done").await;
    }
    let seconds = seconds.lock().clone();
    assert!(seconds.iter().all(|((cap, _), wakes)| wakes <= cap), "{seconds:?}");

    post(&nodes[0], sent[0].0, &sent[0].1).await;
    nodes[1].shows("/query/events?type=turn_trigger_skipped", |page| page["events"][0].is_object()).await;
}
