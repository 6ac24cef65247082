//! The servers of a seat and their tools, as a turn finds them. Tests: `turn/tests/tools`.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use crewlet_state::applied::Applied;
use jiff::Timestamp;
use mcp_client::{Client, LIST_TIMEOUT, START_WITHIN, Tool};
use tokio::sync::watch;

use super::spec::Spec;
use super::{Servers, State};

/// Covers the end of a server's old process, and the start of its new one.
const RESTART_WITHIN: Duration = START_WITHIN.saturating_add(Duration::from_secs(15));

/// The longest instructions of a server. Every request pays for them.
const INSTRUCTIONS_BYTES_MAX: usize = 8 << 10;

/// The connections to the servers that run, by the names of their rows. Every change of a row is a change here too.
pub(super) type Clients = watch::Sender<BTreeMap<String, StartedClient>>;

/// A connection, and the settings that its server was started with.
#[derive(Clone)]
pub(super) struct StartedClient {
    pub(super) spec: Arc<Spec>,
    pub(super) client: Client,
}

/// A server that a seat should have, and that does not run.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Missing {
    /// Its name in the company.
    pub server: String,
    /// The cause. It holds no secret.
    pub why: String,
    pub since: Timestamp,
}

/// A server that runs.
pub struct Serving {
    /// Its name in the company.
    pub server: String,
    /// The name of its row.
    pub row: String,
    pub tools: Arc<[Tool]>,
    /// What it says about their use.
    pub instructions: Option<String>,
}

impl Servers {
    /// The tools of these servers of a seat. Starts and stops the seat's own servers as the company says, and waits for
    /// starts and for announced changes.
    pub async fn serving(&self, applied: &Applied, seat: &str, servers: &[&str]) -> Vec<Result<Serving, Missing>> {
        let unresolved = self.follow_own(seat, applied);
        let mut all = Vec::new();
        // The servers start side by side, so these waits overlap.
        for &server in servers {
            let server = server.to_owned();
            let is_shared = applied.company.mcp_servers.get(&server).is_some_and(|server| server.shared);
            let row = if is_shared { server.clone() } else { format!("{seat}/{server}") };
            if let Some(client) = self.listed(&row).await {
                let instructions = client.instructions(INSTRUCTIONS_BYTES_MAX);
                all.push(Ok(Serving { server, row, tools: client.tools(), instructions }));
                continue;
            }
            let (why, since) = match self.0.rows.borrow().get(&row) {
                Some(row) if row.state == State::Failed => (row.error.clone(), row.since),
                Some(_) => (Some("it is between two starts".to_owned()), self.0.env.wall()),
                None => (unresolved.get(&row).cloned(), applied.activated_at),
            };
            let why = why.unwrap_or_else(|| "this node has not started it".to_owned());
            all.push(Err(Missing { server, why, since }));
        }
        all
    }

    /// The connection to a server, after a start that is under way. `None` if it does not run.
    pub(super) async fn started(&self, row: &str) -> Option<Client> {
        let env = &self.0.env;
        let mut changes = self.0.clients.subscribe();
        let by = env.now() + RESTART_WITHIN;
        loop {
            let started = changes.borrow_and_update().get(row).cloned();
            let wanted = self.0.servers.lock().get(row)?.wanted.borrow().clone()?;
            // A connection with the credentials from before an apply is about to end.
            if let Some(StartedClient { client, .. }) = started.filter(|started| started.spec == wanted) {
                return (!client.is_closed()).then_some(client);
            }
            let has_failed = self.0.rows.borrow().get(row).is_some_and(|row| row.state == State::Failed);
            if has_failed || env.within(by, changes.changed()).await.is_err() {
                return None;
            }
        }
    }

    /// As [`Servers::started`], with the changes of its tools that the server has announced.
    async fn listed(&self, row: &str) -> Option<Client> {
        // rmcp hands over an announcement in a task of its own, which may be ready to run.
        tokio::task::yield_now().await;
        let is_current = self.started(row).await?.is_current();
        let env = &self.0.env;
        let mut clients = self.0.clients.subscribe();
        let is_listed = |started: &StartedClient| is_current(&started.client);
        let listed = async { drop(clients.wait_for(|clients| clients.get(row).is_none_or(is_listed)).await) };
        // A slow list leaves the turn with the earlier one.
        let _late = env.within(env.now() + LIST_TIMEOUT, listed).await;
        self.started(row).await
    }

    /// Notes the warnings about a seat's tools. Returns whether they differ from the last ones.
    pub(crate) fn is_news(&self, seat: &str, names: Vec<String>) -> bool {
        let mut warned = self.0.warned.lock();
        let before = if names.is_empty() { warned.remove(seat) } else { warned.insert(seat.to_owned(), names.clone()) };
        before.unwrap_or_default() != names
    }
}
