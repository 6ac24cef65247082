//! The arguments of `loadgen peers`. Every build has them, so that every build shows and checks the same flags.
//!
//! Tests: `loadgen/tests/surface`.

use std::time::Duration;

use clap::{Args, ValueEnum};
use serde::Serialize;

use crate::support::duration::{self, count};

/// The seat TTL of `--bound`, in lease TTLs: 15 minutes beside the default of 45 s.
#[cfg(any(feature = "peers", feature = "rollout"))]
pub(crate) const SEAT_TTL_FACTOR: u32 = 20;

const EXAMPLES: &str = "\
Examples:
  loadgen peers
  loadgen peers --against etcd_node --work claim,reclaim
  loadgen peers --against raw,etcd_batch --work claim --burst 20
  loadgen peers --against etcd_node,baseline --work list_resting,list_first,list_changed";

/// Compares the engine's leases with leases on the async-nats key-value store, on etcd, and with raw NATS requests.
///
/// Needs a build with --features peers. etcd must be in PATH; the run leaves it out otherwise.
#[derive(Clone, Debug, Args, Serialize)]
#[command(after_help = EXAMPLES)]
pub(crate) struct PeersArgs {
    /// Seats to claim, renew, list and release, and records to list.
    #[arg(long, value_name = "N", default_value_t = 10_000, value_parser = count::<1, 100_000>)]
    pub(crate) seats: usize,
    /// Nodes that hold the seats, each with its own connection.
    #[arg(long, value_name = "N", default_value_t = 100, value_parser = count::<1, 1_000>)]
    pub(crate) nodes: usize,
    /// Claims in flight at once, over the connections of the nodes; defaults to one for each node.
    #[arg(long, value_name = "N", value_parser = count::<1, 10_000>)]
    // Reports are comparable only with equal parameters, and those of 0.1.0 lack this one.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) claimers: Option<usize>,
    /// Seats that each node claims in one call; defaults to one claim at a time.
    #[arg(long, value_name = "N", value_parser = count::<1, 10_000>, conflicts_with = "claimers")]
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) burst: Option<usize>,
    /// Interval in which each node renews all its seats once.
    #[arg(long, value_name = "TIME", default_value = "15s", value_parser = duration::parse)]
    #[serde(with = "duration")]
    pub(crate) heartbeat: Duration,
    /// Rounds; in each, every design does every operation once.
    #[arg(long, value_name = "N", default_value_t = 3, value_parser = count::<1, 100>)]
    pub(crate) rounds: usize,
    /// Designs beside the engine: kv, etcd, etcd_node, baseline, library, etcd_batch, raw; defaults to the first four.
    #[arg(long, value_name = "NAME[,NAME]", value_enum, value_delimiter = ',', hide_possible_values = true)]
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(crate) against: Vec<Alternative>,
    /// Operations to measure: claim, renew, renew_burst, list, release, reclaim, list_resting, list_first, list_changed, reclaim_offered, claim_used, failover, handover, crash, lock, freeze; defaults to all but the last seven.
    #[arg(long, value_name = "NAME[,NAME]", value_enum, value_delimiter = ',', hide_possible_values = true)]
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(crate) work: Vec<Work>,
    /// Binds the engine's seats to their nodes, and lets the nodes of all designs renew on whole seconds.
    #[arg(long)]
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub(crate) bound: bool,
}

/// A design that is measured beside the engine.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum, Serialize)]
#[serde(rename_all = "snake_case")]
#[value(rename_all = "snake_case")]
pub(crate) enum Alternative {
    Kv,
    /// A lease for each seat.
    Etcd,
    /// A lease for each node.
    EtcdNode,
    Baseline,
    /// The library on brokers without nodes. It has only a handover and a failover.
    Library,
    /// A lease for each node, and one transaction for the claims of a burst. It only claims and releases.
    EtcdBatch,
    /// The engine's writes as raw requests. It only claims and releases.
    Raw,
}

/// An operation of a round.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum, Serialize)]
#[serde(rename_all = "snake_case")]
#[value(rename_all = "snake_case")]
pub(crate) enum Work {
    Claim,
    Renew,
    RenewBurst,
    List,
    Release,
    Reclaim,
    ListResting,
    ListFirst,
    ListChanged,
    ReclaimOffered,
    ClaimUsed,
    Failover,
    Handover,
    Crash,
    Lock,
    Freeze,
}

#[cfg(all(feature = "peers", not(feature = "rollout")))]
impl Work {
    pub(crate) fn needs_nodes(self) -> bool {
        matches!(self, Work::Failover | Work::Handover | Work::Crash | Work::Freeze)
    }
}
