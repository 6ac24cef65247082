//! Checks whether a cluster is ready.
//!
//! A cluster is ready when all members are present and agree on a meta leader. A write through each of them, to a stream
//! with a replica on each, must also be acknowledged.
//!
//! - Each member reports its own view over its own connection, with the `JSZ` request of the system account. An open port
//!   proves nothing, and `$JS.API.INFO` says nothing about the other members.
//! - New routes between members lose messages for a moment. Every member must therefore first receive a message from every
//!   other.
//!
//! Uses `member` and `access`. Tests: `engine/tests/engine/broker.rs`.

use std::collections::HashSet;
use std::fmt;
use std::time::Duration;

use async_nats::Client;
use futures_util::future::{FutureExt, join_all};
use futures_util::stream::StreamExt;
use serde::Deserialize;

use super::access::Access;
use super::member::ClusterMember;
use super::{BrokerError, ServerExit, StreamStorage};
use crate::env::Env;

/// How long one request may take, so that a frozen member does not delay the others. Requests without a reply are repeated.
const REQUEST_TIMEOUT: Duration = Duration::from_millis(500);
/// The wait between two checks.
const POLL_INTERVAL: Duration = Duration::from_millis(15);
/// The stream and subject of the test write. The stream exists only during the check, in an account of its own.
const PROBE_STREAM: &str = "CREWLET_READY";
const PROBE_SUBJECT: &str = "crewlet.ready.write";
/// The subject on which members greet each other.
const GREETING_SUBJECT: &str = "crewlet.ready.hello";

#[derive(Deserialize)]
struct JszReply {
    data: Option<MemberView>,
}

/// A member's own view (`JSZ`, with the field names from there).
#[derive(Deserialize)]
struct MemberView {
    /// `None` for a server without a cluster.
    meta_cluster: Option<MetaGroupView>,
}

impl MemberView {
    /// The meta leader, if this member knows one.
    fn leader(&self) -> Option<&str> {
        let leader = self.meta_cluster.as_ref()?.leader.as_str();
        if leader.is_empty() { None } else { Some(leader) }
    }

    fn has_current_peer(&self, name: &str) -> bool {
        let Some(meta) = &self.meta_cluster else { return false };
        meta.replicas.iter().any(|peer| peer.name == name && peer.current && !peer.offline)
    }
}

#[derive(Deserialize)]
struct MetaGroupView {
    #[serde(default)]
    leader: String,
    #[serde(default)]
    replicas: Vec<MetaPeer>,
}

#[derive(Deserialize)]
struct MetaPeer {
    name: String,
    current: bool,
    #[serde(default)]
    offline: bool,
}

/// The progress of the members.
struct ClusterReadiness {
    /// The members that answer and are up to date.
    current: usize,
    total: usize,
    /// The meta leader, if any member knows it.
    leader: Option<String>,
    /// Whether all members that answer agree on the leader, or none is needed.
    agreed: bool,
}

impl ClusterReadiness {
    fn of(members: &[ClusterMember], views: &[Option<MemberView>]) -> ClusterReadiness {
        let total = members.len();
        let mut answers = Vec::new();
        for (member, view) in members.iter().zip(views) {
            if let Some(view) = view {
                answers.push((member.name(), view));
            }
        }
        if total == 1 {
            return ClusterReadiness { current: answers.len(), total, leader: None, agreed: true };
        }
        let leader = answers.iter().find_map(|(_, view)| view.leader());
        let agreed = leader.is_some() && answers.iter().all(|(_, view)| view.leader() == leader);
        // Only the leader knows which members are up to date.
        let current = match answers.iter().find(|(name, _)| Some(*name) == leader) {
            Some((leader, view)) => {
                answers.iter().filter(|(name, _)| name == leader || view.has_current_peer(name)).count()
            }
            None => answers.len(),
        };
        ClusterReadiness { current, total, leader: leader.map(str::to_owned), agreed }
    }

    fn is_complete(&self) -> bool {
        self.current == self.total && self.agreed
    }
}

impl fmt::Display for ClusterReadiness {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} of {} members", self.current, self.total)?;
        match &self.leader {
            _ if self.total == 1 => Ok(()),
            None => f.write_str(", no meta leader"),
            Some(leader) if self.agreed => write!(f, ", meta leader {leader}"),
            Some(leader) => write!(f, ", meta leader {leader} not known to all"),
        }
    }
}

