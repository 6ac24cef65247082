//! What a stream's metadata says about its age: the two durations of bound seats, and an earlier, shorter age.
//!
//! Uses [`StreamConfig`]. Tests: in this file.

use std::time::Duration;

use jiff::Timestamp;
use serde::Deserialize;

use super::requests::StreamConfig;

/// The key in the metadata. Its value is `<lease TTL>/<age>`, both in milliseconds.
const AGES_KEY: &str = "crewlet.lease_ttl";

/// A bucket that keeps its records for longer than the lease TTL.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct BucketAges {
    /// How long a presence lasts without a renewal.
    pub lease_ttl: Duration,
    /// How long a bound seat lasts without one: the bucket's age.
    pub seat_ttl: Duration,
}

impl BucketAges {
    /// The least seat TTL, in lease TTLs. One of them is the seat's margin.
    pub const FACTOR_MIN: u32 = 4;

    /// `None` if the seat TTL is too short, or a TTL is zero or finer than a millisecond.
    pub fn new(lease_ttl: Duration, seat_ttl: Duration) -> Option<BucketAges> {
        let is_whole = |ttl: Duration| !ttl.is_zero() && ttl.subsec_nanos().is_multiple_of(1_000_000);
        if !is_whole(lease_ttl) || !is_whole(seat_ttl) || seat_ttl / BucketAges::FACTOR_MIN < lease_ttl {
            return None;
        }
        Some(BucketAges { lease_ttl, seat_ttl })
    }

    /// Sets the age and the metadata of a stream, for one update.
    pub fn set(self, config: &mut StreamConfig) {
        config.max_age = self.seat_ttl;
        set_metadata(config, AGES_KEY, format!("{}/{}", self.lease_ttl.as_millis(), self.seat_ttl.as_millis()));
    }

    /// Reads the JSON of a stream's configuration. Metadata that names another age does not count: an operator has set that one.
    pub(super) fn read(config: &[u8]) -> Option<BucketAges> {
        #[derive(Deserialize)]
        struct AgeConfig {
            max_age: u64,
            metadata: serde_json::Value,
        }
        // Every reply about a stream comes here, and few have the key.
        let text = std::str::from_utf8(config).ok().filter(|text| text.contains(AGES_KEY))?;
        let AgeConfig { max_age, metadata } = serde_json::from_str(text).ok()?;
        let (lease_ttl, seat_ttl) = metadata[AGES_KEY].as_str()?.split_once('/')?;
        let millis = |text: &str| text.parse().ok().map(Duration::from_millis);
        BucketAges::new(millis(lease_ttl)?, millis(seat_ttl)?)
            .filter(|ages| ages.seat_ttl == Duration::from_nanos(max_age))
    }
}

/// The key in the metadata with a time. Older records may have expired under an earlier, shorter age.
pub const EXPIRED_BEFORE: &str = "crewlet.expired_before";

/// Sets a stream's age at the broker's time `clock`, and notes what a shorter age has deleted until then.
pub fn change_age(config: &mut StreamConfig, age: Duration, clock: Timestamp) {
    if !config.max_age.is_zero() && config.max_age < age {
        let noted = config.rest.get("metadata").and_then(|all| all[EXPIRED_BEFORE].as_str()?.parse().ok());
        let before = clock.checked_sub(config.max_age).unwrap_or(clock).max(noted.unwrap_or(Timestamp::MIN));
        set_metadata(config, EXPIRED_BEFORE, before.to_string());
    }
    config.max_age = age;
}

fn set_metadata(config: &mut StreamConfig, key: &str, value: String) {
    let mut metadata = config.rest.get("metadata").and_then(|found| found.as_object().cloned()).unwrap_or_default();
    metadata.insert(key.to_owned(), value.into());
    config.rest.insert("metadata".to_owned(), metadata.into());
}

#[cfg(test)]
mod tests {
    use super::super::requests::{StorageType, stream_config};
    use super::*;

    #[test]
    fn metadata_counts_only_beside_its_own_age() {
        let ttl = Duration::from_secs(45);
        let (mut config, ages) =
            (StreamConfig::bucket("b", ttl, StorageType::File, 3), BucketAges::new(ttl, ttl * 4).unwrap());
        config.rest.insert("metadata".to_owned(), serde_json::json!({"team": "a"}));
        assert_eq!(BucketAges::read(&stream_config(&config)), None);
        ages.set(&mut config);
        assert_eq!(config.rest["metadata"], serde_json::json!({"team": "a", "crewlet.lease_ttl": "45000/180000"}));
        assert_eq!(BucketAges::read(&stream_config(&config)), Some(ages));
        config.max_age = ttl;
        assert_eq!(BucketAges::read(&stream_config(&config)), None);
        assert_eq!(BucketAges::new(ttl, ttl * 4 - Duration::from_millis(1)), None);
    }
}
