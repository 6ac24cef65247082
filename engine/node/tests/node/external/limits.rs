//! Accounts with limits, and buckets that are full or gone.

use std::path::Path;

use bytes::Bytes;
use coordproto::jetstream::PublishVerdict;
use engine::jetstream::PublishOptions;
use kit::{SOON, free_port};
use serde_json::{Value, json};

use super::{JETSTREAM, Server, client_of, connect, serving};

/// A server whose one account has these settings.
async fn limited(dir: &Path, account: &str) -> Server {
    let accounts = format!("accounts {{ fleet {{ {account}, users: [{{ user: ann, password: p }}] }} }}");
    Server::start(dir, "nats", &format!("{JETSTREAM}\n{accounts}\nno_auth_user: ann\nauthorization {{ timeout: 60 }}"))
        .await
}

/// Expects that the start ends with the server's words, and that the node does not wait first.
async fn refused(dir: &Path, server: &Server, stream: Value, words: &[&str]) {
    let log = client_of(dir, &server.url, stream).start(0, &[]).fails_with(1).await;
    assert!(words.iter().all(|words| log.matches(words).count() == 1), "{log}");
    assert!(!log.contains("waiting_for_the_broker") && !log.contains("may still land"), "{log}");
}

/// The account has `max_streams: 10`.
#[tokio::test]
async fn too_few_streams_end_the_start_with_the_words_of_the_server() {
    let dir = tempfile::tempdir().unwrap();
    let server = limited(dir.path(), "jetstream { max_streams: 10 }").await;
    let words = ["maximum number of streams reached (error 10027)", "buckets cannot be used", "max_streams"];
    refused(dir.path(), &server, json!({}), &words).await;
}

/// The account has no JetStream, or the node asks a lone server for three replicas.
#[tokio::test]
async fn other_lasting_refusals_end_the_start() {
    let dir = tempfile::tempdir().unwrap();
    let server = limited(dir.path(), "jetstream: enabled").await;
    refused(dir.path(), &server, json!({"replicas": 3}), &["not supported in non-clustered mode", "stream.replicas"])
        .await;
    let dir = tempfile::tempdir().unwrap();
    let server = limited(dir.path(), "jetstream: disabled").await;
    refused(dir.path(), &server, json!({}), &["JetStream not enabled for account"]).await;
}

/// The account has `max_bytes_required`, 64 MiB of disk, no memory, and exactly 24 streams.
#[tokio::test]
async fn account_that_requires_sizes_serves_with_sized_buckets() {
    let dir = tempfile::tempdir().unwrap();
    let account = "jetstream { max_bytes_required: true, max_file: 64MB, max_mem: 0, max_streams: 24 }";
    let server = limited(dir.path(), account).await;
    refused(dir.path(), &server, json!({}), &["to have max bytes set", "stream.bucket_mib"]).await;
    refused(dir.path(), &server, json!({"bucket_mib": {"default": 100}}), &["insufficient storage"]).await;

    let sized = |inbox: u64| client_of(dir.path(), &server.url, json!({"bucket_mib": {"default": 1, "inbox": inbox}}));
    let link = connect(None, std::slice::from_ref(&server.url)).await;
    let mib = async |stream| {
        link.info(stream, None, link.deadline()).await.unwrap().unwrap().config().unwrap().max_bytes >> 20
    };
    let node = serving(&sized(2), &[]).await;
    assert_eq!((mib("KV_crewlet_leases").await, mib("KV_crewlet_inbox").await), (1, 2));
    stop(node).await;
    for (asked, in_force, event) in [(4, 4, "bucket_size_raised"), (1, 4, "bucket_setting_differs")] {
        let node = sized(asked).start(0, &[]);
        node.logged("node_started", 1).await;
        assert!(node.read("log").contains(event), "{}", node.read("log"));
        assert_eq!(mib("KV_crewlet_inbox").await, in_force);
        stop(node).await;
    }
    refused(dir.path(), &server, json!({"bucket_mib": {"default": 1, "inbox": 100}}), &["insufficient storage"]).await;
}

