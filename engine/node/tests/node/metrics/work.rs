//! The metrics follow a node's turns, its providers, its webhooks and its drain.

use kit::provider::{Provider, Reply};
use tokio::io::AsyncWriteExt;
use tokio::net::TcpStream;

use super::*;

/// How many webhooks a node reads at once.
const WEBHOOKS_MAX: usize = 64;

async fn send(node: &Node, seat: &str, text: &'static str) {
    let request = node.http.post(format!("{}/seats/{seat}/messages", node.url)).bearer_auth(&node.token);
    assert_eq!(request.body(text).send().await.unwrap().status(), 202);
}

#[tokio::test]
async fn turn_counts_while_it_runs_and_a_drain_ends_with_no_seat() {
    let provider = Provider::start(|request| match request.last().contains("hang") {
        true => Reply::Silent,
        false => Reply::Says("yes".to_owned()),
    })
    .await;
    let dir = tempfile::tempdir().unwrap();
    let mut fleet = in_memory(dir.path());
    fleet.files[0]["node"] = json!({"id": "n1", "max_concurrent": 7, "drain_seconds": 1});
    let node = fleet.start_all().await.remove(0);
    let mut document = company(&provider.url, 2);
    document["mcp_servers"] = json!({"broken": {"command": "false"}});
    node.apply(&document).await;
    shows(&node, &[("mcp_servers{state=\"failed\"}", 1), ("mcp_servers{state=\"running\"}", 0)]).await;
    node.apply(&company(&provider.url, 2)).await;
    shows(&node, &[("seats_held", 2), ("turns_max", 7), ("config_applies_total{result=\"ok\"}", 2)]).await;

    send(&node, "s0", "hello").await;
    let done = [("turns_total{outcome=\"done\"}", 1), ("turn_seconds_count", 1), ("turn_tokens_total", 101)];
    shows(&node, &done).await;
    send(&node, "s1", "hang").await;
    shows(&node, &[("turns_running", 1), ("draining", 0), ("mcp_servers{state=\"failed\"}", 0)]).await;

    node.signal(Signal::TERM);
    let drained = [("draining", 1), ("ready", 0), ("seats_held", 0), ("turns_running", 0)];
    shows(&node, &drained).await;
    shows(&node, &[("turns_total{outcome=\"fenced\"}", 1), ("turns_total{outcome=\"done\"}", 1)]).await;
}

#[tokio::test]
async fn provider_fault_counts_for_its_owner_and_a_wrong_model_shows_until_it_is_corrected() {
    let provider = Provider::start(|request| match request.last() {
        _ if request.key == "revoked" => Reply::Fails(401, "Invalid API Key".to_owned()),
        _ if request.body["model"] == "typo" => Reply::Fails(404, "The model `typo` does not exist".to_owned()),
        text if text.contains("invalid") => Reply::Fails(400, "this input is invalid".to_owned()),
        text if text.contains("away") => Reply::Fails(503, "overloaded".to_owned()),
        _ => Reply::Says("yes".to_owned()),
    })
    .await;
    let dir = tempfile::tempdir().unwrap();
    let node = in_memory(dir.path()).start_all().await.remove(0);
    let (mut document, blocked) = (company(&provider.url, 3), "seats_waiting{reason=\"configuration\"}");
    let faults =
        |samples: &Samples, owner: &str| samples[&format!("crewlet_provider_faults_total{{owner=\"{owner}\"}}")];
    document["providers"]["p"] = json!({"base_url": provider.url, "model": "typo", "api_keys": ["revoked", "good"]});
    node.apply(&document).await;
    send(&node, "s0", "hello").await;
    let cooling = [(blocked, 1), ("provider_keys_cooling", 1), ("provider_faults_total{owner=\"key\"}", 1)];
    shows(&node, &cooling).await;
    let mut samples = scrape(&node).await;
    // The seat tries again, and stays visible meanwhile.
    let (first, by) = (faults(&samples, "configuration"), node.env.now() + ROUTED);
    while faults(&samples, "configuration") <= first {
        samples = scrape(&node).await;
        assert!(samples[&format!("crewlet_{blocked}")] > 0.0 && node.env.now() < by);
        node.env.sleep(Duration::from_millis(20)).await;
    }

    document["providers"]["p"] = json!({"base_url": provider.url, "model": "m", "api_keys": ["good"]});
    node.apply(&document).await;
    let corrected = [(blocked, 0), ("provider_keys_cooling", 0), ("turns_total{outcome=\"done\"}", 1)];
    let samples = shows(&node, &corrected).await;
    assert!(faults(&samples, "request") + faults(&samples, "outage") < 1.0);
    send(&node, "s1", "away").await;
    shows(&node, &[("seats_waiting{reason=\"outage\"}", 1)]).await;
    // A scrape reads the counters before the gauges.
    let samples = scrape(&node).await;
    assert!(faults(&samples, "outage") > 0.0 && faults(&samples, "request") < 1.0);
    let (exit, told) = node.crewlet(&["seats", "send", "s2", "invalid", "--wait"], "").await;
    assert!(exit == 24 && faults(&scrape(&node).await, "request") > 0.0, "{told}");
}

