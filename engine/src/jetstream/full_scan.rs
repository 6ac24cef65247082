//! A full scan: reads every record of one replica.
//!
//! It pulls from an ephemeral consumer, in requests of limited size. It ends when the replica says that its store has no
//! more, never by a count of pending messages; see [`requests::drain`]. The broker chooses the replica, which may be stale
//! or unable to read its data. The caller must check the result.
//!
//! Uses `deliveries`. Tests: `tests/src/cases/drains.rs`.

use std::time::Duration;

use async_nats::client::traits::Publisher;
use async_nats::message::OutboundMessage;
use async_nats::{Message, Subject};
use coordproto::answer::{Cause, Unknown};
use coordproto::jetstream::UnreadableReply;
use coordproto::jetstream::requests::{self, ConsumerConfig, DRAIN_BYTES};
use coordproto::jetstream::verdict::{PullEnd, pull_end};
use coordproto::listing::check_progress;

use super::batch_get::StreamRecord;
use super::connection::Jetstream;
use super::consumer::CONSUMER_CREATE_TIMEOUT;
use super::counters::{RequestKind, add};
use super::deliveries::{ConsumerSubscription, ORPHAN_LIFETIME};
use super::request::{bucket_of, status, wire_len};
use crate::env::Instant;
use crate::meter::{CostMeter, MeteredRequest};

const OP: &str = "drain";

/// After this silence, the full scan fails: the member with the consumer is frozen or dead.
const SILENCE_TIMEOUT: Duration = Duration::from_secs(1);
/// The first wait for a new consumer that takes no requests yet. The wait doubles each time.
const FIRST_PULL_RETRY_WAIT: Duration = Duration::from_millis(1);
/// The header with the unused bytes of a request that ended.
const PENDING_BYTES_HEADER: &str = "Nats-Pending-Bytes";

impl Jetstream {
    /// Passes the last record of every subject that matches `filter` to `take`, by revision, from one replica. Includes
    /// records that are written meanwhile, until the replica has no more.
    ///
    /// # Errors
    /// Unknown at the deadline, or when the connection, the consumer or a delivery is lost. Also when writes are faster
    /// than the scan. Discard the records then. No consumer is left behind.
    pub async fn scan_all(
        &self,
        stream: &str,
        filter: &str,
        by: Instant,
        take: impl FnMut(StreamRecord),
    ) -> Result<FullScan, Unknown> {
        self.drain_while(stream, filter, by, check_progress, take).await
    }

