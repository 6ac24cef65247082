//! `loadgen compare`: finds operations that got slower, cost more or failed more often.
//!
//! `docs/measuring/report.md` explains which figures are compared exactly, and which by significance (see `stats`). Unknowns are compared only
//! in runs without faults.
//!
//! When environments, parameters or seeds differ, the outcome is only advice: neither a pass nor a failure. The same holds when
//! no latency could be compared and nothing else is worse. A run without results is a failure.

pub(crate) mod conditions;
mod output;

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use clap::{Args, ValueEnum};

use crate::measure::stats::{Draw, Sure};
use crate::results::report::{Operation, Report, TimeBlock};
use crate::support::console::{fail, print};
use crate::support::exit::Exit;
use crate::support::units::{count, time};

/// A ratio above its threshold is worse, and below the inverse better. Two runs of one build on one machine differ by this much:
/// through the choice of leader, the file layout, and other load.
pub(crate) const MEDIAN: f64 = 1.15;
pub(crate) const TAIL: f64 = 1.3;
pub(crate) const REQUESTS: f64 = 1.05;

/// The fewest values beyond a percentile for a comparison.
const BEYOND: u64 = 10;
/// The fewest blocks of time for a comparison.
const BLOCKS: usize = 8;
/// The probability of a false difference, over all figures of a comparison.
const DOUBT: f64 = 0.05;

const EXITS: &str = "\
Exit codes:
  0  nothing is worse
  2  a file cannot be read, or is no report
  3  something is worse, or missing
  4  the two cannot be compared: what was found is advice

Examples:
  loadgen compare before/ after/
  loadgen compare before/ after/ --output markdown";

/// Compares a report with an earlier one: what got slower, what costs more, what is missing.
#[derive(Debug, Args)]
#[command(after_help = EXITS)]
pub(crate) struct CompareArgs {
    /// The earlier run: its directory, or its report.json.
    #[arg(value_name = "BEFORE")]
    pub before: PathBuf,
    /// The later run.
    #[arg(value_name = "AFTER")]
    pub after: PathBuf,
    /// Output on stdout: text for a terminal, JSON for a script, or Markdown for the page of a CI job.
    #[arg(long, value_name = "text|json|markdown", value_enum, hide_possible_values = true, default_value_t = Format::Text)]
    output: Format,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum Format {
    Text,
    Json,
    Markdown,
}

/// Runs `loadgen compare`.
pub(crate) fn command(args: &CompareArgs) -> Result<Exit, Exit> {
    let load = |path: &Path| Report::read(path).map_err(|error| fail(Exit::Usage, error));
    let found = Comparison::of(&load(&args.before)?, &load(&args.after)?);
    print(&match args.output {
        Format::Text => found.render(),
        Format::Json => found.json(),
        Format::Markdown => found.markdown(),
    })?;
    Ok(found.exit())
}

/// The result for one figure.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Finding {
    /// Significantly better, by more than the threshold.
    Better,
    /// Significantly within the threshold; for an exact figure, equal.
    Same,
    /// Not significant.
    CannotTell,
    /// Significantly worse, by more than the threshold; or missing in the later run.
    Worse,
}

impl Finding {
    pub(crate) fn name(self) -> &'static str {
        match self {
            Finding::Better => "better",
            Finding::Same => "same",
            Finding::CannotTell => "cannot tell",
            Finding::Worse => "WORSE",
        }
    }

    fn of([_, low, high]: [f64; 3], threshold: f64) -> Finding {
        match () {
            () if low > threshold => Finding::Worse,
            () if high < 1.0 / threshold => Finding::Better,
            () if low > 1.0 / threshold && high < threshold => Finding::Same,
            () => Finding::CannotTell,
        }
    }

    fn exact(before: u64, after: u64) -> Finding {
        match after.cmp(&before) {
            std::cmp::Ordering::Less => Finding::Better,
            std::cmp::Ordering::Equal => Finding::Same,
            std::cmp::Ordering::Greater => Finding::Worse,
        }
    }
}

/// One figure of both runs.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Row {
    /// The operation, or the run.
    pub of: String,
    /// The figure's name.
    pub figure: String,
    /// The earlier value.
    pub before: Amount,
    /// The later value.
    pub after: Amount,
    /// The ratio and its interval; `None` for an exact figure.
    pub ratio: Option<[f64; 3]>,
    /// The result.
    pub finding: Finding,
}

