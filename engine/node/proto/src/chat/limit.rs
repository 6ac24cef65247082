//! The message with which a node tells the others of a provider's rate limit. All nodes use up the same limit.
//!
//! Tests: `engine/node/agents/src/turn/tests/owners.rs`.

use serde::{Deserialize, Serialize};

/// A request that a provider has limited.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct LimitNotice {
    /// A random number of the sending process, which ignores its own notices.
    pub sender: u64,
    /// The API key, as a cooldown names it.
    pub credential: String,
    /// A hash of the provider's URL and the model.
    pub model: u64,
    /// The size of the request.
    pub bytes: usize,
    /// How long other requests should wait for it, if smaller ones crowd it out.
    pub hold_ms: Option<u64>,
}

impl LimitNotice {
    /// The broadcast subject.
    pub const SUBJECT: &str = "providers.limited";
}
