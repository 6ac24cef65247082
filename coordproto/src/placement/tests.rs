//! A fleet whose nodes plan one after the other, through joins, failures, withdrawals and changes of the company.

use proptest::prelude::*;

use super::*;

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
    fn fleet(&self) -> Fleet<'_> {
        Fleet::new(self.seats.iter().map(|(seat, placement)| (seat.as_str(), placement)), &self.nodes)
    }

    fn start(&mut self, number: usize) {
        self.nodes.entry(id(number)).or_insert_with(|| node(number));
    }

    fn end(&mut self, number: usize) {
        self.nodes.remove(&id(number));
        self.held.remove(&id(number));
    }

    fn free(&self) -> BTreeSet<String> {
        let held: BTreeSet<&String> = self.held.values().flatten().collect();
        self.seats.keys().filter(|seat| !held.contains(seat)).cloned().collect()
    }

    /// Each node plans once. Returns whether a seat moved.
    fn pass(&mut self) -> bool {
        let mut moved = false;
        for id in self.nodes.keys().cloned().collect::<Vec<_>>() {
            let held = self.held.remove(&id).unwrap_or_default();
            let (mut free, hinted) = (self.free(), BTreeSet::new());
            free.retain(|seat| !held.contains(seat));
            let own: Vec<&str> = held.iter().map(String::as_str).collect();
            let plan = self.fleet().plan(Own { node: &id, held: &own, free: &free, hinted: &hinted });
            assert!(plan.claim.len() <= plan.room);
            let gone: BTreeSet<&String> = plan.leave.iter().chain(plan.surplus.iter().take(2)).collect();
            let mut next: Vec<String> = held.iter().filter(|seat| !gone.contains(seat)).cloned().collect();
            next.extend(plan.claim.iter().cloned());
            moved |= next != held;
            for seat in plan.claim {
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
                assert!(holders.len() <= 1 && self.fleet().unplaceable().any(|(named, _)| named == seat));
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
fn seats_are_claimed_where_they_were_and_apart_from_other_nodes() {
    let seats: BTreeMap<String, Placement> = (0..8).map(|at| (format!("s{at}"), Placement::default())).collect();
    let nodes = BTreeMap::from([0, 1].map(|number| (id(number), node(number))));
    let world = World { seats, nodes, ..World::default() };
    let (free, hinted) = (world.free(), BTreeSet::from(["s6".to_owned()]));
    let claims = |node| world.fleet().plan(Own { node, held: &[], free: &free, hinted: &hinted }).claim;
    assert_eq!(claims("n0"), ["s6", "s0", "s1", "s2"]);
    assert_eq!(claims("n1"), ["s6", "s4", "s5", "s7"]);
}

#[test]
fn nodes_that_list_at_different_times_claim_different_seats() {
    let seats: BTreeMap<String, Placement> = (0..10).map(|at| (format!("s{at}"), Placement::default())).collect();
    let nodes = BTreeMap::from([0, 1, 2].map(|number| (id(number), node(number))));
    let world = World { seats, nodes, ..World::default() };
    let claims = |node, taken: &[&str]| {
        let free = world.free().into_iter().filter(|seat| !taken.contains(&seat.as_str())).collect();
        world.fleet().plan(Own { node, held: &[], free: &free, hinted: &BTreeSet::new() }).claim
    };
    assert_eq!(claims("n0", &[]), ["s0", "s1", "s2", "s3"]);
    assert_eq!(claims("n1", &["s0", "s1", "s2"]), ["s4", "s5", "s6"]);
    assert_eq!(claims("n2", &["s0", "s1", "s2", "s3", "s4", "s5"]), ["s7", "s8", "s9"]);
}

#[test]
fn obstacle_names_the_rule_that_decided() {
    let pinned = Placement { node: Some("n7".to_owned()), labels: BTreeMap::new() };
    let (zoned, any) = (labelled("zone", "c"), Placement::default());
    let mut nodes = BTreeMap::from([(id(0), node(0)), ("broker".to_owned(), Node::default())]);
    let why = |placement: &Placement, nodes: &BTreeMap<String, Node>| {
        Fleet::new([("s", placement)], nodes).unplaceable().map(|(_, why)| why).collect::<Vec<_>>()
    };
    assert_eq!(why(&any, &nodes), Vec::<String>::new());
    assert_eq!(why(&pinned, &nodes), ["the seat is pinned to n7, which is not live"]);
    assert_eq!(why(&zoned, &nodes), ["n0: it does not have the label zone=c"]);
    nodes.get_mut("n0").unwrap().withdrawn = true;
    assert_eq!(why(&any, &nodes), ["n0: it gives up its seats"]);
    nodes.remove("n0");
    assert_eq!(why(&any, &nodes), ["broker: it does not have the role `seats`"]);
    assert_eq!(why(&any, &BTreeMap::new()), ["no node is live"]);
}
