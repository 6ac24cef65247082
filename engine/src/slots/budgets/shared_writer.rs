//! Writes the company's record. While several processes charge, one of them writes for all.
//!
//! # The problem
//! Every charge of the fleet changes this one record, by compare-and-set. If each of 100 processes wrote its own charges, most
//! writes would conflict.
//!
//! # Why a forwarded charge is not enough
//! One process could write for all. But a sender that gets no reply cannot tell whether its charges were counted. If it writes
//! them itself, they may count twice. If it does not, they may be lost. A lease would not settle that, and all charges would wait
//! for its expiry after a crash.
//!
//! # The design
//! - A process sends its charges as a numbered *batch*, one batch at a time.
//! - The record keeps the number of each sender's last batch, in the same write as its tokens. So any process may write any
//!   batch, twice or late, and it counts once.
//! - The record names one process as the *writer*. The others send it their batches over core NATS. It writes them together, and
//!   replies to each with the spend before it. From that spend, the sender judges its own charges.
//! - The name is a hint, and no lease. A sender without a reply reads the record, and takes over if the writer has stopped. Two
//!   writers at once cost conflicts, and never a wrong count.
//! - A process names itself only after a conflict, a silent writer, or a batch from another process. So a lone process sends and
//!   receives no batches.
//!
//! Each process has all three parts:
//! 1. [`sender`] takes a batch of this process to the writer, or to its own inbox.
//! 2. [`inbox`] collects the batches that this process has to write, and returns the replies.
//! 3. [`record_write`] makes the compare-and-set, and decides which process is the writer.
//!
//! See `docs/internals/budgets.md`. Uses [`coordproto::batch`] and [`crate::store`].
//! Tests: `engine/src/slots/budgets/tests.rs`, `tests/src/cases/budgets.rs`.

mod inbox;
mod record_write;
mod sender;

use std::time::Duration;

use coordproto::key::Key;
use parking_lot::Mutex;

use self::inbox::BatchInbox;
use self::record_write::KnownRecord;
pub(super) use self::sender::is_counted_without_verdict;
use crate::env::Instant;
use crate::store::Bucket;
use crate::tasks::Task;

/// How long a process relies on what it has learned about the writer and the record.
const HINT_TTL: Duration = Duration::from_secs(10);

/// While a write is slow, the writer replies "busy" at this interval, so that the senders do not take it for dead.
const BUSY_REPLY_INTERVAL: Duration = Duration::from_millis(50);

/// Names a process in batches and in the record. It is also the address at which that process receives batches.
type ProcessId = u64;

/// In the record: no process writes for the others.
const NO_WRITER: ProcessId = 0;

/// This process's part in writing the company's record.
pub(super) struct SharedWriter<B> {
    bucket: B,
    /// The key of the company's record.
    pub(super) key: Key,
    own_id: ProcessId,
    state: Mutex<SharedWriterState>,
}

#[derive(Default)]
struct SharedWriterState {
    last_batch_number: u64,
    record: KnownRecord,
    hints: WriterHints,
    inbox: BatchInbox,
    /// The task that receives the batches of other processes. It starts before this process first names itself.
    receiver: Option<Task<()>>,
}

/// Which process is the writer, as far as this one knows. A wrong hint costs requests, and never a wrong count.
#[derive(Default)]
struct WriterHints {
    remote: Option<RemoteWriter>,
    avoided: Option<AvoidedWriter>,
    /// Until when this process takes itself for the writer.
    is_writer_until: Option<Instant>,
}

/// Another process that is the writer.
#[derive(Clone, Copy)]
struct RemoteWriter {
    id: ProcessId,
    /// When its reply or the record last showed that.
    confirmed_at: Instant,
}

/// A writer that is alive, but whose replies do not reach this process. Each batch sent to it would wait for a timeout.
#[derive(Clone, Copy)]
struct AvoidedWriter {
    id: ProcessId,
    until: Instant,
}

/// A writer that did not reply to the current batch.
#[derive(Clone, Copy)]
struct SilentWriter {
    id: ProcessId,
    /// The newest revision that this process knew when it sent the batch. `None` if the writer's process is gone.
    revision_when_sent: Option<u64>,
    /// How many replies in a row are missing.
    missed_replies: u32,
}

impl<B: Bucket> SharedWriter<B> {
    pub(super) fn new(bucket: B, key: Key) -> SharedWriter<B> {
        // Processes with the same random numbers start at different instants.
        let random = bucket.env().random() ^ bucket.env().wall().as_nanosecond() as u64;
        // A number in JSON is exact up to 53 bits. The lowest bit keeps the id apart from `NO_WRITER`.
        let own_id = (random >> 11) | 1;
        SharedWriter { bucket, key, own_id, state: Mutex::default() }
    }

    /// Whether other processes send their batches to this one.
    pub(super) fn writes_for_others(&self) -> bool {
        let now = self.bucket.env().now();
        self.state.lock().hints.is_writer(now)
    }
}

impl WriterHints {
    /// Whether this process is the writer.
    fn is_writer(&self, now: Instant) -> bool {
        self.is_writer_until.is_some_and(|until| now < until)
    }

    /// The process to send a batch to. `None` if this process should try to write it.
    fn remote_writer(&self, now: Instant) -> Option<ProcessId> {
        let remote = self.remote?;
        let is_recent = now.since(remote.confirmed_at) < HINT_TTL;
        let is_avoided = self.avoided_writer(now) == Some(remote.id);
        if is_recent && !is_avoided { Some(remote.id) } else { None }
    }

    fn avoided_writer(&self, now: Instant) -> Option<ProcessId> {
        let avoided = self.avoided?;
        if now < avoided.until { Some(avoided.id) } else { None }
    }
}

impl SilentWriter {
    /// Whether its process is gone, or the record has not changed since the batch was sent.
    fn has_stopped(&self, current_revision: u64) -> bool {
        self.revision_when_sent.is_none_or(|revision| revision == current_revision)
    }
}
