//! Three nodes whose brokers form one cluster.

use kit::{Fleet, ROUTED};

use super::*;

fn company(name: &str, key: &str) -> String {
    format!("name: {name}\nproviders: {{main: {{base_url: 'http://127.0.0.1:1', model: m, api_keys: ['{key}']}}}}\n")
}

/// Applies a document although some node cannot. An election may leave the first attempts without an answer.
async fn force(node: &Node, document: &str) -> Value {
    let told = node.must(&["config", "apply", "-", "--force", "--output", "json"], document).await;
    serde_json::from_str::<Value>(told.lines().next().unwrap()).unwrap()["epoch"].take()
}

/// The postures of a node since `from`, a position in its log.
fn postures(node: &Node, from: usize) -> Vec<String> {
    let log = node.read("log");
    let changes = log[from..].lines().filter(|line| line.contains("posture_changed"));
    changes.filter_map(|line| Some(line.split("posture=").nth(1)?.split(' ').next()?.to_owned())).collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn fleet_keeps_serving_while_one_node_cannot_apply_and_another_is_killed() {
    let dir = tempfile::tempdir().unwrap();
    let fleet = Fleet::new(dir.path(), 3);
    let key = [("LLM_KEY", "hush")];
    let n1 = fleet.start(0, &key);
    let waits = |health: &Value| health["waiting_for"].as_str().is_some_and(|what| what.contains("the fleet's broker"));
    n1.until("it waits for the others", ROUTED, waits).await;
    assert_eq!(n1.ready().await, (503, "unconfigured".to_owned()));
    let (mut n2, mut n3) = (fleet.start(1, &key), fleet.start(2, &[]));
    for node in [&n1, &n2, &n3] {
        node.joined().await;
    }
    let epoch = force(&n1, &company("one", "literal")).await;
    for node in [&n1, &n2, &n3] {
        node.serves(&epoch).await;
        assert_eq!(node.ready().await.0, 200);
    }

    // The rehearsal names the node that lacks the variable.
    let two = company("two", "${LLM_KEY}");
    let (exit, told) = n1.config(&["apply", "-"], &two).await;
    assert!(exit == 10 && told.contains("n3: ${LLM_KEY} is not set (providers.main.api_keys[0])"), "{exit}: {told}");
    let before = n3.read("log").len();
    let epoch = force(&n2, &two).await;
    n3.until("it sheds its work", Duration::from_secs(60), |health| health["posture"] == "shed").await;
    assert_eq!(n3.ready().await, (503, "shed".to_owned()));
    for node in [&n1, &n2] {
        node.serves(&epoch).await;
    }
    n3.until("its attempts are spent", Duration::from_secs(90), |health| health["posture"] == "stuck").await;
    assert_eq!(n3.ready().await, (503, "stuck".to_owned()));
    // A node shows a posture before it logs it.
    n3.until("it logs its posture", Duration::from_secs(30), |_| postures(&n3, before).contains(&"stuck".to_owned()))
        .await;
    let went = postures(&n3, before);
    let mut rest = went.iter();
    assert!(["wait", "shed", "stuck"].iter().all(|posture| rest.any(|went| went == posture)), "{went:?}");
    assert_eq!((n1.ready().await.0, n2.ready().await.0), (200, 200));

    let epoch = force(&n3, &company("three", "literal")).await;
    for node in [&n1, &n2, &n3] {
        node.serves(&epoch).await;
        assert_eq!(node.ready().await.0, 200);
    }

    let before = [&n1, &n3].map(|node| node.read("log").len());
    n2.signal(Signal::KILL);
    assert_eq!(n2.ended().await, None);
    let epoch = force(&n1, &company("four", "literal")).await;
    for node in [&n1, &n3] {
        node.serves(&epoch).await;
    }
    let n2 = fleet.start(1, &key);
    n2.serves(&epoch).await;
    for (node, before) in [&n1, &n3].into_iter().zip(before) {
        let went = postures(node, before);
        assert!(went.iter().all(|posture| matches!(&**posture, "serve" | "wait")), "{went:?}");
        assert_eq!(node.ready().await.0, 200);
    }

    // A node that stops in order leaves the fleet at once, and not after a lease TTL.
    n3.stop().await;
    let fleet = n1.reply("/query/fleet").await;
    let present = fleet["nodes"].as_array().unwrap().iter().filter(|node| !node["owner"].is_null());
    assert!(present.clone().all(|node| node["id"] != "n3") && present.count() >= 1, "{fleet}");
}
