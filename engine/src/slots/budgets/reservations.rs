//! Reserves tokens before a call, and settles the real count after it. Each costs the writes of one charge.
//!
//! Uses [`charge_queue`](super::charge_queue). `docs/internals/budgets.md` has the protocol. Tests: `tests/src/cases/reservations.rs`,
//! `engine/tests/engine/budget/`.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use coordproto::answer::{BadArgument, Error, Landing, Unknown};
use coordproto::record::budget::BudgetScope;
use coordproto::reserve::{self, HoldChange, TokenHold};
use coordproto::tally::{self, Ceilings, ChargeVerdict};
use coordproto::window::Windows;
use jiff::Timestamp;

use super::charge_queue::{CallerToken, RecordChange};
use super::{Budgets, Caps, ProgramBudget, Refused, ScopeKey};
use crate::env::Instant;
use crate::failover;
use crate::store::{Store, operation};

/// What to reserve.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Terms {
    /// The seat that pays beside the company.
    pub seat: Option<String>,
    /// The most that the call can cost.
    pub tokens: u64,
    /// The ceilings that the tokens must fit under.
    pub caps: Caps,
    /// After this time without a settlement, all tokens count as spent.
    pub ttl: Duration,
}

impl Terms {
    /// Five minutes.
    pub const DEFAULT_TTL: Duration = Duration::from_secs(300);

    /// Terms with the default TTL.
    pub fn new(seat: Option<&str>, tokens: u64, caps: Caps) -> Terms {
        Terms { seat: seat.map(str::to_owned), tokens, caps, ttl: Terms::DEFAULT_TTL }
    }

    /// The refusal of tokens that are above a ceiling by themselves. It needs no request.
    pub fn never_fits(&self, windows: &Windows) -> Option<NoRoom> {
        let unspent = tally::used(None, windows);
        let never_fits_in = |scope, ceilings| {
            let refusal = reserve::tightest(&unspent, ceilings, self.tokens)?;
            let no_room = NoRoom::new(Refused { scope, refusal }, self.tokens);
            (no_room.shortage == Shortage::NeverFits).then_some(no_room)
        };
        if let Some(seat) = self.seat.as_deref()
            && let Some(no_room) = never_fits_in(BudgetScope::Seat(seat.into()), &self.caps.seat)
        {
            return Some(no_room);
        }
        never_fits_in(BudgetScope::Org, &self.caps.org)
    }
}

/// Tokens that are held. It has no clone, because a second settlement would free the tokens of another call.
#[derive(Debug, PartialEq, Eq)]
#[must_use = "without a settlement, all its tokens count as spent"]
pub struct Reservation {
    pub(crate) seat: Option<String>,
    pub(crate) hold: TokenHold,
}

impl Reservation {
    /// Its tokens and its deadline.
    pub fn hold(&self) -> TokenHold {
        self.hold
    }
}

/// A refused reservation. It has cost no token.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct NoRoom {
    /// When to ask again.
    pub shortage: Shortage,
    /// The scope and its window. Its spend does not have the refused tokens.
    pub refused: Refused,
    /// The refused tokens.
    pub tokens: u64,
    /// `None` for the company's budget.
    program: Option<Arc<ProgramBudget>>,
}

/// What takes the room of a reservation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Shortage {
    /// Other reservations. Ask again soon.
    Reserved,
    /// The spend. Ask again in the next window.
    Spent,
    /// The tokens are above the ceiling. Ask for fewer. No record is read for this answer, so its `used` is 0.
    NeverFits,
}

impl NoRoom {
    fn new(refused: Refused, tokens: u64) -> NoRoom {
        let shortage = match refused.refusal.limit.get().checked_sub(tokens) {
            None => Shortage::NeverFits,
            Some(spend_that_fits) if spend_that_fits < refused.refusal.used => Shortage::Spent,
            Some(_) => Shortage::Reserved,
        };
        NoRoom { shortage, refused, tokens, program: None }
    }
}

