//! Decodes the snapshot and the log entries of a stream's Raft group, as nats-server 2.15 writes them.
//!
//! Uses `blocks`. Tests: `replica/tests.rs`, on the files of the real server.

use std::ops::Range;

use highway::HighwayHash;
use serde::Deserialize;

use super::blocks::{hasher, number};

/// The first bytes of a stream's state, of a run of deleted sequences, and of a bitmap of them.
const STATE: &[u8] = &[42, 1];
const RUN: u8 = 33;
const BITMAP: u8 = 22;

/// The types of entries that change a stream.
const OPERATION: u8 = 0;
const SNAPSHOTS: [u8; 2] = [1, 6];

/// The operations that the engine causes.
const WRITE: u8 = 4;
const PURGE: u8 = 5;
const COMPRESSED_WRITE: u8 = 14;

const CREATES: &[u8] = b"Nats-Expected-Last-Subject-Sequence: 0\r";

/// The rest of some bytes. Each method returns `None` at their end.
struct Reader<'a>(&'a [u8]);

impl<'a> Reader<'a> {
    fn take(&mut self, length: usize) -> Option<&'a [u8]> {
        self.0.split_off(..length)
    }

    fn number(&mut self, width: usize) -> Option<u64> {
        self.take(width).map(number)
    }

    /// Bytes that follow their length.
    fn field(&mut self, width: usize) -> Option<&'a [u8]> {
        let length = self.number(width)?;
        self.take(length as usize)
    }

    fn varint(&mut self) -> Option<u64> {
        let bytes = self.take(self.0.iter().position(|byte| *byte < 0x80)? + 1)?;
        Some(bytes.iter().rev().fold(0, |value, byte| value << 7 | u64::from(byte & 0x7f)))
    }
}

/// The data in a snapshot file. `None` if its checksum is wrong.
pub(super) fn snapshot_data<'a>(group: &str, file: &'a [u8]) -> Option<&'a [u8]> {
    let (content, sum) = file.split_last_chunk::<8>()?;
    let mut reader = Reader(content);
    let _term_and_index = reader.take(16)?;
    let _peers = reader.field(4)?;
    (hasher(group).hash64(content) == number(sum)).then_some(reader.0)
}

/// The records of a stream at its snapshot.
#[derive(Default)]
pub(super) struct Sequences {
    pub(super) last: u64,
    /// In ascending order.
    live: Vec<Range<u64>>,
}

impl Sequences {
    /// `None` for another encoding.
    pub(super) fn decode(data: &[u8]) -> Option<Sequences> {
        let mut reader = Reader(data.strip_prefix(STATE)?);
        let [records, _bytes, first, last, _failed, _deleted] = [(); 6].map(|()| reader.varint());
        let mut next = first?.max(1);
        let last = last?;
        let mut live = Vec::new();
        let mut deleted = deleted_runs(reader)?;
        deleted.sort_unstable_by_key(|run| run.start);
        deleted.push(last + 1..u64::MAX);
        for run in deleted {
            live.extend(Some(next..run.start.min(last + 1)).filter(|range| !range.is_empty()));
            next = next.max(run.end);
        }
        Some(Sequences { last, live }).filter(|all| Some(all.count(0, last)) == records)
    }

    pub(super) fn contains(&self, seq: u64) -> bool {
        self.live.get(self.live.partition_point(|range| range.end <= seq)).is_some_and(|range| range.contains(&seq))
    }

    pub(super) fn count(&self, from: u64, through: u64) -> u64 {
        self.live.iter().map(|range| range.end.min(through + 1).saturating_sub(range.start.max(from))).sum()
    }
}

fn deleted_runs(mut reader: Reader<'_>) -> Option<Vec<Range<u64>>> {
    let mut runs: Vec<Range<u64>> = Vec::new();
    while let Some(kind) = reader.take(1) {
        if kind == [RUN] {
            let first = reader.varint()?;
            runs.push(first..first + reader.varint()?);
            continue;
        } else if kind != [BITMAP] || reader.number(1)? != 2 {
            return None;
        }
        let nodes = reader.number(4)?;
        let _size = reader.number(4)?;
        for _ in 0..nodes {
            let base = reader.number(8)?;
            let bits = reader.take(256)?;
            let _height = reader.take(2)?;
            for seq in (0..2048).filter(|bit| bits[bit / 8] >> (bit % 8) & 1 == 1).map(|bit| base + bit as u64) {
                match runs.last_mut().filter(|run| run.end == seq) {
                    Some(run) => run.end += 1,
                    None => runs.push(seq..seq + 1),
                }
            }
        }
    }
    Some(runs)
}

/// What an entry of the log does to its stream.
pub(super) enum Change {
    /// Adds a record, and replaces none.
    Create(Vec<u8>),
    /// Adds a record, and may replace that of its subject. Compression hides the subject.
    Write(Option<Vec<u8>>),
    /// May remove the record of a subject.
    Purge(Vec<u8>),
    /// Removes the records through this sequence that match a wildcard, or all of them. The latter also lifts a stream that
    /// ends earlier to that sequence.
    PurgeMany { through: u64, is_all: bool },
}

/// The changes in one record of the log. `None` if it may change any number of records.
pub(super) fn changes(record: &[u8]) -> Option<Vec<Change>> {
    let mut reader = Reader(record);
    let mut changes = Vec::new();
    let _leader_terms_and_indexes = reader.take(40)?;
    for _ in 0..reader.number(2)? {
        match reader.field(4)? {
            [OPERATION, WRITE, write @ ..] => changes.push(written(Reader(write))?),
            [OPERATION, COMPRESSED_WRITE, ..] => changes.push(Change::Write(None)),
            [OPERATION, PURGE, purge @ ..] => changes.push(purged(purge)?),
            [kind, ..] if *kind != OPERATION && !SNAPSHOTS.contains(kind) => {}
            _ => return None,
        }
    }
    Some(changes)
}

fn written(mut reader: Reader<'_>) -> Option<Change> {
    let _sequence_and_time = reader.take(16)?;
    let subject = reader.field(2)?.to_vec();
    let _reply = reader.field(2)?;
    let creates = reader.field(2)?.split(|byte| *byte == b'\n').any(|header| header == CREATES);
    Some(if creates { Change::Create(subject) } else { Change::Write(Some(subject)) })
}

fn purged(json: &[u8]) -> Option<Change> {
    #[derive(Deserialize)]
    struct Purge {
        request: Request,
    }
    #[derive(Deserialize)]
    struct Request {
        filter: String,
        /// The first sequence that stays.
        #[serde(default)]
        seq: u64,
    }
    let Request { filter, seq } = serde_json::from_slice::<Purge>(json).ok()?.request;
    if !filter.is_empty() && !filter.contains(['*', '>']) {
        return Some(Change::Purge(filter.into_bytes()));
    }
    let keys = filter.strip_prefix("$KV.").and_then(|rest| rest.split_once('.')).map(|(_bucket, keys)| keys);
    Some(Change::PurgeMany { through: seq.checked_sub(1)?, is_all: keys == Some(">") })
}
