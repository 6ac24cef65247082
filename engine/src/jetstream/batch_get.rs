//! Reads many records in one request, with a batch of direct gets. Any replica of the stream may answer.
//!
//! The result is one replica's records at one instant; [`coordproto::jetstream::direct`] checks that it is complete. The replica
//! may be stale: [`BatchSnapshot::last_seq`] shows which writes it had applied.
//!
//! A frozen member never answers. After a short silence, another attempt starts beside the first, and the first complete
//! result counts. Every attempt has a reply subject of its own, so that the replies of two members never mix.
//!
//! Uses `pending`. Tests: `engine/tests/engine/direct.rs`.

use std::future::poll_fn;
use std::task::{Context, Poll};
use std::time::Duration;

use async_nats::client::traits::Publisher;
use async_nats::header::HeaderMap;
use async_nats::{Message, Subject};
use bytes::{Bytes, BytesMut};
use coordproto::answer::{Cause, Unknown};
use coordproto::jetstream::RemovalMarker;
use coordproto::jetstream::direct::{BatchPart, DirectBatch, DirectBatchEnd, MOST_RECORDS};
use coordproto::jetstream::requests::{self, ApiVerb};
use futures_util::FutureExt;
use jiff::Timestamp;

use super::connection::Jetstream;
use super::counters::{RequestKind, add};
use super::flow::FlowPermit;
use super::lame_duck::HeldRequests;
use super::pending::{ReplyCapacity, RequestEvent};
use super::reply_router::PendingRequest;
use super::request::{OutgoingRequest, status, wire_len};
use crate::env::Instant;
use crate::meter::{CostMeter, MeteredRequest};

const OP: &str = "batched read";

/// The silence after which another attempt starts. A random part of up to the same length is added.
const HEDGE_AFTER: Duration = Duration::from_millis(100);
/// The most open attempts.
const OPEN_ATTEMPTS_MAX: usize = 4;
/// How long the oldest attempt may take before another replaces it at the limit. A busy cluster answers late, and a faster
/// replacement would drop every attempt before its reply.
const OLDEST_ATTEMPT_TIMEOUT: Duration = Duration::from_secs(1);

/// The result of a batch of direct gets.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum BatchGet {
    /// The records of one replica at one instant.
    Snapshot(BatchSnapshot),
    /// Too much for one reply. More than 1,024 subjects match, the records are too large, or the request itself is too
    /// large for the broker.
    TooMuch,
}

/// The records of one replica at one instant.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct BatchSnapshot {
    /// Each record once, markers included, sorted by revision.
    pub records: Vec<StreamRecord>,
    /// The last stream sequence of the replica. `None` if nothing matches, because that reply does not contain it.
    pub last_seq: Option<u64>,
}

/// The records of one replica after a sequence.
pub(crate) struct RecordBatch {
    pub(crate) records: Vec<StreamRecord>,
    /// How many more records the replica had.
    pub(crate) pending: u64,
}

/// One record, from a batch or a scan.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StreamRecord {
    /// Its subject.
    pub subject: Subject,
    /// Its revision, which is the stream sequence.
    pub revision: u64,
    /// When the broker stored it, by the broker's clock.
    pub time: Timestamp,
    /// Its value; empty for a marker.
    pub value: Bytes,
    /// Set if the record is a marker of a deletion.
    pub marker: Option<RemovalMarker>,
}

impl Jetstream {
    /// Reads the last record of every subject that matches one of `subjects`, from one replica at one instant. Wildcards
    /// are allowed. Each record is included once. Subjects without a record are left out. An empty `subjects` sends no
    /// request.
    ///
    /// The replica may be stale, which is not an error here. See [`BatchSnapshot::last_seq`].
    ///
    /// # Errors
    /// Unknown, and settled, at the deadline, with the reason of the last failure; or at once when the connection is lost.
    pub async fn last_many(
        &self,
        stream: &str,
        subjects: &[impl AsRef<str>],
        by: Instant,
    ) -> Result<BatchGet, Unknown> {
        if subjects.is_empty() {
            return Ok(BatchGet::Snapshot(BatchSnapshot::default()));
        }
        let mut body = BytesMut::with_capacity(32 + subjects.iter().map(|s| s.as_ref().len() + 3).sum::<usize>());
        requests::last_of_each(&mut body, subjects);
        if body.len() > self.max_payload() {
            return Ok(BatchGet::TooMuch);
        }
        Ok(self.batch(stream, DirectBatch::of(stream), body.freeze(), Duration::ZERO, by).await?.result)
    }

