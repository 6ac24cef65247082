//! The lines about a listing run below the verdict, computed from the report.

use std::collections::BTreeMap;

use super::Strategy;
use crate::measure::stats::shown;
use crate::results::report::{Operation, Report, TimeBlock};
use crate::support::units::{count, percent};

/// The run is divided into this many parts to compare the strategies. Except in a short run, each part has several turns of every
/// strategy.
const PARTS: u64 = 8;

/// The lines of every strategy.
pub(super) fn of(report: &Report) -> Vec<String> {
    let lines = |strategy| [remark(report, strategy), compared(report, strategy)];
    Strategy::ALL.into_iter().flat_map(lines).flatten().collect()
}

/// The line for one strategy: its results, or the number of unanswered listings. `None` if it made no listing.
fn remark(report: &Report, strategy: Strategy) -> Option<String> {
    let name = strategy.name();
    let counts = report.params.get("listings")?.get(name)?;
    let of = |count: &str| counts.get(count)?.as_u64();
    let answered = of("answered")?;
    if answered == 0 {
        return unanswered(report, strategy);
    }
    let share = |count: &str| of(count).map(|count| share(count, answered));
    let reads = counts.get("leader_reads_per_listing")?.as_f64()?;
    Some(format!(
        "{name}: of {}, {} short, {} double, {} old; {:.2} requests each, {reads:.3} leader reads",
        count(answered),
        share("short")?,
        share("double")?,
        share("old")?,
        operation(report, strategy)?.requests_per_op?,
    ))
}

/// Compares the latency of one strategy with its reference strategy; `None` when either has no answers.
fn compared(report: &Report, strategy: Strategy) -> Option<String> {
    let other = match strategy {
        Strategy::Leader => Strategy::Naive,
        Strategy::Quorum => Strategy::Leader,
        Strategy::Naive => return None,
    };
    let own = operation(report, strategy)?;
    let reference = operation(report, other)?;
    let times = shown(&times(own, reference))?;
    let unanswered = match [own, reference].map(|op| op.arrivals.unanswered()) {
        [0, 0] => String::new(),
        [own, reference] => {
            format!(
                "; without an answer: {} of its listings, and {} of {}'s",
                count(own),
                count(reference),
                other.name()
            )
        }
    };
    Some(format!("{}: p50 {times} times {}'s{unanswered}", strategy.name(), other.name()))
}

/// The ratio of the medians in each part of the run where both operations have answers.
fn times(own: &Operation, other: &Operation) -> Vec<f64> {
    let all = || own.blocks.iter().chain(&other.blocks).map(|block| block.t_ns);
    let Some((first, last)) = all().min().zip(all().max()) else { return Vec::new() };
    let of_part = |op: &Operation, part: u64| {
        let within = |block: &&TimeBlock| (block.t_ns - first) * PARTS / (last - first + 1) == part;
        median(op.blocks.iter().filter(within))
    };
    (0..PARTS).filter_map(|part| Some(of_part(own, part)? / of_part(other, part)?)).collect()
}

/// The median latency of ok answers in these blocks, in microseconds; `None` without answers.
fn median<'a>(blocks: impl Iterator<Item = &'a TimeBlock>) -> Option<f64> {
    let mut counts = BTreeMap::<u64, u64>::new();
    for (top, count) in blocks.flat_map(|block| &block.ok_us.0) {
        *counts.entry(*top).or_default() += count;
    }
    let half = counts.values().sum::<u64>().div_ceil(2);
    let mut up_to = 0;
    let reaches = |(_, count): &(&u64, &u64)| {
        up_to += **count;
        up_to >= half
    };
    counts.iter().find(reaches).map(|(top, _)| *top as f64)
}

/// The unknown listings of a strategy that never had an answer; `None` when it made no listing.
fn unanswered(report: &Report, strategy: Strategy) -> Option<String> {
    let unknown = |name: &str| report.measurements.ops.get(name).map_or(0, |op| op.arrivals.unknown);
    let (listings, barriers) = strategy.unanswered(unknown);
    let total = listings + barriers;
    let barriers =
        if barriers > 0 { format!(", {} of them without a barrier", count(barriers)) } else { String::new() };
    (total > 0).then(|| format!("{}: none answered, {} unknown{barriers}", strategy.name(), count(total)))
}

fn operation(report: &Report, strategy: Strategy) -> Option<&Operation> {
    report.measurements.ops.get(strategy.op())
}

