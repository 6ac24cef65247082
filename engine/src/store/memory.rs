//! The in-memory store: the same contract in one process, simple enough to check by reading.
//!
//! It enforces the real store's argument rules and limits. Its scan has the real one's weakness: a key rewritten ahead of it
//! moves behind its end. [`faulty`](super::faulty) adds stale replicas and lost replies.
//!
//! Tests: in this file, and `tests/tests/contract.rs`.

mod state;

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use coordproto::answer::{Cause, Error, Unknown};
use coordproto::jetstream::ages::BucketAges;
use coordproto::key::{Key, KeyFilter};
use coordproto::listing::{FullScan, KeyIndex, StreamHead, StreamOrigin, StreamState, StreamTail, check_progress};
use coordproto::record::token_base::{LeaderTerm, TermState};
use futures_util::stream::{self, BoxStream, StreamExt};
use jiff::{SignedDuration, Timestamp};
use parking_lot::Mutex;
use tokio::sync::{mpsc, oneshot, watch};

use self::state::SavedRecords;
pub(crate) use self::state::{BucketState, delivered_key};
use super::{
    BatchRead, Bucket, BucketNotes, BucketSpec, IncomingRequest, KeyScan, NewestVersion, OpenError, ScanValues,
    ScannedRecord, SendReply, Store, WriteCondition, WriteContent, check_value,
};
use crate::broadcast::Broadcast;
use crate::bursts::Bursts;
use crate::env::{Env, Instant};
use crate::failover;

/// The default deadline of a request, as in the real store.
pub(crate) const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);

/// An in-memory store. Clones share its buckets, and the last one drops them.
#[derive(Clone)]
pub struct MemoryStore {
    buckets: Arc<Mutex<HashMap<String, OpenedBucket>>>,
    clock: StoreClock,
    broadcast: Broadcast,
    bursts: Bursts,
}

/// The store's own clock. It starts at the wall clock and runs with the monotonic one, until a test sets it.
#[derive(Clone)]
struct StoreClock {
    env: Env,
    began: Instant,
    began_wall: Timestamp,
    leader: Arc<Mutex<SimulatedLeader>>,
}

/// The simulated leader of every bucket.
#[derive(Default)]
struct SimulatedLeader {
    ahead: SignedDuration,
    since: Option<Timestamp>,
}

impl StoreClock {
    fn now(&self) -> Timestamp {
        let elapsed = SignedDuration::try_from(self.env.now().since(self.began)).unwrap_or(SignedDuration::MAX);
        self.began_wall.saturating_add(elapsed.saturating_add(self.leader.lock().ahead)).unwrap_or(Timestamp::MAX)
    }
}

/// The processes that receive messages, by name.
type ServingProcesses = Arc<Mutex<HashMap<String, mpsc::UnboundedSender<IncomingRequest>>>>;

/// What all handles to one bucket share.
#[derive(Clone)]
struct OpenedBucket {
    state: Arc<Mutex<BucketState>>,
    processes: ServingProcesses,
}

impl MemoryStore {
    /// An empty store.
    pub fn new(env: Env) -> MemoryStore {
        let clock = StoreClock { began: env.now(), began_wall: env.wall(), leader: Arc::default(), env };
        MemoryStore { buckets: Arc::default(), clock, broadcast: Broadcast::memory(), bursts: Bursts::none() }
    }

    /// Sets the store's clock this far ahead of the true time. It simulates a step of the leader's clock.
    pub fn set_clock(&self, ahead: SignedDuration) {
        self.clock.leader.lock().ahead = ahead;
    }

    /// Simulates the election of a leader whose clock is this far ahead of the true time.
    pub fn elect(&self, ahead: SignedDuration) {
        self.set_clock(ahead);
        let now = self.clock.now();
        self.clock.leader.lock().since = Some(now);
    }

    /// The same store with bursts, as a connection to brokers has them.
    #[must_use]
    pub fn with_bursts(self) -> MemoryStore {
        MemoryStore { bursts: Bursts::from_now(self.clock.env.clone()), ..self }
    }
}

impl Store for MemoryStore {
    type Bucket = MemoryBucket;

    fn broadcast(&self) -> Broadcast {
        self.broadcast.clone()
    }

    fn bursts(&self) -> Bursts {
        self.bursts.clone()
    }

