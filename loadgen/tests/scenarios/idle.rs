//! `loadgen idle`, tested through the binary.

use crate::support::{Running, no_anomaly, valid};

#[test]
#[ignore = "waits over a minute: .ci/long runs it"]
fn idle_company_moves_no_seat() {
    let ended = Running::scenario("idle", "--nodes 3 --seats 30 --brokers 1 --duration 16s").end();
    assert_eq!(ended.code, Some(0), "{}", ended.stderr);
    let report = ended.report();
    valid(&report);
    no_anomaly(&report);
    assert_eq!(report["ops"]["list"]["ok"], 1, "{}", report["ops"]);
    assert!(report["params"]["brought_up"].is_string(), "{}", report["params"]);
    let idle = report["phases"].as_array().unwrap().iter().find(|phase| phase["name"] == "idle").unwrap();
    assert_eq!(report["params"]["figures"]["brokers_cpu_percent"], idle["brokers_cpu_percent"]);
    assert_eq!(ended.stdout.contains("\nbrokers' CPU "), cfg!(target_os = "linux"), "{}", ended.stdout);
}
