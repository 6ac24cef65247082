//! The figures of many runs over time, each with its noise from run to run. `loadgen report` draws them.
//!
//! The noise is that of the earlier runs with the settings of the last one. Uses [`crate::results::compare`] for the conditions
//! and thresholds. Tests: in this file.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use serde::Serialize;
use serde_json::Value;

use crate::measure::histogram::{Percentile, nanos};
use crate::measure::stats::{prediction, spread};
use crate::results::compare::{MEDIAN, REQUESTS, TAIL, conditions};
use crate::results::report::{Distribution, Operation, Report, Verdict};

/// One run in twenty lies outside the noise by chance.
const DOUBT: f64 = 0.05;

/// The data of the page. `dashboards/report/types.d.ts` has the same types.
#[derive(Debug, Serialize)]
pub(crate) struct History {
    /// The oldest first.
    runs: Vec<Run>,
    figures: Vec<Figure>,
}

#[derive(Debug, Serialize)]
struct Run {
    started_at: jiff::Timestamp,
    scenario: String,
    commit: Option<String>,
    anomalies: u64,
    unanswered: u64,
    missed_levels: usize,
    /// How its settings and machine differ from those of the last run.
    differences: Vec<String>,
    disturbances: Vec<String>,
    /// Whether its figures show what a run without trouble measures.
    is_typical: bool,
}

