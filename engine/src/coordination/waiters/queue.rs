//! Lines up the requests that wait for one lease, on this node and between nodes. Only the first of the fleet asks the brokers.
//!
//! Uses [`coordproto::waiters`] over the fleet's broadcast. See `docs/internals/leases.md`. Tests: those of the parent module.

use std::collections::BTreeMap;
use std::fmt::Write;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use bytes::Bytes;
use coordproto::lease::KnownVersion;
use coordproto::waiters::WaiterNotice;
use futures_util::FutureExt;
use parking_lot::Mutex;
use sha2::{Digest, Sha256};
use tokio::sync::Notify;

use super::line::{NoticeDeadlines, WaiterLine, WakeReason};
use super::{WaitError, WaitLimits};
use crate::backoff::Backoff;
use crate::broadcast::{Broadcast, BroadcastListener};
use crate::clocks::MemberClocks;
use crate::env::{Env, Instant};
use crate::jetstream::Jetstream;
use crate::lease::{DelegatedGrant, HandoverResult};
use crate::tasks::Task;

/// The first node loses its place after this silence. It repeats the place after each refused claim.
const SILENCE_MAX: Duration = Duration::from_millis(750);

/// How long the nodes have to answer a roll call. A later answer gets its place back.
const ROLL_CALL_TIMEOUT: Duration = Duration::from_millis(250);

/// For how long a slow claim keeps its node's place. A node that cannot reach the store must not block the others.
const SLOW_CLAIM_MAX: Duration = Duration::from_secs(3);

/// How long an unused queue still listens. A client that loops then finds the waiters of other nodes.
const LINGER: Duration = Duration::from_secs(10);

/// The same in a process with many queues. It is long enough to hear the first waiter, which repeats its place.
const SHORT_LINGER: Duration = Duration::from_secs(1);

/// Above this number of queues, those without a known waiter close early.
const MANY_QUEUES: usize = 1024;

/// How long a release waits for the first waiter's write. Then it makes its own.
const OFFER_TIMEOUT: Duration = Duration::from_millis(50);

/// How long a claim waits for the notice of a release that has begun.
const RELEASE_TIMEOUT: Duration = Duration::from_millis(10);

type QueuesByName = Mutex<BTreeMap<String, OpenQueue>>;

/// A queue, and the task that exchanges its notices. Dropping it stops that task.
struct OpenQueue {
    queue: Arc<LeaseQueue>,
    _task: Task<()>,
}

/// The queues of one process, by the lease's name. Clones share them.
#[derive(Clone)]
pub(in crate::coordination) struct Queues {
    peers: Arc<Peers>,
    by_name: Arc<QueuesByName>,
    /// How many requests wait, for all leases.
    waiting: Arc<AtomicUsize>,
}

/// How a process reaches the waiters of other processes.
pub(in crate::coordination) struct Peers {
    pub(in crate::coordination) env: Env,
    /// Names this process in their lines.
    pub(in crate::coordination) owner: String,
    pub(in crate::coordination) broadcast: Broadcast,
    pub(in crate::coordination) clocks: MemberClocks,
    pub(in crate::coordination) connection: Option<Jetstream>,
}

impl Peers {
    /// A time limit for this many requests in a row.
    pub(super) fn allow(&self, usual: Duration, requests: u32) -> Duration {
        self.connection.as_ref().map_or(usual, |connection| connection.distance().allow(usual, requests))
    }

    async fn send(&self, subject: &str, notice: &WaiterNotice) {
        let payload = Bytes::from(serde_json::to_vec(notice).expect("it has a JSON form"));
        let _lost = self.broadcast.send(subject, payload).await;
    }

    /// Subscribes, and tries again until it can.
    async fn listen(&self, subject: &str) -> BroadcastListener {
        let log_failure = |unknown| tracing::warn!(subject, %unknown, "broadcast_unavailable");
        Backoff::default().retry(&self.env, || self.broadcast.listen(subject), log_failure).await
    }
}

struct LeaseQueue {
    line: Mutex<WaiterLine>,
    /// Wakes the claims outside the line after each notice.
    heard: Notify,
    /// Makes the queue's task send this node's place.
    announce: Notify,
}

/// A request in a queue. Dropping it leaves the queue.
pub(super) struct QueuedWaiter<'a> {
    queues: &'a Queues,
    queue: Arc<LeaseQueue>,
    /// Its place: when it arrived, in microseconds of the fleet's time.
    since: i64,
    waker: Arc<Notify>,
    /// Whose repeat gets this place. `None` after a grant.
    caller: Option<Arc<str>>,
    /// Whether it was the fleet's first when it last looked.
    was_first: bool,
    /// Whether one of its claims has ended.
    has_claimed: bool,
}

