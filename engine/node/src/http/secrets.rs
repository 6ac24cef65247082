//! The fleet's secrets: names for everyone who may operate, and values only on request.
//!
//! Uses [`crate::control`]. Tests: `engine/node/tests/http/main.rs`.

use axum::Json;
use axum::body::Bytes;
use axum::extract::{Path, Query};
use axum::http::StatusCode;
use crewlet_state::applied::values::entered;
use nodeproto::api::secrets::{Forgotten, Rekeyed, Row, Rows};
use serde::Deserialize;
use utoipa::IntoParams;

use super::ControlPlane;
use super::auth::Operator;
use super::description::Raw;
use crate::api_error::ApiError;
use crate::control::lost_key::{self, ForgetError};
use crate::control::{Author, AuthorKind, SECRETS_COUNT, SecretError};
use crate::http::problem;

impl From<SecretError> for ApiError {
    fn from(error: SecretError) -> ApiError {
        use coordproto::answer::Error;
        let text = error.to_string();
        let new = |status, code| ApiError::new(status, code).detail(text.clone());
        match error {
            SecretError::NoKeyring => new(StatusCode::SERVICE_UNAVAILABLE, "no_keyring")
                .hint("`crewlet secrets keygen` prints a key for `secrets.keys` in the node file; the node's log says why it has none"),
            SecretError::KeyMissing { nodes, .. } => new(StatusCode::CONFLICT, "key_missing")
                .hint("add the key to `secrets.keys` in the files of these nodes, and restart them")
                .listing(nodes.iter().map(|(node, verdict)| problem::of_node(node, verdict))),
            SecretError::InUse { .. } => new(StatusCode::CONFLICT, "secret_in_use")
                .hint("first apply a company without the reference. Only the credential's provider can stop its use at once"),
            SecretError::Database(error) => error.into(),
            SecretError::Fleet(_) | SecretError::UseUnknown(_) => new(StatusCode::SERVICE_UNAVAILABLE, "unavailable"),
            SecretError::TooLarge(_) => new(StatusCode::PAYLOAD_TOO_LARGE, "too_large"),
            SecretError::Store(Error::BadArgument(bad)) if bad.what == SECRETS_COUNT => {
                new(StatusCode::CONFLICT, "too_many_secrets").hint("`crewlet secrets unset` deletes one")
            }
            SecretError::Store(Error::BadArgument(_)) => new(StatusCode::BAD_REQUEST, "bad_name"),
            SecretError::Store(Error::Unknown(_)) => new(StatusCode::SERVICE_UNAVAILABLE, "unavailable"),
            SecretError::Seal(_) => new(StatusCode::SERVICE_UNAVAILABLE, "cannot_open"),
        }
    }
}

/// Whether to show values.
#[derive(Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
#[serde(deny_unknown_fields)]
pub(super) struct Show {
    /// Shows the values. Each is recorded as an event.
    #[serde(default)]
    reveal: bool,
}

/// The names of the fleet's secrets.
#[utoipa::path(get, path = "/secrets", operation_id = "list_secrets", tag = "secrets",
    security(("token" = ["operate"])),
    params(Show),
    responses((status = 200, body = Rows))
)]
pub(super) async fn list(
    operator: Operator,
    ControlPlane(control): ControlPlane,
    Query(show): Query<Show>,
) -> Result<Json<Rows>, ApiError> {
    let author = Author { name: operator.0, kind: AuthorKind::Operator };
    let mut secrets = Vec::new();
    for row in control.secrets().await? {
        let value = if show.reveal { control.reveal(&row.name, &author).await? } else { None };
        let value = value.map(|value| String::from_utf8_lossy(&value).into_owned());
        secrets.push(Row { name: row.name, set_by: row.by, set_at: row.at, key_id: row.key_id, value });
    }
    Ok(Json(Rows { secrets }))
}

/// How to read a value.
#[derive(Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
#[serde(deny_unknown_fields)]
pub(super) struct Reading {
    /// Stores the body's exact bytes.
    #[serde(default)]
    exact: bool,
}

