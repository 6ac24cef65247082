//! What the loop of a seat waits for between two attempts. Tests: `inbox/tests.rs`.

use std::sync::Arc;
use std::time::Duration;

use coordproto::record::budget::Scope;
use engine::backoff::Backoff;
use engine::slots::budgets::Refused;
use engine::tasks::Task;
use tokio::sync::watch;

use super::{Shared, Wake, valve};
use crate::plane::on;
use crate::runtime::Applied;
use crate::seats::Seat;
use crate::support::race::unless;
use crate::turn::Place;

/// The longest wait between two looks at the wall clock, which an operator may set.
const CLOCK_CHECK: Duration = Duration::from_secs(60);
/// Seats whose budget window ends at the same midnight begin at different times within this one.
const SPREAD: Duration = Duration::from_secs(30);
/// The shortest time between two looks at the inbox of a seat without a budget.
const LOOK_AFTER: Duration = Duration::from_secs(5);

/// When the loop reads the inbox again.
pub(super) enum Next {
    /// At once.
    Read,
    /// After the next announcement.
    Announced,
    /// After a wait that grows, or when the node applies another company.
    Retry,
    /// After this time.
    After(Duration),
    /// After this time, when the valve's next window begins, or when the node applies another company.
    Window(Duration),
    /// When the budget may have room.
    Budget(Box<Refused>),
}

/// The waits of one seat's loop.
pub(super) struct Rest<'a> {
    shared: &'a Shared,
    seat: &'a Seat,
    wake: &'a Wake,
    company: watch::Receiver<Option<Arc<Applied>>>,
    retry: Backoff,
    shows_cap: Option<Task<()>>,
}

impl<'a> Rest<'a> {
    pub(super) fn new(shared: &'a Shared, seat: &'a Seat, wake: &'a Wake) -> Rest<'a> {
        Rest { shared, seat, wake, company: shared.runtime.watch(), retry: Backoff::default(), shows_cap: None }
    }

    /// Waits until the seat may start a turn. `None` when the node gives the seat up.
    pub(super) async fn until_admitted(&mut self) -> Option<Place<'a>> {
        let (shared, seat) = (self.shared, self.seat);
        let admitted = async {
            loop {
                if !seat.state().is_open() {
                    shared.waits.clear(seat.handle());
                    // The sender lives as long as the seat.
                    drop(seat.watch().wait_for(|state| state.is_open()).await);
                }
                let permit = shared.places.take().await;
                if seat.state().is_open() {
                    return permit;
                }
            }
        };
        let permit = unless(ended(seat), admitted).await?;
        self.company.mark_unchanged();
        Some(permit)
    }

    /// Waits for `next`, or until the node gives the seat up.
    pub(super) async fn until(&mut self, next: Next) {
        let (Shared { env, waits, .. }, seat) = (self.shared, self.seat);
        // A closed valve says nothing about the cause of a retry.
        if !matches!(next, Next::Retry | Next::Window(_)) {
            self.retry = Backoff::default();
        }
        let pause = async {
            match &next {
                Next::Read => {}
                Next::Announced => self.wake.until_heard().await,
                Next::After(wait) => env.sleep(*wait).await,
                Next::Retry => drop(unless(self.company.changed(), self.retry.wait(env)).await),
                Next::Window(wait) => {
                    drop(self.shows_cap.replace(valve::show(env, waits, seat.handle(), *wait)));
                    unless(self.company.changed(), env.sleep(*wait)).await;
                }
                Next::Budget(refused) => Box::pin(self.budget(refused)).await,
            }
        };
        unless(ended(seat), pause).await;
    }

    /// Waits until a budget may have room again, or until an operator has dropped all that waits.
    async fn budget(&self, Refused { scope, refusal }: &Refused) {
        let Shared { env, plane, runtime, .. } = self.shared;
        let has_room = |applied: &Option<Arc<Applied>>| {
            let Some(applied) = applied else { return false };
            let company = &applied.company;
            let ceilings = match scope {
                Scope::Org => Some(company.budget),
                Scope::Seat(handle) => company.roles.get(&**handle).map(|role| role.budget),
            };
            let ceiling = ceilings.and_then(|ceilings| ceilings.of(refusal.window.label.period()));
            let has_moved = company.time_zone.window(refusal.window.label) != refusal.window;
            has_moved || ceiling.is_none_or(|ceiling| ceiling.get() > refusal.used)
        };
        let ends = async {
            loop {
                let left = plane.time(env).duration_until(refusal.window.end);
                match Duration::try_from(left) {
                    Ok(left) if !left.is_zero() => env.sleep(left.min(CLOCK_CHECK)).await,
                    Ok(_) | Err(_) => break,
                }
            }
            env.sleep(env.jitter(SPREAD)).await;
        };
        let emptied = async {
            loop {
                self.wake.notified().await;
                env.sleep(LOOK_AFTER).await;
                let count = on!(plane, store => store.inbox().waiting_count(self.seat.handle()).await);
                if matches!(count, Ok(Some(0))) {
                    return;
                }
            }
        };
        let (mut company, mut next) = (runtime.watch(), self.company.clone());
        // Any new company may make the reservation smaller.
        let reserves = runtime.current().is_some_and(|applied| applied.company.reserves(Some(self.seat.handle())));
        tokio::select! {
            () = ends => {}
            () = emptied => {}
            _changed = next.changed(), if reserves => {}
            _raised = company.wait_for(has_room) => {}
        }
    }
}

/// Waits until the node gives the seat up.
pub(super) async fn ended(seat: &Seat) {
    drop(seat.watch().wait_for(|state| state.end.is_some()).await);
}
