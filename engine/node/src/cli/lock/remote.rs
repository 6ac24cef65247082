//! A lease that `crewlet lock` holds through nodes. This process renews it, and counts its time from each request's send.
//!
//! Uses [`super::nodes`]. Tests: `engine/node/tests/node/together/lock.rs`.

use std::sync::Arc;
use std::time::Duration;

use crewlet_state::observe::log;
use engine::env::{Env, Instant};
use engine::tasks::{self, Task};
use futures_util::stream::{FuturesUnordered, StreamExt};
use jiff::Timestamp;
use nodeproto::api::leases::{AcquireLease, HeldLease, LeaseProof, ReleasedLease};
use tokio::sync::watch;

use super::{Failed, HELD, NOT_STARTED, UNKNOWN};
use crate::cli::USAGE;
use crate::cli::output::cell;
use crate::client::leases::{ANSWER_WITHIN, Kind, Nodes, Reply, Trouble};
use crate::http::services::leases::new_secret;

/// The longest wait of one request. A node that hangs delays the next node by this time.
const WAIT_EACH: Duration = Duration::from_secs(10);
/// The longest pause before a request is repeated.
const RETRY: Duration = Duration::from_millis(500);
/// How often the clocks are compared, to notice a suspend of the machine.
const CLOCK_CHECK: Duration = Duration::from_secs(1);
/// How long an interrupted claim may take to free the lease.
const UNDO_WITHIN: Duration = Duration::from_secs(2);

/// A time on both clocks. The monotonic clock stops while the machine is suspended.
#[derive(Clone, Copy)]
struct Moment {
    at: Instant,
    wall: Timestamp,
}

impl Moment {
    fn now(env: &Env) -> Moment {
        Moment { at: env.now(), wall: env.wall() }
    }

    fn plus(self, time: Duration) -> Moment {
        Moment { at: self.at + time, wall: self.wall.checked_add(time).unwrap_or(self.wall) }
    }

    /// The end of the time to work that `held` gives to a request that was sent at this moment.
    fn end_of(self, held: &HeldLease) -> Moment {
        self.plus(Duration::from_millis(held.waited_ms.saturating_add(held.valid_ms)))
    }

    fn has_passed(self, env: &Env) -> bool {
        env.now() >= self.at || env.wall() >= self.wall
    }
}

/// The attempts to get one lease. All carry the same secret, so a repeat settles an attempt in doubt.
pub(super) struct Claim {
    nodes: Arc<Nodes>,
    body: AcquireLease,
    ttl: Duration,
    in_doubt: bool,
}

impl Claim {
    pub(super) fn new(nodes: Nodes, ttl: Duration) -> Result<Claim, Failed> {
        let secret = new_secret().map_err(|error| Failed { status: NOT_STARTED, why: error.to_string() })?;
        let ttl_ms = Some(u64::try_from(ttl.as_millis()).unwrap_or(u64::MAX));
        let body = AcquireLease { ttl_ms, holder: None, secret: Some(secret), value: None };
        Ok(Claim { nodes: Arc::new(nodes), body, ttl, in_doubt: false })
    }

    /// Asks until the lease is held, or `wait` is over. The last answer decides between refused and unknown.
    pub(super) async fn acquire(&mut self, name: &str, wait: Duration) -> Result<Lease, Failed> {
        let env = self.nodes.env.clone();
        let until = env.now() + wait;
        // After the wait, each node gets an attempt, and two more settle a doubt.
        let mut spare = self.nodes.count() + 2;
        let mut rejections = 0;
        let mut is_first = true;
        loop {
            let sent = Moment::now(&env);
            let was_in_doubt = self.in_doubt;
            let wait = until.since(sent.at).min(WAIT_EACH);
            let action = format!("acquire?wait={}ms", wait.as_millis());
            // A signal may drop this future while the request is under way.
            self.in_doubt = true;
            let trouble = match self.nodes.ask(&action, &self.body, sent.at + wait + ANSWER_WITHIN).await {
                Ok(Reply::Yes(held)) => {
                    let end = sent.end_of(&held);
                    if end.at.since(env.now()) > self.ttl / 3 {
                        return Ok(Lease::keep(&self.nodes, held, end, self.ttl));
                    }
                    Some(Trouble { kind: Kind::InDoubt, why: "the reply came too late for this --ttl".to_owned() })
                }
                Ok(Reply::No(no)) if env.now() >= until => {
                    return Err(Failed { status: HELD, why: cell(&no.detail) });
                }
                Ok(Reply::No(_)) => None,
                Err(trouble) => Some(trouble),
            };
            let kind = trouble.as_ref().map(|trouble| trouble.kind);
            self.in_doubt = kind.is_some_and(|kind| was_in_doubt || kind == Kind::InDoubt);
            rejections = if kind == Some(Kind::Rejected) { rejections + 1 } else { 0 };
            if let Some(Trouble { why, .. }) = trouble {
                spare -= usize::from(env.now() >= until);
                if rejections == self.nodes.count() {
                    return Err(Failed { status: USAGE, why: cell(&why) });
                }
                if spare == 0 {
                    let doubt = if self.in_doubt { "; the lease may stay held until its TTL ends" } else { "" };
                    return Err(Failed { status: UNKNOWN, why: cell(&format!("{name}: unknown: {why}{doubt}")) });
                }
                // A wrong address would otherwise look like a long wait for another owner.
                if is_first && self.nodes.count() == 1 && env.now() < until {
                    log::say(&cell(&format!("crewlet lock: {why}; trying again until --wait ends")));
                }
            }
            is_first = false;
            // A release between two waits goes to the next waiter.
            if kind.is_some() || env.now().since(sent.at) < RETRY {
                env.sleep(RETRY / 2 + env.jitter(RETRY / 2)).await;
            }
        }
    }

