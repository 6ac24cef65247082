//! What a scenario works with: its run, its brokers, and the baseline of raw requests.

pub(crate) mod baseline;
pub(crate) mod members;
pub(crate) mod run;
pub(crate) mod scenario;
pub(crate) mod target;
