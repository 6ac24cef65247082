//! The MCP servers of a node: one child process or HTTP connection for each that all seats share, and those that a seat has for itself.
//!
//! After an apply, a server restarts only if its command, arguments, environment, URL or headers moved. They are compared in
//! memory after their references were resolved, so a rotated secret restarts exactly the servers that use it. A server that
//! fails is a row, and is started again. Uses the crate `mcp_client` for each connection.
//! Tests: `engine/node/tests/node/run/mcp.rs`, and in each file.

mod call;
mod child;
mod output;
mod own;
mod remote;
mod server;
mod spec;
mod tools;

use std::collections::BTreeMap;
use std::sync::Arc;

use coordproto::record::status::cut;
use crewlet_state::applied::Applied;
use crewlet_state::stage::{Part, Stage, Step};
use crewlet_state::support::race::unless;
use engine::env::Env;
use engine::tasks::{self, Task};
use futures_util::future::join_all;
use jiff::Timestamp;
pub use mcp_client::{Called, Meta};
pub use nodeproto::api::fleet::{ServerState as State, ServerView as Summary};
use parking_lot::Mutex;
use serde::Serialize;
use tokio::sync::watch;

pub use self::call::Target;
use self::spec::Spec;
use self::tools::Clients;
pub(crate) use self::tools::{Missing, Serving};

/// The longest reason of a failure in a [`Summary`], which a node repeats with each heartbeat.
const ERROR_BYTES_MAX: usize = 240;

/// How the servers of a node stand, by name.
pub type Rows = BTreeMap<String, Row>;

/// How a server stands.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Row {
    /// Its name.
    pub server: String,
    /// Its state.
    pub state: State,
    /// Why it does not run. It never holds a secret.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub error: Option<String>,
    /// Since when it has this state.
    pub since: Timestamp,
    /// How many tools it serves.
    pub tools: usize,
}

/// One summary for each server of the company, by name.
pub fn summary(rows: &Rows) -> Vec<Summary> {
    let mut summaries: BTreeMap<&str, Summary> = BTreeMap::new();
    for row in rows.values() {
        let (seat, server) = own::seat_of(&row.server).map_or((None, &*row.server), |(seat, name)| (Some(seat), name));
        let summary = summaries.entry(server).or_insert_with(|| Summary {
            server: server.to_owned(),
            shared: seat.is_none(),
            state: State::Running,
            running: 0,
            failed: 0,
            tools: 0,
            error: None,
            since: row.since,
        });
        summary.running += usize::from(row.state == State::Running);
        summary.failed += usize::from(row.state == State::Failed);
        summary.tools = summary.tools.max(row.tools);
        if row.state > summary.state {
            let error = row.error.as_ref().map(|error| match seat {
                Some(seat) => format!("{seat}: {error}"),
                None => error.clone(),
            });
            summary.error = error.map(|error| cut(&error, ERROR_BYTES_MAX).into_owned());
            summary.state = row.state;
            summary.since = row.since;
        }
    }
    summaries.into_values().collect()
}

/// The handle to the servers. Clones share them.
#[derive(Clone)]
pub struct Servers(Arc<Shared>);

struct Shared {
    env: Env,
    servers: Mutex<BTreeMap<String, Server>>,
    rows: watch::Sender<Rows>,
    clients: Clients,
    /// The tools that the last warning about a seat has named.
    warned: Mutex<BTreeMap<String, Vec<String>>>,
}

struct Server {
    /// How to start it. `None` stops it.
    wanted: watch::Sender<Option<Arc<Spec>>>,
    /// Set to kill its processes, which otherwise have some seconds to end.
    killed: watch::Sender<bool>,
    running: Task<()>,
}

impl Servers {
    /// No servers yet.
    pub fn new(env: Env) -> Servers {
        let servers = Mutex::default();
        let rows = watch::Sender::default();
        let clients = Clients::default();
        Servers(Arc::new(Shared { env, servers, rows, clients, warned: Mutex::default() }))
    }

    /// The rows as they change.
    pub fn rows(&self) -> watch::Receiver<Rows> {
        self.0.rows.subscribe()
    }

    /// Stops every server, and waits for their ends.
    pub async fn stop(&self) {
        let servers = std::mem::take(&mut *self.0.servers.lock());
        end(servers.into_values(), std::future::pending()).await;
    }

