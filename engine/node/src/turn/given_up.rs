//! Adds a turn that was given up after a tool call to its history. Otherwise a later turn would make the call again.
//!
//! Uses [`super::history`]. Tests: `turn/tests/journal.rs`.

use coordproto::answer::Error;
use coordproto::record::conversation::ConversationKey;
use coordproto::record::delivery::Delivery;
use coordproto::record::history::{Exchange, History};
use coordproto::record::outcome::{CallResult, End, ToolCall};

use super::{Journal, Shared, Stop, rounds};
use crate::mail::post::is_erased;
use crate::plane::on;
use crate::seats::Seat;

/// The provider has accepted the deliveries and the arguments. A result may be what it refused.
const LEFT_OUT: &str = "(The text of this result is left out.)";

/// A turn whose deliveries become dead letters.
pub(crate) struct GivenUp<'a, 'j> {
    pub(crate) seat: &'a Seat,
    pub(crate) conversation: Option<&'a ConversationKey>,
    pub(crate) deliveries: &'a [Delivery],
    pub(crate) journal: &'a Journal<'j>,
}

/// A second call, or a replay before any other turn, replaces the exchange.
pub(super) async fn remember(shared: &Shared, turn: GivenUp<'_, '_>) -> Result<(), Stop> {
    let GivenUp { seat, conversation, deliveries, journal } = turn;
    let env = &shared.options.env;
    let plane = &shared.options.plane;
    let outcome = journal.outcome(End::DeadLetter, env.wall());
    let Some(applied) = shared.options.runtime.current().filter(|_| !outcome.calls.is_empty()) else { return Ok(()) };
    let company = &applied.company;
    let mut past = shared.histories.take(env, plane, seat, conversation).await?;
    let mut calls = Vec::new();
    if company.roles.get(seat.handle()).is_some_and(|role| rounds::keeps_calls(role, conversation)) {
        calls = rounds::calls(journal.entries());
        for call in &mut calls {
            LEFT_OUT.clone_into(&mut call.text);
        }
    } else {
        past.record.calls.clear();
    }
    let asked = rounds::heard(deliveries, company, journal.entries());
    let exchange = Exchange { at: outcome.at, asked, replied: note(&outcome.calls) };
    let turn = History::turn_of(deliveries);
    match shared.histories.append(env, plane, seat, past, (turn.as_deref(), &exchange, &calls)).await {
        Ok(true) => {}
        Ok(false) => return Err(Stop::Fenced),
        Err(Error::BadArgument(error)) => tracing::warn!(seat = seat.handle(), %error, "seat_history_not_written"),
        Err(unknown) => return Err(unknown.into()),
    }
    // An erasure may have passed since the holder read the deliveries.
    if conversation.is_some() && is_erased(plane, seat.handle(), &deliveries[0].id).await? {
        on!(plane, store => store.histories().delete_current((seat.handle(), conversation)).await)?;
    }
    Ok(())
}

/// What stands in the place of the reply.
fn note(calls: &[ToolCall]) -> String {
    let described = calls.iter().map(|call| match call.result {
        CallResult::Ok => format!("{} (it worked)", call.tool),
        CallResult::Error => format!("{} (it failed)", call.tool),
        _ => format!("{} (it may have worked)", call.tool),
    });
    format!("(No reply was sent. This turn was given up after these calls: {}.)", Vec::from_iter(described).join(", "))
}
