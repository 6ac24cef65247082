//! What a node starts with, alone and beside a fleet.

use crewlet_state::database::{Active, BootstrapSecret, Revision};
use engine::store::faulty::BucketVerb;
use futures_util::future::join;

use super::secrets::ring;
use super::*;
use crate::control::Seed;
use crate::control::document::Format;

const SOON: Duration = Duration::from_secs(2);

fn seed(name: &str, import: bool) -> Option<Seed> {
    Some(Seed { text: company(name).to_string().into_bytes(), format: Format::Yaml, import })
}

#[tokio::test(start_paused = true)]
async fn company_file_is_activated_only_where_nothing_is() {
    let fleet = Fleet::new();
    let first = fleet.node_with("n1", |options| options.seed = seed("one", false), Keyring::default()).await;
    fleet.until("the seed", SOON, || first.serves().as_deref() == Some("one")).await;
    let origin = first.control.target().unwrap().origin;
    assert_eq!((&*origin.author, &*origin.author_kind), ("n1", "node"));
    let joined = fleet.node_with("n2", |options| options.seed = seed("other", false), Keyring::default()).await;
    fleet.until("the fleet's", SOON, || joined.serves().as_deref() == Some("one")).await;
    let importing = fleet.node_with("n3", |options| options.seed = seed("three", true), Keyring::default()).await;
    fleet
        .until("the import", SOON, || {
            [&first, &joined, &importing].iter().all(|n| n.serves().as_deref() == Some("three"))
        })
        .await;
}

#[tokio::test(start_paused = true)]
async fn import_of_unchanged_content_writes_nothing() {
    let fleet = Fleet::new();
    let first = fleet.node_with("n1", |options| options.seed = seed("one", false), Keyring::default()).await;
    fleet.until("the seed", SOON, || first.epoch().is_some()).await;
    let epoch = first.epoch();
    let again = fleet.node_with("n2", |options| options.seed = seed("one", true), Keyring::default()).await;
    fleet.until("the fleet's", SOON, || again.epoch().is_some()).await;
    assert_eq!((again.epoch(), first.epoch()), (epoch, epoch));
}

/// An offline import marks a revision as the node's own. The node publishes it at its next start, if it is newer.
#[tokio::test(start_paused = true)]
async fn own_revision_is_published_only_when_it_is_newer() {
    let fleet = Fleet::new();
    let node = fleet.node("n1").await;
    let first = node.apply("one").await;
    fleet.converged(&[&node], first.epoch).await;
    fleet.env.sleep(SOON).await;
    let instant = node.control.target().unwrap().activated_at;
    node.end().await;
    for (name, after, published) in [("newer", 60, true), ("older", -60, false)] {
        let at = instant + jiff::SignedDuration::from_secs(after);
        import(&fleet, "n1", name, at).await;
        let node = fleet.node("n1").await;
        node.control.polled().await;
        assert_eq!(node.serves().as_deref() == Some(name), published, "{name}");
        let target = node.control.target().unwrap();
        assert_eq!((&*target.revision, &*target.origin.author), ("cfg-newer", "ada"));
        node.end().await;
    }
}

#[tokio::test(start_paused = true)]
async fn new_node_serves_the_last_proven_revision_beside_a_bad_one() {
    let fleet = Fleet::new();
    let node = fleet.node("n1").await;
    let first = node.apply("one").await;
    fleet.converged(&[&node], first.epoch).await;
    fleet.env.sleep(SOON).await;
    *node.build.does.lock() = Does::FailsFor("bad");
    node.apply("bad").await;
    fleet.env.sleep(SOON).await;
    let joined = fleet.node_with("n2", |options| options.stage_within = SOON, Keyring::default()).await;
    *joined.build.does.lock() = Does::FailsFor("bad");
    fleet.until("the proven revision", Duration::from_secs(20), || joined.serves().as_deref() == Some("one")).await;
    assert!(joined.posture().is_ready() && node.posture().is_ready());
    assert_eq!(joined.epoch(), Some(first.epoch));
}

