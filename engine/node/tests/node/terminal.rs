//! No command of `crewlet` lets a text command the terminal or forge a line. A scripted node puts such text into every field.

use std::path::Path;
use std::process::Stdio;

use axum::http::{Method, StatusCode, Uri};
use engine::env::Env;
use engine::tasks::{self, Task};
use serde_json::{Value, json};
use tokio::net::TcpListener;
use tokio::process::Command;

/// ESC, BEL, CR, a C1 control, a right-to-left override, and a line of its own.
const HOSTILE: &str = "\u{1b}[2J\u{7}\r\u{9b}\u{202e}x\nFORGED";
const ESCAPED: &str = r"\u{1b}[2J\u{7}\r\u{9b}\u{202e}x";

const AT: &str = "2026-01-02T03:04:05Z";

/// Every command, with `@` for the hostile text, and how often its output has that text at least.
const COMMANDS: &[(&str, usize)] = &[
    ("backup @", 3),
    ("restore @", 1),
    ("backup --verify @/absent", 1),
    ("broker --sync-interval @", 1),
    ("budgets", 2),
    ("budgets show", 2),
    ("changes", 3),
    ("check @/absent", 1),
    ("completions @", 1),
    ("config activate @", 2),
    ("config apply @.json --wait", 4),
    ("config confirm", 0),
    ("config diff @", 1),
    ("config export", 0),
    ("config import @.json --wait", 4),
    ("config plan @.json", 5),
    ("config plan @/absent", 1),
    ("config rekey", 3),
    ("config reload", 2),
    ("config revert @", 2),
    ("config revisions", 4),
    ("config schema", 0),
    ("config show", 0),
    ("config undo", 2),
    ("conversations erase k", 1),
    ("conversations list @", 1),
    ("conversations show @ k", 2),
    ("drain @", 1),
    ("events", 4),
    ("events @", 0),
    ("explain @", 1),
    ("explain seat @", 9),
    ("fleet", 21),
    ("init @/absent --renew", 1),
    ("integrations connect @", 1),
    ("integrations disconnect @", 1),
    ("integrations list", 9),
    ("join-credential @/absent", 1),
    ("leases", 3),
    ("leases bar @ 1", 1),
    ("leases end @ 1 --force", 1),
    ("lock a --url nats://127.0.0.1:1 --token-file @/absent -- true", 1),
    ("ok-to-stop @", 2),
    ("recover @/absent.toml", 1),
    ("reload @/absent", 1),
    ("lead @", 1),
    ("retire @", 2),
    ("run @/absent.toml", 1),
    ("run --company @/absent", 1),
    ("schedules runs", 5),
    ("seats dead-letters", 4),
    ("seats drop @ @", 1),
    ("seats log @", 7),
    ("seats pause @ --why @", 2),
    ("seats replay @ @", 2),
    ("seats resume @", 1),
    ("seats retry @", 1),
    ("seats send @ @", 1),
    ("seats show @ @", 7),
    ("secrets forget-key @", 1),
    ("secrets keygen", 0),
    ("secrets list", 3),
    ("secrets rekey", 3),
    ("secrets set @ --file @.json", 1),
    ("secrets unset @", 1),
    ("store", 1),
    ("store retention 2d", 0),
];

/// The commands that print a text of several lines as it is.
const WITH_LINES: [&str; 2] = ["config diff", "seats show"];

