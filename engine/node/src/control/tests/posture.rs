//! What nodes do about their own work during rollouts, good and bad.

use super::*;

const MINUTE: Duration = Duration::from_secs(60);

/// The readiness of nodes over time.
async fn ready_throughout(fleet: &Fleet, nodes: &[&Node], time: Duration) {
    let by = fleet.env.now() + time;
    while fleet.env.now() < by {
        for node in nodes {
            let decision = node.control.decision();
            assert!(decision.posture.is_ready(), "{}", decision.explain(node.control.node()));
        }
        fleet.env.sleep(Duration::from_millis(100)).await;
    }
}

/// Every good rollout makes nodes lag. None of them may leave rotation.
#[tokio::test(start_paused = true)]
async fn good_rollout_keeps_every_node_ready() {
    let fleet = Fleet::new();
    let nodes = [fleet.node("n1").await, fleet.node("n2").await, fleet.node("n3").await];
    let first = nodes[0].apply("one").await;
    fleet.converged(&[&nodes[0], &nodes[1], &nodes[2]], first.epoch).await;
    // The slowest apply takes longer than others need to report.
    for (node, seconds) in nodes.iter().zip([0, 10, 20]) {
        *node.build.does.lock() = Does::Takes(Duration::from_secs(seconds));
    }
    let second = nodes[0].apply("two").await;
    fleet.env.sleep(Duration::from_secs(1)).await;
    assert_eq!(nodes[2].posture(), Posture::Wait);
    ready_throughout(&fleet, &[&nodes[0], &nodes[1], &nodes[2]], Duration::from_secs(25)).await;
    assert!(nodes.iter().all(|node| node.epoch() == Some(second.epoch) && node.posture() == Posture::Serve));
}

#[tokio::test(start_paused = true)]
async fn node_that_cannot_apply_sheds_then_is_stuck_until_the_fix() {
    let fleet = Fleet::new();
    let nodes = [fleet.node("n1").await, fleet.node("n2").await, fleet.node("n3").await];
    let first = nodes[0].apply("one").await;
    fleet.converged(&[&nodes[0], &nodes[1], &nodes[2]], first.epoch).await;
    *nodes[1].build.does.lock() = Does::FailsFor("two");
    let second = nodes[0].apply("two").await;
    fleet.until("n2 sheds", Duration::from_secs(20), || nodes[1].posture() == Posture::Shed).await;
    assert!(!nodes[1].control.decision().evidence.failures.is_empty(), "only a failed attempt is evidence");
    let explained = nodes[0].control.explain("n2").await.unwrap().unwrap().text;
    assert!(explained.starts_with("n2 is shed: epoch") && explained.contains("two is refused"), "{explained}");
    fleet.until("n2 is stuck", MINUTE, || nodes[1].posture() == Posture::Stuck).await;
    ready_throughout(&fleet, &[&nodes[0], &nodes[2]], 5 * MINUTE).await;
    let attempts = nodes[1].build.asked.lock().iter().filter(|epoch| **epoch == second.epoch).count();
    assert_eq!(attempts, 3);
    assert_eq!(nodes[1].serves().as_deref(), Some("one"), "it still has the company before");
    let third = nodes[0].apply("three").await;
    fleet.converged(&[&nodes[0], &nodes[1], &nodes[2]], third.epoch).await;
    assert_eq!(nodes[1].posture(), Posture::Serve);
}

#[tokio::test(start_paused = true)]
async fn revision_that_fails_everywhere_leaves_every_node_serving() {
    let fleet = Fleet::new();
    let nodes = [fleet.node("n1").await, fleet.node("n2").await, fleet.node("n3").await];
    let all = [&nodes[0], &nodes[1], &nodes[2]];
    let first = nodes[0].apply("one").await;
    fleet.converged(&all, first.epoch).await;
    for node in &nodes {
        *node.build.does.lock() = Does::FailsFor("two");
    }
    nodes[0].apply("two").await;
    ready_throughout(&fleet, &all, 10 * MINUTE).await;
    assert!(all.iter().all(|node| node.posture() == Posture::Isolated && node.serves().as_deref() == Some("one")));
    // Every attempt at the bad revision is spent. The fix starts with new ones.
    let third = nodes[0].apply("three").await;
    ready_throughout(&fleet, &all, Duration::from_secs(20)).await;
    assert!(all.iter().all(|node| node.epoch() == Some(third.epoch)));
}