/// Sends the readiness requests.
pub struct ReadinessProber<'a> {
    members: &'a [ClusterMember],
    env: &'a Env,
    clients: Vec<Option<Client>>,
    /// The number of exits before this wait. Later ones can end it.
    earlier_exits: usize,
}

impl<'a> ReadinessProber<'a> {
    /// `earlier_exits` is the number of exits before the members were launched.
    pub fn new(members: &'a [ClusterMember], env: &'a Env, earlier_exits: usize) -> ReadinessProber<'a> {
        ReadinessProber { members, env, clients: members.iter().map(|_| None).collect(), earlier_exits }
    }

    /// Waits until every member answers.
    pub async fn until_answering(&mut self, within: Duration) -> Result<(), BrokerError> {
        let members = self.members;
        let env = self.env;
        let earlier_exits = self.earlier_exits;
        run_until_exit_or_timeout(members, env, earlier_exits, within, async |progress| {
            loop {
                let answering = self.views().await.iter().flatten().count();
                *progress = format!("{answering} of {} members answer", members.len());
                if answering == members.len() {
                    return;
                }
                env.sleep(POLL_INTERVAL).await;
            }
        })
        .await
    }

    /// Waits until writes through every member are acknowledged.
    pub(super) async fn until_serving(&mut self, storage: StreamStorage, within: Duration) -> Result<(), BrokerError> {
        let members = self.members;
        let env = self.env;
        let earlier_exits = self.earlier_exits;
        run_until_exit_or_timeout(members, env, earlier_exits, within, async |progress| {
            loop {
                let readiness = ClusterReadiness::of(members, &self.views().await);
                let mut text = readiness.to_string();
                if readiness.is_complete() {
                    match Box::pin(probe(members, storage, env)).await {
                        Ok(()) => return,
                        Err(reason) => text = format!("{text}, no write acknowledged yet: {reason}"),
                    }
                }
                if *progress != text {
                    *progress = text;
                    tracing::info!(standing = *progress, "broker_waiting");
                }
                env.sleep(POLL_INTERVAL).await;
            }
        })
        .await
    }

    /// The view of every member. `None` for those that do not answer.
    async fn views(&mut self) -> Vec<Option<MemberView>> {
        let env = self.env;
        let asked = self.members.iter().zip(&mut self.clients).map(async |(member, client)| {
            if !member.is_running() {
                return None;
            }
            env.within(env.now() + REQUEST_TIMEOUT, Box::pin(request_view(&member.system, client))).await.ok().flatten()
        });
        join_all(asked).await
    }
}

/// Runs `work` until it is done, the time is over, or a member exits unexpectedly. `work` keeps the progress text up to
/// date.
async fn run_until_exit_or_timeout(
    members: &[ClusterMember],
    env: &Env,
    earlier_exits: usize,
    within: Duration,
    work: impl AsyncFnOnce(&mut String),
) -> Result<(), BrokerError> {
    let find_crash = |exits: &Vec<ServerExit>| {
        let is_crash = |exit: &&ServerExit| !exit.expected && members.iter().any(|member| member.name() == exit.member);
        exits[earlier_exits..].iter().find(is_crash).cloned()
    };
    let mut progress = String::new();
    let mut exits = members[0].exits();
    let done = tokio::select! {
        _ = exits.wait_for(|exits| find_crash(exits).is_some()) => None,
        done = env.within(env.now() + within, work(&mut progress)) => Some(done),
    };
    match done {
        Some(Ok(())) => Ok(()),
        Some(Err(_)) => Err(BrokerError::NotReady { within, standing: progress }),
        None => {
            let exit = find_crash(&exits.borrow()).expect("an end was waited for, and none is ever taken back");
            Err(BrokerError::Exited { exit })
        }
    }
}

/// The view of one member. Keeps the connection for the next check.
async fn request_view(system: &Access, connection: &mut Option<Client>) -> Option<MemberView> {
    let client = match connection {
        Some(client) => client,
        None => connection.insert(system.connect_once().await.ok()?),
    };
    let subject = format!("$SYS.REQ.SERVER.{}.JSZ", client.server_info().server_id);
    let Ok(answer) = client.request(subject, Default::default()).await else {
        *connection = None;
        return None;
    };
    serde_json::from_slice::<JszReply>(&answer.payload).ok()?.data
}

