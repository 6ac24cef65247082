//! The in-memory store: the same contract in one process, simple enough to check by reading.
//!
//! It enforces the real store's argument rules and limits. Its scan has the real one's weakness: a key rewritten ahead of it
//! moves behind its end. [`faulty`](super::faulty) adds stale replicas and lost replies.
//!
//! Tests: in this file, and `tests/tests/contract.rs`.

use std::collections::{BTreeMap, HashMap};
use std::ops::Bound;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use coordproto::answer::{Cause, Error, Unknown};
use coordproto::attempt::Trail;
use coordproto::key::{Filter, Key};
use coordproto::listing::{FullScan, Head, Index, Origin, StreamState, Tail, Version, goes_on, is_whole};
use futures_util::stream::{self, BoxStream, StreamExt};
use jiff::{SignedDuration, Timestamp};
use parking_lot::Mutex;
use tokio::sync::{mpsc, oneshot, watch};

use super::{
    Asked, Bucket, BucketSpec, Condition, Copy, Delivery, KeyScan, Last, Notes, OpenError, Refusal, ReplicaSnapshot,
    Sent, Store, Values, Write, check_value,
};
use crate::broadcast::Broadcast;
use crate::bursts::Bursts;
use crate::election;
use crate::env::{Env, Instant};

/// The default deadline of a request, as in the real store.
const REQUEST_WITHIN: Duration = Duration::from_secs(5);

/// The most keys in one copy, as in a batched direct get.
const COPY_KEYS: usize = 1024;

/// An in-memory store. Clones share its buckets, and the last one drops them.
#[derive(Clone)]
pub struct Memory {
    buckets: Arc<Mutex<HashMap<String, Arc<Mutex<State>>>>>,
    clock: Clock,
    broadcast: Broadcast,
    bursts: Bursts,
}

/// The store's own clock. It starts at the wall clock and runs with the monotonic one, until a test sets it.
#[derive(Clone)]
struct Clock {
    env: Env,
    began: Instant,
    began_wall: Timestamp,
    leader: Arc<Mutex<Leader>>,
}

/// The simulated leader of every bucket.
#[derive(Default)]
struct Leader {
    ahead: SignedDuration,
    since: Option<Timestamp>,
}

impl Clock {
    fn now(&self) -> Timestamp {
        let gone = SignedDuration::try_from(self.env.now().since(self.began)).unwrap_or(SignedDuration::MAX);
        self.began_wall.saturating_add(gone.saturating_add(self.leader.lock().ahead)).unwrap_or(Timestamp::MAX)
    }
}

struct State {
    age: Option<Duration>,
    replicas: u8,
    records: BTreeMap<Key, Version>,
    trails: BTreeMap<Key, Trail>,
    by_revision: BTreeMap<u64, Key>,
    /// The last sequence. Scans wait for it to change.
    last: watch::Sender<u64>,
    /// The processes that receive messages, by name.
    processes: HashMap<String, mpsc::UnboundedSender<Asked>>,
}

impl State {
    fn standing(&self, clock: Timestamp) -> StreamState {
        StreamState { clock, last_seq: *self.last.borrow(), records: self.records.len() as u64 }
    }

