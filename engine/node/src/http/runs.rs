//! The messages that the schedules have sent.
//!
//! Uses [`crate::duties::runs`]. Tests: `engine/node/tests/node/together/roles.rs`.

use axum::Json;
use axum::extract::Query;
use axum::http::StatusCode;
use crewlet_state::database::EventQuery;
use nodeproto::api::seats::ScheduledRuns;
use nodeproto::runs::Question;
use serde::Deserialize;
use utoipa::IntoParams;

use super::ControlPlane;
use super::auth::Reader;
use super::extract::{self, Warnings};
use crate::api_error::ApiError;
use crate::control::Dependencies;
use crate::duties::runs::{Error, Gathered, gather};

/// Selects runs.
#[derive(Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
#[serde(deny_unknown_fields)]
pub(super) struct Filter {
    /// Only the runs of this seat.
    seat: Option<String>,
    /// Only the runs of schedules with this name.
    schedule: Option<String>,
    /// Only the history of this live node. That of a data node includes the runs of client nodes.
    node: Option<String>,
    /// Only the runs that were sent before this time: the last `fired_at` of the page before.
    before: Option<String>,
    /// How many, at most 400.
    #[serde(default, deserialize_with = "extract::count")]
    limit: Option<u32>,
}

/// The messages that the schedules have sent, the newest first, from the histories of all live nodes.
#[utoipa::path(get, path = "/query/scheduled-runs", operation_id = "list_scheduled_runs", tag = "fleet",
    security(("token" = ["read"]), ()),
    params(Filter),
    responses((status = 200, body = ScheduledRuns), (status = 404, body = ApiError))
)]
pub(super) async fn runs(
    _reader: Reader,
    ControlPlane(control): ControlPlane,
    Query(Filter { seat, schedule, node, before, limit }): Query<Filter>,
) -> Result<(Warnings, Json<ScheduledRuns>), ApiError> {
    let Dependencies { env, fleet_store, local, .. } = control.deps();
    let mut warnings = Warnings::default();
    let question = Question {
        limit: warnings.within("limit", limit.unwrap_or(100), 0..=EventQuery::LIMIT_MAX),
        before: before.map(|before| extract::past("before", &before, env.wall())).transpose()?,
        seat,
        schedule,
    };
    let gathered = Box::pin(gather(env, fleet_store, local, &question, node.as_deref())).await;
    let Gathered { runs, nodes, silent } = gathered.map_err(|error| match error {
        Error::NoSuchNode(_) => ApiError::new(StatusCode::NOT_FOUND, "no_such_node").detail(error.to_string()),
        Error::Unanswered(_) => ApiError::unavailable(error).hint("try again, or select one node"),
        Error::Fleet(error) => ApiError::unavailable(error),
        Error::Database(error) => error.into(),
    })?;
    if !silent.is_empty() {
        let silent = silent.join(", ");
        warnings.add(format!("only the data nodes' copies show the runs of these silent client nodes: {silent}"));
    }
    Ok((warnings, Json(ScheduledRuns { runs, nodes })))
}
