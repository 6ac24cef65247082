//! What a turn waits for after its node may have missed an activation.

use std::sync::atomic::{AtomicUsize, Ordering};

use futures_util::FutureExt;
use nodeproto::posture::Timing;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;

use super::*;

const MINUTE: Duration = Duration::from_secs(60);

/// Two nodes that serve "one". The second hears of no activation, and has just failed to read the pointer.
async fn cut_off(fleet: &Fleet) -> (Node, Node) {
    let deaf = fleet.node_with("n2", |options| options.nudges = false, Keyring::default()).await;
    let other = fleet.node("n1").await;
    let first = other.apply("one").await;
    fleet.converged(&[&other, &deaf], first.epoch).await;
    lose_reads(fleet);
    deaf.control.nudge();
    fleet.env.sleep(Duration::from_secs(1)).await;
    fleet.store.choose(|_| Fault::None);
    (other, deaf)
}

fn lose_reads(fleet: &Fleet) {
    fleet.store.choose(|call| if call.about == "pointer" { Fault::DropRequest } else { Fault::None });
}

/// How long a turn of this node waits.
async fn wait(fleet: &Fleet, node: &Node) -> Duration {
    let began = fleet.env.now();
    fleet.env.within(began + 10 * MINUTE, node.control.deps().runtime.confirmed()).await.expect("the wait ends");
    fleet.env.now().since(began)
}

#[test]
fn turn_without_a_control_plane_does_not_wait() {
    assert_eq!(Runtime::default().confirmed().now_or_never(), Some(()));
}

#[tokio::test(start_paused = true)]
async fn turn_after_an_outage_waits_for_the_newest_company_and_later_turns_ask_nothing() {
    let fleet = Fleet::new();
    let (other, deaf) = cut_off(&fleet).await;
    other.apply("two").await;
    other.apply("three").await;
    assert_eq!(deaf.serves().as_deref(), Some("one"));
    assert!(wait(&fleet, &deaf).await < Timing::default().interval / 4, "it does not wait for the regular poll");
    assert_eq!(deaf.serves().as_deref(), Some("three"));

    other.end().await;
    let reads = Arc::new(AtomicUsize::new(0));
    let count = reads.clone();
    fleet.store.choose(move |call| {
        count.fetch_add(usize::from(call.about == "pointer"), Ordering::Relaxed);
        Fault::None
    });
    for _ in 0..60 {
        assert_eq!(wait(&fleet, &deaf).await, Duration::ZERO);
        fleet.env.sleep(MINUTE / 60).await;
    }
    assert!(reads.load(Ordering::Relaxed) <= 12, "only the poll and the posture read it: {reads:?}");
}

#[tokio::test(start_paused = true)]
async fn revision_that_fails_holds_turns_for_one_attempt() {
    let fleet = Fleet::new();
    let (other, deaf) = cut_off(&fleet).await;
    *deaf.build.does.lock() = Does::FailsFor("two");
    let second = other.apply("two").await;
    assert!(wait(&fleet, &deaf).await < Timing::default().interval / 4);
    assert_eq!(deaf.build.asked.lock().iter().filter(|epoch| **epoch == second.epoch).count(), 1);
    assert_eq!(wait(&fleet, &deaf).await, Duration::ZERO);
}

#[tokio::test(start_paused = true)]
async fn revision_that_hangs_holds_turns_for_the_grace() {
    let (fleet, grace) = (Fleet::new(), Timing::default().grace());
    let (other, deaf) = cut_off(&fleet).await;
    *deaf.build.does.lock() = Does::HangsFor("two");
    other.apply("two").await;
    assert_eq!(wait(&fleet, &deaf).await.as_secs(), grace.as_secs());
    assert_eq!(wait(&fleet, &deaf).await, Duration::ZERO);
}

#[tokio::test(start_paused = true)]
async fn pointer_that_stays_unreadable_holds_turns_once_in_each_outage() {
    let (fleet, grace) = (Fleet::new(), Timing::default().grace());
    let (_other, deaf) = cut_off(&fleet).await;
    for _outage in 0..2 {
        lose_reads(&fleet);
        fleet.env.sleep(MINUTE).await;
        assert_eq!(wait(&fleet, &deaf).await.as_secs(), grace.as_secs());
        fleet.env.sleep(MINUTE).await;
        assert_eq!(wait(&fleet, &deaf).await, Duration::ZERO);
        fleet.store.choose(|_| Fault::None);
        fleet.env.sleep(MINUTE).await;
    }
}

