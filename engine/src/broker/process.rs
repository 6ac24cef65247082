//! Starts, signals and watches server processes.
//!
//! On Linux, the kernel ends a child when the thread that started it ends. One thread therefore starts all children, and
//! lives as long as the cluster. On macOS, a child survives a parent that was killed by SIGKILL. It keeps its directory
//! locked, and must be killed by hand. On both, dropping the owner kills and reaps the child. Every child has its own
//! process group, so a terminal's Ctrl-C does not reach it.
//!
//! One lock guards signals and reaping, so that no signal can hit a new process with a reused id.
//!
//! Uses `output`. Tests: `engine/tests/engine/broker.rs` and in this file.

use std::fs::File;
use std::io::{self, BufRead, BufReader, PipeReader};
use std::os::unix::process::CommandExt;
use std::process::{Child, Command, Stdio};
use std::sync::{Arc, mpsc};
use std::thread::JoinHandle;

use parking_lot::Mutex;
use rustix::process::{Pid, Signal, WaitId, WaitIdOptions};
use tokio::sync::watch;

use super::output::{LastLines, ServerAlarm};
use crate::env::{Env, Instant};
use crate::tasks;

/// How late the kernel may end a server's sleep. It saves CPU: see `docs/internals/cluster.md`.
#[cfg(target_os = "linux")]
const TIMER_SLACK_NS: u64 = 1_000_000;

/// The exit of one server run.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ServerExit {
    /// The member's name.
    pub member: String,
    /// The number of this run, from 1.
    pub run: u32,
    /// The process id.
    pub pid: u32,
    /// When the exit was noticed.
    pub at: Instant,
    /// The exit status or signal, as the standard library prints it: `signal: 9 (SIGKILL)`.
    pub status: String,
    /// Whether this process requested the exit.
    pub expected: bool,
    /// The last lines of the server's output, the oldest first.
    pub last_lines: Vec<String>,
}

struct SpawnRequest {
    command: Command,
    reply: mpsc::SyncSender<io::Result<Child>>,
}

/// The thread that starts the children.
pub struct ProcessSpawner {
    requests: Option<mpsc::Sender<SpawnRequest>>,
    thread: Option<JoinHandle<()>>,
    hands_over: bool,
}

impl ProcessSpawner {
    /// Starts the thread. Children inherit `lock` and hold it until they end.
    ///
    /// A server that `hands_over` gets SIGTERM when this process dies, so that its buckets need no election.
    pub fn start(lock: Arc<File>, hands_over: bool) -> io::Result<ProcessSpawner> {
        let (requests, inbox) = mpsc::channel::<SpawnRequest>();
        let thread = tasks::thread("broker-spawner", move || {
            // Children inherit the timer slack of this thread.
            #[cfg(target_os = "linux")]
            if let Err(error) = rustix::thread::set_current_timer_slack(std::num::NonZero::new(TIMER_SLACK_NS)) {
                tracing::warn!(%error, "broker_timer_slack_not_set");
            }
            for SpawnRequest { mut command, reply } in inbox {
                bind_to_this_thread(&mut command, lock.clone(), if hands_over { Signal::TERM } else { Signal::KILL });
                let answer = reply.send(command.spawn());
                debug_assert!(answer.is_ok(), "the asker waits for its answer");
            }
        })?;
        Ok(ProcessSpawner { requests: Some(requests), thread: Some(thread), hands_over })
    }

    /// Starts a process. Blocks for one fork and exec.
    fn spawn(&self, command: Command) -> io::Result<Child> {
        let gone = || io::Error::other("the thread that starts processes is gone");
        let (reply, answer) = mpsc::sync_channel(1);
        let requests = self.requests.as_ref().ok_or_else(gone)?;
        requests.send(SpawnRequest { command, reply }).map_err(|_| gone())?;
        answer.recv().map_err(|_| gone())?
    }
}

