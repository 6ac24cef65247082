//! The store on NATS JetStream: a bucket is a stream `KV_<bucket>` that keeps one revision per key.
//!
//! Reads of one key go to the stream's leader. A scan uses an ephemeral consumer, and [`Bucket::read_batch`] is a batched direct get.
//!
//! This file has the requests of an open bucket, and `opening.rs` opens or creates one.
//!
//! Uses [`crate::jetstream`]. Tests: `tests/tests/contract.rs`.

mod index;
mod loss;
mod opening;
mod page;
mod refusal;
mod scan;
mod size;

use std::collections::BTreeMap;
use std::pin::pin;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use async_nats::Subject;
use bytes::Bytes;
use coordproto::answer::{Cause, Error, Unknown};
use coordproto::jetstream as api;
use coordproto::jetstream::ages::{BucketAges, change_age};
use coordproto::jetstream::info::ReplicaState;
use coordproto::jetstream::requests::{StorageType, StreamConfig};
use coordproto::key::{Key, KeyFilter};
use coordproto::listing::{
    FullScan, KEYS_MAX, KeyIndex, KeyVersion, StreamHead, StreamOrigin, StreamState, StreamTail,
};
use coordproto::record::token_base::{LeaderTerm, TermState};
use futures_util::future::{Either, TryFutureExt, select};
use futures_util::stream::BoxStream;
use tokio::sync::Semaphore;

use self::index::{IndexPage, IndexPages};
use self::loss::LossWatch;
pub use self::refusal::SettingNames;
pub use self::scan::NatsScan;
pub use self::size::BucketSize;
use super::listing::key_scan::CONSUMER_DELETE_TIMEOUT;
use super::{
    BatchRead, Bucket, BucketNotes, IncomingRequest, NewestVersion, ReplicaSnapshot, ScanValues, SendReply,
    WriteCondition, WriteContent, check_size, check_value,
};
use crate::env::{Env, Instant};
use crate::failover;
use crate::jetstream::{self, BatchGet, Jetstream, MarkerKind, RecordBatch, StreamRecord};

/// How many streams all handles to a store create at once.
const CONCURRENT_CREATIONS: usize = 4;

const STREAM_NOT_FOUND: Cause = Cause::Unavailable { code: 404, err_code: 10059 };

/// A store over one connection.
#[derive(Clone)]
pub struct NatsStore {
    jetstream: Jetstream,
    storage: StorageType,
    /// Limits concurrent stream creations. Each needs a decision of the meta leader and then its own election.
    creations: Arc<Semaphore>,
    /// The size of each limited bucket in bytes, by the name of its slot.
    sizes: Arc<BTreeMap<&'static str, u64>>,
    /// The start of the names of buckets that only other processes create.
    foreign_prefix: Option<Arc<str>>,
    /// Whether a server outside a cluster may keep one replica, even if a bucket's specification has more.
    accepts_lone_server: bool,
    setting_names: &'static SettingNames,
    /// The domain of the buckets, from the first that was opened. The connected server may be in another.
    domain: Arc<OnceLock<Option<String>>>,
}

impl NatsStore {
    /// The store over `jetstream`. New buckets are kept on `storage`.
    pub fn new(jetstream: Jetstream, storage: StorageType) -> NatsStore {
        NatsStore {
            jetstream,
            storage,
            creations: Arc::new(Semaphore::new(CONCURRENT_CREATIONS)),
            sizes: Arc::default(),
            foreign_prefix: None,
            accepts_lone_server: false,
            setting_names: &SettingNames::OF_LIBRARY,
            domain: Arc::default(),
        }
    }

    /// Limits the buckets of these slots to these sizes in bytes.
    pub(crate) fn sized(self, sizes: BTreeMap<&'static str, u64>) -> NatsStore {
        NatsStore { sizes: Arc::new(sizes), ..self }
    }

    /// Creates no bucket of the fleet with this prefix. The opening of a missing one waits for another process.
    pub(crate) fn joining(self, prefix: &str) -> NatsStore {
        NatsStore { foreign_prefix: Some(format!("{prefix}_").into()), ..self }
    }

