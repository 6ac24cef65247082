//! What stays of earlier revisions, and what a node does with those from before the limits.

use crewlet_state::database::Revision;
use jiff::Timestamp;
use nodeproto::api::config::Verdict;

use super::super::document::Content;
use super::*;

/// Stores a revision as a release without limits and retention did.
async fn store_old(node: &Node, id: &str, body: bytes::Bytes) {
    let revision = Revision {
        id: id.to_owned(),
        author: "ada".to_owned(),
        author_kind: "operator".to_owned(),
        source: "api".to_owned(),
        summary: String::new(),
        parent: None,
        created_at: Timestamp::UNIX_EPOCH,
        body,
    };
    node.local().put_revision(revision).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn activation_displaces_old_revisions_on_every_node_and_a_start_does_not() {
    let fleet = Fleet::new();
    let (writer, other) = (fleet.node("n1").await, fleet.node("n2").await);
    for id in 10..50 {
        for node in [&writer, &other] {
            store_old(node, &id.to_string(), vec![7; 1 << 20].into()).await;
        }
    }
    let count = async |node: &Node| node.local().revisions(100, 0).await.unwrap().len();
    writer.end().await;
    fleet.env.sleep(Duration::from_secs(60)).await;
    let writer = fleet.node("n1").await;
    writer.control.polled().await;
    assert_eq!(count(&writer).await, 40);
    for name in ["one", "two"] {
        let activated = writer.apply(name).await;
        fleet.converged(&[&writer, &other], activated.epoch).await;
    }
    assert_eq!((count(&writer).await, count(&other).await), (38, 38));
    assert!(matches!(writer.control.revision("10").await, Err(ActivateError::NotFound(_))));
    let (undone, _) = other.control.undo(&grace(), &Expect::Any).await.unwrap();
    fleet.converged(&[&writer, &other], undone.epoch).await;
    assert_eq!(writer.serves().as_deref(), Some("one"));
}

#[tokio::test(start_paused = true)]
async fn diff_without_its_displaced_parent_names_the_cause() {
    let fleet = Fleet::new();
    let node = fleet.node("n1").await;
    let active = node.apply("one").await.revision;
    let stored = node.local().revision(&active).await.unwrap().unwrap();
    let oldest = Revision { id: "cfg-2".to_owned(), parent: Some("cfg-1".to_owned()), ..stored };
    node.local().put_revision(oldest).await.unwrap();
    let error = node.control.diff(None, "cfg-2").await.unwrap_err().to_string();
    assert!(error.contains("cfg-1, which cfg-2 replaced; `--against`"), "{error}");
    assert_eq!(node.control.diff(Some(&active), "cfg-2").await.unwrap(), "");
}

/// A label of 70,000 characters, which release 0.1.0 stored.
#[tokio::test(start_paused = true)]
async fn revision_above_the_limits_is_reverted_to_reloaded_and_undone_to() {
    let fleet = Fleet::new();
    let node = fleet.node("n1").await;
    let document = json!({"name": "old", "roles": {"ada": {"placement": {"labels": {"a": "z".repeat(70_000)}}}}});
    assert!(matches!(node.control.activate(changed(document.clone())).await, Err(ActivateError::Problems(_))));
    store_old(&node, "cfg-old", Content::new("", &document).seal(&Keyring::default()).unwrap()).await;
    node.control.revert("cfg-old", grace(), Expect::Any).await.unwrap();
    fleet.converged(&[&node], node.control.reload(&grace()).await.unwrap().epoch).await;
    assert!(!node.control.plan(&company("new")).await.unwrap().plan.before_unreadable);
    fleet.converged(&[&node], node.apply("new").await.epoch).await;
    fleet.converged(&[&node], node.control.undo(&grace(), &Expect::Any).await.unwrap().0.epoch).await;
    assert_eq!(node.serves().as_deref(), Some("old"));
}

#[tokio::test(start_paused = true)]
async fn rehearsal_names_a_bounded_number_of_unset_variables_and_uses() {
    let fleet = Fleet::new();
    let node = fleet.node("n1").await;
    node.control.polled().await;
    fleet.env.sleep(Duration::from_secs(1)).await;
    let role = |seat| (format!("s{seat}"), json!({"headers": {"a": "${ALL}", "b": format!("${{OWN_{seat}}}")}}));
    let document = json!({"name": "one", "roles": (0..500).map(role).collect::<serde_json::Map<_, _>>()});
    let rehearsal = node.control.rehearse(&document).await.unwrap().rehearsal;
    let Verdict::Faults(faults) = &rehearsal.nodes["n1"] else { panic!("{rehearsal:?}") };
    assert!(faults[0].starts_with("${ALL}") && faults[0].ends_with(" and 490 more)"), "{}", faults[0]);
    assert_eq!(faults[100..], ["401 more faults are not shown"]);
}
