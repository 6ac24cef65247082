//! What every route does about an election, a deposed leader and a wrong clock.
//!
//! Uses [`engine::failover`]. See `docs/internals/architecture.md`. Tests: `engine/node/tests/node/faults/elections.rs` and `clocks.rs`.

use std::time::Duration;

use axum::extract::{Request, State};
use axum::http::StatusCode;
use axum::middleware::Next;
use axum::response::{IntoResponse, Response};
use crewlet_state::fleet_store::FleetStore;
use engine::env::{Env, Instant};
use engine::{Unknown, failover};
use nodeproto::fault::Kind;
use tokio::sync::Mutex;

use super::error::Code;
use super::{Api, ApiError};
use crate::control::Dependencies;

/// How long the routes of leases wait for a leader. A holder must have time left to renew through another node.
const LEASES_WAIT: Duration = Duration::from_secs(12);
/// The writes of these routes wait for a leader.
const WAITING: [&str; 6] = ["/seats", "/webhooks", "/budgets", "/dead-letters", "/secrets", "/config"];
/// The writes of these routes store a time that later decisions rely on.
const DATED: [&str; 3] = ["/config", "/backup", "/restore"];
/// The refusals that only hold under the fleet's newest company.
const BY_COMPANY: [&str; 2] = ["no_such_seat", "no_such_integration"];

type Epoch = Result<Option<u64>, Unknown>;

/// The last confirmed epoch, and when its read began. Requests that wait together share the next read.
#[derive(Default)]
pub(super) struct Confirmed(Mutex<Option<(Instant, Epoch)>>);

impl Confirmed {
    async fn epoch(&self, env: &Env, fleet_store: &FleetStore) -> Epoch {
        let asked = env.now();
        match &mut *self.0.lock().await {
            Some((began, epoch)) if *began > asked => epoch.clone(),
            last => last.insert((env.now(), fleet_store.confirmed_epoch().await)).1.clone(),
        }
    }
}

pub(super) async fn guard(State(api): State<Api>, request: Request, next: Next) -> Response {
    let Some(control) = api.control() else { return next.run(request).await };
    let Dependencies { env, fleet_store, runtime, .. } = control.deps();
    let path = request.uri().path();
    let writes = !request.method().is_safe();
    let is_write_of = |routes: &[&str]| writes && routes.iter().any(|route| path.starts_with(route));
    if is_write_of(&DATED) && fleet_store.offsets(env).is_far_off() {
        let refusal = ApiError::new(StatusCode::SERVICE_UNAVAILABLE, "wrong_clock");
        let refusal = refusal.detail("this node's clock is far from those of the members");
        return refusal.hint("set the clock, or use another node").into_response();
    }
    let wait = if is_write_of(&["/leases"]) {
        Some(LEASES_WAIT)
    } else {
        is_write_of(&WAITING).then_some(failover::ELECTION_TIMEOUT)
    };
    let until = wait.filter(|_| expects_leader(&api, fleet_store)).map(|wait| env.now() + wait);
    let applied = runtime.current().map(|applied| applied.epoch);
    // A query describes this node, also while it fails to apply a company.
    let is_query = path.starts_with("/query");

    let response = failover::wait_until(until, next.run(request)).await;
    if is_query || !response.extensions().get::<Code>().is_some_and(|Code(code)| BY_COMPANY.contains(&&**code)) {
        return response;
    }
    match api.0.confirmed.epoch(env, fleet_store).await {
        Ok(epoch) if epoch <= applied => response,
        Ok(_) => ApiError::company_outdated().into_response(),
        Err(unknown) => ApiError::unavailable(unknown).into_response(),
    }
}

/// Whether waiting can help. Otherwise a client should soon try another node.
fn expects_leader(api: &Api, fleet_store: &FleetStore) -> bool {
    let has_quorum = api.faults().all().iter().all(|fault| fault.kind != Kind::NoQuorum);
    has_quorum && fleet_store.broadcast().is_connected() && !fleet_store.is_overloaded()
}
