//! Creates, updates, purges and deletes streams. Each request is sent once.
//!
//! Uses `request`. Tests: `engine/tests/engine/jetstream.rs`.

use async_nats::Message;
use bytes::Bytes;
use coordproto::answer::Unknown;
use coordproto::jetstream::ReplyVerdict;
use coordproto::jetstream::lasting::{self, LastingRefusal};
use coordproto::jetstream::requests::{self, ApiVerb, StreamConfig};
use coordproto::jetstream::verdict::{self, StreamCreation};

use super::connection::Jetstream;
use super::counters::RequestKind;
use super::request::{OutgoingRequest, status};
use crate::env::Instant;

/// A request of the stream API, as the counters, the broker and the errors name it.
struct StreamOperation {
    kind: RequestKind,
    verb: ApiVerb,
    op: &'static str,
}

const PURGE: StreamOperation = StreamOperation { kind: RequestKind::Purge, verb: ApiVerb::Purge, op: "purge" };
const CREATE: StreamOperation =
    StreamOperation { kind: RequestKind::StreamCreate, verb: ApiVerb::Create, op: "create stream" };
const UPDATE: StreamOperation =
    StreamOperation { kind: RequestKind::StreamUpdate, verb: ApiVerb::Update, op: "update stream" };
const DELETE: StreamOperation =
    StreamOperation { kind: RequestKind::StreamDelete, verb: ApiVerb::Delete, op: "delete stream" };

impl Jetstream {
    /// Deletes the messages that match `filter`, up to and including revision `through`, or all. Returns how many. In a
    /// cluster this needs a quorum, even when nothing matches.
    ///
    /// # Errors
    /// Unknown if there is no reply from a leader.
    pub async fn purge(&self, stream: &str, filter: &str, through: Option<u64>, by: Instant) -> Result<u64, Unknown> {
        let body = self.router().write_to_block(|into| requests::purge(into, filter, through));
        self.send_operation(PURGE, stream, body, by, |message| verdict::purge(status(message), &message.payload)).await
    }

    /// Creates a stream. An existing stream with the same configuration counts as created. One with another configuration
    /// is not changed.
    ///
    /// # Errors
    /// Unknown if there is no reply, or the broker refuses; the log has the broker's text.
    pub async fn create_stream(&self, config: &StreamConfig, by: Instant) -> Result<StreamCreation, Unknown> {
        let body = requests::stream_config(config).into();
        self.send_operation(CREATE, &config.name, body, by, |message| {
            verdict::create(status(message), &message.payload)
        })
        .await
    }

    /// Replaces a stream's configuration. Start from [`coordproto::jetstream::StreamInfo::config`].
    ///
    /// # Errors
    /// As [`Jetstream::create_stream`].
    pub async fn update_stream(&self, config: &StreamConfig, by: Instant) -> Result<(), Unknown> {
        let body = requests::stream_config(config).into();
        self.send_operation(UPDATE, &config.name, body, by, |message| {
            verdict::update(status(message), &message.payload)
        })
        .await
    }

    /// As [`Jetstream::create_stream`], but returns a refusal that lasts. After any other result, read the stream.
    pub(crate) async fn create_unless_refused(
        &self,
        config: &StreamConfig,
        by: Instant,
    ) -> Result<Option<LastingRefusal>, Unknown> {
        self.configure(CREATE, config, by, verdict::create).await
    }

    /// As [`Jetstream::update_stream`], but returns a refusal that lasts.
    pub(crate) async fn update_unless_refused(
        &self,
        config: &StreamConfig,
        by: Instant,
    ) -> Result<Option<LastingRefusal>, Unknown> {
        self.configure(UPDATE, config, by, verdict::update).await
    }

    async fn configure<T>(
        &self,
        operation: StreamOperation,
        config: &StreamConfig,
        by: Instant,
        judge: fn(Option<u16>, &[u8]) -> ReplyVerdict<T>,
    ) -> Result<Option<LastingRefusal>, Unknown> {
        let judge = |message: &Message| match judge(status(message), &message.payload) {
            ReplyVerdict::Final(result) => ReplyVerdict::Final(result.map(|_| None)),
            ReplyVerdict::Wait(result) => match lasting::refusal(config, &message.payload) {
                Some(refusal) => ReplyVerdict::Wait(Ok(Some(refusal))),
                None => ReplyVerdict::Wait(result.map(|_| None)),
            },
        };
        self.send_operation(operation, &config.name, requests::stream_config(config).into(), by, judge).await
    }

    /// Deletes a stream and its data. Returns whether it existed.
    ///
    /// # Errors
    /// As [`Jetstream::purge`].
    pub async fn delete_stream(&self, stream: &str, by: Instant) -> Result<bool, Unknown> {
        let deleted = self
            .send_operation(DELETE, stream, Bytes::new(), by, |message| {
                verdict::delete_stream(status(message), &message.payload)
            })
            .await?;
        self.forget(stream);
        Ok(deleted)
    }

    async fn send_operation<T>(
        &self,
        StreamOperation { kind, verb, op }: StreamOperation,
        stream: &str,
        payload: Bytes,
        by: Instant,
        judge: impl Fn(&Message) -> ReplyVerdict<T>,
    ) -> Result<T, Unknown> {
        let subject = self.subject(op, stream, |into| requests::stream_subject(into, verb, stream))?;
        let request = OutgoingRequest { kind, op, resource: stream, subject, headers: None, payload, by };
        self.send_request(request, judge).await
    }
}
