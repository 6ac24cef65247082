//! Proves from a stopped member's own files that each replica has the records that its Raft group vouches for.
//!
//! `docs/internals/cluster.md` has the proof. Uses `raft` and `blocks`. Tests: `replica/tests.rs`, `engine/node/tests/node/faults/refill.rs`.

use std::collections::{BTreeMap, HashMap};
use std::path::{Path, PathBuf};
use std::time::SystemTime;
use std::{fs, io};

use coordproto::jetstream::ages::EXPIRED_BEFORE;
use jiff::Timestamp;
use serde::Deserialize;

use super::blocks::{self, Block, Content, LOGS, OWN_STREAMS, Record, STREAMS, if_present};
use super::damage::{Findings, Landmarks};
use super::raft::{self, Change, Sequences};

/// A record this close to its expiry may be gone.
const EXPIRY_MARGIN_NS: u64 = 5_000_000_000;
/// The server's summary of the blocks of a stream or a log. It rebuilds a missing one.
const INDEX: &str = "msgs/index.db";

/// What the proof needs from `meta.inf` of a stream or of a log.
#[derive(Deserialize)]
struct StreamSettings {
    #[serde(rename = "Created")]
    created: Timestamp,
    max_age: u64,
    max_msgs_per_subject: i64,
    num_replicas: u8,
    compression: String,
    #[serde(default)]
    metadata: BTreeMap<String, String>,
}

impl StreamSettings {
    fn is_plain(&self) -> bool {
        self.compression == "none" && self.max_msgs_per_subject == 1
    }
}

/// One Raft group, and what its files have shown so far.
#[derive(Default)]
struct Replica {
    /// The last index that the snapshot and the log reach without a gap.
    index: u64,
    has_gap: bool,
    snapshot_index: u64,
    snapshot: Sequences,
    snapshot_written: Option<SystemTime>,
    /// Whether the snapshot or the log has something whose effect cannot be counted.
    is_opaque: bool,
    /// Whether the stream has a block that the node cannot read.
    is_unreadable: bool,
    /// The highest sequence that the snapshot and the log can have given the stream.
    vouched: u64,
    /// The writes in the log with a hidden subject.
    hidden: u64,
    /// A purge in the log may have removed any record through this sequence.
    purged_through: u64,
    /// Every record through this sequence has expired or was purged.
    gone_through: u64,
    /// The subjects in the log, and whether each can explain a missing record.
    subjects: HashMap<Vec<u8>, bool>,
    /// Records from this time on cannot have expired, and so neither those from this sequence on.
    kept_since: u64,
    kept_from: u64,
    /// How many of those that the snapshot lists are in the blocks.
    present: u64,
    /// The highest sequence in the blocks, without and with the tombstones, and the one that the node has noted.
    last_record: u64,
    highest: u64,
    noted: u64,
    last_block_created: Option<SystemTime>,
}

/// What a sound store needs before the server starts on it.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Repairs {
    /// The indexes that would hide a log's start or a stream's lost end from the server.
    pub(super) stale_indexes: Vec<PathBuf>,
    /// The streams that have lost only the tombstone with their last sequence, each with that sequence.
    pub(super) tombstones: Vec<(String, u64)>,
}

/// The replicas of a member. Give it the records of all logs, and then those of the streams.
#[derive(Default)]
pub(super) struct Proof {
    groups: BTreeMap<String, Replica>,
    /// The group of each of the fleet's streams.
    streams: BTreeMap<String, String>,
    found: Findings,
}

