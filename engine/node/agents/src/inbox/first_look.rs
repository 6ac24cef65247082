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
const ATTEMPTS_MAX: usize = 3;

/// A seat that waits for the next look.
struct FirstLookRequest {
    seat: String,
    /// Gets the inbox's sequence if the seat has no delivery. Dropping it makes the seat read its own inbox.
    reply: oneshot::Sender<u64>,
}

/// The seats that wait for the next look.
#[derive(Default)]
pub(super) struct FirstLook(Arc<Mutex<Vec<FirstLookRequest>>>);

impl FirstLook {
    /// A sequence of the inbox after this call at which the seat had no delivery. Without one, the seat reads its inbox.
    pub(super) async fn empty_at(&self, env: &Env, fleet_store: &FleetStore, seat: &str) -> Option<u64> {
        let (reply, replied) = oneshot::channel();
        let is_first = {
            let mut requests = self.0.lock();
            requests.push(FirstLookRequest { seat: seat.to_owned(), reply });
            requests.len() == 1
        };
        if is_first {
            // A task of its own, because the other seats need the look even if this seat ends.
            tasks::detach(look_for_all(env.clone(), fleet_store.clone(), self.0.clone()));
        }
        replied.await.ok()
    }
}

async fn look_for_all(env: Env, fleet_store: FleetStore, requests: Arc<Mutex<Vec<FirstLookRequest>>>) {
    fleet_store.bursts().next().await;
    // The seats that the same burst has started may still join.
    tokio::task::yield_now().await;
    let requests = std::mem::take(&mut *requests.lock());
    let mut retry = Backoff::default();
    for _ in 0..ATTEMPTS_MAX {
        if requests.iter().filter(|request| !request.reply.is_closed()).count() < SEATS_MIN {
            return;
        }
        match fleet_store.inbox().seats_waiting_at().await {
            Ok((waiting, seq)) => {
                for request in requests.into_iter().filter(|request| !waiting.contains(&request.seat)) {
                    let _seat_may_have_ended = request.reply.send(seq);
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
