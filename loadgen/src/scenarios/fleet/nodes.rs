//! The nodes that hold seats, in every scenario that needs a fleet: their bring-up, and the final listing of their seats.

use std::collections::HashSet;
use std::time::Duration;

use coordproto::key::{KeyClass, Resource};
use engine::env::Instant;
use engine::lease::Leases;
use engine::store::{ReadConsistency, Store};
use engine::tasks::{self, Task};

use super::node::Node;
use super::plan::beat;
use super::{Model, membership};
use crate::harness::run::Run;

/// How long a bring-up may go without another seat or node before it fails.
const BRING_UP_PATIENCE: Duration = Duration::from_secs(60);

/// Interval between counts of the held seats.
const COUNT_EVERY: Duration = Duration::from_secs(1);

/// How long to retry the final listing of the seats.
const FINAL_LISTING: Duration = Duration::from_secs(30);

/// The shared state of a fleet.
#[derive(Clone)]
pub(crate) struct Context {
    pub(crate) run: std::sync::Arc<Run>,
    pub(crate) model: Model,
    pub(crate) heartbeat: Duration,
    pub(crate) seats: usize,
    pub(crate) nodes: usize,
    /// `None` for a fleet whose nodes all start at once.
    pub(crate) joining: Option<Joining>,
}

/// The place of nodes that join a running fleet.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Joining {
    /// The number of the first seat.
    pub(crate) seat: usize,
    /// The number of the first node.
    pub(crate) node: usize,
    /// The common start of all heartbeat intervals.
    pub(crate) beats_from: Instant,
    /// How many groups of nodes run before this one.
    pub(crate) group: usize,
}

impl Joining {
    /// The wait from `now` until the group starts work that repeats after `period`. Groups start it at different times.
    pub(crate) fn wait(&self, now: Instant, period: Duration) -> Duration {
        let passed = (now.since(self.beats_from) + apart(self.group, period)).as_nanos() % period.as_nanos().max(1);
        period - Duration::from_nanos(passed as u64)
    }
}

/// An offset within `period`. Multiples of the golden ratio keep consecutive numbers apart, however many there are.
fn apart(number: usize, period: Duration) -> Duration {
    const GOLDEN: u64 = 0x9e37_79b9_7f4a_7c15;
    let share = (number as u64).wrapping_mul(GOLDEN) >> 32;
    Duration::from_nanos(((period.as_nanos() * u128::from(share)) >> 32) as u64)
}

impl Context {
    /// How many names with this prefix have a holder, by the model.
    fn held(&self, prefix: &str) -> usize {
        self.model.held(self.run.env.now(), prefix)
    }

    /// Counts the held seats for the report, once a second until the run is over.
    async fn count_seats(self) {
        let mut next = self.run.env.now();
        while !self.run.before(next).await {
            let began = self.run.env.now();
            self.run.sampler.seats(began, self.held("seat:s") as u64);
            // Counting blocks the model, so it takes at most a hundredth of the time.
            next = began + COUNT_EVERY.max(self.run.env.now().since(began) * 100);
        }
    }

    pub(crate) fn first_seat(&self) -> usize {
        self.joining.map_or(0, |joining| joining.seat)
    }

    /// The seats of a node, or of all nodes.
    pub(crate) fn seats(&self, of: Option<usize>) -> impl Iterator<Item = Resource> {
        let (first, step) = of.map_or((0, 1), |node| (node, self.nodes));
        let before = self.first_seat();
        (first..self.seats).step_by(step).map(move |number| seat(before + number))
    }

    /// The first heartbeat of a node. The heartbeats of all nodes are spread over the interval.
    fn first_beat(&self, began: Instant, number: usize) -> Instant {
        match self.joining {
            None => began + beat(self.heartbeat, number, self.nodes),
            Some(joining) => joining.beats_from + apart(joining.node + number, self.heartbeat),
        }
    }

