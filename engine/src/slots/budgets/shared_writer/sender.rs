//! Gets one batch of this process counted: by the writer if there is one, and otherwise through this process's own inbox.
//!
//! Uses [`Bucket::ask`] and [`inbox`](super::inbox). Tests: those of [`super`].

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use coordproto::answer::{Cause, Landing, Unknown};
use coordproto::batch::BatchReply;
use coordproto::reserve::{BudgetWrite, BudgetWriteReply};
use coordproto::tally::ChargeResult;

use super::{BUSY_REPLY_INTERVAL, ProcessId, RemoteWriter, SharedWriter, SilentWriter};
use crate::env::Instant;
use crate::failover;
use crate::slots::budgets::CHARGE_TIMEOUT;
use crate::slots::budgets::record::decode_record;
use crate::store::Bucket;

/// How long a sender waits for one reply of the writer.
const REPLY_TIMEOUT: Duration = Duration::from_millis(130);

/// How long a sender accepts "busy" replies before it treats the writer as silent.
const BUSY_TIMEOUT: Duration = Duration::from_secs(1);

/// The `op` of an unknown that [`is_counted_without_verdict`].
const COUNTED_WITHOUT_VERDICT: &str = "judge counted charge";

/// Whether the record has the batch all the same. Its reply was lost, and the window that judged it has ended since.
///
/// Ask before the unknown is renamed for its caller.
pub(in crate::slots::budgets) fn is_counted_without_verdict(unknown: &Unknown) -> bool {
    unknown.op == COUNTED_WITHOUT_VERDICT
}

/// Why the writer gave no usable reply.
enum NoReply {
    /// No process listens at its address.
    Gone,
    /// It may be alive. Its reply was late, lost or unreadable, or it stayed busy.
    Silent,
}

impl<B: Bucket> SharedWriter<B> {
    /// Counts all changes of `write` as one batch. Returns the results in order.
    ///
    /// Calls must not overlap, because the record keeps only the last batch of each sender.
    ///
    /// # Errors
    /// Unknown for all of them.
    pub(in crate::slots::budgets) async fn count(
        self: &Arc<Self>,
        mut write: BudgetWrite,
    ) -> Result<Vec<ChargeResult>, Unknown> {
        let env = self.bucket.env();
        let deadline = failover::deadline(env.now() + CHARGE_TIMEOUT);
        let mut send_to = {
            let mut state = self.state.lock();
            state.last_batch_number += 1;
            write.batch.sender = self.own_id;
            write.batch.number = state.last_batch_number;
            state.hints.remote_writer(env.now())
        };
        let mut write = Arc::new(write);
        // Set when the batch is first sent. From then on, another process may count it at any time.
        let mut message: Option<Bytes> = None;
        let mut silent: Option<SilentWriter> = None;
        loop {
            let reply = if let Some(writer) = send_to.take() {
                let known_revision = self.state.lock().record.revision;
                // Every copy must name the revision from before the first one, so the batch is encoded once.
                let message = message.get_or_insert_with(|| {
                    Arc::make_mut(&mut write).batch.since = known_revision;
                    write.encode()
                });
                match self.send(writer, message, deadline).await {
                    Ok(reply) => reply,
                    Err(no_reply) => {
                        // The next round goes through the inbox. It reads the record, which shows whether the batch is counted.
                        silent = Some(missed_reply(writer, no_reply, known_revision, silent));
                        continue;
                    }
                }
            } else {
                let written = self.write_own_batch(write.clone(), message.is_some(), silent).await;
                written.map_err(|unknown| unknown.after(landing(message.as_ref())))?
            };
            match reply.reply {
                BatchReply::Counted { before, .. } => return Ok(write.judge(before, &reply)),
                BatchReply::Elsewhere(writer) => {
                    if writer != self.own_id {
                        send_to = Some(writer);
                    }
                }
                BatchReply::Busy => {}
                BatchReply::Forgotten => {
                    // The next batch then goes through the inbox first, and learns a newer revision.
                    self.state.lock().hints.remote = None;
                    let unknown = self.unknown(Landing::InFlight, Cause::Refused);
                    return match self.is_counted(&write).await {
                        Ok(true) => Err(Unknown { op: COUNTED_WITHOUT_VERDICT, ..unknown }),
                        Ok(false) => Err(unknown),
                        Err(failed_read) => Err(failed_read.after(Landing::InFlight)),
                    };
                }
            }
            if env.now() >= deadline {
                return Err(self.unknown(landing(message.as_ref()), Cause::Timeout));
            }
        }
    }

