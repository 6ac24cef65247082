//! The parent of `crewlet run --supervise`, and process 1 of a container. It starts this command again as its only child, passes
//! signals on, and reaps orphans.
//!
//! A node that reaped orphans itself would also take the exit statuses of its broker and its MCP servers. Uses
//! [`crate::run::supervised`]. Tests: `engine/node/tests/node/process.rs` and `faults/crashes.rs`.

use std::io;
use std::os::unix::process::{CommandExt, ExitStatusExt};
use std::process::{Command, ExitCode, ExitStatus};
use std::time::Duration;

use engine::env::Env;
use engine::tasks;
use rustix::io::Errno;
use rustix::process::{Pid, Signal, WaitOptions, getpid, kill_process, wait};
use signal_hook::iterator::Signals;

use super::exit::{self, Exit};
use super::output::tell;
use crate::run::supervised;

const PASSED_ON: [Signal; 6] = [Signal::TERM, Signal::INT, Signal::HUP, Signal::QUIT, Signal::USR1, Signal::USR2];

/// How long the broker and the MCP servers of a dead node may take to end.
const ORPHANS_END_WITHIN: Duration = Duration::from_secs(5);
const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// Returns the exit code of the child. `node` has the arguments of a node with `--supervise`.
pub(super) async fn run(node: Option<&super::run::Args>) -> ExitCode {
    match Box::pin(supervise(node)).await {
        Ok(status) => exit::code_of(status).into(),
        Err(error) => {
            tell!("crewlet: the parent process cannot run its child: {error}");
            Exit::Failed.into()
        }
    }
}

async fn supervise(node: Option<&super::run::Args>) -> io::Result<ExitStatus> {
    let signals = Signals::new(PASSED_ON.into_iter().chain([Signal::CHILD]).map(Signal::as_raw))?;
    let mut args = std::env::args_os();
    let name = args.next().unwrap_or_default();
    let mut command = Command::new(std::env::current_exe().unwrap_or_else(|_| name.clone().into()));
    let channel = node.map(|_| supervised::Parent::listen()).transpose()?;
    let flag = channel.as_ref().map(|channel| format!("--parent={}", channel.name));
    let args = args.map(|arg| flag.as_ref().filter(|_| arg == "--supervise").map_or(arg, Into::into));
    if node.is_some() && sd_notify::watchdog_enabled().is_some() {
        command.env_remove("WATCHDOG_PID");
    }
    // In this group the child would get Ctrl-C twice, and a second signal ends a node at once.
    let child = Pid::from_child(&command.arg0(name).args(args).process_group(0).spawn()?);
    let ended = tasks::blocking(move || until_end(child, signals));
    let (status, process) = match channel {
        Some(channel) => channel.relay(ended).await,
        None => (ended.await, None),
    };
    let status = status?;
    let env = Env::system();
    // An MCP server that still runs may work under the leases.
    if !status.success()
        && end_orphans(&env).await?
        && let Some((node, process)) = node.zip(process)
    {
        Box::pin(node.release(&env, &process)).await;
    }
    Ok(status)
}

fn until_end(child: Pid, mut signals: Signals) -> io::Result<ExitStatus> {
    loop {
        for signal in signals.wait().filter_map(Signal::from_named_raw).filter(|signal| *signal != Signal::CHILD) {
            kill_process(child, signal)?;
        }
        while let Some((ended, status)) = wait(WaitOptions::NOHANG)? {
            if ended == child {
                return Ok(ExitStatus::from_raw(status.as_raw()));
            }
        }
    }
}

/// Waits for the orphans, and kills those that are late. Returns whether all have ended.
async fn end_orphans(env: &Env) -> io::Result<bool> {
    let late = env.now() + ORPHANS_END_WITHIN;
    while env.now() < late + ORPHANS_END_WITHIN {
        match wait(WaitOptions::NOHANG) {
            Err(Errno::CHILD) => return Ok(true),
            Err(error) => return Err(error.into()),
            Ok(Some(_)) => continue,
            Ok(None) if env.now() < late => {}
            // The kernel gives orphans to the first thread.
            Ok(None) => {
                let listed =
                    std::fs::read_to_string(format!("/proc/self/task/{}/children", getpid())).unwrap_or_default();
                for orphan in listed.split_whitespace().flat_map(str::parse).filter_map(Pid::from_raw) {
                    let _gone = kill_process(orphan, Signal::KILL);
                }
            }
        }
        env.sleep(POLL_INTERVAL).await;
    }
    Ok(false)
}
