//! `loadgen peers`, tested through the binary: every available design does every operation, and the engine has no errors.

use serde_json::{Value, json};

use crate::support::{Running, no_anomaly, until_gone, valid};

#[tokio::test]
async fn every_design_does_every_operation_and_leaves_no_server() {
    let args = "--seats 200 --nodes 4 --rounds 2 --heartbeat 1s --duration 8s --brokers 3";
    let mut running = Running::scenario("peers", args);
    // The first line with counts comes when all servers have started.
    running.until(" in flight");
    let servers = running.servers();
    let ended = running.end();
    assert_eq!(ended.code, Some(0), "{}\n{}", ended.stderr, ended.stdout);
    let report = ended.report();
    valid(&report);
    no_anomaly(&report);
    assert_eq!(report["params"].get("claimers"), None, "a report of 0.1.0 has the same parameters");
    let with_etcd = report["params"]["etcd"].is_string();
    assert_eq!(ended.stdout.contains("etcd was left out"), !with_etcd);
    assert_eq!(servers.len(), if with_etcd { 6 } else { 3 });
    let designs = if with_etcd { &["engine", "kv", "etcd", "etcd_node"][..] } else { &["engine", "kv"] };
    let figures = &report["params"]["figures"];
    for operation in ["claim", "renew", "renew_burst", "list", "release", "reclaim"] {
        for design in designs {
            let turn = format!("{operation}/{design}");
            let op = &report["ops"][&turn];
            // A read of `kv` may be behind, and the renewal is then refused.
            let least = match (operation, *design) {
                ("list", _) => 6,
                (_, "kv") => 1,
                _ => 400,
            };
            assert!(op["ok"].as_u64().unwrap() >= least, "{turn}: {op}");
            assert_eq!(figures[&turn].as_array().unwrap().len(), 2, "{turn}");
        }
        let ratio = &report["params"]["ratios"][operation]["kv"]["of_medians"];
        assert!(ratio.as_f64().unwrap() > 0.0, "{operation}: {ratio}");
        assert!(ended.stdout.contains(&format!("\n{operation}: ")), "{}", ended.stdout);
        let engine = &report["ops"][format!("{operation}/engine")];
        assert_eq!([&engine["refused"], &engine["unknown"], &engine["errors"]], [&json!(0); 3], "{engine}");
    }
    let records = ["list_resting/engine", "list_first/engine", "list_changed/engine"];
    let raw = ["renew_burst/baseline", "list/baseline", "list_first/baseline", "list_changed/baseline"];
    for turn in records.into_iter().chain(raw).chain(["renew_latency/engine"]) {
        assert!(figures[turn].as_array().unwrap().iter().all(Value::is_number), "{turn}: {figures}");
    }
    until_gone(&servers).await;
}

#[test]
fn against_and_work_leave_out_the_other_turns() {
    let args =
        "--against etcd_node --work reclaim,list_resting --seats 40 --nodes 2 --rounds 1 --duration 1s --brokers 1";
    let ended = Running::scenario("peers", args).end();
    assert_eq!(ended.code, Some(0), "{}\n{}", ended.stderr, ended.stdout);
    let report = ended.report();
    valid(&report);
    no_anomaly(&report);
    let all = [
        "claim/engine",
        "claim/etcd_node",
        "list_resting/engine",
        "list_resting/etcd",
        "reclaim/engine",
        "reclaim/etcd_node",
    ];
    let chosen = all.into_iter().filter(|turn| report["params"]["etcd"].is_string() || turn.ends_with("/engine"));
    let mut measured: Vec<&str> = report["params"]["figures"].as_object().unwrap().keys().map(String::as_str).collect();
    measured.sort_unstable();
    assert_eq!(measured, chosen.collect::<Vec<_>>());
    for turn in measured {
        let op = &report["ops"][turn];
        assert!(op["ok"].as_u64() >= Some(5) && op["ok"] == op["started"], "{turn}: {op}");
    }
    assert_eq!(report["ops"]["held/engine"]["ok"], 2, "a listing checks each turn of claims");
}

/// By Little's law, the rate times the mean latency is the number in flight. A median is at most twice the mean.
#[test]
fn claimers_sets_the_claims_in_flight_whatever_the_nodes() {
    for (claimers, nodes) in [(1, 16), (64, 1)] {
        let rest = "--work claim,release --seats 320 --rounds 1 --heartbeat 1s --duration 1s --brokers 1";
        let ended = Running::scenario("peers", &format!("--claimers {claimers} --nodes {nodes} {rest}")).end();
        assert_eq!(ended.code, Some(0), "{}\n{}", ended.stderr, ended.stdout);
        let report = ended.report();
        valid(&report);
        no_anomaly(&report);
        assert_eq!(report["params"]["claimers"], json!(claimers));
        for turn in ["claim/engine", "claim/kv", "release/engine"] {
            assert_eq!(report["ops"][turn]["ok"], json!(320), "{turn}");
        }
        for turn in ["claim/engine", "claim/kv"] {
            let rate = report["params"]["figures"][turn][0].as_f64().unwrap();
            let in_flight = rate * report["ops"][turn]["latency_ok"]["corrected"]["p50_ns"].as_f64().unwrap() / 1e9;
            assert_eq!(in_flight > 2.1, claimers > 1, "{turn}: about {in_flight} with --claimers {claimers}");
        }
    }
}

