//! Which node keeps an event. A node without the role `data` hands its events over in batches, and one data node keeps each.
//!
//! `docs/internals/node.md` has the protocol. Uses [`crewlet_state::database`], the slot `custody` and the fleet's
//! broadcast. Tests: `custody/tests.rs` and `engine/node/tests/node/together/custody.rs`.

mod keeper;
mod missed;
mod peers;
mod publisher;
mod reader;
#[cfg(test)]
mod tests;

use crewlet_state::database::Database;
use crewlet_state::fleet_store::FleetStore;
use crewlet_state::observe::faults::Faults;
use crewlet_state::seal::Keyring;
use engine::env::Env;
use engine::tasks::{self, Task};
use nodeproto::api::payload::Payload;
use nodeproto::events::{Event as Wire, Question, Reply};
use serde_json::Value;
use tokio::sync::{oneshot, watch};

use self::keeper::Keeper;
pub use self::missed::CatchUp;
use self::peers::{from_wire, to_wire};
use self::publisher::Publisher;
pub use self::reader::{Listing, ReadError};

/// The role of a node that keeps an event log.
pub const ROLE: &str = "data";

/// The subject of the events that every data node records.
pub const EVENTS: &str = "events";

/// The subject of batches and listings.
const CUSTODY: &str = "events.custody";

/// One node's access to the events of its fleet.
#[derive(Clone)]
pub struct Events {
    pub env: Env,
    pub node: String,
    pub fleet_store: FleetStore,
    pub local: Database,
    pub keyring: Keyring,
}

impl Events {
    /// Records an event here, and sends it to the other nodes.
    pub async fn record(&self, kind: &str, failed: bool, summary: String, payload: Payload) {
        let env = &self.env;
        let payload = Value::from(payload);
        let id = format!("evt-{:016x}", env.random());
        let timestamp = env.wall();
        let kind = kind.to_owned();
        let source = self.node.clone();
        let wire = Wire::new(id, kind, source, timestamp, failed, summary, payload);
        let encoded = serde_json::to_vec(&wire).expect("it has a JSON form");
        self.store(wire).await;
        if let Err(unknown) = self.fleet_store.broadcast().send(EVENTS, encoded.into()).await {
            tracing::warn!(%unknown, "event_not_sent");
        }
    }

    pub async fn store(&self, wire: Wire) {
        let event = from_wire(wire);
        if let Err(error) = self.local.record_event(&event).await {
            tracing::warn!(%error, kind = event.row.kind, "event_not_stored");
        }
    }
}

/// The running service. Dropping it ends it.
pub struct Handle {
    stop: oneshot::Sender<()>,
    running: Task<()>,
}

impl Handle {
    /// Hands over the events that wait, as far as a data node takes them soon. The rest waits for the next start.
    pub async fn stop(self) {
        drop(self.stop);
        self.running.join().await;
    }
}

/// Starts the service, before the node records its first event. `present` says whether it is in the list of nodes.
///
/// Every node runs all of it, because an earlier process with other roles may have left events or batches behind.
pub fn start(events: Events, keeps_log: bool, faults: Faults, present: watch::Receiver<bool>) -> Handle {
    if !keeps_log {
        events.local.stop_logging(events.node.clone(), events.env.random());
    }
    let (stop, stopped) = oneshot::channel();
    let running = tasks::spawn(async move {
        let keeper = Keeper::new(&events);
        let answering = Box::pin(events.answer(CUSTODY, |question| reply(&keeper, &events, question)));
        // An error means that the other end was dropped, which is the signal.
        let publishing = Box::pin(Publisher::new(&events, &faults).run(async { drop(stopped.await) }));
        tokio::select! {
            () = publishing => {}
            () = answering => {}
            () = fetch_when_present(&events.local, present) => {}
            () = Box::pin(keeper.run()) => {}
        }
    });
    Handle { stop, running }
}

/// Two nodes that start together may each read the list of nodes before the other is in it. It never ends.
async fn fetch_when_present(local: &Database, mut present: watch::Receiver<bool>) {
    while present.changed().await.is_ok() {
        if *present.borrow_and_update() {
            local.fetch_again().notify_one();
        }
    }
    std::future::pending::<()>().await;
}

async fn reply(keeper: &Keeper<'_>, events: &Events, question: Question) -> Result<Reply, String> {
    match question {
        Question::Take { batch, events } => keeper.take(batch, events).await.map(Reply::Kept),
        question => events.reply_to_reader(question).await,
    }
}
