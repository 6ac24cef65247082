//! Whether a node may stop.

use nodeproto::api::node::MayStop;

use super::rekey::ring;
use super::*;

#[tokio::test(start_paused = true)]
async fn node_may_stop_when_others_have_its_seats_keys_and_records() {
    let fleet = Fleet::new();
    let node = fleet.node_with("n1", |_| {}, ring(&["k1"])).await;
    let about =
        |zone: &str, brokers: &[&str]| json!({"roles": ["seats"], "labels": {"zone": zone}, "brokers": brokers});
    let _n2 = fleet.presence("n2", about("a", &[])).await;
    let n3 = fleet.presence("n3", about("a", &["n2", "n3", "n9"])).await;
    let _n4 = fleet.presence("n4", about("b", &["n4"])).await;
    let _n5 = fleet.presence("n5", json!({"roles": ["seats", "workers"], "brokers": []})).await;
    let roles =
        json!({"ada": {"placement": {"labels": {"zone": "a"}}}, "eve": {"placement": {"labels": {"zone": "b"}}}});
    let activated = node.control.activate(changed(json!({"name": "one", "roles": roles}))).await.unwrap();
    fleet.converged(&[&node], activated.epoch).await;

    let asked = async |id: &str| {
        let check = node.control.may_stop(id).await.unwrap().unwrap().0;
        (check.may_stop, check.reasons.into_iter().map(|reason| reason.why).collect::<Vec<_>>())
    };
    assert_eq!(asked("n2").await, (MayStop::Yes, vec![]));
    let left = "of 3 brokers with the fleet's records, 1 would be left".to_owned();
    assert_eq!(asked("n3").await, (MayStop::No, vec![left]));
    let (eve, only) = ("no other live node may hold the seat eve", "the fleet's records are in its broker only");
    assert_eq!(asked("n4").await, (MayStop::No, vec![eve.to_owned(), only.to_owned()]));
    let workers = "no other live node reports the role workers".to_owned();
    assert_eq!(asked("n5").await, (MayStop::Unknown, vec![workers]), "n1 does not say its roles");
    assert!(node.control.may_stop("n9").await.unwrap().is_none());
    drop(n3);

    // The others do not say which keys they have, and n1 does not say where the records are.
    let (may_stop, why) = asked("n1").await;
    assert_eq!((may_stop, why.len()), (MayStop::Unknown, 2), "{why:?}");
    assert!(why[0].starts_with("it alone has the key k1, which seals the record the configuration;"), "{why:?}");
}

#[tokio::test(start_paused = true)]
async fn asked_node_stops() {
    let fleet = Fleet::new();
    let (n1, n2) = (fleet.node("n1").await, fleet.node("n2").await);
    fleet.env.sleep(Duration::from_secs(1)).await;
    assert!(n1.control.drain("n2", "ada").await.unwrap());
    assert_eq!(n2.control.asked_to_drain().await, "ada");
    assert!(!n1.control.drain("n9", "ada").await.unwrap());
}