    async fn open(&self, spec: &BucketSpec) -> Result<MemoryBucket, OpenError> {
        spec.check()?;
        let mut buckets = self.buckets.lock();
        let new = || OpenedBucket { state: Arc::new(Mutex::new(BucketState::new(spec))), processes: Arc::default() };
        let OpenedBucket { state, processes } = buckets.entry(spec.name.clone()).or_insert_with(new).clone();
        let mut bucket = state.lock();
        bucket.adopt(spec)?;
        let age = bucket.age;
        let ages = bucket.ages;
        let replicas = bucket.replicas;
        let records = bucket.records.len() as u64;
        drop(bucket);
        let clock = self.clock.clone();
        let notes = Arc::new(BucketNotes::new(&self.clock.env));
        notes.set_records(records);
        notes.set_ages(ages, 0);
        Ok(MemoryBucket { name: spec.name.as_str().into(), age, replicas, state, processes, clock, notes })
    }
}

/// A bucket of a [`MemoryStore`].
#[derive(Clone)]
pub struct MemoryBucket {
    name: Arc<str>,
    age: Option<Duration>,
    replicas: u8,
    state: Arc<Mutex<BucketState>>,
    processes: ServingProcesses,
    clock: StoreClock,
    notes: Arc<BucketNotes>,
}

/// A bucket as it was at one moment. See [`MemoryBucket::checkpoint`].
pub struct BucketCheckpoint {
    state: Arc<Mutex<BucketState>>,
    saved: SavedRecords,
}

impl BucketCheckpoint {
    /// Makes the bucket lose every later write, and give out their revisions again. No process is notified.
    ///
    /// A real bucket returns from such a loss with another term, which [`MemoryStore::elect`] simulates.
    pub fn lose_later_writes(self) {
        self.state.lock().go_back_to(self.saved);
    }
}

impl MemoryBucket {
    /// Simulates the last sync before a power cut.
    pub fn checkpoint(&self) -> BucketCheckpoint {
        BucketCheckpoint { state: self.state.clone(), saved: self.state.lock().save() }
    }

    /// Runs `work` on the records after expiring the old ones, and gives it the store's time.
    fn with_state<T>(&self, work: impl FnOnce(&mut BucketState, Timestamp) -> T) -> T {
        let mut state = self.state.lock();
        let now = self.clock.now();
        state.expire(now);
        self.notes.set_ages(state.ages, 0);
        work(&mut state, now)
    }
}

impl Bucket for MemoryBucket {
    type KeyScan = MemoryScan;

    fn name(&self) -> &str {
        &self.name
    }

    fn age(&self) -> Option<Duration> {
        self.age
    }

    fn replicas(&self) -> u8 {
        self.replicas
    }

    fn value_bytes_max(&self) -> usize {
        super::VALUE_BYTES_MAX
    }

    fn env(&self) -> &Env {
        &self.clock.env
    }

    fn deadline(&self) -> Instant {
        failover::deadline(self.clock.env.now() + REQUEST_TIMEOUT)
    }

    async fn last(&self, key: &Key, _at_least: u64, _by: Instant) -> Result<Option<NewestVersion>, Unknown> {
        Ok(self.with_state(|state, _| state.find(key)))
    }

    async fn send(
        &self,
        key: &Key,
        write: WriteContent,
        condition: Option<WriteCondition>,
        _by: Instant,
    ) -> Result<SendReply, Error> {
        check_value(self, key, &write)?;
        Ok(self.with_state(|state, now| match state.admit(key, condition) {
            Ok(trail) => SendReply::Stored(state.write(key, write, trail, now)),
            Err(refusal) => SendReply::Refused(refusal),
        }))
    }

    async fn purge(&self, key: &Key, through: u64) -> Result<u64, Unknown> {
        Ok(self.with_state(|state, _| state.purge(key, through)))
    }

    async fn purge_all(&self, filter: &KeyFilter, through: u64) -> Result<(), Unknown> {
        self.with_state(|state, _| state.purge_all(filter, through));
        Ok(())
    }

    async fn raise_age(&self, ages: BucketAges) -> Result<(), Unknown> {
        self.with_state(|state, _| state.raise_age(ages));
        Ok(())
    }

    async fn index(&self, filter: &KeyFilter, _by: Instant) -> Result<KeyIndex, Unknown> {
        self.with_state(|state, clock| state.index(filter, clock))
            .map_err(|cause| Unknown::settled("index", &*self.name, cause))
    }

    async fn paged_index(&self, filter: &KeyFilter, _by: Instant) -> Result<KeyIndex, Unknown> {
        self.with_state(|state, clock| state.index_up_to(coordproto::listing::PAGED_KEYS_MAX, filter, clock))
            .map_err(|cause| Unknown::settled("index", &*self.name, cause))
    }

    async fn scan_keys(&self, filter: &KeyFilter, values: ScanValues, _by: Instant) -> Result<MemoryScan, Unknown> {
        Ok(self.with_state(|state, _| {
            let to_deliver = state.records.keys().filter(|key| filter.selects(key.as_str())).count() as u64;
            MemoryScan {
                bucket: self.clone(),
                filter: filter.clone(),
                values,
                to_deliver,
                pending: to_deliver,
                end_seq: *state.last.borrow(),
                cursor: 0,
                changed: state.last.subscribe(),
            }
        }))
    }

