//! Messages between processes, outside any stream. Nothing stores them, so any of them may be lost.
//!
//! Uses `request`. Tests: `engine/tests/engine/jetstream.rs`.

use async_nats::client::traits::Publisher;
use async_nats::message::OutboundMessage;
use async_nats::{Message, Subject};
use bytes::{BufMut, Bytes};
use coordproto::answer::{Cause, Landing, Unknown};
use coordproto::api::{Doubt, Judged};
use futures_util::FutureExt;
use futures_util::stream::{BoxStream, StreamExt};

use super::connection::Jetstream;
use super::counters::{Kind, add};
use super::request::{Call, status, wire_len};
use crate::env::Instant;

/// A message from another process, which waits for the reply.
pub struct Asked {
    /// The content.
    pub payload: Bytes,
    reply: Box<dyn FnOnce(Bytes) + Send>,
}

impl Asked {
    /// A message. `reply` sends the reply.
    pub fn new(payload: Bytes, reply: impl FnOnce(Bytes) + Send + 'static) -> Asked {
        Asked { payload, reply: Box::new(reply) }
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
        let call = Call {
            kind: Kind::Message,
            op: "ask",
            resource: subject,
            subject: self.subject("ask", subject, |into| into.put_slice(subject.as_bytes()))?,
            headers: None,
            payload,
            by,
        };
        self.exchange(call, |message| {
            Judged::Final(match status(message) {
                Some(503) => Err(Doubt { cause: Cause::NoResponders, landing: Landing::Settled }),
                _ => Ok(message.payload.clone()),
            })
        })
        .await
    }

    /// The messages to `subject`, for as long as the stream is kept.
    ///
    /// # Errors
    /// Unknown without a connection.
    pub async fn serve(&self, subject: &str) -> Result<BoxStream<'static, Asked>, Unknown> {
        let messages = self.client().subscribe(subject.to_owned()).await;
        let messages = messages.map_err(|_| Unknown::settled("serve", subject, Cause::Disconnected))?;
        let connection = self.clone();
        Ok(messages.filter_map(move |message| std::future::ready(connection.asked(message))).boxed())
    }

    fn asked(&self, message: Message) -> Option<Asked> {
        let connection = self.clone();
        let to = message.reply?;
        Some(Asked::new(message.payload, move |payload| connection.reply(to, payload)))
    }

    /// Sends a reply, unless the connection's queue is full. The other process then asks again.
    fn reply(&self, to: Subject, payload: Bytes) {
        add(&self.desk().counters.bytes_out, wire_len(&to, None, &payload));
        let reply = OutboundMessage { subject: to, reply: None, payload, headers: None };
        if self.client().publish_message(reply).now_or_never().is_none() {
            tracing::debug!("reply_dropped_by_a_full_connection");
        }
    }
}