/// Sets a secret to the body's text, without a byte order mark. A single line loses its line end.
#[utoipa::path(put, path = "/secrets/{name}", operation_id = "set_secret", tag = "secrets",
    security(("token" = ["operate"])),
    params(("name" = String, Path, description = "The secret's name."), Reading),
    request_body(content((inline(Raw) = "text/plain"), (inline(Raw) = "application/octet-stream"))),
    responses((status = 204), (status = 409, body = ApiError))
)]
pub(super) async fn put(
    operator: Operator,
    ControlPlane(control): ControlPlane,
    Path(name): Path<String>,
    Query(reading): Query<Reading>,
    body: Bytes,
) -> Result<StatusCode, ApiError> {
    let text = (!reading.exact).then(|| entered(&body)).transpose().map_err(|why| {
        ApiError::new(StatusCode::BAD_REQUEST, "bad_value")
            .detail(why)
            .hint("`?exact=true` stores the bytes as they are")
    })?;
    let value = text.as_ref().map_or(&body[..], |text| text.as_bytes());
    control.set_secret(&name, value, &Author { name: operator.0, kind: AuthorKind::Operator }).await?;
    Ok(StatusCode::NO_CONTENT)
}

/// Deletes a secret that the company does not use.
#[utoipa::path(delete, path = "/secrets/{name}", operation_id = "delete_secret", tag = "secrets",
    security(("token" = ["operate"])),
    params(("name" = String, Path, description = "The secret's name.")),
    responses((status = 204), (status = 404, body = ApiError), (status = 409, body = ApiError))
)]
pub(super) async fn delete(
    operator: Operator,
    ControlPlane(control): ControlPlane,
    Path(name): Path<String>,
) -> Result<StatusCode, ApiError> {
    if !control.unset_secret(&name, &Author { name: operator.0, kind: AuthorKind::Operator }).await? {
        return Err(ApiError::new(StatusCode::NOT_FOUND, "no_such_secret"));
    }
    Ok(StatusCode::NO_CONTENT)
}

/// Seals secrets, configurations and stored revisions with the active key, for some seconds. Repeat it while the answer says `more`.
#[utoipa::path(post, path = "/rekey", operation_id = "rekey_fleet", tag = "secrets", security(("token" = ["operate"])),
    responses((status = 200, body = Rekeyed), (status = 409, body = ApiError))
)]
pub(super) async fn rekey(_operator: Operator, ControlPlane(control): ControlPlane) -> Result<Json<Rekeyed>, ApiError> {
    Ok(Json(control.rekey().await?))
}

/// Gives up a key that no live node has, and deletes the messages and histories that it sealed. Repeat it while the answer says `more`.
#[utoipa::path(delete, path = "/keys/{id}", operation_id = "forget_key", tag = "secrets",
    security(("token" = ["operate"])),
    params(("id" = String, Path, description = "The key's id.")),
    responses((status = 200, body = Forgotten), (status = 404, body = ApiError), (status = 409, body = ApiError))
)]
pub(super) async fn forget_key(
    Operator(by): Operator,
    ControlPlane(control): ControlPlane,
    Path(id): Path<String>,
) -> Result<Json<Forgotten>, ApiError> {
    let deps = control.deps();
    let forgotten = Box::pin(lost_key::forget_key(&deps.env, &deps.fleet_store, &deps.keyring, &id)).await;
    let forgotten = forgotten.map_err(|error| match error {
        ForgetError::Held(_) => ApiError::new(StatusCode::CONFLICT, "key_not_lost").detail(error.to_string()),
        ForgetError::Unused => ApiError::new(StatusCode::NOT_FOUND, "no_such_key").detail(error.to_string()),
        ForgetError::Other(error) => error.into(),
    })?;
    tracing::warn!(key = id, by, deleted = forgotten.deleted, "key_forgotten");
    Ok(Json(forgotten))
}
