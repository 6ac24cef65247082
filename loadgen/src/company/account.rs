//! The account of a run: which turn worked which delivery, on which node, and what it cost.
//!
//! The provider sees every turn, because each delivery's text has its number. So the account does not depend on the nodes' reports.
//! Tests: `company/tests.rs`.

use std::collections::{BTreeMap, BTreeSet};

use engine::env::Instant;
use serde::Serialize;

use crate::provider::{Call, numbers};
use crate::recorder::{Outcome, Started};
use crate::units::{count, plural};

/// A question about the run, and its answer.
#[derive(Clone, Debug, Serialize)]
pub(super) struct Check {
    pub(super) name: &'static str,
    /// How often it was wrong.
    pub(super) wrong: u64,
    pub(super) detail: String,
    /// What was measured, for a check that has a figure.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) figure: Option<u64>,
}

impl Check {
    pub(super) fn new(name: &'static str, wrong: usize, detail: String) -> Check {
        Check { name, wrong: wrong as u64, detail, figure: None }
    }
}

/// A delivery. Its number is its place in the account.
pub(super) struct Delivery {
    pub(super) seat: usize,
    /// Whether a node has accepted it.
    pub(super) accepted: bool,
    /// Runs until the provider gets the first turn with it.
    pub(super) started: Option<Started>,
}

/// A call of the provider, made by the turn that works these deliveries.
pub(super) struct Turn {
    process: String,
    deliveries: Vec<usize>,
    calls_tools: bool,
    bytes: u64,
    from: Instant,
    to: Instant,
    tokens: Option<u64>,
}

/// A fault that interrupts the turns which run between two instants.
pub(super) struct Interruption {
    /// The process whose turns it interrupts. `None` for all.
    pub(super) process: Option<String>,
    pub(super) from: Instant,
    pub(super) to: Instant,
}

/// The provider's tokens for a budget, and how far interrupted turns may move the budget from them.
#[derive(Clone, Copy, Default)]
struct Cost {
    tokens: u64,
    below: u64,
    above: u64,
}

/// What the fleet's records say after the run.
#[derive(Default)]
pub(super) struct Records {
    /// The deliveries that wait for their turn.
    pub(super) waiting: BTreeSet<usize>,
    /// The dead letters.
    pub(super) dead: BTreeSet<usize>,
    /// The tokens of the company (`None`) and of each seat. `None` when their month has ended.
    pub(super) spent: Option<BTreeMap<Option<usize>, u64>>,
    /// For each seat, the provider's answers in the order of its history.
    pub(super) histories: Vec<Vec<u64>>,
    /// When each delivery got its outcome. Only a run with faults reads them.
    pub(super) ended: BTreeMap<usize, Instant>,
}

#[derive(Default)]
pub(super) struct Account {
    pub(super) deliveries: Vec<Delivery>,
    pub(super) turns: Vec<Turn>,
    /// The results of tools that the model has read.
    pub(super) results: BTreeSet<String>,
    pub(super) interruptions: Vec<Interruption>,
}

/// The text of a delivery.
pub(super) fn text(number: usize) -> String {
    format!("#{number}")
}

impl Account {
    /// Adds a call of the provider.
    pub(super) fn add(&mut self, Call { key: process, asked, results, calls_tools, bytes, from, to, tokens }: Call) {
        let deliveries: Vec<usize> = numbers(&asked).filter(|number| *number < self.deliveries.len()).collect();
        for number in &deliveries {
            if let Some(started) = self.deliveries[*number].started.take() {
                started.finish(Outcome::Ok, from, 0);
            }
        }
        self.results.extend(results);
        self.turns.push(Turn { process, deliveries, calls_tools, bytes, from, to, tokens });
    }

    /// How many faults came after one of these calls began, and before the delivery had its outcome.
    fn interrupted(&self, calls: &[&Turn], delivery: usize, records: &Records) -> usize {
        let interrupts = |fault: &&Interruption| {
            let is_hit =
                |call: &&Turn| call.from <= fault.to && fault.process.as_ref().is_none_or(|hit| *hit == call.process);
            calls.iter().any(is_hit) && records.ended.get(&delivery).is_none_or(|ended| *ended >= fault.from)
        };
        self.interruptions.iter().filter(interrupts).count()
    }

