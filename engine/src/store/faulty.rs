//! A store decorator that injects faults: lost requests and replies, late writes, stale reads, and broken scans.
//!
//! The test's function chooses the fault for each call, or a seed does. The real store shows every one of these faults.

mod scan;

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use bytes::Bytes;
use coordproto::answer::{BadArgument, Cause, Error, Unknown};
use coordproto::jetstream::ages::BucketAges;
use coordproto::key::{Key, KeyFilter};
use coordproto::listing::{FullScan, KeyIndex, StreamHead, StreamState, StreamTail};
use coordproto::record::token_base::TermState;
use futures_util::stream::BoxStream;
use parking_lot::Mutex;

use super::{
    BatchRead, Bucket, BucketNotes, BucketSpec, IncomingRequest, NewestVersion, OpenError, ScanValues, SendReply,
    Store, WriteCondition, WriteContent, WriteRefusal, check_value,
};
use crate::broadcast::{Broadcast, LosesMessage};
use crate::bursts::Bursts;
use crate::env::{Env, Instant};
use crate::jetstream::Jetstream;
use crate::tasks;
pub use scan::FaultyScan;

/// The fault of one call.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fault {
    /// Nothing.
    None,
    /// The request is lost.
    DropRequest,
    /// The request is processed, and the reply is lost.
    DropReply,
    /// A write times out and is stored this much later. Any other request is lost.
    Late(Duration),
    /// The request is sent this much later, so that a later one may overtake it.
    Delay(Duration),
    /// A stale member answers a read, and a deposed leader refuses a write. A scan delivers older versions first. An
    /// index, a head and a batch repeat their first result. A full scan and a tail lack the newest record.
    Stale,
    /// A member whose replica is from before the key answers a read: no record.
    Before,
    /// The leader refuses a write without comparing revisions, because another write to the key is in process. It is not
    /// stored.
    InProcess,
    /// The leader stores a write, and a deposed leader refuses it. The refusal arrives first.
    Refused,
    /// As `Refused`, but the leader stores the write this much later.
    RefusedEarly(Duration),
    /// A write is stored, and refused because of its own new revision.
    RefusedAsNewer,
    /// An index reports a clock that is this far ahead.
    ClockAhead(Duration),
    /// A write exceeds the limit of a broker that is configured with a very low one. Nothing is sent.
    TooLarge,
    /// After this many deliveries, a scan reports that none are pending. A full scan, a tail and a batch contain this many of the
    /// oldest records, and the newest.
    Split(usize),
    /// A scan stops after this many deliveries. A full scan does not end.
    Silent(usize),
    /// A scan loses its consumer after this many deliveries. A full scan loses it in any case.
    Broken(usize),
    /// A scan takes this long for each delivery.
    Slow(Duration),
    /// A scan or a full scan delivers everything twice.
    Replay,
}

/// The verbs of a bucket.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[expect(missing_docs, reason = "the verbs are documented where they are")]
pub enum BucketVerb {
    Read,
    Put,
    Purge,
    Index,
    KeyScan,
    ReadBatch,
    /// A full scan, or a tail with its filter.
    FullScan,
    /// The stream's state, or its head.
    StreamState,
    /// A message to another process.
    Ask,
}

/// A call that may go wrong.
#[derive(Clone, Copy, Debug)]
pub struct BucketCall<'a> {
    /// The bucket's name.
    pub bucket: &'a str,
    /// The operation.
    pub verb: BucketVerb,
    /// The key or the filter, where there is one.
    pub about: &'a str,
    /// What a write carries.
    pub value: Option<&'a [u8]>,
    /// Whether it is a write with an attempt id, see [`coordproto::attempt`].
    pub named: bool,
}

/// The rate of each fault, in thousandths.
#[derive(Clone, Copy, Debug, Default)]
#[expect(missing_docs, reason = "each is the fault of the same name")]
pub struct FaultRates {
    pub drop_request: u64,
    pub drop_reply: u64,
    pub late: u64,
    pub delay: u64,
    pub stale: u64,
    /// The longest delay of a late write or a delayed call.
    pub wait: Duration,
}

