//! Stores which seats this node holds, so that they return to it after a stop of the whole fleet.
//!
//! A hint in each claim would need a second write. So a node writes one record when its seats are at rest.
//!
//! Uses [`Leases::store_hints`](crate::lease::Leases::store_hints). Tests: `engine/node/src/tests/seats/hints.rs`.

use std::time::Duration;

use coordproto::record::hints::HintRecord;
use coordproto::slot::DUTY_TTL_MAX;

use super::{BackgroundResult, Balancer, Workload};
use crate::coordination::Error;
use crate::env::Instant;
use crate::store::Store;

/// For how long the seats must stay unchanged before they are stored.
const SETTLE_TIME: Duration = Duration::from_secs(5);

/// How often unchanged hints are written again, because those of a group expire.
const REFRESH_INTERVAL: Duration = Duration::from_secs(DUTY_TTL_MAX.as_secs() / 3);

/// When a balancer writes its hints next.
#[derive(Default)]
pub(super) struct HintSchedule {
    due: Option<Instant>,
}

impl HintSchedule {
    pub(super) fn note_change(&mut self, now: Instant) {
        self.due = Some(now + SETTLE_TIME);
    }
}

impl<S: Store, W: Workload<S>> Balancer<S, W> {
    pub(super) fn tick_hints(&mut self) {
        let now = self.env.now();
        // A node that gives its seats up, or has lost them all, wants the earlier ones back.
        let has_own_seats = !self.is_withdrawn && !self.seats.is_empty();
        if !self.fleet.0.has_stable_name || !has_own_seats || self.hints.due.is_none_or(|due| now < due) {
            return;
        }
        self.hints.due = Some(now + REFRESH_INTERVAL);
        let hints = HintRecord::of(self.seats.keys().map(String::as_str));
        let fleet = self.fleet.clone();
        self.background.push(Box::pin(async move {
            let stored = fleet.0.leases.store_hints(fleet.node(), &hints).await;
            BackgroundResult::HintsStored(stored.map_err(Error::from))
        }));
    }

    pub(super) fn stored_hints(&mut self, stored: Result<(), Error>) {
        if let Err(error) = stored {
            tracing::debug!(%error, "placement_hints_not_stored");
            if error.is_retriable() {
                self.hints.note_change(self.env.now());
            }
        }
    }
}
