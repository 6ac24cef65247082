//! One run of a seat's agent: the waiting deliveries go in, and a reply comes out.
//!
//! [`Turns::attempt`] checks that the seat may work, and takes the applied company once. `rounds` then alternates
//! between the model (`requests`, `budget`) and its tools (`toolbox`), keeps each step in the `journal`, and ends with
//! the `history`. The [inbox](crate::inbox) stores the outcome.
//!
//! Uses [`crewlet_state::applied`], [`crate::mcp`] and a chat-completions provider. Tests: `turn/tests`, and in each
//! file.

mod budget;
mod client;
mod cooling;
mod given_up;
mod history;
mod journal;
mod loops;
mod pace;
mod permits;
mod prompt;
mod refusals;
mod requests;
mod rounds;
mod size;
#[cfg(test)]
pub mod tests;
mod toolbox;

use std::fmt::Display;
use std::sync::Arc;
use std::time::Duration;

use coordproto::answer::Error;
use crewlet_state::applied::Runtime;
use crewlet_state::database::{Database, Event, EventRow, TURN_ENDED};
use crewlet_state::fleet_store::FleetStore;
use crewlet_state::observe::faults::Faults;
use crewlet_state::observe::metrics::node::{TURN_SECONDS, TURN_TOKENS, TURNS};
use crewlet_state::support::race::unless;
use engine::env::Env;
use engine::safe_default::OrSafeDefault;
use engine::slots::budgets::Refused;
use engine::slots::pauses::Dispatch;
use engine::tasks::{self, Task};
use futures_util::FutureExt;
use nodeproto::api::payload::{Payload, TurnEnded};
use nodeproto::record::conversation::ConversationKey;
use nodeproto::record::delivery::Delivery;
use nodeproto::record::outcome::Outcome;
use nodeproto::wait::Reason;
use tokio::sync::Semaphore;

pub(crate) use self::budget::shows_room;
use self::client::ProviderClient;
use self::cooling::CoolingKeys;
pub(crate) use self::given_up::GivenUp;
use self::history::HistoryCache;
pub(crate) use self::journal::{SharedHead, TurnJournal};
pub use self::loops::Echo;
use self::loops::LoopDetector;
pub(crate) use self::pace::{AttemptPace, PaceOptions, PendingMark};
pub(crate) use self::permits::{TurnPermit, TurnPermits};
use self::refusals::{RefusedMessages, ToolLimits};
use crate::mcp::Servers;
use crate::seats::Seat;

/// How many events may wait for the database after their turns. A slow disk then slows the turns.
const LATE_EVENTS_MAX: usize = 1024;

/// Why an attempt stopped before its turn had an outcome.
#[derive(Debug)]
pub enum AttemptStop {
    /// Something that the whole seat needs is unavailable. The deliveries wait, and no failure is counted.
    Waits(Reason, String),
    /// As `Waits`, but these deliveries may be the cause, so other conversations go on.
    ///
    /// The duration replaces the lane's backoff, as after a long wait that the provider stated.
    Aside(Reason, String, Option<Duration>),
    /// A budget is spent.
    NoBudget(Box<Refused>),
    /// The provider refuses this request, and would refuse it again.
    Refused(String),
    /// The attempt failed by itself, and counts against its deliveries.
    Failed { error: String, is_charged: bool },
    /// An earlier holder of the seat wrote its journal or worked its inbox. The next attempt reads both again.
    Overtaken,
    /// The node lost the seat.
    Fenced,
}

impl AttemptStop {
    fn name(&self) -> &'static str {
        match self {
            AttemptStop::Waits(..) | AttemptStop::Aside(..) | AttemptStop::Overtaken => "deferred",
            AttemptStop::NoBudget(_) => "no_budget",
            AttemptStop::Refused(_) | AttemptStop::Failed { .. } => "failed",
            AttemptStop::Fenced => "fenced",
        }
    }
}

impl From<Error> for AttemptStop {
    fn from(error: Error) -> AttemptStop {
        waits(Reason::Store, error)
    }
}

/// Stops the attempt if this node has lost the seat.
fn ensure_held(seat: &Seat) -> Result<(), AttemptStop> {
    if seat.is_fenced() { Err(AttemptStop::Fenced) } else { Ok(()) }
}

