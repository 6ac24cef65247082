//! The cost of operations in requests and sequential round trips, on three idle brokers.
//!
//! The counts do not depend on the machine, so a change of the table is a change of the design. The table is the last
//! one in `tests/costs.txt`.

mod families;
mod leases;

use engine::jetstream::{CostMeter, OperationCost};
use tests::Brokers;
use tokio::runtime::Runtime;

const COSTS: &str = include_str!("../../costs.txt");

/// The line that begins this test's table.
const TABLE_HEAD: &str = "# Calls of the library";

/// How often a repeatable operation is measured.
const RUNS: usize = 5;

/// A family and its operation, requests, sequential round trips.
type Row = (String, u64, u64);

#[derive(Default)]
struct Counted {
    family: &'static str,
    rows: Vec<(String, OperationCost)>,
}

impl Counted {
    fn family(&mut self, family: &'static str) {
        self.family = family;
    }

    fn of<T>(&mut self, operation: impl Into<String>, work: impl Future<Output = T>) -> impl Future<Output = T> {
        let operation = format!("{}: {}", self.family, operation.into());
        let measured = Box::pin(CostMeter::measure(work));
        async {
            let (output, cost) = measured.await;
            self.rows.push((operation, cost));
            output
        }
    }
}

impl Counted {
    /// Measures a repeatable read several times, and returns the result of its usual run.
    async fn least<T, E>(&mut self, operation: &str, work: impl AsyncFn() -> Result<T, E>) -> Result<T, E> {
        let mut runs = Vec::new();
        for _ in 0..RUNS {
            runs.push(Box::pin(CostMeter::measure(work())).await);
        }
        if runs.iter().any(|(output, _)| output.is_ok()) {
            runs.retain(|(output, _)| output.is_ok());
        }
        self.note_usual(operation, runs)
    }

    fn note_usual<T>(&mut self, operation: &str, runs: Vec<(T, OperationCost)>) -> T {
        let (output, cost) = usual_run(runs);
        self.rows.push((format!("{}: {operation}", self.family), cost));
        output
    }
}

/// Stale replicas, late replies and the checks of a base cost extra requests, so this keeps the runs with the fewest. Of those
/// it takes the median of the rounds, because a late reply can also join two rounds.
fn usual_run<T>(mut runs: Vec<(T, OperationCost)>) -> (T, OperationCost) {
    runs.sort_by_key(|(_, cost)| (cost.requests, cost.rounds));
    let fewest = runs[0].1.requests;
    let equal = runs.iter().take_while(|(_, cost)| cost.requests == fewest).count();
    runs.swap_remove(equal / 2)
}

/// The rows of the table, each with the heading of its family.
fn table() -> Vec<Row> {
    let mut family = "";
    let mut rows = Vec::new();
    for line in COSTS.lines().skip_while(|line| !line.starts_with(TABLE_HEAD)) {
        if let Some(heading) = line.strip_prefix("## ") {
            family = heading;
        }
        let mut cells = line.split('|').map(str::trim);
        if let (Some(operation), Some(Ok(requests)), Some(Ok(rounds))) =
            (cells.next(), cells.next().map(str::parse), cells.next().map(str::parse))
        {
            rows.push((format!("{family}: {operation}"), requests, rounds));
        }
    }
    rows
}

#[test]
fn every_operation_costs_exactly_what_the_table_says() {
    let counted = Runtime::new().expect("a runtime").block_on(async {
        let mut counted = Counted::default();
        let brokers = Brokers::start(3).await;
        let store = brokers.store().await;
        Box::pin(leases::count(&mut counted, &brokers, &store)).await;
        Box::pin(families::count(&mut counted, &brokers, &store)).await;
        counted
    });
    let mut found: Vec<Row> =
        counted.rows.into_iter().map(|(operation, cost)| (operation, cost.requests, cost.rounds)).collect();
    for (operation, requests, rounds) in &found {
        println!("{operation} | {requests} | {rounds}");
    }
    let mut want = table();
    want.sort_unstable();
    found.sort_unstable();
    for pair in found.windows(2) {
        assert_ne!(pair[0].0, pair[1].0, "counted twice");
    }
    let missing: Vec<&Row> = found.iter().filter(|row| !want.contains(row)).collect();
    let wrong: Vec<&Row> = want.iter().filter(|row| !found.contains(row)).collect();
    assert!(missing.is_empty() && wrong.is_empty(), "counted: {missing:#?}, and tests/costs.txt says {wrong:#?}");
    assert_eq!(found.len(), want.len(), "a row stands twice in tests/costs.txt");
}
