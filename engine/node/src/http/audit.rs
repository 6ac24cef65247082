//! Records each request that changes the fleet or copies its data, with the id of its token.
//!
//! A new route that writes is recorded unless this file exempts it. Uses [`crewlet_cluster::custody`]. Tests: in this file, and
//! `engine/node/tests/node/access/audit.rs`.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use axum::extract::{MatchedPath, Query, Request, State};
use axum::http::{Method, StatusCode};
use axum::middleware::Next;
use axum::response::Response;
use coordproto::record::status::cut;
use crewlet_cluster::backup::Site;
use crewlet_cluster::custody::Events;
use crewlet_state::database::OPERATOR_ACTION;
use engine::env::Instant;
use engine::tasks;
use nodeproto::api::payload::{OperatorAction, Payload};
use parking_lot::Mutex;
use tokio::sync::oneshot;

use super::auth::{self, Reader};
use super::{Api, ApiError};

/// The work of clients, and a plan, which changes nothing.
const EXEMPT: &[&str] = &[
    "/budgets/charge",
    "/budgets/reserve",
    "/budgets/settle",
    "/config/plan",
    "/leases/renew",
    "/leases/{name}/acquire",
    "/leases/{name}/release",
    "/leases/{name}/renew",
    "/seats/{handle}/messages",
    "/webhooks/{integration}",
];

/// One backup or restore sends thousands of these.
const PAGES: [&str; 2] = ["/backup/{part}", "/restore/{run}/{part}/{offset}"];

/// How long one event stands for further pages or refusals. Each event costs every data node a write.
const REPEAT_AFTER: Duration = Duration::from_secs(60);

/// How long a reply waits for its event.
const RECORD_WITHIN: Duration = Duration::from_secs(1);

const PATH_BYTES_MAX: usize = 1_024;

/// A token's id, a method, a route and a status. A client cannot invent any of them, so their number is bounded.
type Repeat = (String, Method, String, StatusCode);

/// The state of the layer.
#[derive(Clone)]
pub(super) struct Audit {
    api: Api,
    recorded: Arc<Mutex<HashMap<Repeat, Instant>>>,
}

impl Audit {
    pub(super) fn new(api: &Api) -> Audit {
        Audit { api: api.clone(), recorded: Arc::default() }
    }

    fn is_repeat(&self, repeat: Repeat) -> bool {
        let now = self.api.0.env.now();
        let mut recorded = self.recorded.lock();
        let is_recent = recorded.get(&repeat).is_some_and(|at| now.since(*at) < REPEAT_AFTER);
        if !is_recent {
            recorded.insert(repeat, now);
        }
        is_recent
    }
}

/// Refuses the audit events to an anonymous reader. Their paths name secrets and keys.
pub(super) fn admit(reader: &Reader, kind: Option<&str>) -> Result<(), ApiError> {
    if kind != Some(OPERATOR_ACTION) || reader.has_token() {
        return Ok(());
    }
    Err(ApiError::new(StatusCode::FORBIDDEN, "missing_scope").detail("audit events need a token with the scope `read`"))
}

fn is_action(request: &Request, route: &str) -> bool {
    let is_set = |flag: &str| {
        let given = Query::<Vec<(String, String)>>::try_from_uri(request.uri());
        given.is_ok_and(|given| given.iter().any(|(name, value)| name == flag && value == "true"))
    };
    match route {
        _ if !request.method().is_safe() => !EXEMPT.contains(&route) && !is_set("dry_run"),
        "/secrets" => is_set("reveal"),
        _ => route == "/config/export" || PAGES.contains(&route),
    }
}

/// The layer. It runs after [`auth::identify`].
pub(super) async fn record(State(audit): State<Audit>, request: Request, next: Next) -> Response {
    let route = request.extensions().get::<MatchedPath>().map(MatchedPath::as_str);
    let (Some(by), Some(route)) = (auth::token_id(&request), route.filter(|route| is_action(&request, route))) else {
        return next.run(request).await;
    };
    // The key of an erased conversation can name a person.
    let path = if route.contains("/conversations/") { route } else { request.uri().path() };
    let by = by.to_owned();
    let route = route.to_owned();
    let path = cut(path, PATH_BYTES_MAX).into_owned();
    let env = audit.api.0.env.clone();
    let (recording, recorded) = oneshot::channel();
    let method = request.method().clone();
    let events = events(&audit.api);
    let mut pending = Pending { audit, events, by, method, route, path, status: None, recording: Some(recording) };
    let response = next.run(request).await;
    pending.status = Some(response.status());
    drop(pending);
    let _in_time = env.within(env.now() + RECORD_WITHIN, recorded).await;
    response
}

/// `None` while the node has no store.
fn events(api: &Api) -> Option<Events> {
    let Site { env, fleet_store, local, keyring } = api.service(|services| Some(services.site.clone()))?;
    Some(Events { env, node: api.0.node.clone(), fleet_store, local: local?, keyring })
}

/// An action that is recorded when this is dropped: also after a timeout, a panic, or a client that hung up.
struct Pending {
    audit: Audit,
    events: Option<Events>,
    by: String,
    method: Method,
    route: String,
    path: String,
    status: Option<StatusCode>,
    /// Dropped once the event is stored.
    recording: Option<oneshot::Sender<()>>,
}

impl Drop for Pending {
    fn drop(&mut self) {
        if self.status == Some(StatusCode::METHOD_NOT_ALLOWED) {
            return;
        }
        if let Some(status) = self.status
            && (status.is_client_error() || PAGES.contains(&&*self.route))
            && self.audit.is_repeat((self.by.clone(), self.method.clone(), self.route.clone(), status))
        {
            return;
        }
        let by = self.by.clone();
        let method = self.method.to_string();
        let path = self.path.clone();
        let status = self.status.map(|status| status.as_u16());
        tracing::info!(by, method, path, status, "operator_action");
        let Some(events) = self.events.take().or_else(|| events(&self.audit.api)) else { return };
        let result = self.status.map_or_else(|| "no reply, the result is unknown".to_owned(), |it| it.to_string());
        let summary = format!("{by} sent {method} {path}: {result}");
        let failed = !self.status.is_some_and(|status| status.is_success());
        let recording = self.recording.take();
        let payload = Payload::Action(OperatorAction { by, method, route: self.route.clone(), path, status });
        tasks::detach(async move {
            events.record(OPERATOR_ACTION, failed, summary, payload).await;
            drop(recording);
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn repeat_is_recorded_again_after_a_minute_and_for_another_token() {
        let env = engine::env::Env::seeded(1);
        let audit = Audit::new(&Api::new(env.clone(), crate::http::Options::default(), None));
        let is_repeat = |by: &str| audit.is_repeat((by.to_owned(), Method::GET, PAGES[0].to_owned(), StatusCode::OK));
        assert!(!is_repeat("ada"));
        env.sleep(REPEAT_AFTER / 2).await;
        assert_eq!(["ada", "bob"].map(is_repeat), [true, false]);
        env.sleep(REPEAT_AFTER / 2).await;
        assert_eq!(["ada", "bob"].map(is_repeat), [false, true]);
    }
}
