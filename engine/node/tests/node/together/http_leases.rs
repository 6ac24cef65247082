//! Leases and budgets over HTTP, through real nodes.

use std::time::Duration;

use futures_util::StreamExt;
use futures_util::future::{join, join_all};
use kit::{Fleet, Node, ROUTED};
use reqwest::RequestBuilder;
use rustix::process::Signal;
use serde_json::{Value, json};

const HOUR_MS: u64 = 3_600_000;

pub(super) fn request(node: &Node, path: &str, body: &Value) -> RequestBuilder {
    node.http.post(format!("{}{path}", node.url)).bearer_auth(&node.token).timeout(ROUTED).json(body)
}

async fn post(node: &Node, path: &str, body: &Value) -> (u16, Value) {
    let response = request(node, path, body).send().await.unwrap();
    (response.status().as_u16(), response.json().await.unwrap())
}

/// Repeats a request until its answer is a yes or a no.
async fn decided(node: &Node, path: &str, body: &Value) -> (u16, Value) {
    node.eventually(async || match post(node, path, body).await {
        (503, reply) => Err(reply.to_string()),
        answer => Ok(answer),
    })
    .await
}

async fn holders(node: &Node, class: &str) -> Vec<(String, String)> {
    let text = |value: &Value| value.as_str().unwrap().to_owned();
    let list = node.reply(&format!("/leases?class={class}")).await;
    list["leases"].as_array().unwrap().iter().map(|lease| (text(&lease["name"]), text(&lease["holder"]))).collect()
}

/// Waits until the node has a store. Without a company it is not ready.
async fn connected(node: &Node) {
    node.reply("/leases").await;
}

fn terms(holder: &str, ttl_ms: u64) -> Value {
    json!({"holder": holder, "secret": format!("the secret of {holder} and no other"), "ttl_ms": ttl_ms})
}

/// A client of the node's own broker.
async fn broker(node: &Node) -> async_nats::Client {
    let file = node.read("broker/server/nats.conf");
    let after = |start: &str| file.split_once(start).unwrap().1.split('"').next().unwrap().to_owned();
    let password = after("user: \"crewlet\", password: \"");
    let options = async_nats::ConnectOptions::with_user_and_password("crewlet".to_owned(), password);
    options.connect(after("\nlisten: \"")).await.unwrap()
}

/// The subjects of the requests to the bucket `duties` that a renewal through this node causes.
async fn requests_of_a_renewal(node: &Node, lease: &Value) -> Result<Vec<String>, String> {
    let client = broker(node).await;
    let mut seen = client.subscribe(">").await.unwrap();
    // The echo proves that the broker has the subscription.
    client.publish("test.begin", "".into()).await.unwrap();
    while seen.next().await.unwrap().subject.as_str() != "test.begin" {}
    let (status, reply) = post(node, "/leases/report/renew", lease).await;
    if status != 200 {
        return Err(reply.to_string());
    }
    client.publish("test.end", "".into()).await.unwrap();
    let mut subjects = Vec::new();
    loop {
        let message = seen.next().await.unwrap();
        let text = format!("{} {}", message.subject, String::from_utf8_lossy(&message.payload));
        if message.subject.as_str() == "test.end" {
            return Ok(subjects);
        } else if message.reply.is_some() && message.subject.contains("duties") && !text.contains("worker") {
            subjects.push(message.subject.to_string());
        }
    }
}

