//! The command as `crewlet lock` sees it: started by a [guard](super::guard), and watched until it ends.
//!
//! In a terminal the command stays in the process group of `lock`, so input, keys and job control need no relay. Tests:
//! `engine/node/tests/node/lock_cli.rs`.

use std::fs::File;
use std::io;
use std::os::fd::AsRawFd;
use std::os::unix::net::UnixStream;
use std::os::unix::process::ExitStatusExt;
use std::process::ExitStatus;
use std::time::Duration;

use crewlet_state::support::group::this_program;
use engine::env::Env;
use rustix::io::{FdFlags, fcntl_setfd};
use rustix::process::{Pid, Signal};
use tokio::process::{Child, Command};

use super::link::{Grant, Link, Report};
use super::signals::{Signals, suffer};
use super::tenure::Tenure;
use super::tree::{self, Reach, Tree};
use super::{TOKEN, guard};

/// How often at least the lease is checked.
const CHECK: Duration = Duration::from_millis(250);

/// Whether this process has a terminal that the command can share. Its processes must then be found without a group.
pub(super) fn is_in_terminal() -> bool {
    tree::can_list() && File::open("/dev/tty").is_ok()
}

/// Runs the command. Returns its status, or `None` when the lease was lost. Only daemons of a command that ended are left.
pub(super) async fn run(
    env: &Env,
    command: &[String],
    (lease, ttl): (&Tenure, Duration),
    signals: &mut Signals,
    in_terminal: bool,
) -> io::Result<Option<ExitStatus>> {
    let every = CHECK.min(ttl / 24).max(Duration::from_millis(1));
    let mut tree = Tree::new(in_terminal);
    let (ours, theirs) = UnixStream::pair()?;
    let link = Link::new(ours)?;
    fcntl_setfd(&theirs, FdFlags::empty())?;
    let mut guard = Command::new(this_program()?);
    guard.arg(guard::NAME).arg(theirs.as_raw_fd().to_string()).arg(every.as_millis().to_string());
    guard.arg(in_terminal.to_string()).arg("--").args(command).env(TOKEN, lease.token().to_string());
    let guard = guard.spawn()?;
    drop(theirs);
    tree.guard = guard.id().map(u32::cast_signed);

    let mut job = Job { guard, link, tree, in_terminal, command: None, is_warned: false };
    let mut ended = job.watch(env, (lease, ttl), every, signals).await?;
    if ended.is_none() {
        job.tree.kill(env, Reach::All).await;
    }
    // The guard has nothing left to do, and may be stopped.
    let _ended = job.guard.start_kill();
    let guard_status = job.guard.wait().await;
    while let Some(report) = job.link.next().await {
        // The command ended by itself while this process was stopped.
        if let Report::Ended(status) = report {
            ended = Some(ExitStatus::from_raw(status)).filter(|status| status.signal() != Some(Signal::KILL.as_raw()));
        }
    }
    if job.command.is_none() && ended.is_none() {
        // A key reached the guard before it listened.
        ended =
            guard_status.ok().filter(|status| status.signal().is_some_and(|signal| signal != Signal::KILL.as_raw()));
        job.tree.kill(env, Reach::All).await;
    }
    Ok(ended.filter(|_| !job.is_warned))
}

struct Job {
    guard: Child,
    link: Link,
    tree: Tree,
    in_terminal: bool,
    command: Option<Pid>,
    /// Whether the command got SIGTERM because the lease ends.
    is_warned: bool,
}

impl Job {
    /// Waits for the command. Sends it SIGTERM shortly before the lease ends. `None`: the lease or the guard ended first.
    async fn watch(
        &mut self,
        env: &Env,
        (lease, ttl): (&Tenure, Duration),
        every: Duration,
        signals: &mut Signals,
    ) -> io::Result<Option<ExitStatus>> {
        let left = || lease.good_until().since(env.now());
        loop {
            if left() < ttl / 6 && !self.is_warned && self.command.is_some() {
                self.is_warned = self.tree.signal(Signal::TERM, Reach::All);
            }
            tokio::select! {
                biased;
                () = lease.lost() => return Ok(None),
                report = self.link.next() => match report {
                    Some(Report::Asks) => {
                        if self.command.is_none() {
                            // The command has not started, so a key has missed it.
                            if let Some(signal) = signals.pending().filter(|signal| *signal != Signal::TSTP) {
                                return Ok(Some(ExitStatus::from_raw(signal.as_raw())));
                            }
                            if self.in_terminal {
                                // From now on, the command decides whether Ctrl-Z stops the job.
                                signals.hear(Signal::TSTP)?;
                            }
                        }
                        self.link.send(&Grant { left: left(), is_held: lease.is_held() }).await;
                    }
                    Some(Report::Started(id)) => {
                        self.command = Pid::from_raw(id);
                        self.command.into_iter().for_each(|command| self.tree.started(command));
                    }
                    Some(Report::NotStarted(why)) => return Err(io::Error::other(why)),
                    Some(Report::Stopped(signal)) => self.stop_too(signal, lease),
                    Some(Report::Ended(status)) => return Ok(Some(ExitStatus::from_raw(status))),
                    None => return Ok(None),
                },
                received = signals.next(), if self.command.is_some() => {
                    let reach = if received.is_key && self.in_terminal { Reach::OwnGroup } else { Reach::Group };
                    self.tree.signal(received.signal, reach);
                }
                () = env.sleep(every) => {}
            }
        }
    }

    /// Stops as the command did, so that the shell takes the terminal back. The lease is not renewed meanwhile.
    fn stop_too(&self, signal: i32, lease: &Tenure) {
        // The report is old if the same signal has stopped this process too.
        let Some(signal) = Signal::from_named_raw(signal).filter(|_| self.command.is_some_and(tree::is_stopped)) else {
            return;
        };
        suffer(signal);
        if lease.is_held() {
            // SIGCONT may have reached only this process.
            self.tree.signal(Signal::CONT, Reach::Group);
        }
    }
}
