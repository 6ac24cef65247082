//! Tells the repeat of a delivery from another use of its id, which would get no turn and lead to the first one's reply.
//!
//! Uses the slots `inbox` and `ledger`. Tests: `engine/node/src/tests/inbox/ids.rs` and
//! `engine/node/tests/http/deliveries.rs`.

use coordproto::answer::{BadArgument, Error};
use crewlet_state::fleet_store::FleetStore;
use jiff::Timestamp;
use nodeproto::company::Company;
use nodeproto::record::conversation::ConversationKey;
use nodeproto::record::delivery::Delivery;
use nodeproto::record::outcome::Outcome;

/// What the fleet keeps of the delivery that has an id.
pub struct IdOwner {
    pub conversation: Option<ConversationKey>,
    /// An erased outcome has none, and neither has one of release 0.5.0 or earlier.
    text_digest: Option<String>,
}

impl IdOwner {
    /// Whether this is another delivery. The sender does not count, because a repeat may come with a rotated token.
    pub(super) fn differs_from(&self, conversation: Option<&ConversationKey>, delivery: &Delivery) -> bool {
        self.conversation.as_ref() != conversation
            || self.text_digest.as_ref().is_some_and(|digest| *digest != delivery.text_digest())
    }
}

impl From<Outcome> for IdOwner {
    fn from(outcome: Outcome) -> IdOwner {
        IdOwner { conversation: outcome.conversation, text_digest: outcome.text_digest }
    }
}

/// Refuses a sender's id that a later webhook or scheduled message may have. That one would count as a repeat, and be lost.
pub fn check_unreserved(company: &Company, seat: &str, id: &str) -> Result<(), Error> {
    let is_of_webhook = id
        .strip_prefix("hook:")
        .and_then(|rest| rest.split_once(':'))
        .is_some_and(|(name, _)| company.integrations.get(name).is_some_and(|integration| integration.seat == seat));
    let is_of_schedule = id.split_once('@').is_some_and(|(name, time)| {
        company.roles.get(seat).is_some_and(|role| role.schedules.contains_key(name))
            && time.parse::<Timestamp>().is_ok()
    });
    if is_of_webhook || is_of_schedule {
        return Err(BadArgument::new("id", id, "such ids belong to the seat's webhooks or schedules").into());
    }
    Ok(())
}

/// The delivery that has this id, wherever it is.
///
/// A delivery leaves the inbox after its outcome or its dead letter is stored, so this order finds one that moves. The
/// outcome counts first: a delivery that waits beside it gets no turn.
pub async fn owner(fleet_store: &FleetStore, seat: &str, id: &str) -> Result<Option<IdOwner>, Error> {
    let waiting = fleet_store.inbox().delivery(seat, id).await?.map(|row| IdOwner {
        text_digest: Some(row.record.delivery.text_digest()),
        conversation: row.record.conversation,
    });
    let dead = if waiting.is_none() { dead_owner(fleet_store, seat, id).await? } else { None };
    Ok(ended_owner(fleet_store, seat, id).await?.or(waiting).or(dead))
}

/// The dead letter with this id.
pub(super) async fn dead_owner(fleet_store: &FleetStore, seat: &str, id: &str) -> Result<Option<IdOwner>, Error> {
    let dead = fleet_store.inbox().dead_letter(seat, id).await?;
    Ok(dead.map(|row| row.record.into_outcome().into()))
}

/// The delivery with this id that has an outcome.
pub(super) async fn ended_owner(fleet_store: &FleetStore, seat: &str, id: &str) -> Result<Option<IdOwner>, Error> {
    Ok(fleet_store.outcomes().outcome(seat, id).await?.map(IdOwner::from))
}