#[tokio::test]
async fn three_nodes_share_leases_and_charges_and_a_renewal_takes_two_requests() {
    let dir = tempfile::tempdir().unwrap();
    let mut fleet = Fleet::new(dir.path(), 3);
    fleet.files[2]["node"]["roles"] = json!(["ingress"]);
    let nodes = fleet.start_all().await;
    join_all(nodes.iter().map(connected)).await;

    // The fleet has no company yet, and the third node has no seats. Each try takes a lease that this node never saw.
    let lease = nodes[2].eventually(async || {
        let (_, lease) = decided(&nodes[0], "/leases/report/acquire", &terms("ann", HOUR_MS)).await;
        let requests = requests_of_a_renewal(&nodes[2], &lease).await;
        let two = ["$JS.API.STREAM.MSG.GET.KV_crewlet_duties", "$KV.crewlet_duties.lock.report"];
        if requests.as_ref().is_ok_and(|requests| *requests == two) {
            return Ok(lease);
        }
        // A busy machine makes the node send a read again.
        decided(&nodes[0], "/leases/report/release", &lease).await;
        Err(format!("{requests:?}"))
    });
    let lease = lease.await;
    assert_eq!((&lease["name"], &lease["valid_ms"]), (&json!("lock:report"), &json!(HOUR_MS - 500)));
    let (status, refusal) = decided(&nodes[1], "/leases/lock:report/acquire", &terms("bob", HOUR_MS)).await;
    let held =
        json!({"error": "held", "detail": "lock:report is held by ann", "holder": "ann", "token": lease["token"]});
    assert_eq!((status, refusal), (409, held));
    assert_eq!(holders(&nodes[1], "lock").await, [("lock:report".to_owned(), "ann".to_owned())]);
    decided(&nodes[1], "/leases/report/release", &lease).await;
    let (status, refusal) = decided(&nodes[0], "/leases/report/renew", &lease).await;
    assert_eq!((status, &refusal["error"], &refusal["holder"]), (409, &json!("not_held"), &Value::Null));

    let charge = json!({"tokens": 60, "seat": "ada", "id": "c1"});
    let (status, reply) = post(&nodes[0], "/budgets/charge", &charge).await;
    assert_eq!((status, &reply["error"], &reply["in_doubt"]), (503, &json!("unconfigured"), &json!(false)));
    let company = json!({"name": "Acme", "budget": {"month": 100}, "roles": {"ada": {}}}).to_string();
    nodes[0]
        .eventually(async || match nodes[0].config(&["apply", "-"], &company).await {
            (0, _) => Ok(()),
            (_, told) => Err(told),
        })
        .await;
    let replies = join_all((0..9).map(|at| decided(&nodes[at % 3], "/budgets/charge", &charge))).await;
    assert!(replies[0].0 == 200 && replies.iter().all(|reply| *reply == replies[0]), "{replies:?}");
    let (status, refusal) = decided(&nodes[1], "/budgets/charge", &json!({"tokens": 41, "id": "c2"})).await;
    assert_eq!((status, &refusal["refused_by"]), (409, &json!({"seat": null, "period": "month"})));
    let (status, refusal) = decided(&nodes[2], "/budgets/charge", &json!({"tokens": 1, "id": "c2"})).await;
    assert_eq!((status, &refusal["error"]), (422, &json!("id_reused")));
    let spent = nodes[2].reply("/budgets/spent?seat=ada").await;
    assert_eq!([&spent["company"][2]["spent"], &spent["seat"][2]["spent"]], [101, 60]);
    assert_eq!(nodes[0].reply("/budgets").await[0]["windows"], spent["company"]);
}

/// `coordination.type = "local"` deletes the node's own leases at its start.
#[tokio::test]
async fn lease_of_a_client_outlives_a_lone_node_and_a_wait_does_not_delay_its_exit() {
    let dir = tempfile::tempdir().unwrap();
    let mut fleet = Fleet::new(dir.path(), 1);
    fleet.files[0]["coordination"] = json!({"type": "local"});
    let mut node = fleet.start(0, &[]);
    connected(&node).await;
    let (_, lease) = decided(&node, "/leases/report/acquire", &terms("ann", HOUR_MS)).await;
    let client = broker(&node).await;
    let mut reads = client.subscribe("$JS.API.STREAM.MSG.GET.KV_crewlet_duties").await.unwrap();
    let stop = async {
        while !String::from_utf8_lossy(&reads.next().await.unwrap().payload).contains("lock.report") {}
        node.signal(Signal::TERM);
    };
    let bob = terms("bob", HOUR_MS);
    let ((status, reply), ()) = join(post(&node, "/leases/report/acquire?wait=20", &bob), stop).await;
    assert_eq!((status, &reply["error"]), (503, &json!("draining")));
    assert_eq!(node.ended().await, Some(0));

    let node = fleet.start(0, &[]);
    connected(&node).await;
    assert_eq!(decided(&node, "/leases/report/acquire", &bob).await.0, 409);
    assert_eq!(decided(&node, "/leases/report/renew", &lease).await.1["token"], lease["token"]);
}

