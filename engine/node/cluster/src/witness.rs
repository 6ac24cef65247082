//! A broker without a store, through which a node reaches the members while its own broker does not run.
//!
//! Uses [`engine::broker`]. Tests: `engine/node/tests/node/faults/refill.rs` and `crashes.rs`.

use engine::env::Env;

use crate::broker::{Joining, NodeBroker, NodeBrokerError, NodeSettings};

/// The name of a node's witness. It sorts as the node's id does, so the same members dial it.
pub fn name(node: &str) -> String {
    format!("{node}--witness")
}

/// Starts it at the address of the node's broker. Under the node's id, the members would take it for that broker.
pub async fn start(env: &Env, settings: &NodeSettings, joining: &Joining) -> Result<NodeBroker, NodeBrokerError> {
    let directory = settings.directory.as_ref().map(|directory| directory.join("witness"));
    // An earlier one has left its port and its cluster's name. The start reports a directory that cannot be used.
    let _removed = directory.as_ref().map(std::fs::remove_dir_all);
    let mut own = NodeSettings { name: name(&settings.name), directory, port: 0, ..settings.clone() };
    if let Some(cluster) = &mut own.cluster
        && let Some(address) = cluster.peers.remove(&settings.name)
    {
        cluster.peers.insert(own.name.clone(), address);
    }
    let storeless =
        Joining { without_store: true, previous_secret: joining.previous_secret.clone(), ..Joining::default() };
    Box::pin(NodeBroker::start_joining(own, storeless, env.clone())).await
}
