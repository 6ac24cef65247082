//! A command in a process group that ends with this process, also when this process is killed.
//!
//! A *guard*, a second process of this program, leads the group. It reads a pipe from this process. The pipe closes when this
//! process ends, and the guard then kills the group. Tests: `engine/node/tests/node/run/mcp.rs`.

use std::io;
use std::process::{ExitStatus, Stdio};

use rustix::process::{Pid, Signal, kill_process_group};
use tokio::process::{Child, ChildStdin, Command};

/// The hidden subcommand that runs the guard.
pub const GUARD: &str = "guard";

/// The command, its children, and their guard. Dropping it kills them.
pub struct Group {
    /// The command.
    pub command: Child,
    guard: Child,
    /// Stays open while this process lives. Waiting for the guard would close it.
    _pipe: Option<ChildStdin>,
    pid: Pid,
}

impl Group {
    /// Starts a command in a group of its own.
    pub fn start(command: &mut Command) -> io::Result<Group> {
        let mut guard = Command::new(this_program()?);
        guard.arg(GUARD).process_group(0).stdin(Stdio::piped()).stdout(Stdio::null()).kill_on_drop(true);
        let mut guard = guard.spawn()?;
        let pipe = guard.stdin.take();
        let id = guard.id().and_then(|id| i32::try_from(id).ok());
        let pid = id.and_then(Pid::from_raw).ok_or_else(|| io::Error::other("the guard ended at once"))?;
        let command = command.process_group(pid.as_raw_nonzero().get()).spawn()?;
        Ok(Group { command, guard, _pipe: pipe, pid })
    }

    /// Waits for the command. Returns `None` if the guard ended first: the command would then survive a kill of this process.
    pub async fn ended(&mut self) -> Option<ExitStatus> {
        tokio::select! {
            biased;
            status = self.command.wait() => status.ok(),
            _ = self.guard.wait() => None,
        }
    }

    /// Sends a signal to the command and its children. The guard ignores those that ask it to end.
    pub fn signal(&self, signal: Signal) {
        // The group may have ended already.
        let _gone = kill_process_group(self.pid, signal);
    }

    /// Kills the rest of the group, including the guard. Returns the group's id.
    pub async fn kill(mut self) -> Pid {
        self.signal(Signal::KILL);
        let _reaped = (self.command.wait().await, self.guard.wait().await);
        self.pid
    }
}

impl Drop for Group {
    fn drop(&mut self) {
        // The system can give the id to another group once both are reaped.
        if self.command.id().is_some() || self.guard.id().is_some() {
            self.signal(Signal::KILL);
        }
    }
}

/// The file of this program. An upgrade may have replaced it on the disk, and Linux still starts the one that runs.
pub fn this_program() -> io::Result<std::path::PathBuf> {
    if cfg!(target_os = "linux") { Ok("/proc/self/exe".into()) } else { std::env::current_exe() }
}
