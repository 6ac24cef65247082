//! The directory with the configuration and data of a cluster, and its lock.
//!
//! nats-server accepts a second server on the same store without a warning, so the directory is locked. The members inherit
//! the lock. It is free only when the last of them has ended, even if the parent was killed.
//!
//! Tests: in this file and in `engine/tests/engine/broker.rs`.

use std::fs::{self, DirBuilder, File, TryLockError};
use std::io::{self, Read, Seek, Write};
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use rustix::process::{Pid, Signal, kill_process};

use super::{BrokerError, kept};
use crate::env::Env;

/// How long to wait for the lock. The members of a killed parent hold it until they have ended.
const LOCK_TIMEOUT: Duration = Duration::from_secs(1);
/// How long such a member may take to hand its buckets over. Then it is killed.
const HAND_OVER_TIMEOUT: Duration = Duration::from_secs(5);
const LOCK_RETRY_INTERVAL: Duration = Duration::from_millis(20);

/// The prefix of temporary directories.
const TEMPORARY_PREFIX: &str = "crewlet-broker-";

/// A locked directory.
pub struct BrokerDirectory {
    path: PathBuf,
    lock: Arc<File>,
    /// Deletes a temporary directory on drop.
    _temporary: Option<tempfile::TempDir>,
}

impl BrokerDirectory {
    /// Creates a directory that is deleted on drop. First deletes those of killed processes.
    pub async fn temporary(env: &Env) -> Result<BrokerDirectory, BrokerError> {
        sweep(&std::env::temp_dir());
        let temporary = tempfile::Builder::new()
            .prefix(TEMPORARY_PREFIX)
            .tempdir()
            .map_err(failed("create a directory in", &std::env::temp_dir()))?;
        let path = temporary.path().to_owned();
        let lock = lock(&path, env).await?;
        Ok(BrokerDirectory { path, lock, _temporary: Some(temporary) })
    }

    /// Opens the caller's directory, or creates it, and keeps it. The first use records the number of members. Another
    /// number is refused later.
    pub async fn kept(path: &Path, members: u8, env: &Env) -> Result<BrokerDirectory, BrokerError> {
        let path = std::path::absolute(path).map_err(failed("find", path))?;
        create_private(&path)?;
        let lock = lock(&path, env).await?;
        let members_file = path.join("members");
        match kept::read_filled(&members_file, &members.to_string())? {
            Some(written) if written == members.to_string() => {}
            Some(written) => return Err(BrokerError::OtherSize { path, written, asked: members }),
            None => kept::keep(&path, &members_file, &members.to_string())?,
        }
        Ok(BrokerDirectory { path, lock, _temporary: None })
    }

    /// The absolute path.
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// The lock, which members inherit.
    pub fn lock(&self) -> &Arc<File> {
        &self.lock
    }

    /// Creates a subdirectory that only its owner can read.
    pub fn member(&self, name: &str) -> Result<PathBuf, BrokerError> {
        let path = self.path.join(name);
        create_private(&path)?;
        Ok(path)
    }
}

fn create_private(path: &Path) -> Result<(), BrokerError> {
    DirBuilder::new().recursive(true).mode(0o700).create(path).map_err(failed("create", path))
}

/// Deletes abandoned temporary directories in `parent`. A directory is abandoned if its lock is free and contains a process
/// id. The id is written under the lock, so a new directory never qualifies. Directories that cannot be read or deleted
/// stay.
fn sweep(parent: &Path) {
    let Ok(entries) = fs::read_dir(parent) else { return };
    for path in entries.filter_map(|entry| Some(entry.ok()?.path())) {
        let is_temporary =
            path.file_name().and_then(|name| name.to_str()).is_some_and(|name| name.starts_with(TEMPORARY_PREFIX));
        if is_temporary && is_abandoned(&path.join("lock")) && fs::remove_dir_all(&path).is_ok() {
            tracing::info!(path = %path.display(), "broker_directory_swept");
        }
    }
}

fn is_abandoned(lock: &Path) -> bool {
    let Ok(mut file) = File::options().read(true).write(true).open(lock) else { return false };
    let mut holder = String::new();
    file.try_lock().is_ok() && file.read_to_string(&mut holder).is_ok() && !holder.trim().is_empty()
}

