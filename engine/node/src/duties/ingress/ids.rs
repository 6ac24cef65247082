//! Gives a webhook another delivery id if its sender has used the same id in another conversation. It is no retry then.
//!
//! Uses [`crewlet_agents::inbox::intake::ids`]. Tests: `engine/node/src/tests/inbox/ids.rs`.

use std::collections::BTreeMap;

use crewlet_agents::inbox::intake::ids::owner;
use crewlet_state::fleet_store::FleetStore;
use futures_util::future::join_all;

use super::Verified;

/// Changes the ids of these webhooks where needed. Without an answer of the store, a webhook keeps its id.
pub(super) async fn keep_apart(fleet_store: &FleetStore, webhooks: &mut [Verified<'_>]) {
    let mut scoped =
        Vec::from_iter(webhooks.iter_mut().filter(|one| one.scoped_id.is_some() && one.filtered.is_none()));
    let owners = join_all(scoped.iter().map(|one| owner(fleet_store, one.seat, &one.delivery_id))).await;
    let mut conversations = BTreeMap::new();
    for (webhook, owner) in scoped.iter_mut().zip(owners) {
        let stored = match owner {
            Ok(owner) => owner.and_then(|owner| owner.conversation),
            Err(unknown) => {
                tracing::warn!(%unknown, "ledger_unread");
                None
            }
        };
        let first = conversations
            .entry(webhook.delivery_id.clone())
            .or_insert_with(|| stored.or_else(|| webhook.conversation.clone()));
        if *first != webhook.conversation
            && let Some(scoped_id) = &webhook.scoped_id
        {
            webhook.delivery_id = format!("{}:{scoped_id}", webhook.delivery_id);
        }
    }
}