    /// Lets a server outside a cluster keep one replica of each bucket.
    pub(crate) fn accepting_lone_server(self) -> NatsStore {
        NatsStore { accepts_lone_server: true, ..self }
    }

    /// Uses these names in its errors.
    pub(crate) fn naming(self, setting_names: &'static SettingNames) -> NatsStore {
        NatsStore { setting_names, ..self }
    }

    /// The connection.
    pub fn jetstream(&self) -> &Jetstream {
        &self.jetstream
    }

    /// Deletes a bucket with all its records, and returns whether it existed.
    ///
    /// # Errors
    /// Unknown.
    pub async fn delete(&self, bucket: &str) -> Result<bool, Unknown> {
        self.jetstream.delete_stream(&stream_of(bucket), self.jetstream.deadline()).await
    }
}

/// The subject of a bucket `epochs`. Its keys have one segment, so no process of an older lease protocol can write a counter.
pub(crate) fn subject_of_epochs(bucket: &str) -> String {
    format!("$KV.{bucket}.*")
}

pub(crate) fn stream_of(bucket: &str) -> String {
    format!("KV_{bucket}")
}

fn age_of(config: &StreamConfig) -> Option<Duration> {
    (!config.max_age.is_zero()).then_some(config.max_age)
}

fn stream_state(info: &api::StreamInfo) -> StreamState {
    StreamState { clock: info.ts, last_seq: info.last_seq, records: info.messages }
}

/// How long a probe waits for its reply before a read replaces it.
const REVISION_PROBE_TIMEOUT: Duration = Duration::from_millis(250);

/// The time for one try of a read. If all its replies are stale, a write checks whether the stream went back.
const STALE_TRY_TIMEOUT: Duration = Duration::from_secs(1);

/// Ends a check for a rollback, also when its request is cancelled.
struct RollbackCheckGuard(Arc<AtomicBool>);

impl Drop for RollbackCheckGuard {
    fn drop(&mut self) {
        self.0.store(false, Ordering::Release);
    }
}

/// A bucket of a [`NatsStore`].
#[derive(Clone)]
pub struct NatsBucket {
    jetstream: Jetstream,
    name: Arc<str>,
    stream: Arc<str>,
    /// The subject's part before the key.
    prefix: Arc<str>,
    /// The part before the process's name in the subject of a message to it.
    process_prefix: Arc<str>,
    age: Option<Duration>,
    replicas: u8,
    /// Whether the stream keeps only the newest revision of each key.
    keeps_one_revision: bool,
    /// Whether its settings allow [`Bucket::tail`], which mirrors and pages need.
    reads_by_sequence: bool,
    notes: Arc<BucketNotes>,
    /// Whether a request is checking if the stream went back to an older copy.
    is_checking_rollback: Arc<AtomicBool>,
    size: Arc<parking_lot::Mutex<Option<BucketSize>>>,
    loss: Arc<LossWatch>,
}

impl NatsBucket {
    fn subject(&self, key: &str) -> Subject {
        self.jetstream.joined(&self.prefix, key)
    }

    /// The subject of a filter. For all keys it is the bare wildcard, for which the server has shortcuts.
    fn filter_subject(&self, filter: &KeyFilter) -> Subject {
        if filter.as_str() == ">" { Subject::from_static(">") } else { self.subject(filter.as_str()) }
    }

    /// The subject of messages to a process. No stream stores it.
    fn process_subject(&self, name: &str) -> String {
        format!("{}{name}", self.process_prefix)
    }

    /// Whether to send a failed read again before `by`. If all replies stay stale, the stream may have gone back to an older
    /// copy, and only a write shows that.
    async fn should_retry(&self, unknown: &Unknown, by: Instant) -> bool {
        if self.env().now() >= by || unknown.cause == Cause::Disconnected || unknown.cause.is_final() {
            return false;
        }
        if matches!(unknown.cause, Cause::Stale { .. }) {
            self.check_for_rollback(by).await;
        }
        true
    }

    /// The deadline of one try among several.
    fn try_deadline(&self, by: Instant) -> Instant {
        by.min(self.env().now() + self.jetstream.try_timeout(STALE_TRY_TIMEOUT))
    }

