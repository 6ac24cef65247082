//! The load on a company of real nodes: its document, its messages, and the accounts of their turns and tool calls.
//!
//! `loadgen company` and `loadgen chaos` share it. Uses [`crate::nodes::provider`]. Tests: `loadgen/tests/scenarios/company.rs`.

use std::collections::BTreeMap;
use std::io;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use crewlet::client::Client;
use engine::env::{Env, Instant};
use futures_util::{StreamExt, TryStreamExt, stream};
use jiff::{SignedDuration, Timestamp};
use nodeproto::record::outcome::Outcome as Ended;
use parking_lot::Mutex;
use serde_json::{Map, Value, json};
use testbed::provider::Provider;

use super::account::{Account, Delivery, handle};
use super::calls::Calls;
use super::node;
use crate::harness::run::Run;
use crate::measure::recorder::Outcome;
use crate::nodes::provider::{self, Answers};

/// How long a message is tried, how long the last ones may wait for their turn, and how long a final read may take.
pub(crate) const PATIENCE: Duration = Duration::from_secs(60);

/// The first wait after a node did not accept a message, and the longest.
const RESEND_AFTER: (Duration, Duration) = (Duration::from_millis(200), Duration::from_secs(3));

/// How often the tool calls are read while a fault waits for one. It is short beside a call.
const AIM_EVERY: Duration = Duration::from_millis(10);

/// How many outcomes or histories are read at once.
pub(crate) const READS: usize = 32;

/// The offset of a clock that a run has set. Every time from another process is read without it.
pub(crate) const YEAR_DAYS: i64 = 365;

pub(crate) struct Load {
    run: Arc<Run>,
    seats: usize,
    /// The operator's token for all nodes.
    pub(crate) token: String,
    pub(crate) account: Arc<Mutex<Account>>,
    pub(crate) calls: Mutex<Calls>,
}

/// A token or a secret. The run's own randomness repeats with its seed.
pub(crate) fn secret() -> String {
    format!("{:016x}{:016x}", Env::system().random(), Env::system().random())
}

/// The MCP server that records its calls in the file `calls`. `is_own` says that the nodes run this program.
pub(crate) fn tool_server(calls: &Path, is_own: bool) -> io::Result<Value> {
    // A node starts this command, and only this program has the tool.
    let program = if is_own { testbed::node::program()? } else { std::env::current_exe()? };
    Ok(json!({"command": program.to_string_lossy(), "args": ["tool", calls.to_string_lossy(), "${PROVIDER_KEY}"]}))
}

/// A time without the offset of a clock that the run has set. `near` is any true time of the run.
pub(crate) fn true_time(at: Timestamp, near: Timestamp) -> Timestamp {
    let year = SignedDuration::from_hours(YEAR_DAYS * 24);
    at - year * at.duration_since(near).div_duration_f64(year).round() as i32
}

/// Converts the times of other processes on this machine to the run's clock, and back.
#[derive(Clone, Copy)]
pub(crate) struct Clock {
    origin: Instant,
    wall: Timestamp,
}

impl Clock {
    /// Earlier times than `origin` count as `origin`.
    pub(crate) fn since(env: &Env, origin: Instant) -> Clock {
        Clock { origin, wall: env.wall() - env.now().since(origin) }
    }

    pub(crate) fn of(run: &Run) -> Clock {
        Clock::since(&run.env, run.recorder.origin())
    }

    pub(crate) fn instant(&self, at: Timestamp) -> Instant {
        self.origin + Duration::try_from(true_time(at, self.wall).duration_since(self.wall)).unwrap_or_default()
    }

    pub(crate) fn wall(&self, at: Instant) -> Timestamp {
        self.wall + at.since(self.origin)
    }
}

impl Load {
    pub(crate) fn new(run: Arc<Run>, seats: usize) -> Load {
        Load { run, seats, token: secret(), account: Arc::default(), calls: Mutex::default() }
    }

