//! The claim race: in each wave, all claimers claim at once, and several compete for the same new seat.
//!
//! When all claimers of a seat have an answer, one of them reads the record. If every answer was definite, exactly the claimer
//! that won must hold the seat. The winner then releases it.
//!
//! A claimer makes one claim at a time. After a delay it makes the missed claims at once, each timed from its intended start.

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};

use coordproto::key::Resource;
use engine::env::Instant;
use engine::lease::{LeaseClaim, LeaseRequest, Leases, ReleaseAnswer, Tenure};
use engine::store::Store;
use parking_lot::Mutex;
use tokio::sync::watch;

use super::Context;
use super::node::attempt;
use super::plan::Plan;

pub(super) struct ClaimRace {
    ctx: Context,
    plan: Plan,
    /// Start of the first wave.
    first: Instant,
    /// The number of waves started.
    begun: watch::Sender<u64>,
    /// The seats that are still contested, by wave.
    groups: Mutex<HashMap<(u64, usize), Arc<Group>>>,
    /// Released seats that no late claim can still take. A steady race uses them again.
    spare: Mutex<Vec<Resource>>,
    /// Claims with a definite answer.
    pub(super) settled: AtomicU64,
}

/// The claimers of one seat.
struct Group {
    seat: Resource,
    rivals: usize,
    undecided: AtomicUsize,
    unknown: AtomicUsize,
    winner: Mutex<Option<Tenure>>,
}

impl ClaimRace {
    pub(super) fn new(ctx: Context, plan: Plan, first: Instant) -> ClaimRace {
        let begun = watch::Sender::new(0);
        let groups = Mutex::default();
        let spare = Mutex::default();
        ClaimRace { ctx, plan, first, begun, groups, spare, settled: AtomicU64::new(0) }
    }

    fn at(&self, wave: u64) -> Instant {
        self.first + self.plan.at(wave)
    }

    /// Starts the waves one after another, until the last one or until the run is over.
    pub(super) async fn conduct(self: Arc<Self>) {
        for wave in 0..self.plan.waves() {
            if self.ctx.run.before(self.at(wave)).await {
                return;
            }
            self.begun.send_replace(wave + 1);
        }
    }

    fn group(&self, wave: u64, seat: usize) -> Arc<Group> {
        let fresh = || {
            let rivals = self.plan.rivals(wave, seat);
            let spare = if self.plan.args.steady { self.spare.lock().pop() } else { None };
            let name = || Resource::parse(&format!("seat:contest-{wave}-{seat}")).expect("numbers make a name");
            let undecided = rivals.into();
            let unknown = 0.into();
            let winner = Mutex::new(None);
            Arc::new(Group { seat: spare.unwrap_or_else(name), rivals, undecided, unknown, winner })
        };
        self.groups.lock().entry((wave, seat)).or_insert_with(fresh).clone()
    }

    /// Runs one claimer on its node's leases.
    pub(super) async fn claimer<S: Store>(self: Arc<Self>, leases: Leases<S>, claimer: usize) {
        let run = &self.ctx.run;
        let owner = format!("claimer-{claimer}:{:016x}", run.env.random());
        let mut begun = self.begun.subscribe();
        for wave in 0..self.plan.waves() {
            let Some(wanted) = self.plan.seat(wave, claimer) else { return };
            let over = tokio::select! {
                biased;
                () = run.over() => true,
                // The sender belongs to this race, which outlives the wait.
                heard = begun.wait_for(|begun| *begun > wave) => heard.is_err(),
            };
            if over {
                let rest = (wave..self.plan.waves()).filter(|wave| self.plan.seat(*wave, claimer).is_some());
                run.record_dropped(run.recorder.op("claim"), rest.map(|wave| self.at(wave)));
                return;
            }
            let group = self.group(wave, wanted);
            let request = LeaseRequest::new(group.seat.clone(), owner.as_str(), leases.lease_ttl());
            match attempt(&self.ctx, &leases, "claim", self.at(wave), &request).await {
                Ok(LeaseClaim::Held(lease)) => *group.winner.lock() = Some(lease),
                Ok(LeaseClaim::Refused(_)) => {}
                Err(_) => drop(group.unknown.fetch_add(1, Ordering::Relaxed)),
            }
            if group.undecided.fetch_sub(1, Ordering::AcqRel) == 1 {
                self.groups.lock().remove(&(wave, wanted));
                self.settle(&leases, &group).await;
            }
        }
    }

    /// All claims are answered: checks them against the record and releases the seat.
    async fn settle<S: Store>(&self, leases: &Leases<S>, group: &Group) {
        let run = &self.ctx.run;
        let seat = &group.seat;
        let unknown = group.unknown.load(Ordering::Relaxed);
        let winner = group.winner.lock().take();
        self.settled.fetch_add((group.rivals - unknown) as u64, Ordering::Relaxed);
        if let Ok(view) = run.ask("get", run.env.now(), |_| true, leases.get(seat)).await {
            let holder = view.map(|view| (view.owner, view.epoch));
            let right = match &winner {
                // After its own bound, the lease may have expired.
                Some(lease) => {
                    run.env.now() >= lease.good_until() || holder == Some((lease.owner().to_owned(), lease.token()))
                }
                // An unknown claim may hold the seat until it is released. Without unknown claims there must be a winner.
                None => unknown > 0,
            };
            if !right {
                let told = winner.as_ref().map(Tenure::owner);
                tracing::error!(%seat, ?holder, told, unknown, "winner_told_not_held");
                run.found.lock().winners_told_not_held += 1;
            }
        }
        // An unknown claim may still be applied and take the seat from its next claimer. Such a seat is not reused.
        if let Some(lease) = winner
            && self.release(leases, &lease).await
            && unknown == 0
        {
            self.spare.lock().push(seat.clone());
        }
    }

    /// Releases the lease. Returns whether that was acknowledged.
    async fn release<S: Store>(&self, leases: &Leases<S>, lease: &Tenure) -> bool {
        let Context { run, model, .. } = &self.ctx;
        let now = run.env.now();
        model.releasing(lease, now);
        let answer =
            run.ask("release", now, |release| *release == ReleaseAnswer::Released, leases.release(lease)).await;
        match &answer {
            Ok(ReleaseAnswer::Released) => model.released(lease),
            Ok(ReleaseAnswer::NotHeld) => model.lost(lease, run.env.now()),
            // The lease expires at its deadline.
            Err(_) => {}
        }
        answer == Ok(ReleaseAnswer::Released)
    }
}
