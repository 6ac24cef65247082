//! `loadgen company`: real nodes work the messages of a company's seats, and a scripted provider keeps the account.
//!
//! Each node is a process `crewlet run`. The nodes use the brokers of the run, so that a node and a broker can fail apart.
//! [`crate::nodes::account`] judges the turns, [`crate::nodes::calls`] the tool calls, [`tenures`] the seats, and [`faults`] has what goes wrong on purpose.

mod faults;
mod figures;
mod tenures;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::convert::Infallible;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use clap::Args;
use coordproto::record::budget::BudgetScope;
use coordproto::tally;
use coordproto::window::{Windows, Zone};
use crewlet::client::Client;
use crewlet_state::fleet_store::FleetStore;
use crewlet_state::seal::{Key, Keyring};
use engine::store::nats::NatsStore;
use futures_util::future::{join_all, select_all};
use futures_util::{StreamExt, TryStreamExt, stream};
use jiff::Timestamp;
use nodeproto::presence::Presence;
use nodeproto::record::outcome::Outcome as Ended;
use parking_lot::Mutex;
use rustix::process::Signal;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use testbed::{Fleet, Node};

use self::figures::Figures;
use self::tenures::Tenures;
use crate::harness::run::{DRAIN, Run};
use crate::harness::scenario::Scenario;
use crate::harness::target::{Target, Unavailable};
use crate::nodes::account::{Check, Records, answers, handle, seat_number};
use crate::nodes::calls::Calls;
use crate::nodes::load::{self, Clock, Load, PATIENCE, tool_server};
use crate::nodes::node;
use crate::nodes::provider::Answers;
use crate::results::report::{Fault, Report};
use crate::scenarios::peers_args::SEAT_TTL_FACTOR;
use crate::support::duration::{self, count};
use crate::support::rate::Rate;
use crate::support::units::plural;

/// How often the seats' leases are listed.
const LOOK_EVERY: Duration = Duration::from_millis(200);
/// More seats than these are listed less often, so that the listings stay a small part of the load.
const LISTED_AT_ONCE: u32 = 4_000;

/// The longest time between two sweeps of a node, with which it finds free seats.
const SWEEP: Duration = Duration::from_secs(5);
/// How long nodes may take to claim a seat that they know to be free.
const HAND_OVER: Duration = Duration::from_secs(2);

const EXAMPLES: &str = "\
Examples:
  loadgen company
  loadgen company --seats 1000 --rate 50/s --duration 10m
  loadgen company --faults
  loadgen company --crewlet /usr/local/bin/crewlet";

/// Runs a company on real nodes, and checks that each message is worked once and each token is charged once.
#[derive(Debug, Args, Serialize)]
#[command(after_help = EXAMPLES)]
pub(crate) struct CompanyArgs {
    /// Nodes, each a process of its own.
    #[arg(long, value_name = "N", default_value_t = 3, value_parser = count::<1, 50>)]
    nodes: usize,
    /// Seats of the company.
    #[arg(long, value_name = "N", default_value_t = 300, value_parser = count::<1, 100_000>)]
    seats: usize,
    /// Messages, each to a random seat.
    #[arg(long, value_name = "RATE", default_value = "200/s")]
    rate: Rate,
    /// How long the lease of a seat lasts without a renewal.
    #[arg(long, value_name = "TIME", default_value = "45s", value_parser = duration::whole_seconds)]
    #[serde(serialize_with = "duration::serialize")]
    lease_ttl: Duration,
    /// Gives every turn two tool calls. Kills a node, freezes one, restarts all in turn, and kills a broker. The run then takes about three minutes or more, even with a shorter --duration.
    #[arg(long)]
    faults: bool,
    /// Kills one node after a quarter of the duration, and starts it again when the others hold its seats.
    #[arg(long, conflicts_with = "faults")]
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    kill: bool,
    /// Binds the seats to their nodes, with a seat TTL of 20 lease TTLs.
    #[arg(long)]
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    bound: bool,
    /// Characters of instructions that all seats share through a template; defaults to none.
    #[arg(long, value_name = "N", value_parser = count::<1, 500_000>)]
    #[serde(skip_serializing_if = "Option::is_none")]
    prompt: Option<usize>,
    /// Gives the company and each seat a ceiling that the run does not reach.
    #[arg(long)]
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    ceilings: bool,
    /// Gives the nodes a key, so that they seal messages, outcomes and histories.
    #[arg(long)]
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    sealed: bool,
    /// The program to start as the nodes, such as the crewlet or loadgen of another release; defaults to this program.
    #[arg(long, value_name = "PATH", value_parser = node::other_program)]
    // Left out of the settings, so that two runs of different builds are comparable.
    #[serde(skip)]
    crewlet: Option<PathBuf>,
    #[command(flatten)]
    #[serde(flatten)]
    answers: Answers,
}

