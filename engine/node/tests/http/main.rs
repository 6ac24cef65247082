//! The node's API over real connections, and the command line that uses it. The store is in memory.
#![expect(clippy::unwrap_used, reason = "a test that meets an error ends with it")]

mod cli;
mod config;
mod deliveries;
mod documents;
mod flags;
mod fuzz;
mod limits;
mod messages;
mod mistakes;
mod offline;
mod operate;
mod pauses;
mod plans;
mod secrets;

use std::sync::Arc;
use std::time::Duration;

use crewlet::control::{self, Control, Dependencies};
use crewlet::http::auth::Tokens;
use crewlet::http::{Api, Options, metrics, server};
use crewlet_state::applied::{Applied, Runtime};
use crewlet_state::database::Database;
use crewlet_state::fleet_store::{FleetStore, NodeStore};
use crewlet_state::seal::{Key, Keyring};
use crewlet_state::stage::{Part, Stage, Step};
use engine::env::Env;
use engine::store::memory::MemoryStore;
use engine::tasks::{self, Task};
use engine::{Acquire, Lease};
use kit::Wait;
use reqwest::{Client, Method, RequestBuilder, StatusCode};
use serde_json::{Value, json};
use tempfile::TempDir;
use tokio::net::TcpListener;

const TOKEN: &str = "TOK_OPERATOR_1";

/// A node that serves its API.
struct Served {
    env: Env,
    url: String,
    http: Client,
    api: Api,
    control: Control,
    store: FleetStore,
    _running: (Task<()>, Task<()>),
    _presence: Lease<NodeStore>,
    _dir: TempDir,
}

/// Refuses every company with the name `bad`, and never ends with one whose name begins with `slow`.
struct NoBad;

impl Part for NoBad {
    fn stage(&self) -> Stage {
        Stage::Tools
    }

    fn apply<'a>(&'a self, next: &'a Arc<Applied>) -> Step<'a> {
        Box::pin(async move {
            match &*next.company.name {
                "bad" => Err(vec!["this company is bad".to_owned()]),
                slow if slow.starts_with("slow") => std::future::pending().await,
                _ => Ok(()),
            }
        })
    }
}

impl Served {
    async fn start() -> Served {
        Served::with(true).await
    }

    async fn with(ingress: bool) -> Served {
        let env = Env::system();
        let _installed = engine::broker::crypto_provider().install_default();
        let options =
            Options { node: "n1".into(), tokens: Tokens::new([("ada", TOKEN)]), anonymous_read: true, ingress };
        let api = Api::new(env.clone(), options, metrics::install());
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let url = format!("http://{}", listener.local_addr().unwrap());
        let mut options = server::ServeOptions::default();
        options.headers_within = Duration::from_millis(500);
        let serve = server::serve(env.clone(), listener, api.router(), std::future::pending(), options);
        let serving = tasks::spawn(serve);

        let options = engine::coordination::CoordinationOptions {
            node: Some("n1".into()),
            prefix: "t".into(),
            replicas: 1,
            lease_ttl: Duration::from_secs(45),
        };
        let store = FleetStore::open(env.clone(), &MemoryStore::new(env.clone()), options).await.unwrap();
        let version = nodeproto::company::VERSION;
        let about = json!({"roles": ["seats"], "key_ids": ["k1"], "brokers": ["n1"], "company_version": version});
        let Acquire::Held(presence) = store.announce(about).await.unwrap() else {
            panic!("the node is alone");
        };
        let dir = tempfile::tempdir().unwrap();
        let local = Database::open(&dir.path().join("node.db"), env.clone()).await.unwrap();
        let material = base64_simd::STANDARD.encode_to_string([7; 32]).into();
        let keyring = Keyring::new(&[Key { id: "k1".into(), material }], None).unwrap();
        let deps =
            Dependencies { env: env.clone(), fleet_store: store.clone(), local, keyring, runtime: Runtime::default() };
        let options = control::Options { parts: vec![Box::new(NoBad)], ..control::Options::new("n1") };
        let (reconciler, control) = control::new(deps, options);
        let running = tasks::spawn(async move { reconciler.run().await.unwrap() });
        let http = Client::builder().pool_max_idle_per_host(0).timeout(Duration::from_secs(30)).build().unwrap();
        let served = Served {
            env,
            url,
            http,
            api,
            control,
            store,
            _running: (running, serving),
            _presence: presence,
            _dir: dir,
        };
        assert_eq!(served.get("/config").await.0, StatusCode::SERVICE_UNAVAILABLE, "the node is not connected yet");
        assert_eq!(served.get("/health").await.0, StatusCode::OK);
        served.api.connect(served.control.clone());
        served
    }

