//! Helpers that know nothing of a node: diffs, process groups, outgoing HTTP, races and redaction.

pub mod diff;
pub mod group;
pub mod outbound;
pub mod race;
pub mod redact;
#[cfg(any(test, feature = "simulation"))]
pub mod simulation;
pub mod test_clock;