#[tokio::test]
async fn wait_says_how_long_the_holder_may_work_and_ends_with_its_client() {
    let dir = tempfile::tempdir().unwrap();
    let node = Fleet::new(dir.path(), 1).start(0, &[]);
    connected(&node).await;
    let (_, first) = decided(&node, "/leases/a/acquire", &terms("ann", 2000)).await;
    let sent = node.env.wall();
    let (status, lease) = decided(&node, "/leases/a/acquire?wait=20", &terms("bob", HOUR_MS)).await;
    assert!(status == 200 && lease["token"].as_u64() > first["token"].as_u64(), "{lease}");
    let may_work = Duration::from_millis(lease["waited_ms"].as_u64().unwrap() + lease["valid_ms"].as_u64().unwrap());
    let listed = node.reply("/leases").await["leases"][0].take();
    let time = |field: &str| listed[field].as_str().unwrap().parse::<jiff::Timestamp>().unwrap();
    assert!(sent + may_work < time("ends_at"), "{sent} + {may_work:?} is after {listed}");
    assert!(may_work.as_millis() >= u128::from(HOUR_MS - 500), "{lease}");

    // A waiter that had stayed would be ahead of the next one, and take the lease for an hour.
    let gone = request(&node, "/leases/a/acquire?wait=20", &terms("eve", HOUR_MS)).timeout(Duration::from_millis(500));
    assert!(gone.send().await.unwrap_err().is_timeout());
    assert_eq!(decided(&node, "/leases/a/acquire?wait=500ms", &terms("zoe", HOUR_MS)).await.0, 409);
    decided(&node, "/leases/a/release", &lease).await;
    let response = request(&node, "/leases/a/acquire?wait=21", &json!({})).send().await.unwrap();
    assert!(response.headers()["warning"].to_str().unwrap().contains("at most 20 s"));
    let lease: Value = response.json().await.unwrap();
    assert_eq!((&lease["holder"], &lease["valid_ms"]), (&json!("operator"), &json!(29_500)));
    assert_eq!(decided(&node, "/leases/a/renew", &lease).await.0, 200, "the node drew the secret");

    let proof = json!({"token": 1, "secret": "sixteen bytes or more"});
    for (path, body, status, error) in [
        ("/leases/seat:ada/acquire", json!({}), 400, "reserved_class"),
        ("/leases/%77orker%3Adrain/acquire", json!({}), 400, "reserved_class"),
        ("/leases/node:n1/renew", proof.clone(), 400, "reserved_class"),
        ("/leases/node:n1/release", proof, 400, "reserved_class"),
        ("/leases/a:/acquire", json!({}), 400, "bad_argument"),
        ("/leases/b/acquire", json!({"ttl_ms": 30}), 400, "bad_argument"),
        ("/leases/b/acquire", json!({"ttl": 30}), 422, "bad_request"),
        ("/leases/b/acquire?wait=soon", json!({}), 400, "bad_request"),
        ("/leases/b/acquire", json!({"holder": "x".repeat(16 << 10)}), 413, "too_large"),
        ("/leases/a/release", json!({"token": lease["token"]}), 422, "bad_request"),
        ("/budgets/charge", json!({"tokens": 0}), 422, "bad_request"),
    ] {
        let reply = decided(&node, path, &body).await;
        assert_eq!((reply.0, reply.1["error"].as_str().unwrap()), (status, error), "{path}: {reply:?}");
    }
    node.eventually(async || match holders(&node, "node").await {
        nodes if nodes == [("node:n1".to_owned(), "n1".to_owned())] => Ok(()),
        nodes => Err(format!("{nodes:?}")),
    })
    .await;
}

#[tokio::test]
#[ignore = "needs curl: .ci/examples installs it"]
async fn curl_commands_of_the_manual_hold_a_lease_and_charge_once() {
    let dir = tempfile::tempdir().unwrap();
    let node = Fleet::new(dir.path(), 1).start(0, &[]);
    connected(&node).await;
    let (exit, told) = node
        .config(&["apply", "-", "--wait"], r#"{"name": "Acme", "roles": {"ada": {"budget": {"reserve": true}}}}"#)
        .await;
    assert_eq!(exit, 0, "{told}");
    let page = [
        include_str!("../../../../../docs/coordination/leases.md"),
        include_str!("../../../../../docs/coordination/budgets.md"),
    ]
    .concat();
    let block =
        |title: &str| page.split_once(&format!("## {title}\n\n```sh\n")).unwrap().1.split("```").next().unwrap();
    let mut shell = tokio::process::Command::new("bash");
    shell
        .args([
            "-ec",
            &["Acquire, renew and release", "Charge a budget", "Charge a budget", "Reserve over HTTP"]
                .map(block)
                .concat(),
        ])
        .env("no_proxy", "*");
    let output = shell.env("CREWLET_API", &node.url).env("CREWLET_API_TOKEN", &node.token).output().await.unwrap();
    assert!(output.status.success(), "{output:?}");
    let replies: Vec<Value> = serde_json::Deserializer::from_slice(&output.stdout).into_iter().flatten().collect();
    assert_eq!(replies[1], json!({"name": "lock:report", "token": replies[0]["token"].as_u64().unwrap()}));
    assert_eq!(Vec::from_iter(replies[2..6].iter().map(|reply| &reply["seat"][2]["spent"])), [1200; 4]);
    assert_eq!(node.reply("/budgets/spent").await["company"][2]["spent"], 1200 + 1730);
}

#[tokio::test]
async fn waiting_acquires_above_their_limit_are_busy_and_a_renewal_is_not() {
    let dir = tempfile::tempdir().unwrap();
    let node = Fleet::new(dir.path(), 1).start(0, &[]);
    connected(&node).await;
    let (_, lease) = decided(&node, "/leases/a/acquire", &terms("ann", HOUR_MS)).await;
    let empty = json!({});
    let mut waiters: futures_util::stream::FuturesUnordered<_> =
        (0..257).map(|_| post(&node, "/leases/a/acquire?wait=20", &empty)).collect();
    let (status, reply) = waiters.next().await.unwrap();
    assert_eq!((status, &reply["error"], &reply["in_doubt"]), (503, &json!("busy"), &json!(false)), "{reply}");
    assert!(reply["detail"].as_str().unwrap().contains("256"), "{reply}");
    for (path, status) in [("b/acquire", 200), ("c/acquire?wait=20", 200), ("b/acquire?wait=300ms", 409)] {
        assert_eq!(post(&node, &format!("/leases/{path}"), &empty).await.0, status, "{path}");
    }
    assert_eq!(post(&node, "/leases/a/renew", &lease).await.0, 200);
}