/// The value of a figure in one run.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Amount {
    /// A latency is in nanoseconds. `None` if the run lacks the figure.
    pub number: Option<f64>,
    /// The same for a person.
    pub text: String,
}

impl Amount {
    fn count(number: u64) -> Amount {
        Amount { number: Some(number as f64), text: count(number) }
    }

    fn requests(mean: f64) -> Amount {
        Amount { number: Some(mean), text: format!("{mean:.3}") }
    }

    fn latency(ns: u64) -> Amount {
        Amount { number: Some(ns as f64), text: time(ns) }
    }

    fn missing(text: impl Into<String>) -> Amount {
        Amount { number: None, text: text.into() }
    }
}

impl Row {
    fn new(of: &str, figure: &str, [before, after]: [Amount; 2], finding: Finding) -> Row {
        Row { of: of.to_owned(), figure: figure.to_owned(), before, after, ratio: None, finding }
    }
}

#[derive(Clone, Debug, Default)]
pub(crate) struct Comparison {
    /// Why the comparison is only advice; empty when it is not.
    pub only_advice: Vec<String>,
    /// Figures that were not compared, and why that is not a failure.
    pub remarks: Vec<String>,
    /// Every compared figure.
    pub rows: Vec<Row>,
    /// The operations without an answer in the earlier and in the later run. No compared latency has them.
    pub unanswered: [u64; 2],
}

/// The compared latencies. Refusals and ok answers take different requests, so each is compared with its own kind. When three of
/// four claims are refused, a slower winner would not show in a common percentile.
const QUANTILES: [Quantile; 4] = [
    Quantile { figure: "p50", of_ten_thousand: 5_000, threshold: MEDIAN, of_refusals: false },
    Quantile { figure: "p99", of_ten_thousand: 9_900, threshold: TAIL, of_refusals: false },
    Quantile { figure: "refused p50", of_ten_thousand: 5_000, threshold: MEDIAN, of_refusals: true },
    Quantile { figure: "refused p99", of_ten_thousand: 9_900, threshold: TAIL, of_refusals: true },
];

/// A figure to compare by significance. The error probability depends on the number of these figures.
struct Pending {
    row: Row,
    threshold: f64,
    sure: [Sure; 2],
}

impl Comparison {
    pub(crate) fn of(before: &Report, after: &Report) -> Comparison {
        let mut found = Comparison {
            only_advice: conditions::differing(before, after),
            unanswered: [before, after].map(|report| report.measurements.unanswered()),
            ..Comparison::default()
        };
        found.anomalies(before, after);
        let mut pending = Vec::new();
        let calm = conditions::faults(before) + conditions::faults(after) == 0;
        for (name, op) in before.measurements.ops.iter().filter(|(_, op)| op.arrivals.scheduled > 0) {
            match after.measurements.ops.get(name).filter(|op| op.arrivals.scheduled > 0) {
                None => {
                    let values = [Amount::count(op.arrivals.scheduled), Amount::missing("missing")];
                    found.rows.push(Row::new(name, "operations", values, Finding::Worse));
                }
                Some(now) => {
                    found.counts(name, op, now, calm);
                    pending.extend(found.requests(name, [op, now], [before, after]));
                    for quantile in &QUANTILES {
                        pending.extend(found.latency(name, quantile, [op, now], [before, after]));
                    }
                }
            }
        }
        let is_new = |name: &&String| before.measurements.ops.get(*name).is_none_or(|op| op.arrivals.scheduled == 0);
        let met = after.measurements.ops.iter().filter(|(_, op)| op.arrivals.scheduled > 0).map(|(name, _)| name);
        found.remarks.extend(met.filter(is_new).map(|name| format!("{name}: new in the later run")));
        // Missing or wrong results need no latency comparison: a collapsed run has no latencies.
        if pending.is_empty() && found.worse().next().is_none() {
            found.only_advice.push("no latency of the two could be compared".to_owned());
        }
        // Divides the error probability among all figures, so that the whole comparison keeps it.
        let doubt = DOUBT / pending.len() as f64;
        for Pending { mut row, threshold, sure: [was, is] } in pending {
            let ratio = was.ratio(is, doubt);
            row.ratio = Some(ratio);
            row.finding = Finding::of(ratio, threshold);
            found.rows.push(row);
        }
        // An operation without an answer sends few requests, and leaves its latency out.
        let unanswered =
            |report: &Report, name: &str| report.measurements.ops.get(name).map(|op| op.arrivals.unanswered());
        for row in found.rows.iter_mut().filter(|row| row.finding == Finding::Better) {
            if unanswered(after, &row.of) > unanswered(before, &row.of) {
                row.finding = Finding::CannotTell;
            }
        }
        found.rows.sort_by(|a, b| (&a.of, &a.figure).cmp(&(&b.of, &b.figure)));
        found
    }

