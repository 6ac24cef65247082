//! `GET /events/stream`: this node's events and the views of the operators' routes, as server-sent events.
//!
//! One task for each client takes the next message only when the connection has room, so a slow client gets the newest view.
//! Uses [`crate::http::services::views`] and the cursors of [`crewlet_state::database`]. Tests: `engine/node/tests/node/live.rs`.

mod events;
pub(crate) mod message;
mod readings;
pub(crate) mod replies;
mod view;

use std::convert::Infallible;
use std::future::pending;
use std::sync::Arc;
use std::time::Duration;

use axum::Extension;
use axum::body::{Body, Bytes};
use axum::extract::{Query, State};
use axum::http::header::{CACHE_CONTROL, CONNECTION, CONTENT_TYPE, HeaderName};
use axum::http::{HeaderMap, StatusCode};
use axum::response::{IntoResponse, Response};
use coordproto::record::status::cut;
use engine::env::Env;
use engine::tasks;
use futures_util::StreamExt;
use futures_util::stream::{self, BoxStream};
use serde::Deserialize;
use serde::de::IntoDeserializer;
use tokio::sync::{Semaphore, mpsc};
use utoipa::IntoParams;

use self::message::Frame;
use self::readings::Readings;
use super::auth::{Caller, Denied, Reader, Viewer};
use super::server::Peer;
use super::{Api, ApiError};
use crate::http::stream::replies::{Message, Name, Refusal, Why};

/// The most streams at once. They take no place of another request.
const STREAMS_MAX: usize = 64;
/// How many of them anonymous readers may hold. A stream has no end, so they could otherwise lock the operators out.
const ANONYMOUS_STREAMS_MAX: usize = 32;
/// How long a client may read nothing while the connection's buffers are full.
const STALLED_MAX: Duration = Duration::from_secs(60);
/// The longest silence of a stream. Proxies and clients take a longer one for a lost connection.
const COMMENT_AFTER: Duration = Duration::from_secs(4);

/// The header with which a client resumes.
pub(crate) const LAST_EVENT_ID: HeaderName = HeaderName::from_static("last-event-id");

/// What the streams of a node share.
#[derive(Clone)]
pub(super) struct Streams {
    places: Arc<Semaphore>,
    anonymous_places: Arc<Semaphore>,
    readings: Readings,
}

impl Streams {
    pub(super) fn new(api: &Api) -> Streams {
        let [places, anonymous_places] = [STREAMS_MAX, ANONYMOUS_STREAMS_MAX].map(Semaphore::new).map(Arc::new);
        Streams { places, anonymous_places, readings: Readings::new(api) }
    }
}

/// Selects what a stream sends.
#[derive(Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
#[serde(deny_unknown_fields)]
pub(super) struct Selection {
    /// Views, with commas between them: `health`, `fleet`, `budgets`, `rollout`, `changes`, `dead_letters`.
    views: Option<String>,
    /// Adds the views `seat` and `seat_log` of the seat with this handle.
    seat: Option<String>,
    /// Only events of this type.
    #[serde(rename = "type")]
    kind: Option<String>,
    /// Only events of this node.
    source: Option<String>,
}

impl Selection {
    fn names(&self) -> Result<Vec<Name>, ApiError> {
        let refuse = |why: String| ApiError::new(StatusCode::BAD_REQUEST, "bad_request").detail(cut(&why, 300));
        let mut names = Vec::new();
        for text in self.views.iter().flat_map(|views| views.split(',')).map(str::trim).filter(|text| !text.is_empty())
        {
            let name: Result<Name, serde::de::value::Error> = Name::deserialize(text.into_deserializer());
            names.push(name.map_err(|error| refuse(format!("views: {error}")))?);
        }
        match self.seat.as_deref() {
            Some("") => return Err(refuse("seat: the handle is empty".to_owned())),
            Some(_) => names.extend([Name::Seat, Name::SeatLog]),
            None if names.iter().any(|name| name.is_of_a_seat()) => {
                return Err(refuse("views: `seat` and `seat_log` need the parameter `seat`".to_owned()));
            }
            None => {}
        }
        names.sort_unstable();
        names.dedup();
        Ok(names)
    }
}

