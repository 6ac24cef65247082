//! Whether this node may have missed the message about an activation.
//!
//! Turns ask, and the control plane answers with a poll: see `engine/node/src/control/confirm.rs`. Tests: `engine/node/src/control/tests/confirm.rs`.

use std::fmt;

use engine::broadcast::Broadcast;
use tokio::sync::watch;

/// Counts of the events in which a message can be lost. They only grow.
#[derive(Clone, Copy, Debug, Default)]
pub struct Signs {
    /// Lost connections.
    losses: u64,
    /// Requests without a reply. A broker that is cut off from its cluster keeps its clients' connections.
    silences: u64,
}

impl Signs {
    fn max(self, other: Signs) -> Signs {
        Signs { losses: self.losses.max(other.losses), silences: self.silences.max(other.silences) }
    }
}

#[derive(Default)]
struct State {
    /// The node's connection. `None` while no control plane answers.
    connection: Option<Broadcast>,
    /// Failed reads of the pointer.
    unread: u64,
    /// The newest signs that a turn waits for.
    asked: Signs,
    /// The signs that hold no turn any more.
    settled: Signs,
    /// Whether the last wait ended at its limit. Then only a lost connection holds turns, so that a lasting fault holds them once.
    overdue: bool,
}

impl State {
    fn signs(&self) -> Signs {
        let Some(connection) = &self.connection else { return Signs::default() };
        Signs { losses: connection.losses(), silences: connection.timeouts() + self.unread }
    }

    fn holds(&self, signs: Signs) -> bool {
        let is_new = signs.losses > self.settled.losses || !self.overdue && signs.silences > self.settled.silences;
        self.connection.is_some() && is_new
    }
}

/// The doubts of one node. Clones share them.
#[derive(Clone, Default)]
pub struct Doubts(watch::Sender<State>);

impl fmt::Debug for Doubts {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Doubts").field(&self.signs()).finish()
    }
}

/// Turns wait for the control plane while this lives.
pub struct Answering<'a>(&'a Doubts);

impl Drop for Answering<'_> {
    fn drop(&mut self) {
        self.0.0.send_replace(State::default());
    }
}

impl Doubts {
    /// Begins to count the signs of a connection.
    pub fn answer(&self, connection: Broadcast) -> Answering<'_> {
        self.0.send_modify(|state| state.connection = Some(connection));
        Answering(self)
    }

    /// The signs up to now.
    pub fn signs(&self) -> Signs {
        self.0.borrow().signs()
    }

    /// Counts a failed read of the pointer.
    pub fn unread(&self) {
        self.0.send_modify(|state| state.unread += 1);
    }

    /// Asks for a poll if a sign is new, and waits for its result.
    pub(super) async fn clear(&self) {
        let signs = self.signs();
        if self.0.borrow().holds(signs) {
            self.0.send_modify(|state| state.asked = state.asked.max(signs));
            self.settled(signs).await;
        }
    }

    /// Waits until a turn asks for a poll. Returns the signs that it waits for.
    pub async fn asked(&self) -> Signs {
        self.until(|state| state.holds(state.asked)).await;
        self.0.borrow().asked
    }

    /// Waits until these signs hold no turn.
    pub async fn settled(&self, signs: Signs) {
        self.until(|state| !state.holds(signs)).await;
    }

    /// Records that a poll, which began after these signs, has dealt with the pointer.
    pub fn settle(&self, signs: Signs) {
        self.0.send_modify(|state| (state.settled, state.overdue) = (state.settled.max(signs), false));
    }

    /// Lets the turns that wait for these signs run without a poll.
    pub fn give_up(&self, signs: Signs) {
        self.0.send_modify(|state| (state.settled, state.overdue) = (state.settled.max(signs), true));
    }

    async fn until(&self, is_so: impl FnMut(&State) -> bool) {
        // The sender lives as long as this handle.
        drop(self.0.subscribe().wait_for(is_so).await);
    }
}