#[tokio::test]
async fn failed_apply_shows_until_another_revision_is_applied() {
    let dir = tempfile::tempdir().unwrap();
    let node = in_memory(dir.path()).start_all().await.remove(0);
    let mut document = company("http://127.0.0.1:1", 1);
    node.apply(&document).await;
    document["providers"]["p"]["api_keys"] = json!(["${NOT_SET_ANYWHERE}"]);
    node.config(&["apply", "-", "--force"], &document.to_string()).await;
    let samples = shows(&node, &[("config_apply_failed", 1), ("posture{posture=\"isolated\"}", 1)]).await;
    assert!(samples["crewlet_config_epoch"] < samples["crewlet_config_target_epoch"]);

    node.apply(&company("http://127.0.0.1:1", 2)).await;
    let samples = shows(&node, &[("config_apply_failed", 0), ("posture{posture=\"serve\"}", 1)]).await;
    assert!(samples["crewlet_config_epoch"] >= samples["crewlet_config_target_epoch"]);
    assert!(samples["crewlet_config_applies_total{result=\"error\"}"] > 0.0);
}

#[tokio::test]
async fn each_refused_webhook_counts_once_for_its_reason() {
    let dir = tempfile::tempdir().unwrap();
    let node = in_memory(dir.path()).start_all().await.remove(0);
    let mut counted = 0.0;
    let mut refused = async |name: &str, (header, value): (&str, &str), body: Vec<u8>, status: u16, reason: &str| {
        let request = node.http.post(format!("{}/webhooks/{name}", node.url)).timeout(ROUTED);
        assert_eq!(request.header(header, value).body(body).send().await.unwrap().status(), status, "{reason}");
        let own = format!("webhooks_refused_total{{reason=\"{reason}\"}}");
        // Two requests have a bad signature.
        let samples = shows(&node, &[(&own, if status == 202 { 2 } else { 1 })]).await;
        counted += 1.0;
        let all = samples.iter().filter(|(series, _)| series.contains("webhooks_refused")).map(|(_, count)| count);
        assert_eq!(all.sum::<f64>().to_bits(), f64::to_bits(counted), "{reason}");
    };
    let wrong = format!("sha256={}", "0".repeat(64));
    let (signed, body) = (("X-Signature", &*wrong), || b"order".to_vec());
    refused("shop", signed, body(), 503, "unavailable").await;
    let mut document = company("http://127.0.0.1:1", 1);
    document["integrations"] = json!({"shop": {"seat": "s0", "signing_secret": "a secret"}});
    node.apply(&document).await;

    refused("other", signed, body(), 404, "unknown_integration").await;
    refused("shop", ("X-Other", "a"), body(), 401, "signature").await;
    refused("shop", signed, body(), 202, "signature").await;
    refused("shop", ("Authorization", "Bearer wrong"), body(), 401, "token").await;
    refused("shop", ("X-Signature", &"0".repeat(2000)), body(), 400, "header").await;
    refused("shop", signed, vec![0x1f, 0x8b, 8, 0], 400, "body").await;
    refused("shop", ("Content-Length", "99000000"), Vec::new(), 413, "too_large").await;

    // Senders that never end their bodies take every place.
    let mut senders = Vec::new();
    for _ in 0..WEBHOOKS_MAX {
        let mut sender = TcpStream::connect(node.url.trim_start_matches("http://")).await.unwrap();
        let head = "POST /webhooks/shop HTTP/1.1\r\nHost: a\r\nContent-Length: 9\r\nExpect: 100-continue\r\n\r\n";
        sender.write_all(head.as_bytes()).await.unwrap();
        // The node asks for the body once the request has its place.
        sender.peek(&mut [0]).await.unwrap();
        senders.push(sender);
    }
    refused("shop", signed, body(), 503, "busy").await;
}
