//! Real nodes whose clocks are wrong. The testbed moves a node's clock, and not that of its broker.

use reqwest::Method;

use super::elections::{answering, answers, ask};
use super::*;

/// Starts a node whose clock is ahead, and can be set.
fn start(fleet: &Fleet, index: usize, seconds: i64) -> Node {
    let [(name, file)] = &testbed::clock::variables(None, &set(fleet, index, seconds))[..] else { panic!() };
    fleet.start(index, &[(name, file.to_str().unwrap())])
}

fn set(fleet: &Fleet, index: usize, seconds: i64) -> std::path::PathBuf {
    let file = fleet.home(index).with_extension("clock");
    testbed::clock::set(&file, seconds).unwrap();
    file
}

#[tokio::test(flavor = "multi_thread")]
async fn node_a_year_ahead_names_a_fault_refuses_charges_and_rolls_no_window() {
    let dir = tempfile::tempdir().unwrap();
    let mut fleet = fleet(dir.path(), 3, 21);
    fleet.files[1..].iter_mut().for_each(|file| file["node"]["roles"] = json!(["data"]));
    let nodes = [start(&fleet, 0, 0), fleet.start(1, &[]), fleet.start(2, &[])];
    let _provider = answering(&nodes).await;
    let offset = async || metric(&nodes[0], "crewlet_clock_offset_seconds").await.parse::<f64>().unwrap();
    assert!(offset().await.abs() < 0.5);

    set(&fleet, 0, 365 * 86_400);
    assert_eq!(named(&nodes[0], "clock_offset").await["subject"], "n1");
    assert_eq!((offset().await / 86_400.0).round(), 365.0);
    fleet_says(&nodes[1], "clock_offset").await;
    for (path, body) in [("/budgets/charge", json!({"tokens": 1})), ("/config/reload", Value::Null)] {
        let (status, reply) = ask(&nodes[0], Method::POST, path, body).await;
        assert_eq!((status, &reply["error"]), (503, &json!("wrong_clock")), "{reply}");
    }
    answers(&nodes[1]).await;
    let (_, spent) = ask(&nodes[1], Method::GET, "/budgets/spent", Value::Null).await;
    let day_ends: jiff::Timestamp = spent["company"][0]["ends_at"].as_str().unwrap().parse().unwrap();
    assert!(nodes[1].env.wall().duration_until(day_ends).as_hours() <= 24, "{spent}");

    set(&fleet, 0, 0);
    well(&nodes[0]).await;
    assert_eq!(ask(&nodes[0], Method::POST, "/budgets/charge", json!({"tokens": 1})).await.0, 200);
}

#[tokio::test(flavor = "multi_thread")]
async fn member_forty_days_ahead_opens_its_store_only_after_its_clock_is_set() {
    let dir = tempfile::tempdir().unwrap();
    let fleet = fleet(dir.path(), 3, 21);
    let mut nodes = fleet.start_all().await;
    activate(&nodes[0]).await;
    end(&mut nodes[2], Signal::INT).await;
    nodes[2] = start(&fleet, 2, 40 * 86_400);
    let is_named =
        |health: &Value| fault(health, "clock_offset").is_some_and(|it| it["detail"].to_string().contains("ahead"));
    nodes[2].until("it names its clock", ROUTED, is_named).await;
    set(&fleet, 2, 660);
    let is_nearer =
        |health: &Value| fault(health, "clock_offset").is_some_and(|it| it["detail"].to_string().contains("node is 6"));
    nodes[2].until("it names the 660 s", ROUTED, is_nearer).await;
    assert_eq!(nodes[2].read("log").matches("jetstream=true").count(), 1, "only the first process opened the store");
    set(&fleet, 2, 0);
    well(&nodes[2]).await;
    fleet_says(&nodes[0], "1 more of 3 members may fail.").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn lone_node_and_majority_that_were_off_for_a_month_start() {
    for members in [1, 3] {
        let dir = tempfile::tempdir().unwrap();
        let fleet = fleet(dir.path(), members, 21);
        let mut nodes = fleet.start_all().await;
        activate(&nodes[0]).await;
        if members > 1 {
            fleet_says(&nodes[0], "1 more of 3 members may fail.").await;
        }
        for node in &mut nodes {
            end(node, Signal::KILL).await;
        }
        let mut touch = std::process::Command::new("find");
        assert!(
            touch.arg(dir.path()).args(["-exec", "touch", "-d", "31 days ago", "{}", "+"]).status().unwrap().success()
        );
        for node in &Vec::from_iter((0..=members / 2).map(|index| fleet.start(index, &[]))) {
            node.until("it has its company", ROUTED, |health| health["applied_epoch"].is_u64()).await;
            assert_eq!(node.read("log").contains("clock_awaits_confirmation"), members > 1);
            assert!(!node.read("log").contains("authentication error"), "no client outlives the first server");
        }
    }
}
