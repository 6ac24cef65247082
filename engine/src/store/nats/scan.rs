//! A scan of a bucket's keys.
//!
//! Uses an ephemeral consumer of [`crate::jetstream`]. Tests: `tests/tests/contract.rs`.

use coordproto::answer::Unknown;
use coordproto::listing::KeyVersion;

use super::NatsBucket;
use crate::env::Instant;
use crate::jetstream;
use crate::store::{KeyScan, ScannedRecord};

/// A scan of a [`NatsBucket`].
pub struct NatsScan {
    pub(super) bucket: NatsBucket,
    pub(super) scan: jetstream::ConsumerScan,
}

impl KeyScan for NatsScan {
    fn to_deliver(&self) -> u64 {
        self.scan.to_deliver()
    }

    async fn next(&mut self, by: Instant) -> Result<ScannedRecord, Unknown> {
        let jetstream::ConsumerDelivery { record, pending } = self.scan.next(by).await?;
        let value = record.marker.is_none().then_some(record.value);
        let version = KeyVersion { revision: record.revision, written: record.time, value };
        Ok(ScannedRecord { key: self.bucket.key(&record.subject), version, pending })
    }

    async fn end(self, by: Instant) -> Result<(), Unknown> {
        self.scan.end(by).await
    }
}
