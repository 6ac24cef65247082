//! A cut-off leader of the secrets' bucket hides no secret from a caller that acts on its absence.

use engine::store::faulty::BucketVerb;

use super::rekey::ring;
use super::*;

/// Sets a secret that the cut-off leader does not know.
async fn set_secret(node: &Node) {
    assert!(node.control.secrets().await.unwrap().is_empty());
    let author = Author { name: "ada".into(), kind: AuthorKind::Operator };
    node.control.set_secret("KEY", b"stored", &author).await.unwrap();
}

/// The cut-off leader serves every scan and every index. After a write it serves one more index.
fn cut_off(fleet: &Fleet) {
    let mut stale_left = usize::MAX;
    fleet.store.choose(move |call| match (call.bucket, call.verb) {
        ("t_secrets", BucketVerb::Put) => {
            stale_left = 1;
            Fault::None
        }
        ("t_secrets", BucketVerb::Index) if stale_left > 0 => {
            stale_left -= 1;
            Fault::Stale
        }
        ("t_secrets", BucketVerb::KeyScan) => Fault::Split(0),
        _ => Fault::None,
    });
}

#[tokio::test(start_paused = true)]
async fn apply_with_a_cut_off_leader_uses_the_stored_secret() {
    let fleet = Fleet::new();
    let node = fleet.node_with("n1", |_| {}, ring(&["k1"])).await;
    node.variables.lock().insert("KEY".to_owned(), "from the environment".to_owned());
    set_secret(&node).await;
    let mut document = company("one");
    document["providers"] = json!({"main": {"base_url": "http://localhost", "model": "m", "api_keys": ["${KEY}"]}});
    let first = node.control.activate(changed(document)).await.unwrap();
    fleet.converged(&[&node], first.epoch).await;
    cut_off(&fleet);
    let second = node.control.reload(&grace()).await.unwrap();
    fleet.converged(&[&node], second.epoch).await;
    let applied = node.control.deps().runtime.current().unwrap();
    assert_eq!(applied.values.resolve(&applied.company.providers["main"].api_keys[0]).unwrap().to_string(), "stored");
}

#[tokio::test(start_paused = true)]
async fn rekey_with_a_cut_off_leader_seals_every_secret() {
    let fleet = Fleet::new();
    let old = fleet.node_with("n1", |_| {}, ring(&["old"])).await;
    set_secret(&old).await;
    old.end().await;
    fleet.env.sleep(Duration::from_secs(50)).await;
    let node = fleet.node_with("n1", |_| {}, ring(&["old", "new"])).await;
    cut_off(&fleet);
    assert_eq!(node.control.rekey().await.unwrap().sealed, 1);
}

#[tokio::test(start_paused = true)]
async fn stop_check_with_a_cut_off_leader_names_the_secret() {
    let fleet = Fleet::new();
    let node = fleet.node_with("n1", |_| {}, ring(&["k1"])).await;
    let _n2 = fleet.presence("n2", json!({"key_ids": []})).await;
    set_secret(&node).await;
    cut_off(&fleet);
    let reasons = node.control.may_stop("n1").await.unwrap().unwrap().0.reasons;
    assert!(reasons.iter().any(|reason| reason.why.contains("the secret KEY")), "{reasons:?}");
}

#[tokio::test(start_paused = true)]
async fn report_without_a_quorum_is_unknown_although_the_store_answers() {
    let node = Fleet::new().node("n1").await;
    let faults = crewlet_state::observe::faults::Faults::new(node.control.deps().env.clone());
    let report = async || crewlet_cluster::status::fleet::report((&node.control).into(), &faults, false).await;
    assert_eq!(report().await.unwrap().fleet.this_node, "n1");
    faults.raise(nodeproto::fault::Kind::NoQuorum, "", "");
    assert!(matches!(report().await, Err(engine::Error::Unknown(_))));
}
