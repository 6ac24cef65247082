//! The command lines that the specification quotes, typed against a real node.

use std::path::Path;
use std::time::Duration;

use kit::{Fleet, Node, ROUTED, TOKEN, free_port};
use rustix::process::Signal;
use serde_json::{Value, json};
use tokio::net::UnixDatagram;
use tokio::process::Command;

/// A line of a shell, with `crewlet` on its path. Returns the exit code, the output and the messages.
async fn typed(dir: &Path, api: &str, line: &str) -> (i32, String, String) {
    let programs = Path::new(env!("CARGO_BIN_EXE_crewlet")).parent().unwrap();
    let mut shell = Command::new("bash");
    shell.args(["-c", line]).current_dir(dir).env_clear().env("PATH", format!("{}:/usr/bin:/bin", programs.display()));
    shell.env("HOME", dir).env("USER", "grace").env("CREWLET_API", api).env("CREWLET_API_TOKEN", TOKEN);
    let ended = shell.output().await.unwrap();
    (ended.status.code().unwrap(), String::from_utf8(ended.stdout).unwrap(), String::from_utf8(ended.stderr).unwrap())
}

/// The output of a line that must succeed.
async fn done(node: &Node, line: &str) -> String {
    let (exit, output, messages) = typed(&node.home, &node.url, line).await;
    assert_eq!(exit, 0, "{line}: {output}{messages}");
    output
}

async fn data(node: &Node, line: &str) -> Value {
    serde_json::from_str(&done(node, line).await).unwrap()
}

/// The active revision and its epoch.
async fn pointer(node: &Node) -> (String, u64) {
    let (_, active) = node.get("/config/rollout/active").await.unwrap();
    (active["revision"].as_str().unwrap().to_owned(), active["epoch"].as_u64().unwrap())
}

async fn history(node: &Node) -> Vec<Value> {
    node.get("/config/revisions").await.unwrap().1["revisions"].as_array().unwrap().clone()
}

/// A company with a credential in its text, and one as a reference.
fn company(name: &str, key: &str) -> Value {
    json!({
        "name": name,
        "budget": {"day": 500},
        "providers": {"main": {"base_url": "https://llm.example.com/v1", "model": "m", "api_keys": [key, "${KEY}"]}},
        "roles": {"ada": {}},
    })
}

const KEY: [(&str, &str); 1] = [("KEY", "the value of a variable")];

/// The file of a lone node, and the companies `one.json` and `two.json` beside it.
fn prepared(dir: &Path) -> Fleet {
    let mut fleet = Fleet::new(dir, 1);
    fleet.files[0]["coordination"] = json!({"type": "local"});
    std::fs::create_dir_all(fleet.home(0)).unwrap();
    let files = [("one.json", company("one", "sk-one")), ("two.json", company("two", "sk-two"))];
    for (name, value) in files.into_iter().chain([("node.yaml", fleet.files[0].clone())]) {
        std::fs::write(fleet.home(0).join(name), value.to_string()).unwrap();
    }
    fleet
}

async fn joined(fleet: &Fleet, variables: &[(&str, &str)]) -> Node {
    let node = fleet.start(0, variables);
    node.shows("/query/fleet", |fleet| fleet["nodes"][0]["owner"].is_string()).await;
    node
}

