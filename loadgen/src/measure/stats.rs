//! The statistics of reports: medians with their range, trends, and the certainty of a ratio.
//!
//! Consecutive values may be correlated. A spread is then widened as for a first-order autoregression, by (1 + r) / (1 - r) in
//! variance.

use engine::env::Env;

/// How often a run is redrawn.
const REDRAWN: u64 = 1000;

/// The median, minimum and maximum; `None` without values.
pub(crate) fn spread(values: &[f64]) -> Option<(f64, f64, f64)> {
    let mut values = values.to_vec();
    values.sort_by(f64::total_cmp);
    let least = *values.first()?;
    let most = *values.last()?;
    // For an even number of values, the mean of the middle two.
    let median = f64::midpoint(values[(values.len() - 1) / 2], values[values.len() / 2]);
    Some((median, least, most))
}

/// Ratios as text: the median, followed by the minimum and maximum in brackets if there are several.
pub(crate) fn shown(ratios: &[f64]) -> Option<String> {
    let (median, least, most) = spread(ratios)?;
    Some(match ratios {
        [_] => format!("{median:.2}"),
        _ => format!("{median:.2} ({least:.2} to {most:.2})"),
    })
}

/// The median of the slopes between all pairs of points (Theil and Sen), on which outliers have little effect. Its bounds have the
/// error probability `doubt`, by Sen's method.
pub(crate) fn slope(points: &[(f64, f64)], doubt: f64) -> [f64; 3] {
    let mut slopes = Vec::new();
    for (index, (x, y)) in points.iter().enumerate() {
        slopes.extend(points[index + 1..].iter().filter(|(later, _)| later > x).map(|(x2, y2)| (y2 - y) / (x2 - x)));
    }
    slopes.sort_by(f64::total_cmp);
    let Some(last) = slopes.len().checked_sub(1) else { return [0.0, f64::NEG_INFINITY, f64::INFINITY] };
    let slope = slopes[slopes.len() / 2];
    let mut rest: Vec<f64> = points.iter().map(|(x, y)| y - slope * x).collect();
    let mean = rest.iter().sum::<f64>() / rest.len() as f64;
    rest.iter_mut().for_each(|value| *value -= mean);
    let n = points.len() as f64;
    let by_chance = (n * (n - 1.0) * (2.0 * n + 5.0) / 18.0 * widened(&rest)).sqrt();
    let reach = normal(1.0 - doubt / 2.0) * by_chance;
    let rank = |rank: f64| slopes[(rank.max(0.0) as usize).min(last)];
    [slope, rank(((slopes.len() as f64 - reach) / 2.0).floor()), rank(((slopes.len() as f64 + reach) / 2.0).ceil())]
}

/// A slope that both halves of a series exceed, with the error probability `doubt`. It follows from the steps between neighbours,
/// so it also bounds growth at an uneven rate, where the bounds of [`slope`] widen to the most extreme steps.
pub(crate) fn sustained_slope(points: &[(f64, f64)], doubt: f64) -> f64 {
    let lower_bound = |half: &[(f64, f64)]| {
        let [first, _, .., last] = half else { return f64::NEG_INFINITY };
        let span = last.0 - first.0;
        let steps = (half.len() - 1) as f64;
        if span <= 0.0 {
            return f64::NEG_INFINITY;
        }
        let mean = (last.1 - first.1) / span;
        let rest: Vec<f64> = half.windows(2).map(|two| two[1].1 - two[0].1 - mean * (two[1].0 - two[0].0)).collect();
        let variance = rest.iter().map(|value| value * value).sum::<f64>() * steps / (steps - 1.0) * widened(&rest);
        // A false rise needs an error in both halves.
        mean - normal(1.0 - doubt.sqrt()) * variance.sqrt() / span
    };
    let (early, late) = points.split_at(points.len() / 2);
    lower_bound(early).min(lower_bound(late))
}

