//! The placer's plans for a fleet, through joins, failures, withdrawals and changes of the company.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

use coordproto::placement::{Placement, PlacementNode, PlacementObstacle, SEATS, obstacle};
use proptest::prelude::*;

use super::catalog::{OwnCatalog, SeatCatalog};
use super::map::{NodeCatalogs, SeatLocation, SeatMap, SeatState};
use super::messages::{BalancerStatus, batches};
use super::plan::{CandidateNode, NodeStanding, PlanRules, plan};

const NODES: usize = 5;

/// The most passes until a fleet is at rest: each moves two surplus seats of a node.
const PASSES_MAX: usize = 60;

#[derive(Default)]
struct World {
    seats: BTreeMap<String, Placement>,
    nodes: BTreeMap<String, PlacementNode>,
    /// The nodes whose catalog is not `seats`.
    canaries: BTreeMap<String, BTreeMap<String, Placement>>,
    /// By node, the oldest claim first.
    held: BTreeMap<String, Vec<String>>,
    claims: BTreeMap<String, usize>,
    /// The node that claimed each seat last.
    last_holders: BTreeMap<String, String>,
}

#[derive(Clone, Debug)]
enum Step {
    Start(usize),
    /// Its leases end with it.
    End(usize),
    Withdraw(usize, bool),
    Company(BTreeMap<String, Placement>),
    /// A node gets a catalog of its own, with this range of seats that have no placement.
    Canary(usize, usize, usize),
    Pass,
}

fn id(number: usize) -> String {
    format!("n{number}")
}

/// Every second node is in zone a, and the first two have a GPU.
fn node(number: usize) -> PlacementNode {
    let zone = if number.is_multiple_of(2) { "a" } else { "b" };
    let mut labels = BTreeMap::from([("zone".to_owned(), zone.to_owned())]);
    if number < 2 {
        labels.insert("gpu".to_owned(), "yes".to_owned());
    }
    PlacementNode { roles: [SEATS.to_owned()].into(), labels, withdrawn: false, seats: None }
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

    fn catalog_of(&self, id: &str) -> &BTreeMap<String, Placement> {
        self.canaries.get(id).unwrap_or(&self.seats)
    }

    /// Why a node may not hold a seat. `Err` if its catalog lacks the seat.
    fn obstacle(&self, id: &str, seat: &str) -> Result<Option<PlacementObstacle>, ()> {
        Ok(obstacle(self.catalog_of(id).get(seat).ok_or(())?, id, &self.nodes[id]))
    }

    /// What the placer knows after a listing.
    fn map(&self, catalogs: NodeCatalogs) -> SeatMap {
        let mut places = HashMap::new();
        for (seat, node) in &self.last_holders {
            let is_held = self.held.get(node).is_some_and(|held| held.contains(seat));
            let state = if is_held { SeatState::Held } else { SeatState::Free };
            places.insert(seat.clone(), SeatLocation { node: node.clone(), state });
        }
        SeatMap::new(catalogs, places)
    }

    /// The placer plans once, and each node follows its order. Returns whether a seat moved.
    fn pass(&mut self) -> bool {
        let before = self.held.clone();
        let mut catalogs = NodeCatalogs::default();
        let mut statuses = BTreeMap::new();
        for (id, node) in &self.nodes {
            let mut held = self.held.remove(id).unwrap_or_default();
            held.retain(|seat| matches!(self.obstacle(id, seat), Ok(None | Some(PlacementObstacle::Withdrawn))));
            self.held.insert(id.clone(), held);
            let OwnCatalog { seats, digest } = OwnCatalog::new(Arc::new(self.catalog_of(id).clone()));
            if !node.withdrawn {
                catalogs.by_digest.insert(digest, seats);
            }
            let status = BalancerStatus {
                about: node.clone(),
                catalog: Some(digest),
                recalls_left: 2,
                ..BalancerStatus::default()
            };
            statuses.insert(id.clone(), status);
        }
        let candidates = Vec::from_iter(statuses.iter().map(|(id, status)| {
            let standing = if status.about.withdrawn { NodeStanding::Idle } else { NodeStanding::Taking };
            CandidateNode { id, status, standing, is_fresh: true, is_busy: false }
        }));
        for (id, order) in
            plan(&self.map(catalogs), &candidates, PlanRules { may_recall: true, ..PlanRules::default() })
        {
            let held = self.held.get_mut(&id).unwrap();
            for recall in order.recalls {
                for _ in 0..recall.count {
                    held.remove(held.iter().rposition(|seat| recall.among.contains(seat)).unwrap());
                }
            }
            for seat in order.offer {
                held.push(seat.clone());
                self.last_holders.insert(seat.clone(), id.clone());
                *self.claims.entry(seat).or_default() += 1;
            }
        }
        self.held.iter().any(|(id, held)| before.get(id).map_or(!held.is_empty(), |before| before != held))
    }

    fn settle(&mut self) {
        let passes = (0..PASSES_MAX).take_while(|_| self.pass()).count();
        assert!(passes < PASSES_MAX, "it moves seats for ever: {:?}", self.held);
    }

    /// Every seat that a node may hold is on exactly one such node.
    fn check(&self) {
        for seat in self.nodes.keys().flat_map(|id| self.catalog_of(id).keys()) {
            let holders: Vec<&String> =
                self.held.iter().filter(|(_, held)| held.contains(seat)).map(|(id, _)| id).collect();
            if self.nodes.keys().any(|id| self.obstacle(id, seat) == Ok(None)) {
                assert!(holders.len() == 1 && self.obstacle(holders[0], seat) == Ok(None), "{seat} is on {holders:?}");
            } else {
                assert!(holders.len() <= 1, "{seat} is on {holders:?}");
            }
        }
    }

    /// Those nodes that may hold the seats of a placement hold equally many, give or take one.
    fn check_evenness(&self) {
        for placement in self.seats.values() {
            let eligible = self.nodes.iter().filter(|(id, node)| obstacle(placement, id, node).is_none());
            let count = |id: &String| self.held[id].iter().filter(|seat| self.seats[*seat] == *placement).count();
            let counts = Vec::from_iter(eligible.map(|(id, _)| count(id)));
            assert!(counts.iter().all(|count| counts.iter().all(|other| *count <= other + 1)), "{:?}", self.held);
        }
    }

    fn take(&mut self, step: Step) {
        match step {
            Step::Start(number) => self.start(number),
            Step::End(number) => self.end(number),
            Step::Withdraw(number, withdrawn) => {
                if let Some(node) = self.nodes.get_mut(&id(number)) {
                    node.withdrawn = withdrawn;
                }
            }
            Step::Company(seats) => self.seats = seats,
            Step::Canary(number, from, to) => drop(self.canaries.insert(id(number), anywhere(from..to))),
            Step::Pass => drop(self.pass()),
        }
    }
}

