//! Publishes messages: conditional and plain writes with an acknowledgement, and messages without one.
//!
//! Uses `request`. Tests: `engine/tests/engine/jetstream.rs`.

use async_nats::client::traits::Publisher;
use async_nats::header::{HeaderName, NATS_EXPECTED_LAST_SUBJECT_SEQUENCE, NATS_MESSAGE_TTL, NATS_ROLLUP};
use async_nats::message::OutboundMessage;
use async_nats::{HeaderMap, HeaderValue, Subject};
use bytes::{BufMut, Bytes};
use coordproto::answer::{BadArgument, Cause, Error, Unknown};
use coordproto::attempt::HEADER;
use coordproto::jetstream::message::KV_OPERATION;
use coordproto::jetstream::{ApiReply, PublishVerdict, puback, verdict};

use super::connection::Jetstream;
use super::counters::{RequestKind, add};
use super::request::{OutgoingRequest, bucket_of_record, headers_len, status, wire_len};
use crate::env::Instant;

/// The options of a write. The default writes unconditionally.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct PublishOptions {
    /// The revision that the record must have. 0: no record. `None`: any.
    pub expect: Option<u64>,
    /// The id of this write; see [`coordproto::attempt`].
    pub attempt: Option<String>,
    /// Writes a deletion marker.
    pub tombstone: Option<MarkerKind>,
    /// Seconds after which the broker removes this revision. The stream must allow it. A later revision without a TTL does
    /// not expire.
    pub ttl_s: Option<u32>,
}

impl PublishOptions {
    /// A compare-and-set on `revision`. Revision 0 creates the record.
    pub fn at(revision: u64) -> PublishOptions {
        PublishOptions { expect: Some(revision), ..PublishOptions::default() }
    }
}

/// The kind of a deletion marker.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MarkerKind {
    /// `KV-Operation: DEL`.
    Delete,
    /// `KV-Operation: PURGE`, with a rollup of the subject.
    Purge,
}

impl PublishOptions {
    fn headers(self) -> Option<HeaderMap> {
        if self == PublishOptions::default() {
            return None;
        }
        let mut headers = HeaderMap::new();
        if let Some(revision) = self.expect {
            headers.insert(NATS_EXPECTED_LAST_SUBJECT_SEQUENCE, HeaderValue::from(revision));
        }
        if let Some(attempt) = self.attempt {
            headers.insert(HeaderName::from_static(HEADER), attempt);
        }
        match self.tombstone {
            Some(MarkerKind::Delete) => headers.insert(KV_OPERATION, "DEL"),
            Some(MarkerKind::Purge) => {
                headers.insert(KV_OPERATION, "PURGE");
                headers.insert(NATS_ROLLUP, "sub");
            }
            None => {}
        }
        if let Some(seconds) = self.ttl_s {
            headers.insert(NATS_MESSAGE_TTL, HeaderValue::from(seconds));
        }
        Some(headers)
    }
}

impl Jetstream {
    /// Writes to the stream of `subject`, and waits for the acknowledgement. The message is sent once. If the caller drops
    /// the future, the write may still be applied.
    ///
    /// # Errors
    /// [`BadArgument`] if the message is too large for the broker; nothing was sent. Otherwise unknown, which says whether
    /// the write may still be applied.
    pub async fn put(
        &self,
        subject: &str,
        write: PublishOptions,
        value: Bytes,
        by: Instant,
    ) -> Result<PublishVerdict, Error> {
        let expect = write.expect;
        let headers = write.headers();
        self.check_size(headers.as_ref(), &value)?;
        let request = OutgoingRequest {
            kind: RequestKind::Publish,
            op: "put",
            resource: subject,
            subject: self.subject("put", subject, |into| into.put_slice(subject.as_bytes()))?,
            headers,
            payload: value,
            by,
        };
        let sent = self.env().now();
        let put = self.send_request(request, |message| {
            let reply = puback::parse(&message.payload);
            if let Ok(ApiReply::Ok(ack)) = &reply {
                self.update_watermark(ack.stream, |watermark| watermark.raise(ack.seq));
                let now = self.env().now();
                self.distance().record(ack.stream, now.since(sent), now);
            }
            verdict::put(expect, status(message), reply)
        });
        let put = put.await?;
        self.flow().note_put(bucket_of_record(subject).unwrap_or_default(), &put, sent);
        Ok(put)
    }

