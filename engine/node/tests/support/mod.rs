//! Real `crewlet` processes for the tests: one [`Node`], and the files of a [`Fleet`].
#![allow(dead_code, unused_imports, reason = "each test program uses a part")]

mod fleet;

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

pub(crate) use self::fleet::{Fleet, ROUTED, TOKEN};

/// A `crewlet run`, killed at the end of the test.
pub(crate) struct Node {
    pub(crate) env: Env,
    pub(crate) child: Child,
    /// Its home, with its node file, its output and its log.
    pub(crate) home: PathBuf,
    pub(crate) url: String,
    pub(crate) token: String,
    pub(crate) http: Client,
}

impl Node {
    /// Starts a node. `token` is the one of its file, if that has one.
    pub(crate) fn start(
        home: &Path,
        args: &[&str],
        port: u16,
        token: Option<&str>,
        variables: &[(&str, &str)],
    ) -> Node {
        Node::start_program(Path::new(env!("CARGO_BIN_EXE_crewlet")), home, args, port, token, variables)
    }

    /// As [`Node::start`], with another build.
    pub(crate) fn start_program(
        program: &Path,
        home: &Path,
        args: &[&str],
        port: u16,
        token: Option<&str>,
        variables: &[(&str, &str)],
    ) -> Node {
        fs::create_dir_all(home).unwrap();
        let append = |name: &str| File::options().create(true).append(true).open(home.join(name)).unwrap();
        let mut command = Command::new(program);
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
            http: Client::builder().timeout(Duration::from_secs(5)).build().unwrap(),
        }
    }

    pub(crate) fn read(&self, name: &str) -> String {
        fs::read_to_string(self.home.join(name)).unwrap_or_default()
    }

    /// The status and the answer. `None` without an answer.
    pub(crate) async fn get(&self, path: &str) -> Option<(u16, Value)> {
        let request = self.http.get(format!("{}{path}", self.url));
        let request = if self.token.is_empty() { request } else { request.bearer_auth(&self.token) };
        let response = request.send().await.ok()?;
        Some((response.status().as_u16(), response.json().await.ok()?))
    }

    pub(crate) async fn ready(&self) -> (u16, String) {
        let Some((status, answer)) = self.get("/ready").await else { return (0, "no answer".to_owned()) };
        (status, answer["reason"].as_str().unwrap_or_default().to_owned())
    }

    /// Waits until `/health` says so.
    pub(crate) async fn until(&self, what: &str, within: Duration, holds: impl Fn(&Value) -> bool) -> Value {
        let by = self.env.now() + within;
        loop {
            let health = self.get("/health").await;
            match health {
                Some((200, health)) if holds(&health) => return health,
                _ => assert!(self.env.now() < by, "not in time: {what}; {health:?}\n{}", self.read("log")),
            }
            self.env.sleep(Duration::from_millis(50)).await;
        }
    }

    pub(crate) async fn serves(&self, epoch: &Value) {
        let what = format!("epoch {epoch} is served");
        self.until(&what, Duration::from_secs(60), |health| {
            matches!(health["status"].as_str(), Some("ok" | "degraded")) && &health["applied_epoch"] == epoch
        })
        .await;
    }

    /// Runs `crewlet config` against this node. Returns the exit code and the output.
    pub(crate) async fn config(&self, args: &[&str], input: &str) -> (i32, String) {
        self.crewlet(&[&["config"], args].concat(), input).await
    }

    /// Runs a command against this node. Returns the exit code and the output.
    pub(crate) async fn crewlet(&self, args: &[&str], input: &str) -> (i32, String) {
        let mut command = Command::new(env!("CARGO_BIN_EXE_crewlet"));
        command.args(args).env_remove("RUST_LOG");
        command.env("CREWLET_API", &self.url).env("CREWLET_API_TOKEN", &self.token);
        let mut child = command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
        child.stdin.take().unwrap().write_all(input.as_bytes()).await.unwrap();
        let output = child.wait_with_output().await.unwrap();
        let text = [output.stdout, output.stderr].concat();
        (output.status.code().unwrap(), String::from_utf8(text).unwrap())
    }

    pub(crate) fn signal(&self, signal: Signal) {
        let pid = Pid::from_raw(self.child.id().unwrap().cast_signed()).unwrap();
        kill_process(pid, signal).unwrap();
    }

    /// Waits for the end, and returns the exit code.
    pub(crate) async fn ended(&mut self) -> Option<i32> {
        let ended = self.env.within(self.env.now() + Duration::from_secs(40), self.child.wait()).await;
        ended.unwrap_or_else(|_| panic!("it does not end\n{}", self.read("log"))).unwrap().code()
    }
}

/// A port that the system gives to no connection by itself, so that it stays free between two starts.
pub(crate) fn free_port(env: &Env) -> u16 {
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