    /// Reads up to `max_records` records after sequence `after` that match `filter`, from one replica at one instant.
    /// The replica may be stale. A second attempt also waits for `broker_time`, the broker's expected work on the first.
    pub(crate) async fn next_many(
        &self,
        stream: &str,
        filter: &str,
        after: u64,
        max_records: usize,
        broker_time: Duration,
        by: Instant,
    ) -> Result<RecordBatch, Unknown> {
        let body = self
            .router()
            .write_to_block(|into| requests::next_after(into, filter, after, max_records.clamp(1, MOST_RECORDS)));
        let BatchAnswer { result, pending } =
            self.batch(stream, DirectBatch::tail_of(stream), body, broker_time, by).await?;
        match result {
            BatchGet::Snapshot(snapshot) => Ok(RecordBatch { records: snapshot.records, pending }),
            BatchGet::TooMuch => Err(Unknown::settled(OP, stream, Cause::Unavailable { code: 413, err_code: 0 })),
        }
    }

    async fn batch(
        &self,
        stream: &str,
        empty_batch: DirectBatch<'_>,
        payload: Bytes,
        broker_time: Duration,
        by: Instant,
    ) -> Result<BatchAnswer, Unknown> {
        let request = OutgoingRequest {
            kind: RequestKind::Direct,
            op: OP,
            resource: stream,
            subject: self.subject(OP, stream, |into| requests::stream_subject(into, ApiVerb::DirectGet, stream))?,
            headers: None,
            payload,
            by,
        };
        let mut batch = BatchRequest::begin(self, request, empty_batch).await?;
        let answer = loop {
            match poll_fn(|context| batch.poll(context)).await {
                BatchStep::Done(answer) => break answer,
                BatchStep::CheckHedge => batch.hedge_if_due(broker_time),
            }
        };
        if let Ok(BatchAnswer { result: BatchGet::Snapshot(snapshot), .. }) = &answer
            && let Some(last) = snapshot.records.last()
        {
            self.update_watermark(stream, |watermark| watermark.raise_read(last.revision, last.time));
        }
        answer
    }
}

/// The complete reply to one attempt.
struct BatchAnswer {
    result: BatchGet,
    /// How many more records its replica had.
    pending: u64,
}

/// The next step of a request.
enum BatchStep {
    /// The request has its result.
    Done(Result<BatchAnswer, Unknown>),
    /// Check whether another attempt is due.
    CheckHedge,
}

/// A request and its attempts, the oldest first.
struct BatchRequest<'a> {
    jetstream: &'a Jetstream,
    request: OutgoingRequest<'a>,
    /// Every attempt starts with this batch.
    empty_batch: DirectBatch<'a>,
    meter: MeteredRequest,
    permit: FlowPermit<'a>,
    /// The last attempt runs the timer, even after it failed.
    attempts: Vec<BatchAttempt<'a>>,
    /// The time of the last reply or the last new attempt.
    last_activity: Instant,
    /// Why the last reply was not usable.
    last_cause: Option<Cause>,
}

