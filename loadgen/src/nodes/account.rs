//! The account of a run: which turn worked which delivery, on which node, and what it cost.
//!
//! The provider sees every turn, because each delivery's text has its number. So the account does not depend on the nodes' reports.
//! Tests: `company/tests.rs`.

use std::collections::{BTreeMap, BTreeSet};

use engine::env::Instant;
use serde::Serialize;

use crate::measure::recorder::{Outcome, Started};
use crate::nodes::provider::{Call, numbers};
use crate::support::units::{count, plural};

/// How many wrong answers a check describes.
const CASES: usize = 10;

/// A question about the run, and its answer.
#[derive(Clone, Debug, Serialize)]
pub(crate) struct Check {
    pub(crate) name: &'static str,
    /// How often it was wrong.
    pub(crate) wrong: u64,
    pub(crate) detail: String,
    /// What was measured, for a check that has a figure.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) figure: Option<u64>,
    /// How many observations it has judged. With 0, it proves nothing.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) evidence: Option<u64>,
    /// The first wrong answers.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(crate) cases: Vec<String>,
}

impl Check {
    pub(crate) fn new(name: &'static str, wrong: usize, detail: String) -> Check {
        Check { name, wrong: wrong as u64, detail, figure: None, evidence: None, cases: Vec::new() }
    }

    /// A check that found the wrong answers `cases` in `evidence` observations.
    pub(crate) fn of(name: &'static str, evidence: usize, mut cases: Vec<String>, detail: String) -> Check {
        let check = Check::new(name, cases.len(), detail);
        cases.dedup();
        cases.truncate(CASES);
        Check { evidence: Some(evidence as u64), cases, ..check }
    }
}

/// A delivery. Its number is its place in the account.
pub(crate) struct Delivery {
    pub(crate) seat: usize,
    /// When its first request began.
    pub(crate) sent: Instant,
    /// Whether a node has accepted it.
    pub(crate) accepted: bool,
    /// Runs until the provider gets the first turn with it.
    pub(crate) started: Option<Started>,
}

/// A call of the provider, made by the turn that works these deliveries.
pub(crate) struct Turn {
    pub(crate) process: String,
    pub(crate) model: String,
    pub(crate) deliveries: Vec<usize>,
    pub(crate) calls_tools: bool,
    is_test: bool,
    bytes: u64,
    pub(crate) from: Instant,
    pub(crate) to: Instant,
    pub(crate) tokens: Option<u64>,
}

/// A fault that interrupts the turns which run between two instants.
pub(crate) struct Interruption {
    /// The process whose turns it interrupts. `None` for all.
    pub(crate) process: Option<String>,
    /// The seat whose turns it interrupts. `None` for all.
    pub(crate) seat: Option<usize>,
    pub(crate) from: Instant,
    pub(crate) to: Instant,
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
pub(crate) struct Records {
    /// The deliveries that wait for their turn.
    pub(crate) waiting: BTreeSet<usize>,
    /// The dead letters.
    pub(crate) dead: BTreeSet<usize>,
    /// The tokens of the company (`None`) and of each seat. `None` when their month has ended.
    pub(crate) spent: Option<BTreeMap<Option<usize>, u64>>,
    /// How far another load may have moved the tokens of the company.
    pub(crate) company_in_doubt: u64,
    /// For each seat, the provider's answers in the order of its history.
    pub(crate) histories: Vec<Vec<u64>>,
    /// When each delivery got its outcome. Only a run with faults reads them.
    pub(crate) ended: BTreeMap<usize, Instant>,
}

#[derive(Default)]
pub(crate) struct Account {
    pub(crate) deliveries: Vec<Delivery>,
    pub(crate) turns: Vec<Turn>,
    /// The results of tools that the model has read.
    pub(crate) results: BTreeSet<String>,
    pub(crate) interruptions: Vec<Interruption>,
    /// When a process was frozen or had just woken. It may then send a request that it began under its lease.
    pub(crate) frozen: Vec<Interruption>,
}

/// The handle of a seat.
pub(crate) fn handle(seat: usize) -> String {
    format!("seat-{seat:03}")
}

/// The seat with this handle.
pub(crate) fn seat_number(handle: &str) -> Option<usize> {
    handle.strip_prefix("seat-")?.parse().ok()
}

/// The numbers of the provider's answers among the replies of a history.
pub(crate) fn answers<'a>(replies: impl Iterator<Item = &'a str>) -> Vec<u64> {
    replies.filter_map(|reply| reply.strip_prefix("answer ")?.parse().ok()).collect()
}

