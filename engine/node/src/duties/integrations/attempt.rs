//! One attempt for one integration: it writes its intent, asks the sender, and writes the result.
//!
//! Each write is a compare-and-set, so an operator's request that came between them stays. Uses `plan` and a [`Surface`].
//! Tests: `integrations/tests.rs`.

use std::time::Duration;

use coordproto::answer::Error;
use crewlet_state::applied::Applied;
use crewlet_state::fleet_store::FleetStore;
use engine::slots::table::{ChangeAnswer, Row};
use nodeproto::record::registration::{Finding, Phase, Registration};

use super::hooks::UNREACHABLE;
use super::wanted::{Sent, Wanted, is_registered};
use super::{Parts, Surface, plan};

/// How long all requests of one attempt may take.
const ATTEMPT_WITHIN: Duration = Duration::from_secs(60);

/// The record of an integration, if it has one.
pub(super) type Stored = Option<Row<Registration>>;

/// Does the work that `plan` found due for `stored`. Returns the record as it is afterwards.
pub(super) async fn run(
    parts: &Parts,
    surface: &dyn Surface,
    sent: &Sent,
    applied: &Applied,
    name: &str,
    stored: Stored,
) -> Result<Stored, Error> {
    let Parts { env, node, fleet_store, .. } = parts;
    let Row { mut record, revision } = stored.unwrap_or_else(|| Row { record: Registration::new(name), revision: 0 });
    if !is_registered(applied, name) {
        sent.forget(name);
        return forget(fleet_store, &record, revision).await;
    }
    let wanted = Wanted::of(applied, name);
    // A holder with an older company may disconnect. That must not allow it to connect.
    if record.disconnect.is_none() || record.activated_at < applied.activated_at {
        record.activated_at = applied.activated_at;
    }
    if let Some(hook) = &mut record.hook
        && !wanted.as_ref().is_ok_and(|wanted| sent.has(name, wanted))
    {
        hook.digest.clear();
    }
    let record = plan::begun(record, wanted.as_ref().ok(), node, env.wall());
    let revision = match write(fleet_store, &record, revision).await? {
        ChangeAnswer::Applied(revision) => revision,
        other => return Ok(current(other)),
    };
    let asked = async {
        let wanted = wanted?;
        let id = if record.disconnect.is_some() {
            surface.disconnect(&wanted, &record.tried).await?;
            None
        } else {
            let known = record.hook.as_ref().filter(|hook| wanted.is(hook)).map(|hook| hook.id.as_str());
            let id = surface.connect(&wanted, &record.tried, known).await?;
            sent.note(name, &wanted);
            if known.is_some_and(|known| known != id) {
                tracing::warn!(integration = name, "integration_hook_restored");
            }
            Some(id)
        };
        Ok::<_, Finding>((wanted, id))
    };
    let late = || Finding::new(UNREACHABLE, format!("the sender took more than {} s", ATTEMPT_WITHIN.as_secs()));
    let asked = env.within(env.now() + ATTEMPT_WITHIN, asked).await.unwrap_or_else(|_| Err(late()));
    let is_routine = record.phase == Phase::Ready && asked.is_ok();
    let record = match asked {
        Ok((wanted, id)) => plan::succeeded(record, &wanted, id, env.wall()),
        Err(finding) => plan::failed(record, finding, env),
    };
    if !is_routine {
        log(&record);
    }
    Ok(match write(fleet_store, &record, revision).await? {
        ChangeAnswer::Applied(revision) => Some(Row { record, revision }),
        // The other writer has kept the intent, so the next attempt finds this one's hook.
        other => current(other),
    })
}

/// Deletes the record of an integration that left the company. Its credentials left too, so its hook stays.
async fn forget(fleet_store: &FleetStore, record: &Registration, revision: u64) -> Result<Stored, Error> {
    let integration = record.integration.as_str();
    let deleted = Box::pin(fleet_store.registrations().delete(integration, revision)).await?;
    if matches!(deleted, ChangeAnswer::Applied(_)) {
        tracing::info!(integration, "integration_forgotten");
        let address = record.hook.as_ref().map(|hook| &hook.address).or_else(|| record.tried.last());
        if let Some(address) = address.filter(|_| record.phase != Phase::Disconnected) {
            tracing::warn!(integration, address, "integration_hook_left_behind");
        }
    }
    Ok(current(deleted))
}

/// Replaces the record of this revision. A revision of 0 creates it.
pub(super) async fn write(
    fleet_store: &FleetStore,
    record: &Registration,
    revision: u64,
) -> Result<ChangeAnswer<Registration>, Error> {
    Box::pin(fleet_store.registrations().upsert(record, revision)).await
}

/// The record that another writer left.
pub(super) fn current(change: ChangeAnswer<Registration>) -> Stored {
    match change {
        ChangeAnswer::Conflict(row) => Some(row),
        ChangeAnswer::Applied(_) | ChangeAnswer::Absent => None,
    }
}

fn log(record: &Registration) {
    let integration = record.integration.as_str();
    match (&record.phase, &record.hook, record.findings.first()) {
        (Phase::Failing, _, Some(Finding { kind, detail, .. })) => {
            tracing::warn!(integration, kind, detail, attempts = record.attempts, "integration_attempt_failed");
        }
        (_, Some(hook), _) => tracing::info!(integration, address = hook.address, "integration_ready"),
        (_, None, _) => tracing::info!(integration, "integration_disconnected"),
    }
}
