//! What became of a seat's deliveries: the outcome of one, the seat's log, and the removal of what waits.
//!
//! Every route here needs a token: replies, errors and causes can quote a message. Uses [`crewlet_agents::inbox`].
//! Tests: `engine/node/tests/http/messages.rs` and `engine/node/tests/node/run/answers.rs`.

pub(super) mod body;
pub(crate) mod conversations;
pub(crate) mod discard;
pub(crate) mod log;
pub(super) mod misplaced_key;
pub(crate) mod why;

use std::time::Duration;

use axum::Json;
use axum::extract::{Path, Query, State};
use axum::http::StatusCode;
use coordproto::answer::Error;
use crewlet_state::mail::channels::{Stands, Trail};
use nodeproto::api::messages::{MessageState, OutcomeView};
use nodeproto::api::seats::Why;
use serde::Deserialize;
use utoipa::IntoParams;

use super::auth::Follower;
use super::extract::{self, Warnings};
use super::{Api, ApiError, ControlPlane};
use crate::control::Control;

/// The longest wait of one request. The rest of the request's time is for the last read and the reason.
const WAIT_MAX: Duration = Duration::from_secs(20);

/// How long the search for the reason may take.
const WHY_WITHIN: Duration = Duration::from_secs(3);

/// The first pause between two reads of a waiting request, and the longest. Polling costs a turn nothing.
const POLL_AFTER: (Duration, Duration) = (Duration::from_millis(20), Duration::from_secs(1));

/// How long to wait.
#[derive(Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
#[serde(deny_unknown_fields)]
pub(super) struct Patience {
    /// Waits up to this many seconds for the outcome. More than 20 counts as 20: ask again. A unit may follow, as in `500ms`.
    #[serde(default, deserialize_with = "extract::seconds")]
    #[param(value_type = Option<u64>)]
    wait: Option<Duration>,
    /// Answers with the final reply: the outcome of the last delivery that follows from this one.
    #[serde(default, rename = "final")]
    to_final: bool,
}

/// The outcome of a delivery with the agent's reply, or why the delivery waits. It always needs a token.
#[utoipa::path(get, path = "/seats/{handle}/messages/{id}", operation_id = "get_message", tag = "seats",
    security(("token" = ["send"]), ("token" = ["read"])),
    params(
        ("handle" = String, Path, description = "The seat."),
        ("id" = String, Path, description = "The delivery's id."), Patience,
    ),
    responses((status = 200, body = MessageState), (status = 404, body = ApiError))
)]
pub(super) async fn show(
    _follower: Follower,
    State(api): State<Api>,
    ControlPlane(control): ControlPlane,
    Path((seat, id)): Path<(String, String)>,
    Query(Patience { wait, to_final }): Query<Patience>,
) -> Result<(Warnings, Json<MessageState>), ApiError> {
    let asked = wait.unwrap_or_default();
    let mut warnings = Warnings::default();
    if asked > WAIT_MAX {
        warnings.add(format!("`wait` is at most {} s: ask again", WAIT_MAX.as_secs()));
    }
    let wait = asked.min(WAIT_MAX);
    let mut state = MessageState { seat, id, outcome: None, waiting: None, final_id: None };
    match api.while_connected(Box::pin(follow(&control, &state.seat, &state.id, wait, to_final))).await?? {
        Ok((id, outcome)) => (state.final_id, state.outcome) = (to_final.then_some(id), Some(outcome)),
        Err(why) => state.waiting = Some(why),
    }
    Ok((warnings, Json(state)))
}

/// The id and the outcome at the end of a delivery's trail, or why it has not ended.
async fn follow(
    control: &Control,
    seat: &str,
    id: &str,
    wait: Duration,
    to_final: bool,
) -> Result<Result<(String, OutcomeView), Why>, ApiError> {
    let env = &control.deps().env;
    let fleet_store = &control.deps().fleet_store;
    let until = env.now() + wait;
    let mut pause = POLL_AFTER.0;
    let mut trail = Trail::new(fleet_store, seat, id, to_final);
    let id = loop {
        match trail.look().await {
            Ok(Stands::Ended(id, outcome)) => return Ok(Ok((id, (*outcome).into()))),
            Ok(Stands::Absent(id)) => {
                check_seat(control, seat)?;
                return Err(ApiError::new(StatusCode::NOT_FOUND, "no_such_message")
                    .detail(format!("the seat {seat} has no delivery {id:?}"))
                    .hint("an outcome is kept for seven days, unless `crewlet store` shows a shorter retention of the ledger"));
            }
            Ok(_) | Err(Error::Unknown(_)) if env.now() < until => {}
            Ok(Stands::Waiting(id)) => break id,
            Ok(Stands::Asked(open)) => {
                let why = format!("{seat} waits for the answer of {} to {}", open.asked, open.id);
                return Ok(Err(Why { since: Some(open.opened_at), ..Why::new("asked", why) }));
            }
            Err(error) => return Err(refused(error)),
        }
        env.sleep_until(until.min(env.now() + pause)).await;
        pause = (pause * 3 / 2).min(POLL_AFTER.1);
    };
    Ok(Err(match env.within(env.now() + WHY_WITHIN, why::read_seat(control, seat)).await {
        Ok(state) => why::of_delivery(&state, &id),
        Err(_) => Why::new("unknown", "the store did not say in time who holds the seat"),
    }))
}

fn refused(error: Error) -> ApiError {
    match error {
        Error::BadArgument(error) => ApiError::new(StatusCode::BAD_REQUEST, "bad_argument").detail(error.to_string()),
        Error::Unknown(unknown) => ApiError::unavailable(unknown),
    }
}

/// Explains an empty result by a misspelled handle. The records of a removed seat stay readable.
fn check_seat(control: &Control, seat: &str) -> Result<(), ApiError> {
    match control.deps().runtime.current() {
        Some(applied) if !applied.company.roles.contains_key(seat) => Err(ApiError::no_such_seat(seat)),
        _ => Ok(()),
    }
}
