//! What a lane waits for between two attempts. Tests: `inbox/tests.rs` and `inbox/tests/lanes.rs`.

use std::sync::Arc;
use std::time::Duration;

use coordproto::record::budget::BudgetScope;
use crewlet_state::applied::Applied;
use crewlet_state::support::race::unless;
use engine::backoff::Backoff;
use engine::slots::budgets::Refused;
use nodeproto::wait::Reason;
use tokio::sync::watch;

use super::{InboxesInner, WorkedSeat};
use crate::seats::Seat;
use crate::turn::AttemptStop;

/// The longest wait between two looks at the wall clock, which an operator may set.
const CLOCK_CHECK_INTERVAL: Duration = Duration::from_secs(60);

/// The budget windows of many seats end at the same midnight. Their next attempts are spread over this time.
const BUDGET_RESTART_SPREAD: Duration = Duration::from_secs(30);

/// The dashboard recognises this wait by its words. `dashboards/tests/attention.test.js` reads them from this line.
const LATER_HOLDER: (Reason, &str) = (Reason::Seat, "a holder with a higher fencing token wrote the seat's records");

/// Signals each company that the node applies.
pub(super) type CompanyChanges = watch::Receiver<Option<Arc<Applied>>>;

/// When a lane makes its next attempt.
pub(super) enum NextAttempt {
    /// At once, after another read of the inbox.
    ReadAgain,
    /// When its next delivery arrives.
    Idle,
    /// After a wait that grows, or when the node applies another company.
    Retry,
    /// After this time.
    After(Duration),
    /// After this time, when a rate limit has room, or when the node applies another company.
    RateLimit(Duration),
    /// When the budget may have room.
    Budget(Box<Refused>),
}

/// The wait between two attempts.
pub(super) struct PlannedWait {
    pub(super) next: NextAttempt,
    /// `None` if there is nothing to show to an operator.
    pub(super) cause: Option<WaitCause>,
}

/// Why deliveries wait, as the seat's status shows it.
pub(super) struct WaitCause {
    pub(super) reason: Reason,
    pub(super) detail: String,
}

impl PlannedWait {
    pub(super) fn without_cause(next: NextAttempt) -> PlannedWait {
        PlannedWait { next, cause: None }
    }

    fn because(next: NextAttempt, reason: Reason, detail: String) -> PlannedWait {
        PlannedWait { next, cause: Some(WaitCause { reason, detail }) }
    }
}

