//! Activations, adoption and the polls that find them.

use engine::store::faulty::BucketVerb;

use super::*;

const SOON: Duration = Duration::from_secs(2);

/// With competing consumers, one node applied each revision, and the others stayed behind.
#[tokio::test(start_paused = true)]
async fn activation_reaches_every_node() {
    let fleet = Fleet::new();
    let nodes = [fleet.node("n1").await, fleet.node("n2").await, fleet.node("n3").await];
    for (round, name) in ["one", "two", "three"].into_iter().enumerate() {
        let activated = nodes[round].apply(name).await;
        fleet.until(name, SOON, || nodes.iter().all(|node| node.serves().as_deref() == Some(name))).await;
        assert!(nodes.iter().all(|node| node.epoch() == Some(activated.epoch)));
    }
}

#[tokio::test(start_paused = true)]
async fn adopted_revision_keeps_its_author_and_the_pointers_instant() {
    let fleet = Fleet::new();
    let nodes = [fleet.node("n1").await, fleet.node("n2").await];
    let first = nodes[0].apply("one").await;
    fleet.converged(&[&nodes[0], &nodes[1]], first.epoch).await;
    nodes[0].apply("two").await;
    fleet.env.sleep(Duration::from_secs(60)).await;
    // The first revision was written long before it becomes active again.
    let (back, _) = nodes[0].control.undo(&grace(), &Expect::Any).await.unwrap();
    fleet.converged(&[&nodes[0], &nodes[1]], back.epoch).await;
    fleet.env.sleep(SOON).await;
    let target = nodes[1].control.target().unwrap();
    let own = nodes[0].local().revision(&first.revision).await.unwrap().unwrap();
    let adopted = nodes[1].local().revision(&first.revision).await.unwrap().unwrap();
    assert_eq!((&own.author, &own.author_kind, &own.source), (&adopted.author, &adopted.author_kind, &adopted.source));
    assert_eq!((own.created_at, &own.summary), (adopted.created_at, &adopted.summary));
    assert!((&*own.author, adopted.parent) == ("grace", None) && target.activated_at > own.created_at);
    let active = nodes[1].local().active().await.unwrap().unwrap();
    assert_eq!((active.revision, active.activated_at), (back.revision, target.activated_at));
}

/// Lets another node activate `winner` between the check and the write of the next activation.
fn overtake(fleet: &Fleet, other: &Node) -> Arc<Mutex<Option<Activated>>> {
    let armed = Mutex::new(true);
    let (second, other) = (Arc::new(Mutex::new(None)), other.control.clone());
    let won = second.clone();
    fleet.store.choose(move |call| {
        let begins =
            call.verb == BucketVerb::Put && call.about.starts_with("body.") && std::mem::take(&mut *armed.lock());
        if begins {
            let (won, other) = (won.clone(), other.clone());
            tasks::detach(async move { *won.lock() = Some(other.activate(change("winner")).await.unwrap()) });
            return Fault::Delay(Duration::from_secs(1));
        }
        Fault::None
    });
    second
}

#[tokio::test(start_paused = true)]
async fn write_that_lost_stays_history() {
    let fleet = Fleet::new();
    let nodes = [fleet.node("n1").await, fleet.node("n2").await];
    let first = nodes[0].apply("one").await;
    fleet.converged(&[&nodes[0], &nodes[1]], first.epoch).await;
    let expecting = Change { expect: Expect::Revision(first.revision.clone()), ..change("loser") };
    let second = overtake(&fleet, &nodes[1]);
    let lost = nodes[0].control.activate(expecting).await.unwrap_err();
    let winner = second.lock().clone().expect("the other activation is over");
    let ActivateError::Lost { current, stored } = lost else { panic!("{lost}") };
    assert_eq!(current, winner.revision);
    assert!(nodes[0].local().revision(&stored).await.unwrap().is_some(), "it is in the history");
    fleet.converged(&[&nodes[0], &nodes[1]], winner.epoch).await;
    fleet.env.sleep(SOON).await;
    assert_eq!(nodes[0].local().active().await.unwrap().unwrap().revision, winner.revision);
    assert_eq!(nodes[0].serves().as_deref(), Some("winner"));
}

