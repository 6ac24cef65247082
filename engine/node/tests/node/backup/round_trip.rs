//! A backup comes back in a store of another shape.

use super::*;

/// A lone node with two revisions, a secret, spend, an outcome, a pause and waiting messages. Returns its last epoch and token.
async fn lone_node_is_lost(dir: &Path, backup: &Path, provider: &Provider) -> [u64; 2] {
    let files = Fleet::new(&dir.join("lone"), 1);
    let mut node = files.start_all().await.remove(0);
    configure(&node, "First", &provider.url).await;
    node.must(&["config", "apply", "-", "--wait"], &company("Second", &provider.url)).await;
    let message = async |seat: &str, id: &str, text: &str| {
        let body = json!({"id": id, "text": text}).to_string().into_bytes();
        assert_eq!(send(&node, Method::POST, &format!("/seats/{seat}/messages"), body).await.0, 202);
    };
    message("alpha", "old", "worked before").await;
    node.must(&["seats", "show", "alpha", "old", "--wait"], "").await;
    node.must(&["seats", "pause", "beta", "--why", "a test"], "").await;
    // The order of the ids is not that of the messages.
    for (id, text) in [("z", "waiting 1"), ("a", "waiting 2"), ("m", "waiting 3")] {
        message("beta", id, text).await;
    }
    let told = node.must(&["backup", text(backup)], "").await;
    assert!(told.contains("node.db.key") && told.contains("takes back the spend and the work"), "{told}");
    for file in fs::read_dir(backup).unwrap() {
        let content = String::from_utf8_lossy(&fs::read(file.unwrap().path()).unwrap()).into_owned();
        assert!(["the key of the provider", "waiting 1", "worked before"].iter().all(|plain| !content.contains(plain)));
    }
    node.must(&["config", "reload", "--wait"], "").await;
    let issued = [epoch(&node).await, seat_token(&node, "alpha").await];
    node.stop().await;
    issued
}

async fn has_everything(node: &Node, provider: &Provider) {
    let (spent, turns) = (until(node, "/budgets", |all| Some(all.clone())).await, provider.requests().len());
    assert!(spent[0]["windows"].as_array().unwrap().iter().any(|window| window["spent"].as_u64() > Some(0)), "{spent}");
    assert_eq!(until(node, "/config/revisions", |page| page["revisions"].as_array().map(Vec::len)).await, 2);
    until(node, "/seats/alpha/messages/old", |message| (message["outcome"]["reply"] == "done").then_some(())).await;
    until(node, "/query/fleet", |fleet| fleet["paused"][0].is_object().then_some(())).await;
    node.must(&["seats", "resume", "beta"], "").await;
    until(node, "/seats/beta/messages/m", |message| message["outcome"]["reply"].as_str().map(drop)).await;
    let requests = provider.requests().split_off(turns);
    let said: String = requests.iter().map(kit::provider::Request::last).collect();
    let places = ["waiting 1", "waiting 2", "waiting 3"].map(|text| said.find(text).unwrap());
    assert!(places.is_sorted() && !said.contains("worked before"), "{said}");
    assert!(requests.iter().all(|request| request.key.contains("the key of the provider")));
}

