//! A seat that this node holds, as its deliveries and turns see it.
//!
//! The host blocks and ends the seat, and its turns read the result. Uses nothing else of the node. Tests: in this
//! file.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use tokio::sync::watch;

/// A seat that this node holds. Clones share it.
#[derive(Clone, Debug)]
pub struct Seat(Arc<SharedSeat>);

#[derive(Debug)]
struct SharedSeat {
    handle: String,
    token: u64,
    state: watch::Sender<State>,
    /// How many turns run. It changes only under the lock of `state`.
    turns: AtomicUsize,
}

/// Why no turn of a seat may start now. Each reason is lifted by what set it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Block {
    /// A person paused the seat, or the pauses are not known yet.
    Paused,
    /// The node cannot apply the company that its peers have.
    Posture,
    /// The last renewal of the lease is older than half of the lease TTL.
    Lease,
}

/// How the node gives a seat up, from the mildest way to the strictest.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum End {
    /// The seat moves to a node with fewer seats. The running turn ends in its own time, and no other starts.
    Moved,
    /// The running turn has a limited time to end, and no other starts.
    Voluntary,
    /// The running turn stops at once, and publishes nothing more.
    Fenced,
}

/// What the holder of a seat may do now.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct State {
    /// Why no turn may start. Empty: turns start.
    pub blocks: BTreeSet<Block>,
    /// Set once the node gives the seat up.
    pub end: Option<End>,
    /// Whether a turn runs.
    pub has_turn: bool,
}

impl State {
    /// Whether a turn may start.
    pub fn is_open(&self) -> bool {
        self.blocks.is_empty() && self.end.is_none()
    }
}

impl Seat {
    /// A seat that was just claimed. Its turns may start at once, unless it has `blocks`.
    pub fn new(handle: impl Into<String>, token: u64, blocks: impl IntoIterator<Item = Block>) -> Seat {
        let state = State { blocks: blocks.into_iter().collect(), ..State::default() };
        Seat(Arc::new(SharedSeat {
            handle: handle.into(),
            token,
            state: watch::Sender::new(state),
            turns: AtomicUsize::new(0),
        }))
    }

    /// The seat's handle.
    pub fn handle(&self) -> &str {
        &self.0.handle
    }

    /// The fencing token of its lease.
    pub fn token(&self) -> u64 {
        self.0.token
    }

    /// What the holder may do now.
    pub fn state(&self) -> State {
        self.0.state.borrow().clone()
    }

    /// The state as it changes.
    pub fn watch(&self) -> watch::Receiver<State> {
        self.0.state.subscribe()
    }

    /// Begins a turn, if one may start now. It runs until the result is dropped.
    pub fn begin_turn(&self) -> Option<RunningTurn> {
        let has_begun = self.0.state.send_if_modified(|state| {
            if !state.is_open() {
                return false;
            }
            state.has_turn = true;
            self.0.turns.fetch_add(1, Ordering::Relaxed);
            true
        });
        has_begun.then(|| RunningTurn(self.clone()))
    }

    /// Whether a turn that runs must stop. A turn asks this before each round and each write.
    pub fn is_fenced(&self) -> bool {
        self.0.state.borrow().end == Some(End::Fenced)
    }

    /// Waits until a running turn must stop.
    pub async fn fenced(&self) {
        // The sender lives as long as this handle.
        let mut state = self.watch();
        let _always = state.wait_for(|state| state.end == Some(End::Fenced)).await;
    }

    /// Sets or lifts one reason why no turn may start.
    pub fn block(&self, block: Block, is_set: bool) {
        self.0.state.send_if_modified(|state| match is_set {
            true => state.blocks.insert(block),
            false => state.blocks.remove(&block),
        });
    }

    /// Gives the seat up. If it is ending already, the stricter of the two ends applies.
    pub fn end(&self, end: End) {
        self.0.state.send_if_modified(|state| {
            let next = state.end.max(Some(end));
            std::mem::replace(&mut state.end, next) != next
        });
    }
}

/// A turn that runs.
#[derive(Debug)]
#[must_use = "the turn ends when this is dropped"]
pub struct RunningTurn(Seat);

impl Drop for RunningTurn {
    fn drop(&mut self) {
        let RunningTurn(Seat(seat)) = self;
        seat.state.send_modify(|state| {
            let turns_before = seat.turns.fetch_sub(1, Ordering::Relaxed);
            state.has_turn = turns_before > 1;
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn seat_opens_when_every_block_is_lifted_and_a_fenced_end_stays() {
        let seat = Seat::new("alpha", 7, [Block::Paused, Block::Posture]);
        seat.block(Block::Posture, false);
        assert!(!seat.state().is_open());
        seat.block(Block::Paused, false);
        let turn = seat.begin_turn().unwrap();
        drop(seat.begin_turn().unwrap());
        seat.block(Block::Paused, true);
        assert!(seat.state().has_turn && seat.begin_turn().is_none());
        drop(turn);
        assert!(!seat.state().has_turn);
        seat.end(End::Fenced);
        seat.end(End::Voluntary);
        seat.fenced().await;
        assert!(seat.is_fenced() && !seat.state().is_open());
    }
}
