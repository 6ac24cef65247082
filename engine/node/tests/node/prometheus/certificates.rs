//! Certificates of two minutes under traffic, with the alerts as they are shipped.

use std::cell::Cell;
use std::time::Duration;

use kit::provider::{Provider, Reply};
use kit::{Node, ROUTED};
use serde_json::json;

use super::server::Prometheus;
use super::shipped;
use crate::unattended::Made;

/// Sends a message once, and expects its reply.
async fn ask(node: &Node, id: usize) {
    let request = node.http.post(format!("{}/seats/ada/messages", node.url)).bearer_auth(&node.token);
    let sent = request.json(&json!({"id": id.to_string(), "text": "Hello"})).send().await.unwrap();
    assert_eq!(sent.status(), 202, "{:?}", sent.text().await);
    let (_, reply) = node.get(&format!("/seats/ada/messages/{id}?wait=20")).await.unwrap();
    assert_eq!(reply["outcome"]["reply"], "yes", "{reply}");
}

#[tokio::test]
#[ignore = "needs Prometheus: .ci/alerts installs it"]
async fn renewal_and_rotation_fail_no_message_and_an_expiry_fires_its_alert_first() {
    let (made, provider) = (Made::new("2m").await, Provider::start(|_| Reply::Says("yes".to_owned())).await);
    let nodes = made.start_all(&provider.url).await;
    let prometheus =
        Prometheus::start(made.dir.path(), &nodes, &shipped::read("dashboards/prometheus/alerts.yml")).await;
    let is_over = Cell::new(false);
    let traffic = async {
        for id in (0..).take_while(|_| !is_over.get()) {
            ask(&nodes[id % 3], id).await;
            nodes[0].env.sleep(Duration::from_millis(200)).await;
        }
    };
    let upkeep = async {
        made.renew(&nodes, "2m").await;
        made.rotate_keys(&nodes).await;
        let firing = "ALERTS{alertname='CrewletCertificate',alertstate='firing',kind='certificate_expiring'}";
        prometheus.until_data(&format!("count({firing}) == 3 and min(crewlet_certificate_expiry_seconds) > 0")).await;
        prometheus
            .until_data("max(crewlet_backup_interval_seconds) > max(crewlet_fleet_last_backup_age_seconds)")
            .await;
        is_over.set(true);
    };
    tokio::join!(traffic, upkeep);
    println!("{} messages", provider.requests().len());
    for node in &nodes {
        node.wait(ROUTED).until("they expire", async || node.read("log").contains("certificate_invalid")).await;
        assert_eq!(crate::faults::means::brokers(node).len(), 1);
    }
}
