//! Service levels: upper limits for the figures of a run, such as `renew.p99<20ms`.
//!
//! A service level is an operation, a dot, a figure, `<` or `<=`, and a limit with its unit. `docs/measuring/report.md` lists the figures. A
//! latency is the corrected one, from the intended start.
//!
//! A service level is missed when its figure was not measured: the operation never ran, or too rarely for the percentile.

use std::fmt;
use std::str::FromStr;
use std::time::Duration;

use crate::measure::histogram::{Percentile, nanos};
use crate::measure::recorder::{Outcome, Recorder, Snapshot};
use crate::results::report::{Judged, Measurements, Operation, Unit};
use crate::support::duration;
use crate::support::units::count;

/// A service level from the command line.
#[derive(Clone, Debug, PartialEq)]
pub struct Slo {
    text: String,
    pub(crate) operation: String,
    /// Where `report.json` has the figure, within the operation.
    pointer: String,
    /// Whether an operation without a yes or a no counts as too slow.
    counts_all: bool,
    or_equal: bool,
    bound: f64,
    unit: Unit,
}

const SHAPE: &str = "an operation, a figure, `<` or `<=` and a bound are expected, like `renew.p99<20ms`";
const FIGURE: &str = "behind the operation's point a figure is expected: p50, p90, p99, p99.9 or max, also of other answers like \
                      refused.p99, or of all operations like all.p99; requests; refused, unknown, errors, dropped or in_flight";
const NUMBER: &str = "its bound is a number in plain digits, or for a count of operations a share like 0.1%";

impl FromStr for Slo {
    type Err = String;

    fn from_str(input: &str) -> Result<Slo, String> {
        let wrong = |rule: &str| format!("`{input}` is no service level: {rule}");
        let (asked, bound) = input.split_once('<').ok_or_else(|| wrong(SHAPE))?;
        let (or_equal, bound) = bound.strip_prefix('=').map_or((false, bound), |bound| (true, bound));
        let asked = asked.trim();
        let bound = bound.trim();
        let (operation, figure) = asked.split_once('.').ok_or_else(|| wrong(SHAPE))?;
        if operation.is_empty() || bound.is_empty() {
            return Err(wrong(SHAPE));
        }
        let (pointer, unit) = figure_of(figure, bound.ends_with('%')).ok_or_else(|| wrong(FIGURE))?;
        let bound = match unit {
            Unit::Ns => nanos(duration::parse(bound).map_err(|error| wrong(&error))?) as f64,
            Unit::Operations => coordproto::input::count(bound).map_err(|error| wrong(&error.rule))? as f64,
            Unit::Requests | Unit::Percent => {
                let number = if unit == Unit::Percent { bound.trim_end_matches('%').trim_end() } else { bound };
                let plain = number.chars().all(|c| c.is_ascii_digit() || c == '.');
                number.parse().ok().filter(|_| plain).ok_or_else(|| wrong(NUMBER))?
            }
        };
        let text = input.to_owned();
        let operation = operation.to_owned();
        Ok(Slo { text, operation, pointer, counts_all: figure.starts_with("all."), or_equal, bound, unit })
    }
}

/// Where an operation in `report.json` has this figure, and its unit.
fn figure_of(figure: &str, is_share: bool) -> Option<(String, Unit)> {
    match figure {
        "requests" => Some(("/requests_per_op".to_owned(), Unit::Requests)),
        "refused" | "unknown" | "errors" | "dropped" | "in_flight" => {
            Some((format!("/{figure}"), if is_share { Unit::Percent } else { Unit::Operations }))
        }
        _ => {
            let other =
                figure.split_once('.').filter(|(of, _)| ["all", "ok", "refused", "unknown", "errors"].contains(of));
            let (answers, at) = other.unwrap_or(("ok", figure));
            let known = ["p50", "p90", "p99", "p99.9", "max"].contains(&at);
            let column = if answers == "all" { "latency".to_owned() } else { format!("latency_{answers}") };
            known.then(|| (format!("/{column}/corrected/{}_ns", at.replace('.', "_")), Unit::Ns))
        }
    }
}

impl Slo {
    /// Checks the measurements against this service level. They have a latency of `all` only if every operation was answered.
    pub fn judge(&self, measurements: &Measurements) -> Judged {
        let op = measurements.ops.get(&self.operation).filter(|op| !self.counts_all || op.arrivals.unanswered() == 0);
        self.judged(op.and_then(|op| self.measured(op)))
    }

