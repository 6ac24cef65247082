//! Deletes what is left over in the fleet's records, every 15 minutes on one node: removal markers, old channels, old dead letters,
//! conversations above their limit, and the inboxes of seats that left the company.
//!
//! Only a node that has applied the current company knows which seats have left. Uses the slots `channels`,
//! `mailboxes` and `inbox`. Tests: `engine/node/src/tests/inbox.rs` and `engine/node/src/tests/inbox/retirement.rs`.

use std::collections::BTreeSet;
use std::time::Duration;

use coordproto::answer::Error;
use coordproto::clock::FAR;
use coordproto::record::hints::is_transient;
use coordproto::record::mailbox::Mailbox;
use crewlet_state::mail::channels;
use engine::env::Instant;
use engine::slots::table::Row;
use jiff::SignedDuration;
use nodeproto::posture::gate::Work;

use super::{Duty, Parts, expiry};

/// The work of the node that deletes.
const DUTY: Duty = Duty { lease: "worker:maintenance", ttl: Duration::from_secs(45 * 60), kind: Work::OtherDuty };
/// No later process frees the duty of a client node that was killed.
const TRANSIENT_TTL: Duration = Duration::from_secs(120);

const TICK: Duration = Duration::from_secs(15 * 60);

/// How often it looks for old dead letters.
const EXPIRE_EVERY: Duration = Duration::from_secs(24 * 3600);

/// How long an open channel is idle before it is closed, and how long a closed one is kept.
const CHANNEL_IDLE: Duration = Duration::from_secs(30 * 24 * 3600);
const CHANNEL_KEPT: Duration = Duration::from_secs(7 * 24 * 3600);

/// How long a seat is missing from the company before its inbox is deleted.
const SEAT_GONE: SignedDuration = SignedDuration::from_hours(7 * 24);

/// How many histories of conversations the fleet keeps.
const CONVERSATIONS_MAX: u64 = 200_000;

/// Deletes what is left over while no other node does.
pub(crate) async fn run(parts: &Parts) {
    let ticks = || async {
        let Parts { env, fleet_store, .. } = parts;
        let mut due = env.now();
        // Ages compare the clocks of this node and of the leaders.
        while !fleet_store.offsets(env).exceed(FAR) {
            tick(parts).await;
            expire_if_due(parts, &mut due).await;
            env.sleep(TICK).await;
        }
    };
    let is_transient = is_transient(parts.fleet_store.node());
    Duty { ttl: if is_transient { TRANSIENT_TTL } else { DUTY.ttl }, ..DUTY }.take(parts, ticks).await;
}

/// One pass over everything. The next pass repeats what failed.
pub(crate) async fn tick(parts: &Parts) {
    let Parts { env, fleet_store, runtime, .. } = parts;
    fleet_store.sweep_markers().await;
    if let Err(error) =
        Box::pin(channels::upkeep::maintain(env, fleet_store, runtime, CHANNEL_IDLE, CHANNEL_KEPT)).await
    {
        tracing::warn!(%error, "channels_not_maintained");
    }
    match fleet_store.histories().trim(CONVERSATIONS_MAX).await {
        Ok(0) => {}
        Ok(deleted) => tracing::warn!(deleted, limit = CONVERSATIONS_MAX, "conversations_above_limit"),
        Err(error) => tracing::warn!(%error, "conversations_not_maintained"),
    }
    if let Err(error) = inboxes(parts).await {
        tracing::warn!(%error, "inboxes_not_maintained");
    }
}

/// Drops old dead letters, and sets the time of the next pass. After a failure, the next tick tries again.
pub(crate) async fn expire_if_due(parts: &Parts, due: &mut Instant) {
    let env = &parts.env;
    let fleet_store = &parts.fleet_store;
    if env.now() < *due {
        return;
    }
    match Box::pin(expiry::run(env, fleet_store)).await {
        Ok(()) => *due = env.now() + EXPIRE_EVERY,
        Err(error) => tracing::warn!(%error, "dead_letters_not_maintained"),
    }
}

/// Notes since when a seat is missing, and deletes its inbox later.
async fn inboxes(parts: &Parts) -> Result<(), Error> {
    let env = &parts.env;
    let fleet_store = &parts.fleet_store;
    let Some(applied) = parts.runtime.current() else { return Ok(()) };
    if !fleet_store.is_current(&applied).await? {
        tracing::info!(epoch = applied.epoch, "inboxes_wait_for_the_current_company");
        return Ok(());
    }
    let roles = &applied.company.roles;
    let now = env.wall();
    let known = fleet_store.mailboxes().list_by_quorum().await?;
    let noted: BTreeSet<&str> = known.iter().map(|row| &*row.record.handle).collect();
    let used = fleet_store.inbox().seats_known().await?;
    for seat in used.iter().filter(|seat| !roles.contains_key(*seat) && !noted.contains(seat.as_str())) {
        tracing::info!(seat, "seat_left_the_company");
        let _created = fleet_store.mailboxes().create(&Mailbox::new(seat).absent(now)).await?;
    }
    for Row { record, revision } in known {
        let seat = &*record.handle;
        if roles.contains_key(seat) {
            let _changed = fleet_store.mailboxes().delete(seat, revision).await?;
        } else if record.retiring_since.is_some() {
            // Two passes found the seat missing. It may have come back since, which a cut-off leader would not know.
            let target = fleet_store.config().target_by_quorum().await?;
            if target.is_none_or(|target| target.epoch != applied.epoch) {
                return Ok(());
            }
            let deleted = fleet_store.inbox().clear(seat).await?;
            tracing::warn!(seat, deleted, "inbox_deleted");
            let _changed = fleet_store.mailboxes().delete(seat, revision).await?;
        } else {
            let is_due = record.absent_since.is_some_and(|since| since.duration_until(now) >= SEAT_GONE);
            let next = if is_due { record.retiring(now) } else { record.absent(now) };
            if next != record {
                let _changed = fleet_store.mailboxes().update(&next, revision).await?;
            }
        }
    }
    Ok(())
}