/// The reply of a route, with `t` in every text.
fn reply(method: &Method, path: &str, t: &str) -> Value {
    let wait = json!({"reason": "budget", "why": t, "since": AT});
    let pause = json!({"seat": t, "by": t, "why": t, "at": AT, "turn_stopped": false});
    let brake = json!({"seat": t, "until": AT, "ended": [t]});
    let event =
        json!({"id": t, "type": t, "source": t, "timestamp": AT, "failed": false, "summary": t, "payload": {t: t}});
    let path: Vec<&str> = path.split('/').skip(1).collect();
    match path[..] {
        ["backup", _] => json!({"at": AT, "records": 0, "highest": 0, "key_ids": [], "next": null}),
        ["backup-keys"] => json!({"proofs": {}, "needs": t, "lacked": t}),
        ["backup-record"] => json!({}),
        ["restore", _, "finish"] => json!({"floor": 1, "revision": t, "epoch": 1}),
        ["budgets"] => json!([{"seat": t, "windows": [{"period": t, "ends_at": AT, "spent": 1}]}]),
        ["query", "changes"] => {
            json!({"changes": [{"node": t, "at": AT, "kind": "seat_paused", "names": [t], "why": t}]})
        }
        ["config"] if method == Method::GET => json!({"name": t, t: [t]}),
        ["config"] | ["config", "undo" | "reload"] | ["config", "revisions", _, "revert" | "activate"] => {
            json!({"revision_id": t, "epoch": 1, "warnings": [t]})
        }
        ["config", "confirm"] => json!({"confirmed": true}),
        ["config", "rollout"] => json!({"progress": "converged", "nodes": [{"node": t, "applied": false, "error": t}]}),
        ["config", "plan"] => json!({
            "seats_before": 100, "seats_added": [t], "seats_removed": [t], "seats_moved": [], "children": [],
            "own_children_outdated": [t], "budgets": [{"seat": t, "period": t, "from": 1}], "agents_changed": [t],
        }),
        ["config", "revisions"] => json!({"total": 1, "revisions": [
            {"id": t, "created_by": t, "created_by_kind": t, "source": t, "summary": t, "created_at": AT},
        ]}),
        ["query", "events"] => json!({"events": [event]}),
        ["events", _] => event,
        ["query", "scheduled-runs"] => json!({
            "runs": [{"seat": t, "schedule": t, "delivery": t, "node": t, "due_at": AT, "fired_at": AT}], "nodes": [t],
        }),
        ["query", "nodes", _, "posture"] => json!({"node": t, "text": t}),
        ["query", "nodes", _, "stop"] => {
            json!({"node": t, "may_stop": "no", "reasons": [{"may_stop": "no", "why": t}]})
        }
        ["query", "seats", _, "placement"] => json!({
            "seat": t, "holder": t, "paused": pause, "braked": brake, "waiting": 1,
            "nodes": [{"node": t, "may_hold": false, "why": t}], "work": {"running": [t], "wait": wait},
        }),
        ["query", "fleet"] => json!({
            "nodes": [{
                "id": t, "roles": [t], "labels": {t: t}, "config_error": t,
                "mcp": [{
                    "server": t, "shared": true, "state": "failed", "running": 0, "failed": 1, "tools": 0, "error": t, "since": AT,
                }],
                "waits": [{"reason": "budget", "why": t, "since": AT, "count": 1, "seats": [t]}],
            }],
            "seats": [], "duties": [], "this_node": t, "free": [t], "unplaceable": [{"name": t, "why": t}],
            "paused": [pause], "braked": [brake], "margin": {"reasons": [t]},
            "missing_roles": [{"role": t, "detail": t}],
            "faults": {t: [{"kind": "log_dropped", "subject": t, "detail": t, "since": AT}]},
        }),
        ["integrations"] => json!({"integrations": [{
            "name": t, "seat": t, "phase": t, "address": t, "node": t, "findings": [{"kind": t, "detail": t}],
            "disconnect": {"by": t, "at": AT},
        }]}),
        ["integrations", _, _] => json!({"name": t, "phase": "pending", "findings": []}),
        ["leases"] => {
            json!({"version": t, "leases": [{"name": t, "holder": t, "token": 1, "ends_at": AT, "value": t}]})
        }
        ["leases", _, _] => json!({"name": t, "token": 1, "ends_in_ms": 1}),
        ["members", _, "lead"] => json!({"buckets": 24, "moved": 1}),
        ["members", _, "retire"] => json!({"removed": true, "members": [t]}),
        ["store"] => json!({"buckets": [{"name": t, "records": 1, "bytes": 1}]}),
        ["store", "retention"] => json!({"retention_seconds": 172_800}),
        ["dead-letters"] => json!({"dead_letters": [
            {"seat": t, "id": t, "from": t, "text": t, "at": AT, "error": t, "given_up_at": AT},
        ]}),
        ["conversations", _] => json!({"conversation": t, "seats": [t]}),
        ["seats", _, "conversations"] => json!({"conversations": [{"conversation": t, "exchanges": 1, "last_at": AT}]}),
        ["seats", _, "conversations", _] => {
            json!({"seat": t, "conversation": t, "exchanges": [{"at": AT, "asked": t, "replied": t}]})
        }
        ["seats", _, "drop"] => json!({"dropped": 0, "absent": [t], "left": []}),
        ["seats", _, "log"] => json!({
            "seat": t, "exchanges": [{"at": AT, "asked": t, "replied": t}], "waiting_count": 1, "dead_letter_count": 1,
            "waiting": [{"id": t, "from": t, "at": AT, "text": t, "waiting": wait}],
            "dead_letters": [{"id": t, "given_up_at": AT, "error": t}],
        }),
        ["seats", _, "pause"] => json!({"seat": t, "holder": t, "confirmed": true, "has_turn": false}),
        ["seats", _, "messages"] => json!({"id": t}),
        ["seats", _, "messages", _] => json!({"seat": t, "id": t, "outcome": {
            "end": "dead_letter", "at": AT, "reply": t, "error": t, "calls_left_out": 0, "missing_servers": [t],
            "calls": [{"id": t, "tool": t, "result": "unknown"}],
        }}),
        ["keys", _] => json!({"key_id": t, "deleted": 1, "more": false}),
        ["rekey"] => json!({"key_id": t, "sealed": 1, "more": false, "left": [{"what": t, "why": t}]}),
        ["secrets"] => json!({"secrets": [{"name": t, "set_by": t, "set_at": AT, "key_id": t}]}),
        _ => Value::Null,
    }
}