/// A revision that ends the process would end it at every start.
#[tokio::test(start_paused = true)]
async fn apply_that_ended_the_process_counts_as_failed() {
    let fleet = Fleet::new();
    let node = fleet.node("n1").await;
    let first = node.apply("one").await;
    fleet.converged(&[&node], first.epoch).await;
    fleet.env.sleep(SOON).await;
    *node.build.does.lock() = Does::HangsFor("two");
    let second = node.apply("two").await;
    fleet.env.sleep(SOON).await;
    node.end().await;
    for crashes in 1..=3 {
        let node = fleet.node("n1").await;
        *node.build.does.lock() = Does::HangsFor("two");
        fleet.env.sleep(SOON).await;
        assert_eq!(node.serves().as_deref(), Some("one"), "after {crashes} crashes");
        assert_eq!(node.control.decision().evidence.failures.len(), crashes);
        assert_eq!(node.build.asked.lock().contains(&second.epoch), crashes < 3, "after {crashes} crashes");
        node.end().await;
    }
}

/// A revision can end the process at a later start too, for example with a new image behind its name.
#[tokio::test(start_paused = true)]
async fn node_without_an_attempt_left_reports_it_and_serves_the_revision_before() {
    let fleet = Fleet::new();
    let node = fleet.node("n1").await;
    node.apply("one").await;
    fleet.until("one", SOON, || node.serves().is_some()).await;
    let second = node.apply("two").await;
    fleet.converged(&[&node], second.epoch).await;
    fleet.env.sleep(SOON).await;
    node.end().await;
    for crashes in 0..=3 {
        let node = fleet.node("n1").await;
        *node.build.does.lock() = Does::HangsFor("two");
        fleet.env.sleep(SOON).await;
        assert_eq!(node.serves().as_deref(), (crashes == 3).then_some("one"), "after {crashes} crashes");
        if crashes == 3 {
            assert_eq!(node.posture(), Posture::Isolated);
            let rollout = node.control.rollout(&second.revision, second.epoch).await.unwrap();
            assert_eq!(rollout.progress, Progress::RefusedByAll);
        }
        node.end().await;
    }
}

#[tokio::test(start_paused = true)]
async fn apply_that_an_orderly_stop_ended_does_not_count() {
    let fleet = Fleet::new();
    let node = fleet.node("n1").await;
    let first = node.apply("one").await;
    fleet.converged(&[&node], first.epoch).await;
    node.end().await;
    for _ in 0..4 {
        let node = fleet.node("n1").await;
        *node.build.does.lock() = Does::Hangs;
        fleet.env.sleep(SOON).await;
        assert_eq!(node.control.decision().evidence.failures, []);
        let Node { control, running, _presence, .. } = node;
        drop(running);
        control.stopped().await;
        control.deps().local.close().await;
    }
}

/// Writes a revision into the data of a stopped node, as its own active one.
async fn import(fleet: &Fleet, node: &str, name: &str, at: jiff::Timestamp) {
    let local = Database::open(&fleet.dir.path().join(node), fleet.env.clone()).await.unwrap();
    let content = crate::control::document::Content::new("an import", &company(name));
    let revision = Revision {
        id: format!("cfg-{name}"),
        author: "ada".into(),
        author_kind: "operator".into(),
        source: "import".into(),
        summary: "an import".into(),
        parent: None,
        created_at: at,
        body: content.seal(&Keyring::default()).unwrap(),
    };
    local.put_revision(revision).await.unwrap();
    local.set_active(&Active { revision: format!("cfg-{name}"), activated_at: at, epoch: None }).await.unwrap();
    local.close().await;
}

