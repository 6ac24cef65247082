//! `loadgen size`, tested through the binary.

use crate::support::{Running, no_anomaly, valid};

#[test]
fn size_with_seats_prints_the_answer_and_exits_with_its_status() {
    let ended = Running::scenario("size", "--seats 60 --load heartbeats --heartbeat 2s --brokers 1").end();
    let report = ended.report();
    valid(&report);
    no_anomaly(&report);
    // Other tests may take the cores.
    let (code, sentence) = match report["params"]["sizing"]["answer"].as_str().unwrap() {
        "fits" => (0, "60 seats fit"),
        "does_not_fit" => (3, "60 seats do not fit"),
        "none" => (4, "No answer"),
        answer => panic!("{answer}"),
    };
    assert_eq!(ended.code, Some(code), "{}", ended.stdout);
    assert!(ended.stdout.contains(sentence), "{}", ended.stdout);
    assert!(ended.files().iter().any(|file| file.ends_with("report.html")), "{:?}", ended.files());
}

#[cfg(feature = "rollout")]
#[test]
fn size_by_default_has_real_nodes_work_the_messages() {
    // A step that misses its level on a busy machine is measured four times.
    let args = "--seats 60 --turns 1/10s --heartbeat 2s --brokers 1 --slo renew.p50<1s";
    let ended = Running::scenario("size", args).end();
    let report = ended.report();
    valid(&report);
    no_anomaly(&report);
    assert_eq!(report["params"]["load"], "nodes");
    // Other tests may take the cores, so the answer may be any.
    assert!(matches!(ended.code, Some(0 | 3 | 4)), "{}\n{}", ended.stderr, ended.stdout);
    let ok = |op: &str| report["ops"][op]["ok"].as_u64().unwrap();
    assert!(ok("send") > 0 && ok("deliver") > 0, "messages reach the provider: {}", ended.stdout);
    assert!(ok("renew") >= 60, "a heartbeat is answered: {}", ended.stdout);
    assert_eq!(ok("budgets/charge"), 0, "the generator simulates no turn");

    let params = &report["params"];
    let resized = &params["resizes"][0];
    assert!(resized["from"] == 0 && resized["seats"] == 60 && resized["seats_held_ns"].as_u64() > Some(0), "{resized}");
    assert!(ended.stdout.contains("All seats held: 60 after "), "{}", ended.stdout);
    assert!(params["log_events"].is_object(), "{params}");

    let grow = report["phases"].as_array().unwrap().iter().position(|phase| phase["name"] == "grow").unwrap();
    let of_leases = |source: &str, figure: &str| -> u64 {
        let rows = params["traffic"].as_array().unwrap().iter();
        let rows = rows.filter(|row| row["phase"] == grow && row["source"] == source && row["kind"].is_string());
        let rows = rows.filter(|row| row["bucket"].as_str().unwrap().ends_with("leases"));
        rows.map(|row| row[figure].as_u64().unwrap()).sum()
    };
    for figure in ["requests", "replies", "bytes_out", "bytes_in"] {
        assert!(of_leases("nodes", figure) >= 60, "each seat is claimed: {figure} in {}", params["traffic"]);
    }
    assert!(of_leases("generator", "requests") > 0, "a listing confirms the seats: {}", params["traffic"]);
}

#[test]
fn size_that_does_not_fit_still_predicts_disk_and_memory() {
    let args = "--seats 60 --load mix --heartbeat 1s --brokers 1 --slo renew.p50<1us";
    let ended = Running::scenario("size", args).end();
    // Other tests may take the cores, and a run without an answer predicts nothing.
    let found = (ended.code, ended.stdout.contains("each member uses"));
    assert!(matches!(found, (Some(3), true) | (Some(4), false)), "{}\n{}", ended.stderr, ended.stdout);
}

#[test]
fn size_with_nodes_and_a_level_of_the_mix_is_refused() {
    let ended = Running::scenario("size", "--load nodes --slo budgets/charge.p99<1s --brokers 1").end();
    assert_eq!(ended.code, Some(2), "{}", ended.stderr);
    assert!(ended.stderr.contains("real nodes"), "{}", ended.stderr);
}

#[test]
fn size_with_a_proof_time_below_four_heartbeats_is_refused() {
    let ended = Running::scenario("size", "--proof-time 7s --heartbeat 2s --brokers 1").end();
    assert!(ended.code == Some(2) && ended.stderr.contains("at least 8s"), "{}", ended.stderr);
}
