//! Turns slices into ratios, ratios of equal programs into limits, and both into a verdict.
//!
//! Pure: the caller measures. Tests: in this file.

use std::ops::Add;
use std::time::Duration;

/// The runs of the base against itself that set the limits.
pub const CALIBRATIONS: usize = 5;

/// How many further runs must also find a row above its limit.
const CONFIRMATIONS: usize = 2;

/// The highest limit that catches a doubling, in percent. With a spread s, a doubling may show as 2 (1 − s). That is above
/// the limit 1 + 2 s while s is below a quarter.
const LIMIT_MAX: f64 = 50.0;

/// From this ratio on, the output points at a row's time.
const SLOW: f64 = 1.5;

/// The cost of one operation.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Cost {
    /// The CPU time of all brokers together.
    pub cpu: Duration,
    /// The time that the caller waited.
    pub time: Duration,
}

impl Add for Cost {
    type Output = Cost;

    fn add(self, other: Cost) -> Cost {
        Cost { cpu: self.cpu + other.cpu, time: self.time + other.time }
    }
}

/// One quantity on both sides, in microseconds.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Compared {
    base: f64,
    tree: f64,
    /// Tree divided by base. It comes from neighbouring slices, so a slow second slows both.
    ratio: f64,
}

impl Compared {
    fn of(pairs: &[[Cost; 2]], quantity: fn(Cost) -> Duration) -> Compared {
        let micros = || pairs.iter().map(|pair| pair.map(|cost| quantity(cost).as_secs_f64() * 1e6));
        Compared {
            base: typical(micros().map(|[base, _]| base)),
            tree: typical(micros().map(|[_, tree]| tree)),
            ratio: typical(micros().map(|[base, tree]| tree / base)),
        }
    }
}

/// The geometric mean without the highest and the lowest fifth.
fn typical(values: impl Iterator<Item = f64>) -> f64 {
    let mut logs: Vec<f64> = values.map(f64::ln).collect();
    logs.sort_by(f64::total_cmp);
    let kept = &logs[logs.len() / 5..logs.len() - logs.len() / 5];
    (kept.iter().sum::<f64>() / kept.len() as f64).exp()
}

/// One row of one run.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Measured {
    /// The row's name.
    pub name: &'static str,
    cpu: Compared,
    time: Compared,
}

impl Measured {
    /// Sums up pairs of slices, each with the base first.
    ///
    /// # Errors
    /// The slices have no CPU time, so no ratio exists.
    pub fn of(name: &'static str, pairs: &[[Cost; 2]]) -> Result<Measured, String> {
        let cpu = Compared::of(pairs, |cost| cost.cpu);
        let time = Compared::of(pairs, |cost| cost.time);
        if cpu.ratio.is_normal() {
            Ok(Measured { name, cpu, time })
        } else {
            Err(format!("{name}: the brokers used no measurable CPU"))
        }
    }

    /// The heading above the lines.
    pub fn heading() -> String {
        let columns = |what| format!("{what:>14} {:>8} {:>6}", "tree", "ratio");
        format!("{:54}{}{}  limit", "µs for one operation", columns("CPU: base"), columns("time: base"))
    }

    /// One line of the output. A calibration has no limit yet.
    pub fn line(&self, limit: Option<f64>) -> String {
        let columns = |Compared { base, tree, ratio }| format!("{base:14.0} {tree:8.0} {ratio:6.3}");
        let mut line = format!("{:54}{}{}", self.name, columns(self.cpu), columns(self.time));
        if let Some(limit) = limit {
            line += &format!("  {:.3}", 1.0 + limit / 100.0);
            line += if self.is_above(limit) { "  ABOVE" } else { "" };
            line += if is_advice(limit) { "  advice: too noisy to catch a doubling" } else { "" };
            line += if self.time.ratio >= SLOW { "  (slow: time is not judged)" } else { "" };
        }
        line
    }

    fn percent(&self) -> f64 {
        100.0 * (self.cpu.ratio - 1.0)
    }

    fn is_above(&self, limit: f64) -> bool {
        self.percent() > limit
    }
}

/// The limit of a row in whole percent: twice the spread of its ratios. The true ratio 1 counts too, so a bias widens the limit.
pub fn limit(runs: impl Iterator<Item = Measured>) -> f64 {
    let widen = |(low, high): (f64, f64), percent: f64| (low.min(percent), high.max(percent));
    let (low, high) = runs.map(|run| run.percent()).fold((0.0, 0.0), widen);
    (2.0 * (high - low)).ceil()
}

/// Whether a row with this limit is too noisy to catch a doubling.
pub fn is_advice(limit: f64) -> bool {
    limit >= LIMIT_MAX
}

