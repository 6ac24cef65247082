//! Combines the charges of this process, so that each record has one write at a time.
//!
//! Concurrent writes of one record would conflict with each other. So charges that arrive during a write wait, and the next write
//! counts all of them in order. Each record is written by a task of its own, so that no caller can interrupt a write.
//!
//! A seat's record is written here. The whole fleet contends for the company's record, so its writes go to [`SharedWriter`].
//!
//! Uses [`coordproto::reserve`] and [`crate::store`]. Tests: `engine/src/slots/budgets/tests.rs`.

use std::collections::VecDeque;
use std::collections::hash_map::{Entry, HashMap};
use std::sync::{Arc, Weak};
use std::time::Duration;

use coordproto::answer::{Cause, Unknown};
use coordproto::batch::{BatchReply, PendingCharge};
use coordproto::key::Key;
use coordproto::listing::KeyVersion;
use coordproto::reserve::{self, BudgetWrite, HoldChange, WriteToCount};
use coordproto::tally::ChargeResult;
use jiff::Timestamp;
use parking_lot::Mutex;
use tokio::sync::oneshot;

use super::CHARGE_TIMEOUT;
use super::record::{decode_record, write_error};
use super::shared_writer::SharedWriter;
use crate::env::{Elapsed, Instant};
use crate::failover;
use crate::shared_check::SharedCheck;
use crate::store::modify::{FirstRequest, ModifyStep, change};
use crate::store::{Bucket, NewestVersion, WriteContent};

/// A caller waits this much longer than its write, because the write's own error says more than a timeout.
const CALLER_GRACE: Duration = Duration::from_millis(500);

/// The most records in the cache. A full cache is emptied, which costs each record one read.
const CACHED_RECORDS_MAX: usize = 8192;

/// Alive while the caller waits for the result.
pub(super) type CallerToken = Weak<()>;

/// Sends a change's result to its caller.
type ResultSender = oneshot::Sender<Result<ChargeResult, Unknown>>;

/// A change of a record.
pub(super) enum RecordChange {
    Charge(PendingCharge),
    Reservation(HoldChange),
}

/// A change that waits for its write.
struct QueuedChange {
    change: RecordChange,
    /// If this caller is gone, the change is dropped. With `None` it always counts.
    caller: Option<CallerToken>,
    result_sender: ResultSender,
    /// Until when its caller waits for a leader.
    failover_until: Option<Instant>,
}

impl QueuedChange {
    fn is_wanted(&self) -> bool {
        self.caller.as_ref().is_none_or(|caller| caller.strong_count() > 0)
    }
}

/// The changes that wait in this process, for all records of one budget.
pub(super) struct ChargeQueue<B> {
    pub(super) bucket: B,
    changes_per_write_max: usize,
    /// Writes the company's record together with other processes. With `None`, that record is written like a seat's.
    pub(super) shared_writer: Option<Arc<SharedWriter<B>>>,
    /// The waiting changes of each record. Every entry has a running [`QueueDrainer`].
    queues: Mutex<HashMap<Key, VecDeque<QueuedChange>>>,
    /// The records as this process last saw them, with `None` for one that did not exist. The next write replaces that version,
    /// and reads only after a conflict.
    cache: Mutex<HashMap<Key, Option<NewestVersion>>>,
    /// The read of the company's record that concurrent calls of `has_room` share.
    pub(super) org_read: SharedCheck<Result<Option<KeyVersion>, Unknown>>,
}

impl<B: Bucket> ChargeQueue<B> {
    /// Combines charges. Those of the company's record at `org_key` are also combined with those of other processes.
    pub(super) fn new(bucket: B, org_key: Key) -> ChargeQueue<B> {
        let shared_writer = Arc::new(SharedWriter::new(bucket.clone(), org_key));
        ChargeQueue { shared_writer: Some(shared_writer), ..ChargeQueue::local(bucket, usize::MAX) }
    }

    /// Combines only the charges of this process.
    pub(super) fn local(bucket: B, changes_per_write_max: usize) -> ChargeQueue<B> {
        ChargeQueue {
            bucket,
            changes_per_write_max,
            shared_writer: None,
            queues: Mutex::default(),
            cache: Mutex::default(),
            org_read: SharedCheck::default(),
        }
    }

