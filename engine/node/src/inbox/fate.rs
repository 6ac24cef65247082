//! How an operator drops a delivery. Any node can do it. Tests: `inbox/tests/outcomes.rs`.

use coordproto::answer::Error;
use coordproto::record::journal::{self, Turn};
use coordproto::record::outcome::{End, Outcome};
use engine::election;
use engine::env::Env;

use crate::mail::channels;
use crate::mail::post::{Found, announce, find, subject};
use crate::plane::{Plane, on};

/// Drops a waiting delivery or a dead letter. Returns whether there was one. After an unknown, call it again.
pub(crate) async fn discard(env: &Env, plane: &Plane, seat: &str, id: &str, by: &str) -> Result<bool, Error> {
    let read = || async {
        let waiting = on!(plane, store => store.inbox().delivery(seat, id).await)?;
        let dead = on!(plane, store => store.inbox().dead_letter(seat, id).await)?;
        Ok::<_, Error>((waiting.is_some() || dead.is_some()).then_some((waiting, dead)))
    };
    let (waiting, dead) = election::confirm_absence(read).await?.unwrap_or_default();
    let (parked, is_dead) = match (&waiting, &dead) {
        (None, None) => return Ok(false),
        (_, Some(dead)) => (dead.turn.clone(), true),
        (Some(waiting), None) => (waiting.turn.clone(), false),
    };
    let head = on!(plane, store => store.inbox().journal(seat).await)?;
    let open = head.record.turn.filter(|turn| turn.deliveries.iter().any(|other| other == id));
    let mut outcome = match (&open, dead, &parked) {
        (None, Some(dead), _) => dead.into_outcome(),
        (Some(turn), ..) | (None, None, Some(turn)) => {
            let entries = on!(plane, store => store.inbox().entries(seat, &turn.id).await)?;
            journal::outcome(Some(turn), &entries, End::Dropped, env.wall())
        }
        (None, None, None) => Outcome::new(End::Dropped, env.wall()),
    };
    (outcome.end, outcome.at) = (End::Dropped, env.wall());
    outcome.set_error(&format!("{by} dropped it"));
    // The outcome goes first: it keeps every later attempt away, also after a replay at this moment.
    on!(plane, store => store.ledger().conclude(seat, id, &outcome).await)?;
    if let Some(turn) = parked {
        remove_journal(plane, seat, &turn).await?;
    }
    if is_dead {
        on!(plane, store => store.inbox().delete_dead_letter(seat, id).await)?;
    }
    if let Some(waiting) = waiting {
        channels::settle(env, plane, seat, &waiting.row.record.delivery, None).await?;
        on!(plane, store => store.inbox().remove(&waiting.row).await)?;
        announce(plane, &subject(seat), None).await;
    }
    Ok(true)
}

/// Removes the journal of a turn that was given up, once all of its deliveries have an outcome.
pub(crate) async fn remove_journal(plane: &Plane, seat: &str, turn: &Turn) -> Result<(), Error> {
    for id in &turn.deliveries {
        match find(plane, seat, id).await? {
            Found::Waiting(_) => return Ok(()),
            Found::Ended(outcome) if outcome.end == End::DeadLetter => return Ok(()),
            Found::Ended(_) | Found::Absent => {}
        }
    }
    on!(plane, store => store.inbox().remove_entries(seat, &turn.id).await)
}
