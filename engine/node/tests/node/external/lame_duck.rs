//! A server announces its stop.

use std::cell::Cell;
use std::time::Duration;

use bytes::Bytes;
use coordproto::jetstream::PublishVerdict;
use coordproto::jetstream::requests::{StorageType, StreamConfig};
use engine::env::Env;
use engine::jetstream::{BatchGet, Jetstream, PublishOptions, ScanValues};
use futures_util::StreamExt;
use futures_util::future::{join, join_all};
use kit::{free_port, until};
use serde_json::json;

use super::{Hub, LONG_GRACE, Server, client_of, connect, serving};

/// Writes, reads and scans a key of its own until `ends`. Any unknown fails the test.
async fn work(link: &Jetstream, worker: usize, rounds: &Cell<u64>, ends: &Cell<bool>) {
    let (subject, mut last) = (format!("$KV.b.k{worker}"), 0);
    while !ends.get() {
        let by = link.deadline();
        let put = link.put(&subject, PublishOptions::at(last), Bytes::from("v"), by).await.unwrap();
        let PublishVerdict::Stored { revision, .. } = put else { panic!("{put:?}") };
        last = revision;
        assert_eq!(link.last("KV_b", &subject, last, by).await.unwrap().unwrap().revision, last);
        assert!(matches!(link.last_many("KV_b", &[&subject], by).await.unwrap(), BatchGet::Snapshot(_)));
        if worker.is_multiple_of(4) {
            let mut scan = link.scan_keys("KV_b", &subject, ScanValues::With, by).await.unwrap();
            assert_eq!(scan.next(by).await.unwrap().record.revision, last);
            scan.end(by).await.unwrap();
        }
        link.publish("note", Bytes::new()).await.unwrap();
        rounds.set(rounds.get() + 1);
    }
}

/// The connection's server gets SIGUSR2 while 16 tasks keep requests pending. Then the same happens to the last server.
#[tokio::test]
async fn warning_moves_the_connection_without_an_unknown() {
    let dir = tempfile::tempdir().unwrap();
    let hub = Hub::start(dir.path()).await;
    let first = hub.leaf("first").await;
    let second = hub.leaf("second").await;
    let link = connect(Some("hub"), &[first.url.clone(), second.url.clone()]).await;
    let config = StreamConfig::bucket("b", Duration::ZERO, StorageType::Memory, 1);
    link.create_stream(&config, link.deadline()).await.unwrap();
    link.info("KV_b", None, link.deadline()).await.unwrap().unwrap();
    let mut asked = link.serve("question").await.unwrap();

    let (rounds, ends, losses) = (Cell::new(0), Cell::new(false), || link.link().borrow().losses);
    let goes_on = async |more| {
        let goal = rounds.get() + more;
        until(|| rounds.get() >= goal, || "the work goes on".to_owned()).await;
    };
    let restart = async {
        goes_on(100).await;
        first.announce_stop();
        until(|| losses() == 1, || "the connection moves".to_owned()).await;
        goes_on(100).await;
        // Without another server, a move would only end the service early.
        second.announce_stop();
        second.logged("JetStream Shutdown").await;
        goes_on(1_000).await;
        ends.set(true);
    };
    join(join_all((0..16).map(|worker| work(&link, worker, &rounds, &ends))), restart).await;
    assert_eq!(losses(), 1);
    let answer = async { asked.next().await.unwrap().reply(Bytes::from("here")) };
    assert_eq!(join(link.ask("question", Bytes::new(), link.deadline()), answer).await.0.unwrap(), "here");
}

/// A node knows one of three clustered servers, and that server gets SIGUSR2.
#[tokio::test]
async fn node_moves_to_a_server_that_the_cluster_announced() {
    let (dir, env) = (tempfile::tempdir().unwrap(), Env::system());
    let addresses = [(); 3].map(|()| format!("127.0.0.1:{}", free_port()));
    let routes = json!(addresses.each_ref().map(|address| format!("nats://{address}")));
    let mut servers = Vec::new();
    for (n, address) in addresses.iter().enumerate() {
        let cluster = format!("cluster {{ name: c, listen: \"{address}\", routes: {routes} }}");
        let settings = format!("jetstream {{ store_dir: s{n} }}\n{cluster}\n{LONG_GRACE}");
        servers.push(Server::start(dir.path(), &format!("s{n}"), &settings).await);
    }
    // A client learns of the other servers when it connects.
    let link = connect(None, std::slice::from_ref(&servers[0].url)).await;
    let config = StreamConfig::bucket("formed", Duration::ZERO, StorageType::File, 3);
    let by = link.deadline();
    while let Err(unknown) = link.create_stream(&config, env.now() + Duration::from_secs(2)).await {
        assert!(env.now() < by, "{unknown}");
    }
    let node = serving(&client_of(dir.path(), &servers[0].url, json!({})), &[]).await;
    servers[0].announce_stop();
    node.logged("broker_moved", 1).await;
    servers[0].child.kill().await.unwrap();
    let (exit, told) = node.config(&["apply", "-", "--wait"], "name: Moved\nroles: {ada: {}}\n").await;
    let log = node.read("log");
    assert!(exit == 0 && log.contains("requests_cut=0") && !log.contains("broker_disconnected"), "{told}\n{log}");
}
