//! Every node tries a document before it is activated.

use nodeproto::api::config::Verdict;

use super::*;
use crate::control::Outcome;

#[tokio::test(start_paused = true)]
async fn rehearsal_names_the_node_that_cannot_apply_a_document() {
    let fleet = Fleet::new();
    let nodes = [fleet.node("n1").await, fleet.node("n2").await, fleet.node("n3").await];
    let first = nodes[0].apply("one").await;
    fleet.converged(&[&nodes[0], &nodes[1], &nodes[2]], first.epoch).await;
    nodes[0].variables.lock().insert("KEY".into(), "v".into());
    nodes[2].variables.lock().insert("KEY".into(), "v".into());
    let mut document = company("two");
    document["providers"] = json!({"main": {"base_url": "http://localhost", "model": "m", "api_keys": ["${KEY}"]}});
    let began = fleet.env.now();
    let rehearsal = nodes[0].control.rehearse(&document).await.unwrap().rehearsal;
    assert!(fleet.env.now().since(began) < Duration::from_secs(2));
    let fault = "${KEY} is not set (providers.main.api_keys[0])".to_owned();
    assert_eq!(rehearsal.nodes["n2"], Verdict::Faults(vec![fault]));
    assert!(
        rehearsal.nodes["n1"].builds()
            && rehearsal.nodes["n3"].builds()
            && rehearsal.outcome() == Outcome::RefusedBySome
    );
    assert!(nodes.iter().all(|node| node.epoch() == Some(first.epoch) && node.posture() == Posture::Serve));
}

/// A fix is not refused for a fault that the node has already.
#[tokio::test(start_paused = true)]
async fn rehearsal_ignores_faults_that_a_node_has_already() {
    let fleet = Fleet::new();
    let node = fleet.node("n1").await;
    node.control.polled().await;
    *node.build.does.lock() = Does::Fails("no such image");
    assert_eq!(node.control.rehearse(&company("one")).await.unwrap().rehearsal.outcome(), Outcome::RefusedByAll);
    node.apply("one").await;
    fleet.until("a failure", Duration::from_secs(2), || !node.control.decision().evidence.failures.is_empty()).await;
    assert_eq!(node.control.rehearse(&company("two")).await.unwrap().rehearsal.outcome(), Outcome::Passed);
}

#[tokio::test(start_paused = true)]
async fn node_that_does_not_answer_a_rehearsal_is_unknown() {
    let fleet = Fleet::new();
    let nodes = [fleet.node("n1").await, fleet.node("n2").await];
    nodes[0].control.polled().await;
    *nodes[1].build.does.lock() = Does::Hangs;
    let rehearsal = nodes[0].control.rehearse(&company("one")).await.unwrap().rehearsal;
    assert!(matches!(rehearsal.nodes["n2"], Verdict::Unknown(_)), "{rehearsal:?}");
    assert!(rehearsal.nodes["n1"].builds() && rehearsal.outcome() == Outcome::Unknown);
}

#[tokio::test(start_paused = true)]
async fn rehearsal_waits_while_answers_come_up_to_its_limit() {
    let (fleet, mut nodes) = (Fleet::new(), Vec::new());
    for number in 1..=9 {
        let node = nodes.push_mut(fleet.node(&format!("n{number}")).await);
        node.control.polled().await;
        *node.build.does.lock() = Does::Takes(Duration::from_millis(1400) * number);
    }
    let rehearsal = nodes[4].control.rehearse(&company("one")).await.unwrap().rehearsal;
    let late = rehearsal.nodes.iter().filter(|(_, verdict)| !verdict.builds());
    assert_eq!(Vec::from_iter(late.map(|(node, _)| node)), ["n9"]);
}

#[tokio::test(start_paused = true)]
async fn missing_program_refuses_a_rehearsal_and_no_apply() {
    let fleet = Fleet::new();
    let node = fleet.node_with("n1", |options| options.starts_servers = true, Keyring::default()).await;
    node.control.polled().await;
    let with = |name: &str, program: &str| {
        let mut document = company(name);
        document["mcp_servers"] = json!({"wiki": {"command": program}, "shell": {"command": "sh"}});
        document
    };
    let missing = with("one", "/no/such/program");
    let fault = "mcp_servers.wiki.command: this node has no such program".to_owned();
    assert_eq!(node.control.rehearse(&missing).await.unwrap().rehearsal.nodes["n1"], Verdict::Faults(vec![fault]));
    let applied = node.control.activate(changed(missing)).await.unwrap();
    fleet.converged(&[&node], applied.epoch).await;
    // The node lacks it already, so it is no reason to refuse another change.
    assert!(node.control.rehearse(&with("two", "/no/such/program")).await.unwrap().rehearsal.nodes["n1"].builds());
}

/// A node that lacks a variable lacks it in one more place too.
#[tokio::test(start_paused = true)]
async fn rehearsal_compares_missing_variables_by_name() {
    let fleet = Fleet::new();
    let node = fleet.node("n1").await;
    let mut document = company("one");
    document["providers"] = json!({"main": {"base_url": "http://localhost", "model": "m", "api_keys": ["${KEY}"]}});
    node.control.activate(changed(document.clone())).await.unwrap();
    fleet.until("a failure", Duration::from_secs(2), || !node.control.decision().evidence.failures.is_empty()).await;
    document["providers"]["main"]["model"] = "${KEY}".into();
    assert_eq!(node.control.rehearse(&document).await.unwrap().rehearsal.outcome(), Outcome::Passed);
    document["providers"]["main"]["model"] = "${MODEL}".into();
    assert_eq!(node.control.rehearse(&document).await.unwrap().rehearsal.outcome(), Outcome::RefusedByAll);
}

#[tokio::test(start_paused = true)]
async fn document_too_large_for_a_message_is_refused_before_the_rehearsal() {
    let fleet = Fleet::new();
    let node = fleet.node("n1").await;
    let mut document = company("one");
    let noise: String = (0..150_000).map(|_| format!("{:016x}", fleet.env.random())).collect();
    document["roles"]["ada"]["instructions"] = noise.into();
    let refused = node.control.rehearse(&document).await.unwrap_err();
    assert!(matches!(refused, ActivateError::TooLarge { .. }), "{refused}");
}

#[tokio::test(start_paused = true)]
async fn silent_node_is_only_a_warning_if_it_has_made_its_own_id() {
    let fleet = Fleet::new();
    let node = fleet.node("n1").await;
    node.control.polled().await;
    let id = coordproto::record::hints::transient_id("pool", 1);
    let _killed = fleet.presence(&id, json!({"key_ids": []})).await;
    let rehearsed = node.control.rehearse(&company("one")).await.unwrap();
    assert_eq!(rehearsed.rehearsal.outcome(), Outcome::Passed);
    assert_eq!(Vec::from_iter(rehearsed.warnings().map(|warning| warning.contains(&id))), [true]);

    let _named = fleet.presence("client.named", json!({"key_ids": []})).await;
    assert_eq!(node.control.rehearse(&company("one")).await.unwrap().rehearsal.outcome(), Outcome::Unknown);
}
