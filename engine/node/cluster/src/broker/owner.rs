//! Whose data a node's directory has, and how the directory of a lone node becomes that of a member.
//!
//! The file `owner` has the answer. Each change of it is one rename, so a crash leaves a state that the next start knows.
//!
//! Uses `directory` and `kept`. Tests: in this file and `engine/node/tests/node/node_broker.rs`.

use std::fs;
use std::path::{Path, PathBuf};

use coordproto::answer::BadArgument;
use engine::broker::BrokerError;
use engine::broker::directory::{BrokerDirectory, failed};
use engine::broker::kept::{keep, read, read_filled, sync};
use engine::env::Env;

use super::NodeBrokerError;
use super::node::NodeSettings;
use super::node_settings::ClusterSettings;

pub(super) const ALONE: &str = "a node that runs alone";
/// The owner while the data moves aside. No server starts in this state.
const MOVING: &str = "a node that is joining a cluster";

/// The owner of a node's data.
pub(super) fn of(name: &str, cluster: Option<&ClusterSettings>) -> String {
    cluster.map_or_else(|| ALONE.to_owned(), |cluster| format!("node {name} of cluster {}", cluster.name))
}

/// The cluster in the owner of this node's data.
pub(super) fn cluster_of<'a>(owner: &'a str, name: &str) -> Option<&'a str> {
    owner.strip_prefix(&format!("node {name} of cluster "))
}

/// Whether the node with this id has used the directory in a cluster. It blocks.
///
/// # Errors
/// A directory that cannot be read.
pub fn is_directory_of(directory: &Path, name: &str) -> Result<bool, BrokerError> {
    Ok(read(&directory.join("owner"))?.is_some_and(|owner| cluster_of(&owner, name).is_some()))
}

/// Checks that the data in the directory belongs to this node, or records that. Another node's data would come back as a
/// member that the cluster does not know. A cluster deletes the streams of a node that ran alone.
pub(super) fn claim(directory: &Path, owner: &str) -> Result<(), NodeBrokerError> {
    let path = directory.join("owner");
    match read_filled(&path, owner)? {
        None => Ok(keep(directory, &path, owner)?),
        Some(written) if written == owner => Ok(()),
        Some(written) => {
            Err(NodeBrokerError::OtherOwner { path: directory.to_owned(), written, asked: owner.to_owned() })
        }
    }
}

/// The data of a node that ran alone, in the directory of a node that now has a cluster.
#[derive(Debug)]
pub struct LoneData {
    directory: PathBuf,
    member: String,
    /// `None` once the data has begun to move.
    alone: Option<NodeSettings>,
}

impl LoneData {
    /// The subdirectory that keeps the data afterwards. A lone node can run on it.
    pub const ASIDE: &str = "alone";

    /// Looks into the directory of these settings, and changes nothing.
    ///
    /// # Errors
    /// A directory that cannot be read. If there is such data: invalid settings, or a node that is not a member.
    pub async fn find(settings: &NodeSettings) -> Result<Option<LoneData>, BrokerError> {
        let (Some(directory), Some(cluster)) = (&settings.directory, &settings.cluster) else { return Ok(None) };
        let alone = match read(&directory.join("owner"))?.as_deref() {
            Some(ALONE) => Some(NodeSettings { cluster: None, ..settings.clone() }),
            Some(MOVING) => None,
            Some(_) | None => return Ok(None),
        };
        settings.check()?;
        cluster.readable().await?;
        if !cluster.peers.contains_key(&settings.name) {
            let rule = "this node ran alone, and only a member can bring its records: list its id in the peers";
            return Err(BadArgument::new("node id", settings.name.as_str(), rule).into());
        }
        Ok(Some(LoneData { directory: directory.clone(), member: of(&settings.name, Some(cluster)), alone }))
    }

    /// Whether a node has used [`ASIDE`](Self::ASIDE) in this directory as its own. Only that leaves a lock file there.
    ///
    /// # Errors
    /// A directory that cannot be read.
    pub fn was_used_aside(directory: &Path) -> Result<bool, BrokerError> {
        let lock = directory.join(Self::ASIDE).join("lock");
        lock.try_exists().map_err(failed("find", &lock))
    }

