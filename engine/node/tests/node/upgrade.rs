//! The upgrade from the last release: stop, install, start. `.ci/long upgrade` builds its node, and names it in `TESTBED_RELEASED`.
#![cfg(target_os = "linux")]

mod directories;
mod fleet;

use std::path::{Path, PathBuf};

use kit::{Fleet, Node, ROUTED, text};
use rustix::process::Signal;
use serde_json::json;

fn released() -> PathBuf {
    std::env::var_os("TESTBED_RELEASED").expect("run `.ci/long upgrade`").into()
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
