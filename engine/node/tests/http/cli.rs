//! `crewlet config` and `crewlet explain` against a running node.

use std::os::unix::process::ExitStatusExt;
use std::process::Stdio;

use tokio::io::AsyncWriteExt;
use tokio::process::Command;

use super::*;

/// The exit code, the output and the messages.
pub(super) type Ended = (i32, String, String);

pub(super) async fn run(node: &Served, args: &[&str], input: &str) -> Ended {
    run_with(args, &[("CREWLET_API", &node.url), ("CREWLET_API_TOKEN", TOKEN)], input).await
}

/// Runs a command that finds nothing but these variables.
pub(super) async fn run_with(args: &[&str], variables: &[(&str, &str)], input: &str) -> Ended {
    let mut command = Command::new(env!("CARGO_BIN_EXE_crewlet"));
    command.args(args).env_clear().envs(variables.iter().copied());
    let mut child = command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
    // A command that reads no input may have ended.
    let _unread = child.stdin.take().unwrap().write_all(input.as_bytes()).await;
    let output = child.wait_with_output().await.unwrap();
    let text = |bytes: Vec<u8>| String::from_utf8(bytes).unwrap();
    (output.status.code().unwrap(), text(output.stdout), text(output.stderr))
}

const PLAN: &str =
    "seats added: bob\nseats removed: ada\n`crewlet config apply` needs --allow-removal: 100 % of the seats go\n";

#[tokio::test]
async fn configuration_is_applied_shown_and_undone() {
    let node = Served::start().await;
    let (exit, output, messages) =
        run(&node, &["config", "apply", "-", "--wait"], "name: one\nroles: {ada: {}}\n").await;
    assert_eq!(exit, 0, "{messages}");
    assert!(output.contains("is active, epoch") && output.contains("n1: applied"), "{output}");
    let (exit, output, _) = run(&node, &["config", "show"], "").await;
    assert_eq!((exit, serde_json::from_str::<Value>(&output).unwrap()), (0, company("one")));
    let (exit, output, _) = run(&node, &["config", "plan", "-"], "name: one\nroles: {bob: {}}\n").await;
    assert_eq!((exit, &*output), (0, PLAN));
    let (exit, _, messages) = run(&node, &["config", "apply", "-"], "name: one\nroles: {bob: {}}\n").await;
    assert!(exit == 3 && messages.contains("--allow-removal"), "{exit} {messages}");
    let change = ["config", "apply", "-", "--summary", "two", "--confirm-within", "10m"];
    assert_eq!(run(&node, &change, "name: two\nroles: {ada: {}}\n").await.0, 0);
    assert!(run(&node, &["config", "confirm"], "").await.1.starts_with("confirmed"));
    let (_, output, _) = run(&node, &["config", "revisions", "--output", "json"], "").await;
    let newest = serde_json::from_str::<Value>(&output).unwrap()["revisions"][0].clone();
    assert_eq!((&newest["summary"], &newest["created_by"]), (&json!("two"), &json!("ada")));
    let (_, diff, _) = run(&node, &["config", "diff", newest["id"].as_str().unwrap()], "").await;
    assert!(diff.contains("-  \"name\": \"one\"") && diff.contains("+  \"name\": \"two\""), "{diff}");
    assert_eq!(run(&node, &["config", "undo", "--wait"], "").await.0, 0);
    assert_eq!(node.get("/config").await.1["name"], "one");
    let (exit, _, messages) = run(&node, &["config", "apply", "-"], "name: two\nroles: {ada: {}}\n").await;
    assert!(exit == 3 && messages.contains("--again"), "{exit} {messages}");
    assert_eq!(run(&node, &["config", "reload", "--wait"], "").await.0, 0);
    let (exit, output, _) = run(&node, &["explain", "n1"], "").await;
    assert!(exit == 0 && output.starts_with("n1 serves epoch"), "{output}");
    let (exit, output, _) = run(&node, &["explain", "seat", "ada"], "").await;
    assert!(exit == 0 && output.contains("n1") && output.contains("yes"), "{output}");
}

