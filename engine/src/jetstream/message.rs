//! Messages between processes, outside any stream. Nothing stores them, so any of them may be lost.
//!
//! Uses `request`. Tests: `engine/tests/engine/jetstream.rs`.

use async_nats::client::traits::Publisher;
use async_nats::message::OutboundMessage;
use async_nats::{Message, Subject};
use bytes::{BufMut, Bytes};
use coordproto::answer::{Cause, Landing, Unknown};
use coordproto::jetstream::{InconclusiveReply, ReplyVerdict};
use futures_util::FutureExt;
use futures_util::stream::{BoxStream, StreamExt};

use super::connection::Jetstream;
use super::counters::{RequestKind, add};
use super::request::{OutgoingRequest, status, wire_len};
use crate::env::Instant;

/// A message from another process, which waits for the reply.
pub struct IncomingRequest {
    /// The content.
    pub payload: Bytes,
    reply: Box<dyn FnOnce(Bytes) + Send>,
}

impl IncomingRequest {
    /// A message. `reply` sends the reply.
    pub fn new(payload: Bytes, reply: impl FnOnce(Bytes) + Send + 'static) -> IncomingRequest {
        IncomingRequest { payload, reply: Box::new(reply) }
    }

    /// Replies to it.
    pub fn reply(self, payload: Bytes) {
        (self.reply)(payload);
    }
}

impl Jetstream {
    /// Sends a message to the process that serves `subject`, and waits for its reply.
    ///
    /// # Errors
    /// [`Cause::NoResponders`] if no process serves the subject; otherwise unknown.
    pub async fn ask(&self, subject: &str, payload: Bytes, by: Instant) -> Result<Bytes, Unknown> {
        let request = OutgoingRequest {
            kind: RequestKind::Message,
            op: "ask",
            resource: subject,
            subject: self.subject("ask", subject, |into| into.put_slice(subject.as_bytes()))?,
            headers: None,
            payload,
            by,
        };
        self.send_request(request, |message| {
            ReplyVerdict::Final(match status(message) {
                Some(503) => Err(InconclusiveReply { cause: Cause::NoResponders, landing: Landing::Settled }),
                _ => Ok(message.payload.clone()),
            })
        })
        .await
    }

    /// The messages to `subject`, for as long as the stream is kept.
    ///
    /// # Errors
    /// Unknown without a connection.
    pub async fn serve(&self, subject: &str) -> Result<BoxStream<'static, IncomingRequest>, Unknown> {
        let messages = self.client().subscribe(subject.to_owned()).await;
        let messages = messages.map_err(|_| Unknown::settled("serve", subject, Cause::Disconnected))?;
        let connection = self.clone();
        Ok(messages.filter_map(move |message| std::future::ready(connection.incoming_request(message))).boxed())
    }

    fn incoming_request(&self, message: Message) -> Option<IncomingRequest> {
        let connection = self.clone();
        let to = message.reply?;
        Some(IncomingRequest::new(message.payload, move |payload| connection.reply(to, payload)))
    }

    /// Sends a reply, unless the connection's queue is full. The other process then asks again.
    fn reply(&self, to: Subject, payload: Bytes) {
        add(&self.router().counters.bytes_out, wire_len(&to, None, &payload));
        let reply = OutboundMessage { subject: to, reply: None, payload, headers: None };
        if self.client().publish_message(reply).now_or_never().is_none() {
            tracing::debug!("reply_dropped_by_a_full_connection");
        }
    }
}
