//! Collects the batches that this process has to write, its own and those of other processes, and returns the replies.
//!
//! One task at a time empties the inbox, with one write for all the batches in it.
//!
//! Uses [`Bucket::serve`] and [`record_write`](super::record_write). Tests: those of [`super`].

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use coordproto::answer::{Cause, Unknown};
use coordproto::batch::BatchReply;
use coordproto::reserve::{BudgetWrite, BudgetWriteReply};
use futures_util::StreamExt;
use tokio::sync::oneshot;

use super::record_write::BatchToWrite;
use super::{BUSY_REPLY_INTERVAL, HINT_TTL, ProcessId, SharedWriter, SilentWriter};
use crate::env::{Elapsed, Instant};
use crate::failover;
use crate::store::{Bucket, IncomingRequest};

/// The pause after a write for other processes. It lets a process that writes for itself get through.
const PAUSE_AFTER_WRITE: Duration = Duration::from_micros(300);

/// How long the writer collects batches before it writes. It replies to them together, so their seats are written at the same
/// time, and the brokers store those writes in few entries.
const COLLECT_TIME: Duration = Duration::from_millis(15);

/// The writer collects only for this long after a write of several batches. Later, it writes a batch at once.
const KEEP_COLLECTING_FOR: Duration = Duration::from_millis(200);

/// The batches that wait for the next write.
#[derive(Default)]
pub(super) struct BatchInbox {
    /// At most one for each sender.
    batches: Vec<QueuedBatch>,
    /// When the first of them arrived.
    first_arrival: Option<Instant>,
    /// When the last write of several batches began.
    last_combined_write: Option<Instant>,
    /// Whether a task is emptying the inbox. That task also writes the batches that arrive meanwhile.
    has_writing_task: bool,
}

/// A batch in the inbox.
struct QueuedBatch {
    batch: BatchToWrite,
    /// The writer that this process has sent the batch to, without a reply.
    silent: Option<SilentWriter>,
    reply_to: ReplyTo,
    /// Until when its charges wait for a leader.
    failover_until: Option<Instant>,
}

/// Where the reply to a batch goes.
enum ReplyTo {
    /// This process made the batch.
    Local(oneshot::Sender<Result<BudgetWriteReply, Unknown>>),
    /// Another process made it, and waits for the reply.
    Remote(IncomingRequest),
    /// Another process made it, and has got the reply "busy". A request has only one reply, so it will send the batch again.
    AlreadyReplied,
}

/// The batches of one write.
struct TakenBatches {
    taken: Vec<QueuedBatch>,
    /// Whether other processes made some of them.
    has_remote: bool,
}

impl<B: Bucket> SharedWriter<B> {
    /// Writes a batch of this process, together with the others in the inbox. `was_sent`: another process may have it too.
    pub(super) async fn write_own_batch(
        self: &Arc<Self>,
        write: Arc<BudgetWrite>,
        was_sent: bool,
        silent: Option<SilentWriter>,
    ) -> Result<BudgetWriteReply, Unknown> {
        let (reply_sender, reply) = oneshot::channel();
        let must_write = self.enqueue(QueuedBatch {
            batch: BatchToWrite { write, was_sent },
            silent,
            reply_to: ReplyTo::Local(reply_sender),
            failover_until: failover::until(),
        });
        if must_write {
            // The first write needs no task of its own. Later ones do, or they would delay this batch's reply.
            let has_more = self.write_inbox().await;
            if has_more {
                self.spawn_writing_task();
            }
        }
        // The task ended without a reply: the process shuts down.
        reply.await.unwrap_or_else(|_| Err(Unknown::in_flight("charge", self.key.as_str(), Cause::Disconnected)))
    }

    /// Starts to receive the batches of other processes, unless it does already. Returns whether it receives them now.
    pub(super) async fn start_receiving(self: &Arc<Self>) -> bool {
        if self.state.lock().receiver.is_some() {
            return true;
        }
        let mut requests = match self.bucket.serve(&self.own_id.to_string()).await {
            Ok(requests) => requests,
            Err(unknown) => {
                tracing::debug!(%unknown, "budget_batches_not_received");
                return false;
            }
        };
        // The writer owns this task, so a strong reference would keep both alive forever.
        let writer = Arc::downgrade(self);
        let receiver = self.bucket.env().spawn(async move {
            while let Some(request) = requests.next().await {
                let Some(writer) = writer.upgrade() else { return };
                writer.receive(request);
            }
        });
        self.state.lock().receiver = Some(receiver);
        true
    }

    fn receive(self: &Arc<Self>, request: IncomingRequest) {
        let write = match BudgetWrite::decode(&request.payload) {
            Ok(write) => Arc::new(write),
            Err(error) => {
                // Without a reply, the sender writes the batch itself.
                tracing::debug!(%error, "budget_batch_not_understood");
                return;
            }
        };
        let must_write = self.enqueue(QueuedBatch {
            batch: BatchToWrite { write, was_sent: true },
            silent: None,
            reply_to: ReplyTo::Remote(request),
            failover_until: None,
        });
        if must_write {
            self.spawn_writing_task();
        }
    }

