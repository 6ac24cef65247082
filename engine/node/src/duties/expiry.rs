//! Drops the dead letters that have outlived their retention. `docs/internals/delivery.md` has the reasons.
//!
//! Uses the slots `inbox` and `ledger`. Tests: `engine/node/src/tests/inbox/expiry.rs`.

use std::time::Duration;

use coordproto::answer::Error;
use crewlet_agents::inbox::remove_journal;
use crewlet_state::fleet_store::FleetStore;
use crewlet_state::slots::inbox::Overdue;
use engine::env::Env;
use engine::failover;
use nodeproto::record::outcome::End;

/// How long a dead letter waits for an operator.
const KEPT_FOR: Duration = Duration::from_secs(30 * 24 * 3600);

/// A pass ends after this number of failures in a row, because the store is then the likely cause.
const FAILURES_IN_A_ROW: usize = 20;

/// One pass over the dead letters. After an error, call it again.
pub(crate) async fn run(env: &Env, fleet_store: &FleetStore) -> Result<(), Error> {
    let mut result = Ok(());
    let mut failures = 0;
    for letter in fleet_store.inbox().dead_overdue(KEPT_FOR).await? {
        match Box::pin(expire(env, fleet_store, &letter)).await {
            Ok(()) => failures = 0,
            Err(error) if failures == FAILURES_IN_A_ROW => return Err(error),
            Err(error) => (result, failures) = (Err(error), failures + 1),
        }
    }
    result
}

/// Drops a dead letter as an operator does, unless its id is in use again.
async fn expire(env: &Env, fleet_store: &FleetStore, overdue: &Overdue) -> Result<(), Error> {
    let seat = &*overdue.seat;
    let id = &*overdue.id;
    let dead = fleet_store.inbox().dead_letter(seat, id).await?;
    let Some(dead) = dead.filter(|dead| dead.revision == overdue.revision) else { return Ok(()) };
    // The outcome `dropped` would keep a replay, or a new delivery with this id, from its turn.
    if failover::by_quorum(fleet_store.inbox().delivery(seat, id)).await?.is_some() {
        return Ok(());
    }
    let turn = dead.record.turn.clone();
    let error = dead.record.error.clone();
    let mut outcome = dead.record.into_outcome();
    outcome.end = End::Dropped;
    outcome.at = env.wall();
    outcome.set_error(&format!("it expired after {} days as a dead letter: {error}", KEPT_FOR.as_secs() / 86_400));
    // The dead letter goes last, so that the next pass finishes an interrupted one.
    fleet_store.outcomes().conclude(seat, id, &outcome).await?;
    if let Some(turn) = turn {
        remove_journal(fleet_store, seat, &turn).await?;
    }
    if fleet_store.inbox().delete_overdue(overdue).await? {
        tracing::warn!(seat, id, error, "dead_letter_expired");
    }
    Ok(())
}
