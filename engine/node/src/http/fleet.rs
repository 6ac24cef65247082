//! The fleet as the coordination store shows it.
//!
//! Uses [`crate::control`]. Tests: `engine/node/tests/http/main.rs`.

use axum::Json;
use axum::extract::{Path, Query, State};
use axum::http::StatusCode;
use crewlet_cluster::status;
use jiff::Timestamp;
use nodeproto::api::budgets::BudgetView;
use nodeproto::api::fleet::{Changes, FleetReport};
use nodeproto::api::node::{Explained, MayStop, StopCheck};
use nodeproto::api::seats::SeatState;
use serde::Deserialize;
use utoipa::IntoParams;

use super::auth::{Operator, Reader};
use super::extract::Warnings;
use super::messages::why;
use super::{Api, ControlPlane, draining};
use crate::api_error::ApiError;
use crate::control::Control;
use crate::http::problem;

/// Selects what the fleet's description includes.
#[derive(Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
pub(super) struct FleetOptions {
    /// Adds how many more members may fail. That asks every member, and can take seconds while one is away.
    #[serde(default)]
    margin: bool,
}

/// Nodes, seats and duties, with the configuration that each node applied and the faults that it knows of.
#[utoipa::path(get, path = "/query/fleet", operation_id = "get_fleet", tag = "fleet",
    security(("token" = ["read"]), ()),
    params(FleetOptions),
    responses((status = 200, body = FleetReport))
)]
pub(super) async fn fleet(
    reader: Reader,
    State(api): State<Api>,
    ControlPlane(control): ControlPlane,
    Query(FleetOptions { margin }): Query<FleetOptions>,
) -> Result<Json<FleetReport>, ApiError> {
    // Without the store, the node's own faults are all that it can tell.
    let unavailable = |error| {
        let faults = api.faults().all();
        ApiError::unavailable(error)
            .listing(faults.iter().map(|fault| problem::of_rule(fault.kind.name(), &fault.detail)))
    };
    let mut report = status::fleet::report((&control).into(), api.faults(), margin).await.map_err(unavailable)?;
    redact_fleet(&reader, &mut report);
    Ok(Json(report))
}

pub(super) fn redact_fleet(reader: &Reader, report: &mut FleetReport) {
    if !reader.has_token() {
        report.inventory = None;
    }
    for group in report.fleet.nodes.iter_mut().flat_map(|node| node.waits.iter_mut().flatten()) {
        reader.redact(&mut group.wait);
    }
}

/// What the company and its seats have spent, beside their ceilings. Windows end by themselves; nothing resets them.
#[utoipa::path(get, path = "/budgets", operation_id = "list_budgets", tag = "fleet",
    security(("token" = ["read"]), ()),
    responses((status = 200, body = Vec<BudgetView>))
)]
pub(super) async fn budgets(
    _reader: Reader,
    ControlPlane(control): ControlPlane,
) -> Result<Json<Vec<BudgetView>>, ApiError> {
    let budgets = control.budgets().await.map_err(ApiError::unavailable)?;
    budgets.map(Json).ok_or_else(|| ApiError::new(StatusCode::SERVICE_UNAVAILABLE, "unconfigured"))
}

/// Why a node has its posture, and what happens next.
#[utoipa::path(get, path = "/query/nodes/{node}/posture", operation_id = "explain_posture", tag = "fleet",
    security(("token" = ["read"]), ()),
    params(("node" = String, Path, description = "The node's id.")),
    responses((status = 200, body = Explained), (status = 404, body = ApiError))
)]
pub(super) async fn explain(
    _reader: Reader,
    ControlPlane(control): ControlPlane,
    Path(node): Path<String>,
) -> Result<Json<Explained>, ApiError> {
    let explained = control.explain(&node).await?;
    explained.map(Json).ok_or_else(|| {
        ApiError::new(StatusCode::NOT_FOUND, "no_such_node")
            .detail("it does not answer, and has not reported within a minute")
            .hint("`crewlet fleet` lists the nodes")
    })
}

/// Which live nodes may hold a seat, which rule decided, and what its holder does with it.
#[utoipa::path(get, path = "/query/seats/{handle}/placement", operation_id = "get_placement", tag = "seats",
    security(("token" = ["read"]), ()),
    params(("handle" = String, Path, description = "The seat.")),
    responses((status = 200, body = SeatState), (status = 404, body = ApiError))
)]
pub(super) async fn placement(
    reader: Reader,
    ControlPlane(control): ControlPlane,
    Path(handle): Path<String>,
) -> Result<Json<SeatState>, ApiError> {
    let seat = why::read_seat(&control, &handle).await.map_err(ApiError::unavailable)?;
    let mut seat = seat.ok_or_else(|| ApiError::no_such_seat(&handle))?;
    redact_seat(&reader, &mut seat);
    Ok(Json(seat))
}

