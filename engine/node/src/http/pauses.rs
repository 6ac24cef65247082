//! Pauses a seat, resumes it, and starts it in spite of its crashes.
//!
//! Uses [`crewlet_agents::seats`]. Tests: `engine/node/tests/http/pauses.rs`.

use axum::Json;
use axum::extract::Path;
use axum::http::StatusCode;
use coordproto::answer::Error;
use coordproto::record::seat_pause::SeatPause;
use crewlet_agents::seats::{self, PauseError, brake};
use nodeproto::api::seats::{Pause, Paused};
use nodeproto::record::change::Kind;

use super::ControlPlane;
use super::auth::Operator;
use super::extract::JsonBody;
use crate::api_error::ApiError;
use crate::control::Control;

impl From<PauseError> for ApiError {
    fn from(error: PauseError) -> ApiError {
        let (status, code) = match &error {
            PauseError::Already(_) => (StatusCode::CONFLICT, "already_paused"),
            PauseError::NotPaused => (StatusCode::CONFLICT, "not_paused"),
            PauseError::Store(Error::BadArgument(_)) => (StatusCode::BAD_REQUEST, "bad_argument"),
            PauseError::Store(Error::Unknown(_)) => (StatusCode::SERVICE_UNAVAILABLE, "unavailable"),
        };
        ApiError::new(status, code).detail(error.to_string())
    }
}

/// Pauses a seat. The answer names the node that holds it, and whether that node has confirmed the pause.
#[utoipa::path(post, path = "/seats/{handle}/pause", operation_id = "pause_seat", tag = "seats",
    security(("token" = ["operate"])),
    params(("handle" = String, Path, description = "The seat.")),
    request_body = Pause,
    responses((status = 200, body = Paused), (status = 404, body = ApiError), (status = 409, body = ApiError))
)]
pub(super) async fn pause(
    operator: Operator,
    ControlPlane(control): ControlPlane,
    Path(handle): Path<String>,
    JsonBody(Pause { why, stop_turn }): JsonBody<Pause>,
) -> Result<Json<Paused>, ApiError> {
    check(&control, &handle)?;
    let deps = control.deps();
    let pause = SeatPause { handle, by: operator.0, why, at: deps.env.wall(), turn_stopped: stop_turn };
    let paused = seats::pause(&deps.env, &deps.fleet_store, &pause).await?;
    control.changes().note(Kind::SeatPaused, [&*pause.handle], format!("{}: {}", pause.by, pause.why));
    Ok(Json(paused))
}

/// Resumes a paused seat. Its waiting deliveries are worked next.
#[utoipa::path(post, path = "/seats/{handle}/resume", operation_id = "resume_seat", tag = "seats",
    security(("token" = ["operate"])),
    params(("handle" = String, Path, description = "The seat.")),
    responses((status = 204), (status = 409, body = ApiError))
)]
pub(super) async fn resume(
    operator: Operator,
    ControlPlane(control): ControlPlane,
    Path(handle): Path<String>,
) -> Result<StatusCode, ApiError> {
    seats::resume(&control.deps().fleet_store, &handle).await?;
    control.changes().note(Kind::SeatResumed, [&*handle], format!("by {}", operator.0));
    Ok(StatusCode::NO_CONTENT)
}

/// Starts a seat that waits because it ended several processes, and forgets them.
#[utoipa::path(post, path = "/seats/{handle}/retry", operation_id = "retry_seat", tag = "seats",
    security(("token" = ["operate"])),
    params(("handle" = String, Path, description = "The seat.")),
    responses((status = 204), (status = 409, body = ApiError))
)]
pub(super) async fn retry(
    operator: Operator,
    ControlPlane(control): ControlPlane,
    Path(handle): Path<String>,
) -> Result<StatusCode, ApiError> {
    let deps = control.deps();
    if !brake::retry(&deps.env, &deps.fleet_store, &handle).await.map_err(PauseError::Store)? {
        return Err(ApiError::new(StatusCode::CONFLICT, "not_braked").detail("the seat does not wait after crashes"));
    }
    control.changes().note(Kind::SeatRetried, [&*handle], format!("by {}", operator.0));
    Ok(StatusCode::NO_CONTENT)
}

/// A pause of a misspelled handle would look like one that works.
fn check(control: &Control, handle: &str) -> Result<(), ApiError> {
    match control.deps().runtime.current() {
        Some(applied) if !applied.company.roles.contains_key(handle) => Err(ApiError::no_such_seat(handle)),
        _ => Ok(()),
    }
}
