//! How an operator drops a delivery, or erases a conversation. Any node can do it.
//!
//! Tests: `inbox/tests/outcomes.rs` and `turn/tests/erasure.rs`.

use std::time::Duration;

use coordproto::answer::Error;
use crewlet_state::fleet_store::FleetStore;
use crewlet_state::mail::channels;
use crewlet_state::mail::post::{Found, announce, find, subject};
use engine::env::Env;
use engine::failover;
use engine::slots::table::Row;
use nodeproto::api::messages::{Erased, ErasedWork};
use nodeproto::record::conversation::ConversationKey;
use nodeproto::record::journal::{self, Turn};
use nodeproto::record::outcome::{End, Outcome};

/// How long one call of [`erase_all`] begins further work.
const ERASE_TIME_MAX: Duration = Duration::from_secs(10);

/// Drops a waiting delivery or a dead letter. Returns whether there was one. After an unknown, call it again.
pub async fn discard(env: &Env, fleet_store: &FleetStore, seat: &str, id: &str, by: &str) -> Result<bool, Error> {
    let read = || async {
        let waiting = fleet_store.inbox().delivery(seat, id).await?;
        let dead = fleet_store.inbox().dead_letter(seat, id).await?;
        Ok::<_, Error>((waiting.is_some() || dead.is_some()).then_some((waiting, dead)))
    };
    let (waiting, dead) = failover::confirm_absence(read).await?.unwrap_or_default();
    let is_dead = dead.is_some();
    // The turn whose journal was kept for a replay. A replayed delivery carries it too.
    let parked = match (&waiting, &dead) {
        (None, None) => return Ok(false),
        (_, Some(dead)) => dead.record.turn.clone(),
        (Some(waiting), None) => waiting.record.turn.clone(),
    };
    let open = open_turn(fleet_store, seat, id).await?;
    let mut outcome = match (&open, dead, &parked) {
        (None, Some(dead), _) => dead.record.into_outcome(),
        (Some(turn), ..) | (None, None, Some(turn)) => {
            let entries = fleet_store.inbox().entries(seat, &turn.id).await?;
            journal::outcome(Some(turn), &entries, End::Dropped, env.wall())
        }
        (None, None, None) => Outcome::new(End::Dropped, env.wall()),
    };
    outcome.end = End::Dropped;
    outcome.at = env.wall();
    // An erasure finds the outcome by its key.
    if let Some(Row { record, .. }) = &waiting {
        outcome = outcome.of_delivery(record.conversation.as_ref(), &record.delivery);
    }
    outcome.set_error(&format!("{by} dropped it"));
    // The outcome goes first: it keeps every later attempt away, also after a replay at this moment.
    fleet_store.outcomes().conclude(seat, id, &outcome).await?;
    if let Some(turn) = parked {
        remove_journal(fleet_store, seat, &turn).await?;
    }
    if is_dead {
        fleet_store.inbox().delete_dead_letter(seat, id).await?;
    }
    if let Some(waiting) = waiting {
        channels::settle(env, fleet_store, seat, &waiting.record.delivery, None).await?;
        fleet_store.inbox().remove(&waiting).await?;
        announce(fleet_store, &subject(seat), None).await;
    }
    Ok(true)
}

/// Erases a conversation with its waiting work and its replies. After an unknown or with `more`, call it again.
pub async fn erase_all(env: &Env, fleet_store: &FleetStore, key: &ConversationKey) -> Result<Erased, Error> {
    let deadline = env.now() + ERASE_TIME_MAX;
    let mut work = ErasedWork::default();
    // A turn may ask or answer during a scan, so the last scan must find nothing.
    while !work.more {
        let letters = Box::pin(fleet_store.conversations().letters(key)).await?;
        work.unreadable = letters.unopened;
        if letters.names.is_empty() {
            break;
        }
        for (seat, id) in letters.names {
            let was_there = Box::pin(failover::by_quorum(erase_one(env, fleet_store, key, &seat, &id))).await?;
            if was_there {
                work.deliveries += 1;
            }
            work.more = env.now() >= deadline;
            if work.more {
                break;
            }
        }
    }
    if !work.more {
        let job = format!("erase {key}");
        let revised = Box::pin(fleet_store.conversations().for_job(job).erase_outcomes(key, deadline)).await?;
        work.outcomes = revised.changed;
        work.more = revised.more;
        work.unreadable += revised.unopened.len();
    }
    let seats = Box::pin(fleet_store.conversations().erase(key)).await?;
    Ok(Erased { seats, all: Some(work) })
}

/// Erases one delivery, and returns whether the conversation had it.
///
/// Unlike a drop, it sends no answer to an asker, whose turn would begin a new history.
async fn erase_one(
    env: &Env,
    fleet_store: &FleetStore,
    key: &ConversationKey,
    seat: &str,
    id: &str,
) -> Result<bool, Error> {
    let waiting = fleet_store.inbox().delivery(seat, id).await?;
    let waiting = waiting.filter(|letter| letter.record.conversation.as_ref() == Some(key));
    let dead = fleet_store.inbox().dead_letter(seat, id).await?;
    let dead = dead.filter(|letter| letter.record.conversation.as_ref() == Some(key));
    let (delivery, parked) = match (&waiting, &dead) {
        (None, None) => return Ok(false),
        (_, Some(dead)) => (&dead.record.delivery, dead.record.turn.clone()),
        (Some(waiting), None) => (&waiting.record.delivery, waiting.record.turn.clone()),
    };
    channels::close_chain(env, fleet_store, delivery).await?;
    // A running turn cannot replace this outcome.
    fleet_store.outcomes().conclude(seat, id, &Outcome::erased(key, env.wall())).await?;
    for turn in open_turn(fleet_store, seat, id).await?.into_iter().chain(parked) {
        remove_journal(fleet_store, seat, &turn).await?;
    }
    if dead.is_some() {
        fleet_store.inbox().delete_dead_letter(seat, id).await?;
    }
    if let Some(waiting) = waiting {
        fleet_store.inbox().remove(&waiting).await?;
        announce(fleet_store, &subject(seat), None).await;
    }
    Ok(true)
}

/// The turn with a journal that works this delivery.
async fn open_turn(fleet_store: &FleetStore, seat: &str, id: &str) -> Result<Option<Turn>, Error> {
    Ok(fleet_store.inbox().journal(seat).await?.record.turn_with(id).cloned())
}

/// Removes the journal of a turn that was given up, once all of its deliveries have an outcome.
pub async fn remove_journal(fleet_store: &FleetStore, seat: &str, turn: &Turn) -> Result<(), Error> {
    for id in &turn.deliveries {
        match find(fleet_store, seat, id).await? {
            Found::Waiting(_) => return Ok(()),
            Found::Ended(outcome) if outcome.end == End::DeadLetter => return Ok(()),
            Found::Ended(_) | Found::Absent => {}
        }
    }
    fleet_store.inbox().remove_entries(seat, &turn.id).await
}