fn waits(reason: Reason, why: impl Display) -> AttemptStop {
    AttemptStop::Waits(reason, why.to_string())
}

/// What turns work with.
pub struct TurnOptions {
    /// The clock and the randomness.
    pub env: Env,
    /// The fleet's coordination store.
    pub fleet_store: FleetStore,
    /// The node's own database, for events.
    pub local: Database,
    /// The applied company.
    pub runtime: Runtime,
    /// The MCP servers of the node.
    pub servers: Servers,
}

/// Runs the agents of a node's seats. Clones share it.
#[derive(Clone)]
pub struct Turns(Arc<TurnsInner>);

struct TurnsInner {
    options: TurnOptions,
    providers: ProviderClient,
    refusals: RefusedMessages,
    faults: Faults,
    loops: LoopDetector,
    tool_limits: ToolLimits,
    histories: HistoryCache,
    unanswered_charges: budget::UnansweredCharges,
    headroom: budget::Headroom,
    late_events: Arc<Semaphore>,
    _cooldown_task: Task<()>,
    _rate_limit_task: Task<()>,
}

/// One attempt at a turn.
pub struct TurnAttempt<'a, 'j, 'p> {
    pub seat: &'a Seat,
    /// The conversation of all its deliveries.
    pub conversation: Option<&'a ConversationKey>,
    pub deliveries: &'a [Delivery],
    pub journal: &'a mut TurnJournal<'j>,
    pub spent: &'a mut AttemptCost,
    pub pace: &'a AttemptPace<'p>,
}

/// What an attempt has cost so far.
#[derive(Default)]
pub struct AttemptCost {
    rounds: u64,
    tokens: u64,
    /// Those of `tokens` that the provider may have counted in an answer that did not arrive.
    pub estimated: u64,
}

/// Counts an attempt in the metrics when it is dropped. The loss of a seat drops an attempt before it can return.
struct AttemptMetric<'a> {
    outcome: &'static str,
    spent: &'a mut AttemptCost,
}

impl Drop for AttemptMetric<'_> {
    fn drop(&mut self) {
        TURNS.add(&[self.outcome], 1);
        TURN_TOKENS.add(&[], self.spent.tokens);
    }
}

impl Turns {
    /// Starts to follow the credentials and the rate limits that other nodes report.
    pub fn new(faults: Faults, options: TurnOptions) -> Turns {
        let cooling = CoolingKeys::new(options.env.clone(), options.fleet_store.clone());
        let cooldown_task = tasks::spawn(cooling.clone().pull());
        let providers = ProviderClient::new(options.env.clone(), cooling, options.fleet_store.broadcast().clone());
        let rate_limit_task = tasks::spawn(providers.hear_limits());
        let late_events = Arc::new(Semaphore::new(LATE_EVENTS_MAX));
        Turns(Arc::new(TurnsInner {
            options,
            providers,
            refusals: RefusedMessages::default(),
            faults,
            loops: LoopDetector::default(),
            tool_limits: ToolLimits::default(),
            histories: HistoryCache::default(),
            unanswered_charges: budget::UnansweredCharges::default(),
            headroom: budget::Headroom::default(),
            late_events,
            _cooldown_task: cooldown_task,
            _rate_limit_task: rate_limit_task,
        }))
    }

    /// How many API keys of the applied company cool down. A key that an operator has replaced does not count.
    pub fn keys_cooling(&self) -> usize {
        let keys = self.0.options.runtime.current().map(|applied| client::credentials(&applied));
        keys.iter().flatten().filter(|key| self.0.providers.cooling.has(key)).count()
    }

    /// Why a delivery gets no turn, if it only reports a post of its seat.
    pub fn echo(&self, seat: &str, delivery: &Delivery) -> Option<Echo> {
        let TurnsInner { options, loops, faults, .. } = &*self.0;
        let integration = delivery.from.strip_prefix("webhook:")?;
        let echo = loops.judge(seat, delivery)?;
        if echo == Echo::Loop {
            loops::raise_fault(faults, seat, integration);
        }
        if options.runtime.current()?.company.integrations.get(integration).is_some_and(|settings| settings.own_posts) {
            return None;
        }
        if echo == Echo::Loop {
            // An operator's replay of the dead letter gets its turn.
            loops.forget_echo(seat, delivery);
        }
        Some(echo)
    }