/// Neither states a condition, so a conflict is no reason to refuse it.
#[tokio::test(start_paused = true)]
async fn reload_and_unchanged_content_are_repeated_after_a_conflict() {
    let fleet = Fleet::new();
    let nodes = [fleet.node("n1").await, fleet.node("n2").await];
    nodes[0].apply("one").await;
    let winner = overtake(&fleet, &nodes[1]);
    let reloaded = nodes[0].control.reload(&grace()).await.unwrap();
    let winner = winner.lock().clone().expect("the other activation is over");
    assert_eq!((&reloaded.revision, reloaded.epoch > winner.epoch), (&winner.revision, true));
    nodes[0].apply("one").await;
    let winner = overtake(&fleet, &nodes[1]);
    let unchanged = nodes[0].apply("one").await;
    assert!(unchanged.epoch > winner.lock().clone().expect("the other activation is over").epoch);
    assert_eq!(nodes[0].control.active().await.unwrap().unwrap().document["name"], "one");
}

/// A revision that another node wrote names no parent here.
#[tokio::test(start_paused = true)]
async fn difference_on_another_node_is_from_the_revision_before() {
    let fleet = Fleet::new();
    let nodes = [fleet.node("n1").await, fleet.node("n2").await];
    for name in ["one", "two"] {
        let activated = nodes[0].apply(name).await;
        fleet.converged(&[&nodes[0], &nodes[1]], activated.epoch).await;
    }
    let second = nodes[0].control.target().unwrap().revision;
    let diff = nodes[1].control.diff(None, &second).await.unwrap();
    assert_eq!(diff, nodes[0].control.diff(None, &second).await.unwrap());
    assert!(diff.contains("-  \"name\": \"one\""), "{diff}");
}

#[tokio::test(start_paused = true)]
async fn conditions_of_a_change_are_checked_before_it_is_stored() {
    let fleet = Fleet::new();
    let node = fleet.node("n1").await;
    let stale = Change { expect: Expect::Revision("cfg-0".into()), ..change("two") };
    assert!(matches!(node.control.activate(stale.clone()).await, Err(ActivateError::NotFound(_))));
    let create = Change { expect: Expect::Absent, ..change("one") };
    let first = node.control.activate(create.clone()).await.unwrap();
    let again = node.control.activate(Change { document: company("two"), ..create }).await.unwrap_err();
    assert!(matches!(again, ActivateError::AlreadyConfigured { current } if current == first.revision));
    let stale = node.control.activate(stale).await.unwrap_err();
    assert!(matches!(stale, ActivateError::Advanced { current } if current == first.revision));
    assert_eq!(node.local().revisions(10, 0).await.unwrap().len(), 1);
}

/// The polls of an idle node, from its reads of the pointer.
#[tokio::test(start_paused = true)]
async fn node_polls_at_jittered_intervals() {
    let fleet = Fleet::new();
    let reads = Arc::new(Mutex::new(Vec::new()));
    let (seen, env) = (reads.clone(), fleet.env.clone());
    fleet.store.choose(move |call| {
        if call.verb == BucketVerb::Read && call.about == "pointer" {
            seen.lock().push(env.now());
        }
        Fault::None
    });
    let _node = fleet.node("n1").await;
    fleet.env.sleep(Duration::from_secs(3600)).await;
    // The poll and the posture read the pointer, each on its own timer.
    let count = reads.lock().len();
    assert!((440..=520).contains(&count), "{count} reads in an hour");
}

