//! What a node says about a server that it cannot trust.

use engine::tasks;
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader, copy};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;

use super::*;

/// Relays a connection under another version, until the version changes.
async fn relay(mut client: TcpStream, server: String, mut version: watch::Receiver<&str>) -> std::io::Result<()> {
    let (from_server, mut to_server) = TcpStream::connect(server).await?.into_split();
    let (mut from_server, (mut from_client, mut to_client)) = (BufReader::new(from_server), client.split());
    let shown = *version.borrow_and_update();
    let replies = async {
        let mut line = Vec::new();
        while from_server.read_until(b'\n', &mut line).await? > 0 {
            if let Some(info) = line.strip_prefix(b"INFO ") {
                let mut info: Value = serde_json::from_slice(info)?;
                info["version"] = shown.into();
                line = format!("INFO {info}\r\n").into_bytes();
            }
            to_client.write_all(&std::mem::take(&mut line)).await?;
        }
        Ok(())
    };
    tokio::select! {
        ended = replies => ended,
        ended = copy(&mut from_client, &mut to_server) => ended.map(drop),
        _ = version.changed() => Ok(()),
    }
}

#[tokio::test]
async fn reconnect_to_an_old_server_is_a_fault_until_its_upgrade() {
    let dir = tempfile::tempdir().unwrap();
    let server = Server::start(dir.path(), "a", JETSTREAM).await;
    let (listener, address) = (TcpListener::bind("127.0.0.1:0").await.unwrap(), server.url.replace("nats://", ""));
    let mut fleet = client_of(dir.path(), &format!("nats://{}", listener.local_addr().unwrap()), json!({}));
    fleet.files[0]["coordination"] = json!({"lease_ttl_seconds": 6});
    let (version, shown) = watch::channel("2.15.1");
    let _relay = tasks::spawn(async move {
        while let Ok((client, _)) = listener.accept().await {
            client.set_nodelay(true).unwrap();
            let relayed = relay(client, address.clone(), shown.clone());
            tasks::detach(async move { drop(relayed.await) });
        }
    });
    let node = serving(&fleet, &[]).await;
    version.send_replace("2.12.0");
    let is_old = |fault: &Value| fault["kind"] == "broker_version" && fault["subject"] == "2.12.0";
    node.until("it names the server", SOON, |health| health["faults"].as_array().unwrap().iter().any(is_old)).await;
    version.send_replace("2.16.0");
    let health = node.until("the fault has ended", SOON, |health| health["status"] == "ok").await;
    assert!(health["unverified"].to_string().contains("sync_interval"), "{health}");
}
