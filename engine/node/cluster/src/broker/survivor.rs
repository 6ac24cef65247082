//! Turns the directory of a cluster's last member into that of a lone node, which can then grow into a new cluster.
//!
//! The file `owner` has the state, so every step can be repeated. `docs/internals/cluster.md` has the reasons. Uses `owner` and `blocks`.
//! Tests: `engine/node/tests/node/unattended/recovery.rs`.

use std::path::{Path, PathBuf};
use std::{fs, io};

use coordproto::answer::BadArgument;
use coordproto::slot::{DUTIES, Slot};
use engine::broker::directory::{BrokerDirectory, failed};
use engine::broker::kept::{keep, read, sync};
use engine::broker::{BrokerError, series};
use engine::env::Env;
use jiff::Timestamp;
use nodeproto::backup::BUCKETS;
use serde_json::{Map, Value};

use super::blocks::{self, OWN_STREAMS, STREAMS, if_present};
use super::owner::{self, ALONE};
use super::{LoneData, NodeBrokerError, NodeSettings};

/// What `owner` begins with while the data moves. No server starts in this state.
const RECOVERING: &str = "an unfinished `crewlet recover` of ";

/// Names the member that a directory was recovered from.
const RECOVERED: &str = "recovered";

/// The start of the streams in which an earlier release kept a program's budgets. The next start moves their records.
const OLDER_BUDGETS: &str = "KV_crewlet-budget-";

/// The locked directory of a stopped member, whose settings name a new cluster.
pub struct Survivor {
    directory: BrokerDirectory,
    /// Its owner in the old cluster.
    member: String,
    /// The subdirectory that keeps its data as it was.
    kept: String,
    is_done: bool,
}

impl Survivor {
    /// Locks and checks the directory, and changes no data.
    ///
    /// # Errors
    /// A node that runs, settings with the old cluster's name, or a directory without every bucket.
    pub async fn find(settings: &NodeSettings, env: &Env) -> Result<Survivor, BrokerError> {
        settings.check()?;
        let refused = |why: &str| BrokerError::from(BadArgument::new("survivor", settings.name.as_str(), why));
        let cluster = settings.cluster.as_ref().filter(|cluster| cluster.peers.contains_key(&settings.name));
        let (path, cluster) =
            settings.directory.as_ref().zip(cluster).ok_or_else(|| refused("it is no member of a cluster"))?;
        let no_data = || refused(&format!("{} has no data of this member", path.display()));
        read(&path.join("owner"))?.ok_or_else(no_data)?;
        let directory = BrokerDirectory::kept(path, 1, env).await?;
        let owner = read(&path.join("owner"))?.ok_or_else(no_data)?;
        let member = match owner.strip_prefix(RECOVERING) {
            Some(member) => member.to_owned(),
            None if owner == ALONE => read(&path.join(RECOVERED))?.ok_or_else(no_data)?,
            None => owner.clone(),
        };
        let old = owner::cluster_of(&member, &settings.name).ok_or_else(no_data)?;
        let kept = format!("before-recovery-{old}");
        if old == cluster.name || path.join(format!("before-recovery-{}", cluster.name)).exists() {
            return Err(refused(
                "first give stream.cluster.name a new value in every node file, so that the old members cannot rejoin. \
                 `crewlet init DIR --rename NAME` does that",
            ));
        }
        let home = path.join("server");
        for stream in streams().filter(|_| owner == member) {
            if !blocks::has_sound_settings(&home, &stream).map_err(failed("read the store in", &home))? {
                return Err(refused(&format!(
                    "it has no readable replica of {stream}. Use another member, or a backup"
                )));
            }
        }
        Ok(Survivor { directory, member, kept, is_done: owner == ALONE })
    }