/// This node's new events and the chosen views, as server-sent events. The stream ends when the node stops, or revokes its token.
#[utoipa::path(
    get,
    path = "/events/stream",
    operation_id = "stream_events",
    tag = "events",
    security((), ("token" = ["read"])),
    params(Selection, ("Last-Event-ID" = Option<String>, Header, description = "The last `id` of an earlier stream.")),
    responses(
        (status = 200, description = "Messages without an end. The `data` of each is JSON.",
            content_type = "text/event-stream", body = Message),
        (status = 503, description = "The node has reached its limit of streams.", body = ApiError)
    )
)]
pub(super) async fn stream(
    (reader, viewer, caller): (Reader, Result<Viewer, Denied>, Caller),
    State(api): State<Api>,
    Extension(Streams { places, anonymous_places, readings }): Extension<Streams>,
    peer: Option<Extension<Peer>>,
    Query(selection): Query<Selection>,
    headers: HeaderMap,
) -> Result<Response, ApiError> {
    let names = selection.names()?;
    super::audit::admit(&reader, selection.kind.as_deref())?;
    let busy = |what: String| {
        let why = format!("the node has reached its limit of {what} at once");
        ApiError::new(StatusCode::SERVICE_UNAVAILABLE, "busy").detail(why).hint("try again in a moment")
    };
    let anonymous = (!reader.has_token()).then(|| anonymous_places.try_acquire_owned()).transpose();
    let anonymous = anonymous.map_err(|_| busy(format!("{ANONYMOUS_STREAMS_MAX} anonymous streams")))?;
    let place = (places.try_acquire_owned().map_err(|_| busy(format!("{STREAMS_MAX} streams")))?, anonymous);
    let denied = match viewer {
        Ok(Viewer) => None,
        Err(denied) => Some(Refusal::of(denied.into_response()).await),
    };
    let Selection { seat, kind, source, .. } = selection;
    let last = headers.get(LAST_EVENT_ID).map(|id| String::from_utf8_lossy(id.as_bytes()).into_owned());
    let env = api.0.env.clone();
    let mut sources = vec![events::frames(api.clone(), last.as_deref(), events::Filter { kind, source })];
    for name in names {
        sources.push(match denied.as_ref().filter(|_| name.needs_token()) {
            Some(refusal) => view::denied(&env, name, refusal),
            None => {
                let watch = readings.watch(name, seat.as_deref().unwrap_or_default());
                let watch =
                    watch.ok_or_else(|| busy(format!("{} views of seats", crate::http::services::views::VIEWS_MAX)))?;
                view::frames(env.clone(), name, watch, reader.has_token())
            }
        });
    }

    let (sender, receiver) = mpsc::channel(1);
    let feeding = tasks::spawn(feed(api, caller, stream::select_all(sources).boxed(), sender, peer.map(|peer| peer.0)));
    // The body owns the task and the place, so both end with the connection.
    let frames =
        stream::unfold((receiver, feeding, place), |mut held| async move { Some((held.0.recv().await?, held)) });
    let body = Body::from_stream(frames.flat_map(stream::iter).map(Ok::<Bytes, Infallible>));
    let headers = [
        (CONTENT_TYPE, "text/event-stream"),
        (CACHE_CONTROL, "no-store, no-transform"),
        // The end of a stream cuts its connection, which must carry no later request.
        (CONNECTION, "close"),
        // Without it, nginx collects the messages.
        (HeaderName::from_static("x-accel-buffering"), "no"),
    ];
    Ok((headers, body).into_response())
}

/// Sends frames until the node stops, a reload takes the caller's rights, or the client stalls.
async fn feed(
    api: Api,
    caller: Caller,
    frames: BoxStream<'static, Frame>,
    sender: mpsc::Sender<Frame>,
    peer: Option<Peer>,
) {
    let disconnected = async {
        api.until_connected(true).await;
        api.until_connected(false).await;
    };
    let server_stops = async {
        match &peer {
            Some(peer) => peer.server_stops().await,
            None => pending().await,
        }
    };
    let end = async {
        tokio::select! {
            () = disconnected => "the node stops",
            () = server_stops => "the node stops",
            () = caller.until_revoked(&api) => "the node has revoked or changed the rights of this reader",
        }
    };
    pump(&api.0.env, frames, sender, end, || peer.iter().for_each(Peer::cut_off)).await;
}

/// Moves frames to the connection until `end` gives its reason. It calls `cut_off` for a client that cannot take the last message.
async fn pump(
    env: &Env,
    mut frames: BoxStream<'static, Frame>,
    sender: mpsc::Sender<Frame>,
    end: impl Future<Output = &'static str>,
    cut_off: impl FnOnce(),
) {
    let send = async {
        // The first frame also takes the reply's headers through a proxy.
        let mut wait = Duration::ZERO;
        while let Ok(Ok(room)) = env.within(env.now() + STALLED_MAX, sender.reserve()).await {
            let next = env.within(env.now() + wait, frames.next()).await;
            room.send(next.ok().flatten().unwrap_or_else(message::comment));
            wait = COMMENT_AFTER;
        }
    };
    let last = tokio::select! {
        // No frame may follow a revocation.
        biased;
        why = end => Some(Message::End(Why { why: why.to_owned() }).frame(None)),
        () = send => None,
    };
    // The connection stays for a moment, in which a client that reads gets the last message.
    cut_off();
    if let Some(last) = last {
        let _gone = sender.send(last).await;
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicBool, Ordering};

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn stream_of_a_client_that_reads_nothing_is_cut_off_at_its_limit() {
        let (env, (sender, receiver), is_cut) = (Env::seeded(1), mpsc::channel(1), AtomicBool::new(false));
        let began = env.now();
        let frames = stream::repeat_with(message::comment).boxed();
        pump(&env, frames, sender, pending(), || is_cut.store(true, Ordering::Relaxed)).await;
        assert_eq!((env.now().since(began).as_secs(), is_cut.into_inner(), receiver.len()), (60, true, 1));
    }

    #[tokio::test(start_paused = true)]
    async fn stream_without_messages_sends_comments_and_outlives_the_limit() {
        let (env, (sender, mut receiver)) = (Env::seeded(1), mpsc::channel(1));
        let began = env.now();
        let read = async {
            let mut frames = Vec::new();
            while let Some(frame) = receiver.recv().await {
                let frame: Frame = frame;
                frames.push((env.now().since(began).as_secs(), String::from_utf8(frame.concat()).unwrap()));
            }
            frames
        };
        let end = async {
            env.sleep(Duration::from_secs(122)).await;
            "the node stops"
        };
        let ((), mut frames) = tokio::join!(pump(&env, stream::pending().boxed(), sender, end, || ()), read);
        assert_eq!(frames.pop(), Some((122, "event: end\ndata: {\"why\":\"the node stops\"}\n\n".to_owned())));
        assert_eq!(frames, Vec::from_iter((0..=120).step_by(4).map(|at| (at, ":\n\n".to_owned()))));
    }
}
