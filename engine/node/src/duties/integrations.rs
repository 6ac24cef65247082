//! The integration reconcile loop: one node registers each integration's webhook at its sender, and keeps its status.
//!
//! `duty` chooses the node, `pass` orders its work, `plan` says what is due, and `attempt` does it through a [`Surface`].
//! Uses the slot `integrations`. `docs/internals/delivery.md` has the protocol. Tests: `integrations/tests.rs`, `engine/node/tests/node/together`.

mod attempt;
mod duty;
mod hooks;
pub(crate) mod operate;
mod pass;
mod plan;
mod reason;
#[cfg(test)]
mod tests;
mod wanted;

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use coordproto::answer::Unknown;
use crewlet_state::fleet_store::FleetStore;
use engine::slots::table::Row;
use futures_util::future::BoxFuture;
use nodeproto::record::registration::{Finding, Registration};

use self::hooks::Hooks;
use self::wanted::Wanted;
use super::Parts;

/// The broadcast subject that tells the loop of a request, or of a free duty.
const SUBJECT: &str = "integrations";

/// How often the holder lists the records, and the other nodes ask for the duty. It covers a lost broadcast.
const TICK: Duration = Duration::from_secs(90);

/// A kind of outside system. Both calls may be repeated or cut off at any point.
trait Surface: Send + Sync {
    /// Leaves exactly one hook at the `addresses`, which is the wanted one. Returns its id.
    ///
    /// The hook `current` is known to be as wanted, if it still exists.
    fn connect<'a>(
        &'a self,
        wanted: &'a Wanted,
        addresses: &'a [String],
        current: Option<&'a str>,
    ) -> BoxFuture<'a, Result<String, Finding>>;

    /// Leaves no hook at the `addresses`.
    fn disconnect<'a>(&'a self, wanted: &'a Wanted, addresses: &'a [String]) -> BoxFuture<'a, Result<(), Finding>>;
}

/// Takes the duty whenever this node may and the company needs it.
pub(crate) async fn run(parts: &Parts) {
    duty::take(parts, Arc::new(Hooks::new(parts.env.clone()))).await;
}

/// Every record, by name.
async fn list(fleet_store: &FleetStore) -> Result<Vec<Row<Registration>>, Unknown> {
    Box::pin(fleet_store.registrations().list()).await
}

/// Wakes the loop on every node.
async fn announce(fleet_store: &FleetStore) {
    if let Err(unknown) = fleet_store.broadcast().send(SUBJECT, Bytes::new()).await {
        tracing::debug!(%unknown, "integration_message_lost");
    }
}