#[tokio::test]
async fn import_goes_to_the_database_of_a_stopped_node_and_through_a_running_one() {
    let dir = tempfile::tempdir().unwrap();
    let fleet = prepared(dir.path());
    // The node file names the node. No process listens at the address of the environment.
    let nowhere = format!("http://127.0.0.1:{}", free_port());
    let import = async |rest: &str| {
        typed(&fleet.home(0), &nowhere, &format!("crewlet config import {rest} --node-file node.yaml")).await
    };
    let (exit, output, messages) = import("one.json").await;
    assert!(
        exit == 0 && output.contains("is stored in") && messages.contains("at its next start"),
        "{output}{messages}"
    );
    let (exit, output, messages) = import("one.json").await;
    assert_eq!((exit, &*output), (0, "unchanged: nothing was written\n"), "{messages}");
    let (exit, _, messages) = import("two.json --wait").await;
    assert!(exit == 4 && messages.contains("the node is stopped"), "{exit} {messages}");

    let node = joined(&fleet, &KEY).await;
    node.until("it serves the import", ROUTED, |health| health["configured"] == true).await;
    let (first, rows) = (pointer(&node).await, history(&node).await);
    let origin = ["created_by", "created_by_kind", "source", "summary"].map(|field| rows[0][field].as_str().unwrap());
    assert_eq!((rows.len(), origin), (1, ["grace", "operator", "import", "import one.json"]));
    assert!(node.read("log").contains("seat_placement_is_process_local"));

    let (exit, output, messages) = import("one.json --wait").await;
    assert_eq!((exit, &*output), (0, "unchanged: nothing was written\nn1: applied\n"), "{messages}");
    assert_eq!((pointer(&node).await, history(&node).await), (first.clone(), rows));
    assert_eq!(
        import("one.json --force --if-revision cfg-other").await.0,
        3,
        "the condition counts for unchanged content too"
    );

    let (exit, output, messages) = import("two.json --summary 'the second' --force").await;
    let second = pointer(&node).await;
    assert_eq!((exit, output), (0, format!("{} is active, epoch {}\n", second.0, second.1)), "{messages}");
    assert!(second.0 != first.0 && second.1 > first.1);
    assert_eq!(history(&node).await[0]["summary"], "the second");

    // A new credential is a change, although its mask is the same.
    std::fs::write(node.home.join("three.json"), company("two", "sk-three").to_string()).unwrap();
    let line = format!("crewlet config import three.json --force --api {}", node.url);
    assert_eq!(typed(&node.home, &nowhere, &line).await.0, 0);
    let third = pointer(&node).await;
    assert_ne!(third.0, second.0);
    done(&node, "crewlet config apply three.json --force").await;
    assert!(pointer(&node).await.1 > third.1, "`apply` activates unchanged content again");
}

#[tokio::test]
async fn export_activate_rekey_and_budgets_show_work_on_a_running_node() {
    let dir = tempfile::tempdir().unwrap();
    let node = joined(&prepared(dir.path()), &KEY).await;
    done(&node, "crewlet config import one.json --force --wait").await;
    let (first, written) = (pointer(&node).await, history(&node).await);

    let (exit, masked, messages) = typed(&node.home, &node.url, "crewlet config export").await;
    assert_eq!(serde_json::from_str::<Value>(&masked).unwrap(), company("one", "<redacted 1>"));
    assert!(exit == 0 && messages.contains("--reveal"), "{exit} {messages}");
    let reads = "crewlet events --type secret_revealed --output json";
    assert_eq!(data(&node, reads).await["events"], json!([]));
    assert_eq!(data(&node, "crewlet config export --reveal").await, company("one", "sk-one"));
    let summary = format!("operator exported revision {} without masks", first.0);
    assert_eq!(data(&node, reads).await["events"][0]["summary"], summary);
    for export in ["export", "export --reveal"] {
        let again = done(&node, &format!("crewlet config {export} | crewlet config import -")).await;
        assert_eq!(again, "unchanged: nothing was written\n");
    }

    let mut epoch = first.1;
    let mut activates = async |line: &str, revision: &str| {
        done(&node, line).await;
        let now = pointer(&node).await;
        assert!(now.0 == revision && now.1 > epoch, "{line}: {now:?} after epoch {epoch}");
        epoch = now.1;
    };
    activates("crewlet config activate", &first.0).await;
    activates(&format!("crewlet config activate {}", first.0), &first.0).await;
    done(&node, "crewlet config import two.json --force --confirm-within 1h").await;
    let second = pointer(&node).await;
    assert_eq!(data(&node, &format!("crewlet config export {} --reveal", first.0)).await, company("one", "sk-one"));
    activates(&format!("crewlet config activate {} --wait", first.0), &first.0).await;
    let rows = history(&node).await;
    assert!(rows.len() == 2 && rows.contains(&written[0]), "it is the same revision: {rows:?}");
    assert_eq!(data(&node, "crewlet config show").await["name"], "one");
    assert_eq!(typed(&node.home, &node.url, "crewlet config activate cfg-absent").await.0, 1);
    activates("crewlet config undo", &second.0).await;

    let before = pointer(&node).await;
    let rekeyed = data(&node, "crewlet config rekey --output json").await;
    assert_eq!(rekeyed["key_id"], data(&node, "crewlet secrets rekey --output json").await["key_id"]);
    assert_eq!((&rekeyed["left"], pointer(&node).await), (&json!([]), before));

    node.serves(&json!(pointer(&node).await.1)).await;
    let budgets = data(&node, "crewlet budgets show --output json").await;
    assert_eq!(budgets[0]["windows"][0]["ceiling"], 500);
    assert!(done(&node, "crewlet budgets show").await.starts_with("SEAT"));
}

