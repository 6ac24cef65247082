//! `crewlet events --follow`.

use std::fs;
use std::os::unix::process::ExitStatusExt;
use std::process::Stdio;

use engine::env::Env;
use rustix::process::{Pid, kill_process};
use tokio::io::{AsyncBufReadExt, AsyncReadExt, BufReader, Lines};
use tokio::process::{Child, ChildStderr, ChildStdout, Command};

use super::events::{ids, store};
use super::*;

/// The command, killed at the end of the test.
pub(crate) struct Follower {
    env: Env,
    child: Child,
    out: Lines<BufReader<ChildStdout>>,
    errors: BufReader<ChildStderr>,
}

impl Follower {
    pub(crate) fn start(node: &Node, args: &[&str]) -> Follower {
        // A shell starts a background job with SIGINT ignored, and every child inherits that.
        let mut command = Command::new("env");
        command.args(["--default-signal=INT", crate::CREWLET]);
        command.args(["events", "--follow"]).args(args).env_remove("RUST_LOG");
        command.env("CREWLET_API", &node.url).env("CREWLET_API_TOKEN", TOKEN);
        let mut child = command.stdout(Stdio::piped()).stderr(Stdio::piped()).kill_on_drop(true).spawn().unwrap();
        let (out, errors) =
            (BufReader::new(child.stdout.take().unwrap()), BufReader::new(child.stderr.take().unwrap()));
        Follower { env: node.env.clone(), child, out: out.lines(), errors }
    }

    pub(crate) async fn line(&mut self) -> String {
        self.env.within(self.env.now() + SOON, self.out.next_line()).await.unwrap().unwrap().unwrap()
    }

    async fn id(&mut self) -> Value {
        serde_json::from_str::<Value>(&self.line().await).unwrap()["id"].take()
    }

    /// Skips to a line of standard error with these words.
    async fn tells(&mut self, words: &str) {
        let mut told = String::new();
        while !told.contains(words) {
            let read = self.env.within(self.env.now() + SOON, self.errors.read_line(&mut told)).await;
            assert!(matches!(read, Ok(Ok(1..))), "no {words:?} in {told:?}");
        }
    }

    /// Presses Ctrl-C. Returns the rest of standard error.
    pub(crate) async fn interrupt(mut self) -> String {
        kill_process(Pid::from_raw(self.child.id().unwrap().cast_signed()).unwrap(), Signal::INT).unwrap();
        let status = self.env.within(self.env.now() + SOON, self.child.wait()).await.unwrap().unwrap();
        assert_eq!(status.signal(), Some(2), "a shell shows that as 130");
        assert_eq!(self.out.next_line().await.unwrap(), None, "it printed no other event");
        let mut told = String::new();
        self.errors.read_to_string(&mut told).await.unwrap();
        told
    }
}

#[tokio::test]
async fn follow_prints_the_newest_events_resumes_and_names_a_gap() {
    let dir = tempfile::tempdir().unwrap();
    let fleet = Fleet::in_memory(dir.path());
    store(&fleet, &ids(12), "").await;
    let mut node = started(&fleet).await;
    let mut follower = Follower::start(&node, &["--output", "json", "--source", "n9", "--type", "late"]);
    for id in ids(10).into_iter().rev() {
        assert_eq!(follower.id().await, id);
    }

    apply(&node, &json!({"name": "Filtered"})).await;
    node.stop().await;
    follower.tells("lost the node: the node stops").await;
    store(&fleet, &["evt-missed".to_owned()], "").await;
    let mut node = started(&fleet).await;
    follower.tells("connected again").await;
    assert_eq!(follower.id().await, "evt-missed");

    node.stop().await;
    fs::remove_file(fleet.home(0).join("node.db")).unwrap();
    let _node = started(&fleet).await;
    follower.tells("events may be missing here").await;
    assert_eq!(follower.interrupt().await, "");
}

#[tokio::test]
async fn follow_prints_a_new_event_and_ends_with_its_reader() {
    let dir = tempfile::tempdir().unwrap();
    let fleet = Fleet::in_memory(dir.path());
    store(&fleet, &ids(2), "two\nlines \u{1b}[2J").await;
    let node = started(&fleet).await;
    let mut follower = Follower::start(&node, &["--limit", "1"]);
    let line = follower.line().await;
    assert!(line.contains("  n9  evt-0  two\\nlines") && !line.contains('\u{1b}'), "{line}");
    let revision = apply(&node, &json!({"name": "Acme"})).await;
    let line = follower.line().await;
    assert!(line.contains("config_revision_applied") && line.contains(&revision), "{line}");

    // No further event comes, so no failed write can tell the command.
    let Follower { env, mut child, out, .. } = follower;
    drop(out);
    assert_eq!(env.within(env.now() + SOON, child.wait()).await.unwrap().unwrap().code(), Some(0));
}

#[tokio::test]
async fn follow_without_a_stream_says_why() {
    let dir = tempfile::tempdir().unwrap();
    let mut node = started(&Fleet::in_memory(dir.path())).await;
    node.token = "wrong".to_owned();
    let (exit, told) = node.crewlet(&["events", "--follow"], "").await;
    assert!(exit == 3 && told.contains("CREWLET_API_TOKEN"), "{exit} {told}");
    node.stop().await;
    let (exit, told) = node.crewlet(&["events", "--follow"], "").await;
    assert!(exit == 4 && told.contains("no node answers"), "{exit} {told}");
}
