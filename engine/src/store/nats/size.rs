//! A bucket's size, and the change of its age.
//!
//! Uses the stream's description. Tests: `engine/node/tests/node/aged.rs`.

use std::time::Duration;

use coordproto::answer::Unknown;
use coordproto::api::Info;
use coordproto::api::ages::change_age;

use super::NatsBucket;
use crate::store::Bucket;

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

impl NatsBucket {
    /// The size at the last [`NatsBucket::replica_states`], without a request. `None` is unknown.
    pub fn last_size(&self) -> Option<BucketSize> {
        *self.size.lock()
    }

    pub(super) fn note_size(&self, info: &Info) {
        *self.size.lock() = match info.config() {
            Err(_unreadable) => None,
            Ok(config) => Some(BucketSize {
                records: info.messages,
                bytes: info.bytes(),
                max_bytes: (config.max_bytes > 0).then_some(config.max_bytes.unsigned_abs()),
                age: Some(config.max_age).filter(|age| !age.is_zero()),
            }),
        };
    }

    pub(crate) async fn set_age(&self, age: Duration) -> Result<(), Unknown> {
        const OP: &str = "set age";
        let info = self.info(None, self.deadline()).await?.ok_or_else(|| self.gone(OP))?;
        let mut config = info.config().map_err(|garbage| self.unknown(OP, garbage.into()))?;
        change_age(&mut config, age, info.ts);
        self.jetstream.update_stream(&config, self.deadline()).await
    }
}