    fn request(&self, method: Method, path: &str) -> RequestBuilder {
        self.http.request(method, format!("{}{path}", self.url)).bearer_auth(TOKEN)
    }

    async fn get(&self, path: &str) -> (StatusCode, Value) {
        answer(self.request(Method::GET, path)).await
    }

    async fn put(&self, document: &Value) -> (StatusCode, Value) {
        answer(self.request(Method::PUT, "/config").header("x-summary", "a test").json(document)).await
    }

    /// Waits until `/health` says so.
    async fn until(&self, what: impl Fn(&Value) -> bool) {
        let health = async || match self.get("/health").await.1 {
            health if what(&health) => Ok(()),
            health => Err(health.to_string()),
        };
        Wait::new(&self.env, Duration::from_secs(20)).get(health).await;
    }
}

async fn answer(request: RequestBuilder) -> (StatusCode, Value) {
    let response = request.send().await.unwrap();
    let (status, text) = (response.status(), response.text().await.unwrap());
    (status, serde_json::from_str(&text).unwrap_or(Value::String(text)))
}

fn company(name: &str) -> Value {
    json!({"name": name, "roles": {"ada": {}}})
}

/// A company with almost every field.
fn full_company(credential: &str) -> Value {
    json!({
        "name": "acme", "time_zone": "Europe/Berlin", "public_url": "https://example.org", "budget": {"day": 5},
        "providers": {
            "main": {"base_url": "https://e.org", "model": "m", "api_keys": [credential], "timeout_seconds": 5},
        },
        "mcp_servers": {"s": {"command": "sh", "args": ["-c"], "env": {"A": credential}, "shared": true}},
        "integrations": {"i": {"seat": "ada", "signing_secret": credential}},
        "roles": {"ada": {
            "title": "t", "instructions": "i", "provider": "main", "max_rounds": 3, "budget": {"week": 5},
            "placement": {"labels": {"a": "b"}}, "schedules": {"s": {"cron": "0 9 * * 1", "message": "m"}},
        }},
    })
}

/// The place of every value in a document.
fn pointers(value: &Value, at: String, places: &mut Vec<String>) {
    match value {
        Value::Object(entries) => {
            entries.iter().for_each(|(key, entry)| pointers(entry, format!("{at}/{key}"), places))
        }
        Value::Array(items) => {
            items.iter().enumerate().for_each(|(n, item)| pointers(item, format!("{at}/{n}"), places))
        }
        _ => {}
    }
    places.push(at);
}

#[tokio::test]
async fn probes_follow_the_node() {
    let node = Served::start().await;
    let ready = async || node.get("/ready").await;
    node.control.polled().await;
    assert_eq!(ready().await, (StatusCode::SERVICE_UNAVAILABLE, json!({"ready": false, "reason": "unconfigured"})));
    assert_eq!(node.put(&company("one")).await.0, StatusCode::CREATED);
    node.until(|health| health["applied_epoch"].is_u64()).await;
    assert_eq!(ready().await, (StatusCode::OK, json!({"ready": true})));
    // Alone with a revision that it cannot apply, the node serves the one before.
    node.put(&company("bad")).await;
    node.until(|health| health["status"] == "isolated").await;
    assert_eq!(ready().await.0, StatusCode::OK);
    let explained = node.get("/query/nodes/n1/posture").await.1;
    assert!(explained["text"].as_str().unwrap().contains("this company is bad"), "{explained}");
    node.api.drain();
    assert_eq!(ready().await, (StatusCode::SERVICE_UNAVAILABLE, json!({"ready": false, "reason": "draining"})));
    assert_eq!(node.get("/health").await.1["status"], "shutting_down");
    let metrics = node.get("/metrics").await.1;
    let text = metrics.as_str().unwrap();
    assert!(text.contains("crewlet_config_converge_seconds_bucket") && text.contains("crewlet_posture"), "{text}");
}