/// The geometric mean of positive values, and the bounds within which a further value lies with the error probability `doubt`.
/// `None` for fewer than three values.
pub(crate) fn prediction(values: &[f64], doubt: f64) -> Option<[f64; 3]> {
    if values.len() < 3 || values.iter().any(|value| *value <= 0.0) {
        return None;
    }
    let n = values.len() as f64;
    let mean = values.iter().map(|value| value.ln()).sum::<f64>() / n;
    let variance = values.iter().map(|value| (value.ln() - mean).powi(2)).sum::<f64>() / (n - 1.0);
    let reach = student(1.0 - doubt / 2.0, n - 1.0) * (variance * (1.0 + 1.0 / n)).sqrt();
    Some([mean, mean - reach, mean + reach].map(f64::exp))
}

/// One block of a run, prepared for a figure.
pub(crate) struct Draw {
    /// The phase of the block. Blocks are redrawn within their phase.
    pub(crate) part: usize,
    /// The inputs of the figure.
    pub(crate) weights: Vec<f64>,
}

/// The logarithm of a figure of one run, with its uncertainty.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Sure {
    log: f64,
    variance: f64,
    blocks: usize,
}

/// Computes a figure from the weights of several blocks; `None` without data.
pub(crate) type Figure<'a> = &'a dyn Fn(&[&[f64]]) -> Option<f64>;

impl Sure {
    /// Estimates a figure by a bootstrap: redraws the run from its own blocks, phase by phase. It uses blocks because operations of
    /// the same moment are slow together. Returns `None` for a single block or a figure that is not positive.
    pub(crate) fn of(draws: &[Draw], figure: Figure<'_>) -> Option<Sure> {
        let log_of = |blocks: &[&[f64]]| figure(blocks).filter(|value| *value > 0.0 && value.is_finite()).map(f64::ln);
        let log = log_of(&draws.iter().map(|draw| &draw.weights[..]).collect::<Vec<_>>())?;
        let n = draws.len();
        if n < 2 {
            return None;
        }
        let parts: Vec<&[Draw]> = draws.chunk_by(|a, b| a.part == b.part).collect();
        // A fixed seed, so that the same two files always give the same result.
        let env = Env::seeded(1);
        let mut sum = 0.0;
        let mut squares = 0.0;
        let mut redrawn = 0.0;
        let mut chosen: Vec<&[f64]> = Vec::with_capacity(n);
        for _ in 0..REDRAWN {
            chosen.clear();
            for part in &parts {
                let one = |_: &Draw| &part[env.below(part.len() as u64) as usize].weights[..];
                chosen.extend(part.iter().map(one));
            }
            if let Some(log) = log_of(&chosen) {
                sum += log;
                squares += log * log;
                redrawn += 1.0;
            }
        }
        let spread = (squares / redrawn - (sum / redrawn) * (sum / redrawn)).max(0.0);
        let each: Vec<(usize, f64)> =
            draws.iter().filter_map(|draw| Some((draw.part, log_of(&[&draw.weights])?))).collect();
        let variance = spread * n as f64 / (n - 1) as f64 * widened(&without_means(&each));
        variance.is_finite().then_some(Sure { log, variance, blocks: n })
    }

    /// The ratio of `other` to `self`, and its interval with error probability `doubt`.
    pub(crate) fn ratio(self, other: Sure, doubt: f64) -> [f64; 3] {
        let log = other.log - self.log;
        let freedom = self.blocks.min(other.blocks) as f64 - 1.0;
        let reach = student(1.0 - doubt / 2.0, freedom) * (self.variance + other.variance).sqrt();
        [log, log - reach, log + reach].map(f64::exp)
    }
}

/// The values without the mean of their phase.
fn without_means(each: &[(usize, f64)]) -> Vec<f64> {
    let mut rest = Vec::with_capacity(each.len());
    for part in each.chunk_by(|a, b| a.0 == b.0) {
        let mean = part.iter().map(|(_, value)| value).sum::<f64>() / part.len() as f64;
        rest.extend(part.iter().map(|(_, value)| value - mean));
    }
    rest
}

/// By how much the correlation of consecutive values widens a variance. `rest` has no trend; the correlation counts from 0 to 0.9.
fn widened(rest: &[f64]) -> f64 {
    let squares: f64 = rest.iter().map(|value| value * value).sum();
    let products: f64 = rest.windows(2).map(|two| two[0] * two[1]).sum();
    let alike = if squares > 0.0 { (products / squares).clamp(0.0, 0.9) } else { 0.0 };
    (1.0 + alike) / (1.0 - alike)
}

