//! Reserves tokens before a call and settles them after it, for programs in any language.
//!
//! Uses [`crate::http::services::charges`]. Tests: `engine/node/tests/node/together/reservations.rs`.

use std::time::Duration;

use axum::Json;
use axum::extract::State;
use axum::http::StatusCode;
use axum::response::{IntoResponse, Response};
use coordproto::record::budget::BudgetScope;
use coordproto::reserve::TokenHold;
use engine::slots::budgets::Shortage;
use nodeproto::api::budgets::{Reservation, ReservationRefusal, ReserveBudget, SettleBudget};
use nodeproto::api::error::Undecided;

use super::auth::Coordinator;
use super::doubt::{Failure, bounded};
use super::extract::JsonBody;
use super::services::Clients;
use super::{Api, ApiError};

fn granted(id: String, hold: TokenHold) -> Json<Reservation> {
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
    let seat = seat.filter(|_| no_room.refused.scope != BudgetScope::Org);
    let window = no_room.refused.refusal.window;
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
