//! How a test reaches a node's broker and fails its disk. `prometheus.rs` uses these too.

use kit::Node;

/// The process of each start of the node's broker, the first one first. The start that precedes a member's first store does
/// not count.
pub(crate) fn brokers(node: &Node) -> Vec<u32> {
    let log = node.read("log");
    let mut pids = Vec::new();
    let mut precedes_store = false;
    for line in log.lines() {
        precedes_store |= line.contains("broker_store_empty");
        if line.contains("broker_member_start") && !std::mem::take(&mut precedes_store) {
            let (_, rest) = line.split_once("pid=").unwrap();
            pids.push(rest.split(' ').next().unwrap().parse().unwrap());
        }
    }
    pids
}

/// Sets the size beyond which a process cannot write to a file. `None` restores the limit of this process.
pub(crate) fn limit_files(pid: u32, bytes: Option<u64>) {
    testbed::process::limit_files(pid, bytes).unwrap();
}

/// The address of the node's own broker, with its password.
pub(crate) fn broker_url(node: &Node) -> String {
    node.broker_access("crewlet").unwrap().exposed()
}
