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
    /// Each announced a delivery: the lowest and the highest revision, the bytes of all, and the id of an only one.
    Deliveries { first: u64, last: u64, bytes: u64, only: Option<String> },
    /// One said only that something has changed.
    Change,
}

impl InboxWaker {
    /// Wakes the reader, with the announcement of a delivery or without one.
    pub(super) fn tell(&self, announcement: Option<Announcement>) {
        let mut heard = self.heard.lock();
        *heard = match (&*heard, announcement) {
            (HeardAnnouncements::Change, _) | (_, None) => HeardAnnouncements::Change,
            (HeardAnnouncements::Nothing, Some(new)) => HeardAnnouncements::Deliveries {
                first: new.revision,
                last: new.revision,
                bytes: new.bytes,
                only: new.id,
            },
            (&HeardAnnouncements::Deliveries { first, last, bytes, .. }, Some(new)) => HeardAnnouncements::Deliveries {
                first: first.min(new.revision),
                last: last.max(new.revision),
                bytes: bytes.saturating_add(new.bytes),
                only: None,
            },
        };
        self.notify.notify_one();
    }

    /// Waits for a message that this has not waited for yet.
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

/// Tells `wake` of each announcement. It never ends.
///
/// A reconnect wakes no reader here, because each seat would send a request. `Inboxes::run` sends one for all of them.
pub async fn listen(env: &Env, fleet_store: &FleetStore, subject: &str, wake: &InboxWaker) {
    let heard = |event| match event {
        TopicEvent::Subscribed => wake.tell(None),
        TopicEvent::Reconnected => {}
        TopicEvent::Message(_, message) => wake.tell(Announcement::decode(&message.payload)),
    };
    let not_heard = |unknown| tracing::debug!(subject, %unknown, "inbox_not_heard");
    Topic(env, fleet_store.broadcast(), subject).hear(heard, not_heard).await;
}
