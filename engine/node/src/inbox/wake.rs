//! How a reader hears that its queue has changed, and what it has heard since its last read.
//!
//! Uses [`engine::broadcast`]. Tests: `inbox/tests/arrivals.rs`.

use coordproto::record::delivery::Announcement;
use engine::env::Env;
use parking_lot::Mutex;
use tokio::sync::Notify;

use crate::plane::Plane;
use crate::plane::ask::{Topic, TopicEvent};

/// Wakes the reader of one queue.
#[derive(Default)]
pub(crate) struct Wake {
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
    pub(crate) async fn notified(&self) {
        self.notify.notified().await;
    }

    /// Waits for a message that no read has taken.
    pub(super) async fn until_heard(&self) {
        while !self.has_heard() {
            self.notified().await;
        }
    }

    pub(super) fn has_heard(&self) -> bool {
        !matches!(*self.heard.lock(), Heard::Nothing)
    }

    /// Takes the messages that the next read covers.
    pub(super) fn take(&self) -> Heard {
        std::mem::take(&mut self.heard.lock())
    }
}

/// Tells `wake` of each announcement. It never ends.
///
/// A reconnect wakes no reader here, because each seat would send a request. `Inboxes::run` sends one for all of them.
pub(crate) async fn listen(env: &Env, plane: &Plane, subject: &str, wake: &Wake) {
    let heard = |event| match event {
        TopicEvent::Subscribed => wake.tell(None),
        TopicEvent::Reconnected => {}
        TopicEvent::Message(_, message) => wake.tell(Announcement::decode(&message.payload)),
    };
    let not_heard = |unknown| tracing::debug!(subject, %unknown, "inbox_not_heard");
    Topic(env, plane.broadcast(), subject).hear(heard, not_heard).await;
}
