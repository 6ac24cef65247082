//! The event log: this node's, or those of the data nodes.
//!
//! Uses [`crewlet_cluster::custody`]. Tests: `engine/node/tests/http/main.rs`.

use axum::Json;
use axum::extract::{Path, Query};
use axum::http::StatusCode;
use crewlet_cluster::custody::{Listing, ReadError};
use crewlet_state::database::EventQuery;
use nodeproto::api::events::{Event, Row, Rows};
use serde::Deserialize;
use serde_json::Value;
use utoipa::IntoParams;

use super::ControlPlane;
use super::auth::Reader;
use super::extract::{self, Warnings};
use crate::api_error::ApiError;
use crate::control::EVENT_TYPES;

/// Selects events.
#[derive(Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
#[serde(deny_unknown_fields)]
pub(super) struct Filter {
    /// Only events of this type. The audit events, `operator_action`, are listed only by their type.
    #[serde(rename = "type")]
    kind: Option<String>,
    /// Only events of this node.
    source: Option<String>,
    /// How many, at most 400.
    #[serde(default, deserialize_with = "extract::count")]
    limit: Option<u32>,
    /// Only events after this one in the list: the last id of the page before.
    before: Option<String>,
}

impl From<ReadError> for ApiError {
    fn from(error: ReadError) -> ApiError {
        match error {
            ReadError::Database(error) => error.into(),
            unknown @ ReadError::Unknown(_) => ApiError::unavailable(unknown).hint("ask a node with the role `data`"),
        }
    }
}

/// Events without their payloads, the newest first.
#[utoipa::path(get, path = "/query/events", operation_id = "list_events", tag = "events",
    security(("token" = ["read"]), ()),
    params(Filter),
    responses((status = 200, body = Rows), (status = 404, body = ApiError))
)]
pub(super) async fn events(
    reader: Reader,
    ControlPlane(control): ControlPlane,
    Query(filter): Query<Filter>,
) -> Result<(Warnings, Json<Rows>), ApiError> {
    let Filter { kind, source, limit, before } = filter;
    super::audit::admit(&reader, kind.as_deref())?;
    let mut warnings = Warnings::default();
    let limit = warnings.within("limit", limit.unwrap_or(100), 0..=EventQuery::LIMIT_MAX);
    let log = control.deps().events(control.node());
    let query = EventQuery { kind, source, before: before.clone(), limit };
    let Listing { rows, gaps } = Box::pin(log.list(&query)).await?;
    for gap in &gaps {
        warnings.add(format!("events may be missing: {gap}"));
    }
    // A misspelled filter finds nothing too. It is no error, because a newer node may have other types.
    if rows.is_empty() && limit > 0 {
        if let Some(kind) = query.kind.filter(|kind| !EVENT_TYPES.contains(&&**kind)) {
            warnings.add(format!("this node knows no event type `{kind}`. The types are {}", EVENT_TYPES.join(", ")));
        }
        if let Some(source) = query.source {
            let any = EventQuery { source: Some(source.clone()), limit: 1, ..EventQuery::default() };
            if Box::pin(log.list(&any)).await?.rows.is_empty() {
                warnings.add(format!("this node has no event of a node `{source}`"));
            }
        }
    }
    if let Some(before) = before.filter(|_| rows.is_empty())
        && Box::pin(log.get(&before)).await?.is_none()
    {
        let why = format!("this node has no event {before}");
        return Err(ApiError::new(StatusCode::NOT_FOUND, "no_such_event").detail(why));
    }
    Ok((warnings, Json(Rows { events: rows.into_iter().map(Row::from).collect(), gaps })))
}

/// One event with its payload.
#[utoipa::path(get, path = "/events/{id}", operation_id = "get_event", tag = "events",
    security(("token" = ["read"]), ()),
    params(("id" = String, Path, description = "The event's id.")),
    responses((status = 200, body = Event), (status = 404, body = ApiError))
)]
pub(super) async fn event(
    reader: Reader,
    ControlPlane(control): ControlPlane,
    Path(id): Path<String>,
) -> Result<Json<Event>, ApiError> {
    let event = Box::pin(control.deps().events(control.node()).get(&id)).await?;
    let mut event = event.ok_or_else(|| ApiError::new(StatusCode::NOT_FOUND, "no_such_event"))?;
    super::audit::admit(&reader, Some(&event.row.kind))?;
    for field in ["delivery", "deliveries"] {
        if let Some(ids) = event.payload.get_mut(field) {
            redact_ids(&reader, ids);
        }
    }
    Ok(Json(Event { row: event.row.into(), payload: event.payload }))
}

fn redact_ids(reader: &Reader, ids: &mut Value) {
    match ids {
        Value::String(id) => reader.redact_id(id),
        Value::Array(ids) => ids.iter_mut().for_each(|id| redact_ids(reader, id)),
        _ => {}
    }
}