impl Drop for ProcessSpawner {
    fn drop(&mut self) {
        drop(self.requests.take());
        if self.thread.take().is_some_and(|thread| thread.join().is_err()) {
            tracing::error!("broker_spawner_panicked");
        }
    }
}

/// Makes the new process die with the calling thread, and hold `lock`.
#[expect(unsafe_code, reason = "pre_exec: its closure runs between fork and exec, where only system calls are sound")]
fn bind_to_this_thread(command: &mut Command, lock: Arc<File>, signal: Signal) {
    let parent = rustix::process::getpid();
    let in_child = move || {
        #[cfg(target_os = "linux")]
        {
            rustix::process::set_parent_process_death_signal(Some(signal))?;
            // If the parent died before that call, the kernel sends no signal.
            if rustix::process::getppid() != Some(parent) {
                return Err(rustix::io::Errno::SRCH.into());
            }
        }
        #[cfg(not(target_os = "linux"))]
        let _ = (parent, signal);
        rustix::io::fcntl_setfd(&*lock, rustix::io::FdFlags::empty())?;
        Ok(())
    };
    // SAFETY: the closure makes system calls only. It neither allocates (an `io::Error` of an errno does not) nor locks, and
    // what it captured was allocated before the fork.
    unsafe { command.pre_exec(in_child) };
}

/// The process of one member, if it runs.
pub struct ServerProcess {
    member: String,
    env: Env,
    running: Mutex<Option<RunningServer>>,
    exits: watch::Sender<Vec<ServerExit>>,
    /// The first alarm in the output of the current run.
    alarm: watch::Sender<Option<ServerAlarm>>,
    /// The last TLS handshake that failed.
    handshake: Mutex<Option<(Instant, String)>>,
    launch: Mutex<LaunchState>,
}

struct RunningServer {
    child: Child,
    run: u32,
    expected: bool,
}

/// How the exit of a process counts after a signal. Once it is expected, it stays so.
#[derive(Clone, Copy, PartialEq)]
enum LaterExit {
    Expected,
    Unexpected,
}

#[derive(Default)]
struct LaunchState {
    /// No process starts any more.
    closed: bool,
    /// The number of the latest run.
    last_run: u32,
    watcher: Option<JoinHandle<()>>,
}

impl ServerProcess {
    /// No process runs yet. It reports exits to `exits`.
    pub fn new(member: &str, env: &Env, exits: watch::Sender<Vec<ServerExit>>) -> Arc<ServerProcess> {
        Arc::new(ServerProcess {
            member: member.to_owned(),
            env: env.clone(),
            running: Mutex::new(None),
            exits,
            alarm: watch::Sender::default(),
            handshake: Mutex::default(),
            launch: Mutex::default(),
        })
    }

    /// Starts a process and returns its id. Returns `None` if one runs already.
    pub fn launch(
        self: &Arc<ServerProcess>,
        spawner: &ProcessSpawner,
        mut command: Command,
    ) -> io::Result<Option<u32>> {
        let mut launch = self.launch.lock();
        if launch.closed {
            return Err(io::Error::other("the broker is stopping"));
        }
        if self.running.lock().is_some() {
            return Ok(None);
        }
        // After this process has died, the server logs before it hands over, and a pipe without a reader would end it. So it gets
        // the reading end as its input, which it never reads.
        let (stderr, log) = io::pipe()?;
        let input =
            if spawner.hands_over && cfg!(target_os = "linux") { stderr.try_clone()?.into() } else { Stdio::null() };
        command.stdin(input).stdout(Stdio::null()).stderr(log).process_group(0);
        self.alarm.send_replace(None);
        let child = spawner.spawn(command)?;
        let pid = child.id();
        launch.last_run += 1;
        *self.running.lock() = Some(RunningServer { child, run: launch.last_run, expected: false });
        let watched = self.clone();
        match tasks::thread(&format!("broker-{}", self.member), move || watched.watch(stderr)) {
            Ok(watcher) => {
                if let Some(previous_watcher) = launch.watcher.replace(watcher) {
                    join(previous_watcher);
                }
                Ok(Some(pid))
            }
            Err(error) => {
                let running = self.running.lock().take();
                if let Some(RunningServer { mut child, .. }) = running {
                    child.kill().and_then(|()| child.wait())?;
                }
                Err(error)
            }
        }
    }