/// The text of a delivery.
pub(crate) fn text(number: usize) -> String {
    format!("#{number}")
}

impl Account {
    /// Adds a call of the provider.
    pub(crate) fn add(&mut self, call: Call) {
        let Call { key: process, model, probe_of, asked, results, calls_tools, bytes, from, to, tokens } = call;
        let mut deliveries: Vec<usize> = numbers(&asked).filter(|number| *number < self.deliveries.len()).collect();
        for number in &deliveries {
            if let Some(started) = self.deliveries[*number].started.take() {
                started.finish(Outcome::Ok, from, 0);
            }
        }
        let is_test = probe_of.is_some();
        if let Some(seat) = probe_of.filter(|_| deliveries.is_empty()) {
            // Another seat's failures have opened the breaker, and this one pays for the probe.
            deliveries.extend(self.deliveries.iter().rposition(|delivery| handle(delivery.seat) == seat));
        }
        self.results.extend(results);
        self.turns.push(Turn { process, model, is_test, deliveries, calls_tools, bytes, from, to, tokens });
    }

    /// Whether a process was frozen at this instant, or had just woken.
    pub(crate) fn was_frozen(&self, process: &str, at: Instant) -> bool {
        let is_hit = |span: &Interruption| span.process.as_deref() == Some(process);
        self.frozen.iter().any(|span| is_hit(span) && (span.from..=span.to).contains(&at))
    }

    /// A delivery, as a wrong answer names it.
    pub(crate) fn describe(&self, delivery: usize) -> String {
        format!("delivery-{delivery} of {}", handle(self.deliveries[delivery].seat))
    }

    /// How many faults came after one of these calls began, and before the delivery had its outcome. A call counts once.
    fn interrupted(&self, calls: &[&Turn], delivery: usize, records: &Records) -> usize {
        let interrupts = |fault: &&Interruption| {
            let is_hit =
                |call: &&Turn| call.from <= fault.to && fault.process.as_ref().is_none_or(|hit| *hit == call.process);
            calls.iter().any(is_hit) && records.ended.get(&delivery).is_none_or(|ended| *ended >= fault.from)
        };
        let seat = self.deliveries[delivery].seat;
        let faults = self.interruptions.iter().filter(|fault| fault.seat.is_none_or(|hit| hit == seat));
        faults.filter(interrupts).take(calls.len()).count()
    }

