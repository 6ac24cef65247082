//! Makes the members elect as soon as a quorum has lost a leader's server, and not after the server's own 4 to 9 s.
//!
//! Each member pings the others' servers. After a late reply it asks all members to probe that server, because its own
//! evidence may come from its own link or its own stall. Raft still elects, so a wrong verdict costs only a short pause.
//!
//! Uses `raft_groups`. See "A lost leader" in `docs/internals/cluster.md`. Tests:
//! `engine/node/tests/node/faults/early_elections.rs`.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use async_nats::{Client, Message};
use coordproto::answer::Cause;
use engine::broker::access::Access;
use engine::env::{Env, Instant};
use futures_util::future::join_all;
use futures_util::stream::{FuturesUnordered, StreamExt};
use parking_lot::Mutex;
use serde::de::IgnoredAny;
use tokio::sync::watch;

use super::raft_groups;
use super::restart::ServerState;
use super::system::{ask_server, route_ids};

const PING_INTERVAL: Duration = Duration::from_millis(250);

/// A ping is late after this time, and twice the slowest recent one.
const LATE_AFTER: Duration = Duration::from_millis(100);

/// A probe waits this many steps, and one more for each quarter of a step that the slowest recent ping took.
const STEPS_MIN: u32 = 3;
const STEP: Duration = Duration::from_millis(100);

/// The slowest ping counts for at most this. A verdict then comes within [`VERDICT_WITHIN`].
const SLOWEST_MAX: Duration = Duration::from_millis(400);

/// Each later ping takes this share off the slowest one, which halves it in 17 s.
const SLOWEST_DECAY: f64 = 0.01;

/// An older verdict is not used. The server's own timer ends soon afterwards.
const VERDICT_WITHIN: Duration = Duration::from_secs(3);

/// A member can die during a round of questions that finds it alive, so one that is lost afterwards gets another round.
const ROUNDS_MAX: u32 = 2;

/// A split vote needs another request.
const REQUESTS_MAX: u32 = 3;
const REQUEST_INTERVAL: Duration = Duration::from_secs(1);

/// How often a member looks for a server that is away, its own or another.
const RETURN_POLL_INTERVAL: Duration = Duration::from_secs(1);

/// The client library never forgets a request without a reply, so the connection is replaced after this time.
const CONNECTION_LIFETIME: Duration = Duration::from_hours(1);

/// The replies to a question about a member. Without a verdict there is no reply.
const LOST: &str = "lost";
const REACHED: &str = "reached";

/// The watch of one member.
pub(super) struct EarlyElections {
    pub(super) env: Env,
    /// The system account of the member's server.
    pub(super) system: Access,
    pub(super) state: watch::Receiver<ServerState>,
    pub(super) own: String,
    /// All members, this one included.
    pub(super) members: Vec<String>,
}

/// The result of a probe.
enum Contact {
    Reached { server_id: String },
    Lost,
}

/// The watch during one connection.
struct Connected<'a> {
    watch: &'a EarlyElections,
    client: Client,
    /// The slowest recent ping of each other member.
    slowest: &'a Mutex<BTreeMap<String, Duration>>,
}

/// The groups that have got a request for one loss.
struct Requested {
    groups: BTreeSet<String>,
    repeat_at: Instant,
}

/// Where a member takes questions. A name may have dots at any place, and no tilde.
fn question_subject(member: &str) -> String {
    format!("crewlet.probe.{}", member.replace('.', "~"))
}

impl EarlyElections {
    /// Runs until it is dropped.
    pub(super) async fn run(mut self) {
        let slowest = Mutex::default();
        while let Ok(()) = self.state.wait_for(|state| *state == ServerState::Running).await.map(drop) {
            if let Ok(client) = self.system.connect_once().await {
                let connected = Connected { watch: &self, client, slowest: &slowest };
                let others = self.members.iter().filter(|member| **member != self.own);
                let watches = Vec::from_iter(others.map(|member| connected.watch_member(member)));
                tokio::select! {
                    () = connected.answer_questions() => {}
                    _never = join_all(watches) => {}
                    () = self.env.sleep(CONNECTION_LIFETIME) => continue,
                }
            }
            self.env.sleep(RETURN_POLL_INTERVAL).await;
        }
    }
}

