//! Receives the messages of one ephemeral consumer, in order and without gaps. Deletes the consumer at the end.
//!
//! Uses `connection`. Tests: `engine/tests/engine/jetstream.rs`.

use std::sync::Arc;
use std::time::Duration;

use async_nats::header::HeaderMap;
use async_nats::{Message, Subscriber};
use coordproto::answer::{Cause, Unknown};
use coordproto::jetstream::UnreadableReply;
use coordproto::jetstream::message::{self, DeliveryCoordinates, KV_OPERATION, MARKER_REASON, RemovalMarker};
use futures_util::StreamExt;
use tokio::sync::watch;

use super::batch_get::StreamRecord;
use super::connection::Jetstream;
use super::counters::{RequestKind, add};
use super::lame_duck::OpenScan;
use super::reply_router::LinkState;
use super::request::bucket_of;
use super::traffic::TrafficCounters;
use crate::env::Instant;
use crate::meter::CostMeter;

/// How long the broker keeps a consumer without a subscriber.
pub(super) const ORPHAN_LIFETIME: Duration = Duration::from_secs(5);

/// How long the background deletion of a consumer may take. During an election no member can delete it, and each pending
/// request takes a permit from others.
const BACKGROUND_DELETE_TIMEOUT: Duration = Duration::from_secs(1);

/// A record that a consumer delivered.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ConsumerDelivery {
    /// The record.
    pub record: StreamRecord,
    /// How many messages the consumer expected after this one. While records are rewritten, it can be 0 too early.
    pub pending: u64,
}

/// A subscription and its consumer.
///
/// Call [`ConsumerSubscription::end`] to delete the consumer. Otherwise a background task does, and the broker deletes an unused
/// consumer after a few seconds.
pub(super) struct ConsumerSubscription {
    jetstream: Jetstream,
    op: &'static str,
    stream: Box<str>,
    filter: Box<str>,
    /// The subject of the subscription. Its last token is the consumer's name.
    inbox: String,
    subscriber: Subscriber,
    link: watch::Receiver<LinkState>,
    /// How often the connection had been lost at the subscription.
    losses: u64,
    /// The time of the last message.
    pub(super) last_message_at: Instant,
    /// The sequence number of the last delivery.
    pub(super) delivered: u64,
    pub(super) tally: Arc<TrafficCounters>,
    is_deleted: bool,
    _open: OpenScan,
}

impl ConsumerSubscription {
    /// Subscribes. Call this before creating the consumer, which delivers only to an existing subscription.
    pub(super) async fn subscribe(
        jetstream: &Jetstream,
        op: &'static str,
        stream: &str,
        filter: &str,
        by: Instant,
    ) -> Result<ConsumerSubscription, Unknown> {
        let open = jetstream.open_scan(by).await.map_err(|cause| Unknown::settled(op, filter, cause))?;
        let link = jetstream.link();
        let inbox = jetstream.client().new_inbox();
        let subscribed = jetstream.client().subscribe(inbox.clone()).await;
        let subscriber = subscribed.map_err(|_| Unknown::settled("create consumer", stream, Cause::Disconnected))?;
        let losses = link.borrow().losses;
        Ok(ConsumerSubscription {
            jetstream: jetstream.clone(),
            op,
            stream: stream.into(),
            filter: filter.into(),
            inbox,
            subscriber,
            link,
            losses,
            last_message_at: jetstream.env().now(),
            delivered: 0,
            tally: jetstream.tally(bucket_of(stream)),
            is_deleted: false,
            _open: open,
        })
    }

    pub(super) fn jetstream(&self) -> &Jetstream {
        &self.jetstream
    }

    pub(super) fn stream(&self) -> &str {
        &self.stream
    }

    pub(super) fn inbox(&self) -> &str {
        &self.inbox
    }

    /// The consumer's name. Every subscription has a new one.
    pub(super) fn consumer(&self) -> &str {
        self.inbox.rsplit('.').next().unwrap_or(&self.inbox)
    }

