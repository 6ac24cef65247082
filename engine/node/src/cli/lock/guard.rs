//! The guard of `crewlet lock`: the parent of the command. It kills the command when the lease ends, or `lock` does.
//!
//! It has a session of its own, so it runs while `lock` and the job are stopped. Uses [`super::tree`]. Tests:
//! `engine/node/tests/node/lock_cli.rs`.

use std::io;
use std::os::fd::{FromRawFd, RawFd};
use std::os::unix::net::UnixStream;
use std::os::unix::process::CommandExt;
use std::process::{Command, ExitCode};
use std::time::Duration;

use engine::env::{Env, Instant};
use jiff::Timestamp;
use rustix::io::{FdFlags, fcntl_setfd};
use rustix::process::{Pid, Signal, WaitOptions, getppid, kill_process, setsid, wait};
use tokio::signal::unix::{SignalKind, signal};

use super::link::{Grant, Link, Report};
use super::signals::Signals;
use super::tree::{self, Reach, Tree};
use crate::cli::output::tell;

/// The hidden subcommand.
pub(crate) const NAME: &str = "lock-guard";

#[derive(clap::Args)]
pub(crate) struct Args {
    /// The descriptor of its link to `lock`.
    #[arg(value_parser = clap::value_parser!(i32).range(3..))]
    link: RawFd,
    /// How often it asks for the lease, in milliseconds.
    every_ms: u64,
    /// Whether the command stays in the caller's process group.
    #[arg(action = clap::ArgAction::Set)]
    in_terminal: bool,
    #[arg(required = true, last = true)]
    command: Vec<String>,
}

/// Runs the command, and reports to `lock`.
pub(crate) async fn run(args: Args) -> ExitCode {
    let mut link = match inherit(args.link) {
        Ok(link) => link,
        Err(error) => {
            tell!("crewlet {NAME}: only `crewlet lock` starts this command: {error}");
            return ExitCode::FAILURE;
        }
    };
    match guard(&Env::system(), &args, &mut link).await {
        Ok(Some(status)) => link.send(&Report::Ended(status)).await,
        Ok(None) => {}
        Err(error) => link.send(&Report::NotStarted(error.to_string())).await,
    }
    ExitCode::SUCCESS
}

#[expect(unsafe_code, reason = "the standard streams belong to the command, so the link is an inherited descriptor")]
fn inherit(descriptor: RawFd) -> io::Result<Link> {
    // SAFETY: `lock` opened the descriptor for this process, and this is its only use.
    let socket = unsafe { UnixStream::from_raw_fd(descriptor) };
    if let Err(error) = socket.peer_addr() {
        std::mem::forget(socket);
        return Err(error);
    }
    fcntl_setfd(&socket, FdFlags::CLOEXEC)?;
    Link::new(socket)
}

/// Returns the command's status, or `None` if the lease or `lock` ended first.
async fn guard(env: &Env, args: &Args, link: &mut Link) -> io::Result<Option<i32>> {
    let lock = getppid();
    let every = Duration::from_millis(args.every_ms);
    let mut children = signal(SignalKind::child())?;
    // The guard is in the job's group until the command runs. No signal to the job or the service may stop or end it.
    let survived = Signals::listen(args.in_terminal)?;
    [Signal::TSTP, Signal::TTIN, Signal::TTOU].into_iter().try_for_each(|signal| survived.hear(signal))?;
    let mut tree = Tree::new(args.in_terminal);
    let mut command = Command::new(&args.command[0]);
    command.args(&args.command[1..]);
    if !args.in_terminal {
        setsid()?;
    }
    // Only where it must: the leader of a group cannot start a session, so `setsid` would fork and end at once.
    if !tree::can_list() {
        command.process_group(0);
    }
    let session = tree::session();
    let mut bound = Bound::new(env);
    while !bound.may_work(env) {
        bound.ask(env, link).await;
        let Some(grant) = link.next().await else { return Ok(None) };
        bound.extend(&grant);
        if env.now() >= bound.until {
            return Ok(None);
        }
        if !bound.may_work(env) {
            env.sleep(every).await;
        }
    }
    let command = Pid::from_child(&command.spawn()?);
    tree.started(command);
    if args.in_terminal
        && let Err(error) = setsid()
    {
        tree.kill(env, Reach::All).await;
        return Err(error.into());
    }
    link.send(&Report::Started(command.as_raw_pid())).await;

    let mut look_at = env.now() + every;
    let mut is_halted = false;
    loop {
        tokio::select! {
            biased;
            () = env.sleep_until(bound.until) => break,
            _ = children.recv() => {
                while let Ok(Some((child, status))) =
                    wait(WaitOptions::NOHANG | WaitOptions::UNTRACED | WaitOptions::CONTINUED)
                {
                    if child != command {
                        continue;
                    }
                    if status.exited() || status.signaled() {
                        tree.kill(env, Reach::Session(session)).await;
                        return Ok(Some(status.as_raw()));
                    }
                    // The shell sees only `lock`, so `lock` stops and continues with the command.
                    match (args.in_terminal && !is_halted, status.stopping_signal(), lock) {
                        (true, Some(signal), _) => link.send(&Report::Stopped(signal)).await,
                        (true, None, Some(lock)) => drop(kill_process(lock, Signal::CONT)),
                        _ => {}
                    }
                }
            }
            grant = link.next() => match grant {
                Some(grant) => bound.extend(&grant),
                None => break,
            },
            () = env.sleep_until(look_at) => {
                look_at = env.now() + every;
                bound.ask(env, link).await;
            }
        }
        // After a suspend of the machine, another owner may hold the lease until a renewal says otherwise.
        let must_halt = !bound.may_work(env);
        if must_halt || is_halted {
            tree.signal(if must_halt { Signal::STOP } else { Signal::CONT }, Reach::All);
        }
        is_halted = must_halt;
    }
    // The listing of its children takes a moment.
    let _ended = kill_process(command, Signal::KILL);
    tree.kill(env, Reach::All).await;
    while let Ok(Some(_reaped)) = wait(WaitOptions::NOHANG) {}
    Ok(None)
}

/// Until when the command may work, on both clocks.
struct Bound {
    until: Instant,
    until_wall: Timestamp,
    is_held: bool,
    /// When the question was sent that has no answer yet.
    asked: Option<(Instant, Timestamp)>,
}

impl Bound {
    fn new(env: &Env) -> Bound {
        Bound { until: env.now(), until_wall: env.wall(), is_held: false, asked: None }
    }

    fn may_work(&self, env: &Env) -> bool {
        self.is_held && env.wall() < self.until_wall
    }

    async fn ask(&mut self, env: &Env, link: &mut Link) {
        if self.asked.is_none() {
            self.asked = Some((env.now(), env.wall()));
            link.send(&Report::Asks).await;
        }
    }

    fn extend(&mut self, grant: &Grant) {
        let Some((at, wall)) = self.asked.take() else { return };
        // A late answer gives an earlier end than the one that is known.
        self.until = self.until.max(at + grant.left);
        self.until_wall = self.until_wall.max(wall.checked_add(grant.left).unwrap_or(wall));
        self.is_held = grant.is_held;
    }
}
