//! Decides whether the node accepts a message or a webhook. What it refuses is not stored.
//!
//! Intake needs no signing secret, except for Slack's challenge: the node's duty `ingress` verifies what was stored.
//! Uses the limits of the slot `inbox`. Tests: `inbox/intake/tests.rs`, `engine/node/src/tests/inbox/webhooks.rs`,
//! `engine/node/tests/http/deliveries.rs`.

pub mod body;
pub mod conversation;
pub mod filter;
pub mod form;
pub mod ids;
pub mod proof;
mod senders;
#[cfg(test)]
mod tests;
pub mod thread;

use coordproto::answer::Error;
use crewlet_state::applied::Applied;
use crewlet_state::fleet_store::FleetStore;
use crewlet_state::mail::channels;
use crewlet_state::observe::metrics::node::INTAKE_REFUSED;
use crewlet_state::slots::inbox::Offered;
use engine::env::Env;
use hyper::HeaderMap;
use nodeproto::api::payload::SkipReason;
use nodeproto::company::Scheme;
use nodeproto::record::conversation::ConversationKey;
use nodeproto::record::delivery::{Announcement, Delivery, Full};

use self::body::{BadBody, WebhookBody};
use self::ids::IdOwner;
use self::senders::SignedWebhook;
use super::skips::skipped;
use super::{HOOKS, SkipLog, announce, subject};

/// The most that a delivery's record has beside the body of its webhook: names, ids and a time.
const DELIVERY_BYTES: usize = 1024;

/// Why a message or a webhook was not accepted.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum IntakeRefusal {
    /// A header breaks this rule.
    #[error("{0}")]
    Header(String),
    /// The signature is missing, malformed, too old or wrong.
    #[error("{0}")]
    Signature(String),
    #[error(transparent)]
    Body(#[from] BadBody),
    #[error("this id belongs to a message with another text or another conversation")]
    IdReused,
    #[error("{0}")]
    Full(Full),
    #[error(transparent)]
    Store(#[from] Error),
}

impl IntakeRefusal {
    /// Counts it in the metric.
    fn count(&self) {
        let reason = match self {
            IntakeRefusal::Header(_) => "header",
            IntakeRefusal::Signature(_) => "signature",
            IntakeRefusal::Body(_) | IntakeRefusal::IdReused | IntakeRefusal::Store(Error::BadArgument(_)) => "body",
            IntakeRefusal::Full(_) => "full",
            IntakeRefusal::Store(Error::Unknown(_)) => "unavailable",
        };
        INTAKE_REFUSED.add(&[reason], 1);
    }
}

/// A request to `/webhooks/{integration}`.
pub struct WebhookRequest<'a> {
    pub integration: &'a str,
    pub headers: &'a HeaderMap,
    pub body: &'a [u8],
}

/// What became of a webhook.
#[derive(Debug, PartialEq, Eq)]
pub enum WebhookAnswer {
    /// It waits for its verification.
    Stored,
    /// Slack checks the URL, and wants this text in the reply. No seat gets it.
    Challenge(String),
}

/// Puts an operator's message into a seat's inbox, and wakes the seat. The node has drawn its id.
pub async fn message(
    fleet_store: &FleetStore,
    seat: &str,
    conversation: Option<&ConversationKey>,
    delivery: &Delivery,
) -> Result<(), IntakeRefusal> {
    offer(fleet_store, seat, conversation, delivery).await.map(drop).inspect_err(IntakeRefusal::count)
}

/// As [`message`], with an id that its sender chose. A repeat has no effect, and another message with that id is refused.
pub async fn message_with_id(
    fleet_store: &FleetStore,
    skips: &SkipLog,
    seat: &str,
    conversation: Option<&ConversationKey>,
    delivery: &Delivery,
) -> Result<(), IntakeRefusal> {
    let id = &delivery.id;
    let is_other_message =
        |owner: Option<IdOwner>| owner.is_some_and(|owner| owner.differs_from(conversation, delivery));
    let accepted = async {
        channels::check_id(fleet_store, id).await?;
        // A dead letter keeps no message with its id from a turn, so this check cannot follow the write.
        if is_other_message(ids::dead_owner(fleet_store, seat, id).await?) {
            return Err(IntakeRefusal::IdReused);
        }
        // Of two messages that arrive together, the write decides which one has the id.
        let is_new = offer(fleet_store, seat, conversation, delivery).await?;
        if !is_new {
            if is_other_message(ids::owner(fleet_store, seat, id).await?) {
                return Err(IntakeRefusal::IdReused);
            }
            skips.record(vec![skipped(seat, delivery, SkipReason::Waiting)]).await;
        } else if is_other_message(ids::ended_owner(fleet_store, seat, id).await?) {
            // The seat would remove it too, unless it stays paused until the outcome has expired.
            if let Some(refused) = fleet_store.inbox().delivery(seat, id).await? {
                fleet_store.inbox().remove(&refused).await?;
            }
            return Err(IntakeRefusal::IdReused);
        }
        Ok(())
    };
    accepted.await.inspect_err(IntakeRefusal::count)
}

/// Stores and announces a message. Returns whether its id is new in the inbox.
async fn offer(
    fleet_store: &FleetStore,
    seat: &str,
    conversation: Option<&ConversationKey>,
    delivery: &Delivery,
) -> Result<bool, IntakeRefusal> {
    let announcement = announcement_of(fleet_store.inbox().offer(seat, conversation, delivery).await)?;
    let is_new = announcement.is_some();
    announce(fleet_store, &subject(seat), announcement).await;
    Ok(is_new)
}

/// Stores a webhook until it is verified, or answers its challenge.
pub async fn webhook(
    env: &Env,
    fleet_store: &FleetStore,
    applied: &Applied,
    request: WebhookRequest<'_>,
) -> Result<WebhookAnswer, IntakeRefusal> {
    let WebhookRequest { integration, headers, body } = request;
    let received = async {
        let scheme = applied.company.integrations.get(integration).map_or_else(Scheme::default, |named| named.scheme);
        let body = WebhookBody::read(body)?;
        let SignedWebhook { hook, challenge } = senders::read(scheme, integration, headers, &body, env.wall())?;
        if let Some(challenge) = challenge {
            return match proof::recipient(applied, &hook, &body) {
                Ok(_seat) => Ok(WebhookAnswer::Challenge(challenge)),
                // The reason may name a secret's variable, so only the log has it.
                Err(why) => {
                    tracing::warn!(integration, why, "webhook_dropped");
                    Err(IntakeRefusal::Signature("the challenge has no valid signature".to_owned()))
                }
            };
        }
        // Its text can be larger than its record, and an accepted webhook must fit into the seat's inbox.
        let text_bytes = serde_json::to_vec(&body.text(&hook)?).expect("a text has a JSON form").len();
        let hook = hook.named(env.random());
        announcement_of(fleet_store.inbox().offer_webhook(&hook, text_bytes + DELIVERY_BYTES).await)?;
        announce(fleet_store, HOOKS, None).await;
        Ok(WebhookAnswer::Stored)
    };
    received.await.inspect_err(IntakeRefusal::count)
}

/// The announcement of a stored delivery. `None` if its id was already in the inbox.
fn announcement_of(offered: Result<Offered, Error>) -> Result<Option<Announcement>, IntakeRefusal> {
    match offered? {
        Offered::Refused(full) => Err(IntakeRefusal::Full(full)),
        Offered::Stored(announcement) => Ok(announcement),
    }
}
