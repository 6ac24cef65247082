//! The nodes of a fleet, which do the same operations with every design.
//!
//! Each seat has one claimer and is renewed in time, so a refusal is a wrong answer. Tests: `loadgen/tests/scenarios/peers.rs`.

use std::collections::HashSet;
use std::future::Future;
use std::sync::Arc;
use std::time::Duration;

use engine::env::Instant;
use engine::tasks::{self, Task};
use futures_util::future::join_all;
use futures_util::stream::{self, StreamExt};

use super::PeersArgs;
use super::plan::parts;
use crate::harness::run::Run;
use crate::measure::recorder::Outcome;

/// The fewest listings in a turn.
const LISTINGS: usize = 3;

/// Concurrent releases of a node, when they are not measured.
const RELEASES_AT_ONCE: usize = 8;

/// An error message. The outcome of the request is unknown.
pub(super) type Failed = String;

/// Whether the node holds the seat.
pub(super) type Answer = Result<bool, Failed>;

/// A lease with its fencing token; `None` when the claim is refused.
pub(super) type Claimed<L> = Result<Option<(L, u64)>, Failed>;

/// A seat, and the number of the node that holds it.
pub(super) type Holding = (String, String);

pub(super) fn failed(error: impl std::fmt::Display) -> Failed {
    error.to_string()
}

/// Leases on seats for a fleet of nodes. `node` selects the connection.
pub(super) trait Leases: Clone + Send + Sync + 'static {
    type Lease: Send + 'static;
    type Listing;

    /// Whether the usual way is to renew each seat at its own time, and not all seats of a node at once.
    const RENEWS_APART: bool;

    /// Claims a free seat.
    fn claim(&self, node: usize, seat: &str) -> impl Future<Output = Claimed<Self::Lease>> + Send;

    /// Claims free seats at once, in the design's best way. The answers are in their order.
    fn claim_all(&self, node: usize, seats: &[String]) -> impl Future<Output = Vec<Claimed<Self::Lease>>> + Send {
        join_all(seats.iter().map(move |seat| self.claim(node, seat)))
    }

    /// Tells a node which seats it will claim, as the offer of a placer does.
    fn offer(&self, _node: usize, _seats: Vec<String>) -> impl Future<Output = ()> + Send {
        std::future::ready(())
    }

    /// Renews these leases at once, in the usual way or in the cheapest way. The answers are in their order.
    fn renew(&self, node: usize, leases: &mut [Self::Lease], cheap: bool) -> impl Future<Output = Vec<Answer>> + Send;

    fn release(&self, node: usize, lease: Self::Lease) -> impl Future<Output = Answer> + Send;

    /// Releases leases where that is not measured. The answers are in any order.
    fn clear(&self, node: usize, leases: Vec<Self::Lease>) -> impl Future<Output = Vec<Answer>> + Send {
        stream::iter(leases).map(move |lease| self.release(node, lease)).buffer_unordered(RELEASES_AT_ONCE).collect()
    }

    /// The claimed seats.
    fn list(&self) -> impl Future<Output = Result<Self::Listing, Failed>> + Send;

    /// Converts a listing for its check. This is not timed.
    fn holdings(listing: Self::Listing) -> Vec<Holding>;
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
pub(super) struct Fleet<L: Leases> {
    nodes: Vec<Node<L>>,
    /// The fencing token of each seat's last claim, by its number; 0 without one.
    tokens: Vec<u64>,
}

impl<L: Leases> Fleet<L> {
    pub(super) fn new(run: &Arc<Run>, args: &PeersArgs, design: L) -> Fleet<L> {
        let node = |number| {
            let run = run.clone();
            let args = args.clone();
            let design = design.clone();
            Node { run, args, design, number, seats: Vec::new(), leases: Vec::new() }
        };
        Fleet { nodes: (0..args.nodes).map(node).collect(), tokens: Vec::new() }
    }

    /// Renews everything once without measuring, because a first renewal does more. Then checks the claims with a listing.
    pub(super) async fn settle(&mut self, turn: &str) {
        for node in &mut self.nodes {
            node.design.renew(node.number, &mut node.leases, true).await;
        }
        self.list_once(turn, &self.held()).await;
    }