    /// As [`Slo::judge`], with the histograms behind the measurements.
    pub(crate) fn judge_recorded(&self, measurements: &Measurements, recorded: &[Snapshot]) -> Judged {
        let op = recorded.iter().find(|op| self.counts_all && op.name == self.operation);
        let Some((op, percentile)) = op.zip(self.percentile()) else { return self.judge(measurements) };
        let answers = op.measured.latency(&[Outcome::Ok, Outcome::Refused]).corrected;
        self.judged(answers.percentile_among(percentile, op.measured.counts.scheduled).map(|at| nanos(at) as f64))
    }

    /// Says that more operations had no answer than this level's percentile allows to be slow.
    pub(crate) fn warning(&self, measurements: &Measurements) -> Option<String> {
        let figure = self.latency_figure()?;
        let op = measurements.ops.get(&self.operation)?;
        let all = op.arrivals.scheduled;
        let unanswered = op.arrivals.unanswered();
        let effect = if self.counts_all {
            "They count as too slow".to_owned()
        } else {
            format!(
                "This level ignores them; {}.all.{} counts them as too slow",
                self.operation,
                figure.replace('_', ".")
            )
        };
        (all - unanswered < self.percentile().map_or(all, |percentile| percentile.rank(all)))
            .then(|| format!("{self}: {} of {} operations got no answer. {effect}", count(unanswered), count(all)))
    }

    /// Whether this level has no figure because too many operations had no answer.
    pub(crate) fn is_missed_by_unanswered(&self, measurements: &Measurements) -> bool {
        self.counts_all && self.warning(measurements).is_some()
    }

    /// The figure of a latency of ok answers or of all operations, as in `p99_9`.
    fn latency_figure(&self) -> Option<&str> {
        let column = if self.counts_all { "/latency/corrected/" } else { "/latency_ok/corrected/" };
        self.pointer.strip_prefix(column)?.strip_suffix("_ns")
    }

    fn judged(&self, measured: Option<f64>) -> Judged {
        let keeps = |figure: f64| figure < self.bound || self.or_equal && figure == self.bound;
        Judged { slo: self.text.clone(), measured, unit: self.unit, met: measured.is_some_and(keeps) }
    }

    /// How many ended operations of the current step this level counts, and how many are above this `share` of its limit.
    pub(crate) fn counted_and_slow(&self, recorder: &Recorder, share: f64) -> [u64; 2] {
        let op = recorder.op(&self.operation);
        let limit = Duration::from_nanos((self.bound * share) as u64);
        let [fast, slow] = op.step_fast_and_slow(Outcome::Ok, limit);
        if !self.counts_all {
            return [fast + slow, slow];
        }
        let [fast_refusals, slow_refusals] = op.step_fast_and_slow(Outcome::Refused, limit);
        let counts = op.step_counts();
        let slow = slow + slow_refusals + counts.ended() - counts.of(Outcome::Ok) - counts.of(Outcome::Refused);
        [fast + fast_refusals + slow, slow]
    }

    /// Whether a step must continue: the latency is too high, or the percentile has too few answers. The required margin shrinks
    /// from half of the limit to zero. `done` is the elapsed fraction of the step.
    pub(crate) fn lacks_margin(&self, recorder: &Recorder, done: f64) -> bool {
        let Some(percentile) = self.percentile() else { return false };
        let [counted, slow] = self.counted_and_slow(recorder, f64::midpoint(1.0, done));
        counted < slow.max(1) * percentile.needs()
    }

    /// The limit, if this level is about a latency.
    pub(crate) fn latency_limit(&self) -> Option<Duration> {
        (self.unit == Unit::Ns).then(|| Duration::from_nanos(self.bound as u64))
    }

    /// The percentile that this level limits, if any.
    pub(crate) fn percentile(&self) -> Option<Percentile> {
        match self.latency_figure()? {
            "p50" => Some(Percentile::P50),
            "p90" => Some(Percentile::P90),
            "p99" => Some(Percentile::P99),
            "p99_9" => Some(Percentile::P99_9),
            _ => None,
        }
    }

