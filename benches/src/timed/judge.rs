//! Turns slices into ratios, ratios of equal programs into limits, and both into a verdict.
//!
//! Pure: the caller measures. Tests: in this file.

use std::ops::Add;
use std::time::Duration;

use crate::results::{Figure, Results, Verdict};

/// The gate's name for `cargo bench`.
pub const GATE: &str = "gate";

/// The runs of the base against itself that set the limits.
pub const CALIBRATIONS: usize = 5;

/// How many further runs must also find a quantity above its limit.
const CONFIRMATIONS: usize = 2;

/// The highest limit that catches a doubling, in percent. With a spread s, a doubling may show as 2 (1 − s). That is above
/// the limit 1 + 2 s while s is below a quarter.
const LIMIT_MAX: f64 = 50.0;

/// What the gate judges of an operation.
struct Quantity {
    /// Its name in the results.
    key: &'static str,
    words: &'static str,
    of: fn(Cost) -> Duration,
    /// A calibration compares one program with itself. Two builds also differ by the layout of their code, and the time by the
    /// runner's scheduler and disk.
    limit_min: f64,
}

/// In the order of the table's columns.
const QUANTITIES: [Quantity; 3] = [
    Quantity { key: "brokers_cpu_us", words: "brokers' CPU", of: |cost| cost.brokers_cpu, limit_min: 0.0 },
    Quantity { key: "engine_cpu_us", words: "engine's CPU", of: |cost| cost.engine_cpu, limit_min: 10.0 },
    Quantity { key: "time_us", words: "time", of: |cost| cost.time, limit_min: 15.0 },
];

/// The allowed growth of each quantity of a row, in percent.
pub type Limits = [f64; 3];

/// The cost of one operation.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Cost {
    /// The CPU time of all brokers together.
    pub brokers_cpu: Duration,
    /// The CPU time of the worker, with the client library.
    pub engine_cpu: Duration,
    /// The time that the caller waited.
    pub time: Duration,
}

impl Add for Cost {
    type Output = Cost;

    fn add(self, other: Cost) -> Cost {
        Cost {
            brokers_cpu: self.brokers_cpu + other.brokers_cpu,
            engine_cpu: self.engine_cpu + other.engine_cpu,
            time: self.time + other.time,
        }
    }
}

/// One quantity on both sides, in microseconds.
#[derive(Clone, Copy, Debug, PartialEq)]
struct Compared {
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

    fn percent(&self) -> f64 {
        100.0 * (self.ratio - 1.0)
    }

    fn is_above(&self, limit: f64) -> bool {
        !is_advice(limit) && self.percent() > limit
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
    quantities: [Compared; 3],
}

impl Measured {
    /// Sums up pairs of slices, each with the base first.
    ///
    /// # Errors
    /// The slices have none of a quantity, so no ratio exists.
    pub fn of(name: &'static str, pairs: &[[Cost; 2]]) -> Result<Measured, String> {
        let quantities = QUANTITIES.map(|quantity| Compared::of(pairs, quantity.of));
        match quantities.iter().position(|compared| !compared.ratio.is_normal()) {
            Some(index) => Err(format!("{name}: the {} was too small to measure", QUANTITIES[index].words)),
            None => Ok(Measured { name, quantities }),
        }
    }

    /// The heading above the lines.
    pub fn heading() -> String {
        let columns = QUANTITIES.map(|quantity| format!("{:>14} {:>6} {:>6}", quantity.words, "ratio", "limit"));
        format!("{:54}{}", "µs of the base for one operation", columns.concat())
    }

