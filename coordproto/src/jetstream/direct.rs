//! The replies to a batched direct get: the last record of every subject that matches a list of filters, or the
//! records after a sequence.
//!
//! Any member replies from its own replica, as of one instant, so newer writes may be missing.
//!
//! A full subscription drops messages. So a [`DirectBatch`] checks the chain: each record names the sequence before it
//! (`Nats-Last-Sequence`, 0 in the first) and counts the rest (`Nats-Num-Pending`). The server appends its headers after the
//! record's own, so the last of a name counts.
//!
//! Source: ADR-31 and nats-server 2.15.1. Tests: `direct/tests.rs`.

use jiff::Timestamp;

use super::UnreadableReply;
use super::message::{RemovalMarker, marker};
use super::scan::decimal;
use super::verdict::{self, BatchEnd};
use crate::answer::Cause;

/// The most records in one batch. The server refuses filters that match more (413).
pub const MOST_RECORDS: usize = 1024;

const STREAM: &str = "Nats-Stream";
const SUBJECT: &str = "Nats-Subject";
const SEQUENCE: &str = "Nats-Sequence";
const TIME: &str = "Nats-Time-Stamp";
const PENDING: &str = "Nats-Num-Pending";
const LAST: &str = "Nats-Last-Sequence";
const UP_TO: &str = "Nats-UpTo-Sequence";

/// The replies to one request, received so far.
#[derive(Clone, Debug)]
pub struct DirectBatch<'s> {
    stream: &'s str,
    /// The last record's sequence; 0 before the first.
    last: u64,
    /// How many records follow the last one; `None` before the first.
    pending: Option<u64>,
    /// Whether it answers [`next_after`](super::requests::next_after). Its count of the rest is an estimate then.
    is_tail: bool,
}

/// One message of a batch.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum BatchPart<'h> {
    /// A record, whose value is the message's payload.
    Record(DirectRecord<'h>),
    /// The end.
    End(DirectBatchEnd),
}

/// A record's subject, revision and headers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DirectRecord<'h> {
    /// Its subject.
    pub subject: &'h str,
    /// The stream's sequence of this revision.
    pub revision: u64,
    /// When the broker stored it, by the broker's clock.
    pub time: Timestamp,
    /// Set when this revision is a removal marker.
    pub marker: Option<RemovalMarker>,
    /// How many records follow this one.
    pub pending: u64,
}

/// How a batch ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DirectBatchEnd {
    /// Every record arrived.
    Whole {
        /// The last sequence that the member had applied. `None` when nothing matches, because that reply omits it.
        last_seq: Option<u64>,
    },
    /// More subjects match than one batch carries, or the member stopped early because of their size.
    TooMuch,
}

impl<'s> DirectBatch<'s> {
    /// An empty batch of `stream`'s records.
    pub fn of(stream: &'s str) -> DirectBatch<'s> {
        DirectBatch { stream, last: 0, pending: None, is_tail: false }
    }

    /// An empty batch of the records after a sequence. It may end before the member's last record, and has no `last_seq`.
    pub fn tail_of(stream: &'s str) -> DirectBatch<'s> {
        DirectBatch { is_tail: true, ..DirectBatch::of(stream) }
    }

    /// How many matching records the member had after the last one taken.
    pub fn pending(&self) -> u64 {
        self.pending.unwrap_or(0)
    }

    /// Reads the next message: its status, the text of its status line, and its headers in order.
    ///
    /// # Errors
    /// When it is not the next message, or is an error ([`verdict::batch_end`]). Discard the batch then.
    pub fn take<'h>(
        &mut self,
        status: Option<u16>,
        text: Option<&str>,
        headers: impl IntoIterator<Item = (&'h str, &'h str)>,
    ) -> Result<BatchPart<'h>, Cause> {
        let headers = RecordHeaders::read(headers);
        let Some(status) = status else { return Ok(BatchPart::Record(self.record(&headers)?)) };
        let end = if self.is_tail && status == 404 { BatchEnd::Nothing } else { verdict::batch_end(status, text)? };
        match end {
            BatchEnd::Counted => Ok(BatchPart::End(self.counted_end(&headers)?)),
            _ if self.pending.is_some() => Err(UnreadableReply("records, and then none").into()),
            BatchEnd::Nothing => Ok(BatchPart::End(DirectBatchEnd::Whole { last_seq: None })),
            BatchEnd::TooMany => Ok(BatchPart::End(DirectBatchEnd::TooMuch)),
        }
    }

