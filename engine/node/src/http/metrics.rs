//! The metrics of this process, in Prometheus's text format.
//!
//! No metric has a label for each seat, so the page does not grow with the company. Uses the table in `crewlet_state::observe::metrics`. Tests:
//! `engine/node/tests/node/metrics.rs`, and in this file.

use axum::extract::Request;
use axum::http::{Method, StatusCode};
use axum::middleware::Next;
use axum::response::Response;
use crewlet_state::observe::metrics::{Page, node};
use nodeproto::fault::Kind;

use super::Api;
use super::error::Code;

/// Renders the metrics.
pub type Render = Box<dyn Fn() -> String + Send + Sync>;

/// Counts the events of this process from now on. Returns the renderer for [`Api::new`].
///
/// `/metrics` adds the gauges that an [`Api`] reads at each scrape.
pub fn install() -> Option<Render> {
    let handle = crewlet_state::observe::metrics::install();
    Some(Box::new(move || {
        node::LOG_LINES_DROPPED.raise_to(crewlet_state::observe::log::dropped());
        handle.render()
    }))
}

impl Api {
    /// The text of `/metrics`, from the node's memory. `None` without a recorder.
    pub(super) fn scrape(&self) -> Option<String> {
        let mut page = Page::default();
        page.append(&self.0.metrics.as_ref()?());
        self.show_process(&mut page);
        self.show_seats(&mut page);
        self.sources().read(&mut page);
        Some(page.render())
    }

    fn show_process(&self, page: &mut Page) {
        let is_starting = self.0.progress.lock().waiting_for.is_some();
        page.set(&node::BUILD_INFO, &[&self.0.node, env!("CARGO_PKG_VERSION")], 1.0);
        page.set(&node::START_TIME, &[], self.0.started_at.as_second() as f64);
        page.set(&node::STARTING, &[], is_starting.into());
        page.set(&node::READY, &[], self.probe().not_ready().is_none().into());
        page.set(&node::DRAINING, &[], self.is_draining().into());
        let faults = self.faults().all();
        for kind in Kind::ALL {
            page.set(&node::FAULTS, &[kind.name()], faults.iter().filter(|fault| fault.kind == *kind).count() as f64);
        }
        if let Some(control) = self.control().filter(|_| !is_starting) {
            let offset = control.deps().fleet_store.offsets(&self.0.env).largest();
            page.set_known(&node::CLOCK_OFFSET, &[], offset.map(|offset| offset.as_secs_f64()));
            let is_connected = self.broker_fault().is_none() && faults.iter().all(|fault| fault.kind != Kind::NoQuorum);
            node::of_decision(&control.decision(), is_connected, |row, labels, value| {
                page.set_known(row, labels, value)
            });
        }
    }

    fn show_seats(&self, page: &mut Page) {
        let seats = self.0.progress.lock().seats.clone();
        let waits = seats.as_ref().map(|_| self.waits());
        if let Some(seats) = seats {
            page.set(&node::SEATS_HELD, &[], seats.host.status().borrow().seats as f64);
            page.set(&node::TURNS_RUNNING, &[], *seats.activity.turns().borrow() as f64);
        }
        if let Some(counts) = waits.map(|waits| waits.counts()) {
            for reason in node::WAITS {
                page.set(
                    &node::SEATS_WAITING,
                    &[reason.name()],
                    counts.get(&reason).map_or(0.0, |seats| *seats as f64),
                );
            }
        }
    }
}

/// Counts each refused webhook. It wraps the limits and the check of tokens, which refuse before the route runs.
pub(super) async fn count_refused_webhooks(request: Request, next: Next) -> Response {
    let is_webhook = request.method() == Method::POST && request.uri().path().starts_with("/webhooks/");
    let response = next.run(request).await;
    if is_webhook && !response.status().is_success() {
        let code = response.extensions().get::<Code>().map(|Code(code)| &**code);
        node::WEBHOOKS_REFUSED.add(&[reason(response.status(), code)], 1);
    }
    response
}

fn reason(status: StatusCode, code: Option<&str>) -> &'static str {
    match (status, code) {
        (_, Some("bad_signature")) => "signature",
        (_, Some("bad_header")) => "header",
        (_, Some("busy")) => "busy",
        (StatusCode::UNAUTHORIZED, _) => "token",
        (StatusCode::NOT_FOUND, _) => "unknown_integration",
        (StatusCode::REQUEST_TIMEOUT, _) => "timeout",
        (StatusCode::PAYLOAD_TOO_LARGE, _) => "too_large",
        (StatusCode::TOO_MANY_REQUESTS, _) => "full",
        (status, _) if status.is_client_error() => "body",
        _ => "unavailable",
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The tests with a real node reach the other reasons.
    #[test]
    fn slow_webhook_and_full_inbox_have_their_own_reasons() {
        assert_eq!(reason(StatusCode::REQUEST_TIMEOUT, Some("timeout")), "timeout");
        assert_eq!(reason(StatusCode::TOO_MANY_REQUESTS, Some("inbox_full")), "full");
        assert_eq!(reason(StatusCode::INTERNAL_SERVER_ERROR, None), "unavailable");
    }
}
