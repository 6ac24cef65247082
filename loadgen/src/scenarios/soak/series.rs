//! The series that a soak watches: their points, their trends, and the lines that say what grew.
//!
//! Uses [`crate::results::trend`]. Tests: `soak/tests.rs`.

use std::time::Duration;

use engine::env::Instant;
use parking_lot::Mutex;

use crate::measure::stats::spread;
use crate::results::trend::{Finding, Limit, POINTS, Trend, Unit};

/// The sampling interval.
pub(super) const PERIOD: Duration = Duration::from_secs(1);

/// The most points of a series. Beyond them, every second one is discarded, and half as many are kept from then on.
const POINTS_MAX: usize = 4096;

/// The summary names this many of the series that grew within their limits.
const NAMED_GROWTHS: usize = 3;

/// One kind of series, such as the memory of a process.
#[derive(Clone, Copy)]
pub(super) struct Watched {
    pub(super) name: &'static str,
    limit: Limit,
    /// Whether the limit is a share of the series' median.
    is_relative: bool,
}

impl Watched {
    /// A series that may grow by `per_hour`, or by `least` in a shorter run.
    pub(super) const fn new(name: &'static str, unit: Unit, per_hour: f64, least: f64) -> Watched {
        Watched { name, limit: Limit { unit, per_hour, least }, is_relative: false }
    }

    /// The same with limits that are shares of the series' median.
    #[cfg(any(test, feature = "rollout"))]
    pub(super) const fn relative(self) -> Watched {
        Watched { is_relative: true, ..self }
    }

    /// The same with more growth allowed in each hour.
    #[cfg(feature = "rollout")]
    pub(super) const fn plus_per_hour(self, more: f64) -> Watched {
        Watched { limit: Limit { per_hour: self.limit.per_hour + more, ..self.limit }, ..self }
    }

    fn limit_for(&self, points: &[(Duration, f64)]) -> Limit {
        let values: Vec<f64> = points.iter().map(|(_, value)| *value).collect();
        let scale = spread(&values).filter(|_| self.is_relative).map_or(1.0, |(median, ..)| median);
        Limit { per_hour: self.limit.per_hour * scale, least: self.limit.least * scale, ..self.limit }
    }
}

struct Series {
    owner: String,
    watched: Watched,
    points: Vec<(Duration, f64)>,
    /// How many samples there were. Every `stride`th one is a point, so that the points cover a long run evenly.
    samples: usize,
    stride: usize,
}

impl Series {
    fn add(&mut self, at: Duration, value: f64) {
        if self.samples.is_multiple_of(self.stride) {
            self.points.push((at, value));
        }
        self.samples += 1;
        if self.points.len() > POINTS_MAX {
            self.points = self.points.iter().copied().step_by(2).collect();
            self.stride *= 2;
        }
    }
}

/// All series of a soak. They exist from the start, so that one without points is noticed.
pub(super) struct AllSeries {
    origin: Instant,
    all: Mutex<Vec<Series>>,
}

impl AllSeries {
    pub(super) fn new(origin: Instant) -> AllSeries {
        AllSeries { origin, all: Mutex::default() }
    }

    /// Creates the series of one process.
    pub(super) fn expect(&self, owner: &str, kinds: &[Watched]) {
        let series = |watched: &Watched| Series {
            owner: owner.to_owned(),
            watched: *watched,
            points: Vec::new(),
            samples: 0,
            stride: 1,
        };
        self.all.lock().extend(kinds.iter().map(series));
    }

    /// Adds a point to a series, if the soak has that series.
    pub(super) fn point(&self, owner: &str, kind: Watched, at: Instant, value: f64) {
        let mut all = self.all.lock();
        let is_it = |series: &&mut Series| series.owner == owner && series.watched.name == kind.name;
        if let Some(series) = all.iter_mut().find(is_it) {
            series.add(at.since(self.origin), value);
        }
    }

    /// The trend of every series between these times.
    pub(super) fn trends(&self, from: Instant, to: Instant) -> Vec<Trend> {
        let from = from.since(self.origin);
        let to = to.since(self.origin);
        let all = self.all.lock();
        let trend = |Series { owner, watched, points, .. }: &Series| {
            let points: Vec<_> = points.iter().filter(|(at, _)| (from..to).contains(at)).copied().collect();
            Trend::of(&format!("{owner} {}", watched.name), &watched.limit_for(&points), &points, to - from, all.len())
        };
        all.iter().map(trend).collect()
    }
}

/// The open files of a process; `None` if it cannot be read.
pub(super) fn open_files(pid: u32) -> Option<f64> {
    std::fs::read_dir(format!("/proc/{pid}/fd")).ok().map(|files| files.count() as f64)
}

/// What grew and by how much: a line of totals, the series that fail, and then those nearest to their limits.
pub(super) fn remarks(trends: &[Trend]) -> Vec<String> {
    if trends.is_empty() {
        return Vec::new();
    }
    let findings = [Finding::Rising, Finding::Unmeasured, Finding::Undecided, Finding::Flat];
    let [rising, unmeasured, undecided, flat] =
        findings.map(|finding| trends.iter().filter(|trend| trend.finding == finding).count());
    let mut lines =
        vec![format!("growth: {rising} series rising, {unmeasured} unmeasured, {undecided} undecided, {flat} flat")];

    if unmeasured > 0 {
        lines[0] += &format!("; a trend needs {POINTS} points, one a second, over half of the run");
    }

    let mut largest_first: Vec<&Trend> = trends.iter().collect();
    let share = |trend: &Trend| trend.share_of_limit().unwrap_or_default();
    largest_first.sort_by(|a, b| share(b).total_cmp(&share(a)));
    let (failing, passing): (Vec<&Trend>, Vec<&Trend>) = largest_first.into_iter().partition(|trend| trend.fails());
    lines.extend(failing.into_iter().map(|trend| match trend.growth_in_words() {
        Some(growth) => format!("{}: RISING: grew by {growth}", trend.series),
        None => trend.to_string(),
    }));
    let grown = passing.into_iter().filter(|trend| share(trend) > 0.0).take(NAMED_GROWTHS);
    lines.extend(grown.filter_map(|trend| {
        let finding = if trend.finding == Finding::Flat { "flat: grew" } else { "undecided: may have grown" };
        Some(format!("{}: {finding} by {}", trend.series, trend.growth_in_words()?))
    }));
    lines
}
