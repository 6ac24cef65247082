//! What was changed while a node was stopped reaches the fleet at its start.

use engine::store::faulty::BucketVerb;

use super::*;
use crate::control::Offline;

#[tokio::test(start_paused = true)]
async fn import_into_a_stopped_node_is_active_after_its_start() {
    let fleet = Fleet::new();
    let ring = || {
        let material = base64_simd::STANDARD.encode_to_string([1; 32]).into();
        Keyring::new(&[crewlet_state::seal::Key { id: "k1".into(), material }], None).unwrap()
    };
    let author = Author { name: "grace".into(), kind: AuthorKind::Operator };
    let open = async || {
        let local = Database::open(&fleet.dir.path().join("n1"), fleet.env.clone()).await.unwrap();
        Offline { env: fleet.env.clone(), local, keyring: ring() }
    };
    let offline = open().await;
    let mut document = company("one");
    document["providers"] = json!({"main": {"base_url": "http://localhost", "model": "m", "api_keys": ["${KEY}"]}});
    assert_eq!(offline.plan(&document).await.unwrap().plan.seats_added, ["ada"]);
    let id = offline.import(document.clone(), "first", author.clone()).await.unwrap().expect("it is new");
    assert_eq!(offline.import(document.clone(), "again", author.clone()).await.unwrap(), None);
    assert_eq!(offline.local.revisions(9, 0).await.unwrap().len(), 1, "unchanged content writes nothing");
    offline.set_secret("KEY", b"v1", &author).await.unwrap();
    offline.local.close().await;

    let other = fleet.node_with("n2", |_| {}, ring()).await;
    other.control.polled().await;
    fleet.store.choose(|call| match call.verb {
        BucketVerb::Put if call.bucket.ends_with("_secrets") => Fault::Delay(Duration::from_secs(1)),
        _ => Fault::None,
    });
    let node = fleet.node_with("n1", |_| {}, ring()).await;
    fleet.until("the import is active", Duration::from_secs(20), || node.serves().as_deref() == Some("one")).await;
    let target = node.control.target().unwrap();
    assert_eq!((&target.revision, &*target.origin.author, &*target.origin.source), (&id, "grace", "import"));
    let applied = node.control.deps().runtime.current().unwrap();
    assert_eq!(applied.values.get("KEY").unwrap().as_str(), "v1");
    fleet.env.sleep(Duration::from_secs(2)).await;
    let events = other.events("config_revision_applied").await;
    assert!(events.len() == 2 && events.iter().all(|event| !event.row.failed), "the secret arrives before the import");
}

#[tokio::test(start_paused = true)]
async fn import_is_later_than_an_activation_by_a_faster_clock() {
    let fleet = Fleet::new();
    let node = fleet.node("n1").await;
    node.apply("one").await;
    let shared = &node.control.0;
    let target = node.control.target().unwrap();
    let proposal = coordproto::record::config::ActivationProposal::new(&*target.revision, target.origin.clone());
    let body = shared.open_active(&target).await.unwrap().body;
    let at = fleet.env.wall() + jiff::SignedDuration::from_hours(1);
    let first = shared.move_and_announce(&proposal, body, at, "", "n1").await.unwrap();
    fleet.converged(&[&node], first.epoch).await;
    fleet.env.sleep(Duration::from_secs(2)).await;
    node.end().await;
    let local = Database::open(&fleet.dir.path().join("n1"), fleet.env.clone()).await.unwrap();
    let offline = Offline { env: fleet.env.clone(), local, keyring: Keyring::default() };
    let author = Author { name: "grace".into(), kind: AuthorKind::Operator };
    offline.import(company("two"), "", author).await.unwrap();
    offline.local.close().await;
    let node = fleet.node("n1").await;
    fleet.until("the import is active", Duration::from_secs(20), || node.serves().as_deref() == Some("two")).await;
}

#[tokio::test(start_paused = true)]
async fn import_that_removes_seats_unknown_to_its_node_needs_consent() {
    let with_seats = |name: &str, seats: usize| {
        let roles: serde_json::Map<_, _> = (0..seats).map(|seat| (format!("s{seat}"), json!({}))).collect();
        json!({"name": name, "roles": roles})
    };
    for (seats, consents, served) in [(1, false, "grown"), (1, true, "old"), (20, false, "old")] {
        let fleet = Fleet::new();
        let (node, other) = (fleet.node("n1").await, fleet.node("n2").await);
        fleet.converged(&[&node, &other], node.apply("one").await.epoch).await;
        node.end().await;
        let mut grow = change("grown");
        grow.document = with_seats("grown", 21);
        other.control.activate(grow).await.unwrap();
        fleet.env.sleep(Duration::from_secs(2)).await;

        let local = Database::open(&fleet.dir.path().join("n1"), fleet.env.clone()).await.unwrap();
        let offline = Offline { env: fleet.env.clone(), local, keyring: Keyring::default() };
        let author = Author { name: "grace".into(), kind: AuthorKind::Operator };
        offline.import_guarded(with_seats("old", seats), "", author.clone()).await.unwrap();
        if consents {
            assert_eq!(offline.import(with_seats("old", seats), "", author).await.unwrap(), None);
        }
        offline.local.close().await;
        let node = fleet.node("n1").await;
        let is_served = || [&node, &other].iter().all(|node| node.serves().as_deref() == Some(served));
        fleet.until(served, Duration::from_secs(20), is_served).await;
    }
}