impl CompanyArgs {
    /// Adds the prompt and the ceilings to a company.
    fn complete(&self, mut company: Value) -> Value {
        let mut role = json!({});
        if self.ceilings {
            company["budget"] = json!({"month": 1_000_000_000_000_u64});
            role["budget"] = company["budget"].clone();
        }
        if let Some(characters) = self.prompt {
            role["instructions"] = String::from_iter("Answer briefly. ".chars().cycle().take(characters)).into();
            company["templates"] = json!({"agent": std::mem::replace(&mut role, json!({"template": "agent"}))});
        }
        company["roles"].as_object_mut().into_iter().flatten().for_each(|(_, plain)| plain.clone_from(&role));
        company
    }
}

/// Makes a key for the nodes, with which `fleet` then opens their records.
fn seal(fleet: &FleetStore) -> String {
    // Hexadecimal digits are Base64 too. The last character has two unused bits.
    let material = format!("{}{:.10}A=", load::secret(), load::secret());
    let key = Key { id: node::KEY_ID.to_owned(), material: material.clone().into() };
    fleet.conversations().seal_with(&(Arc::new(Keyring::new(&[key], None).expect("it has 32 bytes")) as _));
    material
}

pub(crate) struct Company {
    run: Arc<Run>,
    args: CompanyArgs,
    began: Timestamp,
    load: Load,
    tenures: Mutex<Tenures>,
    /// How many processes ended with the right status, and what else happened to the nodes.
    ends: Mutex<(u64, Vec<String>)>,
    faults: Mutex<Vec<Fault>>,
    checks: Mutex<Vec<Check>>,
    /// How long the nodes took from their start until they held all seats.
    seats_held: Mutex<Option<Duration>>,
}

impl Company {
    /// Lists the seats until dropped. The listing after an unknown one covers its time, too.
    async fn watch(&self, fleet: &FleetStore) -> Infallible {
        let env = &self.run.env;
        loop {
            let asked = env.now();
            let clock = Clock::of(&self.run);
            match fleet.list("seat").await {
                Ok(leases) => {
                    let began = |at: Option<Timestamp>| at.map_or_else(|| env.now(), |at| clock.instant(at));
                    let seats = leases.into_iter().map(|lease| {
                        (lease.resource.name().to_owned(), lease.owner, lease.epoch, began(lease.acquired_at))
                    });
                    self.tenures.lock().see(asked, seats.collect());
                }
                Err(error) => tracing::debug!(%error, "seats_unknown"),
            }
            env.sleep(LOOK_EVERY.max(LOOK_EVERY * self.args.seats as u32 / LISTED_AT_ONCE)).await;
        }
    }

    /// Waits until all nodes take seats and hold all of them. Returns the owner of each node's leases; `None` after `within`.
    async fn settled(&self, fleet: &FleetStore, within: Duration) -> Option<BTreeMap<String, String>> {
        let env = &self.run.env;
        let by = env.now() + within;
        while env.now() < by {
            if let Ok(leases) = fleet.list("node").await {
                let left = self.tenures.lock().left.clone();
                let present =
                    leases.into_iter().filter(|lease| Presence::read(lease.meta.as_ref()).withdrawn == Some(false));
                let present = present.filter(|lease| !left.contains_key(&lease.owner));
                let owner = |owner: String| Some((owner.split(':').next()?.to_owned(), owner));
                let owners: BTreeMap<_, _> = present.filter_map(|lease| owner(lease.owner)).collect();
                if owners.len() == self.args.nodes && self.tenures.lock().held() == self.args.seats {
                    return Some(owners);
                }
            }
            env.sleep(LOOK_EVERY).await;
        }
        None
    }

    /// Sends messages until the run is over, with the faults meanwhile, and waits until the seats have worked them.
    async fn load(
        &self,
        clients: &[Client],
        fleet: &FleetStore,
        nodes: &mut [Node],
        target: &Target,
    ) -> Result<(), Unavailable> {
        let Run { env, recorder, duration, .. } = &*self.run;
        let started = env.now();
        let is_up = tokio::select! {
            owners = self.settled(fleet, PATIENCE * 2) => owners.is_some(),
            (why, ..) = select_all(nodes.iter_mut().map(|node| Box::pin(node.failure()))) => {
                return Err(Unavailable::Client(why));
            }
            () = self.run.over() => return Ok(()),
        };
        if !is_up {
            tracing::error!(held = self.tenures.lock().held(), "company_not_up");
            return Ok(());
        }
        let first = env.now();
        *self.seats_held.lock() = Some(first.since(started));
        recorder.measure_from(first);
        self.run.enter(figures::LOAD);
        let until_over = async {
            if self.args.faults || self.args.kill {
                tokio::select! {
                    injected = self.inject(fleet, nodes, target) => injected?,
                    () = self.run.over() => {}
                }
            }
            self.run.end_at((first + *duration).max(env.now()));
            Ok::<_, Unavailable>(())
        };
        let sends = self.run.open_loop(
            "send",
            |number| first + self.args.rate.offset(number),
            |_, due| self.load.send(clients, due),
        );
        let (ended, ()) = tokio::join!(Box::pin(until_over), sends);
        self.run.enter(DRAIN);
        let by = env.now() + PATIENCE;
        // After an interruption the rest may wait.
        while env.now() < by
            && !self.run.is_interrupted()
            && !fleet.inbox().seats_waiting().await.is_ok_and(|seats| seats.is_empty())
        {
            env.sleep(LOOK_EVERY).await;
        }
        ended
    }

