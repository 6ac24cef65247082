//! `loadgen chaos`, tested through the binary.

use std::collections::BTreeSet;
use std::fs;

use rustix::process::Signal;
use serde_json::Value;
use testbed::process::descendants;

use crate::support::{Ended, Running, no_anomaly, until_gone, valid};

/// A small fleet whose leases end soon.
const SMALL: &str = "--seats 6 --rate 4/s --latency 100ms --lease-ttl 8s";

fn chaos(args: &str) -> Running {
    Running::scenario("chaos", &format!("{SMALL} {args}"))
}

fn check<'a>(report: &'a Value, name: &str) -> &'a Value {
    report["params"]["checks"].as_array().unwrap().iter().find(|check| check["name"] == name).unwrap()
}

/// The checks that a failed run found wrong. Its logs must be where it says; this removes them.
fn wrong(ended: &Ended) -> BTreeSet<String> {
    assert_eq!(ended.code, Some(1), "{}\n{}", ended.stderr, ended.stdout);
    let report = ended.report();
    valid(&report);
    let logs = report["params"]["logs"].as_str().unwrap();
    assert!(ended.stdout.contains(logs), "{}", ended.stdout);
    assert!(fs::read_to_string(format!("{logs}/n1/log")).unwrap().contains("node_started"));
    assert!(fs::read_to_string(format!("{logs}/history")).unwrap().contains("fault begins: "));
    fs::remove_dir_all(logs).unwrap();
    let wrong = report["params"]["checks"].as_array().unwrap().iter().filter(|check| check["wrong"] != 0);
    let has_case = |check: &&Value| assert!(ended.stdout.contains(check["cases"][0].as_str().unwrap()), "{check}");
    wrong.inspect(has_case).map(|check| check["name"].as_str().unwrap().to_owned()).collect()
}

/// Asserts that a run found nothing, and returns its report.
fn right(ended: &Ended) -> Value {
    assert_eq!(ended.code, Some(0), "{}\n{}", ended.stderr, ended.stdout);
    let report = ended.report();
    valid(&report);
    no_anomaly(&report);
    report
}

#[test]
fn chaos_with_a_kill_and_an_activation_has_evidence_and_a_recovery_time() {
    let ended = chaos("--faults kill,activate --duration 15s --seed 1").end();
    let report = right(&ended);
    for name in ["holder", "tokens", "company", "whole", "lost", "calls", "outcomes", "spend"] {
        assert!(check(&report, name)["evidence"].as_u64().unwrap() > 0, "{name}");
    }
    let figures = &report["params"]["figures"];
    assert_eq!(figures["timeline"].as_array().unwrap().len(), 2, "{figures}");
    assert!(figures["recovery"]["kill"]["max_ns"].is_u64(), "{figures}");
    assert!(report["params"]["logs"].is_null());
    for part in
        ["not tried: probes: 0 faults lasted a minute", "not tried: upgrade: no --previous", "whole after (max)"]
    {
        assert!(ended.stdout.contains(part), "{}", ended.stdout);
    }
}

#[test]
fn chaos_with_a_dead_leader_and_a_wrong_clock_keeps_histories_leases_and_charges() {
    let ended = chaos("--faults leader,clock --duration 15s --seed 1").end();
    let report = right(&ended);
    for name in ["history", "leases", "charges", "calls", "shards", "budget"] {
        assert!(check(&report, name)["evidence"].as_u64().unwrap() > 0, "{name}");
    }
    for part in ["as the leader of ledger and histories", "set a year ahead"] {
        assert!(ended.stdout.contains(part), "{}", ended.stdout);
    }
}

/// A node with a store of its own works every message too, a message is dropped, and activations change no model.
/// That store is younger, so its tokens are higher, and `tokens` has no case.
#[test]
fn chaos_finds_a_second_holder_a_lost_message_and_a_replaced_company() {
    let found = wrong(&chaos("--faults activate --duration 10s --plant twin,lost,stale").end());
    for name in ["holder", "company", "lost", "outcomes", "repeated", "calls", "spend"] {
        assert!(found.contains(name), "{name}: {found:?}");
    }
}

#[tokio::test]
async fn chaos_interrupted_during_a_freeze_leaves_no_process() {
    let mut running = chaos("--faults freeze --duration 2m");
    running.until("fault_injected");
    running.until("episode 1 of");
    let nodes = running.servers();
    let children: Vec<u32> = nodes.iter().flat_map(|node| descendants(*node)).collect();
    assert!(nodes.len() == 3 && children.len() >= 6, "{nodes:?} {children:?}");
    let ended = running.stop(Signal::INT);
    assert_eq!(ended.code, Some(130), "{}", ended.stderr);
    valid(&ended.report());
    assert!(ended.stdout.contains("not tried: records: the run ended early"), "{}", ended.stdout);
    until_gone(&[nodes, children].concat()).await;
}

#[test]
#[ignore = "slow: a fault of a minute"]
fn chaos_finds_a_fault_that_no_probe_names() {
    let ended = chaos("--faults partition --duration 90s --plant unnamed").end();
    assert_eq!(wrong(&ended), ["probes".to_owned()].into());
}

#[test]
#[ignore = "slow: waits two minutes for a fleet that stays cut"]
fn chaos_finds_a_fleet_that_does_not_become_whole() {
    let ended = chaos("--faults partition --duration 10s --plant unhealed --whole-within 2m").end();
    assert_eq!(wrong(&ended), ["whole".to_owned()].into());
}

#[test]
#[ignore = "slow: waits for a node that crashed"]
fn chaos_finds_a_crash_and_a_backup_that_does_not_verify() {
    let ended = chaos("--faults backup --duration 10s --plant crash,damaged").end();
    assert_eq!(wrong(&ended), ["ends".to_owned(), "steps".to_owned()].into());
}

/// After `crewlet retire`, the other nodes' files still name the retired member. `ok-to-stop` must allow their restart,
/// and a client node must stop missing that member.
#[test]
#[ignore = "slow: replaces a member, and restarts the others"]
fn chaos_replaces_a_member_by_the_steps_of_the_manual() {
    let report = right(&chaos("--faults replace --client-nodes 1 --duration 10s").end());
    assert!(report["params"]["figures"]["recovery"]["replace"]["max_ns"].is_u64());
}

#[test]
fn chaos_damages_a_member_beside_a_client_node() {
    let report = right(&chaos("--faults damage --client-nodes 1 --duration 10s").end());
    assert!(report["params"]["figures"]["recovery"]["damage"]["max_ns"].is_u64());
}

#[test]
fn chaos_without_faults_finds_no_alarm_in_many_rounds_of_the_patrol() {
    let report = right(&chaos("--healthy --duration 20s --patrol-rounds 10").end());
    assert_eq!(report["params"]["schedule"], serde_json::json!([]));
    for name in ["alarms", "busy", "patrol", "calls"] {
        assert!(check(&report, name)["evidence"].as_u64().unwrap() > 0, "{name}");
    }
}
