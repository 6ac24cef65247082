//! Members that run, and cannot reach each other.

use std::io;

use engine::tasks::{self, Task};
use futures_util::stream::{FuturesUnordered, StreamExt};
use tokio::io::{AsyncReadExt, AsyncWriteExt, copy};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;

use super::*;

/// Passes routes on to the broker at `port`. While `is_cut`, it drops the routes of brokers whose names begin with `blocked`.
fn firewall(listener: TcpListener, port: u16, blocked: &'static str, is_cut: watch::Receiver<bool>) -> Task<()> {
    tasks::spawn(async move {
        let mut routes = FuturesUnordered::new();
        loop {
            tokio::select! {
                Ok((route, _)) = listener.accept() => routes.push(pass(route, port, blocked, is_cut.clone())),
                Some(_ended) = routes.next() => {}
            }
        }
    })
}

async fn pass(mut from: TcpStream, port: u16, blocked: &str, mut is_cut: watch::Receiver<bool>) -> io::Result<()> {
    let mut to = TcpStream::connect(("127.0.0.1", port)).await?;
    from.set_nodelay(true)?;
    to.set_nodelay(true)?;
    let ((mut from_read, mut from_write), (mut to_read, mut to_write)) = (from.split(), to.split());
    let replies = copy(&mut to_read, &mut from_write);
    let requests = async {
        // The broker that dials names itself in its first `INFO`.
        let (mut seen, mut bytes) = (String::new(), [0; 4096]);
        let is_blocked = loop {
            let count = from_read.read(&mut bytes).await?;
            seen += &String::from_utf8_lossy(&bytes[..count]);
            let name = seen.split_once("\"server_name\":\"").and_then(|(_, rest)| rest.split_once('"'));
            let is_blocked = name.map(|(name, _)| name.starts_with(blocked));
            if count == 0 || is_blocked == Some(true) && *is_cut.borrow() {
                return Ok(false);
            }
            to_write.write_all(&bytes[..count]).await?;
            if let Some(is_blocked) = is_blocked {
                break is_blocked;
            }
        };
        tokio::select! {
            copied = copy(&mut from_read, &mut to_write) => copied.map(|_| false),
            _ = is_cut.wait_for(|is_cut| *is_cut && is_blocked) => Ok(true),
        }
    };
    let was_cut = tokio::select! {
        _ = replies => false,
        was_cut = requests => was_cut?,
    };
    // Both ends keep their sockets, as behind a firewall that drops packets.
    drop(is_cut.wait_for(|is_cut| !(*is_cut && was_cut)).await);
    Ok(())
}

/// Puts a firewall before each of these members.
pub(super) async fn firewalls(
    fleet: &mut Fleet,
    blocks: &[(usize, &'static str)],
    cut: &watch::Sender<bool>,
) -> Vec<Task<()>> {
    let mut firewalls = Vec::new();
    for &(index, blocked) in blocks {
        let address = fleet.files[0]["stream"]["cluster"]["peers"][format!("n{}", index + 1)].as_str().unwrap();
        let (listener, port) = (TcpListener::bind(address).await.unwrap(), kit::free_port(&engine::env::Env::system()));
        fleet.files[index]["stream"]["cluster"]["port"] = json!(port);
        firewalls.push(firewall(listener, port, blocked, cut.subscribe()));
    }
    firewalls
}

/// A firewall between n2 and n3 drops their packets. Both still reach n1, and list their dead route.
#[tokio::test(flavor = "multi_thread")]
async fn missing_link_shows_in_the_fleet_and_keeps_the_third_member_from_stopping() {
    let dir = tempfile::tempdir().unwrap();
    let (mut fleet, cut) = (fleet(dir.path(), 3, 45), watch::Sender::new(false));
    let _firewalls = firewalls(&mut fleet, &[(1, "n3"), (2, "n2")], &cut).await;
    let nodes = fleet.start_all().await;
    activate(&nodes[0]).await;
    let may_stop = async || until_told(&nodes[0], &["ok-to-stop", "n1"], "", |exit, _| exit == 0).await;
    may_stop().await;
    fleet_says(&nodes[0], "1 more of 3 members may fail.").await;

    cut.send_replace(true);
    let is_refused = |exit, told: &str| {
        assert_ne!(exit, 0, "{told}");
        exit == 14 && told.contains("the members that stay cannot reach each other: n2 and n3")
    };
    until_told(&nodes[0], &["ok-to-stop", "n1"], "", is_refused).await;
    assert_eq!(named(&nodes[1], "route_missing").await["subject"], "n3");
    assert_eq!(named(&nodes[2], "route_missing").await["subject"], "n2");
    let is_shown = |_, told: &str| told.contains(": route_missing n") && told.contains("0 more of 3 members may fail");
    until_told(&nodes[0], &["fleet"], "", is_shown).await;

    cut.send_replace(false);
    may_stop().await;
    for node in &nodes {
        well(node).await;
    }
}