    /// Counts a change once, in the next write of the record at `key`. Drops it if the caller is gone before that write.
    ///
    /// # Errors
    /// Unknown.
    pub(super) async fn count(
        self: &Arc<Self>,
        key: &Key,
        change: RecordChange,
        caller: Option<CallerToken>,
    ) -> Result<ChargeResult, Unknown> {
        let (result_sender, result) = oneshot::channel();
        self.enqueue(key, QueuedChange { change, caller, result_sender, failover_until: failover::until() });
        // The write of earlier changes may take a deadline of its own. No caller waits for both.
        let env = self.bucket.env();
        let cause = match env.within(failover::deadline(env.now() + CHARGE_TIMEOUT) + CALLER_GRACE, result).await {
            Ok(Ok(result)) => return result,
            // The task ended without a result: the process shuts down.
            Ok(Err(_)) => Cause::Disconnected,
            Err(Elapsed) => Cause::Timeout,
        };
        Err(Unknown::in_flight("charge", key.as_str(), cause))
    }

    /// Adds a change to its record's queue, and starts the record's task if none runs.
    fn enqueue(self: &Arc<Self>, key: &Key, queued: QueuedChange) {
        let needs_task = match self.queues.lock().entry(key.clone()) {
            Entry::Occupied(mut queue) => {
                queue.get_mut().push_back(queued);
                false
            }
            Entry::Vacant(vacant) => {
                vacant.insert(VecDeque::from([queued]));
                true
            }
        };
        if needs_task {
            // The task outlives this caller, because other callers join it. Each of its writes has a deadline.
            let drainer = QueueDrainer { queue: self.clone(), key: key.clone(), is_finished: false };
            self.bucket.env().detach(drainer.run());
        }
    }

    /// Whether no charge waits and no task runs.
    #[cfg(test)]
    pub(super) fn is_idle(&self) -> bool {
        self.queues.lock().is_empty()
    }

    /// The shared writer, if `key` is that of the company's record.
    fn shared_writer_of(&self, key: &Key) -> Option<&Arc<SharedWriter<B>>> {
        self.shared_writer.as_ref().filter(|writer| writer.key == *key)
    }

    /// Counts all changes of `write` in one compare-and-set. Returns the results in order.
    ///
    /// # Errors
    /// Unknown for all of them.
    async fn write(&self, key: &Key, write: BudgetWrite) -> Result<Vec<ChargeResult>, Unknown> {
        if let Some(shared_writer) = self.shared_writer_of(key) {
            return shared_writer.count(write).await;
        }
        let cached = self.cache.lock().get(key).cloned();
        // A refusal may write nothing, so no conflict would reveal that the cached version is stale.
        let first_request = match cached {
            Some(newest) if !write.has_refusal() => FirstRequest::Found(newest),
            _ => FirstRequest::Reading,
        };
        let deadline = failover::deadline(self.bucket.env().now() + CHARGE_TIMEOUT);
        let changed = change(&self.bucket, key, first_request, Some(deadline), |current| decide(&write, current));
        let (results, version) = changed.await.map_err(|error| write_error(key, error))?;
        if let Some(newest) = version.last(&self.bucket) {
            self.store_in_cache(key, Some(newest));
        }
        Ok(results)
    }

    /// A record as the leader has it. For a cached one, a probe of its revision is enough.
    pub(super) async fn read_current(&self, key: &Key) -> Result<Option<KeyVersion>, Unknown> {
        let cached = self.cache.lock().get(key).cloned();
        let deadline = self.bucket.deadline();
        // A deposed leader can answer a probe, so a read by quorum does not use the cache.
        if let Some(cached) = cached.filter(|_| !failover::needs_quorum()) {
            let version = cached.map(|newest| newest.version);
            let revision = version.as_ref().map_or(0, |version| version.revision);
            let may_be_current = revision >= self.bucket.notes().revision(key);
            if may_be_current && self.bucket.revision(key, deadline).await? == revision {
                return Ok(version);
            }
        }
        let found = self.bucket.find(key, deadline).await?;
        // An unreadable record in the cache would fail every later charge, also after its repair.
        decode_record(found.as_ref().and_then(|newest| newest.version.value.as_ref()))
            .map_err(|cause| Unknown::settled("read", key.as_str(), cause))?;
        self.store_in_cache(key, found.clone());
        Ok(found.map(|newest| newest.version))
    }

