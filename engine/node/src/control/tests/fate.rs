//! What the history says about each revision, and where an undo returns to.

use nodeproto::api::config::Row;

use super::*;
use crate::control::{active_rollout, verbs, with_fates};

impl Node {
    /// Each revision after the events have arrived, the newest first.
    async fn history(&self) -> Vec<Row> {
        self.control.deps().env.sleep(Duration::from_secs(20)).await;
        with_fates(&self.control, self.local().revisions(10, 0).await.unwrap()).await.unwrap()
    }

    async fn undo_target(&self) -> Option<String> {
        active_rollout(&self.control).await.unwrap().unwrap().undo_target.map(|target| target.revision_id)
    }
}

#[tokio::test(start_paused = true)]
async fn failed_revision_shows_its_error_and_its_undo_until_it_is_activated_again() {
    let fleet = Fleet::new();
    let nodes = [fleet.node("n1").await, fleet.node("n2").await];
    let first = nodes[0].apply("one").await;
    fleet.converged(&[&nodes[0], &nodes[1]], first.epoch).await;
    *nodes[1].build.does.lock() = Does::FailsFor("two");
    let second = nodes[0].apply("two").await;
    let row = async |revision: &str| {
        let row = nodes[0].history().await.into_iter().find(|row| row.id == revision).unwrap();
        (row.active, json!(row.fate))
    };
    let error = "apply: tools: two is refused";
    let mut failed = json!({"applied_on": 1, "failed_on": 1, "error": error, "undone_by": null});
    assert_eq!(row(&second.revision).await, (true, failed.clone()));

    nodes[1].control.undo(&grace(), &Expect::Any).await.unwrap();
    failed["undone_by"] = "grace".into();
    let applied = json!({"applied_on": 2, "failed_on": 0, "error": null, "undone_by": null});
    assert_eq!(row(&second.revision).await, (false, failed));
    assert_eq!(row(&first.revision).await, (true, applied.clone()));

    *nodes[1].build.does.lock() = Does::Succeeds;
    verbs::reactivate(&nodes[0].control, &second.revision, &grace(), &Expect::Any).await.unwrap();
    assert_eq!(row(&second.revision).await, (true, applied));
}

#[tokio::test(start_paused = true)]
async fn node_without_an_event_log_knows_no_fate() {
    let fleet = Fleet::new();
    let node = fleet.node("n1").await;
    node.apply("one").await;
    assert!(node.history().await[0].fate.is_some());
    node.local().stop_logging("n1".to_owned(), 1);
    let history = node.history().await;
    assert!(history[0].active && history[0].fate.is_none());
}

#[tokio::test(start_paused = true)]
async fn active_rollout_names_a_target_only_while_an_undo_works() {
    let fleet = Fleet::new();
    let node = fleet.node("n1").await;
    node.apply("one").await;
    assert_eq!(node.undo_target().await, None);
    let second = node.apply("two").await;
    assert!(node.undo_target().await.is_some());
    node.apply("three").await;
    assert_eq!(node.undo_target().await, Some(second.revision.clone()));
    let (returned, _) = node.control.undo(&grace(), &Expect::Any).await.unwrap();
    assert_eq!(returned.revision, second.revision);
    assert_eq!(node.undo_target().await, None);
    assert!(matches!(node.control.undo(&grace(), &Expect::Any).await, Err(ActivateError::NotFound(_))));
}
