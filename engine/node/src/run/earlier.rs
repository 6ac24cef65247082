//! Frees the leases of this node's earlier processes after a crash, so that the node need not wait for their TTL.
//!
//! That is safe only if those processes have ended. The same node id proves nothing, because a copy of the directory
//! may run elsewhere. But a process holds the lock of its database for life. So each process notes its name and the
//! identity of that lock beside the database. A later process that holds the same lock, in the same boot, knows that
//! the earlier ones have ended.
//!
//! Uses [`crewlet_state::fleet_store`]. Tests: in this file, and `engine/node/tests/node/faults/elections.rs`.

use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::{fs, io};

use crewlet_state::fleet_store::FleetStore;
use engine::env::Env;
use engine::{failover, tasks};
use serde::{Deserialize, Serialize};

/// How many processes a note names. One may end before it has freed the leases of the one before.
const OWNERS_MAX: usize = 8;
/// The presence goes last, because it shows the next process that leases are left.
const LEASE_CLASSES: [&str; 3] = ["seat", "worker", "node"];

/// The processes that have held one lock.
#[derive(Serialize, Deserialize)]
struct LockOwners {
    /// The boot, the device and the inode. A copy of the directory differs in one of them.
    lock: (String, u64, u64),
    owners: Vec<String>,
}

/// Call it after the database is open, and before the first claim. After a failure, the leases end by their TTL.
pub(super) async fn release(env: &Env, fleet_store: &FleetStore, database: &Path) {
    let path = database.to_owned();
    let owner = fleet_store.owner().to_owned();
    super::supervised::tell_owner(&owner);
    let released = match tasks::blocking(move || record_owner(&path, owner)).await {
        Ok(ended) if ended.is_empty() => return,
        Ok(ended) => failover::wait(env, release_of(fleet_store, &ended)).await.map_err(|error| error.to_string()),
        // Only Linux has a boot id.
        Err(error) if error.kind() == io::ErrorKind::NotFound => return,
        Err(error) => Err(error.to_string()),
    };
    if let Err(error) = released {
        tracing::warn!(error, "earlier_leases_not_released");
    }
}

pub(super) async fn release_of(fleet_store: &FleetStore, ended: &[String]) -> Result<(), engine::Error> {
    let presence = fleet_store.holder(&format!("node:{}", fleet_store.node())).await?;
    let Some(process) = presence.map(|lease| lease.owner).filter(|owner| ended.contains(owner)) else { return Ok(()) };
    let mut leases = 0;
    for class in LEASE_CLASSES {
        leases += fleet_store.release_ended(class, &process).await?;
    }
    tracing::info!(process, leases, "earlier_leases_released");
    Ok(())
}

/// Adds this process to the note beside the database. Returns those that have provably ended.
fn record_owner(database: &Path, owner: String) -> io::Result<Vec<String>> {
    let path = database.with_added_extension("owners");
    let file = fs::metadata(database.with_added_extension("lock"))?;
    let lock = (fs::read_to_string("/proc/sys/kernel/random/boot_id")?, file.dev(), file.ino());
    // A note that is missing or cut off proves nothing.
    let note = fs::read(&path).ok().and_then(|bytes| serde_json::from_slice::<LockOwners>(&bytes).ok());
    let ended = note.filter(|note| note.lock == lock).map(|note| note.owners).unwrap_or_default();
    let owners = [owner].into_iter().chain(ended.iter().cloned()).take(OWNERS_MAX).collect();
    fs::write(path, serde_json::to_vec(&LockOwners { lock, owners })?)?;
    Ok(ended)
}

#[cfg(test)]
#[cfg(target_os = "linux")]
mod tests {
    use super::*;

    #[test]
    fn note_proves_an_end_only_beside_its_own_lock() {
        let dir = tempfile::tempdir().unwrap();
        let path = |name: &str| dir.path().join(name);
        let start = |database: &str, owner: &str| record_owner(&path(database), owner.to_owned()).unwrap().join(" ");
        fs::write(path("db.lock"), "").unwrap();
        assert_eq!([start("db", "a"), start("db", "b"), start("db", "c")], ["", "a", "b a"]);
        for end in ["lock", "owners"] {
            fs::copy(path("db").with_extension(end), path("copy").with_extension(end)).unwrap();
        }
        assert_eq!(start("copy", "d"), "");
    }
}
