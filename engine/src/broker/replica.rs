//! Proves from a stopped member's own files that each replica has the records that its Raft group vouches for.
//!
//! `docs/internals/cluster.md` has the proof. Uses `raft` and `blocks`. Tests: `replica/tests.rs`, `engine/node/tests/node/faults/refill.rs`.

use std::collections::{BTreeMap, HashMap};
use std::path::{Path, PathBuf};
use std::{fs, io};

use coordproto::api::ages::EXPIRED_BEFORE;
use jiff::Timestamp;
use serde::Deserialize;

use super::blocks::{self, Block, LOGS, OWN_STREAMS, Record, STREAMS, if_present};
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

/// Whether an operator has given a stream other settings than one uncompressed record for each key.
pub(super) fn is_customised(home: &Path, stream: &str) -> io::Result<bool> {
    let json = blocks::sound_settings(&home.join(STREAMS), stream)?.unwrap_or_default();
    Ok(serde_json::from_slice(&json).is_ok_and(|settings: StreamSettings| !settings.is_plain()))
}

/// One Raft group, and what its files have shown so far.
#[derive(Default)]
struct Replica {
    /// The last index that the snapshot and the log reach without a gap.
    index: u64,
    has_gap: bool,
    snapshot_index: u64,
    snapshot: Sequences,
    /// Whether the snapshot or the log has something whose effect cannot be counted.
    is_opaque: bool,
    /// The writes in the log, and those among them with a hidden subject.
    writes: u64,
    hidden: u64,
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
        let (mut proof, mut logs) = (Proof::default(), BTreeMap::new());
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
            let (directory, noted) = (Path::new(STREAMS).join(stream), landmarks.get(group).and_then(|all| all.last()));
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
        let data = raft::snapshot_data(group, &file);
        self.found.extend(data.is_none().then(|| (path, "the Raft snapshot has a wrong checksum".to_owned())));
        let snapshot = data.and_then(Sequences::decode);
        Ok(Replica {
            index,
            snapshot_index: index,
            is_opaque: snapshot.is_none(),
            snapshot: snapshot.unwrap_or_default(),
            ..Replica::default()
        })
    }

    fn read_settings(&mut self, home: &Path, parent: &str, name: &str) -> io::Result<Option<StreamSettings>> {
        let (directory, sound) = (Path::new(parent).join(name), blocks::sound_settings(&home.join(parent), name)?);
        // A crash may have interrupted the creation of an empty one.
        if sound.is_none() && has_records(home, &directory)? {
            self.found.insert(directory.join("meta.inf"), "the file does not match meta.sum".to_owned());
        }
        Ok(sound.and_then(|json| serde_json::from_slice(&json).ok()))
    }

    /// What takes the records of this block.
    pub(super) fn reader(&mut self, block: &Block) -> impl FnMut(&Record<'_>) {
        let is_log = block.path.starts_with(LOGS);
        let group = if is_log { Some(&block.stream) } else { self.streams.get(&block.stream) };
        let mut replica = group.and_then(|group| self.groups.get_mut(group));
        move |record| match &mut replica {
            Some(replica) if is_log => replica.add_entry(record),
            Some(replica) => replica.add_record(record),
            None => {}
        }
    }

    /// Returns the damage, and the indexes that must not hide a log's start or an interrupted catch-up from the server.
    ///
    /// Unless every write `is_synced`, a power failure explains missing records.
    pub(super) fn finish(mut self, is_synced: bool) -> (Findings, Vec<PathBuf>) {
        // A truncation can cut off the tombstones that would show a lost snapshot. The log is then whole, but its index
        // still begins after that snapshot.
        let unsnapshotted = self.groups.iter().filter(|(_, replica)| replica.snapshot_index == 0);
        let mut indexes: Vec<_> = unsnapshotted.map(|(group, _)| Path::new(LOGS).join(group).join(INDEX)).collect();
        for (group, Replica { index, .. }) in self.groups.iter().filter(|(_, replica)| is_synced && replica.has_gap) {
            self.found.insert(Path::new(LOGS).join(group), format!("the Raft log lacks the entry after {index}"));
        }
        for (stream, group) in &self.streams {
            let (replica, directory) = (&self.groups[group], Path::new(STREAMS).join(stream));
            if let Some(loss) = replica.loss().filter(|_| is_synced) {
                self.found.insert(directory, loss);
            } else if replica.lacks_tail() {
                indexes.push(directory.join(INDEX));
            }
        }
        (self.found, indexes)
    }
}

