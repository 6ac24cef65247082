//! The measurements of a report, taken from the recorder.

use std::collections::BTreeMap;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::measure::histogram::{Percentile, Percentiles, nanos};
use crate::measure::recorder::{Counts, Latency, Outcome, Snapshot};
use crate::measure::timeline::{Interval, SeriesOp, TimeBlock};
use crate::support::units::count;

/// The measurements of all operations.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[expect(missing_docs, reason = "docs/report.schema.json describes the fields")]
pub struct Measurements {
    pub ops: BTreeMap<String, Operation>,
    pub warmup: BTreeMap<String, Arrivals>,
    pub series_interval_ns: u64,
    pub series: Vec<SeriesPoint>,
    pub block_ns: u64,
}

/// How many operations reached each state. `scheduled = started + dropped`, and `started = ok + refused + unknown + errors +
/// in_flight`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[expect(missing_docs, reason = "the recorder documents them")]
pub struct Arrivals {
    pub scheduled: u64,
    pub started: u64,
    pub ok: u64,
    pub refused: u64,
    pub unknown: u64,
    pub errors: u64,
    pub dropped: u64,
    pub in_flight: u64,
}

/// The results of one operation.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[expect(missing_docs, reason = "docs/report.schema.json describes the fields")]
pub struct Operation {
    #[serde(flatten)]
    pub arrivals: Arrivals,
    pub requests_per_op: Option<f64>,
    pub overflow: u64,
    pub spanned_stall: u64,
    pub unknown_window: Option<Window>,
    pub lateness: Lateness,
    pub latency: Columns,
    pub latency_ok: Columns,
    pub latency_refused: Columns,
    pub latency_unknown: Columns,
    pub latency_errors: Columns,
    pub blocks: Vec<TimeBlock>,
}

/// A period of time.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
#[expect(missing_docs, reason = "the names are the documentation")]
pub struct Window {
    pub first_ns: u64,
    pub last_ns: u64,
}

/// How late the generator started operations.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
#[expect(missing_docs, reason = "the names are the documentation")]
pub struct Lateness {
    pub count: u64,
    pub p50_ns: Option<u64>,
    pub p99_ns: Option<u64>,
    pub max_ns: Option<u64>,
}

/// Both latencies.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
#[expect(missing_docs, reason = "docs/report.schema.json describes the fields")]
pub struct Columns {
    pub corrected: Percentiles,
    pub service: Percentiles,
}

/// The corrected latencies of an operation's ok answers in one phase.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
#[expect(missing_docs, reason = "the names are the documentation")]
pub struct PhaseLatency {
    pub count: u64,
    pub p50_ns: Option<u64>,
    pub p90_ns: Option<u64>,
    pub p99_ns: Option<u64>,
    pub p99_9_ns: Option<u64>,
}

impl PhaseLatency {
    /// The operations with measured answers in this phase, by name.
    pub(crate) fn of(snapshot: &[Snapshot], phase: usize) -> BTreeMap<String, PhaseLatency> {
        let latency = |op: &Snapshot| {
            let latencies = op.measured.phases.get(&phase)?;
            let at = |percentile| latencies.percentile(percentile).map(nanos);
            let latency = PhaseLatency {
                count: latencies.count(),
                p50_ns: at(Percentile::P50),
                p90_ns: at(Percentile::P90),
                p99_ns: at(Percentile::P99),
                p99_9_ns: at(Percentile::P99_9),
            };
            Some((op.name.to_owned(), latency))
        };
        snapshot.iter().filter_map(latency).collect()
    }
}

/// One interval of the run.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
#[expect(missing_docs, reason = "docs/report.schema.json describes the fields")]
pub struct SeriesPoint {
    pub t_ns: u64,
    pub ops: BTreeMap<String, SeriesOp>,
}

