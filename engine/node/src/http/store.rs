//! The size of the store, and the retention of the ledger.
//!
//! Uses [`crewlet_cluster::status::store`]. Tests: `engine/node/tests/node/aged.rs`.

use std::time::Duration;

use axum::Json;
use axum::extract::State;
use axum::http::StatusCode;
use coordproto::answer::Error;
use coordproto::slot::{LEDGER_RETENTION, spoken};
use crewlet_cluster::status;
use crewlet_state::fleet_store;
use nodeproto::api::store::{LedgerRetention, SetRetention, StoreSize};

use super::auth::{Operator, Viewer};
use super::extract::JsonBody;
use super::{Api, ApiError, ControlPlane};

pub(super) fn store_of(api: &Api) -> Result<fleet_store::FleetStore, ApiError> {
    api.service(|services| Some(services.site.fleet_store.clone())).ok_or_else(|| api.not_serving())
}

/// The records, the bytes and the retention of each bucket. It always needs a token.
#[utoipa::path(get, path = "/store", operation_id = "get_store", tag = "fleet",
    security(("token" = ["read"])),
    responses((status = 200, body = StoreSize))
)]
pub(super) async fn size(
    _viewer: Viewer,
    State(api): State<Api>,
    _connected: ControlPlane,
) -> Result<Json<StoreSize>, ApiError> {
    Box::pin(status::store::read(&store_of(&api)?)).await.map(Json).map_err(ApiError::unavailable)
}

/// Sets how long the ledger keeps outcomes. Ids prevent a repeat only for that long.
#[utoipa::path(put, path = "/store/retention", operation_id = "set_retention", tag = "fleet",
    security(("token" = ["operate"])),
    request_body = SetRetention,
    responses((status = 200, body = LedgerRetention), (status = 409, body = ApiError))
)]
pub(super) async fn set_retention(
    Operator(by): Operator,
    State(api): State<Api>,
    _connected: ControlPlane,
    JsonBody(SetRetention { retention_seconds, force }): JsonBody<SetRetention>,
) -> Result<Json<LedgerRetention>, ApiError> {
    let retention = Duration::from_secs(retention_seconds);
    let refused = |why: String| ApiError::new(StatusCode::CONFLICT, "retention_refused").detail(why);
    let failed = |error| match error {
        Error::BadArgument(error) if !LEDGER_RETENTION.contains(&retention) => {
            ApiError::new(StatusCode::BAD_REQUEST, "bad_argument").detail(error.to_string())
        }
        Error::BadArgument(error) => refused(error.to_string()),
        Error::Unknown(unknown) => ApiError::unavailable(unknown),
    };
    let store = store_of(&api)?;
    if store.nats().is_none() {
        return Err(refused("this node keeps its records in memory".to_owned()));
    }
    if !force && Box::pin(store.check_ledger_retention(retention)).await.map_err(failed)? {
        let age = spoken(retention);
        return Err(ApiError::new(StatusCode::BAD_REQUEST, "needs_force")
            .detail(format!(
                "this deletes the outcomes older than {age}. After that time, an id no longer prevents a repeat"
            ))
            .hint("add --force, or `\"force\": true` to the body"));
    }
    Box::pin(store.set_ledger_retention(retention)).await.map_err(failed)?;
    tracing::info!(by, retention_seconds, "ledger_retention_set");
    Ok(Json(LedgerRetention { retention_seconds }))
}
