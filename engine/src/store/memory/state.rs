//! The records of one bucket in memory, and what a broker does with them.
//!
//! The in-memory store has one for each bucket, and a simulation one for each replica. Tests: `tests/tests/contract.rs`.

use std::collections::BTreeMap;
use std::ops::Bound;
use std::time::Duration;

use bytes::Bytes;
use coordproto::answer::Cause;
use coordproto::attempt::AttemptTrail;
use coordproto::jetstream::ages::BucketAges;
use coordproto::key::{Key, KeyFilter};
use coordproto::listing::{KEYS_MAX, KeyIndex, KeyVersion, StreamHead, StreamOrigin, StreamState, StreamTail};
use jiff::{SignedDuration, Timestamp};
use tokio::sync::watch;

use crate::store::{
    BatchRead, BucketSpec, NewestVersion, OpenError, ReplicaSnapshot, WriteCondition, WriteContent, WriteRefusal,
};

/// The most keys in one batch, as on NATS.
pub(super) const BATCH_KEYS_MAX: usize = 1024;

#[derive(Default)]
pub(crate) struct BucketState {
    pub(crate) age: Option<Duration>,
    pub(crate) ages: Option<BucketAges>,
    pub(crate) replicas: u8,
    pub(crate) records: BTreeMap<Key, KeyVersion>,
    pub(super) trails: BTreeMap<Key, AttemptTrail>,
    pub(crate) by_revision: BTreeMap<u64, Key>,
    /// The last sequence. Scans wait for it to change.
    pub(super) last: watch::Sender<u64>,
}

/// The records of a bucket at one moment.
pub(super) struct SavedRecords {
    records: BTreeMap<Key, KeyVersion>,
    trails: BTreeMap<Key, AttemptTrail>,
    last_seq: u64,
}

impl BucketState {
    pub(crate) fn new(spec: &BucketSpec) -> BucketState {
        BucketState { age: spec.age, replicas: spec.replicas, ..BucketState::default() }
    }

    /// Checks a specification against the bucket, and raises the age if it asks for that.
    pub(crate) fn adopt(&mut self, spec: &BucketSpec) -> Result<(), OpenError> {
        self.age = spec.check_existing(usize::from(self.replicas), self.age)?.or(self.age);
        Ok(())
    }

    pub(crate) fn raise_age(&mut self, ages: BucketAges) {
        if self.age < Some(ages.seat_ttl) {
            self.age = Some(ages.seat_ttl);
            self.ages = Some(ages);
        }
    }

    pub(super) fn save(&self) -> SavedRecords {
        SavedRecords { records: self.records.clone(), trails: self.trails.clone(), last_seq: *self.last.borrow() }
    }

    pub(super) fn go_back_to(&mut self, saved: SavedRecords) {
        self.by_revision = saved.records.iter().map(|(key, version)| (version.revision, key.clone())).collect();
        self.records = saved.records;
        self.trails = saved.trails;
        self.last.send_replace(saved.last_seq);
    }

    pub(crate) fn stream_state(&self, clock: Timestamp) -> StreamState {
        StreamState { clock, last_seq: *self.last.borrow(), records: self.records.len() as u64 }
    }

    pub(crate) fn expire(&mut self, now: Timestamp) {
        let Some(age) = self.age else { return };
        let age = SignedDuration::try_from(age).unwrap_or(SignedDuration::MAX);
        // The oldest record expires first.
        while let Some(oldest) = self.by_revision.first_entry()
            && self.records[oldest.get()].written.duration_until(now) >= age
        {
            let key = oldest.remove();
            self.records.remove(&key);
            self.trails.remove(&key);
        }
    }

    pub(crate) fn find(&self, key: &Key) -> Option<NewestVersion> {
        let version = self.records.get(key)?.clone();
        Some(NewestVersion { version, trail: self.trails.get(key).cloned().unwrap_or_default() })
    }

    /// Compares a write's condition, and returns the trail to store with it.
    pub(crate) fn admit(&self, key: &Key, condition: Option<WriteCondition>) -> Result<AttemptTrail, WriteRefusal> {
        let current = self.records.get(key).map_or(0, |version| version.revision);
        match condition {
            Some(condition) if condition.over < current => Err(WriteRefusal::Newer(current)),
            Some(condition) if condition.over > current => Err(WriteRefusal::Doubtful),
            Some(condition) => Ok(AttemptTrail { over: Some(current), text: condition.attempt.map(Into::into) }),
            None => Ok(AttemptTrail::default()),
        }
    }

