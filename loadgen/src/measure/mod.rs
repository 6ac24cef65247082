//! Latencies, counts and resources, while a load runs.

pub(crate) mod due;
pub(crate) mod events;
pub(crate) mod histogram;
pub(crate) mod outcome;
pub mod recorder;
pub mod sampler;
pub(crate) mod speed;
pub(crate) mod stall;
pub(crate) mod stats;
pub(crate) mod timeline;
pub(crate) mod traffic;
