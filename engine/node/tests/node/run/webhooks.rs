//! Webhooks that come in while their signing secret changes.

use std::collections::BTreeMap;

use kit::provider::{Provider, Reply};
use parking_lot::Mutex;
use serde_json::json;

use super::*;

/// The time between two webhooks.
const EVERY: Duration = Duration::from_millis(20);

#[tokio::test]
async fn signing_secret_rotated_under_load_loses_no_webhook() {
    let env = Env::system();
    let fleet = engine::embedded().lease_ttl(Duration::from_secs(15)).await.unwrap();
    let provider = Provider::start(|_| Reply::Says("done".to_owned())).await;
    let home = tempfile::tempdir().unwrap();
    let nodes = seats::start_two_nodes(&fleet.embedded_url().unwrap(), home.path()).await;
    let apply = async |shop: Value| {
        let document = json!({
            "name": "Acme",
            "providers": {"p": {"base_url": provider.url, "model": "m", "api_keys": ["k"]}},
            "roles": {"alpha": {}},
            "integrations": {"shop": shop},
        });
        let (exit, output) = nodes[0].config(&["apply", "-", "--wait"], &document.to_string()).await;
        assert_eq!(exit, 0, "{output}");
    };
    for (name, value) in [("HOOK_1", "old"), ("HOOK_2", "new")] {
        assert_eq!(nodes[1].crewlet(&["secrets", "set", name], value).await.0, 0);
    }
    apply(json!({"seat": "alpha", "signing_secret": "${HOOK_1}"})).await;

    let (secret, sent) = (Mutex::new("old"), Mutex::new(0_usize));
    let post = async |nth: usize, body: String, secret: &str| {
        let node = &nodes[nth % nodes.len()];
        let signature = crewlet_agents::inbox::signature::sign(secret, &body);
        let request = node.http.post(format!("{}/webhooks/shop", node.url)).header("X-Signature", signature);
        assert_eq!(request.body(body).send().await.unwrap().status(), 202);
    };
    let load = async {
        loop {
            let nth = *sent.lock();
            let signs = *secret.lock();
            post(nth, format!("order {nth};"), signs).await;
            *sent.lock() += 1;
            if nth % 50 == 0 {
                post(nth, format!("forged {nth};"), "guessed").await;
            }
            env.sleep(EVERY).await;
        }
    };
    let until_sent = async |more: usize| {
        let all = *sent.lock() + more;
        while *sent.lock() < all {
            env.sleep(EVERY).await;
        }
    };
    let rotate = async {
        until_sent(100).await;
        let until = env.wall() + jiff::SignedDuration::from_hours(1);
        let previous = json!({"secret": "${HOOK_1}", "until": until});
        apply(json!({"seat": "alpha", "signing_secret": "${HOOK_2}", "previous_signing_secret": previous})).await;
        until_sent(50).await;
        *secret.lock() = "new";
        until_sent(50).await;
    };
    tokio::select! {
        () = load => unreachable!("it never ends"),
        () = rotate => {}
    }

    // The node may also have stored the webhook that was in flight at the end.
    let sent = *sent.lock();
    let handled = || {
        let mut handled = BTreeMap::new();
        for request in provider.requests() {
            for order in request.last().lines().filter(|line| line.ends_with(';')) {
                *handled.entry(order.to_owned()).or_insert(0) += 1;
            }
        }
        handled
    };
    let orders: BTreeMap<String, i32> = (0..sent).map(|nth| (format!("order {nth};"), 1)).collect();
    let by = env.now() + Duration::from_secs(60);
    while !orders.keys().all(|order| handled().contains_key(order)) {
        assert!(env.now() < by, "{sent} sent, {} handled\n{}", handled().len(), nodes[0].read("log"));
        env.sleep(EVERY).await;
    }
    let mut handled = handled();
    handled.remove(&format!("order {sent};"));
    assert_eq!(handled, orders, "each in one turn, and no forged one");
}
