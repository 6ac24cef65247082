//! Reads, charges and reserves budgets for HTTP clients, with the ceilings and the calendar of the applied company.
//!
//! Uses the slots `budgets` and `ledger`. See `docs/internals/budgets.md`. Tests: `charges/tests.rs`.

#[cfg(test)]
mod tests;

use std::sync::Arc;
use std::time::Duration;

use coordproto::answer::{BadArgument, Error, Landing, Unknown};
use coordproto::clock::TOLERATED;
use coordproto::record::charge::{ChargeProgress, ChargeReceipt, ChargeRecord, Spent};
use coordproto::reserve::{self, TokenHold};
use coordproto::tally::Ceilings;
use coordproto::window::{Period, Windows};
use crewlet_state::applied::{Applied, Runtime};
use crewlet_state::fleet_store::FleetStore;
use engine::coordination::once::IdError;
use engine::env::Env;
use engine::slots::budgets::{self, Caps, NoRoom, Terms};
use futures_util::future::{OptionFuture, join};
use jiff::Timestamp;

/// Why a budget was neither read nor charged.
#[derive(Debug, PartialEq, thiserror::Error)]
pub(crate) enum BudgetError {
    #[error("this node has no company, so it knows no ceilings and no calendar")]
    Unconfigured,
    #[error("the company has no seat {0:?}")]
    NoSuchSeat(String),
    #[error("an earlier request with this id has another seat or another number of tokens")]
    IdReused,
    #[error("neither the company nor this seat has budget.reserve")]
    ReservationsOff,
    #[error("no reservation has this id")]
    NoSuchReservation,
    #[error("this node's clock is in another day than those of the members. Charge through another node")]
    WrongClock,
    #[error(transparent)]
    BadArgument(#[from] BadArgument),
    /// This request has counted nothing, and never will.
    #[error(transparent)]
    Unanswered(Unknown),
    /// The tokens may be counted.
    #[error("{0}")]
    InDoubt(String),
}

impl From<Error> for BudgetError {
    fn from(error: Error) -> BudgetError {
        match error {
            Error::BadArgument(error) => error.into(),
            Error::Unknown(unknown) => unknown.into(),
        }
    }
}

impl From<Unknown> for BudgetError {
    fn from(unknown: Unknown) -> BudgetError {
        match unknown.landing {
            Landing::Settled => BudgetError::Unanswered(unknown),
            Landing::InFlight => BudgetError::InDoubt(unknown.to_string()),
        }
    }
}

impl From<budgets::ChargeError> for BudgetError {
    fn from(error: budgets::ChargeError) -> BudgetError {
        match error {
            budgets::ChargeError::BadArgument(error) => error.into(),
            budgets::ChargeError::Unknown(unknown) => unknown.into(),
            budgets::ChargeError::SeatUncounted { .. } => BudgetError::InDoubt(error.to_string()),
        }
    }
}

impl From<IdError> for BudgetError {
    fn from(error: IdError) -> BudgetError {
        match error {
            IdError::BadArgument(error) => error.into(),
            IdError::Reused => BudgetError::IdReused,
            IdError::Unanswered(unknown) => BudgetError::Unanswered(unknown),
            in_doubt => BudgetError::InDoubt(in_doubt.to_string()),
        }
    }
}

type Charged = Result<ChargeReceipt, BudgetError>;

/// The budgets of the applied company. Cheap to clone.
#[derive(Clone)]
pub(crate) struct Charges {
    env: Env,
    fleet_store: FleetStore,
    runtime: Runtime,
}

impl Charges {
    pub(crate) fn new(env: Env, fleet_store: FleetStore, runtime: Runtime) -> Charges {
        Charges { env, fleet_store, runtime }
    }

    /// What the company has spent, and one of its seats.
    pub(crate) async fn spent(&self, seat: Option<&str>) -> Result<Spent, BudgetError> {
        let applied = self.applied()?;
        let (windows, now) = self.windows(&applied)?;
        let own = seat.map(|seat| ceilings(&applied, seat)).transpose()?;
        let windows = &windows;
        let meter = |seat| async move { Box::pin(self.fleet_store.budgets().meter(seat, windows, now)).await };
        let (org, of_seat) = join(meter(None), OptionFuture::from(seat.map(|_| meter(seat)))).await;
        let org = org?;
        let of_seat = of_seat.transpose()?;
        Ok(Spent::new((&org, &applied.company.budget), of_seat.as_ref().zip(own.as_ref())))
    }

