//! How deliveries reach the seats of this node, and leave their inboxes.
//!
//! [`work`](Inboxes::work) runs for each held seat, from `engine/node/src/run/seat.rs`. A message passes these modules:
//!
//! | module | its step |
//! | --- | --- |
//! | `intake` | The node that gets the message stores it as a delivery, and announces it. |
//! | `listeners`, `wake` | The announcement wakes the seat's loop on its holder. |
//! | `worker`, `announced` | The loop gets a turn permit, reads the inbox, and starts a *lane* for each conversation. |
//! | `lane` | The lane skips what has an outcome, chooses the deliveries of a turn, and passes the `valve`. |
//! | `attempts`, `counts` | The attempt is counted as failed in advance, in case it kills the process. |
//! | `agent` | The agent runs the [turn](crate::turn). |
//! | `finish` | The outcome is stored, and only then the deliveries are removed. The lane closes the journal last. |
//! | `rest` | After an attempt without an outcome, the deliveries stay, and the lane waits for the next attempt. |
//!
//! Uses the slot `inbox`. Protocol: `docs/internals/delivery.md`. Tests: `inbox/tests.rs`.

mod agent;
pub mod announced;
pub mod attempts;
mod counts;
mod finish;
mod first_look;
pub mod intake;
mod lane;
mod listeners;
mod operator;
mod rest;
pub mod signature;
mod skips;
#[cfg(test)]
pub(crate) mod tests;
mod valve;
mod wake;
mod worked_seat;
mod worker;

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};
use std::time::Duration;

use coordproto::answer::{Cause, Error, Unknown};
use crewlet_state::applied::Runtime;
use crewlet_state::fleet_store::FleetStore;
pub use crewlet_state::mail::post::{Found, find};
use crewlet_state::mail::post::{SUBJECT, announce, subject};
use crewlet_state::observe::waits::Waits;
use crewlet_state::support::race::unless;
use engine::backoff::Backoff;
use engine::env::Env;
use engine::failover;
use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use tokio::sync::Notify;

pub use self::agent::{Agent, Agents};
use self::first_look::FirstLook;
use self::listeners::SeatListeners;
pub use self::operator::{discard, erase_all, remove_journal};
pub use self::skips::SkipLog;
pub use self::wake::{InboxWaker, listen};
use self::worked_seat::WorkedSeat;
use self::worker::InboxWorker;
use crate::seats::Seat;
use crate::turn::TurnPermits;

/// The shortest and the longest time between two requests for the seats that have deliveries.
pub const ASK_AFTER: (Duration, Duration) = (Duration::from_secs(30), Duration::from_secs(45));

/// The first wait when that request has failed after a reconnect.
const RETRY_AFTER_RECONNECT: Duration = Duration::from_millis(250);

/// The subject on which stored webhooks are announced to the node that verifies them.
pub const HOOKS: &str = "hooks";

/// The inboxes of the seats that this node holds. Clones share them.
#[derive(Clone)]
pub struct Inboxes(Arc<InboxesInner>);

struct InboxesInner {
    env: Env,
    fleet_store: FleetStore,
    runtime: Runtime,
    waits: Waits,
    /// Limits the turns of all seats to `node.max_concurrent`.
    permits: TurnPermits,
    /// Wakes the loops of this node's seats, by handle.
    wakers: Mutex<BTreeMap<String, Weak<InboxWaker>>>,
    first_look: FirstLook,
    listeners: SeatListeners,
    skips: SkipLog,
    clock: valve::ValveClock,
}

impl Inboxes {
    /// The inboxes of a node that holds no seat yet. At most `max_concurrent` turns run at once, and the others wait.
    ///
    /// It records in `waits` why deliveries wait, and in `skips` which ones get no turn.
    pub fn new(
        env: Env,
        fleet_store: FleetStore,
        runtime: Runtime,
        max_concurrent: usize,
        waits: Waits,
        skips: SkipLog,
    ) -> Inboxes {
        let clock_env = env.clone();
        let clock_store = fleet_store.clone();
        Inboxes(Arc::new(InboxesInner {
            env,
            fleet_store,
            runtime,
            waits,
            permits: TurnPermits::new(max_concurrent),
            wakers: Mutex::default(),
            first_look: FirstLook::default(),
            listeners: SeatListeners::default(),
            skips,
            clock: Box::new(move || clock_store.time(&clock_env)),
        }))
    }

