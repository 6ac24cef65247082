//! Decides whether the node accepts a message or a webhook. What it refuses is not stored.
//!
//! Intake needs no signing secret, except for Slack's challenge: [`ingress`] verifies what was stored. Uses the limits of the
//! slot `inbox`. Tests: `intake/tests.rs`, `inbox/tests/webhooks.rs`, `engine/node/tests/http/deliveries.rs`.

pub(crate) mod body;
pub(crate) mod conversation;
pub(crate) mod filter;
pub(crate) mod form;
pub(crate) mod proof;
mod senders;
#[cfg(test)]
mod tests;
pub(crate) mod thread;

use coordproto::answer::{BadArgument, Error};
use coordproto::company::Scheme;
use coordproto::record::conversation::ConversationKey;
use coordproto::record::delivery::{Announcement, Delivery, Full};
use coordproto::record::outcome::End;
use engine::env::Env;
use engine::slots::inbox::Offered;
use hyper::HeaderMap;

use self::body::{BadBody, Body};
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
            Refusal::Body(_) | Refusal::Store(Error::BadArgument(_)) => "body",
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

/// Puts an operator's message into a seat's inbox, and wakes the seat.
pub(crate) async fn message(
    plane: &Plane,
    skips: &Skips,
    seat: &str,
    conversation: Option<&ConversationKey>,
    delivery: &Delivery,
) -> Result<(), Refusal> {
    channels::check_id(plane, &delivery.id).await.map_err(Refusal::Store).inspect_err(Refusal::count)?;
    let offered = on!(plane, store => store.inbox().offer(seat, conversation, delivery).await);
    let announcement = stored(offered).inspect_err(Refusal::count)?;
    let is_new = announcement.is_some();
    announce(plane, &subject(seat), announcement).await;
    if !is_new {
        skips.record(vec![skipped(seat, delivery, SkipReason::Waiting)]).await;
    }
    Ok(())
}

/// Refuses a stored message whose id belongs to another conversation. It gets no turn, and its id leads to the other's reply.
pub(crate) async fn check_own_id(plane: &Plane, seat: &str, key: &ConversationKey, id: &str) -> Result<(), Refusal> {
    if id.strip_prefix(key.as_str()).is_some_and(|rest| rest.starts_with(':')) {
        return Ok(());
    }
    // A delivery leaves the inbox after its outcome is stored, so this order finds it.
    let waiting = on!(plane, store => store.inbox().delivery(seat, id).await)?.map(|letter| letter.record.conversation);
    let ended =
        on!(plane, store => store.ledger().outcome(seat, id).await)?.filter(|outcome| outcome.end != End::Dropped);
    if waiting.into_iter().chain(ended.map(|outcome| outcome.conversation)).all(|first| first.as_ref() == Some(key)) {
        return Ok(());
    }
    Err(Error::from(BadArgument::new("id", id, "a message outside this conversation has this id")).into())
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
