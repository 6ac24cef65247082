//! Upgrades from released builds. `.ci/long upgrade` builds those, and names their directory in `TESTBED_RELEASES`.
#![cfg(target_os = "linux")]

mod directories;
mod rolling;

use std::path::{Path, PathBuf};

use kit::{Fleet, Node, ROUTED, text};
use rustix::process::Signal;
use serde_json::{Value, json};

pub(crate) fn released(version: &str) -> PathBuf {
    Path::new(&std::env::var_os("TESTBED_RELEASES").expect("run `.ci/long upgrade`")).join(version).join("crewlet")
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
