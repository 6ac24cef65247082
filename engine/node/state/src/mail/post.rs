//! Puts a delivery into a seat's inbox, and finds it later. Any node can do both.
//!
//! Uses the slots `inbox` and `ledger`. Tests: `engine/node/agents/src/inbox/tests.rs` and `engine/node/agents/src/inbox/tests/outcomes.rs`.

use coordproto::answer::Error;
use engine::failover;
use nodeproto::record::conversation::ConversationKey;
use nodeproto::record::delivery::{Announcement, Delivery};
use nodeproto::record::outcome::{End, Outcome};

use crate::fleet_store::FleetStore;

/// What the subjects of the seats' announcements begin with.
pub const SUBJECT: &str = "inbox";

/// What the fleet knows of a delivery.
#[derive(Debug, PartialEq, Eq)]
pub enum Found {
    /// It has ended, or is a dead letter.
    Ended(Box<Outcome>),
    /// It is in the inbox. A turn may be working it.
    Waiting(Delivery),
    /// The seat never had it, or its outcome has expired.
    Absent,
}

/// Stores a delivery, and wakes the seat. Returns whether its id is new in that inbox.
pub async fn send(
    fleet_store: &FleetStore,
    seat: &str,
    conversation: Option<&ConversationKey>,
    delivery: &Delivery,
) -> Result<bool, Error> {
    let announcement = fleet_store.inbox().send(seat, conversation, delivery).await?;
    let is_new = announcement.is_some();
    announce(fleet_store, &subject(seat), announcement).await;
    Ok(is_new)
}

/// Finds a delivery, wherever it is. A quorum confirms its absence.
pub async fn find(fleet_store: &FleetStore, seat: &str, id: &str) -> Result<Found, Error> {
    let ended = || async { Ok::<_, Error>(fleet_store.outcomes().outcome(seat, id).await?.map(Box::new)) };
    if let Some(outcome) = ended().await? {
        return Ok(Found::Ended(outcome));
    }
    if let Some(found) = in_inbox(fleet_store, seat, id).await? {
        return Ok(found);
    }
    // Every move stores the new record before it removes the old one. So this order finds what has moved meanwhile.
    let again = async {
        match in_inbox(fleet_store, seat, id).await? {
            Some(found) => Ok(found),
            None => Ok(ended().await?.map_or(Found::Absent, Found::Ended)),
        }
    };
    Box::pin(failover::by_quorum(again)).await
}

/// Whether an operator has erased a delivery with its conversation.
pub async fn is_erased(fleet_store: &FleetStore, seat: &str, id: &str) -> Result<bool, Error> {
    let worked = fleet_store.ledger().worked(seat, &[id]).await?;
    Ok(worked.records().get(id).is_some_and(|record| record.detail == End::Erased.name()))
}

async fn in_inbox(fleet_store: &FleetStore, seat: &str, id: &str) -> Result<Option<Found>, Error> {
    if let Some(letter) = fleet_store.inbox().delivery(seat, id).await? {
        return Ok(Some(Found::Waiting(letter.record.delivery)));
    }
    let dead = fleet_store.inbox().dead_letter(seat, id).await?;
    Ok(dead.map(|letter| Found::Ended(Box::new(letter.record.into_outcome()))))
}

/// Wakes those who read a queue.
pub async fn announce(fleet_store: &FleetStore, subject: &str, announcement: Option<Announcement>) {
    let message = announcement.as_ref().map(Announcement::encode).unwrap_or_default();
    if let Err(unknown) = fleet_store.broadcast().send(subject, message).await {
        tracing::debug!(subject, %unknown, "delivery_not_announced");
    }
}

/// Where a seat's holder hears of new deliveries. A handle needs no escape.
pub fn subject(seat: &str) -> String {
    format!("{SUBJECT}.{seat}")
}
