//! `loadgen floor`, tested through the binary on real brokers: every cell has answers, figures and a line.

use std::process::Command;

use serde_json::{Value, json};

use crate::support::{Running, interrupted, no_anomaly, valid};

/// Runs `floor` and checks every cell. Returns the report, and the names of the cells.
#[track_caller]
fn measured(args: &str) -> (Value, Vec<String>) {
    // Without `--table`, which `Running::scenario` adds: each cell has its line anyway.
    let dir = tempfile::tempdir().unwrap();
    let mut command = Command::new(env!("CARGO_BIN_EXE_loadgen"));
    command.arg("floor").args(args.split(' ')).arg("--out").arg(dir.path().join("report"));
    let ended = Running::start(command, dir).end();
    assert_eq!(ended.code, Some(0), "{}\n{}", ended.stderr, ended.stdout);
    let report = ended.report();
    valid(&report);
    no_anomaly(&report);
    let mut cells: Vec<String> = report["params"]["cells"].as_object().unwrap().keys().cloned().collect();
    cells.sort();
    for (name, op) in report["ops"].as_object().unwrap() {
        let selected = cells.contains(name);
        assert_eq!(op["ok"].as_u64().unwrap() > 0, selected, "{name}: {op}");
        assert_eq!([&op["unknown"], &op["errors"], &op["in_flight"]], [&json!(0); 3], "{name}: {op}");
        assert_eq!(ended.stdout.contains(&format!("\n{name}: ")), selected, "{name} in\n{}", ended.stdout);
    }
    (report, cells)
}

#[test]
fn floor_by_default_measures_every_request() {
    let (report, cells) = measured("--keys 50 --brokers 1 --duration 20s");
    let requests = json!(["cas", "leader_read", "direct_get", "index", "pass", "two_writes"]);
    assert_eq!((&report["params"]["requests"], &report["params"]["keys"]), (&requests, &json!(50)));
    assert_eq!(cells.len(), 27);
    let requests = |cell: &str| report["ops"][cell]["requests_per_op"].as_f64().unwrap();
    let without_conflicts = ["leader_read/c1_f10", "direct_get/c100_f100", "index/c1_f1", "pass/c1_f1"];
    assert_eq!(without_conflicts.map(requests), [1.0, 1.0, 1.0, 2.0]);
    assert!(requests("two_writes/apart") < requests("two_writes/together"), "only one company has conflicts");
}

#[test]
fn floor_with_request_measures_only_those_on_three_brokers() {
    let (_, cells) = measured("--request two_writes,index --keys 50 --brokers 3 --duration 6s --seed 7");
    let expected = "index/c100_f100 index/c1_f1 index/c1_f10 two_writes/alone two_writes/apart two_writes/together";
    assert_eq!(cells.join(" "), expected);
}

#[tokio::test]
async fn floor_when_interrupted_reports_an_unfinished_cell() {
    let running = Running::scenario("floor", "--request cas --keys 5 --brokers 1 --duration 1h");
    let report = interrupted(running, " cas/c1_f1 ").await;
    assert_eq!(report["params"]["cells"]["cas/c1_f1"]["took_ns"], Value::Null);
}

#[test]
fn floor_refuses_what_it_cannot_measure_before_it_starts_brokers() {
    for (args, parts) in [
        ("--request cas,increment", ["'increment'", "message counters"]),
        ("--request counters", ["'counters'", "message counters"]),
        ("--request two_writes,batch", ["'batch'", "atomic batches"]),
        ("--request put", ["'put'", "possible values"]),
        ("--keys 0", ["'0'", "from 1 to 100000"]),
        ("--floor", ["--floor: floor: ", "only raw requests"]),
        ("--creds x.creds", ["--creds", "raw requests support"]),
        ("--tls-ca x.pem", ["--tls-ca", "raw requests support"]),
    ] {
        let ended = Running::scenario("floor", args).end();
        assert_eq!((ended.code, ended.stdout.as_str()), (Some(2), ""), "{args}: {}", ended.stderr);
        assert!(parts.iter().all(|part| ended.stderr.contains(part)), "{args}: {}", ended.stderr);
        assert!(!ended.stderr.contains("broker_"), "{args}: {}", ended.stderr);
    }
}