#[tokio::test(start_paused = true)]
async fn hung_apply_sheds_after_the_grace_and_ends_at_its_deadline() {
    let fleet = Fleet::new();
    let nodes = [fleet.node("n1").await, fleet.node("n2").await];
    let first = nodes[0].apply("one").await;
    fleet.converged(&[&nodes[0], &nodes[1]], first.epoch).await;
    *nodes[1].build.does.lock() = Does::Hangs;
    nodes[0].apply("two").await;
    ready_throughout(&fleet, &[&nodes[1]], Duration::from_secs(44)).await;
    fleet.until("n2 sheds", Duration::from_secs(3), || nodes[1].posture() == Posture::Shed).await;
    // The fix comes while the apply hangs, and is applied after the stage's deadline.
    *nodes[1].build.does.lock() = Does::Succeeds;
    let third = nodes[0].apply("three").await;
    fleet.converged(&[&nodes[0], &nodes[1]], third.epoch).await;
    assert_eq!(nodes[1].posture(), Posture::Serve);
}

/// A status outlives its node for a minute. A node must not shed its work to a process that is gone.
#[tokio::test(start_paused = true)]
async fn peer_that_is_gone_stops_counting() {
    let fleet = Fleet::new();
    let (one, two) = (fleet.node("n1").await, fleet.node("n2").await);
    let first = one.apply("one").await;
    fleet.converged(&[&one, &two], first.epoch).await;
    *two.build.does.lock() = Does::Fails("no such image");
    one.apply("two").await;
    fleet.until("n2 sheds", Duration::from_secs(20), || two.posture() == Posture::Shed).await;
    one.end().await;
    fleet.until("n2 serves alone", 2 * MINUTE, || two.posture() == Posture::Isolated).await;
    ready_throughout(&fleet, &[&two], 5 * MINUTE).await;
}

#[tokio::test(start_paused = true)]
async fn lone_node_keeps_serving_a_revision_that_replaces_a_bad_one() {
    let fleet = Fleet::new();
    let node = fleet.node("n1").await;
    let first = node.apply("one").await;
    fleet.converged(&[&node], first.epoch).await;
    *node.build.does.lock() = Does::Fails("no such image");
    node.apply("two").await;
    ready_throughout(&fleet, &[&node], 3 * MINUTE).await;
    assert_eq!((node.posture(), node.serves().as_deref()), (Posture::Isolated, Some("one")));
}

/// The store is away: a node that serves goes on, and one that sheds does not return to rotation.
#[tokio::test(start_paused = true)]
async fn unreadable_control_plane_changes_no_readiness() {
    let fleet = Fleet::new();
    let nodes = [fleet.node("n1").await, fleet.node("n2").await];
    let first = nodes[0].apply("one").await;
    fleet.converged(&[&nodes[0], &nodes[1]], first.epoch).await;
    *nodes[1].build.does.lock() = Does::FailsFor("two");
    nodes[0].apply("two").await;
    fleet.until("n2 sheds", Duration::from_secs(20), || nodes[1].posture() == Posture::Shed).await;
    fleet.store.choose(|_| Fault::DropRequest);
    let by = fleet.env.now() + 3 * MINUTE;
    while fleet.env.now() < by {
        assert!(nodes[0].posture().is_ready() && !nodes[1].posture().is_ready());
        fleet.env.sleep(Duration::from_millis(500)).await;
    }
}

#[tokio::test(start_paused = true)]
async fn explanation_of_another_node_is_unknown_while_the_store_is_away() {
    let fleet = Fleet::new();
    let node = fleet.node("n1").await;
    node.control.polled().await;
    assert!(node.control.explain("n9").await.unwrap().is_none());
    fleet.store.choose(|_| Fault::DropRequest);
    assert!(matches!(node.control.explain("n9").await, Err(ActivateError::Unknown(_))));
}

/// The report of a node stays for a minute after its end.
#[tokio::test(start_paused = true)]
async fn rollout_leaves_out_a_node_that_has_left() {
    let fleet = Fleet::new();
    let nodes = [fleet.node("n1").await, fleet.node("n2").await];
    let first = nodes[0].apply("one").await;
    fleet.converged(&[&nodes[0], &nodes[1]], first.epoch).await;
    fleet.env.sleep(Duration::from_secs(1)).await;
    let [node, left] = nodes;
    drop(left.running);
    assert!(left._presence.release().await.unwrap());
    let second = node.apply("two").await;
    fleet.converged(&[&node], second.epoch).await;
    fleet.env.sleep(Duration::from_secs(1)).await;
    assert_eq!(node.fleet().await.nodes.len(), 2, "the report is still there");
    let rollout = node.control.rollout(&second.revision, second.epoch).await.unwrap();
    assert_eq!((rollout.progress, rollout.nodes.len()), (Progress::Converged, 1));
}
