//! `loadgen mix`: a synthetic load on the library's slots, in fixed proportions, on an open-loop schedule. It is not the node's turn.
//!
//! The nodes hold their seats on a heartbeat, as in [`fleet`]. In addition, `schedule` starts the turns of the seats, the ticks of
//! the nodes and the operations of the company. A `model` of the acknowledged writes checks every answer.
//!
//! The phases are bring-up, founding, warm-up and the mix itself. At the end, the run checks the company's spending and the
//! pauses that every node received.

mod company;
mod context;
mod followers;
mod lifecycle;
mod model;
mod operators;
mod records;
mod schedule;
mod side_operations;
mod ticks;
mod turn;

use std::sync::Arc;
use std::time::Duration;

use clap::Args;
use coordproto::record::budget::BudgetScope;
use coordproto::window::{Period, Windows, Zone};
use engine::env::Instant;
use engine::lease::Leases;
use engine::store::Store;
use engine::store::nats::NatsStore;
use engine::tasks::{self, Task};
use futures_util::future::join_all;
use parking_lot::Mutex;
use serde::Serialize;
use serde_json::{Map, Value};

use crate::harness::baseline::{BaselinePlan, Load};
use crate::harness::run::{OPENING, Run};
use crate::harness::scenario::Scenario;
use crate::harness::target::{Target, Unavailable};
use crate::measure::histogram::nanos;
use crate::results::report::{Operation, Report};
use crate::scenarios::fleet::{self, Digest, Model, NODE_OPS, node_id};
use crate::support::duration::{self, count};
use crate::support::rate::Rate;
use crate::support::units::{count as shown, per_second};
use context::Context;
use model::Violation;
use schedule::{Stream, streams};

pub(crate) use context::Node;

/// Interval between renewals of a seat; a lease lasts three intervals.
const HEARTBEAT: Duration = Duration::from_secs(15);

const SEATS_A_NODE: usize = 100;

/// Turns per seat in an ordinary hour.
pub(crate) const TURNS: &str = "1/5m";

/// The fewest nodes: competing claims need two, and there are three brokers.
const NODES_MIN: usize = 3;

/// The phase that sets up the company: its first revision, its credentials, and every seat's mailbox and counter.
pub(crate) const FOUNDING: &str = "founding";

/// How long to retry the final read of the spending.
const FINAL_COUNT: Duration = Duration::from_secs(30);

/// The operations, apart from those of the nodes that hold seats. A run of a few minutes makes each of them.
const OPS: &str = "\
    budgets/charge budgets/post_charge budgets/refuse budgets/usage budgets/used \
    channels/all channels/close channels/count channels/get channels/open channels/open_list channels/purge \
    claims/claim claims/release \
    config/activate config/payload config/target \
    cooldowns/cool cooldowns/since \
    custody/claim \
    duties/claim \
    epochs/hints \
    fires/claim \
    follows/follow follows/following follows/unfollow \
    integrations/delete integrations/list integrations/put \
    ledger/record ledger/worked \
    mailboxes/create mailboxes/delete mailboxes/get mailboxes/list mailboxes/update \
    objects/agree objects/collection objects/record \
    pauses/get pauses/list pauses/pause pauses/resume \
    positions_acks/acknowledge positions_acks/forget positions_acks/list \
    positions_admitted/admit positions_admitted/forget positions_admitted/list \
    positions_backup/list positions_backup/record \
    positions_floor/get positions_floor/list positions_floor/publish \
    positions_hold/list positions_hold/release positions_hold/take positions_hold/update \
    positions_maintenance/close positions_maintenance/get positions_maintenance/list \
    positions_maintenance/open positions_maintenance/update \
    positions_node/get positions_node/list positions_node/record \
    rate/allow \
    rebases/read rebases/record \
    sandbox_runs/create sandbox_runs/delete sandbox_runs/get sandbox_runs/list sandbox_runs/update \
    secrets/delete secrets/get secrets/list secrets/put \
    status/fleet status/record";

const EXAMPLES: &str = "\
Examples:
  loadgen mix
  loadgen mix --seats 200 --duration 10s
  loadgen mix --turns 1/m --duration 2m";

/// Puts a synthetic load on every slot of the library, in fixed proportions, and checks every answer.
#[derive(Clone, Debug, Args, Serialize)]
#[command(after_help = EXAMPLES)]
pub(crate) struct MixArgs {
    /// Total seats, 100 on each node; every node has its own connection.
    #[arg(long, value_name = "N", default_value_t = 10_000, value_parser = count::<1, 100_000>)]
    seats: usize,
    /// Turns per seat, as a rate: one in five minutes is 1/5m.
    #[arg(long, value_name = "RATE", default_value = TURNS)]
    turns: Rate,
}

impl MixArgs {
    /// Nodes, each with its own connection.
    fn nodes(&self) -> usize {
        nodes(self.seats)
    }
}

