//! The position of a reader that takes a bucket in pages. Tests: `tests/src/cases/listings.rs`.

use serde::{Deserialize, Serialize};

/// How far a reading in pages has come. The reader keeps nothing between two pages.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
#[non_exhaustive]
pub struct PageCursor {
    /// The last sequence that was read.
    pub after: u64,
    /// How many records were read.
    pub read: u64,
    /// How many the bucket had at the beginning.
    pub counted: u64,
    /// For records outside a bucket, such as the revisions in a backup: the id of the last one that was read.
    pub revision: Option<String>,
}
