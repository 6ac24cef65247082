//! How a test reaches a node's broker and fails its disk. `prometheus.rs` uses these too.

use kit::Node;

/// The process of each start of the node's broker, the first one first.
pub(crate) fn brokers(node: &Node) -> Vec<u32> {
    let log = node.read("log");
    let starts = log.lines().filter(|line| line.contains("broker_member_start"));
    let pid = |line: &str| line.split_once("pid=")?.1.split(' ').next()?.parse().ok();
    starts.map(|line| pid(line).unwrap()).collect()
}

/// Sets the size beyond which a process cannot write to a file. `None` restores the limit of this process.
pub(crate) fn limit_files(pid: u32, bytes: Option<u64>) {
    testbed::process::limit_files(pid, bytes).unwrap();
}

/// The address of the node's own broker, with its password.
pub(crate) fn broker_url(node: &Node) -> String {
    node.broker_access("crewlet").unwrap().exposed()
}