/// The nodes for this many seats.
pub(crate) fn nodes(seats: usize) -> usize {
    seats.div_ceil(SEATS_A_NODE).max(NODES_MIN)
}

pub(crate) struct Mix {
    run: Arc<Run>,
    args: MixArgs,
    model: Model,
    /// The seats in the final listing; `None` when that was unknown or not made.
    seats_held: Mutex<Option<usize>>,
}

impl Mix {
    fn nodes(&self) -> fleet::Context {
        let run = self.run.clone();
        let model = self.model.clone();
        let heartbeat = HEARTBEAT;
        let seats = self.args.seats;
        let nodes = self.args.nodes();
        fleet::Context { run, model, heartbeat, seats, nodes, joining: None }
    }

    async fn connect<S: Store>(&self, node: usize, store: S) -> Result<Node<S>, Unavailable> {
        let leases = self.run.leases(&store, HEARTBEAT * 3).await?;
        Ok(Box::pin(Node::open(&self.run, node_id(node), &store, leases)).await?)
    }

    /// The warm-up before the measurement: one heartbeat, or the measured time if that is shorter.
    fn warmup(&self) -> Duration {
        HEARTBEAT.min(self.run.duration)
    }

    /// A hash of the schedule: equal when two runs do the same at the same times.
    fn schedule_digest(&self) -> u64 {
        let args = &self.args;
        let mut digest = Digest::default();
        digest.add(args.seats as u64);
        digest.add(self.run.seed);
        digest.add(nanos(self.warmup()));
        for stream in streams(args.turns) {
            // Rates are equal when they give the same start times.
            digest.add(nanos(stream.in_all(args.seats, args.nodes()).offset(1_000_000_007)));
        }
        digest.0
    }

    async fn load<S: Store>(&self, nodes: Vec<Node<S>>) {
        let run = &self.run;
        let fleet = self.nodes();
        let Some(mut group) = Box::pin(Group::start(fleet.clone(), nodes, self.args.turns, None)).await else { return };
        let leases: Vec<Leases<S>> = group.ctx.nodes.iter().map(|node| node.leases.clone()).collect();
        let measured_from = group.began + self.warmup();
        run.recorder.measure_from(measured_from);
        run.end_at(measured_from + run.duration);
        group.tasks.push(fleet.watch(&leases, measured_from));
        run.enter("warm_up");
        if !run.before(measured_from).await {
            run.enter_at("mix", measured_from);
            run.over().await;
        }
        run.drain(std::mem::take(&mut group.tasks)).await;
        *self.seats_held.lock() = fleet.final_listing(&leases[0]).await;
        Group::check(&[&group]).await;
    }
}

/// Nodes that start together, with their seats and all that these do. A mix that grows has several groups.
pub(crate) struct Group<S: Store> {
    ctx: Arc<Context<S>>,
    /// When its operations began.
    began: Instant,
    /// They end with the run.
    pub(crate) tasks: Vec<Task<()>>,
    _following: Vec<Task<()>>,
}

impl<S: Store> Group<S> {
    /// Brings up the nodes and starts their operations. The group founds a company, unless it joins that of `other`. Returns
    /// `None`, with everything ended, when the run is over first or the nodes do not come up.
    pub(crate) async fn start(
        fleet: fleet::Context,
        nodes: Vec<Node<S>>,
        turns: Rate,
        other: Option<&Group<S>>,
    ) -> Option<Group<S>> {
        let run = fleet.run.clone();
        let leases: Vec<Leases<S>> = nodes.iter().map(|node| node.leases.clone()).collect();
        let mut tasks = fleet.bring_up(&leases).await?;
        let zone = Zone::parse("zone", "UTC").expect("it is in the database");
        let other = other.map(|group| &group.ctx);
        let began = other.map_or_else(|| (run.env.now(), run.env.wall()), |other| other.began);
        let ctx = Arc::new(Context {
            run: run.clone(),
            models: other.map_or_else(Arc::default, |other| other.models.clone()),
            seats: fleet.seats,
            fleet,
            nodes,
            began,
            windows: Windows::at(began.1, &zone).expect("a clock that was set"),
            records: other.map_or_else(Arc::default, |other| other.records.clone()),
        });
        let follow = |index| tasks::spawn(followers::follow(ctx.clone(), index));
        let following = (0..ctx.nodes.len()).map(follow).collect();
        run.enter(FOUNDING);
        let founding = async {
            if other.is_none() {
                company::founded(&ctx).await;
            }
            company::joined(&ctx).await;
        };
        tokio::select! {
            () = Box::pin(founding) => {}
            () = run.over() => {
                run.drain(tasks).await;
                return None;
            }
        }
        let began = run.env.now();
        let streams: Vec<Stream> =
            streams(turns).into_iter().filter(|of| other.is_none() || !of.is_for_company()).collect();
        let of = streams.len();
        let flow = |(place, stream): (usize, Stream)| tasks::spawn(stream.flow(ctx.clone(), began, (place, of)));
        tasks.extend(streams.into_iter().enumerate().map(flow));
        Some(Group { ctx, began, tasks, _following: following })
    }

