//! A node of the fleet. It claims its presence and its seats, and the engine's [`LeaseKeeper`] renews them, as in production. When the
//! presence is renewed, the node lists the nodes.
//!
//! A listing runs beside the renewals, so that a slow one delays none. A node makes one listing at a time. A listing that is due
//! meanwhile counts as dropped.

use std::collections::HashMap;
use std::time::Duration;

use coordproto::answer::Error;
use coordproto::key::Resource;
use engine::coordination::keeper::{BurstRenewal, DueRenewal, LeaseKeeper, RenewalBurst};
use engine::env::Instant;
use engine::lease::{LeaseClaim, LeaseRequest, Leases, Refusal, RenewAnswer, Tenure};
use engine::store::{ReadConsistency, Store};
use futures_util::future::ready;
use futures_util::stream::{self, FuturesUnordered, StreamExt};
use nodeproto::presence::Presence;
use parking_lot::Mutex;
use tokio::sync::{Notify, Semaphore, mpsc};

use super::{Context, membership};
use crate::measure::recorder::Outcome;

/// Concurrent claims of a node.
const CLAIMS_AT_ONCE: usize = 4;

/// The longest wait before a node claims its missing leases again.
const RETRY: Duration = Duration::from_secs(1);

pub(super) struct Node<S: Store> {
    ctx: Context,
    leases: Leases<S>,
    owner: String,
    presence: Resource,
    /// The seats that it must hold.
    seats: Vec<Resource>,
    held: Mutex<HashMap<Resource, engine::Lease<S>>>,
    lost: Notify,
    first_beat: Instant,
    /// The permit for one listing.
    listing: Semaphore,
}

impl<S: Store> Node<S> {
    pub(super) fn new(ctx: Context, leases: Leases<S>, id: &str, seats: Vec<Resource>, first_beat: Instant) -> Node<S> {
        let owner = format!("{id}:{:016x}", ctx.run.env.random());
        let presence = Resource::parse(&format!("node:{id}")).expect("a node's id makes a name");
        let held = Mutex::default();
        let lost = Notify::new();
        let listing = Semaphore::new(1);
        Node { ctx, leases, owner, presence, seats, held, lost, first_beat, listing }
    }

    /// Holds its leases until the run is over. Drops `up` when it first holds all of them.
    pub(super) async fn run(self, up: mpsc::Sender<()>) {
        let (observer, mut bursts) = mpsc::unbounded_channel();
        let keeper = LeaseKeeper::start(self.ctx.run.env.clone(), self.leases.clone(), self.first_beat, Some(observer));
        let mut holding = Box::pin(async {
            self.hold(&keeper, up).await;
            // The seats stay for the final listing.
            keeper.abandon().await;
        });
        let mut recording = FuturesUnordered::new();
        let mut holds = true;
        loop {
            tokio::select! {
                biased;
                Some(burst) = bursts.recv() => recording.push(self.record(burst)),
                Some(()) = recording.next() => {}
                () = &mut holding, if holds => {
                    holds = false;
                    bursts.close();
                }
                else => return,
            }
        }
    }

    /// Claims the presence and the seats, and again after a loss, until the run is over.
    async fn hold(&self, keeper: &LeaseKeeper<S>, up: mpsc::Sender<()>) {
        let run = &self.ctx.run;
        let mut up = Some(up);
        loop {
            self.claim_missing(keeper, &self.presence).await;
            let seats = stream::iter(&self.seats).take_while(|_| ready(!run.is_over()));
            seats.for_each_concurrent(CLAIMS_AT_ONCE, |seat| self.claim_missing(keeper, seat)).await;
            if self.held.lock().len() > self.seats.len() {
                drop(up.take());
                tokio::select! {
                    () = self.lost.notified() => {}
                    () = run.over() => return,
                }
            }
            if run.before(run.env.now() + RETRY / 2 + run.env.jitter(RETRY / 2)).await {
                return run.over().await;
            }
        }
    }

    async fn claim_missing(&self, keeper: &LeaseKeeper<S>, resource: &Resource) {
        if self.held.lock().contains_key(resource) {
            return;
        }
        let mut request = LeaseRequest::new(resource.clone(), self.owner.as_str(), self.leases.lease_ttl());
        if *resource == self.presence {
            let mut about = Presence::default();
            about.seats = Some(self.seats.len());
            request.meta = Some(about.meta());
        }
        if let Some(lease) = claim(&self.ctx, &self.leases, &request).await {
            self.held.lock().insert(request.resource, keeper.keep(lease, request.ttl));
        }
    }