    /// The value of the figure; `None` when it was not measured.
    fn measured(&self, op: &Operation) -> Option<f64> {
        let value = serde_json::to_value(op).ok()?.pointer(&self.pointer)?.as_f64()?;
        let arrivals = &op.arrivals;
        // Zero unknowns mean something only if operations ended, and zero in flight only if some started.
        let behind = match self.pointer.as_str() {
            "/dropped" => arrivals.scheduled,
            "/in_flight" => arrivals.started,
            _ => arrivals.started - arrivals.in_flight,
        };
        match self.unit {
            Unit::Ns | Unit::Requests => Some(value),
            Unit::Operations => (behind > 0).then_some(value),
            Unit::Percent => (behind > 0).then_some(value / arrivals.scheduled as f64 * 100.0),
        }
    }
}

/// The result for a service level in one line. A latency also states how many operations got no answer.
pub(crate) fn result_line(judged: &Judged, measurements: &Measurements) -> String {
    let operation = judged.slo.split('.').next().unwrap_or_default().trim();
    let op = measurements.ops.get(operation).filter(|_| judged.unit == Unit::Ns);
    format!("{judged}{}", op.map(|op| op.arrivals.unanswered_suffix()).unwrap_or_default())
}

impl fmt::Display for Slo {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.text)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::results::report::tests::full;
    use crate::results::report::{Anomalies, Arrivals};

    fn judged(slo: &str) -> Judged {
        slo.parse::<Slo>().unwrap().judge(&full(Anomalies::default()).measurements)
    }

    #[tokio::test]
    async fn level_of_all_counts_refusals_and_takes_unknowns_as_slow() {
        let now = engine::env::Env::seeded(1).now();
        let mut recorder = Recorder::new(now);
        let op = recorder.declare("renew");
        recorder.begin_step(&(now..now + Duration::from_secs(1)));
        for (outcome, ms) in [(Outcome::Ok, 5), (Outcome::Ok, 80), (Outcome::Refused, 5), (Outcome::Unknown, 5)] {
            op.arrival(now).start(now).finish(outcome, now + Duration::from_millis(ms), 1);
        }
        let counts = |slo: &str| slo.parse::<Slo>().unwrap().counted_and_slow(&recorder, 1.0);
        assert_eq!(["renew.p99<50ms", "renew.p99<90ms", "renew.all.p99<50ms"].map(counts), [[2, 1], [2, 0], [4, 2]]);
    }

    #[test]
    fn unanswered_operations_miss_a_level_of_all_and_make_another_one_warn() {
        let measurements = full(Anomalies::default()).measurements;
        let warning = |slo: &str| slo.parse::<Slo>().unwrap().warning(&measurements);
        assert_eq!(
            ["renew.p99<1s", "renew.all.p99<1s", "claim.all.max<1s"].map(|slo| judged(slo).met),
            [true, false, true]
        );
        let is_missed = |slo: &str| slo.parse::<Slo>().unwrap().is_missed_by_unanswered(&measurements);
        assert_eq!(["renew.all.p99<1s", "renew.p99<1s", "claim.all.p99<1s"].map(is_missed), [true, false, false]);
        assert!(warning("renew.p99<1s").unwrap().contains("renew.all.p99 counts them as too slow"));
        assert_eq!(["renew.p50<1s", "renew.unknown<1", "claim.max<1s"].map(warning), [None, None, None]);
    }

    #[test]
    fn line_of_a_latency_states_the_unanswered() {
        let line = |slo: &str| result_line(&judged(slo), &full(Anomalies::default()).measurements);
        assert_eq!(line("renew.p99<1s"), "slo renew.p99<1s: 599 us: kept; 98 of 6,001 got no answer");
        assert_eq!(line("renew.unknown<1"), "slo renew.unknown<1: 37: MISSED");
        assert_eq!(line("claim.max<1s"), "slo claim.max<1s: 49.0 ms: kept");
    }

    #[test]
    fn a_figure_keeps_to_its_bound_or_misses_it() {
        for (slo, met) in [
            ("renew.p99<20ms", true),
            ("renew.p99<500us", false),
            ("renew.p99.9<1ms", true),
            ("renew.max<1ms", true),
            ("claim.max<=49ms", true),
            ("claim.max<49ms", false),
            ("renew.refused.p50<=3ms", true),
            ("renew.refused.p50<3ms", false),
            ("renew.unknown.max<2s", false),
            ("renew.unknown.max<=2100ms", true),
            ("renew.requests<=1", true),
            ("renew.requests<1", false),
            ("claim.requests<2.5", true),
            ("renew.unknown<38", true),
            ("renew.unknown < 1k", true),
            ("renew.unknown<37", false),
            ("renew.unknown<0.7%", true),
            ("renew.unknown<0.6%", false),
            ("renew.dropped<1", false),
            ("renew.errors<=60", true),
            ("renew.in_flight<1", true),
            ("claim.refused<1", true),
        ] {
            let judged = judged(slo);
            assert_eq!((judged.met, judged.slo.as_str()), (met, slo), "{judged}");
            assert!(judged.measured.is_some());
        }
    }

    #[test]
    fn what_was_not_measured_keeps_to_nothing() {
        for slo in
            ["claim.p99<60s", "release.p50<60s", "release.unknown<1", "release.unknown<1%", "claim.refused.p50<1s"]
        {
            let judged = judged(slo);
            assert!(!judged.met && judged.measured.is_none(), "{judged}");
            assert!(judged.to_string().ends_with("not measured: MISSED"), "{judged}");
        }
        assert!(!judged("sweep.requests<100").met);
    }

    #[test]
    fn what_never_ended_keeps_to_nothing() {
        let mut measurements = full(Anomalies::default()).measurements;
        let renew = measurements.ops.get_mut("renew").unwrap();
        renew.arrivals = Arrivals { scheduled: 900, dropped: 900, ..Arrivals::default() };
        let judge = |slo: &str, of: &Measurements| slo.parse::<Slo>().unwrap().judge(of);
        for slo in ["renew.unknown<1", "renew.unknown<1%", "renew.errors<1", "renew.refused<1", "renew.in_flight<1"] {
            let judged = judge(slo, &measurements);
            assert!(!judged.met && judged.measured.is_none(), "{judged}");
        }
        assert_eq!(judge("renew.dropped<1", &measurements).measured, Some(900.0));
        let renew = measurements.ops.get_mut("renew").unwrap();
        renew.arrivals = Arrivals { scheduled: 900, started: 900, in_flight: 900, ..Arrivals::default() };
        assert!(!judge("renew.unknown<1", &measurements).met);
        assert_eq!(judge("renew.in_flight<1", &measurements).measured, Some(900.0));
    }

    #[test]
    fn service_level_has_words_for_a_sentence() {
        for (slo, asked, limit) in [
            ("renew.p99<50ms", "renew p99", "< 50 ms"),
            ("renew.unknown<=0.1%", "renew unknown", "≤ 0.1 %"),
            ("claims/claim.p99.9<1s", "claims/claim p99.9", "< 1 s"),
            ("renew.requests<2", "renew requests", "< 2"),
        ] {
            assert_eq!(Judged::words_of(slo), (asked.to_owned(), limit.to_owned()));
        }
    }

    #[test]
    fn what_is_asked_of_ok_answers_is_told_of_them_alone() {
        let report = full(Anomalies::default());
        let ok = report.measurements.ops["renew"].latency_ok.corrected.p99_ns.map(|ns| ns as f64);
        assert_eq!(judged("renew.p99<1s").measured, ok);
        assert_eq!(judged("renew.ok.p99<1s").measured, ok);
        assert_ne!(judged("renew.refused.p50<1s").measured, judged("renew.p50<1s").measured);
    }

    #[test]
    fn what_makes_no_sense_names_the_input_and_the_rule() {
        for (input, rule) in [
            ("renew", "like `renew.p99<20ms`"),
            ("renew<20ms", "like `renew.p99<20ms`"),
            (".p99<20ms", "like `renew.p99<20ms`"),
            ("renew.p99>20ms", "`<` or `<=`"),
            ("renew.p99<", "a bound"),
            ("renew.p98<20ms", "p50, p90"),
            ("renew.mean<20ms", "p50, p90"),
            ("renew.late.p99<20ms", "p50, p90"),
            ("renew.p99<20", "`20` is not a duration"),
            ("renew.p99<0s", "longer than zero"),
            ("renew.p99<1%", "not a duration"),
            ("renew.requests<1ms", "plain digits"),
            ("renew.requests<1%", "plain digits"),
            ("renew.requests<NaN", "plain digits"),
            ("renew.unknown<inf", "whole number"),
            ("renew.unknown<-1", "negative"),
            ("renew.unknown<1.5", "fraction"),
            ("renew.unknown<%", "plain digits"),
            ("renew.unknown<1.000", "ambiguous"),
        ] {
            let error = input.parse::<Slo>().unwrap_err();
            assert!(error.contains(&format!("`{input}`")) && error.contains(rule), "{input}: {error}");
        }
    }
}
