//! Runs commands, and waits for a node's log.

use std::path::Path;
use std::process::Stdio;
use std::time::Duration;

use engine::env::Env;
use tokio::io::AsyncWriteExt;
use tokio::process::Command;

use crate::support::Node;

/// How long a step may take on a busy machine.
pub(crate) const SOON: Duration = Duration::from_secs(90);

pub(crate) const CREWLET: &str = env!("CARGO_BIN_EXE_crewlet");

/// Runs a program with only these variables and `PATH`. Returns its exit code and all that it printed.
pub(crate) async fn run(program: &str, args: &[&str], variables: &[(&str, &str)], input: &str) -> (i32, String) {
    let (env, mut command) = (Env::system(), Command::new(program));
    command.args(args).env_clear().env("PATH", std::env::var("PATH").unwrap()).envs(variables.iter().copied());
    command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped()).kill_on_drop(true);
    let mut child = command.spawn().unwrap_or_else(|error| panic!("{program}: {error}"));
    // The program may end before it reads.
    let _unread = child.stdin.take().unwrap().write_all(input.as_bytes()).await;
    let ended = env.within(env.now() + SOON, child.wait_with_output()).await;
    let output = ended.unwrap_or_else(|_| panic!("{program} {args:?} does not end")).unwrap();
    (output.status.code().unwrap(), String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned())
}

pub(crate) fn text(path: &Path) -> &str {
    path.to_str().unwrap()
}

/// Waits for a condition. `context` explains a failure.
pub(crate) async fn until(holds: impl Fn() -> bool, context: impl Fn() -> String) {
    let env = Env::system();
    let by = env.now() + SOON;
    while !holds() {
        assert!(env.now() < by, "not in time: {}", context());
        env.sleep(Duration::from_millis(20)).await;
    }
}

impl Node {
    /// Waits until the log has an event this often.
    pub(crate) async fn logged(&self, event: &str, times: usize) {
        until(|| self.read("log").matches(event).count() >= times, || format!("{event}\n{}", self.read("log"))).await;
    }

    /// Expects that the node ends by itself with this code. Returns its log.
    pub(crate) async fn fails_with(mut self, code: i32) -> String {
        assert_eq!(self.ended().await, Some(code), "{}", self.read("log"));
        let log = self.read("log");
        // The next start in this directory begins a new log.
        std::fs::remove_file(self.home.join("log")).unwrap();
        log
    }
}
