//! The list of dead letters, by pages or as a whole.
//!
//! Uses the slot `inbox`. Tests: `engine/node/tests/node/limits/dead_letters.rs`.

use axum::Json;
use axum::extract::Query;
use axum::http::StatusCode;
use coordproto::input;
use nodeproto::api::messages::DeadLetters;
use nodeproto::record::delivery::DeadLetter;
use serde::Deserialize;
use utoipa::IntoParams;

use super::auth::Viewer;
use super::extract::{self, Warnings};
use super::{ApiError, ControlPlane};

/// The most dead letters of a page, and their bytes.
pub(crate) const PAGE_MAX: u32 = 1000;
const PAGE_BYTES_MAX: usize = 4 << 20;

/// The same for a request that names no page. Its sender may know no pages, so it gets all dead letters or an error.
const WHOLE_MAX: usize = 10_000;
const WHOLE_BYTES_MAX: usize = 32 << 20;

/// Selects a page. Without both parameters, the reply has every dead letter.
#[derive(Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
pub(super) struct Paging {
    /// The length of the page, at most 1000. Large dead letters make it shorter.
    #[serde(default, deserialize_with = "extract::count")]
    limit: Option<u32>,
    /// `next` of the page before.
    after: Option<String>,
}

/// The deliveries whose turns failed too often.
#[utoipa::path(get, path = "/dead-letters", operation_id = "list_dead_letters", tag = "seats",
    security(("token" = ["read"])),
    params(Paging),
    responses((status = 200, body = DeadLetters))
)]
pub(super) async fn dead_letters(
    _viewer: Viewer,
    ControlPlane(control): ControlPlane,
    Query(Paging { limit, after }): Query<Paging>,
) -> Result<(Warnings, Json<DeadLetters>), ApiError> {
    let is_whole = limit.is_none() && after.is_none();
    let mut warnings = Warnings::default();
    let (limit, bytes) = match is_whole {
        true => (WHOLE_MAX, WHOLE_BYTES_MAX),
        false => (warnings.within("limit", limit.unwrap_or(PAGE_MAX), 1..=PAGE_MAX) as usize, PAGE_BYTES_MAX),
    };
    // No handle contains a slash.
    let no_cursor = || ApiError::new(StatusCode::BAD_REQUEST, "bad_request").detail("`after` has the form SEAT/ID");
    let after = after.as_deref().map(|after| after.split_once('/').ok_or_else(no_cursor)).transpose()?;
    let page = Box::pin(control.deps().fleet_store.inbox().dead_page(after, limit, bytes)).await;
    let page = page.map_err(ApiError::unavailable)?;
    if is_whole && page.has_more {
        let limit = format!("{WHOLE_MAX} dead letters or {}", input::bytes(WHOLE_BYTES_MAX as u64));
        return Err(ApiError::new(StatusCode::BAD_REQUEST, "needs_pages")
            .detail(format!("the whole list is above the limit of {limit}"))
            .hint("ask for pages with `limit` and `after`, as `crewlet seats dead-letters` does"));
    }
    let dead_letters: Vec<DeadLetter> = page.letters.into_iter().map(|row| row.record).collect();
    let last = dead_letters.last().filter(|_| page.has_more);
    let next = last.map(|letter| format!("{}/{}", letter.seat, letter.delivery.id));
    Ok((warnings, Json(DeadLetters { dead_letters, next })))
}
