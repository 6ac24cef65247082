//! A real `crewlet run`, and a client of its API.

use std::fs::{self, File};
use std::net::UdpSocket;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::Duration;

use engine::env::Env;
use reqwest::Client;
use rustix::process::{Pid, Signal, kill_process};
use serde_json::Value;
use tokio::io::AsyncWriteExt;
use tokio::net::TcpSocket;
use tokio::process::{Child, Command};

use crate::{ROUTED, SOON, Wait};

/// The `crewlet` that cargo has built for this test.
fn crewlet() -> Command {
    Command::new(std::env::current_exe().unwrap().parent().unwrap().with_file_name("crewlet"))
}

/// A `crewlet run`, killed at the end of the test.
pub struct Node {
    pub env: Env,
    pub child: Child,
    /// Its home, with its node file, its output and its log.
    pub home: PathBuf,
    pub url: String,
    pub token: String,
    pub http: Client,
}

impl Node {
    /// Starts a node. `token` is the one of its file, if that has one.
    pub fn start(home: &Path, args: &[&str], port: u16, token: Option<&str>, variables: &[(&str, &str)]) -> Node {
        Node::start_program(crewlet(), home, args, port, token, variables)
    }

    /// As [`Node::start`], with another build.
    pub fn start_program(
        mut command: Command,
        home: &Path,
        args: &[&str],
        port: u16,
        token: Option<&str>,
        variables: &[(&str, &str)],
    ) -> Node {
        fs::create_dir_all(home).unwrap();
        let append = |name: &str| File::options().create(true).append(true).open(home.join(name)).unwrap();
        // The download of the broker is shared with the other tests.
        let cache = engine::broker::Lookup::system().cache.unwrap();
        command.arg("run").args(args).env_remove("RUST_LOG").env("HOME", home).env("XDG_CACHE_HOME", cache);
        command.env_remove("XDG_DATA_HOME").env_remove("CREWLET_NODE_ID").envs(variables.iter().copied());
        let child = command.stdin(Stdio::null()).stdout(append("out")).stderr(append("log")).kill_on_drop(true).spawn();
        let _installed = rustls::crypto::ring::default_provider().install_default();
        Node {
            env: Env::system(),
            child: child.unwrap(),
            home: home.to_owned(),
            url: format!("http://127.0.0.1:{port}"),
            token: token.unwrap_or_default().to_owned(),
            http: Client::builder().no_proxy().timeout(Duration::from_secs(5)).build().unwrap(),
        }
    }

    pub fn read(&self, name: &str) -> String {
        fs::read_to_string(self.home.join(name)).unwrap_or_default()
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

    /// Runs a command against this node. Returns the exit code and the output.
    pub async fn crewlet(&self, args: &[&str], input: &str) -> (i32, String) {
        let mut command = crewlet();
        command.args(args).env_remove("RUST_LOG");
        command.env("CREWLET_API", &self.url).env("CREWLET_API_TOKEN", &self.token);
        let mut child = command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
        child.stdin.take().unwrap().write_all(input.as_bytes()).await.unwrap();
        let output = child.wait_with_output().await.unwrap();
        let text = [output.stdout, output.stderr].concat();
        (output.status.code().unwrap(), String::from_utf8(text).unwrap())
    }

    pub fn signal(&self, signal: Signal) {
        let pid = Pid::from_raw(self.child.id().unwrap().cast_signed()).unwrap();
        kill_process(pid, signal).unwrap();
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
        let ended = self.env.within(self.env.now() + Duration::from_secs(40), self.child.wait()).await;
        ended.unwrap_or_else(|_| panic!("it does not end\n{}", self.read("log"))).unwrap().code()
    }
}

/// A port that the system gives to no connection by itself, so that it stays free between two starts.
pub fn free_port(env: &Env) -> u16 {
    loop {
        let port = 10_000 + u16::try_from(env.below(20_000)).unwrap();
        // The UDP port stays bound, so that no other test gets this number.
        let Ok(mark) = UdpSocket::bind(("127.0.0.1", port)) else { continue };
        // It never listens: a child that another test forks would keep a listener until its `exec`.
        let probe = TcpSocket::new_v4().unwrap();
        probe.set_reuseaddr(true).unwrap();
        if probe.bind(([127, 0, 0, 1], port).into()).is_ok() {
            std::mem::forget(mark);
            return port;
        }
    }
}
