//! Counts batches in the company's record by compare-and-set, and decides from that record which process is the writer.
//!
//! Uses [`coordproto::reserve::count`] for the arithmetic, and [`change`] for the write. Tests: those of [`super`].

use std::sync::Arc;

use coordproto::answer::{Cause, Unknown};
use coordproto::batch::{BATCH_RETENTION_SECS, BatchReply};
use coordproto::listing::KeyVersion;
use coordproto::record::budget::BudgetRecord;
use coordproto::reserve::{self, BudgetWrite, BudgetWriteReply, WriteToCount};
use jiff::{SignedDuration, Timestamp};

use super::{AvoidedWriter, HINT_TTL, NO_WRITER, ProcessId, RemoteWriter, SharedWriter, SilentWriter};
use crate::env::Instant;
use crate::failover;
use crate::slots::budgets::CHARGE_TIMEOUT;
use crate::slots::budgets::record::{decode_record, write_error};
use crate::store::modify::{FinalVersion, FirstRequest, ModifyStep, change};
use crate::store::{Bucket, NewestVersion, WriteContent};

/// After this many missing replies in a row, a sender bypasses a writer that is alive.
const MISSED_REPLIES_MAX: u32 = 3;

/// A batch for the next write.
#[derive(Clone)]
pub(super) struct BatchToWrite {
    pub(super) write: Arc<BudgetWrite>,
    /// Whether it was sent between processes. Then another one may write it too, and the record must keep its number.
    pub(super) was_sent: bool,
}

/// What this process knows of the company's record.
#[derive(Default)]
pub(super) struct KnownRecord {
    /// The newest revision, from a write, a read or a writer's reply.
    pub(super) revision: u64,
    /// The version that this process last read or wrote. It saves the next write its read.
    cached: Option<CachedVersion>,
}

struct CachedVersion {
    newest: NewestVersion,
    cached_at: Instant,
}

/// One write of the record, through all its conflicts.
struct WriteProgress<'a> {
    batches: &'a [BatchToWrite],
    silent: Option<&'a SilentWriter>,
    avoided: Option<ProcessId>,
    /// Whether this process may name itself as the writer. It must receive batches before it does.
    may_be_writer: bool,
    /// How many decisions were asked for: one, and one more after each conflict.
    decisions: u32,
    /// What the last decision did about the writer that the record names.
    role: WriteRole,
    /// When the version of the last decision was written.
    previous_written: Timestamp,
}

/// What this process does about the writer that the record names.
#[derive(Clone, Copy)]
enum WriteRole {
    /// It writes, because no other process is the writer, or that one has stopped.
    Write,
    /// It writes although this other writer is alive, because that one's replies do not arrive.
    Bypass(ProcessId),
    /// It writes nothing, and refers the batches to this other writer.
    Refer(ProcessId),
}

/// How a call of [`change`] ends.
enum WriteEnd {
    /// A reply to each batch, in order.
    Replies(Vec<BudgetWriteReply>),
    /// Nothing is written yet. A conflict has shown that other processes charge too, so this one should offer to write for them.
    FirstConflict,
}

impl<B: Bucket> SharedWriter<B> {
    /// Counts all batches in one write, unless another process is the writer. Returns a reply to each.
    pub(super) async fn write_record(
        self: &Arc<Self>,
        batches: &[BatchToWrite],
        silent: Option<&SilentWriter>,
    ) -> Result<Vec<BudgetWriteReply>, Unknown> {
        let env = self.bucket.env();
        let now = env.now();
        let is_writer = self.state.lock().hints.is_writer(now);
        // This process may have to take over from a silent writer.
        let may_be_writer = (is_writer || silent.is_some()) && self.start_receiving().await;
        // A refusal may write nothing, so no conflict would reveal a stale version. And only the current version shows whether
        // a silent writer has stopped.
        let must_read = batches.iter().any(|batch| batch.write.has_refusal()) || silent.is_some();
        let mut first_request;
        let avoided;
        {
            let mut state = self.state.lock();
            first_request = state.record.take_first_request(must_read, now);
            avoided = state.hints.avoided_writer(now);
        }
        let deadline = failover::deadline(now + CHARGE_TIMEOUT);
        let mut write = WriteProgress {
            batches,
            silent,
            avoided,
            may_be_writer,
            decisions: 0,
            role: WriteRole::Write,
            previous_written: env.wall(),
        };
        loop {
            let decide = |current: Option<&KeyVersion>| self.decide(&mut write, current);
            let changed = change(&self.bucket, &self.key, first_request, Some(deadline), decide).await;
            let (end, version) = changed.map_err(|error| write_error(&self.key, error))?;
            match end {
                WriteEnd::Replies(mut replies) => {
                    set_revision(&mut replies, version.revision());
                    self.learn_from(&write, version);
                    return Ok(replies);
                }
                WriteEnd::FirstConflict => {
                    // Other processes send their batches as soon as the record names this one, so it must receive them first.
                    write.may_be_writer = self.start_receiving().await;
                    first_request = FirstRequest::Found(version.last(&self.bucket));
                }
            }
        }
    }

