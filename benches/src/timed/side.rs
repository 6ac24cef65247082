//! One worker process, as the gate drives it.
//!
//! Speaks the lines of [`super::worker::main`]. Tests: `benches/prove`.

use std::path::Path;
use std::process::Stdio;
use std::time::Duration;

use engine::env::Env;
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader, Lines};
use tokio::process::{Child, ChildStdin, ChildStdout, Command};

use super::rows::Row;
use super::stand::WORKER;

/// The time limit of one step. The first step of a row may claim 10,000 seats.
const REPLY_WITHIN: Duration = Duration::from_secs(180);

/// A running worker. Dropping it kills the process.
pub(super) struct Side {
    env: Env,
    name: &'static str,
    input: ChildStdin,
    output: Lines<BufReader<ChildStdout>>,
    pub(super) pid: u32,
    _process: Child,
}

impl Side {
    /// Starts a worker. `name` is also its bucket prefix, because records and protocol keys differ between builds.
    pub(super) async fn start(
        env: &Env,
        name: &'static str,
        program: &Path,
        url: &str,
        replicas: u8,
    ) -> Result<Side, String> {
        let mut command = Command::new(program);
        command.arg(WORKER).stdin(Stdio::piped()).stdout(Stdio::piped()).kill_on_drop(true);
        let mut process = command.spawn().map_err(|error| format!("start {}: {error}", program.display()))?;
        let (input, output) = process.stdin.take().zip(process.stdout.take()).ok_or("a worker without pipes")?;
        let output = BufReader::new(output).lines();
        let pid = process.id().ok_or("a worker has ended at its start")?;
        let mut side = Side { env: env.clone(), name, input, output, pid, _process: process };
        // The URL has a password, so it is no argument.
        side.send(format!("{url} {name} {replicas}\n")).await?;
        Ok(side)
    }

    /// Makes each following operation compute and sleep for this long.
    pub(super) async fn plant(&mut self, compute: Duration, sleep: Duration) -> Result<(), String> {
        self.send(format!("plant {} {}\n", compute.as_nanos(), sleep.as_nanos())).await
    }

    /// Runs one step of a row, and returns the time that the worker measured.
    pub(super) async fn step(&mut self, step: &str, row: &Row) -> Result<Duration, String> {
        self.send(format!("{step} {} {} {}\n", row.operation, row.seats, row.times)).await?;
        let why = match self.env.within(self.env.now() + REPLY_WITHIN, self.output.next_line()).await {
            Ok(Ok(Some(line))) => match line.parse() {
                Ok(nanos) => return Ok(Duration::from_nanos(nanos)),
                Err(_) => format!("replied {line:?}"),
            },
            Ok(Ok(None)) => "ended; its error is above".to_owned(),
            Ok(Err(error)) => format!("cannot be read: {error}"),
            Err(_) => format!("did not reply within {REPLY_WITHIN:?}"),
        };
        Err(format!("{}: the {} worker {why}", row.name, self.name))
    }

    async fn send(&mut self, line: String) -> Result<(), String> {
        let sent = self.input.write_all(line.as_bytes()).await;
        sent.map_err(|error| format!("write to the {} worker: {error}", self.name))
    }
}
