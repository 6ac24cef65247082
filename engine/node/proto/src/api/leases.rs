//! The leases of HTTP clients.

use jiff::Timestamp;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::error::Undecided;

/// The terms of a lease. After a 503 or a lost connection, send the same terms again, through any node.
#[derive(Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct AcquireLease {
    /// How long the lease lasts without a renewal, in milliseconds. Default: 30,000.
    #[schema(minimum = 1000, maximum = 10_800_000)]
    pub ttl_ms: Option<u64>,
    /// A label that others see, of at most 128 bytes. Default: the id of the API token.
    #[schema(min_length = 1, max_length = 128)]
    pub holder: Option<String>,
    /// What makes the caller the holder: 16 to 128 random bytes, new after each release. Default: the node draws one.
    #[schema(min_length = 16, max_length = 128)]
    pub secret: Option<String>,
    /// What observers read, such as the holder's address: at most 1,024 bytes. It is fixed for the tenure.
    #[schema(max_length = 1024)]
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub value: Option<String>,
}

/// What proves a holder. Other fields are ignored, so the reply of an acquire serves as it is.
#[derive(Serialize, Deserialize, ToSchema)]
pub struct LeaseProof {
    /// The fencing token of the acquire.
    pub token: u64,
    /// The secret of the acquire.
    #[schema(min_length = 16, max_length = 128)]
    pub secret: String,
}

/// A held lease. The holder may work for `waited_ms` plus `valid_ms`, counted from just before it sent the request.
#[derive(Serialize, Deserialize, ToSchema)]
pub struct HeldLease {
    /// The whole name, with its class.
    pub name: String,
    /// The holder's label.
    pub holder: String,
    /// The fencing token. Every later holder gets a higher one.
    pub token: u64,
    /// What renews and releases the lease, with `token`.
    pub secret: String,
    /// The time from the request's arrival to the write that granted it.
    pub waited_ms: u64,
    /// For how long after that write the holder may work: the TTL, less a margin.
    pub valid_ms: u64,
}

/// The caller does not hold the lease.
#[derive(Serialize, Deserialize, ToSchema)]
pub struct LeaseRefusal {
    /// `held` for an acquire, `not_held` for any other request.
    pub error: String,
    /// The same for people.
    pub detail: String,
    /// The label of the holder. `None` if the lease is free.
    pub holder: Option<String>,
    /// Its fencing token. `None` also while its claim is under way.
    pub token: Option<u64>,
}

/// A lease that was held until now.
#[derive(Serialize, Deserialize, ToSchema)]
pub struct ReleasedLease {
    /// The whole name, with its class.
    pub name: String,
    /// The fencing token of the tenure that has ended.
    pub token: u64,
}

/// Every live lease of a class.
#[derive(Serialize, Deserialize, ToSchema)]
pub struct LeaseList {
    pub leases: Vec<ListedLease>,
    /// The `after` of the next request, through any node.
    pub version: String,
}

/// A lease as others see it.
#[derive(Serialize, Deserialize, ToSchema)]
pub struct ListedLease {
    /// The whole name, with its class.
    pub name: String,
    /// The label of a client, or the id of a node.
    pub holder: String,
    /// The fencing token.
    pub token: u64,
    /// When the tenure began.
    pub acquired_at: Option<Timestamp>,
    /// When it ends without a renewal, on the broker's clock.
    pub ends_at: Timestamp,
    /// The value of the acquire.
    #[schema(nullable = false)]
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub value: Option<String>,
    /// Whether an operator has barred its renewals. Absent means false.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub barred: bool,
}

/// The tenure to bar.
#[derive(Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct BarLease {
    /// Its fencing token, so that a late request misses a later tenure.
    pub token: u64,
}

/// A tenure that cannot be renewed any more.
#[derive(Serialize, Deserialize, ToSchema)]
pub struct BarredLease {
    /// The whole name, with its class.
    pub name: String,
    /// The fencing token.
    pub token: u64,
    /// About how long the lease stays held.
    pub ends_in_ms: u64,
}

/// The tenure to end.
#[derive(Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct EndLease {
    /// Its fencing token, so that a late request misses a later tenure.
    pub token: u64,
    /// Must be true. It accepts that two holders may work at once.
    #[serde(default)]
    pub force: bool,
}

/// A lease, held or free.
#[derive(Serialize, ToSchema)]
pub struct ObservedLease {
    /// The whole name, with its class.
    pub name: String,
    /// `None` if the lease is free.
    pub lease: Option<ListedLease>,
    /// The `after` of the next request, through any node.
    pub version: String,
}

/// The leases to renew.
#[derive(Deserialize, ToSchema)]
pub struct RenewLeases {
    /// At most 100, and each name once.
    #[schema(max_items = 100)]
    pub leases: Vec<NamedLeaseProof>,
}

/// A lease, and what proves its holder. Other fields are ignored, so the reply of an acquire serves as it is.
#[derive(Deserialize, ToSchema)]
pub struct NamedLeaseProof {
    /// The name of the acquire.
    pub name: String,
    /// The fencing token of the acquire.
    pub token: u64,
    /// The secret of the acquire.
    #[schema(min_length = 16, max_length = 128)]
    pub secret: String,
}

/// One result for each lease, in the order of the request.
#[derive(Serialize, ToSchema)]
pub struct LeaseRenewals {
    pub leases: Vec<LeaseRenewal>,
}

/// The reply that a renewal of this lease alone would get.
#[derive(Default, Serialize, ToSchema)]
pub struct LeaseRenewal {
    /// The whole name, with its class.
    pub name: String,
    /// 200 with `lease`, 409 with `refusal`, or 503 with `unknown`.
    pub status: u16,
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    pub lease: Option<HeldLease>,
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    pub refusal: Option<LeaseRefusal>,
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    pub unknown: Option<Undecided>,
}
