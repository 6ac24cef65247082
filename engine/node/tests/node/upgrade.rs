//! The upgrade from the last release: stop, install, start. `.ci/long upgrade` builds its node, and names it in `TESTBED_RELEASED`.
#![cfg(target_os = "linux")]

mod directories;
mod fleet;
mod programs;

use std::path::{Path, PathBuf};

use coordproto::record::token_base::BASE_MIN;
use crewlet_state::fleet_store::FleetStore;
use kit::{Fleet, Node, ROUTED, text};
use rustix::process::Signal;
use serde_json::json;

use crate::faults::means::broker_url;
use crate::program::{self, Member};

fn released() -> PathBuf {
    std::env::var_os("TESTBED_RELEASED").expect("run `.ci/long upgrade`").into()
}

/// Runs `tests/released/data/format-6/write.rs` of the last release. It holds locks and shards, charges its budget, and crashes.
async fn run_released_program(node: &Node) {
    let program = released().with_file_name("write");
    assert_eq!(kit::run(text(&program), &[], &[("NATS_URL", &broker_url(node))], "").await, (0, String::new()));
}

/// Today's build of that program finds its spend and its lock, and gets its shards with higher tokens.
async fn program_continues(node: &Node) {
    let connect =
        async || FleetStore::connect(engine::connect(broker_url(node))).await.map_err(|error| error.to_string());
    let store = node.eventually(connect).await;
    assert_eq!(program::spent(&store).await, 2130);
    let lock = node.eventually(async || store.holder("lock:export").await.map_err(|error| error.to_string())).await;
    assert_eq!(lock.unwrap().epoch, 3);
    program::assert_all_above(&Member::join(&store).await.leave().await, &[BASE_MIN]);
}

async fn stop(mut node: Node) {
    node.stop().await;
}

/// Starts `crewlet broker` on the directory `broker` beside `home`. Its `url` has the addresses that it prints.
async fn broker(program: &Path, home: &Path, members: &str) -> Node {
    let process =
        testbed::Node::new(home, ["broker", "--members", members, "--store-dir", text(&home.with_file_name("broker"))]);
    let mut broker = Node::launch(tokio::process::Command::new(program), process, &[]);
    broker.wait(ROUTED).until("it prints its URL", async || broker.read("out").ends_with('\n')).await;
    broker.url = broker.read("out").trim().to_owned();
    broker
}
