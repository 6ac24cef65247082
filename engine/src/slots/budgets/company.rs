//! Counts the company's charges. While several processes charge, one of them writes for all.
//!
//! The record names the process that counts. The others send it their batches over core NATS, and it replies with the spend
//! before each. The name is a hint: a sender without a reply writes its batch by itself, and the record shows which batches it
//! contains. See `docs/internals/budgets.md`.
//!
//! Uses [`coordproto::batch`] and [`crate::store`]. Tests: `engine/src/slots/budgets/tests.rs`, `tests/src/cases/budgets.rs`.

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use coordproto::answer::{Cause, Landing, Unknown};
use coordproto::batch::{BatchReply, NAMED_S, PendingCharge};
use coordproto::key::Key;
use coordproto::reserve::{self, BudgetWrite, BudgetWriteReply};
use coordproto::tally::ChargeResult;
use futures_util::StreamExt;
use jiff::{SignedDuration, Timestamp};
use parking_lot::Mutex;
use tokio::sync::oneshot;

use super::counter::{CHARGE_WITHIN, record, unwritten};
use crate::env::Instant;
use crate::failover;
use crate::store::modify::{FirstRequest, ModifyStep, change};
use crate::store::{Bucket, IncomingRequest, NewestVersion, WriteContent};
use crate::tasks::Task;

/// How long a sender waits for one reply of the process that counts.
const REPLY_WITHIN: Duration = Duration::from_millis(130);

/// When the process that counts replies that its write takes long.
const BUSY_AFTER: Duration = Duration::from_millis(50);

/// How long a sender relies on a process that is busy.
const BUSY_FOR: Duration = Duration::from_secs(1);

/// How long the name of the process that counts stays valid without news of it.
const NEWS_FOR: Duration = Duration::from_secs(10);

/// The pause after a write for others. In it, a process that writes for itself can succeed.
const PAUSE: Duration = Duration::from_micros(300);

/// How long a process that counts for others collects charges before it writes. It answers them together, so their seats are written
/// at the same time, and the brokers store those writes in few entries.
const COLLECT: Duration = Duration::from_millis(15);

/// How long it still collects after a write for several processes. Later, a charge is written at once.
const COLLECTS_FOR: Duration = Duration::from_millis(200);

/// After how many missing replies a sender writes beside a process that is alive.
const SILENCES: u32 = 3;

/// The operation of an unknown whose batch is counted. Its reply was lost, and the window that judged it has ended since.
pub(super) const JUDGE_COUNTED: &str = "judge counted charge";

/// The company's record, as one process writes it.
pub(super) struct SharedWriter<B> {
    bucket: B,
    key: Key,
    /// This process, in batches and in the record.
    name: u64,
    state: Mutex<SharedWriterState>,
}

#[derive(Default)]
struct SharedWriterState {
    /// The number of the last batch.
    number: u64,
    /// The newest revision known.
    revision: u64,
    /// The record as it was last read or written here.
    last: Option<(NewestVersion, Instant)>,
    /// The other process that counts, and the last news of it.
    counter: Option<(u64, Instant)>,
    /// A process that counts and does not reply to this one. It is not asked until then.
    avoided: Option<(u64, Instant)>,
    /// Until when this process counts for others.
    counts_until: Option<Instant>,
    /// When the last write for several processes began.
    wrote_for_several: Option<Instant>,
    /// The batches to write. A task runs while there are any.
    inbox: Vec<QueuedWrite>,
    /// When the first of these batches arrived.
    waits_since: Option<Instant>,
    runs: bool,
    /// Receives the batches of other processes.
    server: Option<Task<()>>,
}

/// A batch to write.
struct QueuedWrite {
    order: Arc<BudgetWrite>,
    /// Whether other processes may have it too.
    shared: bool,
    /// The process that should have counted it.
    silent: Option<SilentWriter>,
    answer: WriteAnswer,
    /// Until when its charges wait for a leader.
    until: Option<Instant>,
}

enum WriteAnswer {
    /// This process made the batch.
    Here(oneshot::Sender<Result<BudgetWriteReply, Unknown>>),
    /// Another process did, and waits for the reply.
    There(IncomingRequest),
    /// Another process did. It knows that the write takes long, and will ask again.
    Busy,
}

