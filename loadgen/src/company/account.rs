//! The account of a run: which turn worked which delivery, on which node, and what it cost.
//!
//! The provider sees every turn, because each delivery's text has its number. So the account does not depend on the nodes' reports.
//! Tests: `company/tests.rs`.

use std::collections::{BTreeMap, BTreeSet};

use engine::env::Instant;
use serde::Serialize;

use crate::provider::Call;
use crate::recorder::{Outcome, Started};
use crate::units::{count, plural};

/// A question about the run, and its answer.
#[derive(Clone, Debug, Serialize)]
pub(super) struct Check {
    pub(super) name: &'static str,
    /// How often it was wrong.
    pub(super) wrong: u64,
    pub(super) detail: String,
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
    from: Instant,
    to: Instant,
    tokens: Option<u64>,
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
}

#[derive(Default)]
pub(super) struct Account {
    pub(super) deliveries: Vec<Delivery>,
    pub(super) turns: Vec<Turn>,
    /// The processes that were killed or frozen.
    pub(super) cut_off: BTreeSet<String>,
}

/// The text of a delivery.
pub(super) fn text(number: usize) -> String {
    format!("#{number}")
}

impl Account {
    /// Adds a call of the provider.
    pub(super) fn add(&mut self, Call { key: process, asked, from, to, tokens }: Call) {
        let numbers = asked.lines().filter_map(|line| line.strip_prefix('#')?.parse().ok());
        let deliveries: Vec<usize> = numbers.filter(|number| *number < self.deliveries.len()).collect();
        for number in &deliveries {
            if let Some(started) = self.deliveries[*number].started.take() {
                started.finish(Outcome::Ok, from, 0);
            }
        }
        self.turns.push(Turn { process, deliveries, from, to, tokens });
    }

    /// Compares the turns with the deliveries and the records.
    pub(super) fn judge(&self, records: &Records) -> Vec<Check> {
        let mut seats: BTreeMap<usize, Vec<&Turn>> = BTreeMap::new();
        for turn in &self.turns {
            if let Some(first) = turn.deliveries.first() {
                seats.entry(self.deliveries[*first].seat).or_default().push(turn);
            }
        }
        let (mut beside, mut repeated, mut again) = (0, 0, 0);
        let mut worked = BTreeSet::new();
        // What each scope has cost, and how much of that may be missing in its budget.
        let mut costs = BTreeMap::from([(None, (0, 0))]);
        for (seat, mut turns) in seats {
            turns.sort_by_key(|turn| turn.from);
            beside += turns.windows(2).filter(|two| two[1].from < two[0].to).count();
            let (mut later, mut continued) = (BTreeSet::<usize>::new(), BTreeSet::new());
            for turn in turns.into_iter().rev() {
                // Only the last turn of a process on a seat can be cut off.
                let was_cut_off = continued.insert(&turn.process) && self.cut_off.contains(&turn.process);
                let Some(tokens) = turn.tokens else { continue };
                let is_open = |number: &&usize| later.contains(*number) || records.waiting.contains(*number);
                let open = turn.deliveries.iter().filter(is_open).count();
                let missing = if open > 0 && was_cut_off { tokens } else { 0 };
                *(if was_cut_off { &mut again } else { &mut repeated }) += open;
                for scope in [None, Some(seat)] {
                    let cost = costs.entry(scope).or_default();
                    *cost = (cost.0 + tokens, cost.1 + missing);
                }
                later.extend(&turn.deliveries);
            }
            worked.extend(later);
        }
        let accepted = || self.deliveries.iter().enumerate().filter(|(_, delivery)| delivery.accepted);
        let known = [&worked, &records.waiting, &records.dead];
        let lost = accepted().filter(|(number, _)| !known.iter().any(|known| known.contains(number))).count();
        let disordered = records.histories.iter().filter(|answers| !answers.is_sorted()).count();
        let [accepted, turns, worked, waiting, dead] =
            [accepted().count(), self.turns.len(), worked.len(), records.waiting.len(), records.dead.len()]
                .map(|number| count(number as u64));
        let check = |name, wrong: usize, detail| Check { name, wrong: wrong as u64, detail };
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
                format!("{repeated} deliveries worked twice, and {again} more after their node was killed or frozen"),
            ),
            check(
                "beside",
                beside,
                format!("{turns} calls of turns, {beside} of them beside another of the same seat"),
            ),
            check("late", disordered, format!("{disordered} seats with a late write in their history")),
            spend(&costs, records.spent.as_ref()),
        ]
    }
}

/// Compares every budget with the provider's count.
fn spend(costs: &BTreeMap<Option<usize>, (u64, u64)>, spent: Option<&BTreeMap<Option<usize>, u64>>) -> Check {
    let name = "spend";
    let Some(spent) = spent else {
        return Check { name, wrong: 0, detail: "budgets not compared: their month has ended".to_owned() };
    };
    let of = |scope: &Option<usize>| spent.get(scope).copied().unwrap_or_default();
    let scopes: BTreeSet<_> = costs.keys().chain(spent.keys()).collect();
    let is_off = |scope: &&&Option<usize>| {
        let (cost, missing) = costs.get(**scope).copied().unwrap_or_default();
        !(cost - missing..=cost).contains(&of(scope))
    };
    let wrong = scopes.iter().filter(is_off).count() as u64;
    let (cost, missing) = costs.get(&None).copied().unwrap_or_default();
    let [spent, cost, missing] = [of(&None), cost, missing].map(count);
    let off = plural(wrong, "budget", "budgets");
    let detail = format!(
        "{spent} tokens in the company's budget, {cost} at the provider ({missing} in turns that were cut off), {off} off"
    );
    Check { name, wrong, detail }
}
