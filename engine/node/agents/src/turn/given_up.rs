//! Adds a turn that was given up after a tool call to its history. Otherwise a later turn would make the call again.
//!
//! Uses [`super::history`]. Tests: `turn/tests/journal.rs`.

use coordproto::answer::Error;
use crewlet_state::mail::post::is_erased;
use nodeproto::record::conversation::ConversationKey;
use nodeproto::record::delivery::Delivery;
use nodeproto::record::history::{Exchange, History};
use nodeproto::record::outcome::{CallResult, End, ToolCall};

use super::{AttemptStop, TurnJournal, TurnsInner, rounds};
use crate::seats::Seat;

/// Replaces each result. The provider has accepted the deliveries and the arguments. A result may be what it refused.
const RESULT_LEFT_OUT: &str = "(The text of this result is left out.)";

/// A turn whose deliveries become dead letters.
pub struct GivenUp<'a, 'j> {
    pub seat: &'a Seat,
    pub conversation: Option<&'a ConversationKey>,
    pub deliveries: &'a [Delivery],
    pub journal: &'a TurnJournal<'j>,
}

/// A second call, or a replay before any other turn, replaces the exchange.
pub(super) async fn remember(shared: &TurnsInner, turn: GivenUp<'_, '_>) -> Result<(), AttemptStop> {
    let GivenUp { seat, conversation, deliveries, journal } = turn;
    let env = &shared.options.env;
    let fleet_store = &shared.options.fleet_store;
    let outcome = journal.outcome(End::DeadLetter, env.wall());
    if outcome.calls.is_empty() {
        return Ok(());
    }
    let Some(applied) = shared.options.runtime.current() else { return Ok(()) };
    let company = &applied.company;
    let mut history = shared.histories.take(env, fleet_store, seat, conversation).await?;
    let mut calls = Vec::new();
    if company.roles.get(seat.handle()).is_some_and(|role| rounds::keeps_calls(role, conversation)) {
        calls = rounds::past_calls(journal.entries());
        for call in &mut calls {
            RESULT_LEFT_OUT.clone_into(&mut call.text);
        }
    } else {
        history.record.calls.clear();
    }
    let asked = rounds::asked_text(deliveries, company, journal.entries());
    let exchange = Exchange { at: outcome.at, asked, replied: note_instead_of_reply(&outcome.calls) };
    let turn = History::turn_of(deliveries);
    match shared.histories.append(env, fleet_store, seat, history, (turn.as_deref(), &exchange, &calls)).await {
        Ok(true) => {}
        Ok(false) => return Err(AttemptStop::Fenced),
        Err(Error::BadArgument(error)) => tracing::warn!(seat = seat.handle(), %error, "seat_history_not_written"),
        Err(unknown) => return Err(unknown.into()),
    }
    // An erasure may have passed since the holder read the deliveries.
    if conversation.is_some() && is_erased(fleet_store, seat.handle(), &deliveries[0].id).await? {
        fleet_store.histories().delete_current((seat.handle(), conversation)).await?;
    }
    Ok(())
}

fn note_instead_of_reply(calls: &[ToolCall]) -> String {
    let described = calls.iter().map(|call| match call.result {
        CallResult::Ok => format!("{} (it worked)", call.tool),
        CallResult::Error => format!("{} (it failed)", call.tool),
        _ => format!("{} (it may have worked)", call.tool),
    });
    format!("(No reply was sent. This turn was given up after these calls: {}.)", Vec::from_iter(described).join(", "))
}