/// The rows that fail, one line each. `run` measures the rows with these names, and gives each its limit. It is called with
/// `names`, and then with the rows that were above their limits in every run so far.
///
/// # Errors
/// The first error of `run`.
pub fn regressions(
    names: &[&'static str],
    mut run: impl FnMut(&[&'static str]) -> Result<Vec<(Measured, f64)>, String>,
) -> Result<Vec<String>, String> {
    let mut names = names.to_vec();
    let mut above = Vec::new();
    for _ in 0..=CONFIRMATIONS {
        if !names.is_empty() {
            above = run(&names)?;
            above.retain(|(row, limit)| !is_advice(*limit) && row.is_above(*limit));
            names = above.iter().map(|(row, _)| row.name).collect();
        }
    }
    let why = |(row, limit): &(Measured, f64)| {
        format!("{}: {:+.1} % of the brokers' CPU, at most +{limit} %", row.name, row.percent())
    };
    Ok(above.iter().map(why).collect())
}

/// The last line of a run without regressions. `limits` has those of the rows that ran, out of `all` rows.
pub fn summary(limits: &[f64], all: usize) -> String {
    let ran = limits.len();
    let advice = limits.iter().filter(|limit| is_advice(**limit)).count();
    let word = if advice == ran { "advice only" } else { "ok" };
    let part = if ran < all { format!(", a part: {ran} of {all} rows") } else { String::new() };
    format!("{word}{part}, {} judged and {advice} as advice", ran - advice)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn pair(base: u64, tree: u64) -> [Cost; 2] {
        [base, tree].map(|micros| Cost { cpu: Duration::from_micros(micros), time: Duration::from_millis(1) })
    }

    /// A row whose base costs 1,000.
    fn row(name: &'static str, tree: u64) -> Measured {
        Measured::of(name, &[pair(1_000, tree)]).unwrap()
    }

    #[test]
    fn ratio_ignores_drift_and_outliers() {
        let pairs = [pair(100, 200), pair(300, 600), pair(900, 1_800), pair(100, 9_000), pair(9_000, 200)];
        let measured = Measured::of("a", &pairs).unwrap();
        assert!((measured.cpu.ratio - 2.0).abs() < 1e-9 && (measured.time.ratio - 1.0).abs() < 1e-9, "{measured:?}");
    }

    #[test]
    fn slices_without_cpu_are_an_error() {
        for pairs in [&[][..], &[pair(0, 0)], &[pair(5, 0)], &[pair(0, 5)]] {
            assert_eq!(Measured::of("a", pairs), Err("a: the brokers used no measurable CPU".into()));
        }
    }

    #[test]
    fn limit_is_twice_the_spread_and_counts_a_bias() {
        let of = |trees: [u64; CALIBRATIONS]| limit(trees.into_iter().map(|tree| row("a", tree)));
        assert_eq!(of([990, 1_000, 1_028, 1_010, 995]), 8.0);
        assert_eq!(of([1_040, 1_041, 1_042, 1_043, 1_044]), 9.0);
        assert_eq!(of([960, 959, 958, 957, 956]), 9.0);
    }

    #[test]
    fn judged_row_catches_a_doubling_at_the_low_end_of_its_spread() {
        for limit in (1..100).map(f64::from) {
            let lowest = row("a", 2_000 - 10 * limit as u64 - 1);
            assert_eq!(lowest.is_above(limit), !is_advice(limit), "{limit}");
        }
    }

    #[test]
    fn row_fails_only_above_its_limit_in_three_runs() {
        let mut asked = Vec::new();
        let failed = regressions(&["same", "cheaper", "doubled", "twice", "noisy"], |names| {
            asked.push(names.join(" "));
            let measure = |name: &&'static str| match *name {
                "same" => (row(name, 1_090), 10.0),
                "cheaper" => (row(name, 100), 10.0),
                "twice" => (row(name, if asked.len() < 3 { 1_110 } else { 1_000 }), 10.0),
                "noisy" => (row(name, 2_000), 50.0),
                _ => (row(name, 2_000), 49.0),
            };
            Ok(names.iter().map(measure).collect())
        });
        assert_eq!(failed.unwrap(), ["doubled: +100.0 % of the brokers' CPU, at most +49 %"]);
        assert_eq!(asked, ["same cheaper doubled twice noisy", "doubled twice", "doubled twice"]);
    }

    #[test]
    fn clean_run_is_not_repeated_and_a_broken_repeat_is_an_error() {
        for (tree, expected) in [(1_000, Ok(Vec::new())), (2_000, Err("broken".to_owned()))] {
            let mut first = Some(vec![(row("a", tree), 10.0)]);
            assert_eq!(regressions(&["a"], |_| first.take().ok_or_else(|| "broken".to_owned())), expected);
        }
    }

    #[test]
    fn output_names_advice_and_partial_runs() {
        assert!(row("a", 2_000).line(Some(10.0)).ends_with("1.100  ABOVE"));
        assert!(row("a", 1_000).line(Some(60.0)).ends_with("1.600  advice: too noisy to catch a doubling"));
        assert_eq!(summary(&[5.0, 9.0, 60.0], 3), "ok, 2 judged and 1 as advice");
        assert_eq!(summary(&[60.0], 3), "advice only, a part: 1 of 3 rows, 0 judged and 1 as advice");
    }
}