/// Each of three clustered servers has less storage than one bucket's size.
#[tokio::test]
async fn cluster_without_room_ends_the_start() {
    let dir = tempfile::tempdir().unwrap();
    let addresses = [(); 3].map(|()| format!("127.0.0.1:{}", free_port()));
    let routes = json!(addresses.each_ref().map(|address| format!("nats://{address}")));
    let mut servers = Vec::new();
    for (n, address) in addresses.iter().enumerate() {
        let cluster = format!("cluster {{ name: c, listen: \"{address}\", routes: {routes} }}");
        let settings = format!("jetstream {{ store_dir: s{n}, max_file_store: 50MB }}\n{cluster}");
        servers.push(Server::start(dir.path(), &format!("s{n}"), &settings).await);
    }
    let fleet = client_of(dir.path(), &servers[0].url, json!({"bucket_mib": {"default": 100}}));
    let log = fleet.start(0, &[]).fails_with(1).await;
    assert!(log.contains("insufficient storage (error 10005). Lower the sizes"), "{log}");
}

async fn stop(mut node: super::Node) {
    node.stop().await;
    std::fs::remove_file(node.home.join("log")).unwrap();
}

/// Messages for a paused seat fill an inbox of 1 MiB.
#[tokio::test]
async fn full_bucket_refuses_a_message_and_keeps_every_record() {
    let dir = tempfile::tempdir().unwrap();
    let server = Server::start(dir.path(), "nats", JETSTREAM).await;
    let mut fleet = client_of(dir.path(), &server.url, json!({"bucket_mib": {"inbox": 1}}));
    // The node looks for faults three times in a lease's TTL.
    fleet.files[0]["coordination"] = json!({"lease_ttl_seconds": 20});
    let node = serving(&fleet, &[]).await;
    let (exit, told) = node.crewlet(&["seats", "pause", "ada", "--why", "fills"], "").await;
    assert!(told.contains("is paused") || exit == 0, "{exit} {told}");
    let link = connect(None, std::slice::from_ref(&server.url)).await;
    let oldest =
        link.put("$KV.crewlet_inbox.=oldest", PublishOptions::at(0), Bytes::from("kept"), link.deadline()).await;
    assert!(matches!(oldest, Ok(PublishVerdict::Stored { .. })), "{oldest:?}");

    let (mut accepted, mut random) = (0, || format!("{:016x}", node.env.random()));
    let refusal = loop {
        let message: String = std::iter::repeat_with(&mut random).take(3_000).collect();
        match node.crewlet(&["seats", "send", "ada", &message], "").await {
            (0, _) => accepted += 1,
            refusal => break refusal,
        }
        assert!(accepted < 100, "the bucket has no limit");
    };
    assert!(accepted > 10 && refusal.0 == 4, "{accepted} {refusal:?}");
    let is_named = |fault: &Value| fault["kind"] == "write_refused" && fault["subject"] == "crewlet_inbox";
    let health =
        node.until("it is named", SOON, |health| health["faults"].as_array().unwrap().iter().any(is_named)).await;
    assert!(health.to_string().contains("maximum bytes exceeded"), "{health}");
    let kept = link.last("KV_crewlet_inbox", "$KV.crewlet_inbox.=oldest", 0, link.deadline()).await.unwrap();
    assert_eq!(kept.unwrap().value, "kept");
    let records = link.info("KV_crewlet_inbox", None, link.deadline()).await.unwrap().unwrap().messages;
    assert!(records > accepted, "{records} records for {accepted} messages");
}

#[tokio::test]
async fn deleted_bucket_is_named_in_the_fault_also_after_the_presence_has_ended() {
    let dir = tempfile::tempdir().unwrap();
    let server = Server::start(dir.path(), "nats", JETSTREAM).await;
    let mut fleet = client_of(dir.path(), &server.url, json!({}));
    fleet.files[0]["coordination"] = json!({"lease_ttl_seconds": 9});
    let node = serving(&fleet, &[]).await;
    let link = connect(None, std::slice::from_ref(&server.url)).await;
    assert!(link.delete_stream("KV_crewlet_leases", link.deadline()).await.unwrap());

    let is_lost = |fault: &&Value| fault["kind"] == "no_quorum";
    let detail = |health: &Value| Some(health["faults"].as_array()?.iter().find(is_lost)?["detail"].to_string());
    let health = node.until("it is named", SOON, |health| detail(health).is_some()).await;
    assert!(detail(&health).unwrap().contains("lost the bucket crewlet_leases"), "{health}");
}
