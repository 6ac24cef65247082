//! Creates and deletes consumers, and scans the records of a stream with one.
//!
//! Uses `deliveries`. Tests: `engine/tests/engine/jetstream.rs`.

use std::time::Duration;

use async_nats::header::NATS_LAST_CONSUMER;
use async_nats::{Message, Subject};
use bytes::Bytes;
use coordproto::answer::{Cause, Unknown};
use coordproto::jetstream::requests::{self, ConsumerConfig, DeliverPolicy, PASS_HEARTBEAT};
use coordproto::jetstream::verdict;

use super::connection::Jetstream;
use super::counters::RequestKind;
use super::deliveries::{ConsumerDelivery, ConsumerSubscription, ORPHAN_LIFETIME};
use super::request::{OutgoingRequest, status};
use crate::env::Instant;

/// After this silence, a scan has lost its consumer.
const HEARTBEAT_TIMEOUT: Duration = Duration::from_secs(3 * PASS_HEARTBEAT.as_secs());
/// How long the creation of one consumer may take. Then another is created, because the broker may have placed the first on
/// a member that just died.
pub(super) const CONSUMER_CREATE_TIMEOUT: Duration = Duration::from_millis(1500);
/// A stalled consumer puts a subject in this header. A reply there lets it continue.
const STALLED_HEADER: &str = "Nats-Consumer-Stalled";

impl Jetstream {
    /// Creates a consumer. Returns how many messages it had to deliver then. An existing consumer with the same
    /// configuration counts as created, so the request is repeated until the deadline.
    ///
    /// # Errors
    /// Unknown if there is no reply, or the broker refuses; the log has the broker's text. In a cluster, this needs the
    /// leader of the meta group. After that leader dies, the group has none for seconds.
    pub async fn create_consumer(&self, stream: &str, config: &ConsumerConfig, by: Instant) -> Result<u64, Unknown> {
        const OP: &str = "create consumer";
        let filter = (!config.filter_subject.is_empty()).then_some(&*config.filter_subject);
        let request = OutgoingRequest {
            kind: RequestKind::ConsumerCreate,
            op: OP,
            resource: stream,
            subject: self.subject(OP, stream, |into| {
                requests::consumer_create_subject(into, stream, &config.name, filter);
            })?,
            headers: None,
            payload: requests::consumer_create(stream, config).into(),
            by,
        };
        self.send_request(request, |message| verdict::create_consumer(status(message), &message.payload)).await
    }

    /// Deletes a consumer. Repeats the request until the deadline. Returns whether the consumer existed at the answered
    /// request.
    ///
    /// # Errors
    /// Unknown if there is no reply from a leader.
    pub async fn delete_consumer(&self, stream: &str, consumer: &str, by: Instant) -> Result<bool, Unknown> {
        const OP: &str = "delete consumer";
        let request = OutgoingRequest {
            kind: RequestKind::ConsumerDelete,
            op: OP,
            resource: stream,
            subject: self.subject(OP, stream, |into| requests::consumer_delete_subject(into, stream, consumer))?,
            headers: None,
            payload: Bytes::new(),
            by,
        };
        self.send_request(request, |message| verdict::delete_consumer(status(message), &message.payload)).await
    }

    /// Starts a scan of the last record of every subject that matches `filter`. Later writes follow. If a consumer is not
    /// created in time, another one replaces it, until the deadline.
    ///
    /// # Errors
    /// As [`Jetstream::create_consumer`]. No consumer is left behind.
    pub async fn scan_keys(
        &self,
        stream: &str,
        filter: &str,
        values: ScanValues,
        by: Instant,
    ) -> Result<ConsumerScan, Unknown> {
        let adapt = |config| ConsumerConfig { headers_only: values == ScanValues::Without, ..config };
        self.start_scan(stream, filter, adapt, Duration::ZERO, by).await
    }

    /// As [`Jetstream::scan_keys`], of all records after sequence `after`. The broker may need `counting_time` to count them.
    pub(crate) async fn scan_after(
        &self,
        stream: &str,
        after: u64,
        counting_time: Duration,
        by: Instant,
    ) -> Result<ConsumerScan, Unknown> {
        let adapt = |config| ConsumerConfig {
            deliver_policy: DeliverPolicy::ByStartSequence,
            opt_start_seq: Some(after.saturating_add(1)),
            ..config
        };
        self.start_scan(stream, ">", adapt, counting_time, by).await
    }

