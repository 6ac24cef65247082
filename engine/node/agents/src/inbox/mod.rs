//! How deliveries reach the seats of this node, and leave their inboxes.
//!
//! [`work`](Inboxes::work) is the loop of one held seat, in `worker.rs`. Uses the slot `inbox`, whose
//! deliveries are records: `docs/internals/delivery.md`. Tests: `inbox/tests.rs`.

mod agent;
pub mod announced;
pub mod attempts;
mod counts;
mod fate;
mod finish;
mod first_look;
mod held;
pub mod intake;
mod lane;
mod listeners;
mod rest;
pub mod signature;
mod skips;
#[cfg(test)]
pub(crate) mod tests;
mod valve;
mod wake;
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
use parking_lot::Mutex;
use tokio::sync::Notify;

pub use self::agent::{Agent, Agents};
pub use self::fate::{discard, erase_all, remove_journal};
use self::first_look::FirstLook;
use self::held::WorkedSeat;
use self::listeners::SeatListeners;
pub use self::skips::SkipLog;
pub use self::wake::{InboxWaker, listen};
use self::worker::InboxWorker;
use crate::seats::Seat;
use crate::turn::TurnPermits;

/// The shortest and the longest time between two requests for the seats that have deliveries.
pub const ASK_AFTER: (Duration, Duration) = (Duration::from_secs(30), Duration::from_secs(45));

/// The first wait when that request has failed after a reconnect.
const RETRY_AFTER_RECONNECT: Duration = Duration::from_millis(250);

/// Where the node that verifies webhooks hears of new ones.
pub const HOOKS: &str = "hooks";

/// The inboxes of the seats that this node holds. Clones share them.
#[derive(Clone)]
pub struct Inboxes(Arc<InboxesInner>);

struct InboxesInner {
    env: Env,
    fleet_store: FleetStore,
    runtime: Runtime,
    waits: Waits,
    places: TurnPermits,
    /// Wakes the loops of this node's seats, by handle.
    seats: Mutex<BTreeMap<String, Weak<InboxWaker>>>,
    first_look: FirstLook,
    listeners: SeatListeners,
    skips: SkipLog,
    clock: valve::ValveClock,
}

impl Inboxes {
    /// The inboxes of a node that holds no seat yet. At most `max_concurrent` turns run at once, and the others wait.
    ///
    /// Says in `waits` why deliveries wait, and in `skips` which get no turn.
    pub fn new(
        env: Env,
        fleet_store: FleetStore,
        runtime: Runtime,
        max_concurrent: usize,
        waits: Waits,
        skips: SkipLog,
    ) -> Inboxes {
        let places = TurnPermits::new(max_concurrent);
        let (seats, first_look, listeners) = Default::default();
        let wall = env.clone();
        let fleet = fleet_store.clone();
        let clock = Box::new(move || fleet.time(&wall));
        Inboxes(Arc::new(InboxesInner {
            env,
            fleet_store,
            runtime,
            waits,
            places,
            seats,
            first_look,
            listeners,
            skips,
            clock,
        }))
    }

    /// Gives a held seat its deliveries, until the node gives the seat up.
    ///
    /// After a voluntary end it finishes the running turns. After a fenced one it drops them at once.
    pub async fn work(&self, seat: &Seat, agent: &impl Agent) {
        let InboxesInner { env, fleet_store, runtime, waits, seats, listeners, .. } = &*self.0;
        let wake = Arc::new(InboxWaker::default());
        let company = runtime.current().map_or(0, |applied| applied.company.roles.len());
        seats.lock().insert(seat.handle().to_owned(), Arc::downgrade(&wake));
        let held = WorkedSeat::new(&self.0, seat);
        let mut worker = InboxWorker::new(&held, &wake);
        tokio::select! {
            biased;
            () = seat.fenced() => {}
            () = worker.run(agent) => {}
            () = listeners.listen(env, fleet_store, seat.handle(), &wake, company) => {}
        }
        waits.forget(seat.handle());
        held.counts.spare_cut_off(env);
    }

    /// Wakes the seats whose deliveries were not announced, because a message was lost. It never ends.
    ///
    /// It costs at most two requests a minute, one after a reconnect or a signal of `lossy`, and none without seats.
    pub async fn run(&self, lossy: &Notify) {
        let InboxesInner { env, fleet_store, .. } = &*self.0;
        let mut reconnects = fleet_store.broadcast().reconnects();
        // `Some` from a reconnect to the next answer. The broker that was lost may have led the inbox.
        let mut retry: Option<Backoff> = None;
        loop {
            let due = async {
                match &mut retry {
                    Some(retry) => retry.wait(env).await,
                    None => {
                        env.sleep(fleet_store.bursts().align(ASK_AFTER.0 + env.jitter(ASK_AFTER.1 - ASK_AFTER.0))).await
                    }
                }
            };
            if unless(reconnects.next(), unless(lossy.notified(), due)).await.is_none() {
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
        let InboxesInner { fleet_store, seats, .. } = &*self.0;
        let held: Vec<(String, Arc<InboxWaker>)> = {
            let mut seats = seats.lock();
            seats.retain(|_, wake| wake.strong_count() > 0);
            seats.iter().filter_map(|(handle, wake)| Some((handle.clone(), wake.upgrade()?))).collect()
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
        for (handle, wake) in held {
            if waiting.as_ref().is_none_or(|waiting| waiting.contains(&handle)) {
                wake.tell(None);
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
    let is_there = failover::by_quorum(fleet_store.inbox().replay(seat, id)).await?;
    announce(fleet_store, &subject(seat), None).await;
    Ok(is_there)
}
