//! A fleet whose nodes plan one after the other, through joins, failures, withdrawals and changes of the company.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::Arc;

use coordproto::company::Placement;
use coordproto::placement::{Node, Obstacle, SEATS, obstacle, unplaceable};
use proptest::prelude::*;

use super::Catalog;
use super::map::{Map, Place};
use super::messages::Demand;
use super::share::Groups;

const NODES: usize = 5;

/// The most passes until a fleet is at rest: each moves two surplus seats of a node.
const PASSES_MAX: usize = 60;

#[derive(Default)]
struct World {
    seats: BTreeMap<String, Placement>,
    nodes: BTreeMap<String, Node>,
    /// By node, the oldest claim first.
    held: BTreeMap<String, Vec<String>>,
    claims: BTreeMap<String, usize>,
    /// The node that claimed each seat last.
    last_holders: BTreeMap<String, String>,
}

impl Catalog for BTreeMap<String, Placement> {
    fn version(&self) -> u64 {
        1
    }

    fn placement(&self, seat: &str) -> Option<&Placement> {
        self.get(seat)
    }

    fn seats(&self) -> Box<dyn Iterator<Item = (&str, &Placement)> + Send + '_> {
        Box::new(self.iter().map(|(seat, placement)| (seat.as_str(), placement)))
    }
}

#[derive(Clone, Debug)]
enum Step {
    Start(usize),
    /// Its leases end with it.
    End(usize),
    Withdraw(usize, bool),
    Company(BTreeMap<String, Placement>),
    Pass,
}

fn id(number: usize) -> String {
    format!("n{number}")
}

/// Every second node is in zone a, and the first two have a GPU.
fn node(number: usize) -> Node {
    let zone = if number.is_multiple_of(2) { "a" } else { "b" };
    let mut labels = BTreeMap::from([("zone".to_owned(), zone.to_owned())]);
    if number < 2 {
        labels.insert("gpu".to_owned(), "yes".to_owned());
    }
    Node { roles: [SEATS.to_owned()].into(), labels, withdrawn: false, seats: None }
}

fn labelled(name: &str, value: &str) -> Placement {
    Placement { node: None, labels: [(name.to_owned(), value.to_owned())].into() }
}

fn company() -> impl Strategy<Value = BTreeMap<String, Placement>> {
    let placement = prop_oneof![
        5 => Just(Placement::default()),
        2 => Just(labelled("zone", "a")),
        1 => Just(labelled("gpu", "yes")),
        1 => (0..NODES).prop_map(|pinned| Placement { node: Some(id(pinned)), labels: BTreeMap::new() }),
    ];
    prop::collection::vec(placement, 0..24)
        .prop_map(|all| all.into_iter().enumerate().map(|(at, placement)| (format!("s{at}"), placement)).collect())
}

fn step() -> impl Strategy<Value = Step> {
    prop_oneof![
        4 => (0..NODES).prop_map(Step::Start),
        2 => (0..NODES).prop_map(Step::End),
        2 => ((0..NODES), any::<bool>()).prop_map(|(at, withdrawn)| Step::Withdraw(at, withdrawn)),
        1 => company().prop_map(Step::Company),
        6 => Just(Step::Pass),
    ]
}

impl World {
    fn start(&mut self, number: usize) {
        self.nodes.entry(id(number)).or_insert_with(|| node(number));
    }

    fn end(&mut self, number: usize) {
        self.nodes.remove(&id(number));
        self.held.remove(&id(number));
    }

    /// What the placer knows after a listing.
    fn map(&self, groups: &Arc<Groups>) -> Map {
        let mut places = HashMap::new();
        for (seat, node) in &self.last_holders {
            let is_held = self.held.get(node).is_some_and(|held| held.contains(seat));
            places.insert(seat.clone(), Place { node: node.clone(), is_held });
        }
        Map::new(groups.clone(), places)
    }