    /// Copies the process's output until it ends, then waits for the exit and reports it.
    fn watch(&self, stderr: PipeReader) {
        let mut tail = LastLines::default();
        for line in BufReader::new(stderr).split(b'\n') {
            match line {
                Ok(line) => {
                    let line = String::from_utf8_lossy(&line).into_owned();
                    if let Some(alarm) = ServerAlarm::of(&line)
                        && self.alarm.borrow().is_none()
                    {
                        self.alarm.send_replace(Some(alarm));
                    }
                    if let Some(words) = super::output::failed_handshake(&line) {
                        *self.handshake.lock() = Some((self.env.now(), words.to_owned()));
                    }
                    tail.log(&self.member, line);
                }
                Err(error) => {
                    tracing::warn!(member = self.member, %error, "broker_output_lost");
                    break;
                }
            }
        }
        // Wait without reaping, so that the id stays reserved until the lock is held.
        if let Some(pid) = self.pid().and_then(as_pid) {
            let ended = || rustix::process::waitid(WaitId::Pid(pid), WaitIdOptions::EXITED | WaitIdOptions::NOWAIT);
            while ended().is_err_and(|error| error == rustix::io::Errno::INTR) {}
        }
        let mut running = self.running.lock();
        let Some(RunningServer { mut child, run, expected }) = running.take() else { return };
        let status = match child.wait() {
            Ok(status) => status.to_string(),
            Err(error) => format!("unknown: {error}"),
        };
        drop(running);
        let member = self.member.clone();
        let exit = ServerExit {
            member,
            run,
            pid: child.id(),
            at: self.env.now(),
            status,
            expected,
            last_lines: tail.into_lines(),
        };
        let ServerExit { member, pid, status, .. } = &exit;
        if expected {
            tracing::info!(member, pid, status, "broker_member_exit");
        } else {
            let last_lines = exit.last_lines.join("\n");
            tracing::error!(member, pid, status, last_lines, "broker_member_exit_unexpected");
        }
        self.exits.send_modify(|exits| exits.push(exit));
    }

    /// The server's words about the last TLS handshake of a route that failed, if that was `within` this time.
    pub fn failed_handshake(&self, within: std::time::Duration) -> Option<String> {
        let handshake = self.handshake.lock();
        let (at, words) = handshake.as_ref()?;
        if self.env.now().since(*at) < within { Some(words.clone()) } else { None }
    }

    /// The process id, if it runs.
    pub fn pid(&self) -> Option<u32> {
        self.running.lock().as_ref().map(|running| running.child.id())
    }

    /// Sends a signal to the process, or to its group for SIGKILL. Returns the run that received it, or `None`.
    fn signal(&self, signal: Signal, exit: LaterExit) -> io::Result<Option<u32>> {
        let mut running = self.running.lock();
        let Some(RunningServer { child, run, expected }) = &mut *running else { return Ok(None) };
        let pid = as_pid(child.id()).ok_or_else(|| io::Error::other("not a process id"))?;
        if exit == LaterExit::Expected {
            *expected = true;
        }
        if signal == Signal::KILL {
            rustix::process::kill_process_group(pid, signal)?;
        } else {
            rustix::process::kill_process(pid, signal)?;
        }
        Ok(Some(*run))
    }

    /// Freezes the process (SIGSTOP). Its threads stop one after another; see [`stopped`](Self::stopped). Returns the run,
    /// or `None`.
    pub fn stop(&self) -> io::Result<Option<u32>> {
        self.signal(Signal::STOP, LaterExit::Unexpected)
    }

