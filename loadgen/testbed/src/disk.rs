//! A sick disk below one broker: damaged files, and syncs that are slow or hang.
//!
//! Tests: `engine/node/tests/node/conditions.rs`.

use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::Duration;
use std::{fs, io};

use serde::{Deserialize, Serialize};
use tokio::io::{AsyncBufReadExt, BufReader};
use tokio::process::{Child, Command};

use crate::{Node, process};

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Files {
    /// The records of all buckets.
    Blocks,
    RaftLogs,
    RaftSnapshots,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Damage {
    Empty,
    Halve,
    /// Flips one bit in the middle.
    FlipBit,
    Remove,
}

/// Every kind of file with every damage. The first one leaves no broken record.
pub const DAMAGES: [(Files, Damage); 12] = {
    let files = [Files::Blocks, Files::RaftLogs, Files::RaftSnapshots];
    let ways = [Damage::Empty, Damage::Halve, Damage::FlipBit, Damage::Remove];
    let mut all = [(files[0], ways[0]); 12];
    let mut index = 0;
    while index < all.len() {
        all[index] = (files[index / ways.len()], ways[index % ways.len()]);
        index += 1;
    }
    all
};

/// Damages each file of a kind that is not empty, and returns their paths. It fails for a node that runs, and without such a file.
pub fn damage(node: &Node, files: Files, how: Damage) -> io::Result<Vec<PathBuf>> {
    if node.pid().is_some_and(process::is_alive) {
        return Err(io::Error::other(format!("stop {} before its files are damaged", node.name)));
    }
    let (groups, folder, name) = match files {
        Files::Blocks => ("CREWLET/streams", "msgs", ".blk"),
        Files::RaftLogs => ("SYS/_js_", "msgs", ".blk"),
        Files::RaftSnapshots => ("SYS/_js_", "snapshots", "snap."),
    };
    let mut damaged = Vec::new();
    for group in entries(&node.store_dir.join("server/data/jetstream").join(groups))? {
        for path in entries(&group.join(folder))? {
            let mut bytes = fs::read(&path)?;
            let middle = bytes.len() / 2;
            if bytes.is_empty() || !path.file_name().is_some_and(|own| own.to_string_lossy().contains(name)) {
                continue;
            }
            match how {
                Damage::Empty => fs::write(&path, [])?,
                Damage::Halve => fs::write(&path, &bytes[..middle])?,
                Damage::FlipBit => {
                    bytes[middle] ^= 1;
                    fs::write(&path, bytes)?;
                }
                Damage::Remove => fs::remove_file(&path)?,
            }
            damaged.push(path);
        }
    }
    if damaged.is_empty() { Err(io::Error::other(format!("{} has no such files", node.name))) } else { Ok(damaged) }
}

fn entries(dir: &Path) -> io::Result<Vec<PathBuf>> {
    if dir.is_dir() { fs::read_dir(dir)?.map(|entry| Ok(entry?.path())).collect() } else { Ok(Vec::new()) }
}

/// Delays each sync of one broker process, until it is dropped. It needs strace, and the right to trace that process.
pub struct SlowDisk {
    strace: Child,
}

impl SlowDisk {
    /// The delay of a disk that hangs.
    pub const HUNG: Duration = Duration::from_secs(24 * 3600);

    /// Returns when the delay has ended, also for the syncs that wait.
    pub async fn heal(mut self) -> io::Result<()> {
        self.strace.kill().await
    }

    /// Returns when the delay is in force.
    pub async fn attach(broker: u32, delay: Duration) -> io::Result<SlowDisk> {
        let failed = |why: &dyn std::fmt::Display| io::Error::other(format!("a slow disk needs strace: {why}"));
        let mut command = Command::new("strace");
        let inject = format!("inject=fsync,fdatasync:delay_enter={}ms", delay.as_millis());
        command.args([
            "-f",
            "-o",
            "/dev/null",
            "-e",
            "trace=fsync,fdatasync",
            "-e",
            &inject,
            "-p",
            &broker.to_string(),
        ]);
        let mut strace = command.stderr(Stdio::piped()).kill_on_drop(true).spawn().map_err(|error| failed(&error))?;
        let mut said = String::new();
        BufReader::new(strace.stderr.as_mut().expect("it is piped")).read_line(&mut said).await?;
        if said.contains(" attached") { Ok(SlowDisk { strace }) } else { Err(failed(&said.trim())) }
    }
}