    /// Claims all seats of a round. Each claimer makes one claim or burst after another, over the connection of the seats' node.
    /// A seat that was released goes to the next node. Its token must then be higher.
    pub(super) async fn claim(&mut self, turn: &'static str, round: usize) {
        let Node { run, args, design, .. } = &self.nodes[0];
        let seats = args.seats;
        let nodes = args.nodes;
        let claimers = args.claimers.unwrap_or(args.nodes);
        let burst = args.burst.unwrap_or(1);
        let (kind, moves) = match parts(turn).0 {
            "reclaim" => ('s', 1),
            "reclaim_offered" => ('s', 2),
            "claim_used" => ('u', 0),
            _ => ('s', 0),
        };
        let place = move |number: usize| ((number + moves) % nodes, format!("r{round}{kind}{number}"));
        if parts(turn).0 == "reclaim_offered" {
            let mut offers = vec![Vec::new(); nodes];
            (0..seats).map(place).for_each(|(node, seat)| offers[node].push(seat));
            join_all(offers.into_iter().enumerate().map(|(node, seats)| design.offer(node, seats))).await;
        }
        let before: Arc<[u64]> = if moves > 0 { self.tokens.as_slice().into() } else { vec![0; seats].into() };
        let tasks = (0..claimers).map(|claimer| {
            let run = run.clone();
            let design = design.clone();
            let before = before.clone();
            tasks::spawn(async move {
                let mut claimed = Vec::new();
                let numbers: Vec<usize> = (claimer..seats).step_by(claimers).collect();
                for numbers in numbers.chunks(burst) {
                    // With bursts, each node has one claimer. So the seats of a burst share their node.
                    let (node, _) = place(numbers[0]);
                    let names: Vec<String> = numbers.iter().map(|number| place(*number).1).collect();
                    let sent = run.env.now();
                    let answers = match &names[..] {
                        [name] => vec![design.claim(node, name).await],
                        names => design.claim_all(node, names).await,
                    };
                    for ((number, seat), answer) in numbers.iter().copied().zip(names).zip(answers) {
                        let outcome = match answer {
                            Ok(Some((lease, token))) => {
                                claimed.push((number, token, node, seat, lease));
                                if token > before[number] { Outcome::Ok } else { Outcome::Error }
                            }
                            Ok(None) => Outcome::Refused,
                            Err(failed) => unknown(failed),
                        };
                        record(&run, turn, [sent, sent], outcome);
                    }
                }
                claimed
            })
        });
        let tasks: Vec<Task<_>> = tasks.collect();
        self.nodes.iter_mut().for_each(|node| node.seats.clear());
        self.tokens = vec![0; seats];
        for task in tasks {
            for (number, token, node, seat, lease) in task.join().await {
                self.tokens[number] = token;
                self.nodes[node].seats.push(seat);
                self.nodes[node].leases.push(lease);
            }
        }
    }

    /// Renews or releases on all nodes at once. Returns how many seconds each correct renewal of a heartbeat took.
    pub(super) async fn work(&mut self, turn: &'static str) -> Vec<f64> {
        let tasks = std::mem::take(&mut self.nodes).into_iter().map(|mut node| {
            tasks::spawn(async move {
                let took = node.work(turn).await;
                (node, took)
            })
        });
        let mut all = Vec::new();
        for task in tasks.collect::<Vec<Task<_>>>() {
            let (node, took) = task.join().await;
            self.nodes.push(node);
            all.extend(took);
        }
        all
    }

    /// One node repeats a listing, and returns how many seconds each correct one took.
    pub(super) async fn list(&self, turn: &str) -> Vec<f64> {
        let Node { run, args, .. } = &self.nodes[0];
        let held = self.held();
        let began = run.env.now();
        let mut listings = 0;
        let mut took = Vec::new();
        while listings < LISTINGS || run.env.now() < began + args.slice(run) {
            listings += 1;
            took.extend(self.list_once(turn, &held).await);
        }
        took
    }

    /// How many seconds a listing took, if it is correct: it has every held seat with its node, and no seat twice.
    async fn list_once(&self, turn: &str, held: &HashSet<Holding>) -> Option<f64> {
        let Node { run, design, .. } = &self.nodes[0];
        let sent = run.env.now();
        let listed = Box::pin(design.list()).await;
        let done = run.env.now();
        let outcome = listed.map_or_else(unknown, |listed| check(held, &L::holdings(listed)));
        run.recorder.op(turn).arrival(sent).start(sent).finish(outcome, done, 0);
        (outcome == Outcome::Ok).then(|| done.since(sent).as_secs_f64())
    }