/// Keeps a queue open while a task of this process holds its lease. Its release then finds the first waiter, and its next
/// request lines up behind that.
pub(in crate::coordination) struct Listening {
    queue: Arc<LeaseQueue>,
    env: Env,
}

impl Drop for Listening {
    fn drop(&mut self) {
        let mut line = self.queue.line.lock();
        line.own_holders -= 1;
        line.used_at = Some(self.env.now());
    }
}

impl Queues {
    pub(in crate::coordination) fn new(peers: Peers) -> Queues {
        Queues { peers: Arc::new(peers), by_name: Arc::default(), waiting: Arc::default() }
    }

    pub(super) fn peers(&self) -> &Peers {
        &self.peers
    }

    /// Whether this process listens for the waiters of a lease.
    pub(super) fn listens_for(&self, name: &str) -> bool {
        self.by_name.lock().contains_key(name)
    }

    /// Whether a request is known to wait on any node. The node listens for such requests from now on.
    pub(super) fn has_waiters(&self, name: &str) -> bool {
        let mut by_name = self.by_name.lock();
        if !by_name.contains_key(name) {
            by_name.insert(name.to_owned(), self.open(name));
        }
        by_name.get(name).is_some_and(|OpenQueue { queue, .. }| {
            let mut line = queue.line.lock();
            line.used_at = Some(self.peers.env.now());
            line.has_waiters()
        })
    }

