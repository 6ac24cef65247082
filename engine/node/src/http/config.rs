//! The company's configuration: read, change, undo and compare it.
//!
//! A document comes as JSON or YAML. `ETag` and `If-Match` carry the revision's id. Tests: `engine/node/tests/http/main.rs`.

pub(super) mod verbs;

use std::time::Duration;

use axum::Json;
use axum::body::Bytes;
use axum::extract::{Path, Query};
use axum::http::header::{ETAG, IF_MATCH, IF_NONE_MATCH};
use axum::http::{HeaderMap, StatusCode};
use axum::response::{IntoResponse, Response};
use nodeproto::api::config::{Active, ActiveRollout, Company, Confirmed, Revision, Rollout, Rows};
use nodeproto::company;
use serde::Deserialize;
use serde_json::Value;
use utoipa::IntoParams;

use super::ControlPlane;
use super::auth::{Operator, Viewer};
use super::description::Raw;
use super::description::headers::{Precondition, Summary};
use super::document::Body;
use crate::api_error::ApiError;
use crate::control::{
    self, Activated, Author, AuthorKind, Change, Control, Expect, Outcome, RedactedRevision, Rehearsal,
};
use crate::http::problem;

/// The page of a history without a `limit`.
const PAGE_DEFAULT: u32 = 50;

/// How to treat a new document.
#[derive(Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
#[serde(deny_unknown_fields)]
pub(super) struct WriteOptions {
    /// Checks the document, and writes nothing.
    #[serde(default)]
    dry_run: bool,
    /// Asks every live node whether it can apply the document. A fault refuses the change.
    #[serde(default)]
    rehearse: bool,
    /// Undoes the change after this number of seconds, unless it is confirmed. A unit may follow, as in `10m`.
    #[serde(default, deserialize_with = "super::extract::whole_seconds")]
    #[param(value_type = Option<u32>)]
    confirm_within: Option<Duration>,
    /// Activates content that was undone.
    #[serde(default)]
    again: bool,
    /// Writes nothing if this document is active already. Otherwise it becomes active again, at a new epoch.
    #[serde(default)]
    if_changed: bool,
}

/// The active document, without credentials.
#[utoipa::path(get, path = "/config", operation_id = "get_company", tag = "config", security(("token" = ["read"])),
    responses(
        (status = 200, body = Company, headers(("ETag" = String, description = "The revision's id, in quotes."))),
        (status = 404, body = ApiError),
    )
)]
pub(super) async fn show(_viewer: Viewer, ControlPlane(control): ControlPlane) -> Result<Response, ApiError> {
    let active = control.active().await?;
    let RedactedRevision { revision, document } = active
        .ok_or_else(|| ApiError::new(StatusCode::NOT_FOUND, "unconfigured").hint("`crewlet config apply FILE`"))?;
    Ok(([(ETAG, format!("\"{revision}\""))], Json(document)).into_response())
}

/// Activates a document.
#[utoipa::path(put, path = "/config", operation_id = "apply_company", tag = "config",
    security(("token" = ["operate"])),
    params(WriteOptions, Summary, Precondition),
    request_body(content((Company = "application/json"), (inline(Raw) = "application/yaml"))),
    responses(
        (status = 200, body = company::Preview, description = "The plan of a dry run."),
        (status = 201, body = Active, headers(("ETag" = String, description = "The revision's id, in quotes."))),
        (status = 204, description = "With `if_changed`: the document is active already.",
            headers(("ETag" = String, description = "The revision's id, in quotes."))),
        (status = 404, body = ApiError), (status = 409, body = ApiError), (status = 412, body = ApiError),
        (status = 422, body = ApiError),
    )
)]
pub(super) async fn put(
    operator: Operator,
    ControlPlane(control): ControlPlane,
    Query(options): Query<WriteOptions>,
    headers: HeaderMap,
    body: Bytes,
) -> Result<Response, ApiError> {
    let body = Body::new(&headers, body);
    let (document, summary) = body.read(&headers).await?;
    let activated = activate(&control, operator, &options, &headers, document, summary, "api").await;
    body.place(activated).await
}

