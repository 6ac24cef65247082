//! A ceiling under seats and HTTP clients that reserve, on three nodes.

use std::cell::Cell;
use std::time::Duration;

use futures_util::future::join_all;
use kit::provider::{Provider, Reply};
use kit::{Fleet, Node, ROUTED};
use rustix::process::Signal;
use serde_json::{Map, Value, json};

use super::http_leases::request;

const CEILING: u64 = 400_000;

/// Asks one node after another for a yes or a no. A settlement stays in doubt if its node died in it.
async fn ask(nodes: &[Node], first: usize, path: &str, body: Value) -> Option<(u16, Value)> {
    for node in nodes.iter().cycle().skip(first).take(4) {
        if let Ok(reply) = request(node, path, &body).send().await
            && let (status @ ..500, Ok(body)) = (reply.status().as_u16(), reply.json().await)
        {
            return Some((status, body));
        }
    }
    None
}

#[tokio::test(flavor = "multi_thread")]
async fn seats_and_clients_fill_the_ceiling_through_a_kill_and_never_pass_it() {
    let choice = json!({"finish_reason": "stop", "message": {"content": "yes"}});
    let answer = json!({"choices": [choice], "usage": {"total_tokens": 1000}}).to_string();
    let (dir, provider) =
        (tempfile::tempdir().unwrap(), Provider::start(move |_| Reply::Raw(200, Vec::new(), answer.clone())).await);
    let nodes = Fleet::new(dir.path(), 3).start_all().await;
    let company = json!({
        "name": "Acme",
        "budget": {"month": CEILING, "reserve": true},
        "providers": {"p": {"base_url": provider.url, "model": "m", "body": {"max_tokens": 1000}}},
        "roles": Map::from_iter((0..30).map(|seat| (format!("s{seat}"), json!({})))),
    });
    let is_applied = async || nodes[0].config(&["apply", "-", "--wait"], &company.to_string()).await.0 == 0;
    nodes[0].wait(ROUTED).until("the company is applied", is_applied).await;
    let send = |round: usize| {
        let nodes = &nodes;
        join_all((0..30).map(move |seat| async move {
            ask(nodes, seat, &format!("/seats/s{seat}/messages"), json!({"id": round.to_string(), "text": "Hello"}))
                .await
        }))
    };
    send(0).await;
    nodes[0].wait(ROUTED).until("each seat has worked", async || provider.requests().len() >= 30).await;

    let (calls, env) = (Cell::new(0), &nodes[0].env);
    let by = env.now() + ROUTED * 2;
    let client = async |number: usize| {
        for id in (0..).map(|call| format!("{number}-{call}")) {
            match ask(&nodes, number, "/budgets/reserve", json!({"id": id, "tokens": 1100})).await {
                Some((200, _)) => {}
                Some((409, _)) => return,
                other => {
                    assert!(other.is_none() && env.now() < by, "{other:?}");
                    env.sleep(Duration::from_millis(500)).await;
                    continue;
                }
            }
            if calls.replace(calls.get() + 1) == 120 {
                nodes[2].signal(Signal::KILL);
            }
            let settled = ask(&nodes, number + 1, "/budgets/settle", json!({"id": id, "tokens": 1000})).await;
            assert!(matches!(settled, None | Some((200, _))), "{settled:?}");
        }
    };
    tokio::join!(join_all((0..100).map(&client)), join_all((1..3).map(send)));
    send(3).await;
    client(100).await;

    let billed = 1000 * (calls.get() + provider.requests().len() as u64);
    let month = nodes[0].reply("/budgets/spent").await["company"][2].take();
    let counted = month["spent"].as_u64().unwrap() + month["reserved"].as_u64().unwrap_or(0);
    println!("{calls:?} calls of clients, {billed} billed: {month}");
    assert!(calls.get() > 120 && (billed..=CEILING).contains(&counted) && counted > CEILING * 9 / 10);
}
