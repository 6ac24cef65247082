//! The testbed's fleet, whose errors fail the test.

use std::ops::{Deref, DerefMut};
use std::path::Path;
use std::time::Duration;

use engine::env::Env;
use serde_json::json;
use testbed::Network;

use super::Node;
use crate::node::crewlet;

pub const TOKEN: &str = "the token of an operator";
/// How long brokers may take to form their cluster on a busy machine.
pub const ROUTED: Duration = Duration::from_secs(120);

/// The nodes `n1`, `n2` and so on. A test may change their files before it starts them.
pub struct Fleet(pub testbed::Fleet);

impl Deref for Fleet {
    type Target = testbed::Fleet;

    fn deref(&self) -> &testbed::Fleet {
        &self.0
    }
}

impl DerefMut for Fleet {
    fn deref_mut(&mut self) -> &mut testbed::Fleet {
        &mut self.0
    }
}

impl Fleet {
    /// The files of `members` nodes below `dir`. A single node runs alone.
    pub fn new(dir: &Path, members: usize) -> Fleet {
        let mut fleet = testbed::Fleet::new(dir, TOKEN, members).unwrap();
        if members > 1 {
            fleet.set(&json!({"stream": {"cluster": {"secret": "a secret of the fleet"}}}));
        }
        Fleet(fleet)
    }

    /// The files of three members that accept client nodes, as `program` writes them.
    pub async fn with_client_port(dir: &Path, program: &str) -> Fleet {
        let flags = ["--client-port", &crate::free_port().to_string()];
        Fleet(testbed::Fleet::init(dir, Some(program.as_ref()), 3, &flags).await.unwrap())
    }

    /// Connects the members through a network that the test controls.
    pub fn network(&mut self) -> Network {
        let network = Network::new(&Env::system()).unwrap();
        self.route_through(&network).unwrap();
        network
    }

    /// The file of one node without a broker.
    pub fn in_memory(dir: &Path) -> Fleet {
        let mut fleet = Fleet::new(dir, 1);
        fleet.files[0]["stream"] = json!({"type": "memory"});
        fleet
    }

    /// Writes a node's file, and starts the node.
    pub fn start(&self, index: usize, variables: &[(&str, &str)]) -> Node {
        Node::launch(crewlet(self.program.as_deref()), self.node(index).unwrap(), variables)
    }

    /// Starts every node, and waits until each has joined.
    pub async fn start_all(&self) -> Vec<Node> {
        let nodes: Vec<_> = (0..self.files.len()).map(|index| self.start(index, &[])).collect();
        for node in &nodes {
            node.joined().await;
        }
        nodes
    }
}
