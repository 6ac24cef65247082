//! The schedule: how often each operation runs, per seat, per node and for the company. `loadgen/src/scenarios/mix/README.md` has the same table with the
//! source of each number, and a test compares the two.

use std::sync::Arc;
use std::time::Duration;

use engine::env::Instant;
use engine::store::Store;
use engine::tasks;

use super::context::Context;
use super::turn::Turn;
use super::{company, operators, ticks};
use crate::support::rate::Rate;

pub(super) const ROUNDS: u32 = 4;

/// Interval between the rounds of a turn.
pub(super) const ROUND: Duration = Duration::from_secs(2);

/// The latest first start of any operation, so that a short run includes the rare ones.
const BEGIN_WITHIN: Duration = Duration::from_secs(5);

/// A fleet that grows in steps omits company streams with a longer interval. They would load one step, and spare the others.
const RARE: Duration = Duration::from_secs(60);

/// How far apart the numbers of two groups begin, for each seat between them: a multiple of every [`Share`], and far more than a
/// run of a day needs.
const NUMBERS_A_SEAT: u64 = 1_000_000;

/// Shifts the numbers of each group, so that groups make their side operations at different times. It is prime to every [`Share`].
const SHIFT: u64 = 37;

/// How often a side operation happens: one in this many turns, or other events.
pub(super) struct Share;

impl Share {
    /// Turns of a seat that is addressed in a chat.
    pub(super) const CHAT: u64 = 2;
    /// Turns that write the state log.
    pub(super) const LOGGED: u64 = 2;
    /// Turns with an auxiliary call, whose spending is recorded afterwards.
    pub(super) const AUXILIARY: u64 = 4;
    /// Turns that ask another seat.
    pub(super) const ASKING: u64 = 10;
    /// Turns that launch a coding run.
    pub(super) const RUN: u64 = 20;
    /// Deliveries that arrive at two nodes at once, and again after the turn.
    pub(super) const REDELIVERED: u64 = 20;
    /// Notifications that arrive in a burst beyond the limit.
    pub(super) const BURST: u64 = 50;
    /// Turns in which a provider refuses a credential.
    pub(super) const COOLED: u64 = 100;
    /// Turns after which the seat leaves its thread.
    pub(super) const LEAVING: u64 = 20;
    /// Deliveries whose claim is released unhandled.
    pub(super) const UNHANDLED: u64 = 50;
    /// Seats with a ceiling below a turn's spending.
    pub(super) const CAPPED: u64 = 100;
    /// Dispatches that two schedulers claim.
    pub(super) const FIRED_TWICE: u64 = 10;
    /// Batches of events that two nodes wrote.
    pub(super) const BATCH_TWICE: u64 = 20;
    /// Position writes before which the node reads its positions back.
    pub(super) const READ_BACK: u64 = 4;
}

/// What an operation is scheduled for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Each {
    Seat,
    Node,
    Company,
}

/// A repeated operation.
#[derive(Clone, Copy, Debug)]
pub(super) struct Stream {
    pub(super) name: &'static str,
    /// The scope that it repeats for.
    pub(super) each: Each,
    /// The rate for each member of the scope.
    pub(super) rate: Rate,
    /// The first recorded operation of each start. A start that was due and never began counts there as dropped.
    first: &'static str,
}

/// All scheduled operations, except the heartbeats of the nodes that hold seats.
pub(super) fn streams(turns: Rate) -> Vec<Stream> {
    use Each::{Company, Node, Seat};
    let every = |seconds| Rate::every(Duration::from_secs(seconds));
    let stream = |name, each, rate, first| Stream { name, each, rate, first };
    let duty = |name, seconds| stream(name, Node, every(seconds), "duties/claim");
    vec![
        stream("turn", Seat, turns, "claims/claim"),
        stream("dispatch", Seat, every(60 * 60), "fires/claim"),
        stream("reconcile", Node, every(15), "config/target"),
        stream("cooldowns", Node, every(15), "cooldowns/since"),
        stream("positions", Node, every(15), "positions_node/record"),
        duty("scheduler duty", 10),
        duty("integrations duty", 90),
        duty("maintenance duty", 15 * 60),
        duty("learning duty", 60 * 60),
        stream("custody", Node, every(50), "custody/claim"),
        stream("runs", Company, every(15), "sandbox_runs/list"),
        stream("views", Company, every(15), "budgets/usage"),
        stream("restart", Company, every(5 * 60), "epochs/hints"),
        stream("trim", Company, every(60), "positions_node/list"),
        stream("late work", Company, every(15), "rebases/read"),
        stream("pause", Company, every(20), "pauses/pause"),
        stream("mailbox", Company, every(20), "mailboxes/create"),
        stream("activation", Company, every(30), "config/target"),
        stream("secret", Company, every(10), "secrets/put"),
        stream("surface", Company, every(30), "integrations/put"),
        stream("backup", Company, every(30), "positions_hold/take"),
        stream("resize", Company, every(30), "positions_maintenance/open"),
        stream("collection", Company, every(30), "objects/record"),
        stream("upkeep", Company, every(5 * 60), "channels/open_list"),
    ]
}

