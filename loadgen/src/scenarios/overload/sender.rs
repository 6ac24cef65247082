//! Posts each message once, through the nodes in rotation, and counts the replies by phase.
//!
//! Uses the account of [`crate::scenarios::company`] and [`crate::nodes::provider`]. Tests: `loadgen/tests/scenarios/overload.rs`.

use std::cell::Cell;
use std::sync::Arc;
use std::time::Duration;

use crewlet::api_error::ApiError;
use crewlet::client::{CallError, Client};
use engine::env::Instant;
use engine::tasks;
use futures_util::future::join_all;
use parking_lot::Mutex;
use testbed::provider::Provider;
use tokio::sync::{Notify, OwnedSemaphorePermit, Semaphore};

use super::figures::Reply;
use super::verdict::Seen;
use crate::harness::run::Run;
use crate::harness::target::Unavailable;
use crate::measure::recorder::Outcome;
use crate::nodes::account::{Delivery, handle};
use crate::nodes::load::Load;
use crate::nodes::node;
use crate::nodes::provider::{self, Answers, Call, numbers};
use crate::support::rate::Rate;

/// The most pending requests to one node. A node serves 64 at once and refuses the others, so its limit binds first.
pub(super) const PENDING_MAX: usize = 80;

/// Longer than the 30 s after which a node ends a request itself.
const REPLY_WITHIN: Duration = Duration::from_secs(35);

/// The provider's mean time for an answer. It is short, so that the store limits the rate of turns.
const LATENCY: Duration = Duration::from_millis(100);

/// The clients of the closed loop: for each node, and in all. They can ask for 4,000 turns a second.
const CLIENTS: (usize, usize) = (32, 400);

/// The wait of such a client after a message that was not accepted.
const SEND_AGAIN: Duration = Duration::from_secs(1);

pub(super) struct Sender<'a> {
    run: &'a Run,
    seen: &'a Mutex<Seen>,
    pub(super) load: Load,
    provider: Provider,
    /// Each node, and the places for its pending requests.
    nodes: Vec<(Client, Arc<Semaphore>)>,
    /// For each seat, wakes its client when the provider has ended a call.
    answered: Arc<[Notify]>,
}

impl<'a> Sender<'a> {
    /// Starts the provider.
    pub(super) async fn start(run: &'a Arc<Run>, seats: usize, seen: &'a Mutex<Seen>) -> Result<Self, Unavailable> {
        let load = Load::new(run.clone(), seats);
        let answered: Arc<[Notify]> = (0..seats).map(|_| Notify::new()).collect();
        let account = load.account.clone();
        let clients = answered.clone();
        let ended = move |call: Call| {
            let mut account = account.lock();
            let seat = numbers(&call.asked).find_map(|number| Some(account.deliveries.get(number)?.seat));
            account.add(call);
            if let Some(seat) = seat {
                clients[seat].notify_one();
            }
        };
        let provider = provider::start(run.env.clone(), 0, Answers::after(LATENCY), false, ended).await?;
        Ok(Sender { run, seen, load, provider, nodes: Vec::new(), answered })
    }

    pub(super) fn set_nodes(&mut self, clients: &[Client]) {
        self.nodes =
            clients.iter().map(|node| (node.within(REPLY_WITHIN), Arc::new(Semaphore::new(PENDING_MAX)))).collect();
    }

    /// Activates the company with all seats.
    pub(super) async fn activate(&self) -> Result<(), CallError> {
        let company = self.load.document(&self.provider.url, "scripted", None);
        self.nodes[0].0.activate(&company, "loadgen overload").await.map(drop)
    }

    /// Sends messages to random seats, open-loop, until `work` ends. Then waits for their replies.
    pub(super) async fn during<T>(&self, rate: Rate, work: impl Future<Output = T>) -> T {
        let env = &self.run.env;
        let part = self.run.part();
        let first = self.run.env.now();
        let send = |number, due| self.send(number as usize, env.below(self.answered.len() as u64) as usize, due);
        let work = async {
            let done = work.await;
            part.end_at(env.now());
            done
        };
        let sends = Box::pin(part.open_loop("send", |number| first + rate.offset(number), send));
        // With tokio's budget for one task spent, the loop would see no reply until it has caught up with its schedule.
        tokio::join!(work, tokio::task::coop::unconstrained(sends)).0
    }

