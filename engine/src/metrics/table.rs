//! The names, help texts and label values of the engine's metrics.
//!
//! Uses [`coordproto::slot`]. Tests: `text.rs`.

use coordproto::slot::{DUTIES, EPOCHS, LEASES, SLOTS, Slot};

use super::histogram::BOUNDS_US;
use crate::jetstream::RequestKind;

/// A metric's name and its help text.
pub type MetricDescription = (&'static str, &'static str);

/// A counter with the labels `family`, `answer` and `cause`.
pub const OPERATIONS: MetricDescription = (
    "crewlet_store_operations_total",
    "Operations on the coordination store, by family and answer. An unknown answer has a cause.",
);
/// A histogram with the label `group`.
pub const SECONDS: MetricDescription =
    ("crewlet_store_operation_seconds", "How long callers waited for an operation, also for an unknown answer.");
/// A counter with the label `kind`.
pub const REQUESTS: MetricDescription =
    ("crewlet_store_requests_total", "Requests to the brokers, by kind, without resends.");
/// A counter.
pub const RESENDS: MetricDescription =
    ("crewlet_store_resends_total", "Reads that were sent again after no usable reply.");
/// A gauge.
pub const CONNECTED: MetricDescription =
    ("crewlet_store_connected", "1 while the connection to a broker is up, or the store is in memory. Otherwise 0.");
/// A counter.
pub const LOSSES: MetricDescription =
    ("crewlet_store_connection_losses_total", "Connections to a broker that ended, also by an orderly stop of it.");
/// A gauge with the label `class`.
pub const HELD: MetricDescription = ("crewlet_leases_held", "Leases that this process may act on now, by class.");
/// A counter with the label `class`.
pub const LOST: MetricDescription =
    ("crewlet_leases_lost_total", "Leases that ended before this process released them, by class.");

/// The families of lease operations.
pub const LEASE_FAMILIES: [&str; 5] = ["lease_claim", "lease_renew", "lease_release", "lease_get", "lease_list"];

/// The values of `answer`.
pub const ANSWERS: [&str; 3] = ["yes", "no", "unknown"];

/// The values of `cause` for an unknown answer.
pub const CAUSES: [&str; 9] = [
    "disconnected",
    "timeout",
    "no_leader",
    "unavailable",
    "stale",
    "unreadable",
    "contended",
    "too_large",
    "cancelled",
];

/// The value of `cause` for yes and no.
pub const NO_CAUSE: &str = "none";

/// The values of `group`.
pub const GROUPS: [&str; 4] = ["lease", "write", "read", "list"];

/// The values of `class`.
pub const CLASSES: [&str; 5] = ["seat", "node", "worker", "lock", "other"];

/// The values of `family`.
pub fn families() -> impl Iterator<Item = &'static str> {
    LEASE_FAMILIES.into_iter().chain(SLOTS.into_iter().filter(|slot| is_family(slot)).map(|slot| slot.name))
}

/// Whether a slot is a family. One lease operation uses several buckets, so those have families of their own.
pub(crate) fn is_family(slot: &Slot) -> bool {
    [LEASES.name, DUTIES.name, EPOCHS.name].iter().all(|name| *name != slot.name)
}

/// The upper bounds of the histogram's buckets, in seconds.
pub fn bounds() -> impl Iterator<Item = f64> {
    BOUNDS_US.into_iter().map(|bound| f64::from(bound) / 1e6)
}

/// The value of `kind`.
pub fn kind(kind: RequestKind) -> &'static str {
    match kind {
        RequestKind::Publish => "publish",
        RequestKind::LeaderRead => "leader_read",
        RequestKind::Direct => "direct",
        RequestKind::Info => "info",
        RequestKind::Index => "index",
        RequestKind::Purge => "purge",
        RequestKind::StreamCreate => "stream_create",
        RequestKind::StreamUpdate => "stream_update",
        RequestKind::StreamDelete => "stream_delete",
        RequestKind::ConsumerCreate => "consumer_create",
        RequestKind::ConsumerDelete => "consumer_delete",
        RequestKind::ConsumerNext => "consumer_next",
        RequestKind::Message => "message",
    }
}
