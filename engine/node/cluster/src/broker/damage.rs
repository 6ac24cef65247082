//! Keeps a server from starting on a damaged store, until the store is set aside or an operator accepts the loss.
//!
//! Checksums show changed and cut records. Two small files beside the data show records that are gone without a trace.
//! `docs/internals/cluster.md` has the reasons. Uses `blocks` and `replica`. Tests: `engine/node/tests/node/faults/damage.rs`.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::time::Duration;
use std::{fmt, fs, io};

use coordproto::slot::LEASES;
use engine::broker::kept::{keep, sync};
use engine::broker::{BrokerError, directory};
use engine::env::Env;
use jiff::Timestamp;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use super::NodeBrokerError;
use super::blocks::{self, Block, Flaw, LOGS, OWN_STREAMS, STREAMS, if_present};
use super::replica::{Proof, Repairs, nanos};

/// The [`Notes`].
const NOTES: &str = "intact";
/// The size of every block after an orderly stop. It exists only while the server is stopped.
const SIZES: &str = "stopped";
/// The file with which an operator accepts the loss.
const ACCEPT: &str = "accept-damage";
/// What a member renames that file to, once it has found no sound member.
const ACCEPT_CONFIRMED: &str = "accept-damage.confirmed";
/// Marks a member that has started without some records, until its buckets have leaders again.
const LOSS_ACCEPTED: &str = "loss-accepted";
/// The file that asks the next start to move damaged data aside, and where it moves.
const REFILL: &str = "refill";
const ASIDE: &str = "damaged";

/// How often to look for those files, and how often to verify the store again without them.
const ACCEPT_EVERY: Duration = Duration::from_millis(500);
const VERIFY_EVERY: Duration = Duration::from_secs(60);

pub(super) const MISSING_DIRECTORY: &str = "the directory is missing";
/// How a verdict of release 0.4.0 begins that compared two changing sizes, and so proves nothing.
const SIZE_VERDICT: &str = "its blocks have ";

/// What is wrong with each file, by its path below the server's directory.
pub(super) type Findings = BTreeMap<PathBuf, String>;

/// Some sequences that a replica has stored, each with its record's time, the oldest first.
pub(super) type Landmarks = Vec<(u64, Timestamp)>;

/// What the node can verify.
#[derive(Clone, Copy)]
pub(super) struct Checks {
    /// Otherwise only the sizes of the files count.
    pub(super) knows_format: bool,
    /// Whether the server syncs every write.
    pub(super) is_synced: bool,
    /// Whether it keeps replicas for a cluster.
    pub(super) is_member: bool,
    /// Whether an operator's acceptance counts only after [`Damage::confirm_acceptance`].
    pub(super) confirms_acceptance: bool,
    /// Whether the server has run in this process before, so that a member must have a store.
    pub(super) is_restart: bool,
}

/// The damaged files of a server's store.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Damage {
    /// What is wrong with each file.
    pub files: BTreeMap<PathBuf, String>,
    home: PathBuf,
    is_member: bool,
    /// The file that lets the server start despite the damage.
    acceptance: &'static str,
}

impl Damage {
    /// What an operator can do.
    pub fn advice(&self) -> String {
        let home = self.home.display();
        let accept = self.home.join(ACCEPT);
        let repair = if self.is_member {
            format!(
                "A node moves the files to {home}/{ASIDE} and refills its store, once the other members have a sound \
                 majority. Without one, start them. If most are damaged, run `crewlet recover` on a sound one, or \
                 restore a backup. Accept a loss only if no member is sound: the node ignores that while one answers"
            )
        } else {
            format!("Stop the node, move {home} away, and start the node; then restore a backup")
        };
        format!(
            "The broker does not start. {repair}. To go on without the lost records, create the file {}",
            accept.display()
        )
    }

    /// Lets the next start move the data to `damaged/`, in place of any earlier such data. Call it only while a majority of
    /// the members has all records. It blocks.
    ///
    /// # Errors
    /// A directory that cannot be written.
    pub fn set_aside(&self) -> Result<(), BrokerError> {
        keep(&self.home, &self.home.join(REFILL), "")
    }

    /// Whether an operator has created the file that accepts the loss. It blocks.
    pub fn is_accepted(&self) -> bool {
        self.home.join(ACCEPT).exists()
    }

