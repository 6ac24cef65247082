//! A node as a process of its host: its log, its service manager, process 1, local leases, and the files to deploy it with.
#![cfg(target_os = "linux")]
#![expect(clippy::unwrap_used, reason = "a test that meets an error ends with it")]

#[path = "process/deploy.rs"]
mod deploy;
#[path = "process/leases.rs"]
mod leases;
#[path = "process/log.rs"]
mod log;
#[path = "process/manager.rs"]
mod manager;
mod support;

use std::fs;
use std::path::Path;
use std::time::Duration;

use engine::env::Env;
use rustix::process::Signal;
use serde_json::{Value, json};

use self::support::{Fleet, Node, ROUTED, TOKEN};

/// The file of a node without a broker.
fn in_memory(dir: &Path) -> Fleet {
    let mut fleet = Fleet::new(dir, 1);
    fleet.files[0]["stream"] = json!({"type": "memory"});
    fleet
}

/// A company with these seats, whose provider is never reached.
fn company(seats: usize) -> Value {
    let roles: serde_json::Map<_, _> = (0..seats).map(|seat| (format!("s{seat}"), json!({}))).collect();
    let provider = json!({"base_url": "http://127.0.0.1:1", "model": "m", "api_keys": ["k"]});
    json!({"name": "Acme", "providers": {"p": provider}, "roles": roles})
}

/// An election may leave the first attempts without an answer.
async fn apply(node: &Node, document: &Value) {
    let by = node.env.now() + ROUTED;
    loop {
        let (exit, told) = node.config(&["apply", "-", "--force"], &document.to_string()).await;
        if exit == 0 {
            return;
        }
        assert!(exit == 4 && node.env.now() < by, "{exit}: {told}");
    }
}

async fn until(what: &str, mut holds: impl AsyncFnMut() -> bool) {
    let env = Env::system();
    let by = env.now() + ROUTED;
    while !holds().await {
        assert!(env.now() < by, "not in time: {what}");
        env.sleep(Duration::from_millis(50)).await;
    }
}