/// Runs the whole check: greetings between all members, a stream with a replica on each, a write through each. Then deletes
/// the stream. Returns the reason of a failure.
async fn probe(members: &[ClusterMember], storage: StreamStorage, env: &Env) -> Result<(), String> {
    let listeners = connect_each(members, |member| &member.user, env).await?;
    exchange_greetings(members, &listeners, env).await?;
    let clients = connect_each(members, |member| &member.trial, env).await?;
    let storage = match storage {
        StreamStorage::File => "file",
        StreamStorage::Memory => "memory",
    };
    let stream = serde_json::json!({
        "name": PROBE_STREAM, "subjects": [PROBE_SUBJECT], "num_replicas": members.len(), "storage": storage,
    });
    request_jetstream(&clients[0], format!("$JS.API.STREAM.CREATE.{PROBE_STREAM}"), stream.to_string(), env).await?;
    for (member, client) in members.iter().zip(&clients) {
        let written = request_jetstream(client, PROBE_SUBJECT.to_owned(), member.name().to_owned(), env).await;
        written.map_err(|error| format!("through {}: {error}", member.name()))?;
    }
    request_jetstream(&clients[0], format!("$JS.API.STREAM.DELETE.{PROBE_STREAM}"), String::new(), env).await
}

/// Connects to every member.
async fn connect_each(
    members: &[ClusterMember],
    access: impl Fn(&ClusterMember) -> &Access,
    env: &Env,
) -> Result<Vec<Client>, String> {
    let connected = join_all(members.iter().map(async |member| {
        let connected = env.within(env.now() + REQUEST_TIMEOUT, access(member).connect_once()).await;
        connected.map_err(|error| error.to_string()).flatten().map_err(|error| format!("{}: {error}", member.name()))
    }));
    connected.await.into_iter().collect()
}

/// Waits until every member has received a greeting from every member, within the time of one request.
async fn exchange_greetings(members: &[ClusterMember], clients: &[Client], env: &Env) -> Result<(), String> {
    let failed = |error: &dyn fmt::Display| format!("{GREETING_SUBJECT}: {error}");
    let mut listeners = Vec::with_capacity(clients.len());
    for client in clients {
        listeners.push((client.subscribe(GREETING_SUBJECT).await.map_err(|error| failed(&error))?, HashSet::new()));
    }
    let deadline = env.now() + REQUEST_TIMEOUT;
    loop {
        // Repeat the greeting: subscriptions also take a moment to spread.
        for (member, client) in members.iter().zip(clients) {
            client.publish(GREETING_SUBJECT, member.name().to_owned().into()).await.map_err(|error| failed(&error))?;
        }
        env.sleep(POLL_INTERVAL).await;
        for (listener, greeted_by) in &mut listeners {
            while let Some(Some(hello)) = listener.next().now_or_never() {
                greeted_by.insert(hello.payload);
            }
        }
        let incomplete = members.iter().zip(&listeners).find(|(_, (_, greeted_by))| greeted_by.len() < members.len());
        match incomplete {
            None => return Ok(()),
            Some((member, (_, greeted_by))) if env.now() >= deadline => {
                return Err(format!("{} hears {} of {} members", member.name(), greeted_by.len(), members.len()));
            }
            Some(_) => {}
        }
    }
}

/// Sends a JetStream request with a time limit. Returns the reason of a failure.
async fn request_jetstream(client: &Client, subject: String, payload: String, env: &Env) -> Result<(), String> {
    let request = client.request(subject.clone(), payload.into());
    let answer = env.within(env.now() + REQUEST_TIMEOUT, request).await;
    let refusal = match answer {
        Ok(Ok(answer)) => match serde_json::from_slice::<serde_json::Value>(&answer.payload) {
            Ok(answer) => match answer.get("error") {
                None => return Ok(()),
                Some(error) => error.to_string(),
            },
            Err(error) => error.to_string(),
        },
        Ok(Err(error)) => error.to_string(),
        Err(error) => error.to_string(),
    };
    Err(format!("{subject}: {refusal}"))
}
