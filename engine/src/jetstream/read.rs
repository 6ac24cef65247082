//! Reads from a stream's leader: one record, or the stream's state.
//!
//! Uses `request`. Tests: `engine/tests/engine/jetstream.rs`.

use std::time::Duration;

use async_nats::Message;
use bytes::Bytes;
use coordproto::answer::Unknown;
use coordproto::jetstream::requests::{self, ApiVerb};
use coordproto::jetstream::{Leadership, StoredMessage, StreamInfo, verdict};

use super::connection::Jetstream;
use super::counters::RequestKind;
use super::request::{OutgoingRequest, status};
use crate::clocks::ClockReading;
use crate::env::Instant;

impl Jetstream {
    /// The last record of `subject`, markers included, from the stream's leader. `None` if the leader has no record. A
    /// record older than `at_least` is stale, and the read continues until a newer reply.
    ///
    /// # Errors
    /// Unknown at the deadline without a usable reply from a leader, with the reason of the last failure.
    pub async fn last(
        &self,
        stream: &str,
        subject: &str,
        at_least: u64,
        by: Instant,
    ) -> Result<Option<StoredMessage>, Unknown> {
        let request = OutgoingRequest {
            kind: RequestKind::LeaderRead,
            op: "read",
            resource: subject,
            subject: self
                .subject("read", subject, |into| requests::stream_subject(into, ApiVerb::MessageGet, stream))?,
            headers: None,
            payload: self.router().write_to_block(|into| requests::last_by_subject(into, subject)),
            by,
        };
        let judge = |message: &Message| verdict::leader_read(status(message), &message.payload, subject, at_least);
        let found = self.send_request(request, judge).await?;
        if let Some(stored) = &found {
            self.update_watermark(stream, |watermark| watermark.raise_read(stored.revision, stored.time));
        }
        Ok(found)
    }

    /// The state of a stream, from its leader. With `filter`, includes one page of the matching subjects. Stale replies and
    /// replies without a leader are rejected.
    ///
    /// `None` means "no such stream". That can be wrong for a new stream, or just after a start: see [`verdict::info`].
    ///
    /// # Errors
    /// As [`Jetstream::last`].
    pub async fn info(&self, stream: &str, filter: Option<&str>, by: Instant) -> Result<Option<StreamInfo>, Unknown> {
        self.info_page(stream, filter.map(|filter| (filter, 0)), Duration::ZERO, by).await
    }

    /// The names of all streams of the account, from the leader of the cluster. Each page of 1,024 is a request.
    pub(crate) async fn stream_names(&self, by: Instant) -> Result<Vec<String>, Unknown> {
        const SUBJECT: &str = "$JS.API.STREAM.NAMES";
        let mut names = Vec::new();
        loop {
            let request = OutgoingRequest {
                kind: RequestKind::Info,
                op: "request",
                resource: SUBJECT,
                subject: self.subject("request", SUBJECT, |into| into.extend_from_slice(SUBJECT.as_bytes()))?,
                headers: None,
                payload: format!(r#"{{"offset":{}}}"#, names.len()).into(),
                by,
            };
            let page =
                self.send_request(request, |message| verdict::stream_names(status(message), &message.payload)).await?;
            let is_last = page.names.is_empty() || names.len() + page.names.len() >= page.total;
            names.extend(page.names);
            if is_last {
                return Ok(names);
            }
        }
    }

    /// As [`Jetstream::info`], with a filter's page at an offset. The broker may need `broker_time` for it.
    pub(crate) async fn info_page(
        &self,
        stream: &str,
        page: Option<(&str, u64)>,
        broker_time: Duration,
        by: Instant,
    ) -> Result<Option<StreamInfo>, Unknown> {
        let request = OutgoingRequest {
            kind: if page.is_some() { RequestKind::Index } else { RequestKind::Info },
            op: "info",
            resource: stream,
            subject: self.subject("info", stream, |into| requests::stream_subject(into, ApiVerb::Info, stream))?,
            headers: None,
            payload: match page {
                Some((filter, offset)) => {
                    self.router().write_to_block(|into| requests::index_page(into, filter, offset))
                }
                None => Bytes::new(),
            },
            by,
        };
        // Compare the reply only with what was known before the request.
        let watermark = self.watermark(stream);
        let sent = self.env().now();
        let found = self
            .send_costly_request(request, broker_time, |message| {
                verdict::info(status(message), &message.payload, watermark)
            })
            .await?;
        if let Some(info) = &found {
            let member = if let Leadership::Led(leader) = &info.leadership { leader } else { "broker" };
            self.clocks().note(member, ClockReading::new(info.ts, sent, self.env()));
            if watermark.is_replaced_by(info.created) {
                self.record_rollback(stream, watermark.seq(), info.last_seq);
            }
            self.update_watermark(stream, |watermark| {
                // Refused only if a newer state was learned meanwhile. Keep that one.
                let _ = watermark.admit(info.created, info.last_seq);
            });
        }
        Ok(found)
    }
}