impl WorkedSeat<'_> {
    /// Whether the seat's other lanes may run while this one waits.
    pub(super) fn blocks_only_its_lane(&self, stop: &AttemptStop) -> bool {
        match stop {
            AttemptStop::Aside(..) | AttemptStop::Failed { .. } => true,
            // A smaller request may still get its reservation.
            AttemptStop::NoBudget(_) => self.reserves(),
            AttemptStop::Waits(..) | AttemptStop::Refused(_) | AttemptStop::Overtaken | AttemptStop::Fenced => false,
        }
    }

    /// Decides until when the deliveries wait, and logs why. `charged_wait` applies after a charged failure.
    pub(super) fn plan_wait(&self, stop: AttemptStop, charged_wait: Option<Duration>) -> PlannedWait {
        let seat = self.seat.handle();
        match stop {
            AttemptStop::Waits(Reason::Store, error) => {
                tracing::warn!(seat, error, "inbox_unavailable");
                PlannedWait::because(NextAttempt::Retry, Reason::Store, error)
            }
            AttemptStop::Waits(reason, why) | AttemptStop::Aside(reason, why, None) => {
                tracing::debug!(seat, why, "delivery_deferred");
                PlannedWait::because(NextAttempt::Retry, reason, why)
            }
            AttemptStop::Aside(reason, why, Some(wait)) => {
                PlannedWait::because(NextAttempt::RateLimit(wait), reason, why)
            }
            AttemptStop::NoBudget(refused) => {
                let scope = &refused.scope;
                let window = &refused.refusal.window;
                tracing::info!(seat, %scope, window = %window.label, until = %window.end, "seat_without_budget");
                let whose = if matches!(scope, BudgetScope::Org) { "company" } else { "seat" };
                let left = if self.reserves() { ", or has less left than this request reserves" } else { "" };
                let why = format!("the {whose}'s budget is spent until {:.0}{left}", window.end);
                PlannedWait::because(NextAttempt::Budget(refused), Reason::Budget, why)
            }
            AttemptStop::Failed { error, is_charged } => {
                let next = match charged_wait {
                    Some(wait) if is_charged => NextAttempt::After(wait),
                    Some(_) | None => NextAttempt::Retry,
                };
                PlannedWait::because(next, Reason::Failure, error)
            }
            // No wait changes a refusal. The next attempt separates the deliveries, or makes dead letters of them.
            AttemptStop::Refused(_) | AttemptStop::Overtaken => PlannedWait::without_cause(NextAttempt::ReadAgain),
            AttemptStop::Fenced if self.seat.is_fenced() => PlannedWait::without_cause(NextAttempt::Retry),
            // The seat's end follows, unless the fleet's fencing tokens went back.
            AttemptStop::Fenced => {
                let (reason, why) = LATER_HOLDER;
                PlannedWait::because(NextAttempt::Retry, reason, why.to_owned())
            }
        }
    }

    /// Waits for `next`, or until the node gives the seat up.
    pub(super) async fn wait_for(&self, next: &NextAttempt, backoff: &mut Backoff, companies: &mut CompanyChanges) {
        let env = &self.shared.env;
        // A closed valve says nothing about the cause of a retry.
        if !matches!(next, NextAttempt::Retry | NextAttempt::RateLimit(_)) {
            *backoff = Backoff::default();
        }
        let pause = async {
            match next {
                NextAttempt::ReadAgain | NextAttempt::Idle => {}
                NextAttempt::After(wait) => env.sleep(*wait).await,
                NextAttempt::Retry => {
                    unless(companies.changed(), backoff.wait(env)).await;
                }
                NextAttempt::RateLimit(wait) => {
                    unless(companies.changed(), env.sleep(*wait)).await;
                }
                NextAttempt::Budget(refused) => Box::pin(self.wait_for_budget(refused, companies)).await,
            }
        };
        unless(seat_ended(self.seat), pause).await;
    }

    /// Waits until a budget may have room again.
    async fn wait_for_budget(&self, Refused { scope, refusal }: &Refused, companies: &mut CompanyChanges) {
        let InboxesInner { env, fleet_store, runtime, .. } = self.shared;
        let has_room = |applied: &Option<Arc<Applied>>| {
            let Some(applied) = applied else { return false };
            let company = &applied.company;
            let ceilings = match scope {
                BudgetScope::Org => Some(company.budget),
                BudgetScope::Seat(handle) => company.roles.get(&**handle).map(|role| role.budget),
            };
            let ceiling = ceilings.and_then(|ceilings| ceilings.of(refusal.window.label.period()));
            let has_window_moved = company.time_zone.window(refusal.window.label) != refusal.window;
            has_window_moved || ceiling.is_none_or(|ceiling| ceiling.get() > refusal.used)
        };
        let window_ends = async {
            loop {
                let left = fleet_store.time(env).duration_until(refusal.window.end);
                match Duration::try_from(left) {
                    Ok(left) if !left.is_zero() => env.sleep(left.min(CLOCK_CHECK_INTERVAL)).await,
                    Ok(_) | Err(_) => break,
                }
            }
            env.sleep(env.jitter(BUDGET_RESTART_SPREAD)).await;
        };
        let mut company = runtime.watch();
        tokio::select! {
            () = window_ends => {}
            // Any new company may make the reservation smaller.
            _changed = companies.changed(), if self.reserves() => {}
            _raised = company.wait_for(has_room) => {}
        }
    }

    /// Whether the seat reserves the tokens of each request before it sends it.
    fn reserves(&self) -> bool {
        self.shared.runtime.current().is_some_and(|applied| applied.company.reserves(Some(self.seat.handle())))
    }
}

/// Waits until the node gives the seat up.
pub(super) async fn seat_ended(seat: &Seat) {
    drop(seat.watch().wait_for(|state| state.end.is_some()).await);
}
