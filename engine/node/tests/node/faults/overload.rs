//! A broker that answers every request, but slowly.

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use futures_util::future::join_all;

use super::*;

/// Sends six messages at once. Returns how many were accepted, and how many refused as overload.
async fn send(node: &Node) -> [u64; 2] {
    let one = async |_| {
        let request = node.http.post(format!("{}/seats/ada/messages", node.url)).bearer_auth(&node.token);
        let reply = request.body("hello").timeout(ROUTED).send().await.unwrap();
        let status = reply.status();
        assert!(status == 202 || status == 503 && reply.headers().contains_key("retry-after"), "{reply:?}");
        [status == 202, reply.json::<Value>().await.unwrap()["error"] == "overloaded"].map(u64::from)
    };
    join_all((0..6).map(one)).await.into_iter().fold([0; 2], |sum, one| [sum[0] + one[0], sum[1] + one[1]])
}

#[tokio::test]
async fn slow_broker_is_named_as_overload_and_ends_no_lease() {
    let (dir, broker) = (tempfile::tempdir().unwrap(), engine::embedded().prefix("other").await.unwrap());
    let (url, network) = (broker.embedded_url().unwrap(), testbed::Network::new(&engine::env::Env::system()).unwrap());
    let (login, address) = url.rsplit_once('@').unwrap();
    let relay = network.relay("n1", "broker", address.parse().unwrap()).unwrap();
    let mut files = fleet(dir.path(), 1, 24);
    files.files[0]["stream"] = json!({"type": "nats", "urls": [format!("{login}@{relay}")]});
    let (node, refused) = (files.start(0, &[]), AtomicU64::new(0));
    let sending = async {
        loop {
            refused.fetch_add(send(&node).await[1], Relaxed);
            node.env.sleep(Duration::from_millis(500)).await;
        }
    };
    let overload = async {
        network.set_round_trip(Duration::from_millis(500));
        named(&node, "overloaded").await;
        node.until("it refuses a message", ROUTED, |_| refused.load(Relaxed) > 0).await;
        network.set_round_trip(Duration::ZERO);
        well(&node).await;
    };
    activate(&node).await;
    node.until("it holds the seat", ROUTED, |_| node.read("log").contains("seat_claimed")).await;
    tokio::select! {
        () = sending => {}
        () = overload => {}
    }
    let by = node.env.now() + ROUTED;
    while send(&node).await != [6, 0] {
        assert!(node.env.now() < by, "it still refuses messages");
        node.env.sleep(Duration::from_millis(500)).await;
    }
    let log = node.read("log");
    assert!(!log.contains("no_quorum") && !log.contains("seat_lease_lost"), "{log}");
}
