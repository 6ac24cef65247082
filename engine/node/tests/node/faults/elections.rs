//! Real nodes whose buckets lose their leader.

use std::collections::BTreeSet;

use crewlet_state::fleet_store::FleetStore;
use kit::provider::{Provider, Reply};
use reqwest::Method;

use super::*;

/// The buckets of a message, a lease and a charge.
const USED: [&str; 6] = ["inbox", "ledger", "duties", "epochs", "budgets", "config"];

/// Sends one request, and waits as long as the node does.
pub(super) async fn ask(node: &Node, method: Method, path: &str, body: Value) -> (u16, Value) {
    let request = node.http.request(method, format!("{}{path}", node.url)).bearer_auth(&node.token).timeout(ROUTED);
    let reply = if body.is_null() { request } else { request.json(&body) }.send().await.unwrap();
    (reply.status().as_u16(), reply.json().await.unwrap())
}

/// Activates a company whose seat `ada` answers, and waits until every node serves it.
pub(super) async fn answering(nodes: &[Node]) -> Provider {
    let provider = Provider::start(|_| Reply::Says("done".to_owned())).await;
    let main = json!({"base_url": provider.url, "model": "m", "api_keys": ["k"]});
    let company = json!({"name": "Acme", "providers": {"main": main}, "roles": {"ada": {}}}).to_string();
    nodes[0].succeeds(&["config", "apply", "-", "--force"], &company).await;
    for node in nodes {
        node.until("it has the company", ROUTED, |health| health["applied_epoch"].is_u64()).await;
    }
    answers(&nodes[0]).await;
    provider
}

pub(super) async fn answers(node: &Node) {
    node.succeeds(&["seats", "send", "ada", "hello", "--wait"], "").await;
}

/// Makes the broker of `leader` lead these buckets.
pub(super) async fn lead(leader: &Node, buckets: &[&str]) {
    for bucket in buckets {
        leader.eventually(async || leader.try_lead(bucket).await.map_err(|error| error.to_string())).await;
    }
}

/// Sends a message, acquires a lease and charges a token, each once. A 503 may come only after the node has waited.
async fn calls_wait(node: &Node, id: &str) -> bool {
    let call = async |path: &str, body: Value| {
        let sent = node.env.now();
        let (status, reply) = ask(node, Method::POST, path, body).await;
        // A split vote can outlast any wait.
        assert!(
            status < 300 || status == 503 && node.env.now().since(sent) >= Duration::from_secs(10),
            "{path}: {reply}"
        );
        status < 300
    };
    let lease = format!("/leases/{id}/acquire");
    let message = call("/seats/ada/messages", json!({"id": id, "text": id}));
    tokio::join!(message, call(&lease, json!({})), call("/budgets/charge", json!({"id": id, "tokens": 1})))
        == (true, true, true)
}

#[tokio::test(flavor = "multi_thread")]
async fn cut_off_leader_says_unknown_and_the_others_wait_through_its_loss_and_its_return() {
    let dir = tempfile::tempdir().unwrap();
    let mut fleet = fleet(dir.path(), 3, 45);
    let network = fleet.network();
    let nodes = fleet.start_all().await;
    let _provider = answering(&nodes).await;
    lead(&nodes[2], &USED).await;
    let absent = async || {
        let id = ask(&nodes[2], Method::GET, "/seats/ada/messages/cut", Value::Null);
        let (id, seat) = tokio::join!(id, ask(&nodes[2], Method::POST, "/seats/bob/messages", json!({"text": "x"})));
        [id.0, seat.0]
    };
    assert_eq!(absent().await, [404; 2]);

    network.cut(&[Cut::silent(&["n3"])]);
    assert_eq!(tokio::join!(absent(), calls_wait(&nodes[0], "cut")).0, [503; 2]);
    // By then its brokers have begun elections, and their return deposes the others' leaders.
    nodes[2].logged("presence_lost", 1).await;
    network.cut(&[Cut::closed(&["n3"])]);
    network.heal_all();
    let mut ids = (0..).map(|number| format!("back-{number}"));
    let is_back = async || {
        calls_wait(&nodes[0], &ids.next().unwrap()).await
            && nodes[2].get("/health").await.is_some_and(|(_, health)| health["status"] == "ok")
    };
    nodes[0].wait(ROUTED).every_ms(500).until("n3 is back", is_back).await;
}

