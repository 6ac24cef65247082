//! The node files of a cluster on loopback.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use engine::env::Env;
use serde_json::{Value, json};

use super::{Node, free_port};

pub const TOKEN: &str = "the token of an operator";
/// How long brokers may take to form their cluster on a busy machine.
pub const ROUTED: Duration = Duration::from_secs(120);

/// The nodes `n1`, `n2` and so on. A test may change their files before it starts them.
pub struct Fleet {
    dir: PathBuf,
    pub files: Vec<Value>,
}

impl Fleet {
    /// The files of `members` nodes below `dir`. A single node runs alone.
    pub fn new(dir: &Path, members: usize) -> Fleet {
        let env = Env::system();
        let names: Vec<_> = (1..=members).map(|number| format!("n{number}")).collect();
        let peers: BTreeMap<_, _> = names.iter().map(|name| (name, format!("127.0.0.1:{}", free_port(&env)))).collect();
        let file = |name: &String| {
            let mut file = json!({
                "node": {"id": name},
                "stream": {"store_dir": "broker"},
                "store": {"path": "node.db"},
                "api": {"port": free_port(&env), "auth": {"tokens": [{"id": "operator", "token": TOKEN}]}},
            });
            if members > 1 {
                file["stream"]["cluster"] = json!({"name": "fleet", "peers": peers, "secret": "a secret of the fleet"});
            }
            file
        };
        Fleet { dir: dir.to_owned(), files: names.iter().map(file).collect() }
    }

    /// The file of one node without a broker.
    pub fn in_memory(dir: &Path) -> Fleet {
        let mut fleet = Fleet::new(dir, 1);
        fleet.files[0]["stream"] = json!({"type": "memory"});
        fleet
    }

    /// The directory with a node's file, data and log.
    pub fn home(&self, index: usize) -> PathBuf {
        self.dir.join(self.files[index]["node"]["id"].as_str().unwrap())
    }

    /// Writes a node's file, and starts the node.
    pub fn start(&self, index: usize, variables: &[(&str, &str)]) -> Node {
        let (home, file) = (self.home(index), &self.files[index]);
        fs::create_dir_all(&home).unwrap();
        let path = home.join("node.yaml");
        // JSON is a part of YAML.
        fs::write(&path, file.to_string()).unwrap();
        let port = u16::try_from(file["api"]["port"].as_u64().unwrap()).unwrap();
        Node::start(&home, &[path.to_str().unwrap()], port, Some(TOKEN), variables)
    }

    /// Starts every node, and waits until each has joined.
    pub async fn start_all(&self) -> Vec<Node> {
        let nodes: Vec<_> = (0..self.files.len()).map(|index| self.start(index, &[])).collect();
        for node in &nodes {
            node.until("it has joined", ROUTED, |health| health["waiting_for"].is_null()).await;
        }
        nodes
    }
}