/// Takes the directory's lock. If its holder has died, this waits for the holder's server to end, and finally kills that server.
async fn lock(dir: &Path, env: &Env) -> Result<Arc<File>, BrokerError> {
    let path = dir.join("lock");
    let mut options = File::options();
    let mut file =
        options.read(true).write(true).create(true).truncate(false).open(&path).map_err(failed("open", &path))?;
    let began = env.now();
    let mut until = env.now() + LOCK_TIMEOUT;
    // A process loses its working directory before the kernel frees its locks, so a dead holder gets one more wait.
    let mut may_be_exiting = true;
    loop {
        match file.try_lock() {
            Ok(()) => break,
            Err(TryLockError::WouldBlock) if env.now() < until => env.sleep(LOCK_RETRY_INTERVAL).await,
            Err(TryLockError::WouldBlock) => {
                let mut holder = String::new();
                file.rewind().and_then(|()| file.read_to_string(&mut holder)).map_err(failed("read", &path))?;
                let holder = holder.trim();
                let waited = env.now().since(began);
                if let Some(server) = find_orphaned_server(dir, holder)
                    && waited < HAND_OVER_TIMEOUT * 2
                {
                    if waited >= HAND_OVER_TIMEOUT {
                        // It may have ended meanwhile.
                        let _gone = kill_process(server, Signal::KILL);
                    }
                } else if may_be_exiting && !is_running(holder) {
                    may_be_exiting = false;
                } else {
                    return Err(BrokerError::InUse { path: dir.to_owned(), holder: holder.to_owned() });
                }
                until = env.now() + LOCK_TIMEOUT;
            }
            Err(TryLockError::Error(error)) => return Err(failed("lock", &path)(error)),
        }
    }
    // The process id of the holder, for the error of another broker.
    file.set_len(0)
        .and_then(|()| file.rewind())
        .and_then(|()| writeln!(file, "{}", std::process::id()))
        .map_err(failed("write", &path))?;
    Ok(Arc::new(file))
}

fn is_running(pid: &str) -> bool {
    fs::read(format!("/proc/{pid}/cmdline")).is_ok_and(|arguments| !arguments.is_empty())
}

/// The server that a dead node has left in this directory. The holder's id means nothing in another namespace.
fn find_orphaned_server(dir: &Path, holder: &str) -> Option<Pid> {
    let home = dir.join("server").canonicalize().ok()?;
    let namespace = fs::read_link("/proc/self/ns/pid").ok()?;
    let is_server = |process: &PathBuf| {
        let links_to = |name: &str, to: &Path| fs::read_link(process.join(name)).is_ok_and(|target| target == to);
        let arguments = || fs::read(process.join("cmdline")).unwrap_or_default();
        let has_server_arguments = |arguments: Vec<u8>| {
            arguments.ends_with(b"/server/nats.conf\0") && arguments.rsplit(|byte| *byte == 0).nth(2) == Some(b"-c")
        };
        links_to("cwd", &home) && links_to("ns/pid", &namespace) && has_server_arguments(arguments())
    };
    let server = fs::read_dir("/proc").ok()?.flatten().map(|entry| entry.path()).find(is_server)?;
    if is_running(holder) {
        return None;
    }
    let pid = server.file_name()?.to_str()?.parse().ok()?;
    Pid::from_raw(pid)
}

/// Adds the attempted action and the path to an I/O error.
pub fn failed(attempt: &'static str, path: &Path) -> impl FnOnce(io::Error) -> BrokerError {
    let path = path.to_owned();
    move |source| BrokerError::Directory { attempt, path, source }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn only_what_nobody_uses_any_more_is_swept() {
        let parent = tempfile::tempdir().unwrap();
        let make = |name: &str, holder: Option<&str>| {
            let dir = parent.path().join(name);
            fs::create_dir(&dir).unwrap();
            if let Some(holder) = holder {
                fs::write(dir.join("lock"), holder).unwrap();
            }
            dir
        };
        let used = make("crewlet-broker-used", None);
        let held = lock(&used, &Env::seeded(1)).await.unwrap();
        let given_up = make("crewlet-broker-given-up", Some("4711\n"));
        let others = [
            make("crewlet-broker-being-made", Some("")),
            make("crewlet-broker-unlocked-yet", None),
            make("somebody-elses", Some("4711\n")),
        ];
        sweep(parent.path());
        assert!(used.exists() && others.iter().all(|dir| dir.exists()));
        assert!(!given_up.exists());
        // A child that another test forks has a copy of the file, so closing it may keep the lock.
        held.unlock().unwrap();
        sweep(parent.path());
        assert!(!used.exists());
    }
}
