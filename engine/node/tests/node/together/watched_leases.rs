//! Reading and watching leases through a real node, with the examples of the manual.

use std::process::Stdio;

use kit::{Node, ROUTED};
use rustix::process::{Pid, Signal, kill_process};
use serde_json::{Value, json};
use tokio::io::{AsyncBufReadExt, BufReader, Lines};
use tokio::process::{Child, ChildStdout, Command};

use super::relay::{held, single};

/// A process that a shell starts in the background ignores SIGINT, and so would the example.
const RUN: &str = "import runpy, signal, sys; signal.signal(signal.SIGINT, lambda *_: sys.exit()); \
    del sys.argv[0]; runpy.run_path(sys.argv[0])";

struct Example<'a>(&'a Node, Child, Lines<BufReader<ChildStdout>>);

impl<'a> Example<'a> {
    fn start(node: &'a Node, args: &[&str]) -> Example<'a> {
        let mut command = Command::new("python3");
        command
            .args(["-B", "-c", RUN])
            .args(args)
            .current_dir(concat!(env!("CARGO_MANIFEST_DIR"), "/../examples/http"));
        command.env("CREWLET_API", &node.url).env("CREWLET_API_TOKEN", &node.token).env("no_proxy", "*");
        let mut child = command.stdout(Stdio::piped()).kill_on_drop(true).spawn().unwrap();
        let lines = BufReader::new(child.stdout.take().unwrap()).lines();
        Example(node, child, lines)
    }

    /// Waits for a line with this start, and returns its rest.
    async fn prints(&mut self, start: &str) -> String {
        let printed = async {
            loop {
                if let Some(rest) = self.2.next_line().await.unwrap().expect(start).strip_prefix(start) {
                    return rest.to_owned();
                }
            }
        };
        self.0.env.within(self.0.env.now() + ROUTED, printed).await.expect(start)
    }

    fn interrupt(&self) {
        kill_process(Pid::from_raw(self.1.id().unwrap().try_into().unwrap()).unwrap(), Signal::INT).unwrap();
    }
}

#[tokio::test]
async fn election_example_shows_each_leader_and_then_unknown() {
    let (node, _fleet, _dir) = single().await;
    held(&node).await;
    let mut observer = Example::start(&node, &["election.py"]);
    observer.prints("leader: none").await;
    let mut first = Example::start(&node, &["election.py", "ann:80"]);
    let token: u64 = first.prints("leading with fencing token ").await.parse().unwrap();
    let mut second = Example::start(&node, &["election.py", "bob:80"]);
    observer.prints("leader: ann:80").await;
    for (path, status, field, expected) in [
        ("/leases/leader:api", 200, "/lease/token", json!(token)),
        ("/leases/other", 200, "/lease", Value::Null),
        ("/leases/seat:ada", 400, "/error", json!("reserved_class")),
        ("/leases?class=seat&wait=1", 200, "/leases", json!([])),
        ("/leases?class=seat&wait=1&after=x", 400, "/error", json!("reserved_class")),
    ] {
        let reply = node.get(path).await.unwrap();
        assert_eq!((reply.0, reply.1.pointer(field)), (status, Some(&expected)), "{path}");
    }
    first.interrupt();
    second.prints("leading with").await;
    observer.prints("leader: bob:80").await;
    node.signal(Signal::TERM);
    observer.prints("leader: unknown").await;
}

#[tokio::test]
async fn shards_example_moves_partitions_when_a_worker_joins_or_leaves() {
    let (node, _fleet, _dir) = single().await;
    let all = "working on partition:0 partition:1 partition:2 partition:3 partition:4 partition:5";
    let mut ann = Example::start(&node, &["shards.py", "ann"]);
    ann.prints(all).await;
    let mut bob = Example::start(&node, &["shards.py", "bob"]);
    ann.prints("working on partition:0 partition:2 partition:4").await;
    bob.prints("working on partition:1 partition:3 partition:5").await;
    ann.interrupt();
    bob.prints(all).await;
}