#[derive(Debug, Serialize)]
struct Figure {
    name: String,
    unit: Unit,
    /// One for each run.
    points: Vec<Point>,
    /// `None` without three typical runs before the last one.
    noise: Option<Noise>,
    finding: Finding,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
enum Unit {
    Ns,
    Requests,
    Percent,
    Operations,
    /// The only unit of which more is better.
    Seats,
}

#[derive(Clone, Copy, Debug, PartialEq, Serialize)]
#[serde(rename_all = "snake_case")]
enum Point {
    NotMeasured,
    /// The operation at this percentile got no answer.
    NoAnswer,
    #[serde(untagged)]
    Measured(f64),
}

impl From<Option<f64>> for Point {
    fn from(value: Option<f64>) -> Point {
        value.map_or(Point::NotMeasured, Point::Measured)
    }
}

#[derive(Clone, Copy, Debug, Serialize)]
struct Noise {
    usual: f64,
    low: f64,
    high: f64,
}

/// The last run beside the earlier ones.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
enum Finding {
    Worse,
    Better,
    Usual,
    CannotTell,
}

impl History {
    /// The history of at least one run, in any order.
    pub(crate) fn of(reports: &[&Report]) -> History {
        let mut reports = reports.to_vec();
        reports.sort_by_key(|report| report.started_at);
        // A run that is named twice would narrow the noise.
        reports.dedup_by(|one, other| one.started_at == other.started_at && one.run_id == other.run_id);
        let last = *reports.last().expect("a history has a run");
        let runs: Vec<Run> = reports.iter().map(|report| Run::of(report, last)).collect();
        let mut figures = Vec::new();
        let mut add = |name: String, unit: Unit, threshold: f64, point: &dyn Fn(&Report) -> Point| {
            let points: Vec<Point> = reports.iter().map(|report| point(report)).collect();
            if points.iter().any(|point| *point != Point::NotMeasured) {
                figures.push(Figure::of(name, unit, threshold, points, &runs));
            }
        };
        let unanswered = |report: &Report| Point::Measured(report.measurements.unanswered() as f64);
        add("operations without an answer".to_owned(), Unit::Operations, 1.0, &unanswered);
        // A search measures its latencies at the size that it found, so only the sizes compare.
        if last.params.contains_key("sizing") {
            add("seats that held".to_owned(), Unit::Seats, MEDIAN, &seats_that_held);
            return History { runs, figures };
        }
        add("brokers' CPU, of one core".to_owned(), Unit::Percent, MEDIAN, &brokers_cpu);
        let comparable = reports.iter().zip(&runs).filter(|(_, run)| run.differences.is_empty());
        for name in operation_names(comparable.map(|(report, _)| *report)) {
            for (label, percentile, threshold) in [("p50", Percentile::P50, MEDIAN), ("p99", Percentile::P99, TAIL)] {
                let point = |report: &Report| latency(report.measurements.ops.get(name), percentile);
                add(format!("{name} {label}"), Unit::Ns, threshold, &point);
            }
            let requests = |report: &Report| report.measurements.ops.get(name).and_then(|op| op.requests_per_op).into();
            add(format!("{name} requests"), Unit::Requests, REQUESTS, &requests);
        }
        History { runs, figures }
    }
}

impl Run {
    fn of(report: &Report, last: &Report) -> Run {
        let differences = conditions::differing_settings(report, last);
        let unanswered = report.measurements.unanswered();
        let was_disturbed = conditions::crowding(report).is_some() || report.own.stalls.count > 0;
        let had_trouble = was_disturbed || report.interrupted || report.findings.verdict == Verdict::Failed;
        // A load that causes faults has them in every run.
        let had_outage = conditions::faults(report) + unanswered > 0 && !causes_outages(report);
        Run {
            started_at: report.started_at,
            scenario: report.params.get("scenario").and_then(Value::as_str).unwrap_or_default().to_owned(),
            commit: report.environment.git_commit.clone(),
            anomalies: report.findings.anomalies.total(),
            unanswered,
            missed_levels: report.slos.iter().filter(|slo| !slo.met).count(),
            is_typical: differences.is_empty() && !had_trouble && !had_outage,
            differences,
            disturbances: conditions::disturbances(report),
        }
    }
}

/// Whether the load itself kills brokers, or sends more than they can answer.
fn causes_outages(report: &Report) -> bool {
    let scenario = report.params.get("scenario").and_then(Value::as_str).unwrap_or_default();
    ["budgets", "chaos", "overload", "peers", "shards", "size"].contains(&scenario)
        || report.params.get("faults").is_some_and(|faults| faults == true)
}

impl Figure {
    /// A change counts if it exceeds both the noise and the factor `threshold`.
    fn of(name: String, unit: Unit, threshold: f64, points: Vec<Point>, runs: &[Run]) -> Figure {
        let (last, earlier) = points.split_last().expect("a history has a run");
        let typical = |(point, run): (&Point, &Run)| match point {
            Point::Measured(value) if run.is_typical => Some(*value),
            _ => None,
        };
        let noise = Noise::of(&Vec::from_iter(earlier.iter().zip(runs).filter_map(typical)));
        let (above, below) =
            if unit == Unit::Seats { (Finding::Better, Finding::Worse) } else { (Finding::Worse, Finding::Better) };
        let finding = match (*last, noise) {
            (_, None) | (Point::NotMeasured, _) => Finding::CannotTell,
            (Point::NoAnswer, _) => Finding::Worse,
            (Point::Measured(value), Some(noise)) if value > noise.high.max(noise.usual * threshold) => above,
            (Point::Measured(value), Some(noise)) if value < noise.low.min(noise.usual / threshold) => below,
            (Point::Measured(_), Some(_)) => Finding::Usual,
        };
        // Brokers that are away get few requests, and use little CPU.
        let is_last_typical = runs.last().is_some_and(|run| run.is_typical);
        let finding = if finding == Finding::Better && !is_last_typical { Finding::CannotTell } else { finding };
        Figure { name, unit, points, noise, finding }
    }
}

impl Noise {
    fn of(values: &[f64]) -> Option<Noise> {
        if let Some([usual, low, high]) = prediction(values, DOUBT) {
            return Some(Noise { usual, low, high });
        }
        // A count with zeros has no logarithm, so its noise is its range.
        let (usual, low, high) = spread(values).filter(|_| values.len() >= 3)?;
        Some(Noise { usual, low, high })
    }
}

/// The operations of these runs, the most frequent first.
fn operation_names<'a>(reports: impl Iterator<Item = &'a Report>) -> Vec<&'a str> {
    let mut scheduled = BTreeMap::<&str, u64>::new();
    for (name, op) in reports.flat_map(|report| &report.measurements.ops) {
        *scheduled.entry(name).or_default() += op.arrivals.scheduled;
    }
    let mut names: Vec<&str> = scheduled.keys().copied().collect();
    names.sort_by_key(|name| Reverse(scheduled[name]));
    names
}

/// A percentile of the ok answers. An operation without an answer counts as slower than all of them.
fn latency(op: Option<&Operation>, percentile: Percentile) -> Point {
    let Some(op) = op else { return Point::NotMeasured };
    let mut answers = Distribution::default();
    op.blocks.iter().for_each(|block| answers.add(&block.ok_us));
    let all = answers.count() + op.arrivals.unanswered();
    match answers.percentile_among(percentile, all) {
        Some(latency) => Point::Measured(nanos(latency) as f64),
        None if all < percentile.needs() => Point::NotMeasured,
        None => Point::NoAnswer,
    }
}