    pub(super) fn join(&self, name: &str, caller: Arc<str>, limits: WaitLimits) -> Result<QueuedWaiter<'_>, WaitError> {
        let fleet_time = self.peers.clocks.offsets(&self.peers.env).fleet_time().as_microsecond();
        // This lock also orders the checks of the limit.
        let mut by_name = self.by_name.lock();
        if self.waiting.load(Ordering::Relaxed) >= limits.of_all_leases {
            return Err(WaitError::LimitOfAllLeases);
        }
        let OpenQueue { queue, .. } = by_name.entry(name.to_owned()).or_insert_with(|| self.open(name));
        let mut line = queue.line.lock();
        if line.own.len() >= limits.of_one_lease {
            return Err(WaitError::LimitOfOneLease);
        }
        self.waiting.fetch_add(1, Ordering::Relaxed);
        let waker = Arc::<Notify>::default();
        let since = line.join(&caller, waker.clone(), fleet_time, self.peers.env.now());
        if line.first_own() == Some(since) {
            queue.announce.notify_one();
        }
        Ok(QueuedWaiter {
            queues: self,
            queue: queue.clone(),
            since,
            waker,
            caller: Some(caller),
            was_first: line.is_first(since),
            has_claimed: false,
        })
    }

    /// The version of the last release that this process has heard of, if its token is above `known_token`. It waits
    /// for one that is under way.
    ///
    /// With it, a claim outside the line needs one write. Otherwise it conflicts, reads the record, and writes again.
    pub(super) async fn take_release(&self, name: &str, known_token: u64) -> Option<KnownVersion> {
        let env = &self.peers.env;
        let queue = self.by_name.lock().get(name)?.queue.clone();
        loop {
            let heard = queue.heard.notified();
            let due = queue.line.lock().release_due(known_token, env.now());
            let Some(due) = due else { break };
            let _either = env.within(due, heard).await;
        }
        queue.line.lock().take_release(known_token)
    }

    /// Notes the end of a client's tenure.
    pub(super) fn note_release(&self, name: &str, token: u64) {
        if let Some(OpenQueue { queue, .. }) = self.by_name.lock().get(name) {
            queue.line.lock().held_for(token, Duration::ZERO, self.peers.env.now());
        }
    }

    /// The last write of a client's live tenure through this process, if `is_meant` accepts it.
    pub(super) fn take_grant(&self, name: &str, is_meant: impl Fn(&DelegatedGrant) -> bool) -> Option<DelegatedGrant> {
        self.by_name.lock().get(name)?.queue.line.lock().take_grant(is_meant, self.peers.env.now())
    }

    /// Whether a request is known to wait on any node. Unlike [`Queues::has_waiters`], it does not begin to listen.
    pub(super) fn knows_waiters(&self, name: &str) -> bool {
        self.by_name.lock().get(name).is_some_and(|OpenQueue { queue, .. }| queue.line.lock().has_waiters())
    }

    /// Whether the fleet's first waiter is a request of this process.
    pub(super) fn has_first_waiter(&self, name: &str) -> bool {
        self.by_name.lock().get(name).is_some_and(|OpenQueue { queue, .. }| queue.line.lock().has_first_waiter())
    }

    /// Keeps an open queue listening while a client may work, so that its release finds the first waiter.
    pub(super) fn note_grant(&self, name: &str, grant: &DelegatedGrant) {
        if let Some(OpenQueue { queue, .. }) = self.by_name.lock().get(name) {
            let mut line = queue.line.lock();
            line.held_for(grant.epoch, grant.lasts, self.peers.env.now());
            line.note_grant(grant);
        }
    }

    /// The same for a task of this process, for as long as it keeps the result.
    pub(super) fn held_here(&self, name: &str, token: u64) -> Option<Listening> {
        let by_name = self.by_name.lock();
        let OpenQueue { queue, .. } = by_name.get(name)?;
        let mut line = queue.line.lock();
        line.held_for(token, Duration::ZERO, self.peers.env.now());
        line.own_holders += 1;
        Some(Listening { queue: queue.clone(), env: self.peers.env.clone() })
    }

    /// A future that offers this version of a tenure to the first waiter. `None` if no request is known to wait.
    pub(super) fn offer(&self, name: &str, version: KnownVersion) -> Option<impl Future<Output = HandoverResult>> {
        let env = &self.peers.env;
        let answered = self.by_name.lock().get(name)?.queue.line.lock().offer(version.token)?;
        Some(async move {
            self.tell(name, &WaiterNotice::Offered(version)).await;
            match env.within(env.now() + self.peers.allow(OFFER_TIMEOUT, 4), answered).await {
                Ok(Ok(handover)) => handover,
                Ok(Err(_)) | Err(_) => HandoverResult::Unknown,
            }
        })
    }

    /// Tells the waiters of all nodes. If the message is lost, the first waiter's next claim finds the release.
    pub(super) async fn tell(&self, name: &str, notice: &WaiterNotice) {
        self.peers.send(&subject(name), notice).await;
    }

    /// As [`Queues::tell`], for a caller that has won a lease. If it were dropped while it waits, the lease would block for a TTL.
    pub(super) fn tell_now(&self, name: &str, notice: WaiterNotice) {
        let peers = self.peers.clone();
        let subject = subject(name);
        let mut send = Box::pin(async move { peers.send(&subject, &notice).await });
        // The connection usually takes the message at once. Otherwise the task ends when it has, or when it fails.
        if send.as_mut().now_or_never().is_none() {
            self.peers.env.detach(send);
        }
    }

    fn open(&self, name: &str) -> OpenQueue {
        let line = Mutex::new(WaiterLine::new(self.peers.owner.clone()));
        let queue = Arc::new(LeaseQueue { line, heard: Notify::new(), announce: Notify::new() });
        let run = queue.clone().run(self.peers.clone(), name.to_owned(), Arc::downgrade(&self.by_name));
        OpenQueue { queue, _task: self.peers.env.spawn(run) }
    }

    #[cfg(feature = "simulation")]
    pub(super) fn waiters_and_queues(&self) -> (usize, usize) {
        (self.waiting.load(Ordering::Relaxed), self.by_name.lock().len())
    }
}

fn subject(name: &str) -> String {
    Sha256::digest(name)[..16].iter().fold("waiters.".to_owned(), |mut subject, byte| {
        write!(subject, "{byte:02x}").expect("a string takes every write");
        subject
    })
}

impl LeaseQueue {
    /// Exchanges places with the other nodes, until the queue is unused.
    async fn run(self: Arc<LeaseQueue>, peers: Arc<Peers>, name: String, by_name: Weak<QueuesByName>) {
        let env = &peers.env;
        let subject = subject(&name);
        let mut listener = peers.listen(&subject).await;
        let mut is_announced = false;
        loop {
            let silence = peers.allow(SILENCE_MAX, 7);
            let needs_roll_call = self.line.lock().skip_silent(env.now(), silence);
            self.line.lock().wake_first();
            if needs_roll_call {
                peers.send(&subject, &WaiterNotice::RollCall).await;
            }
            let Some(close_check) = self.close_if_unused(&peers, &by_name, &name, is_announced) else { return };
            let check = self.line.lock().next_check(silence).unwrap_or(close_check);
            tokio::select! {
                biased;
                () = self.announce.notified() => {
                    let notice = self.line.lock().place();
                    is_announced = matches!(notice, WaiterNotice::Waiting { since: Some(_), .. });
                    peers.send(&subject, &notice).await;
                }
                Some(message) = listener.next() => {
                    let Ok(notice) = serde_json::from_slice(&message.payload) else { continue };
                    let deadlines = NoticeDeadlines {
                        roll_call: env.now() + peers.allow(ROLL_CALL_TIMEOUT, 2),
                        release: env.now() + peers.allow(RELEASE_TIMEOUT, 2),
                    };
                    if self.line.lock().hear(notice, deadlines) {
                        self.announce.notify_one();
                    }
                    self.heard.notify_waiters();
                }
                () = env.sleep_until(check) => {}
            }
        }
    }