impl fmt::Display for NoRoom {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let NoRoom { shortage, refused: Refused { scope, refusal }, tokens, program } = self;
        let whose = match (program, scope) {
            (None, BudgetScope::Org) => "the company's budget".to_owned(),
            (None, BudgetScope::Seat(_)) => "the seat's budget".to_owned(),
            (Some(program), BudgetScope::Org) => format!("the budget {:?}", program.name),
            (Some(_), BudgetScope::Seat(account)) => format!("the account {account:?}"),
        };
        let period = refusal.window.label.period();
        let budget = format!("{whose} of {} tokens a {period}", refusal.limit);
        match shortage {
            Shortage::Reserved => write!(f, "other calls have reserved the rest of {budget}"),
            Shortage::Spent => write!(f, "{budget} has no room for {tokens} until {:.0}", refusal.window.end),
            Shortage::NeverFits => write!(f, "a reservation of {tokens} tokens can never fit {budget}"),
        }
    }
}

impl std::error::Error for NoRoom {}

impl<S: Store> Budgets<S> {
    /// Holds tokens on the company and on a seat, if they fit beside all that is spent and reserved.
    ///
    /// If the caller drops the future, the tokens are freed. [`Coordination::reserve`](crate::Coordination::reserve) can be repeated.
    ///
    /// # Errors
    /// Invalid terms, before anything is sent; or unknown. Do not make the call. Tokens in doubt may later count as spent.
    pub async fn reserve(
        &self,
        terms: &Terms,
        windows: &Windows,
        now: Timestamp,
    ) -> Result<Result<Reservation, NoRoom>, Error> {
        operation::write(&self.slot, async {
            let hold = TokenHold::new(terms.tokens, terms.ttl, now)?;
            let seat = terms.seat.as_deref().map(|seat| self.seat(seat)).transpose()?;
            if let Some(no_room) = terms.never_fits(windows) {
                return Ok(Err(self.with_budget_name(no_room)));
            }
            let scopes = self.reservation_order(seat, &terms.caps);
            let budgets = self.clone();
            let windows = windows.clone();
            let taken = self.run_detached(|caller| budgets.take_hold(scopes, hold, windows, now, caller)).await;
            let taken = taken.unwrap_or_else(|cause| Err(self.org().in_doubt("reserve", cause)))?;
            Ok(match taken {
                Ok(taken) => {
                    taken.keep();
                    Ok(Reservation { seat: terms.seat.clone(), hold })
                }
                Err(refused) => Err(self.with_budget_name(NoRoom::new(refused, terms.tokens))),
            })
        })
        .no_if(Result::is_err)
        .await
    }

    /// Ends a reservation, and counts the real `tokens` in these windows, also above the reservation. It outlives its caller.
    ///
    /// # Errors
    /// Unknown. A scope without the settlement counts the whole reservation at its deadline.
    pub async fn settle(
        &self,
        reservation: Reservation,
        tokens: u64,
        windows: &Windows,
        now: Timestamp,
    ) -> Result<(), Error> {
        operation::write(&self.slot, async {
            let scopes = self.scopes_of(reservation.seat.as_deref())?;
            let reserved = reservation.hold.tokens;
            if tokens > reserved
                && let Some(payer) = scopes.last()
            {
                tracing::warn!(scope = %payer, tokens, reserved, "reservation_exceeded");
            }
            let budgets = self.clone();
            let settlement = HoldChange::settle(reservation.hold, tokens, windows, now);
            let settled = self.run_detached(|_| async move { budgets.settle_on(scopes, settlement).await }).await;
            Ok(settled.unwrap_or_else(|cause| Err(self.org().in_doubt("settle", cause)))?)
        })
        .await
    }

    /// Lets the hold of a reservation last at least `until`. A repeat or a late copy does no harm.
    ///
    /// # Errors
    /// Unknown.
    pub(crate) async fn renew(
        &self,
        (seat, hold): (Option<&str>, TokenHold),
        until: Timestamp,
        windows: &Windows,
        now: Timestamp,
    ) -> Result<(), Error> {
        operation::write(&self.slot, async {
            // A renewal that still waits for its write when this call ends is dropped, so that none pile up in an outage.
            let caller_alive = Arc::new(());
            for scope_key in self.scopes_of(seat)? {
                let change = RecordChange::Reservation(HoldChange::renew(hold, until, windows, now));
                let renewed =
                    self.queue().await?.count(&scope_key.key, change, Some(Arc::downgrade(&caller_alive))).await;
                renewed.map_err(|unknown| scope_key.name_error("renew reservation", unknown))?;
            }
            Ok(())
        })
        .await
    }

