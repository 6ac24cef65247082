//! The trend of a series: its slope, the uncertainty, and the limit.
//!
//! A series is rising only when the lower bound of its slope is above the limit. Fluctuations alone do not count.
//!
//! A limit is a growth per hour. In a run of a few minutes, small noise looks like much growth per hour. A series must therefore
//! also grow by a minimum amount within the watched time. A short run detects only large leaks, and reports how large they must
//! be.

use std::fmt;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::measure::histogram::nanos;
use crate::measure::stats::{slope, spread, sustained_slope};
use crate::support::duration;
use crate::support::units::{bytes, plural, time};

/// The fewest points for a trend.
pub(crate) const POINTS: usize = 30;
/// The most points for the slope, since the number of pairs grows with the square. Above it, neighbours are joined to their
/// medians.
const MOST: usize = 200;
/// The probability that a soak without growth reports one.
const DOUBT: f64 = 0.01;

/// The allowed growth of a series.
#[derive(Clone, Copy, Debug)]
pub struct Limit {
    /// The unit of the series.
    pub unit: Unit,
    /// The allowed growth per hour.
    pub per_hour: f64,
    /// Growth below this amount over the whole watched time is ignored.
    pub least: f64,
}

/// The unit of a series.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Unit {
    /// Bytes.
    Bytes,
    /// Nanoseconds.
    Ns,
    /// A count of the items in the series' name.
    Count,
}

/// The result for a series.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Finding {
    /// Significantly below its limit.
    Flat,
    /// Not significant: the slope may be above or below the limit.
    Undecided,
    /// Significantly above its limit.
    Rising,
    /// Too few points, or too short a time.
    Unmeasured,
}

/// The trend of one series. Slopes are per hour, in the series' unit; null when unmeasured.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
#[expect(missing_docs, reason = "docs/report.schema.json describes the fields")]
pub struct Trend {
    pub series: String,
    pub unit: Unit,
    pub points: u64,
    pub watched_ns: u64,
    pub last: Option<f64>,
    pub slope: Option<f64>,
    pub low: Option<f64>,
    pub high: Option<f64>,
    pub limit: Option<f64>,
    pub finding: Finding,
}

impl Trend {
    /// The trend of one of `of` series, from its points in order of time. `due` is how long it should have been watched.
    pub(crate) fn of(series: &str, limit: &Limit, points: &[(Duration, f64)], due: Duration, of: usize) -> Trend {
        let watched = match (points.first(), points.last()) {
            (Some((from, _)), Some((to, _))) => *to - *from,
            _ => Duration::ZERO,
        };
        let mut trend = Trend {
            series: series.to_owned(),
            unit: limit.unit,
            points: points.len() as u64,
            watched_ns: nanos(watched),
            last: points.last().map(|(_, value)| *value),
            slope: None,
            low: None,
            high: None,
            limit: None,
            finding: Finding::Unmeasured,
        };
        if points.len() < POINTS || watched < due / 2 || points.iter().any(|(_, value)| !value.is_finite()) {
            return trend;
        }
        let hours = |at: Duration| at.as_secs_f64() / 3600.0;
        let joined = joined(points);
        let joined: Vec<(f64, f64)> = joined.into_iter().map(|(at, value)| (hours(at), value)).collect();
        let most = limit.per_hour.max(limit.least / hours(watched));
        let doubt = DOUBT / of.max(1) as f64;
        let [slope, low, high] = slope(&joined, doubt);
        // Each of the two lower bounds has half of the error probability.
        let low = low.max(sustained_slope(&joined, doubt / 2.0).min(slope));
        trend.slope = Some(slope);
        trend.low = Some(low);
        trend.high = Some(high);
        trend.limit = Some(most);
        trend.finding = match () {
            () if low > most => Finding::Rising,
            () if high <= most => Finding::Flat,
            () => Finding::Undecided,
        };
        trend
    }

    /// Whether the soak fails: the series rises, or has too little data. An undecided trend passes.
    pub fn fails(&self) -> bool {
        matches!(self.finding, Finding::Rising | Finding::Unmeasured)
    }

    /// The growth as a share of its limit; `None` when unmeasured.
    pub(crate) fn share_of_limit(&self) -> Option<f64> {
        Some(self.slope? / self.limit?)
    }