    /// Returns the next message.
    ///
    /// # Errors
    /// Unknown at the deadline, after a silence of `silence`, or when the connection was lost.
    pub(super) async fn message(&mut self, silence: Duration, by: Instant) -> Result<Message, Unknown> {
        let silent_at = self.last_message_at + silence;
        let received = tokio::select! {
            biased;
            message = self.subscriber.next() => message.ok_or(Cause::Disconnected),
            _ = self.link.wait_for(|link| link.losses != self.losses) => Err(Cause::Disconnected),
            () = self.jetstream.env().sleep_until(by.min(silent_at)) => Err(Cause::Timeout),
        };
        let message = received.map_err(|cause| self.unknown(cause))?;
        self.last_message_at = self.jetstream.env().now();
        add(&self.jetstream.router().counters.bytes_in, message.length);
        self.tally.received(RequestKind::ConsumerNext, message.length);
        CostMeter::delivered(message.length);
        Ok(message)
    }

    /// Checks that no message was lost with a connection.
    ///
    /// # Errors
    /// Unknown if the connection was lost since the subscription.
    pub(super) fn check_connection_kept(&self) -> Result<(), Unknown> {
        if self.link.borrow().losses == self.losses { Ok(()) } else { Err(self.unknown(Cause::Disconnected)) }
    }

    /// Reads the delivery in a message.
    ///
    /// # Errors
    /// Unknown if the message is not a delivery, or not the next one.
    pub(super) fn take(&mut self, message: Message) -> Result<ConsumerDelivery, Unknown> {
        let reply = message.reply.as_deref().unwrap_or_default();
        let position: DeliveryCoordinates =
            message::coordinates(reply).map_err(|garbage| self.unknown(garbage.into()))?;
        if position.consumer_seq != self.delivered + 1 {
            return Err(self.gap());
        }
        self.delivered = position.consumer_seq;
        add(&self.jetstream.router().counters.deliveries, 1);
        self.jetstream
            .update_watermark(&self.stream, |watermark| watermark.raise_read(position.stream_seq, position.time));
        let record = StreamRecord {
            subject: message.subject,
            revision: position.stream_seq,
            time: position.time,
            value: message.payload,
            marker: message.headers.as_ref().and_then(marker),
        };
        Ok(ConsumerDelivery { record, pending: position.pending })
    }

    /// Deletes the subscription and the consumer.
    ///
    /// # Errors
    /// Unknown if the deletion of the consumer is not confirmed.
    pub(super) async fn end(mut self, by: Instant) -> Result<(), Unknown> {
        // Without a connection, there is no subscription to end.
        let _ = self.subscriber.unsubscribe().await;
        self.jetstream.delete_consumer(&self.stream, self.consumer(), by).await?;
        // Set this last. If the deletion fails or is cancelled, the drop repeats it.
        self.is_deleted = true;
        Ok(())
    }

    pub(super) fn gap(&self) -> Unknown {
        self.unknown(UnreadableReply("a delivery is missing").into())
    }

    pub(super) fn unknown(&self, cause: Cause) -> Unknown {
        Unknown::settled(self.op, &*self.filter, cause)
    }
}

impl Drop for ConsumerSubscription {
    fn drop(&mut self) {
        if self.is_deleted {
            return;
        }
        // The caller may have been cancelled, so delete the consumer in the background, with one limited request.
        let jetstream = self.jetstream.clone();
        let stream = self.stream.clone();
        let consumer = self.consumer().to_owned();
        self.jetstream.env().detach(async move {
            let by = jetstream.deadline().min(jetstream.env().now() + BACKGROUND_DELETE_TIMEOUT);
            if let Err(unknown) = jetstream.delete_consumer(&stream, &consumer, by).await {
                tracing::debug!(%unknown, "scan_consumer_left_to_its_timeout");
            }
        });
    }
}

fn marker(headers: &HeaderMap) -> Option<RemovalMarker> {
    [KV_OPERATION, MARKER_REASON].into_iter().find_map(|name| message::marker(name, headers.get(name)?.as_str()))
}
