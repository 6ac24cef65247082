//! The shipped alerts and boards, in a real Prometheus that scrapes three real nodes. `.ci/alerts` installs it.
#![cfg(target_os = "linux")]

mod certificates;
mod pool;
mod server;
pub(crate) mod shipped;

use std::path::Path;
use std::time::Duration;

use axum::http::StatusCode;
use axum::routing::post;
use axum::{Json, Router};
use engine::tasks::{self, Task};
use kit::{Fleet, Node, ROUTED};
use rustix::process::Signal;
use serde_json::{Map, Value, json};
use server::{Prometheus, promtool};
use tokio::net::TcpListener;

use crate::faults::means::{brokers, limit_files};

const BLOCKED: &str = "CrewletSeatsBlocked";
const BUDGET: &str = "CrewletBudgetNearlySpent";
const DISK: &str = "CrewletDiskFault";
const QUORUM: &str = "CrewletNoQuorum";

/// The trial's only change to the rules: `for` and `keep_firing_for` of the four alerts that it provokes.
const SHORTENED: ([&str; 4], &str) = ([BLOCKED, BUDGET, DISK, QUORUM], "4s");

/// What the provider charges for an answer.
const TOKENS: u64 = 1000;
const AMPLE: u64 = 1000 * TOKENS;

/// Starts a provider that has the models `small` and `large`, and returns its URL.
async fn provider() -> (String, Task<()>) {
    let answer = |Json(request): Json<Value>| async move {
        if request["model"] == "small" || request["model"] == "large" {
            let choice = json!({"message": {"role": "assistant", "content": "Done."}, "finish_reason": "stop"});
            (StatusCode::OK, Json(json!({"choices": [choice], "usage": {"total_tokens": TOKENS}})))
        } else {
            let error = json!({"code": "model_not_found", "message": "The model does not exist."});
            (StatusCode::NOT_FOUND, Json(json!({"error": error})))
        }
    };
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = format!("http://{}", listener.local_addr().unwrap());
    let routes = Router::new().route("/chat/completions", post(answer));
    (url, tasks::spawn(async move { axum::serve(listener, routes).await.unwrap() }))
}

struct Trial {
    nodes: Vec<Node>,
    provider: String,
    prometheus: Prometheus,
}

impl Trial {
    async fn run(&self, args: &[&str], input: &str) {
        self.nodes[0].succeeds(args, input).await;
    }

    async fn activate(&self, model: &str, seats: usize, ceiling: u64) {
        let roles: Map<_, _> = (0..seats).map(|seat| (format!("s{seat}"), json!({}))).collect();
        let providers = json!({"main": {"base_url": self.provider, "model": model, "api_keys": ["k"]}});
        let company = json!({"name": "Acme", "budget": {"month": ceiling}, "providers": providers, "roles": roles});
        self.run(&["config", "apply", "-", "--wait"], &company.to_string()).await;
    }

    /// Sends a seat its only message. The id makes a repeated request harmless.
    async fn send(&self, seat: &str) {
        let (Node { env, http, .. }, testbed::Node { url, token, .. }) = (&self.nodes[0], &*self.nodes[0]);
        let by = env.now() + ROUTED;
        loop {
            let request = http.post(format!("{url}/seats/{seat}/messages")).bearer_auth(token);
            match request.json(&json!({"id": "m", "text": "Hello"})).send().await {
                Ok(reply) if reply.status().is_success() => return,
                other => assert!(env.now() < by, "{other:?}"),
            }
            env.sleep(Duration::from_millis(250)).await;
        }
    }

    async fn ask(&self, seat: &str) {
        self.send(seat).await;
        self.run(&["seats", "show", seat, "m", "--wait"], "").await;
    }

    async fn pages_pass_promtool(&self) {
        for node in &self.nodes {
            let page = node.http.get(format!("{}/metrics", node.url)).send().await.unwrap().text().await.unwrap();
            assert!(page.contains("\ncrewlet_store_operations_total{"), "{page}");
            promtool(&["check", "metrics"], &page).await;
        }
    }

    /// Another model and five times the seats, with a message before and after.
    async fn healthy_rollout_fires_none(&self) {
        self.activate("small", 6, AMPLE).await;
        self.ask("s0").await;
        self.prometheus.until_data("max(crewlet_fleet_seats_held) == 6").await;
        self.activate("large", 30, AMPLE).await;
        self.ask("s29").await;
        self.prometheus.until_data("max(crewlet_fleet_seats_held) == 30").await;
        // New seats lack a holder for a moment. The deadline of this wait is shorter than each `for` that is unchanged.
        self.prometheus.until_alerts(&[], &[]).await;
        self.prometheus.have_fired(&[]).await;
        let pending = self.prometheus.have_been_pending().await;
        assert!(!pending.iter().any(|alert| SHORTENED.0.contains(&alert.as_str())), "{pending:?}");
    }

