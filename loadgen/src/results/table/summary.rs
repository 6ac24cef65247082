//! The result of a run in at most 20 lines. `--table` prints everything.

use super::{Style, at, dropped, findings, met, table, verdict};
use crate::measure::histogram::Percentile;
use crate::results::report::Report;
use crate::support::units::{count, plural, time};

const LINES: usize = 20;

/// The most operations with a row. The most frequent ones come first.
const OPERATIONS: usize = 8;

/// The summary of `report`, with the scenario's remarks below the verdict.
pub(crate) fn summary(report: &Report, remarks: &[String], style: &Style) -> String {
    let verdict = verdict(report);
    let mut lines = vec![if style.colour { format!("\x1b[1m{verdict}\x1b[0m") } else { verdict }];
    lines.extend(findings(report, remarks).lines().map(str::to_owned));
    lines.extend(dropped(report, style));
    lines.extend(
        report
            .faults
            .iter()
            .map(|fault| format!("fault at {}: {} was {}", time(fault.t_ns), fault.server, fault.detail)),
    );
    // A blank line, the header, one row and the last line always fit.
    let room = LINES - 4;
    if lines.len() > room {
        let more = lines.split_off(room - 1).len();
        lines.push(format!("and {}", plural(more as u64, "more line", "more lines")));
    }
    let mut operations: Vec<_> = met(report).collect();
    operations.sort_by_key(|(_, op)| std::cmp::Reverse(op.arrivals.scheduled));
    let all = operations.len();
    let shown = OPERATIONS.min(LINES - lines.len() - 3);
    let rows = operations.into_iter().take(shown).map(|(name, op)| {
        let arrivals = &op.arrivals;
        let latency = &op.latency.corrected;
        let max = latency.max_ns.map_or_else(|| "-".to_owned(), time);
        let [p50, p99] =
            [(latency.p50_ns, Percentile::P50), (latency.p99_ns, Percentile::P99)].map(|(ns, of)| at(ns, of));
        vec![name.clone(), count(arrivals.ok + arrivals.refused), count(arrivals.unanswered()), p50, p99, max]
    });
    if all > 0 {
        lines.push(String::new());
        lines.extend(
            table(["operation", "answers", "no answer", "p50", "p99", "max"].iter(), rows).lines().map(str::to_owned),
        );
    }
    let more = if all > shown {
        format!("{}, and ", plural((all - shown) as u64, "more operation", "more operations"))
    } else {
        String::new()
    };
    lines.push(format!(
        "{} measured, seed {}; --table prints {more}every figure",
        time(report.duration_ns),
        report.seed
    ));
    lines.join("\n") + "\n"
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::results::report::{Anomalies, Fault, tests::full};

    const PLAIN: Style = Style { colour: false, columns: None };

    #[test]
    fn summary_has_the_verdict_the_figures_and_where_to_find_more() {
        let text = summary(&full(Anomalies::default()), &["7 leases ended".to_owned()], &PLAIN);
        let expected = "\
verdict: ok, but 98 of 6,051 operations got no answer
0 anomalies, 37 unknown (all within 2.46 s after n2 was killed by signal 9)
60 errors, 0 still in flight, 1 dropped, 1 fault
7 leases ended
dropped, scheduled and never started: renew 1 of 6,001
fault at 10.0 s: n2 was killed by signal 9

operation  answers  no answer      p50        p99      max
renew        5,903         98   550 us     599 us  3.00 ms
claim           50          0  24.0 ms  needs 100  49.0 ms
60.0 s measured, seed 42; --table prints every figure
";
        assert_eq!(text, expected, "\n{text}");
    }

    #[test]
    fn summary_never_has_more_than_twenty_lines() {
        let mut report = full(Anomalies::default());
        let fault = Fault { t_ns: 1, kind: "exit".into(), server: "n2".into(), detail: "gone".into() };
        for faults in [0, 5, 9, 10, 11, 12, 13, 14, 40] {
            report.faults = vec![fault.clone(); faults];
            let renew = report.measurements.ops["renew"].clone();
            report.measurements.ops.extend((0..faults).map(|number| (format!("op{number}"), renew.clone())));
            let text = summary(&report, &[], &PLAIN);
            assert!(text.lines().count() <= LINES && text.contains("\noperation "), "{faults}:\n{text}");
        }
    }
}
