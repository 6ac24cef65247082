//! The status of the company's integrations, and an operator's request to disconnect or connect one.
//!
//! Uses [`crate::duties::integrations`]. Tests: `engine/node/tests/node/together/integrations.rs`.

use axum::Json;
use axum::extract::Path;
use axum::http::StatusCode;
use nodeproto::api::integrations::{IntegrationList, IntegrationView};
use nodeproto::company::Company;
use nodeproto::record::registration::Disconnect;

use super::auth::{Operator, Viewer};
use super::deliveries::check;
use super::{ApiError, ControlPlane};
use crate::control::Control;
use crate::duties::ingress;
use crate::duties::integrations::operate;

/// How far the fleet got with the webhook of each integration.
#[utoipa::path(get, path = "/integrations", operation_id = "list_integrations", tag = "webhooks",
    security(("token" = ["read"])),
    responses((status = 200, body = IntegrationList))
)]
pub(super) async fn list(
    _viewer: Viewer,
    ControlPlane(control): ControlPlane,
) -> Result<Json<IntegrationList>, ApiError> {
    let deps = control.deps();
    let applied =
        deps.runtime.current().ok_or_else(|| ApiError::new(StatusCode::SERVICE_UNAVAILABLE, "unconfigured"))?;
    let (listed, tally) =
        tokio::join!(operate::list(&deps.fleet_store, applied), ingress::dropped(&deps.env, &deps.fleet_store));
    let mut integrations = listed.map_err(ApiError::unavailable)?;
    for one in &mut integrations {
        one.dropped = tally.as_ref().and_then(|tally| tally.of(&one.name));
    }
    Ok(Json(IntegrationList { integrations }))
}

/// Asks the fleet to remove an integration's hook at its sender, and to register no other.
#[utoipa::path(post, path = "/integrations/{integration}/disconnect", operation_id = "disconnect_integration",
    tag = "webhooks",
    security(("token" = ["operate"])),
    params(("integration" = String, Path, description = "The integration's name in the company.")),
    responses((status = 202, body = IntegrationView), (status = 404, body = ApiError), (status = 409, body = ApiError))
)]
pub(super) async fn disconnect(
    operator: Operator,
    ControlPlane(control): ControlPlane,
    Path(integration): Path<String>,
) -> Result<(StatusCode, Json<IntegrationView>), ApiError> {
    ask(&control, &integration, Some(Disconnect::new(operator.0, control.deps().env.wall()))).await
}

/// Ends a disconnect. The fleet checks the hook at the sender at once, and registers it if it is missing.
#[utoipa::path(post, path = "/integrations/{integration}/connect", operation_id = "connect_integration",
    tag = "webhooks",
    security(("token" = ["operate"])),
    params(("integration" = String, Path, description = "The integration's name in the company.")),
    responses((status = 202, body = IntegrationView), (status = 404, body = ApiError), (status = 409, body = ApiError))
)]
pub(super) async fn connect(
    _operator: Operator,
    ControlPlane(control): ControlPlane,
    Path(integration): Path<String>,
) -> Result<(StatusCode, Json<IntegrationView>), ApiError> {
    ask(&control, &integration, None).await
}

async fn ask(
    control: &Control,
    name: &str,
    disconnect: Option<Disconnect>,
) -> Result<(StatusCode, Json<IntegrationView>), ApiError> {
    let missing = || {
        ApiError::new(StatusCode::NOT_FOUND, "no_such_integration")
            .detail(format!("the company has no integration {name:?}"))
    };
    check(control, |company| company.integrations.contains_key(name), missing)?;
    let manual = || {
        ApiError::new(StatusCode::CONFLICT, "not_registered")
            .detail("the integration has no `register`")
            .hint("change its hook at the sender")
    };
    let has_register = |company: &Company| company.integrations.get(name).is_some_and(|one| one.register.is_some());
    let applied = check(control, has_register, manual)?;
    let view =
        operate::ask(&control.deps().fleet_store, &applied, name, disconnect).await.map_err(ApiError::unavailable)?;
    Ok((StatusCode::ACCEPTED, Json(view)))
}
