//! How a reader hears that its queue has changed, and what it has heard since its last read.
//!
//! Uses [`engine::broadcast`]. Tests: `inbox/tests/arrivals.rs`.

use coordproto::record::delivery::Announcement;
use engine::env::Env;
use parking_lot::Mutex;
use tokio::sync::Notify;

use crate::plane::Plane;
use crate::retry::Retry;

/// Wakes the reader of one queue.
#[derive(Default)]
pub(super) struct Wake {
    notify: Notify,
    heard: Mutex<Heard>,
}

/// The messages since the last read.
#[derive(Default)]
pub(super) enum Heard {
    #[default]
    Nothing,
    /// Each announced a delivery: the lowest and the highest revision, the bytes of all, and the id of an only one.
    Deliveries { first: u64, last: u64, bytes: u64, only: Option<String> },
    /// One said only that something has changed.
    Change,
}

impl Wake {
    /// Wakes the reader, with the announcement of a delivery or without one.
    pub(super) fn tell(&self, announcement: Option<Announcement>) {
        let mut heard = self.heard.lock();
        *heard = match (&*heard, announcement) {
            (Heard::Change, _) | (_, None) => Heard::Change,
            (Heard::Nothing, Some(new)) => {
                Heard::Deliveries { first: new.revision, last: new.revision, bytes: new.bytes, only: new.id }
            }
            (&Heard::Deliveries { first, last, bytes, .. }, Some(new)) => Heard::Deliveries {
                first: first.min(new.revision),
                last: last.max(new.revision),
                bytes: bytes.saturating_add(new.bytes),
                only: None,
            },
        };
        self.notify.notify_one();
    }

    /// Waits for a message that this has not waited for yet.
    pub(super) async fn notified(&self) {
        self.notify.notified().await;
    }

    /// Waits for a message that no read has taken.
    pub(super) async fn until_heard(&self) {
        while matches!(*self.heard.lock(), Heard::Nothing) {
            self.notified().await;
        }
    }

    /// Takes the messages that the next read covers.
    pub(super) fn take(&self) -> Heard {
        std::mem::take(&mut self.heard.lock())
    }
}

/// Tells `wake` of each announcement. It never ends.
pub(super) async fn listen(env: &Env, plane: &Plane, subject: &str, wake: &Wake) {
    let mut retry = Retry::default();
    loop {
        let listener = plane.broadcast().listen(subject).await;
        // An announcement before this moment was missed.
        wake.tell(None);
        match listener {
            Ok(mut listener) => {
                while let Some(message) = listener.next().await {
                    wake.tell(Announcement::decode(&message.payload));
                }
            }
            Err(unknown) => tracing::debug!(subject, %unknown, "inbox_not_heard"),
        }
        retry.wait(env).await;
    }
}