/// A share in percent. It shows zero only for an exact zero.
fn share(part: u64, whole: u64) -> String {
    match part as f64 * 100.0 / whole as f64 {
        _ if part == 0 => "none".to_owned(),
        share if share < 0.1 => "<0.1 %".to_owned(),
        share => percent(share),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::results::report::tests::full;
    use crate::results::report::{Anomalies, Distribution};

    #[test]
    fn each_way_has_a_line_that_fits_and_says_what_it_came_to() {
        let mut report = full(Anomalies::default());
        let op = report.measurements.ops["renew"].clone();
        let counts = |short: u64, old: u64, reads: f64| json!({ "answered": 20_000, "short": short, "double": 0, "old": old, "leader_reads_per_listing": reads });
        let listings = json!({
            "leader": counts(0, 480, 0.073),
            "quorum": { "answered": 0, "short": 0, "double": 0, "old": 0, "leader_reads_per_listing": null },
            "naive": counts(14_820, 3, 0.0),
        });
        report.params.insert("listings".into(), listings);
        for (way, ms) in [("leader", Some(3)), ("quorum", None), ("naive", Some(2))] {
            let mut op = op.clone();
            op.arrivals.unknown = 0;
            op.blocks = ms.map_or_else(Vec::new, |ms| vec![block(0, ms)]);
            report.measurements.ops.insert(format!("listing/{way}"), op);
        }
        let lines = of(&report);
        let expected = [
            "leader: of 20,000, none short, none double, 2.4 % old; 1.00 requests each, 0.073 leader reads",
            "leader: p50 1.50 times naive's; without an answer: 98 of its listings, and 98 of naive's",
            "naive: of 20,000, 74.1 % short, none double, <0.1 % old; 1.00 requests each, 0.000 leader reads",
        ];
        assert_eq!(lines, expected);
        assert!(lines.iter().all(|line| line.len() <= 120), "{lines:?}");
        report.params.clear();
        report.measurements.ops.clear();
        assert_eq!(of(&report), [] as [&str; 0], "before anything was listed");
    }

    /// A block with three answers of `ms` milliseconds and one of a second.
    fn block(second: u64, ms: u64) -> TimeBlock {
        let ok_us = Distribution([(ms * 1_000, 3), (1_000_000, 1)].into());
        TimeBlock { t_ns: second * 1_000_000_000, ended: 4, requests: 4, ok_us, refused_us: Distribution::default() }
    }

    #[test]
    fn ways_are_compared_part_by_part_of_the_run() {
        let renew = full(Anomalies::default()).measurements.ops["renew"].clone();
        let op = |blocks: Vec<TimeBlock>| Operation { blocks, ..renew.clone() };
        // The machine was three times as slow in the last quarter. One of the two strategies also had one bad second.
        let slow = |second: u64| if second < 18 { 1 } else { 3 };
        let naive = op((0..24).map(|second| block(second, 10 * slow(second))).collect());
        let own = |second: u64| if second == 4 { 90 } else { 20 * slow(second) };
        assert_eq!(times(&op((0..24).map(|second| block(second, own(second))).collect()), &naive), [2.0; 8]);
        let half = op((0..12).map(|second| block(second, 15)).collect());
        assert_eq!(times(&half, &naive), [1.5; 4], "where both were answered");
        assert_eq!(times(&op(Vec::new()), &naive), [] as [f64; 0]);
    }

    #[test]
    fn a_way_without_an_answer_has_a_line_with_its_unknowns() {
        let mut report = full(Anomalies::default());
        let op = report.measurements.ops["renew"].clone();
        let silent = json!({ "answered": 0, "leader_reads_per_listing": null });
        report.params.insert("listings".into(), json!({ "leader": silent, "quorum": silent, "naive": silent }));
        let mut lines = |unknown: [(&str, u64); 4]| {
            for (name, unknown) in unknown {
                let mut op = op.clone();
                op.blocks.clear();
                op.arrivals.unknown = unknown;
                report.measurements.ops.insert(name.into(), op);
            }
            of(&report)
        };
        let unknown = |leader, quorum, naive, barrier| {
            [("listing/leader", leader), ("listing/quorum", quorum), ("listing/naive", naive), ("barrier", barrier)]
        };
        let leader = "leader: none answered, 1,200 unknown";
        assert_eq!(
            lines(unknown(1_200, 0, 0, 30)),
            [leader, "quorum: none answered, 30 unknown, 30 of them without a barrier"]
        );
        assert_eq!(
            lines(unknown(1_200, 7, 1, 0)),
            [leader, "quorum: none answered, 7 unknown", "naive: none answered, 1 unknown"]
        );
        assert_eq!(lines(unknown(0, 0, 0, 0)), [] as [&str; 0], "none had its turn");
    }
}
