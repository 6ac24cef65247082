//! Reserves tokens before a call, and settles the real count after it. Each costs the writes of one charge.
//!
//! Uses `counter`. `docs/internals/budgets.md` has the protocol. Tests: `tests/src/cases/reservations.rs`,
//! `engine/tests/engine/budget/`.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use coordproto::answer::{Error, Landing, Unknown};
use coordproto::record::budget::BudgetScope;
use coordproto::reserve::{self, HoldChange, TokenHold};
use coordproto::tally::{self, Ceilings, ChargeVerdict};
use coordproto::window::Windows;
use jiff::Timestamp;

use super::counter::{CallerToken, RecordChange};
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
        let seat = self.seat.as_deref();
        let scopes = seat
            .map(|seat| (BudgetScope::Seat(seat.into()), self.caps.seat))
            .into_iter()
            .chain([(BudgetScope::Org, self.caps.org)]);
        let refused =
            |(scope, ceilings)| Some(Refused { scope, refusal: reserve::tightest(&unspent, &ceilings, self.tokens)? });
        scopes
            .filter_map(refused)
            .map(|refused| NoRoom::new(refused, self.tokens))
            .find(|it| it.shortage == Shortage::NeverFits)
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
    /// The tokens are above the ceiling. Ask for fewer. No counter is read for this answer, so its `used` is 0.
    NeverFits,
}

impl NoRoom {
    fn new(refused: Refused, tokens: u64) -> NoRoom {
        let shortage = match refused.refusal.limit.get().checked_sub(tokens) {
            None => Shortage::NeverFits,
            Some(left) if left < refused.refusal.used => Shortage::Spent,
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
                return Ok(Err(self.named(no_room)));
            }
            // A seat with a ceiling comes first, so that one without room never takes that of the others.
            let mut places = Vec::from_iter(
                seat.map(|seat| (seat, terms.caps.seat)).into_iter().chain([(self.org(), terms.caps.org)]),
            );
            if terms.caps.seat == Ceilings::default() {
                places.reverse();
            }
            let budgets = self.clone();
            let windows = windows.clone();
            let taken = self.for_caller(|caller| budgets.take(places, hold, windows, now, caller)).await;
            Ok(match taken.unwrap_or_else(|cause| Err(self.org().in_doubt("reserve", cause)))? {
                Ok(taken) => {
                    taken.keep();
                    Ok(Reservation { seat: terms.seat.clone(), hold })
                }
                Err(refused) => Err(self.named(NoRoom::new(refused, terms.tokens))),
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
            let places = self.places(reservation.seat.as_deref())?;
            let reserved = reservation.hold.tokens;
            if let Some(payer) = places.last().filter(|_| tokens > reserved) {
                tracing::warn!(scope = %payer, tokens, reserved, "reservation_exceeded");
            }
            let budgets = self.clone();
            let step = HoldChange::settle(reservation.hold, tokens, windows, now);
            let settled = self.for_caller(|_| async move { budgets.end(places, step).await }).await;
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
            let waits = Arc::new(());
            for place in self.places(seat)? {
                let job = RecordChange::Reservation(HoldChange::renew(hold, until, windows, now));
                let renewed = self.counter().await?.count(&place.key, job, Some(Arc::downgrade(&waits))).await;
                renewed.map_err(|unknown| place.told("renew reservation", unknown))?;
            }
            Ok(())
        })
        .await
    }

    /// A refusal in the words of this budget.
    fn named(&self, no_room: NoRoom) -> NoRoom {
        NoRoom { program: self.program.clone(), ..no_room }
    }

    /// Takes a hold on all places or on none. One in doubt stays: to free a missing hold would free another call's.
    async fn take(
        self,
        places: Vec<(ScopeKey, Ceilings)>,
        hold: TokenHold,
        windows: Windows,
        now: Timestamp,
        caller: CallerToken,
    ) -> Result<Result<TakenHold<S>, Refused>, Unknown> {
        let release = HoldChange::settle(hold, 0, &windows, now);
        let mut held = Vec::new();
        for (place, ceilings) in places {
            let job = RecordChange::Reservation(HoldChange::take(hold, &windows, ceilings, now));
            let counted = self.counter().await?.count(&place.key, job, Some(caller.clone())).await;
            let failed = match counted.map(|charged| charged.verdict) {
                Ok(ChargeVerdict::Refused(refusal)) => Ok(Err(Refused { scope: place.scope, refusal })),
                Err(unknown) => Err(place.told("reserve", unknown)),
                Ok(_) => {
                    held.push(place);
                    continue;
                }
            };
            self.end(held, release).await?;
            return failed;
        }
        Ok(Ok(TakenHold { budgets: self, places: held, release, until: failover::until() }))
    }

    /// Settles on each place, also after a failure on another.
    async fn end(&self, places: Vec<ScopeKey>, step: HoldChange) -> Result<(), Unknown> {
        let mut result = Ok(());
        for place in places {
            if let Err(unknown) =
                self.counter().await?.count(&place.key, RecordChange::Reservation(step.clone()), None).await
            {
                tracing::warn!(scope = %place, %unknown, "reservation_not_settled");
                result = Err(place.told("settle", unknown).after(Landing::InFlight));
            }
        }
        result
    }
}

/// A hold on its way to the caller. The caller can leave at any moment, also when this already lies in its channel. So it frees
/// its tokens when it is dropped.
struct TakenHold<S: Store> {
    budgets: Budgets<S>,
    places: Vec<ScopeKey>,
    release: HoldChange,
    /// Until when the release waits for a leader.
    until: Option<Instant>,
}

impl<S: Store> TakenHold<S> {
    /// Leaves the tokens held. No await may lie between this and the return to the caller.
    fn keep(mut self) {
        self.places.clear();
    }
}

impl<S: Store> Drop for TakenHold<S> {
    fn drop(&mut self) {
        if self.places.is_empty() {
            return;
        }
        let budgets = self.budgets.clone();
        let places = std::mem::take(&mut self.places);
        let release = self.release.clone();
        // No caller is left that could settle the hold.
        self.budgets.slot.env().detach(failover::wait_until(self.until, async move {
            let _logged = budgets.end(places, release).await;
        }));
    }
}