#[tokio::test(start_paused = true)]
async fn node_without_nudges_converges_within_an_interval() {
    let fleet = Fleet::new();
    let deaf = fleet.node_with("n1", |options| options.nudges = false, Keyring::default()).await;
    let node = fleet.node("n2").await;
    deaf.control.polled().await;
    for name in ["one", "two", "three"] {
        fleet.env.sleep(Duration::from_secs(7)).await;
        let activated = node.apply(name).await;
        fleet.until(name, Duration::from_millis(18_100), || deaf.epoch() == Some(activated.epoch)).await;
    }
}

#[tokio::test(start_paused = true)]
async fn storm_of_activations_ends_in_few_applies() {
    let fleet = Fleet::new();
    let nodes = [fleet.node("n1").await, fleet.node("n2").await];
    let mut last = nodes[0].apply("company").await;
    fleet.converged(&[&nodes[0], &nodes[1]], last.epoch).await;
    let before = nodes.each_ref().map(|node| node.build.asked.lock().len());
    for _ in 0..100 {
        last = nodes[0].control.reload(&grace()).await.unwrap();
        fleet.env.sleep(Duration::from_millis(10)).await;
    }
    fleet.converged(&[&nodes[0], &nodes[1]], last.epoch).await;
    for (node, before) in nodes.iter().zip(before) {
        let applies = node.build.asked.lock().len() - before;
        assert!((1..=5).contains(&applies), "{applies} applies for 100 activations");
    }
}

#[tokio::test(start_paused = true)]
async fn own_revision_that_disagrees_is_realigned() {
    let fleet = Fleet::new();
    let node = fleet.node("n1").await;
    let (first, second) = (node.apply("one").await, node.apply("two").await);
    fleet.converged(&[&node], second.epoch).await;
    fleet.env.sleep(SOON).await;
    let own = node.local().active().await.unwrap().unwrap();
    assert_eq!(own.revision, second.revision);
    let wrong = crewlet_state::database::Active { revision: first.revision, ..own.clone() };
    node.local().set_active(&wrong).await.unwrap();
    fleet.env.sleep(Duration::from_secs(19)).await;
    assert_eq!(node.local().active().await.unwrap(), Some(own));
}

/// The node finishes an older apply while it activates a newer revision.
#[tokio::test(start_paused = true)]
async fn older_apply_leaves_a_newer_own_revision() {
    let fleet = Fleet::new();
    let node = fleet.node("n1").await;
    let first = node.apply("one").await;
    fleet.converged(&[&node], first.epoch).await;
    fleet.env.sleep(SOON).await;
    let older = node.control.target().unwrap();
    *node.build.does.lock() = Does::Hangs;
    let second = node.apply("two").await;
    node.control.0.align_local_revision(&older).await;
    assert_eq!(node.local().active().await.unwrap().unwrap().revision, second.revision);
}

