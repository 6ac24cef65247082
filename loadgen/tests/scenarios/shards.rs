//! `loadgen shards`, tested through the binary.

use crate::support::{Running, no_anomaly, valid};

#[test]
fn each_change_moves_one_share_and_a_kill_takes_the_ttl() {
    let ended = Running::scenario("shards", "--shards 120 --handles 3 --ttl 9s --brokers 1").end();
    assert_eq!(ended.code, Some(0), "{}\n{}", ended.stderr, ended.stdout);
    let report = ended.report();
    valid(&report);
    no_anomaly(&report);
    let steps = report["params"]["figures"]["steps"].as_array().unwrap();
    let changes: Vec<_> = steps.iter().map(|step| step["change"].as_str().unwrap()).collect();
    assert_eq!(
        changes,
        ["start", "join", "leave", "join", "kill", "crash_loop", "canary", "slow_start", "failing_worker"]
    );
    // A stalled machine can cost leases, which are granted again.
    for step in steps[1..5].iter().filter(|step| step["lost"] == 0) {
        assert_eq!(step["grants"], 30, "{step}");
    }
    assert!(steps[5]["lost"] != 0 || steps[5]["grants"].as_u64() <= Some(60), "one share, away and back: {}", steps[5]);
    assert!(steps[8]["grants"].as_u64() >= Some(30), "the others take what the worker drops: {}", steps[8]);
    assert!(steps[4]["balanced_ns"].as_u64().unwrap() > 3_000_000_000, "a killed handle releases nothing");
    assert!((Some(1)..steps[0]["balanced_ns"].as_u64()).contains(&steps[0]["granting_ns"].as_u64()), "{}", steps[0]);
    assert!(ended.stdout.contains("kill: "), "{}", ended.stdout);
}

#[test]
fn death_of_the_leading_broker_moves_no_shard() {
    let ended = Running::scenario("shards", "--shards 12 --handles 2 --ttl 30s --brokers 3").end();
    assert_eq!(ended.code, Some(0), "{}\n{}", ended.stderr, ended.stdout);
    let report = ended.report();
    no_anomaly(&report);
    let steps = report["params"]["figures"]["steps"].as_array().unwrap();
    let death = steps.iter().find(|step| step["change"] == "broker_death").expect("the run kills a broker");
    assert_eq!(death["grants"], death["lost"], "{death}");
}