    /// Compares the turns with the deliveries and the records.
    pub(crate) fn judge(&self, records: &Records) -> Vec<Check> {
        let mut seats = BTreeMap::<_, Vec<&Turn>>::new();
        let mut deliveries = BTreeMap::<_, Vec<&Turn>>::new();
        for turn in self.turns.iter().filter(|turn| !turn.deliveries.is_empty()) {
            seats.entry(self.deliveries[turn.deliveries[0]].seat).or_default().push(turn);
            turn.deliveries.iter().for_each(|number| deliveries.entry(*number).or_default().push(turn));
        }
        let mut beside = Vec::new();
        let mut repeated = Vec::new();
        let mut again = 0;
        let mut interrupted = 0;
        for turns in seats.values_mut() {
            turns.sort_by_key(|turn| turn.from);
            turns.retain(|turn| !self.was_frozen(&turn.process, turn.from));
            let by = |turn: &Turn| format!("{} on {}", self.describe(turn.deliveries[0]), turn.process);
            let pairs = turns.windows(2).filter(|two| two[1].from < two[0].to);
            beside.extend(pairs.map(|two| format!("{} ran beside {}", by(two[1]), by(two[0]))));
        }
        let mut worked = BTreeSet::new();
        let doubt = records.company_in_doubt;
        let mut costs = BTreeMap::from([(None, Cost { tokens: 0, below: doubt, above: doubt })]);
        for (number, mut calls) in deliveries {
            let answers = |tools| {
                calls.iter().filter(|call| call.tokens.is_some() && !call.is_test && call.calls_tools == tools).count()
            };
            let first = answers(true);
            let last = answers(false);
            worked.extend((first + last > 0).then_some(number));
            // A delivery that waits after its last round will be worked again.
            let more =
                first.saturating_sub(1) + (last + usize::from(records.waiting.contains(&number))).saturating_sub(1);
            let excused = more.min(self.interrupted(&calls, number, records));
            again += excused;
            repeated.extend((excused..more).map(|_| {
                let processes: Vec<&str> = calls.iter().map(|call| &*call.process).collect();
                format!("{} was worked by {}", self.describe(number), processes.join(", "))
            }));

            // A turn's tokens count once, with its first delivery.
            calls.retain(|call| call.deliveries[0] == number);
            let faults = self.interrupted(&calls, number, records);
            let tokens = calls.iter().filter_map(|call| call.tokens);
            interrupted += usize::from(faults > 0);
            let test = calls.iter().filter(|call| call.is_test).filter_map(|call| call.tokens).max();
            let round = tokens.clone().max().unwrap_or_default() + test.unwrap_or_default();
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
        let lost = accepted().filter(|(number, _)| !known.iter().any(|known| known.contains(number)));
        let mut missing: Vec<String> = lost.map(|(number, _)| format!("{} is lost", self.describe(number))).collect();
        let lost = missing.len();
        let sent = accepted().count();
        let calls = self.turns.len();
        missing.extend(records.dead.iter().map(|number| format!("delivery-{number} is a dead letter")));
        let late = records.histories.iter().enumerate().filter(|(_, answers)| !answers.is_sorted());
        let late: Vec<String> = late.map(|(seat, answers)| format!("{} has {answers:?}", handle(seat))).collect();
        let twice = repeated.len();
        let overlaps = beside.len();
        let disordered = late.len();
        let done = worked.len();
        let [accepted, turns, worked, waiting, dead] =
            [sent, calls, done, records.waiting.len(), records.dead.len()].map(|number| count(number as u64));
        vec![
            Check::of(
                "lost",
                sent,
                missing,
                format!(
                    "{accepted} deliveries accepted, {worked} worked, {waiting} wait, {dead} dead letters, {lost} lost"
                ),
            ),
            Check::of(
                "repeated",
                done,
                repeated,
                format!("{twice} deliveries worked twice, and {again} more after a fault cut off their round"),
            ),
            Check::of(
                "beside",
                calls,
                beside,
                format!("{turns} calls of turns, {overlaps} of them beside another of the same seat"),
            ),
            Check::of(
                "late",
                records.histories.iter().map(Vec::len).sum(),
                late,
                format!("{disordered} seats with a late write in their history"),
            ),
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
    let off = |scope: &&Option<usize>| {
        let Cost { tokens, below, above } = costs.get(*scope).copied().unwrap_or_default();
        let right = tokens.saturating_sub(below)..=tokens + above;
        let spent = of(scope);
        let scope = scope.map_or_else(|| "the company".to_owned(), handle);
        (!right.contains(&spent))
            .then(|| format!("{scope} has {spent} tokens, the provider {tokens}, and {right:?} is right"))
    };
    let cases: Vec<String> = scopes.iter().filter_map(off).collect();
    let wrong = cases.len();
    let cost = costs.get(&None).copied().unwrap_or_default();
    let [spent, cost, below] = [of(&None), cost.tokens, cost.below].map(count);
    let turns = plural(interrupted as u64, "turn", "turns");
    let off = plural(wrong as u64, "budget", "budgets");
    let detail = format!(
        "{spent} tokens in the company's budget, {cost} at the provider ({below} in one round of {turns} interrupted), {off} off"
    );
    Check::of(name, costs.len() - 1, cases, detail)
}
