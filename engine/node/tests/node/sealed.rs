//! What real nodes leave on their disks, and what they do when a key is added, rotated or lost.
#![cfg(target_os = "linux")]

use std::collections::BTreeSet;
use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::time::Duration;

use engine::broker::{ClusterOptions, DataLocation, EmbeddedCluster};
use engine::env::Env;
use kit::provider::{Provider, Reply};
use kit::{Fleet, Node};
use secrecy::ExposeSecret;
use serde_json::{Value, json};

const SOON: Duration = Duration::from_secs(90);

/// One word for each kind of text that a node stores.
const WORDS: [&str; 9] = [
    "literal-key-word",
    "message-word",
    "reply-word",
    "argument-word",
    "webhook-word",
    "refused-word",
    "quoted-word",
    "paused-word",
    "signing-word",
];

/// Calls a tool once for the first message, and quotes the others in its errors.
async fn provider() -> Provider {
    Provider::start(|request| match request.last() {
        text if text.contains("message-word") => Reply::Calls("search", json!({"for": "argument-word"})),
        text if text.contains("refused-word") => Reply::Fails(400, "bad input: refused-word".to_owned()),
        text if text.contains("quoted-word") => Reply::Fails(503, "no capacity for quoted-word".to_owned()),
        _ => Reply::Says("reply-word".to_owned()),
    })
    .await
}

async fn apply(node: &Node, provider: &Provider, key: &str) {
    let company = json!({
        "name": "Acme",
        "providers": {"p": {"base_url": provider.url, "model": "m", "api_keys": [key]}},
        "roles": {"ada": {}, "bob": {}, "cy": {}},
        "integrations": {"shop": {"seat": "ada", "signing_secret": "signing-word"}},
    });
    node.run(&["config", "apply", "-", "--wait", "--allow-removal"], &company.to_string()).await;
}

async fn send(node: &Node, seat: &str, id: &str, text: &str) -> u16 {
    let request = node.http.post(format!("{}/seats/{seat}/messages", node.url)).bearer_auth(&node.token);
    request.json(&json!({"id": id, "text": text})).timeout(SOON).send().await.unwrap().status().as_u16()
}

/// Waits until the answer of a route has this text.
async fn shows(node: &Node, path: &str, text: &str) {
    let by = node.env.now() + SOON;
    loop {
        let answer = node.get(path).await;
        if answer.as_ref().is_some_and(|(_, answer)| answer.to_string().contains(text)) {
            return;
        }
        assert!(node.env.now() < by, "{path} lacks {text}: {answer:?}\n{}", node.read("log"));
        node.env.sleep(Duration::from_millis(50)).await;
    }
}

async fn start(fleet: &Fleet, index: usize) -> Node {
    let node = fleet.start(index, &[]);
    node.joined().await;
    node
}

async fn stop(mut node: Node) {
    node.stop().await;
}

/// The subjects of the node's faults of the kind `key_missing`.
async fn missing(node: &Node) -> Vec<String> {
    let health = node.until("it answers", SOON, |_| true).await;
    let faults = health["faults"].as_array().unwrap().iter().filter(|fault| fault["kind"] == "key_missing");
    faults.map(|fault| fault["subject"].as_str().unwrap().to_owned()).collect()
}

/// The key that sealed the first secret.
async fn key_of_secret(node: &Node) -> String {
    node.get("/secrets").await.unwrap().1["secrets"][0]["key_id"].as_str().unwrap().to_owned()
}

fn key(id: &str) -> Value {
    json!({"id": id, "material": crewlet_state::seal::generate().unwrap().material.expose_secret()})
}

/// Those of `words` that a file below `dir` has. The process's output is left out.
fn found<'a>(dir: &Path, words: &[&'a str]) -> BTreeSet<&'a str> {
    let mut all = BTreeSet::new();
    for entry in fs::read_dir(dir).unwrap().map(Result::unwrap) {
        if entry.file_type().unwrap().is_dir() {
            all.extend(found(&entry.path(), words));
        // A running broker deletes files at any time.
        } else if let Ok(bytes) = fs::read(entry.path())
            && !entry.path().ends_with("log")
        {
            let text = String::from_utf8_lossy(&bytes);
            all.extend(words.iter().filter(|word| text.contains(**word)));
        }
    }
    all
}

