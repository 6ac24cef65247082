//! The probes, which never need a token, and the metrics.
//!
//! Uses the posture's own answers, see [`nodeproto::posture::gate::Probe`]. Tests: `engine/node/tests/http/main.rs`.

use axum::Json;
use axum::extract::State;
use axum::http::StatusCode;
use axum::http::header::CONTENT_TYPE;
use axum::response::{IntoResponse, Response};
use crewlet_cluster::broker::ServerState;
use nodeproto::api::node::{Health, Readiness};
use nodeproto::fault::Kind;
use nodeproto::posture::Posture;
use nodeproto::posture::gate::{Idle, Probe};

use super::Api;
use super::auth::Scraper;
use crate::api_error::ApiError;

impl Api {
    pub(super) fn probe(&self) -> Probe {
        let control = self.control();
        Probe {
            draining: self.is_draining(),
            configured: control.as_ref().is_some_and(|control| control.deps().runtime.current().is_some()),
            posture: control.map_or(Posture::Serve, |control| control.decision().posture),
            idle: self.idle(),
        }
    }

    fn idle(&self) -> Option<Idle> {
        match self.0.ingress {
            _ if self.faults().alone_cannot_read() => Some(Idle::Disconnected),
            true => None,
            false if self.broker_fault().is_some() => Some(Idle::Disconnected),
            false => (!*self.0.present.borrow()).then_some(Idle::Absent),
        }
    }

    pub(super) fn broker_fault(&self) -> Option<String> {
        let own = self.0.progress.lock().broker.as_ref().map(|state| state.borrow().clone());
        match (own, self.control()) {
            (Some(ServerState::Restarting { why, .. }), _) => Some(why),
            (_, Some(control)) if !control.deps().fleet_store.broadcast().is_connected() => {
                Some("no connection".to_owned())
            }
            _ => None,
        }
    }
}

/// Answers 200 for as long as the process works, also while it waits or stops.
#[utoipa::path(get, path = "/health", operation_id = "get_health", tag = "node",
    responses((status = 200, body = Health))
)]
pub(super) async fn health(State(api): State<Api>) -> Json<Health> {
    let probe = api.probe();
    let control = api.control();
    let seats = api.0.progress.lock().seats.clone();
    let waiting_for = api.0.progress.lock().waiting_for.clone();
    let seats_waiting = seats.as_ref().map(|_| api.waits().counts());
    let is_blocked = seats_waiting.iter().flatten().any(|(reason, _)| reason.needs_operator());
    let faults = api.faults().all();
    let unverified = api.0.progress.lock().unverified.iter().map(|what| (*what).to_owned()).collect();
    Json(Health {
        status: match probe.health() {
            "ok" if is_blocked => "seats_blocked",
            // Nothing fails on an unknown version of the broker, so a check for "ok" must not hold a rollout back.
            "ok" if faults.iter().any(|fault| fault.kind != Kind::StoreUnverified) => "degraded",
            status => status,
        }
        .to_owned(),
        seats_waiting,
        inbox_full: control.as_ref().map_or_else(Vec::new, |control| control.deps().fleet_store.inbox().refusing()),
        node: api.0.node.clone(),
        version: env!("CARGO_PKG_VERSION").to_owned(),
        started_at: api.0.started_at,
        configured: probe.configured,
        shutting_down: probe.draining,
        posture: probe.posture.name().to_owned(),
        applied_epoch: control
            .as_ref()
            .and_then(|control| control.deps().runtime.current())
            .map(|applied| applied.epoch),
        target_epoch: control.as_ref().and_then(|control| control.target()).map(|target| target.epoch),
        in_flight: seats.as_ref().map(|seats| *seats.activity.turns().borrow()),
        seats: seats.as_ref().map(|seats| seats.host.status().borrow().seats),
        stall_lag_seconds: seats.as_ref().and_then(|seats| seats.beat.age()).map(|age| age.as_secs_f64()),
        unproven_seconds: seats.map(|seats| seats.activity.longest_end().as_secs_f64()),
        faults,
        unverified,
        waiting_for,
        broker_fault: api.broker_fault(),
        store_fault: control.and_then(|control| control.deps().local.fault()).map(|fault| fault.to_string()),
    })
}

/// Says whether a load balancer should send traffic here.
#[utoipa::path(get, path = "/ready", operation_id = "get_readiness", tag = "node",
    responses(
        (status = 200, body = Readiness),
        (status = 503, body = Readiness, description = "The node is not ready, or has too many probes at once."),
    )
)]
pub(super) async fn ready(State(api): State<Api>) -> (StatusCode, Json<Readiness>) {
    let withholds =
        !api.0.ingress && api.0.progress.lock().seats.as_ref().is_some_and(|it| it.host.withholds_admission());
    match api.probe().not_working(withholds) {
        None => (StatusCode::OK, Json(Readiness { ready: true, reason: None })),
        reason => (StatusCode::SERVICE_UNAVAILABLE, Json(Readiness { ready: false, reason })),
    }
}

/// The metrics in Prometheus's text format. A request from loopback needs no token, unless a proxy has forwarded it.
#[utoipa::path(get, path = "/metrics", operation_id = "get_metrics", tag = "node",
    security((), ("token" = ["metrics"]), ("token" = ["read"])),
    responses(
        (status = 200, content_type = "text/plain; version=0.0.4; charset=utf-8", body = String),
        (status = 404, body = ApiError),
    )
)]
pub(super) async fn metrics(_scraper: Scraper, State(api): State<Api>) -> Response {
    match api.scrape() {
        Some(text) => ([(CONTENT_TYPE, "text/plain; version=0.0.4; charset=utf-8")], text).into_response(),
        None => ApiError::new(StatusCode::NOT_FOUND, "no_metrics").into_response(),
    }
}