#[tokio::test]
async fn each_result_has_its_exit_code() {
    let node = Served::start().await;
    run(&node, &["config", "apply", "-"], "name: one\n").await;
    let (exit, _, messages) = run(&node, &["config", "apply", "-"], "name: bad\n").await;
    assert!(exit == 11 && messages.contains("n1: this company is bad"), "{exit} {messages}");
    let (exit, output, _) = run(&node, &["config", "apply", "-", "--force", "--wait"], "name: bad\n").await;
    assert!(exit == 11 && output.contains("n1: failed"), "{exit} {output}");
    run(&node, &["config", "undo", "--wait"], "").await;
    let (_, output, _) = run(&node, &["config", "revisions"], "").await;
    let rows = Vec::from_iter(output.lines());
    assert!(
        rows[1].contains("  failed on 1 of 1 nodes, undone by ada  ") && rows[2].contains("  active  "),
        "{output}"
    );
    let (exit, _, messages) = run(&node, &["config", "apply", "-"], "name: [\n").await;
    assert!(exit == 2 && messages.contains("<stdin>:1:7: unclosed bracket"), "{exit} {messages}");
    let (exit, _, messages) = run(&node, &["config", "apply", "-"], "nmae: one\n").await;
    assert!(exit == 2 && messages.contains("nmae: unknown key; did you mean name?"), "{exit} {messages}");
    assert_eq!(run(&node, &["config", "apply", "/no/such/file"], "").await.0, 2);
    assert_eq!(run(&node, &["explain", "n9"], "").await.0, 1);
    assert_eq!(run(&node, &["explain", "seat", "adda"], "").await.0, 1);
    assert_eq!(run(&node, &["explain", "n1", "n2"], "").await.0, 2);
    assert_eq!(run(&node, &["config", "diff", "cfg-0"], "").await.0, 1);
    let (exit, _, messages) = run(&node, &["--api", "http://127.0.0.1:1", "config", "show"], "").await;
    assert!(exit == 2, "options follow the command: {messages}");
    let (exit, _, messages) = run(&node, &["config", "--api", "http://127.0.0.1:1", "show"], "").await;
    assert!(exit == 4 && messages.contains("crewlet run"), "{exit} {messages}");
}

#[tokio::test]
async fn fleet_events_and_budgets_are_tables_that_show_what_is_unknown() {
    let node = Served::start().await;
    let (exit, fleet, messages) = run(&node, &["fleet"], "").await;
    assert_eq!(exit, 0, "{messages}");
    assert!(fleet.starts_with("NODE") && fleet.ends_with("The current epoch is -.\n"), "{fleet}");
    let row: Vec<&str> = fleet.lines().nth(1).unwrap().split_whitespace().collect();
    assert_eq!(&row[..5], ["n1", "-", "-", "0", "-"], "nothing was applied, and no seat is held");
    assert_eq!(run(&node, &["budgets"], "").await.0, 4, "a node without a company knows no budgets");

    run(&node, &["config", "apply", "-", "--wait"], "name: one\nbudget: {day: 900}\nroles: {ada: {}}\n").await;
    let (exit, budgets, _) = run(&node, &["budgets"], "").await;
    assert!(exit == 0 && budgets.lines().any(|line| line.starts_with("(company)  day     0      900")), "{budgets}");
    assert!(budgets.lines().any(|line| line.starts_with("(company)  week    0      no limit")), "{budgets}");
    assert!(budgets.lines().next().unwrap().contains("RESETS AT"), "{budgets}");
    let (exit, events, _) = run(&node, &["events", "--type", "config_revision_applied", "--limit", "1"], "").await;
    assert_eq!((exit, events.lines().count()), (0, 2), "{events}");
    let id = events.lines().nth(1).unwrap().split_whitespace().nth(4).unwrap();
    let (_, event, _) = run(&node, &["events", id, "--output", "json"], "").await;
    assert_eq!(serde_json::from_str::<Value>(&event).unwrap()["payload"]["status"], "ok", "{event}");
    assert_eq!(run(&node, &["events", "--source", "n9"], "").await.1.lines().count(), 1, "the heads alone");
}

/// Waits until a company is active, and then does something to it.
async fn when_active(node: &Served, name: &str, then: impl AsyncFnOnce()) {
    let by = node.env.now() + Duration::from_secs(10);
    while node.get("/config").await.1["name"] != name {
        assert!(node.env.now() < by, "{name} becomes active");
        node.env.sleep(Duration::from_millis(20)).await;
    }
    then().await;
}

/// A pipeline can tell these results apart.
#[tokio::test]
async fn wait_ends_with_what_became_of_the_change() {
    let node = Served::start().await;
    let first = node.put(&company("one")).await.1;
    node.until(|health| health["applied_epoch"] == first["epoch"]).await;
    let apply = ["config", "apply", "-", "--force", "--wait"];
    let (exit, _, messages) = run(&node, &["config", "apply", "-"], "name: slow\nroles: {ada: {}}\n").await;
    assert!(exit == 4 && messages.contains("n1: unknown"), "{exit} {messages}");

    let undo = async || assert_eq!(answer(node.request(Method::POST, "/config/undo")).await.0, StatusCode::CREATED);
    let (ended, ()) =
        tokio::join!(run(&node, &apply, "name: slow\nroles: {ada: {}}\n"), when_active(&node, "slow", undo));
    assert_eq!(ended.0, 12, "{ended:?}");

    let supersede = async || assert_eq!(node.put(&company("two")).await.0, StatusCode::CREATED);
    let (ended, ()) =
        tokio::join!(run(&node, &apply, "name: slower\nroles: {ada: {}}\n"), when_active(&node, "slower", supersede));
    assert_eq!(ended.0, 13, "{ended:?}");

    let within = [&apply[..], &["--wait-within", "500ms"]].concat();
    let (exit, _, messages) = run(&node, &within, "name: slow again\nroles: {ada: {}}\n").await;
    assert!(exit == 4 && messages.contains("n1: unknown"), "{exit} {messages}");
}