    /// Asks the leader for the revision of `subject`, 0 for none, with a write that it must refuse. It is sent once.
    pub(crate) async fn probe(&self, subject: &str, by: Instant) -> Result<u64, Error> {
        let headers = PublishOptions::at(verdict::PROBED).headers();
        self.check_size(headers.as_ref(), &Bytes::new())?;
        let request = OutgoingRequest {
            kind: RequestKind::Publish,
            op: "probe",
            resource: subject,
            subject: self.subject("probe", subject, |into| into.put_slice(subject.as_bytes()))?,
            headers,
            payload: Bytes::new(),
            by,
        };
        Ok(self
            .send_request(request, |message| verdict::probe(status(message), puback::parse(&message.payload)))
            .await?)
    }

    /// Sends a message without an acknowledgement. Returns when the connection has queued it.
    ///
    /// # Errors
    /// [`BadArgument`] if the message is too large for the broker; unknown without a connection. Nothing was sent then.
    pub async fn publish(&self, subject: &str, payload: Bytes) -> Result<(), Error> {
        self.check_size(None, &payload)?;
        let message = OutboundMessage {
            subject: self.subject("publish", subject, |into| into.put_slice(subject.as_bytes()))?,
            reply: None,
            payload,
            headers: None,
        };
        let lost = || Unknown::settled("publish", subject, Cause::Disconnected);
        if !self.connected_after_move().await {
            return Err(lost().into());
        }
        add(&self.router().counters.bytes_out, wire_len(subject, None, &message.payload));
        self.client().publish_message(message).await.map_err(|_| lost().into())
    }

    /// Joins two parts of a subject in the connection's buffer.
    pub(crate) fn joined(&self, prefix: &str, rest: &str) -> Subject {
        let joined = self.router().write_to_block(|into| {
            into.put_slice(prefix.as_bytes());
            into.put_slice(rest.as_bytes());
        });
        Subject::try_from(joined).expect("two strs are UTF-8")
    }

    /// Writes a subject into the connection's buffer. In a domain, requests and records get the domain's prefix, because
    /// a leaf node forwards neither `$JS.API.` nor `$KV.` to another domain.
    pub(super) fn subject(
        &self,
        op: &'static str,
        resource: &str,
        write: impl FnOnce(&mut bytes::BytesMut),
    ) -> Result<Subject, Unknown> {
        let mut subject = self.router().write_to_block(write);
        if let Some(api) = self.domain_api()
            && let Some(rest) =
                subject.strip_prefix(b"$JS.API.").or_else(|| subject.starts_with(b"$KV.").then_some(&*subject))
        {
            subject = self.router().write_to_block(|into| {
                into.put_slice(api.as_bytes());
                into.put_slice(rest);
            });
        }
        Subject::try_from(subject)
            .map_err(|_| Unknown::settled(op, resource, Cause::Garbage("a subject that is not UTF-8".into())))
    }

    /// Checks the size first: the broker closes a connection that sends too much, and all pending requests would fail.
    fn check_size(&self, headers: Option<&HeaderMap>, payload: &Bytes) -> Result<(), BadArgument> {
        let size = payload.len() + headers.map_or(0, headers_len);
        let limit = self.max_payload();
        if size <= limit {
            return Ok(());
        }
        Err(BadArgument::new(
            "value",
            format!("{size} bytes"),
            format!("the broker takes at most {limit} bytes, headers included"),
        ))
    }
}