/// Changes parts of the active document: a JSON merge patch (RFC 7396).
#[utoipa::path(patch, path = "/config", operation_id = "patch_company", tag = "config",
    security(("token" = ["operate"])),
    params(WriteOptions, Summary, Precondition),
    request_body(content(
        (ref("#/components/schemas/CompanyPatch") = "application/json"), (inline(Raw) = "application/yaml")
    )),
    responses(
        (status = 200, body = company::Preview, description = "The plan of a dry run."),
        (status = 201, body = Active, headers(("ETag" = String, description = "The revision's id, in quotes."))),
        (status = 204, description = "With `if_changed`: the patch changes nothing.",
            headers(("ETag" = String, description = "The revision's id, in quotes."))),
        (status = 404, body = ApiError), (status = 409, body = ApiError), (status = 422, body = ApiError),
    )
)]
pub(super) async fn patch(
    operator: Operator,
    ControlPlane(control): ControlPlane,
    Query(options): Query<WriteOptions>,
    mut headers: HeaderMap,
    body: Bytes,
) -> Result<Response, ApiError> {
    let (patch, summary) = Body::new(&headers, body).read(&headers).await?;
    let active = control.active().await?;
    let RedactedRevision { revision, mut document } =
        active.ok_or_else(|| ApiError::new(StatusCode::NOT_FOUND, "unconfigured"))?;
    merge(&mut document, patch);
    // The patch belongs to the revision that was read, also when the client names none.
    if !headers.contains_key(IF_MATCH)
        && let Ok(tag) = format!("\"{revision}\"").parse()
    {
        headers.insert(IF_MATCH, tag);
    }
    activate(&control, operator, &options, &headers, document, summary, "api").await
}

/// Activates the current revision again, so that every node reads its secrets anew.
#[utoipa::path(post, path = "/config/reload", operation_id = "reload_company", tag = "config",
    security(("token" = ["operate"])),
    responses(
        (status = 201, body = Active, headers(("ETag" = String, description = "The revision's id, in quotes."))),
        (status = 404, body = ApiError), (status = 409, body = ApiError),
    )
)]
pub(super) async fn reload(operator: Operator, ControlPlane(control): ControlPlane) -> Result<Response, ApiError> {
    let activated = control.reload(&author(operator)).await?;
    Ok(created(unrehearsed(&control, activated).await))
}

/// Returns to the revision before the active one.
#[utoipa::path(post, path = "/config/undo", operation_id = "undo_revision", tag = "config",
    security(("token" = ["operate"])),
    params(Precondition),
    responses(
        (status = 201, body = Active, headers(("ETag" = String, description = "The revision's id, in quotes."))),
        (status = 404, body = ApiError), (status = 409, body = ApiError), (status = 412, body = ApiError),
    )
)]
pub(super) async fn undo(
    operator: Operator,
    ControlPlane(control): ControlPlane,
    headers: HeaderMap,
) -> Result<Response, ApiError> {
    let (activated, undone) = control.undo(&author(operator), &expect(&headers)?).await?;
    Ok(created(Active { undone: Some(undone), ..unrehearsed(&control, activated).await }))
}

/// Keeps a revision that would be undone otherwise.
#[utoipa::path(post, path = "/config/confirm", operation_id = "confirm_revision", tag = "config",
    security(("token" = ["operate"])),
    params(Precondition),
    responses(
        (status = 200, body = Confirmed), (status = 404, body = ApiError), (status = 409, body = ApiError),
        (status = 412, body = ApiError),
    )
)]
pub(super) async fn confirm(
    operator: Operator,
    ControlPlane(control): ControlPlane,
    headers: HeaderMap,
) -> Result<Json<Confirmed>, ApiError> {
    Ok(Json(Confirmed { confirmed: control.confirm(&author(operator), &expect(&headers)?).await? }))
}

/// What activating a document would change, field by field, and its warnings.
#[utoipa::path(post, path = "/config/plan", operation_id = "plan_company", tag = "config",
    security(("token" = ["operate"])),
    request_body(content((Company = "application/json"), (inline(Raw) = "application/yaml"))),
    responses(
        (status = 200, body = company::Preview), (status = 404, body = ApiError), (status = 409, body = ApiError),
        (status = 422, body = ApiError),
    )
)]
pub(super) async fn plan(
    _operator: Operator,
    ControlPlane(control): ControlPlane,
    headers: HeaderMap,
    body: Bytes,
) -> Result<Json<company::Preview>, ApiError> {
    let body = Body::new(&headers, body);
    let (mut document, _) = body.read(&headers).await?;
    let planned = async {
        control.unmask(&mut document, None).await?;
        Ok(Json(control.plan(&document).await?))
    };
    body.place(planned.await).await
}

/// The JSON Schema of a document.
#[utoipa::path(get, path = "/config/schema", operation_id = "get_company_schema", tag = "config",
    security(("token" = ["read"])),
    responses((status = 200, body = ref("#/components/schemas/JsonSchema")))
)]
pub(super) async fn schema(_viewer: Viewer) -> Json<Value> {
    Json(company::schema())
}

/// An activation.
#[derive(Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
#[serde(deny_unknown_fields)]
pub(super) struct ActivationQuery {
    /// The revision.
    revision: String,
    /// Its epoch.
    epoch: u64,
}