    /// The time of the newest record in the data that [`Survivor::recover`] has `kept`. A start without a quorum changes the times
    /// of the files, but not this one. It blocks.
    ///
    /// # Errors
    /// A file that cannot be read.
    pub fn last_record(kept: &Path) -> Result<Option<Timestamp>, BrokerError> {
        let home = kept.join("server");
        let newest = blocks::list(&home).and_then(|all| {
            let mut of_streams = all.iter().filter(|block| block.path.starts_with(STREAMS));
            of_streams.try_fold(None, |newest: Option<u64>, block| Ok(newest.max(block.read(&home)?.newest)))
        });
        let newest = newest.map_err(failed("read the store in", &home))?;
        Ok(newest.map(|nanos| Timestamp::UNIX_EPOCH + std::time::Duration::from_nanos(nanos)))
    }

    /// Moves the data aside, and copies its streams back with one replica. Returns where the data is kept. It blocks.
    ///
    /// The copy may lack fencing tokens that the cluster has issued. The caller must see that the next start raises them.
    ///
    /// # Errors
    /// A file that cannot be read or written: call it again.
    pub fn recover(self) -> Result<PathBuf, NodeBrokerError> {
        let directory = self.directory.path();
        if self.is_done {
            return Ok(directory.join(&self.kept));
        }
        let kept = self.directory.member(&self.kept)?;
        let owner = directory.join("owner");
        keep(directory, &owner, &format!("{RECOVERING}{}", self.member))?;
        owner::claim(&kept, &self.member)?;
        for name in ["server", LoneData::ASIDE].into_iter().filter(|name| !kept.join(name).exists()) {
            if_present(fs::rename(directory.join(name), kept.join(name))).map_err(failed("move data to", &kept))?;
        }
        sync(&kept)?;
        sync(directory)?;
        let home = self.directory.member("server")?;
        let old_home = kept.join("server");
        series::copy_note(&old_home, &home)?;
        let further = further_streams(&old_home).map_err(failed("read the store in", &old_home))?;
        for stream in streams().chain(further) {
            let [from, to] = [&old_home, &home].map(|home| home.join(STREAMS).join(&stream));
            copy_alone(&stream, &from, &to).map_err(failed("copy", &from))?;
            to.join("msgs").ancestors().take_while(|path| *path != directory).try_for_each(sync)?;
        }
        keep(directory, &directory.join(RECOVERED), &self.member)?;
        keep(directory, &owner, ALONE)?;
        Ok(kept)
    }
}

fn streams() -> impl Iterator<Item = String> {
    BUCKETS.into_iter().map(stream_of)
}

/// The readable streams that a backup lacks and the new cluster needs.
fn further_streams(home: &Path) -> io::Result<Vec<String>> {
    let mut further = Vec::new();
    for stream in blocks::names(&home.join(STREAMS))? {
        // The holders of locks may have outlived the cluster.
        let is_needed = stream == stream_of(&DUTIES) || stream.starts_with(OLDER_BUDGETS);
        if is_needed && blocks::has_sound_settings(home, &stream)? {
            further.push(stream);
        }
    }
    Ok(further)
}

fn stream_of(slot: &Slot) -> String {
    format!("{OWN_STREAMS}{}", slot.name)
}

/// Copies a stream over any earlier attempt. A lone server refuses a stream with several replicas.
fn copy_alone(stream: &str, from: &Path, to: &Path) -> io::Result<()> {
    let mut settings: Map<String, Value> = serde_json::from_slice(&fs::read(from.join("meta.inf"))?)?;
    settings.insert("num_replicas".to_owned(), 1.into());
    let settings = serde_json::to_vec(&settings)?;
    fs::create_dir_all(to.join("msgs"))?;
    for file in fs::read_dir(from.join("msgs"))? {
        let name = Path::new("msgs").join(file?.file_name());
        fs::copy(from.join(&name), to.join(&name))?;
        fs::File::open(to.join(&name))?.sync_all()?;
    }
    for (name, content) in [("meta.sum", blocks::settings_sum(stream, &settings).into_bytes()), ("meta.inf", settings)]
    {
        fs::write(to.join(name), content)?;
        fs::File::open(to.join(name))?.sync_all()?;
    }
    Ok(())
}