pub(super) fn redact_seat(reader: &Reader, seat: &mut SeatState) {
    if let Some(wait) = seat.work.as_mut().and_then(|work| work.wait.as_mut()) {
        reader.redact(wait);
    }
    for id in seat.work.iter_mut().flat_map(|work| &mut work.running) {
        reader.redact_id(id);
    }
    if let Some(work) = seat.work.as_mut().filter(|_| !reader.has_token()) {
        work.aside.clear();
    }
}

fn no_such_node() -> ApiError {
    ApiError::new(StatusCode::NOT_FOUND, "no_such_node")
        .detail("the node is not in the fleet's list")
        .hint("`crewlet fleet` lists the nodes")
}

/// Whether a node may stop now, and why not.
#[utoipa::path(get, path = "/query/nodes/{node}/stop", operation_id = "check_stop", tag = "fleet",
    security(("token" = ["read"]), ()),
    params(("node" = String, Path, description = "The node's id.")),
    responses((status = 200, body = StopCheck), (status = 404, body = ApiError))
)]
pub(super) async fn may_stop(
    _reader: Reader,
    ControlPlane(control): ControlPlane,
    Path(node): Path<String>,
) -> Result<(Warnings, Json<StopCheck>), ApiError> {
    let mut warnings = Warnings::default();
    let check = check_stop(&control, &node, &mut warnings).await?;
    Ok((warnings, Json(check)))
}

async fn check_stop(control: &Control, node: &str, warnings: &mut Warnings) -> Result<StopCheck, ApiError> {
    let checked = control.may_stop(node).await.map_err(ApiError::unavailable)?;
    let (check, warning) = checked.ok_or_else(no_such_node)?;
    if let Some(warning) = warning.filter(|_| check.may_stop == MayStop::Yes) {
        warnings.add(warning);
    }
    Ok(check)
}

/// Options for the stop of a node.
#[derive(Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
#[serde(deny_unknown_fields)]
pub(super) struct DrainOptions {
    /// Stops the node in any case.
    #[serde(default)]
    force: bool,
}

/// Stops a node: it gives up its seats, and its process ends.
#[utoipa::path(post, path = "/nodes/{node}/drain", operation_id = "drain_node", tag = "fleet",
    security(("token" = ["operate"])),
    params(("node" = String, Path, description = "The node's id."), DrainOptions),
    responses((status = 202), (status = 404, body = ApiError), (status = 409, body = ApiError))
)]
pub(super) async fn drain(
    Operator(by): Operator,
    State(api): State<Api>,
    ControlPlane(control): ControlPlane,
    Path(node): Path<String>,
    Query(DrainOptions { force }): Query<DrainOptions>,
) -> Result<(StatusCode, Warnings, ()), ApiError> {
    if api.is_draining() {
        return Err(draining());
    }
    let alone = if force { None } else { control.stop_alone().await.map_err(ApiError::unavailable)? };
    let mut warnings = Warnings::default();
    if !force {
        if alone.is_none() {
            let error =
                ApiError::new(StatusCode::CONFLICT, "another_node_stops").detail("another node is being stopped");
            return Err(error.hint("try again when it has given up its seats"));
        }
        let check = check_stop(&control, &node, &mut warnings).await?;
        let error = match check.may_stop {
            MayStop::Yes => None,
            MayStop::No => Some(ApiError::new(StatusCode::CONFLICT, "must_not_stop")),
            MayStop::Unknown => Some(ApiError::new(StatusCode::SERVICE_UNAVAILABLE, "stop_unknown")),
        };
        if let Some(error) = error {
            let reasons = check.reasons.iter().map(|reason| problem::of_rule(&node, &reason.why));
            let error = error.detail(format!("{node} does not stop")).listing(reasons);
            return Err(error.hint("`--force` stops it in any case"));
        }
    }
    if control.drain(&node, &by).await.map_err(ApiError::unavailable)? {
        return Ok((StatusCode::ACCEPTED, warnings, ()));
    }
    let live = control.deps().fleet_store.live_nodes().await.map_err(ApiError::unavailable)?;
    Err(match live.contains(&node) {
        true => ApiError::unavailable(format!("{node} does not answer")),
        false => no_such_node(),
    })
}

/// Selects changes.
#[derive(Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
#[serde(deny_unknown_fields)]
pub(super) struct Since {
    /// Only changes since this time, or within this duration, such as `1d`. Journals go back a week at most.
    since: Option<String>,
}

/// What changed on all nodes, those that crashed included, the oldest first.
#[utoipa::path(get, path = "/query/changes", operation_id = "list_changes", tag = "fleet",
    security(("token" = ["read"]), ()),
    params(Since),
    responses((status = 200, body = Changes))
)]
pub(super) async fn changes(
    _reader: Reader,
    State(api): State<Api>,
    ControlPlane(control): ControlPlane,
    Query(Since { since }): Query<Since>,
) -> Result<Json<Changes>, ApiError> {
    let since = since.map(|text| super::extract::past("since", &text, api.0.env.wall())).transpose()?;
    let changes = control.changes().list(since.unwrap_or(Timestamp::MIN)).await.map_err(ApiError::unavailable)?;
    Ok(Json(Changes { changes }))
}
