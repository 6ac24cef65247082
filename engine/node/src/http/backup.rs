//! The steps of a backup and of a restore, and the refusal of other writes while a restore is unfinished.
//!
//! These routes work as soon as the node has its store, also while it waits for a restore. Uses [`crewlet_cluster::backup`]. Tests:
//! `engine/node/tests/node/backup.rs`.

use std::collections::BTreeSet;

use axum::Json;
use axum::body::Bytes;
use axum::extract::{Path, Query, Request, State};
use axum::http::StatusCode;
use axum::http::header::AUTHORIZATION;
use axum::middleware::Next;
use axum::response::{IntoResponse, Response};
use coordproto::answer;
use coordproto::listing::PageCursor;
use crewlet_cluster::backup::transfer::Steps;
use crewlet_cluster::backup::{Error, Site, gate, last};
use nodeproto::backup::{Keys, Manifest, Restored};

use super::Api;
use super::auth::{Copier, Operator};
use super::description::Raw;
use super::extract::JsonBody;
use crate::api_error::ApiError;

/// The routes that write the fleet's data begin with these. A webhook needs a company, so it is refused anyway.
const WRITES: [&str; 5] = ["/config", "/secrets", "/rekey", "/seats", "/dead-letters"];

impl From<Error> for ApiError {
    fn from(error: Error) -> ApiError {
        let text = error.to_string();
        let new = |status, code| ApiError::new(status, code).detail(&*text);
        match error {
            Error::NotEmpty { .. } | Error::RestoredBefore(_) => new(StatusCode::CONFLICT, "store_not_empty")
                .hint("stop every program that uses the library, and then start the nodes with an empty store, without their old databases, and without --company"),
            Error::Keys(_) => new(StatusCode::CONFLICT, "key_missing"),
            Error::Clock(_) => new(StatusCode::CONFLICT, "no_floor"),
            Error::Superseded => new(StatusCode::CONFLICT, "restore_superseded"),
            Error::Unfinished(_) => new(StatusCode::CONFLICT, "restore_unfinished")
                .hint("wait for `crewlet restore`, or run it again if it has ended"),
            Error::Running => new(StatusCode::SERVICE_UNAVAILABLE, "restore_running"),
            Error::Store(answer::Error::Unknown(_)) => new(StatusCode::SERVICE_UNAVAILABLE, "unavailable"),
            Error::Invalid(_) | Error::Store(answer::Error::BadArgument(_)) => {
                new(StatusCode::BAD_REQUEST, "bad_argument")
            }
            Error::Database(error) => error.into(),
            Error::Seal(_) | Error::Io { .. } | Error::Occupied(_) | Error::Partial(_) | Error::Damaged { .. } => {
                new(StatusCode::INTERNAL_SERVER_ERROR, "internal_error")
            }
        }
    }
}

impl Api {
    fn site(&self) -> Result<Site, ApiError> {
        self.service(|services| Some(services.site.clone())).ok_or_else(|| self.not_serving())
    }
}

/// A page of a backup's part: one line of JSON, and then the records as they are stored.
#[utoipa::path(get, path = "/backup/{part}", operation_id = "get_backup_page", tag = "backup",
    security(("token" = ["backup"])),
    params(
        ("part" = String, Path, description = "The name of a part, such as `secrets`."),
        ("after" = Option<u64>, Query, description = "From `next` of the page before."),
        ("read" = Option<u64>, Query, description = "From `next` of the page before."),
        ("counted" = Option<u64>, Query, description = "From `next` of the page before."),
        ("revision" = Option<String>, Query, description = "From `next` of the page before."),
    ),
    responses(
        (status = 200, content_type = "application/octet-stream", body = inline(Raw)),
        (status = 409, body = ApiError),
    )
)]
pub(super) async fn page(
    _: Copier,
    State(api): State<Api>,
    Path(part): Path<String>,
    Query(cursor): Query<PageCursor>,
) -> Result<Vec<u8>, ApiError> {
    let (page, frames) = api.site()?.try_page(&part, cursor).await?;
    let line = serde_json::to_vec(&page).expect("it has a JSON form");
    Ok([&line[..], b"\n", &frames[..]].concat())
}

/// What a restore needs to open a backup, whose pages named these key ids. Only the scope `operate` gets a lone node's key.
#[utoipa::path(post, path = "/backup-keys", operation_id = "get_backup_keys", tag = "backup",
    security(("token" = ["backup"])),
    request_body = Vec<String>,
    responses((status = 200, body = Keys), (status = 409, body = ApiError))
)]
pub(super) async fn keys(
    copier: Copier,
    State(api): State<Api>,
    JsonBody(ids): JsonBody<BTreeSet<String>>,
) -> Result<Json<Keys>, ApiError> {
    let site = api.site()?;
    let mut keys = site.try_keys(&ids).await?;
    if copier.is_operator {
        keys.key_file = site.key_file();
    }
    Ok(Json(keys))
}