    /// Writes to the stream, to find out whether it went back to an older copy. If so, the write gets a sequence that this
    /// connection has seen before, and [`Bucket::send`] records that.
    async fn check_for_rollback(&self, by: Instant) {
        if self.is_checking_rollback.swap(true, Ordering::AcqRel) {
            // Another request is already checking, so give its write a moment.
            self.env().sleep_until(by.min(self.env().now() + STALE_TRY_TIMEOUT / 10)).await;
            return;
        }
        let guard = RollbackCheckGuard(self.is_checking_rollback.clone());
        if let Err(error) = self.send(&Key::barrier(), WriteContent::Value(Bytes::new()), None, by).await {
            tracing::debug!(bucket = &*self.name, %error, "stale_answers_not_explained");
        }
        drop(guard);
    }

    /// The leader's description of the stream, with a page of its index on request. It also updates the bucket's notes.
    async fn info(&self, page: Option<IndexPage<'_>>, by: Instant) -> Result<Option<api::StreamInfo>, Unknown> {
        loop {
            let broker_time = page.map_or(Duration::ZERO, |_| self.index_work(by));
            let page = page.map(|page| (page.subject, page.offset));
            match self
                .jetstream
                .info_page(&self.stream, page, broker_time, by.min(self.try_deadline(by) + broker_time))
                .await
            {
                Err(unknown) if self.should_retry(&unknown, by).await => {}
                Ok(Some(info)) => {
                    self.loss.note_found();
                    self.notes.set_records(info.messages);
                    let leader = if let api::Leadership::Led(leader) = &info.leadership { &**leader } else { "" };
                    self.notes.lineage.lock().record_description(info.created, leader, info.last_seq);
                    self.notes.set_ages(info.ages(), info.last_seq);
                    return Ok(Some(info));
                }
                answer => return answer,
            }
        }
    }

    /// The replicas, as the leader sees them. Empty on a server outside a cluster.
    ///
    /// # Errors
    /// Unknown without a leader.
    pub async fn replica_states(&self) -> Result<Vec<ReplicaState>, Unknown> {
        const OP: &str = "replicas";
        let info = self.info(None, self.deadline()).await?.ok_or_else(|| self.stream_not_found(OP))?;
        self.note_size(&info);
        info.replicas().map_err(|garbage| self.unknown(OP, garbage.into()))
    }

    /// Purges every record that is stored now. A request that arrives late spares later records.
    pub async fn purge_everything(&self) -> Result<u64, Unknown> {
        let state = self.stream_state(self.deadline()).await?;
        if state.records == 0 {
            return Ok(0);
        }
        self.jetstream.purge(&self.stream, &self.subject(">"), Some(state.last_seq), self.deadline()).await
    }

    fn unknown(&self, op: &'static str, cause: Cause) -> Unknown {
        Unknown::settled(op, &*self.name, cause)
    }

    /// The stream was opened and is now not found: it was deleted, or the reply is stale.
    fn stream_not_found(&self, op: &'static str) -> Unknown {
        self.name_loss(self.unknown(op, STREAM_NOT_FOUND))
    }

    /// The key of a subject; `None` for a key of another writer's format.
    fn key(&self, subject: &str) -> Option<Key> {
        Key::parse(subject.strip_prefix(&*self.prefix)?).ok()
    }

    /// As [`NatsBucket::key`] with the version, but it also accepts the key of a barrier.
    fn entry(&self, record: StreamRecord) -> Option<(Key, KeyVersion)> {
        let name = record.subject.strip_prefix(&*self.prefix)?;
        let key = match Key::parse(name) {
            Ok(key) => key,
            Err(_) if name == Key::barrier().as_str() => Key::barrier(),
            Err(_) => return None,
        };
        let value = record.marker.is_none().then_some(record.value);
        Some((key, KeyVersion { revision: record.revision, written: record.time, value }))
    }
}

