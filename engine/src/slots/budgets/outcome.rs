//! What a charge returns, and what a round of a turn does with that.
//!
//! Uses [`coordproto::tally`]. Tests: `tests/src/cases/budgets.rs`.

use std::fmt;

use coordproto::answer::{BadArgument, Error, Unknown};
use coordproto::record::budget::BudgetScope;
use coordproto::tally::{CeilingRefusal, Usage};

use crate::metrics::answers::{OperationEnd, OperationError};

/// The counters of the company and of a seat.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ScopeUsage {
    /// The company's.
    pub org: Usage,
    /// The seat's.
    pub seat: Usage,
}

/// The result of a charge. Both scopes count its tokens, also when it was refused.
#[derive(Clone, Debug, PartialEq, Eq)]
#[must_use = "the charge may have been refused"]
pub struct ChargeOutcome {
    /// Whether both scopes had room.
    pub gate: ChargeDecision,
    /// The counters after the charge.
    pub counters: ScopeUsage,
}

/// The decision of both scopes together.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ChargeDecision {
    /// Every capped window of both scopes had room.
    Admitted,
    /// At least one window had no room.
    Refused(Refused),
}

/// The scope that refused a charge, and the reason.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Refused {
    /// The scope whose window had no room.
    pub scope: BudgetScope,
    /// The window, its spend and its ceiling. If several windows are full, this is the one that ends last. On a tie the
    /// longer window wins, and then the company's.
    pub refusal: CeilingRefusal,
}

impl fmt::Display for Refused {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let CeilingRefusal { window, used, limit } = &self.refusal;
        if let BudgetScope::Seat(handle) = &self.scope {
            write!(f, "{handle}: ")?;
        }
        write!(f, "{used} of {limit} tokens a {} are spent until {:.0}", window.label.period(), window.end)
    }
}

impl std::error::Error for Refused {}

/// Why the result of a charge is unknown. No variant is a refusal.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ChargeError {
    /// An invalid argument. Nothing was sent.
    #[error(transparent)]
    BadArgument(#[from] BadArgument),
    /// The company's write has no trustworthy reply, and the seat's write was not sent. The error says whether the
    /// company's write may still be applied. If it is known to count, and only its verdict is unknown, the seat is charged too.
    #[error(transparent)]
    Unknown(#[from] Unknown),
    /// The company counted the charge. The seat did not, or its write is unknown. Retry only the seat's part.
    #[error("{tokens} tokens are counted on the company and missing on seat {seat}: {unknown}")]
    SeatUncounted {
        /// The seat's handle.
        seat: Box<str>,
        /// The tokens missing from the seat's record.
        tokens: u64,
        /// The company's counters after the charge.
        org: Box<Usage>,
        /// Why the seat's write failed, and whether it may still be applied.
        unknown: Unknown,
    },
}

impl OperationError for ChargeError {
    fn answer(&self) -> Option<OperationEnd> {
        match self {
            ChargeError::BadArgument(_) => None,
            ChargeError::Unknown(unknown) | ChargeError::SeatUncounted { unknown, .. } => unknown.answer(),
        }
    }
}

impl From<Error> for ChargeError {
    fn from(error: Error) -> ChargeError {
        match error {
            Error::BadArgument(error) => error.into(),
            Error::Unknown(unknown) => unknown.into(),
        }
    }
}

/// What a round does after its charge.
#[derive(Clone, Debug, PartialEq, Eq)]
#[must_use = "the round may have to stop"]
pub enum Round {
    /// The round continues. These are the counters.
    GoesOn(Box<ScopeUsage>),
    /// The round stops, and the agent gets the message that the budget is spent.
    OutOfBudget(Refused),
    /// The round stops as in an outage. The agent gets no message about a budget.
    Outage(ChargeError),
}

/// What a round does when its charge is unknown.
pub trait FailsClosed {
    /// Stops the round when the charge is unknown, and logs it. Every token costs money, so an unreachable store must not
    /// lift the ceilings.
    ///
    /// # Errors
    /// Passes an invalid argument on.
    fn fails_closed(self) -> Result<Round, BadArgument>;
}

impl FailsClosed for Result<ChargeOutcome, ChargeError> {
    fn fails_closed(self) -> Result<Round, BadArgument> {
        match self {
            Ok(ChargeOutcome { gate: ChargeDecision::Admitted, counters }) => Ok(Round::GoesOn(Box::new(counters))),
            Ok(ChargeOutcome { gate: ChargeDecision::Refused(refused), .. }) => Ok(Round::OutOfBudget(refused)),
            Err(ChargeError::BadArgument(error)) => Err(error),
            Err(error) => {
                tracing::warn!(%error, "budget_charge_unanswered");
                Ok(Round::Outage(error))
            }
        }
    }
}
