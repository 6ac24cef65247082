//! The task of one held seat, and the messages between the hosts of a fleet.
//!
//! The task lives as long as the seat's work, and releases the lease only after it. Tests: `seats/tests.rs`.

use std::sync::Arc;
use std::time::Duration;

use coordproto::placement::Node;
use engine::broadcast::{Broadcast, Listener, Message as Received};
use engine::env::Env;
use engine::store::Store;
use engine::{Coordination, Lease, tasks};
use serde::{Deserialize, Serialize};
use tokio::sync::{Notify, Semaphore, watch};

use super::host::{Options, Status};
use super::{End, Seat};

/// The subject of the hosts' messages.
pub(super) const SUBJECT: &str = "seats";

/// How long a message may take.
const SEND_WITHIN: Duration = Duration::from_secs(2);

/// The most releases under way. Further ones would spend their deadline in the connection's queue.
const RELEASES_MAX: usize = 512;

/// The releases of a host.
pub(super) struct Releases {
    places: Semaphore,
    /// A release got no answer. The others then stop waiting, so that an outage does not take a deadline for each burst.
    unanswered: Notify,
}

impl Default for Releases {
    fn default() -> Releases {
        Releases { places: Semaphore::new(RELEASES_MAX), unanswered: Notify::new() }
    }
}

/// How the work of a seat ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Ended {
    /// This node gave the seat up.
    Released,
    /// The lease ended because the store did not answer.
    Expired,
    /// The lease ended first, and the store knows another holder or none.
    Lost,
    /// The worker returned although the seat had not ended.
    ByItself,
}

/// Has a seat worked until it ends, and releases its lease.
pub(super) async fn work<S: Store>(
    fleet: Coordination<S>,
    env: Env,
    options: Options,
    status: watch::Receiver<Status>,
    releases: Arc<Releases>,
    lease: Lease<S>,
    seat: Seat,
) -> Ended {
    // A task of its own, so that a busy worker does not delay the fence.
    let mut working = Box::pin(tasks::spawn((options.worker)(seat.clone())).join());
    let overdue = async {
        let mut state = seat.watch();
        drop(state.wait_for(|state| state.end >= Some(End::Voluntary)).await);
        env.sleep(options.turn_within).await;
        seat.end(End::Fenced);
        std::future::pending::<()>().await;
    };
    let is_lost = tokio::select! {
        () = &mut working => false,
        () = lease.lost() => true,
        () = overdue => unreachable!("it never ends"),
    };
    if is_lost {
        let has_expired = env.now() >= lease.handle().good_until();
        seat.end(End::Fenced);
        working.await;
        return if has_expired { Ended::Expired } else { Ended::Lost };
    }
    let ended = if seat.state().end.is_some() { Ended::Released } else { Ended::ByItself };
    // Clones of the seat may be left.
    seat.end(End::Fenced);
    // On the heap, so that a held seat does not pay for the memory of its release.
    Box::pin(release(&fleet, &env, &status, &releases, lease, seat.handle().to_owned())).await;
    ended
}

/// Releases the lease of a seat, and tells the other hosts.
async fn release<S: Store>(
    fleet: &Coordination<S>,
    env: &Env,
    status: &watch::Receiver<Status>,
    releases: &Releases,
    lease: Lease<S>,
    name: String,
) {
    // Seats that end together are released in bursts.
    fleet.bursts().next().await;
    let _place = tokio::select! {
        biased;
        () = releases.unanswered.notified() => None,
        place = releases.places.acquire() => Some(place),
    };
    // It outlasts the election of a leader. A lease that is not released ends after its TTL.
    match env.within(env.now() + fleet.lease_ttl() / 3, Box::pin(lease.release())).await {
        Ok(Ok(_)) => {
            tracing::info!(seat = name, "seat_released");
            let withdrawn = status.borrow().withdrawn;
            let message = Message::Released { node: fleet.node().to_owned(), seat: name, withdrawn };
            message.send(env, fleet.broadcast()).await;
        }
        Ok(Err(_)) | Err(_) => {
            tracing::debug!(seat = name, "seat_not_released");
            releases.unanswered.notify_waiters();
        }
    }
}

/// A message to every host.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "about", rename_all = "lowercase")]
pub(super) enum Message {
    /// A node has joined, or withdraws, or takes seats again.
    Node {
        /// Its id.
        id: String,
        /// What it says about itself.
        node: Node,
    },
    /// A node gave up a seat, so that another can claim it at once.
    Released {
        /// The node.
        node: String,
        /// The seat's handle.
        seat: String,
        /// Whether the node gives up all of its seats.
        withdrawn: bool,
    },
    /// Asks the holder of a seat whether it follows a pause. The answer is a [`Confirmation`].
    Paused {
        /// The seat's handle.
        seat: String,
        /// Whether the running turn has to stop, too.
        turn_stopped: bool,
    },
}

/// The holder of a paused seat starts no turn of it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Confirmation {
    /// The holder.
    pub(super) node: String,
    /// Whether a turn still runs that began before the pause.
    pub(super) has_turn: bool,
}

impl Message {
    pub(super) fn encode(&self) -> Vec<u8> {
        serde_json::to_vec(self).expect("it has a JSON form")
    }

    /// A message that is lost costs the others one sweep.
    pub(super) async fn send(&self, env: &Env, broadcast: &Broadcast) {
        let sent = env.within(env.now() + SEND_WITHIN, broadcast.send(SUBJECT, self.encode().into())).await;
        if !matches!(sent, Ok(Ok(()))) {
            tracing::debug!(message = ?self, "seat_message_not_sent");
        }
    }
}

/// Receives the messages of the other hosts.
pub(super) struct Messages {
    broadcast: Broadcast,
    listener: Option<Listener>,
}

impl Messages {
    pub(super) fn new(broadcast: Broadcast) -> Messages {
        Messages { broadcast, listener: None }
    }

    /// The next message, and what to answer to. After a failure it waits: the caller calls again at its next tick.
    pub(super) async fn next(&mut self) -> (Message, Received) {
        loop {
            if self.listener.is_none() {
                self.listener = self.broadcast.listen(SUBJECT).await.ok();
            }
            let received = match &mut self.listener {
                Some(listener) => listener.next().await,
                None => std::future::pending().await,
            };
            let Some(received) = received else {
                self.listener = None;
                std::future::pending::<()>().await;
                continue;
            };
            // A newer build may send others.
            if let Ok(message) = serde_json::from_slice(&received.payload) {
                return (message, received);
            }
        }
    }

    pub(super) async fn answer(&self, env: &Env, question: &Received, answer: &Confirmation) {
        let answer = serde_json::to_vec(answer).expect("it has a JSON form");
        // Without an answer, the one who asks repeats the question.
        let _unheard = env.within(env.now() + SEND_WITHIN, self.broadcast.answer(question, answer.into())).await;
    }
}