impl Bucket for NatsBucket {
    type KeyScan = NatsScan;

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
        super::value_bytes_max(self.jetstream.max_payload())
    }

    fn env(&self) -> &Env {
        self.jetstream.env()
    }

    fn deadline(&self) -> Instant {
        failover::deadline(self.jetstream.deadline())
    }

    async fn last(&self, key: &Key, at_least: u64, by: Instant) -> Result<Option<NewestVersion>, Unknown> {
        let subject = self.subject(key.as_str());
        let restarts = self.jetstream.restarts();
        let usual_deadline = self.jetstream.deadline();
        let stored = loop {
            let mut answer = self.jetstream.last(&self.stream, &subject, at_least, self.try_deadline(by)).await;
            if answer.is_err() && self.env().now() >= usual_deadline {
                // A task can wait days for a leader, but not for a stream that is gone.
                answer = answer.map_err(|unknown| self.name_loss(unknown));
            }
            match answer {
                // After the stream went back to an older copy, `at_least` no longer applies.
                Err(unknown) if self.should_retry(&unknown, by).await && self.jetstream.restarts() == restarts => {}
                answer => break answer.map_err(|unknown| self.name_loss(unknown))?,
            }
        };
        Ok(stored.map(|stored| {
            let value = stored.marker.is_none().then_some(stored.value);
            let version = KeyVersion { revision: stored.revision, written: stored.time, value };
            NewestVersion { version, trail: stored.trail }
        }))
    }

    async fn revision(&self, key: &Key, by: Instant) -> Result<u64, Unknown> {
        let subject = self.subject(key.as_str());
        let probe = self.jetstream.probe(&subject, by);
        let probe_by = by.min(self.env().now() + self.jetstream.try_timeout(REVISION_PROBE_TIMEOUT));
        match self.env().within(probe_by, probe).await {
            Ok(Ok(revision)) => Ok(revision),
            // Fall back to a read. Unlike a probe, it is resent until a leader answers, and works during a write of the key.
            Ok(Err(_)) | Err(_) => Ok(self.last(key, 0, by).await?.map_or(0, |last| last.version.revision)),
        }
    }

    async fn send(
        &self,
        key: &Key,
        write: WriteContent,
        condition: Option<WriteCondition>,
        by: Instant,
    ) -> Result<SendReply, Error> {
        check_value(self, key, &write)?;
        let (value, tombstone) = match write {
            WriteContent::Value(value) => (value, None),
            WriteContent::Removal => (Bytes::new(), Some(MarkerKind::Delete)),
        };
        let (expect, attempt) = match condition {
            Some(condition) => (Some(condition.over), condition.attempt),
            None => (None, None),
        };
        let write = jetstream::PublishOptions { expect, attempt, tombstone, ttl_s: None };
        let known = self.jetstream.watermark(&self.stream);
        let bytes = value.len();
        let put = match self.jetstream.put(&self.subject(key.as_str()), write, value, by).await {
            // A reconnect has just lowered the limit. The bucket's own error names the record.
            Err(Error::BadArgument(error)) => return Err(check_size(self, key, bytes).err().unwrap_or(error).into()),
            Err(Error::Unknown(unknown)) => return Err(self.name_loss(unknown).into()),
            answer => answer?,
        };
        Ok(match put {
            api::PublishVerdict::Stored { revision, duplicate } => {
                self.loss.note_found();
                // A quorum has stored this write under a sequence that was in use before, so the stream has lost records.
                if revision <= known.seq() && !duplicate {
                    self.jetstream.record_rollback(&self.stream, known.seq(), revision);
                    self.notes.lineage.lock().record_loss(known);
                }
                SendReply::Stored(revision)
            }
            api::PublishVerdict::Refused(refusal) => SendReply::Refused(refusal),
        })
    }

    async fn purge(&self, key: &Key, through: u64) -> Result<u64, Unknown> {
        let subject = self.subject(key.as_str());
        self.jetstream.purge(&self.stream, &subject, Some(through), self.jetstream.deadline()).await
    }

    async fn purge_all(&self, filter: &KeyFilter, through: u64) -> Result<(), Unknown> {
        // Only with a bare wildcard does the server move the sequence.
        let subject = self.filter_subject(filter);
        self.jetstream.purge(&self.stream, &subject, Some(through), self.jetstream.deadline()).await.map(drop)
    }

    async fn raise_age(&self, ages: BucketAges) -> Result<(), Unknown> {
        const OP: &str = "raise age";
        let info = self.info(None, self.deadline()).await?.ok_or_else(|| self.stream_not_found(OP))?;
        let mut config = info.config().map_err(|garbage| self.unknown(OP, garbage.into()))?;
        if config.max_age < ages.seat_ttl {
            let from = config.max_age;
            change_age(&mut config, ages.seat_ttl, info.ts);
            ages.set(&mut config);
            self.jetstream.update_stream(&config, self.deadline()).await?;
            tracing::info!(bucket = &*self.name, ?from, to = ?ages.seat_ttl, "bucket_age_raised");
        }
        Ok(())
    }

    async fn index(&self, filter: &KeyFilter, by: Instant) -> Result<KeyIndex, Unknown> {
        self.read_index(filter, IndexPages::One, by).await
    }

    async fn paged_index(&self, filter: &KeyFilter, by: Instant) -> Result<KeyIndex, Unknown> {
        self.read_index(filter, IndexPages::Many, by).await
    }

    async fn scan_keys(&self, filter: &KeyFilter, values: ScanValues, by: Instant) -> Result<NatsScan, Unknown> {
        let scan = self.jetstream.scan_keys(&self.stream, &self.subject(filter.as_str()), values, by).await;
        let scan = scan.map_err(|unknown| self.name_loss(unknown))?;
        Ok(NatsScan { bucket: self.clone(), scan })
    }

    async fn scan_after(&self, after: u64, by: Instant) -> Result<NatsScan, Unknown> {
        let scan = self.jetstream.scan_after(&self.stream, after, self.counting_time(), by).await;
        let scan = scan.map_err(|unknown| self.name_loss(unknown))?;
        Ok(NatsScan { bucket: self.clone(), scan })
    }

    async fn read_batch(&self, names: &[&str], by: Instant) -> Result<BatchRead, Unknown> {
        let subjects: Vec<Subject> = names.iter().map(|name| self.subject(name)).collect();
        match self.jetstream.last_many(&self.stream, &subjects, by).await.map_err(|unknown| self.name_loss(unknown))? {
            BatchGet::TooMuch => Ok(BatchRead::TooMuch),
            BatchGet::Snapshot(snapshot) => {
                let entries = snapshot.records.into_iter().filter_map(|record| self.entry(record));
                Ok(BatchRead::Whole(ReplicaSnapshot { entries: entries.collect(), last_seq: snapshot.last_seq }))
            }
        }
    }

    async fn scan_all(&self, by: Instant) -> Result<FullScan, Unknown> {
        if !self.keeps_one_revision {
            // With several revisions per key, the server walks a fixed list, and stops at the first revision that is gone.
            return Err(self.unknown("drain", Cause::Garbage("a bucket with several revisions of a key".into())));
        }
        let mut entries = Vec::with_capacity(self.notes.records().min(KEYS_MAX) as usize);
        let mut others = 0;
        let take = |record| match self.entry(record) {
            Some(entry) => entries.push(entry),
            None => others += 1,
        };
        // With a bare wildcard, the server skips the matching of subjects.
        let scan = self.jetstream.scan_all(&self.stream, ">", by, take).await?;
        let last = scan.last();
        let consumer_deleted = scan.end(self.env().now() + CONSUMER_DELETE_TIMEOUT).unwrap_or_else(|unknown| {
            // The delivered records stay valid, and the broker removes the consumer by itself.
            tracing::debug!(%unknown, "scan_consumer_left_to_its_timeout");
        });
        let after = match select(Box::pin(consumer_deleted), pin!(self.stream_state(by))).await {
            Either::Left(((), after)) => after.await,
            Either::Right((after, consumer_deleted)) => {
                // Deleting the consumer needs a quorum. The scan's result does not depend on that, so do not wait.
                self.env().detach(consumer_deleted);
                after
            }
        };
        Ok(FullScan { entries, others, last, after: after? })
    }

    async fn stream_state(&self, by: Instant) -> Result<StreamState, Unknown> {
        let info = self.info(None, by).await?;
        let info = info.ok_or_else(|| self.stream_not_found("info"))?;
        Ok(stream_state(&info))
    }

    async fn step_down(&self) -> Result<(), Unknown> {
        const OP: &str = "step down";
        #[derive(serde::Deserialize)]
        struct LeaderReply {
            #[serde(default)]
            success: bool,
        }
        if self.replicas == 1 {
            return Ok(());
        }
        let subject = format!("$JS.API.STREAM.LEADER.STEPDOWN.{}", self.stream);
        let reply = self.jetstream.ask(&subject, Bytes::new(), self.deadline()).await?;
        match serde_json::from_slice(&reply) {
            Ok(LeaderReply { success: true }) => Ok(()),
            Ok(LeaderReply { success: false }) => Err(self.unknown(OP, Cause::Leaderless)),
            Err(error) => Err(self.unknown(OP, Cause::Garbage(error.to_string().into()))),
        }
    }

    async fn term(&self, by: Instant) -> Result<TermState, Unknown> {
        const OP: &str = "info";
        let server = self.jetstream.client().server_info();
        let info = self.info(None, by).await?.ok_or_else(|| self.stream_not_found(OP))?;
        let leader = info.leader().unwrap_or_default().to_owned();
        let since = if let Some(since) = info.leader_since() {
            Some(since.to_string())
        } else if info.replicas().map_err(|garbage| self.unknown(OP, garbage.into()))?.len() > 1 {
            return Err(self.unknown(OP, Cause::Leaderless));
        } else if server.server_id != self.jetstream.client().server_info().server_id {
            // The reply may come from either process.
            return Err(self.unknown(OP, Cause::Disconnected));
        } else {
            // A single replica has no election. Its server draws a new id at each start.
            (server.server_name == leader).then_some(server.server_id)
        };
        Ok(TermState { term: LeaderTerm { created: info.created, leader, since }, stream: stream_state(&info) })
    }

    fn reads_by_sequence(&self) -> bool {
        self.reads_by_sequence
    }

    async fn head(&self, by: Instant) -> Result<Option<StreamHead>, Unknown> {
        if !self.reads_by_sequence {
            return Ok(None);
        }
        let info = self.info(None, by).await?.ok_or_else(|| self.stream_not_found("info"))?;
        let stream = stream_state(&info);
        let resets = self.jetstream.losses() + self.jetstream.restarts();
        let origin = StreamOrigin::new(info.created, info.leader_since(), resets);
        Ok(Some(StreamHead::new(stream, info.first_seq, info.bytes(), origin)))
    }

    async fn tail(&self, filter: &KeyFilter, after: u64, most: usize, by: Instant) -> Result<StreamTail, Unknown> {
        if !self.reads_by_sequence {
            return Err(self.unknown("tail", Cause::NoResponders));
        }
        // With a bare wildcard, the server counts the rest without matching subjects.
        let subject = self.filter_subject(filter);
        let RecordBatch { records, pending } = self.batch_after(&subject, after, most, by).await?;
        Ok(self.tail_of(records, pending))
    }

    async fn tail_through(&self, after: u64, last: u64, most: usize, by: Instant) -> Result<StreamTail, Unknown> {
        self.read_changes(after, last, most, by).await
    }

    async fn first_pages(&self, take: &mut (dyn FnMut(StreamTail) + Send), by: Instant) {
        self.stream_pages(take, by).await;
    }

    async fn page_after(&self, after: u64, most: usize, by: Instant) -> Result<StreamTail, Unknown> {
        self.read_page(after, most, by).await
    }

    async fn ask(&self, name: &str, message: Bytes, by: Instant) -> Result<Bytes, Unknown> {
        self.jetstream.ask(&self.process_subject(name), message, by).await
    }

    async fn serve(&self, name: &str) -> Result<BoxStream<'static, IncomingRequest>, Unknown> {
        self.jetstream.serve(&self.process_subject(name)).await
    }

    fn may_be_lost(&self, revision: u64) -> bool {
        self.jetstream.may_be_lost(&self.stream, revision)
    }

    fn notes(&self) -> &BucketNotes {
        self.notes.set_restarts(self.jetstream.restarts());
        &self.notes
    }
}