    async fn scan_after(&self, after: u64, by: Instant) -> Result<MemoryScan, Unknown> {
        let scan = self.scan_keys(&KeyFilter::every(), ScanValues::With, by).await?;
        let to_deliver = self.with_state(|state, _| state.by_revision.range(after + 1..).count() as u64);
        Ok(MemoryScan { to_deliver, pending: to_deliver, cursor: after, ..scan })
    }

    async fn read_batch(&self, names: &[&str], _by: Instant) -> Result<BatchRead, Unknown> {
        Ok(self.with_state(|state, _| state.read_batch(names)))
    }

    async fn scan_all(&self, _by: Instant) -> Result<FullScan, Unknown> {
        let counted = self.with_state(|state, _| state.records.len() as u64);
        let mut entries = Vec::new();
        let mut last = 0;
        loop {
            // Let other tasks run between two records, as they do between two messages.
            tokio::task::yield_now().await;
            let next = self.with_state(|state, clock| match state.by_revision.range(last + 1..).next() {
                Some((_, key)) => Ok((key.clone(), state.records[key].clone())),
                None => Err(state.stream_state(clock)),
            });
            match next {
                Ok((key, version)) => {
                    last = version.revision;
                    entries.push((key, version));
                    check_progress(entries.len() as u64, counted)
                        .map_err(|cause| Unknown::settled("drain", &*self.name, cause))?;
                }
                Err(after) => return Ok(FullScan { entries, others: 0, last, after }),
            }
        }
    }

    async fn stream_state(&self, _by: Instant) -> Result<StreamState, Unknown> {
        let stream = self.with_state(|state, clock| state.stream_state(clock));
        self.notes.set_records(stream.records);
        Ok(stream)
    }

    async fn term(&self, by: Instant) -> Result<TermState, Unknown> {
        let since = self.clock.leader.lock().since.unwrap_or_default();
        let term = LeaderTerm { since: Some(since.to_string()), ..LeaderTerm::default() };
        Ok(TermState { term, stream: self.stream_state(by).await? })
    }

    fn reads_by_sequence(&self) -> bool {
        true
    }

    async fn head(&self, _by: Instant) -> Result<Option<StreamHead>, Unknown> {
        let origin = StreamOrigin::new(Timestamp::UNIX_EPOCH, self.clock.leader.lock().since, 0);
        Ok(Some(self.with_state(|state, clock| state.head(clock, origin))))
    }

    async fn tail(&self, filter: &KeyFilter, after: u64, most: usize, _by: Instant) -> Result<StreamTail, Unknown> {
        Ok(self.with_state(|state, _| state.tail(filter, after, most)))
    }

    async fn ask(&self, name: &str, message: Bytes, by: Instant) -> Result<Bytes, Unknown> {
        let unknown = |cause| Unknown::settled("ask", name, cause);
        let (reply, replied) = oneshot::channel();
        let request = IncomingRequest::new(message, move |payload| drop(reply.send(payload)));
        let process = self.processes.lock().get(name).cloned();
        let process = process.ok_or_else(|| unknown(Cause::NoResponders))?;
        process.send(request).map_err(|_ended| unknown(Cause::NoResponders))?;
        match self.clock.env.within(by, replied).await {
            Ok(Ok(payload)) => Ok(payload),
            // A process that drops a message does not say so.
            Ok(Err(_dropped)) => {
                self.clock.env.sleep_until(by).await;
                Err(unknown(Cause::Timeout))
            }
            Err(_late) => Err(unknown(Cause::Timeout)),
        }
    }

    async fn serve(&self, name: &str) -> Result<BoxStream<'static, IncomingRequest>, Unknown> {
        let (process, messages) = mpsc::unbounded_channel();
        self.processes.lock().insert(name.to_owned(), process);
        let next =
            async |mut messages: mpsc::UnboundedReceiver<IncomingRequest>| Some((messages.recv().await?, messages));
        Ok(stream::unfold(messages, next).boxed())
    }

    fn notes(&self) -> &BucketNotes {
        &self.notes
    }
}

/// A scan of a [`MemoryBucket`]. It walks the current revisions, and counts down those that existed at its start.
pub struct MemoryScan {
    bucket: MemoryBucket,
    filter: KeyFilter,
    values: ScanValues,
    to_deliver: u64,
    pending: u64,
    /// The bucket's last sequence at the scan's start.
    end_seq: u64,
    /// The revision of the last delivery.
    cursor: u64,
    changed: watch::Receiver<u64>,
}

impl KeyScan for MemoryScan {
    fn to_deliver(&self) -> u64 {
        self.to_deliver
    }