/// The state of the way between a node and its broker.
#[derive(Clone, Copy, PartialEq)]
enum Way {
    Open,
    /// Connections end.
    Cut,
    /// Connections stay and pings are answered, as by a broker that is cut off from its cluster. All else is lost.
    Silent,
}

async fn carry(mut node: TcpStream, broker: &str, mut way: watch::Receiver<Way>) -> std::io::Result<()> {
    let mut broker = TcpStream::connect(broker).await?;
    let (mut up, mut down) = (vec![0; 1 << 16], vec![0; 1 << 16]);
    while *way.borrow_and_update() != Way::Cut {
        let (read, is_up) = tokio::select! {
            read = node.read(&mut up) => (read?, true),
            read = broker.read(&mut down) => (read?, false),
            Ok(()) = way.changed() => continue,
        };
        let is_open = *way.borrow() == Way::Open;
        match (read, is_up) {
            (0, _) => break,
            (_, true) if is_open => broker.write_all(&up[..read]).await?,
            (_, false) if is_open => node.write_all(&down[..read]).await?,
            (_, true) if up[..read].windows(6).any(|line| line == b"PING\r\n") => node.write_all(b"PONG\r\n").await?,
            _ => {}
        }
    }
    Ok(())
}

#[tokio::test]
async fn turn_after_a_cut_from_a_real_broker_has_the_newest_company() {
    let (env, dir) = (Env::system(), tempfile::tempdir().unwrap());
    let embedded = engine::embedded().await.unwrap();
    let url = embedded.embedded_url().unwrap();
    let fleet = testing::connect(&url, "n1", testing::TTL).await;
    let broker = url.rsplit(['@', '/']).next().unwrap().to_owned();
    let (listener, way) = (TcpListener::bind("127.0.0.1:0").await.unwrap(), watch::Sender::new(Way::Open));
    let (url, watched) = (url.replace(&broker, &listener.local_addr().unwrap().to_string()), way.subscribe());
    let _carrying = tasks::spawn(async move {
        let mut connections = Vec::new();
        while let Ok((node, _)) = listener.accept().await {
            let (broker, way) = (broker.clone(), watched.clone());
            connections.push(tasks::spawn(async move { carry(node, &broker, way).await }));
        }
    });
    let start = async |name: &str, store: crewlet_state::fleet_store::FleetStore| {
        let local = Database::open(&dir.path().join(name), env.clone()).await.unwrap();
        let (keyring, runtime) = (Keyring::default(), Runtime::default());
        let deps = Dependencies { env: env.clone(), fleet_store: store, local, keyring, runtime };
        // No regular poll comes during the test.
        let options = Options { timing: Timing { interval: 60 * MINUTE }, ..Options::new(name) };
        let (reconciler, control) = crate::control::new(deps, options);
        let running = tasks::spawn(async move { reconciler.run().await.expect("the node starts") });
        control.polled().await;
        (control, running)
    };
    let (other, _running) = start("n1", fleet).await;
    other.activate(change("one")).await.unwrap();
    let (node, _running) = start("n2", testing::connect(&url, "n2", testing::TTL).await).await;
    let Dependencies { fleet_store, runtime, .. } = node.deps();
    let serves = || runtime.current().unwrap().company.name.clone();

    for (state, name) in [(Way::Cut, "two"), (Way::Silent, "three")] {
        let before = serves();
        way.send_replace(state);
        other.activate(change("between")).await.unwrap();
        other.activate(change(name)).await.unwrap();
        fleet_store.secrets().get("any").await.expect_err("the node is cut off");
        way.send_replace(Way::Open);
        assert_eq!(serves(), before);
        env.within(env.now() + MINUTE, runtime.confirmed()).await.expect("the node confirms its company");
        assert_eq!(serves(), name);
    }
}