    /// Lets the next start act on that file, under [`Joining::confirms_acceptance`](super::Joining). Call it only while no
    /// sound member answers. It blocks.
    ///
    /// # Errors
    /// A file that is missing, or cannot be renamed.
    pub fn confirm_acceptance(&self) -> Result<(), BrokerError> {
        let accept = self.home.join(ACCEPT);
        fs::rename(&accept, self.home.join(self.acceptance)).map_err(directory::failed("rename", &accept))
    }

    /// Waits until another start is worth trying: an operator has accepted the loss, or may have repaired the files.
    pub async fn wait(&self, env: &Env) {
        let by = env.now() + VERIFY_EVERY;
        loop {
            env.sleep(ACCEPT_EVERY).await;
            if env.now() >= by || [self.acceptance, REFILL].iter().any(|name| self.home.join(name).exists()) {
                return;
            }
        }
    }
}

impl fmt::Display for Damage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (file, what) in &self.files {
            write!(f, "{}: {what}. ", file.display())?;
        }
        f.write_str(&self.advice())
    }
}

/// What the node saw while the server ran.
#[derive(Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Notes {
    /// A sequence that each bucket of the fleet has reached. Only a server outside a cluster has these.
    pub(super) reached: BTreeMap<String, u64>,
    /// Those of a member, by Raft group.
    pub(super) landmarks: BTreeMap<String, Landmarks>,
    /// Whether a write failed, which can leave a part of a record behind.
    pub(super) write_failed: bool,
    /// Damage that showed while the server ran. The server may have removed its traces since.
    pub(super) found: Findings,
}

impl Notes {
    pub(super) fn read(home: &Path) -> Result<Notes, BrokerError> {
        let mut notes: Notes = read(home, NOTES)?;
        notes.found.retain(|_, what| !what.starts_with(SIZE_VERDICT));
        notes.reached.retain(|stream, _| !may_be_deleted(stream));
        Ok(notes)
    }

    /// If the write fails, the older note stays, and is still true.
    pub(super) fn write(&self, home: &Path) {
        write(home, NOTES, self);
    }
}

/// Whether a single server may lose this whole stream. An operator deletes `leases` to change its age. Its records end
/// within that age anyway, and the tokens of a new stream are above all earlier ones.
pub(super) fn may_be_deleted(stream: &str) -> bool {
    stream.strip_prefix(OWN_STREAMS) == Some(LEASES.name)
}

/// A file that cannot be parsed proves nothing.
fn read<T: DeserializeOwned + Default>(home: &Path, name: &str) -> Result<T, BrokerError> {
    let path = home.join(name);
    let bytes = if_present(fs::read(&path)).map_err(directory::failed("read", &path))?;
    Ok(bytes.and_then(|bytes| serde_json::from_slice(&bytes).ok()).unwrap_or_default())
}

/// A full disk refuses this write too, and the next one may succeed.
fn write(home: &Path, name: &str, value: &impl Serialize) {
    let text = serde_json::to_string(value).map_err(|error| error.to_string());
    if let Err(error) = text.and_then(|text| keep(home, &home.join(name), &text).map_err(|error| error.to_string())) {
        tracing::debug!(error, "broker_notes_not_written");
    }
}

/// Whether the store has lost records by an operator's choice, which makes it unfit as a copy for the other members.
pub(super) fn has_accepted_loss(home: &Path) -> bool {
    home.join(LOSS_ACCEPTED).exists()
}

/// Call it when all buckets have leaders. The cluster has then gone on with what is left.
pub(super) fn forget_accepted_loss(home: &Path) {
    if let Err(error) = if_present(fs::remove_file(home.join(LOSS_ACCEPTED))) {
        tracing::debug!(%error, "broker_notes_not_written");
    }
}

/// Records the size of every block, after the server has stopped.
pub(super) fn note_stop(home: &Path) {
    // A server that was killed has not synced its blocks, and a power failure would shorten them.
    let synced = blocks::list(home).and_then(|blocks| {
        blocks.iter().try_for_each(|block| fs::File::open(home.join(&block.path))?.sync_all())?;
        Ok(blocks)
    });
    match synced {
        Ok(blocks) => write(home, SIZES, &sizes(&blocks)),
        Err(error) => tracing::debug!(%error, "broker_notes_not_written"),
    }
}

fn sizes(blocks: &[Block]) -> BTreeMap<&Path, u64> {
    blocks.iter().map(|block| (&*block.path, block.size)).collect()
}