fn brokers_cpu(report: &Report) -> Point {
    let each = report.servers.iter().map(|server| server.usage.cpu_percent_mean);
    each.sum::<Option<f64>>().filter(|_| !report.servers.is_empty()).into()
}

/// A search without an answer has proved no size.
fn seats_that_held(report: &Report) -> Point {
    let sizing = report.params.get("sizing").filter(|sizing| sizing["answer"] != "none");
    sizing.and_then(|sizing| sizing["seats"].as_f64()).into()
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use serde_json::json;

    use super::*;
    use crate::results::compare::tests::run;
    use crate::results::report::Anomalies;
    use crate::results::report::tests::full;

    /// One run a day, each this many times slower than usual.
    fn daily(slower: &[f64]) -> Vec<Report> {
        let of_day = |(day, slower): (u32, &f64)| {
            let mut report = run(day.into(), *slower);
            report.started_at += Duration::from_hours(24) * day;
            report
        };
        (0..).zip(slower).map(of_day).collect()
    }

    fn figure(reports: &[Report], name: &str) -> Figure {
        // The order of the arguments decides nothing.
        let history = History::of(&Vec::from_iter(reports.iter().rev()));
        history.figures.into_iter().find(|figure| figure.name == name).unwrap()
    }

    #[test]
    fn last_run_differs_only_beyond_the_noise_and_the_threshold() {
        let finding = |slower: &[f64]| figure(&daily(slower), "renew p50").finding;
        assert_eq!(finding(&[1.0, 1.0, 1.0, 1.0, 1.4]), Finding::Worse);
        assert_eq!(finding(&[1.0, 1.0, 1.0, 1.0, 0.7]), Finding::Better);
        assert_eq!(finding(&[1.0, 1.0, 1.0, 1.0, 1.1]), Finding::Usual, "below the threshold");
        assert_eq!(finding(&[0.8, 1.3, 0.9, 1.2, 1.4]), Finding::Usual, "within the noise");
        assert_eq!(finding(&[1.0, 1.0, 9.0]), Finding::CannotTell, "two runs show no noise");
    }

    #[test]
    fn run_with_other_settings_or_trouble_does_not_widen_the_noise() {
        let reports = daily(&[1.0, 5.0, 1.0, 1.0, 1.4]);
        assert_eq!(figure(&reports, "renew p50").finding, Finding::Usual);
        let changes: [fn(&mut Report); 4] = [
            |report| report.environment.cores = Some(1),
            |report| report.faults = full(Anomalies::default()).faults,
            |report| report.own.other_cpu_percent = Some(190.0),
            |report| report.own.stalls.count = 1,
        ];
        for change in changes {
            let mut reports = reports.clone();
            change(&mut reports[1]);
            assert_eq!(figure(&reports, "renew p50").finding, Finding::Worse);
        }
    }

    #[test]
    fn run_that_is_named_twice_counts_once() {
        assert_eq!(figure(&vec![run(1, 1.0); 4], "renew p50").points.len(), 1);
    }

    #[test]
    fn unanswered_operations_count_in_each_percentile() {
        let mut reports = daily(&[1.0; 4]);
        reports[3].measurements.ops.get_mut("renew").unwrap().arrivals.scheduled += 2_000;
        let p99 = figure(&reports, "renew p99");
        assert_eq!((json!(p99.points[3]), p99.finding), (json!("no_answer"), Finding::Worse));
        assert!(json!(p99.points[0]).is_f64());
        assert_eq!(figure(&reports, "operations without an answer").finding, Finding::Worse);
    }

    #[test]
    fn run_with_an_outage_is_better_in_nothing() {
        let mut reports = daily(&[1.0, 1.0, 1.0, 1.0, 0.5]);
        reports[4].measurements.ops.get_mut("claim").unwrap().arrivals.scheduled += 100;
        assert_eq!(figure(&reports, "renew p50").finding, Finding::CannotTell);
    }

    #[test]
    fn fewer_seats_are_worse() {
        let mut reports = daily(&[1.0; 5]);
        for (report, seats) in reports.iter_mut().zip([900, 1_000, 950, 1_000, 500]) {
            report.params.insert("sizing".to_owned(), json!({"answer": "carries", "seats": seats}));
        }
        assert_eq!(figure(&reports, "seats that held").finding, Finding::Worse);
    }
}
