//! `loadgen budgets`: concurrent charges to one company, with several methods.
//!
//! In a round, every charger charges once, all at the same time. The methods alternate within one run, so that all of them see
//! the same load on the machine. Each node has its own connection and seat; all nodes share the company's record.
//!
//! With a rate, the schedule is open: the nodes charge in rotation, whether earlier charges are answered or not. The latency of a
//! charge then counts from its intended start.
//!
//! Every turn charges a day of its own, with ceilings that it reaches on the way. An [`Account`] checks the final counters and
//! the place of each charge.

mod account;
mod client;
mod remarks;
mod tally;

use std::sync::Arc;
use std::time::Duration;

use clap::{Args, ValueEnum};
use coordproto::slot::RetentionSettings;
use coordproto::tally::Ceilings;
use coordproto::window::{Windows, Zone};
use engine::slots::BucketSettings;
use engine::slots::budgets::{Caps, ChargeDecision, ChargeError, ChargeOutcome};
use engine::store::counting::RequestCounts;
use engine::store::nats::NatsStore;
use engine::store::{OpenError, Store};
use engine::tasks;
use futures_util::future::join_all;
use jiff::{SignedDuration, Timestamp};
use serde::Serialize;
use serde_json::Value;

use crate::harness::baseline::{BaselinePlan, Load, Request};
use crate::harness::run::{OPENING, Run};
use crate::harness::scenario::Scenario;
use crate::harness::target::{Target, Unavailable};
use crate::measure::recorder::Outcome;
use crate::results::report::Report;
use crate::support::duration::{self, count};
use crate::support::rate::Rate;
use client::{Client, Day};
use tally::{Charges, Tally};

pub use account::Account;

/// Charges in one turn, rounded to whole rounds.
const CHARGES_A_TURN: usize = 320;

/// The longest turn at a fixed rate.
const PACED_TURN: Duration = Duration::from_secs(10);

/// The most concurrent raw charges.
const RAW_CHARGES_MAX: usize = 32;

/// The most tokens of one charge. Varied sizes make sums distinguishable.
const TOKENS_MAX: u64 = 10_000;

/// The most tokens of one turn, so that the sums of unknown charges can be checked.
const TOKENS_OF_A_TURN: u64 = 8_000_000;

/// The pause after a round with an unknown charge. Without a connection, charges fail at once.
const BACK_OFF: Duration = Duration::from_millis(50);

/// How long to retry the final read of the counters.
const PATIENCE: Duration = Duration::from_secs(60);

const FIRST_DAY: &str = "2000-01-01T12:00:00Z";

const EXAMPLES: &str = "\
Examples:
  loadgen budgets --rounds 20
  loadgen budgets --chargers 32 --nodes 32 --rounds 1000 --plain
  loadgen budgets --rate 1600/s --nodes 100 --combine on --plain
  loadgen budgets --chargers 1000 --combine on --brokers 1 --duration 2m";

/// Measures concurrent budget charges to one company, with and without combining the charges that wait.
#[derive(Clone, Debug, Args, Serialize)]
#[command(after_help = EXAMPLES)]
pub(crate) struct BudgetsArgs {
    /// Concurrent chargers; several numbers are measured one after another.
    #[arg(long, value_name = "N[,N]", value_delimiter = ',', default_value = "32,100,1000", value_parser = count::<1, 5_000>)]
    chargers: Vec<usize>,
    /// Nodes that share the chargers, each with its own connection and seat.
    #[arg(long, value_name = "N", default_value_t = 1, value_parser = count::<1, 1_000>)]
    nodes: usize,
    /// Whether a node combines waiting charges into one write: on, off, or both in alternation.
    #[arg(long, value_name = "on|off|both", value_enum, hide_possible_values = true, default_value_t = Combine::Both)]
    #[serde(skip)]
    combine: Combine,
    /// Also measures a plain read-and-write loop, which waits 1 ms, doubling to 32 ms, after each conflict.
    #[arg(long)]
    #[serde(skip)]
    plain: bool,
    /// Total rate of charges, like 1600/s, spread over the nodes; a charge does not wait for earlier answers.
    #[arg(long, value_name = "RATE", conflicts_with_all = ["chargers", "rounds"])]
    #[serde(skip_serializing_if = "Option::is_none")]
    rate: Option<Rate>,
    /// Rounds per method, instead of a duration; every charger charges once per round.
    #[arg(long, value_name = "N", value_parser = count::<1, 100_000_000>, conflicts_with = "duration")]
    #[serde(skip_serializing_if = "Option::is_none")]
    rounds: Option<usize>,
}