/// The engine's own listing checks what the raw requests have written. 130 seats need two transactions of etcd.
#[test]
fn bursts_of_every_design_claim_each_seat_with_a_higher_token() {
    let args = "--burst 130 --against kv,etcd_node,etcd_batch,raw --work reclaim_offered --seats 300 --nodes 2 --rounds 1 --brokers 1";
    let ended = Running::scenario("peers", args).end();
    assert_eq!(ended.code, Some(0), "{}\n{}", ended.stderr, ended.stdout);
    let report = ended.report();
    valid(&report);
    no_anomaly(&report);
    let with_etcd = report["params"]["etcd"].is_string();
    let designs = ["engine", "kv", "raw", "etcd_node", "etcd_batch"];
    for design in designs.into_iter().filter(|design| with_etcd || !design.starts_with("etcd")) {
        for (operation, count) in [("claim", 300), ("reclaim_offered", 300), ("held", 2), ("clear", 600)] {
            let op = &report["ops"][format!("{operation}/{design}")];
            assert_eq!([&op["ok"], &op["started"]], [count; 2], "{operation}/{design}: {op}");
        }
    }
    assert!(report["params"]["ratios"]["claim"]["raw"].is_object());
}

#[test]
fn raw_requests_refuse_claimers_that_share_a_connection() {
    let ended = Running::scenario("peers", "--against raw --work claim --claimers 4 --nodes 2 --brokers 1").end();
    assert_eq!(ended.code, Some(2), "{}", ended.stderr);
    assert!(ended.stderr.contains("use --burst"), "{}", ended.stderr);
}

#[test]
fn lock_is_taken_and_released_from_each_member() {
    let ended = Running::scenario("peers", "--work lock --rounds 1 --brokers 1").end();
    assert_eq!(ended.code, Some(0), "{}\n{}", ended.stderr, ended.stdout);
    let report = ended.report();
    valid(&report);
    no_anomaly(&report);
    assert_eq!(report["ops"]["lock/engine"]["ok"], 300, "{}", ended.stderr);
    assert_eq!(report["params"]["ratios"]["lock"]["etcd"].is_object(), report["params"]["etcd"].is_string());
}

/// A claim needs a second member, so no design can answer before the relays have carried it there and back.
#[test]
fn round_trip_delays_the_claims_of_every_design() {
    let args = "--work claim --seats 12 --nodes 3 --rounds 1 --brokers 3 --round-trip 100ms";
    let ended = Running::scenario("peers", args).end();
    assert_eq!(ended.code, Some(0), "{}\n{}", ended.stderr, ended.stdout);
    let report = ended.report();
    valid(&report);
    no_anomaly(&report);
    let designs = if report["params"]["etcd"].is_string() {
        &["engine", "kv", "etcd", "etcd_node"][..]
    } else {
        &["engine", "kv"]
    };
    for design in designs {
        let op = &report["ops"][format!("claim/{design}")];
        assert!(op["latency_ok"]["corrected"]["p50_ns"].as_u64() >= Some(100_000_000), "{design}: {op}");
    }
}

#[test]
fn failover_kills_a_leader_and_has_the_time_to_the_next_claim() {
    let ended =
        Running::scenario("peers", "--work failover,crash,freeze --against etcd_node,library --rounds 1 --brokers 1")
            .end();
    assert_eq!(ended.code, Some(0), "{}\n{}", ended.stderr, ended.stdout);
    let report = ended.report();
    valid(&report);
    for turn in ["failover/engine", "failover/library", "crash/engine", "freeze/engine"] {
        assert_eq!(report["ops"][turn]["ok"], 1, "{turn}: {}", ended.stderr);
    }
    assert_eq!(report["params"]["ratios"]["failover"].is_object(), report["params"]["etcd"].is_string());
}

#[test]
fn bound_seats_are_claimed_renewed_and_offered_in_each_round() {
    let args = "--bound --work renew,reclaim_offered,claim_used --against kv --seats 40 --nodes 2 --rounds 2 --heartbeat 1s --brokers 1";
    let ended = Running::scenario("peers", args).end();
    assert_eq!(ended.code, Some(0), "{}\n{}", ended.stderr, ended.stdout);
    let report = ended.report();
    valid(&report);
    no_anomaly(&report);
    for turn in ["claim/engine", "reclaim_offered/engine", "claim_used/engine"] {
        assert_eq!(report["ops"][turn]["ok"], 80, "{turn}");
    }
    assert_eq!(report["ops"]["renew/engine"]["ok"], 160);
}

#[cfg(feature = "rollout")]
#[test]
fn handover_passes_a_lock_between_nodes_and_between_members_of_etcd() {
    let ended = Running::scenario("peers", "--work handover --against etcd,library --rounds 1 --brokers 1").end();
    assert_eq!(ended.code, Some(0), "{}\n{}", ended.stderr, ended.stdout);
    let report = ended.report();
    valid(&report);
    no_anomaly(&report);
    assert_eq!(report["ops"]["handover/engine"]["ok"], 60, "{}", ended.stderr);
    assert_eq!(report["ops"]["handover/library"]["ok"], 60, "{}", ended.stderr);
    assert_eq!(report["params"]["ratios"]["handover"]["etcd"].is_object(), report["params"]["etcd"].is_string());
}
