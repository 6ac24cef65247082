//! The integration reconcile loop on real nodes, with a sender on loopback.

#[allow(dead_code, reason = "the loop's own tests use the rest")]
#[path = "../../../src/duties/integrations/tests/sender.rs"]
mod sender;

use kit::{Fleet, Node, ROUTED};
use rustix::process::Signal;
use serde_json::{Value, json};

use self::sender::Sender;

/// Each node sends its own name as its token, from the variable `WHO`.
fn company(sender: &Sender, public_url: &str, signing_secret: &str) -> String {
    let register = json!({"url": format!("{}?key=url-word", sender.url), "headers": {"Authorization": "${WHO}"}});
    let integrations = json!({
        "shop": {"seat": "ada", "signing_secret": signing_secret, "register": register},
        "by-hand": {"seat": "ada", "signing_secret": "another-word"},
    });
    json!({"name": "Acme", "public_url": public_url, "roles": {"ada": {}}, "integrations": integrations}).to_string()
}

async fn force(node: &Node, document: &str) {
    node.succeeds(&["config", "apply", "-", "--force"], document).await;
}

/// Waits until the status of `shop` has these fields.
async fn until_shop(node: &Node, fields: Value) -> Value {
    node.eventually(async || {
        let listed = node.get("/integrations").await.unwrap_or_default().1;
        let shop = &listed["integrations"][1];
        let fits = fields.as_object().unwrap().iter().all(|(field, value)| shop[field] == *value);
        if fits { Ok(shop.clone()) } else { Err(format!("{fields} in {listed}")) }
    })
    .await
}

