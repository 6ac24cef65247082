//! Process 1 of a container. It starts this command again as its only child, passes signals on, and reaps orphans.
//!
//! A node that reaped orphans itself would also take the exit statuses of its broker and its MCP servers. Tests:
//! `engine/node/tests/node/process.rs`.

use std::io;
use std::os::unix::process::{CommandExt, ExitStatusExt};
use std::process::{Command, ExitCode, ExitStatus};

use rustix::process::{Pid, Signal, WaitOptions, kill_process, wait};
use signal_hook::iterator::Signals;

use super::exit::{self, Exit};
use super::output::tell;

const PASSED_ON: [Signal; 6] = [Signal::TERM, Signal::INT, Signal::HUP, Signal::QUIT, Signal::USR1, Signal::USR2];

/// Returns the exit code of the child.
pub(super) fn run() -> ExitCode {
    match supervise() {
        Ok(status) => exit::code_of(status).into(),
        Err(error) => {
            tell!("crewlet: process 1 cannot run its child: {error}");
            Exit::Failed.into()
        }
    }
}

fn supervise() -> io::Result<ExitStatus> {
    let mut signals = Signals::new(PASSED_ON.into_iter().chain([Signal::CHILD]).map(Signal::as_raw))?;
    let mut args = std::env::args_os();
    let name = args.next().unwrap_or_default();
    let program = std::env::current_exe().unwrap_or_else(|_| name.clone().into());
    // In this group the child would get Ctrl-C twice, and a second signal ends a node at once.
    let child = Pid::from_child(&Command::new(program).arg0(name).args(args).process_group(0).spawn()?);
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