    /// Checks the company's records when no operation is in flight.
    pub(crate) async fn check(groups: &[&Group<S>]) {
        let Some(first) = groups.first() else { return };
        Box::pin(final_count(&first.ctx)).await;
        join_all(groups.iter().map(|group| followers::settled(&group.ctx))).await;
    }
}

/// Checks the final spending of the company and of every seat, with no request in flight. Also checks the remaining windows of
/// the valve.
async fn final_count<S: Store>(ctx: &Context<S>) {
    let remembered = turn::REMEMBERED;
    let now = ctx.now();
    let verdict = ctx.models.valve.lock().settled(turn::LIMIT, remembered, now + remembered);
    ctx.judge(verdict, "notifications");
    let usage = async || ctx.nodes[0].budgets().usage(&ctx.windows).await;
    let Some(usage) = ctx.run.final_read(FINAL_COUNT, usage).await else { return };
    let spend = ctx.models.spend.lock();
    for (scope, usage) in &usage {
        let seat = match scope {
            BudgetScope::Org => None,
            BudgetScope::Seat(handle) => Some(&**handle),
        };
        for period in Period::ALL {
            ctx.judge(spend.final_count(seat, usage[period].spent), scope);
        }
    }
    let counted =
        |handle: &str| usage.iter().any(|(scope, _)| matches!(scope, BudgetScope::Seat(seat) if **seat == *handle));
    for handle in spend.spenders().filter(|handle| !counted(handle)) {
        ctx.judge(Err(Violation::SpendOff), handle);
    }
}

impl Scenario for Mix {
    const NAME: &'static str = "mix";
    const CLIENTS: &'static str = "nodes";

    type Args = MixArgs;

    fn ops() -> Vec<&'static str> {
        NODE_OPS.into_iter().chain(OPS.split_whitespace()).collect()
    }

    fn clients(args: &MixArgs) -> usize {
        args.nodes()
    }

    /// Compares renewals with raw requests in bursts of one node's size. Renewals are most of a mix.
    fn baseline(args: &MixArgs) -> BaselinePlan {
        BaselinePlan { keys: 0, ops: vec![("renew", Load::burst(args.seats, args.nodes()))] }
    }

    fn new(args: MixArgs, run: Arc<Run>) -> Mix {
        Mix { model: Model::new(&run.found), run, args, seats_held: Mutex::default() }
    }

    async fn work(&self, target: &Target, first: &NatsStore) -> Result<(), Unavailable> {
        let open = async |node, store| self.connect(node, store).await;
        Box::pin(self.load(target.connect(self.args.nodes(), first, open).await?)).await;
        Ok(())
    }

    fn results(&self) -> Vec<(&'static str, Value)> {
        let args = &self.args;
        let nodes = self.args.nodes();
        let in_all = |stream: Stream| (stream.name.to_owned(), stream.in_all(args.seats, nodes).to_string().into());
        vec![
            ("nodes", nodes.into()),
            ("heartbeat", duration::format(HEARTBEAT).into()),
            ("duration", duration::format(self.run.duration).into()),
            ("warmup", duration::format(self.warmup()).into()),
            ("streams", streams(args.turns).into_iter().map(in_all).collect::<Map<_, _>>().into()),
            ("seats_held_at_end", (*self.seats_held.lock()).into()),
            ("schedule_digest", format!("{:016x}", self.schedule_digest()).into()),
        ]
    }

    fn progress(&self, phase: &str) -> Option<String> {
        match phase {
            OPENING => Some(format!("connecting {} nodes", self.args.nodes())),
            "bring_up" => Some(self.nodes().progress()),
            FOUNDING => Some(format!("{} mailboxes and what else a company begins with", self.args.seats)),
            _ => None,
        }
    }

    fn remarks(report: &Report) -> Vec<String> {
        in_all(report).into_iter().chain(fleet::leases_ended(report)).collect()
    }
}

/// The total over all families.
fn in_all(report: &Report) -> Option<String> {
    let ops = report.measurements.ops.values();
    let ended = |op: &Operation| op.arrivals.ok + op.arrivals.refused + op.arrivals.unknown;
    let (operations, requests) = ops.fold((0, 0.0), |(operations, requests), op| {
        (operations + ended(op), requests + op.requests_per_op.unwrap_or_default() * ended(op) as f64)
    });
    let rate = |count: u64| per_second(count, report.duration_ns);
    let requests = requests.round() as u64;
    (operations > 0).then(|| {
        format!(
            "{} operations, {}; {} requests to the brokers, {}",
            shown(operations),
            rate(operations),
            shown(requests),
            rate(requests)
        )
    })
}

#[cfg(test)]
mod tests;