/// Whether a node combines waiting charges into one write.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum Combine {
    On,
    Off,
    Both,
}

impl BudgetsArgs {
    /// The numbers of concurrent chargers, each once. At a fixed rate, every node is one charger.
    fn chargers(&self) -> Vec<usize> {
        if self.rate.is_some() {
            return vec![self.nodes];
        }
        let is_first = |(index, number): &(usize, &usize)| !self.chargers[..*index].contains(number);
        self.chargers.iter().enumerate().filter(is_first).map(|(_, number)| *number).collect()
    }

    /// The methods, each once, in order.
    fn ways(&self) -> Vec<Way> {
        let asked = |way: &Way| match way {
            Way::Combined => self.combine != Combine::Off,
            Way::Uncombined => self.combine != Combine::On,
            Way::Plain => self.plain,
        };
        Way::ALL.into_iter().filter(asked).collect()
    }

    fn nodes_of(&self, chargers: usize) -> usize {
        self.nodes.min(chargers)
    }

    /// The length of each turn at a fixed rate: the methods share the duration in turns of equal length.
    fn paced_turn(&self, duration: Duration) -> Duration {
        let ways = self.ways().len() as u32;
        let turns = duration.as_secs_f64() / (PACED_TURN * ways).as_secs_f64();
        duration / (ways * turns.ceil().max(1.0) as u32)
    }
}

/// A method of charging.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Way {
    /// The engine's method: one write for all charges that wait at a node, with fair backoff between nodes.
    Combined,
    /// The same, with one write for each charge.
    Uncombined,
    /// A read, a compare-and-set, and a wait after a conflict.
    Plain,
}

impl Way {
    const ALL: [Way; 3] = [Way::Combined, Way::Uncombined, Way::Plain];

    /// The recorded operation.
    fn op(self) -> &'static str {
        match self {
            Way::Combined => "charge/combined",
            Way::Uncombined => "charge/uncombined",
            Way::Plain => "charge/plain",
        }
    }

    fn name(self) -> &'static str {
        self.op().trim_start_matches("charge/")
    }
}

pub(crate) struct Charging {
    run: Arc<Run>,
    args: BudgetsArgs,
    tally: Tally,
}

/// Consecutive rounds with one method, on a day of their own.
struct Turn {
    way: Way,
    chargers: usize,
    day: Day,
    seats: Vec<String>,
    caps: Vec<Caps>,
    rounds: Vec<Vec<u64>>,
}

impl Charging {
    fn settings(&self, way: Way) -> BucketSettings {
        let prefix = format!("{}_{}", self.run.prefix, way.name());
        BucketSettings { prefix, replicas: self.run.replicas, retention: RetentionSettings::default() }
    }

    /// A node's client for each method.
    async fn connect<S: Store>(&self, store: S) -> Result<Vec<Client<S>>, OpenError> {
        let mut clients = Vec::new();
        for way in self.args.ways() {
            clients.push(Client::open(store.clone(), &self.settings(way), way).await?);
        }
        Ok(clients)
    }

    /// Charges until every method had its rounds, or the run is over.
    async fn load<S: Store>(&self, nodes: Vec<Vec<Client<S>>>) {
        let run = &self.run;
        let args = &self.args;
        let first = run.env.now();
        run.recorder.measure_from(first);
        run.enter("charging");
        let all = args.chargers();
        let mut day = 0;
        for (number, chargers) in (1..).zip(&all) {
            let end = args.rounds.is_none().then(|| first + run.duration * number / all.len() as u32);
            let mut left = args.rounds.unwrap_or(usize::MAX);
            while left > 0 && !run.is_over() && end.is_none_or(|end| run.env.now() < end) {
                // At a fixed rate, a turn is one long round.
                let rounds = if args.rate.is_some() { 1 } else { (CHARGES_A_TURN / chargers).clamp(1, left) };
                for (at, way) in args.ways().into_iter().enumerate().take_while(|_| !run.is_over()) {
                    let clients: Vec<Client<S>> = nodes.iter().map(|clients| clients[at].clone()).collect();
                    let Some(turn) = self.turn(way, *chargers, rounds, day) else {
                        run.end_at(run.env.now());
                        break;
                    };
                    self.take(&turn, &clients).await;
                    day += 1;
                }
                left -= rounds;
            }
        }
        run.drain(Vec::new()).await;
        run.found.lock().ops_unsettled += self.tally.never_answered();
    }

