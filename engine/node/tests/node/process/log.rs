//! Standard error is a pipe without a reader.

use std::io::Read;
use std::os::unix::fs::OpenOptionsExt;

use super::*;

/// Each writes 60 KB into the log. Together they exceed the pipe and the node's queue.
const SERVERS: usize = 24;

fn has_fault(health: &Value) -> bool {
    health["faults"].as_array().unwrap().iter().any(|fault| fault["kind"] == "log_dropped")
}

/// Starts a node, and lets its MCP servers fill the log. Returns it with the unread end of its standard error.
async fn flooded(fleet: &Fleet) -> (Node, fs::File) {
    let (home, log) = (fleet.home(0), fleet.home(0).join("log"));
    fs::create_dir_all(&home).unwrap();
    assert!(tokio::process::Command::new("mkfifo").arg(&log).status().await.unwrap().success());
    let pipe = fs::File::options().read(true).custom_flags(libc::O_NONBLOCK).open(&log).unwrap();
    let node = fleet.start(0, &[]);
    // A test that fails reads this file.
    fs::remove_file(&log).unwrap();
    node.joined().await;

    let mut document = company(1);
    let script = format!("yes {} | head -n 200 >&2; touch \"$0\"; exec cat >/dev/null", "x".repeat(1000));
    let done: Vec<_> = (0..SERVERS).map(|server| home.join(format!("done{server}"))).collect();
    for (server, done) in done.iter().enumerate() {
        document["mcp_servers"][format!("m{server}")] = json!({"command": "sh", "args": ["-c", script, done]});
    }
    apply(&node, &document).await;
    until("every server has written its lines", async || done.iter().all(|done| done.exists())).await;
    node.until("it names the fault", ROUTED, has_fault).await;
    (node, pipe)
}

fn read_on(pipe: &mut fs::File, log: &mut Vec<u8>) -> String {
    // An empty pipe is an error, and the bytes before it are kept.
    let _empty = pipe.read_to_end(log);
    String::from_utf8_lossy(log).into_owned()
}

/// Standard error is a pipe that no process reads, and later one does.
#[tokio::test]
async fn node_with_a_full_log_pipe_goes_on_and_counts_dropped_lines() {
    let dir = tempfile::tempdir().unwrap();
    let (node, mut pipe) = flooded(&Fleet::in_memory(dir.path())).await;
    apply(&node, &company(2)).await;
    node.until("it works a new company", ROUTED, |health| health["seats"] == 2).await;

    let mut log = Vec::new();
    until("the log names the loss", async || read_on(&mut pipe, &mut log).contains("log_lines_dropped")).await;
    node.until("the fault ends", ROUTED, |health| !has_fault(health)).await;
    let metrics = node.http.get(format!("{}/metrics", node.url)).send().await.unwrap().text().await.unwrap();
    let counted = metrics.lines().find_map(|line| line.strip_prefix("crewlet_log_lines_dropped_total "));
    let counted: usize = counted.unwrap().parse().unwrap();

    node.signal(Signal::INT);
    until("it ends", async || {
        read_on(&mut pipe, &mut log);
        !node.pid().is_some_and(testbed::process::is_alive)
    })
    .await;
    let log = read_on(&mut pipe, &mut log);
    let told = log.lines().filter_map(|line| line.split_once("log_lines_dropped lines="));
    assert_eq!(told.map(|(_, lines)| lines.parse::<usize>().unwrap()).sum::<usize>(), counted);
    assert!(counted > 0 && log.contains("node_stopped"), "{counted}");
}

/// The pipe stays full while the node stops, and while its watchdog ends it.
#[tokio::test]
async fn node_with_a_full_log_pipe_still_ends() {
    let dirs = [(); 2].map(|()| tempfile::tempdir().unwrap());
    let stopped = async {
        let (mut node, _pipe) = flooded(&Fleet::in_memory(dirs[0].path())).await;
        node.signal(Signal::INT);
        node.ended().await
    };
    let frozen = async {
        let mut fleet = Fleet::in_memory(dirs[1].path());
        fleet.files[0]["coordination"] = json!({"lease_ttl_seconds": 8});
        let (mut node, _pipe) = flooded(&fleet).await;
        node.signal(Signal::STOP);
        node.env.sleep(Duration::from_secs(9)).await;
        node.signal(Signal::CONT);
        node.ended().await
    };
    assert_eq!(tokio::join!(Box::pin(stopped), Box::pin(frozen)), (Some(0), Some(75)));
}