    /// What the slope adds in the watched time, and what the limit allows: `12.0 MB in 30m, of 32.0 MB allowed`.
    pub(crate) fn growth_in_words(&self) -> Option<String> {
        let hours = Duration::from_nanos(self.watched_ns).as_secs_f64() / 3600.0;
        let [grown, allowed] = [self.slope?, self.limit?].map(|per_hour| shown(self.unit, per_hour * hours));
        Some(format!("{grown} in {}, of {allowed} allowed", self.watched()))
    }

    fn watched(&self) -> String {
        duration::format(Duration::from_secs(self.watched_ns / 1_000_000_000))
    }
}

impl fmt::Display for Trend {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let watched = self.watched();
        let slopes = [self.slope, self.low, self.high, self.limit];
        let [Some(slope), Some(low), Some(high), Some(limit)] = slopes else {
            let points = plural(self.points, "point", "points");
            return write!(f, "{}: UNMEASURED: {points} in {watched}", self.series);
        };
        let [slope, low, high, limit] = [slope, low, high, limit].map(|value| shown(self.unit, value));
        let finding = match self.finding {
            Finding::Flat => "flat",
            Finding::Undecided => "undecided",
            Finding::Rising => "RISING",
            Finding::Unmeasured => "UNMEASURED",
        };
        let last = self.last.map_or_else(String::new, |last| format!(", at {}", shown(self.unit, last)));
        write!(f, "{}: {finding}: {slope} an hour ({low} to {high}), limit {limit}{last}", self.series)
    }
}

fn shown(unit: Unit, value: f64) -> String {
    let sign = if value < 0.0 { "-" } else { "" };
    let magnitude = value.abs();
    match unit {
        Unit::Bytes => format!("{sign}{}", bytes(magnitude as u64)),
        Unit::Ns => format!("{sign}{}", time(magnitude as u64)),
        Unit::Count => format!("{}", (value * 10.0).round() / 10.0 + 0.0),
    }
}

/// The points, with neighbours joined to their medians if there are too many.
fn joined(points: &[(Duration, f64)]) -> Vec<(Duration, f64)> {
    let width = points.len().div_ceil(MOST);
    let joined = |chunk: &[(Duration, f64)]| {
        let values: Vec<f64> = chunk.iter().map(|(_, value)| *value).collect();
        (chunk[chunk.len() / 2].0, spread(&values).map_or(0.0, |(median, ..)| median))
    };
    points.chunks(width).map(joined).collect()
}

#[cfg(test)]
mod tests {
    use engine::env::Env;

    use super::*;

    const S: Duration = Duration::from_secs(1);
    const MB: f64 = 1e6;
    const MEMORY: Limit = Limit { unit: Unit::Bytes, per_hour: 64.0 * MB, least: 8.0 * MB };
    const FILES: Limit = Limit { unit: Unit::Count, per_hour: 4.0, least: 4.0 };

    fn trend(limit: &Limit, seconds: u32, value: impl FnMut(u32) -> f64) -> Trend {
        let points: Vec<(Duration, f64)> = (0..seconds).map(|second| S * second).zip((0..seconds).map(value)).collect();
        Trend::of("series", limit, &points, S * seconds, 25)
    }

    type Values<'a> = Box<dyn FnMut(u32) -> f64 + 'a>;

    /// Noise of at most `most` in either direction.
    fn noise(env: &Env, most: f64) -> f64 {
        (env.below(2_000_001) as f64 / 1e6 - 1.0) * most
    }

    #[test]
    fn a_leak_is_caught_in_the_noise() {
        for seed in 0..20 {
            let env = Env::seeded(seed);
            // A kilobyte per renewal, at 333 renewals a second.
            let leak = |second: u32| 60.0 * MB + f64::from(second) * 333.0 * 1024.0 + noise(&env, 3.0 * MB);
            let found = trend(&MEMORY, 100, leak);
            assert_eq!(found.finding, Finding::Rising, "{found:?}");
            assert!(
                found.slope.is_some_and(|slope| (slope / (3600.0 * 333.0 * 1024.0) - 1.0).abs() < 0.2),
                "{found:?}"
            );
            // Twenty renewals a second for half an hour.
            let leak = |second: u32| 60.0 * MB + f64::from(second) * 20.0 * 1024.0 + noise(&env, 3.0 * MB);
            assert_eq!(trend(&MEMORY, 1800, leak).finding, Finding::Rising);
            // One file every ten seconds.
            let found = trend(&FILES, 100, |second| f64::from(40 + second / 10 + env.below(3) as u32));
            assert_eq!(found.finding, Finding::Rising, "{found:?}");
        }
    }

