//! The guard of a process group. Uses [`crewlet_state::support::group`], which explains it.

use std::io;
use std::process::ExitCode;

use engine::tasks;
use rustix::process::{Signal, getpgrp, kill_process_group};

use super::signals::Interrupts;

/// Waits until the pipe on standard input closes, then kills the process group.
pub(crate) async fn run() -> ExitCode {
    let ignored = Interrupts::listen();
    let closed = tasks::blocking(|| io::copy(&mut io::stdin(), &mut io::sink()));
    let _read = closed.await;
    drop(ignored);
    let _gone = kill_process_group(getpgrp(), Signal::KILL);
    ExitCode::SUCCESS
}
