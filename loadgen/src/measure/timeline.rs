//! One operation over time, in bounded memory.
//!
//! Periods begin at the run's origin and last one second. Beyond the most periods, neighbours are joined and the width doubles.
//!
//! `loadgen compare` works on 24 to 48 *blocks*, each with its full latency distribution. Operations of the same moment are slow
//! together, so a block counts as one observation. The differences between blocks show how certain a figure is.

use std::collections::BTreeMap;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::measure::histogram::{Percentile, Samples, nanos};
use crate::measure::outcome::Outcome;

/// The operations that ended in one period.
pub(crate) trait Period: Clone + Default {
    /// Adds the next period.
    fn join(&mut self, next: &Self);

    /// Ends the period, because a later one begins.
    fn close(&mut self) {}
}

/// At most `MOST` periods.
#[derive(Clone, Debug)]
pub(crate) struct Timeline<P, const MOST: usize> {
    pub(crate) width: Duration,
    periods: Vec<P>,
}

impl<P, const MOST: usize> Default for Timeline<P, MOST> {
    fn default() -> Self {
        Timeline { width: Duration::from_secs(1), periods: Vec::new() }
    }
}

impl<P: Period, const MOST: usize> Timeline<P, MOST> {
    /// The period in which an operation ended, `at` after the origin.
    pub(crate) fn at(&mut self, at: Duration) -> &mut P {
        while nanos(at) / nanos(self.width) >= MOST as u64 {
            self.double();
        }
        let index = (nanos(at) / nanos(self.width)) as usize;
        let last = self.periods.len().saturating_sub(1);
        if index >= self.periods.len() {
            self.periods.resize(index + 1, P::default());
            self.periods[last..index].iter_mut().for_each(P::close);
        }
        &mut self.periods[index]
    }

    /// The period that contains `at`.
    pub(crate) fn get(&self, at: Duration) -> Option<P> {
        let mut period = self.periods.get((nanos(at) / nanos(self.width)) as usize)?.clone();
        period.close();
        Some(period)
    }

    /// The periods with their starts. `width` is the own width or a doubling of it.
    pub(crate) fn periods(&self, width: Duration) -> impl Iterator<Item = (u64, P)> {
        let mut all = self.clone();
        while all.width < width {
            all.double();
        }
        all.periods.last_mut().into_iter().for_each(P::close);
        (0..).map(move |index| index * nanos(width)).zip(all.periods)
    }

    fn double(&mut self) {
        self.width *= 2;
        self.periods.last_mut().into_iter().for_each(P::close);
        let join = |pair: &[P]| {
            let mut joined = pair[0].clone();
            pair[1..].iter().for_each(|next| joined.join(next));
            joined
        };
        self.periods = self.periods.chunks(2).map(join).collect();
    }
}

/// One operation in one interval, with the corrected latencies of definite answers.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
#[expect(missing_docs, reason = "the names are the documentation")]
pub struct SeriesOp {
    pub ok: u64,
    pub refused: u64,
    pub unknown: u64,
    pub errors: u64,
    pub p99_ns: Option<u64>,
    pub max_ns: Option<u64>,
}

/// An interval of the series, with its latencies until it is closed.
#[derive(Clone, Debug, Default)]
pub(crate) struct Interval {
    pub(crate) op: SeriesOp,
    latencies: Option<Box<Samples>>,
    closed: bool,
}

impl Interval {
    /// Counts an operation. One that ends after the interval was closed no longer changes the p99.
    pub(crate) fn record(&mut self, outcome: Outcome, corrected: Duration) {
        let SeriesOp { ok, refused, unknown, errors, max_ns, .. } = &mut self.op;
        *[ok, refused, unknown, errors][outcome as usize] += 1;
        if outcome.is_definite() {
            *max_ns = (*max_ns).max(Some(nanos(corrected)));
            if !self.closed {
                self.latencies.get_or_insert_default().record(corrected);
            }
        }
    }
}

impl Period for Interval {
    fn join(&mut self, next: &Interval) {
        let definite = |op: &SeriesOp| op.ok + op.refused;
        self.op.p99_ns = match (definite(&self.op), definite(&next.op)) {
            (_, 0) => self.op.p99_ns,
            (0, _) => next.op.p99_ns,
            // The larger p99 is an upper bound. If one half has none, the other half's value is not a bound.
            _ => self.op.p99_ns.zip(next.op.p99_ns).map(|(a, b)| a.max(b)),
        };
        self.op.ok += next.op.ok;
        self.op.refused += next.op.refused;
        self.op.unknown += next.op.unknown;
        self.op.errors += next.op.errors;
        self.op.max_ns = self.op.max_ns.max(next.op.max_ns);
    }