    pub(crate) fn progress(&self) -> String {
        format!("{} of {} seats held", self.held("seat:s"), self.seats)
    }

    /// Brings up all nodes at once; each then renews its leases until the run is over. Returns `None`, with all nodes ended, when
    /// the run is over first or no more seats come up.
    pub(crate) async fn bring_up<S: Store>(&self, leases: &[Leases<S>]) -> Option<Vec<Task<()>>> {
        let run = &self.run;
        run.enter("bring_up");
        let began = run.env.now();
        let (up, mut all_up) = tokio::sync::mpsc::channel::<()>(1);
        let node = |(number, leases): (usize, &Leases<S>)| {
            let id = node_id(self.joining.map_or(0, |joining| joining.node) + number);
            let node = Node::new(
                self.clone(),
                leases.clone(),
                &id,
                self.seats(Some(number)).collect(),
                self.first_beat(began, number),
            );
            tasks::spawn(node.run(up.clone()))
        };
        // The first group counts for all.
        let counting = (self.first_seat() == 0).then(|| tasks::spawn(self.clone().count_seats()));
        let tasks = leases.iter().enumerate().map(node).chain(counting).collect();
        drop(up);
        tokio::select! {
            // The channel carries no messages: it closes when the last node has dropped its sender.
            _closed = all_up.recv() => {}
            () = self.stalled() => {
                tracing::error!(patience = ?BRING_UP_PATIENCE, held = self.held("seat:s"), "bring_up_given_up");
                run.end_at(run.env.now());
            }
        }
        if run.is_over() {
            run.drain(tasks).await;
            return None;
        }
        Some(tasks)
    }

    /// Returns when nothing more came up for too long.
    async fn stalled(&self) {
        let env = &self.run.env;
        let mut most = 0;
        let mut since = env.now();
        while env.now().since(since) < BRING_UP_PATIENCE {
            env.sleep(Duration::from_secs(1)).await;
            let up = self.held("seat:s") + self.held("node:");
            if up > most {
                most = up;
                since = env.now();
            }
        }
    }

    /// Lists the nodes once a second from `first` on, certified by the leader.
    pub(crate) fn watch<S: Store>(&self, leases: &[Leases<S>], first: Instant) -> Task<()> {
        tasks::spawn(membership::watch(self.clone(), leases.to_vec(), first))
    }

    /// How many of the seats the store still lists after the run; `None` when that is unknown or the run was interrupted. A missing
    /// seat is an anomaly while its lease is valid. Otherwise no renewal came through in time: the store was too slow.
    pub(crate) async fn final_listing<S: Store>(&self, leases: &Leases<S>) -> Option<usize> {
        self.final_listing_of(leases, self.seats(None).collect()).await
    }

    /// As [`Context::final_listing`], for the seats of several groups.
    pub(crate) async fn final_listing_of<S: Store>(&self, leases: &Leases<S>, seats: Vec<Resource>) -> Option<usize> {
        let run = &self.run;
        if run.is_interrupted() {
            return None;
        }
        let list = async || leases.list(&KeyClass::seat(), &ReadConsistency::Leader).await;
        let views = run.final_read(FINAL_LISTING, list).await?;
        let now = run.env.now();
        let listed: HashSet<&str> = views.iter().map(|view| view.resource.name()).collect();
        let (held, missing): (Vec<_>, Vec<_>) = seats.into_iter().partition(|seat| listed.contains(seat.name()));
        let is_valid = |seat: &&Resource| self.model.good_until(seat.name()).is_some_and(|until| until > now);
        run.found.lock().seats_not_held += missing.iter().filter(is_valid).count() as u64;
        Some(held.len())
    }
}

pub(crate) fn node_id(number: usize) -> String {
    format!("n{number:03}")
}

fn seat(number: usize) -> Resource {
    Resource::parse(&format!("seat:{}", handle(number))).expect("a number makes a name")
}

pub(crate) fn handle(number: usize) -> String {
    format!("s{number:05}")
}