/// Makes a node store each of [`WORDS`]. Returns those that its files had at some step.
async fn converse(node: &Node, provider: &Provider) -> BTreeSet<&'static str> {
    apply(node, provider, "literal-key-word").await;
    node.run(&["seats", "pause", "cy", "--why", "test"], "").await;
    // The broker deletes a block of the inbox when its last record leaves. This one stays.
    assert_eq!(send(node, "cy", "m0", "paused-word").await, 202);
    assert_eq!(send(node, "ada", "m1", "message-word").await, 202);
    shows(node, "/seats/ada/messages/m1", "reply-word").await;
    let hook = node.http.post(format!("{}/webhooks/shop", node.url));
    let hook = hook
        .header("X-Signature", crewlet_agents::inbox::signature::sign("signing-word", "webhook-word"))
        .body("webhook-word");
    assert_eq!(hook.timeout(SOON).send().await.unwrap().status(), 202);
    shows(node, "/seats/ada/log", "webhook-word").await;
    assert_eq!(send(node, "ada", "m2", "refused-word").await, 202);
    shows(node, "/dead-letters", "bad input: refused-word").await;
    assert_eq!(send(node, "bob", "m3", "quoted-word").await, 202);
    shows(node, "/query/fleet", "no capacity for quoted-word").await;
    found(&node.home, &WORDS)
}

/// A node file without `secrets`, a company with a literal key, and turns: with a tool call, from a webhook, refused, and waiting.
#[tokio::test]
async fn lone_node_without_a_setting_stores_no_plain_word() {
    let (dir, provider) = (tempfile::tempdir().unwrap(), provider().await);
    let fleet = Fleet::new(dir.path(), 1);
    let node = start(&fleet, 0).await;
    node.run(&["secrets", "set", "NAME"], "secret-word").await;
    assert_eq!(converse(&node, &provider).await, BTreeSet::new());
    let (file, key) = (fleet.home(0).join("node.db.key"), key_of_secret(&node).await);
    let written = fs::read_to_string(&file).unwrap();
    assert!(written.contains(&key) && fs::metadata(&file).unwrap().permissions().mode() & 0o777 == 0o600);
    assert!(
        node.read("log").contains(&format!("A restore needs the key in {}", file.display())),
        "{}",
        node.read("log")
    );
    stop(node).await;

    // A command finds the key while the node is stopped.
    let mut command = tokio::process::Command::new(env!("CARGO_BIN_EXE_crewlet"));
    fs::write(dir.path().join("value"), "offline-word").unwrap();
    command.args(["secrets", "set", "OTHER", "--file"]).arg(dir.path().join("value"));
    command.arg("--node-file").arg(fleet.home(0).join("node.yaml"));
    let output =
        command.env("CREWLET_API", format!("http://127.0.0.1:{}", fleet.files[0]["api"]["port"])).output().await;
    assert!(output.as_ref().unwrap().status.success(), "{output:?}");
    assert_eq!(found(&fleet.home(0), &[&WORDS[..], &["secret-word", "offline-word"]].concat()), BTreeSet::new());

    let node = start(&fleet, 0).await;
    shows(&node, "/seats/ada/messages/m1", "reply-word").await;
    shows(&node, "/secrets?reveal=true", "offline-word").await;
    assert_eq!((fs::read_to_string(&file).unwrap(), missing(&node).await), (written, Vec::new()));
    stop(node).await;
}

/// The same turns on an external NATS without a key, and then with one. It also shows that the search finds plain words.
#[tokio::test]
async fn plain_records_open_after_the_fleet_begins_to_seal() {
    let (dir, provider) = (tempfile::tempdir().unwrap(), provider().await);
    let mut fleet = Fleet::new(dir.path(), 1);
    fs::create_dir_all(fleet.home(0)).unwrap();
    let settings = ClusterOptions {
        store: DataLocation::Kept(fleet.home(0).join("nats")),
        ready_within: SOON,
        ..ClusterOptions::new(1)
    };
    let nats = EmbeddedCluster::start(settings, Env::system()).await.unwrap();
    fleet.files[0]["stream"] = json!({"type": "nats", "urls": [nats.access().exposed()]});
    fleet.files[0]["coordination"] = json!({"lease_ttl_seconds": 20});
    let node = start(&fleet, 0).await;
    assert_eq!(converse(&node, &provider).await, WORDS.into());
    stop(node).await;

    fleet.files[0]["secrets"] = json!({"keys": [key("k1")]});
    let node = start(&fleet, 0).await;
    node.until("it seals", SOON, |_| node.read("log").contains("records_sealed")).await;
    node.run(&["secrets", "rekey"], "").await;
    assert_eq!(send(&node, "cy", "m4", "later-word").await, 202);
    node.run(&["seats", "resume", "cy"], "").await;
    shows(&node, "/seats/cy/messages/m0", "reply-word").await;
    shows(&node, "/seats/cy/log", "later-word").await;
    shows(&node, "/seats/ada/log", "message-word").await;
    shows(&node, "/dead-letters", "refused-word").await;
    assert_eq!(found(&node.home, &["later-word"]), BTreeSet::new());
    stop(node).await;
}

