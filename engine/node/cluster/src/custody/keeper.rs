//! A data node's part: it writes a batch, claims it, and then keeps or deletes its copy.
//!
//! Every step can be repeated, so the node asks again after an unknown claim and after a crash. Uses the slot `custody`.
//! Tests: `custody/tests.rs`.

use crewlet_state::database::LOCAL_TYPES;
use engine::backoff::Backoff;
use engine::safe_default::OrSafeDefault;
use engine::slots::custody::CustodyAnswer;
use nodeproto::events as wire;
use tokio::sync::Notify;

use super::{EVENTS, Events, ROLE, from_wire, to_wire};

pub(super) struct Keeper<'a> {
    events: &'a Events,
    /// Signals a batch that stayed unsettled.
    unsettled: Notify,
}

impl<'a> Keeper<'a> {
    pub(super) fn new(events: &'a Events) -> Keeper<'a> {
        Keeper { events, unsettled: Notify::new() }
    }

    /// Takes a batch, and returns its keeper.
    pub(super) async fn take(&self, batch: String, events: Vec<wire::Event>) -> Result<String, String> {
        let local = &self.events.local;
        if !local.keeps_log() {
            return Err(format!("it lacks the role `{ROLE}`"));
        }
        if batch.is_empty() {
            return Err("the batch has no id".to_owned());
        }
        let events = events.into_iter().map(from_wire).collect();
        local.write_batch(batch.clone(), events).await.map_err(|error| error.fault.to_string())?;
        self.settle(batch).await.inspect_err(|_| self.unsettled.notify_one())
    }

    /// Settles what an earlier process left, and then each batch whose claim was unknown. It never ends.
    pub(super) async fn run(&self) {
        loop {
            let failed = |error: String| tracing::debug!(error, "batches_not_settled");
            Backoff::default().retry(&self.events.env, || self.settle_all(), failed).await;
            self.unsettled.notified().await;
        }
    }

    async fn settle_all(&self) -> Result<(), String> {
        let mut result = Ok(());
        for batch in self.events.local.unsettled().await.map_err(|error| error.to_string())? {
            // A claim that cannot be read must not hold up the other batches.
            result = result.and(self.settle(batch).await.map(drop));
        }
        result
    }

    async fn settle(&self, batch: String) -> Result<String, String> {
        let Events { node, fleet_store, local, .. } = self.events;
        let claim = Box::pin(fleet_store.custody().claim(&batch, node)).await;
        let keeper = match claim.or_safe_default().map_err(|error| error.to_string())? {
            CustodyAnswer::Keep => node.clone(),
            CustodyAnswer::Delete(keeper) => keeper,
            CustodyAnswer::KeepAndAskAgain => return Err("its claim of the batch is unknown".to_owned()),
        };
        let new = local.settle(batch.clone(), keeper == *node).await.map_err(|error| error.fault.to_string())?;
        if keeper != *node {
            tracing::info!(batch, keeper, "custody_lost");
        }
        // This node missed the broadcast of these events, so the other data nodes may lack them too.
        for event in new.into_iter().filter(|event| !LOCAL_TYPES.contains(&&*event.row.kind)) {
            let encoded = serde_json::to_vec(&to_wire(event)).expect("it has a JSON form");
            if let Err(unknown) = fleet_store.broadcast().send(EVENTS, encoded.into()).await {
                tracing::warn!(%unknown, "event_not_sent");
            }
        }
        Ok(keeper)
    }
}