#[tokio::test(start_paused = true)]
async fn import_that_the_fleet_never_took_is_not_served() {
    let fleet = Fleet::new();
    import(&fleet, "n2", "superseded", fleet.env.wall() - jiff::SignedDuration::from_hours(1)).await;
    let node = fleet.node("n1").await;
    let first = node.apply("one").await;
    fleet.converged(&[&node], first.epoch).await;
    fleet.env.sleep(SOON).await;
    *node.build.does.lock() = Does::FailsFor("bad");
    node.apply("bad").await;
    let joined = fleet.node("n2").await;
    *joined.build.does.lock() = Does::FailsFor("bad");
    fleet.until("a revision", Duration::from_secs(20), || joined.serves().is_some()).await;
    assert_eq!(joined.serves().as_deref(), Some("one"));
}

/// Without a broker, the epochs begin anew with each start.
#[tokio::test(start_paused = true)]
async fn last_good_revision_is_served_also_when_epochs_begin_anew() {
    let mut fleet = Fleet::new();
    let node = fleet.node("n1").await;
    for name in ["zero", "one"] {
        let activated = node.apply(name).await;
        fleet.converged(&[&node], activated.epoch).await;
    }
    fleet.env.sleep(SOON).await;
    node.end().await;
    import(&fleet, "n1", "bad", fleet.env.wall()).await;
    fleet.store = Fleet::new().store;
    let node = fleet.node("n1").await;
    *node.build.does.lock() = Does::FailsFor("bad");
    fleet.env.sleep(SOON).await;
    assert_eq!((node.serves().as_deref(), node.epoch()), (Some("one"), Some(0)));
    assert_eq!(node.posture(), Posture::Isolated);
}

/// The answers of the store are unknown for a while.
#[tokio::test(start_paused = true)]
async fn company_file_and_secrets_are_offered_until_the_store_answers() {
    let fleet = Fleet::new();
    let local = Database::open(&fleet.dir.path().join("n1"), fleet.env.clone()).await.unwrap();
    let sealed = ring().seal("secret:KEY", b"value").unwrap();
    let (author, updated_at) = ("ada".to_owned(), fleet.env.wall());
    local.put_secret(BootstrapSecret { name: "KEY".into(), author, updated_at, sealed }).await.unwrap();
    local.close().await;
    for (bucket, moved) in [("_secrets", 0), ("config", 1)] {
        fleet.store.choose(move |call| match call.verb {
            BucketVerb::Put if call.bucket.ends_with(bucket) => Fault::DropRequest,
            _ => Fault::None,
        });
        let node = fleet.node_with("n1", |options| options.seed = seed("one", false), ring()).await;
        fleet.env.sleep(Duration::from_secs(60)).await;
        fleet.store.choose(|_| Fault::None);
        assert_eq!(node.control.secrets().await.unwrap().len(), moved);
        if moved == 0 {
            node.end().await;
            continue;
        }
        fleet.until("the company file", Duration::from_secs(20), || node.serves().as_deref() == Some("one")).await;
    }
}

#[tokio::test(start_paused = true)]
async fn node_waits_at_its_start_for_a_store_that_is_away() {
    let fleet = Fleet::new();
    let node = fleet.node("n1").await;
    let first = node.apply("one").await;
    fleet.converged(&[&node], first.epoch).await;
    let away = Arc::new(Mutex::new(false));
    let faults = away.clone();
    fleet.store.choose(move |call| match *faults.lock() && call.bucket.ends_with("config") {
        true => Fault::DropRequest,
        false => Fault::None,
    });
    *away.lock() = true;
    let joined = fleet.node("n2").await;
    fleet.env.sleep(Duration::from_secs(20 * 60)).await;
    assert_eq!(joined.epoch(), None);
    *away.lock() = false;
    fleet.converged(&[&joined], first.epoch).await;
}