impl<'a> BatchRequest<'a> {
    /// Sends the first attempt.
    async fn begin(
        jetstream: &'a Jetstream,
        mut request: OutgoingRequest<'a>,
        empty_batch: DirectBatch<'a>,
    ) -> Result<BatchRequest<'a>, Unknown> {
        let permit = jetstream.permit(&request).await?;
        let (first, reply) = loop {
            let attempt = BatchAttempt::begin(jetstream, &request, empty_batch.clone());
            if !jetstream.router().moves.holds(HeldRequests::Requests) {
                break attempt;
            }
            drop(attempt);
            jetstream.released(HeldRequests::Requests, request.by).await.map_err(|cause| request.unsent(cause))?;
        };
        // Register first, then check the connection. A disconnect after the check then ends this request.
        if !jetstream.connected() {
            return Err(request.unsent(Cause::Disconnected));
        }
        let bytes = wire_len(&request.subject, None, &request.payload) + reply.len();
        let message = request.message(reply);
        jetstream.enqueue(&request, &first.registration, message).await?;
        let meter = CostMeter::request();
        jetstream.router().counters.request(request.kind);
        let last_activity = jetstream.env().now();
        let batch = BatchRequest {
            permit,
            jetstream,
            request,
            empty_batch,
            meter,
            attempts: vec![first],
            last_activity,
            last_cause: None,
        };
        batch.count_sent(bytes);
        batch.attempts[0].registration.yield_once().await;
        Ok(batch)
    }

    fn count_sent(&self, bytes: usize) {
        add(&self.jetstream.router().counters.bytes_out, bytes);
        self.meter.sent(bytes);
        self.permit.sent(bytes);
    }

    /// Starts another attempt if one is due.
    fn hedge_if_due(&mut self, broker_time: Duration) {
        let now = self.jetstream.env().now();
        let open_attempts = self.attempts.iter().filter(|attempt| !attempt.failed).count();
        let mut due = self.last_activity + self.jetstream.flow().patience(HEDGE_AFTER);
        if open_attempts > 0 {
            // The broker may still be working on an open attempt.
            due = due + broker_time;
        }
        if open_attempts >= OPEN_ATTEMPTS_MAX
            && let Some(oldest) = self.attempts.iter().find(|attempt| !attempt.failed)
        {
            due = due.max(oldest.began + OLDEST_ATTEMPT_TIMEOUT);
        }
        // The client's own member serves its batches in order, abandoned ones too, and reads no other request meanwhile.
        if open_attempts >= 2
            && let Some(late) = *self.jetstream.router().late_record_at.lock()
        {
            due = due.max((late + OLDEST_ATTEMPT_TIMEOUT).min(self.last_activity + 3 * OLDEST_ATTEMPT_TIMEOUT));
        }
        if now >= due && self.start_attempt(open_attempts) {
            return;
        }
        if let Some(last) = self.attempts.last() {
            last.registration.resend_at(due.max(now) + self.jetstream.env().jitter(HEDGE_AFTER));
        }
    }

    /// Starts one more attempt. Skips it if the connection has no resend left, is lost, or has a full queue.
    fn start_attempt(&mut self, open_attempts: usize) -> bool {
        if !self.jetstream.take_resend(self.request.stream()) {
            return false;
        }
        let (attempt, reply) = BatchAttempt::begin(self.jetstream, &self.request, self.empty_batch.clone());
        let bytes = wire_len(&self.request.subject, None, &self.request.payload) + reply.len();
        let message = self.request.message(reply);
        if !self.jetstream.connected()
            || !matches!(self.jetstream.client().publish_message(message).now_or_never(), Some(Ok(())))
        {
            return false;
        }
        self.attempts.retain(|attempt| !attempt.failed);
        if open_attempts >= OPEN_ATTEMPTS_MAX {
            self.attempts.remove(0);
        }
        self.last_activity = attempt.began;
        self.attempts.push(attempt);
        add(&self.jetstream.router().counters.resends, 1);
        self.meter.resent();
        self.count_sent(bytes);
        true
    }

    /// Processes the replies of every attempt. One complete result is enough.
    fn poll(&mut self, context: &mut Context<'_>) -> Poll<BatchStep> {
        let mut has_reply = false;
        let mut is_hedge_due = false;
        let mut is_expired = false;
        let mut is_disconnected = false;
        for index in 0..self.attempts.len() {
            while let Poll::Ready(event) = self.attempts[index].registration.poll(context) {
                match event {
                    RequestEvent::Reply(message) => {
                        if let Some(result) = self.take(index, message) {
                            self.jetstream.record_reply(self.request.stream(), self.attempts[index].began);
                            let pending = self.attempts[index].batch.pending();
                            return Poll::Ready(BatchStep::Done(Ok(BatchAnswer { result, pending })));
                        }
                        has_reply = true;
                    }
                    RequestEvent::Resend => is_hedge_due = true,
                    // A request repeats these two events at every poll.
                    RequestEvent::Expired => {
                        is_expired = true;
                        break;
                    }
                    RequestEvent::Failed => {
                        is_disconnected = true;
                        break;
                    }
                }
            }
        }
        if has_reply {
            self.last_activity = self.jetstream.env().now();
        }
        if is_disconnected {
            Poll::Ready(BatchStep::Done(Err(self.request.unanswered(Cause::Disconnected))))
        } else if is_expired {
            let cause = self.last_cause.take().unwrap_or_else(|| {
                add(&self.jetstream.router().counters.timeouts, 1);
                Cause::Timeout
            });
            Poll::Ready(BatchStep::Done(Err(self.request.unanswered(cause))))
        } else if is_hedge_due {
            Poll::Ready(BatchStep::CheckHedge)
        } else {
            Poll::Pending
        }
    }

    /// Returns the result if this message completes it.
    fn take(&mut self, index: usize, message: Message) -> Option<BatchGet> {
        self.meter.received(message.length);
        self.permit.received(message.length);
        let attempt = &mut self.attempts[index];
        if attempt.failed {
            return None;
        }
        let status = status(&message);
        let text = message.description.clone();
        match attempt.take(message) {
            Ok(result) => result,
            Err(cause) => {
                let unknown = self.request.unanswered(cause.clone());
                tracing::debug!(%unknown, status, text, "answer_refused");
                attempt.failed = true;
                self.last_cause = Some(cause);
                None
            }
        }
    }
}