    /// Counts the messages that are worked in `length`, while each client sends its next one after the provider's answer.
    ///
    /// A client keeps its seat. So its next turn also waits for the last writes of the one before.
    pub(super) async fn closed_loop(&self, length: Duration) -> u64 {
        let env = &self.run.env;
        let seats = self.answered.len();
        let worked = Cell::new(0);
        let end = env.now() + length;
        let clients = (self.nodes.len() * CLIENTS.0).min(CLIENTS.1).min(seats);
        let client = async |client: usize| {
            let seat = client * seats / clients;
            while env.now() < end {
                let Some(number) = self.send(client, seat, env.now()).await else {
                    env.sleep_until(end.min(env.now() + SEND_AGAIN)).await;
                    continue;
                };
                let waits = || self.load.account.lock().deliveries[number].started.is_some();
                while waits() && env.within(end, self.answered[seat].notified()).await.is_ok() {}
                worked.set(worked.get() + u64::from(env.now() < end));
            }
        };
        join_all((0..clients).map(client)).await;
        worked.get()
    }

    /// Sends a message through the first node from `node` on that has a place. Returns its number if it was accepted.
    async fn send(&self, node: usize, seat: usize, due: Instant) -> Option<usize> {
        let Run { env, recorder, .. } = self.run;
        let phase = self.run.phase();
        let arrival = recorder.op("send").arrival(due);
        let mut nodes = (node..node + self.nodes.len()).map(|node| &self.nodes[node % self.nodes.len()]);
        let (to, place) = match nodes.find_map(|(to, places)| Some((to, places.clone().try_acquire_owned().ok()?))) {
            Some(free) => free,
            // A late generator starts many messages at once. One that gets no place within its phase counts as dropped.
            None => {
                let (to, places) = &self.nodes[node % self.nodes.len()];
                (to, places.clone().acquire_owned().await.ok().filter(|_| self.run.phase() == phase)?)
            }
        };
        let sending = arrival.start(env.now());
        let number = {
            let started = Some(recorder.op("deliver").arrival(due).start(env.now()));
            let deliveries = &mut self.load.account.lock().deliveries;
            deliveries.push(Delivery { seat, sent: env.now(), accepted: false, started });
            deliveries.len() - 1
        };
        // In a task of its own, the request does not delay the schedule, and frees its place as soon as it has a reply.
        let posted = tasks::spawn(post(to.clone(), seat, number, place));
        let reply = posted.join().await;
        let outcome = reply.outcome();
        sending.finish(outcome, env.now(), 0);
        self.seen.lock().figures.messages.entry(phase.to_owned()).or_default().add(&reply);
        let delivery = &mut self.load.account.lock().deliveries[number];
        delivery.accepted = outcome == Outcome::Ok;
        if let Some(started) = delivery.started.take_if(|_| outcome != Outcome::Ok) {
            started.finish(outcome, env.now(), 0);
        }
        delivery.accepted.then_some(number)
    }

    /// How many accepted messages have not reached the provider.
    pub(super) fn pending(&self) -> usize {
        let account = self.load.account.lock();
        account.deliveries.iter().filter(|delivery| delivery.accepted && delivery.started.is_some()).count()
    }

    /// Records the messages that have not reached the provider as unknown.
    pub(super) fn finish(&self) {
        for started in self.load.account.lock().deliveries.iter_mut().filter_map(|delivery| delivery.started.take()) {
            started.finish(Outcome::Unknown, self.run.env.now(), 0);
        }
    }
}

async fn post(client: Client, seat: usize, number: usize, _place: OwnedSemaphorePermit) -> Reply {
    let reply = match node::send(&client, &handle(seat), number).await {
        Ok(_) => return Reply::Status { status: 202, error: None, has_retry_after: false },
        Err(CallError::Status(reply)) => reply,
        Err(CallError::Unanswered(error)) if error.is_connect() => return Reply::Unreachable,
        Err(_) => return Reply::Missing,
    };
    let seconds = reply.headers.get("retry-after").and_then(|value| value.to_str().ok()?.parse::<u32>().ok());
    let error = reply.json::<ApiError>().ok().map(|body| body.error.into());
    Reply::Status { status: reply.status.as_u16(), error, has_retry_after: seconds.is_some() }
}
