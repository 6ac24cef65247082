//! Helpers that know nothing of a node: diffs, process groups, outgoing HTTP, races and redaction.

pub(crate) mod diff;
pub(crate) mod group;
pub(crate) mod outbound;
pub(crate) mod race;
pub(crate) mod redact;
pub(crate) mod test_clock;
