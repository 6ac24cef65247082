//! A node under a service manager, and as process 1 of a container.

use rustix::process::{Pid, kill_process};
use testbed::process::children;
use tokio::net::UnixDatagram;
use tokio::process::Command;

use super::*;

/// The socket on which a service manager listens.
struct Manager {
    socket: UnixDatagram,
    path: String,
}

impl Manager {
    fn listen(dir: &Path) -> Manager {
        let path = dir.join("notify");
        Manager { socket: UnixDatagram::bind(&path).unwrap(), path: path.display().to_string() }
    }

    fn start(&self, fleet: &Fleet) -> Node {
        fleet.start(0, &[("NOTIFY_SOCKET", self.path.as_str()), ("WATCHDOG_USEC", "400000")])
    }

    /// Waits for these messages, in this order.
    async fn hears(&self, messages: &[&str]) {
        let (env, mut buffer) = (Env::system(), vec![0; 4096]);
        let by = env.now() + ROUTED;
        for message in messages {
            loop {
                let length = env.within(by, self.socket.recv(&mut buffer)).await.expect(message).unwrap();
                if String::from_utf8_lossy(&buffer[..length]).contains(message) {
                    break;
                }
            }
        }
    }
}

const PULSE: &str = "WATCHDOG=1";

#[tokio::test]
async fn manager_hears_the_watchdog_while_the_node_waits_for_its_cluster() {
    let dir = tempfile::tempdir().unwrap();
    let manager = Manager::listen(dir.path());
    let _node = manager.start(&Fleet::new(dir.path(), 3));
    manager.hears(&["EXTEND_TIMEOUT_USEC=", "STATUS=waits for the fleet's broker", PULSE, PULSE, PULSE]).await;
}

#[tokio::test]
async fn manager_hears_the_watchdog_while_the_node_serves_and_drains() {
    let dir = tempfile::tempdir().unwrap();
    let manager = Manager::listen(dir.path());
    let node = manager.start(&Fleet::in_memory(dir.path()));
    manager.hears(&["READY=1", PULSE, PULSE, PULSE]).await;
    node.signal(Signal::TERM);
    manager.hears(&["STOPPING=1", PULSE, PULSE, PULSE]).await;
}

/// `crewlet run` is process 1 of a namespace. An MCP server leaves orphans, and ends with status 7.
#[tokio::test]
#[ignore = "needs the right to create namespaces"]
async fn process_one_reaps_orphans_and_leaves_the_node_its_exit_statuses() {
    let dir = tempfile::tempdir().unwrap();
    let fleet = Fleet::new(dir.path(), 1);
    let mut unshare = Command::new("unshare");
    unshare.args(["--map-root-user", "--pid", "--kill-child", "--mount-proc", crate::CREWLET]);
    let mut node = Node::launch(unshare, fleet.node(0).unwrap(), &[]);
    node.joined().await;
    let [init] = children(node.pid().unwrap())[..] else { panic!("unshare has one child") };

    let (mut document, end) = (company(1), dir.path().join("end"));
    let script = "for n in 1 2 3; do (until [ -e \"$0\" ]; do sleep 0.05; done &); done; \
                  until [ -e \"$0\" ]; do sleep 0.05; done; exit 7";
    let script = format!("[ ! -e \"$0\" ] || exit 7; {script}");
    document["mcp_servers"] = json!({"orphans": {"command": "sh", "args": ["-c", script, end]}});
    apply(&node, &document).await;
    until("process 1 has the node and three orphans", async || children(init).len() >= 4).await;
    fs::write(&end, "").unwrap();
    until("the orphans are reaped", async || children(init).len() == 1).await;
    until("the node has the server's status", async || node.read("log").contains("exit status: 7")).await;

    kill_process(Pid::from_raw(init.cast_signed()).unwrap(), Signal::TERM).unwrap();
    assert_eq!(node.ended().await, Some(0));
    assert!(node.read("log").contains("node_stopped"), "{}", node.read("log"));
}

#[tokio::test]
async fn lines_have_priorities_only_in_the_stream_of_the_journal() {
    use std::os::unix::fs::MetadataExt;
    for (other_inode, prefix) in [(0, "<4>2"), (1, "2")] {
        let dir = tempfile::tempdir().unwrap();
        let fleet = Fleet::in_memory(dir.path());
        let log = fs::File::create(fleet.write(0).unwrap().with_file_name("log")).unwrap().metadata().unwrap();
        let node = fleet.start(0, &[("JOURNAL_STREAM", &format!("{}:{}", log.dev(), log.ino() + other_inode))]);
        node.logged("node_started", 1).await;
        assert!(
            node.read("log").lines().find(|line| line.contains("coordination_in_memory")).unwrap().starts_with(prefix)
        );
    }
}

#[tokio::test]
async fn host_without_ca_certificates_reaches_a_plain_provider_and_a_plain_api() {
    use kit::provider::{Provider, Reply};
    let (dir, provider) = (tempfile::tempdir().unwrap(), Provider::start(|_| Reply::Says("yes".into())).await);
    let variables =
        [("SSL_CERT_FILE", "/dev/null"), ("SSL_CERT_DIR", kit::text(dir.path())), ("CREWLET_API_TOKEN", kit::TOKEN)];
    let nodes = [Fleet::in_memory(dir.path()).start(0, &variables)];
    nodes[0].joined().await;
    crate::distance::pinned_company(&nodes, &provider).await;
    crate::distance::works(&nodes[0], "n1").await;
    assert_eq!(kit::run(crate::CREWLET, &["fleet", "--api", &nodes[0].url], &variables, "").await.0, 0);
    nodes[0].logged("ca_certificates_missing", 1).await;
}
