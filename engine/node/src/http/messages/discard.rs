//! Drops waiting deliveries and dead letters. One request works for a bounded time, and names the ids that are left.
//!
//! Uses [`crewlet_agents::inbox`]. Tests: in this file, and `engine/node/tests/http/messages.rs`.

use std::collections::BTreeSet;
use std::time::Duration;

use axum::Json;
use axum::extract::{Path, State};
use axum::http::StatusCode;
use coordproto::answer::Error;
use coordproto::record::keyed::KeyedRecord;
use crewlet_agents::inbox;
use engine::env::{Env, Instant};
use futures_util::stream::{FuturesUnordered, StreamExt};
use nodeproto::api::messages::{Dropped, Selection};
use nodeproto::record::delivery::Waiting;

use super::{check_seat, refused};
use crate::control::Control;
use crate::http::auth::Operator;
use crate::http::extract::JsonBody;
use crate::http::{Api, ApiError, ControlPlane};

/// The most drops at once. Each needs a quorum, and renewals share the brokers.
const AT_ONCE: usize = 16;

/// How long a request begins further drops, and how long the last ones may then take.
const BEGIN_WITHIN: Duration = Duration::from_secs(10);
const END_WITHIN: Duration = Duration::from_secs(10);

/// Drops waiting deliveries and dead letters. The work is complete only if `left` is empty. A running turn is not stopped.
#[utoipa::path(post, path = "/seats/{handle}/drop", operation_id = "drop_deliveries", tag = "seats",
    security(("token" = ["operate"])),
    params(("handle" = String, Path, description = "The seat.")),
    request_body = Selection,
    responses((status = 200, body = Dropped), (status = 404, body = ApiError))
)]
pub(in crate::http) async fn discard(
    Operator(by): Operator,
    State(api): State<Api>,
    ControlPlane(control): ControlPlane,
    Path(handle): Path<String>,
    JsonBody(selection): JsonBody<Selection>,
) -> Result<Json<Dropped>, ApiError> {
    if selection.ids.is_empty() && !selection.waiting && !selection.dead_letters {
        let why = "name `ids`, or set `waiting` or `dead_letters`";
        return Err(ApiError::new(StatusCode::BAD_REQUEST, "bad_request").detail(why));
    }
    let env = &control.deps().env;
    let fleet_store = &control.deps().fleet_store;
    let seat = &*handle;
    let by = &*by;
    let until = env.now() + BEGIN_WITHIN;
    let work = async {
        let ids = select(&control, seat, selection).await?;
        let one = |id: String| Box::pin(async move { inbox::discard(env, fleet_store, seat, &id, by).await });
        Ok::<_, Error>(each(env, ids, until, one).await)
    };
    let result = api.while_connected(Box::pin(work)).await?.map_err(refused)?;
    if result.dropped > 0 {
        tracing::info!(seat, by, dropped = result.dropped, left = result.left.len(), "deliveries_dropped");
    } else if result.left.is_empty() {
        check_seat(&control, seat)?;
    }
    Ok(Json(result))
}

/// The selected ids, each once. An invalid one refuses the request before anything is dropped.
async fn select(control: &Control, seat: &str, selection: Selection) -> Result<Vec<String>, Error> {
    let fleet_store = &control.deps().fleet_store;
    let Selection { mut ids, waiting, dead_letters } = selection;
    for id in &ids {
        Waiting::key_of((seat, id))?;
    }
    if waiting {
        ids.extend(fleet_store.inbox().waiting_ids(seat).await?);
    }
    if dead_letters {
        ids.extend(fleet_store.inbox().dead_ids(seat).await?);
    }
    let mut seen = BTreeSet::new();
    ids.retain(|id| seen.insert(id.clone()));
    Ok(ids)
}

/// Drops the ids in their order. After `until`, or after an unknown, it begins no further drop.
async fn each<F: Future<Output = Result<bool, Error>>>(
    env: &Env,
    ids: Vec<String>,
    until: Instant,
    discard: impl Fn(String) -> F,
) -> Dropped {
    let mut result = Dropped::default();
    let mut is_settled = vec![false; ids.len()];
    let mut running = FuturesUnordered::new();
    let mut next = 0;
    loop {
        while next < ids.len() && running.len() < AT_ONCE && result.error.is_none() && env.now() < until {
            let nth = next;
            let discarding = discard(ids[next].clone());
            running.push(async move { (nth, discarding.await) });
            next += 1;
        }
        match env.within(until + END_WITHIN, running.next()).await {
            Ok(Some((nth, Ok(was_there)))) => {
                is_settled[nth] = true;
                if was_there {
                    result.dropped += 1;
                } else {
                    result.absent.push(ids[nth].clone());
                }
            }
            Ok(Some((_, Err(error)))) => result.error = Some(error.to_string()),
            Ok(None) => break,
            Err(_) => {
                result.error = Some("the store did not answer in time".to_owned());
                break;
            }
        }
    }
    result.left = ids.into_iter().zip(is_settled).filter(|(_, is_settled)| !is_settled).map(|(id, _)| id).collect();
    result
}

#[cfg(test)]
mod tests {
    use coordproto::answer::{Cause, Unknown};

    use super::*;

    fn ids(count: usize) -> Vec<String> {
        (0..count).map(|nth| nth.to_string()).collect()
    }

    #[tokio::test(start_paused = true)]
    async fn drop_of_more_than_fits_the_time_names_the_rest() {
        let env = &Env::seeded(1);
        let slow = |id: String| async move {
            env.sleep(Duration::from_secs(1)).await;
            Ok(id != "3")
        };
        let result = each(env, ids(30_000), env.now() + BEGIN_WITHIN, slow).await;
        assert_eq!((result.dropped, result.absent, result.error), (10 * AT_ONCE - 1, vec!["3".to_owned()], None));
        assert_eq!(result.left, ids(30_000)[10 * AT_ONCE..]);
    }

    #[tokio::test(start_paused = true)]
    async fn drop_without_an_answer_is_left_and_never_absent() {
        let env = &Env::seeded(1);
        let faulty = |id: String| async move {
            match &*id {
                "1" => Err(Unknown::settled("drop", "1", Cause::Timeout).into()),
                "2" => std::future::pending().await,
                _ => Ok(true),
            }
        };
        let result = each(env, ids(4), env.now() + BEGIN_WITHIN, faulty).await;
        assert_eq!((result.dropped, result.absent.len(), result.error.is_some()), (2, 0, true));
        assert_eq!(result.left, ["1", "2"]);
    }
}