/// The quantile of the normal distribution, to 4.5e-4 (Abramowitz and Stegun 26.2.23).
fn normal(quantile: f64) -> f64 {
    if quantile < 0.5 {
        return -normal(1.0 - quantile);
    }
    let t = (-2.0 * (1.0 - quantile).ln()).sqrt();
    let above = 2.515_517 + t * (0.802_853 + t * 0.010_328);
    t - above / (1.0 + t * (1.432_788 + t * (0.189_269 + t * 0.001_308)))
}

/// The quantile of a gamma distribution with a shape of at least 1 (Wilson and Hilferty).
pub(crate) fn gamma(quantile: f64, mean: f64, variance: f64) -> f64 {
    let deviation = variance.sqrt() / mean / 3.0;
    mean * (1.0 - deviation * deviation + normal(quantile) * deviation).powi(3)
}

/// The quantile of Student's t-distribution (Abramowitz and Stegun 26.7.5). It needs 5 degrees of freedom, or 2 for a quantile up
/// to 0.975.
fn student(quantile: f64, freedom: f64) -> f64 {
    let x = normal(quantile);
    let x3 = x.powi(3);
    let x5 = x.powi(5);
    let x7 = x.powi(7);
    let x9 = x.powi(9);
    x + (x3 + x) / (4.0 * freedom)
        + (5.0 * x5 + 16.0 * x3 + 3.0 * x) / (96.0 * freedom.powi(2))
        + (3.0 * x7 + 19.0 * x5 + 17.0 * x3 - 15.0 * x) / (384.0 * freedom.powi(3))
        + (79.0 * x9 + 776.0 * x7 + 1482.0 * x5 - 1920.0 * x3 - 945.0 * x) / (92_160.0 * freedom.powi(4))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn quantiles_are_those_of_the_tables() {
        for (quantile, shape, expected) in [(0.95, 1.0, 2.996), (0.95, 4.0, 7.754), (0.05, 10.0, 5.425)] {
            assert!((gamma(quantile, shape, shape) / expected - 1.0).abs() < 0.01, "{shape}");
        }
        for (quantile, freedom, value) in [
            (0.975, 7.0, 2.365),
            (0.975, 30.0, 2.042),
            (0.995, 9.0, 3.250),
            (0.9995, 23.0, 3.768),
            (0.9995, 10.0, 4.587),
        ] {
            let found = student(quantile, freedom);
            assert!((found - value).abs() < 0.01 * value, "{quantile} {freedom}: {found}");
        }
        assert!((normal(0.975) - 1.96).abs() < 1e-3 && (normal(0.025) + 1.96).abs() < 1e-3);
        assert!(normal(0.5).abs() < 1e-3);
    }

    #[test]
    fn slow_changes_widen_a_variance_and_noise_does_not() {
        let slow: Vec<f64> = (0..48).map(|i| (f64::from(i) / 6.0).sin()).collect();
        assert!(widened(&slow) > 9.0, "{}", widened(&slow));
        let env = Env::seeded(3);
        let noise: Vec<f64> = (0..48).map(|_| env.below(1000) as f64 - 500.0).collect();
        assert!(widened(&noise) < 1.8, "{}", widened(&noise));
        assert_eq!((widened(&[]), widened(&[0.0; 9])), (1.0, 1.0));
        let phases: Vec<(usize, f64)> = (0..20).map(|i| (i / 10, (i / 10) as f64)).collect();
        assert_eq!(without_means(&phases), [0.0; 20], "the level of a phase is no correlation");
    }

    #[test]
    fn a_median_lies_in_the_middle() {
        assert_eq!(spread(&[4.0, 1.0]), Some((2.5, 1.0, 4.0)));
        assert_eq!((spread(&[7.0]), spread(&[])), (Some((7.0, 7.0, 7.0)), None));
    }

    #[test]
    fn what_was_taken_once_has_no_spread() {
        assert_eq!(shown(&[1.5, 1.0, 2.0]).as_deref(), Some("1.50 (1.00 to 2.00)"));
        assert_eq!((shown(&[1.5]).as_deref(), shown(&[])), (Some("1.50"), None));
    }
}