impl Proof {
    /// Reads the snapshots and the settings.
    pub(super) fn begin(home: &Path, landmarks: &BTreeMap<String, Landmarks>, now: Timestamp) -> io::Result<Proof> {
        let mut proof = Proof::default();
        let mut logs = BTreeMap::new();
        for group in blocks::names(&home.join(LOGS))?.into_iter().filter(|name| !name.starts_with('.')) {
            let replica = proof.read_snapshot(home, &group)?;
            if group.starts_with("S-") {
                let settings = proof.read_settings(home, LOGS, &group)?;
                logs.insert(settings.and_then(|mut settings| settings.metadata.remove("stream")), group.clone());
            }
            proof.groups.insert(group, replica);
        }
        for stream in blocks::names(&home.join(STREAMS))?.into_iter().filter(|name| name.starts_with(OWN_STREAMS)) {
            let Some(settings) = proof.read_settings(home, STREAMS, &stream)? else { continue };
            if !settings.is_plain() {
                continue;
            }
            let directory = Path::new(STREAMS).join(&stream);
            match logs.get(&Some(stream.clone())).and_then(|group| Some((group, proof.groups.get_mut(group)?))) {
                Some((group, replica)) => {
                    replica.expect(&settings, landmarks.get(group).map_or(&[], Vec::as_slice), now);
                    proof.streams.insert(stream, group.clone());
                }
                // A log of an older server does not name its stream.
                None if settings.num_replicas > 1 && !logs.contains_key(&None) && has_records(home, &directory)? => {
                    proof.found.insert(directory, "its Raft log is missing".to_owned());
                }
                None => {}
            }
        }
        for (stream, group) in logs.iter().filter_map(|(stream, group)| Some((stream.as_ref()?, group))) {
            let directory = Path::new(STREAMS).join(stream);
            let noted = landmarks.get(group).and_then(|all| all.last());
            let had_records = proof.groups[group].snapshot.last > 0 || noted.is_some_and(|(seq, _)| *seq > 0);
            if stream.starts_with(OWN_STREAMS) && had_records && !blocks::has_sound_settings(home, stream)? {
                proof.found.insert(directory, "the stream of a Raft log is missing".to_owned());
            }
        }
        Ok(proof)
    }

    fn read_snapshot(&mut self, home: &Path, group: &str) -> io::Result<Replica> {
        let directory = Path::new(LOGS).join(group).join("snapshots");
        let position = |name: &String| {
            let (term, index) = name.strip_prefix("snap.")?.split_once('.')?;
            Some((term.parse::<u64>().ok()?, index.parse().ok()?, directory.join(name)))
        };
        let newest = blocks::names(&home.join(&directory))?.iter().filter_map(position).max();
        let Some((_, index, path)) = newest else { return Ok(Replica::default()) };
        let file = fs::read(home.join(&path))?;
        let written = fs::metadata(home.join(&path))?.modified()?;
        let data = raft::snapshot_data(group, &file);
        self.found.extend(data.is_none().then(|| (path, "the Raft snapshot has a wrong checksum".to_owned())));
        let snapshot = data.and_then(Sequences::decode);
        Ok(Replica {
            index,
            snapshot_index: index,
            snapshot_written: Some(written),
            is_opaque: snapshot.is_none(),
            vouched: snapshot.as_ref().map_or(0, |snapshot| snapshot.last),
            snapshot: snapshot.unwrap_or_default(),
            ..Replica::default()
        })
    }

    fn read_settings(&mut self, home: &Path, parent: &str, name: &str) -> io::Result<Option<StreamSettings>> {
        let directory = Path::new(parent).join(name);
        let sound = blocks::sound_settings(&home.join(parent), name)?;
        // A crash may have interrupted the creation of an empty one.
        if sound.is_none() && has_records(home, &directory)? {
            self.found.insert(directory.join("meta.inf"), "the file does not match meta.sum".to_owned());
        }
        Ok(sound.and_then(|json| serde_json::from_slice(&json).ok()))
    }

    /// Verifies a block, and adds its records to the proof.
    pub(super) fn read(&mut self, home: &Path, block: &Block) -> io::Result<Content> {
        let is_log = block.path.starts_with(LOGS);
        let group = if is_log { Some(&block.stream) } else { self.streams.get(&block.stream) };
        let Some(replica) = group.and_then(|group| self.groups.get_mut(group)) else { return block.read(home) };
        if is_log {
            return block.read_each(home, |record| replica.add_entry(record));
        }
        let content = block.read_each(home, |record| replica.add_record(record))?;
        replica.is_unreadable |= content.is_unreadable;
        replica.last_block_created = block.created;
        Ok(content)
    }