/// How far an activation has come, node by node.
#[utoipa::path(get, path = "/config/rollout", operation_id = "get_rollout", tag = "config",
    security(("token" = ["read"])),
    params(ActivationQuery),
    responses((status = 200, body = Rollout), (status = 404, body = ApiError))
)]
pub(super) async fn rollout(
    _viewer: Viewer,
    ControlPlane(control): ControlPlane,
    Query(ActivationQuery { revision, epoch }): Query<ActivationQuery>,
) -> Result<Json<Rollout>, ApiError> {
    Ok(Json(control.rollout(&revision, epoch).await?))
}

/// The active revision: how far its activation has come, whether it waits for a confirmation, and where an undo returns to.
#[utoipa::path(get, path = "/config/rollout/active", operation_id = "get_active_rollout", tag = "config",
    security(("token" = ["read"])),
    responses((status = 200, body = ActiveRollout), (status = 404, body = ApiError))
)]
pub(super) async fn active_rollout(
    _viewer: Viewer,
    ControlPlane(control): ControlPlane,
) -> Result<Json<ActiveRollout>, ApiError> {
    let active = control::active_rollout(&control).await?;
    active
        .map(Json)
        .ok_or_else(|| ApiError::new(StatusCode::NOT_FOUND, "unconfigured").hint("`crewlet config apply FILE`"))
}

/// A page of a list.
#[derive(Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
#[serde(deny_unknown_fields)]
pub(super) struct Page {
    /// How many. Default: 50.
    #[serde(default, deserialize_with = "super::extract::count")]
    limit: Option<u32>,
    /// How many to skip.
    #[serde(default)]
    offset: u32,
}

/// This node's history, the newest revision first, each with its fate.
#[utoipa::path(get, path = "/config/revisions", operation_id = "list_revisions", tag = "config",
    security(("token" = ["read"])),
    params(Page),
    responses((status = 200, body = Rows))
)]
pub(super) async fn revisions(
    _viewer: Viewer,
    ControlPlane(control): ControlPlane,
    Query(page): Query<Page>,
) -> Result<Json<Rows>, ApiError> {
    // The retention bounds the list, so a large limit needs no cut.
    let (rows, total) = control.revisions(page.limit.unwrap_or(PAGE_DEFAULT), page.offset).await?;
    Ok(Json(Rows { revisions: control::with_fates(&control, rows).await?, total }))
}

/// A revision of this node's history, without credentials.
#[utoipa::path(get, path = "/config/revisions/{id}", operation_id = "get_revision", tag = "config",
    security(("token" = ["read"])),
    params(("id" = String, Path, description = "The revision.")),
    responses((status = 200, body = Revision), (status = 404, body = ApiError))
)]
pub(super) async fn revision(
    _viewer: Viewer,
    ControlPlane(control): ControlPlane,
    Path(id): Path<String>,
) -> Result<Json<Revision>, ApiError> {
    let (row, shown) = control.revision(&id).await?;
    let row = control::with_fates(&control, vec![row]).await?.remove(0);
    Ok(Json(Revision { row, document: shown.document }))
}

/// What a difference is counted from.
#[derive(Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
#[serde(deny_unknown_fields)]
pub(super) struct Against {
    /// The other revision. Default: the parent.
    against: Option<String>,
}

/// What a revision changes, as a unified diff.
#[utoipa::path(get, path = "/config/revisions/{id}/diff", operation_id = "diff_revision", tag = "config",
    security(("token" = ["read"])),
    params(("id" = String, Path, description = "The revision."), Against),
    responses(
        (status = 200, content_type = "text/plain; charset=utf-8", body = String), (status = 404, body = ApiError),
    )
)]
pub(super) async fn diff(
    _viewer: Viewer,
    ControlPlane(control): ControlPlane,
    Path(id): Path<String>,
    Query(Against { against }): Query<Against>,
) -> Result<String, ApiError> {
    Ok(control.diff(against.as_deref(), &id).await?)
}

/// Writes an earlier document as a new revision, and activates it.
#[utoipa::path(post, path = "/config/revisions/{id}/revert", operation_id = "revert_to_revision", tag = "config",
    security(("token" = ["operate"])),
    params(("id" = String, Path, description = "The revision."), Precondition),
    responses(
        (status = 201, body = Active, headers(("ETag" = String, description = "The revision's id, in quotes."))),
        (status = 404, body = ApiError), (status = 409, body = ApiError), (status = 412, body = ApiError),
        (status = 422, body = ApiError),
    )
)]
pub(super) async fn revert(
    operator: Operator,
    ControlPlane(control): ControlPlane,
    Path(id): Path<String>,
    headers: HeaderMap,
) -> Result<Response, ApiError> {
    let activated = control.revert(&id, author(operator), expect(&headers)?).await?;
    Ok(created(unrehearsed(&control, activated).await))
}

