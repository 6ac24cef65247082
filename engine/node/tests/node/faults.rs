//! What real nodes say and do when a disk, a broker, a link or a node fails.
#![cfg(target_os = "linux")]

mod clocks;
mod crashes;
mod damage;
mod database;
mod disk;
pub(crate) mod early_elections;
mod elections;
mod fitness;
mod links;
pub(crate) mod means;
mod members;
mod overload;
mod refill;
mod sound;

use std::path::Path;
use std::time::Duration;

use kit::{Fleet, Node, ROUTED};
use means::{brokers, limit_files};
use rustix::process::Signal;
use serde_json::{Value, json};
use testbed::{Cut, process};

/// The files of a fleet whose leases are short, so that the nodes look often.
fn fleet(dir: &Path, members: usize, lease_ttl: u64) -> Fleet {
    let mut fleet = Fleet::new(dir, members);
    for file in &mut fleet.files {
        file["coordination"] = json!({"lease_ttl_seconds": lease_ttl});
    }
    fleet
}

async fn fleet_says(node: &Node, text: &str) -> String {
    node.until_told(&["fleet"], "", |exit, told| exit == 0 && told.contains(text)).await
}

/// Activates a company with the seat `ada`.
async fn activate(node: &Node) {
    let provider = json!({"base_url": "http://127.0.0.1:1", "model": "m", "api_keys": ["k"]});
    let company = json!({"name": "Acme", "providers": {"main": provider}, "roles": {"ada": {}}});
    node.succeeds(&["config", "apply", "-", "--force"], &company.to_string()).await;
}

async fn pause(node: &Node) {
    node.succeeds(&["seats", "pause", "ada", "--why", "on purpose"], "").await;
}

/// The first fault of a kind in an answer of `/health`.
fn fault<'a>(health: &'a Value, kind: &str) -> Option<&'a Value> {
    health["faults"].as_array().unwrap().iter().find(|fault| fault["kind"] == kind)
}

/// Waits until `/health` names a fault of this kind, and returns the fault.
async fn named(node: &Node, kind: &str) -> Value {
    let health = node.until(kind, ROUTED, |health| fault(health, kind).is_some()).await;
    assert_ne!(health["status"], "ok");
    fault(&health, kind).unwrap().clone()
}

async fn well(node: &Node) {
    node.until("it has no fault", ROUTED, |health| health["status"] == "ok" && health["faults"] == json!([])).await;
}

async fn metric(node: &Node, name: &str) -> String {
    sample(node, name).await.unwrap()
}

async fn sample(node: &Node, name: &str) -> Option<String> {
    let page = node.http.get(format!("{}/metrics", node.url)).send().await.unwrap().text().await.unwrap();
    page.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(' ')).map(str::to_owned)
}

/// Ends a node with this signal, and waits until its broker has ended too.
pub(crate) async fn end(node: &mut Node, signal: Signal) {
    let broker = node.broker_pid().or_else(|| brokers(node).pop());
    node.signal(signal);
    node.ended().await;
    kit::until_gone(broker.as_slice()).await;
}
