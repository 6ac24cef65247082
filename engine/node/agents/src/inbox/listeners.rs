//! How the seats of a node listen for announcements: each by itself, or many through one subscription.
//!
//! A subscription takes over 6 kB, more than the rest of a held seat. The shared one hears the announcements of the whole
//! fleet, so only a node with a large part of the company uses it. Uses `wake`. Tests: in this file.

use std::collections::HashMap;
use std::sync::{Arc, Weak};

use crewlet_state::fleet_store::FleetStore;
use crewlet_state::fleet_store::ask::{Topic, TopicEvent};
use engine::env::Env;
use engine::tasks::{self, Task};
use nodeproto::record::delivery::Announcement;
use parking_lot::Mutex;

use super::wake::{InboxWaker, listen};
use super::{SUBJECT, subject};

/// This many seats of a node always get a subscription of their own.
const OWN_SUBSCRIPTIONS_MIN: usize = 1024;

/// So does one part in this many of the company's seats. Fewer than this many nodes can then use the shared
/// subscription.
const COMPANY_PARTS: usize = 8;

/// The subscriptions of a node's seats.
#[derive(Default)]
pub(super) struct SeatListeners {
    /// Each seat with its own subscription holds a clone.
    own: Arc<()>,
    /// It ends with its last seat.
    shared: Mutex<Weak<SharedSubscription>>,
}

struct SharedSubscription {
    seats: Arc<Mutex<ListeningSeats>>,
    _listening: Task<()>,
}

#[derive(Default)]
struct ListeningSeats {
    wakers: HashMap<String, Weak<InboxWaker>>,
    /// Whether the subscription was tried. Before that, a seat must not read its inbox.
    has_begun: bool,
}

/// Keeps a seat in the shared subscription until it is dropped.
struct ListenerGuard<'a> {
    shared: Arc<SharedSubscription>,
    seat: &'a str,
    waker: Weak<InboxWaker>,
}

impl Drop for ListenerGuard<'_> {
    fn drop(&mut self) {
        let wakers = &mut self.shared.seats.lock().wakers;
        // A later tenure of the seat may have begun.
        if wakers.get(self.seat).is_some_and(|waker| waker.ptr_eq(&self.waker)) {
            wakers.remove(self.seat);
        }
    }
}

impl SeatListeners {
    /// Passes each announcement for a seat to `waker`. It never ends.
    pub(super) async fn listen(
        &self,
        env: &Env,
        fleet_store: &FleetStore,
        seat: &str,
        waker: &Arc<InboxWaker>,
        company_seats: usize,
    ) {
        if Arc::strong_count(&self.own) <= OWN_SUBSCRIPTIONS_MIN.max(company_seats / COMPANY_PARTS) {
            let _counted = self.own.clone();
            let subject = subject(seat);
            return Box::pin(listen(env, fleet_store, &subject, waker)).await;
        }
        let _membership = self.join(env, fleet_store, seat, waker);
        std::future::pending().await
    }

    fn join<'a>(
        &self,
        env: &Env,
        fleet_store: &FleetStore,
        seat: &'a str,
        waker: &Arc<InboxWaker>,
    ) -> ListenerGuard<'a> {
        let mut known = self.shared.lock();
        let shared = known.upgrade().unwrap_or_else(|| {
            let seats = Arc::<Mutex<ListeningSeats>>::default();
            let listening = tasks::spawn(listen_for_all(env.clone(), fleet_store.clone(), seats.clone()));
            Arc::new(SharedSubscription { seats, _listening: listening })
        });
        *known = Arc::downgrade(&shared);
        let mut seats = shared.seats.lock();
        seats.wakers.insert(seat.to_owned(), Arc::downgrade(waker));
        if seats.has_begun {
            // An announcement before this moment was missed.
            waker.wake(None);
        }
        drop(seats);
        ListenerGuard { shared, seat, waker: Arc::downgrade(waker) }
    }
}

/// As [`listen`], for all `seats`.
async fn listen_for_all(env: Env, fleet_store: FleetStore, seats: Arc<Mutex<ListeningSeats>>) {
    let on_event = |event| match event {
        TopicEvent::Subscribed => {
            let mut seats = seats.lock();
            seats.has_begun = true;
            for waker in seats.wakers.values().filter_map(Weak::upgrade) {
                waker.wake(None);
            }
        }
        TopicEvent::Reconnected => {}
        TopicEvent::Message(seat, message) => {
            if let Some(waker) = seats.lock().wakers.get(&seat).and_then(Weak::upgrade) {
                waker.wake(Announcement::decode(&message.payload));
            }
        }
    };
    let log_failure = |unknown| tracing::debug!(subject = SUBJECT, %unknown, "inbox_not_heard");
    Topic(&env, fleet_store.broadcast(), &format!("{SUBJECT}.*")).hear(on_event, log_failure).await;
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use engine::coordination;
    use engine::store::memory::MemoryStore;

    use super::super::announce;
    use super::super::wake::HeardAnnouncements;
    use super::*;

    const MS: Duration = Duration::from_millis(1);

    #[tokio::test(start_paused = true)]
    async fn seats_above_a_part_of_the_company_share_one_subscription() {
        for (company_seats, own) in [(2_000, OWN_SUBSCRIPTIONS_MIN), (9_000, 9_000 / COMPANY_PARTS), (100_000, 1_200)] {
            let env = Env::seeded(1);
            let options = coordination::CoordinationOptions {
                node: Some("n1".to_owned()),
                prefix: "t".to_owned(),
                replicas: 1,
                lease_ttl: Duration::from_secs(45),
            };
            let store = MemoryStore::new(env.clone());
            let fleet_store = FleetStore::open(env.clone(), &store, options).await.unwrap();
            let listeners = Arc::new(SeatListeners::default());
            let wakers: Vec<Arc<InboxWaker>> = (0..1_200).map(|_| Arc::default()).collect();
            let mut listening = Vec::new();
            for (at, waker) in wakers.iter().enumerate() {
                let (listeners, (env, fleet_store), waker) =
                    (listeners.clone(), (env.clone(), fleet_store.clone()), waker.clone());
                let listen =
                    async move { listeners.listen(&env, &fleet_store, &format!("s{at}"), &waker, company_seats).await };
                listening.push(tasks::spawn(listen));
                wakers[at].until_heard().await;
                assert!(matches!(wakers[at].take(), HeardAnnouncements::Change), "each seat learns that it listens");
            }
            assert_eq!(Arc::strong_count(&listeners.own) - 1, own);

            for seat in ["s3", "s1199", "of-another-node"] {
                announce(&fleet_store, &subject(seat), None).await;
            }
            env.sleep(MS).await;
            let woken: Vec<usize> =
                (0..1_200).filter(|at| !matches!(wakers[*at].take(), HeardAnnouncements::Nothing)).collect();
            assert_eq!(woken, [3, 1_199]);

            drop(listening);
            env.sleep(MS).await;
            assert_eq!((Arc::strong_count(&listeners.own), listeners.shared.lock().strong_count()), (1, 0));
        }
    }
}