/// `head` ends before the command does.
#[tokio::test]
async fn closed_output_is_no_error() {
    let node = Served::start().await;
    for n in 0..30 {
        node.put(&company(&format!("c{n}"))).await;
    }
    let script = format!("{} config revisions 2>&1 | head -1; echo ${{PIPESTATUS[0]}}", env!("CARGO_BIN_EXE_crewlet"));
    for script in [script.clone(), script.replace("revisions", "apply /no/such/file")] {
        let mut shell = Command::new("bash");
        shell.args(["-c", &script]).env("CREWLET_API", &node.url).env("CREWLET_API_TOKEN", TOKEN);
        let output = String::from_utf8(shell.output().await.unwrap().stdout).unwrap();
        let lines: Vec<&str> = output.lines().collect();
        assert!(lines.len() == 2 && !output.contains("panic"), "{output}");
        assert!(["0", "2"].contains(&lines[1]), "{output}");
    }
}

#[tokio::test]
async fn every_shell_completes_every_command() {
    for shell in ["bash", "zsh", "fish"] {
        let (exit, script, _) = run_with(&["completions", shell], &[], "").await;
        assert_eq!(exit, 0);
        for word in ["secrets", "rekey", "confirm-within", "fleet"] {
            assert!(script.contains(word), "{shell}: {word}");
        }
    }
}

/// `crewlet run` makes the token, and the commands beside it find it.
#[tokio::test]
async fn token_of_this_machines_node_is_found() {
    let node = Served::start().await;
    let data = tempfile::tempdir().unwrap();
    let (data, file) = (data.path().to_str().unwrap(), data.path().join("crewlet/api-token"));
    let show = async |api: &str| {
        run_with(&["config", "revisions"], &[("CREWLET_API", api), ("XDG_DATA_HOME", data)], "").await
    };
    let (exit, _, messages) = show(&node.url).await;
    assert!(exit == 3 && messages.contains("CREWLET_API_TOKEN"), "{exit} {messages}");
    std::fs::create_dir(file.parent().unwrap()).unwrap();
    std::fs::write(&file, format!("{TOKEN}\n")).unwrap();
    assert_eq!(show(&node.url).await.0, 0);
}

/// A shell reports 128 and the signal's number.
#[tokio::test]
async fn terminated_command_ends_with_its_signal() {
    let mut command = Command::new(env!("CARGO_BIN_EXE_crewlet"));
    let mut child = command.args(["secrets", "set", "KEY"]).stdin(Stdio::piped()).kill_on_drop(true).spawn().unwrap();
    let pid = rustix::process::Pid::from_raw(child.id().unwrap().try_into().unwrap()).unwrap();
    rustix::process::kill_process(pid, rustix::process::Signal::TERM).unwrap();
    assert_eq!(child.wait().await.unwrap().signal(), Some(15));
}

#[tokio::test]
async fn forget_key_succeeds_when_another_node_finds_no_record_left() {
    let is_first = Arc::new(std::sync::atomic::AtomicBool::new(true));
    let balancer = axum::Router::new().fallback(move || {
        std::future::ready(if is_first.swap(false, std::sync::atomic::Ordering::Relaxed) {
            (StatusCode::OK, r#"{"key_id": "lost", "deleted": 7, "more": true}"#)
        } else {
            (StatusCode::NOT_FOUND, r#"{"error": "no_such_key"}"#)
        })
    });
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = format!("http://{}", listener.local_addr().unwrap());
    let _serving = tasks::spawn(async move { axum::serve(listener, balancer).await.unwrap() });
    for expected in [(0, "lost is given up, and 7 records are deleted\n"), (1, "")] {
        let (exit, output, messages) =
            run_with(&["secrets", "forget-key", "lost"], &[("CREWLET_API", &url), ("CREWLET_API_TOKEN", TOKEN)], "")
                .await;
        assert_eq!((exit, &*output), expected, "{messages}");
    }
}

#[tokio::test]
async fn undo_and_confirm_refuse_another_revision_and_undo_names_what_it_undid() {
    let node = Served::start().await;
    let activate = async |args: &[&str], input: &str| {
        let (exit, output, messages) = run(&node, &[&["config"], args, &["--output", "json"]].concat(), input).await;
        assert_eq!(exit, 0, "{messages}");
        serde_json::from_str::<Value>(&output).unwrap()["revision_id"].as_str().unwrap().to_owned()
    };
    let good = activate(&["apply", "-"], "name: good\n").await;
    let worse = activate(&["apply", "-", "--confirm-within", "10m"], "name: worse\n").await;
    let reverted = activate(&["revert", &good, "--if-revision", &worse], "").await;
    for command in [&["undo"][..], &["confirm"], &["revert", &worse]] {
        let (exit, _, messages) = run(&node, &[&["config"], command, &["--if-revision", &worse]].concat(), "").await;
        assert!(exit == 3 && messages.contains(&reverted), "{command:?}: {exit} {messages}");
        assert_eq!(node.get("/config").await.1["name"], "good");
    }
    let (exit, output, messages) = run(&node, &["config", "undo", "--if-revision", &reverted], "").await;
    assert!(exit == 0 && output.starts_with(&format!("{worse} is active")), "{exit} {output}");
    assert!(messages.starts_with(&format!("Undone: {reverted} by ada: ")) && messages.contains(&good), "{messages}");
}
