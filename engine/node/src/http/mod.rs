//! The operator's API and the probes. A route checks its arguments, and leaves the work to the crates below.
//!
//! The server listens before the node is connected, so that `/health` answers while a node waits for its broker. Uses
//! [`crate::control`]. Tests: `engine/node/tests/http/main.rs`.

mod audit;
pub mod auth;
mod backup;
mod charges;
pub(crate) mod config;
mod coordination;
mod dashboard;
pub(crate) mod dead_letters;
pub(crate) mod deliveries;
mod description;
mod document;
pub(crate) mod doubt;
mod error;
pub(crate) mod events;
pub(crate) mod extract;
pub(crate) mod fleet;
pub(crate) mod integrations;
pub(crate) mod lease_bars;
mod lease_reads;
mod lease_renewals;
pub(crate) mod leases;
mod limits;
mod members;
pub(crate) mod messages;
pub mod metrics;
pub(crate) mod names;
mod overload;
mod parameters;
pub(crate) mod pauses;
mod probes;
mod problem;
mod reservations;
pub(crate) mod runs;
pub(crate) mod secrets;
pub mod server;
pub(crate) mod services;
mod store;
pub(crate) mod stream;
pub(crate) mod tls;
mod trust;
mod unread;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use axum::Router;
use axum::extract::{DefaultBodyLimit, FromRequestParts, Request, State};
use axum::http::header::CONNECTION;
use axum::http::request::Parts;
use axum::http::{HeaderValue, StatusCode};
use axum::middleware::{Next, from_fn, from_fn_with_state, map_response, map_response_with_state};
use axum::response::{IntoResponse, Response};
use axum::routing::get;
use crewlet_agents::seats;
use crewlet_agents::seats::watchdog::Beat;
use crewlet_cluster::broker::ServerState;
use crewlet_cluster::certificates::Certificates;
use crewlet_state::observe::activity::Activity;
use crewlet_state::observe::faults::Faults;
use crewlet_state::observe::metrics::Sources;
use crewlet_state::observe::waits::Waits;
use crewlet_state::support::race::unless;
use jiff::Timestamp;
use parking_lot::Mutex;
use tokio::sync::{Semaphore, watch};
use tower_http::catch_panic::CatchPanicLayer;
use tower_http::limit::RequestBodyLimitLayer;
use tower_http::timeout::TimeoutLayer;
use utoipa::OpenApi;
use utoipa_axum::router::OpenApiRouter;
use utoipa_axum::routes;

use self::auth::{Admitted, Tokens};
pub use self::leases::listed_lease;
use self::metrics::Render;
use self::services::Services;
pub use crate::api_error::ApiError;
use crate::control::Control;
use crate::control::document::TEXT_BYTES_MAX;

/// How long a request may take, its body included.
const REQUEST_WITHIN: Duration = Duration::from_secs(30);
/// The most requests of each class at once. None can lock out another.
const PROBES_MAX: usize = 64;
const OPERATORS_MAX: usize = 64;
const WEBHOOKS_MAX: usize = 64;
const WAITERS_MAX: usize = 256;
/// How long a request waits for its place.
const PLACE_WITHIN: Duration = Duration::from_secs(2);

/// The settings of the API.
#[derive(Clone, Default)]
pub struct Options {
    /// The node's id.
    pub node: String,
    /// The tokens of operators.
    pub tokens: Tokens,
    /// Whether everyone may read what holds no configuration.
    pub anonymous_read: bool,
    /// Whether the node has the ingress role. Without it, `/ready` says whether the node can work for its fleet.
    pub ingress: bool,
}

/// The API's view of the node. Clones share it.
#[derive(Clone)]
pub struct Api(Arc<Inner>);

struct Inner {
    env: engine::env::Env,
    node: String,
    admitted: watch::Sender<Admitted>,
    certificates: Certificates,
    ingress: bool,
    started_at: Timestamp,
    /// `None` while the node has no store.
    services: watch::Sender<Option<Services>>,
    progress: Mutex<Progress>,
    draining: AtomicBool,
    /// Apart, so that a flood of webhooks refuses no message.
    storing_messages: overload::Storing,
    storing_webhooks: overload::Storing,

    /// Whether the node is in the fleet's list of nodes.
    present: watch::Sender<bool>,
    /// Why its seats wait.
    waits: Waits,
    faults: Faults,
    confirmed: trust::Confirmed,

