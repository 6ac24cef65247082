//! Reads and signals the processes of this machine. A process that has ended, or a system without `/proc`, gives no reading.

use std::{fs, io};

use procfs_core::FromRead;
use procfs_core::process::{Stat, Status};
use rustix::process::{Pid, Signal, kill_process};

pub fn stat(pid: u32) -> Option<Stat> {
    Stat::from_file(format!("/proc/{pid}/stat")).ok()
}

pub fn status(pid: u32) -> Option<Status> {
    Status::from_file(format!("/proc/{pid}/status")).ok()
}

/// An orphan that has ended stays a zombie if no process reaps orphans. A zombie's other threads can still hold its files.
pub fn is_alive(pid: u32) -> bool {
    stat(pid).is_some_and(|stat| stat.state != 'Z' || stat.num_threads > 1)
}

/// The most resident memory that a process has had.
pub fn peak_bytes(pid: u32) -> Option<u64> {
    Some(status(pid)?.vmhwm? << 10)
}

pub fn threads(pid: u32) -> Vec<Stat> {
    let threads = fs::read_dir(format!("/proc/{pid}/task")).into_iter().flatten().flatten();
    threads.filter_map(|thread| Stat::from_file(thread.path().join("stat")).ok()).collect()
}

/// Zombies count too.
pub fn children(pid: u32) -> Vec<u32> {
    let threads = fs::read_dir(format!("/proc/{pid}/task")).into_iter().flatten().flatten();
    let listed: String = threads.flat_map(|thread| fs::read_to_string(thread.path().join("children"))).collect();
    listed.split_whitespace().flat_map(str::parse).collect()
}

pub fn descendants(pid: u32) -> Vec<u32> {
    children(pid).into_iter().flat_map(|child| [vec![child], descendants(child)].concat()).collect()
}

/// Whether a process runs, and is a node's broker.
pub fn is_broker(pid: u32) -> bool {
    fs::read(format!("/proc/{pid}/cmdline")).is_ok_and(|arguments| arguments.ends_with(b"nats.conf\0"))
}

pub fn signal(pid: u32, signal: Signal) -> rustix::io::Result<()> {
    kill_process(Pid::from_raw(pid.cast_signed()).ok_or(rustix::io::Errno::SRCH)?, signal)
}

/// Sets the size beyond which a process cannot write to a file. `None` gives it the limit of this process.
#[cfg(target_os = "linux")]
pub fn limit_files(pid: u32, bytes: Option<u64>) -> rustix::io::Result<()> {
    use rustix::process::{Resource, Rlimit, getrlimit, prlimit};
    let own = getrlimit(Resource::Fsize);
    let limit = Rlimit { current: bytes.or(own.current), ..own };
    prlimit(Pid::from_raw(pid.cast_signed()), Resource::Fsize, limit).map(drop)
}

#[cfg(not(target_os = "linux"))]
pub fn limit_files(_: u32, _: Option<u64>) -> rustix::io::Result<()> {
    Err(rustix::io::Errno::NOSYS)
}

/// Accepts that a process has ended meanwhile.
pub fn unless_gone(result: rustix::io::Result<()>) -> io::Result<()> {
    Ok(result.or_else(|error| if error == rustix::io::Errno::SRCH { Ok(()) } else { Err(error) })?)
}
