//! Messages for seats: from operators, from the senders of webhooks, and from the dead letters.
//!
//! Uses [`crewlet_agents::inbox`]. Tests: `engine/node/tests/http/deliveries.rs`.

use std::sync::Arc;

use axum::Json;
use axum::body::Bytes;
use axum::extract::{Path, Query, State};
use axum::http::header::RETRY_AFTER;
use axum::http::{HeaderMap, StatusCode};
use axum::response::{IntoResponse, Response};
use coordproto::answer::Error;
use crewlet_agents::inbox;
use crewlet_agents::inbox::intake::body::{self, BadBody};
use crewlet_agents::inbox::intake::{self, IntakeRefusal, WebhookAnswer, WebhookRequest};
use crewlet_state::applied::Applied;
use nodeproto::api::messages::{Accepted, Message};
use nodeproto::record::conversation::ConversationKey;
use nodeproto::record::delivery::Delivery;
use serde::Deserialize;
use utoipa::IntoParams;

use super::auth::{Operator, Sender};
use super::description::Raw;
use super::description::headers::Senders;
use super::{Api, ControlPlane, draining};
use crate::api_error::ApiError;
use crate::control::Control;

/// The largest webhook.
pub(super) const HOOK_BYTES_MAX: usize = body::BYTES_MAX;

/// After how many seconds a sender should try a full inbox again.
const FULL_RETRY_AFTER: &str = "30";

/// The key of a plain text.
#[derive(Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
pub(super) struct InConversation {
    /// As the field of the body.
    #[param(value_type = Option<String>)]
    conversation: Option<ConversationKey>,
}

fn refused(error: Error) -> ApiError {
    match error {
        Error::BadArgument(error) if error.what == "value" => {
            ApiError::new(StatusCode::PAYLOAD_TOO_LARGE, "too_large").detail(error.to_string())
        }
        Error::BadArgument(error) => ApiError::new(StatusCode::BAD_REQUEST, "bad_argument").detail(error.to_string()),
        Error::Unknown(unknown) => ApiError::unavailable(unknown),
    }
}

/// The reply to a sender that intake refused.
fn not_accepted(refusal: IntakeRefusal) -> Response {
    let why = refusal.to_string();
    let error = match refusal {
        IntakeRefusal::Header(_) => ApiError::new(StatusCode::BAD_REQUEST, "bad_header"),
        IntakeRefusal::Signature(_) => ApiError::new(StatusCode::UNAUTHORIZED, "bad_signature"),
        IntakeRefusal::Body(BadBody::Damaged) => ApiError::new(StatusCode::BAD_REQUEST, "bad_body"),
        IntakeRefusal::Body(BadBody::TooLarge) => ApiError::new(StatusCode::PAYLOAD_TOO_LARGE, "too_large"),
        IntakeRefusal::Body(BadBody::Encoding(_) | BadBody::Charset(_)) => {
            ApiError::new(StatusCode::UNSUPPORTED_MEDIA_TYPE, "unsupported_body")
        }
        IntakeRefusal::IdReused => ApiError::new(StatusCode::UNPROCESSABLE_ENTITY, "id_reused")
            .hint("give each message of a seat an id of its own, and repeat a request unchanged"),
        IntakeRefusal::Full(_) => {
            let full = ApiError::new(StatusCode::TOO_MANY_REQUESTS, "inbox_full").detail(why);
            return ([(RETRY_AFTER, FULL_RETRY_AFTER)], full.hint("send it again later")).into_response();
        }
        IntakeRefusal::Store(error) => return refused(error).into_response(),
    };
    error.detail(why).into_response()
}

/// Refuses to say no while a newer company may say yes.
fn check_current(control: &Control, applied: &Applied) -> Result<(), ApiError> {
    if control.target().is_some_and(|target| target.epoch > applied.epoch) {
        return Err(ApiError::company_outdated());
    }
    Ok(())
}

/// The applied company, which must have a name.
pub(super) fn check(
    control: &Control,
    has: impl Fn(&nodeproto::company::Company) -> bool,
    missing: impl FnOnce() -> ApiError,
) -> Result<Arc<Applied>, ApiError> {
    match control.deps().runtime.current() {
        None => Err(ApiError::new(StatusCode::SERVICE_UNAVAILABLE, "unconfigured")),
        Some(applied) if has(&applied.company) => Ok(applied),
        Some(applied) => {
            check_current(control, &applied)?;
            Err(missing())
        }
    }
}

