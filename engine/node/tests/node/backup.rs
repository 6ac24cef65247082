//! `crewlet backup` and `crewlet restore`, with real nodes and brokers.
#![cfg(target_os = "linux")]

mod cold;
mod files;
mod floors;
mod load;
mod lost_disk;
mod proxy;
mod round_trip;
mod unfinished;

use std::fs;
use std::path::Path;
use std::time::Duration;

use coordproto::record::token_base::{self, BaseRecord};
use coordproto::slot::EPOCHS;
use crewlet_state::fleet_store::FleetStore;
use engine::Acquire;
use engine::env::Env;
use engine::store::Bucket;
use kit::provider::{Provider, Reply};
use kit::{Fleet, Node, ROUTED, text};
use nodeproto::backup::frame;
use reqwest::Method;
use rustix::process::Signal;
use serde_json::{Value, json};

use crate::program;

/// A node on an external NATS, and a library's handle to the same store.
struct External {
    store: FleetStore,
    files: Fleet,
    node: Node,
}

impl External {
    async fn start(dir: &Path) -> External {
        let key = json!({"keys": [{"id": "k1", "material": base64_simd::STANDARD.encode_to_string([7; 32])}]});
        External::with_secrets(dir, key).await
    }

    async fn with_secrets(dir: &Path, secrets: Value) -> External {
        let store = FleetStore::connect(engine::embedded().lease_ttl(Duration::from_secs(15))).await.unwrap();
        let mut files = Fleet::new(dir, 1);
        files.files[0]["stream"] = json!({"type": "nats", "urls": [store.embedded_url().unwrap()]});
        files.files[0]["secrets"] = secrets;
        let node = files.start_all().await.remove(0);
        External { store, files, node }
    }
}

fn company(name: &str, provider: &str) -> String {
    let providers = json!({"p": {"base_url": provider, "model": "m", "api_keys": ["${KEY}"]}});
    json!({"name": name, "budget": {"day": 1_000_000}, "providers": providers, "roles": {"alpha": {}, "beta": {}}})
        .to_string()
}

/// Runs a command that must end with this exit code, and say these words.
async fn refused(node: &Node, args: &[&str], exit: i32, words: &str) {
    let (found, told) = node.crewlet(args, "").await;
    assert!(found == exit && told.contains(words), "{args:?}: {found}: {told}\n{}", node.read("log"));
}

/// Gives a fleet a secret and a company.
async fn configure(node: &Node, name: &str, provider: &str) {
    node.must(&["secrets", "set", "KEY"], "the key of the provider").await;
    node.must(&["config", "apply", "-", "--wait"], &company(name, provider)).await;
}

/// Sends a request, and returns the status and the body.
async fn send(node: &Node, method: Method, path: &str, body: Vec<u8>) -> (u16, String) {
    let request = node.http.request(method, format!("{}{path}", node.url)).bearer_auth(&node.token).timeout(ROUTED);
    let response = request.header("content-type", "application/json").body(body).send().await.unwrap();
    (response.status().as_u16(), response.text().await.unwrap())
}

/// Waits until a reply has what `find` looks for.
async fn until<T>(node: &Node, path: &str, find: impl Fn(&Value) -> Option<T>) -> T {
    find(&node.shows(path, |body| find(body).is_some()).await).unwrap()
}

async fn epoch(node: &Node) -> u64 {
    until(node, "/health", |health| health["applied_epoch"].as_u64()).await
}

/// Takes and releases a lease, and returns its fencing token.
async fn token(store: &FleetStore, name: &str) -> u64 {
    let Acquire::Held(lease) = store.acquire(name, Duration::from_secs(10)).await.unwrap() else {
        panic!("{name} is held")
    };
    let token = lease.token();
    lease.release().await.unwrap();
    token
}

/// The bases of the fencing tokens, which every restore changes.
async fn bases(store: &FleetStore) -> Vec<u64> {
    let mut bases = Vec::new();
    for slot in token_base::SLOTS {
        let stored = program::bucket(store, &EPOCHS).get(&token_base::key(slot)).await.unwrap().unwrap();
        bases.push(BaseRecord::decode(&stored.value.unwrap()).unwrap().base);
    }
    bases
}

/// Restores a backup, and returns the floor.
async fn restore(node: &Node, backup: &Path) -> u64 {
    let told = node.must(&["restore", text(backup), "--output", "json"], "").await;
    serde_json::from_str::<Value>(&told).unwrap()["floor"].as_u64().unwrap()
}

/// The fencing token of a seat, once a node holds it.
async fn seat_token(node: &Node, seat: &str) -> u64 {
    let of_seat = |fleet: &Value| {
        let row = fleet["seats"].as_array()?.iter().find(|row| row["name"] == seat)?;
        row["token"].as_u64()
    };
    until(node, "/query/fleet", of_seat).await
}

/// The keys of a part of a backup, in their order.
fn keys(backup: &Path, part: &str) -> Vec<String> {
    let frames = frame::split(fs::read(backup.join(format!("{part}.records"))).unwrap().into()).unwrap();
    frames.into_iter().map(|(key, _)| key).collect()
}