/// Verifies the store of a server that does not run. Blocks for as long as it takes to read all of it.
pub(super) fn check(home: &Path, checks: Checks, now: Timestamp) -> Result<(), NodeBrokerError> {
    let may_refill = home.join(REFILL).exists();
    if may_refill {
        move_aside(home).map_err(directory::failed("move aside the store in", home))?;
        sync(home)?;
    }
    let knows_format = checks.knows_format;
    let notes = Notes::read(home)?;
    let stopped: BTreeMap<PathBuf, u64> = read(home, SIZES)?;
    // A member that waits for its clock leaves the store closed, and that clock must not decide what has expired.
    let opens_replicas = checks.is_member;
    let blocks = blocks::list(home).map_err(directory::failed("read the store in", home))?;
    let is_member = checks.is_member || home.join(LOGS).exists();
    let checks = Checks { is_member, ..checks };
    let found = if knows_format {
        verify(home, &blocks, &notes, checks, now, !stopped.is_empty())
    } else {
        Ok(Default::default())
    };
    let (mut found, repairs) = found.map_err(directory::failed("read the store in", home))?;
    // A member without any data is refilled. For a single server, the notes show the loss.
    let has_data = home.join("data").exists();
    if has_data {
        found.extend(shrunk(&stopped, &blocks));
        found.extend(notes.found);
    }
    // Only a node's start asks whether an empty member may join. Two such members could outvote the last copy.
    if checks.is_restart && opens_replicas && knows_format && blocks.is_empty() && !may_refill {
        found.insert("data".into(), "the store is gone".to_owned());
    }
    // A stream lacks records because of its damaged file, which says more.
    let files: Vec<PathBuf> = found.keys().cloned().collect();
    found.retain(|path, _| !files.iter().any(|file| file != path && file.starts_with(path)));

    let remove = |path: &Path| {
        let path = home.join(path);
        if_present(fs::remove_file(&path)).map(drop).map_err(directory::failed("remove", &path))
    };
    if !found.is_empty() {
        let files = found.iter().map(|(path, what)| (home.join(path), what.clone())).collect();
        let acceptance = if checks.confirms_acceptance { ACCEPT_CONFIRMED } else { ACCEPT };
        let damage = Damage { files, home: home.to_owned(), is_member, acceptance };
        if !home.join(acceptance).exists() {
            return Err(NodeBrokerError::Damaged(Box::new(damage)));
        }
        tracing::warn!(files = ?damage.files, "broker_damage_accepted");
        if is_member {
            keep(home, &home.join(LOSS_ACCEPTED), "")?;
        }
        for path in found.keys() {
            stale_files(path, &blocks).iter().try_for_each(|file| remove(file))?;
        }
        // The server keeps a changed record if its block still ends as the index says. The next round would find it again.
        for block in blocks.iter().filter(|block| knows_format && found.contains_key(&block.path)) {
            block.cut_at_flaw(home).map_err(directory::failed("cut off", &home.join(&block.path)))?;
        }
    }
    if !found.is_empty() || !has_data {
        remove(Path::new(NOTES))?;
    }
    if knows_format {
        blocks::finish_settings_updates(home).map_err(directory::failed("repair the settings in", home))?;
    }
    repairs.stale_indexes.iter().try_for_each(|index| remove(index))?;
    for (stream, seq) in repairs.tombstones.iter().filter(|_| opens_replicas) {
        blocks::add_tombstone(home, &blocks, stream, *seq, nanos(now))
            .map_err(directory::failed("add a block in", &home.join(STREAMS).join(stream)))?;
        tracing::info!(stream, seq, "broker_sequence_restored");
    }
    [SIZES, ACCEPT, ACCEPT_CONFIRMED].into_iter().try_for_each(|name| remove(Path::new(name)))?;
    // Sizes that came back after a power failure would no longer fit the blocks.
    Ok(sync(home)?)
}

/// The request goes first, so that no crash leaves it for a later store.
fn move_aside(home: &Path) -> io::Result<()> {
    fs::remove_file(home.join(REFILL))?;
    if home.join("data").exists() {
        if_present(fs::remove_dir_all(home.join(ASIDE)))?;
        fs::rename(home.join("data"), home.join(ASIDE))?;
        tracing::warn!(kept = %home.join(ASIDE).display(), "broker_store_set_aside");
    }
    Ok(())
}

