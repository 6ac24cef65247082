//! What a soak watches, with the allowed growth per hour and the least growth that counts.
//!
//! Uses [`super::series`]. Tests: `soak/tests.rs`.

use super::series::Watched;
use crate::results::trend::Unit::{Bytes, Count, Ns};

pub(super) const GENERATOR_MEMORY: Watched = Watched::new("memory", Bytes, 64e6, 16e6);
pub(super) const GENERATOR_FILES: Watched = Watched::new("open files", Count, 4.0, 4.0);
pub(super) const TASKS: Watched = Watched::new("tasks", Count, 20.0, 20.0);
pub(super) const LATENESS: Watched = Watched::new("mean lateness", Ns, 2e6, 10e6);

pub(super) const BROKER_MEMORY: Watched = Watched::new("memory", Bytes, 128e6, 48e6);
pub(super) const FILES: Watched = Watched::new("open files", Count, 4.0, 8.0);
pub(super) const SUBSCRIPTIONS: Watched = Watched::new("subscriptions", Count, 20.0, 20.0);
pub(super) const CONSUMERS: Watched = Watched::new("consumers", Count, 4.0, 4.0);
pub(super) const MESSAGES: Watched = Watched::new("stream messages", Count, 200.0, 200.0);
pub(super) const REPLICA_LAG: Watched = Watched::new("messages behind in a copy", Count, 100.0, 100.0);

/// A node's bounded caches take more than an hour to fill: SQLite's pages, fencing tokens, and the revisions of keys.
#[cfg(feature = "rollout")]
pub(super) const NODE_MEMORY: Watched = Watched::new("memory", Bytes, 6e6, 12e6);
#[cfg(any(test, feature = "rollout"))]
pub(super) const CPU: Watched = Watched::new("CPU per second", Ns, 0.1, 0.2).relative();

pub(super) const OF_GENERATOR: [Watched; 4] = [GENERATOR_MEMORY, GENERATOR_FILES, TASKS, LATENESS];
pub(super) const OF_OWN_BROKER: [Watched; 6] = [BROKER_MEMORY, FILES, SUBSCRIPTIONS, CONSUMERS, MESSAGES, REPLICA_LAG];

/// What a user without the system account sees of the run's streams.
pub(super) const OF_EXTERNAL_BROKERS: [Watched; 3] = [CONSUMERS, MESSAGES, REPLICA_LAG];

#[cfg(feature = "rollout")]
pub(super) const OF_NODE: [Watched; 3] = [NODE_MEMORY, FILES, CPU];

/// What a message may add to a broker's memory: its outcome and the records of its tool calls, and as much again in garbage.
#[cfg(feature = "rollout")]
const BROKER_BYTES_PER_MESSAGE: f64 = 2_500.0;

/// The records of real nodes grow by design, because they keep each outcome for days. So their number is not watched.
#[cfg(feature = "rollout")]
pub(super) fn of_nodes_broker(messages_per_hour: u64) -> [Watched; 5] {
    let memory = BROKER_MEMORY.plus_per_hour(messages_per_hour as f64 * BROKER_BYTES_PER_MESSAGE);
    [memory, FILES, CPU, SUBSCRIPTIONS, CONSUMERS]
}
