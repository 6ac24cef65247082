//! The testbed's node with a test's waits. Replies are raw JSON, because shared types would hide a renamed field.

use std::ops::{Deref, DerefMut};
use std::path::Path;
use std::process::Stdio;
use std::time::Duration;

use engine::env::Env;
use reqwest::Client;
use rustix::process::Signal;
use serde_json::Value;
use tokio::io::AsyncWriteExt;
use tokio::process::Command;

use crate::{ROUTED, SOON, Wait, built};

/// Another build, or else the `crewlet` that cargo has built for this test.
pub(crate) fn crewlet(other: Option<&Path>) -> Command {
    Command::new(other.unwrap_or(&built("crewlet")))
}

/// A `crewlet run`, killed at the end of the test.
pub struct Node {
    pub env: Env,
    pub http: Client,
    process: testbed::Node,
}

impl Deref for Node {
    type Target = testbed::Node;

    fn deref(&self) -> &testbed::Node {
        &self.process
    }
}

impl DerefMut for Node {
    fn deref_mut(&mut self) -> &mut testbed::Node {
        &mut self.process
    }
}

impl Node {
    /// Starts a node with a file of the test's own, or none. `token` is the one of its file, if that has one.
    pub fn start(home: &Path, args: &[&str], port: u16, token: Option<&str>, variables: &[(&str, &str)]) -> Node {
        let mut node = testbed::Node::new(home, [&["run"], args].concat());
        (node.url, node.token) = (format!("http://127.0.0.1:{port}"), token.unwrap_or_default().to_owned());
        Node::launch(crewlet(None), node, variables)
    }

    /// Starts a node through `command`, apart from the user's own files and variables.
    pub fn launch(mut command: Command, mut process: testbed::Node, variables: &[(&str, &str)]) -> Node {
        // The download of the broker is shared with the other tests.
        let cache = engine::broker::BinaryLookup::system().cache.unwrap();
        command.env_remove("RUST_LOG").env("HOME", &process.home).env("XDG_CACHE_HOME", cache);
        command.env_remove("XDG_DATA_HOME").env_remove("CREWLET_NODE_ID").envs(variables.iter().copied());
        process.start_as(&mut command).unwrap();
        let timeout = if process.ca.is_some() { SOON } else { testbed::node::REQUEST_TIMEOUT };
        Node { env: Env::system(), http: testbed::node::http(process.ca.as_deref(), timeout).unwrap(), process }
    }

    /// The status and the answer. `None` without an answer.
    pub async fn get(&self, path: &str) -> Option<(u16, Value)> {
        let request = self.http.get(format!("{}{path}", self.url));
        let request = if self.token.is_empty() { request } else { request.bearer_auth(&self.token) };
        let response = request.send().await.ok()?;
        Some((response.status().as_u16(), response.json().await.ok()?))
    }

    pub async fn ready(&self) -> (u16, String) {
        let Some((status, answer)) = self.get("/ready").await else { return (0, "no answer".to_owned()) };
        (status, answer["reason"].as_str().unwrap_or_default().to_owned())
    }

    /// A wait whose failure shows this node's log.
    pub fn wait(&self, within: Duration) -> Wait {
        Wait::new(&self.env, within).every_ms(50).with_log(self.home.join("log"))
    }

    /// Tries until `attempt` succeeds, for as long as an election may take.
    pub async fn eventually<T>(&self, attempt: impl AsyncFnMut() -> Result<T, String>) -> T {
        self.wait(ROUTED).every_ms(200).get(attempt).await
    }

    /// Waits until the log has an event this often.
    pub async fn logged(&self, event: &str, times: usize) {
        self.wait(SOON).until(event, async || self.read("log").matches(event).count() >= times).await;
    }

    /// Waits until `/health` says so.
    pub async fn until(&self, what: &str, within: Duration, holds: impl Fn(&Value) -> bool) -> Value {
        let health = async || match self.get("/health").await {
            Some((200, health)) if holds(&health) => Ok(health),
            health => Err(format!("{what}; {health:?}")),
        };
        self.wait(within).get(health).await
    }

    pub async fn joined(&self) {
        self.until("it has joined", ROUTED, |health| health["waiting_for"].is_null()).await;
    }