/// A process that counts and did not reply.
#[derive(Clone)]
struct SilentWriter {
    counter: u64,
    /// The newest revision known when it was asked. `None` if the process has ended.
    revision: Option<u64>,
    /// How often in a row.
    times: u32,
}

impl<B: Bucket> SharedWriter<B> {
    pub(super) fn new(bucket: B, key: Key) -> SharedWriter<B> {
        // Processes with the same random numbers start at different instants.
        let drawn = bucket.env().random() ^ bucket.env().wall().as_nanosecond() as u64;
        SharedWriter { bucket, key, name: (drawn >> 11) | 1, state: Mutex::default() }
    }

    /// Whether other processes send their batches to this one.
    pub(super) fn counts_for_others(&self) -> bool {
        let now = self.bucket.env().now();
        self.state.lock().counts_until.is_some_and(|until| now < until)
    }

    /// Counts all charges in one write. Returns the results in order. One call at a time.
    ///
    /// # Errors
    /// Unknown for all of them.
    pub(super) async fn count(self: &Arc<Self>, mut order: BudgetWrite) -> Result<Vec<ChargeResult>, Unknown> {
        let env = self.bucket.env();
        let until = failover::deadline(env.now() + CHARGE_WITHIN);
        let (mut order, mut to) = {
            let mut state = self.state.lock();
            state.number += 1;
            order.batch.sender = self.name;
            order.batch.number = state.number;
            (Arc::new(order), state.counter(env.now()))
        };
        let unknown = |landing, cause| Unknown { op: "charge", resource: self.key.as_str().into(), cause, landing };
        let mut message = None::<Bytes>;
        let mut silent = None::<SilentWriter>;
        loop {
            let reply = if let Some(counter) = to.take() {
                let known = self.state.lock().revision;
                let message = message.get_or_insert_with(|| {
                    Arc::make_mut(&mut order).batch.since = known;
                    order.encode()
                });
                match self.ask(counter, message, until).await {
                    Ok(reply) => reply,
                    Err(NoReply(ended)) => {
                        let times =
                            1 + silent.filter(|silent| silent.counter == counter).map_or(0, |silent| silent.times);
                        silent = Some(SilentWriter { counter, revision: (!ended).then_some(known), times });
                        continue;
                    }
                }
            } else {
                let written = self.write_here(order.clone(), message.is_some(), silent.clone()).await;
                let after = if message.is_some() { Landing::InFlight } else { Landing::Settled };
                written.map_err(|unknown| unknown.after(after))?
            };
            match reply.reply {
                BatchReply::Counted { before, .. } => return Ok(order.judge(before, &reply)),
                BatchReply::Elsewhere(counter) => to = Some(counter).filter(|counter| *counter != self.name),
                BatchReply::Busy => {}
                BatchReply::Forgotten => {
                    // The next batch is written here first, and learns a newer revision.
                    self.state.lock().counter = None;
                    let unjudged = unknown(Landing::InFlight, Cause::Refused);
                    let is_named = self.is_named(&order).await.map_err(|unknown| unknown.after(Landing::InFlight))?;
                    return Err(if is_named { Unknown { op: JUDGE_COUNTED, ..unjudged } } else { unjudged });
                }
            }
            if env.now() >= until {
                let landing = if message.is_some() { Landing::InFlight } else { Landing::Settled };
                return Err(unknown(landing, Cause::Timeout));
            }
        }
    }

    /// Whether the record names this batch as counted.
    async fn is_named(&self, order: &BudgetWrite) -> Result<bool, Unknown> {
        let found = self.bucket.get(&self.key).await?;
        let record = record(found.as_ref().and_then(|version| version.value.as_ref()))
            .map_err(|cause| Unknown::settled("charge", self.key.as_str(), cause))?;
        let mut counted = record.iter().flat_map(|record| &record.batches.last);
        Ok(counted.any(|last| last.sender == self.name && last.number == order.batch.number))
    }

