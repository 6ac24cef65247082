//! Operators replace a configuration that their node cannot open.

use super::rekey::ring;
use super::*;

/// The node that sealed the active revision is gone, and the other node lacks its key.
#[tokio::test(start_paused = true)]
async fn configuration_under_a_missing_key_can_be_replaced() {
    let fleet = Fleet::new();
    let (other, node) =
        (fleet.node_with("n1", |_| {}, ring(&["a", "b"])).await, fleet.node_with("n2", |_| {}, ring(&["a"])).await);
    let first = node.apply("one").await;
    fleet.converged(&[&other, &node], first.epoch).await;
    other.apply("two").await;
    other.end().await;

    let plan = node.control.plan(&company("three")).await.unwrap().plan;
    assert!(plan.before_unreadable && plan.needs_consent(), "the removed seats are unknown");
    let reloaded = node.control.reload(&grace()).await.unwrap();
    assert!(reloaded.warnings[0].contains("\"b\""), "{:?}", reloaded.warnings);
    let mut document = company("three");
    node.control.unmask(&mut document, None).await.unwrap();
    let third = node.control.activate(changed(document)).await.unwrap();
    assert_eq!(third.warnings.len(), 1, "{:?}", third.warnings);
    fleet.converged(&[&node], third.epoch).await;

    // An undo and a return meet the same revision.
    assert!(node.control.undo(&grace(), &Expect::Any).await.is_err(), "the revision before cannot be opened here");
    let back = node.control.revert(&first.revision, grace(), Expect::Any).await.unwrap();
    fleet.converged(&[&node], back.epoch).await;
    assert_eq!(node.serves().as_deref(), Some("one"));
}

#[tokio::test(start_paused = true)]
async fn revision_under_a_missing_key_can_be_undone() {
    let fleet = Fleet::new();
    let (other, node) =
        (fleet.node_with("n1", |_| {}, ring(&["a", "b"])).await, fleet.node_with("n2", |_| {}, ring(&["a"])).await);
    let first = node.apply("one").await;
    fleet.converged(&[&other, &node], first.epoch).await;
    let second = other.apply("two").await;
    other.end().await;
    let (undone, _) = node.control.undo(&grace(), &Expect::Any).await.unwrap();
    assert_eq!(undone.revision, first.revision);
    let progress = node.control.rollout(&second.revision, second.epoch).await.unwrap().progress;
    assert_eq!(progress, Progress::Undone);
}
