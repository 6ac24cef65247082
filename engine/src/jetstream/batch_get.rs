//! Reads many records in one request, with a batch of direct gets. Any replica of the stream may answer.
//!
//! The result is one replica's copy at one instant; [`coordproto::jetstream::direct`] checks that it is complete. The replica may
//! be stale: [`BatchSnapshot::last_seq`] shows how far its copy had come.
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
const HEDGE: Duration = Duration::from_millis(100);
/// The most open attempts.
const MOST_ATTEMPTS: usize = 4;
/// How long the oldest attempt may take before another replaces it at the limit. A busy cluster answers late, and a faster
/// replacement would drop every attempt before its reply.
const PATIENCE: Duration = Duration::from_secs(1);

/// The result of a batch of direct gets.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum BatchGet {
    /// The copy of one replica at one instant.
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
        Ok(self.batch(stream, DirectBatch::of(stream), body.freeze(), Duration::ZERO, by).await?.0)
    }

    /// Reads up to `most` records after sequence `after` that match `filter`, from one replica at one instant. Also returns
    /// how many more it had. The replica may be stale. A second attempt waits longer by the broker's expected `work`.
    pub(crate) async fn next_many(
        &self,
        stream: &str,
        filter: &str,
        (after, most): (u64, usize),
        work: Duration,
        by: Instant,
    ) -> Result<(Vec<StreamRecord>, u64), Unknown> {
        let body = self.desk().carve(|into| requests::next_after(into, filter, after, most.clamp(1, MOST_RECORDS)));
        match self.batch(stream, DirectBatch::tail_of(stream), body, work, by).await? {
            (BatchGet::Snapshot(snapshot), pending) => Ok((snapshot.records, pending)),
            (BatchGet::TooMuch, _) => Err(Unknown::settled(OP, stream, Cause::Unavailable { code: 413, err_code: 0 })),
        }
    }

    async fn batch(
        &self,
        stream: &str,
        empty: DirectBatch<'_>,
        payload: Bytes,
        work: Duration,
        by: Instant,
    ) -> Result<BatchAnswer, Unknown> {
        let call = OutgoingRequest {
            kind: RequestKind::Direct,
            op: OP,
            resource: stream,
            subject: self.subject(OP, stream, |into| requests::stream_subject(into, ApiVerb::DirectGet, stream))?,
            headers: None,
            payload,
            by,
        };
        let mut asking = BatchRequest::begin(self, call, empty).await?;
        let answer = loop {
            match poll_fn(|context| asking.poll(context)).await {
                BatchStep::Done(answer) => break answer,
                BatchStep::Idle => asking.hedge(work),
            }
        };
        if let Ok((BatchGet::Snapshot(BatchSnapshot { records, .. }), _)) = &answer
            && let Some(last) = records.last()
        {
            self.learn(stream, |mark| mark.raise_read(last.revision, last.time));
        }
        answer
    }
}

/// A result, and how many more records its replica had.
type BatchAnswer = (BatchGet, u64);

/// The next step of a request.
enum BatchStep {
    /// The request has its result.
    Done(Result<BatchAnswer, Unknown>),
    /// Check whether another attempt is due.
    Idle,
}

/// A request and its attempts, the oldest first.
struct BatchRequest<'a> {
    jetstream: &'a Jetstream,
    call: OutgoingRequest<'a>,
    /// Every attempt starts with this batch.
    empty: DirectBatch<'a>,
    meter: MeteredRequest,
    permit: FlowPermit<'a>,
    /// The last attempt runs the timer, even after it failed.
    attempts: Vec<BatchAttempt<'a>>,
    /// The time of the last reply or the last new attempt.
    heard: Instant,
    /// Why the last reply was not usable.
    doubt: Option<Cause>,
}

