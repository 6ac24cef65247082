//! Explains mistakes in the names of a path: a slash that is not encoded, and a character that a person does not see.
//!
//! Uses [`Warnings`]. Tests: `engine/node/tests/http/mistakes.rs`.

use axum::extract::rejection::RawPathParamsRejection;
use axum::extract::{RawPathParams, Request};
use axum::http::{StatusCode, Uri};
use axum::middleware::Next;
use axum::response::{IntoResponse, Response};

use super::extract::Warnings;
use crate::api_error::ApiError;

/// The paths below which a client chooses a name, an id or a key.
const WITH_NAMES: [&str; 4] = ["/leases/", "/seats/", "/dead-letters/", "/secrets/"];

/// The reply to a path that no route has.
pub(super) async fn no_route(uri: Uri) -> ApiError {
    let error = ApiError::new(StatusCode::NOT_FOUND, "not_found");
    if !WITH_NAMES.iter().any(|prefix| uri.path().starts_with(prefix)) {
        return error;
    }
    error.hint("no route has this path. Write a slash in a name as %2F, as in jobs%2Fnightly")
}

/// The warning for a lease's name that looks like another, as after a script with CRLF line ends.
pub(crate) fn lookalike(name: &str) -> Option<String> {
    let is_hidden = |found: &char| found.is_control() || matches!(found, '\u{a0}' | '\u{200b}' | '\u{feff}');
    let mut ends = name.split(':').flat_map(|part| [part.chars().next(), part.chars().next_back()]).flatten();
    let found = name.chars().find(is_hidden).or_else(|| ends.find(|end| end.is_whitespace()))?;
    let what = match found {
        '\r' => "a carriage return (CR)".to_owned(),
        '\n' => "a newline".to_owned(),
        ' ' => "a leading or trailing space".to_owned(),
        other => format!("the invisible character U+{:04X}", u32::from(other)),
    };
    Some(format!("the name has {what}, so it names another lease than the name without it"))
}

/// The layer of the routes of leases.
pub(super) async fn warn_of_lookalike(
    names: Result<RawPathParams, RawPathParamsRejection>,
    request: Request,
    next: Next,
) -> Response {
    let mut warnings = Warnings::default();
    if let Some(warning) = names.iter().flatten().find_map(|(_, name)| lookalike(name)) {
        warnings.add(warning);
    }
    (warnings, next.run(request).await).into_response()
}
