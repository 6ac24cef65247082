//! The processes of a command: all descendants of this process, which adopts their orphans.
//!
//! Uses `/proc`. Without it, the command has a process group of its own, and only that group is reached. Tests: in this file,
//! and `engine/node/tests/node/lock_cli.rs`.

use std::collections::HashMap;
use std::fs;
use std::time::Duration;

use engine::env::Env;
use rustix::process::{Pid, Signal, getpid, kill_process, kill_process_group};

/// How long killed processes may take to end. One that waits for a disk runs no more of its code.
const KILL_WITHIN: Duration = Duration::from_secs(2);

/// Which of the processes get a signal.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Reach {
    /// Those in the process group that the command started in, and in one that it has made.
    Group,
    /// Those in a process group that the command has made, as `timeout` does. The terminal's keys miss them.
    OwnGroup,
    /// Those in this session: all but daemons.
    Session(i32),
    All,
}

pub(super) struct Tree {
    /// The caller's process group, if the command starts in it. Otherwise it starts in the guard's.
    job: Option<i32>,
    /// `None` until the command has started.
    command: Option<Pid>,
    /// The children from before the command, such as the reader in `> >(tee log)`.
    earlier: Vec<i32>,
    /// The guard is no part of the command.
    pub(super) guard: Option<i32>,
}

impl Tree {
    /// Call it before the command starts, and in the caller's process group.
    pub(super) fn new(in_terminal: bool) -> Tree {
        #[cfg(target_os = "linux")]
        if let Err(error) = rustix::process::set_child_subreaper(Some(getpid())) {
            tracing::error!(%error, "lock_orphans_not_adopted");
        }
        let own = getpid().as_raw_pid();
        let earlier = processes().into_iter().filter(|process| process.parent == own).map(|process| process.id);
        // The id is 0 if the group's leader is outside this namespace, and rustix has no `Pid` for that.
        let job = read(own).filter(|_| in_terminal).map(|process| process.group);
        Tree { job, command: None, earlier: earlier.collect(), guard: None }
    }

    pub(super) fn started(&mut self, command: Pid) {
        self.command = Some(command);
    }

    /// Sends a signal, once to each process. Returns whether one of them was alive.
    pub(super) fn signal(&self, signal: Signal, reach: Reach) -> bool {
        if !can_list() {
            return self.command.is_some_and(|command| kill_process_group(command, signal).is_ok());
        }
        let mut is_alive = false;
        for process in self.descendants() {
            let is_in_own_group = Some(process.group) == self.command.map(Pid::as_raw_pid);
            let is_reached = match reach {
                Reach::Group => is_in_own_group || Some(process.group) == self.job.or(self.guard),
                Reach::OwnGroup => is_in_own_group,
                Reach::Session(session) => process.session == session,
                Reach::All => true,
            };
            let is_sent = is_reached && Pid::from_raw(process.id).is_some_and(|id| kill_process(id, signal).is_ok());
            is_alive |= is_sent && process.state != 'Z';
        }
        is_alive
    }

    /// Kills the processes, and those that they start meanwhile.
    pub(super) async fn kill(&self, env: &Env, reach: Reach) {
        let by = env.now() + KILL_WITHIN;
        // A listing misses a child that is born during it, while its parent ends. The next listing has it.
        let mut empty = 0;
        while empty < 2 && env.now() < by {
            let is_alive = self.signal(Signal::KILL, reach) && can_list();
            empty = if is_alive { 0 } else { empty + 1 };
            env.sleep(Duration::from_millis(1)).await;
        }
    }

    /// Parents come before their children.
    fn descendants(&self) -> Vec<Process> {
        let mut children: HashMap<i32, Vec<Process>> = HashMap::new();
        for process in processes().into_iter().filter(|process| !self.earlier.contains(&process.id)) {
            children.entry(process.parent).or_default().push(process);
        }
        let mut found = Vec::new();
        let mut parents = vec![getpid().as_raw_pid()];
        while let Some(parent) = parents.pop() {
            for child in children.remove(&parent).unwrap_or_default() {
                parents.push(child.id);
                found.push(child);
            }
        }
        found.retain(|process| Some(process.id) != self.guard);
        found
    }
}

/// Whether `/proc` is there, and has the process ids of this namespace.
pub(super) fn can_list() -> bool {
    let own = getpid().as_raw_pid().to_string();
    cfg!(target_os = "linux") && fs::read_link("/proc/self").is_ok_and(|link| link.as_os_str() == own.as_str())
}

/// The session of this process. 0 if its leader is outside this namespace, or without `/proc`.
pub(super) fn session() -> i32 {
    read(getpid().as_raw_pid()).map_or(0, |process| process.session)
}

pub(super) fn is_stopped(process: Pid) -> bool {
    read(process.as_raw_pid()).is_some_and(|process| process.state == 'T')
}

#[derive(Debug, PartialEq)]
struct Process {
    id: i32,
    state: char,
    parent: i32,
    group: i32,
    session: i32,
}

fn processes() -> Vec<Process> {
    let entries = fs::read_dir("/proc").into_iter().flatten().flatten();
    entries.filter_map(|entry| read(entry.file_name().to_str()?.parse().ok()?)).collect()
}

/// `None` for a process that has ended.
fn read(id: i32) -> Option<Process> {
    parse(id, &fs::read(format!("/proc/{id}/stat")).ok()?)
}

/// See `proc_pid_stat(5)`. The name in brackets may hold any byte.
fn parse(id: i32, stat: &[u8]) -> Option<Process> {
    let after_name = stat.rsplit(|byte| *byte == b')').next()?;
    let mut fields = std::str::from_utf8(after_name).ok()?.split_whitespace();
    let state = fields.next()?.chars().next()?;
    let mut number = || fields.next()?.parse::<i32>().ok();
    Some(Process { id, state, parent: number()?, group: number()?, session: number()? })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn process_is_read_with_any_name() {
        let process = Process { id: 9, state: 'T', parent: 4, group: 5, session: 6 };
        assert_eq!(parse(9, b"9 (a) S 1 \xff (b) T 4 5 6 34816 9\n"), Some(process));
        assert_eq!(parse(9, b""), None);
    }
}