    /// The exit code for this result.
    pub(crate) fn exit(&self) -> Exit {
        match () {
            () if !self.only_advice.is_empty() => Exit::Unavailable,
            () if self.worse().next().is_some() => Exit::Missed,
            () => Exit::Ok,
        }
    }

    pub(crate) fn worse(&self) -> impl Iterator<Item = &Row> {
        self.rows.iter().filter(|row| row.finding == Finding::Worse)
    }

    fn exact(&mut self, of: &str, figure: &str, before: u64, after: u64) {
        self.rows.push(Row::new(of, figure, [before, after].map(Amount::count), Finding::exact(before, after)));
    }

    fn anomalies(&mut self, before: &Report, after: &Report) {
        let was = before.findings.anomalies.each();
        let is = after.findings.anomalies.each();
        for ((name, was), is) in was.into_iter().zip(is.into_values()).filter(|((_, was), is)| was + is > 0) {
            self.exact("anomalies", &name, was, is);
        }
    }

    fn counts(&mut self, name: &str, was: &Operation, is: &Operation, calm: bool) {
        let was = &was.arrivals;
        let is = &is.arrivals;
        let unknown = ("unknown", was.unknown, is.unknown);
        let counts = [("errors", was.errors, is.errors), ("dropped", was.dropped, is.dropped)];
        for (figure, was, is) in counts.into_iter().chain(calm.then_some(unknown)).filter(|(_, was, is)| was + is > 0) {
            self.exact(name, figure, was, is);
        }
    }

    fn requests(&mut self, name: &str, ops: [&Operation; 2], reports: [&Report; 2]) -> Option<Pending> {
        let figure = "requests";
        let [was, is] = ops.map(|op| op.requests_per_op);
        let was = was?;
        let row = |after, finding| Row::new(name, figure, [Amount::requests(was), after], finding);
        let Some(is) = is.filter(|is| is.is_finite()) else {
            self.rows.push(row(Amount::missing("none"), Finding::Worse));
            return None;
        };
        let each =
            |op: &Operation| op.blocks.iter().map(|block| vec![block.requests as f64, block.ended as f64]).collect();
        let mean = |blocks: &[&[f64]]| {
            let sum = |index: usize| blocks.iter().map(|block| block[index]).sum::<f64>();
            Some(sum(0) / sum(1))
        };
        // A whole number means that every operation took the same requests, so the figure is exact. Retries after a conflict or a
        // change of leader add requests by chance.
        if was.fract() == 0.0 && is.fract() == 0.0 {
            let finding = Finding::exact((was * 1000.0).round() as u64, (is * 1000.0).round() as u64);
            self.rows.push(row(Amount::requests(is), finding));
            return None;
        }
        let of = |side: usize| Sure::of(&draws(ops[side], reports[side], each(ops[side])), &mean);
        let sure = self.enough(name, figure, ops).then(|| Some([of(0)?, of(1)?]))??;
        Some(Pending { row: row(Amount::requests(is), Finding::CannotTell), threshold: REQUESTS, sure })
    }

