//! A secret that the company uses is deleted.

use crewlet_state::observe::faults::Faults;
use nodeproto::api::node::MayStop;
use nodeproto::fault::Kind;

use super::rekey::ring;
use super::*;
use crate::control::{SecretError, activation_warnings, watch_references};

const FIELD: &str = "providers.main.api_keys[0]";

/// A node with the faults of its references.
struct Watched {
    node: Node,
    faults: Faults,
    _watching: Task<()>,
}

impl Watched {
    async fn start(fleet: &Fleet, name: &str) -> Watched {
        let node = fleet.node_with(name, |_| {}, ring(&["k1"])).await;
        let faults = Faults::new(fleet.env.clone());
        let watching = tasks::spawn(watch_references(node.control.clone(), faults.clone()));
        Watched { node, faults, _watching: watching }
    }

    fn missing(&self) -> Vec<String> {
        self.faults.all().into_iter().filter(|it| it.kind == Kind::ReferenceMissing).map(|it| it.subject).collect()
    }
}

fn with_keys(keys: &[&str]) -> Change {
    let mut document = company("one");
    document["providers"] = json!({"main": {"base_url": "http://localhost", "model": "m", "api_keys": keys}});
    changed(document)
}

async fn two_nodes_with_two_keys(fleet: &Fleet) -> [Watched; 2] {
    let nodes = [Watched::start(fleet, "n1").await, Watched::start(fleet, "n2").await];
    let control = &nodes[0].node.control;
    for name in ["FIRST", "SECOND", "UNUSED"] {
        control.set_secret(name, b"value", &grace()).await.unwrap();
    }
    let activated = control.activate(with_keys(&["${FIRST}", "${SECOND}"])).await.unwrap();
    fleet.converged(&[&nodes[0].node, &nodes[1].node], activated.epoch).await;
    nodes
}

#[tokio::test(start_paused = true)]
async fn secret_in_use_is_deleted_only_beside_a_variable_and_is_then_a_fault_of_other_nodes() {
    let fleet = Fleet::new();
    let nodes = two_nodes_with_two_keys(&fleet).await;
    let control = &nodes[0].node.control;
    let all_miss = async |names: &[&str]| {
        fleet
            .until("the faults follow", Duration::from_secs(25), || nodes.iter().all(|it| it.missing() == names))
            .await;
    };
    let stop_reasons = async || {
        let reasons = control.may_stop("n1").await.unwrap().unwrap().0.reasons;
        reasons.into_iter().filter(|it| it.may_stop == MayStop::No && it.why.contains(FIELD)).count()
    };
    let refused = control.unset_secret("FIRST", &grace()).await;
    assert!(matches!(&refused, Err(SecretError::InUse { fields, .. }) if fields.contains(FIELD)), "{refused:?}");
    assert!(matches!(control.set_secret("FIRST", b"", &grace()).await, Err(SecretError::InUse { .. })));
    assert_eq!((activation_warnings(control).await, stop_reasons().await), (Vec::new(), 0));

    let delete_beside_variable = async |name: &str| {
        nodes[0].node.variables.lock().insert(name.into(), "own".into());
        assert!(control.unset_secret(name, &grace()).await.unwrap());
        nodes[0].node.variables.lock().remove(name);
    };
    delete_beside_variable("FIRST").await;
    assert_eq!(stop_reasons().await, 1);
    let warning = activation_warnings(control).await.concat();
    assert!(warning.contains(FIELD) && warning.contains("keep the old value"), "{warning}");
    all_miss(&["FIRST"]).await;
    control.set_secret("FIRST", b"again", &grace()).await.unwrap();
    all_miss(&[]).await;

    delete_beside_variable("SECOND").await;
    all_miss(&["SECOND"]).await;
    control.activate(with_keys(&["${FIRST}"])).await.unwrap();
    all_miss(&[]).await;
    assert_eq!((activation_warnings(control).await, stop_reasons().await), (Vec::new(), 0));
}

#[tokio::test(start_paused = true)]
async fn node_that_starts_without_the_secret_has_the_fault_and_one_with_a_variable_has_none() {
    let fleet = Fleet::new();
    let [n1, n2] = two_nodes_with_two_keys(&fleet).await;
    n2.node.variables.lock().insert("FIRST".into(), "own".into());
    n2.node.control.unset_secret("FIRST", &grace()).await.unwrap();
    let n3 = Watched::start(&fleet, "n3").await;
    fleet
        .until("both have it", Duration::from_secs(10), || [&n1, &n3].iter().all(|it| it.missing() == ["FIRST"]))
        .await;
    fleet.env.sleep(Duration::from_secs(60)).await;
    assert_eq!((n2.missing(), n3.node.serves()), (Vec::new(), None));
}
