//! Tells a new webhook from a retry: by its sender's id, or without one by the newest body of its integration.
//!
//! The second report of a Slack mention is a retry too. Uses the claims on deliveries. Tests: `engine/node/src/tests/inbox/webhooks.rs`.

use std::collections::BTreeMap;
use std::time::Duration;

use coordproto::answer::{Error, Unknown};
use crewlet_agents::inbox::signature::hex;
use crewlet_state::fleet_store::FleetStore;
use engine::safe_default::OrSafeDefault;
use engine::slots::deliveries::DeliveryClaim;
use futures_util::future::{join, join_all};
use jiff::Timestamp;
use nodeproto::record::delivery::Hook;
use nodeproto::record::newest_body::{self, Arrival};
use sha2::{Digest, Sha256};

use super::Verified;

/// How long a claim on a sender's id lasts. The ledger catches a later retry, by the id of its delivery.
const RETRIED_WITHIN: Duration = Duration::from_secs(30 * 60);

/// How long a repeat of the newest body without an id counts as a retry.
const REPEATED_WITHIN: Duration = Duration::from_secs(5 * 60);

/// What is known about one webhook.
pub(super) struct Judged {
    pub(super) is_first: Result<bool, Error>,
    /// Why its body may not be stored as the newest. The webhook must then stay: the next one could look like a retry.
    pub(super) unnoted: Option<Unknown>,
}

/// Judges these webhooks, in their order. Without an answer of the store, a webhook counts as new.
pub(super) async fn judge(fleet_store: &FleetStore, webhooks: &[Verified<'_>], now: Timestamp) -> Vec<Judged> {
    let mut with_id = Vec::new();
    let mut without_id = BTreeMap::<&str, Vec<_>>::new();
    for (index, one) in webhooks.iter().enumerate() {
        let hook = &one.row.record;
        // The claim on a mention covers the retries of both its reports.
        let mention = one.mention.as_ref().map(|mention| hex(&Sha256::digest(mention)));
        match mention.or_else(|| one.scoped_id.clone()).or_else(|| hook.sender_id.clone()) {
            Some(id) => with_id.push(async move {
                (index, Judged { is_first: by_id(fleet_store, hook, &id, now).await, unnoted: None })
            }),
            None => without_id.entry(&hook.integration).or_default().push((index, one)),
        }
    }
    let without_id = join_all(without_id.iter().map(|(integration, all)| by_body(fleet_store, integration, all, now)));
    let (with_id, without_id) = join(join_all(with_id), without_id).await;
    BTreeMap::from_iter(with_id.into_iter().chain(without_id.into_iter().flatten())).into_values().collect()
}

async fn by_id(fleet_store: &FleetStore, hook: &Hook, sender_id: &str, now: Timestamp) -> Result<bool, Error> {
    let claims = fleet_store.deliveries();
    // The claim has the id of this record, so the record passes again after an interruption.
    let attempt = claims.attempt_as(&hook.integration, sender_id, &hook.id)?;
    let ttl = claims.longest_claim().await?.min(RETRIED_WITHIN);
    let claim = claims.claim(&attempt, ttl, now).await;
    Ok(claim.or_safe_default()? == DeliveryClaim::First)
}

async fn by_body(
    fleet_store: &FleetStore,
    integration: &str,
    webhooks: &[(usize, &Verified<'_>)],
    now: Timestamp,
) -> Vec<(usize, Judged)> {
    let arrival =
        |one: &Verified<'_>| Arrival::new(hex(&Sha256::digest(&one.text)), one.row.revision, one.row.record.at);
    let arrivals: Vec<_> = webhooks.iter().map(|(_, one)| arrival(one)).collect();
    let (are_new, unknown) =
        match fleet_store.newest_bodies().claim_bodies(integration, &arrivals, REPEATED_WITHIN).await {
            Err(Error::Unknown(unknown)) => {
                tracing::warn!(%unknown, "delivery_claim_unread");
                (Ok(newest_body::judge(None, &arrivals, REPEATED_WITHIN).0), Some(unknown))
            }
            answer => (answer, None),
        };
    let judged = webhooks.iter().enumerate().map(|(at, (index, one))| {
        // After that time, an outdated body makes no new webhook a retry.
        let is_recent = now.duration_since(one.row.record.at).unsigned_abs() < REPEATED_WITHIN;
        let is_first = are_new.as_ref().map(|are_new| are_new[at]).map_err(Error::clone);
        (*index, Judged { is_first, unnoted: unknown.clone().filter(|_| is_recent) })
    });
    judged.collect()
}