    /// Lets a refusal's text name this budget.
    fn with_budget_name(&self, no_room: NoRoom) -> NoRoom {
        NoRoom { program: self.program.clone(), ..no_room }
    }

    /// The company, and then the seat if there is one.
    fn scopes_of(&self, seat: Option<&str>) -> Result<Vec<ScopeKey>, BadArgument> {
        let Some(seat) = seat else { return Ok(vec![self.org()]) };
        let seat = self.seat(seat)?;
        Ok(vec![self.org(), seat])
    }

    /// The scopes of a reservation, in the order in which it takes its holds.
    fn reservation_order(&self, seat: Option<ScopeKey>, caps: &Caps) -> Vec<CappedScope> {
        let org = CappedScope { scope_key: self.org(), ceilings: caps.org };
        let Some(seat) = seat else { return vec![org] };
        let seat = CappedScope { scope_key: seat, ceilings: caps.seat };
        // A seat with a ceiling comes first. Otherwise one without room would briefly hold the company's tokens, which other
        // seats need.
        if caps.seat == Ceilings::default() { vec![org, seat] } else { vec![seat, org] }
    }

    /// Takes a hold on all scopes or on none. A hold in doubt stays: to free a missing hold would free another call's.
    async fn take_hold(
        self,
        scopes: Vec<CappedScope>,
        hold: TokenHold,
        windows: Windows,
        now: Timestamp,
        caller: CallerToken,
    ) -> Result<Result<TakenHold<S>, Refused>, Unknown> {
        let release = HoldChange::settle(hold, 0, &windows, now);
        let mut held = Vec::new();
        for CappedScope { scope_key, ceilings } in scopes {
            let change = RecordChange::Reservation(HoldChange::take(hold, &windows, ceilings, now));
            let counted = self.queue().await?.count(&scope_key.key, change, Some(caller.clone())).await;
            let failed = match counted.map(|charged| charged.verdict) {
                Ok(ChargeVerdict::Refused(refusal)) => Ok(Err(Refused { scope: scope_key.scope, refusal })),
                Err(unknown) => Err(scope_key.name_error("reserve", unknown)),
                Ok(_) => {
                    held.push(scope_key);
                    continue;
                }
            };
            self.settle_on(held, release).await?;
            return failed;
        }
        Ok(Ok(TakenHold { budgets: self, scopes: held, release, failover_until: failover::until() }))
    }

    /// Settles on each scope, also after a failure on another.
    async fn settle_on(&self, scopes: Vec<ScopeKey>, settlement: HoldChange) -> Result<(), Unknown> {
        let mut result = Ok(());
        for scope_key in scopes {
            let settled =
                self.queue().await?.count(&scope_key.key, RecordChange::Reservation(settlement.clone()), None).await;
            if let Err(unknown) = settled {
                tracing::warn!(scope = %scope_key, %unknown, "reservation_not_settled");
                result = Err(scope_key.name_error("settle", unknown).after(Landing::InFlight));
            }
        }
        result
    }
}

/// A scope, with the ceilings that a reservation must fit under.
struct CappedScope {
    scope_key: ScopeKey,
    ceilings: Ceilings,
}

/// A hold on its way to the caller. The caller can leave at any moment, even when this value is already in its channel. So it frees
/// its tokens when it is dropped.
struct TakenHold<S: Store> {
    budgets: Budgets<S>,
    scopes: Vec<ScopeKey>,
    release: HoldChange,
    /// Until when the release waits for a leader.
    failover_until: Option<Instant>,
}

impl<S: Store> TakenHold<S> {
    /// Leaves the tokens held. No await may lie between this and the return to the caller.
    fn keep(mut self) {
        self.scopes.clear();
    }
}

impl<S: Store> Drop for TakenHold<S> {
    fn drop(&mut self) {
        if self.scopes.is_empty() {
            return;
        }
        let budgets = self.budgets.clone();
        let scopes = std::mem::take(&mut self.scopes);
        let release = self.release.clone();
        // No caller is left that could settle the hold.
        self.budgets.slot.env().detach(failover::wait_until(self.failover_until, async move {
            // `settle_on` logs a failure.
            let _ = budgets.settle_on(scopes, release).await;
        }));
    }
}
