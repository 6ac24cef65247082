//! Fifty customers of one seat that runs 32 conversations at once, while its node is killed.

use std::collections::BTreeSet;
use std::time::Duration;

use futures_util::future::join_all;
use kit::provider::{Provider, Reply};
use kit::{Fleet, ROUTED};
use rustix::process::Signal;
use serde_json::{Value, json};

const SERVER: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/node/run/journal_server.py");

/// The customer and the number of each message in a text.
fn messages(text: &str) -> Vec<(&str, &str)> {
    text.split('<').skip(1).filter_map(|rest| rest.split_once('>')?.0.split_once('.')).collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn conversations_keep_their_order_their_calls_and_the_ceiling_through_a_kill() {
    // A call costs nearly all that it reserves, and the first ceiling has room for less than half of the calls.
    const CALL: u64 = 100_000;
    const CEILING: u64 = 70 * CALL;
    let provider = Provider::start(|request| {
        let call = |(customer, nth)| {
            let arguments = json!({"for": format!("{customer} {nth}"), "hang": true}).to_string();
            json!({"function": {"name": "mail__send", "arguments": arguments}})
        };
        let message =
            json!({"content": "yes", "tool_calls": Vec::from_iter(messages(request.last()).into_iter().map(call))});
        Reply::Raw(200, vec![], json!({"choices": [{"message": message}], "usage": {"total_tokens": CALL}}).to_string())
    })
    .await;
    let dir = tempfile::tempdir().unwrap();
    let mut fleet = Fleet::new(dir.path(), 3);
    fleet.files.iter_mut().for_each(|file| file["coordination"] = json!({"lease_ttl_seconds": 20}));
    let mut nodes = Vec::from_iter((0..3).map(|index| fleet.start(index, &[])));
    join_all(nodes.iter().map(|node| node.joined())).await;
    let company = |ceiling: u64| {
        let main = json!({"base_url": provider.url, "model": "m", "body": {"max_tokens": CALL}});
        json!({
            "name": "Acme", "budget": {"month": ceiling, "reserve": true}, "providers": {"main": main},
            "mcp_servers": {"mail": {"command": "python3", "args": [SERVER, dir.path()]}},
            "roles": {"desk": {"concurrent_conversations": 32}},
        })
        .to_string()
    };
    let calls = || {
        let lines = std::fs::read_to_string(dir.path().join("calls")).unwrap_or_default();
        Vec::from_iter(lines.lines().flat_map(serde_json::from_str::<Value>).map(|call| call["arguments"].to_string()))
    };
    std::fs::write(dir.path().join("hang"), "").unwrap();
    nodes[0].succeeds(&["config", "apply", "-", "--wait"], &company(CEILING)).await;
    for nth in 0..2 {
        join_all((0..50).map(async |customer| {
            let (node, id) = (&nodes[customer % 3], format!("{customer}.{nth}"));
            let message = json!({"id": id, "conversation": customer.to_string(), "text": format!("<{id}>")});
            let post = || node.http.post(format!("{}/seats/desk/messages", node.url)).bearer_auth(&node.token);
            let is_accepted = async || post().json(&message).send().await.unwrap().status() == 202;
            node.wait(ROUTED).until("it is accepted", is_accepted).await;
        }))
        .await;
        nodes[0].wait(ROUTED).until("32 calls run at once", async || calls().len() == 32).await;
    }
    let holder = async || {
        let seats = join_all(nodes.iter().map(async |node| node.get("/health").await.unwrap().1["seats"] == 1)).await;
        seats.iter().position(|holds| *holds).ok_or_else(|| "no node shows the seat".to_owned())
    };
    let holder = nodes[0].wait(ROUTED).get(holder).await;
    let killed = nodes.remove(holder);
    killed.signal(Signal::KILL);
    std::fs::remove_file(dir.path().join("hang")).unwrap();

    let (node, billed) = (&nodes[0], || provider.requests().len() as u64 * CALL);
    // A request may time out during the election.
    let log = async || node.get("/seats/desk/log").await.unwrap_or_default().1;
    let wait = || node.wait(ROUTED + Duration::from_secs(60)).every_ms(500);
    wait().until("the budget is spent", async || log().await.to_string().contains("budget is spent")).await;
    assert!((CEILING / 2..=CEILING).contains(&billed()), "{}", billed());
    node.succeeds(&["config", "apply", "-"], &company(CEILING * 10)).await;
    wait().until("all are worked", async || log().await["waiting"] == json!([])).await;

    assert_eq!((calls().len(), BTreeSet::from_iter(calls()).len()), (100, 100));
    for request in provider.requests() {
        let whole = request.body["messages"].to_string();
        let (customers, order): (BTreeSet<_>, Vec<_>) = messages(&whole).into_iter().unzip();
        assert!(customers.len() == 1 && ["0", "1"].starts_with(&order), "{whole}");
    }
}
