//! A cut-off leader deletes no inbox.

use super::*;

/// The seat `ada` has left the company, and the next pass deletes its inbox.
async fn retiring(fleet: &Fleet, dir: &Path) -> Control {
    let control = control(fleet, "n1", dir, &fleet.runtime).await;
    fleet.send(&["a"]).await;
    apply(&control, &json!({"name": "acme", "roles": {"bob": {}}})).await;
    // The faulty store can repeat only what it has seen.
    fleet.fleet_store.config().target().await.unwrap();
    maintenance::tick(&Parts::of(&control).0).await;
    fleet.env.set_forward(Duration::from_secs(7 * 24 * 3600));
    maintenance::tick(&Parts::of(&control).0).await;
    control
}

#[tokio::test(start_paused = true)]
async fn inbox_of_a_seat_that_came_back_survives_an_old_company() {
    let (fleet, dir) = (Fleet::new().await, tempfile::tempdir().unwrap());
    let n1 = retiring(&fleet, dir.path()).await;
    let n2 = control(&fleet, "n2", dir.path(), &Runtime::default()).await;
    activate(&n2, &json!({"name": "acme", "roles": {"ada": {}, "bob": {}}})).await;
    fleet.fleet_store.config().target().await.unwrap();
    fleet.store.choose(|call| {
        if (call.bucket, call.verb) == ("t_config", BucketVerb::Read) { Fault::Stale } else { Fault::None }
    });
    let applied = fleet.runtime.current().unwrap();
    assert_eq!(
        n1.deps().fleet_store.is_current(&applied).await,
        Ok(true),
        "the cut-off leader confirms the old company"
    );
    maintenance::tick(&Parts::of(&n1).0).await;
    assert!(!fleet.is_empty().await);
}

#[tokio::test(start_paused = true)]
async fn inbox_stays_while_its_mailbox_has_no_quorum() {
    let (fleet, dir) = (Fleet::new().await, tempfile::tempdir().unwrap());
    let n1 = retiring(&fleet, dir.path()).await;
    fleet.store.choose(|call| match (call.bucket, call.verb) {
        ("t_mailboxes", BucketVerb::Put) => Fault::DropRequest,
        _ => Fault::None,
    });
    maintenance::tick(&Parts::of(&n1).0).await;
    assert!(!fleet.is_empty().await);
    fleet.store.choose(|_| Fault::None);
    maintenance::tick(&Parts::of(&n1).0).await;
    assert!(fleet.is_empty().await);
}
