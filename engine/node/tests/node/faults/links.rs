//! Members that run, and cannot reach each other.

use kit::provider::{Provider, Reply};

use super::*;
use crate::distance::{pinned_company, works};

/// A firewall between n2 and n3 drops their packets. Both still reach n1, and list their dead route.
#[tokio::test(flavor = "multi_thread")]
async fn missing_link_shows_in_the_fleet_and_keeps_the_third_member_from_stopping() {
    let dir = tempfile::tempdir().unwrap();
    let mut fleet = fleet(dir.path(), 3, 45);
    let network = fleet.network();
    let nodes = fleet.start_all().await;
    activate(&nodes[0]).await;
    let may_stop = async || nodes[0].succeeds(&["ok-to-stop", "n1"], "").await;
    may_stop().await;
    fleet_says(&nodes[0], "1 more of 3 members may fail.").await;

    network.cut(&[Cut::silent(&["n2", "n3"])]);
    let is_refused = |exit, told: &str| {
        assert_ne!(exit, 0, "{told}");
        exit == 14 && told.contains("the members that stay cannot reach each other: n2 and n3")
    };
    nodes[0].until_told(&["ok-to-stop", "n1"], "", is_refused).await;
    assert_eq!(named(&nodes[1], "route_missing").await["subject"], "n3");
    assert_eq!(named(&nodes[2], "route_missing").await["subject"], "n2");
    let is_shown = |_, told: &str| told.contains(": route_missing n") && told.contains("0 more of 3 members may fail");
    nodes[0].until_told(&["fleet"], "", is_shown).await;

    network.heal_all();
    may_stop().await;
    for node in &nodes {
        well(node).await;
    }
}

/// Without the quick look, a seat hears of such a message after 30 s at the earliest, so ten in a row outlast the wait.
async fn messages_cross(from: &Node, seat: &str) {
    let ten = async {
        for _ in 0..10 {
            from.must(&["seats", "send", seat, "hello", "--wait"], "").await;
        }
    };
    from.env.within(from.env.now() + ROUTED, ten).await.expect("each waits for the regular look");
}

#[tokio::test]
async fn missing_link_between_non_members_or_followers_is_named_and_messages_cross_it() {
    let (dir, provider) = (tempfile::tempdir().unwrap(), Provider::start(|_| Reply::Says("yes".into())).await);
    let mut fleet = fleet(dir.path(), 3, 24);
    let network = fleet.network();
    for _ in 0..2 {
        fleet.add_non_member().await.unwrap();
    }
    network.cut(&[Cut::silent(&["n4", "n5"])]);
    let nodes = fleet.start_all().await;
    pinned_company(&nodes, &provider).await;
    for slot in coordproto::slot::SLOTS {
        nodes[0].eventually(async || nodes[0].try_lead(slot.name).await.map_err(|error| error.to_string())).await;
    }
    assert_eq!(named(&nodes[4], "route_missing").await["subject"], "n4");
    works(&nodes[1], "n3").await;
    network.cut(&[Cut::closed(&["n2", "n3"])]);
    named(&nodes[2], "route_missing").await;
    tokio::join!(messages_cross(&nodes[3], "n5"), messages_cross(&nodes[1], "n3"));
    network.heal_all();
    well(&nodes[4]).await;
}

#[tokio::test]
async fn non_member_works_after_a_reload_and_gives_up_its_seats_while_it_alone_cannot_read() {
    let (dir, provider) = (tempfile::tempdir().unwrap(), Provider::start(|_| Reply::Says("yes".into())).await);
    let mut fleet = Fleet(testbed::Fleet::init(dir.path(), Some(crate::CREWLET.as_ref()), 3, &[]).await.unwrap());
    let index = fleet.add_non_member().await.unwrap();
    fleet.set(&json!({"coordination": {"lease_ttl_seconds": 24}}));
    let mut nodes = Vec::from_iter((0..index).map(|member| fleet.start(member, &[])));
    let mut watching = fleet.node(index).unwrap();
    watching.args.push("--watch-certificates".into());
    nodes.push(Node::launch(tokio::process::Command::new(crate::CREWLET), watching, &[]));
    futures_util::future::join_all(nodes.iter().map(Node::joined)).await;
    let node = &nodes[index];
    pinned_company(&nodes, &provider).await;
    fleet.run_init(&["--renew"]).await.unwrap();
    node.logged("broker_certificate_reloaded", 1).await;
    node.logged("api_certificate_reloaded", 1).await;
    let shown = crate::tls::presented(&node.url["https://".len()..], &node.home.join("ca.pem")).await;
    assert_eq!(shown.unwrap(), crate::tls::read(&node.home.join("node.pem")));
    works(node, "n4").await;

    let path = "data/broker/server/nats.conf";
    let sound = node.read(path);
    for (file, seats, status) in [(sound.replace("$JS.API.", "$JS.OTHER."), 0, 503), (sound, 1, 200)] {
        std::fs::write(node.home.join(path), file).unwrap();
        node.signal(Signal::HUP);
        node.until("its seats follow its reads", ROUTED, |health| health["seats"] == seats).await;
        assert_eq!(node.ready().await.0, status);
        nodes[0].shows("/query/fleet", |all| all["nodes"][index]["seats"] == seats).await;
    }
    nodes[0].shows("/query/changes?since=1d", |all| all.to_string().contains("the node cannot read the store")).await;
    for member in &nodes[..index] {
        assert!(!member.read("log").contains("certificate_reloaded"), "{} has no --watch-certificates", member.name);
    }
}
