//! The durable record of every apply, on every node that keeps data.
//!
//! The status rows forget a node within a minute. The event log is what a review reads, so each node's events are stored by
//! its peers too. Uses [`crate::local`]. Tests: `control/tests`.

use std::time::Duration;

use coordproto::record::status::{ApplyStatus, StatusRecord, cut};
use engine::broadcast::Message;
use jiff::{SignedDuration, Timestamp};
use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::stage::Stage;
use super::{Dependencies, Shared, reload, secrets, trial};
use crate::local::payload::{Payload, RevisionApplied};
use crate::local::{Event, EventQuery, EventRow, TURN_ENDED};

/// The event after each apply.
const APPLIED: &str = "config_revision_applied";

/// The types of the events that this build records.
pub(crate) const EVENT_TYPES: [&str; 7] =
    [APPLIED, trial::CONFIRMED, trial::UNDONE, reload::RELOADED, secrets::REVEALED, secrets::UNSET, TURN_ENDED];

/// The subject that events are sent on.
const EVENTS: &str = "events";

/// The subject on which a node asks another one for the events that it missed.
const MISSED: &str = "events.missed";

/// How long the other node may take for each of them.
const ANSWER_WITHIN: Duration = Duration::from_secs(2);

/// How long a node keeps events and scheduled runs.
const KEPT_FOR: SignedDuration = SignedDuration::from_hours(90 * 24);

/// How often it deletes older ones.
const SWEEP_EVERY: Duration = Duration::from_secs(24 * 3600);

/// The longest error in an event, in bytes. An event above the broker's limit would be lost as a whole.
const ERROR_BYTES_MAX: usize = 64 << 10;

/// An event on the wire.
#[derive(Serialize, Deserialize)]
struct Wire {
    id: String,
    #[serde(rename = "type")]
    kind: String,
    source: String,
    timestamp: Timestamp,
    failed: bool,
    summary: String,
    payload: Value,
}

impl Shared {
    /// Records how an apply ended.
    pub(super) async fn record_apply(&self, report: &StatusRecord, stages: &[Stage]) {
        let (revision, epoch) = (&report.revision, report.epoch);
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
        self.record(APPLIED, failed, summary, payload).await;
    }

    /// Records an event here, and sends it to the other nodes.
    pub(super) async fn record(&self, kind: &str, failed: bool, summary: String, payload: Payload) {
        let (env, payload) = (&self.deps.env, Value::from(payload));
        let (id, timestamp) = (format!("evt-{:016x}", env.random()), env.wall());
        let (kind, source) = (kind.to_owned(), self.options.node.clone());
        let wire = Wire { id, kind, source, timestamp, failed, summary, payload };
        let encoded = serde_json::to_vec(&wire).expect("it has a JSON form");
        self.store(wire).await;
        if let Err(unknown) = self.deps.plane.broadcast().send(EVENTS, encoded.into()).await {
            tracing::warn!(%unknown, "event_not_sent");
        }
    }

    /// Records the events of all nodes, those that this node missed included.
    pub(super) async fn record_events(&self) {
        let (env, broadcast) = (&self.deps.env, self.deps.plane.broadcast());
        let mut events = self.listener(EVENTS).await;
        // The losses of the connection up to which no event is missing.
        let mut complete = None;
        loop {
            let losses = broadcast.losses();
            if complete != Some(losses) && broadcast.is_connected() && self.fetch_missed().await {
                complete = Some(losses);
            }
            let message = tokio::select! {
                message = events.next() => message,
                () = env.sleep(self.interval()) => continue,
            };
            let Some(message) = message else { return };
            match serde_json::from_slice::<Wire>(&message.payload) {
                Ok(wire) if wire.source != self.options.node => self.store(wire).await,
                Ok(_) => {}
                Err(error) => tracing::debug!(%error, "event_of_another_build"),
            }
        }
    }

    /// Asks the other nodes, one after another, until one has sent every event that it has. Returns whether one did, or none
    /// is there. Every node has all events of the time that it ran.
    async fn fetch_missed(&self) -> bool {
        let (env, plane, own) = (&self.deps.env, &self.deps.plane, &self.options.node);
        let live = match plane.live_nodes().await {
            Ok(live) => live,
            Err(error) => {
                tracing::warn!(%error, "events_not_fetched");
                return false;
            }
        };
        let mut alone = true;
        for node in live.into_iter().filter(|node| node != own) {
            alone = false;
            let Ok(mut answers) = plane.broadcast().ask(MISSED, node.clone().into()).await else { return false };
            let mut count = 0;
            while let Ok(Some(answer)) = env.within(env.now() + ANSWER_WITHIN, answers.next()).await {
                let Ok(wire) = serde_json::from_slice::<Option<Wire>>(&answer.payload) else { continue };
                let Some(wire) = wire else {
                    tracing::debug!(node, count, "events_fetched");
                    return true;
                };
                self.store(wire).await;
                count += 1;
            }
        }
        alone
    }

    /// Sends this node's newest events to a node that missed some.
    pub(super) async fn answer_missed(&self) {
        let mut questions = self.listener(MISSED).await;
        while let Some(question) = questions.next().await {
            if question.payload == self.options.node
                && let Err(error) = self.send_newest(&question).await
            {
                tracing::warn!(error, "events_not_answered");
            }
        }
    }

    /// Sends the newest events, and then `null`. Without the `null`, the other node asks again.
    async fn send_newest(&self, question: &Message) -> Result<(), String> {
        let (local, broadcast) = (&self.deps.local, self.deps.plane.broadcast());
        let newest = EventQuery { limit: EventQuery::LIMIT_MAX, without_turns: true, ..EventQuery::default() };
        for row in local.events(&newest).await.map_err(|error| error.to_string())? {
            let event = local.event(&row.id).await.map_err(|error| error.to_string())?;
            // A sweep may have deleted it since.
            let Some(Event { row, payload }) = event else { continue };
            let EventRow { id, kind, source, timestamp, failed, summary } = row;
            let wire = Wire { id, kind, source, timestamp, failed, summary, payload };
            let wire = serde_json::to_vec(&wire).expect("it has a JSON form");
            broadcast.answer(question, wire.into()).await.map_err(|unknown| unknown.to_string())?;
        }
        broadcast.answer(question, "null".into()).await.map_err(|unknown| unknown.to_string())
    }

    /// Deletes what is older than [`KEPT_FOR`], at the start and then daily.
    pub(super) async fn sweep_events(&self) {
        let Dependencies { env, local, .. } = &self.deps;
        loop {
            match local.sweep(env.wall() - KEPT_FOR).await {
                Ok(deleted) => tracing::debug!(deleted, "events_swept"),
                Err(error) => tracing::warn!(%error, "events_not_swept"),
            }
            env.sleep(SWEEP_EVERY).await;
        }
    }

    async fn store(&self, wire: Wire) {
        let Wire { id, kind, source, timestamp, failed, summary, payload } = wire;
        let event = Event { row: EventRow { id, kind, source, timestamp, failed, summary }, payload };
        if let Err(error) = self.deps.local.record_event(&event).await {
            tracing::warn!(%error, kind = event.row.kind, "event_not_stored");
        }
    }
}
