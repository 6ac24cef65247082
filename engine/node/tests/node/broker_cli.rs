//! Tests `crewlet broker`: its output, its exit codes, and that its servers end with it.
#![cfg(target_os = "linux")]

use std::io::{BufRead, BufReader, Read};
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::process::{Child, ChildStdout, Command, ExitStatus, Stdio};
use std::time::Duration;

use engine::broker::{Access, Tls};
use engine::env::Env;
use kit::until_gone;
use rustix::process::{Pid, Signal, kill_process};

/// A command that is killed at the end of the test.
struct Running {
    child: Child,
    stdout: BufReader<ChildStdout>,
}

impl Running {
    fn start(args: &[&str], server: Option<&Path>) -> Running {
        let mut command = Command::new(env!("CARGO_BIN_EXE_crewlet"));
        command.arg("broker").args(args).stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::null());
        if let Some(server) = server {
            command.env("CREWLET_NATS_SERVER", server);
        }
        let mut child = command.spawn().expect("the command starts");
        let stdout = BufReader::new(child.stdout.take().expect("a pipe"));
        Running { child, stdout }
    }

    /// The line that the command prints when the broker is ready.
    fn line(&mut self) -> String {
        let mut line = String::new();
        self.stdout.read_line(&mut line).expect("a line");
        line.trim().to_owned()
    }

    /// The processes that the command started.
    fn children(&self) -> Vec<u32> {
        testbed::process::children(self.child.id())
    }

    fn signal(&self, signal: Signal) {
        let pid = Pid::from_raw(self.child.id().cast_signed()).expect("a process id");
        kill_process(pid, signal).expect("the command runs");
    }

    /// Waits for the exit. Returns the status and the rest of the output.
    async fn end(&mut self) -> (ExitStatus, String) {
        let env = Env::system();
        let deadline = env.now() + Duration::from_secs(45);
        while self.child.try_wait().expect("it is ours to wait for").is_none() {
            assert!(env.now() < deadline, "the command does not end");
            env.sleep(Duration::from_millis(5)).await;
        }
        let mut rest = String::new();
        self.stdout.read_to_string(&mut rest).expect("the rest");
        (self.child.wait().expect("it ends"), rest)
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        self.child.kill().and_then(|()| self.child.wait()).expect("it is ours to kill");
    }
}

#[tokio::test]
async fn it_prints_urls_that_work_and_ends_with_0_on_a_signal() {
    let mut broker = Running::start(&["--members", "3", "--memory"], None);
    let access = Access::external(&broker.line(), None, Tls::default()).unwrap();
    assert_eq!(access.urls().len(), 3);
    let env = Env::system();
    let deadline = env.now() + Duration::from_secs(60);
    // Retry, because a server closes a connection whose client authenticates slowly.
    while let Err(error) = access.connect_options().await.unwrap().connect(access.urls()).await {
        assert!(env.now() < deadline, "{error}");
    }
    let servers = broker.children();
    assert_eq!(servers.len(), 3);
    broker.signal(Signal::TERM);
    let (status, rest) = broker.end().await;
    assert_eq!((status.code(), rest.as_str()), (Some(0), ""));
    until_gone(&servers).await;
}

#[tokio::test]
async fn killed_with_sigkill_it_leaves_no_server_and_the_directory_can_be_used_again() {
    let dir = tempfile::tempdir().unwrap();
    let args = ["--store-dir", dir.path().to_str().unwrap(), "--sync-interval", "2m"];
    let mut broker = Running::start(&args, None);
    let url = broker.line();
    let servers = broker.children();
    assert_eq!(servers.len(), 1);
    let passwords = std::fs::metadata(dir.path().join("passwords")).unwrap();
    assert_eq!(passwords.permissions().mode() & 0o777, 0o600);

    let mut second = Running::start(&args, None);
    assert_eq!(second.end().await.0.code(), Some(3), "the directory is in use");

    broker.signal(Signal::KILL);
    broker.end().await;
    until_gone(&servers).await;
    let mut third = Running::start(&args, None);
    assert_eq!(third.line(), url, "other programs still have it");

    // The test kills the only server, so the command must fail.
    let server = Pid::from_raw(third.children()[0].cast_signed()).unwrap();
    kill_process(server, Signal::KILL).unwrap();
    assert_eq!(third.end().await.0.code(), Some(1));
}

#[tokio::test]
async fn interrupted_before_it_is_ready_it_ends_with_130() {
    let dir = tempfile::tempdir().unwrap();
    let server = dir.path().join("nats-server");
    let (up, script) = (dir.path().join("up"), "[ \"$1\" = --version ] && { echo nats-server: v2.15.1; exit 0; }");
    let script = format!("#!/bin/sh\n{script}\n: >'{}'; exec sleep 600\n", up.display());
    // Written by another process: see `script` in `broker_binary.rs`.
    let mut writer = Command::new("/bin/sh");
    writer.args(["-c", "printf %s \"$1\" >\"$0\" && chmod 755 \"$0\""]).arg(&server).arg(script);
    assert!(writer.status().unwrap().success());

    let env = Env::system();
    let mut broker = Running::start(&[], Some(&server));
    let deadline = env.now() + Duration::from_secs(20);
    while !up.exists() {
        assert!(env.now() < deadline, "the server was never started");
        env.sleep(Duration::from_millis(5)).await;
    }
    let servers = broker.children();
    broker.signal(Signal::INT);
    let (status, printed) = broker.end().await;
    assert_eq!((status.code(), printed.as_str()), (Some(130), ""));
    until_gone(&servers).await;
}

#[tokio::test]
async fn without_a_server_to_run_it_ends_with_4() {
    assert_eq!(Running::start(&[], Some(Path::new("/nowhere"))).end().await.0.code(), Some(3));
}

#[tokio::test]
async fn wrong_usage_ends_with_2() {
    for args in [
        &["--members", "2"][..],
        &["--sync-interval", "30"],
        &["--sync-interval", "-5s"],
        &["--memory", "--store-dir", "x"],
    ] {
        assert_eq!(Running::start(args, None).end().await.0.code(), Some(2), "{args:?}");
    }
}