/// Gives the node a seat host that has not started, and so takes no seats.
fn withhold_admission(node: &Served) {
    let env = Env::system();
    let (beat, activity) =
        (crewlet_agents::seats::watchdog::Beat::new(env.clone()), crewlet_state::observe::activity::Activity::new(env));
    node.api.watch_seats(crewlet::http::SeatHost { host: crewlet_agents::seats::Handle::default(), beat, activity });
}

#[tokio::test]
async fn node_with_ingress_is_ready_while_admission_is_withheld() {
    let node = Served::with(true).await;
    assert_eq!(node.put(&company("one")).await.0, StatusCode::CREATED);
    node.until(|health| health["applied_epoch"].is_u64()).await;
    withhold_admission(&node);
    assert_eq!(node.get("/ready").await, (StatusCode::OK, json!({"ready": true})));
}

#[tokio::test]
async fn node_without_ingress_is_ready_while_it_is_present() {
    let node = Served::with(false).await;
    assert_eq!(node.put(&company("one")).await.0, StatusCode::CREATED);
    node.until(|health| health["applied_epoch"].is_u64()).await;
    let absent = (StatusCode::SERVICE_UNAVAILABLE, json!({"ready": false, "reason": "presence_lost"}));
    assert_eq!(node.get("/ready").await, absent);
    node.api.presence().send_replace(true);
    assert_eq!(node.get("/ready").await, (StatusCode::OK, json!({"ready": true})));
    withhold_admission(&node);
    let withheld = json!({"ready": false, "reason": "admission_withheld"});
    assert_eq!(node.get("/ready").await, (StatusCode::SERVICE_UNAVAILABLE, withheld));
    node.api.presence().send_replace(false);
    assert_eq!(node.get("/ready").await, absent);
}

#[tokio::test]
async fn token_is_needed_and_a_wrong_one_is_refused_everywhere() {
    let node = Served::start().await;
    let with = async |path: &str, token: Option<&str>| {
        let request = node.http.get(format!("{}{path}", node.url));
        answer(token.into_iter().fold(request, |request, token| request.bearer_auth(token))).await
    };
    for (path, without) in
        [("/health", 200), ("/metrics", 200), ("/query/events", 200), ("/config", 401), ("/secrets", 401)]
    {
        assert_eq!(with(path, None).await.0.as_u16(), without, "{path}");
        let (status, refused) = with(path, Some("TOK_OPERATOR_2")).await;
        assert_eq!((status.as_u16(), &refused["error"]), (401, &json!("invalid_token")), "{path}");
    }
    for path in ["/no-such-route", "/config/revisions/cfg-0"] {
        let (status, refused) = node.get(path).await;
        assert_eq!((status.as_u16(), &refused["error"]), (404, &json!("not_found")), "{path}");
    }
    let (status, refused) = answer(node.request(Method::DELETE, "/config")).await;
    assert_eq!((status.as_u16(), &refused["error"]), (405, &json!("method_not_allowed")));
}

#[tokio::test]
async fn fleet_and_events_show_every_apply() {
    let node = Served::start().await;
    let activated = node.put(&company("one")).await.1;
    node.until(|health| health["applied_epoch"] == activated["epoch"]).await;
    let by = node.env.now() + Duration::from_secs(10);
    let fleet = loop {
        let fleet = node.get("/query/fleet").await.1;
        if fleet["nodes"][0]["config_status"] == "ok" {
            break fleet;
        }
        assert!(node.env.now() < by, "{fleet}");
        node.env.sleep(Duration::from_millis(20)).await;
    };
    let row = &fleet["nodes"][0];
    assert_eq!(
        (&row["id"], &row["roles"], &row["config_epoch"]),
        (&json!("n1"), &json!(["seats"]), &activated["epoch"])
    );
    assert_eq!((&fleet["target_epoch"], &fleet["this_node"]), (&activated["epoch"], &json!("n1")));
    let events = node.get("/query/events?type=config_revision_applied&limit=5").await.1;
    let event = &events["events"][0];
    assert_eq!(event.get("payload"), None);
    let event = node.get(&format!("/events/{}", event["id"].as_str().unwrap())).await.1;
    assert_eq!(event["payload"]["revision_id"], activated["revision_id"]);
    let (status, unknown) = node.get("/query/events?before=evt-0").await;
    assert_eq!((status, &unknown["error"]), (StatusCode::NOT_FOUND, &json!("no_such_event")));
}