    /// Sends a batch to the process that counts.
    async fn ask(&self, counter: u64, message: &Bytes, until: Instant) -> Result<BudgetWriteReply, NoReply> {
        let env = self.bucket.env();
        let patience = until.min(env.now() + self.bucket.notes().distance.allow(BUSY_FOR, 4));
        loop {
            let by =
                until.min(env.now() + BUSY_AFTER + self.bucket.notes().distance.allow(REPLY_WITHIN - BUSY_AFTER, 1));
            let reply = match self.bucket.ask(&counter.to_string(), message.clone(), by).await {
                Ok(reply) => reply,
                Err(unknown) => return Err(NoReply(unknown.cause == Cause::NoResponders)),
            };
            match BudgetWriteReply::decode(&reply) {
                Ok(BudgetWriteReply { reply: BatchReply::Busy, .. }) if env.now() < patience => {}
                Ok(BudgetWriteReply { reply: BatchReply::Busy, .. }) | Err(_) => return Err(NoReply(false)),
                Ok(reply) => {
                    if let BatchReply::Counted { revision, .. } = reply.reply {
                        let mut state = self.state.lock();
                        state.revision = state.revision.max(revision);
                        state.counter = Some((counter, env.now()));
                    }
                    return Ok(reply);
                }
            }
        }
    }

    /// Writes a batch of this process, with those of others that wait here.
    async fn write_here(
        self: &Arc<Self>,
        order: Arc<BudgetWrite>,
        shared: bool,
        silent: Option<SilentWriter>,
    ) -> Result<BudgetWriteReply, Unknown> {
        let (answer, answered) = oneshot::channel();
        let waiting =
            QueuedWrite { order, shared, silent, answer: WriteAnswer::Here(answer), until: failover::until() };
        if self.submit(waiting) && self.write_waiting().await {
            self.write_on();
        }
        // The task ended without a reply: the process shuts down.
        answered.await.unwrap_or_else(|_| Err(Unknown::in_flight("charge", self.key.as_str(), Cause::Disconnected)))
    }

    /// Adds a batch to write. Returns whether the caller has to write it, because no task does.
    fn submit(&self, waiting: QueuedWrite) -> bool {
        let mut state = self.state.lock();
        let earlier = state.inbox.iter_mut().find(|earlier| earlier.order.batch.sender == waiting.order.batch.sender);
        match earlier {
            // A late copy. Its sender has a newer batch.
            Some(earlier) if earlier.order.batch.number > waiting.order.batch.number => return false,
            Some(earlier) => *earlier = waiting,
            None => {
                state.waits_since.get_or_insert_with(|| self.bucket.env().now());
                state.inbox.push(waiting);
            }
        }
        !std::mem::replace(&mut state.runs, true)
    }

    /// Writes batches in a task of its own, while there are any. Other processes wait for them, and every write has a deadline.
    fn write_on(self: &Arc<Self>) {
        let company = self.clone();
        self.bucket.env().detach(async move { while company.write_waiting().await {} });
    }

    /// Receives the batches of other processes. Returns whether it can.
    async fn serve(self: &Arc<Self>) -> bool {
        if self.state.lock().server.is_some() {
            return true;
        }
        let mut messages = match self.bucket.serve(&self.name.to_string()).await {
            Ok(messages) => messages,
            Err(unknown) => {
                tracing::debug!(%unknown, "budget_batches_not_received");
                return false;
            }
        };
        let company = Arc::downgrade(self);
        let server = self.bucket.env().spawn(async move {
            while let Some(asked) = messages.next().await {
                let Some(company) = company.upgrade() else { return };
                match BudgetWrite::decode(&asked.payload) {
                    Ok(order) => {
                        let order = Arc::new(order);
                        let answer = WriteAnswer::There(asked);
                        if company.submit(QueuedWrite { order, shared: true, silent: None, answer, until: None }) {
                            company.write_on();
                        }
                    }
                    // The sender writes the batch by itself.
                    Err(error) => tracing::debug!(%error, "budget_batch_not_understood"),
                }
            }
        });
        self.state.lock().server = Some(server);
        true
    }

    /// Takes the batches that wait. Returns them, and whether other processes made some of them.
    fn take_waiting(&self) -> (Vec<QueuedWrite>, bool) {
        let now = self.bucket.env().now();
        let mut state = self.state.lock();
        state.waits_since = None;
        let set = std::mem::take(&mut state.inbox);
        let for_others = set.iter().any(|waiting| !matches!(waiting.answer, WriteAnswer::Here(_)));
        if for_others {
            state.counts_until = Some(now + NEWS_FOR);
        }
        if set.len() > 1 {
            state.wrote_for_several = Some(now);
        }
        (set, for_others)
    }