    /// Closes the queue if it is unused. Otherwise returns when to check again.
    fn close_if_unused(
        &self,
        peers: &Peers,
        by_name: &Weak<QueuesByName>,
        name: &str,
        is_announced: bool,
    ) -> Option<Instant> {
        let now = peers.env.now();
        let by_name = by_name.upgrade()?;
        let mut by_name = by_name.lock();
        let line = self.line.lock();
        // Only a lease with waiters needs fairness, so the number of other leases never closes its queue.
        let closes_early = by_name.len() > MANY_QUEUES && !line.has_waiters() && line.own_holders == 0;
        let linger = if closes_early { peers.allow(SHORT_LINGER, 7) } else { LINGER };
        let awaits_release = line.is_held_by_client(now) && !closes_early;
        if is_announced || awaits_release || !line.is_unused(now, linger) {
            return Some(now + linger);
        }
        by_name.remove(name);
        None
    }
}

impl QueuedWaiter<'_> {
    /// Waits until no earlier request of this node is left.
    pub(super) async fn until_first_of_node(&self) {
        while self.queue.line.lock().first_own() != Some(self.since) {
            self.waker.notified().await;
        }
    }

    /// Waits for a step of a release, for the first place, or until `due_at`. `None` if another request is ahead then.
    /// Meanwhile it answers roll calls.
    pub(super) async fn cue(&mut self, due_at: Instant) -> Option<WakeReason> {
        let env = &self.queues.peers.env;
        loop {
            let is_due = env.now() >= due_at;
            {
                let mut line = self.queue.line.lock();
                if std::mem::take(&mut line.owes_answer) {
                    self.queue.announce.notify_one();
                }
                let is_first = line.is_first(self.since);
                let has_become_first = is_first && !self.was_first;
                self.was_first = is_first;
                if is_first {
                    if let Some(cue) = line.take_cue() {
                        return Some(cue);
                    }
                    if is_due || has_become_first {
                        return Some(WakeReason::Due);
                    }
                }
            }
            if is_due {
                return None;
            }
            let _either = env.within(due_at, self.waker.notified()).await;
        }
    }

    /// Repeats this node's place during a claim, so that a busy node does not look dead.
    pub(super) async fn keep_place_during<T>(&self, mut claim: impl Future<Output = T> + Unpin) -> T {
        let env = &self.queues.peers.env;
        let until = env.now() + self.queues.peers.allow(SLOW_CLAIM_MAX, 7);
        while env.now() < until {
            match env.within(env.now() + SILENCE_MAX / 3, &mut claim).await {
                Ok(answer) => return answer,
                Err(_) => self.queue.announce.notify_one(),
            }
        }
        self.set_stalled(true);
        claim.await
    }

    /// Lets the other nodes go ahead while this node's first waiter gets no answer from the store, or takes its place back.
    pub(super) fn set_stalled(&self, is_stalled: bool) {
        let mut line = self.queue.line.lock();
        if line.first_own() == Some(self.since) && line.is_stalled != is_stalled {
            line.is_stalled = is_stalled;
            self.queue.announce.notify_one();
        }
    }

    /// Keeps this node's place after a refused claim.
    pub(super) fn keep_place(&self) {
        self.queue.announce.notify_one();
    }

    pub(super) fn note_claim(&mut self) {
        self.has_claimed = true;
    }

    /// Spares the next waiter a claim for the release that this one has used.
    pub(super) fn note_grant(&mut self, token: u64) {
        self.queue.line.lock().granted_token = token;
        self.caller = None;
    }
}

impl Drop for QueuedWaiter<'_> {
    fn drop(&mut self) {
        let mut line = self.queue.line.lock();
        if line.first_own() == Some(self.since) {
            line.is_stalled = false;
            self.queue.announce.notify_one();
        }
        // A caller whose timeout is shorter than a claim would stay first, and keep a free lease from all others.
        let keeps_place = self.has_claimed || !line.is_first(self.since);
        line.leave(self.since, self.caller.take().filter(|_| keeps_place), self.queues.peers.env.now());
        line.wake_first();
        self.queues.waiting.fetch_sub(1, Ordering::Relaxed);
    }
}