#[tokio::test(start_paused = true)]
async fn secret_of_a_stopped_node_moves_to_the_fleet_but_not_over_a_newer_one() {
    let fleet = Fleet::new();
    let author = Author { name: "ada".into(), kind: AuthorKind::Operator };
    let node = fleet.node_with("n1", |_| {}, ring()).await;
    node.control.set_secret("NEWER", b"fleet", &author).await.unwrap();
    let before = fleet.env.wall() - jiff::SignedDuration::from_hours(1);
    let local = Database::open(&fleet.dir.path().join("n2"), fleet.env.clone()).await.unwrap();
    for name in ["NEWER", "NEW"] {
        let sealed = ring().seal(&format!("secret:{name}"), b"local").unwrap();
        let secret = BootstrapSecret { name: name.into(), author: "alan".into(), updated_at: before, sealed };
        local.put_secret(secret).await.unwrap();
    }
    local.close().await;
    let joined = fleet.node_with("n2", |_| {}, ring()).await;
    joined.control.polled().await;
    for (name, value) in [("NEWER", "fleet"), ("NEW", "local")] {
        assert_eq!(&node.control.reveal(name, &author).await.unwrap().unwrap()[..], value.as_bytes());
    }
    assert_eq!(joined.local().secrets().await.unwrap(), []);
}

/// An operator sets the secret while the node moves its own older value.
#[tokio::test(start_paused = true)]
async fn secret_set_while_a_node_moves_its_own_stays() {
    let fleet = Fleet::new();
    let other = fleet.node_with("n1", |_| {}, ring()).await;
    let local = Database::open(&fleet.dir.path().join("n2"), fleet.env.clone()).await.unwrap();
    let sealed = ring().seal("secret:KEY", b"old").unwrap();
    let updated_at = "2026-01-02T03:04:05Z".parse().unwrap();
    let author = "ada".to_owned();
    local.put_secret(BootstrapSecret { name: "KEY".into(), author, updated_at, sealed }).await.unwrap();
    local.close().await;
    fleet.store.choose(|call| match call.verb {
        BucketVerb::Put if call.bucket.ends_with("_secrets") => Fault::Delay(Duration::from_millis(200)),
        _ => Fault::None,
    });
    let author = Author { name: "ada".into(), kind: AuthorKind::Operator };
    let (_node, set) = join(fleet.node_with("n2", |_| {}, ring()), async {
        fleet.env.sleep(Duration::from_millis(100)).await;
        other.control.set_secret("KEY", b"new", &author).await
    })
    .await;
    set.unwrap();
    fleet.env.sleep(Duration::from_secs(5)).await;
    assert_eq!(
        other.control.reveal("KEY", &author).await.unwrap().as_deref().map(|value| &value[..]),
        Some(&b"new"[..])
    );
}

/// The fleet has another key since, and the node lost the older one.
#[tokio::test(start_paused = true)]
async fn secret_that_does_not_open_stays_with_the_node() {
    let fleet = Fleet::new();
    let author = Author { name: "ada".into(), kind: AuthorKind::Operator };
    let material = base64_simd::STANDARD.encode_to_string([9; 32]).into();
    let lost = Keyring::new(&[crewlet_state::seal::Key { id: "lost".into(), material }], None).unwrap();
    let other = fleet.node_with("n1", |_| {}, ring()).await;
    other.control.set_secret("KEY", b"works", &author).await.unwrap();
    let local = Database::open(&fleet.dir.path().join("n2"), fleet.env.clone()).await.unwrap();
    let sealed = lost.seal("secret:KEY", b"newer").unwrap();
    let updated_at = fleet.env.wall() + jiff::SignedDuration::from_secs(1);
    local.put_secret(BootstrapSecret { name: "KEY".into(), author: "ada".into(), updated_at, sealed }).await.unwrap();
    local.close().await;
    let node = fleet.node_with("n2", |_| {}, ring()).await;
    node.control.polled().await;
    assert_eq!(&other.control.reveal("KEY", &author).await.unwrap().unwrap()[..], b"works");
    assert_eq!(node.local().secrets().await.unwrap().len(), 1);
}