    /// A turn on a day of its own, or `None` when the calendar has no more days.
    fn turn(&self, way: Way, chargers: usize, rounds: usize, day: i64) -> Option<Turn> {
        let noon: Timestamp = FIRST_DAY.parse().expect("an instant");
        let now = noon.checked_add(SignedDuration::from_hours(24 * day)).ok()?;
        let zone = Zone::parse("timezone", "UTC").expect("a zone");
        let day = Day { windows: Windows::at(now, &zone).ok()?, now };
        let charges =
            self.args.rate.map_or(chargers as u64, |rate| rate.within(self.args.paced_turn(self.run.duration)));
        let most = (TOKENS_OF_A_TURN / (charges * rounds as u64).max(1)).clamp(10, TOKENS_MAX);
        let drawn = |_| (0..charges).map(|_| 1 + self.run.env.below(most)).collect();
        let rounds: Vec<Vec<u64>> = (0..rounds).map(drawn).collect();
        let nodes = self.args.nodes_of(chargers);
        // The company's ceiling admits half of the tokens. Each seat's ceiling admits somewhat more than half of its own.
        let seat_total = |seat: usize| rounds.iter().flat_map(|round| round.iter().skip(seat).step_by(nodes)).sum();
        let totals: Vec<u64> = (0..nodes).map(seat_total).collect();
        let ceiling = |tokens: u64| Ceilings::parse([("day", tokens.max(1))]).expect("a ceiling of a day");
        let org = ceiling(totals.iter().sum::<u64>() / 2);
        let caps = totals.iter().map(|total| Caps { org, seat: ceiling(total * 3 / 5) }).collect();
        let seats = (0..nodes).map(|node| format!("s{node:04}")).collect();
        Some(Turn { way, chargers, day, seats, caps, rounds })
    }

    /// Runs a turn, then checks the counters against the account.
    async fn take<S: Store>(&self, turn: &Turn, clients: &[Client<S>]) {
        let mut account = Account::new(turn.caps.clone());
        // Discards the requests made between turns: they belong to no charge.
        for client in clients {
            client.calls();
        }
        for tokens in &turn.rounds {
            if self.run.is_over() {
                break;
            }
            let unknown = self.round(turn, tokens, clients, &mut account).await;
            if unknown && self.run.before(self.run.env.now() + BACK_OFF).await {
                break;
            }
        }
        self.tally.with(turn.chargers, turn.way, Charges::turned);
        let counters = async || clients[0].used(&turn.seats, &turn.day).await;
        let Some(counters) = self.run.final_read(PATIENCE, counters).await else { return };
        let org = counters.first().map_or(0, |counters| counters.org.day.spent);
        let seats: Vec<u64> = counters.iter().map(|counters| counters.seat.day.spent).collect();
        let found = account.settle(org, &seats);
        if found.total() > 0 {
            let way = turn.way.name();
            let chargers = turn.chargers;
            let day = &turn.day.now;
            tracing::error!(way, chargers, %day, ?found, "budget_wrong");
        }
        let mut all = self.run.found.lock();
        all.budget_miscounted += found.budget_miscounted;
        all.budget_misjudged += found.budget_misjudged;
        all.budget_overspent += found.budget_overspent;
    }

