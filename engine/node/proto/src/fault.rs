//! The faults that a node knows of: in its broker, its links, its disk and its fleet.
//!
//! `/health` and `crewlet fleet` show these values. Tests: in this file.

use jiff::Timestamp;
use serde::{Deserialize, Serialize};

/// One fault that lasts.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, utoipa::ToSchema)]
pub struct Fault {
    /// What is wrong.
    pub kind: Kind,
    /// The member, bucket, file, key or role that it concerns. Empty if it concerns the whole node.
    pub subject: String,
    /// The cause, and what an operator can do.
    pub detail: String,
    /// When the node first saw it.
    pub since: Timestamp,
}

impl Fault {
    /// A fault that a node has seen since `since`.
    pub fn new(kind: Kind, subject: impl Into<String>, detail: impl Into<String>, since: Timestamp) -> Fault {
        Fault { kind, subject: subject.into(), detail: detail.into(), since }
    }
}

/// What is wrong.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, utoipa::ToSchema)]
#[schema(as = FaultKind)]
#[serde(rename_all = "snake_case")]
pub enum Kind {
    /// The node's broker does not run, or the node has no connection to it.
    BrokerDown,
    /// The broker's disk refuses writes.
    Disk,
    /// The broker found a damaged file.
    StoreDamaged,
    /// No majority of the members accepts writes.
    NoQuorum,
    /// A member does not answer.
    MemberUnreachable,
    /// Two brokers that run have no link.
    RouteMissing,
    /// A replica lacks records.
    ReplicaBehind,
    /// A node has stopped reporting.
    NodeSilent,
    /// The node's own database does not work.
    Database,
    /// The node files and the brokers list different members.
    MembersDiffer,
    /// A restore has begun and has not ended.
    RestoreUnfinished,
    /// A record is sealed with a key that the node lacks.
    KeyMissing,
    /// The node drops log lines, because their reader is too slow.
    LogDropped,
    /// An external NATS refuses writes to a bucket: the bucket or the account is full, or its store has failed.
    WriteRefused,
    /// A node without the role `data` drops events, because no data node takes them.
    EventsDropped,
    /// No live node has a role.
    RoleMissing,
    /// The fleet cannot register or remove the webhook of an integration.
    IntegrationFailing,
    /// The brokers answer, but too slowly.
    Overloaded = 18,
    /// The clock of a member or of this node differs from the others.
    ClockOffset = 19,
    /// A certificate expires soon.
    CertificateExpiring = 20,
    /// A certificate cannot work.
    CertificateInvalid = 21,
    /// The last scheduled backup of this node failed.
    BackupFailing = 22,
    /// The node has reconnected to an external NATS server that is too old.
    BrokerVersion = 23,
    /// A member's disk or links are much slower than those of the others.
    MemberSlow = 24,
    /// A member's replica has other records than those of a majority.
    ReplicaDiffers = 25,
    /// A bucket of an embedded cluster has lost acknowledged records.
    RecordsLost = 26,
    /// A seat seems to answer the webhooks that its own tool calls cause.
    WebhookLoop = 27,
    /// A provider has counted more tokens than its request allowed.
    ProviderOverrun = 28,
    /// The node does not know the files of its broker's version, so it finds no damage in them.
    StoreUnverified = 29,
    /// A `${NAME}` of the company has no value, so the node could not apply the company again.
    ReferenceMissing = 30,
    /// A kind of a newer release.
    // Serde needs it last, and it keeps its released number.
    #[serde(other)]
    Other = 17,
}

impl Kind {
    /// Every kind that this release raises.
    pub const ALL: &[Kind] = &[
        Kind::BrokerDown,
        Kind::Disk,
        Kind::StoreDamaged,
        Kind::NoQuorum,
        Kind::MemberUnreachable,
        Kind::RouteMissing,
        Kind::ReplicaBehind,
        Kind::NodeSilent,
        Kind::Database,
        Kind::MembersDiffer,
        Kind::RestoreUnfinished,
        Kind::KeyMissing,
        Kind::LogDropped,
        Kind::WriteRefused,
        Kind::BrokerVersion,
        Kind::RoleMissing,
        Kind::EventsDropped,
        Kind::IntegrationFailing,
        Kind::Overloaded,
        Kind::ClockOffset,
        Kind::CertificateExpiring,
        Kind::CertificateInvalid,
        Kind::BackupFailing,
        Kind::MemberSlow,
        Kind::ReplicaDiffers,
        Kind::RecordsLost,
        Kind::WebhookLoop,
        Kind::ProviderOverrun,
        Kind::StoreUnverified,
        Kind::ReferenceMissing,
    ];

    /// Its name in `/health`, in the metric and in the log.
    pub fn name(&self) -> &'static str {
        match self {
            Kind::BrokerDown => "broker_down",
            Kind::Disk => "disk",
            Kind::StoreDamaged => "store_damaged",
            Kind::NoQuorum => "no_quorum",
            Kind::MemberUnreachable => "member_unreachable",
            Kind::RouteMissing => "route_missing",
            Kind::ReplicaBehind => "replica_behind",
            Kind::NodeSilent => "node_silent",
            Kind::Database => "database",
            Kind::MembersDiffer => "members_differ",
            Kind::RestoreUnfinished => "restore_unfinished",
            Kind::KeyMissing => "key_missing",
            Kind::LogDropped => "log_dropped",
            Kind::WriteRefused => "write_refused",
            Kind::BrokerVersion => "broker_version",
            Kind::EventsDropped => "events_dropped",
            Kind::RoleMissing => "role_missing",
            Kind::IntegrationFailing => "integration_failing",
            Kind::Overloaded => "overloaded",
            Kind::ClockOffset => "clock_offset",
            Kind::CertificateExpiring => "certificate_expiring",
            Kind::CertificateInvalid => "certificate_invalid",
            Kind::BackupFailing => "backup_failing",
            Kind::MemberSlow => "member_slow",
            Kind::ReplicaDiffers => "replica_differs",
            Kind::RecordsLost => "records_lost",
            Kind::WebhookLoop => "webhook_loop",
            Kind::ProviderOverrun => "provider_overrun",
            Kind::StoreUnverified => "store_unverified",
            Kind::ReferenceMissing => "reference_missing",
            Kind::Other => "other",
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn kind_in_json_is_its_name() {
        for kind in Kind::ALL {
            assert_eq!(serde_json::to_value(kind).unwrap(), kind.name());
        }
        assert_eq!(serde_json::from_str::<Kind>("\"of_a_newer_release\"").unwrap(), Kind::Other);
    }
}