    /// Lets later turns know of the tool calls of a turn that was given up.
    pub(crate) async fn remember_given_up(&self, turn: GivenUp<'_, '_>) -> Result<(), AttemptStop> {
        given_up::remember(&self.0, turn).await
    }

    /// One attempt at a turn, from where its journal stands.
    pub async fn attempt(&self, attempt: TurnAttempt<'_, '_, '_>) -> Result<Outcome, AttemptStop> {
        let env = &self.0.options.env;
        let TurnAttempt { seat, conversation, deliveries, journal, spent, pace } = attempt;
        let began = env.now();
        let mut metric = AttemptMetric { outcome: AttemptStop::Fenced.name(), spent: &mut *spent };
        let work =
            Box::pin(self.0.work(TurnAttempt { seat, conversation, deliveries, journal, spent: metric.spent, pace }));
        let result = unless(seat.fenced(), work).await.unwrap_or(Err(AttemptStop::Fenced));
        let outcome_name = result.as_ref().map_or_else(AttemptStop::name, |outcome| outcome.end.name());
        metric.outcome = outcome_name;
        drop(metric);
        // An attempt that only waited gets no event, or an outage would fill the log.
        if spent.tokens > 0 || matches!(result, Ok(_) | Err(AttemptStop::Refused(_))) {
            TURN_SECONDS.observe(env.now().since(began).as_secs_f64());
            let event = self.0.event(seat, deliveries, spent, outcome_name);
            let local = self.0.options.local.clone();
            let record = async move {
                if let Err(error) = local.record_event(&event).await {
                    tracing::warn!(%error, kind = TURN_ENDED, "event_not_stored");
                }
            };
            // The database stores one event after another. Waiting for it would scatter the turns of a burst.
            match self.0.late_events.clone().try_acquire_owned() {
                Ok(permit) if pace.is_in_burst() => tasks::detach(record.map(move |()| drop(permit))),
                Ok(_) | Err(_) => record.await,
            }
        }
        result
    }
}

impl TurnsInner {
    async fn work(&self, attempt: TurnAttempt<'_, '_, '_>) -> Result<Outcome, AttemptStop> {
        let TurnAttempt { seat, pace, .. } = attempt;
        // A pause counts as soon as it is stored, also if this node has not heard of it yet.
        if !pace.is_unpaused() {
            let paused = self.options.fleet_store.pauses().dispatch(seat.handle()).await;
            match paused.or_safe_default() {
                Ok(Dispatch::Deliver) => {}
                Ok(Dispatch::Defer) => return Err(waits(Reason::Seat, "the seat is paused")),
                Err(error) => return Err(waits(Reason::Store, error)),
            }
        }
        let _running = seat.begin_turn().ok_or_else(|| waits(Reason::Seat, "the seat starts no turn now"))?;
        let applied = self.options.runtime.current().ok_or_else(|| waits(Reason::Seat, "no company is applied"))?;
        rounds::run(self, &applied, attempt).await
    }

    /// The turn for the node's own event log, without a word of its messages. The ids lead to the reply.
    fn event(&self, seat: &Seat, deliveries: &[Delivery], spent: &AttemptCost, outcome: &str) -> Event {
        let TurnOptions { env, fleet_store, .. } = &self.options;
        let handle = seat.handle();
        let AttemptCost { rounds, tokens, estimated } = spent;
        let row = EventRow {
            id: format!("evt-{:016x}", env.random()),
            kind: TURN_ENDED.to_owned(),
            source: fleet_store.node().to_owned(),
            timestamp: env.wall(),
            failed: outcome == "failed",
            summary: format!("turn of {handle} {outcome}: {rounds} rounds, {tokens} tokens"),
        };
        let payload = Payload::Turn(TurnEnded {
            seat: handle.to_owned(),
            from: deliveries.iter().map(|delivery| delivery.from.clone()).collect(),
            deliveries: deliveries.iter().map(|delivery| delivery.id.clone()).collect(),
            rounds: *rounds,
            tokens: *tokens,
            estimated_tokens: *estimated,
            outcome: outcome.to_owned(),
        });
        Event { row, payload: payload.into() }
    }
}
