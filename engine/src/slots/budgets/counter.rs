//! Combines the charges of this process into one write per record at a time.
//!
//! Charges that arrive during a write wait. The next write counts all of them in order. A task of its own writes each record,
//! so that no caller can interrupt a write. The company's record is contended by a whole fleet: see [`company`].
//!
//! Uses [`crate::store`]. Tests: `engine/src/slots/budgets/tests.rs`.

use std::collections::VecDeque;
use std::collections::hash_map::{Entry, HashMap};
use std::sync::{Arc, Weak};
use std::time::Duration;

use bytes::Bytes;
use coordproto::answer::{Cause, Error, Landing, Unknown};
use coordproto::batch::{BatchReply, PendingCharge};
use coordproto::key::Key;
use coordproto::listing::KeyVersion;
use coordproto::record::budget::BudgetRecord;
use coordproto::reserve::{self, BudgetWrite};
use coordproto::tally::ChargeResult;
use parking_lot::Mutex;
use tokio::sync::oneshot;

use super::company::SharedWriter;
use crate::env::Instant;
use crate::failover;
use crate::shared_check::SharedCheck;
use crate::store::modify::{FirstRequest, ModifyStep, change};
use crate::store::{Bucket, NewestVersion, WriteContent};

/// How long a charge waits for its result: longer than the election of a new leader.
pub(super) const CHARGE_WITHIN: Duration = Duration::from_secs(12);

/// How much longer a caller waits than a write, whose own answer says more.
const GRACE: Duration = Duration::from_millis(500);

/// How many records are remembered.
const REMEMBERED: usize = 8192;

/// Alive while the caller waits for the result.
pub(super) type CallerToken = Weak<()>;

/// Receives the result of a charge.
type ResultSender = oneshot::Sender<Result<ChargeResult, Unknown>>;

/// A change of a record.
pub(super) enum RecordChange {
    Charge(PendingCharge),
    Reservation(reserve::HoldChange),
}

/// A charge that waits for its write.
struct QueuedChange {
    job: RecordChange,
    /// If this caller is gone, the charge is dropped. With `None` it always counts.
    caller: Option<CallerToken>,
    told: ResultSender,
    /// Until when its caller waits for a leader.
    until: Option<Instant>,
}

impl QueuedChange {
    fn is_wanted(&self) -> bool {
        self.caller.as_ref().is_none_or(|caller| caller.strong_count() > 0)
    }
}

/// The budget records of a bucket, as one process writes them.
pub(super) struct ChargeQueue<B> {
    pub(super) bucket: B,
    /// The most charges in one write.
    most: usize,
    /// Counts the company's charges together with other processes; `None` to write alone.
    pub(super) company: Option<(Key, Arc<SharedWriter<B>>)>,
    /// The waiting charges of each record. Every entry has a running task.
    queues: Mutex<HashMap<Key, VecDeque<QueuedChange>>>,
    /// The records as this process last saw them. The next write replaces that version, and reads only after a conflict.
    seen: Mutex<HashMap<Key, Option<NewestVersion>>>,
    pub(super) company_read: SharedCheck<Result<Option<KeyVersion>, Unknown>>,
}

impl<B: Bucket> ChargeQueue<B> {
    /// Combines charges. Those of the total at `key` are also combined with those of other processes.
    pub(super) fn new(bucket: B, key: Key) -> ChargeQueue<B> {
        let company = Arc::new(SharedWriter::new(bucket.clone(), key.clone()));
        ChargeQueue { company: Some((key, company)), ..ChargeQueue::uncombined(bucket, usize::MAX) }
    }

    /// Combines at most `most` charges of this process in one write.
    pub(super) fn uncombined(bucket: B, most: usize) -> ChargeQueue<B> {
        ChargeQueue {
            bucket,
            most,
            company: None,
            queues: Mutex::default(),
            seen: Mutex::default(),
            company_read: SharedCheck::default(),
        }
    }

    /// Counts a charge once. Drops it if the caller is gone before the write.
    ///
    /// # Errors
    /// Unknown.
    pub(super) async fn count(
        self: &Arc<Self>,
        key: &Key,
        job: RecordChange,
        caller: Option<CallerToken>,
    ) -> Result<ChargeResult, Unknown> {
        let (told, answer) = oneshot::channel();
        let waiting = QueuedChange { job, caller, told, until: failover::until() };
        let begins = match self.queues.lock().entry(key.clone()) {
            Entry::Occupied(mut queue) => {
                queue.get_mut().push_back(waiting);
                false
            }
            Entry::Vacant(vacant) => {
                vacant.insert(VecDeque::from([waiting]));
                true
            }
        };
        if begins {
            // The task outlives this caller, because other callers join it. The number of attempts limits it.
            self.bucket
                .env()
                .detach(RecordWriter { counter: self.clone(), key: key.clone(), until: None, over: false }.run());
        }
        let unknown = |cause| Err(Unknown::in_flight("charge", key.as_str(), cause));
        // The write of earlier charges may take a deadline of its own. No caller waits for both.
        let env = self.bucket.env();
        match env.within(failover::deadline(env.now() + CHARGE_WITHIN) + GRACE, answer).await {
            Ok(Ok(answer)) => answer,
            // The task ended without a reply: the process shuts down.
            Ok(Err(_)) => unknown(Cause::Disconnected),
            Err(_) => unknown(Cause::Timeout),
        }
    }

    /// Whether no charge waits and no task runs.
    #[cfg(test)]
    pub(super) fn is_idle(&self) -> bool {
        self.queues.lock().is_empty()
    }

