//! Why the deliveries of this node's seats wait, and which ones run.
//!
//! The one source for `/health`, the node's presence, `explain seat`, a metric and the log. Tests: `waits/tests.rs`.

mod causes;
pub(crate) mod holder;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::sync::Arc;

use coordproto::record::status::cut;
use coordproto::wait::{Group, Reason, SeatWork, Wait};
use engine::env::Env;
use parking_lot::Mutex;
use tokio::sync::watch;

use self::causes::{Causes, Key};

/// The longest cause that is kept for a seat.
const WHY_BYTES_MAX: usize = 2000;

/// The waits of the seats that this node holds. Clones share them.
#[derive(Clone)]
pub(crate) struct Waits {
    env: Env,
    state: Arc<Mutex<State>>,
    changes: watch::Sender<()>,
}

#[derive(Default)]
struct State {
    seats: BTreeMap<String, (Wait, Key)>,
    causes: Causes,
    running: BTreeMap<String, Vec<String>>,
}

impl Waits {
    pub(crate) fn new(env: Env) -> Waits {
        Waits { env, state: Arc::default(), changes: watch::Sender::new(()) }
    }

    /// Says why a seat's deliveries wait. Each failed attempt says it again.
    pub(crate) fn set(&self, seat: &str, reason: Reason, why: &str) {
        let why = &*cut(why, WHY_BYTES_MAX);
        let (key, now) = (Key::of(seat, reason, why), self.env.now());
        let mut state = self.state.lock();
        let since = state.seats.get(seat).filter(|(wait, _)| wait.reason == reason).map(|(wait, _)| wait.since);
        let wait = Wait::new(reason, why.to_owned(), since.unwrap_or_else(|| self.env.wall()));
        match state.seats.insert(seat.to_owned(), (wait.clone(), key.clone())) {
            Some((_, before)) if before == key => return,
            Some((_, before)) => state.causes.remove(&before, seat, now),
            None => {}
        }
        let is_new = state.causes.add(&key, seat, &wait, now);
        self.changes.send_replace(());
        drop(state);
        if is_new {
            log(seat, reason, why);
        }
    }

    /// Ends the wait of a seat: it made progress, its inbox is empty, or the node gave it up. A seat at its cap makes progress
    /// in every window, so that wait stays.
    pub(crate) fn clear(&self, seat: &str) {
        self.clear_if(seat, |reason| reason != Reason::Rate);
    }

    /// Ends the wait of a seat for its cap.
    pub(crate) fn clear_rate(&self, seat: &str) {
        self.clear_if(seat, |reason| reason == Reason::Rate);
    }

    fn clear_if(&self, seat: &str, ends: impl Fn(Reason) -> bool) {
        let mut state = self.state.lock();
        if state.seats.get(seat).is_some_and(|(wait, _)| ends(wait.reason))
            && let Some((_, key)) = state.seats.remove(seat)
        {
            state.causes.remove(&key, seat, self.env.now());
            self.changes.send_replace(());
        }
    }

    /// Why a seat's deliveries wait, if the node knows a reason.
    pub(crate) fn of(&self, seat: &str) -> Option<Wait> {
        self.state.lock().seats.get(seat).map(|(wait, _)| wait.clone())
    }

    /// Says which deliveries the seat's turn works now. Empty: no turn runs.
    pub(crate) fn run(&self, seat: &str, ids: Vec<String>) {
        let running = &mut self.state.lock().running;
        if ids.is_empty() {
            running.remove(seat);
        } else {
            running.insert(seat.to_owned(), ids);
        }
    }

    /// The waiting seats by their cause, in a few kilobytes for any number of seats.
    pub(crate) fn groups(&self) -> Vec<Group> {
        self.state.lock().causes.groups()
    }

    /// How many seats wait for each reason that has any.
    pub(crate) fn counts(&self) -> BTreeMap<Reason, usize> {
        let mut counts = self.state.lock().causes.counts().clone();
        counts.retain(|_, count| *count > 0);
        counts
    }

    /// Signals each change of [`groups`](Waits::groups).
    pub(crate) fn changes(&self) -> watch::Receiver<()> {
        self.changes.subscribe()
    }

    fn work(&self, seat: &str) -> SeatWork {
        let mut work = SeatWork::default();
        work.running = self.state.lock().running.get(seat).cloned().unwrap_or_default();
        work.wait = self.of(seat);
        work
    }
}

fn log(seat: &str, kind: Reason, why: &str) {
    let reason = kind.name();
    if kind.needs_operator() {
        tracing::error!(seat, reason, why, "seats_blocked");
    } else if matches!(kind, Reason::Seat | Reason::Rate) {
        tracing::info!(seat, reason, why, "seats_waiting");
    } else {
        tracing::warn!(seat, reason, why, "seats_waiting");
    }
}