/// One backup of a lone node is restored twice: into a cluster of three, and then into an external NATS.
#[tokio::test(flavor = "multi_thread")]
async fn backup_restored_twice_keeps_the_records_and_repeats_no_token_or_epoch() {
    let (dir, provider) = (tempfile::tempdir().unwrap(), Provider::start(|_| Reply::Says("done".to_owned())).await);
    let backup = dir.path().join("backup");
    let mut issued = lone_node_is_lost(dir.path(), &backup, &provider).await;
    let mut grows = async |node: &Node| {
        let now = [epoch(node).await, seat_token(node, "alpha").await];
        assert!(now.iter().zip(issued).all(|(now, before)| (before + 1..1 << 53).contains(now)), "{issued:?} {now:?}");
        node.must(&["config", "reload", "--wait"], "").await;
        issued = [epoch(node).await, seat_token(node, "alpha").await];
    };

    let files = Fleet::new(&dir.path().join("three"), 3);
    let nodes = files.start_all().await;
    let store = nodes[0].eventually(async || {
        FleetStore::connect(engine::connect_to(nodes[0].broker_access("crewlet").unwrap()))
            .await
            .map_err(|error| error.to_string())
    });
    let store = store.await;
    let config = program::bucket(&store, &coordproto::slot::CONFIG);
    let term = async || Ok(config.term(config.deadline()).await.map_err(|unknown| unknown.to_string())?.term);
    let lifted_in = nodes[0].eventually(term).await;
    let told = nodes[1].must(&["restore", text(&backup)], "").await;
    assert_ne!(nodes[0].eventually(term).await, lifted_in, "the leader steps down after the lift");
    assert!(told.contains("are taken back"), "{told}");
    for node in &nodes {
        node.serves(&epoch(&nodes[1]).await.into()).await;
    }
    has_everything(&nodes[1], &provider).await;
    grows(&nodes[1]).await;
    refused(&nodes[0], &["restore", text(&backup)], 3, "this backup was restored into it").await;
    drop(nodes);

    let external = External::start(&dir.path().join("external")).await;
    external.node.must(&["restore", text(&backup)], "").await;
    epoch(&external.node).await;
    has_everything(&external.node, &provider).await;
    grows(&external.node).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn restore_without_the_key_or_into_a_used_store_is_refused_and_changes_nothing() {
    let dir = tempfile::tempdir().unwrap();
    let (source, backup) = (External::start(&dir.path().join("source")).await, dir.path().join("backup"));
    configure(&source.node, "Acme", "http://127.0.0.1:1").await;
    source.node.must(&["backup", text(&backup)], "").await;
    let before = epoch(&source.node).await;
    refused(&source.node, &["restore", text(&backup)], 3, "the store has data: the bucket config").await;
    assert_eq!(source.store.config().target().await.unwrap().unwrap().epoch, before);

    let material = base64_simd::STANDARD.encode_to_string([8; 32]);
    for (id, words) in [("k2", "lacks the key \"k1\""), ("k1", "material")] {
        let secrets = json!({"keys": [{"id": id, "material": material}]});
        let target = External::with_secrets(&dir.path().join(id), secrets).await;
        let before = bases(&target.store).await;
        refused(&target.node, &["restore", text(&backup)], 3, words).await;
        assert_eq!(bases(&target.store).await, before, "no floor was set");
        target.node.must(&["secrets", "set", "OTHER"], "a value").await;
        refused(&target.node, &["restore", text(&backup)], 3, "the bucket secrets has the record OTHER").await;
    }
}

/// The backup has a closed channel, and its ask still in the inbox. That is how it finds an answer that was sent meanwhile.
#[tokio::test(flavor = "multi_thread")]
async fn answer_that_was_sent_during_the_backup_reaches_its_asker_after_a_restore() {
    use coordproto::record::channel::Channel;
    use nodeproto::record::delivery::Delivery;

    const ASK: &str = "ask-00c0ffee00c0ffee-1";
    let (dir, provider) = (tempfile::tempdir().unwrap(), Provider::start(|_| Reply::Says("done".to_owned())).await);
    let (External { store, node, .. }, backup) =
        (External::start(&dir.path().join("source")).await, dir.path().join("backup"));
    configure(&node, "Acme", &provider.url).await;
    node.must(&["seats", "pause", "beta", "--why", "a test"], "").await;
    let ask = Delivery { id: ASK.into(), from: "seat:alpha".into(), text: "How many?".into(), at: store.now() };
    store.inbox().send("beta", None, &ask).await.unwrap();
    let answered = Channel { messages: 2, closed_at: Some(ask.at), ..Channel::open(ASK, "alpha", "beta", ask.at) };
    store.channels().put(&answered).await.unwrap();
    node.must(&["backup", text(&backup)], "").await;

    let target = External::start(&dir.path().join("target")).await;
    target.node.must(&["restore", text(&backup)], "").await;
    epoch(&target.node).await;
    target.node.must(&["seats", "resume", "beta"], "").await;
    let path = "/seats/alpha/messages/answer-00c0ffee00c0ffee-1";
    until(&target.node, path, |message| message["outcome"]["reply"].as_str().map(drop)).await;
    let answer = format!("[The answer to {ASK}:]\ndone");
    assert_eq!(provider.requests().iter().filter(|request| request.last().ends_with(&answer)).count(), 1);
}

/// A clock that is behind the tokens of the backup.
#[tokio::test(flavor = "multi_thread")]
async fn restore_with_a_slow_clock_is_refused() {
    use nodeproto::backup::Manifest;

    let dir = tempfile::tempdir().unwrap();
    let (External { store, node, .. }, backup) = (External::start(dir.path()).await, dir.path().join("backup"));
    let mut manifest: Manifest =
        serde_json::from_str(&node.must(&["backup", text(&backup), "--output", "json"], "").await).unwrap();
    manifest.highest = (store.now() + Duration::from_secs(3600)).as_microsecond().unsigned_abs();
    manifest.ended_at = store.now() + Duration::from_secs(7200);
    manifest.checksum = manifest.digest();
    let (status, told) = send(&node, Method::PUT, "/restore/7", serde_json::to_vec(&manifest).unwrap()).await;
    assert!(status == 409 && told.contains("Set the clock"), "{told}");
}

/// The backup of a cluster without `secrets.keys` is restored into five members with another secret. Two of them then fail.
#[tokio::test(flavor = "multi_thread")]
async fn backup_of_three_members_serves_on_five_after_two_have_failed() {
    let (dir, provider) = (tempfile::tempdir().unwrap(), Provider::start(|_| Reply::Says("done".to_owned())).await);
    let (three, backup) = (Fleet::new(&dir.path().join("three"), 3), dir.path().join("backup"));
    let nodes = three.start_all().await;
    configure(&nodes[0], "Acme", &provider.url).await;
    nodes[2].must(&["backup", text(&backup)], "").await;
    drop(nodes);

    let mut five = Fleet::new(&dir.path().join("five"), 5);
    five.files.iter_mut().for_each(|file| file["stream"]["cluster"]["secret"] = "the secret of another fleet".into());
    five.files[0]["secrets"] = json!({"previous_cluster_secret": three.files[0]["stream"]["cluster"]["secret"]});
    let mut nodes = five.start_all().await;
    refused(&nodes[1], &["restore", text(&backup)], 3, "previous_cluster_secret").await;
    // A new cluster of five first adds two replicas to each bucket. No member may stop before they are current.
    let is_sound = |exit, told: &str| exit == 0 && told.contains("2 more of 5 members may fail.");
    nodes[0].until_told(&["fleet"], "", is_sound).await;
    // This member must later catch up over the lifted sequence.
    nodes[4].stop().await;
    let floor = restore(&nodes[0], &backup).await;
    nodes[4] = five.start(4, &[]);
    let restored = epoch(&nodes[0]).await;
    nodes[4].serves(&restored.into()).await;
    nodes[4].until_told(&["fleet"], "", is_sound).await;
    nodes[0].stop().await;
    nodes[1].stop().await;
    nodes[4].must(&["seats", "send", "alpha", "hello", "--wait"], "").await;
    assert!(seat_token(&nodes[4], "alpha").await > floor);
}

/// A lone node with a secret starts again without its key file.
#[tokio::test(flavor = "multi_thread")]
async fn backup_and_its_check_warn_of_a_missing_key() {
    let dir = tempfile::tempdir().unwrap();
    let (files, [whole, lacking]) =
        (Fleet::new(&dir.path().join("lone"), 1), ["whole", "lacking"].map(|name| dir.path().join(name)));
    let mut node = files.start_all().await.remove(0);
    node.must(&["secrets", "set", "KEY"], "a value").await;
    let key = until(&node, "/secrets", |all| all["secrets"][0]["key_id"].as_str().map(str::to_owned)).await;
    assert!(!node.must(&["backup", text(&whole)], "").await.contains("warning"));
    node.stop().await;

    fs::remove_file(files.home(0).join("node.db.key")).unwrap();
    let node = files.start(0, &[]);
    node.until("it names the key", ROUTED, |health| health["faults"].to_string().contains("key_missing")).await;
    for args in [&["backup", text(&lacking)][..], &["backup", "--verify", text(&lacking)]] {
        let told = node.must(args, "").await;
        assert!(told.contains("warning") && told.contains(&key) && !told.contains("seals nothing"), "{told}");
    }
}