    /// Counts all charges in one write. Returns the results in order.
    ///
    /// # Errors
    /// Unknown for all of them.
    async fn write(&self, key: &Key, order: BudgetWrite) -> Result<Vec<ChargeResult>, Unknown> {
        if let Some((company, counted)) = &self.company
            && company == key
        {
            return counted.count(order).await;
        }
        let remembered = self.seen.lock().get(key).cloned();
        // A refusal may write nothing. It then relies on the version, which must be current.
        let begin = match remembered {
            Some(last) if !order.batch.items.iter().any(PendingCharge::is_refusal) => FirstRequest::Found(last),
            _ => FirstRequest::Reading,
        };
        let until = failover::deadline(self.bucket.env().now() + CHARGE_WITHIN);
        let counted = change(&self.bucket, key, begin, Some(until), |stands| {
            let record = record(stands.and_then(|version| version.value.as_ref()))?;
            // This order gets no name, and at the earliest time the record forgets none.
            let (written, replies) = reserve::count(record.as_ref(), 0, jiff::Timestamp::MIN, &[(&order, false)])?;
            let BatchReply::Counted { before, .. } = replies[0].reply else { return Err(Cause::Refused) };
            let answers = order.judge(before, &replies[0]);
            Ok(match written {
                Some(written) => ModifyStep::Put(WriteContent::Value(written.encode()), answers),
                None => ModifyStep::Keep(answers),
            })
        });
        let (answers, left) = counted.await.map_err(|error| unwritten(key, error))?;
        if let Some(last) = left.last(&self.bucket) {
            self.remember(key, Some(last));
        }
        Ok(answers)
    }

    /// A record as the leader has it. A probe confirms the remembered one.
    pub(super) async fn current(&self, key: &Key) -> Result<Option<KeyVersion>, Unknown> {
        let remembered = self.seen.lock().get(key).cloned();
        let by = self.bucket.deadline();
        if let Some(version) =
            remembered.filter(|_| !failover::needs_quorum()).map(|last| last.map(|last| last.version))
            && let revision = version.as_ref().map_or(0, |version| version.revision)
            && revision >= self.bucket.notes().revision(key)
            && self.bucket.revision(key, by).await? == revision
        {
            return Ok(version);
        }
        let found = self.bucket.find(key, by).await?;
        // An unreadable record would fail every later charge, also after its repair.
        record(found.as_ref().and_then(|last| last.version.value.as_ref()))
            .map_err(|cause| Unknown::settled("read", key.as_str(), cause))?;
        self.remember(key, found.clone());
        Ok(found.map(|last| last.version))
    }

    fn remember(&self, key: &Key, last: Option<NewestVersion>) {
        let mut seen = self.seen.lock();
        if let Some(earlier) = seen.get_mut(key) {
            *earlier = last;
        } else {
            if seen.len() >= REMEMBERED {
                seen.clear();
            }
            seen.insert(key.clone(), last);
        }
    }
}

/// The task that writes one record while charges wait for it.
struct RecordWriter<B: Bucket> {
    counter: Arc<ChargeQueue<B>>,
    key: Key,
    /// The longest wait of the charges in the current write.
    until: Option<Instant>,
    over: bool,
}

impl<B: Bucket> RecordWriter<B> {
    async fn run(mut self) {
        if self.counter.company.as_ref().is_some_and(|(company, _)| *company == self.key) {
            // The other charges of a burst are ready to run, and then share the first write.
            tokio::task::yield_now().await;
        }
        while let Some((order, callers)) = self.take() {
            // A caller may be gone.
            match failover::wait_until(self.until, self.counter.write(&self.key, order)).await {
                Ok(answers) => callers.into_iter().zip(answers).for_each(|(told, answer)| drop(told.send(Ok(answer)))),
                Err(unknown) => callers.into_iter().for_each(|told| drop(told.send(Err(unknown.clone())))),
            }
        }
    }

    /// Takes the charges for the next write, and drops those whose caller is gone. `None` if no charge waits: the entry is then
    /// removed, and the next charge starts a new task.
    fn take(&mut self) -> Option<(BudgetWrite, Vec<ResultSender>)> {
        let mut queues = self.counter.queues.lock();
        let mut order = BudgetWrite::new(Vec::new(), Vec::new());
        let mut callers = Vec::new();
        if let Some(queue) = queues.get_mut(&self.key) {
            queue.retain(QueuedChange::is_wanted);
            let most = queue.len().min(self.counter.most);
            self.until = queue.range(..most).filter_map(|waiting| waiting.until).max();
            for QueuedChange { job, told, .. } in queue.drain(..most) {
                match job {
                    RecordChange::Charge(item) => {
                        callers.insert(order.batch.items.len(), told);
                        order.batch.items.push(item);
                    }
                    RecordChange::Reservation(step) => {
                        callers.push(told);
                        order.steps.push(step);
                    }
                }
            }
        }
        if callers.is_empty() {
            queues.remove(&self.key);
            self.over = true;
            return None;
        }
        Some((order, callers))
    }
}

impl<B: Bucket> Drop for RecordWriter<B> {
    fn drop(&mut self) {
        if !self.over {
            // The process shuts down. Dropping the queue reports unknown to every caller.
            self.counter.queues.lock().remove(&self.key);
        }
    }
}

/// The error of a charge whose record was not written.
pub(super) fn unwritten(key: &Key, error: Error) -> Unknown {
    match error {
        Error::Unknown(unknown) => unknown,
        // The broker no longer accepts a record of this size.
        Error::BadArgument(error) => Unknown {
            op: "charge",
            resource: key.as_str().into(),
            cause: Cause::TooLarge(error.to_string().into()),
            landing: Landing::Settled,
        },
    }
}

/// Decodes a record. `None` if nothing was spent.
pub(super) fn record(value: Option<&Bytes>) -> Result<Option<BudgetRecord>, Cause> {
    value.map(|value| BudgetRecord::decode(value)).transpose()
}
