//! One run of a seat's agent: the waiting deliveries go in, and a reply comes out.
//!
//! A turn takes the applied company once, and builds everything from it. Uses [`crate::runtime`], [`crate::mcp`] and a
//! chat-completions provider. Tests: `turn/tests`, and in each file.

mod budget;
mod client;
mod cooling;
mod given_up;
mod history;
mod journal;
mod loops;
mod pace;
mod places;
mod prompt;
mod refusals;
mod requests;
mod rounds;
mod size;
#[cfg(test)]
pub(crate) mod tests;
mod toolbox;

use std::fmt::Display;
use std::sync::Arc;
use std::time::Duration;

use coordproto::answer::Error;
use coordproto::record::conversation::ConversationKey;
use coordproto::record::delivery::Delivery;
use coordproto::record::outcome::Outcome;
use coordproto::wait::Reason;
use engine::env::Env;
use engine::safe_default::OrSafeDefault;
use engine::slots::budgets::Refused;
use engine::slots::pauses::Dispatch;
use engine::tasks::{self, Task};
use futures_util::FutureExt;
use tokio::sync::Semaphore;

pub(crate) use self::budget::shows_room;
use self::client::Client;
use self::cooling::Cooling;
pub(crate) use self::given_up::GivenUp;
use self::history::Histories;
pub(crate) use self::journal::{Journal, SharedHead};
pub(crate) use self::loops::Echo;
use self::loops::Loops;
pub(crate) use self::pace::{Mark, Pace};
pub(crate) use self::places::{Place, Places};
use self::refusals::{Refusals, ToolLimits};
use crate::api::payload::{Payload, TurnEnded};
use crate::local::{Event, EventRow, Local, TURN_ENDED};
use crate::mcp::Servers;
use crate::observe::faults::Faults;
use crate::observe::metrics::node::{TURN_SECONDS, TURN_TOKENS, TURNS};
use crate::plane::{Plane, on};
use crate::runtime::Runtime;
use crate::seats::Seat;
use crate::support::race::unless;

/// How many events may wait for the database after their turns. A slow disk then slows the turns.
const LATE_EVENTS_MAX: usize = 1024;

/// Why an attempt stopped before its turn had an outcome.
#[derive(Debug)]
pub(crate) enum Stop {
    /// Something that the turn needs is away. The deliveries wait, at no cost.
    Waits(Reason, String),
    /// The same, but these deliveries may be the cause, so other conversations go on. It has a long wait that the provider stated.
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

impl Stop {
    fn name(&self) -> &'static str {
        match self {
            Stop::Waits(..) | Stop::Aside(..) | Stop::Overtaken => "deferred",
            Stop::NoBudget(_) => "no_budget",
            Stop::Refused(_) | Stop::Failed { .. } => "failed",
            Stop::Fenced => "fenced",
        }
    }
}

impl From<Error> for Stop {
    fn from(error: Error) -> Stop {
        waits(Reason::Store, error)
    }
}

/// Whether this node still holds the seat.
fn is_held(seat: &Seat) -> Result<(), Stop> {
    if seat.is_fenced() { Err(Stop::Fenced) } else { Ok(()) }
}

fn waits(reason: Reason, why: impl Display) -> Stop {
    Stop::Waits(reason, why.to_string())
}

/// What turns work with.
pub(crate) struct Options {
    /// The clock and the randomness.
    pub(crate) env: Env,
    /// The fleet's coordination store.
    pub(crate) plane: Plane,
    /// The node's own database, for events.
    pub(crate) local: Local,
    /// The applied company.
    pub(crate) runtime: Runtime,
    /// The MCP servers of the node.
    pub(crate) servers: Servers,
}

/// Runs the agents of a node's seats. Clones share it.
#[derive(Clone)]
pub(crate) struct Turns(Arc<Shared>);

struct Shared {
    options: Options,
    providers: Client,
    refusals: Refusals,
    faults: Faults,
    loops: Loops,
    tool_limits: ToolLimits,
    histories: Histories,
    budget_doubts: budget::Doubts,
    headroom: budget::Headroom,
    late_events: Arc<Semaphore>,
    _pull: Task<()>,
    _limits: Task<()>,
}

/// One attempt at a turn.
pub(crate) struct Attempt<'a, 'j, 'p> {
    pub(crate) seat: &'a Seat,
    /// The conversation of all its deliveries.
    pub(crate) conversation: Option<&'a ConversationKey>,
    pub(crate) deliveries: &'a [Delivery],
    pub(crate) journal: &'a mut Journal<'j>,
    pub(crate) spent: &'a mut Spent,
    pub(crate) pace: &'a Pace<'p>,
}

/// What an attempt has cost so far.
#[derive(Default)]
pub(crate) struct Spent {
    rounds: u64,
    tokens: u64,
    /// Those of `tokens` that the provider may have counted in an answer that did not come.
    pub(crate) estimated: u64,
}

