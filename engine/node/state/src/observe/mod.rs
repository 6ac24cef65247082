//! What a node tells about itself: faults, metrics, the log, what its seats do, why they wait, and what changed lately.

pub mod activity;
pub mod changes;
pub mod faults;
pub mod log;
pub mod metrics;
pub mod waits;