impl Measurements {
    /// The measurements in a recorder's snapshot.
    pub fn of(snapshot: &[Snapshot]) -> Measurements {
        let widest =
            |width: fn(&Snapshot) -> Duration| snapshot.iter().map(width).max().unwrap_or(Duration::from_secs(1));
        let interval = widest(|op| op.measured.series.width);
        let width = widest(|op| op.measured.blocks.width);
        let mut points: BTreeMap<u64, BTreeMap<String, SeriesOp>> = BTreeMap::new();
        for op in snapshot {
            for (t_ns, Interval { op: point, .. }) in op.measured.series.periods(interval) {
                if point != SeriesOp::default() {
                    points.entry(t_ns).or_default().insert(op.name.to_owned(), point);
                }
            }
        }
        Measurements {
            ops: snapshot.iter().map(|op| (op.name.to_owned(), Operation::of(op, width))).collect(),
            warmup: snapshot.iter().map(|op| (op.name.to_owned(), Arrivals::from(op.warmup))).collect(),
            series_interval_ns: nanos(interval),
            series: points.into_iter().map(|(t_ns, ops)| SeriesPoint { t_ns, ops }).collect(),
            block_ns: nanos(width),
        }
    }

    /// The operations of all kinds that got no answer.
    pub(crate) fn unanswered(&self) -> u64 {
        self.ops.values().map(|op| op.arrivals.unanswered()).sum()
    }

    /// `120 of 1,200 operations got no answer`; `None` if all got one.
    pub(crate) fn unanswered_in_words(&self) -> Option<String> {
        let scheduled = self.ops.values().map(|op| op.arrivals.scheduled).sum();
        let unanswered = self.unanswered();
        (unanswered > 0).then(|| format!("{} of {} operations got no answer", count(unanswered), count(scheduled)))
    }
}

impl Arrivals {
    /// Operations without a yes or a no: unknown, failed in the generator, dropped, or still in flight. No latency of answers
    /// has them.
    pub(crate) fn unanswered(&self) -> u64 {
        self.scheduled.saturating_sub(self.ok + self.refused)
    }

    /// `120 of 360 got no answer`; `None` if all got one.
    pub(crate) fn unanswered_in_words(&self) -> Option<String> {
        let unanswered = self.unanswered();
        (unanswered > 0).then(|| format!("{} of {} got no answer", count(unanswered), count(self.scheduled)))
    }

    /// The same as the end of a line that states a latency; empty if all got an answer.
    pub(crate) fn unanswered_suffix(&self) -> String {
        self.unanswered_in_words().map_or_else(String::new, |words| format!("; {words}"))
    }
}

impl From<Counts> for Arrivals {
    fn from(counts: Counts) -> Arrivals {
        let [ok, refused, unknown, errors] = counts.outcomes;
        Arrivals {
            scheduled: counts.scheduled,
            started: counts.started,
            ok,
            refused,
            unknown,
            errors,
            dropped: counts.dropped(),
            in_flight: counts.in_flight(),
        }
    }
}

impl From<&Latency> for Columns {
    fn from(latency: &Latency) -> Columns {
        Columns { corrected: Percentiles::from(&latency.corrected), service: Percentiles::from(&latency.service) }
    }
}

impl Operation {
    fn of(op: &Snapshot, width: Duration) -> Operation {
        let measured = &op.measured;
        let columns = |outcomes: &[Outcome]| Columns::from(&measured.latency(outcomes));
        let lateness = Percentiles::from(&measured.lateness);
        let ended = measured.counts.ended();
        let mean = measured.requests as f64 / ended as f64;
        Operation {
            arrivals: Arrivals::from(measured.counts),
            requests_per_op: (ended > 0).then(|| (mean * 1000.0).round() / 1000.0),
            overflow: measured.latency(&Outcome::ALL).corrected.overflow,
            spanned_stall: measured.spanned_stall,
            unknown_window: measured
                .unknown_between
                .map(|(first, last)| Window { first_ns: nanos(first), last_ns: nanos(last) }),
            lateness: Lateness {
                count: lateness.count,
                p50_ns: lateness.p50_ns,
                p99_ns: lateness.p99_ns,
                max_ns: lateness.max_ns,
            },
            latency: columns(&[Outcome::Ok, Outcome::Refused]),
            latency_ok: columns(&[Outcome::Ok]),
            latency_refused: columns(&[Outcome::Refused]),
            latency_unknown: columns(&[Outcome::Unknown]),
            latency_errors: columns(&[Outcome::Error]),
            blocks: measured
                .blocks
                .periods(width)
                .filter(|(_, block)| block.ended > 0)
                .map(|(t_ns, block)| TimeBlock { t_ns, ..block })
                .collect(),
        }
    }
}