    /// Adds a batch to the inbox. Returns whether the caller must empty the inbox, because no task does.
    fn enqueue(&self, new: QueuedBatch) -> bool {
        let mut state = self.state.lock();
        let inbox = &mut state.inbox;
        match inbox.batches.iter_mut().find(|queued| queued.sender() == new.sender()) {
            // A late copy. Its sender has a newer batch.
            Some(queued) if queued.number() > new.number() => return false,
            // The sender waits only for the reply to its latest request.
            Some(queued) => *queued = new,
            None => {
                inbox.first_arrival.get_or_insert_with(|| self.bucket.env().now());
                inbox.batches.push(new);
            }
        }
        let must_write = !inbox.has_writing_task;
        inbox.has_writing_task = true;
        must_write
    }

    /// Empties the inbox in a task. It is detached, because other processes wait for it, and every write has a deadline.
    fn spawn_writing_task(self: &Arc<Self>) {
        let writer = self.clone();
        self.bucket.env().detach(async move { while writer.write_inbox().await {} });
    }

    /// Writes the batches in the inbox, and replies to them. Returns whether more have arrived: the caller must write those too.
    async fn write_inbox(self: &Arc<Self>) -> bool {
        let env = self.bucket.env();
        // A sleep takes up to a millisecond even if its time is past, so a lone process skips it.
        if let Some(until) = self.collect_until() {
            env.sleep_until(until).await;
        }
        let TakenBatches { mut taken, has_remote } = self.take_batches();
        // The write gets its own list, because the "busy" replies change `taken` while it runs.
        let batches: Vec<BatchToWrite> = taken.iter().map(|queued| queued.batch.clone()).collect();
        let silent = taken.iter().find_map(|queued| queued.silent);
        let failover_until = taken.iter().filter_map(|queued| queued.failover_until).max();
        let mut writing = pin!(failover::wait_until(failover_until, self.write_record(&batches, silent.as_ref())));
        let written = loop {
            match env.within(env.now() + BUSY_REPLY_INTERVAL, &mut writing).await {
                Ok(written) => break written,
                Err(Elapsed) => {
                    let mut state = self.state.lock();
                    for queued in taken.iter_mut().chain(&mut state.inbox.batches) {
                        queued.reply_busy();
                    }
                }
            }
        };
        match written {
            Ok(replies) => self.send_replies(taken, replies),
            Err(unknown) => report_failure(taken, &unknown),
        }
        if has_remote {
            env.sleep(PAUSE_AFTER_WRITE).await;
        }
        let mut state = self.state.lock();
        let has_more = !state.inbox.batches.is_empty();
        state.inbox.has_writing_task = has_more;
        has_more
    }

    /// Until when to wait for more batches. `None` to write at once.
    fn collect_until(&self) -> Option<Instant> {
        let state = self.state.lock();
        let last_combined_write = state.inbox.last_combined_write?;
        if self.bucket.env().now().since(last_combined_write) >= KEEP_COLLECTING_FOR {
            return None;
        }
        Some(state.inbox.first_arrival? + COLLECT_TIME)
    }

    fn take_batches(&self) -> TakenBatches {
        let now = self.bucket.env().now();
        let mut state = self.state.lock();
        state.inbox.first_arrival = None;
        let taken = std::mem::take(&mut state.inbox.batches);
        let has_remote = taken.iter().any(|queued| !matches!(queued.reply_to, ReplyTo::Local(_)));
        if has_remote {
            state.hints.is_writer_until = Some(now + HINT_TTL);
        }
        if taken.len() > 1 {
            state.inbox.last_combined_write = Some(now);
        }
        TakenBatches { taken, has_remote }
    }

    fn send_replies(&self, taken: Vec<QueuedBatch>, replies: Vec<BudgetWriteReply>) {
        for (queued, reply) in taken.into_iter().zip(replies) {
            // After a "busy" reply, the sender has sent the batch again, and waits for the reply to that copy.
            if let Some(copy_reply_to) = self.remove_copy(&queued.batch.write) {
                copy_reply_to.send(reply.clone());
            }
            queued.reply_to.send(reply);
        }
    }

    /// Removes a copy of `write` from the inbox, and returns where its reply goes.
    fn remove_copy(&self, write: &Arc<BudgetWrite>) -> Option<ReplyTo> {
        let mut state = self.state.lock();
        let position = state.inbox.batches.iter().position(|queued| queued.batch.write == *write)?;
        Some(state.inbox.batches.swap_remove(position).reply_to)
    }
}

/// Reports a failed write to this process's sender. Other processes get no reply, and then read the record.
fn report_failure(taken: Vec<QueuedBatch>, unknown: &Unknown) {
    for queued in taken {
        if let ReplyTo::Local(sender) = queued.reply_to {
            // The receiver may be gone.
            let _ = sender.send(Err(unknown.clone()));
        }
    }
}

impl QueuedBatch {
    fn sender(&self) -> ProcessId {
        self.batch.write.batch.sender
    }

    fn number(&self) -> u64 {
        self.batch.write.batch.number
    }

    fn reply_busy(&mut self) {
        if let ReplyTo::Remote(_) = self.reply_to {
            let remote = std::mem::replace(&mut self.reply_to, ReplyTo::AlreadyReplied);
            remote.send(BatchReply::Busy.into());
        }
    }
}

impl ReplyTo {
    fn send(self, reply: BudgetWriteReply) {
        match self {
            ReplyTo::Local(sender) => {
                // The receiver may be gone.
                let _ = sender.send(Ok(reply));
            }
            ReplyTo::Remote(request) => request.reply(reply.encode()),
            ReplyTo::AlreadyReplied => {}
        }
    }
}
