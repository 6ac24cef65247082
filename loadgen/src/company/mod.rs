//! `loadgen company`: real nodes work the messages of a company's seats, and a scripted provider keeps the account.
//!
//! Each node is a process `crewlet run`. The nodes use the brokers of the run, so that a node and a broker can fail apart.
//! [`account`] judges the turns, [`calls`] the tool calls, [`tenures`] the seats, and [`faults`] has what goes wrong on purpose.

mod account;
mod calls;
mod faults;
mod figures;
pub(crate) mod node;
mod tenures;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::convert::Infallible;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use clap::Args;
use coordproto::record::budget::Scope;
use coordproto::record::outcome::Outcome as Ended;
use coordproto::tally;
use coordproto::window::{Windows, Zone};
use engine::Coordination;
use engine::env::{Env, Instant};
use engine::store::nats::Nats;
use futures_util::future::{join_all, select_all};
use futures_util::{StreamExt, TryStreamExt, stream};
use jiff::Timestamp;
use parking_lot::Mutex;
use reqwest::Client;
use rustix::process::Signal;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value, json};

use self::account::{Account, Check, Delivery, Records};
use self::calls::Calls;
use self::figures::Figures;
use self::node::Node;
pub use self::node::is_node;
use self::tenures::Tenures;
use crate::duration::{self, count};
use crate::provider::{Answers, Provider};
use crate::rate::Rate;
use crate::recorder::Outcome;
use crate::report::{Fault, Report};
use crate::run::{DRAIN, Run};
use crate::scenario::Scenario;
use crate::target::{Target, Unavailable};
use crate::units::plural;

/// How often the seats' leases are listed.
const LOOK_EVERY: Duration = Duration::from_millis(200);
/// The longest time between two sweeps of a node, with which it finds free seats.
const SWEEP: Duration = Duration::from_secs(5);
/// How long nodes may take to claim a seat that they know to be free.
const HAND_OVER: Duration = Duration::from_secs(2);
/// How long a message is tried, how long the last ones may wait for their turn, and how long a final read may take.
const PATIENCE: Duration = Duration::from_secs(60);

/// How many outcomes are read at once.
const READS: usize = 32;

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
    #[arg(long, value_name = "TIME", default_value = "45s", value_parser = duration::parse)]
    #[serde(serialize_with = "duration::serialize")]
    lease_ttl: Duration,
    /// Gives every turn two tool calls. Kills a node, freezes one, restarts all in turn, and kills a broker. The run then takes about three minutes or more, even with a shorter --duration.
    #[arg(long)]
    faults: bool,
    /// The program to start as the nodes, such as the crewlet or loadgen of another release; defaults to this program.
    #[arg(long, value_name = "PATH", value_parser = node::other_program)]
    // Left out of the settings, so that two runs of different builds are comparable.
    #[serde(skip)]
    crewlet: Option<PathBuf>,
    #[command(flatten)]
    #[serde(flatten)]
    answers: Answers,
}

pub(crate) struct Company {
    run: Arc<Run>,
    args: CompanyArgs,
    began: Timestamp,
    /// The operator's token for all nodes.
    token: String,
    account: Arc<Mutex<Account>>,
    calls: Mutex<Calls>,
    tenures: Mutex<Tenures>,
    /// How many processes ended with the right status, and what else happened to the nodes.
    ends: Mutex<(u64, Vec<String>)>,
    faults: Mutex<Vec<Fault>>,
    checks: Mutex<Vec<Check>>,
    /// How long the nodes took from their start until they held all seats.
    seats_held: Mutex<Option<Duration>>,
}

fn handle(seat: usize) -> String {
    format!("seat-{seat:03}")
}

impl Company {
    /// The company. With faults it has an MCP server, which records its calls in the file `calls`.
    fn document(&self, provider: &Provider, calls: &Path) -> std::io::Result<Value> {
        let roles: Map<String, Value> = (0..self.args.seats).map(|seat| (handle(seat), json!({}))).collect();
        // The key tells the provider which process calls.
        let provider = json!({"base_url": provider.url, "model": "scripted", "api_keys": ["${PROVIDER_KEY}"]});
        let mut company = json!({"name": "Load", "providers": {"main": provider}, "roles": roles});
        if self.args.faults {
            let args = ["tool", &calls.to_string_lossy(), "${PROVIDER_KEY}"];
            // A node starts this command, and only this program has the tool.
            let program = if self.args.crewlet.is_some() { std::env::current_exe()? } else { node::program()? };
            company["mcp_servers"] = json!({"load": {"command": program.to_string_lossy(), "args": args}});
        }
        Ok(company)
    }

