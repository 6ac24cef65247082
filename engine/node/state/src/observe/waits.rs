//! Why the deliveries of this node's seats wait, and which ones run.
//!
//! The one source for `/health`, the node's presence, `explain seat`, a metric and the log. Tests: `waits/tests.rs`.

mod causes;
pub mod holder;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::sync::Arc;

use coordproto::record::status::cut;
use engine::env::Env;
use nodeproto::lanes::Lane;
use nodeproto::wait::{Group, Reason, SeatWork, Wait};
use parking_lot::Mutex;
use tokio::sync::watch;

use self::causes::{Causes, Key};

/// The longest cause that is kept for a seat.
const WHY_BYTES_MAX: usize = 2000;

/// The waits of the seats that this node holds. Clones share them.
#[derive(Clone)]
pub struct Waits {
    env: Env,
    state: Arc<Mutex<State>>,
    changes: watch::Sender<()>,
}

#[derive(Default)]
struct State {
    seats: BTreeMap<String, (Wait, Key)>,
    causes: Causes,
    running: BTreeMap<String, Vec<String>>,
    /// By seat, the lanes that wait. One that holds no other lane has its oldest delivery.
    lanes: BTreeMap<String, BTreeMap<Lane, LaneWait>>,
}

type LaneWait = (Option<String>, Wait);

impl Waits {
    pub fn new(env: Env) -> Waits {
        Waits { env, state: Arc::default(), changes: watch::Sender::new(()) }
    }

    /// Says why a seat's deliveries wait. Each failed attempt says it again.
    pub fn set(&self, seat: &str, reason: Reason, why: &str) {
        self.show(seat, self.after(self.of(seat), reason, why));
    }

    /// As [`Waits::set`], for one lane. The seat shows this wait whenever it has no other, until [`Waits::end_lane`].
    pub fn set_lane(&self, seat: &str, lane: &Lane, oldest: Option<String>, reason: Reason, why: &str) {
        let earlier = self.take_lane(seat, lane).or_else(|| self.of(seat).filter(|_| oldest.is_none()));
        let wait = self.after(earlier, reason, why);
        self.state.lock().lanes.entry(seat.to_owned()).or_default().insert(lane.clone(), (oldest, wait.clone()));
        self.show(seat, wait);
    }

    /// Lets the seat's next progress end the wait of a lane.
    pub fn take_lane(&self, seat: &str, lane: &Lane) -> Option<Wait> {
        Some(self.state.lock().lanes.get_mut(seat)?.remove(lane)?.1)
    }

    pub fn end_lane(&self, seat: &str, lane: &Lane) {
        if self.take_lane(seat, lane).is_some_and(|wait| self.of(seat) == Some(wait)) {
            self.clear(seat);
        }
    }

    /// The node has given the seat up.
    pub fn forget(&self, seat: &str) {
        self.state.lock().lanes.remove(seat);
        self.clear_if(seat, |_| true);
        self.run(seat, Vec::new());
    }

    /// A wait that keeps the beginning of an earlier one with its reason.
    fn after(&self, earlier: Option<Wait>, reason: Reason, why: &str) -> Wait {
        let since = earlier.filter(|wait| wait.reason == reason).map_or_else(|| self.env.wall(), |wait| wait.since);
        Wait::new(reason, cut(why, WHY_BYTES_MAX).into_owned(), since)
    }

    fn show(&self, seat: &str, wait: Wait) {
        let key = Key::of(seat, wait.reason, &wait.why);
        let now = self.env.now();
        let mut state = self.state.lock();
        match state.seats.insert(seat.to_owned(), (wait.clone(), key.clone())) {
            Some((_, before)) if before == key => return,
            Some((_, before)) => state.causes.remove(&before, seat, now),
            None => {}
        }
        let is_new = state.causes.add(&key, seat, &wait, now);
        self.changes.send_replace(());
        drop(state);
        if is_new {
            log(seat, wait.reason, &wait.why);
        }
    }

    /// Ends the wait of a seat: it made progress, its inbox is empty, or the node gave it up. A seat at its cap makes progress
    /// in every window, so that wait stays.
    pub fn clear(&self, seat: &str) {
        self.clear_if(seat, |reason| reason != Reason::Rate);
    }

    /// Ends the wait of a seat for its cap.
    pub fn clear_rate(&self, seat: &str) {
        self.clear_if(seat, |reason| reason == Reason::Rate);
    }

    pub fn clear_if(&self, seat: &str, ends: impl Fn(Reason) -> bool) {
        let mut state = self.state.lock();
        if !state.seats.get(seat).is_some_and(|(wait, _)| ends(wait.reason)) {
            return;
        }
        let lanes = state.lanes.get(seat).into_iter().flat_map(BTreeMap::values);
        if let Some((_, wait)) = lanes.min_by_key(|(oldest, _)| oldest.is_some()).cloned() {
            drop(state);
            self.show(seat, wait);
        } else if let Some((_, key)) = state.seats.remove(seat) {
            state.causes.remove(&key, seat, self.env.now());
            self.changes.send_replace(());
        }
    }

    /// Why a seat's deliveries wait, if the node knows a reason.
    pub fn of(&self, seat: &str) -> Option<Wait> {
        self.state.lock().seats.get(seat).map(|(wait, _)| wait.clone())
    }

    /// Says which deliveries the seat's turns work now. Empty: no turn runs.
    pub fn run(&self, seat: &str, ids: Vec<String>) {
        let running = &mut self.state.lock().running;
        if ids.is_empty() {
            running.remove(seat);
        } else {
            running.insert(seat.to_owned(), ids);
        }
    }

    /// The waiting seats by their cause, in a few kilobytes for any number of seats.
    pub fn groups(&self) -> Vec<Group> {
        self.state.lock().causes.groups()
    }

    /// How many seats wait for each reason that has any.
    pub fn counts(&self) -> BTreeMap<Reason, usize> {
        let mut counts = self.state.lock().causes.counts().clone();
        counts.retain(|_, count| *count > 0);
        counts
    }

    /// Signals each change of [`groups`](Waits::groups).
    pub fn changes(&self) -> watch::Receiver<()> {
        self.changes.subscribe()
    }

    fn work(&self, seat: &str) -> SeatWork {
        let state = self.state.lock();
        let lanes = state.lanes.get(seat).cloned().unwrap_or_default();
        SeatWork {
            running: state.running.get(seat).cloned().unwrap_or_default(),
            wait: state.seats.get(seat).map(|(wait, _)| wait.clone()),
            aside: lanes.into_values().filter_map(|(oldest, wait)| Some((oldest?, wait))).collect(),
            held_back: None,
        }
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
