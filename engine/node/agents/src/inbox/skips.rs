//! Records the event `turn_trigger_skipped` for each delivery that gets no turn of its own.
//!
//! Uses [`crewlet_state::database`], which keeps only the newest ones. Tests: `inbox/tests/skips.rs`.

use crewlet_state::database::{Database, Event, EventRow, TRIGGER_SKIPPED};
use crewlet_state::fleet_store::FleetStore;
use engine::env::Env;
use futures_util::future::join_all;
use nodeproto::api::payload::{Payload, SkipReason, TriggerSkipped};
use nodeproto::record::delivery::Delivery;

/// Where a node records its suppressed deliveries.
pub struct SkipLog {
    env: Env,
    node: String,
    local: Database,
}

impl SkipLog {
    pub fn new(env: &Env, fleet_store: &FleetStore, local: &Database) -> SkipLog {
        SkipLog { env: env.clone(), node: fleet_store.node().to_owned(), local: local.clone() }
    }

    /// Records one event for each. The caller waits for the database, so a flood cannot pile up in memory.
    pub async fn record(&self, skipped: Vec<TriggerSkipped>) {
        join_all(skipped.into_iter().map(|skipped| self.store(skipped))).await;
    }

    async fn store(&self, skipped: TriggerSkipped) {
        let why = match skipped.reason {
            SkipReason::Repeated => "its sender repeated it",
            SkipReason::Waiting => "its id is in the inbox",
            SkipReason::Worked => "its id has an outcome",
            SkipReason::DeadLetter => "its id is a dead letter whose tools ran",
            SkipReason::NoChannel => "no open channel allows it",
            SkipReason::Filtered => "its integration does not take this event",
        };
        let row = EventRow {
            id: format!("evt-{:016x}", self.env.random()),
            kind: TRIGGER_SKIPPED.to_owned(),
            source: self.node.clone(),
            timestamp: self.env.wall(),
            failed: false,
            summary: format!("delivery to {} skipped: {why}", skipped.seat),
        };
        if let Err(error) = self.local.record_event(&Event { row, payload: Payload::Skipped(skipped).into() }).await {
            tracing::warn!(%error, kind = TRIGGER_SKIPPED, "event_not_stored");
        }
    }
}

/// The payload for a delivery, without its text.
pub(super) fn skipped(seat: &str, Delivery { id, from, .. }: &Delivery, reason: SkipReason) -> TriggerSkipped {
    TriggerSkipped { seat: seat.to_owned(), delivery: id.clone(), from: from.clone(), reason }
}