/// Counts an attempt in the metrics when it is dropped. The loss of a seat drops an attempt before it can return.
struct Counted<'a> {
    outcome: &'static str,
    spent: &'a mut Spent,
}

impl Drop for Counted<'_> {
    fn drop(&mut self) {
        TURNS.add(&[self.outcome], 1);
        TURN_TOKENS.add(&[], self.spent.tokens);
    }
}

impl Turns {
    /// Starts to follow the credentials and the rate limits that other nodes report.
    pub(crate) fn new(faults: Faults, options: Options) -> Turns {
        let cooling = Cooling::new(options.env.clone(), options.plane.clone());
        let pull = tasks::spawn(cooling.clone().pull());
        let providers = Client::new(options.env.clone(), cooling, options.plane.broadcast().clone());
        let limits = tasks::spawn(providers.hear_limits());
        let (refusals, histories, budget_doubts, headroom) = Default::default();
        let late_events = Arc::new(Semaphore::new(LATE_EVENTS_MAX));
        Turns(Arc::new(Shared {
            options,
            providers,
            refusals,
            faults,
            loops: Loops::default(),
            tool_limits: ToolLimits::default(),
            histories,
            budget_doubts,
            headroom,
            late_events,
            _pull: pull,
            _limits: limits,
        }))
    }

    /// How many API keys of the applied company cool down. A key that an operator has replaced does not count.
    pub(crate) fn keys_cooling(&self) -> usize {
        let keys = self.0.options.runtime.current().map(|applied| client::credentials(&applied));
        keys.iter().flatten().filter(|key| self.0.providers.cooling.has(key)).count()
    }

    /// Why a delivery gets no turn, if it only reports a post of its seat.
    pub(crate) fn echo(&self, seat: &str, delivery: &Delivery) -> Option<Echo> {
        let Shared { options, loops, faults, .. } = &*self.0;
        let name = delivery.from.strip_prefix("webhook:")?;
        let echo = loops.judge(seat, delivery)?;
        if echo == Echo::Loop {
            loops::raise_fault(faults, seat, name);
        }
        if options.runtime.current()?.company.integrations.get(name).is_some_and(|it| it.own_posts) {
            return None;
        }
        if echo == Echo::Loop {
            // An operator's replay of the dead letter gets its turn.
            loops.forget_echo(seat, delivery);
        }
        Some(echo)
    }

    /// Lets later turns know of the tool calls of a turn that was given up.
    pub(crate) async fn remember_given_up(&self, turn: GivenUp<'_, '_>) -> Result<(), Stop> {
        given_up::remember(&self.0, turn).await
    }

    /// One attempt at a turn, from where its journal stands.
    pub(crate) async fn attempt(&self, attempt: Attempt<'_, '_, '_>) -> Result<Outcome, Stop> {
        let env = &self.0.options.env;
        let Attempt { seat, conversation, deliveries, journal, spent, pace } = attempt;
        let began = env.now();
        let mut counted = Counted { outcome: Stop::Fenced.name(), spent: &mut *spent };
        let work =
            Box::pin(self.0.work(Attempt { seat, conversation, deliveries, journal, spent: counted.spent, pace }));
        let ended = unless(seat.fenced(), work).await.unwrap_or(Err(Stop::Fenced));
        let name = ended.as_ref().map_or_else(Stop::name, |outcome| outcome.end.name());
        counted.outcome = name;
        drop(counted);
        if spent.tokens > 0 || matches!(ended, Ok(_) | Err(Stop::Refused(_))) {
            TURN_SECONDS.observe(env.now().since(began).as_secs_f64());
            let event = self.0.event(seat, deliveries, spent, name);
            let local = self.0.options.local.clone();
            let record = async move {
                if let Err(error) = local.record_event(&event).await {
                    tracing::warn!(%error, kind = TURN_ENDED, "event_not_stored");
                }
            };
            // The database stores one event after another, which would scatter a burst.
            match self.0.late_events.clone().try_acquire_owned() {
                Ok(place) if pace.is_in_burst() => tasks::detach(record.map(move |()| drop(place))),
                Ok(_) | Err(_) => record.await,
            }
        }
        ended
    }
}

impl Shared {
    async fn work(&self, attempt: Attempt<'_, '_, '_>) -> Result<Outcome, Stop> {
        let Attempt { seat, pace, .. } = attempt;
        // A pause counts as soon as it is stored, also if this node has not heard of it yet.
        if !pace.is_unpaused() {
            let paused = on!(&self.options.plane, store => store.pauses().dispatch(seat.handle()).await);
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
    fn event(&self, seat: &Seat, deliveries: &[Delivery], spent: &Spent, outcome: &str) -> Event {
        let Options { env, plane, .. } = &self.options;
        let handle = seat.handle();
        let Spent { rounds, tokens, estimated } = spent;
        let row = EventRow {
            id: format!("evt-{:016x}", env.random()),
            kind: TURN_ENDED.to_owned(),
            source: on!(plane, store => store.node().to_owned()),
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