    async fn start_scan(
        &self,
        stream: &str,
        filter: &str,
        adapt: impl Fn(ConsumerConfig) -> ConsumerConfig + Copy,
        counting_time: Duration,
        by: Instant,
    ) -> Result<ConsumerScan, Unknown> {
        loop {
            let attempt_by =
                by.min(self.env().now() + self.distance().allow(CONSUMER_CREATE_TIMEOUT, 4) + counting_time);
            match self.try_start_scan(stream, filter, adapt, attempt_by).await {
                Err(unknown)
                    if matches!(unknown.cause, Cause::Timeout | Cause::Leaderless) && self.env().now() < by => {}
                opened => return opened,
            }
        }
    }

    async fn try_start_scan(
        &self,
        stream: &str,
        filter: &str,
        adapt: impl Fn(ConsumerConfig) -> ConsumerConfig,
        by: Instant,
    ) -> Result<ConsumerScan, Unknown> {
        let deliveries = ConsumerSubscription::subscribe(self, "pass", stream, filter, by).await?;
        let name = deliveries.consumer().to_owned();
        let config = adapt(ConsumerConfig::key_scan(name, deliveries.inbox().to_owned(), filter, ORPHAN_LIFETIME));
        let to_deliver = self.create_consumer(stream, &config, by).await?;
        Ok(ConsumerScan { deliveries, to_deliver })
    }
}

/// Whether a scan delivers values.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ScanValues {
    /// Deliver values.
    With,
    /// Leave the values empty. Markers can still be recognised.
    Without,
}

/// A scan of a stream's records. It delivers in order and without gaps, or fails. [`ConsumerDelivery::pending`] says how much is
/// left. The scan answers heartbeats and flow control itself.
///
/// Call [`ConsumerScan::end`] to delete the consumer. Otherwise a background task does, and the broker deletes an unused
/// consumer after a few seconds.
pub struct ConsumerScan {
    deliveries: ConsumerSubscription,
    to_deliver: u64,
}

impl ConsumerScan {
    /// How many records there were at the start of the scan.
    pub fn to_deliver(&self) -> u64 {
        self.to_deliver
    }

    /// Returns the next record.
    ///
    /// # Errors
    /// Unknown at the deadline, when the consumer is silent, when the connection was lost, or when a delivery is missing.
    /// The scan can continue only after a deadline.
    pub async fn next(&mut self, by: Instant) -> Result<ConsumerDelivery, Unknown> {
        loop {
            let message = self.deliveries.message(HEARTBEAT_TIMEOUT, by).await?;
            match status(&message) {
                None => return self.deliveries.take(message),
                Some(100) => self.handle_control_message(&message).await?,
                Some(code) => return Err(self.deliveries.unknown(Cause::Unavailable { code, err_code: 0 })),
            }
        }
    }

    /// Ends the scan, and deletes its subscription and its consumer.
    ///
    /// # Errors
    /// Unknown if the deletion of the consumer is not confirmed.
    pub async fn end(self, by: Instant) -> Result<(), Unknown> {
        self.deliveries.end(by).await
    }

    /// Handles a message with status 100: a request of the consumer's flow control, or a heartbeat.
    async fn handle_control_message(&self, message: &Message) -> Result<(), Unknown> {
        let headers = message.headers.as_ref();
        let resume_subject = match &message.reply {
            Some(reply) => Some(reply.clone()),
            None => {
                headers.and_then(|headers| headers.get(STALLED_HEADER)).map(|subject| Subject::from(subject.as_str()))
            }
        };
        // All earlier messages were processed by now, so the consumer may continue.
        if let Some(subject) = resume_subject {
            let sent = self.deliveries.jetstream().client().publish(subject, Bytes::new()).await;
            return sent.map_err(|_| self.deliveries.unknown(Cause::Disconnected));
        }
        // A lost last delivery leaves no gap in the numbering, so only the heartbeat shows it.
        if let Some(last_sent) = headers.and_then(|headers| headers.get(NATS_LAST_CONSUMER))
            && let Ok(last_sent) = last_sent.as_str().parse::<u64>()
            && last_sent > self.deliveries.delivered
        {
            return Err(self.deliveries.gap());
        }
        Ok(())
    }
}