    /// Returns the damage, and what the sound replicas need.
    ///
    /// Unless every write `is_synced`, a power failure explains missing records. An orderly stop has synced all blocks.
    pub(super) fn finish(mut self, is_synced: bool, was_stopped_in_order: bool) -> (Findings, Repairs) {
        let mut repairs = Repairs::default();
        // A truncation can cut off the tombstones that would show a lost snapshot. The log is then whole, but its index
        // still begins after that snapshot.
        let unsnapshotted = self.groups.iter().filter(|(_, replica)| replica.snapshot_index == 0);
        repairs.stale_indexes.extend(unsnapshotted.map(|(group, _)| Path::new(LOGS).join(group).join(INDEX)));
        for (group, Replica { index, .. }) in self.groups.iter().filter(|(_, replica)| is_synced && replica.has_gap) {
            self.found.insert(Path::new(LOGS).join(group), format!("the Raft log lacks the entry after {index}"));
        }
        for (stream, group) in &self.streams {
            let replica = &self.groups[group];
            let directory = Path::new(STREAMS).join(stream);
            // Rebuilding a large index takes long, and a busy log is ahead of its stream at most stops.
            let expected_end = if was_stopped_in_order { replica.snapshot.last } else { replica.vouched };
            if let Some(loss) = replica.loss().filter(|_| is_synced) {
                self.found.insert(directory, loss);
            } else if replica.highest < expected_end {
                // The server trusts the last sequence of an index, and would neither replay nor fetch the records before it.
                repairs.stale_indexes.push(directory.join(INDEX));
                if replica.lacks_only_its_tombstone() {
                    repairs.tombstones.push((stream.clone(), replica.snapshot.last));
                }
            }
        }
        (self.found, repairs)
    }
}

/// Nanoseconds since 1970, as the server stores a time.
pub(super) fn nanos(time: Timestamp) -> u64 {
    u64::try_from(time.as_nanosecond()).unwrap_or_default()
}

fn has_records(home: &Path, directory: &Path) -> io::Result<bool> {
    let mut files = if_present(fs::read_dir(home.join(directory).join("msgs")))?.into_iter().flatten();
    files.try_fold(false, |has, file| Ok(has || file?.metadata()?.len() > 0))
}

impl Replica {
    fn expect(&mut self, settings: &StreamSettings, landmarks: &[(u64, Timestamp)], now: Timestamp) {
        if settings.max_age > 0 {
            self.kept_since = (nanos(now) + EXPIRY_MARGIN_NS).saturating_sub(settings.max_age);
        }
        if let Some(Ok(time)) = settings.metadata.get(EXPIRED_BEFORE).map(|time| time.parse()) {
            self.kept_since = self.kept_since.max(nanos(time).saturating_add(EXPIRY_MARGIN_NS));
        }
        let mut known = [(0, settings.created)].into_iter().chain(landmarks.iter().copied());
        self.kept_from = known.find(|(_, time)| nanos(*time) >= self.kept_since).map_or(u64::MAX, |(seq, _)| seq);
        self.noted = landmarks.last().map_or(0, |(seq, _)| *seq);
        // Records expire in order, and none is newer than the snapshot that lists it.
        let written = self.snapshot_written.and_then(|written| Timestamp::try_from(written).ok());
        let dated = landmarks.iter().copied().chain(written.map(|written| (self.snapshot.last, written)));
        let expired = dated.filter(|(_, time)| nanos(*time) < self.kept_since);
        self.gone_through = expired.map(|(seq, _)| seq).max().unwrap_or_default();
    }

