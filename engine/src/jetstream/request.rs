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
use super::resend::RESEND;
use crate::env::Instant;
use crate::meter::CostMeter;

/// The longest random wait that is added to [`RESEND`].
const RESEND_JITTER: Duration = Duration::from_millis(200);
/// How long a write waits for a better reply after one that may be stale.
const GRACE: Duration = Duration::from_millis(50);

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
    fn repeats(&self) -> bool {
        self.is_read() || matches!(self.kind, RequestKind::ConsumerCreate | RequestKind::ConsumerDelete)
    }

    pub(super) fn unknown(&self, doubt: InconclusiveReply) -> Unknown {
        Unknown { op: self.op, resource: self.resource.into(), cause: doubt.cause, landing: doubt.landing }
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
    pub(super) fn exchange<T>(
        &self,
        call: OutgoingRequest<'_>,
        judge: impl Fn(&Message) -> ReplyVerdict<T>,
    ) -> impl Future<Output = Result<T, Unknown>> {
        self.exchange_costly(call, Duration::ZERO, judge)
    }

    /// The same for a request on which the broker may work for the time `work`. A resend would repeat that work.
    pub(super) async fn exchange_costly<T>(
        &self,
        mut call: OutgoingRequest<'_>,
        work: Duration,
        judge: impl Fn(&Message) -> ReplyVerdict<T>,
    ) -> Result<T, Unknown> {
        let mut permit = self.permit(&call).await?;
        let (mut last_sent, (waiting, reply)) = loop {
            let sent = call.repeats().then(|| self.env().now());
            let pending =
                self.desk().wait(call.by, sent.map(|sent| self.resend_after(sent + work)), ReplyCapacity::Answer);
            if !self.desk().moves.holds(HeldRequests::Requests) {
                break (sent, pending);
            }
            drop(pending);
            Box::pin(self.released(HeldRequests::Requests, call.by)).await.map_err(|cause| call.unsent(cause))?;
        };
        // Register first, then check the connection. A disconnect after the check then ends this request.
        if !self.connected() {
            return Err(call.unsent(Cause::Disconnected));
        }
        let bytes = wire_len(&call.subject, call.headers.as_ref(), &call.payload) + reply.len();
        let sent = call.message(reply.clone());
        self.hand_over(&call, &waiting, sent).await?;
        let meter = CostMeter::request();
        let counters = &self.desk().counters;
        counters.request(call.kind);
        add(&counters.bytes_out, bytes);
        meter.sent(bytes);
        permit.sent(bytes);
        waiting.turn().await;
        let mut best = None;
        loop {
            match waiting.next().await {
                RequestEvent::Reply(message) => {
                    meter.received(message.length);
                    permit.received(message.length);
                    match judge(&message) {
                        ReplyVerdict::Final(result) => {
                            if let Some(sent) = last_sent {
                                self.record_reply(call.stream(), sent);
                            }
                            return self
                                .told(&call, &message, result)
                                .inspect(|_| permit.answered())
                                .inspect_err(|unknown| permit.failed(&unknown.cause));
                        }
                        ReplyVerdict::Wait(result) => best = Some(self.told(&call, &message, result)),
                    }
                    if !call.repeats() {
                        waiting.end_by(self.env().now() + self.distance().allow(GRACE, 1));
                    }
                }
                RequestEvent::Resend => {
                    let now = self.env().now();
                    // Skip the resend if the connection's queue is full.
                    if self.take_resend(call.stream())
                        && self.client().publish_message(call.message(reply.clone())).now_or_never().is_some()
                    {
                        add(&counters.resends, 1);
                        add(&counters.bytes_out, bytes);
                        meter.resent();
                        meter.sent(bytes);
                        permit.sent(bytes);
                        last_sent = Some(now);
                        waiting.resend_at(self.resend_after(now + work));
                    } else {
                        // The jitter gives every pending request a chance at the next resend.
                        waiting.resend_at(now + RESEND / 2 + self.env().jitter(RESEND));
                    }
                }
                RequestEvent::Expired => {
                    permit.failed(&Cause::Timeout);
                    return best.unwrap_or_else(|| {
                        add(&counters.timeouts, 1);
                        permit.timed_out();
                        Err(call.unanswered(Cause::Timeout))
                    });
                }
                RequestEvent::Failed => {
                    return match best {
                        Some(answer) if !call.repeats() => answer,
                        _ => Err(call.unanswered(Cause::Disconnected)),
                    };
                }
            }
        }
    }

    fn resend_after(&self, sent: Instant) -> Instant {
        sent + self.flow().patience(RESEND) + self.env().jitter(RESEND_JITTER)
    }

    /// Waits until the request may be sent. The wait counts against the deadline.
    pub(super) async fn permit(&self, call: &OutgoingRequest<'_>) -> Result<FlowPermit<'_>, Unknown> {
        let permit = self.flow().permit(call.stream(), call.kind, call.payload.len(), call.by).await;
        permit.map_err(|cause| call.unsent(cause))
    }

    /// Queues a message on the connection. Nothing is sent before that.
    pub(super) fn hand_over(
        &self,
        call: &OutgoingRequest<'_>,
        waiting: &PendingRequest<'_>,
        message: OutboundMessage,
    ) -> impl Future<Output = Result<(), Unknown>> {
        // This large future usually ends at its first poll. In a box, it takes no memory while the reply is awaited.
        let mut handing = Box::pin(self.client().publish_message(message));
        poll_fn(move |context| {
            loop {
                if let Poll::Ready(result) = handing.as_mut().poll(context) {
                    return Poll::Ready(result.map_err(|error| call.unsent(unsendable(&error))));
                }
                return match waiting.poll(context) {
                    Poll::Pending => Poll::Pending,
                    Poll::Ready(RequestEvent::Expired) => Poll::Ready(Err(call.unsent(Cause::Timeout))),
                    Poll::Ready(RequestEvent::Failed) => Poll::Ready(Err(call.unsent(Cause::Disconnected))),
                    // The timer fires only once, and the first send is still waiting.
                    Poll::Ready(RequestEvent::Resend) => {
                        waiting.resend_at(self.resend_after(self.env().now()));
                        continue;
                    }
                    Poll::Ready(RequestEvent::Reply(_)) => continue,
                };
            }
        })
    }

    /// Logs the server's text for an unknown. The text does not influence the result.
    fn told<T>(
        &self,
        call: &OutgoingRequest<'_>,
        message: &Message,
        result: Result<T, InconclusiveReply>,
    ) -> Result<T, Unknown> {
        result.map_err(|doubt| {
            let unknown = call.unknown(doubt);
            let words = &message.payload[..message.payload.len().min(300)];
            tracing::debug!(%unknown, reply = %words.escape_ascii(), "answer_refused");
            if call.kind == RequestKind::Publish {
                self.desk().refusals.note(call.stream(), &message.payload, self.env().now());
            }
            unknown
        })
    }
}

fn unsendable(error: &async_nats::client::PublishError) -> Cause {
    use async_nats::client::PublishErrorKind::{InvalidSubject, MaxPayloadExceeded, Send};
    match error.kind() {
        Send => Cause::Disconnected,
        InvalidSubject => Cause::Garbage("a subject that cannot be sent".into()),
        MaxPayloadExceeded => Cause::Garbage("a request larger than the broker takes".into()),
    }
}