    fn held(&self) -> HashSet<Holding> {
        self.nodes
            .iter()
            .flat_map(|node| node.seats.iter().map(|seat| (seat.clone(), node.number.to_string())))
            .collect()
    }
}

impl<L: Leases> Node<L> {
    async fn work(&mut self, turn: &'static str) -> Vec<f64> {
        let Node { run, args, design, number, leases, .. } = self;
        let run = &**run;
        let design = &*design;
        let number = *number;
        let heartbeat = args.heartbeat;
        let began = run.env.now();
        match turn.split('/').next() {
            Some("renew") => {
                let at_once = if L::RENEWS_APART { 1 } else { leases.len().max(1) };
                let bursts = leases.len().div_ceil(at_once) as f64;
                // The nodes spread their renewals evenly over the heartbeat.
                let offset = number as f64 / args.nodes as f64;
                let is_aligned = args.bound;
                let renewals = leases.chunks_mut(at_once).enumerate().map(|(place, leases)| async move {
                    let after = heartbeat.mul_f64((place as f64 + offset) / bursts);
                    let due = began + if is_aligned { Duration::from_secs(after.as_secs()) } else { after };
                    run.env.sleep_until(due).await;
                    let sent = run.env.now();
                    let answers = design.renew(number, leases, false).await;
                    let took = run.env.now().since(sent).as_secs_f64();
                    let took = vec![took; answers.iter().filter(|answer| **answer == Ok(true)).count()];
                    answers.into_iter().for_each(|answer| record(run, turn, [due, sent], outcome(answer)));
                    took
                });
                let took = join_all(renewals).await.concat();
                run.env.sleep_until(began + heartbeat).await;
                return took;
            }
            Some("renew_burst") => {
                while !leases.is_empty() && run.env.now() < began + args.slice(run) {
                    let sent = run.env.now();
                    let answers = design.renew(number, leases, true).await;
                    answers.into_iter().for_each(|answer| record(run, turn, [sent, sent], outcome(answer)));
                }
            }
            Some("release") => {
                for lease in std::mem::take(leases) {
                    let sent = run.env.now();
                    let answer = design.release(number, lease).await;
                    record(run, turn, [sent, sent], outcome(answer));
                }
            }
            _ => {
                let answers = design.clear(number, std::mem::take(leases)).await;
                answers.into_iter().for_each(|answer| record(run, turn, [began, began], outcome(answer)));
            }
        }
        Vec::new()
    }
}

/// Records an operation that ends now.
fn record(run: &Run, turn: &str, [due, sent]: [Instant; 2], outcome: Outcome) {
    run.recorder.op(turn).arrival(due).start(sent).finish(outcome, run.env.now(), 0);
}

fn outcome(answer: Answer) -> Outcome {
    answer.map_or_else(unknown, |held| if held { Outcome::Ok } else { Outcome::Refused })
}

pub(super) fn unknown(failed: Failed) -> Outcome {
    tracing::debug!(failed, "alternative_unknown");
    Outcome::Unknown
}

/// A listing without a held seat, or with another node for it, counts as refused. One with a seat twice counts as an error.
fn check(held: &HashSet<Holding>, listed: &[Holding]) -> Outcome {
    let seats: HashSet<&String> = listed.iter().map(|(seat, _)| seat).collect();
    let found = listed.iter().filter(|holding| held.contains(*holding)).count();
    match (seats.len() == listed.len(), found == held.len()) {
        (false, _) => Outcome::Error,
        (true, false) => Outcome::Refused,
        (true, true) => Outcome::Ok,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn listing_must_have_every_held_seat_once_with_its_node() {
        let holding = |text: &str| (text[..1].to_owned(), text[1..].to_owned());
        let held = HashSet::from(["a0", "b1"].map(holding));
        let listed = |seats: &str| check(&held, &seats.split(' ').map(holding).collect::<Vec<_>>());
        assert_eq!(listed("b1 a0"), Outcome::Ok);
        assert_eq!(listed("a0 b1 c0"), Outcome::Ok, "an unknown claim may have been stored");
        assert_eq!([listed("a0 c0"), listed("a0 b0")], [Outcome::Refused; 2]);
        assert_eq!(listed("a0 b1 a0"), Outcome::Error);
    }
}
