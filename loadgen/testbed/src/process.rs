//! Reads and signals the processes of this machine. A process that has ended, or a system without `/proc`, gives no reading.

use std::collections::BTreeMap;
use std::net::SocketAddr;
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

/// Which of these brokers, each named with its listener, has the connection from the first port to the second.
pub(crate) fn dialler([from, to]: [u16; 2], brokers: BTreeMap<String, SocketAddr>) -> Option<String> {
    let table = fs::read_to_string("/proc/net/tcp").ok()?;
    let socket = |local: u16, remote: u16| {
        let local = format!(":{local:04X}");
        let remote = format!(":{remote:04X}");
        let mut rows =
            table.lines().filter(|row| row.contains(&local)).map(|row| Vec::from_iter(row.split_whitespace()));
        let row = rows.find(|row| row[1].ends_with(&local) && row[2].ends_with(&remote) && row[9] != "0")?;
        Some(std::path::PathBuf::from(format!("socket:[{}]", row[9])))
    };
    let files = |pid: u32| {
        let open = fs::read_dir(format!("/proc/{pid}/fd")).into_iter().flatten().flatten();
        Vec::from_iter(open.flat_map(|file| fs::read_link(file.path())))
    };
    let own = socket(from, to)?;
    let running = descendants(std::process::id());
    let files = running.into_iter().filter(|pid| is_broker(*pid)).map(files).find(|files| files.contains(&own))?;
    let listens = |address: &SocketAddr| socket(address.port(), 0).is_some_and(|listener| files.contains(&listener));
    brokers.into_iter().find(|(_, address)| listens(address)).map(|(name, _)| name)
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