    /// Frees the lease if an interrupted attempt got it. Only a repeat can tell its token. Without an answer, the TTL frees it.
    pub(super) async fn undo(self) {
        let by = self.nodes.env.now() + UNDO_WITHIN;
        if self.in_doubt
            && let Ok(Reply::Yes(HeldLease { token, secret, .. })) = self.nodes.ask("acquire", &self.body, by).await
        {
            let _expires = self.nodes.ask::<ReleasedLease>("release", &LeaseProof { token, secret }, by).await;
        }
    }
}

/// What the renewals have shown.
struct Term {
    end: Moment,
    /// Why the last renewal failed.
    failure: Option<String>,
}

/// A lease that renews itself until it is lost, released or dropped.
pub(super) struct Lease {
    nodes: Arc<Nodes>,
    proof: Arc<LeaseProof>,
    /// Closed when the lease is lost.
    term: watch::Receiver<Term>,
    renewals: Task<()>,
}

impl Lease {
    fn keep(nodes: &Arc<Nodes>, held: HeldLease, end: Moment, ttl: Duration) -> Lease {
        let proof = Arc::new(LeaseProof { token: held.token, secret: held.secret });
        let (renewed, term) = watch::channel(Term { end, failure: None });
        let renewals = tasks::spawn(renew(nodes.clone(), proof.clone(), ttl, renewed));
        Lease { nodes: nodes.clone(), proof, term, renewals }
    }

    pub(super) fn token(&self) -> u64 {
        self.proof.token
    }

    pub(super) fn good_until(&self) -> Instant {
        self.term.borrow().end.at
    }

    pub(super) fn is_held(&self) -> bool {
        !self.renewals.is_finished() && !self.term.borrow().end.has_passed(&self.nodes.env)
    }

    pub(super) fn failure(&self) -> Option<String> {
        self.term.borrow().failure.clone()
    }

    /// Completes when a node has refused a renewal, or the time to work is over.
    pub(super) async fn lost(&self) {
        let mut term = self.term.clone();
        while let Ok(Ok(())) = self.nodes.env.within(self.good_until(), term.changed()).await {}
    }

    /// Asks each node once, until one gives a definite answer.
    pub(super) async fn release(self) -> Result<(), String> {
        let Lease { nodes, proof, renewals, .. } = self;
        drop(renewals);
        let mut why = String::new();
        for _ in 0..nodes.count() {
            match nodes.ask::<ReleasedLease>("release", &*proof, nodes.env.now() + ANSWER_WITHIN).await {
                Ok(_) => return Ok(()),
                Err(trouble) => why = trouble.why,
            }
        }
        Err(cell(&format!("the lease may stay held until its TTL ends: {why}")))
    }
}

/// Renews after a third of the time that is left. Ends when the lease is lost.
///
/// A slow request stays pending while the next node gets one too, so neither a slow node nor a hung one costs the lease.
async fn renew(nodes: Arc<Nodes>, proof: Arc<LeaseProof>, ttl: Duration, term: watch::Sender<Term>) {
    let proof = &*proof;
    let env = &nodes.env;
    let nodes = &*nodes;
    let after_a_third = |end: Moment| Moment::now(env).plus(end.at.since(env.now()) / 3);
    let mut end = term.borrow().end;
    let mut due = after_a_third(end);
    let mut pending = FuturesUnordered::new();
    while env.now() < end.at {
        if due.has_passed(env) {
            let sent = Moment::now(env);
            let by = end.at;
            pending.push(async move { (sent, nodes.ask::<HeldLease>("renew", proof, by).await) });
            due = sent.plus(ANSWER_WITHIN.min(ttl / 8));
        }
        let (sent, reply) = tokio::select! {
            Some(answered) = pending.next() => answered,
            () = env.sleep_until(due.at.min(end.at).min(env.now() + CLOCK_CHECK)) => continue,
        };
        match reply {
            // The guard has killed the command.
            _ if env.now() >= end.at => return,
            Ok(Reply::Yes(held)) => {
                end = sent.end_of(&held);
                term.send_replace(Term { end, failure: None });
                due = after_a_third(end);
                pending.clear();
            }
            Ok(Reply::No(no)) => return term.send_modify(|term| term.failure = Some(no.detail)),
            Err(trouble) => {
                term.send_modify(|term| term.failure = Some(trouble.why));
                due = Moment::now(env).plus(RETRY.min(ttl / 24));
            }
        }
    }
}
