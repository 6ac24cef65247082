//! What a turn asks of the budgets, and what it charges. Uses the slot `budgets`. Tests: in this file, and `turn/tests`.

mod headroom;
mod reserved;

use std::collections::HashMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use coordproto::answer::{Cause, Error, Unknown};
use coordproto::window::Windows;
use crewlet_state::fleet_store::{FleetStore, SETTLE_TIMEOUT};
use engine::env::{Env, Instant};
use engine::slots::budgets::{Caps, FailsClosed, Reservation, Round};
use engine::{failover, tasks};
use futures_util::future::{BoxFuture, FutureExt};
use jiff::Timestamp;
use nodeproto::company::Company;
use nodeproto::wait::Reason;
use parking_lot::Mutex;

pub(super) use self::headroom::Headroom;
use super::{AttemptStop, waits};

/// A charge that takes longer is a sign of an outage.
const SLOW_CHARGE_TIME: Duration = Duration::from_secs(1);

/// How long a turn waits for the quick read of its budgets, and how long it relies on that.
pub(super) const QUICK_READ_TIMEOUT: Duration = Duration::from_millis(400);

/// A seat that waits for its budget asks again much sooner. So after this time, the seat has left the node or is idle.
const UNANSWERED_AGE_MAX: Duration = Duration::from_secs(600);

/// The seats whose last request about a budget has no answer, and when that was seen. `None` before the node's first answer.
#[derive(Default)]
pub(super) struct UnansweredCharges(Mutex<Option<HashMap<String, Instant>>>);

impl UnansweredCharges {
    fn is_empty(&self) -> bool {
        self.0.lock().as_ref().is_some_and(HashMap::is_empty)
    }

    fn note(&self, seat: &str, has_answer: bool, now: Instant) {
        let mut seats = self.0.lock();
        let seats = seats.get_or_insert_default();
        if has_answer {
            seats.retain(|other, since| other != seat && now.since(*since) < UNANSWERED_AGE_MAX);
        } else {
            seats.insert(seat.to_owned(), now);
        }
    }
}

/// The budgets of a seat and its company.
pub(super) struct TurnBudget<'a> {
    pub(super) env: &'a Env,
    pub(super) fleet_store: &'a FleetStore,
    pub(super) company: &'a Company,
    pub(super) seat: &'a str,
    pub(super) caps: Caps,
    pub(super) unanswered: &'a UnansweredCharges,
    pub(super) headroom: &'a Headroom,
    /// Whether this attempt's first read or last charge showed room under every ceiling.
    pub(super) has_room_left: AtomicBool,
    pub(super) reservation: Mutex<Option<Reservation>>,
}

impl TurnBudget<'_> {
    /// The current windows of the budgets, and the time.
    fn windows(&self) -> Result<(Windows, Timestamp), AttemptStop> {
        let now = self.fleet_store.time(self.env);
        Ok((Windows::at(now, &self.company.time_zone).map_err(|error| waits(Reason::Budget, error))?, now))
    }

    /// Stops the turn before a call that would be refused for certain. The refusal is recorded.
    pub(super) async fn ensure_room(&self) -> Result<(), AttemptStop> {
        if self.reserves() {
            // The reservation of each request is the check.
            return Ok(());
        }
        // Without a ceiling, the read only shows that the next charge can be counted.
        let has_room = self.caps == Caps::default() || self.has_room_left.load(Ordering::Relaxed);
        // While a charge of this node has no answer, only the full check below shows that the store counts again.
        if self.unanswered.is_empty()
            && (has_room || shows_room(self.env, self.fleet_store, self.company, self.seat).await)
        {
            return Ok(());
        }
        let (windows, now) = self.windows()?;
        let refused = self.fleet_store.budgets().refuse(self.seat, &windows, &self.caps, now).await;
        self.unanswered.note(self.seat, !matches!(refused, Err(Error::Unknown(_))), self.env.now());
        match refused? {
            Some(refused) => Err(AttemptStop::NoBudget(Box::new(refused))),
            None => Ok(()),
        }
    }

    /// Whether a charge of these tokens may decide if the company has room for another seat's call.
    pub(super) fn is_near_ceiling(&self, tokens: u64) -> bool {
        !self.headroom.is_ample(self.caps.org, tokens, self.env.now())
    }

    /// Counts the tokens of a round. Stops the turn if they were above a ceiling.
    pub(super) async fn charge(&self, tokens: u64) -> Result<(), AttemptStop> {
        if self.reserves() {
            return self.settle(tokens).await;
        }
        let (windows, now) = self.windows()?;
        let fleet_store = self.fleet_store.clone();
        let seat = self.seat.to_owned();
        let caps = self.caps;
        let sent = self.env.now();
        let charge = async move { fleet_store.budgets().charge(&seat, tokens, &windows, &caps, now).await };
        let mut pending =
            PendingCharge(Some(Box::pin(failover::wait_until(Some(self.env.now() + SETTLE_TIMEOUT), charge))));
        let mut charge = pending.wait(self.env, self.fleet_store.allow_for_distance(SLOW_CHARGE_TIME, 6)).await;
        if charge.is_none() {
            // The other turns of this node must check the store from now on, and not only after the timeout.
            self.unanswered.note(self.seat, false, self.env.now());
            charge = pending.wait(self.env, failover::ELECTION_TIMEOUT).await;
        }
        let charge = charge.unwrap_or_else(|| Err(Unknown::in_flight("charge", self.seat, Cause::Timeout).into()));
        let round = charge.fails_closed().map_err(|error| waits(Reason::Store, error))?;
        let has_room_left = matches!(&round, Round::GoesOn(counters)
            if self.caps.org.has_room(&counters.org) && self.caps.seat.has_room(&counters.seat));
        self.has_room_left.store(has_room_left, Ordering::Relaxed);
        let company_usage = match &round {
            Round::GoesOn(counters) => Some(counters.org),
            Round::OutOfBudget(_) | Round::Outage(_) => None,
        };
        self.headroom.note(company_usage, sent);
        self.unanswered.note(self.seat, !matches!(round, Round::Outage(_)), self.env.now());
        match round {
            Round::GoesOn(_) => Ok(()),
            Round::OutOfBudget(refused) => Err(AttemptStop::NoBudget(Box::new(refused))),
            Round::Outage(error) => Err(waits(Reason::Store, error)),
        }
    }
}