    /// Starts the provider, which adds its calls to the account.
    pub(crate) async fn provider(&self, answers: Answers, uses_tools: bool) -> io::Result<Provider> {
        let account = self.account.clone();
        provider::start(self.run.env.clone(), 0, answers, uses_tools, move |call| account.lock().add(call)).await
    }

    /// The company, for the provider at `url`.
    pub(crate) fn document(&self, url: &str, model: &str, tool_server: Option<Value>) -> Value {
        let roles: Map<String, Value> = (0..self.seats).map(|seat| (handle(seat), json!({}))).collect();
        // The key tells the provider which process calls.
        let provider = json!({"base_url": url, "model": model, "api_keys": ["${PROVIDER_KEY}"]});
        let mut company = json!({"name": "Load", "providers": {"main": provider}, "roles": roles});
        if let Some(server) = tool_server {
            company["mcp_servers"] = json!({"load": server});
        }
        company
    }

    /// Sends a message to a random seat, until a node accepts it. Returns its number.
    pub(crate) async fn send(&self, nodes: &[Client], due: Instant) -> usize {
        self.send_to(self.run.env.below(self.seats as u64) as usize, nodes, due).await
    }

    /// Sends a message to this seat, until a node accepts it. Returns its number.
    pub(crate) async fn send_to(&self, seat: usize, nodes: &[Client], due: Instant) -> usize {
        let Run { env, recorder, .. } = &*self.run;
        let sending = recorder.op("send").arrival(due).start(env.now());
        let number = {
            let started = Some(recorder.op("deliver").arrival(due).start(env.now()));
            let deliveries = &mut self.account.lock().deliveries;
            deliveries.push(Delivery { seat, sent: env.now(), accepted: false, started });
            deliveries.len() - 1
        };
        let by = env.now() + PATIENCE;
        let seat = handle(seat);
        let mut wait = RESEND_AFTER.0;
        let mut outcome = Outcome::Unknown;
        for node in nodes.iter().cycle().skip(number % nodes.len()) {
            if let Ok(_accepted) = node::send(node, &seat, number).await {
                self.account.lock().deliveries[number].accepted = true;
                outcome = Outcome::Ok;
                break;
            }
            if env.now() >= by || self.run.is_interrupted() {
                break;
            }
            env.sleep(wait).await;
            wait = (wait * 3 / 2).min(RESEND_AFTER.1);
        }
        sending.finish(outcome, env.now(), 0);
        number
    }

    /// Waits until one of these processes has just begun a tool call, and counts the calls that the fault will hit.
    pub(crate) async fn aim(&self, fault: &'static str, processes: &[String], within: Duration) -> io::Result<Instant> {
        let env = &self.run.env;
        let by = self.run.env.now() + within;
        self.calls.lock().read()?;
        let before = self.calls.lock().begun();
        loop {
            env.sleep(AIM_EVERY).await;
            let mut calls = self.calls.lock();
            calls.read()?;
            if calls.running(processes, before) > 0 || env.now() >= by {
                let hit = calls.running(processes, 0);
                calls.hit.push((fault, hit));
                return Ok(env.now());
            }
        }
    }

    /// The outcome of each delivery that has one, from the nodes in rotation. `None` if the nodes did not answer.
    pub(crate) async fn outcomes(&self, nodes: &[Client]) -> Option<BTreeMap<usize, Ended>> {
        let seats: Vec<usize> = self.account.lock().deliveries.iter().map(|delivery| delivery.seat).collect();
        let reads = stream::iter(seats.into_iter().enumerate()).map(|(number, seat)| async move {
            let node = &nodes[number % nodes.len()];
            let seat = handle(seat);
            let read = self.run.final_read(PATIENCE, async || node::outcome(node, &seat, number).await).await;
            read.map(|outcome| outcome.map(|outcome| (number, outcome))).ok_or(())
        });
        let read = reads.buffer_unordered(READS).take_while(|_| std::future::ready(!self.run.is_interrupted()));
        let outcomes: Vec<_> = read.try_collect().await.ok()?;
        (!self.run.is_interrupted()).then(|| outcomes.into_iter().flatten().collect())
    }
}