/// An older build would ignore a part of the document, and serve another company.
#[tokio::test(start_paused = true)]
async fn document_of_a_newer_version_is_refused_beside_older_builds() {
    let fleet = Fleet::new();
    let nodes = [fleet.node("n1").await, fleet.node("n2").await];
    for node in &nodes {
        node._presence.describe(json!({"company_version": 1})).await.unwrap();
    }
    let refused = nodes[0].control.0.check_builds(2).await.unwrap_err();
    assert!(matches!(&refused, ActivateError::OlderNodes(nodes) if *nodes == ["n1", "n2"]), "{refused}");
    nodes[0].control.0.check_builds(1).await.unwrap();
    for node in &nodes {
        node._presence.describe(json!({"company_version": 2})).await.unwrap();
    }
    nodes[0].control.0.check_builds(2).await.unwrap();
    for (field, value) in [("templates", json!({"desk": {}})), ("budget", json!({"day": 5, "reserve": true}))] {
        let rehearsal = nodes[0].control.rehearse(&json!({"name": "Acme", field: value})).await;
        assert!(matches!(rehearsal, Err(ActivateError::OlderNodes(_))), "{rehearsal:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn new_field_is_refused_until_every_node_knows_it() {
    let fleet = Fleet::new();
    let (new, old) = (fleet.node("n1").await, fleet.node("n2").await);
    let knows = |version: u32| json!({"company_version": version});
    old._presence.describe(knows(1)).await.unwrap();
    new.apply("one").await;
    let document = json!({"name": "two", "roles": {"ada": {"tools": []}}});
    let refused = new.control.activate(changed(document.clone())).await.unwrap_err();
    assert_eq!(refused.to_string(), "the document needs a newer build than that of n2");
    old._presence.describe(knows(nodeproto::company::VERSION)).await.unwrap();
    new.control.activate(changed(document)).await.unwrap();
}

/// A fleet of a hundred nodes shares three brokers, so an idle node has to be quiet.
#[tokio::test(start_paused = true)]
async fn idle_node_sends_few_requests() {
    let fleet = Fleet::new();
    let node = fleet.node("n1").await;
    let activated = node.apply("one").await;
    fleet.converged(&[&node], activated.epoch).await;
    fleet.env.sleep(SOON).await;
    let requests = Arc::new(Mutex::new(0));
    let count = requests.clone();
    fleet.store.choose(move |call| {
        // Renewals belong to the leases.
        *count.lock() += u32::from(!call.bucket.contains("leases"));
        Fault::None
    });
    fleet.env.sleep(Duration::from_secs(600)).await;
    let requests = *requests.lock();
    assert!((100..=200).contains(&requests), "{requests} requests in ten minutes");
}

/// Running nodes know epochs that the restored store counts again.
#[tokio::test(start_paused = true)]
async fn activation_after_a_restored_store_reaches_every_node() {
    let fleet = Fleet::new();
    let nodes = [fleet.node("n1").await, fleet.node("n2").await];
    let first = nodes[0].apply("one").await;
    fleet.converged(&[&nodes[0], &nodes[1]], first.epoch).await;
    fleet.env.sleep(SOON).await;
    for node in &nodes {
        let shared = &node.control.0;
        let mut lost = node.control.target().unwrap();
        (lost.revision, lost.epoch) = ("cfg-lost".to_owned(), lost.epoch + 1000);
        lost.activated_at += jiff::SignedDuration::from_millis(1);
        shared.note_pointer(Some(&lost));
        shared.track(nodeproto::posture::track::Event::Applied(lost.epoch));
        let mut state = shared.state.lock();
        let report = state.report.as_mut().unwrap();
        (report.revision, report.epoch) = (lost.revision, lost.epoch);
    }
    fleet.env.sleep(Duration::from_secs(30)).await;
    assert!(nodes.iter().all(|node| node.posture() == Posture::Serve));
    let second = nodes[1].apply("two").await;
    assert!(second.epoch < first.epoch + 1000);
    let progress = nodes[1].control.rollout(&second.revision, second.epoch).await.unwrap().progress;
    // The nodes' databases answer on other threads, so both nodes may have applied it already.
    let is_applied = nodes.iter().all(|node| node.serves().as_deref() == Some("two"));
    assert!(progress == Progress::Running || is_applied && progress == Progress::Converged, "{progress:?}");
    fleet.converged(&[&nodes[0], &nodes[1]], second.epoch).await;
    assert!(nodes.iter().all(|node| node.posture() == Posture::Serve));
}

#[tokio::test(start_paused = true)]
async fn undo_and_reload_work_without_the_nodes_database() {
    let fleet = Fleet::new();
    let node = fleet.node("n1").await;
    let first = node.apply("one").await;
    let second = node.apply("two").await;
    fleet.converged(&[&node], second.epoch).await;
    node.local().close().await;
    assert_eq!(node.control.reload(&grace()).await.unwrap().revision, second.revision);
    assert_eq!(node.control.undo(&grace(), &Expect::Any).await.unwrap().0.revision, first.revision);
    fleet.until("the revision before", SOON, || node.serves().as_deref() == Some("one")).await;
}