    fn expire(&mut self, now: Timestamp) {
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

    fn write(&mut self, key: &Key, value: Option<Bytes>, now: Timestamp) -> u64 {
        let revision = *self.last.borrow() + 1;
        let version = Version { revision, written: now, value };
        if let Some(replaced) = self.records.insert(key.clone(), version) {
            self.by_revision.remove(&replaced.revision);
        }
        self.by_revision.insert(revision, key.clone());
        self.last.send_replace(revision);
        revision
    }
}

impl Memory {
    /// An empty store.
    pub fn new(env: Env) -> Memory {
        let clock = Clock { began: env.now(), began_wall: env.wall(), leader: Arc::default(), env };
        Memory { buckets: Arc::default(), clock, broadcast: Broadcast::memory(), bursts: Bursts::none() }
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
    pub fn with_bursts(self) -> Memory {
        Memory { bursts: Bursts::from_now(self.clock.env.clone()), ..self }
    }
}

impl Store for Memory {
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
        let state = buckets.entry(spec.name.clone()).or_insert_with(|| {
            Arc::new(Mutex::new(State {
                age: spec.age,
                replicas: spec.replicas,
                records: BTreeMap::new(),
                trails: BTreeMap::new(),
                by_revision: BTreeMap::new(),
                last: watch::Sender::new(0),
                processes: HashMap::new(),
            }))
        });
        let mut bucket = state.lock();
        if let Some(raised) = spec.check_existing(usize::from(bucket.replicas), bucket.age)? {
            bucket.age = Some(raised);
        }
        let (age, replicas, records) = (bucket.age, bucket.replicas, bucket.records.len() as u64);
        drop(bucket);
        let (state, clock, notes) = (state.clone(), self.clock.clone(), Arc::new(Notes::new(&self.clock.env)));
        notes.counted(records);
        Ok(MemoryBucket { name: spec.name.as_str().into(), age, replicas, state, clock, notes })
    }
}

/// A bucket of a [`Memory`] store.
#[derive(Clone)]
pub struct MemoryBucket {
    name: Arc<str>,
    age: Option<Duration>,
    replicas: u8,
    state: Arc<Mutex<State>>,
    clock: Clock,
    notes: Arc<Notes>,
}

impl MemoryBucket {
    fn with<T>(&self, work: impl FnOnce(&mut State, Timestamp) -> T) -> T {
        let mut state = self.state.lock();
        let now = self.clock.now();
        state.expire(now);
        work(&mut state, now)
    }
}

impl Bucket for MemoryBucket {
    type KeyScan = MemoryPass;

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
        election::deadline(self.clock.env.now() + REQUEST_WITHIN)
    }

    async fn last(&self, key: &Key, _at_least: u64, _by: Instant) -> Result<Option<Last>, Unknown> {
        Ok(self.with(|state, _| {
            let version = state.records.get(key)?.clone();
            Some(Last { version, trail: state.trails.get(key).cloned().unwrap_or_default() })
        }))
    }

    async fn send(&self, key: &Key, write: Write, condition: Option<Condition>, _by: Instant) -> Result<Sent, Error> {
        check_value(self, key, &write)?;
        Ok(self.with(|state, now| {
            let stands = state.records.get(key).map_or(0, |version| version.revision);
            let trail = match condition {
                Some(condition) if condition.over < stands => return Sent::Refused(Refusal::Newer(stands)),
                Some(condition) if condition.over > stands => return Sent::Refused(Refusal::Doubtful),
                Some(condition) => Trail { over: Some(stands), text: condition.attempt.map(Into::into) },
                None => Trail::default(),
            };
            state.trails.insert(key.clone(), trail);
            let value = match write {
                Write::Value(value) => Some(value),
                Write::Removal => None,
            };
            Sent::Stored(state.write(key, value, now))
        }))
    }

    async fn purge(&self, key: &Key, through: u64) -> Result<u64, Unknown> {
        Ok(self.with(|state, _| match state.records.get(key) {
            Some(version) if version.revision <= through => {
                state.by_revision.remove(&version.revision);
                state.records.remove(key);
                state.trails.remove(key);
                1
            }
            _ => 0,
        }))
    }

    async fn purge_all(&self, filter: &Filter, through: u64) -> Result<(), Unknown> {
        self.with(|State { records, trails, by_revision, last, .. }, _| {
            for (_, key) in by_revision.extract_if(..=through, |_, key| filter.selects(key.as_str())) {
                records.remove(&key);
                trails.remove(&key);
            }
            if *filter == Filter::every() {
                last.send_modify(|last| *last = through.max(*last));
            }
        });
        Ok(())
    }

    async fn index(&self, filter: &Filter, _by: Instant) -> Result<Index, Unknown> {
        self.with(|state, clock| {
            let keys: Vec<Key> = state.records.keys().filter(|key| selects(filter, key)).cloned().collect();
            // The limit of the broker's index, which a fleet would reach.
            is_whole(keys.len() as u64, keys.len()).map_err(|cause| Unknown::settled("index", &*self.name, cause))?;
            Ok(Index::of_keys(keys, state.standing(clock)))
        })
    }

    async fn pass(&self, filter: &Filter, values: Values, _by: Instant) -> Result<MemoryPass, Unknown> {
        let (began, to_deliver, changed) = self.with(|state, _| {
            let to_deliver = state.records.keys().filter(|key| selects(filter, key)).count() as u64;
            (*state.last.borrow(), to_deliver, state.last.subscribe())
        });
        let (bucket, filter) = (self.clone(), filter.clone());
        Ok(MemoryPass { bucket, filter, values, to_deliver, pending: to_deliver, began, cursor: 0, changed })
    }

