//! How CPU and memory grow with the seats, on real processes. `docs/measuring/performance.md` has the method.
//!
//! `CREWLET_BINARY` names another build of the node. Each test prints its figures before it judges them.
#![cfg(target_os = "linux")]
#![expect(clippy::unwrap_used, reason = "a test that meets an error ends with it")]

mod rig;

use std::collections::BTreeMap;

use engine::env::Env;
use jiff::tz::TimeZone;
use serde_json::{Value, json};
use tokio::sync::Mutex;

use self::rig::{Cost, Rig};

/// The cost may grow this much faster than the seats.
const SLACK: f64 = 1.5;

/// How often a comparison measures each size.
const ROUNDS: usize = 3;

/// The cost of each operation at one size, by name.
type Costs = Vec<(&'static str, Cost)>;

/// The tests take turns, because a busy neighbour raises the CPU time.
static ALONE: Mutex<()> = Mutex::const_new(());

/// A company in plain YAML, for nodes in zone `b`. Each seat has a ceiling, and every fourth a schedule.
/// Another `edition` changes the title and the ceiling of every seat.
fn company(rig: &Rig, seats: usize, edition: usize, instructions: &str) -> String {
    // No schedule fires during the test.
    let today = Env::system().wall().to_zoned_datetime(TimeZone::UTC).weekday().to_sunday_zero_offset();
    let mut text =
        format!("name: Acme\nproviders:\n  main:\n    base_url: {}/v1\n    model: large\nroles:\n", rig.url());
    for seat in 0..seats {
        let tokens = 500_000 + 100_000 * edition + seat;
        text += &format!("  seat-{seat:05}:\n    title: Support {edition}/{seat}\n    budget:\n      day: {tokens}\n");
        text += "    placement:\n      labels:\n        zone: b\n";
        if !instructions.is_empty() {
            text += &format!("    instructions: Answer the customers of region {seat}. {instructions}\n");
        }
        if seat % 4 == 0 {
            let cron = format!("{} 9 * * {}", seat % 60, (today + 3) % 7);
            text += &format!("    schedules:\n      weekly:\n        cron: {cron}\n        message: What is open?\n");
        }
    }
    text
}

/// A company in JSON whose seats have only a placement.
fn placed(name: &str, seats: usize, placement: &Value) -> String {
    let roles: BTreeMap<_, _> =
        (0..seats).map(|seat| (format!("s{seat}"), BTreeMap::from([("placement", placement)]))).collect();
    format!(r#"{{"name":"{name}","roles":{}}}"#, serde_json::to_string(&roles).unwrap())
}

/// The mean costs of each size. The sizes alternate, because on a shared host the same work can take twice the CPU time a
/// minute later.
async fn alternate<const N: usize>(sizes: [usize; N], measure: impl AsyncFn(usize) -> Costs) -> [(usize, Costs); N] {
    let mut samples = sizes.map(|seats| (seats, Vec::new()));
    for _ in 0..ROUNDS {
        for (seats, rounds) in &mut samples {
            rounds.push(Box::pin(measure(*seats)).await);
        }
    }
    samples.map(|(seats, rounds)| {
        let mean = |row: usize| Cost::mean(&rounds.iter().map(|round| round[row].1).collect::<Vec<_>>());
        (seats, rounds[0].iter().enumerate().map(|(row, (name, _))| (*name, mean(row))).collect())
    })
}

/// Every operation on a company of this size.
async fn operations(seats: usize) -> Costs {
    let mut rig = Rig::start("a").await;
    let [first, second] =
        [0, 1].map(|edition| rig.file(&format!("{edition}.yaml"), &company(&rig, seats, edition, "")));
    rig.command(&["config", "apply", &first, "--wait"]);
    let mut costs = vec![("taking the seats", rig.take_seats("b", seats).await)];
    costs.push(("explain seat", rig.once(&["explain", "seat", "seat-00007"])));
    assert!(rig.output().contains("n1 holds the seat"), "{}", rig.output());
    for name in ["fleet", "fleet, repeated"] {
        costs.push((name, rig.once(&["fleet"])));
        assert!(rig.output().contains(&seats.to_string()), "{}", rig.output());
    }
    costs.push(("budgets", rig.once(&["budgets"])));
    assert!(rig.output().lines().count() > seats);
    costs.push(("config plan", rig.once(&["config", "plan", &second])));
    costs.push(("config apply --wait", rig.once(&["config", "apply", &second, "--wait"])));
    let output = rig.output();
    let revision = output.split_whitespace().find(|word| word.starts_with("cfg-")).unwrap();
    costs.push(("config diff", rig.once(&["config", "diff", revision])));
    assert!(rig.output().lines().filter(|line| line.starts_with('+')).count() >= 2 * seats);
    let one = rig.file("one.yaml", &company(&rig, 1, 0, ""));
    costs.push(("removing the seats", rig.until_held(&["config", "apply", &one, "--allow-removal"], 1).await));
    costs
}

/// 2,500 and 25,000 seats with ceilings, labels and schedules. Plan, apply and diff change every seat.
#[tokio::test]
#[ignore = "slow: a node takes 25,000 seats, and applies their document several times"]
async fn ten_times_the_seats_cost_at_most_15_times_the_cpu_and_memory() {
    let _alone = ALONE.lock().await;
    let [(_, small), (_, large)] = alternate([2_500, 25_000], operations).await;
    println!("\n| operation | CPU at 2,500 | at 25,000 | ratio | memory at 2,500 | at 25,000 | ratio |");
    println!("| --- | --- | --- | --- | --- | --- | --- |");
    let mut too_dear = Vec::new();
    for ((name, small), (_, large)) in small.iter().zip(&large) {
        let (cpu, memory) = (large.seconds() / small.seconds(), large.growth / small.growth);
        let seconds = format!("{:.3} s | {:.3} s | {cpu:.1}", small.seconds(), large.seconds());
        println!("| {name} | {seconds} | {:.0} MB | {:.0} MB | {memory:.1} |", small.growth, large.growth);
        if cpu > 10.0 * SLACK || !(0.0..=10.0 * SLACK).contains(&memory) {
            too_dear.push((name, small, large));
        }
    }
    assert!(too_dear.is_empty(), "{too_dear:#.2?}");
}

/// 10,000 seats in over 2.2 MB of plain YAML. One node applies them and takes them all. Another, which holds none, applies
/// them and then a change of every seat.
#[tokio::test]
#[ignore = "slow: two nodes apply 10,000 seats, and one takes them"]
async fn apply_of_10_000_seats_peaks_under_200_mb() {
    let _alone = ALONE.lock().await;
    let write = |rig: &Rig, edition| {
        let text = company(rig, 10_000, edition, "Hand questions about invoices to accounting.");
        assert!(text.len() >= 2_200_000, "{} bytes", text.len());
        rig.file("company.yaml", &text)
    };
    let (holder, other) = (Rig::start("b").await, Rig::start("a").await);
    let apply = |rig: &Rig, edition| rig.once(&["config", "apply", &write(rig, edition), "--wait"]);
    let judged = [
        (
            "apply, and take all seats",
            holder.until_held(&["config", "apply", &write(&holder, 0), "--wait"], 10_000).await,
        ),
        ("apply, and take none", apply(&other, 0)),
        ("change every seat, holding none", apply(&other, 1)),
    ];
    let shown = ("change every seat, holding all", apply(&holder, 1));
    println!("\n| 10,000 seats | node | broker | command |\n| --- | --- | --- | --- |");
    for (name, Cost { peak: [node, broker, command], .. }) in judged.iter().chain([&shown]) {
        println!("| {name} | {node:.0} MB | {broker:.0} MB | {command:.0} MB |");
    }
    let most = 200.0 + holder.unoptimised_code();
    assert!(judged.iter().flat_map(|(_, cost)| cost.peak).all(|peak| peak < most), "above {most:.0} MB");
}

/// One node claims 2,500, 5,000 and 10,000 seats.
#[tokio::test]
#[ignore = "slow: nodes take 17,500 seats in each round"]
async fn claims_of_one_node_grow_linearly() {
    let _alone = ALONE.lock().await;
    let measure = async |seats| {
        let mut rig = Rig::start("a").await;
        let file = rig.file("company.json", &placed("Acme", seats, &json!({"labels": {"zone": "b"}})));
        rig.command(&["config", "apply", &file, "--wait"]);
        vec![("taking the seats", rig.take_seats("b", seats).await)]
    };
    judge(&alternate([2_500, 5_000, 10_000], measure).await);
}

/// `fleet` and `apply --wait` with 10,000, 40,000 and 100,000 seats that are pinned to an absent node.
#[tokio::test]
#[ignore = "slow: a node applies 100,000 seats"]
async fn unplaceable_seats_cost_fleet_and_apply_linearly() {
    let _alone = ALONE.lock().await;
    let measure = async |seats| {
        let rig = Rig::start("a").await;
        let file = rig.file("company.json", &placed("Acme", seats, &json!({"node": "n9"})));
        let apply = rig.once(&["config", "apply", &file, "--wait"]);
        let fleet = rig.once(&["fleet"]);
        assert!(rig.output().contains("the seat is pinned to n9, which is not live"));
        vec![("config apply --wait", apply), ("fleet", fleet)]
    };
    judge(&alternate([10_000, 40_000, 100_000], measure).await);
}

/// Holds the CPU time of each size against that of the first.
fn judge(sizes: &[(usize, Costs)]) {
    let mut is_linear = true;
    println!();
    let (least, smallest) = &sizes[0];
    for (seats, costs) in sizes {
        for ((name, cost), (_, first)) in costs.iter().zip(smallest) {
            let (ratio, [node, broker, command]) = (cost.seconds() / first.seconds(), cost.cpu);
            println!(
                "{name}, {seats} seats: node {node:.2} s, broker {broker:.2} s, command {command:.2} s; ratio {ratio:.1}"
            );
            is_linear &= ratio <= SLACK * *seats as f64 / *least as f64;
        }
    }
    assert!(is_linear, "the CPU time grows faster than the seats");
}