    metrics: Option<Render>,
    sources: Sources,
}

/// How far the start has come. The probes answer before there are [`Services`].
#[derive(Default)]
struct Progress {
    waiting_for: Option<String>,
    /// The broker that the node runs.
    broker: Option<watch::Receiver<ServerState>>,
    seats: Option<SeatHost>,
    unverified: Vec<&'static str>,
}

/// What `/health` says about a node's seats.
#[derive(Clone)]
pub struct SeatHost {
    /// The host.
    pub host: seats::Handle,
    /// When the host was alive last.
    pub beat: Beat,
    /// What the seats do.
    pub activity: Activity,
}

impl Api {
    /// The API of a node that has just started.
    pub fn new(env: engine::env::Env, options: Options, metrics: Option<Render>) -> Api {
        let Options { node, tokens, anonymous_read, ingress } = options;
        let started_at = env.wall();
        Api(Arc::new(Inner {
            faults: Faults::new(env.clone()),
            waits: Waits::new(env.clone()),
            confirmed: trust::Confirmed::default(),
            env,
            node,
            admitted: watch::Sender::new(Admitted { tokens, anonymous_read }),
            certificates: Certificates::default(),
            ingress,
            started_at,
            services: watch::Sender::new(None),
            progress: Mutex::default(),
            draining: AtomicBool::new(false),
            storing_messages: overload::Storing::default(),
            storing_webhooks: overload::Storing::default(),
            present: watch::Sender::new(false),
            metrics,
            sources: Sources::default(),
        }))
    }

    /// Answers with the control plane from now on.
    pub fn connect(&self, control: Control) {
        self.serve(Services::all(control, None));
    }

    /// Answers with these services from now on.
    pub(crate) fn serve(&self, services: Services) {
        self.0.services.send_replace(Some(services));
    }

    /// Answers without the control plane from now on, because it stops. Only the probes work then.
    pub fn disconnect(&self) {
        self.0.services.send_replace(None);
    }

    /// Shows the state of the node's own broker in `/health`.
    pub fn watch_broker(&self, state: watch::Receiver<ServerState>) {
        self.0.progress.lock().broker = Some(state);
    }

    /// Says in `/health` what the node cannot check.
    pub(crate) fn name_unverified(&self, what: &'static str) {
        self.0.progress.lock().unverified.push(what);
    }

    /// Shows the node's seats in `/health`.
    pub fn watch_seats(&self, seats: SeatHost) {
        self.0.progress.lock().seats = Some(seats);
    }

    /// The age of the seat host's last beat. `None` while no host runs.
    pub(crate) fn stall_lag(&self) -> Option<std::time::Duration> {
        self.0.progress.lock().seats.as_ref().and_then(|seats| seats.beat.age())
    }

    /// Why the node's seats wait, as `/health` shows it.
    pub(crate) fn waits(&self) -> &Waits {
        &self.0.waits
    }

    /// The faults that `/health` names.
    pub(crate) fn faults(&self) -> &Faults {
        &self.0.faults
    }

    pub(crate) fn certificates(&self) -> &Certificates {
        &self.0.certificates
    }

    /// Admits only these callers from now on, and ends the streams of the others.
    pub(crate) fn admit(&self, tokens: Tokens, anonymous_read: bool) {
        self.0.admitted.send_replace(Admitted { tokens, anonymous_read });
    }

    fn allows_anonymous_read(&self) -> bool {
        self.0.admitted.borrow().anonymous_read
    }

    /// What `/metrics` reads at each scrape.
    pub(crate) fn sources(&self) -> &Sources {
        &self.0.sources
    }

    /// Where the node says whether it is in the fleet's list of nodes.
    pub fn presence(&self) -> watch::Sender<bool> {
        self.0.present.clone()
    }

    /// Says in `/health` what the node waits for.
    pub fn wait_for(&self, what: Option<String>) {
        self.0.progress.lock().waiting_for = what;
    }

    /// Takes the node out of rotation, before it stops.
    pub fn drain(&self) {
        self.0.draining.store(true, Ordering::Release);
    }

    fn control(&self) -> Option<Control> {
        self.service(|services| services.control.clone())
    }