    /// What the records of the fleet say.
    async fn records(&self, fleet: &FleetStore) -> Result<Records, engine::Error> {
        let numbers = |ids: &[&str]| -> BTreeSet<usize> {
            ids.iter().filter_map(|id| id.strip_prefix("delivery-")?.parse().ok()).collect()
        };
        let mut records = Records::default();
        for seat in fleet.inbox().seats_waiting().await? {
            let rows = fleet.inbox().waiting(&seat, usize::MAX).await?;
            let ids: Vec<&str> = rows.iter().map(|row| &*row.record.delivery.id).collect();
            // A late copy of a message may wait after its turn. Its seat removes it without another turn.
            let worked = fleet.ledger().worked(&seat, &ids).await?;
            let waiting: Vec<&str> = ids.into_iter().filter(|id| !worked.contains(id)).collect();
            records.waiting.extend(numbers(&waiting));
        }
        let letters = fleet.inbox().dead_letters().await?;
        records.dead = numbers(&letters.iter().map(|row| &*row.record.delivery.id).collect::<Vec<_>>());
        let windows = Windows::at(self.began, &Zone::parse("time_zone", "UTC")?)?;
        let month = tally::used(None, &windows).month.window;
        let mut spent = BTreeMap::new();
        let mut is_over = false;
        for (scope, used) in fleet.budgets().usage(&windows).await? {
            let seat = match &scope {
                BudgetScope::Org => None,
                BudgetScope::Seat(handle) => seat_number(handle),
            };
            spent.insert(seat, used.month.spent);
            is_over |= used.month.window != month;
        }
        records.spent = (!is_over).then_some(spent);
        let history = |seat| async move {
            let exchanges = fleet.histories().get((&handle(seat), None)).await?.map(|row| row.record.exchanges);
            Ok::<_, engine::Error>(answers(exchanges.iter().flatten().map(|exchange| &*exchange.replied)))
        };
        records.histories = stream::iter(0..self.args.seats).map(history).buffered(load::READS).try_collect().await?;
        Ok(records)
    }

    /// Answers every question about the run. Each wrong answer is an anomaly.
    fn judge(&self, mut records: Records, outcomes: Option<&BTreeMap<usize, Ended>>) -> bool {
        let clock = Clock::of(&self.run);
        let account = self.load.account.lock();
        let ended = outcomes.into_iter().flatten().map(|(number, outcome)| (*number, clock.instant(outcome.at)));
        records.ended.extend(ended);
        let (ended, wrong_ends) = self.ends.lock().clone();
        let ended = format!("{} ended as they should", plural(ended, "process", "processes"));
        let ends = [vec![ended], wrong_ends.clone()].concat().join("; ");
        let mut checks = account.judge(&records);
        checks.extend(outcomes.into_iter().flat_map(|outcomes| self.load.calls.lock().judge(&account, outcomes)));
        checks.extend(self.tenures.lock().judge(self.args.lease_ttl + SWEEP + HAND_OVER));
        checks.push(Check::new("ends", wrong_ends.len(), ends));
        for check in checks.iter().filter(|check| check.wrong > 0) {
            tracing::error!(check = check.name, detail = check.detail, cases = ?check.cases, "company_wrong");
        }
        let wrong: u64 = checks.iter().map(|check| check.wrong).sum();
        self.run.found.lock().company_wrong += wrong;
        *self.checks.lock() = checks;
        wrong == 0
    }
}

impl Scenario for Company {
    const NAME: &'static str = "company";
    const CLIENTS: &'static str = "nodes";
    /// Connections for messages that wait, and those of the node to the provider.
    const FILES: u64 = 500;

    type Args = CompanyArgs;