    /// Counts tokens on the company, and on a seat. With an id it goes on to its end when the caller drops the future.
    pub(crate) async fn charge(&self, seat: Option<String>, tokens: u64, id: Option<String>) -> Charged {
        reserve::check_tokens(tokens)?;
        let applied = self.for_writes()?;
        let Some(id) = id else { return Box::pin(self.count(&applied, seat.as_deref(), tokens)).await };
        let charges = self.clone();
        let record = ChargeRecord::begun(format!("{:016x}", self.env.random()), seat.clone(), tokens);
        let count =
            Box::pin(
                async move { charges.count(&applied, seat.as_deref(), tokens).await.map(ChargeProgress::Counted) },
            );
        let is_in_doubt = |error: &BudgetError| matches!(error, BudgetError::InDoubt(_));
        match self.fleet_store.count_once((id, record), count, is_in_doubt).await? {
            ChargeProgress::Counted(receipt) => Ok(receipt),
            _ => Err(BudgetError::IdReused),
        }
    }

    /// Holds tokens for a call. Without the setting, turns would spend them.
    pub(crate) async fn reserve(
        &self,
        id: &str,
        seat: Option<&str>,
        tokens: u64,
        ttl: Option<Duration>,
    ) -> Result<Result<TokenHold, NoRoom>, BudgetError> {
        let applied = self.for_writes()?;
        let own = seat.map(|seat| ceilings(&applied, seat)).transpose()?.unwrap_or_default();
        if !applied.company.reserves(seat) {
            return Err(BudgetError::ReservationsOff);
        }
        let mut terms = Terms::new(seat, tokens, Caps { org: applied.company.budget, seat: own });
        let (windows, now) = self.windows(&applied)?;
        terms.ttl = ttl.unwrap_or(terms.ttl);
        Ok(Box::pin(self.fleet_store.reserve(id, &terms, &windows, now)).await?)
    }

    /// Counts the real tokens of a reservation, also after its seat or the setting is gone.
    pub(crate) async fn settle(&self, id: &str, tokens: u64) -> Result<TokenHold, BudgetError> {
        let (windows, now) = self.windows(&*self.for_writes()?)?;
        Box::pin(self.fleet_store.settle(id, tokens, &windows, now)).await?.ok_or(BudgetError::NoSuchReservation)
    }

    /// The company, unless this node's clock is in another day.
    fn for_writes(&self) -> Result<Arc<Applied>, BudgetError> {
        let applied = self.applied()?;
        let day = |now| Windows::at(now, &applied.company.time_zone).map(|windows| windows[Period::Day].label);
        let own = self.env.wall();
        let fleet = self.fleet_store.time(&self.env);
        if own.duration_since(fleet).unsigned_abs() > TOLERATED && day(own) != day(fleet) {
            return Err(BudgetError::WrongClock);
        }
        Ok(applied)
    }

    fn windows(&self, applied: &Applied) -> Result<(Windows, Timestamp), BadArgument> {
        let now = self.fleet_store.time(&self.env);
        Ok((Windows::at(now, &applied.company.time_zone)?, now))
    }

    fn applied(&self) -> Result<Arc<Applied>, BudgetError> {
        self.runtime.current().ok_or(BudgetError::Unconfigured)
    }

    async fn count(&self, applied: &Applied, seat: Option<&str>, tokens: u64) -> Charged {
        let (windows, now) = self.windows(applied)?;
        let own = seat.map(|seat| ceilings(applied, seat)).transpose()?.unwrap_or_default();
        let caps = Caps { org: applied.company.budget, seat: own };
        Ok(self.fleet_store.budgets().charge_for_receipt(seat, tokens, &windows, &caps, now).await?)
    }
}

/// A misspelled handle would be a budget without ceilings.
fn ceilings(applied: &Applied, seat: &str) -> Result<Ceilings, BudgetError> {
    applied.company.roles.get(seat).map(|role| role.budget).ok_or_else(|| BudgetError::NoSuchSeat(seat.to_owned()))
}
