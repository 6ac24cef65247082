//! The conversation of a seat, what waits for it, and its dead letters.
//!
//! Uses [`crewlet_agents::inbox`] and the seat's history. Tests: `engine/node/tests/node/run/answers.rs`.

use axum::Json;
use axum::extract::{Path, Query, State};
use coordproto::answer::Error;
use coordproto::record::status::cut;
use crewlet_agents::inbox::{self, Found};
use futures_util::future::try_join_all;
use nodeproto::api::seats::{DeadRow, SeatLog, WaitingRow};
use nodeproto::record::delivery::Delivery;
use nodeproto::record::outcome::End;
use serde::Deserialize;
use utoipa::IntoParams;

use super::{check_seat, refused, why};
use crate::control::Control;
use crate::http::auth::{Denied, Operator, Viewer};
use crate::http::extract::{self, Warnings};
use crate::http::{Api, ApiError, ControlPlane};

/// How many waiting deliveries and dead letters are listed by default, and at most.
const LISTED: (usize, usize) = (20, 100);

/// How much of a waiting delivery's text is shown.
const TEXT_BYTES_MAX: usize = 200;

/// The size of the lists.
#[derive(Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
#[serde(deny_unknown_fields)]
pub(in crate::http) struct Limit {
    /// How many waiting deliveries and dead letters to list: 20 by default, from 1 to 100.
    #[serde(default, deserialize_with = "extract::count")]
    limit: Option<usize>,
}

/// The conversation of a seat, the deliveries that wait with their reasons, and its dead letters. It always needs a token.
#[utoipa::path(get, path = "/seats/{handle}/log", operation_id = "get_seat_log", tag = "seats",
    security(("token" = ["read"])),
    params(("handle" = String, Path, description = "The seat."), Limit),
    responses((status = 200, body = SeatLog), (status = 404, body = ApiError))
)]
pub(in crate::http) async fn show(
    _viewer: Viewer,
    operator: Result<Operator, Denied>,
    State(api): State<Api>,
    ControlPlane(control): ControlPlane,
    Path(handle): Path<String>,
    Query(Limit { limit }): Query<Limit>,
) -> Result<(Warnings, Json<SeatLog>), ApiError> {
    let mut warnings = Warnings::default();
    let limit = warnings.within("limit", limit.unwrap_or(LISTED.0), 1..=LISTED.1);
    let mut log = api.while_connected(Box::pin(read(&control, &handle, limit))).await?.map_err(refused)?;
    if operator.is_err() {
        log.calls.clear();
    }
    if log.exchanges.is_empty() && log.waiting.is_empty() && log.dead_letter_count == 0 {
        check_seat(&control, &handle)?;
    }
    Ok((warnings, Json(log)))
}

/// As [`show`], without tool calls: readers of all scopes share the views of the stream.
pub(in crate::http) async fn log(
    viewer: Viewer,
    api: State<Api>,
    fleet_store: ControlPlane,
    handle: Path<String>,
    limit: Query<Limit>,
) -> Result<(Warnings, Json<SeatLog>), ApiError> {
    show(viewer, Err(Denied::NoToken), api, fleet_store, handle, limit).await
}

async fn read(control: &Control, seat: &str, limit: usize) -> Result<SeatLog, Error> {
    let fleet_store = &control.deps().fleet_store;
    // The inbox comes first: a turn that ends meanwhile then shows twice, and is never missing.
    let rows = fleet_store.inbox().waiting(seat, limit).await?;
    let (waiting, waiting_count) = if rows.is_empty() {
        (Vec::new(), Some(0))
    } else {
        let count = fleet_store.inbox().waiting_count(seat).await?;
        let state = why::read_seat(control, seat).await;
        let row = |Delivery { id, from, text, at }, conversation| {
            let text = cut(&text, TEXT_BYTES_MAX).into_owned();
            let waiting = why::of_delivery(&state, &id);
            WaitingRow { id, from, at, text, waiting, conversation }
        };
        (rows.into_iter().map(|letter| row(letter.record.delivery, letter.record.conversation)).collect(), count)
    };
    let history = fleet_store.histories().get((seat, None)).await?;
    let (exchanges, calls) = history.map(|row| (row.record.exchanges, row.record.calls)).unwrap_or_default();
    let mut dead = fleet_store.inbox().dead_ids(seat).await?;
    let dead_letter_count = dead.len();
    dead.truncate(limit);
    let letters = dead.into_iter().map(|id| async move {
        Ok::<_, Error>(match inbox::find(fleet_store, seat, &id).await? {
            Found::Ended(outcome) if outcome.end == End::DeadLetter => {
                Some(DeadRow { id, given_up_at: outcome.at, error: outcome.error, conversation: outcome.conversation })
            }
            // It was replayed or dropped just now.
            _ => None,
        })
    });
    Ok(SeatLog {
        seat: seat.to_owned(),
        exchanges,
        calls,
        waiting,
        waiting_count,
        dead_letters: try_join_all(letters).await?.into_iter().flatten().collect(),
        dead_letter_count,
    })
}
