//! Reserves tokens before a call and settles them after it, for programs in any language.
//!
//! Uses [`crate::http::services::charges`]. Tests: `engine/node/tests/node/together/reservations.rs`.

use std::num::NonZeroU64;
use std::time::Duration;

use axum::Json;
use axum::extract::State;
use axum::http::StatusCode;
use axum::response::{IntoResponse, Response};
use coordproto::record::budget::Scope;
use coordproto::reserve::Hold;
use engine::slots::budgets::Shortage;
use jiff::Timestamp;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::auth::Coordinator;
use super::doubt::{Failure, Undecided, bounded};
use super::extract::JsonBody;
use super::services::Clients;
use super::{Api, ApiError};

/// Tokens that a client is about to spend.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct ReserveBudget {
    /// A name of at most 128 bytes, new for each call. For seven days a repeat gets the first yes again.
    #[schema(min_length = 1, max_length = 128)]
    id: String,
    /// The most that the call can cost, up to 10^15.
    #[schema(value_type = u64, minimum = 1)]
    tokens: NonZeroU64,
    /// The seat that pays beside the company.
    seat: Option<String>,
    /// After this many milliseconds without a settlement, all tokens count as spent. Default: 300,000.
    #[schema(minimum = 1000, maximum = 7_200_000)]
    ttl_ms: Option<u64>,
}

/// What a call has cost.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct SettleBudget {
    /// The id of the reservation.
    #[schema(min_length = 1, max_length = 128)]
    id: String,
    /// The real count, up to 10^15. It is 0 for a call that was not made.
    tokens: u64,
}

/// A reservation as it was granted.
#[derive(Serialize, ToSchema)]
pub(super) struct Reservation {
    id: String,
    /// Its tokens.
    reserved: u64,
    /// From this time on they count as spent, unless they are settled.
    expires_at: Timestamp,
}

/// A budget has no room. Nothing is reserved or counted.
#[derive(Serialize, ToSchema)]
pub(super) struct ReservationRefusal {
    /// `reserved`: ask again soon. `over_budget`: ask again at `ends_at`. `never_fits`: ask for fewer tokens.
    error: &'static str,
    /// The same for people.
    detail: String,
    /// The seat whose budget it is. `None` for the company.
    seat: Option<String>,
    /// `day`, `week` or `month`.
    period: &'static str,
    /// When that window ends.
    ends_at: Timestamp,
}

fn granted(id: String, hold: Hold) -> Json<Reservation> {
    Json(Reservation { id, reserved: hold.tokens, expires_at: hold.due })
}

/// Holds tokens on the company, and on a seat. Make the call only after a 200.
#[utoipa::path(post, path = "/budgets/reserve", operation_id = "reserve_budget", tag = "coordination",
    security(("token" = ["coordinate"])),
    request_body = ReserveBudget,
    responses(
        (status = 200, body = Reservation),
        (status = 404, body = ApiError),
        (status = 409, body = ReservationRefusal),
        (status = 503, body = Undecided),
    )
)]
pub(super) async fn reserve(
    _coordinator: Coordinator,
    State(api): State<Api>,
    Clients { charges, .. }: Clients,
    JsonBody(ReserveBudget { id, tokens, seat, ttl_ms }): JsonBody<ReserveBudget>,
) -> Result<Response, Failure> {
    let reserved = charges.reserve(&id, seat.as_deref(), tokens.get(), ttl_ms.map(Duration::from_millis));
    let no_room = match bounded(&api, true, Box::pin(reserved)).await? {
        Ok(hold) => return Ok(granted(id, hold).into_response()),
        Err(no_room) => no_room,
    };
    let error = match no_room.shortage {
        Shortage::Reserved => "reserved",
        Shortage::NeverFits => "never_fits",
        _ => "over_budget",
    };
    let (seat, window) = (seat.filter(|_| no_room.refused.scope != Scope::Org), no_room.refused.refusal.window);
    let refusal = ReservationRefusal {
        error,
        detail: no_room.to_string(),
        seat,
        period: window.label.period().name(),
        ends_at: window.end,
    };
    Ok((StatusCode::CONFLICT, Json(refusal)).into_response())
}

/// Ends a reservation, and counts the real tokens. A repeat counts nothing.
#[utoipa::path(post, path = "/budgets/settle", operation_id = "settle_budget", tag = "coordination",
    security(("token" = ["coordinate"])),
    request_body = SettleBudget,
    responses((status = 200, body = Reservation), (status = 404, body = ApiError), (status = 503, body = Undecided))
)]
pub(super) async fn settle(
    _coordinator: Coordinator,
    State(api): State<Api>,
    Clients { charges, .. }: Clients,
    JsonBody(SettleBudget { id, tokens }): JsonBody<SettleBudget>,
) -> Result<Json<Reservation>, Failure> {
    let hold = bounded(&api, true, Box::pin(charges.settle(&id, tokens))).await?;
    Ok(granted(id, hold))
}