/// A scripted node, and a directory with a document under a hostile name.
struct Script {
    url: String,
    dir: tempfile::TempDir,
    _serving: Task<()>,
}

impl Script {
    async fn start(text: String, refuses: bool) -> Script {
        let answer = async move |method: Method, uri: Uri, _body: axum::body::Bytes| match uri.path() {
            _ if refuses => {
                let t = &text;
                let problems = json!([{"path": t, "rule": t}, {"node": t, "verdict": t}, {t: t}]);
                (StatusCode::CONFLICT, json!({"error": t, "detail": t, "hint": t, "problems": problems}).to_string())
            }
            path if path.ends_with("/diff") => (StatusCode::OK, format!("+{text}\n")),
            path => (StatusCode::OK, format!("{}\n", reply(&method, path, &text))),
        };
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let url = format!("http://{}", listener.local_addr().unwrap());
        let routes = axum::Router::new().fallback(answer);
        let options = crewlet::http::server::ServeOptions::default();
        let serve = crewlet::http::server::serve(Env::system(), listener, routes, std::future::pending(), options);
        let dir = tempfile::tempdir().unwrap();
        std::fs::write(dir.path().join(format!("{HOSTILE}.json")), r#"{"name": "acme"}"#).unwrap();
        Script { url, dir, _serving: tasks::spawn(serve) }
    }

    /// The exit code, the output and the messages of a command line.
    async fn run(&self, line: &str) -> (Option<i32>, String, String) {
        let mut command = Command::new(env!("CARGO_BIN_EXE_crewlet"));
        command.args(line.split_whitespace().map(|word| word.replace('@', HOSTILE))).current_dir(self.dir.path());
        command.env_clear().env("CREWLET_API", &self.url).stdin(Stdio::null());
        let output = command.output().await.unwrap();
        (output.status.code(), String::from_utf8(output.stdout).unwrap(), String::from_utf8(output.stderr).unwrap())
    }
}

/// What is wrong with the output of a command.
fn harm(line: &str, output: &str, messages: &str) -> Option<String> {
    let text = format!("{output}{messages}");
    let is_raw = text.contains(['\u{1b}', '\u{7}', '\r', '\u{9b}', '\u{202e}']);
    let of_fields = if WITH_LINES.iter().any(|command| line.starts_with(command)) { messages } else { &text };
    let is_forged = of_fields.lines().any(|line| line.trim_start().starts_with("FORGED"));
    (is_raw || is_forged).then(|| format!("{line}: {text:?}"))
}

/// ESC, BEL, CR and a line end in summaries, reasons, ids, labels, a provider's errors, arguments and file names.
#[tokio::test]
async fn every_command_escapes_every_field() {
    let (node, mut wrong) = (Script::start(HOSTILE.to_owned(), false).await, Vec::new());
    for (line, times) in COMMANDS {
        let (_, output, messages) = node.run(line).await;
        wrong.extend(harm(line, &output, &messages));
        let text = output + &messages;
        // Some errors quote a name, and so escape it again.
        if text.replace(r"\\", r"\").matches(ESCAPED).count() < *times {
            wrong.push(format!("{line} shows fewer than {times} fields: {text}"));
        }
    }
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
}

#[tokio::test]
async fn every_command_escapes_a_refusal() {
    let (node, mut wrong, mut refused) = (Script::start(HOSTILE.to_owned(), true).await, Vec::new(), 0);
    for (line, _) in COMMANDS {
        let (exit, output, messages) = node.run(line).await;
        refused += usize::from(exit == Some(3) && messages.contains(ESCAPED));
        wrong.extend(harm(line, &output, &messages));
    }
    assert!(wrong.is_empty() && refused >= 30, "{refused} refusals: {}", wrong.join("\n"));
}

#[tokio::test]
async fn json_output_is_exact_and_commands_no_terminal() {
    let node = Script::start(HOSTILE.to_owned(), false).await;
    for (line, path) in [
        ("config export", "/config"),
        ("config show", "/config"),
        ("config show --output json", "/config"),
        ("events e1", "/events/e1"),
        ("fleet --output json", "/query/fleet"),
        ("seats log ada --output json", "/seats/ada/log"),
    ] {
        let (_, output, _) = node.run(line).await;
        assert_eq!(harm(line, &output, ""), None);
        assert_eq!(serde_json::from_str::<Value>(&output).unwrap(), reply(&Method::GET, path, HOSTILE), "{line}");
    }
}

/// A label of 70,000 characters, which is above the widest format of Rust.
#[tokio::test]
async fn table_with_a_huge_field_is_printed() {
    let node = Script::start("L".repeat(70_000), false).await;
    for line in ["explain seat ada", "fleet", "budgets", "changes", "events", "config revisions", "secrets list"] {
        let (exit, output, messages) = node.run(line).await;
        assert_eq!(exit, Some(0), "{line}: {messages}");
        assert!(output.lines().next().unwrap().len() < 100, "{line} pads its head");
        assert!(output.lines().nth(1).unwrap().contains("… (69000 more characters)"), "{line}");
    }
}

#[tokio::test]
async fn list_of_commands_is_complete() {
    let (node, mut left, mut found) = (Script::start(String::new(), true).await, vec![String::new()], 0);
    while let Some(command) = left.pop() {
        let (_, help, _) = node.run(&format!("{command} -h")).await;
        let below = help.lines().skip_while(|line| *line != "Commands:").skip(1).take_while(|line| !line.is_empty());
        let below: Vec<&str> = below.filter_map(|line| line.split_whitespace().next()).collect();
        let is_listed = COMMANDS.iter().any(|(line, _)| format!("{line} ").starts_with(&command));
        assert!(is_listed, "add `{command}` to COMMANDS");
        found += usize::from(below.is_empty());
        left.extend(below.iter().filter(|name| **name != "help").map(|name| format!("{command}{name} ")));
    }
    assert!(found >= 35, "only {found} commands were found");
}

/// The files below `dir` that write to a standard stream by themselves.
fn writers(dir: &Path, found: &mut Vec<String>) {
    for path in std::fs::read_dir(dir).unwrap().map(|entry| entry.unwrap().path()) {
        if path.file_stem().unwrap() == "tests" {
            continue;
        } else if path.is_dir() {
            writers(&path, found);
        } else {
            let text = std::fs::read_to_string(&path).unwrap();
            let code = text.split("#[cfg(test)]\nmod tests").next().unwrap().replace("of_stdout()", "");
            if ["stdout()", "stderr()", "print!(", "println!("].iter().any(|call| code.contains(call)) {
                found.push(path.to_str().unwrap().to_owned());
            }
        }
    }
}

/// A new command then cannot forget to escape.
#[test]
fn only_the_sinks_write_to_a_terminal() {
    let mut found = Vec::new();
    ["src", "../../loadgen/src"].into_iter().for_each(|dir| writers(Path::new(dir), &mut found));
    let sinks = ["src/cli/output.rs", "src/observe/log.rs", "loadgen/src/support/console.rs", "loadgen/src/cli/log.rs"];
    // They print the brokers' address, measure the terminal, speak MCP, and report a simulation in a test.
    let others = ["src/cli/broker.rs", "loadgen/src/results/table.rs", "loadgen/src/nodes/tool.rs", "src/sim/batch.rs"];
    found.retain(|path| !sinks.iter().chain(&others).any(|known| path.trim_start_matches("../../") == *known));
    assert_eq!(found, [""; 0], "print through the functions of {sinks:?}");
}
