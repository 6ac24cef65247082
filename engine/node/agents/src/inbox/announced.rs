//! Reads the deliveries that were announced since a holder emptied its inbox, without the inbox's index.
//!
//! A turn also needs the ledger, the seat's pause and its budgets. For an only delivery, all requests leave together and wake the
//! brokers once. Tests: `inbox/tests/arrivals.rs`.

use std::time::Duration;

use coordproto::answer::Error;
use crewlet_state::slots::inbox::Front;
use engine::slots::ledger::WorkedTriggers;
use engine::slots::pauses::Dispatch;
use futures_util::future::{OptionFuture, join, join3};

use super::InboxesInner;
use super::wake::HeardAnnouncements;
use crate::turn::shows_room;

/// The most deliveries of one turn, and the most bytes of their records. One delivery may have more.
pub(super) const DELIVERIES_MAX: usize = 32;
pub const BYTES_MAX: usize = 256 << 10;

/// If the requests take longer, only the delivery counts. An operator may have acted meanwhile.
const ANSWERED_WITHIN: Duration = Duration::from_millis(500);

/// What a read has learned beside the deliveries.
#[derive(Clone, Default)]
pub(super) struct EarlyChecks {
    /// Whether all arrived since this holder emptied the inbox. No attempt has had those.
    pub(super) is_first: bool,
    /// The ledger's answer about all of them, if it was asked.
    pub(super) worked: Option<WorkedTriggers>,
    /// Whether the seat had no pause after all of them were stored. False if that is not known.
    pub(super) is_unpaused: bool,
    /// The epoch of the company under which its budgets had room then.
    pub(super) room_under: Option<u64>,
}

/// The deliveries after the revision `emptied`. `None` if the holder must read the index.
pub(super) async fn read(
    shared: &InboxesInner,
    seat: &str,
    emptied: u64,
    heard: HeardAnnouncements,
) -> Result<Option<(Front, EarlyChecks)>, Error> {
    let HeardAnnouncements::Deliveries { first, last, bytes, only } = heard else { return Ok(None) };
    // An earlier revision may be new, if the store went back to an older copy.
    if first <= emptied || bytes > BYTES_MAX as u64 {
        return Ok(None);
    }
    let fleet_store = &shared.fleet_store;
    let asked = shared.env.now();
    let front = async { fleet_store.inbox().arrivals(seat, (emptied, last), DELIVERIES_MAX, BYTES_MAX).await };
    let beside = OptionFuture::from(only.as_deref().map(|id| async move {
        join(fleet_store.ledger().worked(seat, &[id]), fleet_store.pauses().dispatch(seat)).await
    }));
    let room = async {
        let applied = shared.runtime.current().filter(|_| only.is_some())?;
        shows_room(&shared.env, fleet_store, &applied.company, seat).await.then_some(applied.epoch)
    };
    let (front, beside, room_under) = join3(front, beside, room).await;
    let Some(front) = front? else { return Ok(None) };
    // A delivery without its announcement may be later than those answers.
    let is_only = matches!(&*front.letters, [letter] if Some(&letter.record.delivery.id) == only.as_ref());
    let (worked, is_unpaused) = match beside
        .filter(|_| is_only && shared.env.now().since(asked) < fleet_store.allow_for_distance(ANSWERED_WITHIN, 2))
    {
        Some((Ok(worked), pause)) => (Some(worked), matches!(pause, Ok(Dispatch::Deliver))),
        // The holder asks again, and waits for a leader.
        Some((Err(_), _)) | None => (None, false),
    };
    Ok(Some((front, EarlyChecks { is_first: true, worked, is_unpaused, room_under })))
}
