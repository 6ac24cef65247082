//! Starts the current `crewlet run` on the data of a node of format 2.

use std::fs::{self, File};
use std::net::TcpListener;
use std::process::Stdio;
use std::time::Duration;

use engine::env::Env;
use reqwest::{Client, Method};
use serde_json::{Value, json};
use tempfile::TempDir;
use tokio::process::{Child, Command};

use crate::node::{BUCKETS, CURRENT, EPOCH, FIRST, UNDONE, copy_database, document, keyring};
use crate::provider::{Provider, Reply};
use crate::sample::{Sample, path};

/// The token in `node.toml`.
const TOKEN: &str = "test-token-that-is-not-a-secret";

struct Node {
    _child: Child,
    env: Env,
    home: TempDir,
    url: String,
    http: Client,
}

impl Node {
    fn start(sample: &Sample, provider: &Provider) -> Node {
        let (env, home) = (Env::system(), tempfile::tempdir().unwrap());
        // The system gives no port of this range to a connection, so it stays free until the node listens.
        let ports = std::iter::repeat_with(|| 10_000 + u16::try_from(env.below(20_000)).unwrap());
        let port = ports.take(100).find(|port| TcpListener::bind(("127.0.0.1", *port)).is_ok()).unwrap();
        copy_database(home.path());
        let file = fs::read_to_string(path("format-2/node.toml")).unwrap() + &format!("port = {port}\n");
        fs::write(home.path().join("node.toml"), file).unwrap();

        let mut command = Command::new(env!("CARGO_BIN_EXE_crewlet"));
        command.args(["run", "node.toml"]).current_dir(home.path()).env_remove("RUST_LOG");
        command.env("NATS_URL", sample.access().exposed()).env("PROVIDER_URL", &provider.url);
        command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(File::create(home.path().join("log")).unwrap());
        let _installed = rustls::crypto::ring::default_provider().install_default();
        let http = Client::builder().timeout(Duration::from_secs(60)).build().unwrap();
        let url = format!("http://127.0.0.1:{port}");
        Node { _child: command.kill_on_drop(true).spawn().unwrap(), env, home, url, http }
    }

    fn log(&self) -> String {
        fs::read_to_string(self.home.path().join("log")).unwrap()
    }

    async fn until(&self, what: &str, holds: impl AsyncFn() -> bool) {
        let by = self.env.now() + Duration::from_secs(90);
        while !holds().await {
            assert!(self.env.now() < by, "not in time: {what}\n{}", self.log());
            self.env.sleep(Duration::from_millis(50)).await;
        }
    }

    async fn is_ready(&self) -> bool {
        matches!(self.http.get(format!("{}/ready", self.url)).send().await, Ok(reply) if reply.status() == 200)
    }

    async fn ask(&self, method: Method, path: &str, body: Option<Value>) -> (u16, Value) {
        let request = self.http.request(method, format!("{}{path}", self.url)).bearer_auth(TOKEN);
        let request = match body {
            Some(body) => request.header("If-Match", format!("\"{CURRENT}\"")).header("X-Summary", "again").json(&body),
            None => request,
        };
        let reply = request.send().await.unwrap();
        let (status, text) = (reply.status().as_u16(), reply.text().await.unwrap());
        (status, if text.is_empty() { Value::Null } else { serde_json::from_str(&text).unwrap() })
    }

    async fn get(&self, path: &str) -> Value {
        let (status, reply) = self.ask(Method::GET, path, None).await;
        assert_eq!(status, 200, "{path}: {reply}\n{}", self.log());
        reply
    }
}

/// The values of `field` in an array of objects.
fn column(rows: &Value, field: &str) -> Value {
    rows.as_array().unwrap().iter().map(|row| row[field].clone()).collect()
}

#[tokio::test]
async fn format_2_node_starts_and_continues_its_work() {
    let sample = Sample::restore(BUCKETS).await;
    let provider = Provider::start(|_| Reply::Says("answer 3".to_owned())).await;
    let node = Node::start(&sample, &provider);
    node.until("the node is ready", async || node.is_ready().await).await;

    assert_eq!(node.get("/health").await["applied_epoch"], EPOCH);
    assert_eq!(node.get("/config").await, document("Current"));
    assert_eq!(column(&node.get("/config/revisions").await["revisions"], "id"), json!([CURRENT, UNDONE, FIRST]));
    assert_eq!(node.get(&format!("/config/revisions/{UNDONE}")).await["document"], document("Undone"));
    // The start has moved `OFFLINE` from `node.db` to the fleet.
    let secrets = &node.get("/secrets?reveal=true").await["secrets"];
    assert_eq!(column(secrets, "name"), json!(["LLM_KEY", "OFFLINE", "SHOP_SECRET"]));
    assert_eq!(column(secrets, "value"), json!(["test-llm-key", "test-offline-value", "test-shop-secret"]));

    // The resume finds the stored pause. The turn then has the waiting message, the history and the sealed key.
    assert_eq!(node.ask(Method::POST, "/seats/ada/resume", None).await, (204, Value::Null));
    let fleet = engine::connect_to(sample.access()).await.unwrap();
    // The node begins to seal its histories at some time during this test.
    keyring().unseal(&fleet).await.unwrap();
    let history = async || fleet.histories().get("ada").await.unwrap().unwrap().record;
    node.until("the turn ends", async || history().await.exchanges.len() == 3).await;
    assert!(history().await.token > 1, "the fencing token is higher than the stored one");
    let request = &provider.requests()[0];
    assert_eq!((&*request.key, request.last().lines().last()), ("test-llm-key", Some("waiting message")));
    let messages = request.body["messages"].to_string();
    let order = ["Be brief.", "first message", "answer 1", "order 1", "answer 2"].map(|text| messages.find(text));
    assert!(order[0].is_some() && order.is_sorted(), "{messages}");

    // Undone content stays refused, and the kept revision allows an undo.
    let (status, reply) = node.ask(Method::PUT, "/config", Some(document("Undone"))).await;
    assert_eq!((status, &reply["error"]), (409, &json!("content_undone")), "{reply}");
    let (status, reply) = node.ask(Method::POST, "/config/undo", None).await;
    assert_eq!((status, &reply["revision_id"]), (201, &json!(FIRST)), "{reply}");
    assert!(reply["epoch"].as_u64().unwrap() > EPOCH, "{reply}");
    assert_eq!(node.get("/config").await, document("First"));
}
