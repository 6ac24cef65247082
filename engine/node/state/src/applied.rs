//! The applied company, which all parts of a node read.
//!
//! An apply builds the next company beside the current one, and replaces it in one step. A reader takes one [`Arc`] and works
//! with it to its end, so it never sees a mixture. Tests: in this file.

mod doubts;
pub mod values;

use std::fmt;
use std::sync::Arc;

use jiff::Timestamp;
use nodeproto::company::{Company, Schedule};
use nodeproto::record::schedules;
use tokio::sync::watch;

pub use self::doubts::{Doubts, Signs};
use crate::applied::values::Values;

/// A company as this node applied it.
pub struct Applied {
    /// The epoch of its activation. 0 for a revision that the fleet has not taken yet.
    pub epoch: u64,
    /// The revision's id.
    pub revision: String,
    /// When it was activated. Derived records carry this time, and refuse an older one.
    pub activated_at: Timestamp,
    /// The company. Its `${NAME}` references are as they were written.
    pub company: Company,
    /// What the references resolve to.
    pub values: Values,
}

impl Applied {
    /// Each schedule with its seat, its name and its digest.
    pub fn schedules(&self) -> impl Iterator<Item = (&str, &str, &Schedule, String)> {
        let zone = self.company.time_zone.name();
        self.company.roles.iter().flat_map(move |(seat, role)| {
            role.schedules.iter().map(move |(name, schedule)| {
                let digest = schedules::digest(seat, name, &schedule.cron, zone, &schedule.message);
                (seat.as_str(), name.as_str(), schedule, digest)
            })
        })
    }
}

impl fmt::Debug for Applied {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Applied").field("epoch", &self.epoch).field("revision", &self.revision).finish_non_exhaustive()
    }
}

/// The handle to the applied company. Clones share it.
#[derive(Clone, Debug)]
pub struct Runtime(watch::Sender<Option<Arc<Applied>>>, Doubts);

impl Default for Runtime {
    fn default() -> Runtime {
        Runtime(watch::Sender::new(None), Doubts::default())
    }
}

impl Runtime {
    /// The company that this node serves. `None` before the first apply.
    pub fn current(&self) -> Option<Arc<Applied>> {
        self.0.borrow().clone()
    }

    /// The company as it changes.
    pub fn watch(&self) -> watch::Receiver<Option<Arc<Applied>>> {
        self.0.subscribe()
    }

    /// Waits until the node has read the pointer and applied its revision, if it may have missed an activation. Otherwise it
    /// returns at once. A failed apply ends the wait, and so does the posture's grace.
    pub async fn confirmed(&self) {
        self.1.clear().await;
    }

    /// The control plane's side of [`Runtime::confirmed`].
    pub fn doubts(&self) -> &Doubts {
        &self.1
    }

    /// Replaces the company for every later reader.
    pub fn publish(&self, next: Arc<Applied>) {
        self.0.send_replace(Some(next));
    }
}
