//! Ratios of the engine to the other designs.
//!
//! All of them run in every round. A ratio compares the medians over the rounds; the least and greatest ratio of single rounds
//! show how reliable it is. Tests: at the end of this file.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::measure::stats::spread;

/// The figure of each turn by name, round after round; `None` when a turn has no result.
pub(super) type Figures = BTreeMap<String, Vec<Option<f64>>>;

/// The ratios of one operation, by design.
type OfOperation = BTreeMap<String, Ratio>;

/// The engine's figure divided by the other's.
#[derive(Debug, PartialEq, Serialize, Deserialize)]
pub(super) struct Ratio {
    of_medians: f64,
    least: f64,
    most: f64,
}

impl Ratio {
    fn of(engine: &[Option<f64>], other: &[Option<f64>]) -> Option<Ratio> {
        let median = |figures: &[Option<f64>]| Some(spread(&figures.iter().copied().flatten().collect::<Vec<_>>())?.0);
        let over = |engine: f64, other: f64| (other > 0.0).then(|| engine / other);
        let paired = engine.iter().zip(other).filter_map(|(engine, other)| over((*engine)?, (*other)?));
        let (_, least, most) = spread(&paired.collect::<Vec<_>>())?;
        Some(Ratio { of_medians: over(median(engine)?, median(other)?)?, least, most })
    }
}

/// The ratios of all operations, by name.
pub(super) fn of(figures: &Figures) -> BTreeMap<String, OfOperation> {
    let mut all: BTreeMap<String, OfOperation> = BTreeMap::new();
    for (turn, other) in figures {
        let Some((operation, design)) = turn.split_once('/').filter(|(_, design)| *design != "engine") else {
            continue;
        };
        let engine = figures.get(&format!("{operation}/engine"));
        if let Some(ratio) = engine.and_then(|engine| Ratio::of(engine, other)) {
            all.entry(operation.to_owned()).or_default().insert(design.to_owned(), ratio);
        }
    }
    all
}

pub(super) fn remarks(ratios: &BTreeMap<String, OfOperation>) -> impl Iterator<Item = String> {
    ratios.iter().map(|(operation, designs)| {
        let figure = match operation.as_str() {
            "renew" => "CPU of the servers",
            "failover" | "crash" | "freeze" | "handover" | "lock" | "renew_latency" | "list" | "list_resting"
            | "list_first" | "list_changed" => "median time",
            _ => "rate",
        };
        let one = |(design, ratio): (&String, &Ratio)| {
            format!("{design} {:.2} ({:.2} to {:.2})", ratio.of_medians, ratio.least, ratio.most)
        };
        let all: Vec<String> = designs.iter().map(one).collect();
        format!("{operation}: {figure}, engine divided by {}", all.join(", "))
    })
}

/// A line for each operation in which only the engine has a result.
pub(super) fn without_rival(figures: &Figures) -> impl Iterator<Item = String> {
    let designs = |operation: &str| {
        let of_operation = figures.iter().filter(|(turn, _)| turn.split('/').next() == Some(operation));
        of_operation.filter(|(turn, rounds)| turn.ends_with("/engine") || rounds.iter().any(Option::is_some)).count()
    };
    let alone =
        figures.keys().filter_map(|turn| turn.strip_suffix("/engine")).filter(move |operation| designs(operation) == 1);
    alone.map(|operation| format!("{operation}: no ratio, because no design of --against has a result for it"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ratio_is_of_the_medians_and_pairs_the_rounds() {
        let figures = Figures::from(
            [
                ("claim/engine", vec![Some(10.0), Some(30.0), Some(20.0)]),
                ("claim/etcd", vec![Some(40.0), Some(60.0), Some(20.0)]),
                ("claim/kv", vec![None, Some(60.0)]),
                ("list/engine", vec![Some(5.0)]),
                ("list/kv", vec![Some(0.0)]),
                ("list_first/engine", vec![Some(5.0)]),
                ("list_first/baseline", vec![None]),
                ("renew/kv", vec![Some(1.0)]),
            ]
            .map(|(turn, figures)| (turn.to_owned(), figures)),
        );
        let ratios = of(&figures);
        let lines: Vec<String> = remarks(&ratios).collect();
        let line = "claim: rate, engine divided by etcd 0.50 (0.25 to 1.00), kv 0.33 (0.50 to 0.50)";
        assert_eq!(lines, [line], "a ratio needs two figures above zero");
        let alone = "list_first: no ratio, because no design of --against has a result for it";
        assert_eq!(without_rival(&figures).collect::<Vec<_>>(), [alone]);
        let text = serde_json::to_string(&ratios).unwrap();
        assert_eq!(serde_json::from_str::<BTreeMap<String, OfOperation>>(&text).unwrap(), ratios);
    }
}