/// One attempt: one request, answered by one member.
struct BatchAttempt<'a> {
    registration: PendingRequest<'a>,
    began: Instant,
    batch: DirectBatch<'a>,
    records: Vec<StreamRecord>,
    /// A reply was invalid. Ignore the rest.
    failed: bool,
}

impl<'a> BatchAttempt<'a> {
    fn begin(
        jetstream: &'a Jetstream,
        request: &OutgoingRequest<'a>,
        batch: DirectBatch<'a>,
    ) -> (BatchAttempt<'a>, Subject) {
        let began = jetstream.env().now();
        let next = began + jetstream.distance().allow(HEDGE_AFTER, 1) + jetstream.env().jitter(HEDGE_AFTER);
        let (registration, reply) = jetstream.router().register(request.by, Some(next), ReplyCapacity::Batch);
        (BatchAttempt { registration, began, batch, records: Vec::new(), failed: false }, reply)
    }

    /// Processes the next message of the batch.
    fn take(&mut self, message: Message) -> Result<Option<BatchGet>, Cause> {
        let headers = message.headers.as_ref().into_iter().flat_map(header_pairs);
        match self.batch.take(status(&message), message.description.as_deref(), headers)? {
            BatchPart::Record(found) => {
                if self.records.is_empty() {
                    self.records.reserve_exact(MOST_RECORDS.min(found.pending as usize + 1));
                }
                let revision = found.revision;
                let time = found.time;
                let marker = found.marker;
                let subject = Subject::from(found.subject);
                self.records.push(StreamRecord { subject, revision, time, value: message.payload, marker });
                Ok(None)
            }
            BatchPart::End(DirectBatchEnd::TooMuch) => Ok(Some(BatchGet::TooMuch)),
            BatchPart::End(DirectBatchEnd::Whole { last_seq }) => {
                Ok(Some(BatchGet::Snapshot(BatchSnapshot { records: std::mem::take(&mut self.records), last_seq })))
            }
        }
    }
}

/// All headers as pairs. Values of the same name keep their order.
pub(super) fn header_pairs(headers: &HeaderMap) -> impl Iterator<Item = (&str, &str)> {
    headers.iter().flat_map(|(name, values)| values.iter().map(move |value| (name.as_ref(), value.as_str())))
}