    fn add_entry(&mut self, record: &Record<'_>) {
        // A snapshot's entries can stay in their block, with tombstones. The server never replays them.
        if record.is_tombstone && record.seq > self.snapshot_index {
            self.index = self.snapshot_index;
            self.has_gap = true;
        }
        if record.is_tombstone || record.seq <= self.index {
            return;
        }
        self.has_gap |= record.seq > self.index + 1;
        self.index += u64::from(!self.has_gap);
        let changes = raft::changes(record.body);
        self.is_opaque |= changes.is_none();
        for change in changes.into_iter().flatten() {
            self.vouched += u64::from(matches!(change, Change::Create(_) | Change::Write(_)));
            // Only the first change of a subject can have removed a record of the snapshot.
            match change {
                Change::Create(subject) => _ = self.subjects.entry(subject).or_insert(false),
                Change::Write(Some(subject)) | Change::Purge(subject) => {
                    _ = self.subjects.entry(subject).or_insert(true)
                }
                Change::Write(None) => self.hidden += 1,
                Change::PurgeMany { through, is_all } => {
                    self.purged_through = self.purged_through.max(through);
                    self.vouched = self.vouched.max(through);
                    if is_all {
                        self.gone_through = self.gone_through.max(through);
                    }
                }
            }
        }
    }

    fn add_record(&mut self, record: &Record<'_>) {
        self.highest = self.highest.max(record.seq);
        if record.is_tombstone || record.seq <= self.last_record {
            return;
        }
        self.last_record = record.seq;
        // An erased record has no subject, and the time of its erasure.
        if !record.subject.is_empty() && record.time >= self.kept_since {
            self.kept_from = self.kept_from.min(record.seq);
        }
        if self.snapshot.contains(record.seq) {
            self.present += u64::from(record.seq >= self.first_expected());
            self.subjects.remove(record.subject);
        }
    }

    /// From this sequence on, neither an expiry nor a purge of many keys explains a missing record.
    fn first_expected(&self) -> u64 {
        self.kept_from.max(self.purged_through + 1)
    }

    /// How many records of the snapshot the changes of single keys can have removed.
    fn removable(&self) -> u64 {
        self.hidden + self.subjects.values().filter(|explains| **explains).count() as u64
    }

    /// How many records of the snapshot, through this sequence, are gone without a cause.
    fn missing(&self, through: u64) -> u64 {
        self.snapshot.count(self.first_expected(), through).saturating_sub(self.present + self.removable())
    }

    fn loss(&self) -> Option<String> {
        let reached = self.highest.max(self.noted);
        let vouched = self.vouched;
        match self.missing(reached) {
            _ if self.is_opaque || self.is_unreadable || self.has_gap => None,
            _ if reached > vouched => {
                Some(format!("the stream had reached record {reached}, and its Raft log ends at record {vouched}"))
            }
            0 => None,
            missing => Some(format!("its blocks lack at least {missing} of the records in its Raft snapshot")),
        }
    }

    /// Whether the stream ends before its snapshot only because the server has removed the records in between.
    ///
    /// The server deletes an emptied block at once, and does not sync the tombstone that keeps its last sequence. After a
    /// power failure, such a replica waits for a leader to send it the records. If all replicas wait, none leads.
    fn lacks_only_its_tombstone(&self) -> bool {
        let last = self.snapshot.last;
        if self.highest >= last || self.is_unreadable || self.has_gap {
            return false;
        }
        let unexplained = self.snapshot.count(self.highest.max(self.gone_through) + 1, last);
        // `removable` is only an upper bound, so it could also cover a block that a disk has emptied. A last block that is
        // younger than the snapshot shows that the server has moved on from the block with those records.
        let has_younger_block =
            self.last_block_created.zip(self.snapshot_written).is_some_and(|(block, snapshot)| block >= snapshot);
        let were_removed = !self.is_opaque && self.missing(last) == 0 && unexplained <= self.removable();
        unexplained == 0 || has_younger_block && were_removed
    }
}

#[cfg(test)]
mod tests;