fn has_records(home: &Path, directory: &Path) -> io::Result<bool> {
    let mut files = if_present(fs::read_dir(home.join(directory).join("msgs")))?.into_iter().flatten();
    files.try_fold(false, |has, file| Ok(has || file?.metadata()?.len() > 0))
}

impl Replica {
    fn expect(&mut self, settings: &StreamSettings, landmarks: &[(u64, Timestamp)], now: Timestamp) {
        let nanos = |time: Timestamp| u64::try_from(time.as_nanosecond()).unwrap_or_default();
        if settings.max_age > 0 {
            self.kept_since = (nanos(now) + EXPIRY_MARGIN_NS).saturating_sub(settings.max_age);
        }
        if let Some(Ok(time)) = settings.metadata.get(EXPIRED_BEFORE).map(|time| time.parse()) {
            self.kept_since = self.kept_since.max(nanos(time).saturating_add(EXPIRY_MARGIN_NS));
        }
        let mut known = [(0, settings.created)].into_iter().chain(landmarks.iter().copied());
        self.kept_from = known.find(|(_, time)| nanos(*time) >= self.kept_since).map_or(u64::MAX, |(seq, _)| seq);
        self.noted = landmarks.last().map_or(0, |(seq, _)| *seq);
    }

    fn add_entry(&mut self, record: &Record<'_>) {
        // A snapshot's entries can stay in their block, with tombstones. The server never replays them.
        if record.is_tombstone && record.seq > self.snapshot_index {
            (self.index, self.has_gap) = (self.snapshot_index, true);
        }
        if record.is_tombstone || record.seq <= self.index {
            return;
        }
        self.has_gap |= record.seq > self.index + 1;
        self.index += u64::from(!self.has_gap);
        let changes = raft::changes(record.body);
        self.is_opaque |= changes.is_none();
        for change in changes.into_iter().flatten() {
            self.writes += u64::from(!matches!(change, Change::Purge(_)));
            // Only the first change of a subject can have removed a record of the snapshot.
            match change {
                Change::Create(subject) => _ = self.subjects.entry(subject).or_insert(false),
                Change::Write(Some(subject)) | Change::Purge(subject) => {
                    _ = self.subjects.entry(subject).or_insert(true)
                }
                Change::Write(None) => self.hidden += 1,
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
            self.present += u64::from(record.seq >= self.kept_from);
            self.subjects.remove(record.subject);
        }
    }

    /// How many records of the snapshot, through this sequence, are gone without a cause.
    fn missing(&self, through: u64) -> u64 {
        let removable = self.hidden + self.subjects.values().filter(|explains| **explains).count() as u64;
        self.snapshot.count(self.kept_from, through).saturating_sub(self.present + removable)
    }

    fn loss(&self) -> Option<String> {
        let (reached, vouched) = (self.highest.max(self.noted), self.snapshot.last + self.writes);
        match self.missing(reached) {
            _ if self.is_opaque || self.has_gap => None,
            _ if reached > vouched => {
                Some(format!("the stream had reached record {reached}, and its Raft log ends at record {vouched}"))
            }
            0 => None,
            missing => Some(format!("its blocks lack at least {missing} of the records in its Raft snapshot")),
        }
    }

    fn lacks_tail(&self) -> bool {
        let last = self.snapshot.last;
        self.highest == 0 && self.snapshot.count(0, last) > 0 || !self.is_opaque && self.missing(last) > 0
    }
}

#[cfg(test)]
mod tests;