    /// Compares the turns with the deliveries and the records.
    pub(super) fn judge(&self, records: &Records) -> Vec<Check> {
        let (mut seats, mut deliveries) = (BTreeMap::<_, Vec<&Turn>>::new(), BTreeMap::<_, Vec<&Turn>>::new());
        for turn in self.turns.iter().filter(|turn| !turn.deliveries.is_empty()) {
            seats.entry(self.deliveries[turn.deliveries[0]].seat).or_default().push(turn);
            turn.deliveries.iter().for_each(|number| deliveries.entry(*number).or_default().push(turn));
        }
        let (mut beside, mut repeated, mut again, mut interrupted) = (0, 0, 0, 0);
        for turns in seats.values_mut() {
            turns.sort_by_key(|turn| turn.from);
            beside += turns.windows(2).filter(|two| two[1].from < two[0].to).count();
        }
        let (mut worked, mut costs) = (BTreeSet::new(), BTreeMap::from([(None, Cost::default())]));
        for (number, mut calls) in deliveries {
            let answers =
                |tools| calls.iter().filter(|call| call.tokens.is_some() && call.calls_tools == tools).count();
            let (first, last) = (answers(true), answers(false));
            worked.extend((first + last > 0).then_some(number));
            // A delivery that waits after its last round will be worked again.
            let more =
                first.saturating_sub(1) + (last + usize::from(records.waiting.contains(&number))).saturating_sub(1);
            let excused = more.min(self.interrupted(&calls, number, records));
            (again, repeated) = (again + excused, repeated + more - excused);

            // A turn's tokens count once, with its first delivery.
            calls.retain(|call| call.deliveries[0] == number);
            let (faults, tokens) =
                (self.interrupted(&calls, number, records), calls.iter().filter_map(|call| call.tokens));
            interrupted += usize::from(faults > 0);
            let round = tokens.clone().max().unwrap_or_default();
            // A node charges an estimate for an answer that it lost. No token is shorter than a byte.
            let estimate = calls.iter().map(|call| call.bytes).fold(round, u64::max);
            for scope in [None, Some(self.deliveries[number].seat)] {
                let cost = costs.entry(scope).or_default();
                cost.tokens += tokens.clone().sum::<u64>();
                cost.below += round * faults as u64;
                cost.above += estimate * faults as u64;
            }
        }
        let accepted = || self.deliveries.iter().enumerate().filter(|(_, delivery)| delivery.accepted);
        let known = [&worked, &records.waiting, &records.dead];
        let lost = accepted().filter(|(number, _)| !known.iter().any(|known| known.contains(number))).count();
        let disordered = records.histories.iter().filter(|answers| !answers.is_sorted()).count();
        let [accepted, turns, worked, waiting, dead] =
            [accepted().count(), self.turns.len(), worked.len(), records.waiting.len(), records.dead.len()]
                .map(|number| count(number as u64));
        let check = Check::new;
        vec![
            check(
                "lost",
                lost + records.dead.len(),
                format!(
                    "{accepted} deliveries accepted, {worked} worked, {waiting} wait, {dead} dead letters, {lost} lost"
                ),
            ),
            check(
                "repeated",
                repeated,
                format!("{repeated} deliveries worked twice, and {again} more after a fault cut off their round"),
            ),
            check(
                "beside",
                beside,
                format!("{turns} calls of turns, {beside} of them beside another of the same seat"),
            ),
            check("late", disordered, format!("{disordered} seats with a late write in their history")),
            spend(&costs, interrupted, records.spent.as_ref()),
        ]
    }
}

/// Compares every budget with the provider's count.
fn spend(
    costs: &BTreeMap<Option<usize>, Cost>,
    interrupted: usize,
    spent: Option<&BTreeMap<Option<usize>, u64>>,
) -> Check {
    let name = "spend";
    let Some(spent) = spent else {
        return Check::new(name, 0, "budgets not compared: their month has ended".to_owned());
    };
    let of = |scope: &Option<usize>| spent.get(scope).copied().unwrap_or_default();
    let scopes: BTreeSet<_> = costs.keys().chain(spent.keys()).collect();
    let is_off = |scope: &&&Option<usize>| {
        let Cost { tokens, below, above } = costs.get(**scope).copied().unwrap_or_default();
        !(tokens.saturating_sub(below)..=tokens + above).contains(&of(scope))
    };
    let wrong = scopes.iter().filter(is_off).count();
    let cost = costs.get(&None).copied().unwrap_or_default();
    let [spent, cost, below] = [of(&None), cost.tokens, cost.below].map(count);
    let (turns, off) = (plural(interrupted as u64, "turn", "turns"), plural(wrong as u64, "budget", "budgets"));
    let detail = format!(
        "{spent} tokens in the company's budget, {cost} at the provider ({below} in one round of {turns} interrupted), {off} off"
    );
    Check::new(name, wrong, detail)
}