/// A test's function may wait for the broker. Other calls must not block the runtime's threads meanwhile.
type FaultChooser = futures_util::lock::Mutex<dyn FnMut(&BucketCall<'_>) -> Fault + Send>;

struct FaultScript {
    choose: Mutex<Arc<FaultChooser>>,
    loses_message: Mutex<LosesMessage>,
    /// The versions that reads have returned, by bucket and key.
    earlier_replies: Mutex<HashMap<(String, Key), EarlierReplies>>,
    /// The first reply to each request for an index, a batch or a head. [`Fault::Stale`] repeats it.
    first_indexes: Mutex<HashMap<String, KeyIndex>>,
    first_batches: Mutex<HashMap<String, BatchRead>>,
    first_heads: Mutex<HashMap<String, Option<StreamHead>>>,
    /// Late writes not yet sent.
    late_writes: AtomicUsize,
    env: Env,
}

#[derive(Default)]
struct EarlierReplies {
    /// The oldest version seen that is no longer the newest.
    stale_version: Option<NewestVersion>,
    newest: Option<NewestVersion>,
}

/// A store with faults in all of its buckets.
#[derive(Clone)]
pub struct FaultyStore<T> {
    inner: T,
    script: Arc<FaultScript>,
}

impl<S: Store> FaultyStore<S> {
    /// Calls `choose` for the fault of every call to a bucket of `store`. Opening a bucket never fails.
    pub fn new(store: S, env: Env, choose: impl FnMut(&BucketCall<'_>) -> Fault + Send + 'static) -> FaultyStore<S> {
        let script = FaultScript {
            choose: Mutex::new(Arc::new(futures_util::lock::Mutex::new(choose))),
            loses_message: Mutex::new(Arc::new(|_| false)),
            earlier_replies: Mutex::default(),
            first_indexes: Mutex::default(),
            first_batches: Mutex::default(),
            first_heads: Mutex::default(),
            late_writes: AtomicUsize::new(0),
            env,
        };
        FaultyStore { inner: store, script: Arc::new(script) }
    }

    /// Faults drawn from the randomness of `env`.
    pub fn seeded(store: S, env: Env, rates: FaultRates) -> FaultyStore<S> {
        let draws = env.clone();
        FaultyStore::new(store, env, move |_| {
            let mut draw = draws.below(1000);
            let wait = draws.jitter(rates.wait);
            for (rate, fault) in [
                (rates.drop_request, Fault::DropRequest),
                (rates.drop_reply, Fault::DropReply),
                (rates.late, Fault::Late(wait)),
                (rates.delay, Fault::Delay(wait)),
                (rates.stale, Fault::Stale),
            ] {
                if draw < rate {
                    return fault;
                }
                draw -= rate;
            }
            Fault::None
        })
    }

    /// Replaces the function that chooses faults.
    pub fn choose(&self, choose: impl FnMut(&BucketCall<'_>) -> Fault + Send + 'static) {
        *self.script.choose.lock() = Arc::new(futures_util::lock::Mutex::new(choose));
    }

    /// Chooses by its subject whether a broadcast of this process is lost. It affects only a store in memory.
    pub fn lose_messages(&self, loses: impl Fn(&str) -> bool + Send + Sync + 'static) {
        *self.script.loses_message.lock() = Arc::new(loses);
    }

    /// Loses every request and every message from now on. To the other processes, this one has crashed.
    pub fn crash(&self) {
        self.choose(|_| Fault::DropRequest);
        self.lose_messages(|_| true);
    }

    /// How many late writes have not arrived yet.
    pub fn late_writes(&self) -> usize {
        self.script.late_writes.load(Ordering::Acquire)
    }
}

impl<S: Store> Store for FaultyStore<S> {
    type Bucket = FaultyStore<S::Bucket>;

    fn broadcast(&self) -> Broadcast {
        let script = self.script.clone();
        self.inner.broadcast().losing(Arc::new(move |subject| script.loses_message.lock()(subject)))
    }

    fn bursts(&self) -> Bursts {
        self.inner.bursts()
    }

    fn connection(&self) -> Option<&Jetstream> {
        self.inner.connection()
    }

    async fn open(&self, spec: &BucketSpec) -> Result<FaultyStore<S::Bucket>, OpenError> {
        Ok(FaultyStore { inner: self.inner.open(spec).await?, script: self.script.clone() })
    }
}

impl<B: Bucket> FaultyStore<B> {
    async fn fault(&self, verb: BucketVerb, about: &str) -> Fault {
        self.choose_fault(&BucketCall { bucket: self.inner.name(), verb, about, value: None, named: false }).await
    }

    async fn choose_fault(&self, call: &BucketCall<'_>) -> Fault {
        let choose = self.script.choose.lock().clone();
        choose.lock().await(call)
    }

    fn timeout(&self, op: &'static str, about: &str) -> Unknown {
        Unknown::settled(op, format!("{} {about}", self.inner.name()), Cause::Timeout)
    }

    /// Runs a request that is not a write, unless the fault loses or delays it. The caller applies all other faults.
    async fn transmit<T>(
        &self,
        fault: Fault,
        op: &'static str,
        about: &str,
        request: impl Future<Output = Result<T, Unknown>> + Send,
    ) -> Result<T, Unknown> {
        match fault {
            Fault::None
            | Fault::Stale
            | Fault::Before
            | Fault::InProcess
            | Fault::Refused
            | Fault::RefusedEarly(_)
            | Fault::RefusedAsNewer
            | Fault::ClockAhead(_)
            | Fault::TooLarge
            | Fault::Split(_)
            | Fault::Silent(_)
            | Fault::Broken(_)
            | Fault::Slow(_)
            | Fault::Replay => request.await,
            Fault::DropRequest | Fault::Late(_) => Err(self.timeout(op, about)),
            Fault::DropReply => {
                let _lost = request.await;
                Err(self.timeout(op, about))
            }
            Fault::Delay(wait) => {
                self.script.env.sleep(wait).await;
                request.await
            }
        }
    }

    /// The broker processes a write even if its caller no longer waits.
    fn send_late(&self, key: &Key, write: WriteContent, condition: Option<WriteCondition>, wait: Duration) {
        let inner = self.inner.clone();
        let key = key.clone();
        let script = self.script.clone();
        script.late_writes.fetch_add(1, Ordering::AcqRel);
        tasks::detach(async move {
            script.env.sleep(wait).await;
            let _unheard = inner.send(&key, write, condition, inner.deadline()).await;
            script.late_writes.fetch_sub(1, Ordering::AcqRel);
        });
    }

    async fn index_with_fault(
        &self,
        filter: &KeyFilter,
        request: impl Future<Output = Result<KeyIndex, Unknown>> + Send,
    ) -> Result<KeyIndex, Unknown> {
        let fault = self.fault(BucketVerb::Index, filter.as_str()).await;
        let mut index = self.transmit(fault, "index", filter.as_str(), request).await?;
        if let Fault::ClockAhead(ahead) = fault {
            index.clock += ahead;
        }
        let mut first = self.script.first_indexes.lock();
        let first = first.entry(self.resource(filter.as_str())).or_insert_with(|| index.clone());
        Ok(if fault == Fault::Stale { first.clone() } else { index })
    }

    fn resource(&self, about: &str) -> String {
        format!("{} {about}", self.inner.name())
    }
}

impl FaultScript {
    fn remember(&self, bucket: &str, key: &Key, last: Option<&NewestVersion>) {
        let mut by_key = self.earlier_replies.lock();
        let replies = by_key.entry((bucket.to_owned(), key.clone())).or_default();
        let revision = |last: Option<&NewestVersion>| last.map(|last| last.version.revision);
        if revision(replies.newest.as_ref()) != revision(last) {
            if replies.stale_version.is_none() {
                replies.stale_version = replies.newest.take();
            }
            replies.newest = last.cloned();
        }
    }

    fn stale_version(&self, bucket: &str, key: &Key) -> Option<NewestVersion> {
        self.earlier_replies.lock().get(&(bucket.to_owned(), key.clone()))?.stale_version.clone()
    }
}

impl<B: Bucket> Bucket for FaultyStore<B> {
    type KeyScan = FaultyScan<B::KeyScan>;

    fn name(&self) -> &str {
        self.inner.name()
    }

    fn age(&self) -> Option<Duration> {
        self.inner.age()
    }

    fn replicas(&self) -> u8 {
        self.inner.replicas()
    }

    fn value_bytes_max(&self) -> usize {
        self.inner.value_bytes_max()
    }

    fn env(&self) -> &Env {
        self.inner.env()
    }

    fn deadline(&self) -> Instant {
        self.inner.deadline()
    }

    async fn last(&self, key: &Key, at_least: u64, by: Instant) -> Result<Option<NewestVersion>, Unknown> {
        let fault = self.fault(BucketVerb::Read, key.as_str()).await;
        if fault == Fault::Stale
            && let Some(stale) = self.script.stale_version(self.name(), key)
            // An older version is no answer: the caller waits for another member.
            && stale.version.revision >= at_least
        {
            return Ok(Some(stale));
        }
        if fault == Fault::Before {
            return Ok(None);
        }
        let last = self.transmit(fault, "read", key.as_str(), self.inner.last(key, at_least, by)).await?;
        self.script.remember(self.name(), key, last.as_ref());
        Ok(last)
    }

    async fn send(
        &self,
        key: &Key,
        write: WriteContent,
        condition: Option<WriteCondition>,
        by: Instant,
    ) -> Result<SendReply, Error> {
        let value = match &write {
            WriteContent::Value(value) => Some(&value[..]),
            WriteContent::Removal => None,
        };
        let resource = || format!("{} {key}", self.inner.name());
        let named = condition.as_ref().is_some_and(|condition| condition.attempt.is_some());
        let bucket = self.inner.name();
        let about = key.as_str();
        match self.choose_fault(&BucketCall { bucket, verb: BucketVerb::Put, about, value, named }).await {
            Fault::None => {}
            Fault::DropRequest => return Err(Unknown::in_flight("put", resource(), Cause::Timeout).into()),
            Fault::DropReply => {
                let _lost = self.inner.send(key, write, condition, by).await?;
                return Err(Unknown::in_flight("put", resource(), Cause::Timeout).into());
            }
            Fault::Late(wait) => {
                self.send_late(key, write, condition, wait);
                return Err(Unknown::in_flight("put", resource(), Cause::Timeout).into());
            }
            // Only a write with a condition can be refused.
            Fault::InProcess if condition.is_some() => return Ok(SendReply::Refused(WriteRefusal::Doubtful)),
            Fault::RefusedEarly(wait) if condition.is_some() => {
                check_value(&self.inner, key, &write)?;
                self.send_late(key, write, condition, wait);
                return Ok(SendReply::Refused(WriteRefusal::Doubtful));
            }
            Fault::Refused if condition.is_some() => {
                return Ok(match self.inner.send(key, write, condition, by).await? {
                    SendReply::Stored(_) => SendReply::Refused(WriteRefusal::Doubtful),
                    refused => refused,
                });
            }
            Fault::RefusedAsNewer if condition.is_some() => {
                return Ok(match self.inner.send(key, write, condition, by).await? {
                    SendReply::Stored(revision) => SendReply::Refused(WriteRefusal::Newer(revision)),
                    refused => refused,
                });
            }
            Fault::InProcess | Fault::RefusedEarly(_) | Fault::Refused | Fault::RefusedAsNewer => {}
            Fault::Delay(wait) => self.script.env.sleep(wait).await,
            Fault::TooLarge => return Err(BadArgument::new("value", resource(), "the broker takes less").into()),
            Fault::Before
            | Fault::ClockAhead(_)
            | Fault::Split(_)
            | Fault::Silent(_)
            | Fault::Broken(_)
            | Fault::Slow(_)
            | Fault::Replay => {}
            Fault::Stale => {
                if let Some(condition) = &condition
                    && let Some(stale) = self.script.stale_version(self.name(), key)
                    && stale.version.revision < condition.over
                {
                    return Ok(SendReply::Refused(WriteRefusal::Doubtful));
                }
            }
        }
        self.inner.send(key, write, condition, by).await
    }

    async fn purge(&self, key: &Key, through: u64) -> Result<u64, Unknown> {
        let fault = self.fault(BucketVerb::Purge, key.as_str()).await;
        let purged = self.transmit(fault, "purge", key.as_str(), self.inner.purge(key, through)).await;
        purged.map_err(|unknown| Unknown { landing: coordproto::answer::Landing::InFlight, ..unknown })
    }

    async fn purge_all(&self, filter: &KeyFilter, through: u64) -> Result<(), Unknown> {
        let about = filter.as_str();
        let purge = self.inner.purge_all(filter, through);
        let purged = self.transmit(self.fault(BucketVerb::Purge, about).await, "purge", about, purge).await;
        purged.map_err(|unknown| unknown.after(coordproto::answer::Landing::InFlight))
    }

    async fn raise_age(&self, ages: BucketAges) -> Result<(), Unknown> {
        self.inner.raise_age(ages).await
    }

    async fn index(&self, filter: &KeyFilter, by: Instant) -> Result<KeyIndex, Unknown> {
        self.index_with_fault(filter, self.inner.index(filter, by)).await
    }

    async fn paged_index(&self, filter: &KeyFilter, by: Instant) -> Result<KeyIndex, Unknown> {
        self.index_with_fault(filter, self.inner.paged_index(filter, by)).await
    }

    async fn scan_keys(
        &self,
        filter: &KeyFilter,
        values: ScanValues,
        by: Instant,
    ) -> Result<FaultyScan<B::KeyScan>, Unknown> {
        let fault = self.fault(BucketVerb::KeyScan, filter.as_str()).await;
        let scan = self.transmit(fault, "pass", filter.as_str(), self.inner.scan_keys(filter, values, by)).await?;
        Ok(FaultyScan::new(scan, self.name().to_owned(), self.script.clone(), fault))
    }

    async fn scan_after(&self, after: u64, by: Instant) -> Result<FaultyScan<B::KeyScan>, Unknown> {
        let fault = self.fault(BucketVerb::KeyScan, ">").await;
        let scan = self.transmit(fault, "pass", ">", self.inner.scan_after(after, by)).await?;
        Ok(FaultyScan::new(scan, self.name().to_owned(), self.script.clone(), fault))
    }

    async fn read_batch(&self, names: &[&str], by: Instant) -> Result<BatchRead, Unknown> {
        let about = names.join(" ");
        let fault = self.fault(BucketVerb::ReadBatch, &about).await;
        let batch = self.transmit(fault, "copy", &about, self.inner.read_batch(names, by)).await?;
        let mut first = self.script.first_batches.lock();
        let first = first.entry(self.resource(&about)).or_insert_with(|| batch.clone());
        Ok(match (fault, batch) {
            (Fault::Stale, _) => first.clone(),
            (Fault::Split(count), BatchRead::Whole(mut snapshot)) => {
                snapshot.entries.sort_unstable_by_key(|(_, version)| version.revision);
                keep_oldest_and_newest(&mut snapshot.entries, count);
                BatchRead::Whole(snapshot)
            }
            (_, batch) => batch,
        })
    }

    async fn scan_all(&self, by: Instant) -> Result<FullScan, Unknown> {
        let fault = self.fault(BucketVerb::FullScan, "").await;
        match fault {
            Fault::Silent(_) => {
                self.script.env.sleep_until(by).await;
                return Err(self.timeout("drain", ""));
            }
            Fault::Broken(_) => {
                let cause = Cause::Garbage("a delivery is missing".into());
                return Err(Unknown::settled("drain", self.name(), cause));
            }
            _ => {}
        }
        let mut scan = self.transmit(fault, "drain", "", self.inner.scan_all(by)).await?;
        match fault {
            Fault::Stale => {
                // The member lacks the newest record, and replied before it was written.
                scan.entries.pop();
                scan.last = scan.entries.last().map_or(0, |(_, newest)| newest.revision);
            }
            // The member's store is unreadable from there on, except for the newest record.
            Fault::Split(count) => keep_oldest_and_newest(&mut scan.entries, count),
            Fault::Replay => scan.entries.extend(scan.entries.clone()),
            _ => {}
        }
        Ok(scan)
    }

    async fn stream_state(&self, by: Instant) -> Result<StreamState, Unknown> {
        self.transmit(self.fault(BucketVerb::StreamState, "").await, "standing", "", self.inner.stream_state(by)).await
    }

    async fn term(&self, by: Instant) -> Result<TermState, Unknown> {
        self.transmit(self.fault(BucketVerb::StreamState, "").await, "term", "", self.inner.term(by)).await
    }

    fn reads_by_sequence(&self) -> bool {
        self.inner.reads_by_sequence()
    }

    async fn head(&self, by: Instant) -> Result<Option<StreamHead>, Unknown> {
        let fault = self.fault(BucketVerb::StreamState, "").await;
        let head = self.transmit(fault, "head", "", self.inner.head(by)).await?;
        let mut first = self.script.first_heads.lock();
        let first = first.entry(self.resource("")).or_insert_with(|| head.clone());
        Ok(if fault == Fault::Stale { first.clone() } else { head })
    }

    async fn tail(&self, filter: &KeyFilter, after: u64, most: usize, by: Instant) -> Result<StreamTail, Unknown> {
        let fault = self.fault(BucketVerb::FullScan, filter.as_str()).await;
        let tail = self.transmit(fault, "tail", filter.as_str(), self.inner.tail(filter, after, most, by)).await?;
        Ok(tail_with_fault(tail, fault))
    }

    async fn page_after(&self, after: u64, most: usize, by: Instant) -> Result<StreamTail, Unknown> {
        let fault = self.fault(BucketVerb::FullScan, ">").await;
        let tail = self.transmit(fault, "tail", ">", self.inner.page_after(after, most, by)).await?;
        Ok(tail_with_fault(tail, fault))
    }

    async fn ask(&self, name: &str, message: Bytes, by: Instant) -> Result<Bytes, Unknown> {
        let fault = self.fault(BucketVerb::Ask, name).await;
        match fault {
            Fault::DropRequest => {}
            Fault::DropReply => {
                let _lost = self.inner.ask(name, message, by).await;
            }
            Fault::Late(wait) => {
                let inner = self.inner.clone();
                let name = name.to_owned();
                let script = self.script.clone();
                script.late_writes.fetch_add(1, Ordering::AcqRel);
                tasks::detach(async move {
                    script.env.sleep(wait).await;
                    let _unheard = inner.ask(&name, message, inner.deadline()).await;
                    script.late_writes.fetch_sub(1, Ordering::AcqRel);
                });
            }
            Fault::Delay(wait) => {
                self.script.env.sleep(wait).await;
                return self.inner.ask(name, message, by).await;
            }
            _ => return self.inner.ask(name, message, by).await,
        }
        self.script.env.sleep_until(by).await;
        Err(self.timeout("ask", name))
    }

    async fn serve(&self, name: &str) -> Result<BoxStream<'static, IncomingRequest>, Unknown> {
        self.inner.serve(name).await
    }

    fn may_be_lost(&self, revision: u64) -> bool {
        self.inner.may_be_lost(revision)
    }

    fn notes(&self) -> &BucketNotes {
        self.inner.notes()
    }
}

fn tail_with_fault(mut tail: StreamTail, fault: Fault) -> StreamTail {
    match fault {
        Fault::Stale => {
            tail.entries.pop();
        }
        Fault::Split(count) => keep_oldest_and_newest(&mut tail.entries, count),
        _ => {}
    }
    tail
}

/// Applies [`Fault::Split`] to entries in the order of their revisions: keeps the first `oldest`, and the last one.
fn keep_oldest_and_newest<T>(entries: &mut Vec<T>, oldest: usize) {
    let newest = entries.pop();
    entries.truncate(oldest);
    entries.extend(newest);
}