async fn activate(
    control: &Control,
    operator: Operator,
    options: &WriteOptions,
    headers: &HeaderMap,
    mut document: Value,
    summary: String,
    source: &'static str,
) -> Result<Response, ApiError> {
    let expect = expect(headers)?;
    let from = match &expect {
        Expect::Revision(from) => Some(from.as_str()),
        Expect::Any | Expect::Absent => None,
    };
    control.unmask(&mut document, from).await?;
    if options.dry_run {
        return Ok(Json(control.plan(&document).await?).into_response());
    }
    if summary.is_empty() {
        return Err(ApiError::new(StatusCode::BAD_REQUEST, "summary_required")
            .hint("say what the change is for, in the header X-Summary or the key _summary"));
    }
    if options.if_changed
        && let Some(revision) = Box::pin(control::verbs::unchanged(control, &document, &expect)).await?
    {
        return Ok((StatusCode::NO_CONTENT, [(ETAG, format!("\"{revision}\""))]).into_response());
    }
    let mut warnings = Vec::new();
    if options.rehearse {
        let rehearsed = control.rehearse(&document).await?;
        warnings.extend(rehearsed.warnings());
        let error = match rehearsed.rehearsal.outcome() {
            Outcome::Passed => None,
            Outcome::RefusedBySome => Some(ApiError::new(StatusCode::CONFLICT, "refused_by_some")),
            Outcome::RefusedByAll => Some(ApiError::new(StatusCode::CONFLICT, "refused_by_all")),
            Outcome::Unknown => Some(ApiError::new(StatusCode::SERVICE_UNAVAILABLE, "nodes_unknown")),
        };
        if let Some(error) = error {
            return Err(refused(&rehearsed.rehearsal, error));
        }
    }
    let confirm_within = options.confirm_within;
    let author = author(operator);
    let again = options.again;
    let known = false;
    let change = Change { document, summary, author, source, expect, confirm_within, again, known };
    Ok(created(active(control.activate(change).await?, warnings)))
}

fn refused(rehearsal: &Rehearsal, error: ApiError) -> ApiError {
    let nodes = rehearsal.nodes.iter().filter(|(_, verdict)| !verdict.builds());
    error
        .detail("not every node can apply this document. Nothing was activated")
        .hint("correct the nodes or the document, or activate it anyway with `--force`")
        .listing(nodes.map(|(node, verdict)| problem::of_node(node, verdict)))
}

/// The reply for an activation, with further warnings.
fn active(Activated { revision, epoch, mut warnings }: Activated, further: Vec<String>) -> Active {
    warnings.extend(further);
    Active { revision_id: revision, epoch, warnings, undone: None }
}

/// The reply for the activation of a stored revision. A secret that it needs may have been deleted since.
async fn unrehearsed(control: &Control, activated: Activated) -> Active {
    active(activated, Box::pin(control::activation_warnings(control)).await)
}

fn created(active: Active) -> Response {
    (StatusCode::CREATED, [(ETAG, format!("\"{}\"", active.revision_id))], Json(active)).into_response()
}

fn author(operator: Operator) -> Author {
    Author { name: operator.0, kind: AuthorKind::Operator }
}

/// The condition of a change, from its headers.
fn expect(headers: &HeaderMap) -> Result<Expect, ApiError> {
    let refuse = |detail| Err(ApiError::new(StatusCode::BAD_REQUEST, "bad_precondition").detail(detail));
    match (headers.get(IF_MATCH), headers.get(IF_NONE_MATCH)) {
        (None, None) => Ok(Expect::Any),
        (None, Some(tag)) if tag == "*" => Ok(Expect::Absent),
        (Some(tag), None) => match tag.to_str().ok().and_then(|tag| tag.strip_prefix('"')?.strip_suffix('"')) {
            Some(id) if !id.is_empty() && !id.contains('"') => Ok(Expect::Revision(id.to_owned())),
            _ => refuse("If-Match takes one ETag of GET /config"),
        },
        _ => refuse("give If-Match with an ETag, or If-None-Match: *, not both"),
    }
}

/// Applies a JSON merge patch.
fn merge(document: &mut Value, patch: Value) {
    let Value::Object(patch) = patch else {
        *document = patch;
        return;
    };
    if !document.is_object() {
        *document = Value::Object(serde_json::Map::new());
    }
    let Value::Object(entries) = document else { return };
    for (key, change) in patch {
        if change.is_null() {
            entries.remove(&key);
        } else {
            merge(entries.entry(key).or_insert(Value::Null), change);
        }
    }
}