    /// Decides what to write over the `current` version. [`change`] calls it again after each conflict.
    fn decide(
        &self,
        write: &mut WriteProgress<'_>,
        current: Option<&KeyVersion>,
    ) -> Result<ModifyStep<WriteEnd>, Cause> {
        write.decisions += 1;
        let is_first_conflict = write.decisions == 2;
        if is_first_conflict && !write.may_be_writer {
            // To become the writer, this process must subscribe, and a decision cannot await. So it leaves `change` for that.
            return Ok(ModifyStep::Keep(WriteEnd::FirstConflict));
        }
        let record = decode_record(current.and_then(|version| version.value.as_ref()))?;
        let revision = current.map_or(0, |version| version.revision);
        let written = current.map_or_else(|| self.bucket.env().wall(), |version| version.written);
        write.previous_written = written;
        write.role = match &record {
            Some(record) => self.choose_role(write, record.batches.writer, revision, written),
            None => WriteRole::Write,
        };
        if let WriteRole::Refer(writer) = write.role
            && let Some(record) = &record
        {
            let replies = refer(write.batches, writer, record, revision)?;
            return Ok(ModifyStep::Keep(WriteEnd::Replies(replies)));
        }

        let to_count = write.batches.iter().map(|batch| WriteToCount { write: &batch.write, was_sent: batch.was_sent });
        let (new_record, replies) = reserve::count(record.as_ref(), revision, written, &Vec::from_iter(to_count))?;
        let Some(mut new_record) = new_record else { return Ok(ModifyStep::Keep(WriteEnd::Replies(replies))) };
        new_record.batches.writer = match write.role {
            WriteRole::Write if write.may_be_writer => self.own_id,
            // A bypassed writer that is alive names itself again with its next write.
            _ => NO_WRITER,
        };
        Ok(ModifyStep::Put(WriteContent::Value(new_record.encode()), WriteEnd::Replies(replies)))
    }

    /// Decides what to do about the `named` writer of the record at `revision`.
    fn choose_role(&self, write: &WriteProgress<'_>, named: ProcessId, revision: u64, written: Timestamp) -> WriteRole {
        if named == NO_WRITER || named == self.own_id {
            return WriteRole::Write;
        }
        // The name in an old record may be that of a process that has ended. A conflict proves that the record is in use.
        let is_in_use = write.had_conflict() || is_recent(written, self.bucket.env().wall());
        if !is_in_use {
            return WriteRole::Write;
        }
        if write.avoided == Some(named) {
            return WriteRole::Bypass(named);
        }
        if let Some(silent) = write.silent
            && silent.id == named
        {
            if silent.has_stopped(revision) {
                return WriteRole::Write;
            }
            if silent.missed_replies >= MISSED_REPLIES_MAX {
                return WriteRole::Bypass(named);
            }
        }
        WriteRole::Refer(named)
    }

    /// Keeps what a finished write has shown about the record and its writer.
    fn learn_from(&self, write: &WriteProgress<'_>, version: FinalVersion) {
        let now = self.bucket.env().now();
        let mut state = self.state.lock();
        // Not the maximum: the revision goes down if the store is restored to an older state.
        state.record.revision = version.revision();
        state.record.cached = match version.last(&self.bucket) {
            Some(newest) if has_plausible_time(&newest, write.previous_written) => {
                Some(CachedVersion { newest, cached_at: now })
            }
            _ => None,
        };

        let hints = &mut state.hints;
        if let WriteRole::Refer(writer) = write.role {
            hints.remote = Some(RemoteWriter { id: writer, confirmed_at: now });
            hints.is_writer_until = None;
            return;
        }
        hints.remote = None;
        // The period is never extended, so that this process tries the writer again when it ends.
        if let WriteRole::Bypass(writer) = write.role
            && write.avoided.is_none()
        {
            hints.avoided = Some(AvoidedWriter { id: writer, until: now + HINT_TTL });
        }
        if write.had_conflict() {
            hints.is_writer_until = Some(now + HINT_TTL);
        }
    }
}

impl WriteProgress<'_> {
    fn had_conflict(&self) -> bool {
        self.decisions > 1
    }
}

impl KnownRecord {
    /// How the next write begins. It empties the cache, because a failed write leaves the record's version unknown.
    fn take_first_request(&mut self, must_read: bool, now: Instant) -> FirstRequest {
        let Some(CachedVersion { newest, cached_at }) = self.cached.take() else { return FirstRequest::Reading };
        if !must_read && newest.version.revision == self.revision && now.since(cached_at) < HINT_TTL {
            FirstRequest::Found(Some(newest))
        } else {
            FirstRequest::Reading
        }
    }
}

/// Refers each batch to `writer`. One that the record has already gets its result.
fn refer(
    batches: &[BatchToWrite],
    writer: ProcessId,
    record: &BudgetRecord,
    revision: u64,
) -> Result<Vec<BudgetWriteReply>, Cause> {
    let reply_to = |batch: &BatchToWrite| match batch.write.find(record, revision)? {
        Some(reply) => Ok(reply),
        None => Ok(BatchReply::Elsewhere(writer).into()),
    };
    batches.iter().map(reply_to).collect()
}

/// The replies were made before the write, so they still have the revision that it replaced.
fn set_revision(replies: &mut [BudgetWriteReply], new_revision: u64) {
    for reply in replies {
        if let BatchReply::Counted { revision, .. } = &mut reply.reply {
            *revision = new_revision;
        }
    }
}

/// Whether a version may be cached. One that this process wrote has this machine's time, and the next write forgets batches by
/// that time. With a wrong clock, it would forget batches whose senders still wait.
fn has_plausible_time(newest: &NewestVersion, previous_written: Timestamp) -> bool {
    newest.version.written.duration_since(previous_written).as_secs().abs() < BATCH_RETENTION_SECS / 2
}

/// Whether a record was written within [`HINT_TTL`]. A wrong clock costs requests, and no charge.
fn is_recent(written: Timestamp, now: Timestamp) -> bool {
    now.duration_since(written) < SignedDuration::try_from(HINT_TTL).unwrap_or(SignedDuration::MAX)
}
