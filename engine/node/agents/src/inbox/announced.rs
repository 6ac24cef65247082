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

/// If the requests take longer, the early checks are discarded. An operator may have acted meanwhile.
const EARLY_CHECKS_AGE_MAX: Duration = Duration::from_millis(500);

/// The checks before a turn whose requests left together with the read of its deliveries. By default, none did.
#[derive(Clone, Default)]
pub(super) struct EarlyChecks {
    /// Whether all deliveries arrived since this holder emptied the inbox. No earlier attempt can have had those.
    pub(super) is_first_attempt: bool,
    /// The ledger's reply about all of them, if it was read.
    pub(super) worked: Option<WorkedTriggers>,
    /// Whether the seat had no pause after all of them were stored. False if that is not known.
    pub(super) is_unpaused: bool,
    /// The epoch of the company under which the seat's budgets had room then.
    pub(super) budget_room_epoch: Option<u64>,
}

/// The deliveries after the revision `emptied_at`. `None` if the holder must read the index.
pub(super) async fn read(
    shared: &InboxesInner,
    seat: &str,
    emptied_at: u64,
    heard: HeardAnnouncements,
) -> Result<Option<(Front, EarlyChecks)>, Error> {
    let HeardAnnouncements::Deliveries { first, last, bytes, only_id } = heard else { return Ok(None) };
    // An earlier revision may be new, if the store went back to an older copy.
    if first <= emptied_at || bytes > BYTES_MAX as u64 {
        return Ok(None);
    }
    let fleet_store = &shared.fleet_store;
    let sent_at = shared.env.now();
    let read_front = fleet_store.inbox().arrivals(seat, (emptied_at, last), DELIVERIES_MAX, BYTES_MAX);
    let read_ledger_and_pause = OptionFuture::from(only_id.as_deref().map(|id| async move {
        join(fleet_store.ledger().worked(seat, &[id]), fleet_store.pauses().dispatch(seat)).await
    }));
    let read_budgets = async {
        let applied = shared.runtime.current().filter(|_| only_id.is_some())?;
        let has_room = shows_room(&shared.env, fleet_store, &applied.company, seat).await;
        has_room.then_some(applied.epoch)
    };
    let (front, ledger_and_pause, budget_room_epoch) = join3(read_front, read_ledger_and_pause, read_budgets).await;
    let Some(front) = front? else { return Ok(None) };

    let mut checks = EarlyChecks { is_first_attempt: true, worked: None, is_unpaused: false, budget_room_epoch };
    // A further delivery, whose announcement has not arrived, may be later than those replies.
    let has_only_announced = matches!(&*front.deliveries, [row] if Some(&row.record.delivery.id) == only_id.as_ref());
    // After an error of the ledger, the lane reads it again, and waits for a leader.
    if has_only_announced
        && shared.env.now().since(sent_at) < fleet_store.allow_for_distance(EARLY_CHECKS_AGE_MAX, 2)
        && let Some((Ok(worked), pause)) = ledger_and_pause
    {
        checks.worked = Some(worked);
        checks.is_unpaused = matches!(pause, Ok(Dispatch::Deliver));
    }
    Ok(Some((front, checks)))
}
