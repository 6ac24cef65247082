//! Who reaches the API, and how: HTTPS, scopes, proxies, and commands that find no node.
#![cfg(target_os = "linux")]
#![expect(clippy::unwrap_used, reason = "a test that meets an error ends with it")]

#[path = "access/common.rs"]
mod common;
#[path = "access/https.rs"]
mod https;
#[path = "access/pki.rs"]
mod pki;
#[allow(dead_code, reason = "the turns' own tests use the rest")]
#[path = "../src/turn/tests/provider.rs"]
mod provider;
#[path = "access/proxy.rs"]
mod proxy;
#[path = "access/scopes.rs"]
mod scopes;
#[path = "access/stopped.rs"]
mod stopped;
mod support;

use std::path::Path;

use serde_json::json;

use self::support::{Fleet, Node};

/// The file of a node without a broker.
fn alone(dir: &Path) -> Fleet {
    let mut fleet = Fleet::new(dir, 1);
    fleet.files[0]["stream"] = json!({"type": "memory"});
    fleet
}

async fn started(fleet: &Fleet, variables: &[(&str, &str)]) -> Node {
    let node = fleet.start(0, variables);
    node.logged("node_started", 1).await;
    node
}
