//! Leases across the end of a process, and across a lost quorum.

use super::*;

/// The fencing tokens of the seats that have a holder.
async fn tokens(node: &Node) -> Option<Vec<u64>> {
    let (_, fleet) = node.get("/query/fleet").await?;
    fleet["seats"].as_array()?.iter().map(|seat| seat["token"].as_u64()).collect()
}

/// `coordination.type = "local"` with a `store_dir`. The node is killed and started again, long before its leases would end.
#[tokio::test]
async fn local_leases_end_with_the_process_and_records_stay() {
    let dir = tempfile::tempdir().unwrap();
    let mut fleet = Fleet::new(dir.path(), 1);
    fleet.files[0]["coordination"] = json!({"type": "local", "lease_ttl_seconds": 3600});
    let mut node = fleet.start_all().await.remove(0);
    apply(&node, &company(2)).await;
    node.until("it holds the seats", ROUTED, |health| health["seats"] == 2).await;
    for (command, input) in [
        (&["secrets", "set", "WIKI_KEY"][..], "hush"),
        (&["seats", "pause", "s0", "--why", "a holiday"], ""),
        (&["seats", "send", "s0", "a waiting message"], ""),
    ] {
        let (exit, told) = node.crewlet(command, input).await;
        assert_eq!(exit, 0, "{told}");
    }
    let before = tokens(&node).await.unwrap();
    node.signal(Signal::KILL);
    node.ended().await;
    // The broker holds its directory until it has ended, too.
    let lock = fs::File::open(fleet.home(0).join("broker/lock")).unwrap();
    until("the broker has ended", async || lock.try_lock().is_ok()).await;
    drop(lock);

    let node = fleet.start_all().await.remove(0);
    node.until("it holds the seats again", ROUTED, |health| health["seats"] == 2).await;
    let after = tokens(&node).await.unwrap();
    assert!(before.len() == 2 && after.len() == 2 && after.iter().min() > before.iter().max(), "{before:?} {after:?}");
    for (command, kept) in [
        (&["secrets", "list"][..], "WIKI_KEY"),
        (&["explain", "seat", "s0"], "a holiday"),
        (&["seats", "log", "s0"], "a waiting message"),
    ] {
        let (exit, told) = node.crewlet(command, "").await;
        assert!(exit == 0 && told.contains(kept), "{kept}: {told}");
    }
}

/// Three nodes run under one user. Only the first names a `store_dir`: the user's shared one.
#[tokio::test]
async fn local_nodes_with_their_own_databases_have_their_own_stores() {
    let dir = tempfile::tempdir().unwrap();
    let start = async |name: &str, stream: Value| {
        let mut fleet = Fleet::new(&dir.path().join(name), 1);
        fleet.files[0]["coordination"] = json!({"type": "local"});
        fleet.files[0]["stream"] = stream;
        let node = fleet.start(0, &[("XDG_DATA_HOME", dir.path().to_str().unwrap())]);
        node.joined().await;
        node
    };
    let shared = json!({"store_dir": dir.path().join("crewlet/broker")});
    for (name, stream) in [("A", shared.clone()), ("B", json!({})), ("C", json!({}))] {
        let mut node = start(name, stream).await;
        assert_eq!(node.crewlet(&["secrets", "set", name], "hush").await.0, 0);
        node.stop().await;
    }
    let mut running = Vec::new();
    for (name, stream) in [("C", json!({})), ("B", json!({})), ("A", shared)] {
        let node = start(name, stream).await;
        let secrets = &node.get("/secrets").await.unwrap().1["secrets"];
        assert_eq!((&secrets[0]["name"], &secrets[1]), (&json!(name), &Value::Null));
        running.push(node);
    }
}

/// The index of the node whose broker leads the bucket of the leases.
async fn leader_of_leases(node: &Node) -> usize {
    let file = node.read("broker/server/nats.conf");
    let after = |start: &str| file.split_once(start).unwrap().1.split('"').next().unwrap().to_owned();
    let password = after("user: \"crewlet\", password: \"");
    let options = async_nats::ConnectOptions::with_user_and_password("crewlet".to_owned(), password);
    let client = options.connect(after("\nlisten: \"")).await.unwrap();
    let info = client.request("$JS.API.STREAM.INFO.KV_crewlet_leases", "".into()).await.unwrap();
    let info: Value = serde_json::from_slice(&info.payload).unwrap();
    info["cluster"]["leader"].as_str().unwrap()[1..].parse::<usize>().unwrap() - 1
}

/// Two of three nodes are killed, and return after the third has lost its leases. The third leads their bucket. It keeps its
/// own renewals in its log, and applies them when the quorum is back.
#[tokio::test]
async fn renewals_in_the_log_of_a_lone_leader_leave_no_seat_without_work() {
    // A renewal is due before the leader steps down.
    const TTL: Duration = Duration::from_secs(24);
    let dir = tempfile::tempdir().unwrap();
    let mut fleet = Fleet::new(dir.path(), 3);
    fleet.files.iter_mut().for_each(|file| file["coordination"] = json!({"lease_ttl_seconds": TTL.as_secs()}));
    let mut nodes = fleet.start_all().await;
    apply(&nodes[0], &company(6)).await;
    for node in &nodes {
        node.until("it has its share", ROUTED, |health| health["seats"] == 2).await;
    }
    let stays = leader_of_leases(&nodes[0]).await;
    let mut lapsed = nodes[stays].get("/query/fleet").await.unwrap().1["seats"].as_array().unwrap().clone();
    lapsed.retain(|seat| seat["node"] == format!("n{}", stays + 1));
    let others = [(stays + 1) % 3, (stays + 2) % 3];
    others.iter().for_each(|other| nodes[*other].signal(Signal::KILL));
    nodes[stays].env.sleep(2 * TTL).await;
    for other in others {
        nodes[other] = fleet.start(other, &[]);
    }

    let (node, mut listed_since) = (&nodes[stays], None);
    until("every seat is worked", async || {
        let listed = node.get("/query/fleet").await.map(|(_, fleet)| fleet["seats"].clone()).unwrap_or_default();
        if lapsed.iter().any(|seat| listed.as_array().is_some_and(|listed| listed.contains(seat))) {
            // Left alone, the broker keeps the records for a whole TTL.
            let since = *listed_since.get_or_insert_with(|| node.env.now());
            assert!(node.env.now().since(since) < TTL / 2, "{listed}");
        }
        let mut worked = 0;
        for node in &nodes {
            worked += node.get("/health").await.and_then(|(_, health)| health["seats"].as_u64()).unwrap_or(0);
        }
        worked == 6
    })
    .await;
}