    fn record<'h>(&mut self, headers: &RecordHeaders<'h>) -> Result<DirectRecord<'h>, UnreadableReply> {
        if headers.stream != Some(self.stream) {
            return Err(UnreadableReply("a record of another stream"));
        }
        let revision = number(headers.sequence)?;
        let pending = number(headers.pending)?;
        let count_follows = self.is_tail || self.pending.is_none_or(|before| before.checked_sub(1) == Some(pending));
        if number(headers.last)? != self.last || revision <= self.last || !count_follows {
            return Err(RECORD_MISSING);
        }
        self.last = revision;
        self.pending = Some(pending);
        Ok(DirectRecord {
            subject: headers.subject.ok_or(UnreadableReply("a record without a subject"))?,
            revision,
            time: headers.time.and_then(|time| time.parse().ok()).ok_or(UnreadableReply("a record without a time"))?,
            marker: headers.marker,
            pending,
        })
    }

    /// Checks the counts in the batch's last message against the records that have arrived.
    fn counted_end(&mut self, headers: &RecordHeaders<'_>) -> Result<DirectBatchEnd, UnreadableReply> {
        if self.is_tail {
            self.pending = Some(number(headers.pending)?);
            return if number(headers.last)? == self.last {
                Ok(DirectBatchEnd::Whole { last_seq: None })
            } else {
                Err(RECORD_MISSING)
            };
        }
        let last = number(headers.last)?;
        let pending = number(headers.pending)?;
        let last_seq = number(headers.up_to)?;
        if last != self.last || Some(pending) != self.pending {
            return Err(RECORD_MISSING);
        }
        if last_seq < last {
            return Err(UnreadableReply("a record from beyond the stream's end"));
        }
        Ok(if pending > 0 { DirectBatchEnd::TooMuch } else { DirectBatchEnd::Whole { last_seq: Some(last_seq) } })
    }
}

/// Reads the reply to [`next_one`](super::requests::next_one). `None` if the replica has no record after that sequence.
///
/// # Errors
/// As [`DirectBatch::take`].
pub fn next_one<'h>(
    (stream, after): (&str, u64),
    status: Option<u16>,
    text: Option<&str>,
    headers: impl IntoIterator<Item = (&'h str, &'h str)>,
) -> Result<Option<DirectRecord<'h>>, Cause> {
    // It is the first record of a batch, without the counts.
    match DirectBatch::tail_of(stream).take(status, text, headers.into_iter().chain([(PENDING, "0"), (LAST, "0")]))? {
        BatchPart::Record(found) if found.revision > after => Ok(Some(found)),
        BatchPart::End(_) if status == Some(404) => Ok(None),
        BatchPart::Record(_) | BatchPart::End(_) => Err(UnreadableReply("a reply without the next record").into()),
    }
}

const RECORD_MISSING: UnreadableReply = UnreadableReply("a record of the batch is missing");

fn number(text: Option<&str>) -> Result<u64, UnreadableReply> {
    text.and_then(|text| decimal(text.as_bytes())).ok_or(UnreadableReply("a batch without its numbers"))
}

#[derive(Default)]
struct RecordHeaders<'h> {
    stream: Option<&'h str>,
    subject: Option<&'h str>,
    sequence: Option<&'h str>,
    time: Option<&'h str>,
    pending: Option<&'h str>,
    last: Option<&'h str>,
    up_to: Option<&'h str>,
    marker: Option<RemovalMarker>,
}

impl<'h> RecordHeaders<'h> {
    fn read(all: impl IntoIterator<Item = (&'h str, &'h str)>) -> RecordHeaders<'h> {
        let mut headers = RecordHeaders::default();
        for (name, value) in all {
            let field = match name {
                STREAM => &mut headers.stream,
                SUBJECT => &mut headers.subject,
                SEQUENCE => &mut headers.sequence,
                TIME => &mut headers.time,
                PENDING => &mut headers.pending,
                LAST => &mut headers.last,
                UP_TO => &mut headers.up_to,
                _ => {
                    // A client's marker header outranks the broker's, in any order.
                    let client = headers.marker.filter(|known| *known != RemovalMarker::Broker);
                    headers.marker = client.or_else(|| marker(name, value)).or(headers.marker);
                    continue;
                }
            };
            *field = Some(value);
        }
        headers
    }
}

#[cfg(test)]
mod tests;
