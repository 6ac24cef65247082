//! Sends one request and waits for its reply.
//!
//! Uses `reply_router`. Tests: `engine/tests/engine/jetstream.rs`.

use std::future::poll_fn;
use std::task::Poll;
use std::time::Duration;

use async_nats::client::traits::Publisher;
use async_nats::message::OutboundMessage;
use async_nats::{HeaderMap, Message, Subject};
use bytes::Bytes;
use coordproto::answer::{Cause, Landing, Unknown};
use coordproto::jetstream::{InconclusiveReply, ReplyVerdict};
use futures_util::FutureExt;

use super::connection::Jetstream;
use super::counters::{RequestKind, add};
use super::flow::FlowPermit;
use super::lame_duck::HeldRequests;
use super::pending::{ReplyCapacity, RequestEvent};
use super::reply_router::PendingRequest;
use super::resend::RESEND_AFTER;
use crate::env::Instant;
use crate::meter::CostMeter;

/// The longest random wait that is added to [`RESEND_AFTER`].
const RESEND_JITTER: Duration = Duration::from_millis(200);
/// How long a write waits for a better reply after one that may be stale.
const BETTER_REPLY_TIMEOUT: Duration = Duration::from_millis(50);

/// A request.
pub(super) struct OutgoingRequest<'a> {
    pub(super) kind: RequestKind,
    /// The operation, as an operator knows it, and its resource.
    pub(super) op: &'static str,
    pub(super) resource: &'a str,
    pub(super) subject: Subject,
    pub(super) headers: Option<HeaderMap>,
    pub(super) payload: Bytes,
    pub(super) by: Instant,
}

impl OutgoingRequest<'_> {
    /// The bucket of the request, or else its stream. Empty for other subjects.
    pub(super) fn stream(&self) -> &str {
        match bucket_of_record(self.resource) {
            Some(bucket) => bucket,
            None if self.is_message() || self.resource.starts_with("$JS.") => "",
            None => bucket_of(self.resource),
        }
    }

    /// Whether it goes to a subject, and not to JetStream's API.
    fn is_message(&self) -> bool {
        matches!(self.kind, RequestKind::Publish | RequestKind::Message)
    }

    fn is_read(&self) -> bool {
        matches!(self.kind, RequestKind::LeaderRead | RequestKind::Direct | RequestKind::Info | RequestKind::Index)
    }

    /// Whether the request can be sent twice. The client chooses the names of consumers, so creating or deleting one twice
    /// is safe.
    fn is_repeatable(&self) -> bool {
        self.is_read() || matches!(self.kind, RequestKind::ConsumerCreate | RequestKind::ConsumerDelete)
    }

    pub(super) fn unknown(&self, inconclusive: InconclusiveReply) -> Unknown {
        Unknown {
            op: self.op,
            resource: self.resource.into(),
            cause: inconclusive.cause,
            landing: inconclusive.landing,
        }
    }

    /// Unknown, for a request that was not sent.
    pub(super) fn unsent(&self, cause: Cause) -> Unknown {
        self.unknown(InconclusiveReply { cause, landing: Landing::Settled })
    }

    /// Unknown, for a request without a reply.
    pub(super) fn unanswered(&self, cause: Cause) -> Unknown {
        let landing = if self.is_read() { Landing::Settled } else { Landing::InFlight };
        self.unknown(InconclusiveReply { cause, landing })
    }

    /// Builds the message. Only the first one has headers, because repeatable requests need none.
    pub(super) fn message(&mut self, reply: Subject) -> OutboundMessage {
        OutboundMessage {
            subject: self.subject.clone(),
            reply: Some(reply),
            payload: self.payload.clone(),
            headers: self.headers.take(),
        }
    }
}

/// The bucket of a stream, or else the stream.
pub(super) fn bucket_of(stream: &str) -> &str {
    stream.strip_prefix("KV_").unwrap_or(stream)
}

/// The bucket that stores a subject. `None` for the subject of no record.
pub(super) fn bucket_of_record(subject: &str) -> Option<&str> {
    let record = subject.strip_prefix("$KV.")?;
    Some(record.split_once('.').map_or(record, |(bucket, _)| bucket))
}

