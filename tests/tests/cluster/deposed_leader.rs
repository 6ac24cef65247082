//! Charges and activations through a leader that was deposed and has not noticed.
//!
//! Such a leader refuses writes that the new leader stores, and answers reads from its own replica. Every acknowledged
//! charge is still counted once. No revision becomes current after its activation returned `Lost`.

use std::cell::{Cell, RefCell};
use std::collections::HashSet;
use std::time::Duration;

use coordproto::answer::{Error, Landing, Unknown};
use coordproto::record::budget::BudgetScope;
use coordproto::record::config::{ActivationProposal, RevisionOrigin};
use coordproto::window::{Windows, Zone};
use engine::slots::BucketSettings;
use engine::slots::budgets::{Budgets, Caps, ChargeError};
use engine::slots::config::{ActivationAnswer, Activations, RevisionBody};
use engine::store::nats::NatsStore;
use futures_util::future::{join, join_all};
use futures_util::stream::{FuturesUnordered, StreamExt};
use jiff::Timestamp;
use loadgen::budgets::Account;
use loadgen::report::Anomalies;
use tests::{Brokers, eventually};

use crate::{definite, with_own_brokers, with_own_links};

/// Nodes that charge, each with a connection to one member.
const NODES: usize = 9;
/// Nodes that activate revisions too.
const WRITERS: usize = 5;
/// Time between two charges or activations of a node.
const PACE: Duration = Duration::from_millis(100);
/// How long the leader is frozen, each time.
const FROZEN: [Duration; 3] = [Duration::from_secs(4), Duration::from_secs(7), Duration::from_secs(10)];
/// How long the leader is cut off: longer than it believes that it leads.
const CUT_OFF: Duration = Duration::from_secs(22);
/// At most this many buckets are opened to find two with replicas on the same members.
const PLACEMENTS: usize = 50;

/// The load, and the answers it got.
struct Load<'a> {
    brokers: &'a Brokers,
    nodes: Vec<Node>,
    charges: Cell<u64>,
    acknowledged: Cell<u64>,
    account: RefCell<Account>,
    activations: Cell<u64>,
    unknown_activations: Cell<u64>,
    /// Revisions that were current at some time. Every writer expects the revision that it read, so every replaced revision
    /// is here.
    current: RefCell<HashSet<String>>,
    /// Revisions whose activation returned `Lost`, or an unknown that can no longer be applied.
    refused: RefCell<HashSet<String>>,
}

struct Node {
    budgets: Budgets<NatsStore>,
    config: Activations<NatsStore>,
    acknowledged: Cell<u64>,
}

fn now() -> Timestamp {
    "2026-09-23T12:00:00Z".parse().expect("an instant")
}

fn windows() -> Windows {
    Windows::at(now(), &Zone::parse("timezone", "UTC").expect("a zone")).expect("windows")
}

fn count(of: &Cell<u64>) -> u64 {
    of.replace(of.get() + 1) + 1
}

