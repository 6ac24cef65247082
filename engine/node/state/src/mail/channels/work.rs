//! Keeps a seat's task and questions from its first ask until it has worked its last answer. Every step can be repeated.
//!
//! Uses the slot `inbox`. Tests: `engine/node/agents/src/turn/tests/open_work.rs`.

use coordproto::answer::Error;
use coordproto::record::keyed::KeyedRecord;
use engine::failover::confirm_absence;
use engine::slots::table::{ChangeAnswer, Row};
use nodeproto::record::chain::MessageId;
use nodeproto::record::conversation::ConversationKey;
use nodeproto::record::delivery::Delivery;
use nodeproto::record::work::OpenWork;

use crate::fleet_store::FleetStore;

type Name<'a> = <OpenWork as KeyedRecord>::Name<'a>;

/// The work that a turn continues. Only the turn of an answer has one, and costs a request.
pub async fn of(
    fleet_store: &FleetStore,
    seat: &str,
    conversation: Option<&ConversationKey>,
    deliveries: &[Delivery],
) -> Result<Option<OpenWork>, Error> {
    let Some(answer) = deliveries.first().and_then(MessageId::of).filter(|id| id.is_answer) else { return Ok(None) };
    Ok(Box::pin(read(fleet_store, (seat, &answer.chain, conversation))).await?.map(|row| row.record))
}

/// Adds a question, and the deliveries that led to it.
pub(super) async fn asked(
    fleet_store: &FleetStore,
    name: Name<'_>,
    deliveries: &[Delivery],
    number: usize,
    question: &str,
) -> Result<(), Error> {
    let add = |work: &mut OpenWork| {
        work.hear(deliveries);
        work.ask(number, question);
    };
    change(fleet_store, name, None, &add).await
}

/// Adds an answer that has its outcome.
pub(super) async fn answered(fleet_store: &FleetStore, name: Name<'_>, answer: &Delivery) -> Result<(), Error> {
    change(fleet_store, name, read(fleet_store, name).await?, &|work| work.hear(std::slice::from_ref(answer))).await
}

/// Deletes work whose answer never got a turn here, such as one that ended as a dead letter.
pub(super) async fn forget(fleet_store: &FleetStore, name: Name<'_>) -> Result<(), Error> {
    let left = fleet_store.conversations().open_work().get(name).await;
    // A record under a lost key cannot be read, and leaves too.
    if !matches!(left, Ok(None)) {
        fleet_store.conversations().open_work().delete_current(name).await?;
    }
    Ok(())
}

async fn read(fleet_store: &FleetStore, name: Name<'_>) -> Result<Option<Row<OpenWork>>, Error> {
    confirm_absence(|| async { fleet_store.conversations().open_work().get(name).await }).await
}

/// Stores the changed work, or deletes it if it is done.
async fn change(
    fleet_store: &FleetStore,
    name: Name<'_>,
    mut known: Option<Row<OpenWork>>,
    change: &(dyn Fn(&mut OpenWork) + Sync),
) -> Result<(), Error> {
    loop {
        let Row { record: mut work, revision } =
            known.unwrap_or_else(|| Row { record: OpenWork::new(name), revision: 0 });
        change(&mut work);
        let changed = match work.is_done() {
            true if revision == 0 => return Ok(()),
            true => fleet_store.conversations().open_work().delete(name, revision).await,
            false => fleet_store.conversations().open_work().upsert(&work, revision).await,
        };
        known = match changed {
            Ok(ChangeAnswer::Applied(_)) => return Ok(()),
            Ok(ChangeAnswer::Conflict(current)) => Some(current),
            Ok(ChangeAnswer::Absent) => None,
            // The broker takes no record of this size, so a repetition would fail too.
            Err(Error::BadArgument(error)) => {
                tracing::warn!(seat = work.seat, %error, "seat_history_not_written");
                return Ok(());
            }
            Err(unknown) => return Err(unknown),
        };
    }
}
