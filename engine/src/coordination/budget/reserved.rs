//! A program's reservation, which the engine renews until it is settled or dropped.
//!
//! Uses [`Budgets`](crate::slots::budgets::Budgets). See `docs/internals/budgets.md`. Tests: `engine/tests/engine/budget/`.

use std::fmt;
use std::sync::{Arc, Weak};
use std::time::Duration;

use coordproto::answer::{Cause, Unknown};
use coordproto::reserve::{TokenHold, check_tokens};
use jiff::Timestamp;
use parking_lot::Mutex;

use super::{Budget, Error, SharedBudget};
use crate::backoff::Backoff;
use crate::env::Env;
use crate::slots::buckets::Buckets;
use crate::slots::budgets::Reservation;
use crate::store::Store;
use crate::store::nats::NatsStore;
use crate::tasks::Task;

/// The waits after a renewal without an answer.
const RENEWAL_BACKOFF: Backoff = Backoff::new(Duration::from_millis(250), Duration::from_secs(5));

/// Tokens that [`Budget::reserve`] holds, for as long as you keep this value.
///
/// If you drop it, all its tokens count as spent. One [with an id](Budget::reserve_with_id) can still be settled under that id,
/// until its [TTL](super::OpenBudget::reservation_ttl) has passed.
#[must_use = "without a settlement, all its tokens count as spent"]
pub struct Reserved<S: Store = Buckets<NatsStore>> {
    budget: Budget<S>,
    hold: TokenHold,
    /// `None` once the settlement has begun.
    settlement: Option<Settlement>,
    /// Until when the hold has certainly lasted without a gap.
    lasts_until: Arc<Mutex<Timestamp>>,
    _renewal: Task<()>,
}

/// How a reservation ends.
pub(super) enum Settlement {
    /// Only its holder can settle it.
    Own(Reservation),
    /// Any process can, once.
    ById(String),
}

impl<S: Store> Reserved<S> {
    pub(super) fn new(budget: Budget<S>, hold: TokenHold, settlement: Settlement) -> Reserved<S> {
        let lasts_until = Arc::new(Mutex::new(hold.due));
        let env = budget.shared.coordination.env();
        let renewal = Renewal {
            env: env.clone(),
            budget: Arc::downgrade(&budget.shared),
            account: budget.account.clone(),
            hold,
            lasts_until: lasts_until.clone(),
        };
        let renewal = env.spawn(renewal.run(time_to_renewal(&budget.shared, hold.due)));
        Reserved { budget, hold, settlement: Some(settlement), lasts_until, _renewal: renewal }
    }

    /// Counts what the call has really cost, also above the reservation, and frees the rest. It goes on if you drop the future.
    ///
    /// # Errors
    /// More than 10^15 tokens, or unknown. Without an id, the engine goes on with an unknown settlement while the process runs.
    /// With one, repeat it with [`Budget::settle_with_id`].
    pub async fn settle(mut self, tokens: u64) -> Result<(), Error> {
        check_tokens(tokens)?;
        let shared = &self.budget.shared;
        if *self.lasts_until.lock() <= shared.now() {
            let account = self.budget.account.as_deref();
            tracing::warn!(budget = shared.name, account, tokens, reserved = self.hold.tokens, "reservation_expired");
        }
        match self.settlement.take().expect("only this call and the drop take it") {
            Settlement::Own(reservation) => settle(shared, reservation, tokens).await,
            Settlement::ById(id) if self.budget.settle_with_id(&id, tokens).await? => Ok(()),
            Settlement::ById(id) => {
                let cause = Cause::Undecodable("the store no longer has the reservation's id".into());
                Err(Unknown::settled("settle", id, cause).into())
            }
        }
    }
}

impl<S: Store> Drop for Reserved<S> {
    fn drop(&mut self) {
        let Some(Settlement::Own(reservation)) = self.settlement.take() else { return };
        let shared = self.budget.shared.clone();
        let tokens = self.hold.tokens;
        // The deadline would count the tokens too, but the renewal of another reservation can put it off.
        self.budget.shared.coordination.env().detach(async move {
            let _logged = settle(&shared, reservation, tokens).await;
        });
    }
}

impl<S: Store> fmt::Debug for Reserved<S> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Reserved")
            .field("budget", &self.budget.shared.name)
            .field("account", &self.budget.account)
            .field("tokens", &self.hold.tokens)
            .finish_non_exhaustive()
    }
}

async fn settle<S: Store>(shared: &SharedBudget<S>, reservation: Reservation, tokens: u64) -> Result<(), Error> {
    let (now, windows) = shared.current_windows()?;
    Ok(Box::pin(shared.budgets.settle(reservation, tokens, &windows, now)).await?)
}

/// The task that renews one hold.
struct Renewal<S: Store> {
    env: Env,
    /// The task ends some time after its [`Reserved`], and must not keep an embedded broker alive beyond the end of `main`.
    budget: Weak<SharedBudget<S>>,
    account: Option<Arc<str>>,
    hold: TokenHold,
    lasts_until: Arc<Mutex<Timestamp>>,
}

impl<S: Store> Renewal<S> {
    async fn run(self, first_wait: Duration) {
        let mut retry = RENEWAL_BACKOFF;
        self.env.sleep(first_wait).await;
        while let Some(budget) = self.budget.upgrade() {
            let renewed = Box::pin(self.renew(&budget)).await;
            drop(budget);
            match renewed {
                Ok(wait) => {
                    retry = RENEWAL_BACKOFF;
                    self.env.sleep(wait).await;
                }
                Err(error) if error.is_retriable() => {
                    tracing::debug!(%error, "reservation_renewal_unanswered");
                    retry.wait(&self.env).await;
                }
                // The settlement reports it.
                Err(_) => return,
            }
        }
    }

    /// Returns the time until the next renewal.
    async fn renew(&self, budget: &SharedBudget<S>) -> Result<Duration, Error> {
        let (now, windows) = budget.windows().await?;
        let until = TokenHold::new(self.hold.tokens, budget.reservation_ttl, now)?.due;
        budget.budgets.renew((self.account.as_deref(), self.hold), until, &windows, now).await?;
        let mut lasts_until = self.lasts_until.lock();
        if budget.now() < *lasts_until {
            *lasts_until = until;
        }
        Ok(time_to_renewal(budget, until))
    }
}

/// A hold is renewed when two thirds of the TTL are left. So a short call costs no renewal.
fn time_to_renewal<S: Store>(budget: &SharedBudget<S>, deadline: Timestamp) -> Duration {
    let left = Duration::try_from(deadline.duration_since(budget.now())).unwrap_or(Duration::ZERO);
    left.saturating_sub(budget.reservation_ttl * 2 / 3)
}