    /// Gives a held seat its deliveries, until the node gives the seat up.
    ///
    /// After a voluntary end it finishes the running turns. After a fenced one it drops them at once.
    // A future is compiled by the crate that erases its type. This one is optimised for speed, and the node's crate is not.
    #[inline(never)]
    pub fn work_with_agents<'a>(&'a self, seat: &'a Seat, agents: &'a Agents) -> BoxFuture<'a, ()> {
        Box::pin(self.work(seat, agents))
    }

    /// As [`Inboxes::work_with_agents`], with any agent.
    pub async fn work(&self, seat: &Seat, agent: &impl Agent) {
        let InboxesInner { env, fleet_store, runtime, waits, wakers, listeners, .. } = &*self.0;
        let waker = Arc::new(InboxWaker::default());
        let company_seats = runtime.current().map_or(0, |applied| applied.company.roles.len());
        wakers.lock().insert(seat.handle().to_owned(), Arc::downgrade(&waker));
        let held = WorkedSeat::new(&self.0, seat);
        let mut worker = InboxWorker::new(&held, &waker);
        tokio::select! {
            biased;
            () = seat.fenced() => {}
            () = worker.run(agent) => {}
            () = listeners.listen(env, fleet_store, seat.handle(), &waker, company_seats) => {}
        }
        waits.forget(seat.handle());
        held.counts.take_back_interrupted(env);
    }

    /// Wakes the seats whose deliveries were not announced, because a message was lost. It never ends.
    ///
    /// It costs at most two requests a minute, one after a reconnect or a signal of `lossy`, and none without seats.
    pub async fn run(&self, lossy: &Notify) {
        let InboxesInner { env, fleet_store, .. } = &*self.0;
        let mut reconnects = fleet_store.broadcast().reconnects();
        // `Some` from a reconnect to the next reply. The lost member may have led the inbox, so
        // the first requests may fail.
        let mut retry: Option<Backoff> = None;
        loop {
            let due = async {
                match &mut retry {
                    Some(retry) => retry.wait(env).await,
                    None => {
                        let (shortest, longest) = ASK_AFTER;
                        let interval = shortest + env.jitter(longest - shortest);
                        env.sleep(fleet_store.bursts().align(interval)).await;
                    }
                }
            };
            let has_reconnected = unless(reconnects.next(), unless(lossy.notified(), due)).await.is_none();
            if has_reconnected {
                retry = Some(Backoff::new(RETRY_AFTER_RECONNECT, ASK_AFTER.0));
            }
            if fleet_store.is_overloaded() {
                // The reply names every delivery of the fleet, so it is largest now.
                env.sleep(ASK_AFTER.1 + env.jitter(ASK_AFTER.1)).await;
            }
            match self.wake_waiting_seats().await {
                Ok(()) => retry = None,
                Err(unknown) => tracing::debug!(%unknown, "inbox_not_heard"),
            }
        }
    }

    /// Wakes each seat of this node that has a delivery.
    async fn wake_waiting_seats(&self) -> Result<(), Unknown> {
        let InboxesInner { fleet_store, wakers, .. } = &*self.0;
        let held: Vec<(String, Arc<InboxWaker>)> = {
            let mut wakers = wakers.lock();
            wakers.retain(|_, waker| waker.strong_count() > 0);
            wakers.iter().filter_map(|(handle, waker)| Some((handle.clone(), waker.upgrade()?))).collect()
        };
        if held.is_empty() {
            return Ok(());
        }
        let waiting = match engine::Priority::Listing.run(fleet_store.inbox().seats_waiting()).await {
            Ok(waiting) => Some(waiting),
            // If more deliveries wait than one answer can name, each seat looks by itself.
            Err(Unknown { cause: Cause::TooMany { .. }, .. }) => None,
            Err(unknown) => return Err(unknown),
        };
        for (handle, waker) in held {
            if waiting.as_ref().is_none_or(|waiting| waiting.contains(&handle)) {
                waker.wake(None);
            }
        }
        Ok(())
    }
}

/// Puts a dead letter back into its seat's inbox. Returns whether there was one.
///
/// # Errors
/// An empty or too long handle or id, before anything is sent. Unknown: call it again.
pub async fn replay(fleet_store: &FleetStore, seat: &str, id: &str) -> Result<bool, Error> {
    let was_dead_letter = failover::by_quorum(fleet_store.inbox().replay(seat, id)).await?;
    announce(fleet_store, &subject(seat), None).await;
    Ok(was_dead_letter)
}