async fn until_logged(node: &Node, event: &str) {
    node.eventually(async || node.read("log").contains(event).then_some(()).ok_or_else(|| event.to_owned())).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn shedding_node_does_no_integration_pass_and_a_peer_takes_the_duty() {
    let (dir, sender) = (tempfile::tempdir().unwrap(), Sender::start().await);
    let (fleet, names) = (Fleet::new(dir.path(), 3), ["n1", "n2", "n3"]);
    // Each node lacks the variable with its own name.
    let start = |index: usize| {
        let others = names.iter().filter(|name| **name != names[index]).map(|name| (*name, "second-word"));
        fleet.start(index, &others.chain([("WHO", names[index])]).collect::<Vec<_>>())
    };
    let mut nodes: Vec<Node> = (0..3).map(start).collect();
    for node in &nodes {
        node.joined().await;
    }
    force(&nodes[0], &company(&sender, "https://a.example", "first-word")).await;
    let shop = until_shop(&nodes[0], json!({"phase": "ready"})).await;
    assert_eq!(sender.calls(), ["https://a.example/webhooks/shop first-word"]);
    let index = |shop: &Value| names.iter().position(|name| shop["node"] == *name).unwrap();
    let first = index(&shop);
    let (shedding, peer) = (&nodes[first], &nodes[(first + 1) % 3]);
    for node in &nodes {
        node.until("it has a company", ROUTED, |health| health["applied_epoch"].as_u64() > Some(0)).await;
    }

    force(peer, &company(&sender, "https://b.example", &format!("${{{}}}", names[first]))).await;
    until_logged(shedding, "integration_reconcile_shed").await;
    let shop = until_shop(peer, json!({"phase": "ready", "address": "https://b.example/webhooks/shop"})).await;
    assert_ne!(index(&shop), first);
    assert_eq!(sender.calls(), ["https://b.example/webhooks/shop second-word"]);

    // The node that sheds stores a request, and leaves the work to the peer.
    sender.take();
    shedding.succeeds(&["integrations", "disconnect", "shop"], "").await;
    let second = index(&until_shop(peer, json!({"phase": "disconnected"})).await);
    let tokens: Vec<String> = sender.take().into_iter().map(|(_, token)| token).collect();
    assert!(sender.calls().is_empty() && tokens.len() >= 2 && tokens.iter().all(|token| token == names[second]));
    assert_ne!(second, first);
    assert!(!shedding.read("log").contains("integration_reconcile_resumed"));

    force(peer, &company(&sender, "https://c.example", "third-word")).await;
    until_logged(shedding, "integration_reconcile_resumed").await;

    // A holder that stops hands the duty over, long before its TTL.
    nodes[second].signal(Signal::INT);
    nodes[second].ended().await;
    nodes[first].succeeds(&["integrations", "connect", "shop"], "").await;
    until_shop(&nodes[first], json!({"phase": "ready", "address": "https://c.example/webhooks/shop"})).await;
    assert_eq!(sender.calls(), ["https://c.example/webhooks/shop third-word"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn operator_sees_a_failure_without_secrets_and_repairs_it() {
    let (dir, sender) = (tempfile::tempdir().unwrap(), Sender::start().await);
    let node = Fleet::new(dir.path(), 1).start(0, &[("WHO", "header-word")]);
    let echo = "url-word header-word first-word".to_owned();
    sender.hooks().instead.insert("POST", (401, Vec::new(), echo.clone()));
    force(&node, &company(&sender, "https://a.example", "first-word")).await;
    until_shop(&node, json!({"phase": "failing"})).await;
    let is_named = |health: &Value| health["faults"].to_string().contains("the integration shop fails");
    node.until("it names the fault", ROUTED, is_named).await;

    let told = node.succeeds(&["integrations"], "").await;
    let starts: Vec<String> =
        told.lines().map(|line| line.split_whitespace().take(3).collect::<Vec<_>>().join(" ")).collect();
    assert_eq!(starts[..3], ["INTEGRATION SEAT PHASE", "by-hand ada manual", "shop ada failing"]);
    let finding = "shop: refused: the sender answered POST with 401; check the credentials in register.headers\n";
    assert!(told.ends_with(finding), "{told}");
    for (name, code) in [("by-hand", "has no `register`"), ("absent", "no integration \"absent\"")] {
        let (exit, told) = node.crewlet(&["integrations", "disconnect", name], "").await;
        assert!(exit != 0 && told.contains(code), "{exit}: {told}");
    }

    sender.hooks().instead.clear();
    node.succeeds(&["integrations", "connect", "shop"], "").await;
    // The node's own retry may register the hook first. The command then replaces it.
    let has_the_only_hook = |listed: &Value| {
        let (shop, ids) = (&listed["integrations"][1], Vec::from_iter(sender.hooks().by_id.keys().map(u64::to_string)));
        shop["phase"] == "ready" && shop["findings"] == json!([]) && json!([shop["hook_id"]]) == json!(ids)
    };
    node.shows("/integrations", has_the_only_hook).await;
    node.until("the fault ends", ROUTED, |health| !is_named(health)).await;

    force(&node, &json!({"name": "Acme", "roles": {"ada": {}}}).to_string()).await;
    until_logged(&node, "integration_hook_left_behind").await;
    assert_eq!(node.get("/integrations").await, Some((200, json!({"integrations": []}))));
    until_logged(&node, "integration_attempt_failed").await;
    let log = node.read("log");
    assert!(echo.split(' ').all(|secret| !log.contains(secret)), "{log}");
}

#[tokio::test(flavor = "multi_thread")]
async fn webhooks_with_a_wrong_signature_are_listed() {
    let (dir, sender) = (tempfile::tempdir().unwrap(), Sender::start().await);
    let node = Fleet::in_memory(dir.path()).start(0, &[("WHO", "header-word")]);
    force(&node, &company(&sender, "https://a.example", "first-word")).await;
    until_shop(&node, json!({"phase": "ready"})).await;
    for body in ["one", "two"] {
        let request = node.http.post(format!("{}/webhooks/by-hand", node.url)).body(body);
        let request = request.header("X-Signature", crewlet_agents::inbox::signature::sign("wrong-word", body));
        assert_eq!(request.send().await.unwrap().status(), 202);
    }
    let is_counted = async || {
        let told = node.succeeds(&["integrations"], "").await;
        if told.contains("by-hand: dropped webhooks: 2 since ") { Ok(told) } else { Err(told) }
    };
    let told = node.eventually(is_counted).await;
    let counts: Vec<_> = told.lines().take(3).filter_map(|line| line.split_whitespace().nth(3)).collect();
    assert!(counts == ["DROPPED", "2", "0"] && told.ends_with(": its signature is wrong\n"), "{told}");
}