/// The bytes of a message, without the protocol's own.
pub(super) fn wire_len(subject: &str, headers: Option<&HeaderMap>, payload: &Bytes) -> usize {
    subject.len() + headers.map_or(0, headers_len) + payload.len()
}

/// The length of the headers: a version line, the `name: value` lines and an empty line.
pub(super) fn headers_len(headers: &HeaderMap) -> usize {
    let lines = headers.iter().map(|(name, values)| {
        let name: &str = name.as_ref();
        values.iter().map(|value| name.len() + value.as_str().len() + 4).sum::<usize>()
    });
    "NATS/1.0\r\n\r\n".len() + lines.sum::<usize>()
}

/// The status of a reply that has only a status line.
pub(super) fn status(message: &Message) -> Option<u16> {
    message.status.map(|status| status.as_u16())
}

impl Jetstream {
    /// Sends a request, and waits for a reply that `judge` accepts. Repeatable requests are sent again until the deadline.
    /// The error then has the reason of the last failure. Other requests are sent once.
    pub(super) fn send_request<T>(
        &self,
        request: OutgoingRequest<'_>,
        judge: impl Fn(&Message) -> ReplyVerdict<T>,
    ) -> impl Future<Output = Result<T, Unknown>> {
        self.send_costly_request(request, Duration::ZERO, judge)
    }

    /// The same for a request on which the broker may work for `broker_time`. A resend would repeat that work.
    pub(super) async fn send_costly_request<T>(
        &self,
        mut request: OutgoingRequest<'_>,
        broker_time: Duration,
        judge: impl Fn(&Message) -> ReplyVerdict<T>,
    ) -> Result<T, Unknown> {
        let mut permit = self.permit(&request).await?;
        // A move to another server waits until no request is pending, so a held request must not stay registered.
        let (mut last_sent, (registration, reply)) = loop {
            let sent = request.is_repeatable().then(|| self.env().now());
            let registered = self.router().register(
                request.by,
                sent.map(|sent| self.resend_after(sent + broker_time)),
                ReplyCapacity::Answer,
            );
            if !self.router().moves.holds(HeldRequests::Requests) {
                break (sent, registered);
            }
            drop(registered);
            Box::pin(self.released(HeldRequests::Requests, request.by)).await.map_err(|cause| request.unsent(cause))?;
        };
        // Register first, then check the connection. A disconnect after the check then ends this request.
        if !self.connected() {
            return Err(request.unsent(Cause::Disconnected));
        }
        let bytes = wire_len(&request.subject, request.headers.as_ref(), &request.payload) + reply.len();
        let message = request.message(reply.clone());
        self.enqueue(&request, &registration, message).await?;
        let meter = CostMeter::request();
        let counters = &self.router().counters;
        counters.request(request.kind);
        add(&counters.bytes_out, bytes);
        meter.sent(bytes);
        permit.sent(bytes);
        registration.yield_once().await;
        // The last reply that was not final. It is the result if no better one arrives.
        let mut provisional = None;
        loop {
            match registration.next().await {
                RequestEvent::Reply(message) => {
                    meter.received(message.length);
                    permit.received(message.length);
                    match judge(&message) {
                        ReplyVerdict::Final(result) => {
                            if let Some(sent) = last_sent {
                                self.record_reply(request.stream(), sent);
                            }
                            let result = self.log_inconclusive(&request, &message, result);
                            match &result {
                                Ok(_) => permit.answered(),
                                Err(unknown) => permit.failed(&unknown.cause),
                            }
                            return result;
                        }
                        ReplyVerdict::Wait(result) => {
                            provisional = Some(self.log_inconclusive(&request, &message, result))
                        }
                    }
                    if !request.is_repeatable() {
                        registration.end_by(self.env().now() + self.distance().allow(BETTER_REPLY_TIMEOUT, 1));
                    }
                }
                RequestEvent::Resend => {
                    let now = self.env().now();
                    // Skip the resend if the connection's queue is full.
                    if self.take_resend(request.stream())
                        && self.client().publish_message(request.message(reply.clone())).now_or_never().is_some()
                    {
                        add(&counters.resends, 1);
                        add(&counters.bytes_out, bytes);
                        meter.resent();
                        meter.sent(bytes);
                        permit.sent(bytes);
                        last_sent = Some(now);
                        registration.resend_at(self.resend_after(now + broker_time));
                    } else {
                        // The jitter gives every pending request a chance at the next resend.
                        registration.resend_at(now + RESEND_AFTER / 2 + self.env().jitter(RESEND_AFTER));
                    }
                }
                RequestEvent::Expired => {
                    permit.failed(&Cause::Timeout);
                    return provisional.unwrap_or_else(|| {
                        add(&counters.timeouts, 1);
                        permit.timed_out();
                        Err(request.unanswered(Cause::Timeout))
                    });
                }
                RequestEvent::Failed => {
                    return match provisional {
                        Some(answer) if !request.is_repeatable() => answer,
                        _ => Err(request.unanswered(Cause::Disconnected)),
                    };
                }
            }
        }
    }

