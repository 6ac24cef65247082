//! What each view reads: the handler of its route, called once for all clients.
//!
//! Uses [`crate::http::services::views`] and the routes. Tests: `engine/node/tests/node/live/views.rs`.

use std::panic::AssertUnwindSafe;
use std::time::Duration;

use axum::Json;
use axum::body::Bytes;
use axum::extract::{Path, Query, State};
use axum::http::{StatusCode, Uri};
use axum::response::{IntoResponse, Response};
use crewlet_cluster::status;
use futures_util::FutureExt;
use nodeproto::api::fleet::Margin;
use nodeproto::fault::Kind;
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::http::auth::{Reader, Viewer};
use crate::http::services::views::{Content, PAUSE, Views, Watch};
use crate::http::stream::replies::{Name, Refusal};
use crate::http::{Api, ApiError, ControlPlane, config, dead_letters, fleet, messages, probes};

/// The pause of the margin, which asks every member, and of the dead letters, which are read one by one.
const COSTLY_PAUSE: Duration = Duration::from_secs(10);
/// How long a reading of the fleet waits for the first margin.
const FIRST_MARGIN_WITHIN: Duration = Duration::from_secs(1);

impl Refusal {
    /// Reads a route's error response.
    pub(super) async fn of(response: Response) -> Refusal {
        let status = response.status();
        let body = axum::body::to_bytes(response.into_body(), usize::MAX).await.unwrap_or_default();
        let body = serde_json::from_slice(&body).unwrap_or_else(|_| ApiError::new(status, "internal_error"));
        Refusal { status: status.as_u16(), body }
    }
}

impl PartialEq for Refusal {
    fn eq(&self, other: &Refusal) -> bool {
        json(self) == json(other)
    }
}

/// What a route replied.
#[derive(PartialEq)]
pub(super) enum Reply {
    /// JSON texts. `anonymous` is what a reader without a token gets, if that differs.
    Value {
        value: Bytes,
        anonymous: Option<Bytes>,
    },
    Refused(Refusal),
}

impl Reply {
    fn of(Json(value): Json<impl Serialize>) -> Reply {
        Reply::Value { value: json(&value), anonymous: None }
    }

    fn redacted<T: Serialize>(mut value: T, redact: fn(&Reader, &mut T)) -> Reply {
        let whole = json(&value);
        redact(&Reader::ANONYMOUS, &mut value);
        let anonymous = Some(json(&value)).filter(|anonymous| *anonymous != whole);
        Reply::Value { value: whole, anonymous }
    }
}

impl Content for Reply {
    fn bytes(&self) -> Option<usize> {
        match self {
            Reply::Value { value, .. } => Some(value.len()),
            Reply::Refused(_) => None,
        }
    }

    fn late() -> Reply {
        let body = ApiError::unavailable("the coordination store has not answered in time");
        Reply::Refused(Refusal { status: StatusCode::SERVICE_UNAVAILABLE.as_u16(), body })
    }
}

/// The margin, or why it is unknown.
type MarginReading = Result<Margin, String>;

impl Content for MarginReading {
    fn bytes(&self) -> Option<usize> {
        self.as_ref().ok().map(|margin| json(margin).len())
    }

    fn late() -> MarginReading {
        Err("the members have not answered in time".to_owned())
    }
}

/// The views of a node. Those of seats are apart, so that their limit cannot keep a client from the others.
#[derive(Clone)]
pub(super) struct Readings {
    api: Api,
    of_fleet: Views<(Name, String), Reply>,
    of_seats: Views<(Name, String), Reply>,
    margin: Views<(), MarginReading>,
}

impl Readings {
    pub(super) fn new(api: &Api) -> Readings {
        let env = || api.0.env.clone();
        Readings {
            api: api.clone(),
            of_fleet: Views::new(env()),
            of_seats: Views::new(env()),
            margin: Views::new(env()),
        }
    }

    /// Watches a view. `None` if the node reads too many views of seats.
    pub(super) fn watch(&self, name: Name, seat: &str) -> Option<Watch<Reply>> {
        let (views, seat) = if name.is_of_a_seat() { (&self.of_seats, seat) } else { (&self.of_fleet, "") };
        let pause = if name == Name::DeadLetters { COSTLY_PAUSE } else { PAUSE };
        let margin = (name == Name::Fleet).then(|| self.watch_margin()).flatten();
        let api = self.api.clone();
        let seat = seat.to_owned();
        views.watch((name, seat.clone()), pause, move || reply(api.clone(), name, seat.clone(), margin.clone()))
    }