impl<'a> Load<'a> {
    async fn open(brokers: &'a Brokers, budgets: &BucketSettings, config: &BucketSettings) -> Load<'a> {
        let mut nodes = Vec::new();
        for member in brokers.members().iter().cycle().take(NODES) {
            let store = brokers.store_at(member).await;
            let budgets = Budgets::open(&store, budgets).await.expect("the bucket opens");
            let config = Activations::open(&store, config).await.expect("the bucket opens");
            nodes.push(Node { budgets, config, acknowledged: Cell::new(0) });
        }
        Load {
            brokers,
            nodes,
            charges: Cell::new(0),
            acknowledged: Cell::new(0),
            account: RefCell::new(Account::new(vec![Caps::default(); NODES])),
            activations: Cell::new(0),
            unknown_activations: Cell::new(0),
            current: RefCell::default(),
            refused: RefCell::default(),
        }
    }

    /// Charges and activates during `fault`, and until every node has charged again after it. Then every node reads the
    /// current revision.
    async fn during(&self, fault: impl Future<Output = ()>) {
        let over = Cell::new(false);
        let fault = async {
            fault.await;
            let before: Vec<u64> = self.nodes.iter().map(|node| node.acknowledged.get()).collect();
            eventually(&self.brokers.env, "every node charges again", || async {
                self.nodes.iter().zip(&before).all(|(node, before)| node.acknowledged.get() > *before).then_some(())
            })
            .await;
            over.set(true);
        };
        let chargers = join_all((0..NODES).map(|node| self.charge(node, &over)));
        let writers = join_all((0..WRITERS).map(|node| self.activate(node, &over)));
        Box::pin(join(fault, join(chargers, writers))).await;
        join_all(self.nodes.iter().map(|node| self.reads_the_current_revision(node))).await;
    }

    /// Begins a charge every [`PACE`], without waiting for the answers of those before.
    async fn charge(&self, node: usize, over: &Cell<bool>) {
        let (env, mut open) = (&self.brokers.env, FuturesUnordered::new());
        while !over.get() {
            open.push(self.charge_once(node));
            let next = env.now() + PACE;
            while let Ok(Some(())) = env.within(next, open.next()).await {}
            env.sleep_until(next).await;
        }
        while open.next().await.is_some() {}
    }

    async fn charge_once(&self, index: usize) {
        let (node, tokens) = (&self.nodes[index], count(&self.charges));
        let answer = node.budgets.charge(&format!("s{index}"), tokens, &windows(), &Caps::default(), now()).await;
        self.account.borrow_mut().told(index, tokens, &answer);
        match answer {
            Ok(_) => {
                count(&self.acknowledged);
                count(&node.acknowledged);
            }
            Err(ChargeError::BadArgument(error)) => panic!("{error}"),
            Err(ChargeError::Unknown(_) | ChargeError::SeatUncounted { .. }) => {}
        }
    }

    /// Activates one revision after another, each in place of the revision that it reads.
    async fn activate(&self, index: usize, over: &Cell<bool>) {
        let config = &self.nodes[index].config;
        while !over.get() {
            if let Ok(target) = config.target().await {
                let expect = target.map(|target| target.revision);
                self.current.borrow_mut().extend(expect.clone());
                let revision = format!("r{}", count(&self.activations));
                let (author, author_kind, source) = (format!("n{index}"), "node".into(), "seed".into());
                let origin = RevisionOrigin { author, author_kind, source, created_at: now() };
                let proposal = ActivationProposal {
                    expect_absent: expect.is_none(),
                    expect,
                    ..ActivationProposal::new(&revision, origin)
                };
                match config.activate(&proposal, revision.clone().into(), now()).await {
                    Ok(ActivationAnswer::Activated(target)) => {
                        self.current.borrow_mut().insert(target.revision);
                    }
                    Ok(ActivationAnswer::Conflict(target)) => {
                        self.current.borrow_mut().insert(target.revision);
                        self.refused.borrow_mut().insert(revision);
                    }
                    Err(Error::Unknown(unknown)) => {
                        count(&self.unknown_activations);
                        if unknown.landing == Landing::Settled {
                            self.refused.borrow_mut().insert(revision);
                        }
                    }
                    Err(Error::BadArgument(error)) => panic!("{error}"),
                }
            }
            self.brokers.env.sleep(PACE).await;
        }
    }

    async fn reads_the_current_revision(&self, node: &Node) {
        let read = async || {
            let target = node.config.target().await?.expect("a revision was activated");
            self.current.borrow_mut().insert(target.revision.clone());
            Ok::<_, Unknown>((node.config.payload(&target.revision).await?, target.revision))
        };
        eventually(&self.brokers.env, "the current revision is read", || async {
            match read().await.ok()? {
                (RevisionBody::Body(body), revision) => {
                    let _: () = assert_eq!(body, revision);
                    Some(())
                }
                // The unknown activation was stored meanwhile.
                (RevisionBody::NotCurrent(_), _) => None,
            }
        })
        .await;
    }

    /// Compares what is stored with the answers.
    async fn settle(self) {
        let budgets = &self.nodes[0].budgets;
        let usage = definite(self.brokers, async || budgets.usage(&windows()).await).await;
        let spent =
            |scope: &BudgetScope| usage.iter().find(|(of, _)| of == scope).map_or(0, |(_, usage)| usage.day.spent);
        let seats: Vec<u64> = (0..NODES).map(|node| spent(&BudgetScope::Seat(format!("s{node}").into()))).collect();
        let (charges, acknowledged) = (self.charges.get(), self.acknowledged.get());
        println!("{charges} charges, {} unknown; {} tokens", charges - acknowledged, spent(&BudgetScope::Org));
        let (current, refused) = (self.current.into_inner(), self.refused.into_inner());
        println!(
            "{} activations, {} current, {} refused, {} unknown",
            self.activations.get(),
            current.len(),
            refused.len(),
            self.unknown_activations.get()
        );
        assert_eq!(self.account.into_inner().settle(spent(&BudgetScope::Org), &seats), Anomalies::default());
        let both: Vec<&String> = current.intersection(&refused).collect();
        assert!(both.is_empty(), "current, though their activation was refused: {both:?}");
    }
}

#[test]
fn charges_through_frozen_leaders_are_exact() {
    with_own_brokers(3, async |brokers| {
        let (env, settings) = (&brokers.env, brokers.settings("frozen"));
        let load = Load::open(brokers, &settings, &settings).await;
        for frozen in FROZEN {
            let leader = brokers.leader("KV_frozen_budgets").await;
            brokers.lead("KV_frozen_config", leader).await;
            load.during(async {
                leader.pause().await.expect("paused");
                env.sleep(frozen).await;
                leader.resume().expect("resumed");
            })
            .await;
        }
        load.settle().await;
    });
}

#[test]
fn charges_through_a_cut_off_leader_are_exact() {
    with_own_links(5, 1, async |brokers, links| {
        let placed = async |stream: String| {
            let mut members: Vec<usize> = brokers.replicas(&stream).await.iter().map(|member| member.index()).collect();
            members.sort_unstable();
            members
        };
        let settings = |prefix: String| BucketSettings { replicas: 3, ..brokers.settings(&prefix) };
        let store = brokers.store().await;
        let budgets = settings("parted".into());
        Budgets::open(&store, &budgets).await.expect("the bucket opens");
        let members = placed("KV_parted_budgets".into()).await;
        // Both buckets on the same members, so that one leader can be cut off from the replicas of both.
        let mut opened = 0;
        let config = loop {
            opened += 1;
            assert!(opened < PLACEMENTS, "no bucket has its replicas on {members:?}");
            let config = settings(format!("parted{opened}"));
            Activations::open(&store, &config).await.expect("the bucket opens");
            if placed(format!("KV_{}_config", config.prefix)).await == members {
                break config;
            }
        };
        let load = Load::open(brokers, &budgets, &config).await;
        let replicas = brokers.replicas("KV_parted_budgets").await;
        let [leader, followers @ ..] = &replicas[..] else { panic!("three replicas") };
        brokers.lead(&format!("KV_{}_config", config.prefix), leader).await;
        println!("{} is cut off from {:?}", leader.name(), followers.iter().map(|m| m.name()).collect::<Vec<_>>());
        let pairs: Vec<_> = followers.iter().map(|follower| [*leader, *follower]).collect();
        load.during(async {
            links.cut(&Vec::from_iter(pairs.iter().map(|[a, b]| testbed::Cut::silent(&[a.name(), b.name()]))));
            brokers.env.sleep(CUT_OFF).await;
            links.heal_all();
        })
        .await;
        load.settle().await;
    });
}