    async fn copy(&self, names: &[&str], _by: Instant) -> Result<Copy, Unknown> {
        Ok(self.with(|state, _| {
            let mut held = BTreeMap::new();
            for name in names {
                match name.strip_suffix('>') {
                    Some(prefix) => {
                        let from = state.records.range::<str, _>((Bound::Included(prefix), Bound::Unbounded));
                        held.extend(from.take_while(|(key, _)| key.as_str().starts_with(prefix)));
                    }
                    None => held.extend(state.records.get_key_value(*name)),
                }
            }
            if held.len() > COPY_KEYS {
                return Copy::TooMuch;
            }
            let last_seq = (!held.is_empty()).then(|| *state.last.borrow());
            let entries = held.into_iter().map(|(key, version)| (key.clone(), version.clone())).collect();
            Copy::Whole(ReplicaSnapshot { entries, last_seq })
        }))
    }

    async fn drain(&self, _by: Instant) -> Result<FullScan, Unknown> {
        let counted = self.with(|state, _| state.records.len() as u64);
        let (mut entries, mut last) = (Vec::new(), 0);
        loop {
            // Let other tasks run between two records, as they do between two messages.
            tokio::task::yield_now().await;
            let next = self.with(|state, clock| match state.by_revision.range(last + 1..).next() {
                Some((_, key)) => Ok((key.clone(), state.records[key].clone())),
                None => Err(state.standing(clock)),
            });
            match next {
                Ok((key, version)) => {
                    last = version.revision;
                    entries.push((key, version));
                    goes_on(entries.len() as u64, counted)
                        .map_err(|cause| Unknown::settled("drain", &*self.name, cause))?;
                }
                Err(after) => return Ok(FullScan { entries, others: 0, last, after }),
            }
        }
    }

    async fn standing(&self, _by: Instant) -> Result<StreamState, Unknown> {
        Ok(self.with(|state, clock| state.standing(clock)))
    }

    async fn head(&self, _by: Instant) -> Result<Option<Head>, Unknown> {
        Ok(Some(self.with(|state, clock| {
            let stream = state.standing(clock);
            let first_seq = state.by_revision.keys().next().map_or(stream.last_seq + 1, |first| *first);
            let size =
                |(key, version): (&Key, &Version)| key.as_str().len() + version.value.as_ref().map_or(0, Bytes::len);
            let origin = Origin::new(Timestamp::UNIX_EPOCH, self.clock.leader.lock().since, 0);
            Head::new(stream, first_seq, state.records.iter().map(size).sum::<usize>() as u64, origin)
        })))
    }

    async fn tail(&self, filter: &Filter, after: u64, most: usize, _by: Instant) -> Result<Tail, Unknown> {
        Ok(self.with(|state, _| {
            let later = state.by_revision.range((Bound::Excluded(after), Bound::Unbounded));
            let mut keys = later.map(|(_, key)| key).filter(|key| filter.selects(key.as_str()));
            let entries =
                keys.by_ref().take(most.clamp(1, COPY_KEYS)).map(|key| (key.clone(), state.records[key].clone()));
            Tail::new(entries.collect(), 0, keys.count() as u64)
        }))
    }

    async fn ask(&self, name: &str, message: Bytes, by: Instant) -> Result<Bytes, Unknown> {
        let unknown = |cause| Unknown::settled("ask", name, cause);
        let (reply, replied) = oneshot::channel();
        let asked = Asked::new(message, move |payload| drop(reply.send(payload)));
        let process = self.state.lock().processes.get(name).cloned();
        let process = process.ok_or_else(|| unknown(Cause::NoResponders))?;
        process.send(asked).map_err(|_ended| unknown(Cause::NoResponders))?;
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

    async fn serve(&self, name: &str) -> Result<BoxStream<'static, Asked>, Unknown> {
        let (process, messages) = mpsc::unbounded_channel();
        self.state.lock().processes.insert(name.to_owned(), process);
        let next = async |mut messages: mpsc::UnboundedReceiver<Asked>| Some((messages.recv().await?, messages));
        Ok(stream::unfold(messages, next).boxed())
    }

    fn notes(&self) -> &Notes {
        &self.notes
    }
}

/// Listings skip the barrier's key.
fn selects(filter: &Filter, key: &Key) -> bool {
    *key != Key::barrier() && filter.selects(key.as_str())
}

/// A scan of a [`MemoryBucket`]. It walks the current revisions, and counts down those that existed at its start.
pub struct MemoryPass {
    bucket: MemoryBucket,
    filter: Filter,
    values: Values,
    to_deliver: u64,
    pending: u64,
    began: u64,
    cursor: u64,
    changed: watch::Receiver<u64>,
}