    fn resend_after(&self, sent: Instant) -> Instant {
        sent + self.flow().patience(RESEND_AFTER) + self.env().jitter(RESEND_JITTER)
    }

    /// Waits until the request may be sent. The wait counts against the deadline.
    pub(super) async fn permit(&self, request: &OutgoingRequest<'_>) -> Result<FlowPermit<'_>, Unknown> {
        let permit = self.flow().permit(request.stream(), request.kind, request.payload.len(), request.by).await;
        permit.map_err(|cause| request.unsent(cause))
    }

    /// Queues a message on the connection. Nothing is sent before that.
    pub(super) fn enqueue(
        &self,
        request: &OutgoingRequest<'_>,
        registration: &PendingRequest<'_>,
        message: OutboundMessage,
    ) -> impl Future<Output = Result<(), Unknown>> {
        // This large future usually ends at its first poll. In a box, it takes no memory while the reply is awaited.
        let mut publishing = Box::pin(self.client().publish_message(message));
        poll_fn(move |context| {
            loop {
                if let Poll::Ready(result) = publishing.as_mut().poll(context) {
                    return Poll::Ready(result.map_err(|error| request.unsent(cause_of_publish_error(&error))));
                }
                return match registration.poll(context) {
                    Poll::Pending => Poll::Pending,
                    Poll::Ready(RequestEvent::Expired) => Poll::Ready(Err(request.unsent(Cause::Timeout))),
                    Poll::Ready(RequestEvent::Failed) => Poll::Ready(Err(request.unsent(Cause::Disconnected))),
                    // The timer fires only once, and the first send is still waiting.
                    Poll::Ready(RequestEvent::Resend) => {
                        registration.resend_at(self.resend_after(self.env().now()));
                        continue;
                    }
                    Poll::Ready(RequestEvent::Reply(_)) => continue,
                };
            }
        })
    }

    /// Logs the server's text for an unknown. The text does not influence the result.
    fn log_inconclusive<T>(
        &self,
        request: &OutgoingRequest<'_>,
        message: &Message,
        result: Result<T, InconclusiveReply>,
    ) -> Result<T, Unknown> {
        result.map_err(|inconclusive| {
            let unknown = request.unknown(inconclusive);
            let words = &message.payload[..message.payload.len().min(300)];
            tracing::debug!(%unknown, reply = %words.escape_ascii(), "answer_refused");
            if request.kind == RequestKind::Publish {
                self.router().refusals.note(request.stream(), &message.payload, self.env().now());
            }
            unknown
        })
    }
}

fn cause_of_publish_error(error: &async_nats::client::PublishError) -> Cause {
    use async_nats::client::PublishErrorKind::{InvalidSubject, MaxPayloadExceeded, Send};
    match error.kind() {
        Send => Cause::Disconnected,
        InvalidSubject => Cause::Garbage("a subject that cannot be sent".into()),
        MaxPayloadExceeded => Cause::Garbage("a request larger than the broker takes".into()),
    }
}