/// A charge without a result yet. The tokens are spent, so it goes on when its turn drops this.
struct PendingCharge<T: 'static>(Option<BoxFuture<'static, T>>);

impl<T> PendingCharge<T> {
    /// The result, or `None` after the timeout. The charge then stays pending.
    async fn wait(&mut self, env: &Env, timeout: Duration) -> Option<T> {
        let result = env.within(env.now() + timeout, self.0.as_mut()?).await.ok()?;
        self.0 = None;
        Some(result)
    }
}

impl<T> Drop for PendingCharge<T> {
    fn drop(&mut self) {
        if let Some(charge) = self.0.take() {
            tasks::detach(charge.map(drop));
        }
    }
}

/// Whether a quick read shows room in the budgets of a seat. Otherwise its turn asks again, and waits for a leader.
pub(crate) async fn shows_room(env: &Env, fleet_store: &FleetStore, company: &Company, seat: &str) -> bool {
    let Some(role) = company.roles.get(seat) else { return false };
    let caps = Caps { org: company.budget, seat: role.budget };
    if caps == Caps::default() || company.reserves(Some(seat)) {
        return false;
    }
    let read = async {
        let windows = Windows::at(fleet_store.time(env), &company.time_zone)?;
        fleet_store.budgets().has_room(seat, &windows, &caps).await
    };
    let deadline = env.now() + fleet_store.allow_for_distance(QUICK_READ_TIMEOUT, 2);
    matches!(env.within(deadline, Box::pin(read)).await, Ok(Ok(true)))
}

/// A request whose answer may not arrive. The provider may bill it all the same, so dropping this charges an estimate.
pub(super) struct PossiblyBilled<'a> {
    pub(super) budget: &'a TurnBudget<'a>,
    pub(super) tokens: u64,
}

impl PossiblyBilled<'_> {
    /// Leaves the charge to the caller.
    pub(super) fn disarm(mut self) {
        self.tokens = 0;
    }
}

impl Drop for PossiblyBilled<'_> {
    fn drop(&mut self) {
        let tokens = self.tokens;
        let seat = self.budget.seat.to_owned();
        if tokens == 0 {
            return;
        }
        tracing::warn!(seat, tokens, "provider_answer_lost");
        if self.budget.reserves() {
            self.budget.settle_later(tokens);
            return;
        }
        let fleet_store = self.budget.fleet_store.clone();
        let windows = Windows::at(fleet_store.time(self.budget.env), &self.budget.company.time_zone);
        // The tokens are spent, also if the turn has ended.
        tasks::detach(failover::wait_until(Some(self.budget.env.now() + SETTLE_TIMEOUT), async move {
            let charged = match windows {
                Ok(windows) => {
                    let charged = fleet_store.budgets().post_charge(&seat, tokens, &windows).await;
                    charged.map(drop).map_err(|error| error.to_string())
                }
                Err(error) => Err(error.to_string()),
            };
            if let Err(error) = charged {
                tracing::warn!(seat, tokens, error, "lost_answer_not_charged");
            }
        }));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn doubt_of_a_seat_that_asks_no_more_ends_with_a_much_later_answer_to_another() {
        let (unanswered, now) = (UnansweredCharges::default(), Env::seeded(1).now());
        unanswered.note("gone", false, now);
        let is_empty_after = |time: Duration| {
            unanswered.note("ada", true, now + time);
            unanswered.is_empty()
        };
        assert_eq!([UNANSWERED_AGE_MAX / 2, UNANSWERED_AGE_MAX].map(is_empty_after), [false, true]);
    }
}