impl Stream {
    pub(super) fn is_for_company(&self) -> bool {
        self.each == Each::Company
    }

    /// The total rate for this many seats and nodes.
    pub(super) fn in_all(&self, seats: usize, nodes: usize) -> Rate {
        match self.each {
            Each::Seat => self.rate.of_each(seats as u64),
            Each::Node => self.rate.of_each(nodes as u64),
            Each::Company => self.rate,
        }
    }

    /// Starts the operation at each due time after `from`, until the run is over. Starts do not wait for earlier ones. The first
    /// starts are spread: this is schedule number `place` among `of`.
    pub(super) async fn flow<S: Store>(self, ctx: Arc<Context<S>>, from: Instant, (place, of): (usize, usize)) {
        let rate = self.in_all(ctx.seats, ctx.nodes.len());
        if ctx.fleet.joining.is_some() && self.is_for_company() && rate.offset(1) > RARE {
            return;
        }
        let spread = rate.offset(1).min(BEGIN_WITHIN) * place as u32 / of as u32;
        let joining = ctx.fleet.joining.filter(|_| !self.is_for_company());
        let from = from + joining.map_or(Duration::ZERO, |joining| joining.wait(from, rate.offset(1)));
        let due = |number: u64| from + spread + rate.offset(number);
        // A separate task for each, so that a thousand turns can use both cores.
        // The names of records have these numbers, so each group has its own.
        let before =
            ctx.fleet.first_seat() as u64 * NUMBERS_A_SEAT + joining.map_or(0, |joining| joining.group as u64 * SHIFT);
        let start = |number, due| tasks::spawn(self.work(ctx.clone(), before + number, due)).join();
        ctx.run.open_loop(self.first, due, start).await;
    }

    async fn work<S: Store>(self, ctx: Arc<Context<S>>, number: u64, due: Instant) {
        let ctx = &*ctx;
        match self.name {
            "turn" => Box::pin(Turn::new(ctx, number, due).take()).await,
            "dispatch" => company::dispatch(ctx, number, due).await,
            "reconcile" => ticks::reconcile(ctx, number, due).await,
            "cooldowns" => ticks::pull(ctx, number, due).await,
            "positions" => ticks::positions(ctx, number, due).await,
            "custody" => ticks::custody(ctx, number, due).await,
            "runs" => ctx.list("sandbox_runs/list", ctx.node(number).sandbox_runs(), due).await,
            "views" => company::views(ctx, number, due).await,
            "restart" => company::restart(ctx, number, due).await,
            "trim" => company::trim(ctx, number, due).await,
            "late work" => company::rebase(ctx, number, due).await,
            "pause" => Box::pin(company::pause(ctx, number, due)).await,
            "mailbox" => Box::pin(company::mailbox(ctx, number, due)).await,
            "activation" => operators::activate(ctx, number + 1, due).await,
            "secret" => operators::secret(ctx, number, due).await,
            "surface" => operators::surface(ctx, number, due).await,
            "backup" => Box::pin(company::backup(ctx, number, due)).await,
            "resize" => Box::pin(company::resize(ctx, number, due)).await,
            "collection" => company::collection(ctx, number, due).await,
            "upkeep" => operators::upkeep(ctx, ctx.node(number), due).await,
            other => {
                let duty = other.strip_suffix(" duty").unwrap_or_else(|| panic!("the stream {other} has no work"));
                // A claim lasts three intervals.
                ticks::duty(ctx, duty, self.rate.offset(1) * 3, number, due).await;
            }
        }
    }
}
