//! The maintenance duty's part: it ends the asks that no seat will answer, and deletes old chains.
//! A restore leaves it the answers that a backup may lack.
//!
//! Uses [`super::answer`] and the slot `channels`. Tests: `channels/tests.rs` and `engine/node/agents/src/turn/tests/asks.rs`.

use std::collections::BTreeSet;
use std::time::Duration;

use bytes::Bytes;
use coordproto::answer::Error;
use coordproto::key::Key;
use coordproto::record::channel::Channel;
use coordproto::record::keyed::KeyedRecord;
use engine::env::Env;
use engine::slots::channels::AgedChannel;
use engine::slots::table::Row;
use futures_util::future::join_all;
use jiff::{SignedDuration, Timestamp};
use nodeproto::company::Company;
use nodeproto::record::chain::{Chain, MessageId};

use super::answer::{self, Progress};
use super::work;
use crate::fleet_store::FleetStore;
use crate::mail::post::{self, Found};

/// How long a channel is left to its two seats before the duty looks at its ask.
pub const STALLED_AFTER: Duration = Duration::from_secs(10 * 60);

/// How far the clock of a node that closed a channel may be behind that of the node that took a backup.
const CLOCK_BEHIND: SignedDuration = SignedDuration::from_hours(1);

/// A pass ends after this many failures, because the store is then the likely cause.
const FAILURES_MAX: usize = 20;

const CHAINS_AT_ONCE: usize = 16;

/// The record of `channels` to store in a restore. A channel that was answered during the backup is open again.
///
/// A backup copies the inbox first, so it may lack that answer. `answer::give` sends it only if the asker lacks it.
pub fn restored(key: &Key, value: Bytes, backup_began: Timestamp) -> Bytes {
    let is_recent = |at: Timestamp| at.duration_until(backup_began) < CLOCK_BEHIND;
    match Channel::decode(key, &value) {
        Ok(channel)
            if MessageId::parse(&channel.id).is_some()
                && channel.messages > 1
                && channel.closed_at.is_some_and(is_recent) =>
        {
            Channel { closed_at: None, ..channel }.encode()
        }
        Ok(_) | Err(_) => value,
    }
}

/// One pass over a listing of `all` idle channels. A chain outlives its last ask by `kept` at least.
///
/// `current` is the fleet's current company, if this node has it. An ask that merely waits stays open for the time `idle`.
pub async fn repair(
    env: &Env,
    fleet_store: &FleetStore,
    all: &[AgedChannel],
    current: Option<&Company>,
    (idle, kept): (Duration, Duration),
) -> Result<(), Error> {
    let mut failures = Vec::new();
    for AgedChannel { row: Row { record, .. }, unchanged_for } in all {
        let Some(ask) = MessageId::parse(&record.id) else { continue };
        if record.is_open() && *unchanged_for >= STALLED_AFTER && failures.len() < FAILURES_MAX {
            failures.extend(
                Box::pin(end_if_stalled(env, fleet_store, &ask, record, current, *unchanged_for >= idle)).await.err(),
            );
        }
    }
    let old = fleet_store.chains().list_unchanged(kept).await?;
    for rows in old.chunks(CHAINS_AT_ONCE) {
        if failures.len() < FAILURES_MAX {
            let deleted =
                join_all(Vec::from_iter(rows.iter().map(|row| Box::pin(delete_if_unused(fleet_store, row))))).await;
            failures.extend(deleted.into_iter().filter_map(Result::err));
        }
    }
    failures.into_iter().next().map_or(Ok(()), Err)
}

async fn end_if_stalled(
    env: &Env,
    fleet_store: &FleetStore,
    ask: &MessageId,
    open: &Channel,
    current: Option<&Company>,
    is_idle: bool,
) -> Result<(), Error> {
    let chain = answer::chain(env, fleet_store, ask).await?;
    let answer = match answer::progress(fleet_store, &chain, ask, &open.asked, None).await? {
        Progress::Ended(outcome) => answer::answer_of(*outcome),
        _ if current.is_some_and(|company| !company.roles.contains_key(&open.asked)) => {
            Err("the company no longer has this seat".to_owned())
        }
        Progress::Waits if is_idle => Err("the ask has waited too long".to_owned()),
        Progress::Waits => return Ok(()),
        Progress::Absent => Err("the ask is not in its inbox".to_owned()),
    };
    answer::give(env, fleet_store, &chain, ask, open, answer).await
}

/// Deletes a chain once the fleet knows none of its channels and answers. Until then, a turn may ask on, and needs the chain's count.
async fn delete_if_unused(fleet_store: &FleetStore, Row { record: chain, revision }: &Row<Chain>) -> Result<(), Error> {
    for (ask, asker) in Vec::from_iter(chain.links().map(|(ask, link)| (ask, link.asker.clone()))) {
        if super::channel(fleet_store, &ask.to_string()).await?.is_some()
            || post::find(fleet_store, &asker, &ask.answer().to_string()).await? != Found::Absent
        {
            return Ok(());
        }
    }
    // The row may be stale, and lack an ask whose open work is needed.
    if fleet_store.chains().get(&chain.id).await?.is_none_or(|row| row.revision != *revision) {
        return Ok(());
    }
    for asker in BTreeSet::from_iter(chain.asks.iter().map(|link| link.asker.clone())) {
        work::forget(fleet_store, (&asker, &chain.id, chain.conversation.as_ref())).await?;
    }
    fleet_store.chains().delete(&chain.id, *revision).await.map(drop)
}