impl KeyScan for MemoryPass {
    fn to_deliver(&self) -> u64 {
        self.to_deliver
    }

    async fn next(&mut self, by: Instant) -> Result<Delivery, Unknown> {
        loop {
            // Let other tasks run between two deliveries, as they do between two messages.
            tokio::task::yield_now().await;
            self.changed.mark_unchanged();
            let cursor = self.cursor;
            let found = self.bucket.with(|state, _| {
                let mut after = state.by_revision.range(cursor + 1..);
                let (_, key) = after.find(|(_, key)| selects(&self.filter, key))?;
                let (key, version) = (key.clone(), state.records[key].clone());
                // A record rewritten during the scan is behind its end, and no longer counted.
                let left = self.began.saturating_sub(version.revision) > 0
                    && state
                        .by_revision
                        .range(version.revision + 1..=self.began)
                        .any(|(_, key)| selects(&self.filter, key));
                Some((key, version, left))
            });
            if let Some((key, mut version, left)) = found {
                self.cursor = version.revision;
                self.pending = if left { self.pending.saturating_sub(1).max(1) } else { 0 };
                if self.values == Values::Without {
                    version.value = version.value.map(|_| Bytes::new());
                }
                return Ok(Delivery { key: Some(key), version, pending: self.pending });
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
    use coordproto::key::{Class, Resource};
    use coordproto::listing::KEYS_MAX;

    use super::super::{Expect, Put, ReadConsistency};
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn what_no_index_could_certify_is_unknown_in_every_reading_of_many() {
        let spec = BucketSpec { name: "b".into(), age: None, raise_age: false, replicas: 1 };
        let bucket = Memory::new(Env::seeded(1)).open(&spec).await.unwrap();
        let put = async |i: u64| {
            let key = Resource::parse(&format!("seat:{i}")).unwrap();
            let put = bucket.put(key.key(), Write::Removal, Expect::Any).await.unwrap();
            assert!(matches!(put, Put::Stored(_)));
        };
        for i in 0..KEYS_MAX {
            put(i).await;
        }
        let (filter, by) = (Class::seat().filter(), bucket.deadline());
        let listed = bucket.list(&filter, &ReadConsistency::Leader, by).await.unwrap();
        assert_eq!(listed.entries, [], "markers count, and are not listed");
        assert_eq!(bucket.index(&filter, by).await.unwrap().names().count() as u64, KEYS_MAX);
        put(KEYS_MAX).await;
        let too_many = Cause::TooMany { keys: KEYS_MAX + 1, most: KEYS_MAX };
        assert_eq!(bucket.index(&filter, by).await.unwrap_err().cause, too_many);
        let barrier = bucket.barrier(by).await.unwrap();
        for certified in [ReadConsistency::Leader, ReadConsistency::Quorum(barrier)] {
            let refused = bucket.list(&filter, &certified, by).await.unwrap_err();
            assert_eq!((refused.op, &*refused.resource, refused.cause), ("list", "b seat.>", too_many.clone()));
        }
        let refused = bucket.watch(&filter, by).await.map(drop).unwrap_err();
        assert_eq!((refused.op, refused.cause), ("watch", too_many));
    }

    #[tokio::test]
    async fn a_pass_alone_misses_what_is_rewritten_ahead_of_it() {
        let spec = BucketSpec { name: "b".into(), age: None, raise_age: false, replicas: 1 };
        let bucket = Memory::new(Env::seeded(1)).open(&spec).await.unwrap();
        let keys: Vec<Key> = (0..3).map(|i| Resource::parse(&format!("seat:{i}")).unwrap().key().clone()).collect();
        let put = async |key: &Key| {
            assert!(matches!(bucket.put(key, Write::Removal, Expect::Any).await.unwrap(), Put::Stored(_)));
        };
        for key in &keys {
            put(key).await;
        }
        let by = bucket.deadline();
        let mut pass = bucket.pass(&Class::seat().filter(), Values::With, by).await.unwrap();
        put(&keys[2]).await;
        let mut delivered = Vec::new();
        while delivered.is_empty() || delivered.last() != Some(&0) {
            delivered.push(pass.next(by).await.unwrap().pending);
        }
        assert_eq!((pass.to_deliver(), delivered.len()), (3, 2), "its end comes before the third");
        assert_eq!(pass.next(by).await.unwrap().key.as_ref(), Some(&keys[2]), "which comes behind its end");
    }
}
