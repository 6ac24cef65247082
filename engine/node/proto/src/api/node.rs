//! One node: its probes, its posture, and whether it may stop.

use std::collections::BTreeMap;

use jiff::Timestamp;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::fault::Fault;
use crate::posture::{Decision, Posture};
use crate::record::delivery::Full;
use crate::wait::Reason;

/// What a node concluded about itself.
#[derive(Serialize, Deserialize, ToSchema)]
pub struct Health {
    /// `shutting_down`, `unconfigured`, a posture that needs attention, `seats_blocked`, `degraded` with a fault, or `ok`.
    pub status: String,
    pub node: String,
    pub version: String,
    pub started_at: Timestamp,
    /// Whether the node serves a company.
    pub configured: bool,
    pub shutting_down: bool,
    #[schema(value_type = Posture)]
    pub posture: String,
    /// The epoch that the node serves.
    pub applied_epoch: Option<u64>,
    /// The fleet's epoch, as far as the node knows.
    pub target_epoch: Option<u64>,
    /// How many turns run. Null on a node without seats, as the next three.
    pub in_flight: Option<usize>,
    /// How many seats the node holds.
    pub seats: Option<usize>,
    /// The age of the last sign of life of the seat host. The watchdog ends the process when it exceeds the lease TTL.
    pub stall_lag_seconds: Option<f64>,
    /// How long the work of a seat has gone on after the node gave the seat up. 0 without such a seat.
    pub unproven_seconds: Option<f64>,
    /// How many seats wait, by the reason. `configuration` and `keys` make the status `seats_blocked`. Null without seats.
    pub seats_waiting: Option<BTreeMap<Reason, usize>>,
    /// The limits of the inbox for which this node refused senders within the last minute.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub inbox_full: Vec<Full>,
    /// The faults that the node knows of.
    pub faults: Vec<Fault>,
    /// What the node cannot check about its broker. The status does not cover it.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub unverified: Vec<String>,
    /// What the node waits for before it can work.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    pub waiting_for: Option<String>,
    /// Why the node cannot use its broker. It connects again by itself.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    pub broker_fault: Option<String>,
    /// Why the node's own database does not work. It heals once the cause is gone.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    pub store_fault: Option<String>,
}

/// Whether traffic should reach the node.
#[derive(Serialize, ToSchema)]
pub struct Readiness {
    pub ready: bool,
    /// Why not: `draining`, `unconfigured`, `shed` or `stuck`. Without the ingress role also `broker_disconnected`,
    /// `presence_lost` or `admission_withheld`.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    pub reason: Option<&'static str>,
}

/// What is known about a node's posture.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct Explained {
    /// The node.
    pub node: String,
    /// The posture with its reason. `None` when the node did not answer.
    pub decision: Option<Decision>,
    /// The same in sentences.
    pub text: String,
}

/// Whether a node may stop.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum MayStop {
    /// The others take over its work.
    Yes,
    /// Something did not answer.
    Unknown,
    /// The fleet would lose something.
    No,
}

/// Whether a node may stop, and why not.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct StopCheck {
    /// The node.
    pub node: String,
    /// The result: the worst of the reasons.
    pub may_stop: MayStop,
    /// The reasons for `no` or `unknown`.
    pub reasons: Vec<StopReason>,
}

/// One reason for `no` or `unknown`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct StopReason {
    /// `no` or `unknown`.
    pub may_stop: MayStop,
    /// What it is.
    pub why: String,
}
