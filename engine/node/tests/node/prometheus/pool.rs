//! Three members that are scraped, and six client nodes that are not. Only those hold seats.

use kit::provider::{Provider, Reply};

use super::*;
use crate::CREWLET;

const DEAD_LETTERS: &str = "CrewletDeadLetters";
const LATE: &str = "CrewletDeliveriesLate";
const ROLLOUT: &str = "CrewletRolloutFailed";
const UNHELD: &str = "CrewletSeatsUnheld";

fn company(provider: &Provider, key: &str, slow_seat: &Value) -> String {
    let providers = json!({"main": {"base_url": provider.url, "model": "m", "api_keys": [key]}});
    json!({"name": "Acme", "providers": providers, "roles": {"ada": {}, "bob": slow_seat}}).to_string()
}

#[tokio::test]
#[ignore = "needs Prometheus: .ci/alerts installs it"]
async fn causes_on_client_nodes_fire_the_alerts_about_seats_rollouts_and_dead_letters() {
    let dir = tempfile::tempdir().unwrap();
    let provider = Provider::start(|request| match request.last() {
        _ if request.key == "revoked" => Reply::Fails(401, "Incorrect API key".into()),
        text if text.ends_with("rejected") => Reply::Fails(400, "no".into()),
        // A blocked seat counts as blocked until its next answer, so the last key must get one.
        text if text.ends_with("slow") && request.key != "repaired" => Reply::Silent,
        _ => Reply::Says("yes".into()),
    })
    .await;
    let mut fleet = Fleet::with_client_port(dir.path(), CREWLET).await;
    fleet.set(&json!({"node": {"roles": ["ingress", "data"]}, "coordination": {"lease_ttl_seconds": 15}}));
    // These three have an API, so they could take the duty of the gauges. They start first.
    let with_api = [(); 3].map(|()| fleet.add_client().unwrap());
    let mut clients = Vec::from(with_api.map(|index| fleet.start(index, &[])));
    clients.extend(["a", "b", "c"].map(|name| crate::client_nodes::bare_client(&fleet, name)));
    let members = [0, 1, 2].map(|index| fleet.start(index, &[("ONLY_ON_MEMBERS", "k")]));
    let waits = [BLOCKED, DEAD_LETTERS, LATE, ROLLOUT, UNHELD];
    let rules = shipped::rules_with_waits(&waits, "4s").replace("> 15 * 60", "> 5");
    let prometheus = Prometheus::start(dir.path(), &members, &rules).await;
    let apply = async |key: &str, slow_seat: Value| {
        members[0].succeeds(&["config", "apply", "-", "--force"], &company(&provider, key, &slow_seat)).await;
    };
    let send = async |seat: &str, text: &str| members[0].succeeds(&["seats", "send", seat, text], "").await;
    // A cause can raise other alerts for a moment, with such short waits.
    let fires = async |alert: &str| {
        prometheus.until_data(&format!("ALERTS{{alertname='{alert}', alertstate='firing'}}")).await;
    };

    apply("k", json!({})).await;
    prometheus.until_data("crewlet_fleet_posture_nodes{posture='serve'} == 9").await;
    prometheus.until_data("crewlet_fleet_seats_held == 2").await;
    prometheus.until_alerts(&[], &[]).await;

    send("ada", "rejected").await;
    send("bob", "slow").await;
    fires(DEAD_LETTERS).await;
    fires(LATE).await;

    apply("revoked", json!({})).await;
    send("ada", "blocked").await;
    fires(BLOCKED).await;
    prometheus.until_data("crewlet_fleet_seats_waiting{reason='keys'} >= 1").await;

    apply("${ONLY_ON_MEMBERS}", json!({})).await;
    fires(ROLLOUT).await;
    prometheus.until_data("sum(crewlet_fleet_posture_nodes{posture=~'shed|stuck'}) == 6").await;

    apply("repaired", json!({"placement": {"node": "n4"}})).await;
    prometheus.until_data("crewlet_fleet_posture_nodes{posture='serve'} == 9").await;
    prometheus.until_alerts(&[DEAD_LETTERS], &[LATE, "CrewletFault"]).await;
    clients[0].kill(&members[0].env).await.unwrap();
    fires(UNHELD).await;
}
