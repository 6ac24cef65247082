//! Which nodes may hold a seat.

use nodeproto::api::seats::Eligibility;

use super::*;

#[tokio::test(start_paused = true)]
async fn each_node_says_whether_it_may_hold_a_seat_and_why() {
    let fleet = Fleet::new();
    let node = fleet.node("n1").await;
    let about = |zone: &str| json!({"roles": ["seats"], "labels": {"zone": zone}});
    let (_, store, _n2) = fleet.presence("n2", about("a")).await;
    let _n3 = fleet.presence("n3", about("b")).await;
    let roles = json!({"ada": {"placement": {"labels": {"zone": "a"}}}, "eve": {"placement": {"node": "n9"}}});
    let activated = node.control.activate(changed(json!({"name": "one", "roles": roles}))).await.unwrap();
    fleet.converged(&[&node], activated.epoch).await;
    let _held = store.acquire("seat:ada", Duration::from_secs(45)).await.unwrap();

    let placement = node.control.placement("ada").await.unwrap().unwrap();
    assert_eq!(placement.holder.as_deref(), Some("n2"));
    let eligibility =
        |node: &str, may_hold, why: &str| Eligibility { node: node.to_owned(), may_hold, why: why.to_owned() };
    let expected = [
        eligibility("n1", false, "it does not have the role `seats`"),
        eligibility("n2", true, "its placement allows it"),
        eligibility("n3", false, "it does not have the label zone=a"),
    ];
    assert_eq!(placement.nodes, expected);
    assert!(node.control.placement("adda").await.unwrap().is_none());

    let dark = node.fleet().await.unplaceable.unwrap();
    let dark: Vec<(&str, &str)> = dark.iter().map(|seat| (&*seat.name, &*seat.why)).collect();
    assert_eq!(dark, [("eve", "the seat is pinned to n9, which is not live")]);
}
