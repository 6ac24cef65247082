//! A node under a cap on memory, with `server.py` as its provider and its MCP servers.

use std::process::Stdio;
use std::time::Duration;

use kit::{Fleet, Node};
use reqwest::{Method, RequestBuilder};
use rustix::process::{Pid, Resource, Rlimit, prlimit};
use tempfile::TempDir;
use tokio::io::{AsyncBufReadExt, BufReader};
use tokio::process::{Child, Command};

use super::*;

pub(crate) const MIB: usize = 1 << 20;

/// How long a step may take on a busy machine.
pub(crate) const SOON: Duration = Duration::from_secs(180);

pub(crate) const SCRIPT: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/node/limits/server.py");

/// The system ends a process that asks for more. The allocator reserves 1 GiB at its start, so the peak is checked too.
const DATA_BYTES: u64 = 2 << 30;

/// The most memory that a node uses in any trial.
const PEAK_BYTES: usize = 512 * MIB;

pub(crate) struct Rig {
    pub(crate) node: Node,
    /// The URL of `server.py`.
    pub(crate) server: String,
    _server: Child,
    _dir: TempDir,
}

impl Rig {
    /// Starts a node without a broker. The seat `ada` has the provider, and the integrations `shop` and `bank`.
    pub(crate) async fn start() -> Rig {
        Rig::on(json!({"type": "memory"})).await
    }

    /// As [`Rig::start`], with this section `stream`.
    pub(crate) async fn on(stream: Value) -> Rig {
        let mut server = Command::new("python3");
        let mut server = server.args([SCRIPT, "http"]).stdout(Stdio::piped()).kill_on_drop(true).spawn().unwrap();
        let url = BufReader::new(server.stdout.take().unwrap()).lines().next_line().await.unwrap().unwrap();
        let dir = tempfile::tempdir().unwrap();
        let mut fleet = Fleet::new(dir.path(), 1);
        fleet.files[0]["stream"] = stream;
        // Each thread has a heap of its own, so the peaks would depend on the number of cores.
        let node = fleet.start(0, &[("TOKIO_WORKER_THREADS", "2")]);
        let cap = Rlimit { current: Some(DATA_BYTES), maximum: Some(DATA_BYTES) };
        prlimit(Pid::from_raw(node.pid().unwrap().cast_signed()), Resource::Data, cap).unwrap();
        node.until("it has started", SOON, |health| health["waiting_for"].is_null()).await;
        let rig = Rig { node, server: url, _server: server, _dir: dir };
        rig.apply(json!({}), json!({})).await;
        rig
    }

    /// Activates the company with these MCP servers, and these fields of `ada`.
    pub(crate) async fn apply(&self, servers: Value, ada: Value) {
        let integration = |scheme| json!({"seat": "ada", "signing_secret": "s", "scheme": scheme});
        let company = json!({
            "name": "Acme",
            "providers": {"p": {"base_url": self.server, "model": "m", "api_keys": ["a-key"]}},
            "integrations": {"shop": integration("jira"), "bank": integration("stripe")},
            "mcp_servers": servers,
            "roles": {"ada": ada},
        });
        self.node.run(&["config", "apply", "-", "--wait"], &company.to_string()).await;
    }

    pub(crate) fn request(&self, method: Method, path: &str) -> RequestBuilder {
        self.node.http.request(method, format!("{}{path}", self.node.url)).bearer_auth(&self.node.token).timeout(SOON)
    }

    pub(crate) fn post(&self, path: &str) -> RequestBuilder {
        self.request(Method::POST, path)
    }

    /// The status and the JSON of the reply.
    pub(crate) async fn send(&self, request: RequestBuilder) -> (u16, Value) {
        let reply = request.send().await.unwrap_or_else(|error| panic!("{error:?}\n{}", self.node.read("log")));
        (reply.status().as_u16(), serde_json::from_slice(&reply.bytes().await.unwrap()).unwrap_or_default())
    }

    pub(crate) async fn get(&self, path: &str) -> (u16, Value) {
        self.send(self.request(Method::GET, path)).await
    }

    /// Sends `ada` a message that tells `server.py` what to answer. Returns its id.
    pub(crate) async fn order(&self, order: &Value) -> String {
        let (status, accepted) = self.send(self.post("/seats/ada/messages").body(order.to_string())).await;
        assert_eq!(status, 202, "{accepted}");
        accepted["id"].as_str().unwrap().to_owned()
    }

    /// Reads the state of a message until it has this field.
    pub(crate) async fn until_message(&self, id: &str, field: impl Fn(&Value) -> Option<Value>) -> Value {
        let read = async || {
            let (_, state) = self.get(&format!("/seats/ada/messages/{id}?wait=1")).await;
            field(&state).ok_or_else(|| state.to_string())
        };
        self.node.wait(SOON).get(read).await
    }

    /// The outcome of an order.
    pub(crate) async fn turn(&self, order: Value) -> Value {
        let id = self.order(&order).await;
        self.until_message(&id, |state| state["outcome"].is_object().then(|| state["outcome"].clone())).await
    }

    /// The first line of the log that has all these words.
    pub(crate) async fn logged(&self, words: &[&str]) -> String {
        let has_all = |line: &&str| words.iter().all(|word| line.contains(word));
        let find =
            async || self.node.read("log").lines().find(has_all).map(str::to_owned).ok_or_else(|| words.join(" "));
        self.node.wait(SOON).get(find).await
    }

    /// The most memory that the node has used.
    pub(crate) fn peak(&self) -> usize {
        testbed::process::peak_bytes(self.node.pid().unwrap()).unwrap() as usize
    }

    /// How far the peak has risen since `before`. The kernel's count is approximate, so a later peak can read lower.
    pub(crate) fn grown(&self, before: usize) -> usize {
        self.peak().saturating_sub(before)
    }

    /// Expects that the node still runs a turn, and has stayed below its cap.
    pub(crate) async fn still_serves(&self) {
        assert_eq!(self.turn(json!({"text": 2})).await["reply"], "xx");
        assert!(self.peak() < PEAK_BYTES, "{} MiB", self.peak() / MIB);
    }
}

/// Runs a command under the cap. Returns its exit status and all that it printed.
pub(crate) async fn crewlet(args: &[&str]) -> (Option<i32>, String) {
    let (env, mut command) = (engine::env::Env::system(), Command::new("prlimit"));
    command.arg(format!("--data={DATA_BYTES}")).arg(env!("CARGO_BIN_EXE_crewlet")).args(args);
    let ended = env.within(env.now() + SOON, command.stdin(Stdio::null()).kill_on_drop(true).output()).await;
    let output = ended.unwrap_or_else(|_| panic!("{args:?} does not end")).unwrap();
    (output.status.code(), String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned())
}

impl Limit {
    /// Expects that a text names this limit.
    #[track_caller]
    pub(crate) fn is_named(&self, text: &impl ToString) {
        let text = text.to_string();
        let stands_alone = |(at, _): (usize, &str)| {
            let around = text[..at].chars().next_back().into_iter().chain(text[at + self.name.len()..].chars().next());
            !around.into_iter().any(|letter| letter.is_ascii_digit())
        };
        assert!(text.match_indices(&self.name).any(stands_alone), "{} is not in {text:.2000}", self.name);
    }
}