    /// As [`Jetstream::scan_all`], but `check_progress` decides from the delivered and the counted records whether to go on.
    /// After an error, the records so far are the replica's first ones, with none left out.
    pub(crate) async fn drain_while(
        &self,
        stream: &str,
        filter: &str,
        by: Instant,
        check_progress: impl Fn(u64, u64) -> Result<(), Cause>,
        mut take: impl FnMut(StreamRecord),
    ) -> Result<FullScan, Unknown> {
        let mut deliveries = ConsumerSubscription::subscribe(self, OP, stream, filter, by).await?;
        let config = ConsumerConfig::full_scan(deliveries.consumer().to_owned(), filter, ORPHAN_LIFETIME);
        let counted = self.create_consumer(stream, &config, by.min(self.env().now() + CONSUMER_CREATE_TIMEOUT)).await?;
        check_progress(0, counted).map_err(|cause| deliveries.unknown(cause))?;
        // The pulls follow one another, so they share one permit.
        let permit = self.flow().permit(bucket_of(stream), RequestKind::ConsumerNext, DRAIN_BYTES, by).await;
        let _permit = permit.map_err(|cause| deliveries.unknown(cause))?;
        deliveries.last_message_at = self.env().now();
        let mut last = 0;
        let mut retry_wait = FIRST_PULL_RETRY_WAIT;
        // Skip the request if there is nothing to deliver: the server would answer it only after it expires.
        let mut is_complete = counted == 0;
        while !is_complete {
            let mut pull = PullRequest::send(&deliveries, by).await?;
            let delivered_before = deliveries.delivered;
            loop {
                let message = deliveries.message(self.try_timeout(SILENCE_TIMEOUT), by).await?;
                pull.count_received(&message);
                if let Some(code) = status(&message) {
                    let has_unused_bytes =
                        message.headers.as_ref().is_some_and(|headers| headers.get(PENDING_BYTES_HEADER).is_some());
                    match pull_end(code, has_unused_bytes).map_err(|cause| deliveries.unknown(cause))? {
                        PullEnd::Nothing => {
                            is_complete = true;
                            break;
                        }
                        PullEnd::More if deliveries.delivered > delivered_before => break,
                        PullEnd::More => {
                            return Err(deliveries.unknown(UnreadableReply("a record larger than a pull").into()));
                        }
                        // The consumer is new, and not every member knows it yet.
                        PullEnd::NoResponders if deliveries.delivered == 0 && self.env().now() + retry_wait < by => {
                            drop(pull);
                            self.env().sleep(retry_wait + self.env().jitter(retry_wait)).await;
                            retry_wait *= 2;
                            break;
                        }
                        PullEnd::NoResponders => return Err(deliveries.unknown(Cause::NoResponders)),
                    }
                }
                let record = deliveries.take(message)?.record;
                if record.revision <= last {
                    return Err(deliveries.unknown(UnreadableReply("records out of their order").into()));
                }
                last = record.revision;
                check_progress(deliveries.delivered, counted).map_err(|cause| deliveries.unknown(cause))?;
                take(record);
                if pull.bytes_left == 0 {
                    // The server sends no end for a request that it filled exactly.
                    break;
                }
            }
        }
        // If the last delivery was lost with the connection, it left no gap.
        deliveries.check_connection_kept()?;
        Ok(FullScan { deliveries, last })
    }
}

/// A completed full scan. Its consumer exists until [`FullScan::end`] or a drop.
pub struct FullScan {
    deliveries: ConsumerSubscription,
    last: u64,
}

impl FullScan {
    /// The last revision that was delivered; 0 if there was none.
    pub fn last(&self) -> u64 {
        self.last
    }

    /// Deletes the subscription and the consumer.
    ///
    /// # Errors
    /// Unknown if the deletion of the consumer is not confirmed.
    pub async fn end(self, by: Instant) -> Result<(), Unknown> {
        self.deliveries.end(by).await
    }
}

/// One pull request to the consumer.
struct PullRequest {
    /// Counts as pending until the request is answered.
    _meter: MeteredRequest,
    /// The bytes that the reply may still use.
    bytes_left: usize,
}

impl PullRequest {
    async fn send(deliveries: &ConsumerSubscription, by: Instant) -> Result<PullRequest, Unknown> {
        let jetstream = deliveries.jetstream();
        if !jetstream.connected() {
            return Err(deliveries.unknown(Cause::Disconnected));
        }
        let expires = by.since(jetstream.env().now());
        let message = OutboundMessage {
            subject: jetstream.subject(OP, deliveries.stream(), |into| {
                requests::consumer_next_subject(into, deliveries.stream(), deliveries.consumer());
            })?,
            reply: Some(Subject::from(deliveries.inbox())),
            payload: jetstream.router().write_to_block(|into| requests::drain(into, expires)),
            headers: None,
        };
        let bytes = wire_len(&message.subject, None, &message.payload) + deliveries.inbox().len();
        let meter = CostMeter::request();
        jetstream.client().publish_message(message).await.map_err(|_| deliveries.unknown(Cause::Disconnected))?;
        jetstream.router().counters.request(RequestKind::ConsumerNext);
        add(&jetstream.router().counters.bytes_out, bytes);
        meter.sent(bytes);
        deliveries.tally.sent(RequestKind::ConsumerNext, bytes);
        Ok(PullRequest { _meter: meter, bytes_left: DRAIN_BYTES })
    }

    /// A message counts with its subject, reply subject and headers.
    fn count_received(&mut self, message: &Message) {
        self.bytes_left = self.bytes_left.saturating_sub(message.length);
    }
}
