//! A mirror: a process's copy of a whole bucket, and the proof that it has the leader's records.
//!
//! A [`MirrorRound`] begins with the leader's [`StreamHead`]. The mirror then takes the records after its cursor from any replica, and
//! [`BucketMirror::judge`] says what that proves.
//!
//! Proof: "Listings from a mirror" in `docs/internals/listings.md`. Tests: `tests/mirrors.rs`.

use std::cmp::Ordering;
use std::fmt;

use bytes::BytesMut;
use jiff::Timestamp;

use super::{KeyIndex, KeyVersion, StreamState};
use crate::answer::Cause;
use crate::key::{Key, KeyFilter};

/// A stream's state as its leader reports it, with all that a mirror needs.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct StreamHead {
    /// The clock, the last sequence and the number of records.
    pub stream: StreamState,
    /// The stream has no record below this sequence.
    pub first_seq: u64,
    /// The size of all records.
    pub bytes: u64,
    /// Where the reply comes from.
    pub origin: StreamOrigin,
}

impl StreamHead {
    /// A leader's reply.
    pub fn new(stream: StreamState, first_seq: u64, bytes: u64, origin: StreamOrigin) -> StreamHead {
        StreamHead { stream, first_seq, bytes, origin }
    }
}

/// A stream, its leader and the connection to it. Under another origin, a sequence may name another record.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct StreamOrigin {
    created: Timestamp,
    leader_since: Option<Timestamp>,
    resets: u64,
}

impl StreamOrigin {
    /// `resets` counts how often the connection was lost, or the store went back to an older copy.
    pub fn new(created: Timestamp, leader_since: Option<Timestamp>, resets: u64) -> StreamOrigin {
        StreamOrigin { created, leader_since, resets }
    }

    /// When the stream was created.
    pub fn created(&self) -> Timestamp {
        self.created
    }

    /// How often the connection was lost, or the store went back to an older copy.
    pub fn resets(&self) -> u64 {
        self.resets
    }

    /// Since when the leader leads, on its own clock. A stream with one replica has no such time.
    pub fn leader_since(&self) -> Option<Timestamp> {
        self.leader_since
    }

    /// Whether a stored sequence means the same under both origins, whichever member leads.
    pub fn has_stream_of(&self, other: &StreamOrigin) -> bool {
        (self.created, self.resets) == (other.created, other.resets)
    }
}

/// The records of one replica after a sequence.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct StreamTail {
    /// The records in the order of revisions, removal markers included.
    pub entries: Vec<(Key, KeyVersion)>,
    /// Delivered records whose keys are not valid here. Another writer made them.
    pub others: u64,
    /// How many more records the replica had.
    pub pending: u64,
}

impl StreamTail {
    /// A replica's reply.
    pub fn new(entries: Vec<(Key, KeyVersion)>, others: u64, pending: u64) -> StreamTail {
        StreamTail { entries, others, pending }
    }
}

/// One attempt to prove a mirror against one [`StreamHead`].
#[derive(Debug)]
pub struct MirrorRound {
    stream: StreamState,
    has_hole: bool,
    /// How many records the mirror had at the leader's last sequence.
    counted: Option<u64>,
}

/// What a round proves.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum MirrorProof {
    /// The mirror has the leader's records, or later versions of them.
    Proved,
    /// The mirror has not reached the leader's last sequence. Read on.
    Behind,
    /// A sequence was missing, and its replacement may be beyond the head. Begin another round.
    Hole,
    /// The mirror has records that the leader purged. [`BucketMirror::prune`] it, and begin another round.
    Surplus,
    /// A replica lacked a record that the leader has. Discard the mirror.
    Short,
}

/// The newest known version of every key of a bucket.
#[derive(Default)]
pub struct BucketMirror {
    /// Sorted by key.
    records: Vec<MirroredRecord>,
    /// Every sequence up to this one was taken, or was gone from a replica.
    cursor: u64,
    /// The highest first sequence of any head.
    first_seq: u64,
    /// A head must have reached this barrier.
    barrier: u64,
    /// Whether a sequence was missing since the last [`BucketMirror::confirm`].
    has_holes: bool,
}

/// The value has its own allocation, because a slice would keep the connection's whole buffer alive.
struct MirroredRecord {
    key: Key,
    revision: u64,
    written: Timestamp,
    value: Option<Box<[u8]>>,
}

impl fmt::Debug for BucketMirror {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Mirror({} records up to {})", self.records.len(), self.cursor)
    }
}

impl BucketMirror {
    /// The sequence after which the mirror needs records.
    pub fn cursor(&self) -> u64 {
        self.cursor
    }

    /// Whether a listing by a quorum must write a barrier first. A deposed leader may lack the replacement of a hole.
    pub fn needs_barrier(&self) -> bool {
        self.has_holes
    }

    /// Refuses heads from before this revision.
    pub fn require(&mut self, revision: u64) {
        self.barrier = self.barrier.max(revision);
    }

    /// Records a barrier that was written after the last tail arrived. It is later than the replacement of every hole.
    pub fn confirm(&mut self, revision: u64) {
        self.require(revision);
        self.has_holes = false;
    }

