//! Budgets, charges and reservations.

use std::num::NonZeroU64;

use coordproto::record::charge::{FullWindow, Spent};
use jiff::Timestamp;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// The budget of a scope.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct BudgetView {
    /// The seat. `None` for the company.
    pub seat: Option<String>,
    /// The current windows, the shortest first.
    pub windows: Vec<WindowView>,
}

/// One window of a budget.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct WindowView {
    /// `day`, `week` or `month`.
    pub period: String,
    /// When the allowance is renewed.
    pub ends_at: Timestamp,
    /// The ceiling in tokens. `None` without one.
    #[schema(value_type = Option<u64>, minimum = 1)]
    pub ceiling: Option<NonZeroU64>,
    /// Tokens spent.
    pub spent: u64,
    /// Tokens of open reservations. Absent without any.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<u64>, nullable = false)]
    pub reserved: Option<NonZeroU64>,
    /// When a call was refused last in it.
    pub refused_at: Option<Timestamp>,
}

/// Tokens that a client has spent.
#[derive(Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct ChargeBudget {
    /// How many, at most 10^15.
    #[schema(value_type = u64, minimum = 1)]
    pub tokens: NonZeroU64,
    /// The seat that is charged beside the company.
    pub seat: Option<String>,
    /// A name of at most 128 bytes, unique in the fleet. For seven days by default, a repeat gets this charge's reply, and counts nothing.
    #[schema(min_length = 1, max_length = 128)]
    pub id: Option<String>,
}

/// A window had no room for the charge. The tokens are counted all the same.
#[derive(Serialize, ToSchema)]
pub struct BudgetRefusal {
    /// `over_budget`.
    pub error: String,
    /// The same for people.
    pub detail: String,
    pub refused_by: FullWindow,
    pub spent: Spent,
}

/// Tokens that a client is about to spend.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct ReserveBudget {
    /// A name of at most 128 bytes, new for each call. For seven days by default, a repeat gets the first yes again.
    #[schema(min_length = 1, max_length = 128)]
    pub id: String,
    /// The most that the call can cost, up to 10^15.
    #[schema(value_type = u64, minimum = 1)]
    pub tokens: NonZeroU64,
    /// The seat that pays beside the company.
    pub seat: Option<String>,
    /// After this many milliseconds without a settlement, all tokens count as spent. Default: 300,000.
    #[schema(minimum = 1000, maximum = 7_200_000)]
    pub ttl_ms: Option<u64>,
}

/// What a call has cost.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct SettleBudget {
    /// The id of the reservation.
    #[schema(min_length = 1, max_length = 128)]
    pub id: String,
    /// The real count, up to 10^15. It is 0 for a call that was not made.
    pub tokens: u64,
}

/// A reservation as it was granted.
#[derive(Serialize, ToSchema)]
pub struct Reservation {
    pub id: String,
    /// Its tokens.
    pub reserved: u64,
    /// From this time on they count as spent, unless they are settled.
    pub expires_at: Timestamp,
}

/// A budget has no room. Nothing is reserved or counted.
#[derive(Serialize, ToSchema)]
pub struct ReservationRefusal {
    /// `reserved`: ask again soon. `over_budget`: ask again at `ends_at`. `never_fits`: ask for fewer tokens.
    pub error: &'static str,
    /// The same for people.
    pub detail: String,
    /// The seat whose budget it is. `None` for the company.
    pub seat: Option<String>,
    /// `day`, `week` or `month`.
    pub period: &'static str,
    /// When that window ends.
    pub ends_at: Timestamp,
}