    fn service<T>(&self, select: impl FnOnce(&Services) -> Option<T>) -> Option<T> {
        self.0.services.borrow().as_ref().and_then(select)
    }

    /// Waits until the API has its control plane, or until it has none.
    async fn until_connected(&self, connected: bool) {
        let is_so = |services: &Option<Services>| services.as_ref().is_some_and(|it| it.control.is_some()) == connected;
        // The sender lives as long as the API.
        drop(self.0.services.subscribe().wait_for(is_so).await);
    }

    /// The answer of a route whose service the node does not have now.
    fn not_serving(&self) -> ApiError {
        if self.is_draining() {
            return draining();
        }
        let what = self.0.progress.lock().waiting_for.clone().unwrap_or_else(|| "its start".to_owned());
        ApiError::new(StatusCode::SERVICE_UNAVAILABLE, "starting").detail(format!("the node waits for {what}"))
    }

    /// Runs a long request, unless the node stops first. The node's exit does not wait for it.
    async fn while_connected<T>(&self, work: impl Future<Output = T>) -> Result<T, ApiError> {
        unless(self.until_connected(false), work).await.ok_or_else(draining)
    }

    fn is_draining(&self) -> bool {
        self.0.draining.load(Ordering::Acquire)
    }

    /// Gives a class of routes its largest body, and its own places.
    fn limited(&self, class: OpenApiRouter<Api>, body_bytes: usize, places: usize) -> OpenApiRouter<Api> {
        let limit_body = (RequestBodyLimitLayer::new(body_bytes), DefaultBodyLimit::disable());
        let name_limit = map_response_with_state(body_bytes, limits::name_body);
        let wait_for_place = from_fn_with_state(Places::new(self, places), take_place);
        class.layer(limit_body).layer((wait_for_place, name_limit))
    }

    /// The routes.
    pub fn router(&self) -> Router {
        let probes = OpenApiRouter::new()
            .routes(routes!(probes::health))
            .routes(routes!(probes::ready))
            .routes(routes!(probes::metrics))
            .layer(from_fn_with_state(Places::new(self, PROBES_MAX), take_place));
        let operators = OpenApiRouter::new()
            .routes(routes!(config::show, config::put, config::patch))
            .routes(routes!(config::reload))
            .routes(routes!(config::undo))
            .routes(routes!(config::confirm))
            .routes(routes!(config::plan))
            .routes(routes!(config::schema))
            .routes(routes!(config::rollout))
            .routes(routes!(config::active_rollout))
            .routes(routes!(config::revisions))
            .routes(routes!(config::revision))
            .routes(routes!(config::diff))
            .routes(routes!(config::revert))
            .routes(routes!(config::verbs::activate))
            .routes(routes!(config::verbs::export))
            .routes(routes!(fleet::fleet))
            .routes(routes!(fleet::explain))
            .routes(routes!(fleet::placement))
            .routes(routes!(fleet::budgets))
            .routes(routes!(fleet::may_stop))
            .routes(routes!(fleet::drain))
            .routes(routes!(fleet::changes))
            .routes(routes!(store::size))
            .routes(routes!(store::set_retention))
            .routes(routes!(members::lead))
            .routes(routes!(members::retire))
            .routes(routes!(pauses::pause))
            .routes(routes!(pauses::resume))
            .routes(routes!(pauses::retry))
            .routes(routes!(integrations::list))
            .routes(routes!(integrations::disconnect))
            .routes(routes!(integrations::connect))
            .routes(routes!(events::events))
            .routes(routes!(events::event))
            .routes(routes!(runs::runs))
            .routes(routes!(secrets::list))
            .routes(routes!(secrets::put, secrets::delete))
            .routes(routes!(secrets::rekey))
            .routes(routes!(secrets::forget_key))
            .routes(routes!(dead_letters::dead_letters))
            .routes(routes!(deliveries::replay))
            .routes(routes!(messages::log::show))
            .routes(routes!(messages::conversations::list))
            .routes(routes!(messages::conversations::show))
            .routes(routes!(messages::conversations::erase))
            .routes(routes!(messages::discard::discard))
            .routes(routes!(backup::page))
            .routes(routes!(backup::keys))
            .routes(routes!(backup::record))
            .routes(routes!(backup::begin))
            .routes(routes!(backup::fill))
            .routes(routes!(backup::finish));
        let operators = self.limited(operators, TEXT_BYTES_MAX, OPERATORS_MAX);
        // Messages that wait for a leader must not lock an operator out.
        let messages = OpenApiRouter::new().routes(routes!(deliveries::message));
        let operators = operators.merge(self.limited(messages, TEXT_BYTES_MAX, OPERATORS_MAX));
        let webhooks = OpenApiRouter::new().routes(routes!(deliveries::webhook));
        let webhooks = self.limited(webhooks, deliveries::HOOK_BYTES_MAX, WEBHOOKS_MAX);
        let waiters = OpenApiRouter::new()
            .routes(routes!(messages::show))
            .layer(from_fn_with_state(Places::new(self, WAITERS_MAX), take_place));
        let live = OpenApiRouter::new()
            .routes(routes!(stream::stream))
            .layer(axum::Extension(stream::Streams::new(self)))
            .routes(routes!(dashboard::page))
            .route("/", get(dashboard::root))
            .route("/dashboard/", get(dashboard::without_slash))
            .route("/dashboard/{*path}", get(dashboard::file));
        let routes = OpenApiRouter::with_openapi(description::Description::openapi());
        let routes = routes.merge(probes).merge(operators).merge(webhooks).merge(waiters).merge(live);
        let (router, description) = routes.merge(coordination::routes(self)).split_for_parts();
        // A request passes these from top to bottom. Each layer clones all layers below it for each request, and each call
        // of `Router::layer` adds an allocation to those clones. So one call adds them all.
        let layers = (
            map_response_with_state(self.clone(), end_connection),
            from_fn(unread::announce_close),
            map_response(error::as_json),
            from_fn(metrics::count_refused_webhooks),
            CatchPanicLayer::new(),
            map_response(limits::name_time),
            TimeoutLayer::with_status_code(StatusCode::REQUEST_TIMEOUT, REQUEST_WITHIN),
            from_fn_with_state(self.clone(), auth::identify),
            from_fn_with_state(audit::Audit::new(self), audit::record),
            from_fn(doubt::name_doubt),
            from_fn_with_state(self.clone(), backup::guard),
            from_fn_with_state(self.clone(), trust::guard),
        );
        router
            .layer(from_fn_with_state(parameters::Routes::of(&description), parameters::check))
            .route("/openapi.json", description::route(description))
            .fallback(names::no_route)
            .layer(layers)
            .with_state(self.clone())
    }
}

