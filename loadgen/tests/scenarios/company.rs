//! `loadgen company` and `loadgen provider`, tested through the binary.

use std::fs::Permissions;
use std::io::{BufRead, BufReader, Read, Write};
use std::net::TcpStream;
use std::os::unix::fs::PermissionsExt;
use std::process::{Command, Stdio};
use std::time::Duration;

use engine::env::Env;
use rustix::process::Signal;
use serde_json::{Value, json};

use crate::support::{Running, no_anomaly, valid};

#[test]
fn company_on_two_nodes_works_and_charges_every_message_once() {
    let args = "--nodes 2 --seats 6 --rate 10/s --latency 100ms --failing 5 --brokers 1 --duration 5s";
    let ended = Running::scenario("company", args).end();
    assert_eq!(ended.code, Some(0), "{}\n{}", ended.stderr, ended.stdout);
    let report = ended.report();
    valid(&report);
    no_anomaly(&report);
    let ops = &report["ops"];
    // A generator that wakes after the end of the run drops its last messages, and counts them.
    let sent = 50 - ops["send"]["dropped"].as_u64().unwrap();
    assert!(ops["send"]["scheduled"] == 50 && sent > 0, "{ops}");
    assert_eq!((&ops["send"]["ok"], &ops["deliver"]["ok"]), (&json!(sent), &json!(sent)), "{ops}");
    assert_eq!(report["params"]["checks"].as_array().unwrap().len(), 8);
    assert!(
        ended.stdout.contains(&format!("right: {sent} deliveries accepted, {sent} worked, 0 wait")),
        "{}",
        ended.stdout
    );

    let figures = &report["params"]["figures"];
    assert_eq!(figures["deliver_p50_ns"], ops["deliver"]["latency_ok"]["corrected"]["p50_ns"]);
    let held = figures["seats_held_ns"].as_u64().unwrap();
    assert!(0 < held && Some(held) < report["bring_up"]["duration_ns"].as_u64(), "{figures}");
    assert!(ended.stdout.contains("all seats held after "), "{}", ended.stdout);
    if cfg!(target_os = "linux") {
        let load = report["phases"].as_array().unwrap().iter().find(|phase| phase["name"] == "load").unwrap();
        assert_eq!(figures["brokers_cpu_percent"], load["brokers_cpu_percent"]);
        let [cpu, start, end] = ["brokers_cpu_percent", "start_ns", "end_ns"].map(|name| load[name].as_f64().unwrap());
        let each = figures["brokers_cpu_ns_per_message"].as_f64().unwrap();
        assert!((each - cpu / 100.0 * (end - start) / sent as f64).abs() < 2.0, "{figures}\n{load}");
    }
}

#[test]
fn company_with_bound_seats_and_a_template_goes_on_after_a_kill() {
    let args = "--bound --kill --sealed --ceilings --prompt 2000 --nodes 2 --seats 40 --rate 5/s --lease-ttl 8s --brokers 1 --duration 16s";
    // The check `dark` limits how long the takeover lasts.
    let ended = Running::scenario_alone("company", args);
    assert_eq!(ended.code, Some(0), "{}\n{}", ended.stderr, ended.stdout);
    let report = ended.report();
    valid(&report);
    no_anomaly(&report);
    assert_eq!(report["faults"][0]["kind"], "kill");
    assert_eq!(report["ops"]["deliver"]["ok"], report["ops"]["send"]["started"]);
}

#[test]
fn company_whose_node_ends_at_its_start_reports_the_status_and_the_log() {
    let dir = tempfile::tempdir().unwrap();
    let program = dir.path().join("program");
    std::fs::write(&program, "#!/bin/sh\necho 'no such flag' >&2\nexit 2\n").unwrap();
    std::fs::set_permissions(&program, Permissions::from_mode(0o755)).unwrap();
    let args = format!("--nodes 2 --seats 2 --brokers 1 --crewlet {}", program.display());
    let ended = Running::scenario("company", &args).end();
    assert_ne!(ended.code, Some(0));
    assert!(ended.stderr.contains("ended at its start (exit status: 2): no such flag"), "{}", ended.stderr);
}