/// A node with a secret, an answered message, and one that waits for a paused seat.
async fn node_with_data(fleet: &Fleet, provider: &Provider) -> Node {
    let node = start(fleet, 0).await;
    fill(&node, provider).await;
    node
}

async fn fill(node: &Node, provider: &Provider) {
    node.run(&["secrets", "set", "LLM_KEY"], "secret-word").await;
    apply(node, provider, "${LLM_KEY}").await;
    assert_eq!(send(node, "ada", "m1", "first").await, 202);
    shows(node, "/seats/ada/messages/m1", "reply-word").await;
    node.run(&["seats", "pause", "ada", "--why", "test"], "").await;
    assert_eq!(send(node, "ada", "m2", "paused-word").await, 202);
}

/// Checks that all of [`fill`] is there.
async fn has_its_data(node: &Node, provider: &Provider) {
    assert_eq!(missing(node).await, [""; 0]);
    shows(node, "/seats/ada/messages/m1", "reply-word").await;
    node.run(&["seats", "resume", "ada"], "").await;
    shows(node, "/seats/ada/messages/m2", "reply-word").await;
    let request = provider.requests().pop().unwrap();
    assert!(request.key == "secret-word" && request.body.to_string().contains("first"), "{request:?}");
}

/// The key file is gone at a start, and comes back. Then it is gone for good.
#[tokio::test]
async fn lost_key_file_is_named_and_never_replaced_in_silence() {
    let (dir, provider) = (tempfile::tempdir().unwrap(), provider().await);
    let fleet = Fleet::new(dir.path(), 1);
    let node = node_with_data(&fleet, &provider).await;
    let (file, away, key) = (fleet.home(0).join("node.db.key"), dir.path().join("away"), key_of_secret(&node).await);
    let (exit, told) = node.crewlet(&["secrets", "forget-key", &key], "").await;
    assert!(exit != 0 && told.contains("not lost"), "{told}");
    stop(node).await;

    fs::rename(&file, &away).unwrap();
    let node = start(&fleet, 0).await;
    assert_eq!((missing(&node).await, file.exists()), (vec![key.clone()], false));
    assert_ne!(node.config(&["apply", "-"], "name: plain-word\n").await.0, 0);
    stop(node).await;

    fs::write(&file, "half a key").unwrap();
    let mut node = fleet.start(0, &[]);
    assert!(node.ended().await != Some(0) && node.read("log").contains("node.db.key: it holds no key"));

    fs::rename(&away, &file).unwrap();
    let node = start(&fleet, 0).await;
    has_its_data(&node, &provider).await;
    stop(node).await;

    fs::remove_file(&file).unwrap();
    let node = start(&fleet, 0).await;
    assert!(node.run(&["secrets", "forget-key", &key], "").await.contains("1 records are deleted"));
    node.until("the fault ends", SOON, |health| !health["faults"].to_string().contains("key_missing")).await;
    node.run(&["secrets", "set", "LLM_KEY"], "another").await;
    assert_ne!(key_of_secret(&node).await, key);
    apply(&node, &provider, "${LLM_KEY}").await;
    assert_eq!(send(&node, "ada", "m3", "again").await, 202);
    shows(&node, "/seats/ada/messages/m3", "reply-word").await;
    stop(node).await;
}

