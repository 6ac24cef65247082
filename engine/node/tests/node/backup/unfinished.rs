//! Restores that end early, that meet each other, and that meet a write.

use futures_util::future::{join, join_all};

use super::*;

fn is_named(health: &Value) -> bool {
    health["faults"].as_array().unwrap().iter().any(|fault| fault["kind"] == "restore_unfinished")
}

/// Begins the restore 7, and sends these parts, as a command that is then killed.
async fn abandon(node: &Node, backup: &Path, parts: &[&str]) {
    let begun = send(node, Method::PUT, "/restore/7", fs::read(backup.join("manifest.json")).unwrap()).await;
    assert_eq!(begun.0, 204, "{begun:?}");
    for part in parts {
        let frames = fs::read(backup.join(format!("{part}.records"))).unwrap();
        // The second request stands for one whose reply was lost.
        for _ in 0..2 {
            assert_eq!(send(node, Method::PUT, &format!("/restore/7/{part}/0"), frames.clone()).await.0, 204);
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn unfinished_restore_stops_nodes_until_another_backup_replaces_it() {
    let dir = tempfile::tempdir().unwrap();
    let [first, second] = ["first", "second"].map(|name| dir.path().join(name));
    let source = External::start(&dir.path().join("source")).await;
    configure(&source.node, "Second", "http://127.0.0.1:1").await;
    source.node.must(&["backup", text(&second)], "").await;
    source.node.must(&["secrets", "set", "ONLY_FIRST"], "a value").await;
    source.node.must(&["seats", "pause", "beta", "--why", "a test"], "").await;
    source.node.must(&["seats", "send", "beta", "only in the first"], "").await;
    source.node.must(&["backup", text(&first)], "").await;
    drop(source);

    let External { store, files, mut node } = External::start(&dir.path().join("target")).await;
    abandon(&node, &first, &["config", "secrets", "inbox", "positions"]).await;
    for (method, path, body) in [
        (Method::POST, "/restore/7/finish", Vec::new()),
        (Method::PUT, "/restore/7/epochs/0", b"no frames".to_vec()),
        (Method::PUT, "/restore/7/leases/0", Vec::new()),
        (Method::PUT, "/restore/7/epochs/1", fs::read(first.join("secrets.records")).unwrap()),
    ] {
        assert_eq!(send(&node, method, path, body).await.0, 400, "{path}");
    }
    refused(&node, &["backup", text(&dir.path().join("third"))], 3, "is unfinished").await;
    for (method, path) in [(Method::PUT, "/secrets/NEW"), (Method::PUT, "/config"), (Method::POST, "/leases/a/acquire")]
    {
        let (status, told) = send(&node, method, path, b"{}".to_vec()).await;
        assert!(status == 503 && told.contains("restore_unfinished"), "{path}: {told}");
    }
    node.until("it names the restore", ROUTED, is_named).await;
    // The duty of the gauges only reads, and uses no fencing token.
    let mut duties = store.list("worker").await.unwrap();
    duties.retain(|duty| duty.resource.name() != "worker:gauges");
    assert_eq!((duties.len(), store.list("seat").await.unwrap().len()), (0, 0));

    node.stop().await;
    let (file, seed) = (files.home(0).join("node.yaml"), dir.path().join("company.json"));
    fs::write(&seed, json!({"name": "Seed"}).to_string()).unwrap();
    let port = node.url.rsplit(':').next().unwrap().parse().unwrap();
    let node = Node::start(&node.home, &[text(&file), "--company", text(&seed)], port, Some(&node.token), &[]);
    node.until("it waits for the restore", ROUTED, is_named).await;
    assert_eq!((node.ready().await.0, store.config().target().await.unwrap()), (503, None));

    node.must(&["restore", text(&second)], "").await;
    node.until("it serves", ROUTED, |health| health["configured"] == true && !is_named(health)).await;
    until(&node, "/config", |company| company.to_string().contains("Second").then_some(())).await;
    let secrets = node.must(&["secrets", "list"], "").await;
    assert!(secrets.contains("KEY") && !secrets.contains("ONLY_FIRST"), "{secrets}");
    assert!(store.inbox().seats_waiting().await.unwrap().is_empty());
    assert_eq!(until(&node, "/query/fleet", |fleet| fleet["paused"].as_array().map(Vec::len)).await, 0);
    let late = send(&node, Method::PUT, "/restore/7/epochs/0", fs::read(first.join("epochs.records")).unwrap()).await;
    assert!(late.0 == 409 && late.1.contains("restore_superseded"), "{late:?}");
}

/// The process ended between the pointer and the end of the marker.
#[tokio::test(flavor = "multi_thread")]
async fn pointer_below_an_unfinished_marker_is_not_applied() {
    let dir = tempfile::tempdir().unwrap();
    let (source, backup) = (External::start(&dir.path().join("source")).await, dir.path().join("backup"));
    configure(&source.node, "Acme", "http://127.0.0.1:1").await;
    source.node.must(&["backup", text(&backup)], "").await;
    let active = source.store.config().target().await.unwrap().unwrap();
    let Ok(engine::slots::config::RevisionBody::Body(body)) = source.store.config().payload(&active.revision).await
    else {
        panic!("it is active")
    };
    drop(source);

    let External { store, node, .. } = External::start(&dir.path().join("target")).await;
    abandon(&node, &backup, &["secrets"]).await;
    let proposal = coordproto::record::config::ActivationProposal::new(active.revision, active.origin);
    let _activated = store.config().activate(&proposal, body, store.now()).await.unwrap();
    store.broadcast().send("config.activated", "".into()).await.unwrap();
    // The next restore must wait for the marker's age, which leaves the node time for many polls.
    let by = node.env.now() + ROUTED;
    while send(&node, Method::PUT, "/restore/8", fs::read(backup.join("manifest.json")).unwrap()).await.0 != 204 {
        assert!(node.env.now() < by);
        node.env.sleep(Duration::from_millis(500)).await;
    }
    let health = node.until("it names the restore", ROUTED, is_named).await;
    assert_eq!((&health["configured"], store.config().target().await.unwrap()), (&json!(false), None));
}

#[tokio::test(flavor = "multi_thread")]
async fn restores_at_once_fill_the_store_once_and_lose_no_confirmed_write() {
    let dir = tempfile::tempdir().unwrap();
    let (source, backup) = (External::start(&dir.path().join("source")).await, dir.path().join("backup"));
    configure(&source.node, "Acme", "http://127.0.0.1:1").await;
    source.node.must(&["backup", text(&backup)], "").await;
    drop(source);

    let (target, args) = (External::start(&dir.path().join("twice")).await, ["restore", text(&backup)]);
    let mut ended = join_all((0..3).map(|_| target.node.crewlet(&args, ""))).await;
    ended.sort();
    assert_eq!(ended.iter().map(|(exit, _)| *exit).collect::<Vec<_>>(), [0, 3, 3], "{ended:?}");
    epoch(&target.node).await;

    let manifest = fs::read(backup.join("manifest.json")).unwrap();
    for delay in [0, 10, 40, 160] {
        let External { node, store, .. } = External::start(&dir.path().join(format!("race{delay}"))).await;
        let write = async {
            node.env.sleep(Duration::from_millis(delay)).await;
            send(&node, Method::PUT, "/secrets/RACE", b"a value".to_vec()).await
        };
        let (begun, written) = join(send(&node, Method::PUT, "/restore/7", manifest.clone()), write).await;
        assert!([(204, 503), (409, 204), (409, 503)].contains(&(begun.0, written.0)), "{begun:?} {written:?}");
        if begun.0 == 409 {
            assert!(store.secrets().get("RACE").await.unwrap().is_some());
            node.must(&["secrets", "set", "NEXT"], "the refused restore has left no marker").await;
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn waiter_from_before_a_restore_gets_a_token_above_the_floor() {
    let dir = tempfile::tempdir().unwrap();
    let (source, backup) = (External::start(&dir.path().join("source")).await, dir.path().join("backup"));
    configure(&source.node, "Acme", "http://127.0.0.1:1").await;
    program::run_ahead(&source.store).await;
    source.node.must(&["backup", text(&backup)], "").await;
    drop(source);

    let target = External::start(&dir.path().join("target")).await;
    let acquire = async |letter: &str, wait: u32| {
        let terms = json!({"secret": letter.repeat(16), "ttl_ms": 600_000}).to_string();
        send(&target.node, Method::POST, &format!("/leases/a/acquire?wait={wait}"), terms.into_bytes()).await
    };
    let (held, refused) = (acquire("a", 1).await, acquire("b", 1).await);
    assert_eq!((held.0, refused.0), (200, 409));
    let restore_and_release = async {
        let floor = restore(&target.node, &backup).await;
        assert_eq!(send(&target.node, Method::POST, "/leases/a/release", held.1.into_bytes()).await.0, 200);
        floor
    };
    let (_, floor) = join(acquire("b", 20), restore_and_release).await;
    let repeat: Value = serde_json::from_str(&acquire("b", 20).await.1).unwrap();
    assert!(repeat["token"].as_u64() > Some(floor), "{repeat}");
}

/// A node freezes after it has renewed the marker, and goes on when another restore has filled the bucket.
#[tokio::test(start_paused = true)]
async fn frozen_attempt_purges_no_record_of_a_later_one() {
    use coordproto::key::Key;
    use engine::coordination::CoordinationOptions;
    use engine::store::memory::MemoryStore;
    use engine::store::{WriteContent, bulk};

    let env = Env::seeded(1);
    let options =
        CoordinationOptions { node: None, prefix: "t".into(), replicas: 1, lease_ttl: Duration::from_secs(45) };
    let store = FleetStore::open(env.clone(), &MemoryStore::new(env.clone()), options).await.unwrap();
    let (_, secrets) = store.buckets().iter().find(|(slot, _)| slot.name == "secrets").unwrap();
    let (until, key) = (env.now() + Duration::from_secs(4), Key::parse("KEY").unwrap());
    env.sleep(Duration::from_secs(11)).await;
    bulk::fill(secrets, &[(key.clone(), WriteContent::Value("restored".into()))], secrets.deadline()).await.unwrap();

    bulk::empty(secrets, 0, until).await.unwrap_err();
    assert_eq!(secrets.get(&key).await.unwrap().and_then(|version| version.value), Some("restored".into()));
}