impl<'a> BatchRequest<'a> {
    /// Sends the first attempt.
    async fn begin(
        jetstream: &'a Jetstream,
        mut call: OutgoingRequest<'a>,
        empty: DirectBatch<'a>,
    ) -> Result<BatchRequest<'a>, Unknown> {
        let permit = jetstream.permit(&call).await?;
        let (first, reply) = loop {
            let attempt = BatchAttempt::begin(jetstream, &call, empty.clone());
            if !jetstream.desk().moves.holds(HeldRequests::Requests) {
                break attempt;
            }
            drop(attempt);
            jetstream.released(HeldRequests::Requests, call.by).await.map_err(|cause| call.unsent(cause))?;
        };
        // Register first, then check the connection. A disconnect after the check then ends this request.
        if !jetstream.connected() {
            return Err(call.unsent(Cause::Disconnected));
        }
        let bytes = wire_len(&call.subject, None, &call.payload) + reply.len();
        let message = call.message(reply);
        jetstream.hand_over(&call, &first.waiting, message).await?;
        let meter = CostMeter::request();
        jetstream.desk().counters.request(call.kind);
        let heard = jetstream.env().now();
        let asking = BatchRequest { permit, jetstream, call, empty, meter, attempts: vec![first], heard, doubt: None };
        asking.sent(bytes);
        asking.attempts[0].waiting.turn().await;
        Ok(asking)
    }

    fn sent(&self, bytes: usize) {
        add(&self.jetstream.desk().counters.bytes_out, bytes);
        self.meter.sent(bytes);
        self.permit.sent(bytes);
    }

    /// Starts another attempt if one is due.
    fn hedge(&mut self, work: Duration) {
        let now = self.jetstream.env().now();
        let open = self.attempts.iter().filter(|attempt| !attempt.failed).count();
        let mut due = self.heard + self.jetstream.flow().patience(HEDGE) + work * u32::from(open > 0);
        if open >= MOST_ATTEMPTS
            && let Some(oldest) = self.attempts.iter().find(|attempt| !attempt.failed)
        {
            due = due.max(oldest.began + PATIENCE);
        }
        // The client's own member serves its batches in order, abandoned ones too, and reads no other request meanwhile.
        if open >= 2
            && let Some(late) = *self.jetstream.desk().late_record.lock()
        {
            due = due.max((late + PATIENCE).min(self.heard + 3 * PATIENCE));
        }
        if now >= due && self.send(open) {
            return;
        }
        if let Some(last) = self.attempts.last() {
            last.waiting.resend_at(due.max(now) + self.jetstream.env().jitter(HEDGE));
        }
    }

    /// Starts one more attempt. Skips it if the connection has no resend left, is lost, or has a full queue.
    fn send(&mut self, open: usize) -> bool {
        if !self.jetstream.take_resend(self.call.stream()) {
            return false;
        }
        let (attempt, reply) = BatchAttempt::begin(self.jetstream, &self.call, self.empty.clone());
        let bytes = wire_len(&self.call.subject, None, &self.call.payload) + reply.len();
        let message = self.call.message(reply);
        if !self.jetstream.connected()
            || !matches!(self.jetstream.client().publish_message(message).now_or_never(), Some(Ok(())))
        {
            return false;
        }
        self.attempts.retain(|attempt| !attempt.failed);
        if open >= MOST_ATTEMPTS {
            self.attempts.remove(0);
        }
        self.heard = attempt.began;
        self.attempts.push(attempt);
        add(&self.jetstream.desk().counters.resends, 1);
        self.meter.resent();
        self.sent(bytes);
        true
    }

    /// Processes the replies of every attempt. One complete result is enough.
    fn poll(&mut self, context: &mut Context<'_>) -> Poll<BatchStep> {
        let mut heard = false;
        let mut quiet = false;
        let mut expired = false;
        let mut lost = false;
        for n in 0..self.attempts.len() {
            while let Poll::Ready(event) = self.attempts[n].waiting.poll(context) {
                match event {
                    RequestEvent::Reply(message) => {
                        if let Some(many) = self.take(n, message) {
                            self.jetstream.record_reply(self.call.stream(), self.attempts[n].began);
                            return Poll::Ready(BatchStep::Done(Ok((many, self.attempts[n].batch.pending()))));
                        }
                        heard = true;
                        continue;
                    }
                    RequestEvent::Resend => {
                        quiet = true;
                        continue;
                    }
                    RequestEvent::Expired => expired = true,
                    RequestEvent::Failed => lost = true,
                }
                break;
            }
        }
        if heard {
            self.heard = self.jetstream.env().now();
        }
        if lost {
            Poll::Ready(BatchStep::Done(Err(self.call.unanswered(Cause::Disconnected))))
        } else if expired {
            let cause = self.doubt.take().unwrap_or_else(|| {
                add(&self.jetstream.desk().counters.timeouts, 1);
                Cause::Timeout
            });
            Poll::Ready(BatchStep::Done(Err(self.call.unanswered(cause))))
        } else if quiet {
            Poll::Ready(BatchStep::Idle)
        } else {
            Poll::Pending
        }
    }

    /// Returns the result if this message completes it.
    fn take(&mut self, n: usize, message: Message) -> Option<BatchGet> {
        self.meter.received(message.length);
        self.permit.received(message.length);
        let attempt = &mut self.attempts[n];
        if attempt.failed {
            return None;
        }
        let status = status(&message);
        let text = message.description.clone();
        match attempt.take(message) {
            Ok(many) => many,
            Err(cause) => {
                let unknown = self.call.unanswered(cause.clone());
                tracing::debug!(%unknown, status, text, "answer_refused");
                attempt.failed = true;
                self.doubt = Some(cause);
                None
            }
        }
    }
}

/// One attempt: one request, answered by one member.
struct BatchAttempt<'a> {
    waiting: PendingRequest<'a>,
    began: Instant,
    batch: DirectBatch<'a>,
    records: Vec<StreamRecord>,
    /// A reply was invalid. Ignore the rest.
    failed: bool,
}

impl<'a> BatchAttempt<'a> {
    fn begin(
        jetstream: &'a Jetstream,
        call: &OutgoingRequest<'a>,
        batch: DirectBatch<'a>,
    ) -> (BatchAttempt<'a>, Subject) {
        let began = jetstream.env().now();
        let next = began + jetstream.distance().allow(HEDGE, 1) + jetstream.env().jitter(HEDGE);
        let (waiting, reply) = jetstream.desk().wait(call.by, Some(next), ReplyCapacity::Batch);
        (BatchAttempt { waiting, began, batch, records: Vec::new(), failed: false }, reply)
    }

    /// Processes the next message of the batch.
    fn take(&mut self, message: Message) -> Result<Option<BatchGet>, Cause> {
        let headers = message.headers.as_ref().into_iter().flat_map(pairs);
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
pub(super) fn pairs(headers: &HeaderMap) -> impl Iterator<Item = (&str, &str)> {
    headers.iter().flat_map(|(name, values)| values.iter().map(move |value| (name.as_ref(), value.as_str())))
}
