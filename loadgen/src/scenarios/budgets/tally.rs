//! Results of the charges, by number of chargers and method.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use coordproto::answer::Cause;
use engine::slots::budgets::{ChargeDecision, ChargeError, ChargeOutcome};
use parking_lot::Mutex;
use serde_json::{Map, Value, json};

use super::{BudgetsArgs, Way};
use crate::measure::histogram::{Percentile, Samples, nanos};

/// The most blocks of turns for the comparison of two methods.
const BLOCKS: usize = 10;

/// The results. Clones share the same data.
#[derive(Clone, Default)]
pub(super) struct Tally(Arc<Mutex<BTreeMap<(usize, Way), Charges>>>);

/// Counts and times of charges.
#[derive(Clone, Debug, Default)]
pub(super) struct Charges {
    /// Rounds; every charger charges once in each.
    pub(super) rounds: u64,
    /// The total length of all rounds. A round ends with its last answer.
    pub(super) busy: Duration,
    /// Admitted charges.
    pub(super) admitted: u64,
    /// Refused charges. The counters include them too.
    pub(super) refused: u64,
    /// Charges without a definite answer.
    pub(super) unknown: u64,
    /// Unknown charges that ran out of attempts.
    pub(super) exhausted: u64,
    /// Requests of all charges.
    pub(super) requests: u64,
    /// Writes among these requests.
    pub(super) attempts: u64,
    /// How long each charge waited for its answer.
    pub(super) waits: Samples,
    /// At the end of each turn: the answered charges and the busy time so far.
    turns: Vec<(u64, Duration)>,
}

impl Charges {
    /// Charges with a definite answer.
    pub(super) fn answered(&self) -> u64 {
        self.admitted + self.refused
    }

    pub(super) fn told(&mut self, answer: &Result<ChargeOutcome, ChargeError>, took: Duration) {
        match answer {
            Ok(ChargeOutcome { gate, .. }) => {
                let counter = if *gate == ChargeDecision::Admitted { &mut self.admitted } else { &mut self.refused };
                *counter += 1;
                self.waits.record(took);
            }
            Err(ChargeError::Unknown(unknown) | ChargeError::SeatUncounted { unknown, .. }) => {
                self.unknown += 1;
                self.exhausted += u64::from(matches!(unknown.cause, Cause::Contended { .. }));
            }
            Err(ChargeError::BadArgument(_)) => {}
        }
    }

    pub(super) fn round(&mut self, took: Duration, requests: u64, attempts: u64) {
        self.rounds += 1;
        self.busy += took;
        self.requests += requests;
        self.attempts += attempts;
    }

    pub(super) fn turned(&mut self) {
        self.turns.push((self.answered(), self.busy));
    }

    /// Answered charges per second over a range of turns; `None` when no time was spent.
    fn rate(&self, turns: Range<usize>) -> Option<f64> {
        let until =
            |turns: usize| turns.checked_sub(1).and_then(|last| self.turns.get(last)).copied().unwrap_or_default();
        let (before, idle) = until(turns.start);
        let (answered, busy) = until(turns.end);
        Some((answered - before) as f64 / (busy - idle).as_secs_f64()).filter(|rate| rate.is_finite())
    }

    /// The ratio of this method's rate to the other's, in each block of turns. The methods alternate, so a block covers the same
    /// stretch of time for both.
    fn times(&self, other: &Charges) -> Vec<f64> {
        let turns = self.turns.len().min(other.turns.len());
        let blocks = turns.min(BLOCKS);
        let block = |number: usize| turns * number / blocks..turns * (number + 1) / blocks;
        let times =
            |block: Range<usize>| Some(self.rate(block.clone())? / other.rate(block).filter(|rate| *rate > 0.0)?);
        (0..blocks).map(block).filter_map(times).map(rounded).collect()
    }

    fn reported(&self) -> Value {
        let ended = self.answered() + self.unknown;
        let each = |total: u64| (ended > 0).then(|| rounded(total as f64 / ended as f64));
        let at = |percentile| self.waits.percentile(percentile).map(nanos);
        let rate = self.answered() as f64 / self.busy.as_secs_f64();
        json!({
            "rounds": self.rounds,
            "admitted": self.admitted,
            "refused": self.refused,
            "unknown": self.unknown,
            "exhausted": self.exhausted,
            "answered_per_second": rate.is_finite().then(|| rounded(rate)),
            "requests_per_charge": each(self.requests),
            "attempts_per_charge": each(self.attempts),
            "wait_p50_ns": at(Percentile::P50),
            "wait_p99_ns": at(Percentile::P99),
            "wait_max_ns": self.waits.max().map(nanos),
        })
    }
}

fn rounded(value: f64) -> f64 {
    (value * 1000.0).round() / 1000.0
}

impl Tally {
    /// Changes the results of one method at one number of chargers.
    pub(super) fn with<T>(&self, chargers: usize, way: Way, change: impl FnOnce(&mut Charges) -> T) -> T {
        change(self.0.lock().entry((chargers, way)).or_default())
    }

    /// The results of one method at one number of chargers.
    pub(super) fn of(&self, chargers: usize, way: Way) -> Charges {
        self.with(chargers, way, |charges| charges.clone())
    }

    /// How many pairs of method and number of chargers never had a definite answer.
    pub(super) fn never_answered(&self) -> u64 {
        self.0.lock().values().filter(|charges| charges.unknown > 0 && charges.answered() == 0).count() as u64
    }

    pub(super) fn reported(&self, args: &BudgetsArgs) -> Value {
        let ways = args.ways();
        let of = |chargers: usize| {
            let way = |way: &Way| {
                let charges = self.of(chargers, *way);
                let later = ways.iter().skip_while(|other| *other != way).skip(1);
                let mut reported = charges.reported();
                let times = |other: &Way| (other.name(), charges.times(&self.of(chargers, *other)));
                reported["times"] = later.map(times).collect();
                (way.name().to_owned(), reported)
            };
            let ways: Map<String, Value> = ways.iter().map(way).collect();
            json!({ "chargers": chargers, "nodes": args.nodes_of(chargers), "ways": ways })
        };
        args.chargers().into_iter().map(of).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Results whose turns had these numbers of answers and lasted this many seconds.
    fn of(turns: impl IntoIterator<Item = (u64, u64)>) -> Charges {
        let mut charges = Charges::default();
        for (answered, seconds) in turns {
            charges.admitted += answered;
            charges.busy += Duration::from_secs(seconds);
            charges.turned();
        }
        charges
    }

    #[test]
    fn ways_are_compared_block_by_block_of_their_turns() {
        // The machine gets slower all the time, which affects both methods.
        let (own, other) = (of((1..=30).map(|turn| (600, turn))), of((1..=30).map(|turn| (300, turn))));
        assert_eq!(own.times(&other), [2.0; 10]);
        let [whole, cut] = [of([(30, 1), (40, 1), (50, 1)]), of([(10, 1), (10, 1)])];
        assert_eq!((whole.times(&cut), cut.times(&whole)), (vec![3.0, 4.0], vec![0.333, 0.25]));
        let silent = of([(0, 1), (10, 1)]);
        assert_eq!(whole.times(&silent), [4.0], "of nothing there are no times");
        assert_eq!(silent.times(&whole), [0.0, 0.25]);
        assert_eq!((whole.times(&of([])), whole.times(&of([(0, 0)]))), (vec![], vec![]));
    }
}
