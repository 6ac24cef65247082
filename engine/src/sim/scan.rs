//! A scan of one simulated replica: its records in order, and then its new writes.
//!
//! Uses `link`. Tests: as for [`super`].

use std::time::Duration;

use bytes::Bytes;
use coordproto::answer::{Cause, Unknown};
use coordproto::key::KeyFilter;

use super::bucket::SimBucket;
use super::link::{PendingReplies, ReplySender};
use super::{MemberHealth, SimNet};
use crate::env::Instant;
use crate::store::memory::delivered_key;
use crate::store::{Bucket, KeyScan, ScanValues, ScannedRecord};

/// After this time without a heartbeat, a scan has lost its consumer.
const HEARTBEAT_TIMEOUT: Duration = Duration::from_secs(3);

/// The broker's side of a scan. It sends `None` when the process misses its heartbeats.
pub(super) struct SimConsumer {
    member: usize,
    filter: KeyFilter,
    cursor: u64,
    reply: ReplySender<Option<ScannedRecord>>,
}

/// A scan of a [`SimBucket`].
pub struct SimScan {
    bucket: SimBucket,
    values: ScanValues,
    to_deliver: u64,
    deliveries: PendingReplies<Option<ScannedRecord>>,
}

impl SimNet {
    /// Delivers a replica's new records.
    pub(super) fn feed_scans(&mut self, group: usize, member: usize) {
        self.end_scans(group);
        let mut consumers = std::mem::take(&mut self.groups[group].consumers);
        for consumer in consumers.iter_mut().filter(|consumer| consumer.member == member) {
            self.feed(group, consumer);
        }
        self.groups[group].consumers = consumers;
    }

    /// Sends a consumer the records after its cursor, and returns how many.
    fn feed(&mut self, group: usize, consumer: &mut SimConsumer) -> u64 {
        let SimConsumer { member, filter, cursor, reply } = consumer;
        let state = &self.replica(group, *member).state;
        let new = state.by_revision.range(*cursor + 1..).filter(|(_, key)| filter.selects(key.as_str()));
        let new: Vec<_> = new.map(|(_, key)| (key.clone(), state.records[key].clone())).collect();
        let count = new.len() as u64;
        for ((key, version), pending) in new.into_iter().zip((0..count).rev()) {
            *cursor = version.revision;
            reply.send(self, *member, key.clone(), Some(ScannedRecord { key: delivered_key(key), version, pending }));
        }
        count
    }

    /// Ends the consumers whose heartbeats do not arrive.
    pub(super) fn end_scans(&mut self, group: usize) {
        for consumer in std::mem::take(&mut self.groups[group].consumers) {
            let wire = &self.wires[consumer.reply.wire];
            let timeout_at = self.now + HEARTBEAT_TIMEOUT;
            let is_cut_off = !self.reaches(consumer.member, wire.member)
                || wire.is_down
                || wire.last_arrival_at_process > timeout_at;
            if is_cut_off || self.is_away(group) {
                self.schedule(timeout_at, move |_| drop(consumer.reply.sender.send(None)));
            } else if !consumer.reply.sender.is_closed() {
                self.groups[group].consumers.push(consumer);
            }
        }
    }
}

impl SimScan {
    pub(super) async fn open(
        bucket: SimBucket,
        filter: KeyFilter,
        values: ScanValues,
        after: u64,
        by: Instant,
    ) -> Result<SimScan, Unknown> {
        let unknown = |cause| Unknown::settled("create consumer", bucket.name(), cause);
        let (reply, deliveries) = bucket.link.request(&format!("scan {} {filter}", bucket.name())).map_err(unknown)?;
        let group = bucket.group;
        // A resent request must not create a second consumer.
        let created = std::sync::OnceLock::new();
        let create = move |net: &mut SimNet, own_member, opened: &ReplySender<u64>| {
            let up: Vec<_> = (0..net.health.len()).filter(|member| net.health[*member] == MemberHealth::Up).collect();
            if net.is_away(group) {
                return;
            }
            let Some(member) = net.pick(&up) else { return };
            // The creation of a consumer needs a majority.
            let has_majority = up.len() * 2 > net.health.len();
            if !has_majority || !up.contains(&own_member) {
                return;
            }
            let to_deliver = *created.get_or_init(|| {
                let mut consumer = SimConsumer { member, filter: filter.clone(), cursor: after, reply: reply.clone() };
                let count = net.feed(group, &mut consumer);
                net.groups[group].consumers.push(consumer);
                count
            });
            opened.send(net, member, "created", to_deliver);
        };
        let to_deliver =
            bucket.link.resend_until_admitted("create consumer", by, create, |_| Ok(())).await.map_err(unknown)?;
        Ok(SimScan { bucket, values, to_deliver, deliveries })
    }
}

impl KeyScan for SimScan {
    fn to_deliver(&self) -> u64 {
        self.to_deliver
    }

    async fn next(&mut self, by: Instant) -> Result<ScannedRecord, Unknown> {
        let next = self.deliveries.next(self.bucket.env(), by).await.and_then(|next| next.ok_or(Cause::Timeout));
        let mut delivery = next.map_err(|cause| Unknown::settled("pass", self.bucket.name(), cause))?;
        self.bucket.raise_watermark(delivery.version.revision);
        if self.values == ScanValues::Without {
            delivery.version.value = delivery.version.value.map(|_| Bytes::new());
        }
        Ok(delivery)
    }

    async fn end(self, _by: Instant) -> Result<(), Unknown> {
        Ok(())
    }
}