    /// Begins a round, and drops the records that have expired. Request `head` after the last tail has arrived.
    ///
    /// # Errors
    /// The head is older than what the mirror knows. Its count could then match other records.
    pub fn begin(&mut self, head: &StreamHead) -> Result<MirrorRound, Cause> {
        let known_last_seq = self.cursor.max(self.barrier);
        if head.stream.last_seq < known_last_seq {
            return Err(Cause::Stale { answered: head.stream.last_seq, known: known_last_seq });
        }
        if head.first_seq < self.first_seq {
            return Err(Cause::Stale { answered: head.first_seq, known: self.first_seq });
        }
        if head.first_seq > self.first_seq {
            self.first_seq = head.first_seq;
            self.retain(|record| record.revision >= head.first_seq);
            self.cursor = self.cursor.max(head.first_seq - 1);
        }
        let mut round = MirrorRound { stream: head.stream, has_hole: false, counted: None };
        self.count_for(&mut round);
        Ok(round)
    }

    /// Takes a replica's records after the cursor. Those beyond the round's head do not count for its proof.
    pub fn apply(&mut self, round: &mut MirrorRound, entries: &[(Key, KeyVersion)]) {
        let last = round.stream.last_seq;
        let (within, beyond) = entries.split_at(entries.partition_point(|(_, version)| version.revision <= last));
        round.has_hole |= self.take(within);
        round.has_hole |= self.cursor < last && !beyond.is_empty();
        self.count_for(round);
        self.take(beyond);
    }

    /// Takes a replica's records after the cursor, in the order of revisions. Returns whether a sequence was missing.
    pub fn take(&mut self, entries: &[(Key, KeyVersion)]) -> bool {
        let sorted = self.records.len();
        let mut has_hole = false;
        for (key, KeyVersion { revision, written, value }) in entries {
            if *revision <= self.cursor {
                continue;
            }
            has_hole |= *revision > self.cursor + 1;
            self.cursor = *revision;
            let value = value.as_deref().map(Box::from);
            let record = MirroredRecord { key: key.clone(), revision: *revision, written: *written, value };
            match self.records[..sorted].binary_search_by(|record| record.key.cmp(key)) {
                Ok(at) => self.records[at] = record,
                Err(_) => self.records.push(record),
            }
        }
        if self.records.len() > sorted {
            // The stable sort merges the new keys into the sorted ones.
            self.records.sort_by(|a, b| a.key.cmp(&b.key).then(b.revision.cmp(&a.revision)));
            self.records.dedup_by(|older, newest| older.key == newest.key);
            self.records.shrink_to_fit();
        }
        self.has_holes |= has_hole;
        has_hole
    }

    /// What the round has proved so far.
    pub fn judge(&self, round: &MirrorRound) -> MirrorProof {
        if self.cursor < round.stream.last_seq {
            return MirrorProof::Behind;
        }
        if round.has_hole {
            return MirrorProof::Hole;
        }
        let Some(counted) = round.counted else { return MirrorProof::Hole };
        match counted.cmp(&round.stream.records) {
            Ordering::Equal => MirrorProof::Proved,
            Ordering::Greater => MirrorProof::Surplus,
            Ordering::Less => MirrorProof::Short,
        }
    }

    /// Drops the records that were purged, by an index of the whole bucket.
    pub fn prune(&mut self, index: &KeyIndex) {
        let mut names = index.names().peekable();
        let barrier = Key::barrier();
        self.retain(|record| {
            while names.next_if(|name| *name < record.key.as_str()).is_some() {}
            names.peek() == Some(&record.key.as_str()) || record.revision > index.last_seq || record.key == barrier
        });
    }

    /// A key's revision, 0 for none.
    pub fn revision(&self, key: &Key) -> u64 {
        self.records.binary_search_by(|record| record.key.cmp(key)).map_or(0, |at| self.records[at].revision)
    }

    /// How many keys `filter` selects, removal markers included.
    pub fn keys(&self, filter: &KeyFilter) -> u64 {
        self.selected(filter).count() as u64
    }

    /// Whether `filter` selects a removal marker.
    pub fn has_marker(&self, filter: &KeyFilter) -> bool {
        self.selected(filter).any(|record| record.value.is_none())
    }

    /// The live keys that `filter` selects, sorted. Their values share one new buffer.
    pub fn live(&self, filter: &KeyFilter) -> Vec<(Key, KeyVersion)> {
        let live: Vec<_> =
            self.selected(filter).filter_map(|record| Some((record, record.value.as_deref()?))).collect();
        let mut buffer = BytesMut::with_capacity(live.iter().map(|(_, value)| value.len()).sum());
        let entry = |(record, value): (&MirroredRecord, &[u8])| {
            buffer.extend_from_slice(value);
            let value = Some(buffer.split().freeze());
            (record.key.clone(), KeyVersion { revision: record.revision, written: record.written, value })
        };
        live.into_iter().map(entry).collect()
    }

    fn selected(&self, filter: &KeyFilter) -> impl Iterator<Item = &MirroredRecord> {
        let barrier = Key::barrier();
        self.records.iter().filter(move |record| filter.selects(record.key.as_str()) && record.key != barrier)
    }

    fn count_for(&self, round: &mut MirrorRound) {
        if self.cursor == round.stream.last_seq {
            round.counted = Some(self.records.len() as u64);
        }
    }

    fn retain(&mut self, keep: impl FnMut(&MirroredRecord) -> bool) {
        self.records.retain(keep);
        self.records.shrink_to_fit();
    }
}
