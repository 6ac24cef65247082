//! The bounds of a histogram's buckets. Tests: `metrics/tests.rs`.

/// The bounds of one decade. Each is at most a tenth above the one before, so a quantile is off by less than that.
/// Round times such as 30 s, 2 min and 1 h are bounds, so a query can count exactly what took longer.
const DECADE: [u32; 27] = [
    100, 110, 120, 130, 140, 150, 165, 180, 195, 210, 230, 250, 275, 300, 330, 360, 390, 420, 460, 500, 550, 600, 660,
    720, 780, 840, 920,
];

/// The bounds from `shortest` to `longest` seconds.
pub(super) fn between(shortest: f64, longest: f64) -> Vec<f64> {
    // One division of whole numbers gives the float whose text is the short decimal.
    let decade = |power| DECADE.map(|digits| f64::from(digits) * f64::from(10_u32.pow(power)) / 1e6);
    (0..9).flat_map(decade).filter(|bound| (shortest..=longest).contains(bound)).collect()
}
