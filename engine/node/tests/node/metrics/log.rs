//! `logging.format = "json"`: every line of a real node is one object.

use std::io::Read;
use std::os::unix::fs::OpenOptionsExt;

use super::*;

fn as_json(mut fleet: Fleet) -> Fleet {
    fleet.files[0]["logging"] = json!({"format": "json"});
    fleet
}

fn lines(log: &str) -> Vec<Value> {
    let read = |text: &str| {
        assert!(!text.contains(char::is_control), "{text:?}");
        let line: Value = serde_json::from_str(text).unwrap_or_else(|error| panic!("{error}: {text}"));
        line["time"].as_str().unwrap().parse::<jiff::Timestamp>().unwrap();
        assert!(["error", "warn", "info", "debug"].contains(&line["level"].as_str().unwrap()), "{text}");
        let event = line["event"].as_str().unwrap();
        assert!(event.chars().all(|letter| letter.is_ascii_lowercase() || letter == '_'), "{text}");
        assert!(line["node"] == "n1" && line["target"].is_string() && line["fields"].is_object(), "{text}");
        line
    };
    log.lines().map(read).collect()
}

fn first<'a>(lines: &'a [Value], event: &str) -> &'a Value {
    lines.iter().find(|line| line["event"] == event).unwrap_or_else(|| panic!("no {event} in {lines:?}"))
}

#[tokio::test]
async fn node_its_broker_and_its_servers_write_json_without_secrets() {
    let dir = tempfile::tempdir().unwrap();
    let fleet = as_json(Fleet::new(dir.path(), 1));
    let variables = [("RUST_LOG", "debug"), ("WIKI_KEY", "hunter2")];
    let mut node = fleet.start(0, &variables);
    node.joined().await;
    let mut document = company("http://127.0.0.1:1", 1);
    let script = r#"printf '"}\\\033[2J %s \377\n' "$KEY" >&2; exec cat >/dev/null"#;
    document["mcp_servers"] = json!({"wiki": {"command": "sh", "args": ["-c", script], "env": {"KEY": "${WIKI_KEY}"}}});
    node.apply(&document).await;
    node.until("the server wrote", ROUTED, |_| node.read("log").contains("mcp_server_output")).await;
    node.stop().await;

    let (log, port) = (node.read("log"), &fleet.files[0]["api"]["port"]);
    let lines = lines(&log);
    assert_eq!(first(&lines, "http_listening")["fields"], json!({"host": "127.0.0.1", "port": port, "tls": false}));
    let output = json!({"server": "wiki", "text": "\"}\\\u{1b}[2J *** \u{fffd}"});
    assert_eq!(first(&lines, "mcp_server_output")["fields"], output);
    let of_broker = first(&lines, "broker_output");
    assert!(of_broker["message"].is_string() && of_broker["fields"]["member"].is_string(), "{of_broker}");
    assert!(first(&lines, "node_greeting")["message"].as_str().unwrap().starts_with("n1 serves http://"));
    assert_eq!(first(&lines, "node_stopped")["level"], "info");
    assert!(!log.contains("hunter2") && !log.contains(&node.token) && node.read("out").is_empty());
}

#[tokio::test]
async fn failed_start_ends_with_one_line_of_json() {
    let taken = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let busy = json!({"host": "127.0.0.1", "port": taken.local_addr().unwrap().port()});
    for (section, value, variables, status, words) in [
        ("api", busy, &[][..], 3, "cannot listen"),
        ("store", json!({"paht": "a", "size": 1}), &[], 2, "store.size: unknown key"),
        ("logging", json!({"format": "JSON", "level": "off"}), &[("RUST_LOG", "a=b")], 2, "RUST_LOG"),
    ] {
        let dir = tempfile::tempdir().unwrap();
        let mut fleet = as_json(in_memory(dir.path()));
        fleet.files[0][section] = value;
        let mut node = fleet.start(0, variables);
        assert_eq!(node.ended().await, Some(status), "{}", node.read("log"));
        let last = lines(&node.read("log")).pop().unwrap();
        assert!(last["event"] == "process_failed" && last["message"].as_str().unwrap().contains(words), "{last}");
    }
}

#[tokio::test]
async fn unknown_format_is_refused_in_text() {
    let dir = tempfile::tempdir().unwrap();
    let mut fleet = in_memory(dir.path());
    fleet.files[0]["logging"] = json!({"format": "xml"});
    let mut node = fleet.start(0, &[]);
    assert_eq!(node.ended().await, Some(2));
    let log = node.read("log");
    assert!(log.starts_with("crewlet run: ") && log.contains("logging.format") && log.contains("json"), "{log}");
}

/// Standard error is a pipe that no process reads, and later one does.
#[tokio::test]
async fn full_pipe_drops_whole_lines_and_counts_them() {
    let dir = tempfile::tempdir().unwrap();
    let fleet = as_json(in_memory(dir.path()));
    let path = fleet.home(0).join("log");
    std::fs::create_dir_all(fleet.home(0)).unwrap();
    assert!(tokio::process::Command::new("mkfifo").arg(&path).status().await.unwrap().success());
    let mut pipe = std::fs::File::options().read(true).custom_flags(libc::O_NONBLOCK).open(&path).unwrap();
    let node = fleet.start(0, &[]);
    // A test that fails reads this file.
    std::fs::remove_file(&path).unwrap();
    node.joined().await;
    // JSON has six bytes for each of these characters, so four servers fill the pipe and the queue.
    let script = r"yes $(printf '\001%.0s' $(seq 1000)) | head -n 60 >&2; exec cat >/dev/null";
    let mut document = company("http://127.0.0.1:1", 1);
    for server in ["a", "b", "c", "d"] {
        document["mcp_servers"][server] = json!({"command": "sh", "args": ["-c", script]});
    }
    node.apply(&document).await;
    shows(&node, &[("faults{kind=\"log_dropped\"}", 1)]).await;

    let (mut log, by) = (Vec::new(), node.env.now() + ROUTED);
    while !(log.ends_with(b"\n") && String::from_utf8_lossy(&log).contains("log_lines_dropped")) {
        // An empty pipe is an error, and the bytes before it are kept.
        let _empty = pipe.read_to_end(&mut log);
        assert!(node.env.now() < by);
        node.env.sleep(Duration::from_millis(10)).await;
    }
    let told =
        first(&lines(&String::from_utf8(log).unwrap()), "log_lines_dropped")["fields"]["lines"].as_f64().unwrap();
    assert!(told > 0.0 && scrape(&node).await["crewlet_log_lines_dropped_total"] >= told);
}
