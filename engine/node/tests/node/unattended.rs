//! A fleet that is left alone: its setup, certificates, reloads, scheduled backups, and the recovery from one member.

#![cfg(target_os = "linux")]

mod backups;
pub(crate) mod certificates;
mod init;
mod recovery;
mod reload;

use std::fs;
use std::path::PathBuf;

use kit::{Node, ROUTED, text};
use rustix::process::Signal;
use serde_json::{Value, json};
use tempfile::TempDir;

async fn crewlet(args: &[&str]) -> (i32, String) {
    kit::run(crate::CREWLET, args, &[], "").await
}

/// Sends SIGHUP, and returns what the node logs until its reload has ended.
async fn reload(node: &Node) -> String {
    let before = node.read("log");
    node.signal(Signal::HUP);
    node.logged("tokens_and_keys_", before.matches("tokens_and_keys_").count() + 1).await;
    node.read("log").split_off(before.len())
}

async fn until_fault(node: &Node, kind: &str, words: &str) {
    let is_it = |fault: &Value| fault["kind"] == kind && fault["detail"].as_str().unwrap().contains(words);
    node.until(&format!("{kind}: {words}"), ROUTED, |health| health["faults"].as_array().unwrap().iter().any(is_it))
        .await;
}

/// The files that `crewlet init` has written for three members on loopback.
pub(crate) struct Made {
    pub(crate) dir: TempDir,
    fleet: kit::Fleet,
}

impl Made {
    pub(crate) async fn new(valid_for: &str) -> Made {
        let (dir, flags) = (tempfile::tempdir().unwrap(), ["--valid-for", valid_for]);
        let fleet =
            testbed::Fleet::init(&dir.path().join("the fleet's"), Some(crate::CREWLET.as_ref()), 3, &flags).await;
        Made { dir, fleet: kit::Fleet(fleet.unwrap()) }
    }

    pub(crate) fn path(&self, below: &str) -> PathBuf {
        self.dir.path().join("the fleet's").join(below)
    }

    async fn init(&self, args: &[&str]) {
        self.fleet.run_init(args).await.unwrap();
    }

    fn start(&self, nth: usize) -> Node {
        self.fleet.start(nth - 1, &[])
    }

    /// Starts the members, with the seat `ada` on this provider.
    pub(crate) async fn start_all(&self, provider: &str) -> Vec<Node> {
        let nodes = Vec::from([1, 2, 3].map(|nth| self.start(nth)));
        joined(&nodes).await;
        let providers = json!({"p": {"base_url": provider, "model": "m", "api_keys": ["k"]}});
        let company = json!({"name": "Acme", "providers": providers, "roles": {"ada": {}}});
        self.until(&nodes[0], &["config", "apply", "-", "--wait"], &company.to_string(), 0).await;
        nodes
    }

    /// Repeats a command with the operator's variables until it has this status.
    async fn until(&self, node: &Node, args: &[&str], input: &str, status: i32) -> String {
        let env = self.path("operator/env");
        let line = [&["-c", r#". "$0" && exec "$@""#, text(&env), crate::CREWLET], args].concat();
        node.eventually(async || match kit::run("sh", &line, &[], input).await {
            (exit, told) if exit == status => Ok(told),
            other => Err(format!("{args:?}: {other:?}")),
        })
        .await
    }
}

async fn joined(nodes: &[Node]) {
    for node in nodes {
        node.joined().await;
    }
}
