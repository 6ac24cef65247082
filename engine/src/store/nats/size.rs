//! A bucket's size, and the change of its age.
//!
//! Uses the stream's description. Tests: `engine/node/tests/node/aged.rs`.

use std::time::Duration;

use coordproto::answer::Unknown;
use coordproto::jetstream::StreamInfo;
use coordproto::jetstream::ages::change_age;
use coordproto::jetstream::requests::StreamConfig;

use super::{NatsBucket, NatsStore, age_of};
use crate::store::{Bucket, OpenError};

/// What one replica of a bucket holds, and its limits.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct BucketSize {
    /// The records, removal markers included.
    pub records: u64,
    /// Their size, with keys and headers.
    pub bytes: u64,
    /// The size at which the broker refuses writes.
    pub max_bytes: Option<u64>,
    /// How long a record stays. `None` is until its removal.
    pub age: Option<Duration>,
}

impl NatsStore {
    /// The `max_bytes` of a limited bucket.
    pub(super) fn max_bytes(&self, bucket: &str) -> Option<i64> {
        let is_own_slot = |slot: &str| bucket.strip_suffix(slot).is_some_and(|prefix| prefix.ends_with('_'));
        let (_, bytes) = self.sizes.iter().find(|(slot, _)| is_own_slot(slot))?;
        Some(i64::try_from(*bytes).unwrap_or(i64::MAX))
    }

    /// Raises the size of an existing bucket to the requested one. A lower limit would make the server delete records.
    pub(super) async fn raise_size(&self, bucket: &str, config: &mut StreamConfig) -> Result<(), OpenError> {
        let in_force = config.max_bytes;
        let Some(configured) = self.max_bytes(bucket) else { return Ok(()) };
        if (1..configured).contains(&in_force) {
            config.max_bytes = configured;
            let updated = self.jetstream.update_unless_refused(config, self.jetstream.deadline()).await;
            if let Some(refusal) = updated.map_err(|unknown| unknown.during("raise size", bucket))? {
                return Err(self.refused_bucket(bucket, &refusal));
            }
            tracing::info!(bucket, from = in_force, to = configured, "bucket_size_raised");
        } else if in_force != configured {
            let effect = "the bucket keeps its larger size";
            tracing::warn!(bucket, setting = "max_bytes", in_force, configured, effect, "bucket_setting_differs");
        }
        Ok(())
    }
}

impl NatsBucket {
    /// The size at the last [`NatsBucket::replica_states`], without a request. `None` is unknown.
    pub fn last_size(&self) -> Option<BucketSize> {
        *self.size.lock()
    }

    pub(super) fn note_size(&self, info: &StreamInfo) {
        *self.size.lock() = match info.config() {
            Err(_unreadable) => None,
            Ok(config) => Some(BucketSize {
                records: info.messages,
                bytes: info.bytes(),
                max_bytes: if config.max_bytes > 0 { Some(config.max_bytes.unsigned_abs()) } else { None },
                age: age_of(&config),
            }),
        };
    }

    /// Sets for how long the bucket keeps its records.
    pub async fn set_age(&self, age: Duration) -> Result<(), Unknown> {
        const OP: &str = "set age";
        let info = self.info(None, self.deadline()).await?.ok_or_else(|| self.stream_not_found(OP))?;
        let mut config = info.config().map_err(|garbage| self.unknown(OP, garbage.into()))?;
        change_age(&mut config, age, info.ts);
        self.jetstream.update_stream(&config, self.deadline()).await
    }
}
