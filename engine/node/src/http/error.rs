//! Every error of the API as JSON: a code for programs, and text for people.
//!
//! An internal failure says no more than `internal_error`; the log has the rest. Tests: `engine/node/tests/http/main.rs`.

use std::borrow::Cow;

use axum::body::Body;
use axum::http::header::{CONTENT_TYPE, RETRY_AFTER};
use axum::http::{HeaderValue, StatusCode};
use axum::response::{IntoResponse, Response};
use axum::{Extension, Json};
use coordproto::record::status::cut;
use crewlet_state::database::DatabaseError;
use serde_json::Value;

use crate::api_error::ApiError;
use crate::control::ActivateError;
use crate::http::problem;

/// The longest text of a refusal by the framework. It may quote the request.
const REFUSAL_BYTES_MAX: usize = 500;

impl ApiError {
    /// An error with this status and code.
    pub fn new(status: StatusCode, error: &'static str) -> ApiError {
        ApiError {
            status: status.as_u16(),
            error: Cow::Borrowed(error),
            detail: None,
            hint: None,
            problems: Vec::new(),
            current_revision_id: None,
            stored_revision_id: None,
        }
    }

    pub(super) fn no_such_seat(handle: &str) -> ApiError {
        ApiError::new(StatusCode::NOT_FOUND, "no_such_seat").detail(format!("the company has no seat {handle:?}"))
    }

    pub(super) fn company_outdated() -> ApiError {
        let why = "this node has not applied the newest company yet";
        ApiError::new(StatusCode::SERVICE_UNAVAILABLE, "company_outdated").detail(why)
    }

    /// Adds a text for people.
    #[must_use]
    pub fn detail(self, detail: impl Into<Box<str>>) -> ApiError {
        ApiError { detail: Some(detail.into()), ..self }
    }

    /// Adds what to do about it.
    #[must_use]
    pub fn hint(self, hint: impl Into<Box<str>>) -> ApiError {
        ApiError { hint: Some(hint.into()), ..self }
    }

    /// Adds what is wrong in detail.
    #[must_use]
    pub fn problems(self, problems: Vec<Value>) -> ApiError {
        ApiError { problems, ..self }
    }

    /// The store gave no trustworthy answer.
    pub fn unavailable(error: impl ToString) -> ApiError {
        ApiError::new(StatusCode::SERVICE_UNAVAILABLE, "unavailable").detail(error.to_string())
    }
}

/// The code of an error response, for the layers around its route.
#[derive(Clone)]
pub(super) struct Code(pub(super) Cow<'static, str>);

impl IntoResponse for ApiError {
    fn into_response(self) -> Response {
        let status = StatusCode::from_u16(self.status).unwrap_or(StatusCode::INTERNAL_SERVER_ERROR);
        let mut response = (status, Extension(Code(self.error.clone())), Json(self)).into_response();
        if status == StatusCode::SERVICE_UNAVAILABLE {
            response.headers_mut().insert(RETRY_AFTER, HeaderValue::from_static("1"));
        }
        response
    }
}

impl From<ActivateError> for ApiError {
    fn from(error: ActivateError) -> ApiError {
        let text = error.to_string();
        let new = |status, code| ApiError::new(status, code).detail(&*text);
        match error {
            ActivateError::Problems(problems) => new(StatusCode::UNPROCESSABLE_ENTITY, "invalid_company")
                .listing(problems.shown().iter().map(|problem| problem::of_rule(&problem.path, &problem.rule))),
            ActivateError::OlderNodes(_) => new(StatusCode::CONFLICT, "older_nodes").hint("upgrade these nodes first"),
            ActivateError::Text(_) => new(StatusCode::BAD_REQUEST, "invalid_document"),
            ActivateError::Advanced { current } => ApiError {
                current_revision_id: Some(current.into()),
                ..new(StatusCode::CONFLICT, "revision_advanced")
                    .hint("read the active revision, and apply your change to it")
            },
            ActivateError::AlreadyConfigured { current } => ApiError {
                current_revision_id: Some(current.into()),
                ..new(StatusCode::PRECONDITION_FAILED, "already_configured")
            },
            ActivateError::AlreadyActive { current, .. } => ApiError {
                current_revision_id: Some(current.into()),
                ..new(StatusCode::CONFLICT, "already_active")
                    .hint("`crewlet config reload` gives every node the new values of its secrets")
            },
            ActivateError::Lost { current, stored } => ApiError {
                current_revision_id: Some(current.into()),
                stored_revision_id: Some(stored.into()),
                ..new(StatusCode::CONFLICT, "activation_lost")
            },
            ActivateError::TooLarge { .. } => new(StatusCode::PAYLOAD_TOO_LARGE, "too_large")
                .hint("shorten the longest texts. Each use of a YAML anchor counts in full"),
            ActivateError::Undone { .. } => {
                new(StatusCode::CONFLICT, "content_undone").hint("activate it with `--again` if you mean it")
            }
            ActivateError::NotFound(_) => new(StatusCode::NOT_FOUND, "not_found"),
            ActivateError::Unknown(_) => new(StatusCode::SERVICE_UNAVAILABLE, "unavailable"),
            ActivateError::BadArgument(_) => new(StatusCode::BAD_REQUEST, "bad_argument"),
            ActivateError::Database(error) => error.into(),
            ActivateError::Seal(_) => new(StatusCode::SERVICE_UNAVAILABLE, "cannot_open"),
        }
    }
}

impl From<DatabaseError> for ApiError {
    fn from(error: DatabaseError) -> ApiError {
        tracing::error!(%error, "http_local_store_failed");
        ApiError::new(StatusCode::SERVICE_UNAVAILABLE, "local_store").detail(error.fault.name())
    }
}

/// Turns the framework's own refusals, which are plain text, into JSON.
pub(super) async fn as_json(response: Response) -> Response {
    let status = response.status();
    let is_json =
        response.headers().get(CONTENT_TYPE).is_some_and(|kind| kind.as_bytes().starts_with(b"application/json"));
    if is_json || !(status.is_client_error() || status.is_server_error()) {
        return response;
    }
    let code = match status {
        StatusCode::NOT_FOUND => "not_found",
        StatusCode::METHOD_NOT_ALLOWED => "method_not_allowed",
        StatusCode::PAYLOAD_TOO_LARGE => "too_large",
        StatusCode::REQUEST_TIMEOUT => "timeout",
        StatusCode::UNSUPPORTED_MEDIA_TYPE => "unsupported_media_type",
        status if status.is_client_error() => "bad_request",
        _ => "internal_error",
    };
    let (mut parts, text) = response.into_parts();
    let mut error = ApiError::new(status, code);
    // The framework's text names the parameter or the field that it refused.
    if code == "bad_request"
        && let Ok(text) = axum::body::to_bytes(text, usize::MAX).await
        && !text.is_empty()
    {
        error = error.detail(cut(&String::from_utf8_lossy(&text), REFUSAL_BYTES_MAX));
    }
    let body = serde_json::to_vec(&error).expect("it has a JSON form");
    parts.headers.insert(CONTENT_TYPE, HeaderValue::from_static("application/json"));
    parts.headers.remove(axum::http::header::CONTENT_LENGTH);
    Response::from_parts(parts, Body::from(body))
}