/// A node with its own key gets `secrets.keys`, rotates them, and loses the earlier ones, while a message waits.
#[tokio::test]
async fn rekey_lets_every_earlier_key_leave_the_files() {
    let (dir, provider) = (tempfile::tempdir().unwrap(), provider().await);
    let mut fleet = Fleet::new(dir.path(), 1);
    stop(node_with_data(&fleet, &provider).await).await;
    let (k1, k2) = (key("k1"), key("k2"));

    fleet.files[0]["secrets"] = json!({"keys": [k1]});
    let node = start(&fleet, 0).await;
    assert_eq!(send(&node, "bob", "m1", "under the first listed key").await, 202);
    shows(&node, "/seats/bob/messages/m1", "reply-word").await;
    stop(node).await;

    fleet.files[0]["secrets"] = json!({"keys": [k1, k2], "active_key_id": "k2"});
    let node = start(&fleet, 0).await;
    node.run(&["secrets", "rekey"], "").await;
    assert_eq!(key_of_secret(&node).await, "k2");
    assert!(node.run(&["secrets", "rekey"], "").await.contains("0 records were sealed"));
    stop(node).await;

    for name in ["node.db.key", "node.db.keys"] {
        fs::remove_file(fleet.home(0).join(name)).unwrap();
    }
    fleet.files[0]["secrets"] = json!({"keys": [k2]});
    let node = start(&fleet, 0).await;
    has_its_data(&node, &provider).await;
    shows(&node, "/seats/bob/messages/m1", "reply-word").await;
    stop(node).await;
}

/// An operator removes a listed key without a rekey. The company opens, and a waiting message does not.
#[tokio::test]
async fn message_of_a_missing_key_waits_until_the_key_is_back() {
    let (dir, provider) = (tempfile::tempdir().unwrap(), provider().await);
    let (mut fleet, k1, k2) = (Fleet::new(dir.path(), 1), key("k1"), key("k2"));
    fleet.files[0]["secrets"] = json!({"keys": [k1]});
    let node = node_with_data(&fleet, &provider).await;
    shows(&node, "/query/nodes/n1/stop", "the conversations").await;
    stop(node).await;

    fleet.files[0]["secrets"] = json!({"keys": [k2]});
    let node = start(&fleet, 0).await;
    assert_eq!(missing(&node).await, ["k1"]);
    node.run(&["secrets", "set", "LLM_KEY"], "secret-word").await;
    apply(&node, &provider, "${LLM_KEY}").await;
    node.run(&["seats", "resume", "ada"], "").await;
    shows(&node, "/query/fleet", "wait.ada").await;
    assert_eq!(node.get("/dead-letters").await.unwrap().1["dead_letters"], json!([]));
    assert_ne!(node.crewlet(&["secrets", "rekey"], "").await.0, 0);
    node.run(&["seats", "pause", "ada", "--why", "test"], "").await;
    stop(node).await;

    fleet.files[0]["secrets"] = json!({"keys": [k1, k2], "active_key_id": "k2"});
    let node = start(&fleet, 0).await;
    has_its_data(&node, &provider).await;
    stop(node).await;
}

/// Three nodes without `secrets.keys` start together. Later all restart with another secret, and then without the previous one.
#[tokio::test]
async fn cluster_without_keys_agrees_on_one_and_keeps_it_through_a_new_secret() {
    let (dir, provider) = (tempfile::tempdir().unwrap(), provider().await);
    let mut fleet = Fleet::new(dir.path(), 3);
    for file in &mut fleet.files {
        file["coordination"] = json!({"lease_ttl_seconds": 10});
    }
    let nodes = fleet.start_all().await;
    fill(&nodes[0], &provider).await;
    let key = key_of_secret(&nodes[0]).await;
    for node in &nodes {
        shows(node, "/seats/ada/log", "paused-word").await;
    }
    let listed = nodes[1].get("/query/fleet").await.unwrap().1;
    assert!(listed["nodes"].as_array().unwrap().iter().all(|node| node["key_ids"] == json!([key])), "{listed}");
    assert_eq!(found(dir.path(), &[&WORDS[..], &["secret-word"]].concat()), BTreeSet::new());
    futures_util::future::join_all(nodes.into_iter().map(stop)).await;

    for file in &mut fleet.files {
        let cluster = &mut file["stream"]["cluster"];
        cluster["previous_secret"] = std::mem::replace(&mut cluster["secret"], json!("the next secret of the fleet"));
    }
    futures_util::future::join_all(fleet.start_all().await.into_iter().map(stop)).await;

    for index in 0..3 {
        fleet.files[index]["stream"]["cluster"].as_object_mut().unwrap().remove("previous_secret");
        fs::remove_file(fleet.home(index).join("node.db.keys")).unwrap();
    }
    let nodes = fleet.start_all().await;
    has_its_data(&nodes[2], &provider).await;
    futures_util::future::join_all(nodes.into_iter().map(stop)).await;
}