/// The files of three members, of which only n1 holds seats.
pub(super) fn seats_on_the_first(dir: &Path, lease_ttl: u64) -> Fleet {
    let mut fleet = fleet(dir, 3, lease_ttl);
    fleet.files[1..].iter_mut().for_each(|file| file["node"]["roles"] = json!(["data"]));
    fleet
}

pub(super) fn tokens(node: &Node) -> Vec<u64> {
    let log = node.read("log");
    log.lines()
        .filter(|line| line.contains("seat_claimed"))
        .map(|line| line.rsplit('=').next().unwrap().parse().unwrap())
        .collect()
}

/// The TTL is three times what the test waits for an answer.
#[tokio::test(flavor = "multi_thread")]
async fn node_that_restarts_after_a_kill_takes_its_seat_back_with_a_new_token() {
    let dir = tempfile::tempdir().unwrap();
    let fleet = seats_on_the_first(dir.path(), 3 * kit::SOON.as_secs());
    let mut nodes = fleet.start_all().await;
    let _provider = answering(&nodes).await;
    end(&mut nodes[0], Signal::KILL).await;
    nodes[0] = fleet.start(0, &[]);
    nodes[0].logged("seat_claimed", 2).await;
    answers(&nodes[1]).await;
    let tokens = tokens(&nodes[0]);
    assert!(matches!(tokens[..], [first, second] if first < second), "{tokens:?}");
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: twenty elections"]
async fn twenty_frozen_leaders_end_no_seat_with_the_least_sound_ttl() {
    tokio::join!(Box::pin(twenty_frozen_leaders(None)), Box::pin(twenty_frozen_leaders(Some(80))));
}

async fn twenty_frozen_leaders(seat_ttl: Option<u64>) {
    let (dir, ttl) = (tempfile::tempdir().unwrap(), coordproto::lease::SOUND_TTL_MIN);
    let mut fleet = seats_on_the_first(dir.path(), ttl.as_secs());
    if let Some(seconds) = seat_ttl {
        fleet.files[0]["coordination"]["seat_ttl_seconds"] = seconds.into();
    }
    let nodes = fleet.start_all().await;
    nodes[0].logged("seats_bound", seat_ttl.iter().len()).await;
    let (_provider, env) = (answering(&nodes).await, &nodes[0].env);
    for leader in nodes[1..].iter().cycle().take(20) {
        lead(leader, &["leases", "epochs"]).await;
        env.sleep(env.jitter(ttl / 3)).await;
        process::signal(brokers(leader)[0], Signal::STOP).unwrap();
        env.sleep(ttl).await;
        process::signal(brokers(leader)[0], Signal::CONT).unwrap();
        assert!(!nodes[0].read("log").contains("seat_lease_lost"), "{}", nodes[0].read("log"));
    }
    answers(&nodes[0]).await;
    assert_eq!(tokens(&nodes[0]).len(), 1);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: the cluster must be sound for two minutes"]
async fn sound_cluster_gathers_its_leaders_on_one_member() {
    let dir = tempfile::tempdir().unwrap();
    let nodes = fleet(dir.path(), 3, 45).start_all().await;
    lead(&nodes[0], &["leases"]).await;
    lead(&nodes[1], &USED).await;
    let client = FleetStore::connect(engine::connect(means::broker_url(&nodes[0]))).await.unwrap();
    let gathered = async || {
        let buckets = client.nats().unwrap().replicas().await.map_err(|unknown| unknown.to_string())?;
        let leaders = BTreeSet::from_iter(buckets.iter().map(|(_, replicas)| &*replicas[0].name));
        if leaders == ["n1"].into() { Ok(()) } else { Err(format!("{leaders:?}")) }
    };
    nodes[1].wait(ROUTED * 3).every_ms(1000).get(gathered).await;
}
