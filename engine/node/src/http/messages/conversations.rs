//! Lists, shows and erases conversations.
//!
//! Uses the slot `histories`. Tests: `engine/node/tests/node/together/desk.rs`.

use axum::Json;
use axum::extract::{Path, Query, State};
use axum::http::StatusCode;
use crewlet_agents::inbox;
use engine::failover::{self, confirm_absence};
use nodeproto::api::messages::{ConversationLog, ConversationRow, Conversations, Erased};
use nodeproto::record::conversation::ConversationKey;
use nodeproto::record::history::History;
use serde::Deserialize;
use utoipa::IntoParams;

use super::{check_seat, refused};
use crate::http::auth::{Denied, Operator, Viewer};
use crate::http::extract::{self, Warnings};
use crate::http::store::store_of;
use crate::http::{Api, ApiError, ControlPlane};

/// The most conversations of a page.
const PAGE_MAX: usize = 100;

/// Selects a page.
#[derive(Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
#[serde(deny_unknown_fields)]
pub(in crate::http) struct Paging {
    /// The length of the page, from 1 to 100. 100 by default. Erased conversations make it shorter or empty: go on until `next` is null.
    #[serde(default, deserialize_with = "extract::count")]
    limit: Option<usize>,
    /// `next` of the page before, or any text that the keys must follow.
    after: Option<String>,
}

/// Selects what to erase.
#[derive(Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
pub(in crate::http) struct Extent {
    /// Also erases its waiting deliveries, asks, dead letters and replies. Repeat the request while the answer says `more`.
    #[serde(default)]
    all: bool,
}

fn key(text: &str) -> Result<ConversationKey, ApiError> {
    text.parse::<ConversationKey>().map_err(|bad| refused(bad.into()))
}

/// The conversations in which a seat has ended a turn. It always needs a token.
#[utoipa::path(get, path = "/seats/{handle}/conversations", operation_id = "list_conversations", tag = "seats",
    security(("token" = ["read"])),
    params(("handle" = String, Path, description = "The seat."), Paging),
    responses((status = 200, body = Conversations), (status = 404, body = ApiError))
)]
pub(in crate::http) async fn list(
    _viewer: Viewer,
    State(api): State<Api>,
    ControlPlane(control): ControlPlane,
    Path(seat): Path<String>,
    Query(Paging { limit, after }): Query<Paging>,
) -> Result<(Warnings, Json<Conversations>), ApiError> {
    let after = after.unwrap_or_default();
    let mut warnings = Warnings::default();
    let limit = warnings.within("limit", limit.unwrap_or(PAGE_MAX), 1..=PAGE_MAX);
    let page = Box::pin(store_of(&api)?.histories().conversations(&seat, &after, limit)).await;
    let page = page.map_err(refused)?;
    if page.histories.is_empty() && page.next.is_none() {
        check_seat(&control, &seat)?;
    }
    let row = |history: History| {
        let conversation = history.conversation;
        let exchanges = history.exchanges.len();
        let last_at = history.exchanges.last()?.at;
        Some(ConversationRow { conversation: conversation?.to_string(), exchanges, last_at })
    };
    let conversations = page.histories.into_iter().filter_map(row).collect();
    Ok((warnings, Json(Conversations { conversations, next: page.next })))
}

/// A seat's history of one conversation. It always needs a token, and its tool calls need the scope `operate`.
#[utoipa::path(get, path = "/seats/{handle}/conversations/{key}", operation_id = "get_conversation", tag = "seats",
    security(("token" = ["read"])),
    params(
        ("handle" = String, Path, description = "The seat."),
        ("key" = String, Path, description = "The conversation's key."),
    ),
    responses((status = 200, body = ConversationLog), (status = 404, body = ApiError))
)]
pub(in crate::http) async fn show(
    _viewer: Viewer,
    operator: Result<Operator, Denied>,
    State(api): State<Api>,
    ControlPlane(control): ControlPlane,
    Path((seat, conversation)): Path<(String, String)>,
) -> Result<Json<ConversationLog>, ApiError> {
    let fleet_store = store_of(&api)?;
    let key = key(&conversation)?;
    let read = || async { fleet_store.histories().get((&seat, Some(&key))).await };
    let Some(row) = Box::pin(confirm_absence(read)).await.map_err(refused)? else {
        check_seat(&control, &seat)?;
        return Err(ApiError::new(StatusCode::NOT_FOUND, "no_such_conversation")
            .detail(format!("the seat {seat} has no conversation {conversation:?}"))
            .hint("a history begins when its first turn ends, and expires 90 days after its last one"));
    };
    let calls = if operator.is_ok() { row.record.calls } else { Vec::new() };
    Ok(Json(ConversationLog { seat, conversation, exchanges: row.record.exchanges, calls }))
}

/// Erases what all seats remember of a conversation. Without `all`, its waiting deliveries, dead letters and outcomes stay.
#[utoipa::path(delete, path = "/conversations/{key}", operation_id = "erase_conversation", tag = "seats",
    security(("token" = ["operate"])),
    params(("key" = String, Path, description = "The conversation's key."), Extent),
    responses((status = 200, body = Erased))
)]
pub(in crate::http) async fn erase(
    Operator(by): Operator,
    State(api): State<Api>,
    _connected: ControlPlane,
    Path(conversation): Path<String>,
    Query(Extent { all }): Query<Extent>,
) -> Result<Json<Erased>, ApiError> {
    let fleet_store = store_of(&api)?;
    let key = key(&conversation)?;
    let erased = if all {
        api.while_connected(failover::wait(&api.0.env, Box::pin(inbox::erase_all(&api.0.env, &fleet_store, &key))))
            .await?
    } else {
        let seats = Box::pin(async { fleet_store.conversations().erase(&key).await });
        failover::wait(&api.0.env, seats).await.map(|seats| Erased { seats, all: None })
    };
    let erased = erased.map_err(refused)?;
    tracing::info!(by, seats = erased.seats.len(), all, "conversation_erased");
    Ok(Json(erased))
}
