//! Reads and charges the company's token budgets for programs in any language.
//!
//! Uses [`crate::http::services::charges`]. Tests: `engine/node/tests/node/together/http_leases.rs`.

use axum::Json;
use axum::extract::{Query, State};
use axum::http::StatusCode;
use axum::response::{IntoResponse, Response};
use coordproto::answer::Error;
use coordproto::record::charge::{ChargeReceipt, Spent};
use nodeproto::api::budgets::{BudgetRefusal, ChargeBudget};
use nodeproto::api::error::Undecided;
use serde::Deserialize;
use utoipa::IntoParams;

use super::auth::{Coordinator, Observer};
use super::doubt::{Failure, bounded};
use super::extract::JsonBody;
use super::services::Clients;
use super::{Api, ApiError};
use crate::http::services::charges::BudgetError;

/// Whose counters to read.
#[derive(Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
pub(super) struct OfSeat {
    /// A seat to read beside the company.
    seat: Option<String>,
}

impl From<BudgetError> for Failure {
    fn from(error: BudgetError) -> Failure {
        match error {
            BudgetError::Unconfigured => Failure::undecided("unconfigured", error, false),
            BudgetError::WrongClock => Failure::undecided("wrong_clock", error, false),
            BudgetError::NoSuchSeat(seat) => Failure::Request(ApiError::no_such_seat(&seat)),
            BudgetError::IdReused => Failure::Request(
                ApiError::new(StatusCode::UNPROCESSABLE_ENTITY, "id_reused")
                    .detail(error.to_string())
                    .hint("give each charge or reservation an id of its own, and repeat a request unchanged"),
            ),
            BudgetError::ReservationsOff => Failure::Request(
                ApiError::new(StatusCode::UNPROCESSABLE_ENTITY, "reservations_off")
                    .detail(error.to_string())
                    .hint("set `reserve: true` in a budget of the company document"),
            ),
            BudgetError::NoSuchReservation => {
                Failure::Request(ApiError::new(StatusCode::NOT_FOUND, "no_such_reservation").detail(error.to_string()))
            }
            BudgetError::BadArgument(error) => Error::BadArgument(error).into(),
            BudgetError::Unanswered(_) => Failure::undecided("unavailable", error, false),
            BudgetError::InDoubt(_) => Failure::undecided("unavailable", error, true),
        }
    }
}

/// What the company and one seat have spent, beside their ceilings.
#[utoipa::path(get, path = "/budgets/spent", operation_id = "get_spent", tag = "coordination",
    security(("token" = ["coordinate"]), ("token" = ["read"])),
    params(OfSeat),
    responses((status = 200, body = Spent), (status = 404, body = ApiError), (status = 503, body = Undecided))
)]
pub(super) async fn spent(
    _observer: Observer,
    State(api): State<Api>,
    Clients { charges, .. }: Clients,
    Query(OfSeat { seat }): Query<OfSeat>,
) -> Result<Json<Spent>, Failure> {
    bounded(&api, false, Box::pin(charges.spent(seat.as_deref()))).await.map(Json)
}

/// Counts tokens on the company, and on a seat. A 409 says that a window had no room, and counts them too.
#[utoipa::path(post, path = "/budgets/charge", operation_id = "charge_budget", tag = "coordination",
    security(("token" = ["coordinate"])),
    request_body = ChargeBudget,
    responses(
        (status = 200, body = Spent), (status = 404, body = ApiError), (status = 409, body = BudgetRefusal),
        (status = 503, body = Undecided),
    )
)]
pub(super) async fn charge(
    _coordinator: Coordinator,
    State(api): State<Api>,
    Clients { charges, .. }: Clients,
    JsonBody(ChargeBudget { tokens, seat, id }): JsonBody<ChargeBudget>,
) -> Result<Response, Failure> {
    let ChargeReceipt { refused_by, spent, .. } =
        bounded(&api, true, Box::pin(charges.charge(seat, tokens.get(), id))).await?;
    let Some(refused_by) = refused_by else { return Ok(Json(spent).into_response()) };
    let scope = refused_by.seat.as_ref().map_or_else(|| "the company".to_owned(), |seat| format!("the seat {seat}"));
    let detail = format!("{scope} has spent its budget of the {}. The tokens are counted", refused_by.period);
    let refusal = BudgetRefusal { error: "over_budget".to_owned(), detail, refused_by, spent };
    Ok((StatusCode::CONFLICT, Json(refusal)).into_response())
}