/// Puts a message into a seat's inbox. Its next turn handles it.
#[utoipa::path(post, path = "/seats/{handle}/messages", operation_id = "send_message", tag = "seats",
    security(("token" = ["send"])),
    params(("handle" = String, Path, description = "The seat."), InConversation),
    request_body(content((Message = "application/json"), (inline(Raw) = "text/plain"))),
    responses(
        (status = 202, body = Accepted),
        (status = 404, body = ApiError),
        (status = 422, body = ApiError, description = "Another message has this id."),
        (status = 429, body = ApiError, description = "The inbox is full.",
            headers(("Retry-After" = u32, description = "The seconds before another try."))),
    )
)]
pub(super) async fn message(
    Sender(by): Sender,
    State(api): State<Api>,
    ControlPlane(control): ControlPlane,
    Path(handle): Path<String>,
    Query(InConversation { conversation }): Query<InConversation>,
    headers: HeaderMap,
    body: Bytes,
) -> Result<Response, ApiError> {
    if api.is_draining() {
        return Err(draining());
    }
    let applied = check(&control, |company| company.roles.contains_key(&handle), || ApiError::no_such_seat(&handle))?;
    let (mut message, warnings) = super::messages::body::read(&headers, &body, conversation.is_some())?;
    if conversation.is_some_and(|key| *message.conversation.get_or_insert_with(|| key.clone()) != key) {
        return Err(super::extract::bad_body("its `conversation` differs from the parameter"));
    }
    if message.conversation.is_none() {
        super::messages::misplaced_key::check_headers(&headers)?;
    }
    if message.conversation.is_none() && applied.company.roles[&handle].require_conversation {
        check_current(&control, &applied)?;
        let why = format!("the seat {handle} has `require_conversation`, and the message has no key");
        return Err(ApiError::new(StatusCode::BAD_REQUEST, "bad_argument")
            .detail(why)
            .hint("add `conversation` to the JSON body, or `--conversation` to the command"));
    }
    let crate::control::Dependencies { env, fleet_store, local, .. } = control.deps();
    let has_own_id = message.id.is_some();
    let id = message.id.unwrap_or_else(|| format!("msg-{:016x}", env.random()));
    intake::ids::check_unreserved(&applied.company, &handle, &id).map_err(refused)?;
    let delivery = Delivery { id, from: format!("operator:{by}"), text: message.text, at: env.wall() };
    let skips = crewlet_agents::inbox::SkipLog::new(env, fleet_store, local);
    let conversation = message.conversation.as_ref();
    let stored = Box::pin(async {
        if has_own_id {
            intake::message_with_id(fleet_store, &skips, &handle, conversation, &delivery).await
        } else {
            intake::message(fleet_store, &handle, conversation, &delivery).await
        }
    });
    let stored = api.0.storing_messages.on(fleet_store).run(env, || fleet_store.is_overloaded(), stored).await?;
    Ok(match stored {
        Ok(()) => {
            let accepted = Accepted { id: delivery.id, warnings: warnings.texts() };
            (StatusCode::ACCEPTED, warnings, Json(accepted)).into_response()
        }
        Err(refusal) => not_accepted(refusal),
    })
}

/// Stores a webhook. A node with the role `ingress` verifies its signature later. A draining node accepts webhooks too.
///
/// Slack's challenge is verified at once, and comes back with the status 200.
#[utoipa::path(post, path = "/webhooks/{integration}", operation_id = "post_webhook", tag = "webhooks",
    params(("integration" = String, Path, description = "The integration's name in the company."), Senders),
    request_body(description = "The signed bytes, with any `Content-Type`.",
        content((inline(Raw) = "text/plain"), (inline(Raw) = "application/octet-stream"))),
    responses(
        (status = 200, content_type = "text/plain; charset=utf-8", body = String, description = "Slack's challenge."),
        (status = 202),
        (status = 401, body = ApiError, description = "The signature is missing or malformed, or a token is wrong."),
        (status = 404, body = ApiError), (status = 415, body = ApiError),
        (status = 429, body = ApiError, description = "The inbox is full.",
            headers(("Retry-After" = u32, description = "The seconds before another try."))),
    )
)]
pub(super) async fn webhook(
    State(api): State<Api>,
    ControlPlane(control): ControlPlane,
    Path(integration): Path<String>,
    headers: HeaderMap,
    body: Bytes,
) -> Result<Response, ApiError> {
    let missing = || ApiError::new(StatusCode::NOT_FOUND, "no_such_integration");
    let applied = check(&control, |company| company.integrations.contains_key(&integration), missing)?;
    let crate::control::Dependencies { env, fleet_store, .. } = control.deps();
    let request = WebhookRequest { integration: &integration, headers: &headers, body: &body };
    let stored = Box::pin(intake::webhook(env, fleet_store, &applied, request));
    Ok(match api.0.storing_webhooks.on(fleet_store).run(env, || fleet_store.is_overloaded(), stored).await? {
        Ok(WebhookAnswer::Stored) => StatusCode::ACCEPTED.into_response(),
        Ok(WebhookAnswer::Challenge(challenge)) => challenge.into_response(),
        Err(refusal @ IntakeRefusal::Signature(_)) => {
            // The newer company may have another scheme or secret.
            check_current(&control, &applied)?;
            not_accepted(refusal)
        }
        Err(refusal) => not_accepted(refusal),
    })
}

/// Puts a dead letter back into the inbox of its seat.
#[utoipa::path(post, path = "/dead-letters/{handle}/{id}/replay", operation_id = "replay_dead_letter", tag = "seats",
    security(("token" = ["operate"])),
    params(
        ("handle" = String, Path, description = "The seat."),
        ("id" = String, Path, description = "The delivery's id."),
    ),
    responses((status = 202), (status = 404, body = ApiError), (status = 409, body = ApiError))
)]
pub(super) async fn replay(
    _operator: Operator,
    State(api): State<Api>,
    ControlPlane(control): ControlPlane,
    Path((handle, id)): Path<(String, String)>,
) -> Result<StatusCode, ApiError> {
    if api.is_draining() {
        return Err(draining());
    }
    let fleet_store = &control.deps().fleet_store;
    // The seat would remove the replayed delivery without a turn.
    if let Some(outcome) = fleet_store.outcomes().outcome(&handle, &id).await.map_err(refused)?
        && fleet_store.inbox().dead_letter(&handle, &id).await.map_err(refused)?.is_some()
    {
        let why = format!("a later delivery with this id has the outcome {}", outcome.end);
        let hint = "send its text with a new id; `crewlet seats drop` removes the dead letter";
        return Err(ApiError::new(StatusCode::CONFLICT, "id_has_ended").detail(why).hint(hint));
    }
    match inbox::replay(fleet_store, &handle, &id).await.map_err(refused)? {
        true => Ok(StatusCode::ACCEPTED),
        false => {
            Err(ApiError::new(StatusCode::NOT_FOUND, "no_such_dead_letter")
                .hint("`crewlet seats dead-letters` lists them"))
        }
    }
}
