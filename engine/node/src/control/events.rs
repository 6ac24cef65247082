//! The durable record of every apply, on every node that keeps data.
//!
//! The status rows forget a node within a minute. The event log is what a review reads, so each node's events are
//! stored by its peers too. Uses [`crewlet_state::database`] and [`crewlet_cluster::custody`]. Tests: `control/tests`.

use std::time::Duration;

use coordproto::record::status::{ApplyStatus, StatusRecord, cut};
use crewlet_cluster::custody::{CatchUp, EVENTS, Events};
use crewlet_state::database::{OPERATOR_ACTION, REVISION_APPLIED, REVISION_UNDONE, TRIGGER_SKIPPED, TURN_ENDED};
use crewlet_state::stage::Stage;
use jiff::SignedDuration;
use nodeproto::api::payload::{Payload, RevisionApplied};
use nodeproto::events::Event as Wire;

use super::{Dependencies, SharedControl, reload, secrets, trial};

/// The types of the events that this build records.
pub(crate) const EVENT_TYPES: [&str; 9] = [
    REVISION_APPLIED,
    trial::CONFIRMED,
    REVISION_UNDONE,
    reload::RELOADED,
    secrets::REVEALED,
    secrets::UNSET,
    TURN_ENDED,
    TRIGGER_SKIPPED,
    OPERATOR_ACTION,
];

/// How long a node keeps events and scheduled runs.
const KEPT_FOR: SignedDuration = SignedDuration::from_hours(90 * 24);

/// How often it deletes older ones.
const EVENT_SWEEP_INTERVAL: Duration = Duration::from_secs(24 * 3600);

/// The longest error in an event, in bytes. An event above the broker's limit would be lost as a whole.
const ERROR_BYTES_MAX: usize = 64 << 10;

impl Dependencies {
    /// What a node needs to read events, and to exchange them with its peers.
    pub(crate) fn events(&self, node: &str) -> Events {
        let Dependencies { env, fleet_store, local, keyring, .. } = self.clone();
        Events { env, node: node.to_owned(), fleet_store, local, keyring }
    }
}

impl SharedControl {
    /// Records how an apply ended.
    pub(super) async fn record_apply(&self, report: &StatusRecord, stages: &[Stage]) {
        let revision = &report.revision;
        let epoch = report.epoch;
        let failed = report.status != ApplyStatus::Ok;
        let payload = Payload::Applied(RevisionApplied {
            revision_id: revision.clone(),
            epoch,
            status: report.status,
            error: failed.then(|| cut(&report.error, ERROR_BYTES_MAX).into_owned()),
            applied_subsystems: stages.iter().map(|stage| stage.name().to_owned()).collect(),
        });
        let summary = match failed {
            false => format!("{revision} applied at epoch {epoch}"),
            true => format!("{revision} not applied at epoch {epoch}: {}", cut(&report.error, 200)),
        };
        self.record_event(REVISION_APPLIED, failed, summary, payload).await;
    }

    /// Records an event here, and sends it to the other nodes.
    pub(super) async fn record_event(&self, kind: &str, failed: bool, summary: String, payload: Payload) {
        self.deps.events(&self.options.node).record(kind, failed, summary, payload).await;
    }

    /// Records the events of all nodes, those that this node missed included.
    pub(super) async fn record_events(&self) {
        // It listens first, so that no event falls between the two.
        let mut events = self.topic(EVENTS).listener().await;
        let log = self.deps.events(&self.options.node);
        let catch_up = CatchUp::new(log.clone());
        let record = async {
            while let Some(message) = events.next().await {
                match serde_json::from_slice::<Wire>(&message.payload) {
                    Ok(wire) if wire.source != self.options.node => {
                        catch_up.note_peer();
                        log.store(wire).await;
                    }
                    Ok(_) => {}
                    Err(error) => tracing::debug!(%error, "event_of_another_build"),
                }
            }
        };
        tokio::join!(record, catch_up.run(|| self.next_poll_interval()));
    }

    /// Deletes what is older than [`KEPT_FOR`], at the start and then daily.
    pub(super) async fn sweep_events(&self) {
        let Dependencies { env, local, fleet_store, .. } = &self.deps;
        loop {
            match local.sweep(fleet_store.time(env) - KEPT_FOR).await {
                Ok(deleted) => tracing::debug!(deleted, "events_swept"),
                Err(error) => tracing::warn!(%error, "events_not_swept"),
            }
            env.sleep(EVENT_SWEEP_INTERVAL).await;
        }
    }
}