    fn follow(&self, mut wanted: BTreeMap<String, Arc<Spec>>) {
        let mut servers = self.0.servers.lock();
        for (name, server) in servers.iter_mut().filter(|(name, _)| own::seat_of(name).is_none()) {
            // An unchanged specification ends the wait of a failed server, and leaves a running one alone.
            self.want(name, server, wanted.remove(name));
        }
        for (name, spec) in wanted {
            servers.insert(name.clone(), self.start(name, spec));
        }
        // A turn may wait for a server that is no longer wanted.
        self.0.clients.send_modify(|_| {});
    }

    fn want(&self, name: &str, server: &Server, spec: Option<Arc<Spec>>) {
        let is_new = spec.is_some() && spec != *server.wanted.borrow();
        // The last failure says nothing about a new specification, so a turn that begins now waits for its start.
        self.0.rows.send_if_modified(|rows| {
            let Some(row) = rows.get_mut(name).filter(|row| is_new && row.state == State::Failed) else { return false };
            row.state = State::Starting;
            row.error = None;
            row.since = self.0.env.wall();
            true
        });
        server.wanted.send_replace(spec);
    }

    fn start(&self, server: String, spec: Arc<Spec>) -> Server {
        let Shared { env, rows, clients, .. } = &*self.0;
        let (wanted, told) = watch::channel(Some(spec));
        let (killed, is_killed) = watch::channel(false);
        let env = env.clone();
        let rows = rows.clone();
        let clients = clients.clone();
        let report = server::Report { server, env, rows, clients, killed: is_killed };
        // A turn that begins now waits for the server.
        report.set(State::Starting, None);
        Server { wanted, killed, running: tasks::spawn(server::run(report, told)) }
    }
}

/// Stops servers, and waits for their ends. Once `fenced` completes, it kills them.
async fn end(servers: impl Iterator<Item = Server>, fenced: impl Future<Output = ()>) {
    let mut killed = Vec::new();
    let mut running = Vec::new();
    for server in servers {
        server.wanted.send_replace(None);
        killed.push(server.killed);
        running.push(server.running.join());
    }
    let kill = async {
        fenced.await;
        for killed in &killed {
            killed.send_replace(true);
        }
        std::future::pending::<()>().await;
    };
    unless(kill, join_all(running)).await;
}

impl Part for Servers {
    fn stage(&self) -> Stage {
        Stage::SeatTools
    }

    fn apply<'a>(&'a self, next: &'a Arc<Applied>) -> Step<'a> {
        Box::pin(async move {
            let mut wanted = BTreeMap::new();
            let mut faults = Vec::new();
            for (name, server) in next.company.mcp_servers.iter().filter(|(_, server)| server.shared) {
                match Spec::resolve(server, &next.values) {
                    Ok(spec) => drop(wanted.insert(name.clone(), Arc::new(spec))),
                    Err(unset) => faults.push(format!("mcp_servers.{name}: {unset}")),
                }
            }
            if faults.is_empty() {
                self.follow(wanted);
                Ok(())
            } else {
                Err(faults)
            }
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn children_of_one_server_have_one_summary() {
        let row = |server: &str, state, error: Option<&str>, second| {
            let (error, since) = (error.map(str::to_owned), Timestamp::from_second(second).unwrap());
            (server.to_owned(), Row { server: server.to_owned(), state, error, since, tools: 2 })
        };
        let rows = Rows::from([
            row("ada/mail", State::Running, None, 1),
            row("bob/mail", State::Failed, Some(&"é".repeat(200)), 2),
            row("eve/mail", State::Starting, None, 3),
            row("wiki", State::Running, None, 4),
        ]);
        let [mail, wiki] = &summary(&rows)[..] else { panic!("one for each server") };
        assert_eq!((&*mail.server, mail.shared, mail.state), ("mail", false, State::Failed));
        assert_eq!((mail.running, mail.failed, mail.tools, mail.since), (1, 1, 2, rows["bob/mail"].since));
        let error = mail.error.as_ref().unwrap();
        assert!(error.starts_with("bob: é") && error.len() <= ERROR_BYTES_MAX, "{error}");
        assert_eq!((&*wiki.server, wiki.shared, wiki.state, &wiki.error), ("wiki", true, State::Running, &None));
    }
}