fn anywhere(numbers: std::ops::Range<usize>) -> BTreeMap<String, Placement> {
    numbers.map(|at| (format!("s{at}"), Placement::default())).collect()
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 400, ..ProptestConfig::default() })]

    #[test]
    fn every_placeable_seat_ends_on_one_eligible_node_and_stays(
        seats in company(), steps in prop::collection::vec(step(), 0..40)
    ) {
        let mut world = World { seats, ..World::default() };
        for step in steps {
            world.take(step);
        }
        world.settle();
        world.check();
        world.check_evenness();
    }

    #[test]
    fn every_seat_that_a_node_names_has_a_holder_although_the_catalogs_differ(
        steps in prop::collection::vec(prop_oneof![
            step().prop_filter("one company", |step| !matches!(step, Step::Company(_))),
            (0..NODES, 0..12_usize, 0..30_usize).prop_map(|(number, from, to)| Step::Canary(number, from, to)),
        ], 0..40)
    ) {
        let mut world = World { seats: anywhere(0..20), ..World::default() };
        for step in steps {
            world.take(step);
        }
        world.settle();
        world.check();
    }

    #[test]
    fn join_moves_seats_only_to_the_newcomer(seats in 0..60_usize, order in Just(Vec::from_iter(0..NODES)).prop_shuffle()) {
        let mut world = World { seats: anywhere(0..seats), ..World::default() };
        for (joined, number) in order.into_iter().enumerate() {
            world.claims.clear();
            world.start(number);
            world.settle();
            prop_assert_eq!(world.claims.values().sum::<usize>(), world.held[&id(number)].len());
            prop_assert_eq!(world.held[&id(number)].len(), seats / (joined + 1));
        }
    }

    #[test]
    fn restart_moves_only_the_seats_of_its_node_and_as_many_back(seats in company(), nodes in 1..=NODES) {
        let mut world = World { seats, ..World::default() };
        (0..nodes).for_each(|number| world.start(number));
        world.settle();
        for number in 0..nodes {
            world.claims.clear();
            let before = world.held[&id(number)].len();
            world.end(number);
            world.settle();
            world.start(number);
            world.settle();
            prop_assert!(world.claims.values().sum::<usize>() <= 2 * before, "{:?}", world.claims);
        }
        world.check();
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
    assert_eq!(world.held["n0"], ["s6", "s1", "s3", "s5"]);
    assert_eq!(world.held["n1"], ["s0", "s2", "s4", "s7"]);
}

#[test]
fn older_company_gets_only_the_seats_that_the_newest_places_alike() {
    let mut newest = anywhere(1..3);
    newest.insert("s2".to_owned(), labelled("gpu", "yes"));
    let by_digest =
        [(1, anywhere(0..3)), (2, newest)].map(|(digest, seats)| (digest, Arc::new(seats) as Arc<dyn SeatCatalog>));
    let map = SeatMap::new(NodeCatalogs { by_digest: by_digest.into(), newest: Some(2) }, HashMap::new());
    let status = BalancerStatus { about: node(0), catalog: Some(1), ..BalancerStatus::default() };
    let behind =
        CandidateNode { id: "n0", status: &status, standing: NodeStanding::Taking, is_fresh: true, is_busy: false };
    assert_eq!(plan(&map, &[behind], PlanRules::default())["n0"].offer, ["s1"]);
}

#[test]
fn lists_of_long_names_are_split_by_their_bytes() {
    let sizes =
        |length: usize| Vec::from_iter(batches(vec!["x".repeat(length); 1_100], |name| name).iter().map(Vec::len));
    assert_eq!(sizes(4), [1_024, 76]);
    assert_eq!(sizes(512)[..2], [128, 128]);
    assert_eq!(sizes(512).iter().sum::<usize>(), 1_100);
}