#[test]
fn company_with_crewlet_starts_that_program_as_the_nodes() {
    let dir = tempfile::tempdir().unwrap();
    let [program, crewlet, started] = ["program", "crewlet", "started"].map(|name| dir.path().join(name));
    std::os::unix::fs::symlink(env!("CARGO_BIN_EXE_loadgen"), &crewlet).unwrap();
    let (started_at, path) = (started.display(), dir.path().display());
    let script = format!("#!/bin/sh\necho \"$1\" >> '{started_at}'\nPATH='{path}':\"$PATH\"\nexec crewlet \"$@\"\n");
    std::fs::write(&program, script).unwrap();
    std::fs::set_permissions(&program, Permissions::from_mode(0o755)).unwrap();
    let args = "--nodes 1 --seats 2 --rate 2/s --latency 10ms --brokers 1 --duration 1s";
    let ended = Running::scenario("company", &format!("{args} --crewlet {}", program.display())).end();
    assert_eq!(ended.code, Some(0), "{}\n{}", ended.stderr, ended.stdout);
    assert_eq!(ended.report()["ops"]["deliver"]["ok"], 2);
    assert_eq!(std::fs::read_to_string(started).unwrap(), "run\n");
}

/// Sends a request to the provider once it listens, and returns the last line of the answer.
fn ask(port: u16, request: &str, body: &str) -> String {
    let env = Env::system();
    let by = env.now() + Duration::from_secs(30);
    let mut stream = loop {
        match TcpStream::connect(("127.0.0.1", port)) {
            Ok(stream) => break stream,
            Err(error) => assert!(env.now() < by, "{error}"),
        }
    };
    let headers =
        format!("Host: x\r\nConnection: close\r\nContent-Type: application/json\r\nContent-Length: {}", body.len());
    write!(stream, "{request} HTTP/1.1\r\n{headers}\r\n\r\n{body}").unwrap();
    let mut answer = String::new();
    stream.read_to_string(&mut answer).unwrap();
    answer.lines().last().unwrap().to_owned()
}

#[test]
fn provider_counts_the_tokens_of_its_answers() {
    let port = kit::free_port();
    let mut command = Command::new(env!("CARGO_BIN_EXE_loadgen"));
    command.args(["provider", "--latency", "1ms", "--port", &port.to_string()]);
    let running = Running::start(command, tempfile::tempdir().unwrap());
    let mut tokens = 0;
    for _ in 0..3 {
        let answer = ask(port, "POST /v1/chat/completions", r#"{"messages": [{"role": "user", "content": "Hello"}]}"#);
        let answer: Value = serde_json::from_str(&answer).unwrap();
        assert!(answer["choices"][0]["message"]["content"].is_string(), "{answer}");
        tokens += answer["usage"]["total_tokens"].as_u64().unwrap();
    }
    let count = json!({"answers": 3, "tokens": tokens, "failed": 0, "limited": 0, "abandoned": 0});
    assert_eq!(serde_json::from_str::<Value>(&ask(port, "GET /count", "")).unwrap(), count);
    let ended = running.stop(Signal::INT);
    assert_eq!(ended.code, Some(0), "{}", ended.stderr);
    let lines: Vec<&str> = ended.stdout.lines().collect();
    assert_eq!(lines[0], format!("http://127.0.0.1:{port}/v1"));
    assert_eq!(serde_json::from_str::<Value>(lines[1]).unwrap(), count);
}

#[test]
fn tool_server_records_a_call_before_it_answers_and_refuses_one_without_an_id() {
    let dir = tempfile::tempdir().unwrap();
    let mut command = Command::new(env!("CARGO_BIN_EXE_loadgen"));
    command.arg("tool").arg(dir.path().join("calls")).arg("node-1.1").stdin(Stdio::piped()).stdout(Stdio::piped());
    let mut server = command.spawn().unwrap();
    let mut replies = BufReader::new(server.stdout.take().unwrap()).lines();
    let work = json!({"messages": [7], "step": 1});
    let mut call = |meta: Value| {
        let params = json!({"name": "work", "arguments": work, "_meta": meta});
        let request = json!({"jsonrpc": "2.0", "id": 1, "method": "tools/call", "params": params});
        writeln!(server.stdin.as_mut().unwrap(), "{request}").unwrap();
        serde_json::from_str::<Value>(&replies.next().unwrap().unwrap()).unwrap()
    };
    assert_eq!(call(json!({}))["error"]["code"], -32602);
    assert_eq!(call(json!({"crewlet/call-id": "a-0"}))["result"]["content"][0]["text"], "a-0");
    let recorded = std::fs::read_to_string(dir.path().join("calls")).unwrap();
    let recorded: Vec<Value> = recorded.lines().map(|line| serde_json::from_str(line).unwrap()).collect();
    assert_eq!(
        recorded,
        [false, true].map(|ended| json!({"process": "node-1.1", "id": "a-0", "work": work, "ended": ended}))
    );
    assert!(server.wait().unwrap().success(), "it ends with its input");
}
