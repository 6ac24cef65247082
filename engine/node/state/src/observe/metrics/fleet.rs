//! The rows for the whole fleet. One node exports them, see `gauges.rs`. Tests: `engine/node/tests/node/gauges.rs`.

use coordproto::slot::SLOTS;
use coordproto::window::Period;
use nodeproto::fault::Kind;
use nodeproto::posture::Posture;
use nodeproto::wait::Reason;

use super::node::WAITS;
use super::{Label, Metric};

/// A seat that a live node may hold, and one that no live node may hold.
pub const FREE: &str = "free";
pub const UNPLACEABLE: &str = "unplaceable";

const PERIOD: &[Label] = &[Label::new("period", || Period::ALL.map(Period::name).to_vec())];

const OF_HOLDER: &str = "on all nodes but the duty's holder, and while unknown";
const OF_COMPANY: &str = "on all nodes but the duty's holder, while unknown, and while the holder sheds";
const OF_REPORTS: &str =
    "on all nodes but the duty's holder, while unknown, and for a 0 while a node does not report it";

pub const NODES: Metric = Metric::gauge("crewlet_fleet_nodes", "Nodes in the fleet's list of nodes.").absent(OF_HOLDER);

pub const NODES_IN_POSTURE: Metric =
    Metric::gauge("crewlet_fleet_posture_nodes", "Nodes that have a posture, client nodes included.")
        .labels(&[Label::new("posture", || Posture::ALL.map(Posture::name).into())])
        .absent(OF_REPORTS);

pub const NODES_WITH_FAULT: Metric =
    Metric::gauge("crewlet_fleet_fault_nodes", "Nodes that report a kind of fault, client nodes included.")
        .labels(&[Label::new("kind", || Kind::ALL.iter().map(Kind::name).collect())])
        .absent(OF_REPORTS);

pub const SEATS_WAITING: Metric =
    Metric::gauge("crewlet_fleet_seats_waiting", "Seats of all nodes whose deliveries wait, by the reason.")
        .labels(&[Label::new("reason", || WAITS.map(Reason::name).into())])
        .absent(OF_REPORTS);

pub const SEATS_WANTED: Metric =
    Metric::gauge("crewlet_fleet_seats_wanted", "Seats of the company.").absent(OF_COMPANY);

pub const SEATS_HELD: Metric =
    Metric::gauge("crewlet_fleet_seats_held", "Seats that a node holds, paused ones included.").absent(OF_HOLDER);

pub const SEATS_UNHELD: Metric = Metric::gauge(
    "crewlet_fleet_seats_unheld",
    "Seats of the company without a holder. A live node may claim a free one, and none may hold an unplaceable one.",
)
.labels(&[Label::new("reason", || vec![FREE, UNPLACEABLE])])
.absent(OF_COMPANY);

pub const DELIVERIES_WAITING: Metric = Metric::gauge(
    "crewlet_fleet_deliveries_waiting",
    "Deliveries in the inboxes of all seats, paused ones included. A delivery counts until its turn ends.",
)
.absent(OF_HOLDER);

pub const OLDEST_DELIVERY_AGE: Metric = Metric::gauge(
    "crewlet_fleet_oldest_delivery_age_seconds",
    "The age of the oldest delivery, or 0 without one. Paused seats and seats that left the company do not count.",
)
.absent(OF_HOLDER);

pub const DEAD_LETTERS: Metric =
    Metric::gauge("crewlet_fleet_dead_letters", "Dead letters of all seats.").absent(OF_HOLDER);

pub const BUDGET_SPENT: Metric =
    Metric::gauge("crewlet_fleet_budget_spent_tokens", "Tokens that the company has spent in the current window.")
        .labels(PERIOD)
        .absent("on all nodes but the duty's holder, while unknown, and without a company");

pub const BUDGET_RESERVED: Metric =
    Metric::gauge("crewlet_fleet_budget_reserved_tokens", "Tokens that calls in flight have reserved.")
        .absent("on all nodes but the duty's holder, while unknown, and without a company");

pub const BUDGET_CEILING: Metric =
    Metric::gauge("crewlet_fleet_budget_ceiling_tokens", "The company's ceiling for a window.")
        .labels(PERIOD)
        .absent("on all nodes but the duty's holder, while the holder sheds, and for a period without a ceiling");

pub const MEMBERS: Metric =
    Metric::gauge("crewlet_fleet_members", "Brokers that keep the fleet's records.").absent(OF_HOLDER);

pub const MEMBERS_REACHABLE: Metric = Metric::gauge(
    "crewlet_fleet_members_reachable",
    "Members whose brokers answer another member. A single one counts.",
)
.absent("on all nodes but the duty's holder, while unknown, and with an external cluster");

pub const MEMBERS_MAY_FAIL: Metric =
    Metric::gauge("crewlet_fleet_members_may_fail", "How many more members may fail, in the worst choice.")
        .absent(OF_HOLDER);

pub const REPLICAS_BEHIND: Metric = Metric::gauge(
    "crewlet_fleet_replicas_behind",
    "Replicas that lack records or are away. A member has one replica for each bucket.",
)
.absent(OF_HOLDER);

pub const LAST_BACKUP_AGE: Metric = Metric::gauge(
    "crewlet_fleet_last_backup_age_seconds",
    "The time since the newest complete backup began. +Inf before the first backup.",
)
.absent(OF_HOLDER);

const BUCKET: &[Label] = &[Label::new("bucket", || SLOTS.map(|slot| slot.name).to_vec())];
const OF_BUCKETS: &str = "on all nodes but the duty's holder, while unknown, and with a store in memory";

pub const BUCKET_RECORDS: Metric =
    Metric::gauge("crewlet_fleet_bucket_records", "The records of a bucket, up to six minutes ago.")
        .labels(BUCKET)
        .absent(OF_BUCKETS);

pub const BUCKET_BYTES: Metric =
    Metric::gauge("crewlet_fleet_bucket_bytes", "The size of one replica of a bucket, up to six minutes ago.")
        .labels(BUCKET)
        .absent(OF_BUCKETS);

pub const BUCKET_FILL: Metric = Metric::gauge(
    "crewlet_fleet_bucket_fill_ratio",
    "How near a bucket is to its size limit, or the inbox to its limit of records. 0 without a limit.",
)
.labels(BUCKET)
.absent(OF_BUCKETS);

#[cfg(test)]
pub(super) const ALL: &[&Metric] = &[
    &NODES,
    &NODES_IN_POSTURE,
    &NODES_WITH_FAULT,
    &SEATS_WANTED,
    &SEATS_HELD,
    &SEATS_UNHELD,
    &SEATS_WAITING,
    &DELIVERIES_WAITING,
    &OLDEST_DELIVERY_AGE,
    &DEAD_LETTERS,
    &BUDGET_SPENT,
    &BUDGET_RESERVED,
    &BUDGET_CEILING,
    &MEMBERS,
    &MEMBERS_REACHABLE,
    &MEMBERS_MAY_FAIL,
    &REPLICAS_BEHIND,
    &LAST_BACKUP_AGE,
    &BUCKET_RECORDS,
    &BUCKET_BYTES,
    &BUCKET_FILL,
];
