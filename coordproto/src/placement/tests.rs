//! The shares, and why a seat has no node.

use super::*;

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

#[test]
fn obstacle_names_the_rule_that_decided() {
    let pinned = Placement { node: Some("n7".to_owned()), labels: BTreeMap::new() };
    let (zoned, any) = (labelled("zone", "c"), Placement::default());
    let mut nodes = BTreeMap::from([(id(0), node(0)), ("broker".to_owned(), PlacementNode::default())]);
    let why = |placement: &Placement, nodes: &BTreeMap<String, PlacementNode>| {
        unplaceable([("s", placement)], nodes).map(|(_, why)| why).collect::<Vec<_>>()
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

#[test]
fn shares_even_out_the_loads_and_leave_the_remainder_where_it_is() {
    let shares_of = |seats, loads: &[(usize, usize)]| {
        shares(seats, &Vec::from_iter(loads.iter().map(|&(held, other)| NodeLoad { held, other })))
    };
    assert_eq!(shares_of(7, &[(0, 0), (0, 0), (0, 0)]), [3, 2, 2]);
    assert_eq!(shares_of(7, &[(0, 0), (2, 0), (5, 0)]), [2, 2, 3]);
    assert_eq!(shares_of(1, &[(0, 0), (1, 0)]), [0, 1]);
    assert_eq!(shares_of(6, &[(2, 0), (2, 0), (2, 3)]), [3, 3, 0]);
    assert_eq!(shares_of(3, &[(0, 9), (0, 0), (0, 1)]), [0, 2, 1]);
    assert_eq!(shares_of(0, &[(0, 1), (0, 0)]), [0, 0]);
    assert_eq!(shares_of(3, &[]), [0; 0]);
}