    fn close(&mut self) {
        let latencies = self.latencies.take();
        self.op.p99_ns = self.op.p99_ns.or_else(|| latencies?.percentile(Percentile::P99).map(nanos));
        self.closed = true;
    }
}

/// The operations that ended in one block of time.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
#[expect(missing_docs, reason = "docs/report.schema.json describes the fields")]
pub struct TimeBlock {
    pub t_ns: u64,
    pub ended: u64,
    pub requests: u64,
    pub ok_us: Distribution,
    pub refused_us: Distribution,
}

impl TimeBlock {
    /// Counts an operation. One without an answer adds no latency.
    pub(crate) fn record(&mut self, requests: u64, outcome: Outcome, corrected: Duration) {
        self.ended += 1;
        self.requests += requests;
        if outcome.is_definite() {
            let latencies = if outcome == Outcome::Ok { &mut self.ok_us } else { &mut self.refused_us };
            latencies.record(corrected);
        }
    }
}

impl Period for TimeBlock {
    fn join(&mut self, next: &TimeBlock) {
        self.ended += next.ended;
        self.requests += next.requests;
        self.ok_us.add(&next.ok_us);
        self.refused_us.add(&next.refused_us);
    }
}

/// The number of values in each bucket, by the bucket's top. As text `127:3 131:9`, in increasing order. See `bucket`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(into = "String", try_from = "String")]
pub struct Distribution(pub BTreeMap<u64, u64>);

impl Distribution {
    pub(crate) fn record(&mut self, latency: Duration) {
        *self.0.entry(bucket(latency)).or_default() += 1;
    }

    pub(crate) fn add(&mut self, more: &Distribution) {
        more.0.iter().for_each(|(top, count)| *self.0.entry(*top).or_default() += count);
    }

    pub(crate) fn count(&self) -> u64 {
        self.0.values().sum()
    }

    /// The top of the bucket with this percentile; `None` with too few values.
    pub(crate) fn percentile(&self, percentile: Percentile) -> Option<Duration> {
        self.percentile_among(percentile, self.count())
    }

    /// The same among `all` values, of which the missing ones are longer than any other. `None` if it is such a one.
    pub(crate) fn percentile_among(&self, percentile: Percentile, all: u64) -> Option<Duration> {
        let rank = (all >= percentile.needs()).then(|| percentile.rank(all))?;
        let mut up_to = 0;
        let top = self.0.iter().find(|(_, values)| {
            up_to += *values;
            up_to >= rank
        });
        top.map(|(micros, _)| Duration::from_micros(*micros))
    }
}

impl From<Distribution> for String {
    fn from(distribution: Distribution) -> String {
        let pairs = distribution.0.iter().map(|(top, count)| format!("{top}:{count}"));
        pairs.collect::<Vec<_>>().join(" ")
    }
}

impl TryFrom<String> for Distribution {
    type Error = String;

    fn try_from(text: String) -> Result<Distribution, String> {
        let pair = |pair: &str| {
            let (top, count) = pair.split_once(':')?;
            Some((top.parse().ok()?, count.parse().ok().filter(|count| *count > 0)?))
        };
        let mut counts = BTreeMap::new();
        for word in text.split_ascii_whitespace() {
            let rule =
                || format!("`{word}` is no bucket: its top, a colon and a count are expected, and tops that go up");
            let (top, count) = pair(word).ok_or_else(rule)?;
            if counts.last_key_value().is_some_and(|(last, _)| *last >= top) {
                return Err(rule());
            }
            counts.insert(top, count);
        }
        Ok(Distribution(counts))
    }
}

/// The top, in microseconds, of a latency's bucket: at most 0.8 % or one microsecond above the latency.
pub(crate) fn bucket(latency: Duration) -> u64 {
    let micros = u64::try_from(latency.as_nanos().div_ceil(1000)).unwrap_or(u64::MAX >> 8).clamp(1, u64::MAX >> 8);
    // Eight significant bits are kept.
    let lost = (u64::BITS - micros.leading_zeros()).saturating_sub(8);
    (((micros >> lost) + 1) << lost) - 1
}

#[cfg(test)]
mod tests {
    use super::*;

    const MS: Duration = Duration::from_millis(1);
    const S: Duration = Duration::from_secs(1);