    /// The first reply with status 200 that meets a condition.
    pub async fn shows(&self, path: &str, holds: impl Fn(&Value) -> bool) -> Value {
        self.eventually(async || match self.get(path).await {
            Some((200, reply)) if holds(&reply) => Ok(reply),
            other => Err(format!("{path}: {other:?}")),
        })
        .await
    }

    pub async fn reply(&self, path: &str) -> Value {
        self.shows(path, |_| true).await
    }

    /// Runs a command once. It must succeed.
    pub async fn run(&self, args: &[&str], input: &str) -> String {
        let (exit, told) = self.crewlet(args, input).await;
        assert_eq!(exit, 0, "{args:?}: {told}\n{}", self.read("log"));
        told
    }

    /// Repeats a command while its result is unknown. It must then succeed.
    pub async fn must(&self, args: &[&str], input: &str) -> String {
        self.until_told(args, input, |exit, told| {
            assert!(matches!(exit, 0 | 4), "{args:?}: {exit}: {told}\n{}", self.read("log"));
            exit == 0
        })
        .await
    }

    /// Repeats a command until it succeeds.
    pub async fn succeeds(&self, args: &[&str], input: &str) -> String {
        self.until_told(args, input, |exit, _| exit == 0).await
    }

    /// Runs a command until its exit code and its output are as expected.
    pub async fn until_told(&self, args: &[&str], input: &str, holds: impl Fn(i32, &str) -> bool) -> String {
        self.eventually(async || {
            let (exit, told) = self.crewlet(args, input).await;
            if holds(exit, &told) { Ok(told) } else { Err(format!("{args:?}: {exit}: {told}")) }
        })
        .await
    }

    pub async fn apply(&self, company: &Value) {
        self.run(&["config", "apply", "-", "--wait"], &company.to_string()).await;
    }

    pub async fn stop(&mut self) {
        self.signal(Signal::INT);
        assert_eq!(self.ended().await, Some(0), "{}", self.read("log"));
    }

    pub async fn serves(&self, epoch: &Value) {
        let what = format!("epoch {epoch} is served");
        self.until(&what, Duration::from_secs(60), |health| {
            matches!(health["status"].as_str(), Some("ok" | "degraded")) && &health["applied_epoch"] == epoch
        })
        .await;
    }

    /// Runs `crewlet config` against this node. Returns the exit code and the output.
    pub async fn config(&self, args: &[&str], input: &str) -> (i32, String) {
        self.crewlet(&[&["config"], args].concat(), input).await
    }

    /// Runs a command of the node's own build against this node. Returns the exit code and the output.
    pub async fn crewlet(&self, args: &[&str], input: &str) -> (i32, String) {
        let mut command = crewlet(self.program.as_deref());
        command.args(args).env_remove("RUST_LOG");
        command.env("CREWLET_API", &self.url).env("CREWLET_API_TOKEN", &self.token);
        command.envs(self.ca.iter().map(|ca| ("CREWLET_API_CA", ca)));
        let mut child = command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
        child.stdin.take().unwrap().write_all(input.as_bytes()).await.unwrap();
        let output = child.wait_with_output().await.unwrap();
        let text = [output.stdout, output.stderr].concat();
        (output.status.code().unwrap(), String::from_utf8(text).unwrap())
    }

    pub fn signal(&self, signal: Signal) {
        self.process.signal(signal).unwrap();
    }

    /// Expects that the node ends by itself with this code. Returns its log.
    pub async fn fails_with(mut self, code: i32) -> String {
        assert_eq!(self.ended().await, Some(code), "{}", self.read("log"));
        let log = self.read("log");
        // The next start in this directory begins a new log.
        std::fs::remove_file(self.home.join("log")).unwrap();
        log
    }

    /// Waits for the end, and returns the exit code.
    pub async fn ended(&mut self) -> Option<i32> {
        let ended = self.env.within(self.env.now() + Duration::from_secs(40), self.process.exit()).await;
        ended.unwrap_or_else(|_| panic!("it does not end\n{}", self.read("log"))).unwrap().code()
    }
}

/// A port that the system gives to no connection by itself, so that it stays free between two starts.
pub fn free_port() -> u16 {
    testbed::free_port().unwrap()
}
