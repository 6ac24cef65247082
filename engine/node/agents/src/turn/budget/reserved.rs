//! The reservation of a turn's current request.
//!
//! Uses the slot `budgets`. `docs/internals/budgets.md` has the bound. Tests: `turn/tests/reservations.rs`.

use std::time::Duration;

use coordproto::answer::{Cause, Error, Unknown};
use crewlet_state::fleet_store::SETTLE_TIMEOUT;
use engine::slots::budgets::{NoRoom, Shortage, Terms};
use engine::{failover, tasks};
use futures_util::future::{BoxFuture, FutureExt};
use nodeproto::wait::Reason;

use super::{PendingCharge, TurnBudget};
use crate::turn::{AttemptStop, waits};

/// How much longer than the provider's timeout a reservation lasts: for a rate limit before the call, and an election after it.
const RESERVATION_SLACK: Duration = Duration::from_secs(120);

impl TurnBudget<'_> {
    pub(in crate::turn) fn reserves(&self) -> bool {
        self.company.reserves(Some(self.seat))
    }

    /// What a request of this size reserves. No token of a text is shorter than a byte. `None` without the setting.
    ///
    /// `answer_tokens` replaces the seat's limit of an answer's tokens.
    fn terms(&self, bytes: usize, answer_tokens: Option<u64>) -> Option<Terms> {
        let role = self.company.roles.get(self.seat).filter(|_| self.reserves())?;
        let answer_tokens = answer_tokens.or_else(|| self.company.answer_tokens_max(self.seat));
        let tokens_max = answer_tokens.unwrap_or(u64::MAX).saturating_add(bytes as u64);
        let mut terms = Terms::new(Some(self.seat), tokens_max, self.caps);
        let (_, provider) = self.company.provider(role)?;
        terms.ttl = Duration::from_secs(provider.timeout_seconds) + RESERVATION_SLACK;
        Some(terms)
    }

    /// The refusal of a request that is above a ceiling by itself.
    pub(in crate::turn) fn never_fits(&self, bytes: usize) -> Result<Option<NoRoom>, AttemptStop> {
        let Some(terms) = self.terms(bytes, None) else { return Ok(None) };
        let (windows, _) = self.windows()?;
        Ok(terms.never_fits(&windows))
    }

    /// Reserves for a request, and returns the tokens. `None` if the seat does not reserve.
    pub(in crate::turn) async fn reserve(
        &self,
        bytes: usize,
        answer_tokens: Option<u64>,
    ) -> Result<Option<u64>, AttemptStop> {
        let Some(terms) = self.terms(bytes, answer_tokens) else { return Ok(None) };
        // A reservation that is still held belongs to a request that cost nothing.
        self.settle(0).await?;
        let (windows, now) = self.windows()?;
        let reserve = self.fleet_store.budgets().reserve(&terms, &windows, now);
        let reserve = Box::pin(failover::wait_until(Some(self.env.now() + SETTLE_TIMEOUT), reserve));
        let reserved = self.env.within(self.env.now() + failover::ELECTION_TIMEOUT, reserve).await;
        match reserved.map_err(|_| self.timeout_error("reserve"))?? {
            Ok(reservation) => *self.reservation.lock() = Some(reservation),
            Err(NoRoom { shortage: Shortage::Spent, mut refused, tokens, .. }) => {
                // The seat waits for a ceiling above this count.
                refused.refusal.used = refused.refusal.used.saturating_add(tokens - 1);
                return Err(AttemptStop::NoBudget(Box::new(refused)));
            }
            Err(no_room) => return Err(waits(Reason::Budget, no_room)),
        }
        Ok(Some(terms.tokens))
    }

    pub(super) async fn settle(&self, tokens: u64) -> Result<(), AttemptStop> {
        let Some(settlement) = self.settlement(tokens) else { return Ok(()) };
        match PendingCharge(Some(settlement)).wait(self.env, failover::ELECTION_TIMEOUT).await {
            Some(settled) => Ok(settled?),
            None => Err(self.timeout_error("settle").into()),
        }
    }

    /// Settles without the turn. The engine logs a failure.
    pub(super) fn settle_later(&self, tokens: u64) {
        if let Some(settlement) = self.settlement(tokens) {
            tasks::detach(settlement.map(drop));
        }
    }

    fn settlement(&self, tokens: u64) -> Option<BoxFuture<'static, Result<(), Error>>> {
        let reservation = self.reservation.lock().take()?;
        let fleet_store = self.fleet_store.clone();
        let now = self.fleet_store.time(self.env);
        let windows = coordproto::window::Windows::at(now, &self.company.time_zone);
        let settle = async move { fleet_store.budgets().settle(reservation, tokens, &windows?, now).await };
        Some(Box::pin(failover::wait_until(Some(self.env.now() + SETTLE_TIMEOUT), settle)))
    }

    fn timeout_error(&self, op: &'static str) -> Error {
        Unknown::in_flight(op, self.seat, Cause::Timeout).into()
    }
}

/// A request that may be billed has settled its reservation by now, through [`super::PossiblyBilled`].
impl Drop for TurnBudget<'_> {
    fn drop(&mut self) {
        self.settle_later(0);
    }
}