impl Connected<'_> {
    /// Requests elections once for each loss of a member. The next loss can only follow its return.
    async fn watch_member(&self, member: &str) {
        let mut rounds_left = 0;
        loop {
            if let Ok(Contact::Reached { server_id }) = self.in_time(self.probe(member)).await {
                self.ping_until_late(member, &server_id).await;
                rounds_left = ROUNDS_MAX;
            } else if rounds_left == 0 {
                self.watch.env.sleep(RETURN_POLL_INTERVAL).await;
                continue;
            }
            rounds_left -= 1;
            let handled = async {
                let Some(first) = self.request_if_lost(member).await? else { return Ok(()) };
                rounds_left = 0;
                self.repeat_requests(member, first).await
            };
            if let Err(cause) = handled.await {
                tracing::debug!(member, %cause, "broker_election_not_requested");
            }
        }
    }

    async fn ping_until_late(&self, member: &str, server_id: &str) {
        let env = &self.watch.env;
        loop {
            env.sleep(PING_INTERVAL).await;
            let late_at = env.now() + LATE_AFTER + self.slowest(member) * 2;
            let Ok(Ok(())) = env.within(late_at, self.ping(member, server_id)).await else { return };
        }
    }

    /// Asks all members about `member`, and requests an election in each group that has lost it as its leader.
    async fn request_if_lost(&self, member: &str) -> Result<Option<Requested>, Cause> {
        let EarlyElections { env, own, members, .. } = self.watch;
        let usable_until = env.now() + VERDICT_WITHIN;
        let mut answers = FuturesUnordered::new();
        for witness in members.iter().filter(|witness| *witness != member) {
            answers.push(async move { (witness, self.has_lost(witness, member).await) });
        }
        let mut witnesses = BTreeSet::new();
        let mut requested: Option<Requested> = None;
        // Another member may be silent too. So each answer counts at once, and none delays the next request.
        loop {
            let by = requested.as_ref().map_or(usable_until, |requested| requested.repeat_at);
            let Ok(Some((witness, answer))) = env.within(by, answers.next()).await else { return Ok(requested) };
            match answer {
                Ok(true) => witnesses.insert(witness.as_str()),
                // The pings must go on. If the others have lost the member, they ask for themselves.
                Ok(false) if witness == own => return Ok(requested),
                Ok(false) | Err(_) => continue,
            };
            if witnesses.len() == 1 {
                continue;
            }
            let mut groups = self.in_time(raft_groups::read_all(&self.client)).await?;
            // This process may have been stopped since the answers, and the member may be back.
            if env.now() > usable_until {
                return Ok(requested);
            }
            groups.retain(|_, group| group.has_lost_leader(member, own, &witnesses));
            if !groups.is_empty() {
                self.request_elections(member, &groups, 1).await?;
                let repeat_at = env.now() + REQUEST_INTERVAL;
                requested
                    .get_or_insert(Requested { groups: BTreeSet::new(), repeat_at })
                    .groups
                    .extend(groups.into_keys());
            }
        }
    }

    /// Requests another election in the groups that still have no leader.
    async fn repeat_requests(&self, member: &str, mut requested: Requested) -> Result<(), Cause> {
        let env = &self.watch.env;
        for attempt in 2..=REQUESTS_MAX {
            env.sleep_until(requested.repeat_at).await;
            let mut groups = self.in_time(raft_groups::read_all(&self.client)).await?;
            groups.retain(|name, group| requested.groups.contains(name) && !group.has_leader());
            if groups.is_empty() {
                break;
            }
            self.request_elections(member, &groups, attempt).await?;
            requested = Requested { groups: groups.into_keys().collect(), repeat_at: env.now() + REQUEST_INTERVAL };
        }
        Ok(())
    }

    async fn request_elections(
        &self,
        member: &str,
        groups: &BTreeMap<String, raft_groups::RaftGroup>,
        attempt: u32,
    ) -> Result<(), Cause> {
        for (name, group) in groups {
            group.request_election(name, &self.client).await?;
        }
        tracing::warn!(member, groups = groups.len(), attempt, "broker_election_requested");
        Ok(())
    }

    /// Whether the probe of `witness` has lost `member`.
    async fn has_lost(&self, witness: &str, member: &str) -> Result<bool, Cause> {
        let reply = self.client.request(question_subject(witness), member.to_owned().into()).await;
        Ok(reply.map_err(|_| Cause::Disconnected)?.payload == LOST)
    }

    /// Returns when the connection has ended.
    async fn answer_questions(&self) {
        let Ok(questions) = self.client.subscribe(question_subject(&self.watch.own)).await else { return };
        questions.for_each_concurrent(None, |question| self.answer(question)).await;
    }

    async fn answer(&self, Message { payload, reply, .. }: Message) {
        let member = String::from_utf8_lossy(&payload);
        let verdict = match self.in_time(self.probe(&member)).await {
            Ok(Contact::Reached { .. }) => REACHED,
            Ok(Contact::Lost) => LOST,
            Err(cause) => return tracing::debug!(%member, %cause, "broker_election_not_requested"),
        };
        if let Some(reply) = reply {
            let _connection_closed = self.client.publish(reply, verdict.into()).await;
        }
    }

    /// A member is lost if its route is closed, or if it stays silent while the own server answers.
    async fn probe(&self, member: &str) -> Result<Contact, Cause> {
        let Some(server_id) = route_ids(&self.client).await?.remove(member) else { return Ok(Contact::Lost) };
        let reply = tokio::select! {
            // A reply that has arrived counts, however late this task runs.
            biased;
            reply = self.ping(member, &server_id) => reply,
            waited = self.wait_in_steps(member) => return waited.map(|()| Contact::Lost),
        };
        match reply {
            Ok(()) => Ok(Contact::Reached { server_id }),
            Err(Cause::NoResponders) => Ok(Contact::Lost),
            Err(cause) => Err(cause),
        }
    }

    /// Counts steps and not time, so that a stall of this host, or of a machine with all members, is only one step.
    async fn wait_in_steps(&self, member: &str) -> Result<(), Cause> {
        let steps = STEPS_MIN + (self.slowest(member) * 4).div_duration_f64(STEP) as u32;
        for _ in 0..steps {
            self.watch.env.sleep(STEP).await;
            ask_server::<IgnoredAny>(&self.client, None, "IDZ", "").await?;
        }
        Ok(())
    }

    /// The server itself replies, so a node that stalls beside a sound server is not lost.
    async fn ping(&self, member: &str, server_id: &str) -> Result<(), Cause> {
        let env = &self.watch.env;
        let sent = env.now();
        ask_server::<IgnoredAny>(&self.client, Some(server_id), "IDZ", "").await?;
        let took = env.now().since(sent).min(SLOWEST_MAX);
        let slowest = took.max(self.slowest(member).mul_f64(1.0 - SLOWEST_DECAY));
        self.slowest.lock().insert(member.to_owned(), slowest);
        Ok(())
    }

    fn slowest(&self, member: &str) -> Duration {
        self.slowest.lock().get(member).copied().unwrap_or_default()
    }

    async fn in_time<T>(&self, work: impl Future<Output = Result<T, Cause>>) -> Result<T, Cause> {
        let env = &self.watch.env;
        env.within(env.now() + VERDICT_WITHIN, Box::pin(work)).await.unwrap_or(Err(Cause::Timeout))
    }
}
