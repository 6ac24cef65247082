//! The load generator's own accounts of every record family, made from the answers alone. They decide whether an answer is
//! correct.
//!
//! Each account records a request before it is sent, and the answer afterwards. Later answers must agree with every definite
//! answer. An unknown request may or may not have been applied, and both are accepted. So each check has two bounds. Everything
//! acknowledged before the request must be there. Nothing may appear that was not sent by the time of the answer.

mod activations;
mod cooldowns;
mod membership;
mod monotonic;
mod single_winner;
mod spend;
mod valve;

use parking_lot::Mutex;

pub(super) use activations::Activated;
pub(super) use cooldowns::Cooldowns;
pub(super) use membership::Membership;
pub(super) use monotonic::Monotonic;
pub(super) use single_winner::single_winner;
pub(super) use spend::{Before, Spend};
pub(super) use valve::Valve;

use crate::results::report::Anomalies;

/// The kinds of anomalies.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Violation {
    WinnersDoubled,
    WinnersMissing,
    Record,
    Valve,
    SpendOff,
    ListingShort,
    ListingDouble,
}

/// The result of a check: an anomaly, or nothing.
pub(super) type Verdict = Result<(), Violation>;

/// `Ok` if the condition holds, otherwise this anomaly.
pub(super) fn holds(so: bool, otherwise: Violation) -> Verdict {
    if so { Ok(()) } else { Err(otherwise) }
}

impl Violation {
    /// The count of these anomalies.
    pub(super) fn counter(self, found: &mut Anomalies) -> &mut u64 {
        match self {
            Violation::WinnersDoubled => &mut found.winners_doubled,
            Violation::WinnersMissing => &mut found.winners_missing,
            Violation::Record => &mut found.records_wrong,
            Violation::Valve => &mut found.valve_wrong,
            Violation::SpendOff => &mut found.spend_off,
            Violation::ListingShort => &mut found.listing_short,
            Violation::ListingDouble => &mut found.listing_double,
        }
    }
}

/// The models of every record family except the leases.
#[derive(Default)]
pub(super) struct Models {
    pub(super) activations: Mutex<Activated>,
    pub(super) cooldowns: Mutex<Cooldowns>,
    pub(super) members: Mutex<Membership>,
    pub(super) spend: Mutex<Spend>,
    pub(super) valve: Mutex<Valve>,
}
