//! A node as a process of its host: its log, its service manager, process 1, local leases, and the files to deploy it with.
#![cfg(target_os = "linux")]

mod deploy;
mod leases;
mod log;
mod manager;

use std::fs;
use std::path::Path;
use std::time::Duration;

use engine::env::Env;
use kit::Wait;
use kit::{Fleet, Node, ROUTED};
use rustix::process::Signal;
use serde_json::{Value, json};

/// A company with these seats, whose provider is never reached.
fn company(seats: usize) -> Value {
    let roles: serde_json::Map<_, _> = (0..seats).map(|seat| (format!("s{seat}"), json!({}))).collect();
    let provider = json!({"base_url": "http://127.0.0.1:1", "model": "m", "api_keys": ["k"]});
    json!({"name": "Acme", "providers": {"p": provider}, "roles": roles})
}

/// An election may leave the first attempts without an answer.
async fn apply(node: &Node, document: &Value) {
    node.must(&["config", "apply", "-", "--force"], &document.to_string()).await;
}

async fn until(what: &str, holds: impl AsyncFnMut() -> bool) {
    Wait::new(&Env::system(), ROUTED).every_ms(50).until(what, holds).await;
}