    fn store_in_cache(&self, key: &Key, newest: Option<NewestVersion>) {
        let mut cache = self.cache.lock();
        if let Some(cached) = cache.get_mut(key) {
            *cached = newest;
        } else {
            if cache.len() >= CACHED_RECORDS_MAX {
                cache.clear();
            }
            cache.insert(key.clone(), newest);
        }
    }
}

/// Counts `write` in the `current` version of a record that has no shared writer.
fn decide(write: &BudgetWrite, current: Option<&KeyVersion>) -> Result<ModifyStep<Vec<ChargeResult>>, Cause> {
    let record = decode_record(current.and_then(|version| version.value.as_ref()))?;
    // No other process has this batch, so the record need not keep its number, and the revision is not used. With the earliest
    // time, the record forgets no batch of another process.
    let to_count = [WriteToCount { write, was_sent: false }];
    let (new_record, replies) = reserve::count(record.as_ref(), 0, Timestamp::MIN, &to_count)?;
    let BatchReply::Counted { before, .. } = replies[0].reply else { return Err(Cause::Refused) };
    let results = write.judge(before, &replies[0]);
    Ok(match new_record {
        Some(new_record) => ModifyStep::Put(WriteContent::Value(new_record.encode()), results),
        None => ModifyStep::Keep(results),
    })
}

/// The task that writes one record while changes wait for it.
struct QueueDrainer<B: Bucket> {
    queue: Arc<ChargeQueue<B>>,
    key: Key,
    /// Whether it has removed its record's entry from the queues. A later entry belongs to another task.
    is_finished: bool,
}

/// The changes that one write takes from a queue.
struct NextWrite {
    write: BudgetWrite,
    /// In the order of the results: the charges first, and then the reservations.
    result_senders: Vec<ResultSender>,
    /// The longest that one of their callers waits for a leader.
    failover_until: Option<Instant>,
}

impl<B: Bucket> QueueDrainer<B> {
    async fn run(mut self) {
        if self.queue.shared_writer_of(&self.key).is_some() {
            // The other charges of a burst are ready to run, and then share the first write.
            tokio::task::yield_now().await;
        }
        while let Some(NextWrite { write, result_senders, failover_until }) = self.take_next_write() {
            // A send fails if its caller is gone. The change is counted all the same.
            match failover::wait_until(failover_until, self.queue.write(&self.key, write)).await {
                Ok(results) => {
                    for (sender, result) in result_senders.into_iter().zip(results) {
                        let _ = sender.send(Ok(result));
                    }
                }
                Err(unknown) => {
                    for sender in result_senders {
                        let _ = sender.send(Err(unknown.clone()));
                    }
                }
            }
        }
    }

    /// Takes the changes for the next write, and drops those whose caller is gone.
    ///
    /// Returns `None` if no change waits. It then removes the entry under the same lock, so the next change starts a new task.
    fn take_next_write(&mut self) -> Option<NextWrite> {
        let mut queues = self.queue.queues.lock();
        let mut write = BudgetWrite::new(Vec::new(), Vec::new());
        let mut result_senders = Vec::new();
        let mut failover_until = None;
        if let Some(waiting) = queues.get_mut(&self.key) {
            waiting.retain(QueuedChange::is_wanted);
            let count = waiting.len().min(self.queue.changes_per_write_max);
            for queued in waiting.drain(..count) {
                failover_until = failover_until.max(queued.failover_until);
                match queued.change {
                    RecordChange::Charge(charge) => {
                        result_senders.insert(write.batch.charges.len(), queued.result_sender);
                        write.batch.charges.push(charge);
                    }
                    RecordChange::Reservation(hold_change) => {
                        result_senders.push(queued.result_sender);
                        write.hold_changes.push(hold_change);
                    }
                }
            }
        }
        if result_senders.is_empty() {
            queues.remove(&self.key);
            self.is_finished = true;
            return None;
        }
        Some(NextWrite { write, result_senders, failover_until })
    }
}

impl<B: Bucket> Drop for QueueDrainer<B> {
    fn drop(&mut self) {
        if !self.is_finished {
            // The process shuts down. Dropping the queue reports unknown to every caller.
            self.queue.queues.lock().remove(&self.key);
        }
    }
}
