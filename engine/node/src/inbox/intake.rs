//! Decides whether the node accepts a message or a webhook. What it refuses is not stored.
//!
//! Intake needs no signing secret, except for Slack's challenge: [`ingress`] verifies what was stored. Uses the limits of the
//! slot `inbox`. Tests: `intake/tests.rs`, `inbox/tests/webhooks.rs`, `engine/node/tests/http/deliveries.rs`.

pub(crate) mod body;
pub(crate) mod conversation;
pub(crate) mod filter;
pub(crate) mod form;
pub(crate) mod ids;
pub(crate) mod proof;
mod senders;
#[cfg(test)]
mod tests;
pub(crate) mod thread;

use coordproto::answer::Error;
use coordproto::company::Scheme;
use coordproto::record::conversation::ConversationKey;
use coordproto::record::delivery::{Announcement, Delivery, Full};
use engine::env::Env;
use engine::slots::inbox::Offered;
use hyper::HeaderMap;

use self::body::{BadBody, Body};
use self::ids::IdOwner;
use self::senders::Read;
use super::skips::skipped;
use super::{HOOKS, Skips, announce, subject};
use crate::api::payload::SkipReason;
use crate::mail::channels;
use crate::observe::metrics::node::INTAKE_REFUSED;
use crate::plane::{Plane, on};
use crate::runtime::Applied;

/// The most that a delivery's record has beside the body of its webhook: names, ids and a time.
const DELIVERY_BYTES: usize = 1024;

/// Why a message or a webhook was not accepted.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum Refusal {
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

impl Refusal {
    /// Counts it in the metric.
    fn count(&self) {
        let reason = match self {
            Refusal::Header(_) => "header",
            Refusal::Signature(_) => "signature",
            Refusal::Body(_) | Refusal::IdReused | Refusal::Store(Error::BadArgument(_)) => "body",
            Refusal::Full(_) => "full",
            Refusal::Store(Error::Unknown(_)) => "unavailable",
        };
        INTAKE_REFUSED.add(&[reason], 1);
    }
}

/// A request to `/webhooks/{integration}`.
pub(crate) struct Request<'a> {
    pub(crate) integration: &'a str,
    pub(crate) headers: &'a HeaderMap,
    pub(crate) body: &'a [u8],
}

/// What became of a webhook.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Received {
    /// It waits for its verification.
    Stored,
    /// Slack checks the URL, and wants this text in the reply. No seat gets it.
    Challenge(String),
}

/// Puts an operator's message into a seat's inbox, and wakes the seat. The node has drawn its id.
pub(crate) async fn message(
    plane: &Plane,
    seat: &str,
    conversation: Option<&ConversationKey>,
    delivery: &Delivery,
) -> Result<(), Refusal> {
    offer(plane, seat, conversation, delivery).await.map(drop).inspect_err(Refusal::count)
}

/// As [`message`], with an id that its sender chose. A repeat has no effect, and another message with that id is refused.
pub(crate) async fn message_with_id(
    plane: &Plane,
    skips: &Skips,
    seat: &str,
    conversation: Option<&ConversationKey>,
    delivery: &Delivery,
) -> Result<(), Refusal> {
    let id = &delivery.id;
    let is_other = |owner: Option<IdOwner>| owner.is_some_and(|owner| owner.differs_from(conversation, delivery));
    let accepted = async {
        channels::check_id(plane, id).await?;
        // A dead letter keeps no message with its id from a turn, so this check cannot follow the write.
        if is_other(ids::dead_owner(plane, seat, id).await?) {
            return Err(Refusal::IdReused);
        }
        // Of two messages that arrive together, the write decides which one has the id.
        if !offer(plane, seat, conversation, delivery).await? {
            if is_other(ids::owner(plane, seat, id).await?) {
                return Err(Refusal::IdReused);
            }
            skips.record(vec![skipped(seat, delivery, SkipReason::Waiting)]).await;
        } else if is_other(ids::ended_owner(plane, seat, id).await?) {
            // The seat would remove it too, unless it stays paused until the outcome has expired.
            if let Some(refused) = on!(plane, store => store.inbox().delivery(seat, id).await)? {
                on!(plane, store => store.inbox().remove(&refused).await)?;
            }
            return Err(Refusal::IdReused);
        }
        Ok(())
    };
    accepted.await.inspect_err(Refusal::count)
}

/// Stores and announces a message. Returns whether its id is new in the inbox.
async fn offer(
    plane: &Plane,
    seat: &str,
    conversation: Option<&ConversationKey>,
    delivery: &Delivery,
) -> Result<bool, Refusal> {
    let announcement = stored(on!(plane, store => store.inbox().offer(seat, conversation, delivery).await))?;
    let is_new = announcement.is_some();
    announce(plane, &subject(seat), announcement).await;
    Ok(is_new)
}

/// Stores a webhook until it is verified, or answers its challenge.
pub(crate) async fn webhook(
    env: &Env,
    plane: &Plane,
    applied: &Applied,
    request: Request<'_>,
) -> Result<Received, Refusal> {
    let Request { integration, headers, body } = request;
    let received = async {
        let scheme = applied.company.integrations.get(integration).map_or_else(Scheme::default, |named| named.scheme);
        let body = Body::read(body)?;
        let Read { hook, challenge } = senders::read(scheme, integration, headers, &body, env.wall())?;
        if let Some(challenge) = challenge {
            return match proof::recipient(applied, &hook, &body) {
                Ok(_seat) => Ok(Received::Challenge(challenge)),
                // The reason may name a secret's variable, so only the log has it.
                Err(why) => {
                    tracing::warn!(integration, why, "webhook_dropped");
                    Err(Refusal::Signature("the challenge has no valid signature".to_owned()))
                }
            };
        }
        // Its text can be larger than its record, and an accepted webhook must fit into the seat's inbox.
        let text_bytes = serde_json::to_vec(&body.text(&hook)?).expect("a text has a JSON form").len();
        let hook = hook.named(env.random());
        stored(on!(plane, store => store.inbox().offer_webhook(&hook, text_bytes + DELIVERY_BYTES).await))?;
        announce(plane, HOOKS, None).await;
        Ok(Received::Stored)
    };
    received.await.inspect_err(Refusal::count)
}

fn stored(offered: Result<Offered, Error>) -> Result<Option<Announcement>, Refusal> {
    match offered? {
        Offered::Refused(full) => Err(Refusal::Full(full)),
        Offered::Stored(announcement) => Ok(announcement),
        _ => unreachable!("this build knows every answer"),
    }
}