    /// The settings of a server that reads the data. `None` if an earlier [`set_aside`](Self::set_aside) was interrupted.
    pub fn settings(&self) -> Option<&NodeSettings> {
        self.alone.as_ref()
    }

    /// Moves the data to [`ASIDE`](Self::ASIDE), and gives the directory to the member.
    ///
    /// # Errors
    /// A directory that is in use or cannot be changed. The next call continues.
    pub async fn set_aside(self, env: &Env) -> Result<(), NodeBrokerError> {
        let locked = BrokerDirectory::kept(&self.directory, 1, env).await?;
        let directory = locked.path();
        let aside = locked.member(Self::ASIDE)?;
        let owner = directory.join("owner");
        let server = directory.join("server");
        // Another process may have finished since `find`. Its member's data must stay.
        if read(&owner)?.is_some_and(|owner| owner != ALONE && owner != MOVING) {
            return claim(directory, &self.member);
        }
        keep(directory, &owner, MOVING)?;
        claim(&aside, ALONE)?;
        if server.try_exists().map_err(failed("find", &server))? {
            fs::rename(&server, aside.join("server")).map_err(failed("move aside", &server))?;
        }
        sync(&aside)?;
        sync(directory)?;
        Ok(keep(directory, &owner, &self.member)?)
    }
}

#[cfg(test)]
mod tests {
    use engine::broker::Secret;

    use super::*;

    fn settings(name: &str, directory: &Path) -> NodeSettings {
        let cluster = ClusterSettings {
            name: "fleet".to_owned(),
            listen: "127.0.0.1:1".parse().unwrap(),
            peers: (1..=3).map(|number| (format!("n{number}"), format!("127.0.0.1:{number}"))).collect(),
            secret: Secret::new("a secret of the fleet"),
            tls: None,
        };
        NodeSettings { directory: Some(directory.to_owned()), cluster: Some(cluster), ..NodeSettings::new(name) }
    }

    #[tokio::test]
    async fn set_aside_continues_after_a_crash_at_each_step() {
        for (owner, data) in [(ALONE, "server"), (MOVING, "server"), (MOVING, "alone/server")] {
            let dir = tempfile::tempdir().unwrap();
            fs::create_dir_all(dir.path().join(data)).unwrap();
            fs::write(dir.path().join(data).join("block"), "records").unwrap();
            fs::write(dir.path().join("owner"), owner).unwrap();

            let error = LoneData::find(&settings("n4", dir.path())).await.unwrap_err().to_string();
            assert!(error.contains("only a member"), "{error}");
            let settings = settings("n1", dir.path());
            let found = LoneData::find(&settings).await.unwrap().unwrap();
            assert_eq!(found.settings().is_some(), owner == ALONE);
            found.set_aside(&Env::seeded(1)).await.unwrap();

            assert_eq!(fs::read_to_string(dir.path().join("alone/server/block")).unwrap(), "records");
            assert!(!dir.path().join("server").exists() && LoneData::find(&settings).await.unwrap().is_none());
            claim(dir.path(), "node n1 of cluster fleet").unwrap();
            claim(&dir.path().join("alone"), ALONE).unwrap();
        }
    }

    #[tokio::test]
    async fn empty_file_is_named_with_its_likely_content() {
        for (name, likely) in [("members", "1"), ("owner", ALONE)] {
            let directory = tempfile::tempdir().unwrap();
            let open = async || claim(BrokerDirectory::kept(directory.path(), 1, &Env::system()).await?.path(), ALONE);
            fs::write(directory.path().join(name), "").unwrap();
            let told = open().await.unwrap_err().to_string();
            assert!(told.contains(&format!("/{name}")) && told.contains(&format!("write {likely:?}")), "{told}");
            fs::write(directory.path().join(name), likely).unwrap();
            open().await.unwrap();
        }
    }
}