    async fn wrong_model_fires_until_it_is_corrected(&self) {
        self.activate("lagre", 30, AMPLE).await;
        for seat in ["s1", "s2", "s3"] {
            self.send(seat).await;
        }
        let alerts = self.prometheus.until_alerts(&[BLOCKED], &[]).await;
        assert_eq!(alerts[0]["labels"]["reason"], "configuration");
        self.activate("large", 30, AMPLE).await;
        self.prometheus.until_alerts(&[], &[]).await;
    }

    /// The phases before have spent five answers. One more brings the spend to 96% of the new ceiling.
    async fn nearly_spent_budget_fires(&self) {
        let spent = format!("max(crewlet_fleet_budget_spent_tokens{{period='month'}}) >= {}", 5 * TOKENS);
        let spent: u64 = self.prometheus.until_data(&spent).await.parse().unwrap();
        self.activate("large", 30, (spent + TOKENS) * 100 / 96).await;
        self.ask("s4").await;
        let alerts = self.prometheus.until_alerts(&[BUDGET], &[]).await;
        let description = alerts[0]["annotations"]["description"].as_str().unwrap();
        assert!(description.starts_with("crewlet has spent 96") && description.ends_with("month."), "{description}");
    }

    /// It runs while an alert fires and a ceiling is set, because two panels show those.
    async fn every_query_of_the_boards_returns_data(&self) {
        for board in shipped::boards() {
            for query in shipped::variable_queries(&board).into_iter().chain(shipped::panel_queries(&board)) {
                self.prometheus.until_data(&shipped::filled(&query)).await;
            }
        }
    }

    /// The node's own limit fails its trial write, so the broker stays down as on a disk that stays full.
    async fn full_disk_fires(&self) {
        let node = &self.nodes[2];
        limit_files(node.pid().unwrap(), Some((1 << 20) - 1));
        limit_files(*brokers(node).last().unwrap(), Some(1));
        // The unknown answers of the election stay in that alert's window for two minutes.
        let alerts = self.prometheus.until_alerts(&[DISK], &["CrewletStoreUnreliable"]).await;
        assert_eq!(format!("http://{}", alerts[0]["labels"]["instance"].as_str().unwrap()), node.url);
    }

    async fn lost_quorum_fires(&mut self) {
        for mut node in self.nodes.drain(1..) {
            node.signal(Signal::KILL);
            node.ended().await;
        }
        // The last fault of the disk stays in that alert's window for a minute.
        self.prometheus.until_alerts(&[QUORUM], &[DISK]).await;
    }
}

async fn three_nodes(dir: &Path) -> Vec<Node> {
    let mut fleet = Fleet::new(dir, 3);
    for file in &mut fleet.files {
        file["coordination"] = json!({"lease_ttl_seconds": 15});
    }
    let nodes = fleet.start_all().await;
    for node in &nodes {
        node.until("it has no fault", ROUTED, |health| health["faults"] == json!([])).await;
    }
    nodes
}

#[tokio::test]
#[ignore = "needs Prometheus: .ci/alerts installs it"]
async fn four_faults_fire_one_alert_each_and_a_healthy_rollout_fires_none() {
    let dir = tempfile::tempdir().unwrap();
    let (provider, _serving) = provider().await;
    let nodes = three_nodes(dir.path()).await;
    let prometheus = Prometheus::start(dir.path(), &nodes, &shipped::rules_with_waits(&SHORTENED.0, SHORTENED.1)).await;
    let mut trial = Trial { nodes, provider, prometheus };

    trial.pages_pass_promtool().await;
    trial.healthy_rollout_fires_none().await;
    trial.wrong_model_fires_until_it_is_corrected().await;
    trial.prometheus.have_fired(&[BLOCKED]).await;

    trial.nearly_spent_budget_fires().await;
    trial.run(&["backup", dir.path().join("backup").to_str().unwrap()], "").await;
    trial.prometheus.until_data("crewlet_fleet_last_backup_age_seconds < +Inf").await;
    trial.every_query_of_the_boards_returns_data().await;
    trial.pages_pass_promtool().await;
    trial.activate("large", 30, AMPLE).await;
    trial.prometheus.until_alerts(&[], &[]).await;
    trial.prometheus.have_fired(&[BUDGET, BLOCKED]).await;

    trial.full_disk_fires().await;
    trial.prometheus.have_fired(&[BUDGET, DISK, BLOCKED]).await;

    trial.lost_quorum_fires().await;
    trial.pages_pass_promtool().await;
    trial.prometheus.have_fired(&[BUDGET, DISK, QUORUM, BLOCKED]).await;
}