    fn watch_margin(&self) -> Option<Watch<MarginReading>> {
        let api = self.api.clone();
        self.margin.watch((), COSTLY_PAUSE, move || read_margin(api.clone()))
    }
}

async fn reply(api: Api, name: Name, seat: String, margin: Option<Watch<MarginReading>>) -> Reply {
    match guarded(Box::pin(call(&api, name, seat, margin))).await {
        Ok(reply) => reply,
        Err(error) => Reply::Refused(Refusal::of(error.into_response()).await),
    }
}

/// Turns a panic into an error, as the router does. Otherwise the view would never be read again.
async fn guarded<T>(read: impl Future<Output = Result<T, ApiError>>) -> Result<T, ApiError> {
    let read = AssertUnwindSafe(read).catch_unwind().await;
    read.unwrap_or_else(|_| Err(ApiError::new(StatusCode::INTERNAL_SERVER_ERROR, "internal_error")))
}

async fn call(api: &Api, name: Name, seat: String, margin: Option<Watch<MarginReading>>) -> Result<Reply, ApiError> {
    let reader = Reader::WITH_TOKEN;
    let state = State(api.clone());
    let fleet_store = ControlPlane::of(api);
    // A leader that is cut off answers for up to 20 s more, with leases that seem to have ended.
    let lost = api.faults().all().into_iter().find(|fault| fault.kind == Kind::NoQuorum);
    if let Some(lost) = lost.filter(|_| name != Name::Health) {
        return Err(ApiError::unavailable(format!("{}: {}", lost.kind.name(), lost.detail)));
    }
    Ok(match name {
        Name::Health => Reply::of(probes::health(state).await),
        Name::Fleet => {
            let Json(mut report) = fleet::fleet(reader, state, fleet_store?, query("/")).await?;
            let margin = newest_margin(api, margin).await;
            crewlet_cluster::status::fleet::add_margin(&mut report, margin, &crate::http::store::store_of(api)?);
            Reply::redacted(report, fleet::redact_fleet)
        }
        Name::Budgets => Reply::of(fleet::budgets(reader, fleet_store?).await?),
        Name::Rollout => Reply::of(config::active_rollout(Viewer, fleet_store?).await?),
        Name::Changes => Reply::of(fleet::changes(reader, state, fleet_store?, query("/?since=1d")).await?),
        Name::DeadLetters => Reply::of(dead_letters::dead_letters(Viewer, fleet_store?, query("/?limit=100")).await?.1),
        Name::Seat => Reply::redacted(fleet::placement(reader, fleet_store?, Path(seat)).await?.0, fleet::redact_seat),
        Name::SeatLog => Reply::of(messages::log::log(Viewer, state, fleet_store?, Path(seat), query("/")).await?.1),
    })
}

async fn read_margin(api: Api) -> MarginReading {
    let read = async {
        let ControlPlane(control) = ControlPlane::of(&api)?;
        status::margin::now((&control).into()).await.map_err(ApiError::unavailable)
    };
    guarded(Box::pin(read)).await.map_err(|error| error.detail.as_deref().unwrap_or(&error.error).to_owned())
}

/// The margin has its own pace, so that a member that is away does not hold back the fleet's view.
async fn newest_margin(api: &Api, watch: Option<Watch<MarginReading>>) -> Margin {
    let read = async {
        let mut watch = watch?;
        let reading = watch.wait_for(Option::is_some).await.ok()?;
        reading.as_ref().map(|reading| MarginReading::clone(&reading.content))
    };
    let env = &api.0.env;
    let read = env.within(env.now() + FIRST_MARGIN_WITHIN, read).await.ok().flatten();
    let read = read.unwrap_or_else(|| Err("the members have not answered yet".to_owned()));
    read.unwrap_or_else(|why| Margin { members: None, may_fail: None, reasons: vec![why] })
}

fn query<T: DeserializeOwned>(uri: &'static str) -> Query<T> {
    Query::try_from_uri(&Uri::from_static(uri)).expect("the route reads these parameters")
}

fn json(value: &impl Serialize) -> Bytes {
    serde_json::to_vec(value).expect("it has a JSON form").into()
}