    fn ops() -> Vec<&'static str> {
        vec!["send", "deliver"]
    }

    fn warnings(args: &CompanyArgs) -> Option<String> {
        let alone = (args.kill && args.nodes == 1).then(|| "--kill: a lone node starts again at once".to_owned());
        args.answers.warning().or(alone)
    }

    fn clients(args: &CompanyArgs) -> usize {
        args.nodes
    }

    fn new(args: CompanyArgs, run: Arc<Run>) -> Company {
        Company {
            load: Load::new(run.clone(), args.seats),
            args,
            began: run.env.wall(),
            run,
            tenures: Mutex::default(),
            ends: Mutex::default(),
            faults: Mutex::default(),
            checks: Mutex::default(),
            seats_held: Mutex::default(),
        }
    }

    async fn work(&self, target: &Target, _: &NatsStore) -> Result<(), Unavailable> {
        let args = &self.args;
        if target.members().is_none() {
            return Err(Unavailable::NotOurs);
        }
        self.run.enter("bring_up");
        let provider = self.load.provider(args.answers, args.faults).await?;
        // This connection creates the buckets.
        let fleet = engine::connect_to(target.access.clone()).node("loadgen").lease_ttl(args.lease_ttl);
        let fleet = FleetStore::connect(fleet).await?;
        let mut dir = tempfile::tempdir()?;
        let calls = dir.path().join("calls");
        *self.load.calls.lock() = Calls::create(&calls)?;
        let tools = args.faults.then(|| tool_server(&calls, args.crewlet.is_none())).transpose()?;
        let company = args.complete(self.load.document(&provider.url, "scripted", tools));
        let names = (1..=args.nodes).map(|number| format!("node-{number}"));
        let mut files = Fleet::on_brokers(dir.path(), &self.load.token, &target.access.exposed(), names)?;
        files.program.clone_from(&args.crewlet);
        files.seed(&company)?;
        files.set(&node::lease_settings(args.lease_ttl, args.bound.then(|| args.lease_ttl * SEAT_TTL_FACTOR)));
        if args.sealed {
            files.set(&json!({"secrets": {"keys": [{"id": node::KEY_ID, "material": seal(&fleet)}]}}));
        }
        let mut nodes = files.nodes()?;
        nodes.iter_mut().try_for_each(|node| node::start(node, &self.run.sampler))?;
        let clients = node::clients(&nodes)?;
        tokio::select! {
            loaded = Box::pin(self.load(&clients, &fleet, &mut nodes, target)) => loaded?,
            never = self.watch(&fleet) => match never {},
        }
        let has_outcomes = args.faults && !self.run.is_interrupted();
        let outcomes = if has_outcomes { Box::pin(self.load.outcomes(&clients)).await } else { None };
        join_all(nodes.iter_mut().map(|node| self.stop(node, Signal::INT, 0))).await;
        self.load.calls.lock().read()?;
        let mut is_right = self.run.is_interrupted();
        if self.run.recorder.measured_from().is_some() {
            let records = self.run.final_read(PATIENCE, async || self.records(&fleet).await).await;
            is_right = records.is_some_and(|records| self.judge(records, outcomes.as_ref()));
        }
        if !is_right {
            dir.disable_cleanup(true);
            tracing::warn!(logs = %dir.path().join("node-*/log").display(), "node_logs_kept");
        }
        Ok(())
    }

    fn results(&self) -> Vec<(&'static str, Value)> {
        let Run { env, recorder, sampler, duration, .. } = &*self.run;
        let nodes = recorder.measured_from().and_then(|from| sampler.nodes_cpu_percent(from, env.now()));
        vec![
            ("duration", duration::format(*duration).into()),
            ("checks", json!(*self.checks.lock())),
            ("nodes_cpu_percent", json!(nodes)),
            ("figures", json!(Figures::of(&self.run, *self.seats_held.lock()))),
        ]
    }

    fn faults(&self) -> Vec<Fault> {
        self.faults.lock().clone()
    }

    fn remarks(report: &Report) -> Vec<String> {
        let checks = report.params.get("checks").and_then(Value::as_array).into_iter().flatten();
        let remark = |check: &Value| {
            let answer = match (check["wrong"] == 0, check.get("figure")) {
                (false, _) => "WRONG",
                (true, Some(_)) => "figure",
                (true, None) => "right",
            };
            Some(format!("{answer}: {}", check["detail"].as_str()?))
        };
        let mut remarks: Vec<String> = checks.filter_map(remark).collect();
        let figures = report.params.get("figures").and_then(|figures| Figures::deserialize(figures).ok());
        let undelivered = report.measurements.ops.get("deliver").map_or(0, |op| op.arrivals.unanswered());
        remarks.splice(..0, figures.and_then(|figures| figures.remark(undelivered)));
        // A summary may leave out the last ones.
        remarks.sort_by_key(|remark| !remark.starts_with("WRONG"));
        remarks
    }
}