    /// Whether every thread of this run is frozen, or the run has ended.
    pub fn stopped(&self, run: u32) -> io::Result<bool> {
        let running = self.running.lock();
        let Some(RunningServer { child, .. }) = running.as_ref().filter(|running| running.run == run) else {
            return Ok(true);
        };
        let pid = as_pid(child.id()).ok_or_else(|| io::Error::other("not a process id"))?;
        let options = WaitIdOptions::STOPPED | WaitIdOptions::EXITED | WaitIdOptions::NOWAIT | WaitIdOptions::NOHANG;
        Ok(rustix::process::waitid(WaitId::Pid(pid), options)?.is_some())
    }

    /// Continues the process (SIGCONT). Returns the run, or `None`.
    pub(super) fn resume(&self) -> io::Result<Option<u32>> {
        self.signal(Signal::CONT, LaterExit::Unexpected)
    }

    /// Asks the process to end (SIGTERM), also when it is frozen. Returns the run, or `None`.
    pub fn terminate(&self) -> io::Result<Option<u32>> {
        let run = self.signal(Signal::TERM, LaterExit::Expected)?;
        self.signal(Signal::CONT, LaterExit::Expected)?;
        Ok(run)
    }

    /// Kills the process (SIGKILL). Returns the run, or `None`.
    pub fn kill(&self) -> io::Result<Option<u32>> {
        self.signal(Signal::KILL, LaterExit::Expected)
    }

    /// Kills the process, unless it is frozen. Its exit counts as unexpected. Returns whether it sent the signal.
    pub fn crash(&self) -> io::Result<bool> {
        let run = self.launch.lock().last_run;
        Ok(!self.stopped(run)? && self.signal(Signal::KILL, LaterExit::Unexpected)?.is_some())
    }

    /// The reported exits of the whole cluster.
    pub fn exits(&self) -> watch::Receiver<Vec<ServerExit>> {
        self.exits.subscribe()
    }

    /// The first alarm in the output of the current run.
    pub fn alarms(&self) -> watch::Receiver<Option<ServerAlarm>> {
        self.alarm.subscribe()
    }

    /// Waits until the exit of this run is reported.
    pub async fn ended(&self, run: u32) {
        let mut exits = self.exits();
        let reported = |exit: &ServerExit| exit.member == self.member && exit.run == run;
        let seen = exits.wait_for(|exits| exits.iter().any(reported)).await;
        debug_assert!(seen.is_ok(), "the slot keeps a sender");
    }

    /// Refuses every later start. The process that runs goes on.
    pub fn close(&self) {
        self.launch.lock().closed = true;
    }

    /// Kills the process if it runs, and waits until its exit is reported. Refuses every later start.
    pub fn clear(&self) {
        self.close();
        if let Err(error) = self.kill() {
            tracing::error!(member = self.member, %error, "broker_member_not_killed");
        }
        if let Some(watcher) = self.launch.lock().watcher.take() {
            join(watcher);
        }
    }
}

fn as_pid(id: u32) -> Option<Pid> {
    Pid::from_raw(i32::try_from(id).ok()?)
}

fn join(watcher: JoinHandle<()>) {
    if watcher.join().is_err() {
        tracing::error!("broker_watcher_panicked");
    }
}

#[cfg(test)]
#[cfg(target_os = "linux")]
mod tests {
    use super::*;

    #[test]
    fn spawn_sets_the_timer_slack_of_the_child_only() {
        let own = rustix::thread::current_timer_slack().unwrap();
        let spawner = ProcessSpawner::start(Arc::new(tempfile::tempfile().unwrap()), false).unwrap();
        let mut command = Command::new("cat");
        command.arg("/proc/self/timerslack_ns").stdout(Stdio::piped());
        let output = spawner.spawn(command).unwrap().wait_with_output().unwrap();
        assert_eq!(String::from_utf8_lossy(&output.stdout), "1000000\n");
        assert_eq!(rustix::thread::current_timer_slack().unwrap(), own);
    }
}
