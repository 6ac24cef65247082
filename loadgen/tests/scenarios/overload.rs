//! `loadgen overload`, tested through the binary.
#![cfg(feature = "rollout")]

use crate::support::{Running, no_anomaly, valid};

#[test]
fn overload_of_a_small_fleet_runs_every_phase_without_an_anomaly() {
    // Four seats limit the sustainable rate, so the overload leaves the cores to other tests.
    let args = "--nodes 2 --batch 2 --seats 4 --lease-ttl 5s --duration 2s --brokers 1";
    let ended = Running::scenario("overload", args).end();
    let (report, output) = (ended.report(), format!("{}\n{}", ended.stderr, ended.stdout));
    valid(&report);
    let checks = report["params"]["checks"].as_array().unwrap();
    let check = |name: &str| checks.iter().find(|check| check["name"] == name).expect(&output);
    for name in ["lost", "repeated", "beside", "tokens", "leases", "waits", "ends"] {
        assert!(check(name)["wrong"] == 0 && check(name)["evidence"].as_u64() > Some(0), "{name}: {output}");
    }
    no_anomaly(&report);
    assert_eq!(check("leases")["evidence"], 6, "four seats and two nodes");

    // Rates depend on other work on the machine. The status must follow their checks.
    let timed = [("request_rate", 3), ("accepts", 3), ("offered", 4)];
    let code = timed.into_iter().find(|(name, _)| check(name)["wrong"] != 0).map_or(0, |(_, code)| code);
    assert_eq!(ended.code, Some(code), "{output}");
    let figures = &report["params"]["figures"];
    for name in ["requests_per_second_before", "requests_per_second_after", "sustainable_per_second"] {
        assert!(figures[name].as_f64() > Some(0.0), "{name}: {figures}");
    }
    assert_eq!(figures["scheduled"], figures["probe_worked"].as_u64().unwrap().max(1) * 5);
    let overload = &figures["messages"]["overload"];
    let took_all = overload["accepted"] != 0 && overload["refused"] == 0 && overload["unknown"] == 0;
    assert_eq!(ended.stdout.contains("The nodes accepted the whole overload"), took_all, "{output}");
    for phase in ["bring_up", "kill", "restart", "steady", "probe", "overload", "backlog", "recovered"] {
        assert!(ended.stdout.contains(&format!("\n{phase} ")), "{phase}: {}", ended.stdout);
    }
}

#[test]
fn overload_that_cannot_run_is_refused() {
    for (args, why) in [("--nodes 2 --kill 2 --brokers 1", "less than --nodes"), ("--lease-ttl 4s", "from 5s to 1h")] {
        let ended = Running::scenario("overload", args).end();
        assert_eq!(ended.code, Some(2), "{}", ended.stderr);
        assert!(ended.stderr.contains(why), "{}", ended.stderr);
    }
}
