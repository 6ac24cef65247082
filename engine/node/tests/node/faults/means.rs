//! How a test reaches a node's broker, fails its disk, and waits for a command. `prometheus.rs` uses these too.

use kit::Node;
use rustix::process::{Pid, Resource, Rlimit, getrlimit, prlimit};

/// Runs a command until its exit code and its output are as expected.
pub(crate) async fn until_told(node: &Node, args: &[&str], input: &str, holds: impl Fn(i32, &str) -> bool) -> String {
    node.eventually(async || {
        let (exit, told) = node.crewlet(args, input).await;
        if holds(exit, &told) { Ok(told) } else { Err(format!("{args:?}: {exit}: {told}")) }
    })
    .await
}

/// The process of each start of the node's broker, the first one first.
pub(crate) fn brokers(node: &Node) -> Vec<Pid> {
    let log = node.read("log");
    let starts = log.lines().filter(|line| line.contains("broker_member_start"));
    let pid = |line: &str| Pid::from_raw(line.split_once("pid=")?.1.split(' ').next()?.parse().ok()?);
    starts.map(|line| pid(line).unwrap()).collect()
}

/// Sets the size beyond which a process cannot write to a file. `None` restores the limit of this process.
pub(crate) fn limit_files(pid: Pid, bytes: Option<u64>) {
    let own = getrlimit(Resource::Fsize);
    prlimit(Some(pid), Resource::Fsize, Rlimit { current: bytes.or(own.current), ..own }).unwrap();
}

/// The address of the node's own broker, with its password.
pub(crate) fn broker_url(node: &Node) -> String {
    let file = node.read("broker/server/nats.conf");
    let password = file.split("user: \"crewlet\", password: \"").nth(1).unwrap().split('"').next().unwrap();
    format!("nats://crewlet:{password}@127.0.0.1:{}", node.read("broker/port").trim())
}