    /// Each node plans once, and claims what the placer offers. Returns whether a seat moved.
    fn pass(&mut self) -> bool {
        let groups = Groups::of(Arc::new(self.seats.clone()));
        let mut moved = false;
        for id in self.nodes.keys().cloned().collect::<Vec<_>>() {
            let held = self.held.get(&id).cloned().unwrap_or_default();
            let own: Vec<&str> = held.iter().map(String::as_str).collect();
            let plan = groups.plan(&self.nodes, &id, &own);
            let room: usize = plan.room.iter().map(|(_, room)| room).sum();
            let demand = Demand { room: plan.room, ..Demand::default() };
            let offered = self.map(&groups).choose(&id, &demand, &self.nodes);
            assert!(offered.len() <= room);

            let gone: BTreeSet<&String> = plan.leave.iter().chain(plan.surplus.iter().take(2)).collect();
            let mut next: Vec<String> = held.iter().filter(|seat| !gone.contains(seat)).cloned().collect();
            next.extend(offered.iter().cloned());
            moved |= next != held;
            for seat in offered {
                self.last_holders.insert(seat.clone(), id.clone());
                *self.claims.entry(seat).or_default() += 1;
            }
            self.held.insert(id, next);
        }
        moved
    }

    fn settle(&mut self) {
        let passes = (0..PASSES_MAX).take_while(|_| self.pass()).count();
        assert!(passes < PASSES_MAX, "it moves seats for ever: {:?}", self.held);
    }

    /// Every seat that a node may hold is on exactly one such node.
    fn check(&self) {
        for (seat, placement) in &self.seats {
            let holders: Vec<&String> =
                self.held.iter().filter(|(_, held)| held.contains(seat)).map(|(id, _)| id).collect();
            let may = |id: &String| obstacle(placement, id, &self.nodes[id]);
            if self.nodes.keys().any(|id| may(id).is_none()) {
                assert!(holders.len() == 1 && may(holders[0]).is_none(), "{seat} is on {holders:?}");
            } else {
                assert!(holders.iter().all(|id| may(id) == Some(Obstacle::Withdrawn)), "{seat} is on {holders:?}");
                assert!(holders.len() <= 1, "{seat} is on {holders:?}");
                assert!(unplaceable(self.seats.seats(), &self.nodes).any(|(named, _)| named == seat));
            }
        }
        assert!(self.held.values().flatten().all(|seat| self.seats.contains_key(seat)));
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 400, ..ProptestConfig::default() })]

    #[test]
    fn every_placeable_seat_ends_on_one_eligible_node_and_stays(
        seats in company(), steps in prop::collection::vec(step(), 0..40)
    ) {
        let mut world = World { seats, ..World::default() };
        for step in steps {
            match step {
                Step::Start(number) => world.start(number),
                Step::End(number) => world.end(number),
                Step::Withdraw(number, withdrawn) => {
                    if let Some(node) = world.nodes.get_mut(&id(number)) {
                        node.withdrawn = withdrawn;
                    }
                }
                Step::Company(seats) => world.seats = seats,
                Step::Pass => {
                    world.pass();
                }
            }
        }
        world.settle();
        world.check();
    }

    #[test]
    fn rolling_restart_moves_each_seat_at_most_twice(seats in company(), nodes in 1..=NODES) {
        let mut world = World { seats, ..World::default() };
        for number in 0..nodes {
            world.start(number);
            world.pass();
        }
        world.settle();
        let before = world.held.clone();
        world.claims.clear();
        for number in 0..nodes {
            world.end(number);
            world.settle();
            world.start(number);
            world.settle();
        }
        world.check();
        prop_assert!(world.claims.values().all(|claims| *claims <= 2), "{:?}", world.claims);
        let sorted = |held: &BTreeMap<String, Vec<String>>| -> Vec<BTreeSet<String>> {
            held.values().map(|seats| seats.iter().cloned().collect()).collect()
        };
        prop_assert_eq!(sorted(&before), sorted(&world.held));
    }
}

#[test]
fn free_seats_go_to_their_last_holders_and_each_to_one_node() {
    let seats = (0..8).map(|at| (format!("s{at}"), Placement::default())).collect();
    let last_holders = [("s0", "n1"), ("s6", "n0")].map(|(seat, node)| (seat.to_owned(), node.to_owned()));
    let mut world = World { seats, last_holders: last_holders.into(), ..World::default() };
    world.start(0);
    world.start(1);
    world.pass();
    assert_eq!(world.held["n0"], ["s6", "s1", "s2", "s3"]);
    assert_eq!(world.held["n1"], ["s0", "s4", "s5", "s7"]);
}