    #[test]
    fn leak_at_an_uneven_rate_is_rising() {
        for seed in 0..20 {
            let env = Env::seeded(seed);
            // One file a second at first, and then three in five seconds. Another file is sometimes open.
            let leaked = |second: u32| second.min(30) + second.saturating_sub(30) * 3 / 5;
            let found = trend(&FILES, 60, |second| f64::from(40 + leaked(second) + env.below(2) as u32));
            assert_eq!(found.finding, Finding::Rising, "seed {seed}: {found:?}");
        }
    }

    #[test]
    fn growth_that_ends_halfway_is_no_leak() {
        for seed in 0..20 {
            let env = Env::seeded(seed);
            let found = trend(&MEMORY, 120, |second| f64::from(60 + second.min(60)) * MB + noise(&env, MB));
            assert!(!found.fails(), "seed {seed}: {found:?}");
        }
    }

    #[test]
    fn noise_is_no_leak() {
        for seed in 0..50 {
            let env = Env::seeded(seed);
            let mut walk = 60.0 * MB;
            let series: [(&Limit, Values<'_>); 6] = [
                (&MEMORY, Box::new(|_| 60.0 * MB + noise(&env, 20.0 * MB))),
                (&MEMORY, Box::new(|_| 60.0 * MB)),
                // A garbage collector: memory grows for half a minute and drops at once.
                (&MEMORY, Box::new(|second| 60.0 * MB + f64::from(second % 30) * MB)),
                // A random walk.
                (
                    &MEMORY,
                    Box::new(|_| {
                        walk += noise(&env, MB / 2.0);
                        walk
                    }),
                ),
                // An early step and a spike.
                (
                    &MEMORY,
                    Box::new(
                        |second| if second == 70 { 900.0 * MB } else { 60.0 * MB + f64::from(second.min(5)) * MB },
                    ),
                ),
                (&FILES, Box::new(|_| (40 + env.below(5)) as f64)),
            ];
            for (index, (limit, value)) in series.into_iter().enumerate() {
                let found = trend(limit, 120, value);
                assert!(!found.fails(), "seed {seed}, series {index}: {found:?}");
            }
        }
    }

    #[test]
    fn what_goes_down_is_flat() {
        assert_eq!(trend(&MEMORY, 100, |second| 90.0 * MB - f64::from(second) * MB / 2.0).finding, Finding::Flat);
    }

    #[test]
    fn too_little_is_unmeasured_and_fails() {
        let few = trend(&FILES, 29, |_| 1.0);
        let points: Vec<(Duration, f64)> = (0..49).map(|second| (S * second, 1.0)).collect();
        let short = Trend::of("series", &FILES, &points, S * 100, 25);
        let none = Trend::of("series", &FILES, &[], S, 25);
        let nan = trend(&FILES, 100, |second| if second == 50 { f64::NAN } else { 1.0 });
        for trend in [few, short, none, nan] {
            assert!(trend.finding == Finding::Unmeasured && trend.fails() && trend.slope.is_none(), "{trend:?}");
        }
        assert!(!trend(&FILES, 30, |_| 1.0).fails());
    }

    #[test]
    fn a_short_time_sees_large_leaks_alone_and_says_so() {
        let found = trend(&MEMORY, 60, |second| f64::from(second) * 0.05 * MB);
        assert_eq!((found.finding, found.limit.map(|limit| (limit / MB).round())), (Finding::Flat, Some(488.0)));
        let found = trend(&MEMORY, 3600, |second| f64::from(second) * 0.05 * MB);
        assert_eq!((found.finding, found.limit), (Finding::Rising, Some(64.0 * MB)));
    }
}
