//! Why the deliveries of this node's seats wait, and which ones run. Tests: in this file.

use std::collections::BTreeMap;
use std::sync::Arc;

use coordproto::wait::{Reason, Wait};
use engine::env::Env;
use parking_lot::Mutex;

/// The waits of the seats that this node holds. Clones share them.
#[derive(Clone)]
pub(crate) struct Waits {
    env: Env,
    seats: Arc<Mutex<BTreeMap<String, Wait>>>,
    running: Arc<Mutex<BTreeMap<String, Vec<String>>>>,
}

impl Waits {
    pub(crate) fn new(env: Env) -> Waits {
        Waits { env, seats: Arc::default(), running: Arc::default() }
    }

    /// Says why a seat's deliveries wait. Each failed attempt says it again.
    pub(crate) fn set(&self, seat: &str, reason: Reason, why: &str) {
        let mut seats = self.seats.lock();
        let since = seats.get(seat).filter(|wait| wait.reason == reason).map(|wait| wait.since);
        seats.insert(seat.to_owned(), Wait::new(reason, why.to_owned(), since.unwrap_or_else(|| self.env.wall())));
    }

    /// Ends the wait of a seat: it made progress, its inbox is empty, or the node gave it up.
    pub(crate) fn clear(&self, seat: &str) {
        self.seats.lock().remove(seat);
    }

    /// Why a seat's deliveries wait, if the node knows a reason.
    pub(crate) fn of(&self, seat: &str) -> Option<Wait> {
        self.seats.lock().get(seat).cloned()
    }

    /// Says which deliveries the seat's turn works now. Empty: no turn runs.
    pub(crate) fn run(&self, seat: &str, ids: Vec<String>) {
        let mut running = self.running.lock();
        if ids.is_empty() {
            running.remove(seat);
        } else {
            running.insert(seat.to_owned(), ids);
        }
    }
}