    async fn next(&mut self, by: Instant) -> Result<ScannedRecord, Unknown> {
        loop {
            // Let other tasks run between two deliveries, as they do between two messages.
            tokio::task::yield_now().await;
            self.changed.mark_unchanged();
            let cursor = self.cursor;
            let found = self.bucket.with_state(|state, _| {
                let mut after = state.by_revision.range(cursor + 1..);
                let (_, key) = after.find(|(_, key)| self.filter.selects(key.as_str()))?;
                let version = state.records[key].clone();
                let key = key.clone();
                // A record rewritten during the scan is behind its end, and no longer counted.
                let has_more = version.revision < self.end_seq
                    && state
                        .by_revision
                        .range(version.revision + 1..=self.end_seq)
                        .any(|(_, key)| self.filter.selects(key.as_str()));
                Some((key, version, has_more))
            });
            if let Some((key, mut version, has_more)) = found {
                self.cursor = version.revision;
                self.pending = if has_more { self.pending.saturating_sub(1).max(1) } else { 0 };
                if self.values == ScanValues::Without {
                    version.value = version.value.map(|_| Bytes::new());
                }
                return Ok(ScannedRecord { key: delivered_key(key), version, pending: self.pending });
            }
            let timeout = |_| Unknown::settled("pass", format!("{} {}", self.bucket.name, self.filter), Cause::Timeout);
            let changed = self.bucket.clock.env.within(by, self.changed.changed()).await.map_err(timeout)?;
            changed.map_err(|_| Unknown::settled("pass", &*self.bucket.name, Cause::Disconnected))?;
        }
    }

    async fn end(self, _by: Instant) -> Result<(), Unknown> {
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use coordproto::key::{KeyClass, Resource};
    use coordproto::listing::KEYS_MAX;

    use super::super::{ExpectedRevision, PutAnswer, ReadConsistency};
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn keys_beyond_one_page_are_listed_and_watched() {
        let spec = BucketSpec { name: "b".into(), age: None, raise_age: false, replicas: 1 };
        let bucket = MemoryStore::new(Env::seeded(1)).open(&spec).await.unwrap();
        let put = async |i: u64| {
            let key = Resource::parse(&format!("seat:{i}")).unwrap();
            let put = bucket.put(key.key(), WriteContent::Removal, ExpectedRevision::Any).await.unwrap();
            assert!(matches!(put, PutAnswer::Stored(_)));
        };
        for i in 0..KEYS_MAX {
            put(i).await;
        }
        let filter = KeyClass::seat().filter();
        let by = bucket.deadline();
        let listed = bucket.list(&filter, &ReadConsistency::Leader, by).await.unwrap();
        assert_eq!(listed.entries, [], "markers count, and are not listed");
        assert_eq!(bucket.index(&filter, by).await.unwrap().names().count() as u64, KEYS_MAX);
        put(KEYS_MAX).await;
        let too_many = Cause::TooMany { keys: KEYS_MAX + 1, most: KEYS_MAX };
        assert_eq!(bucket.index(&filter, by).await.unwrap_err().cause, too_many);
        let barrier = bucket.barrier(by).await.unwrap();
        for certified in [ReadConsistency::Leader, ReadConsistency::Quorum(barrier)] {
            assert_eq!(bucket.list(&filter, &certified, by).await.unwrap().entries, []);
        }
        assert_eq!(bucket.watch(&filter, by).await.unwrap().listing.entries, []);
    }

    #[tokio::test]
    async fn a_pass_alone_misses_what_is_rewritten_ahead_of_it() {
        let spec = BucketSpec { name: "b".into(), age: None, raise_age: false, replicas: 1 };
        let bucket = MemoryStore::new(Env::seeded(1)).open(&spec).await.unwrap();
        let keys: Vec<Key> = (0..3).map(|i| Resource::parse(&format!("seat:{i}")).unwrap().key().clone()).collect();
        let put = async |key: &Key| {
            assert!(matches!(
                bucket.put(key, WriteContent::Removal, ExpectedRevision::Any).await.unwrap(),
                PutAnswer::Stored(_)
            ));
        };
        for key in &keys {
            put(key).await;
        }
        let by = bucket.deadline();
        let mut scan = bucket.scan_keys(&KeyClass::seat().filter(), ScanValues::With, by).await.unwrap();
        put(&keys[2]).await;
        let mut delivered = Vec::new();
        while delivered.is_empty() || delivered.last() != Some(&0) {
            delivered.push(scan.next(by).await.unwrap().pending);
        }
        assert_eq!((scan.to_deliver(), delivered.len()), (3, 2), "its end comes before the third");
        assert_eq!(scan.next(by).await.unwrap().key.as_ref(), Some(&keys[2]), "which comes behind its end");
    }
}