    pub(crate) fn write(&mut self, key: &Key, write: WriteContent, trail: AttemptTrail, now: Timestamp) -> u64 {
        self.trails.insert(key.clone(), trail);
        let value = match write {
            WriteContent::Value(value) => Some(value),
            WriteContent::Removal => None,
        };
        let revision = *self.last.borrow() + 1;
        let version = KeyVersion { revision, written: now, value };
        if let Some(replaced) = self.records.insert(key.clone(), version) {
            self.by_revision.remove(&replaced.revision);
        }
        self.by_revision.insert(revision, key.clone());
        self.last.send_replace(revision);
        revision
    }

    pub(crate) fn purge(&mut self, key: &Key, through: u64) -> u64 {
        match self.records.get(key) {
            Some(version) if version.revision <= through => {
                self.by_revision.remove(&version.revision);
                self.records.remove(key);
                self.trails.remove(key);
                1
            }
            _ => 0,
        }
    }

    pub(crate) fn purge_all(&mut self, filter: &KeyFilter, through: u64) {
        let BucketState { records, trails, by_revision, last, .. } = self;
        for (_, key) in by_revision.extract_if(..=through, |_, key| filter.selects(key.as_str())) {
            records.remove(&key);
            trails.remove(&key);
        }
        if *filter == KeyFilter::every() {
            last.send_modify(|last| *last = through.max(*last));
        }
    }

    pub(crate) fn index(&self, filter: &KeyFilter, clock: Timestamp) -> Result<KeyIndex, Cause> {
        self.index_up_to(KEYS_MAX, filter, clock)
    }

    pub(crate) fn index_up_to(&self, most: u64, filter: &KeyFilter, clock: Timestamp) -> Result<KeyIndex, Cause> {
        let keys: Vec<Key> = self.records.keys().filter(|key| selects(filter, key)).cloned().collect();
        // The limit of the broker's index, which a fleet would reach.
        if keys.len() as u64 > most {
            return Err(Cause::TooMany { keys: keys.len() as u64, most });
        }
        Ok(KeyIndex::of_keys(keys, self.stream_state(clock)))
    }

    pub(crate) fn read_batch(&self, names: &[impl AsRef<str>]) -> BatchRead {
        let mut found = BTreeMap::new();
        for name in names.iter().map(AsRef::as_ref) {
            match name.strip_suffix('>') {
                Some(prefix) => {
                    let from = self.records.range::<str, _>((Bound::Included(prefix), Bound::Unbounded));
                    found.extend(from.take_while(|(key, _)| key.as_str().starts_with(prefix)));
                }
                None if name.ends_with('*') => {
                    let prefix = name.trim_end_matches('*');
                    let has_one_more_segment =
                        |key: &Key| key.as_str().strip_prefix(prefix).is_some_and(|rest| !rest.contains('.'));
                    found.extend(self.records.iter().filter(|(key, _)| has_one_more_segment(key)));
                }
                None => found.extend(self.records.get_key_value(name)),
            }
        }
        if found.len() > BATCH_KEYS_MAX {
            return BatchRead::TooMuch;
        }
        // The broker's empty reply has no sequence.
        let last_seq = if found.is_empty() { None } else { Some(*self.last.borrow()) };
        let entries = found.into_iter().map(|(key, version)| (key.clone(), version.clone())).collect();
        BatchRead::Whole(ReplicaSnapshot { entries, last_seq })
    }

    pub(crate) fn head(&self, clock: Timestamp, origin: StreamOrigin) -> StreamHead {
        let stream = self.stream_state(clock);
        let first_seq = self.by_revision.keys().next().map_or(stream.last_seq + 1, |first| *first);
        let size =
            |(key, version): (&Key, &KeyVersion)| key.as_str().len() + version.value.as_ref().map_or(0, Bytes::len);
        StreamHead::new(stream, first_seq, self.records.iter().map(size).sum::<usize>() as u64, origin)
    }

    pub(crate) fn tail(&self, filter: &KeyFilter, after: u64, most: usize) -> StreamTail {
        let later = self.by_revision.range((Bound::Excluded(after), Bound::Unbounded));
        let mut keys = later.map(|(_, key)| key).filter(|key| filter.selects(key.as_str()));
        let entries =
            keys.by_ref().take(most.clamp(1, BATCH_KEYS_MAX)).map(|key| (key.clone(), self.records[key].clone()));
        StreamTail::new(entries.collect(), 0, keys.count() as u64)
    }
}

/// A scan delivers the barrier without its key, as on NATS.
pub(crate) fn delivered_key(key: Key) -> Option<Key> {
    if key == Key::barrier() { None } else { Some(key) }
}

/// Listings skip the barrier's key.
fn selects(filter: &KeyFilter, key: &Key) -> bool {
    *key != Key::barrier() && filter.selects(key.as_str())
}
