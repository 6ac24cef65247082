//! How a reader hears that its queue has changed, and what it has heard since its last read.
//!
//! Uses [`engine::broadcast`]. Tests: `inbox/tests/arrivals.rs`.

use crewlet_state::fleet_store::FleetStore;
use crewlet_state::fleet_store::ask::{Topic, TopicEvent};
use engine::env::Env;
use nodeproto::record::delivery::Announcement;
use parking_lot::Mutex;
use tokio::sync::Notify;

/// Wakes the reader of one queue.
#[derive(Default)]
pub struct InboxWaker {
    notify: Notify,
    heard: Mutex<HeardAnnouncements>,
}

/// The messages since the last read.
#[derive(Default)]
pub(super) enum HeardAnnouncements {
    #[default]
    Nothing,
    /// Each message announced a delivery.
    Deliveries {
        /// The lowest revision.
        first: u64,
        /// The highest revision.
        last: u64,
        /// The size of all deliveries together.
        bytes: u64,
        /// The id, if there was only one announcement.
        only_id: Option<String>,
    },
    /// A message named no delivery, so the reader must read the index.
    Change,
}

impl InboxWaker {
    /// Wakes the reader, with the announcement of a delivery or without one.
    pub(super) fn wake(&self, announcement: Option<Announcement>) {
        let mut heard = self.heard.lock();
        *heard = match (&*heard, announcement) {
            (HeardAnnouncements::Change, _) | (_, None) => HeardAnnouncements::Change,
            (HeardAnnouncements::Nothing, Some(new)) => HeardAnnouncements::Deliveries {
                first: new.revision,
                last: new.revision,
                bytes: new.bytes,
                only_id: new.id,
            },
            (&HeardAnnouncements::Deliveries { first, last, bytes, .. }, Some(new)) => HeardAnnouncements::Deliveries {
                first: first.min(new.revision),
                last: last.max(new.revision),
                bytes: bytes.saturating_add(new.bytes),
                only_id: None,
            },
        };
        self.notify.notify_one();
    }

    /// Waits for a wake since the last call, even if a read has taken its message.
    pub async fn notified(&self) {
        self.notify.notified().await;
    }

    /// Waits for a message that no read has taken.
    pub(super) async fn until_heard(&self) {
        while !self.has_heard() {
            self.notified().await;
        }
    }

    pub(super) fn has_heard(&self) -> bool {
        !matches!(*self.heard.lock(), HeardAnnouncements::Nothing)
    }

    /// Takes the messages that the next read covers.
    pub(super) fn take(&self) -> HeardAnnouncements {
        std::mem::take(&mut self.heard.lock())
    }
}

/// Passes each announcement to `waker`. It never ends.
///
/// A reconnect wakes no reader here, because each seat would send a request. `Inboxes::run` sends one for all of them.
pub async fn listen(env: &Env, fleet_store: &FleetStore, subject: &str, waker: &InboxWaker) {
    let on_event = |event| match event {
        // An announcement before the subscription was missed.
        TopicEvent::Subscribed => waker.wake(None),
        TopicEvent::Reconnected => {}
        TopicEvent::Message(_, message) => waker.wake(Announcement::decode(&message.payload)),
    };
    let log_failure = |unknown| tracing::debug!(subject, %unknown, "inbox_not_heard");
    Topic(env, fleet_store.broadcast(), subject).hear(on_event, log_failure).await;
}