    /// Writes the batches that wait. Returns whether more have arrived.
    async fn write_waiting(self: &Arc<Self>) -> bool {
        let env = self.bucket.env();
        let collects_until = {
            let state = self.state.lock();
            let collects = state.wrote_for_several.is_some_and(|at| env.now().since(at) < COLLECTS_FOR);
            state.waits_since.filter(|_| collects).map(|since| since + COLLECT)
        };
        // A sleep takes up to a millisecond even if its time is past, so a lone process skips it.
        if let Some(until) = collects_until {
            env.sleep_until(until).await;
        }
        let (mut set, for_others) = self.take_waiting();
        let batches: Vec<(Arc<BudgetWrite>, bool)> =
            set.iter().map(|waiting| (waiting.order.clone(), waiting.shared)).collect();
        let silent = set.iter_mut().find_map(|waiting| waiting.silent.take());
        let until = set.iter().filter_map(|waiting| waiting.until).max();
        let mut writing = pin!(failover::wait_until(until, self.write(&batches, silent)));
        let written = loop {
            match env.within(env.now() + BUSY_AFTER, &mut writing).await {
                Ok(written) => break written,
                Err(_) => {
                    let mut state = self.state.lock();
                    set.iter_mut().chain(&mut state.inbox).for_each(QueuedWrite::reply_busy);
                }
            }
        };
        self.answer(set, written);
        if for_others {
            env.sleep(PAUSE).await;
        }
        let mut state = self.state.lock();
        state.runs = !state.inbox.is_empty();
        state.runs
    }

    fn answer(&self, set: Vec<QueuedWrite>, written: Result<Vec<BudgetWriteReply>, Unknown>) {
        let mut replies = match written {
            Ok(replies) => replies.into_iter(),
            Err(unknown) => {
                // Other processes get no reply, and read the record.
                for waiting in set {
                    if let WriteAnswer::Here(answer) = waiting.answer {
                        drop(answer.send(Err(unknown.clone())));
                    }
                }
                return;
            }
        };
        for (waiting, reply) in set.into_iter().zip(&mut replies) {
            // A sender that was told to wait has asked again.
            let again = {
                let mut state = self.state.lock();
                let place = state.inbox.iter().position(|other| other.order == waiting.order);
                place.map(|place| state.inbox.swap_remove(place).answer)
            };
            if let Some(again) = again {
                again.give(reply.clone());
            }
            waiting.answer.give(reply);
        }
    }