/// The files that keep the server from rebuilding what is left of a damaged one.
fn stale_files(damaged: &Path, blocks: &[Block]) -> Vec<PathBuf> {
    if damaged.ends_with("meta.inf") {
        return vec![damaged.to_owned(), damaged.with_extension("sum")];
    }
    if damaged.parent().is_some_and(|parent| parent.ends_with("snapshots")) {
        return vec![damaged.to_owned()];
    }
    // The server verifies only the last block against its index. For that one, the index keeps the sequence from going back.
    let is_earlier = blocks.iter().any(|block| block.path == damaged && !block.is_last);
    is_earlier.then(|| damaged.with_file_name("index.db")).into_iter().collect()
}

/// Returns the damage, and what the sound replicas need.
fn verify(
    home: &Path,
    blocks: &[Block],
    notes: &Notes,
    checks: Checks,
    now: Timestamp,
    was_stopped_in_order: bool,
) -> io::Result<(Findings, Repairs)> {
    let mut found = Findings::new();
    let is_member = checks.is_member;
    // The server may have expired records by a later time than the present one.
    let written = blocks.iter().filter_map(|block| Timestamp::try_from(block.modified).ok());
    let now = written.fold(now, Timestamp::max);
    let mut proof = if is_member { Proof::begin(home, &notes.landmarks, now)? } else { Proof::default() };
    let (logs, streams): (Vec<_>, Vec<_>) = blocks.iter().partition(|block| block.path.starts_with(LOGS));
    let mut reached: BTreeMap<&str, u64> = BTreeMap::new();
    for block in logs.into_iter().chain(streams) {
        let content = proof.read(home, block)?;
        // The last block that is not empty decides. One that cannot tell shows no loss.
        if content.last_seq != Some(0) {
            reached.insert(&block.stream, content.last_seq.unwrap_or(u64::MAX));
        }
        // A member syncs a stream's blocks only before a snapshot. The proof shows whether its log has the rest.
        let was_written = block.is_last || is_member;
        let what = match content.flaw {
            None => continue,
            Some(Flaw::Interrupted(_)) if was_written => continue,
            Some(Flaw::Cut(_)) if was_written && notes.write_failed => continue,
            Some(flaw) => describe(&flaw),
        };
        found.insert(block.path.clone(), what);
    }
    for (stream, noted) in notes.reached.iter().filter(|_| !is_member) {
        let directory = Path::new(STREAMS).join(stream);
        let left = reached.get(&**stream).copied().unwrap_or_default();
        if !home.join(&directory).exists() {
            found.insert(directory, MISSING_DIRECTORY.to_owned());
        } else if !blocks::has_sound_settings(home, stream)? {
            found.insert(directory.join("meta.inf"), "the file does not match meta.sum".to_owned());
        } else if left < *noted {
            let last = blocks.iter().find(|block| block.stream == *stream && block.is_last);
            found.entry(last.map_or(directory, |block| block.path.clone())).or_insert_with(|| went_back(*noted, left));
        }
    }
    let (lost, repairs) = proof.finish(checks.is_synced, was_stopped_in_order);
    found.extend(lost);
    Ok((found, repairs))
}

pub(super) fn describe(flaw: &Flaw) -> String {
    match flaw {
        Flaw::Interrupted(at) | Flaw::Cut(at) => format!("the record at byte {at} is incomplete"),
        Flaw::Changed(at) => format!("the record at byte {at} has a wrong checksum"),
    }
}

pub(super) fn went_back(noted: u64, left: u64) -> String {
    format!("the stream had reached record {noted}, and now ends at {left}")
}

/// The blocks that have lost bytes since an orderly stop.
fn shrunk(stopped: &BTreeMap<PathBuf, u64>, blocks: &[Block]) -> Findings {
    let now = sizes(blocks);
    // A server has run since without these notes.
    if now.iter().any(|(path, size)| stopped.get(*path).is_none_or(|before| size > before)) {
        return Findings::new();
    }
    let finding = |(path, before): (&PathBuf, &u64)| match now.get(&**path) {
        None => (*before > 0).then(|| (path.clone(), "the file is missing".to_owned())),
        Some(size) => {
            (size < before).then(|| (path.clone(), format!("the file had {before} bytes, and now has {size}")))
        }
    };
    stopped.iter().filter_map(finding).collect()
}
