//! The routes of `crewlet config export` and `crewlet config activate`.
//!
//! Uses [`crate::control::verbs`]. Tests: `engine/node/tests/node/together/texts.rs`.

use axum::Json;
use axum::extract::{Path, Query};
use axum::http::HeaderMap;
use axum::http::header::{CACHE_CONTROL, ETAG};
use axum::response::{IntoResponse, Response};
use nodeproto::api::config::{Active, Company};
use serde::Deserialize;
use utoipa::IntoParams;

use super::{author, created, expect, unrehearsed};
use crate::api_error::ApiError;
use crate::control::verbs;
use crate::http::ControlPlane;
use crate::http::auth::Operator;
use crate::http::description::headers::Precondition;

/// Which revision to export.
#[derive(Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
#[serde(deny_unknown_fields)]
pub(in crate::http) struct Exported {
    /// A revision of this node's history. Default: the active one.
    revision: Option<String>,
    /// Shows the values instead of masks. The event `secret_revealed` names the reader.
    #[serde(default)]
    reveal: bool,
}

/// A document for an import. `${NAME}` stays a reference.
#[utoipa::path(get, path = "/config/export", operation_id = "export_company", tag = "config",
    security(("token" = ["operate"])),
    params(Exported),
    responses(
        (status = 200, body = Company, headers(("ETag" = String, description = "The revision's id, in quotes."))),
        (status = 404, body = ApiError), (status = 409, body = ApiError),
    )
)]
pub(in crate::http) async fn export(
    operator: Operator,
    ControlPlane(control): ControlPlane,
    Query(Exported { revision, reveal }): Query<Exported>,
) -> Result<Response, ApiError> {
    let reader = reveal.then(|| author(operator));
    let (revision, document) = verbs::export(&control, revision, reader.as_ref()).await?;
    Ok(([(ETAG, format!("\"{revision}\"")), (CACHE_CONTROL, "no-store".to_owned())], Json(document)).into_response())
}

/// Activates the active revision or an earlier one again, at a new epoch. It keeps its id and its author.
#[utoipa::path(post, path = "/config/revisions/{id}/activate", operation_id = "activate_revision", tag = "config",
    security(("token" = ["operate"])),
    params(("id" = String, Path, description = "The revision."), Precondition),
    responses(
        (status = 201, body = Active, headers(("ETag" = String, description = "The revision's id, in quotes."))),
        (status = 404, body = ApiError), (status = 409, body = ApiError), (status = 412, body = ApiError),
        (status = 422, body = ApiError),
    )
)]
pub(in crate::http) async fn activate(
    operator: Operator,
    ControlPlane(control): ControlPlane,
    Path(id): Path<String>,
    headers: HeaderMap,
) -> Result<Response, ApiError> {
    let activated = verbs::reactivate(&control, &id, &author(operator), &expect(&headers)?).await?;
    Ok(created(unrehearsed(&control, activated).await))
}