    /// Counts all batches in one write, unless another process counts. Returns a reply to each.
    async fn write(
        self: &Arc<Self>,
        batches: &[(Arc<BudgetWrite>, bool)],
        silent: Option<SilentWriter>,
    ) -> Result<Vec<BudgetWriteReply>, Unknown> {
        let env = self.bucket.env();
        let now = env.now();
        let counts = self.state.lock().counts_until.is_some_and(|until| now < until);
        let mut counts = (counts || silent.is_some()) && self.serve().await;
        // A refusal may write nothing. It then relies on the version, which must be current.
        let refuses = batches.iter().any(|(order, _)| order.batch.items.iter().any(PendingCharge::is_refusal));
        let (mut begin, avoided) = {
            let mut state = self.state.lock();
            let revision = state.revision;
            let last = state.last.take().filter(|(last, at)| {
                !refuses && silent.is_none() && last.version.revision == revision && now.since(*at) < NEWS_FOR
            });
            let avoided = state.avoided.filter(|(_, until)| now < *until).map(|(avoided, _)| avoided);
            (last.map_or(FirstRequest::Reading, |(last, _)| FirstRequest::Found(Some(last))), avoided)
        };
        let until = failover::deadline(now + CHARGE_WITHIN);
        let mut decisions = 0;
        let mut elsewhere = None;
        let mut beside = None;
        let mut replaced_at = env.wall();
        let (mut replies, left) = loop {
            let counted = change(&self.bucket, &self.key, begin, Some(until), |stands| {
                decisions += 1;
                if decisions == 2 && !counts {
                    return Ok(ModifyStep::Keep(None));
                }
                let record = record(stands.and_then(|version| version.value.as_ref()))?;
                let (revision, written) =
                    stands.map_or_else(|| (0, env.wall()), |version| (version.revision, version.written));
                elsewhere = None;
                beside = None;
                replaced_at = written;
                if let Some(record) = &record
                    && let counter = record.batches.counter
                    && counter != 0
                    && counter != self.name
                    && (decisions > 1 || is_recent(written, env.wall()))
                {
                    match &silent {
                        _ if avoided == Some(counter) => beside = Some(counter),
                        Some(silent) if silent.counter == counter && silent.has_stopped(revision) => {}
                        Some(silent) if silent.counter == counter && silent.times >= SILENCES => {
                            beside = Some(counter);
                        }
                        _ => {
                            elsewhere = Some(counter);
                            let reply = |(order, _): &(Arc<BudgetWrite>, bool)| {
                                Ok(order
                                    .find(record, revision)?
                                    .unwrap_or_else(|| BatchReply::Elsewhere(counter).into()))
                            };
                            return Ok(ModifyStep::Keep(Some(
                                batches.iter().map(reply).collect::<Result<_, Cause>>()?,
                            )));
                        }
                    }
                }
                let named = Vec::from_iter(batches.iter().map(|(order, shared)| (&**order, *shared)));
                let (counted, replies) = reserve::count(record.as_ref(), revision, written, &named)?;
                let Some(mut counted) = counted else { return Ok(ModifyStep::Keep(Some(replies))) };
                // A process that counts and is alive names itself again.
                counted.batches.counter = if counts && beside.is_none() { self.name } else { 0 };
                Ok(ModifyStep::Put(WriteContent::Value(counted.encode()), Some(replies)))
            });
            match counted.await.map_err(|error| unwritten(&self.key, error))? {
                (Some(replies), left) => break (replies, left),
                // Another process wrote at the same time. The next write may name this one, so it must receive batches before.
                (None, left) => (counts, begin) = (self.serve().await, FirstRequest::Found(left.last(&self.bucket))),
            }
        };
        let now = env.now();
        let revision = left.revision();
        let mut state = self.state.lock();
        // Lower than before if the store went back to an older copy.
        state.revision = revision;
        // The kept version has this machine's time. By a wrong one, the next write would forget batches that are under way.
        let is_in_step =
            |last: &NewestVersion| last.version.written.duration_since(replaced_at).as_secs().abs() < NAMED_S / 2;
        state.last = left.last(&self.bucket).filter(is_in_step).map(|last| (last, now));
        state.counter = elsewhere.map(|counter| (counter, now));
        if let Some(counter) = beside
            && avoided.is_none()
        {
            state.avoided = Some((counter, now + NEWS_FOR));
        }
        if state.counter.is_some() {
            state.counts_until = None;
        } else if decisions > 1 {
            // Another process wrote at the same time.
            state.counts_until = Some(now + NEWS_FOR);
        }
        for reply in &mut replies {
            if let BatchReply::Counted { revision: known, .. } = &mut reply.reply {
                *known = revision;
            }
        }
        Ok(replies)
    }
}

/// No reply from the process that counts, and whether it has ended.
struct NoReply(bool);

impl SilentWriter {
    /// Whether the record shows no sign of the process since it was asked.
    fn has_stopped(&self, revision: u64) -> bool {
        self.revision.is_none_or(|known| known == revision)
    }
}

impl WriteAnswer {
    fn give(self, reply: BudgetWriteReply) {
        match self {
            // The caller may be gone.
            WriteAnswer::Here(answer) => drop(answer.send(Ok(reply))),
            WriteAnswer::There(asked) => asked.reply(reply.encode()),
            WriteAnswer::Busy => {}
        }
    }
}

impl QueuedWrite {
    fn reply_busy(&mut self) {
        if let WriteAnswer::There(_) = self.answer {
            std::mem::replace(&mut self.answer, WriteAnswer::Busy).give(BatchReply::Busy.into());
        }
    }
}

impl SharedWriterState {
    /// The other process that counts, if there was news of it lately.
    fn counter(&self, now: Instant) -> Option<u64> {
        let (counter, at) = self.counter?;
        let avoided = self.avoided.is_some_and(|(avoided, until)| avoided == counter && now < until);
        (now.since(at) < NEWS_FOR && !avoided).then_some(counter)
    }
}

/// Whether a record was written in the last seconds. A wrong clock costs requests, and no charge.
fn is_recent(written: Timestamp, now: Timestamp) -> bool {
    now.duration_since(written) < SignedDuration::try_from(NEWS_FOR).unwrap_or(SignedDuration::MAX)
}
