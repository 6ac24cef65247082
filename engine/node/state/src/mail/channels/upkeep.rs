//! The maintenance of the channels: closes idle ones, deletes old ones, and repairs the asks that stalled.
//!
//! Uses the slot `channels`. Tests: `tests.rs`, and `engine/node/src/tests/inbox.rs`.

use std::time::Duration;

use coordproto::answer::Error;
use engine::env::Env;
use engine::slots::channels::AgedChannel;
use engine::slots::table::Row;
use jiff::Timestamp;
use nodeproto::record::chain::MessageId;

use super::{STALLED_AFTER, repair};
use crate::applied::Runtime;
use crate::fleet_store::FleetStore;

/// Maintains the channels, and ends the asks that no seat will answer.
pub async fn maintain(
    env: &Env,
    fleet_store: &FleetStore,
    runtime: &Runtime,
    idle: Duration,
    kept: Duration,
) -> Result<(), Error> {
    let all = close_and_purge(fleet_store, env.wall(), idle, kept).await?;
    let current = match runtime.current().filter(|_| !all.is_empty()) {
        Some(applied) => fleet_store.is_current(&applied).await?.then_some(applied),
        None => None,
    };
    repair(env, fleet_store, &all, current.as_ref().map(|applied| &applied.company), (idle, kept)).await
}

/// Closes the channels that were unchanged for the time `idle`, except those of asks: their asker must be told.
/// Deletes those that have been closed for the time `kept`. Returns the stalled channels as it found them.
pub async fn close_and_purge(
    fleet_store: &FleetStore,
    now: Timestamp,
    idle: Duration,
    kept: Duration,
) -> Result<Vec<AgedChannel>, Error> {
    let all = fleet_store.channels().idle(idle.min(STALLED_AFTER)).await?;
    for AgedChannel { row: Row { record, revision }, .. } in all.iter().filter(|channel| channel.unchanged_for >= idle)
    {
        if let Some(closed) = record.closed(now).filter(|_| MessageId::parse(&record.id).is_none()) {
            // A conflict means that it was used since the listing.
            let _changed = fleet_store.channels().update(&closed, *revision).await?;
        }
    }
    let deleted = fleet_store.channels().purge(kept).await?;
    if deleted > 0 {
        tracing::info!(deleted, "channels_deleted");
    }
    Ok(all)
}