    type Series = Timeline<Interval, 3600>;

    fn points(series: &Series, width: Duration) -> Vec<SeriesOp> {
        series.periods(width).map(|(_, interval)| interval.op).collect()
    }

    #[test]
    fn second_has_its_counts_and_percentile() {
        let mut series = Series::default();
        (0..100).for_each(|i| series.at(MS * i).record(Outcome::Ok, MS * if i < 99 { 1 } else { 100 }));
        series.at(S * 2).record(Outcome::Unknown, S * 5);
        series.at(S * 2).record(Outcome::Refused, MS);
        series.at(MS * 999).record(Outcome::Error, MS);
        let late =
            SeriesOp { ok: 100, errors: 1, p99_ns: Some(1_000_000), max_ns: Some(100_000_000), ..SeriesOp::default() };
        let few = SeriesOp { refused: 1, unknown: 1, max_ns: Some(1_000_000), ..SeriesOp::default() };
        assert_eq!(points(&series, S), [late, SeriesOp::default(), few], "a late operation counts where it belongs");
    }

    #[test]
    fn long_run_stays_bounded_and_loses_no_count() {
        let mut series = Series::default();
        for second in 0..9_000 {
            (0..100).for_each(|_| series.at(S * second).record(Outcome::Ok, if second == 7 { S } else { MS }));
        }
        assert_eq!(series.width, S * 4);
        let found = points(&series, S * 4);
        assert!(found.len() <= 3600 && found.iter().map(|op| op.ok).sum::<u64>() == 900_000);
        let [slow, fast] = [1, 2].map(|index| (found[index].p99_ns, found[index].max_ns));
        assert_eq!((slow, fast), ((Some(1_000_000_000), Some(1_000_000_000)), (Some(1_000_000), Some(1_000_000))));
        assert_eq!(points(&series, S * 16).iter().map(|op| op.ok).sum::<u64>(), 900_000);
    }

    #[test]
    fn a_bucket_is_narrow_over_the_whole_range() {
        for micros in (1..300).chain([999, 1_000, 48_000, 59_999_999, 3_600_000_000]) {
            let top = bucket(Duration::from_micros(micros));
            assert!(top >= micros && (top - micros) * 1000 <= micros * 8, "{micros}: {top}");
            assert_eq!(bucket(Duration::from_micros(top)), top);
        }
        assert_eq!((bucket(Duration::ZERO), bucket(Duration::from_nanos(1_001))), (1, 2));
    }

    #[test]
    fn distribution_has_the_percentiles_of_its_buckets() {
        let mut distribution = Distribution::default();
        assert_eq!(distribution.percentile(Percentile::P50), None);
        (1..=99).for_each(|ms| distribution.record(MS * ms));
        assert_eq!(distribution.percentile(Percentile::P99), None, "no value lies beyond it");
        distribution.record(S);
        let at = |percentile| distribution.percentile(percentile).unwrap();
        for (percentile, ms) in [(Percentile::P50, 50), (Percentile::P90, 90), (Percentile::P99, 99)] {
            assert_eq!(at(percentile), Duration::from_micros(bucket(MS * ms)));
        }
    }

    #[test]
    fn long_run_has_as_many_blocks_as_a_short_one() {
        for seconds in [10, 48, 49, 1_000, 100_000] {
            let mut blocks = Timeline::<TimeBlock, 48>::default();
            for second in 0..seconds {
                let outcome =
                    [Outcome::Unknown, Outcome::Refused, Outcome::Ok, Outcome::Ok, Outcome::Ok][second as usize % 5];
                blocks.at(S * second).record(3, outcome, MS);
            }
            let all: Vec<TimeBlock> = blocks.periods(blocks.width).map(|(_, block)| block).collect();
            assert!(all.len() <= 48 && all.len() >= (seconds as usize).min(24), "{seconds}: {}", all.len());
            let sum = |of: fn(&TimeBlock) -> u64| all.iter().map(of).sum::<u64>();
            assert_eq!((sum(|b| b.ended), sum(|b| b.requests)), (seconds.into(), u64::from(seconds) * 3));
            let expected = |from, to| (0..seconds).filter(|second| (from..to).contains(&(second % 5))).count() as u64;
            assert_eq!(sum(|b| b.refused_us.0.values().sum()), expected(1, 2));
            assert_eq!(sum(|b| b.ok_us.0.values().sum()), expected(2, 5));
        }
    }
}
