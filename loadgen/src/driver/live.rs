//! The progress of a run on a terminal: six lines, once a second.

use std::time::Duration;

use engine::env::Instant;

use crate::harness::run::Run;
use crate::measure::histogram::nanos;
use crate::measure::recorder::Outcome;
use crate::measure::timeline::SeriesOp;
use crate::support::units::{count, per_second, percent, time};

/// How many operations have their own rate and latency.
const OPERATIONS: usize = 4;

/// The period of the rates and latencies.
const LAST: Duration = Duration::from_secs(1);

/// The lines at `now`. `doing` is the scenario's own progress.
pub(crate) fn lines(run: &Run, scenario: &str, doing: Option<String>, now: Instant) -> Vec<String> {
    let since = now.since(run.recorder.origin());
    let mut last = run.recorder.second(since.saturating_sub(LAST));
    last.sort_by_key(|(_, op)| std::cmp::Reverse(op.ok + op.refused));
    let totals = run.recorder.all();
    let wrong = run.found.lock().total();
    let [ok, refused, unknown] = [Outcome::Ok, Outcome::Refused, Outcome::Unknown].map(|outcome| totals.of(outcome));
    let from = run.recorder.origin() + since.saturating_sub(LAST * 3);
    let held = run.sampler.seats_held().last().copied();
    let cpu = |value: Option<f64>| value.map_or_else(|| "-".to_owned(), percent);
    vec![
        format!("loadgen {scenario}, {} s, {}", since.as_secs(), run.phase().replace('_', " ")),
        format!(
            "seats     {}",
            doing
                .unwrap_or_else(|| format!("{} held", held.map_or_else(|| "-".to_owned(), |point| count(point.seats))))
        ),
        format!("rates     {}", rates(&last)),
        format!("latency   {}", latencies(&last)),
        format!(
            "cores     brokers {}, generator {}, other work {}; 100 % is one core",
            cpu(run.sampler.servers_cpu_percent(from, now)),
            cpu(run.sampler.own(from, now).cpu_percent_mean),
            cpu(run.sampler.other_cpu_percent(from, now)),
        ),
        format!(
            "answers   {} right, {} wrong, {} unknown, {} awaited",
            count((ok + refused).saturating_sub(wrong)),
            count(wrong),
            count(unknown),
            count(totals.in_flight()),
        ),
    ]
}

fn rates(last: &[(&str, SeriesOp)]) -> String {
    let answers = |op: &SeriesOp| op.ok + op.refused;
    let rate = |number| per_second(number, nanos(LAST));
    let most = last.iter().take(OPERATIONS).filter(|(_, op)| answers(op) > 0);
    let most: Vec<String> = most.map(|(name, op)| format!("{name} {}", rate(answers(op)))).collect();
    let all = rate(last.iter().map(|(_, op)| answers(op)).sum());
    if most.is_empty() { all } else { format!("{all}: {}", most.join(", ")) }
}

fn latencies(last: &[(&str, SeriesOp)]) -> String {
    // A percentile needs enough answers in this second. Otherwise the line shows the maximum.
    let slowest = |(name, op): &(&str, SeriesOp)| match (op.p99_ns, op.max_ns) {
        (Some(p99), _) => Some(format!("{name} p99 {}", time(p99))),
        (None, Some(max)) => Some(format!("{name} max {}", time(max))),
        (None, None) => None,
    };
    let each: Vec<String> = last.iter().take(OPERATIONS).filter_map(slowest).collect();
    if each.is_empty() { "-".to_owned() } else { each.join(", ") }
}