    /// The name of a renewal in the report.
    fn op(&self, lease: &Tenure, is_retry: bool) -> &'static str {
        match is_retry {
            true => "renew_retry",
            false if *lease.resource() == self.presence => "presence",
            false => "renew",
        }
    }

    fn beats_after(&self, at: Instant) -> impl Iterator<Item = Instant> {
        let first = self.first_beat;
        let interval = self.ctx.heartbeat;
        let passed = (at.since(first).as_nanos() / interval.as_nanos()) as u32;
        (passed..).map(move |number| first + interval * number).skip_while(move |beat| *beat <= at)
    }

    /// Records a burst, and tells the model. Lists the nodes if the burst renewed the presence.
    async fn record(&self, RenewalBurst { renewals, sent, results }: RenewalBurst) {
        let Context { run, model, .. } = &self.ctx;
        let in_run = |at: Instant| run.end().is_none_or(|end| at < end);
        let start = |due: &DueRenewal| {
            in_run(due.at).then(|| run.recorder.op(self.op(&due.lease, due.is_retry)).arrival(due.at).start(sent))
        };
        let started: Vec<_> = renewals.iter().map(start).collect();
        let Ok(results) = results.await else {
            // The keeper has panicked.
            run.found.lock().ops_unsettled += renewals.len() as u64;
            return;
        };
        let mut presence = None;
        for ((due, started), BurstRenewal { renewal, requests, next }) in renewals.into_iter().zip(started).zip(results)
        {
            let outcome = Outcome::of(&renewal.answer, |renew| *renew == RenewAnswer::Extended);
            if outcome == Outcome::Ok {
                model.extended(&due.lease);
            } else if outcome == Outcome::Refused {
                model.lost(&due.lease, renewal.at);
            } else if next.is_none() && due.lease.good_until() <= run.env.now() {
                model.lost(&due.lease, run.env.now());
            }
            let Some(started) = started else { continue };
            started.finish(outcome, renewal.at, requests);
            // Retries and late bursts take the place of heartbeats, which count as dropped.
            let until = next.filter(|_| in_run(renewal.at)).unwrap_or(renewal.at);
            for beat in self.beats_after(due.at).take_while(|beat| *beat < until && in_run(*beat)) {
                drop(run.recorder.op(self.op(&due.lease, false)).arrival(beat));
            }
            if next.is_none() {
                if outcome == Outcome::Unknown {
                    // The holder's own bound has ended the lease. The report counts ended leases as refusals.
                    let retry = run.recorder.op("renew_retry").arrival(due.at).start(sent);
                    retry.finish(Outcome::Refused, renewal.at, 0);
                }
                self.held.lock().remove(due.lease.resource());
                self.lost.notify_one();
            } else if outcome == Outcome::Ok && self.op(&due.lease, due.is_retry) == "presence" {
                presence = Some(due.lease);
            }
        }
        if let Some(presence) = presence {
            self.list_nodes(&presence).await;
        }
    }

    async fn list_nodes(&self, presence: &Tenure) {
        let op = "membership/quorum";
        let now = self.ctx.run.env.now();
        let barrier = self.leases.barrier(presence);
        let Ok(_listing) = self.listing.try_acquire() else { return drop(self.ctx.run.recorder.op(op).arrival(now)) };
        let began = barrier.sent;
        membership::list(&self.ctx, &self.leases, op, now, &ReadConsistency::Quorum(barrier), began).await;
    }
}

/// Claims a lease of this node's own, due now.
async fn claim<S: Store>(ctx: &Context, leases: &Leases<S>, request: &LeaseRequest) -> Option<Tenure> {
    match attempt(ctx, leases, "sweep", ctx.run.env.now(), request).await {
        Ok(LeaseClaim::Held(lease)) => Some(lease),
        Ok(LeaseClaim::Refused(refusal)) => {
            tracing::debug!(resource = %request.resource, %refusal, "claim_refused");
            None
        }
        Err(_) => None,
    }
}

/// Makes a claim that was due at `due`, and tells the model.
pub(crate) async fn attempt<S: Store>(
    ctx: &Context,
    leases: &Leases<S>,
    op: &str,
    due: Instant,
    request: &LeaseRequest,
) -> Result<LeaseClaim, Error> {
    let answer = ctx.run.ask(op, due, |claim| matches!(claim, LeaseClaim::Held(_)), leases.claim(request)).await;
    match &answer {
        Ok(LeaseClaim::Held(lease)) => ctx.model.granted(lease, ctx.run.env.now()),
        // A refusal in the claimer's own name means that a winner was told that it lost.
        Ok(LeaseClaim::Refused(Refusal::Held { by, .. })) if **by == *request.owner => {
            ctx.run.found.lock().winners_told_not_held += 1;
        }
        _ => {}
    }
    answer
}
