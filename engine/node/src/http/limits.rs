//! Names the limit in the refusals that the framework writes without a cause.
//!
//! Uses [`super::error`]. Tests: `engine/node/tests/node/limits/api.rs`.

use axum::extract::State;
use axum::http::header::{CONTENT_LENGTH, CONTENT_TYPE};
use axum::http::{HeaderMap, StatusCode};
use axum::response::{IntoResponse, Response};
use coordproto::input;

use super::{ApiError, REQUEST_WITHIN};

/// Names the largest body of a class of routes. A route's own refusal is JSON, and names its own limit.
pub(super) async fn name_body(State(most): State<usize>, request: HeaderMap, response: Response) -> Response {
    let is_own = response.headers().get(CONTENT_TYPE).is_some_and(|kind| kind == "application/json");
    if response.status() != StatusCode::PAYLOAD_TOO_LARGE || is_own {
        return response;
    }
    let size = request.get(CONTENT_LENGTH).and_then(|size| size.to_str().ok()?.parse().ok());
    let size = size.map(|size| format!(" has {}, which", input::bytes(size))).unwrap_or_default();
    let why = format!("the body of the request{size} is above the limit of {}", input::bytes(most as u64));
    ApiError::new(StatusCode::PAYLOAD_TOO_LARGE, "too_large").detail(why).into_response()
}

/// Names the longest time of a request.
pub(super) async fn name_time(response: Response) -> Response {
    if response.status() != StatusCode::REQUEST_TIMEOUT {
        return response;
    }
    let why = format!("the request did not end within the limit of {} s", REQUEST_WITHIN.as_secs());
    ApiError::new(StatusCode::REQUEST_TIMEOUT, "timeout").detail(why).into_response()
}
