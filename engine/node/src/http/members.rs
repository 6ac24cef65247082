//! The members of the brokers' cluster.
//!
//! Uses [`crewlet_cluster::members`]. Tests: `engine/node/tests/node/members.rs`.

use axum::Json;
use axum::extract::{Path, State};
use axum::http::StatusCode;
use crewlet_cluster::members::{Error, Members};
use nodeproto::members::{LeadersMoved, Retired};

use super::auth::Operator;
use super::{Api, ControlPlane};
use crate::api_error::ApiError;

/// Removes a stopped member from the brokers' cluster. Its replicas move to the member that replaces it.
#[utoipa::path(post, path = "/members/{member}/retire", operation_id = "retire_member", tag = "fleet",
    security(("token" = ["operate"])),
    params(("member" = String, Path, description = "The id of the member's node.")),
    responses((status = 200, body = Retired), (status = 409, body = ApiError))
)]
pub(super) async fn retire(
    Operator(by): Operator,
    State(api): State<Api>,
    _connected: ControlPlane,
    Path(member): Path<String>,
) -> Result<Json<Retired>, ApiError> {
    members(&api)?.retire(&member, &by).await.map(Json).map_err(refusal)
}

/// Makes a member the leader of all buckets. It stays the leader until it fails, or is much slower than another member.
#[utoipa::path(post, path = "/members/{member}/lead", operation_id = "move_leaders", tag = "fleet",
    security(("token" = ["operate"])),
    params(("member" = String, Path, description = "The id of the member's node.")),
    responses((status = 200, body = LeadersMoved), (status = 409, body = ApiError))
)]
pub(super) async fn lead(
    _by: Operator,
    State(api): State<Api>,
    _connected: ControlPlane,
    Path(member): Path<String>,
) -> Result<Json<LeadersMoved>, ApiError> {
    members(&api)?.lead(&member, api.faults()).await.map(Json).map_err(refusal)
}

fn members(api: &Api) -> Result<Members, ApiError> {
    api.service(|services| services.members.clone())
        .ok_or_else(|| ApiError::new(StatusCode::CONFLICT, "no_cluster").detail("the node file has no stream.cluster"))
}

fn refusal(error: Error) -> ApiError {
    match error {
        Error::Needed(why) => ApiError::new(StatusCode::CONFLICT, "member_needed").detail(why),
        Error::Unfit(why) => ApiError::new(StatusCode::CONFLICT, "member_unfit").detail(why),
        Error::Unknown(error) => ApiError::unavailable(error),
    }
}
