//! The nodes of a fleet, which do the same operations with every design.
//!
//! Each seat has one claimer and is renewed in time, so a refusal is a wrong answer. Tests: `loadgen/tests/scenarios/peers.rs`.

use std::collections::HashSet;
use std::future::Future;
use std::sync::Arc;

use engine::env::Instant;
use engine::tasks::{self, Task};
use futures_util::future::join_all;

use super::PeersArgs;
use crate::recorder::Outcome;
use crate::run::Run;

/// The fewest listings in a turn.
const LISTINGS: usize = 3;

/// An error message. The outcome of the request is unknown.
pub(super) type Failed = String;

/// Whether the node holds the seat.
pub(super) type Answer = Result<bool, Failed>;

pub(super) fn failed(error: impl std::fmt::Display) -> Failed {
    error.to_string()
}

/// Leases on seats for a fleet of nodes. `node` selects the connection.
pub(super) trait Leases: Clone + Send + Sync + 'static {
    type Lease: Send + 'static;

    /// Whether the usual way is to renew each seat at its own time, and not all seats of a node at once.
    const RENEWS_APART: bool;

    /// Claims a free seat; `None` when the claim is refused.
    fn claim(&self, node: usize, seat: &str) -> impl Future<Output = Result<Option<Self::Lease>, Failed>> + Send;

    /// Renews these leases at once, in the usual way or in the cheapest way. The answers are in their order.
    fn renew(&self, node: usize, leases: &mut [Self::Lease], cheap: bool) -> impl Future<Output = Vec<Answer>> + Send;

    fn release(&self, node: usize, lease: Self::Lease) -> impl Future<Output = Answer> + Send;

    /// The claimed seats.
    fn list(&self) -> impl Future<Output = Result<Vec<String>, Failed>> + Send;
}

struct Node<L: Leases> {
    run: Arc<Run>,
    args: PeersArgs,
    design: L,
    number: usize,
    seats: Vec<String>,
    leases: Vec<L::Lease>,
}

/// All nodes of one design.
pub(super) struct Fleet<L: Leases>(Vec<Node<L>>);

impl<L: Leases> Fleet<L> {
    pub(super) fn new(run: &Arc<Run>, args: &PeersArgs, design: L) -> Fleet<L> {
        let node = |number| {
            let (run, args, design) = (run.clone(), args.clone(), design.clone());
            Node { run, args, design, number, seats: Vec::new(), leases: Vec::new() }
        };
        Fleet((0..args.nodes).map(node).collect())
    }

    /// Renews everything once without measuring, because etcd's first renewal opens a stream.
    pub(super) async fn settle(&mut self) {
        for node in &mut self.0 {
            node.design.renew(node.number, &mut node.leases, true).await;
        }
    }

    /// Claims all seats. Each claimer makes one claim after another, over the connection of the seat's node.
    pub(super) async fn claim(&mut self, turn: &'static str, round: usize) {
        let Node { run, args, design, .. } = &self.0[0];
        let (seats, nodes, claimers) = (args.seats, args.nodes, args.claimers.unwrap_or(args.nodes));
        let tasks = (0..claimers).map(|claimer| {
            let (run, design) = (run.clone(), design.clone());
            tasks::spawn(async move {
                let mut claimed = Vec::new();
                for number in (claimer..seats).step_by(claimers) {
                    let (node, seat) = (number % nodes, format!("r{round}s{number}"));
                    let sent = run.env.now();
                    let answer = design.claim(node, &seat).await;
                    let held = answer.map(|lease| lease.map(|lease| claimed.push((node, seat, lease))).is_some());
                    record(&run, turn, [sent, sent], outcome(held));
                }
                claimed
            })
        });
        let tasks: Vec<Task<_>> = tasks.collect();
        self.0.iter_mut().for_each(|node| node.seats.clear());
        for task in tasks {
            for (node, seat, lease) in task.join().await {
                self.0[node].seats.push(seat);
                self.0[node].leases.push(lease);
            }
        }
    }

    /// Renews or releases on all nodes at once.
    pub(super) async fn work(&mut self, turn: &'static str) {
        let tasks = std::mem::take(&mut self.0).into_iter().map(|mut node| {
            tasks::spawn(async move {
                node.work(turn).await;
                node
            })
        });
        for task in tasks.collect::<Vec<Task<Node<L>>>>() {
            self.0.push(task.join().await);
        }
    }

