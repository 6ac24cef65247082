//! Simulated brokers: a queue of events with the effects of Raft, and a [`SimLink`] to them for each process.
//!
//! `engine/node/src/sim/README.md` has the model. Tests: `tests/tests/contract.rs`, and the node's `sim`.

mod bucket;
mod group;
mod link;
mod loss;
mod net;
mod scan;

use std::sync::Arc;
use std::time::Duration;

use coordproto::key::{Key, KeyFilter};
use jiff::Timestamp;
use parking_lot::{Mutex, MutexGuard};

pub use self::link::SimLink;
pub use self::net::SimNet;
use crate::env::Env;
use crate::store::WriteContent;

/// Makes this thread that of a simulation: blocking work runs inline after a drawn delay, and no thread may start.
pub fn enter(draws: Env) {
    crate::tasks::SIMULATED.set(Some(Box::new(move || {
        let env = draws.clone();
        Box::pin(async move { env.sleep(std::time::Duration::from_millis(env.below(3))).await })
    })));
}

/// Whether a member runs, and what it reaches.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MemberHealth {
    /// It runs, and reaches all other members that are up.
    Up,
    /// It does not run, but keeps its disk.
    Dead,
    /// It reaches only its own clients.
    Cut,
}

/// What happens at a chosen write.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WriteTrap {
    /// Its link ends for good before it leaves.
    EndBefore,
    /// Its link ends for good after it has left.
    EndAfter,
    /// Its connection breaks after it has left, and comes back.
    LoseReply,
    /// It arrives this much later, with all that its link sends after it.
    Delay(Duration),
    /// Its reply arrives this much later, with all that its link receives after it.
    DelayReply(Duration),
    /// The bucket's leader is deposed before it arrives.
    Depose,
}

/// An entry of a bucket's log.
#[derive(Clone, Debug)]
pub enum LogChange {
    /// A value or a removal marker.
    Put(Key, WriteContent),
    /// Erases a key up to a revision.
    Purge(Key, u64),
    /// Erases what a filter selects, up to a revision.
    PurgeAll(KeyFilter, u64),
}

/// A change that a majority has stored.
pub struct CommittedChange {
    /// The bucket's name.
    pub bucket: Arc<str>,
    /// The change.
    pub change: LogChange,
    /// The revision of a write, or the count of a purge.
    pub revision: u64,
    /// When its leader received it, in simulated time.
    pub proposed: Duration,
}

/// The members and their network. Clones share them.
#[derive(Clone)]
pub struct SimBrokers(Arc<Mutex<SimNet>>);

impl SimBrokers {
    /// Members whose clocks show about `date` at the simulated time zero.
    pub fn new(seed: u64, members: usize, date: Timestamp) -> SimBrokers {
        SimBrokers(Arc::new(Mutex::new(SimNet::new(Env::seeded(seed), members, date))))
    }

    /// Their state, for faults and checks. Release it before any process runs.
    pub fn net(&self) -> MutexGuard<'_, SimNet> {
        self.0.lock()
    }

    /// Runs them on the clock of one runtime, for a test without a driver. It never ends.
    pub async fn run(self, env: Env) {
        let began = env.now();
        let sent = self.net().sent.clone();
        loop {
            let next = self.net().next_event();
            tokio::select! {
                () = sent.notified() => {}
                () = env.sleep_until(began + next.unwrap_or_default()), if next.is_some() => {}
            }
            self.net().advance(env.now().since(began));
        }
    }
}
