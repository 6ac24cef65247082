//! The MCP servers that the seats of a node share, as real processes.

use std::os::unix::fs::PermissionsExt;

use serde_json::json;

use super::*;

const TOKEN: &str = "the token of an operator";
/// How long servers may take to start on a busy machine.
const SOON: Duration = Duration::from_secs(30);

/// A node alone, with its data in `home`.
async fn started(home: &Path, more: &[&str]) -> Node {
    let (file, port) = (home.join("node.yaml"), free_port());
    let settings = json!({
        "stream": {"type": "memory"},
        "secrets": {"keys": [{"id": "k1", "material": "MDEyMzQ1Njc4OWFiY2RlZjAxMjM0NTY3ODlhYmNkZWY="}]},
        "api": {"port": port, "auth": {"tokens": [{"id": "ada", "token": TOKEN}]}},
    });
    fs::write(&file, settings.to_string()).unwrap();
    let args: Vec<&str> = [file.to_str().unwrap()].into_iter().chain(more.iter().copied()).collect();
    let earlier = fs::read_to_string(home.join("log")).unwrap_or_default().len();
    let node = Node::start(home, &args, port, Some(TOKEN), &[]);
    let by = node.env.now() + SOON;
    while !node.read("log")[earlier..].contains("node_started") {
        assert!(node.env.now() < by, "it does not start: {}", node.read("log"));
        node.env.sleep(Duration::from_millis(20)).await;
    }
    node
}

const SCRIPT: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/node/run/mcp_server.py");

/// A server that keeps its files in a folder of that name.
fn server(home: &Path, name: &str) -> Value {
    json!({"command": "python3", "args": [SCRIPT, home.join(name)]})
}

/// Applies a document, and waits until the node serves it.
async fn applies(node: &Node, document: &Value, more: &[&str]) {
    node.run(&[&["config", "apply", "-", "--wait"], more].concat(), &document.to_string()).await;
}

/// Waits until the fleet's list says so about this node's servers.
async fn until_servers(node: &Node, what: &str, within: Duration, holds: impl Fn(&[Value]) -> bool) -> Vec<Value> {
    let by = node.env.now() + within;
    loop {
        let fleet = node.get("/query/fleet").await.unwrap().1;
        let rows = fleet["nodes"][0]["mcp"].as_array().cloned();
        match rows {
            Some(rows) if holds(&rows) => return rows,
            rows => assert!(node.env.now() < by, "not in time: {what}; {rows:?}\n{}", node.read("log")),
        }
        node.env.sleep(Duration::from_millis(50)).await;
    }
}

fn all_run(rows: &[Value], count: usize) -> bool {
    rows.len() == count && rows.iter().all(|row| row["state"] == "running")
}

#[tokio::test]
async fn rotated_secret_restarts_only_the_servers_that_use_it() {
    let home = tempfile::tempdir().unwrap();
    let node = started(home.path(), &[]).await;
    let set = async |value: &str| {
        node.run(&["secrets", "set", "WIKI_KEY"], value).await;
    };
    set("hunter2-one").await;
    let (mut wiki, mail) = (server(home.path(), "wiki"), server(home.path(), "mail"));
    wiki["env"] = json!({"KEY": "${WIKI_KEY}"});
    let mut document = json!({"name": "Acme", "mcp_servers": {"wiki": wiki, "mail": mail}});
    applies(&node, &document, &[]).await;
    let first = until_servers(&node, "both run", SOON, |rows| all_run(rows, 2)).await;

    // The same document, the same document with a new name, and a rotation.
    assert_eq!(node.config(&["reload", "--wait"], "").await.0, 0);
    document["name"] = "Acme Ltd".into();
    applies(&node, &document, &[]).await;
    set("hunter2-two").await;
    assert_eq!(node.config(&["reload", "--wait"], "").await.0, 0);
    let changed = |rows: &[Value]| all_run(rows, 2) && rows[1]["since"] != first[1]["since"];
    let second = until_servers(&node, "one has restarted", SOON, changed).await;
    assert_eq!((&first[0]["server"], &first[0]), (&json!("mail"), &second[0]));

    // An exclusive lock shows that the old process ended first.
    document["mcp_servers"] = json!({});
    applies(&node, &document, &[]).await;
    until_servers(&node, "both have ended", SOON, <[Value]>::is_empty).await;
    assert_eq!(node.read("mail/notes"), "began with no key\nended\n");
    assert_eq!(node.read("wiki/notes"), "began with hunter2-one\nended\nbegan with hunter2-two\nended\n");
    let log = node.read("log");
    assert!(log.contains("the key is ***") && !log.contains("hunter2"), "{log}");
}

