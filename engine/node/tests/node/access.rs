//! Who reaches the API, and how: HTTPS, scopes, proxies, and commands that find no node.
#![cfg(target_os = "linux")]

mod audit;
mod https;
mod proxy;
mod scopes;
mod stopped;

use kit::{Fleet, Node};

async fn started(fleet: &Fleet, variables: &[(&str, &str)]) -> Node {
    let node = fleet.start(0, variables);
    node.logged("node_started", 1).await;
    node
}