/// The control plane, or 503 while the node is not connected yet.
struct ControlPlane(Control);

impl FromRequestParts<Api> for ControlPlane {
    type Rejection = ApiError;

    async fn from_request_parts(_: &mut Parts, api: &Api) -> Result<ControlPlane, ApiError> {
        ControlPlane::of(api)
    }
}

impl ControlPlane {
    fn of(api: &Api) -> Result<ControlPlane, ApiError> {
        api.control().map(ControlPlane).ok_or_else(|| api.not_serving())
    }
}

/// The answer of a route that starts work, on a node that stops.
fn draining() -> ApiError {
    ApiError::new(StatusCode::SERVICE_UNAVAILABLE, "draining").detail("the node is stopping")
}

/// Lets clients of a node that drains connect to another one.
async fn end_connection(State(api): State<Api>, mut response: Response) -> Response {
    if api.is_draining() {
        response.headers_mut().insert(CONNECTION, HeaderValue::from_static("close"));
    }
    response
}

/// The places of one class of requests.
#[derive(Clone)]
struct Places {
    env: engine::env::Env,
    free: Arc<Semaphore>,
    most: usize,
}

impl Places {
    fn new(api: &Api, most: usize) -> Places {
        Places { env: api.0.env.clone(), free: Arc::new(Semaphore::new(most)), most }
    }
}

async fn take_place(State(places): State<Places>, request: Request, next: Next) -> Response {
    match places.env.within(places.env.now() + PLACE_WITHIN, places.free.acquire()).await {
        Ok(Ok(_place)) => next.run(request).await,
        Ok(Err(_)) | Err(_) => {
            let why = format!("the node has reached its limit of {} such requests at once", places.most);
            ApiError::new(StatusCode::SERVICE_UNAVAILABLE, "busy")
                .detail(why)
                .hint("try again in a moment")
                .into_response()
        }
    }
}
