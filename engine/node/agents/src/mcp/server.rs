//! Keeps one MCP server running, and starts it again after a failure. Tests: `engine/node/tests/node/run/mcp.rs` and in this file.

use std::sync::Arc;
use std::time::Duration;

use engine::backoff::Backoff;
use engine::env::Env;
use mcp_client::Client;
use tokio::sync::watch;

use super::spec::Spec;
use super::tools::{Clients, StartedClient};
use super::{Row, Rows, State, child, remote};

/// The longest wait before the first new start.
const FIRST: Duration = Duration::from_secs(1);
/// The longest wait before any new start. A server that ran for longer counts as healthy again.
const MOST: Duration = Duration::from_secs(60);

/// Where a server's row is kept.
pub(super) struct Report {
    pub(super) server: String,
    pub(super) env: Env,
    pub(super) rows: watch::Sender<Rows>,
    pub(super) clients: Clients,
    pub(super) killed: watch::Receiver<bool>,
}

impl Report {
    /// Replaces the row. A repeated state keeps its time.
    pub(super) fn set(&self, state: State, error: Option<String>) {
        self.show(state, error, 0);
        self.clients.send_modify(|clients| drop(clients.remove(&self.server)));
    }

    /// Shows the server as running, with this connection and its tools.
    fn publish(&self, spec: Arc<Spec>, client: Client) {
        if !self.clients.borrow().contains_key(&self.server) {
            tracing::info!(server = self.server, "mcp_server_running");
        }
        self.show(State::Running, None, client.tools().len());
        let started = StartedClient { spec, client };
        self.clients.send_modify(|clients| drop(clients.insert(self.server.clone(), started)));
    }

    fn show(&self, state: State, error: Option<String>, tools: usize) {
        self.rows.send_if_modified(|rows| {
            let known = rows.get(&self.server);
            if known.is_some_and(|row| row.state == state && row.error == error && row.tools == tools) {
                return false;
            }
            let since = known.filter(|row| row.state == state).map_or_else(|| self.env.wall(), |row| row.since);
            let row = Row { server: self.server.clone(), state, error, since, tools };
            rows.insert(self.server.clone(), row);
            true
        });
    }

    fn remove(&self) {
        self.rows.send_if_modified(|rows| rows.remove(&self.server).is_some());
        self.clients.send_modify(|clients| drop(clients.remove(&self.server)));
    }
}

/// Runs what is wanted, until the sender of `wanted` is dropped. Its last value has to be `None`.
pub(super) async fn run(report: Report, mut wanted: watch::Receiver<Option<Arc<Spec>>>) {
    let env = &report.env;
    let server = &*report.server;
    let mut failures = 0;
    loop {
        let spec = wanted.borrow_and_update().clone();
        let Some(spec) = spec else {
            report.remove();
            if wanted.changed().await.is_err() {
                return;
            }
            continue;
        };
        // A server that fails again and again keeps its row.
        if failures == 0 {
            report.set(State::Starting, None);
        }
        let began = env.now();
        let moved = async {
            let _other = wanted.wait_for(|wanted| wanted.as_ref() != Some(&spec)).await;
        };
        let publish = |client| report.publish(spec.clone(), client);
        let mut killed = report.killed.clone();
        let killed = async {
            // A server that is not killed ends in its own time.
            if killed.wait_for(|killed| *killed).await.is_err() {
                std::future::pending::<()>().await;
            }
        };
        let ended = match spec.endpoint() {
            Some(endpoint) => Box::pin(remote::run(env, server, &spec, endpoint, moved, killed, &publish)).await,
            None => Box::pin(child::run(env, server, &spec, moved, killed, &publish)).await,
        };
        let Some(error) = ended else {
            failures = 0;
            continue;
        };
        failures = if env.now().since(began) > MOST { 1 } else { failures + 1 };
        let wait = Backoff::new(FIRST, MOST).after(failures - 1, env);
        tracing::warn!(server, error, failures, wait_s = wait.as_secs(), "mcp_server_failed");
        report.set(State::Failed, Some(error));
        tokio::select! {
            () = env.sleep(wait) => {}
            // Any apply is a reason to try at once: the operator may have corrected the node.
            _ = wanted.changed() => {
                // A turn waits for the first start with a corrected specification.
                if wanted.borrow().as_ref() != Some(&spec) {
                    failures = 0;
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn row_of_a_repeated_failure_keeps_its_time() {
        let env = Env::seeded(1);
        let rows = watch::Sender::default();
        let (server, clients) = ("wiki".to_owned(), Clients::default());
        let (_killed, killed) = watch::channel(false);
        let report = Report { server, env: env.clone(), rows: rows.clone(), clients, killed };
        let row = || rows.borrow()["wiki"].clone();
        report.set(State::Failed, Some("first".to_owned()));
        let first = row();
        env.sleep(Duration::from_secs(5)).await;
        report.set(State::Failed, Some("second".to_owned()));
        assert_eq!((row().since, row().error.as_deref()), (first.since, Some("second")));
        report.set(State::Running, None);
        assert!(row().since > first.since);
        report.remove();
        assert!(rows.borrow().is_empty());
    }
}