    /// Lists the seats until dropped. The listing after an unknown one covers its time, too.
    async fn watch(&self, fleet: &Coordination) -> Infallible {
        let env = &self.run.env;
        loop {
            let asked = env.now();
            match fleet.list("seat").await {
                Ok(leases) => {
                    let seats =
                        leases.into_iter().map(|lease| (lease.resource.name().to_owned(), lease.owner, lease.epoch));
                    self.tenures.lock().see((asked, env.now()), seats.collect());
                }
                Err(error) => tracing::debug!(%error, "seats_unknown"),
            }
            env.sleep(LOOK_EVERY).await;
        }
    }

    /// Waits until all nodes take seats and hold all of them. Returns the owner of each node's leases; `None` after `within`.
    async fn settled(&self, fleet: &Coordination, within: Duration) -> Option<BTreeMap<String, String>> {
        let env = &self.run.env;
        let by = env.now() + within;
        while env.now() < by {
            if let Ok(leases) = fleet.list("node").await {
                let left = self.tenures.lock().left.clone();
                let works = |about: &Value| about["withdrawn"] == false;
                let present = leases.into_iter().filter(|lease| lease.meta.as_ref().is_some_and(works));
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

    /// Sends a message to a random seat, until a node accepts it.
    async fn send(&self, http: &Client, nodes: &[String], due: Instant) {
        let Run { env, recorder, .. } = &*self.run;
        let seat = env.below(self.args.seats as u64) as usize;
        let sending = recorder.op("send").arrival(due).start(env.now());
        let number = {
            let started = Some(recorder.op("deliver").arrival(due).start(env.now()));
            let deliveries = &mut self.account.lock().deliveries;
            deliveries.push(Delivery { seat, accepted: false, started });
            deliveries.len() - 1
        };
        let (by, seat) = (env.now() + PATIENCE, handle(seat));
        for node in nodes.iter().cycle().skip(number % nodes.len()) {
            if node::send(http, (node, &self.token), &seat, number).await {
                self.account.lock().deliveries[number].accepted = true;
                return sending.finish(Outcome::Ok, env.now(), 0);
            }
            if env.now() >= by {
                return sending.finish(Outcome::Unknown, env.now(), 0);
            }
            env.sleep(LOOK_EVERY).await;
        }
    }

    /// Sends messages until the run is over, with the faults meanwhile, and waits until the seats have worked them.
    async fn load(
        &self,
        http: &Client,
        fleet: &Coordination,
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
        let urls: Vec<String> = nodes.iter().map(|node| node.url.clone()).collect();
        let until_over = async {
            if self.args.faults {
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
            |_, due| self.send(http, &urls, due),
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

    /// The outcome of each delivery that has one, from the nodes in rotation. `None` if the nodes did not answer.
    async fn outcomes(&self, http: &Client, nodes: &[Node]) -> Option<BTreeMap<usize, Ended>> {
        let seats: Vec<usize> = self.account.lock().deliveries.iter().map(|delivery| delivery.seat).collect();
        let reads = stream::iter(seats.into_iter().enumerate()).map(|(number, seat)| async move {
            let (node, seat) = ((&*nodes[number % nodes.len()].url, &*self.token), handle(seat));
            let read = self.run.final_read(PATIENCE, async || node::outcome(http, node, &seat, number).await).await;
            read.map(|outcome| outcome.map(|outcome| (number, outcome))).ok_or(())
        });
        let read = reads.buffer_unordered(READS).take_while(|_| std::future::ready(!self.run.is_interrupted()));
        let outcomes: Vec<_> = read.try_collect().await.ok()?;
        (!self.run.is_interrupted()).then(|| outcomes.into_iter().flatten().collect())
    }

    /// What the records of the fleet say.
    async fn records(&self, fleet: &Coordination) -> Result<Records, engine::Error> {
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
        let (mut spent, mut is_over) = (BTreeMap::new(), false);
        for (scope, used) in fleet.budgets().usage(&windows).await? {
            let seat = match &scope {
                Scope::Org => None,
                Scope::Seat(handle) => handle.strip_prefix("seat-").and_then(|number| number.parse().ok()),
            };
            spent.insert(seat, used.month.spent);
            is_over |= used.month.window != month;
        }
        records.spent = (!is_over).then_some(spent);
        for seat in 0..self.args.seats {
            let exchanges = fleet.histories().get(&handle(seat)).await?.map(|row| row.record.exchanges);
            let answers = exchanges.into_iter().flatten();
            let answers = answers.filter_map(|exchange| exchange.replied.strip_prefix("answer ")?.parse().ok());
            records.histories.push(answers.collect());
        }
        Ok(records)
    }

    /// Answers every question about the run. Each wrong answer is an anomaly.
    fn judge(&self, mut records: Records, outcomes: Option<&BTreeMap<usize, Ended>>) -> bool {
        let (env, account) = (&self.run.env, self.account.lock());
        let (origin, now) = (self.run.recorder.origin(), (env.now(), env.wall()));
        for (number, outcome) in outcomes.into_iter().flatten() {
            let age = Duration::try_from(now.1.duration_since(outcome.at)).unwrap_or_default();
            records.ended.insert(*number, origin + now.0.since(origin).saturating_sub(age));
        }
        let (ended, wrong_ends) = self.ends.lock().clone();
        let ended = format!("{} ended as they should", plural(ended, "process", "processes"));
        let ends = [vec![ended], wrong_ends.clone()].concat().join("; ");
        let mut checks = account.judge(&records);
        checks.extend(outcomes.into_iter().flat_map(|outcomes| self.calls.lock().judge(&account, outcomes)));
        checks.extend(self.tenures.lock().judge(self.args.lease_ttl + SWEEP + HAND_OVER));
        checks.push(Check::new("ends", wrong_ends.len(), ends));
        for check in checks.iter().filter(|check| check.wrong > 0) {
            tracing::error!(check = check.name, detail = check.detail, "company_wrong");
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

    fn clients(args: &CompanyArgs) -> usize {
        args.nodes
    }

    fn new(args: CompanyArgs, run: Arc<Run>) -> Company {
        Company {
            args,
            began: run.env.wall(),
            // The run's own randomness repeats with its seed.
            token: format!("{:016x}{:016x}", Env::system().random(), Env::system().random()),
            run,
            account: Arc::default(),
            calls: Mutex::default(),
            tenures: Mutex::default(),
            ends: Mutex::default(),
            faults: Mutex::default(),
            checks: Mutex::default(),
            seats_held: Mutex::default(),
        }
    }

    async fn work(&self, target: &Target, _: &Nats) -> Result<(), Unavailable> {
        let (env, args) = (&self.run.env, &self.args);
        if target.members().is_none() {
            return Err(Unavailable::NotOurs);
        }
        self.run.enter("bring_up");
        let account = self.account.clone();
        let provider =
            Provider::start(env.clone(), 0, args.answers, args.faults, move |call| account.lock().add(call)).await?;
        // This connection creates the buckets.
        let fleet = engine::connect_to(target.access.clone()).node("loadgen").lease_ttl(args.lease_ttl);
        let fleet = Box::pin(fleet.into_future()).await?;
        let mut dir = tempfile::tempdir()?;
        let calls = dir.path().join("calls");
        *self.calls.lock() = Calls::create(&calls)?;
        std::fs::write(dir.path().join("company.json"), self.document(&provider, &calls)?.to_string())?;
        let http = node::client()?;
        let mut nodes = Vec::new();
        for number in 1..=args.nodes {
            let (name, brokers) = (format!("node-{number}"), target.access.exposed());
            let mut node = Node::new(dir.path(), name, brokers, (args.lease_ttl, &self.token))?;
            node.program.clone_from(&args.crewlet);
            node.start(&self.run.sampler)?;
            nodes.push(node);
        }
        tokio::select! {
            loaded = Box::pin(self.load(&http, &fleet, &mut nodes, target)) => loaded?,
            never = self.watch(&fleet) => match never {},
        }
        let has_outcomes = args.faults && !self.run.is_interrupted();
        let outcomes = if has_outcomes { Box::pin(self.outcomes(&http, &nodes)).await } else { None };
        join_all(nodes.iter_mut().map(|node| self.stop(node, Signal::INT, 0))).await;
        self.calls.lock().read()?;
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
        remarks.splice(..0, figures.and_then(|figures| figures.remark()));
        // A summary may leave out the last ones.
        remarks.sort_by_key(|remark| !remark.starts_with("WRONG"));
        remarks
    }
}
