//! What an operator does through any node: list the integrations, and ask to disconnect or connect one.
//!
//! A request only changes the record; the duty's holder asks the sender. Uses `plan`. Tests: `integrations/tests.rs`.

use std::collections::BTreeMap;
use std::sync::Arc;

use coordproto::answer::{Error, Unknown};
use crewlet_state::applied::Applied;
use crewlet_state::fleet_store::FleetStore;
use engine::slots::table::{ChangeAnswer, Row};
use engine::tasks;
use nodeproto::api::integrations::IntegrationView;
use nodeproto::record::registration::{Disconnect, Phase, Registration};

use super::wanted::is_registered;
use super::{announce, attempt, plan};

/// Every integration of the company, and every other one that still has a record, by name.
pub(crate) async fn list(fleet_store: &FleetStore, applied: Arc<Applied>) -> Result<Vec<IntegrationView>, Unknown> {
    let rows = super::list(fleet_store).await?;
    let views = move || {
        let mut all: BTreeMap<_, _> = applied.company.integrations.keys().map(|name| (name.clone(), None)).collect();
        all.extend(rows.into_iter().map(|row| (row.record.integration.clone(), Some(row.record))));
        all.into_iter().map(|(name, record)| view(&applied, name, record)).collect()
    };
    Ok(tasks::blocking(views).await)
}

/// Stores a request to disconnect. `None` asks to connect, and to check the hook at the sender.
///
/// # Errors
/// Unknown: the request may be stored. It is safe to repeat.
pub(crate) async fn ask(
    fleet_store: &FleetStore,
    applied: &Applied,
    name: &str,
    disconnect: Option<Disconnect>,
) -> Result<IntegrationView, Error> {
    let mut stored = Box::pin(fleet_store.registrations().get(name)).await?;
    // Each conflict is another writer's success, and the caller's deadline ends the loop.
    loop {
        let Row { mut record, revision } =
            stored.unwrap_or_else(|| Row { record: Registration::new(name), revision: 0 });
        record.disconnect.clone_from(&disconnect);
        record.phase = plan::waiting(&record);
        if disconnect.is_none() {
            record.findings.clear();
        }
        if revision == 0 {
            record.activated_at = applied.activated_at;
        }
        match attempt::write(fleet_store, &record, revision).await? {
            ChangeAnswer::Applied(_) => {
                announce(fleet_store).await;
                return Ok(view(applied, name.to_owned(), Some(record)));
            }
            other => stored = attempt::current(other),
        }
    }
}

fn view(applied: &Applied, name: String, record: Option<Registration>) -> IntegrationView {
    let is_registered = is_registered(applied, &name);
    let phase = match &record {
        None if is_registered => Phase::Pending,
        None => Phase::Manual,
        // A hook for an earlier company must not read as ready, also while no node has the duty.
        Some(record) if record.phase == Phase::Ready && is_registered && record.activated_at < applied.activated_at => {
            Phase::Pending
        }
        Some(record) => record.phase.clone(),
    };
    let seat = applied.company.integrations.get(&name).map(|integration| integration.seat.clone());
    let next_attempt_at = record.as_ref().and_then(plan::next_attempt_at);
    let Registration { hook, findings, disconnect, node, attempted_at, .. } = record.unwrap_or_default();
    let (address, hook_id) = hook.map(|hook| (hook.address, hook.id)).unzip();
    IntegrationView {
        name,
        seat,
        phase,
        address,
        hook_id,
        findings,
        disconnect,
        node,
        attempted_at,
        next_attempt_at,
        dropped: None,
    }
}
