//! Starts the current `crewlet run` on the data of a node of format 2.

use std::fs;
use std::path::Path;

use coordproto::record::token_base::BASE_MIN;
use crewlet_state::fleet_store::FleetStore;
use kit::provider::{Provider, Reply};
use kit::{Node, SOON, free_port, text};
use reqwest::Method;
use serde_json::{Value, json};

use super::node::{BUCKETS, CURRENT, EPOCH, FIRST, UNDONE, copy_database, document, keyring};
use super::sample::{Sample, path};

/// The token in `node.toml`.
const TOKEN: &str = "test-token-that-is-not-a-secret";

/// Starts a node on the files in `home`, and waits until it has joined. `settings` end with the section `api`.
pub(super) async fn start(home: &Path, settings: &str, variables: &[(&str, &str)]) -> Node {
    let (port, file) = (free_port(), home.join("node.toml"));
    fs::write(&file, format!("{settings}port = {port}\n")).unwrap();
    let node = Node::start(home, &[text(&file)], port, Some(TOKEN), variables);
    node.until("it has joined", SOON, |health| health["waiting_for"].is_null()).await;
    node
}

async fn ask(node: &Node, method: Method, path: &str, body: Option<Value>) -> (u16, Value) {
    let request = node.http.request(method, format!("{}{path}", node.url)).bearer_auth(TOKEN).timeout(SOON);
    let request = match body {
        Some(body) => request.header("If-Match", format!("\"{CURRENT}\"")).header("X-Summary", "again").json(&body),
        None => request,
    };
    let reply = request.send().await.unwrap();
    let (status, text) = (reply.status().as_u16(), reply.text().await.unwrap());
    (status, if text.is_empty() { Value::Null } else { serde_json::from_str(&text).unwrap() })
}

pub(super) async fn get(node: &Node, path: &str) -> Value {
    let (status, reply) = ask(node, Method::GET, path, None).await;
    assert_eq!(status, 200, "{path}: {reply}\n{}", node.read("log"));
    reply
}

/// The values of `field` in an array of objects.
pub(super) fn column(rows: &Value, field: &str) -> Value {
    rows.as_array().unwrap().iter().map(|row| row[field].clone()).collect()
}

#[tokio::test]
async fn format_2_node_starts_and_continues_its_work() {
    let sample = Sample::restore(BUCKETS).await;
    let provider = Provider::start(|_| Reply::Says("answer 3".to_owned())).await;
    let home = tempfile::tempdir().unwrap();
    copy_database(home.path());
    let settings = fs::read_to_string(path("format-2/node.toml")).unwrap();
    let node =
        start(home.path(), &settings, &[("NATS_URL", &sample.access().exposed()), ("PROVIDER_URL", &provider.url)])
            .await;
    node.wait(SOON).until("the node is ready", async || node.ready().await.0 == 200).await;

    assert_eq!(get(&node, "/health").await["applied_epoch"], EPOCH);
    assert_eq!(get(&node, "/config").await, document("Current"));
    assert_eq!(column(&get(&node, "/config/revisions").await["revisions"], "id"), json!([CURRENT, UNDONE, FIRST]));
    assert_eq!(get(&node, &format!("/config/revisions/{UNDONE}")).await["document"], document("Undone"));
    // The start has moved `OFFLINE` from `node.db` to the fleet.
    let secrets = &get(&node, "/secrets?reveal=true").await["secrets"];
    assert_eq!(column(secrets, "name"), json!(["LLM_KEY", "OFFLINE", "SHOP_SECRET"]));
    assert_eq!(column(secrets, "value"), json!(["test-llm-key", "test-offline-value", "test-shop-secret"]));

    // The resume finds the stored pause. The turn then has the waiting message, the history and the sealed key.
    assert_eq!(ask(&node, Method::POST, "/seats/ada/resume", None).await, (204, Value::Null));
    let fleet = FleetStore::connect(engine::connect_to(sample.access())).await.unwrap();
    // The node begins to seal its histories at some time during this test.
    keyring().unseal(&fleet).await.unwrap();
    let history = async || fleet.histories().get(("ada", None)).await.unwrap().unwrap().record;
    node.wait(SOON).until("the turn ends", async || history().await.exchanges.len() == 3).await;
    assert!(history().await.token > BASE_MIN, "the fencing token is higher than the stored one");
    let request = &provider.requests()[0];
    assert_eq!((&*request.key, request.last().lines().last()), ("test-llm-key", Some("waiting message")));
    let messages = request.body["messages"].to_string();
    let order = ["Be brief.", "first message", "answer 1", "order 1", "answer 2"].map(|text| messages.find(text));
    assert!(order[0].is_some() && order.is_sorted(), "{messages}");

    // Undone content stays refused, and the kept revision allows an undo.
    let (status, reply) = ask(&node, Method::PUT, "/config", Some(document("Undone"))).await;
    assert_eq!((status, &reply["error"]), (409, &json!("content_undone")), "{reply}");
    let (status, reply) = ask(&node, Method::POST, "/config/undo", None).await;
    assert_eq!((status, &reply["revision_id"]), (201, &json!(FIRST)), "{reply}");
    assert!(reply["epoch"].as_u64().unwrap() > EPOCH, "{reply}");
    assert_eq!(get(&node, "/config").await, document("First"));
}