    /// Makes the charges of a round: all at the same time, or each when it is due. Returns whether any charge was unknown.
    async fn round<S: Store>(&self, turn: &Turn, tokens: &[u64], clients: &[Client<S>], account: &mut Account) -> bool {
        let run = &self.run;
        let nodes = turn.seats.len();
        let op = self.run.recorder.op(turn.way.op());
        let first = run.env.now();
        let due_at = |charger: usize| first + self.args.rate.map_or(Duration::ZERO, |rate| rate.offset(charger as u64));
        let mut charges = Vec::with_capacity(tokens.len());
        for (charger, tokens) in tokens.iter().copied().enumerate() {
            let due = due_at(charger);
            if self.args.rate.is_some() && run.before(due).await {
                run.record_dropped(op, (charger..turn.rounds[0].len()).map(due_at));
                break;
            }
            let node = charger % nodes;
            let env = run.env.clone();
            let client = clients[node].clone();
            let seat = turn.seats[node].clone();
            let day = turn.day.clone();
            let caps = turn.caps[node];
            let arrival = op.arrival(due);
            charges.push(tasks::spawn(async move {
                let started = arrival.start(env.now());
                let answer = client.charge(&seat, tokens, &day, &caps).await;
                (started, answer, env.now())
            }));
        }
        let told = join_all(charges.into_iter().map(tasks::Task::join)).await;
        let took = self.run.env.now().since(first);
        let calls: Vec<RequestCounts> = clients.iter().map(Client::calls).collect();
        // One request may serve several charges, so each charge gets an equal share. The shares add up to the total.
        let all = calls.iter().map(|calls| calls.total()).sum::<u64>();
        let count = told.len() as u64;
        let mut unknown = false;
        self.tally.with(turn.chargers, turn.way, |charges| {
            charges.round(took, all, calls.iter().map(|calls| calls.put).sum());
            for (charger, (started, answer, ended)) in told.into_iter().enumerate() {
                let at = charger as u64;
                started.finish(outcome(&answer), ended, all * (at + 1) / count - all * at / count);
                charges.told(&answer, ended.since(due_at(charger)));
                account.told(charger % nodes, tokens[charger], &answer);
                if let Err(error) = &answer {
                    unknown = true;
                    tracing::debug!(%error, way = turn.way.name(), "budget_charge_unknown");
                }
            }
        });
        unknown
    }
}

fn outcome(answer: &Result<ChargeOutcome, ChargeError>) -> Outcome {
    match answer {
        Ok(ChargeOutcome { gate: ChargeDecision::Admitted, .. }) => Outcome::Ok,
        Ok(_) => Outcome::Refused,
        Err(ChargeError::Unknown(_) | ChargeError::SeatUncounted { .. }) => Outcome::Unknown,
        // A bug in the load generator.
        Err(ChargeError::BadArgument(_)) => Outcome::Error,
    }
}

impl Scenario for Charging {
    const NAME: &'static str = "budgets";
    const CLIENTS: &'static str = "nodes";
    const NO_BASELINE: &'static str =
        "charges are compared with as many raw ones at once, for a single number of --chargers up to 32";

    type Args = BudgetsArgs;

    fn ops() -> Vec<&'static str> {
        Way::ALL.map(Way::op).to_vec()
    }

    fn warnings(args: &BudgetsArgs) -> Option<String> {
        let fewest = args.chargers().into_iter().min()?;
        (fewest < args.nodes).then(|| format!("--nodes counts as {fewest} while there are {fewest} chargers"))
    }

    fn clients(args: &BudgetsArgs) -> usize {
        args.chargers().into_iter().map(|chargers| args.nodes_of(chargers)).max().unwrap_or(1)
    }

    /// Compares a charge with a raw charge at the same concurrency. An operation covers all numbers of chargers, so this needs a
    /// single number. Every raw charge has its own connection.
    fn baseline(args: &BudgetsArgs) -> BaselinePlan {
        let ([chargers @ 1..=RAW_CHARGES_MAX], None) = (&args.chargers()[..], args.rate) else {
            return BaselinePlan::default();
        };
        let raw = Load::of(Request::TwoWrites, *chargers, *chargers);
        BaselinePlan { keys: 0, ops: args.ways().into_iter().map(|way| (way.op(), raw)).collect() }
    }

    fn new(args: BudgetsArgs, run: Arc<Run>) -> Charging {
        Charging { run, args, tally: Tally::default() }
    }

    async fn work(&self, target: &Target, first: &NatsStore) -> Result<(), Unavailable> {
        let open = async |_, store| Ok(self.connect(store).await?);
        self.load(target.connect(Charging::clients(&self.args), first, open).await?).await;
        Ok(())
    }

    fn buckets() -> Vec<&'static str> {
        vec!["combined_budgets", "uncombined_budgets", "plain_budgets"]
    }

    fn results(&self) -> Vec<(&'static str, Value)> {
        let args = &self.args;
        let mut results = vec![
            ("chargers", args.chargers().into()),
            ("ways", args.ways().into_iter().map(Way::name).collect()),
            ("charges", self.tally.reported(args)),
        ];
        if args.rounds.is_none() {
            results.push(("duration", duration::format(self.run.duration).into()));
        }
        results
    }

    fn progress(&self, phase: &str) -> Option<String> {
        (phase == OPENING).then(|| format!("connecting {} nodes", Charging::clients(&self.args)))
    }

    fn remarks(report: &Report) -> Vec<String> {
        remarks::of(report)
    }
}

#[cfg(test)]
mod tests;