/// Records that the backup with this manifest is complete, for `crewlet_fleet_last_backup_age_seconds`. The newest one counts.
#[utoipa::path(put, path = "/backup-record", operation_id = "record_backup", tag = "backup",
    security(("token" = ["backup"])),
    request_body = Manifest,
    responses((status = 204))
)]
pub(super) async fn record(
    _: Copier,
    State(api): State<Api>,
    JsonBody(manifest): JsonBody<Manifest>,
) -> Result<StatusCode, ApiError> {
    let site = api.site()?;
    last::record(&site.env, &site.fleet_store, &manifest).await?;
    Ok(StatusCode::NO_CONTENT)
}

/// Begins to restore the backup with this manifest. The caller chooses `run` at random.
#[utoipa::path(put, path = "/restore/{run}", operation_id = "begin_restore", tag = "backup",
    security(("token" = ["operate"])),
    params(("run" = u64, Path, description = "The number that the caller chose for this restore.")),
    request_body = Manifest,
    responses((status = 204), (status = 409, body = ApiError))
)]
pub(super) async fn begin(
    _: Operator,
    State(api): State<Api>,
    Path(run): Path<u64>,
    JsonBody(manifest): JsonBody<Manifest>,
) -> Result<StatusCode, ApiError> {
    api.site()?.begin(run, &manifest).await?;
    Ok(StatusCode::NO_CONTENT)
}

/// Stores the records of a part that follow its first `offset` records.
#[utoipa::path(put, path = "/restore/{run}/{part}/{offset}", operation_id = "restore_records", tag = "backup",
    security(("token" = ["operate"])),
    params(
        ("run" = u64, Path, description = "The number that the caller chose for this restore."),
        ("part" = String, Path, description = "The name of a part, such as `secrets`."),
        ("offset" = u64, Path, description = "How many records of the part stand before these."),
    ),
    request_body(content = inline(Raw), content_type = "application/octet-stream"),
    responses((status = 204), (status = 409, body = ApiError))
)]
pub(super) async fn fill(
    _: Operator,
    State(api): State<Api>,
    Path((run, part, offset)): Path<(u64, String, u64)>,
    frames: Bytes,
) -> Result<StatusCode, ApiError> {
    api.site()?.try_fill(run, &part, offset, frames).await?;
    Ok(StatusCode::NO_CONTENT)
}

/// Ends a restore that has all its records. The nodes then apply the company.
#[utoipa::path(post, path = "/restore/{run}/finish", operation_id = "finish_restore", tag = "backup",
    security(("token" = ["operate"])),
    params(("run" = u64, Path, description = "The number that the caller chose for this restore.")),
    responses((status = 200, body = Restored), (status = 409, body = ApiError))
)]
pub(super) async fn finish(
    _: Operator,
    State(api): State<Api>,
    Path(run): Path<u64>,
) -> Result<Json<Restored>, ApiError> {
    let site = api.site()?;
    let restored = site.try_finish(run).await?;
    // Without the message, each node finds the pointer with its next poll.
    let _polled = site.fleet_store.broadcast().send(crate::control::ACTIVATED, Bytes::new()).await;
    Ok(Json(restored))
}

/// Marks the response of an acquire that was granted.
#[derive(Clone)]
pub(super) struct GrantedLease;

/// Refuses writes during a restore, and confirms none that a restore may replace.
pub(super) async fn guard(State(api): State<Api>, request: Request, next: Next) -> Response {
    let path = request.uri().path();
    // Of the routes of leases, only an acquire gives out a fencing token.
    let acquires = path.starts_with("/leases/") && path.ends_with("/acquire");
    let writes = !request.method().is_safe() && (acquires || WRITES.iter().any(|start| path.starts_with(start)));
    // The route refuses a request without a token, which must not cost the store a read.
    let writes = writes && request.headers().contains_key(AUTHORIZATION);
    let is_new = writes && api.control().is_some_and(|control| control.deps().runtime.current().is_none());
    let site = api.service(|services| is_new.then(|| services.site.clone()));
    let Some(Site { fleet_store, .. }) = site else { return next.run(request).await };
    let admitted = match gate::admit(&fleet_store).await {
        Ok(admitted) => admitted,
        // A sender repeats its request only after this status.
        Err(error @ Error::Unfinished(_)) => {
            let refusal = ApiError::new(StatusCode::SERVICE_UNAVAILABLE, "restore_unfinished");
            return refusal.detail(error.to_string()).into_response();
        }
        Err(error) => return ApiError::from(error).into_response(),
    };
    let response = next.run(request).await;
    // A restore keeps every lease, and raises the tokens only for later ones.
    let is_grant = response.extensions().get::<GrantedLease>().is_some();
    if is_grant || !response.status().is_success() {
        return response;
    }
    match admitted.stands(&fleet_store).await {
        Ok(true) => response,
        Ok(false) => ApiError::unavailable("a restore began during this write, and may replace it").into_response(),
        Err(unknown) => ApiError::unavailable(unknown).into_response(),
    }
}
