//! The size of the store, and the retention of the ledger.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// What each member stores.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct StoreSize {
    /// Every bucket, the largest first. A store in memory has none.
    pub buckets: Vec<BucketView>,
}

/// One replica of a bucket.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct BucketView {
    /// The name of its slot.
    pub name: String,
    /// Its records, removal markers included.
    pub records: u64,
    /// Their size, with keys and headers.
    pub bytes: u64,
    /// The size at which the broker refuses writes. Null without such a limit.
    pub max_bytes: Option<u64>,
    /// How long a record stays. Null if it stays until its removal.
    pub retention_seconds: Option<u64>,
}

/// A new retention of the ledger.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct SetRetention {
    /// From 25 hours to seven days.
    pub retention_seconds: u64,
    /// Allows a shorter retention than the one in force, which deletes the older records.
    #[serde(default)]
    pub force: bool,
}

/// The retention of the ledger.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub struct LedgerRetention {
    /// How long outcomes stay, and how long the ids of messages, webhooks and charges prevent a repeat.
    pub retention_seconds: u64,
}