    fn latency(
        &mut self,
        name: &str,
        quantile: &Quantile,
        ops: [&Operation; 2],
        reports: [&Report; 2],
    ) -> Option<Pending> {
        let figure = quantile.figure;
        let [was, is] = ops.map(|op| quantile.counted(op));
        if was == 0 {
            return None;
        }
        if is == 0 && !quantile.of_refusals {
            let values = [Amount::missing(format!("of {}", count(was))), Amount::missing("none")];
            self.rows.push(Row::new(name, figure, values, Finding::Worse));
            return None;
        }
        if quantile.beyond(was.min(is)) < BEYOND {
            self.remarks.push(format!(
                "{name} {figure}: {} and {} answers, too few for {BEYOND} of each run to lie above this percentile",
                count(was),
                count(is)
            ));
            return None;
        }
        if !self.enough(name, figure, ops) {
            return None;
        }
        let blocks = ops.iter().flat_map(|op| &op.blocks);
        let tops: BTreeSet<u64> = blocks.flat_map(|block| quantile.latencies(block).keys().copied()).collect();
        let tops: Vec<u64> = tops.into_iter().collect();
        let at = |blocks: &[&[f64]]| quantile.at(&tops, blocks);
        // For each block, the number of values up to each top.
        let each = |op: &Operation| {
            let up_to = |block: &TimeBlock| {
                let count = |top| quantile.latencies(block).get(top).map_or(0.0, |count| *count as f64);
                let add = |sum: &mut f64, top| {
                    *sum += count(top);
                    Some(*sum)
                };
                tops.iter().scan(0.0, add).collect()
            };
            op.blocks.iter().map(up_to).collect()
        };
        let of = |side: usize| {
            let draws = draws(ops[side], reports[side], each(ops[side]));
            let whole = at(&draws.iter().map(|draw| &draw.weights[..]).collect::<Vec<_>>())?;
            Some((Sure::of(&draws, &at)?, Amount::latency((whole * 1000.0) as u64)))
        };
        let (was, before) = of(0)?;
        let (is, after) = of(1)?;
        let row = Row::new(name, figure, [before, after], Finding::CannotTell);
        Some(Pending { row, threshold: quantile.threshold, sure: [was, is] })
    }

    /// Whether both runs have enough blocks; adds a remark when they do not.
    fn enough(&mut self, name: &str, figure: &str, ops: [&Operation; 2]) -> bool {
        let [was, is] = ops.map(|op| op.blocks.len());
        let enough = was.min(is) >= BLOCKS;
        if !enough {
            self.remarks.push(format!("{name} {figure}: {was} and {is} time blocks, but each run needs {BLOCKS}"));
        }
        enough
    }
}

struct Quantile {
    figure: &'static str,
    of_ten_thousand: u64,
    threshold: f64,
    /// Whether it is of refusals, and not of ok answers. A later run may have no refusals.
    of_refusals: bool,
}

impl Quantile {
    /// The number of answers by latency.
    fn latencies<'a>(&self, block: &'a TimeBlock) -> &'a BTreeMap<u64, u64> {
        if self.of_refusals { &block.refused_us.0 } else { &block.ok_us.0 }
    }

    fn counted(&self, op: &Operation) -> u64 {
        op.blocks.iter().flat_map(|block| self.latencies(block).values()).sum()
    }

    /// How many of `of` values lie beyond this quantile.
    fn beyond(&self, of: u64) -> u64 {
        of.saturating_mul(10_000 - self.of_ten_thousand) / 10_000
    }

    /// The quantile in microseconds. Each block holds the number of values up to each of `tops`.
    fn at(&self, tops: &[u64], blocks: &[&[f64]]) -> Option<f64> {
        let up_to = |index: usize| blocks.iter().map(|block| block[index]).sum::<f64>();
        let total = up_to(tops.len().checked_sub(1)?);
        let wanted = total * self.of_ten_thousand as f64 / 10_000.0;
        let mut low = 0;
        let mut high = tops.len() - 1;
        while low < high {
            let middle = (low + high) / 2;
            if up_to(middle) >= wanted { high = middle } else { low = middle + 1 }
        }
        (total > 0.0).then(|| tops[low] as f64)
    }
}

/// An operation's blocks with their phases, in order of time.
fn draws(op: &Operation, report: &Report, weights: Vec<Vec<f64>>) -> Vec<Draw> {
    let middle = report.measurements.block_ns / 2;
    let part = |t_ns: u64| report.phases.iter().filter(|phase| phase.start_ns <= t_ns + middle).count();
    op.blocks.iter().zip(weights).map(|(block, weights)| Draw { part: part(block.t_ns), weights }).collect()
}

#[cfg(test)]
pub(crate) mod tests;