    /// One line of the output. A calibration has no limits yet.
    pub fn line(&self, limits: Option<Limits>) -> String {
        let mut line = format!("{:54}", self.name);
        let mut above = Vec::new();
        for (index, compared) in self.quantities.iter().enumerate() {
            let limit = match limits.map(|limits| limits[index]) {
                None => String::new(),
                Some(limit) if is_advice(limit) => "advice".to_owned(),
                Some(limit) => {
                    above.extend(compared.is_above(limit).then_some(QUANTITIES[index].words));
                    format!("{:.2}", 1.0 + limit / 100.0)
                }
            };
            line += &format!("{:14.0} {:6.3} {limit:>6}", compared.base, compared.ratio);
        }
        if above.is_empty() { line } else { format!("{line}  ABOVE: {}", above.join(", ")) }
    }
}

/// The limits of a row in whole percent: twice the spread of its ratios. The true ratio 1 counts too, so a bias widens a limit.
pub fn limits(runs: &[Measured]) -> Limits {
    std::array::from_fn(|index| {
        let widen = |(low, high): (f64, f64), percent: f64| (low.min(percent), high.max(percent));
        let (low, high) = runs.iter().map(|run| run.quantities[index].percent()).fold((0.0, 0.0), widen);
        (2.0 * (high - low)).ceil().max(QUANTITIES[index].limit_min)
    })
}

/// Whether a quantity with this limit is too noisy to catch a doubling.
fn is_advice(limit: f64) -> bool {
    limit >= LIMIT_MAX
}

/// A row with its last measurement.
#[derive(Clone, Copy, Debug)]
pub struct Judged {
    last: Measured,
    limits: Limits,
    /// Whether each quantity was above its limit in every run of the row.
    is_above: [bool; 3],
}

/// Judges rows. `run` measures the rows with these names, and gives each its limits. It is called with `names`, and then with the
/// rows in which a quantity was above its limit in every run so far.
///
/// # Errors
/// The first error of `run`.
pub fn judge(
    names: &[&'static str],
    mut run: impl FnMut(&[&'static str]) -> Result<Vec<(Measured, Limits)>, String>,
) -> Result<Vec<Judged>, String> {
    let above =
        |row: &Measured, limits: &Limits| std::array::from_fn(|index| row.quantities[index].is_above(limits[index]));
    let first = |(last, limits): (Measured, Limits)| Judged { last, limits, is_above: above(&last, &limits) };
    let mut rows: Vec<Judged> = run(names)?.into_iter().map(first).collect();
    for _ in 0..CONFIRMATIONS {
        let suspects = Vec::from_iter(rows.iter().filter(|row| row.is_above.contains(&true)).map(|row| row.last.name));
        if suspects.is_empty() {
            break;
        }
        for (measured, limits) in run(&suspects)? {
            let is_above: [bool; 3] = above(&measured, &limits);
            for row in rows.iter_mut().filter(|row| row.last.name == measured.name) {
                row.last = measured;
                row.is_above = std::array::from_fn(|index| row.is_above[index] && is_above[index]);
            }
        }
    }
    Ok(rows)
}

impl Judged {
    fn figures(&self) -> [Figure; 3] {
        std::array::from_fn(|index| {
            let Compared { base, tree, ratio } = self.last.quantities[index];
            let limit_percent = self.limits[index];
            let verdict = match self.is_above[index] {
                true => Verdict::Failed,
                false if is_advice(limit_percent) => Verdict::Advice,
                false => Verdict::Ok,
            };
            let quantity = QUANTITIES[index].key;
            Figure {
                name: self.last.name,
                quantity,
                base: Some(base),
                tree,
                ratio: Some(ratio),
                limit_percent,
                verdict,
            }
        })
    }

    /// Why the row fails, if it does.
    fn reason(&self) -> Option<String> {
        let failure = |index: usize| {
            let percent = self.last.quantities[index].percent();
            format!("{percent:+.1} % of the {}, at most +{} %", QUANTITIES[index].words, self.limits[index])
        };
        let failures: Vec<String> = (0..QUANTITIES.len()).filter(|index| self.is_above[*index]).map(failure).collect();
        (!failures.is_empty()).then(|| format!("{}: {}", self.last.name, failures.join("; ")))
    }
}

/// The results of these rows, out of `all` rows.
pub fn results(rows: &[Judged], all: usize, base: String) -> Results {
    let figures: Vec<Figure> = rows.iter().flat_map(Judged::figures).collect();
    let reasons: Vec<String> = rows.iter().filter_map(Judged::reason).collect();
    let advice = figures.iter().filter(|figure| figure.verdict == Verdict::Advice).count();
    let part = if rows.len() < all { format!(", a part: {} of {all} rows", rows.len()) } else { String::new() };
    let counts = format!("{part}, {} figures judged and {advice} as advice", figures.len() - advice);
    let (verdict, summary) = match () {
        () if !reasons.is_empty() => (Verdict::Failed, "FAILED".to_owned()),
        () if advice == figures.len() => (Verdict::Advice, format!("advice only{counts}")),
        () => (Verdict::Ok, format!("ok{counts}")),
    };
    Results { gate: GATE, verdict, summary, base: Some(base), reasons, notes: Vec::new(), figures }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SAME: [u64; 3] = [1_000; 3];
    const TEN: Limits = [10.0; 3];

    fn cost(micros: [u64; 3]) -> Cost {
        let [brokers_cpu, engine_cpu, time] = micros.map(Duration::from_micros);
        Cost { brokers_cpu, engine_cpu, time }
    }

    /// A row whose base costs 1,000 of each quantity.
    fn row(name: &'static str, tree: [u64; 3]) -> Measured {
        Measured::of(name, &[[cost(SAME), cost(tree)]]).unwrap()
    }

    /// The results of one row that measures the same in every run.
    fn results_of(tree: [u64; 3], limits: Limits) -> Results {
        results(&judge(&["a"], |_| Ok(vec![(row("a", tree), limits)])).unwrap(), 1, String::new())
    }

    #[test]
    fn ratio_ignores_drift_and_outliers() {
        let pairs = [[100, 200], [300, 600], [900, 1_800], [100, 9_000], [9_000, 200]];
        let pairs = pairs.map(|pair| pair.map(|brokers_cpu| cost([brokers_cpu, 7, 7])));
        let [brokers_cpu, _, time] = Measured::of("a", &pairs).unwrap().quantities;
        assert!((brokers_cpu.ratio - 2.0).abs() < 1e-9 && (time.ratio - 1.0).abs() < 1e-9, "{brokers_cpu:?}");
    }

    #[test]
    fn slices_without_cpu_are_an_error() {
        assert_eq!(Measured::of("a", &[]), Err("a: the brokers' CPU was too small to measure".into()));
        for pair in [[0, 0], [5, 0], [0, 5]] {
            let pair = pair.map(|engine_cpu| cost([5, engine_cpu, 5]));
            assert_eq!(Measured::of("a", &[pair]), Err("a: the engine's CPU was too small to measure".into()));
        }
    }

    #[test]
    fn limit_is_twice_the_spread_counts_a_bias_and_has_a_least_value() {
        let of = |trees: [u64; CALIBRATIONS]| limits(&trees.map(|tree| row("a", [tree; 3])));
        assert_eq!(of([990, 1_000, 1_028, 1_010, 995]), [8.0, 10.0, 15.0]);
        assert_eq!(of([1_090, 1_091, 1_092, 1_093, 1_094]), [19.0; 3]);
        assert_eq!(of([960, 959, 958, 957, 956])[0], 9.0);
    }

    #[test]
    fn judged_quantity_catches_a_doubling_at_the_low_end_of_its_spread() {
        for limit in (1..100).map(f64::from) {
            let lowest = row("a", [2_000 - 10 * limit as u64 - 1; 3]);
            assert_eq!(lowest.quantities[0].percent() > limit, !is_advice(limit), "{limit}");
        }
    }

    #[test]
    fn each_quantity_fails_a_row_by_itself() {
        for (tree, words) in [
            ([1_500, 1_000, 1_000], "brokers' CPU"),
            ([1_000, 1_500, 1_000], "engine's CPU"),
            // A sleep costs no CPU.
            ([1_000, 1_000, 1_500], "time"),
        ] {
            let results = results_of(tree, TEN);
            assert_eq!(results.verdict, Verdict::Failed);
            assert_eq!(results.reasons, [format!("a: +50.0 % of the {words}, at most +10 %")]);
        }
    }

    #[test]
    fn row_fails_only_if_one_quantity_is_above_its_limit_in_three_runs() {
        let mut asked = Vec::new();
        let rows = judge(&["same", "cheaper", "doubled", "twice", "changing", "noisy"], |names| {
            asked.push(names.join(" "));
            let measure = |name: &&'static str| match (*name, asked.len()) {
                ("same", _) => (row(name, [1_090; 3]), TEN),
                ("cheaper", _) => (row(name, [100; 3]), TEN),
                ("twice", run) => (row(name, if run < 3 { [1_110; 3] } else { SAME }), TEN),
                ("changing", 1) => (row(name, [2_000, 1_000, 1_000]), TEN),
                ("changing", _) => (row(name, [1_000, 1_000, 2_000]), TEN),
                ("noisy", _) => (row(name, [2_000; 3]), [50.0; 3]),
                _ => (row(name, [2_000, 1_000, 1_000]), [49.0; 3]),
            };
            Ok(names.iter().map(measure).collect())
        });
        let reasons = results(&rows.unwrap(), 6, String::new()).reasons;
        assert_eq!(reasons, ["doubled: +100.0 % of the brokers' CPU, at most +49 %"]);
        assert_eq!(asked, ["same cheaper doubled twice changing noisy", "doubled twice changing", "doubled twice"]);
    }

    #[test]
    fn clean_run_is_not_repeated_and_a_broken_repeat_is_an_error() {
        for (tree, expected) in [(1_000, Ok(1)), (2_000, Err("broken".to_owned()))] {
            let mut first = Some(vec![(row("a", [tree; 3]), TEN)]);
            let judged = judge(&["a"], |_| first.take().ok_or_else(|| "broken".to_owned()));
            assert_eq!(judged.map(|rows| rows.len()), expected);
        }
    }

    #[test]
    fn output_names_advice_and_partial_runs() {
        let line = row("a", [2_000; 3]).line(Some([10.0, 60.0, 10.0]));
        assert!(line.contains("2.000 advice") && line.ends_with("2.000   1.10  ABOVE: brokers' CPU, time"), "{line}");
        assert_eq!(results_of(SAME, [5.0, 9.0, 60.0]).summary, "ok, 2 figures judged and 1 as advice");
        let noisy = judge(&["a"], |_| Ok(vec![(row("a", SAME), [60.0; 3])])).unwrap();
        let summary = results(&noisy, 3, String::new()).summary;
        assert_eq!(summary, "advice only, a part: 1 of 3 rows, 0 figures judged and 3 as advice");
    }
}