#[tokio::test]
#[ignore = "needs curl: .ci/examples installs it"]
async fn curl_reads_the_error_of_a_node_in_the_fleet_and_in_its_event() {
    let dir = tempfile::tempdir().unwrap();
    // Without `KEY`, the apply fails.
    let node = joined(&prepared(dir.path()), &[]).await;
    assert_eq!(typed(&node.home, &node.url, "crewlet config import one.json --force --wait").await.0, 11);
    let (revision, epoch) = pointer(&node).await;
    let curl = async |path: &str| {
        data(&node, &format!(r#"curl -s -H "Authorization: Bearer $CREWLET_API_TOKEN" "$CREWLET_API{path}""#)).await
    };
    let row = curl("/query/fleet").await["nodes"][0].take();
    assert_eq!(
        [&row["id"], &row["config_epoch"], &row["config_status"]],
        [&json!("n1"), &json!(epoch), &json!("error")]
    );
    assert!(row["config_error"].as_str().unwrap().contains("KEY") && row["config_reported_at"].is_string(), "{row}");

    let listed = async || {
        let event = curl("/query/events?type=config_revision_applied&limit=50").await["events"][0].clone();
        if event.is_null() { Err("no event".to_owned()) } else { Ok(event) }
    };
    let event = node.eventually(listed).await;
    assert!(event["source"] == "n1" && event["failed"] == true && event["timestamp"].is_string(), "{event}");
    assert!(event["summary"].as_str().unwrap().contains("not applied") && event.get("payload").is_none(), "{event}");
    let payload = curl(&format!("/events/{}", event["id"].as_str().unwrap())).await["payload"].take();
    let read = ["revision_id", "status", "error", "applied_subsystems"].map(|field| payload[field].clone());
    assert_eq!(read, [json!(revision), json!("error"), row["config_error"].clone(), json!(["secrets"])]);
}

/// A drain may take a third of the TTL in force beyond its turns. The service manager must not kill the node before.
#[tokio::test]
async fn drain_asks_the_service_manager_for_time_by_the_lease_ttl_in_force() {
    let dir = tempfile::tempdir().unwrap();
    let mut fleet = prepared(dir.path());
    let mut asked = Vec::new();
    for ttl in [900, 30] {
        fleet.files[0]["coordination"]["lease_ttl_seconds"] = json!(ttl);
        let path = dir.path().join(ttl.to_string());
        let manager = UnixDatagram::bind(&path).unwrap();
        let mut node = joined(&fleet, &[("NOTIFY_SOCKET", path.to_str().unwrap())]).await;
        let hear = async |state: &str| loop {
            let mut message = [0; 1024];
            let size = node.env.within(node.env.now() + ROUTED, manager.recv(&mut message)).await.unwrap().unwrap();
            let message = String::from_utf8_lossy(&message[..size]).into_owned();
            if message.contains(state) {
                break message;
            }
        };
        hear("READY=1").await;
        node.signal(Signal::INT);
        let stopping = hear("STOPPING=1").await;
        let micros = stopping.lines().find_map(|line| line.strip_prefix("EXTEND_TIMEOUT_USEC=")).unwrap();
        asked.push(Duration::from_micros(micros.parse().unwrap()));
        assert_eq!(node.ended().await, Some(0));
    }
    assert!(asked[0] > Duration::from_secs(300) && asked[1] == asked[0], "{asked:?}");
}
