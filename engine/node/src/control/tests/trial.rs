//! Undo, on request and without a confirmation.

use engine::store::faulty::BucketVerb;
use futures_util::future::join;

use super::*;

const TEN_MINUTES: Duration = Duration::from_secs(600);

fn on_trial(name: &str) -> Change {
    Change { confirm_within: Some(TEN_MINUTES), ..change(name) }
}

#[tokio::test(start_paused = true)]
async fn undo_returns_to_the_revision_before_and_refuses_the_undone_content() {
    let fleet = Fleet::new();
    let nodes = [fleet.node("n1").await, fleet.node("n2").await];
    let first = nodes[0].apply("one").await;
    nodes[0].apply("two").await;
    // The other node has no history of its own for the first revision's author.
    let (undone, _) = nodes[1].control.undo(&grace(), &Expect::Any).await.unwrap();
    assert_eq!(undone.revision, first.revision);
    fleet
        .until("both serve one", Duration::from_secs(20), || nodes.iter().all(|n| n.serves().as_deref() == Some("one")))
        .await;
    let refused = nodes[0].control.activate(change("two")).await.unwrap_err();
    assert!(matches!(refused, ActivateError::Undone { .. }), "{refused}");
    nodes[0].control.activate(Change { again: true, ..change("two") }).await.unwrap();
    let (back, _) = fleet.node("n3").await.control.undo(&grace(), &Expect::Any).await.unwrap();
    assert_eq!(back.revision, first.revision);
    assert!(matches!(nodes[0].control.undo(&grace(), &Expect::Any).await.unwrap_err(), ActivateError::NotFound(_)));
}

/// The node that took the change is gone, and every other one restarts during the trial.
#[tokio::test(start_paused = true)]
async fn unconfirmed_change_is_undone_though_every_node_restarted() {
    let fleet = Fleet::new();
    let (one, two) = (fleet.node("n1").await, fleet.node("n2").await);
    one.apply("one").await;
    one.control.activate(on_trial("two")).await.unwrap();
    fleet.until("two", Duration::from_secs(20), || two.serves().as_deref() == Some("two")).await;
    one.end().await;
    two.end().await;
    fleet.env.sleep(Duration::from_secs(60)).await;
    let two = fleet.node("n2").await;
    // A reload is no confirmation.
    two.control.reload(&grace()).await.unwrap();
    fleet.env.sleep(TEN_MINUTES - Duration::from_secs(90)).await;
    assert_eq!(two.serves().as_deref(), Some("two"));
    fleet.until("the undo", Duration::from_secs(60), || two.serves().as_deref() == Some("one")).await;
}

#[tokio::test(start_paused = true)]
async fn confirmation_or_a_newer_change_ends_the_trial() {
    let fleet = Fleet::new();
    let nodes = [fleet.node("n1").await, fleet.node("n2").await];
    nodes[0].apply("one").await;
    nodes[0].control.activate(on_trial("two")).await.unwrap();
    assert!(nodes[1].control.confirm(&grace(), &Expect::Any).await.unwrap());
    assert!(!nodes[1].control.confirm(&grace(), &Expect::Any).await.unwrap(), "nothing is on trial any more");
    fleet.env.sleep(2 * TEN_MINUTES).await;
    assert!(nodes.iter().all(|node| node.serves().as_deref() == Some("two")));
    nodes[0].control.activate(on_trial("three")).await.unwrap();
    nodes[1].apply("four").await;
    fleet.env.sleep(2 * TEN_MINUTES).await;
    assert!(nodes.iter().all(|node| node.serves().as_deref() == Some("four")));
}

#[tokio::test(start_paused = true)]
async fn first_change_cannot_be_on_trial() {
    let fleet = Fleet::new();
    let node = fleet.node("n1").await;
    assert!(matches!(node.control.activate(on_trial("one")).await.unwrap_err(), ActivateError::NotFound(_)));
    assert_eq!(node.control.target(), None);
}

/// Two operators activate at once, each on trial. The later change stands, and its undo returns to the other one.
#[tokio::test(start_paused = true)]
async fn trials_at_once_are_each_undone_to_the_revision_before() {
    let fleet = Fleet::new();
    let nodes = [fleet.node("n1").await, fleet.node("n2").await];
    nodes[0].apply("one").await;
    fleet.store.choose(|call| match call.verb {
        BucketVerb::Put => Fault::Delay(Duration::from_millis(5)),
        _ => Fault::None,
    });
    let both = join(nodes[0].control.activate(on_trial("two")), nodes[1].control.activate(on_trial("three"))).await;
    let (two, three) = (both.0.unwrap(), both.1.unwrap());
    let (first, last) = if two.epoch < three.epoch { ("two", "three") } else { ("three", "two") };
    let serve = |name: &'static str| nodes.iter().all(move |node| node.serves().as_deref() == Some(name));
    fleet.until("the later change is served", Duration::from_secs(20), || serve(last)).await;
    fleet.until("it is undone", 2 * TEN_MINUTES, || serve(first)).await;
}

/// The only leader that answers at first was deposed before the trial began.
#[tokio::test(start_paused = true)]
async fn trial_that_a_stale_leader_hides_is_found_later() {
    let fleet = Fleet::new();
    let (one, two) = (fleet.node("n1").await, fleet.node("n2").await);
    one.apply("one").await;
    fleet.store.choose(|call| match call.verb {
        BucketVerb::Read if call.about.contains("trial") => Fault::Before,
        _ => Fault::None,
    });
    one.control.activate(on_trial("two")).await.unwrap();
    one.end().await;
    fleet.env.sleep(Duration::from_secs(20)).await;
    fleet.store.choose(|_| Fault::None);
    fleet.until("the undo", 2 * TEN_MINUTES, || two.serves().as_deref() == Some("one")).await;
}

/// `crewlet config apply --wait` tells an undo from another change by the mark.
#[tokio::test(start_paused = true)]
async fn undo_is_marked_while_its_cleanup_takes_long() {
    let fleet = Fleet::new();
    let node = fleet.node("n1").await;
    node.apply("one").await;
    let second = node.apply("two").await;
    fleet.store.choose(|call| match call.verb {
        BucketVerb::Index if call.about.contains("kept") => Fault::Delay(Duration::from_secs(3)),
        _ => Fault::None,
    });
    let progress = async {
        fleet.env.sleep(Duration::from_secs(1)).await;
        node.control.rollout(&second.revision, second.epoch).await.unwrap().progress
    };
    let began = fleet.env.now();
    let author = grace();
    let (undone, progress) = join(Box::pin(node.control.undo(&author, &Expect::Any)), Box::pin(progress)).await;
    undone.unwrap();
    assert!(fleet.env.now().since(began) >= Duration::from_secs(3), "the cleanup took long");
    assert_eq!(progress, Progress::Undone);
}

#[tokio::test(start_paused = true)]
async fn events_name_the_operator_of_each_verb() {
    let fleet = Fleet::new();
    let node = fleet.node("n1").await;
    node.apply("one").await;
    node.control.activate(on_trial("two")).await.unwrap();
    let heidi = Author { name: "heidi".to_owned(), kind: AuthorKind::Operator };
    assert!(node.control.confirm(&heidi, &Expect::Any).await.unwrap());
    node.control.reload(&heidi).await.unwrap();
    node.control.undo(&heidi, &Expect::Any).await.unwrap();
    for kind in ["config_revision_confirmed", "config_reloaded", "config_revision_undone"] {
        assert_eq!(node.events(kind).await[0].payload["by"], "heidi", "{kind}");
    }
}
