//! The lines about charges below the verdict, computed from the report.

use serde_json::Value;

use super::Way;
use crate::measure::stats::shown;
use crate::results::report::Report;
use crate::support::units::{count, time};

/// The lines of every number of chargers and method.
pub(super) fn of(report: &Report) -> Vec<String> {
    let lines = report.params.get("charges").and_then(Value::as_array).into_iter().flatten();
    let of = |line| Way::ALL.into_iter().flat_map(move |way| [remark(line, way), compared(line, way)]);
    lines.flat_map(of).flatten().collect()
}

/// A line on the charges of one method and number of chargers, if it had any.
fn remark(line: &Value, way: Way) -> Option<String> {
    let own = line.get("ways")?.get(way.name())?;
    let number = |name: &str| own.get(name)?.as_f64();
    let name = name(line, way)?;
    let unknown = own.get("unknown")?.as_u64()?;
    let Some(answered) = number("answered_per_second").filter(|rate| *rate > 0.0) else {
        return (unknown > 0).then(|| format!("{name}: none answered, {} unknown", count(unknown)));
    };
    let wait = own.get("wait_p50_ns")?.as_u64().map_or_else(String::new, |ns| format!(", p50 {}", time(ns)));
    let exhausted = own.get("exhausted")?.as_u64()?;
    // An exhausted charge is unknown too.
    let others = unknown.saturating_sub(exhausted);
    let others = if others > 0 { format!(", {} more unknown", count(others)) } else { String::new() };
    Some(format!(
        "{name}: {}/s, {:.3} requests, {:.3} attempts each, {} exhausted{others}{wait}",
        count(answered.round() as u64),
        number("requests_per_charge")?,
        number("attempts_per_charge")?,
        if exhausted == 0 { "none".to_owned() } else { count(exhausted) },
    ))
}

/// Compares the throughput of one method with the methods after it, where both have one.
fn compared(line: &Value, way: Way) -> Option<String> {
    let times = line.get("ways")?.get(way.name())?.get("times")?;
    let against = |other: Way| {
        let blocks: Vec<f64> = times.get(other.name())?.as_array()?.iter().filter_map(Value::as_f64).collect();
        Some(format!("{} times {}", shown(&blocks)?, other.name()))
    };
    let all: Vec<String> = Way::ALL.into_iter().filter_map(against).collect();
    let name = name(line, way)?;
    (!all.is_empty()).then(|| format!("{name}: {}", all.join(", ")))
}

/// The number of chargers and the method.
fn name(line: &Value, way: Way) -> Option<String> {
    Some(format!("{} {}", count(line.get("chargers")?.as_u64()?), way.name()))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::results::report::Anomalies;
    use crate::results::report::tests::full;

    #[test]
    fn each_way_has_a_line_that_fits_and_says_what_it_came_to() {
        let mut report = full(Anomalies::default());
        let came_to = |rate: f64, requests: f64, exhausted: u64, times: Value| {
            json!({
                "answered_per_second": rate, "requests_per_charge": requests, "attempts_per_charge": requests / 2.0,
                "unknown": exhausted, "exhausted": exhausted, "wait_p50_ns": 37_000_000, "times": times,
            })
        };
        let silent =
            json!({ "answered_per_second": 0.0, "unknown": 320, "exhausted": 0, "wait_p50_ns": null, "times": {} });
        let ways = json!({
            "combined": came_to(26_315.4, 0.022, 0, json!({ "uncombined": [69.25, 71.0, 60.5], "plain": [200.123] })),
            "uncombined": came_to(380.0, 4.0, 0, json!({ "plain": [2.5, 3.0] })),
            "plain": came_to(131.5, 11.25, 7, json!({})),
        });
        let charges = json!([
            { "chargers": 1_000, "ways": ways },
            { "chargers": 32, "ways": { "combined": silent } },
        ]);
        report.params.insert("charges".into(), charges);
        let lines = of(&report);
        let expected = [
            "1,000 combined: 26,315/s, 0.022 requests, 0.011 attempts each, none exhausted, p50 37.0 ms",
            "1,000 combined: 69.25 (60.50 to 71.00) times uncombined, 200.12 times plain",
            "1,000 uncombined: 380/s, 4.000 requests, 2.000 attempts each, none exhausted, p50 37.0 ms",
            "1,000 uncombined: 2.75 (2.50 to 3.00) times plain",
            "1,000 plain: 132/s, 11.250 requests, 5.625 attempts each, 7 exhausted, p50 37.0 ms",
            "32 combined: none answered, 320 unknown",
        ];
        assert_eq!(lines, expected);
        report.params["charges"][0]["ways"]["plain"]["unknown"] = 10.into();
        assert!(of(&report)[4].ends_with(", 7 exhausted, 3 more unknown, p50 37.0 ms"), "{:?}", of(&report));
        report.params.clear();
        assert_eq!(of(&report), [] as [&str; 0], "before anything was charged");
    }
}
