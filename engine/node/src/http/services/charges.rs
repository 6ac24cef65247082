//! Reads and charges budgets for HTTP clients, with the ceilings and the calendar of the applied company.
//!
//! A charge with an id writes its record first. Only the attempt that has written the record charges.
//!
//! Uses the slots `budgets` and `ledger`. See decision 52. Tests: `charges/tests.rs`.

#[cfg(test)]
mod tests;

use std::sync::Arc;
use std::time::Duration;

use coordproto::answer::{BadArgument, Error, Landing, Unknown};
use coordproto::clock::TOLERATED;
use coordproto::record::budget::Scope;
use coordproto::record::charge::{ChargeRecord, Progress, Receipt, Spent};
use coordproto::tally::Ceilings;
use coordproto::window::{Period, Windows};
use engine::backoff::Backoff;
use engine::env::Env;
use engine::slots::budgets::{self, Caps, Gate};
use engine::{election, tasks};
use tokio::sync::oneshot;

use crate::plane::{Plane, SETTLE_WITHIN, on};
use crate::runtime::{Applied, Runtime};

/// How long a repeat waits for an attempt that is under way, and how often it looks.
const RESULT_WITHIN: Duration = Duration::from_secs(2);
const LOOK_EVERY: Duration = Duration::from_millis(100);

/// Why a budget was neither read nor charged.
#[derive(Debug, PartialEq, thiserror::Error)]
pub(crate) enum BudgetError {
    #[error("this node has no company, so it knows no ceilings and no calendar")]
    Unconfigured,
    #[error("the company has no seat {0:?}")]
    NoSuchSeat(String),
    #[error("an earlier charge with this id has another seat or another number of tokens")]
    IdReused,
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

type Charged = Result<Receipt, BudgetError>;

/// The budgets of the applied company. Cheap to clone.
#[derive(Clone)]
pub(crate) struct Charges {
    env: Env,
    plane: Plane,
    runtime: Runtime,
}

impl Charges {
    pub(crate) fn new(env: Env, plane: Plane, runtime: Runtime) -> Charges {
        Charges { env, plane, runtime }
    }

    /// What the company has spent, and one of its seats.
    pub(crate) async fn spent(&self, seat: Option<&str>) -> Result<Spent, BudgetError> {
        let applied = self.applied()?;
        let (org, windows) =
            (&applied.company.budget, Windows::at(self.plane.time(&self.env), &applied.company.time_zone)?);
        let Some(seat) = seat else {
            let usage = on!(&self.plane, store => store.budgets().used_org(&windows).await)?;
            return Ok(Spent::new((&usage, org), None));
        };
        let own = ceilings(&applied, seat)?;
        let used = on!(&self.plane, store => Box::pin(store.budgets().used(seat, &windows)).await)?;
        Ok(Spent::new((&used.org, org), Some((&used.seat, &own))))
    }

    /// Counts tokens on the company, and on a seat. With an id it goes on to its end when the caller drops the future.
    pub(crate) async fn charge(&self, seat: Option<String>, tokens: u64, id: Option<String>) -> Charged {
        let applied = self.applied()?;
        let day = |now| Windows::at(now, &applied.company.time_zone).map(|windows| windows[Period::Day].label);
        let (own, fleet) = (self.env.wall(), self.plane.time(&self.env));
        if own.duration_since(fleet).unsigned_abs() > TOLERATED && day(own) != day(fleet) {
            return Err(BudgetError::WrongClock);
        }
        let Some(id) = id else { return Box::pin(self.count(&applied, seat.as_deref(), tokens)).await };
        let record = ChargeRecord::begun(format!("{:016x}", self.env.random()), seat, tokens);
        let (charges, (reply, replied)) = (self.clone(), oneshot::channel());
        let once = async move { Box::pin(charges.once(&applied, &id, record, reply)).await };
        tasks::detach(election::wait(&self.env, once));
        let why = match self.env.within(self.env.now() + election::OVER_WITHIN, replied).await {
            Ok(Ok(charged)) => return charged,
            Ok(Err(_)) => "the node is stopping",
            Err(_) => "the store has not answered yet. The node goes on, and a repeat gets the result",
        };
        Err(BudgetError::InDoubt(why.to_owned()))
    }

    fn applied(&self) -> Result<Arc<Applied>, BudgetError> {
        self.runtime.current().ok_or(BudgetError::Unconfigured)
    }

