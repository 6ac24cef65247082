//! The first look at the inboxes of seats that a node takes together: one request for all of them.
//!
//! Uses [`engine::bursts`]. Tests: `inbox/tests/arrivals.rs`.

use std::sync::Arc;

use coordproto::answer::{Cause, Unknown};
use crewlet_state::fleet_store::FleetStore;
use engine::backoff::Backoff;
use engine::env::Env;
use engine::tasks;
use parking_lot::Mutex;
use tokio::sync::oneshot;

/// Fewer seats read their own inboxes, because the shared request names every delivery of the fleet.
const SEATS_MIN: usize = 8;

/// How often the shared request may time out. Its reply may be too large for slow brokers.
const TRIES: usize = 3;

/// A seat, and where its answer goes.
type FirstLookRequest = (String, oneshot::Sender<u64>);

/// The seats that wait for the next look.
#[derive(Default)]
pub(super) struct FirstLook(Arc<Mutex<Vec<FirstLookRequest>>>);

impl FirstLook {
    /// A sequence of the inbox after this call at which the seat had no delivery. Without one, the seat reads its inbox.
    pub(super) async fn empty_at(&self, env: &Env, fleet_store: &FleetStore, seat: &str) -> Option<u64> {
        let (answer, answered) = oneshot::channel();
        let is_first = {
            let mut asked = self.0.lock();
            asked.push((seat.to_owned(), answer));
            asked.len() == 1
        };
        if is_first {
            // The other seats wait for it, also if this one ends.
            tasks::detach(look(env.clone(), fleet_store.clone(), self.0.clone()));
        }
        answered.await.ok()
    }
}

async fn look(env: Env, fleet_store: FleetStore, asked: Arc<Mutex<Vec<FirstLookRequest>>>) {
    fleet_store.bursts().next().await;
    tokio::task::yield_now().await;
    let asked = std::mem::take(&mut *asked.lock());
    let mut retry = Backoff::default();
    for _ in 0..TRIES {
        if asked.iter().filter(|(_, answer)| !answer.is_closed()).count() < SEATS_MIN {
            return;
        }
        match fleet_store.inbox().seats_waiting_at().await {
            Ok((waiting, seq)) => {
                for (_, answer) in asked.into_iter().filter(|(seat, _)| !waiting.contains(seat)) {
                    let _ended = answer.send(seq);
                }
                return;
            }
            // Busy brokers must not get a request from each seat instead.
            Err(Unknown { cause: Cause::Timeout, .. }) => retry.wait(&env).await,
            // Each seat asks for itself and reports the error.
            Err(_) => return,
        }
    }
}
