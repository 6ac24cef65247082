//! A broker that answers every request, but slowly.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};

use futures_util::future::join_all;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};

use super::*;

/// Carries one connection to the broker, and holds back its replies while it `is_slow`.
async fn relay(node: &Node, mut client: TcpStream, broker: &str, is_slow: &AtomicBool) {
    let mut broker = TcpStream::connect(broker).await.unwrap();
    let ((mut requests, mut to_client), (mut replies, mut to_broker)) = (client.split(), broker.split());
    let back = async {
        let mut buffer = vec![0; 1 << 20];
        while let Ok(read @ 1..) = replies.read(&mut buffer).await {
            if is_slow.load(Relaxed) {
                node.env.sleep(Duration::from_millis(300)).await;
            }
            to_client.write_all(&buffer[..read]).await?;
        }
        Ok(())
    };
    let _closed = tokio::try_join!(tokio::io::copy(&mut requests, &mut to_broker), back);
}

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
    let (url, listener) = (broker.embedded_url().unwrap(), TcpListener::bind("127.0.0.1:0").await.unwrap());
    let (login, address) = url.rsplit_once('@').unwrap();
    let mut files = fleet(dir.path(), 1, 24);
    files.files[0]["stream"] = json!({"type": "nats", "urls": [format!("{login}@{}", listener.local_addr().unwrap())]});
    let (node, is_slow, refused) = (files.start(0, &[]), AtomicBool::new(false), AtomicU64::new(0));
    let relays = async {
        let clients = futures_util::stream::unfold((), async |()| Some((listener.accept().await.unwrap().0, ())));
        futures_util::StreamExt::for_each_concurrent(clients, None, |client| relay(&node, client, address, &is_slow))
            .await;
    };
    let sending = async {
        loop {
            refused.fetch_add(send(&node).await[1], Relaxed);
            node.env.sleep(Duration::from_millis(500)).await;
        }
    };
    let overload = async {
        is_slow.store(true, Relaxed);
        named(&node, "overloaded").await;
        node.until("it refuses a message", ROUTED, |_| refused.load(Relaxed) > 0).await;
        is_slow.store(false, Relaxed);
        well(&node).await;
    };
    let test = async {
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
    };
    tokio::select! {
        () = relays => unreachable!("it never ends"),
        () = Box::pin(test) => {}
    }
    let log = node.read("log");
    assert!(!log.contains("no_quorum") && !log.contains("seat_lease_lost"), "{log}");
}
