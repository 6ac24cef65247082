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
const CLOCK_CHECK: Duration = Duration::from_secs(60);
/// Seats whose budget window ends at the same midnight begin at different times within this one.
const SPREAD: Duration = Duration::from_secs(30);

/// Signals each company that the node applies.
pub(super) type CompanyChanges = watch::Receiver<Option<Arc<Applied>>>;

/// When a lane goes on.
pub(super) enum NextAttempt {
    /// At once.
    Read,
    /// With its next delivery: it has worked all that it was given.
    Idle,
    /// After a wait that grows, or when the node applies another company.
    Retry,
    /// After this time.
    After(Duration),
    /// After this time, when a rate limit has room, or when the node applies another company.
    Window(Duration),
    /// When the budget may have room.
    Budget(Box<Refused>),
}

impl WorkedSeat<'_> {
    /// Whether other deliveries may run although these have stopped. A smaller request may get its reservation.
    pub(super) fn holds_only_its_lane(&self, stop: &AttemptStop) -> bool {
        matches!(stop, AttemptStop::Aside(..) | AttemptStop::Failed { .. })
            || matches!(stop, AttemptStop::NoBudget(_)) && self.reserves()
    }

    /// Until when deliveries wait, and why. `charged_wait` follows a charged failure.
    pub(super) fn wait_after(
        &self,
        stop: AttemptStop,
        charged_wait: Option<Duration>,
    ) -> (NextAttempt, Option<(Reason, String)>) {
        let seat = self.seat.handle();
        let (next, reason, why) = match stop {
            AttemptStop::Waits(Reason::Store, error) => {
                tracing::warn!(seat, error, "inbox_unavailable");
                (NextAttempt::Retry, Reason::Store, error)
            }
            AttemptStop::Waits(reason, why) | AttemptStop::Aside(reason, why, None) => {
                tracing::debug!(seat, why, "delivery_deferred");
                (NextAttempt::Retry, reason, why)
            }
            AttemptStop::Aside(reason, why, Some(wait)) => (NextAttempt::Window(wait), reason, why),
            AttemptStop::NoBudget(refused) => {
                let scope = &refused.scope;
                let window = &refused.refusal.window;
                tracing::info!(seat, %scope, window = %window.label, until = %window.end, "seat_without_budget");
                let whose = if matches!(scope, BudgetScope::Org) { "company" } else { "seat" };
                let left = if self.reserves() { ", or has less left than this request reserves" } else { "" };
                let why = format!("the {whose}'s budget is spent until {:.0}{left}", window.end);
                (NextAttempt::Budget(refused), Reason::Budget, why)
            }
            AttemptStop::Failed { error, is_charged } => (
                charged_wait.filter(|_| is_charged).map_or(NextAttempt::Retry, NextAttempt::After),
                Reason::Failure,
                error,
            ),
            AttemptStop::Refused(_) | AttemptStop::Overtaken => return (NextAttempt::Read, None),
            // The seat's end follows, unless the fleet's fencing tokens went back.
            AttemptStop::Fenced if self.seat.is_fenced() => return (NextAttempt::Retry, None),
            AttemptStop::Fenced => (
                NextAttempt::Retry,
                Reason::Seat,
                "a holder with a higher fencing token wrote the seat's records".to_owned(),
            ),
        };
        (next, Some((reason, why)))
    }

    /// Waits for `next`, or until the node gives the seat up.
    pub(super) async fn rest(&self, next: &NextAttempt, retry: &mut Backoff, companies: &mut CompanyChanges) {
        let env = &self.shared.env;
        // A closed valve says nothing about the cause of a retry.
        if !matches!(next, NextAttempt::Retry | NextAttempt::Window(_)) {
            *retry = Backoff::default();
        }
        let pause = async {
            match next {
                NextAttempt::Read | NextAttempt::Idle => {}
                NextAttempt::After(wait) => env.sleep(*wait).await,
                NextAttempt::Retry => drop(unless(companies.changed(), retry.wait(env)).await),
                NextAttempt::Window(wait) => drop(unless(companies.changed(), env.sleep(*wait)).await),
                NextAttempt::Budget(refused) => Box::pin(self.budget(refused, companies)).await,
            }
        };
        unless(ended(self.seat), pause).await;
    }

    /// Waits until a budget may have room again.
    async fn budget(&self, Refused { scope, refusal }: &Refused, companies: &mut CompanyChanges) {
        let InboxesInner { env, fleet_store, runtime, .. } = self.shared;
        let has_room = |applied: &Option<Arc<Applied>>| {
            let Some(applied) = applied else { return false };
            let company = &applied.company;
            let ceilings = match scope {
                BudgetScope::Org => Some(company.budget),
                BudgetScope::Seat(handle) => company.roles.get(&**handle).map(|role| role.budget),
            };
            let ceiling = ceilings.and_then(|ceilings| ceilings.of(refusal.window.label.period()));
            let has_moved = company.time_zone.window(refusal.window.label) != refusal.window;
            has_moved || ceiling.is_none_or(|ceiling| ceiling.get() > refusal.used)
        };
        let ends = async {
            loop {
                let left = fleet_store.time(env).duration_until(refusal.window.end);
                match Duration::try_from(left) {
                    Ok(left) if !left.is_zero() => env.sleep(left.min(CLOCK_CHECK)).await,
                    Ok(_) | Err(_) => break,
                }
            }
            env.sleep(env.jitter(SPREAD)).await;
        };
        let mut company = runtime.watch();
        tokio::select! {
            () = ends => {}
            // Any new company may make the reservation smaller.
            _changed = companies.changed(), if self.reserves() => {}
            _raised = company.wait_for(has_room) => {}
        }
    }

    fn reserves(&self) -> bool {
        self.shared.runtime.current().is_some_and(|applied| applied.company.reserves(Some(self.seat.handle())))
    }
}

/// Waits until the node gives the seat up.
pub(super) async fn ended(seat: &Seat) {
    drop(seat.watch().wait_for(|state| state.end.is_some()).await);
}