    /// Sends a batch to the writer, and again after each "busy" reply.
    async fn send(&self, writer: ProcessId, message: &Bytes, deadline: Instant) -> Result<BudgetWriteReply, NoReply> {
        let env = self.bucket.env();
        // Far from the brokers, each write of the writer takes longer, so both timeouts grow with the distance.
        let distance = &self.bucket.notes().distance;
        let busy_deadline = deadline.min(env.now() + distance.allow(BUSY_TIMEOUT, 4));
        loop {
            let busy_reply_at = env.now() + BUSY_REPLY_INTERVAL;
            let reply_by = deadline.min(busy_reply_at + distance.allow(REPLY_TIMEOUT - BUSY_REPLY_INTERVAL, 1));
            let payload = match self.bucket.ask(&writer.to_string(), message.clone(), reply_by).await {
                Ok(payload) => payload,
                Err(unknown) if unknown.cause == Cause::NoResponders => return Err(NoReply::Gone),
                Err(_) => return Err(NoReply::Silent),
            };
            let Ok(reply) = BudgetWriteReply::decode(&payload) else { return Err(NoReply::Silent) };
            match reply.reply {
                BatchReply::Busy if env.now() < busy_deadline => {}
                BatchReply::Busy => return Err(NoReply::Silent),
                BatchReply::Counted { revision, .. } => {
                    let mut state = self.state.lock();
                    state.record.revision = state.record.revision.max(revision);
                    state.hints.remote = Some(RemoteWriter { id: writer, confirmed_at: env.now() });
                    return Ok(reply);
                }
                BatchReply::Elsewhere(_) | BatchReply::Forgotten => return Ok(reply),
            }
        }
    }

    /// Whether the record has this batch as the last one of this process.
    async fn is_counted(&self, write: &BudgetWrite) -> Result<bool, Unknown> {
        let version = self.bucket.get(&self.key).await?;
        let value = version.as_ref().and_then(|version| version.value.as_ref());
        let record = decode_record(value).map_err(|cause| self.unknown(Landing::Settled, cause))?;
        let Some(record) = record else { return Ok(false) };
        Ok(record.batches.last.iter().any(|last| last.sender == self.own_id && last.number == write.batch.number))
    }

    fn unknown(&self, landing: Landing, cause: Cause) -> Unknown {
        Unknown { op: "charge", resource: self.key.as_str().into(), cause, landing }
    }
}

/// A batch that was sent to another process may still be counted after this one has given up.
fn landing(sent_message: Option<&Bytes>) -> Landing {
    if sent_message.is_some() { Landing::InFlight } else { Landing::Settled }
}

/// Adds a missing reply of `writer` to the `earlier` ones of this batch.
fn missed_reply(
    writer: ProcessId,
    no_reply: NoReply,
    known_revision: u64,
    earlier: Option<SilentWriter>,
) -> SilentWriter {
    let revision_when_sent = match no_reply {
        NoReply::Gone => None,
        NoReply::Silent => Some(known_revision),
    };
    let missed_replies = match earlier {
        Some(earlier) if earlier.id == writer => earlier.missed_replies + 1,
        _ => 1,
    };
    SilentWriter { id: writer, revision_when_sent, missed_replies }
}
