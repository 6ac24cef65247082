//! What a node tells about itself: faults, metrics, the log, what its seats do, why they wait, and what changed lately.

pub mod activity;
pub mod changes;
pub(crate) mod faults;
pub(crate) mod log;
pub(crate) mod metrics;
pub(crate) mod waits;
