//! The stream on real brokers: its cost, a seat on another node, and a lost quorum.

use std::collections::BTreeSet;

use futures_util::future::{join, join_all};
use kit::provider::{Provider, Reply};

use super::views::{ALL, NAMES};
use super::*;

/// How many requests the node has sent to its broker.
async fn requests(node: &Node) -> f64 {
    let page = request(node, Method::GET, "/metrics").send().await.unwrap().text().await.unwrap();
    let samples = page.lines().filter(|line| line.starts_with("crewlet_store_requests_total{"));
    samples.map(|line| line.rsplit(' ').next().unwrap().parse::<f64>().unwrap()).sum()
}

/// The requests during ten readings of the fleet, while `others` more pages connect again and again.
async fn cost(node: &Node, others: usize) -> f64 {
    let mut page = Stream::open(node, ALL).await;
    page.views(&NAMES, |_| true).await;
    let before = requests(node).await;
    let watch = async {
        for _ in 0..10 {
            page.view("fleet", |_| true).await;
        }
    };
    let reconnect = async {
        loop {
            let visit = async |_| Stream::open(node, ALL).await.views(&NAMES, |_| true).await;
            join(join_all((0..others).map(visit)), node.env.sleep(Duration::from_millis(300))).await;
        }
    };
    tokio::select! {
        () = watch => requests(node).await - before,
        () = reconnect => unreachable!("it never ends"),
    }
}

#[tokio::test]
#[ignore = "slow: counts requests during 20 readings"]
async fn ten_pages_that_reconnect_cost_the_broker_what_one_does_and_none_costs_nothing() {
    let dir = tempfile::tempdir().unwrap();
    let node = started(&Fleet::new(dir.path(), 1)).await;
    apply(&node, &json!({"name": "Acme", "roles": {"ada": {}}})).await;
    let (one, ten) = (cost(&node, 0).await, cost(&node, 9).await);
    // The longest pause of a view ends within this time.
    node.env.sleep(Duration::from_secs(12)).await;
    let before = requests(&node).await;
    node.env.sleep(Duration::from_secs(20)).await;
    let none = requests(&node).await - before;
    println!("requests: {one} for one page, {ten} for ten, {none} for none");
    assert!(ten < one * 1.3 && none < one / 3.0, "{one} for one page, {ten} for ten, {none} for none");
}

#[tokio::test]
async fn stream_shows_an_answer_through_any_node_and_a_lost_quorum() {
    let (dir, provider) = (tempfile::tempdir().unwrap(), Provider::start(|_| Reply::Says("pong".into())).await);
    let mut nodes = Fleet::new(dir.path(), 3).start_all().await;
    let mut streams = join_all(nodes.iter().map(|node| Stream::open(node, ""))).await;
    for stream in &mut streams {
        stream.expect("cursor").await;
    }
    apply(&nodes[0], &company(&provider)).await;
    for stream in &mut streams {
        let mut sources = BTreeSet::new();
        for _ in 0..3 {
            sources.insert(stream.expect("event").await["source"].as_str().unwrap().to_owned());
        }
        assert_eq!(Vec::from_iter(sources), ["n1", "n2", "n3"]);
    }
    // Both logs have the same three events.
    Stream::resume(&nodes[1], "", &streams[0].cursor).await.expect("gap").await;

    send(&nodes[0], "ping").await;
    for node in &nodes {
        let has_answer = |view: &Value| view["value"]["exchanges"].to_string().contains("pong");
        Stream::open(node, "seat=ada").await.view("seat_log", has_answer).await;
    }

    let mut page = Stream::open(&nodes[0], ALL).await;
    page.view("fleet", |view| view["value"]["margin"]["may_fail"] == 1).await;
    for node in &mut nodes[1..] {
        node.signal(Signal::KILL);
        node.ended().await;
    }
    let began = nodes[0].env.now();
    page.views(&NAMES[1..], |view| view["error"]["status"] == 503).await;
    println!("every view is an error after {:?}", nodes[0].env.now().since(began));
    page.view("health", |view| view["value"]["faults"].to_string().contains("no_quorum")).await;
    page.views(&NAMES[1..], |view| view["error"]["detail"].to_string().contains("no_quorum: ")).await;
}
