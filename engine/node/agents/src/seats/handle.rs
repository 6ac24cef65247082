//! The handle through which the rest of the node watches the seat host, and stops it.
//!
//! Uses nothing else of the node. Tests: `engine/node/src/tests/seats.rs`.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use nodeproto::posture::Posture;
use serde::Serialize;
use tokio::sync::watch;

/// The state of a host, as the node's presence shows it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
pub struct Status {
    /// How many seats it holds.
    pub seats: usize,
    /// Whether it refuses new seats.
    pub withdrawn: bool,
    /// The node's posture.
    pub posture: Posture,
}

/// The handle to a host. Clones share it.
#[derive(Clone, Debug)]
pub struct Handle {
    pub(super) status: watch::Sender<Status>,
    pub(super) drain: watch::Sender<bool>,
    /// Whether a late renewal keeps a seat from starting turns.
    pub(super) is_late: Arc<AtomicBool>,
    /// Whether this node cannot read the store, while others can. The host then gives up its seats, because its
    /// renewals may still succeed, and would keep seats that it cannot work.
    pub cannot_read: Arc<AtomicBool>,
}

impl Default for Handle {
    /// A host that does not run yet is withdrawn, so that other nodes leave it no share.
    fn default() -> Handle {
        let status = Status { seats: 0, withdrawn: true, posture: Posture::default() };
        Handle {
            status: watch::Sender::new(status),
            drain: watch::Sender::new(false),
            is_late: Arc::default(),
            cannot_read: Arc::default(),
        }
    }
}

impl Handle {
    /// The host's status, as it changes.
    pub fn status(&self) -> watch::Receiver<Status> {
        self.status.subscribe()
    }

    /// Whether the host takes no seats, or holds one that may start no turn until its lease is renewed.
    pub fn withholds_admission(&self) -> bool {
        self.status.borrow().withdrawn || self.is_late.load(Ordering::Relaxed)
    }

    /// Gives up every seat. [`Host::run`](super::Host::run) then returns.
    pub fn drain(&self) {
        self.drain.send_replace(true);
    }
}