    /// One node repeats a listing, and returns how many seconds each correct one took. A listing must contain every held seat, and no seat
    /// twice.
    pub(super) async fn list(&self, turn: &str) -> Vec<f64> {
        let held: HashSet<&String> = self.0.iter().flat_map(|node| &node.seats).collect();
        let Node { run, args, design, .. } = &self.0[0];
        let (began, mut listings, mut took) = (run.env.now(), 0, Vec::new());
        while listings < LISTINGS || run.env.now() < began + args.slice(run) {
            listings += 1;
            let sent = run.env.now();
            let outcome = design.list().await.map_or_else(unknown, |listed| check(&held, &listed));
            took.extend((outcome == Outcome::Ok).then(|| run.env.now().since(sent).as_secs_f64()));
            record(run, turn, [sent, sent], outcome);
        }
        took
    }
}

impl<L: Leases> Node<L> {
    async fn work(&mut self, turn: &'static str) {
        let Node { run, args, design, number, leases, .. } = self;
        let (run, design, number, heartbeat) = (&**run, &*design, *number, args.heartbeat);
        let began = run.env.now();
        match turn.split('/').next() {
            Some("renew") => {
                let at_once = if L::RENEWS_APART { 1 } else { leases.len().max(1) };
                let bursts = leases.len().div_ceil(at_once) as f64;
                // The nodes spread their renewals evenly over the heartbeat.
                let offset = number as f64 / args.nodes as f64;
                let renewals = leases.chunks_mut(at_once).enumerate().map(|(place, leases)| async move {
                    let due = began + heartbeat.mul_f64((place as f64 + offset) / bursts);
                    run.env.sleep_until(due).await;
                    let sent = run.env.now();
                    let answers = design.renew(number, leases, false).await;
                    answers.into_iter().for_each(|answer| record(run, turn, [due, sent], outcome(answer)));
                });
                join_all(renewals).await;
                run.env.sleep_until(began + heartbeat).await;
            }
            Some("renew_burst") => {
                while run.env.now() < began + args.slice(run) {
                    let sent = run.env.now();
                    let answers = design.renew(number, leases, true).await;
                    answers.into_iter().for_each(|answer| record(run, turn, [sent, sent], outcome(answer)));
                }
            }
            _ => {
                for lease in leases.drain(..) {
                    let sent = run.env.now();
                    let answer = design.release(number, lease).await;
                    record(run, turn, [sent, sent], outcome(answer));
                }
            }
        }
    }
}

/// Records an operation that ends now.
fn record(run: &Run, turn: &str, [due, sent]: [Instant; 2], outcome: Outcome) {
    run.recorder.op(turn).arrival(due).start(sent).finish(outcome, run.env.now(), 0);
}

fn outcome(answer: Answer) -> Outcome {
    answer.map_or_else(unknown, |held| if held { Outcome::Ok } else { Outcome::Refused })
}

fn unknown(failed: Failed) -> Outcome {
    tracing::debug!(failed, "alternative_unknown");
    Outcome::Unknown
}

/// A listing without a held seat counts as refused, and one with a seat twice as an error.
fn check(held: &HashSet<&String>, listed: &[String]) -> Outcome {
    let seats: HashSet<&String> = listed.iter().collect();
    match (seats.len() == listed.len(), held.is_subset(&seats)) {
        (false, _) => Outcome::Error,
        (true, false) => Outcome::Refused,
        (true, true) => Outcome::Ok,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn listing_must_have_every_held_seat_once() {
        let [a, b, c] = ["a", "b", "c"].map(str::to_owned);
        let held = HashSet::from([&a, &b]);
        let listed = |seats: &[&String]| check(&held, &seats.iter().map(|seat| (*seat).clone()).collect::<Vec<_>>());
        assert_eq!(listed(&[&b, &a]), Outcome::Ok);
        assert_eq!(listed(&[&a, &b, &c]), Outcome::Ok, "an unknown claim may have been stored");
        assert_eq!(listed(&[&a, &c]), Outcome::Refused);
        assert_eq!(listed(&[&a, &b, &a]), Outcome::Error);
    }
}