#[tokio::test]
async fn server_that_fails_is_a_row_and_the_node_serves() {
    let home = tempfile::tempdir().unwrap();
    let node = started(home.path(), &[]).await;
    let program = home.path().join("hunter2-wiki");
    let servers = json!({
        "wiki": {"command": program, "env": {"KEY": "hunter2"}},
        "ends": {"command": "sh", "args": ["-c", "exit 7"]},
        "silent": {"command": "sh", "args": ["-c", "exec >/dev/null; cat"]},
        "works": server(home.path(), "works"),
    });
    let document = json!({"name": "Acme", "mcp_servers": servers});
    let (exit, told) = node.config(&["apply", "-"], &document.to_string()).await;
    assert!(exit == 11 && told.contains("mcp_servers.wiki.command: this node has no such program"), "{exit}: {told}");
    applies(&node, &document, &["--force"]).await;
    let settled = |rows: &[Value]| rows.len() == 4 && rows.iter().all(|row| row["state"] != "starting");
    let rows = until_servers(&node, "each has its state", SOON, settled).await;
    let errors: Vec<_> = rows.iter().map(|row| (row["server"].as_str().unwrap(), row["error"].as_str())).collect();
    assert!(matches!(errors[0], ("ends", Some(error)) if error.ends_with("(exit status: 7)")), "{errors:?}");
    let silent =
        matches!(errors[1], ("silent", Some(error)) if error.starts_with("it does not answer as an MCP server"));
    assert!(silent, "{errors:?}");
    assert_eq!(errors[2], ("wiki", Some("it cannot be started: No such file or directory (os error 2)")));
    assert_eq!(errors[3], ("works", None));
    let (exit, table) = node.crewlet(&["fleet"], "").await;
    assert!(
        exit == 0 && table.contains(": the MCP server ends has failed since ") && !table.contains("works"),
        "{table}"
    );
    assert_eq!(node.ready().await.0, 200);

    // Its program appears, and the next apply starts it at once.
    let folder = home.path().join("wiki");
    fs::write(&program, format!("#!/bin/sh\nexec python3 '{SCRIPT}' '{}'\n", folder.display())).unwrap();
    fs::set_permissions(&program, fs::Permissions::from_mode(0o755)).unwrap();
    assert_eq!(node.config(&["reload", "--wait"], "").await.0, 0);
    until_servers(&node, "it runs", SOON, |rows| rows[2]["state"] == "running").await;
    assert!(!node.read("log").contains("hunter2"), "{}", node.read("log"));
}

/// How many processes run that have this home, which each child of a node inherits.
fn processes(home: &Path) -> usize {
    let variable = format!("HOME={}", home.display());
    let entries = fs::read_dir("/proc").unwrap().filter_map(Result::ok);
    let environments = entries.filter_map(|entry| fs::read(entry.path().join("environ")).ok());
    environments.filter(|all| all.split(|byte| *byte == 0).any(|one| one == variable.as_bytes())).count()
}

#[tokio::test]
async fn no_server_outlives_its_node() {
    let home = tempfile::tempdir().unwrap();
    let mut node = started(home.path(), &[]).await;
    let mut wiki = server(home.path(), "wiki");
    wiki["args"].as_array_mut().unwrap().push("--child".into());
    applies(&node, &json!({"name": "Acme", "mcp_servers": {"wiki": wiki}}), &[]).await;
    until_servers(&node, "it runs", SOON, |rows| all_run(rows, 1)).await;
    assert_eq!(processes(home.path()), 4, "the node, the guard, the server and its child");
    node.signal(Signal::INT);
    assert_eq!((node.ended().await, processes(home.path())), (Some(0), 0));
    assert_eq!(node.read("wiki/notes"), "began with no key\nended\n");

    let mut node = started(home.path(), &[]).await;
    until_servers(&node, "it runs again", SOON, |rows| all_run(rows, 1)).await;
    node.signal(Signal::KILL);
    assert_eq!(node.ended().await, None);
    let by = node.env.now() + Duration::from_secs(5);
    while processes(home.path()) > 0 {
        assert!(node.env.now() < by, "{} processes are left", processes(home.path()));
        node.env.sleep(Duration::from_millis(20)).await;
    }
}

#[tokio::test]
async fn node_without_seats_starts_no_server() {
    let home = tempfile::tempdir().unwrap();
    let node = started(home.path(), &["--roles", "workers,data"]).await;
    let servers = json!({"wiki": server(home.path(), "wiki"), "none": {"command": "/no/such/program"}});
    applies(&node, &json!({"name": "Acme", "mcp_servers": servers}), &[]).await;
    let fleet = node.get("/query/fleet").await.unwrap().1;
    assert!(fleet["nodes"][0]["roles"].is_array() && fleet["nodes"][0]["mcp"].is_null(), "{fleet}");
    assert_eq!((processes(home.path()), node.read("wiki/notes")), (1, String::new()));
}