    async fn count(&self, applied: &Applied, seat: Option<&str>, tokens: u64) -> Charged {
        let (org, now) = (applied.company.budget, self.plane.time(&self.env));
        let windows = Windows::at(now, &applied.company.time_zone)?;
        let (gate, spent) = if let Some(seat) = seat {
            let caps = Caps { org, seat: ceilings(applied, seat)? };
            let budgets::Charge { gate, counters } =
                on!(&self.plane, store => store.budgets().charge(seat, tokens, &windows, &caps, now).await)?;
            (gate, Spent::new((&counters.org, &org), Some((&counters.seat, &caps.seat))))
        } else {
            let (gate, usage) =
                on!(&self.plane, store => store.budgets().charge_org(tokens, &windows, org, now).await)?;
            (gate, Spent::new((&usage, &org), None))
        };
        let Gate::Refused(refused) = gate else { return Ok(Receipt::new(spent, None)) };
        let seat = match refused.scope {
            Scope::Org => None,
            Scope::Seat(handle) => Some(handle.into()),
        };
        Ok(Receipt::new(spent, Some((seat, refused.refusal.window.label.period()))))
    }

    /// One attempt at a charge with an id. A caller that has hung up misses the reply, and finds it in the record.
    async fn once(&self, applied: &Applied, id: &str, mut record: ChargeRecord, reply: oneshot::Sender<Charged>) {
        match self.begin(id, &record).await {
            Ok(None) => {}
            Ok(Some(earlier)) => return drop(reply.send(repeat(earlier, &record))),
            Err(Error::BadArgument(error)) => return drop(reply.send(Err(error.into()))),
            Err(Error::Unknown(unknown)) => {
                // Without the record, nothing is known of earlier attempts.
                drop(reply.send(Err(BudgetError::InDoubt(unknown.to_string()))));
                if unknown.landing == Landing::InFlight {
                    record.progress = Progress::Void;
                    if !self.store(id, &record).await {
                        self.keep_storing(id, &record).await;
                    }
                }
                return;
            }
        }
        let count = self.count(applied, record.seat.as_deref(), record.tokens);
        let charged = election::wait_until(Some(self.env.now() + SETTLE_WITHIN), count).await;
        record.progress = match &charged {
            Ok(receipt) => Progress::Counted(receipt.clone()),
            Err(BudgetError::InDoubt(_)) => Progress::InDoubt,
            Err(_) => Progress::Void,
        };
        // The record comes first, so that a repeat after the reply finds the result.
        let is_stored = election::wait_until(None, self.store(id, &record)).await;
        drop(reply.send(charged));
        if !is_stored {
            self.keep_storing(id, &record).await;
        }
    }

    /// Takes the id, or returns the record of an earlier attempt. It waits a moment for one that is under way.
    async fn begin(&self, id: &str, record: &ChargeRecord) -> Result<Option<ChargeRecord>, Error> {
        let until = self.env.now() + RESULT_WITHIN;
        loop {
            match self.note(id, record).await? {
                Some(earlier) if earlier.progress == Progress::Begun && self.env.now() < until => {}
                found => return Ok(found),
            }
            self.env.sleep(LOOK_EVERY).await;
        }
    }

    /// Writes the end of an attempt. Returns whether the store has answered.
    async fn store(&self, id: &str, record: &ChargeRecord) -> bool {
        let Err(error) = self.note(id, record).await else { return true };
        tracing::debug!(%error, "charge_result_unanswered");
        false
    }

    async fn keep_storing(&self, id: &str, record: &ChargeRecord) {
        let (mut retry, until) = (Backoff::default(), self.env.now() + SETTLE_WITHIN);
        while self.env.now() < until {
            retry.wait(&self.env).await;
            if self.store(id, record).await {
                return;
            }
        }
        tracing::warn!(id, "charge_result_not_stored");
    }

    async fn note(&self, id: &str, record: &ChargeRecord) -> Result<Option<ChargeRecord>, Error> {
        on!(&self.plane, store => Box::pin(store.ledger().note_charge(id, record)).await)
    }
}

/// A misspelled handle would be a budget without ceilings.
fn ceilings(applied: &Applied, seat: &str) -> Result<Ceilings, BudgetError> {
    applied.company.roles.get(seat).map(|role| role.budget).ok_or_else(|| BudgetError::NoSuchSeat(seat.to_owned()))
}

/// The answer to a charge whose id an earlier attempt has.
fn repeat(earlier: ChargeRecord, asked: &ChargeRecord) -> Charged {
    if (&earlier.seat, earlier.tokens) != (&asked.seat, asked.tokens) {
        return Err(BudgetError::IdReused);
    }
    match earlier.progress {
        Progress::Counted(receipt) => Ok(receipt),
        Progress::Begun => Err(BudgetError::InDoubt("an earlier charge with this id has no result yet".to_owned())),
        _ => Err(BudgetError::InDoubt("an earlier charge with this id ended in doubt, and stays so".to_owned())),
    }
}
