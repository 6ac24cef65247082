//! Puts a delivery into a seat's inbox, and finds it later. Any node can do both.
//!
//! Uses the slots `inbox` and `ledger`. Tests: `inbox/tests.rs` and `inbox/tests/outcomes.rs`.

use coordproto::answer::Error;
use coordproto::record::delivery::{Announcement, Delivery};
use coordproto::record::outcome::Outcome;

use crate::plane::{Plane, on};

/// What the subjects of the seats' announcements begin with.
pub(crate) const SUBJECT: &str = "inbox";

/// What the fleet knows of a delivery.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Found {
    /// It has ended, or is a dead letter.
    Ended(Box<Outcome>),
    /// It is in the inbox. A turn may be working it.
    Waiting(Delivery),
    /// The seat never had it, or its outcome has expired.
    Absent,
}

/// Stores a delivery, and wakes the seat. Returns whether its id is new in that inbox.
pub(crate) async fn send(plane: &Plane, seat: &str, delivery: &Delivery) -> Result<bool, Error> {
    let announcement = on!(plane, store => store.inbox().store(seat, delivery).await)?;
    let is_new = announcement.is_some();
    announce(plane, &subject(seat), announcement).await;
    Ok(is_new)
}

/// Finds a delivery, wherever it is.
pub(crate) async fn find(plane: &Plane, seat: &str, id: &str) -> Result<Found, Error> {
    // Every move stores the new record before it removes the old one. So a second pass finds what moved during the first.
    for _pass in 0..2 {
        if let Some(outcome) = on!(plane, store => store.ledger().outcome(seat, id).await)? {
            return Ok(Found::Ended(Box::new(outcome)));
        }
        if let Some(letter) = on!(plane, store => store.inbox().delivery(seat, id).await)? {
            return Ok(Found::Waiting(letter.row.record.delivery));
        }
        if let Some(letter) = on!(plane, store => store.inbox().dead_letter(seat, id).await)? {
            return Ok(Found::Ended(Box::new(letter.into_outcome())));
        }
    }
    Ok(Found::Absent)
}

/// Wakes those who read a queue.
pub(crate) async fn announce(plane: &Plane, subject: &str, announcement: Option<Announcement>) {
    let message = announcement.as_ref().map(Announcement::encode).unwrap_or_default();
    if let Err(unknown) = plane.broadcast().send(subject, message).await {
        tracing::debug!(subject, %unknown, "delivery_not_announced");
    }
}

/// Where a seat's holder hears of new deliveries. A handle needs no escape.
pub(crate) fn subject(seat: &str) -> String {
    format!("{SUBJECT}.{seat}")
}
