//! The flags of `loadgen size`.

use std::time::Duration;

use clap::Args;
use serde::{Serialize, Serializer};

use super::SEATS_MOST;
use super::load::Work;
use crate::scenarios::fleet::heartbeat;
use crate::support::duration::{self, count};
use crate::support::rate::Rate;

const EXAMPLES: &str = "\
The search needs an idle machine.

Examples:
  loadgen size
  loadgen size --slo 'renew.all.p99<20ms' --slo 'deliver.all.p99<1s'
  loadgen size --load mix --slo 'budgets/charge.all.p99<500ms'
  loadgen size --seats 30000    # does this many fit? status 0: yes, 3: no";

/// Finds how many seats the brokers carry at a service level, and what fills up first.
#[derive(Debug, Args, Serialize)]
#[command(after_help = EXAMPLES)]
pub(crate) struct SizeArgs {
    /// Checks only whether this many seats fit.
    #[arg(long, value_name = "N", value_parser = count::<1, SEATS_MOST>)]
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) seats: Option<usize>,
    /// What a seat does: nodes is real nodes that work messages; mix is the load of `loadgen mix`; heartbeats is renewals alone. Defaults to nodes, and to mix where nodes cannot run, as with --url.
    #[arg(long, value_name = "nodes|mix|heartbeats", value_enum, hide_possible_values = true)]
    pub(super) load: Option<Work>,
    /// Turns per seat, as a rate; defaults to 1/5m, one in five minutes.
    #[arg(long, value_name = "RATE")]
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) turns: Option<Rate>,
    /// Real nodes for the load nodes, all in this process; defaults to 100, or to one for every 100 of --seats if that is fewer.
    #[arg(long, value_name = "N", value_parser = count::<1, 1_000>)]
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) nodes: Option<usize>,
    /// Interval between renewals of a seat; a lease lasts three intervals.
    #[arg(long, value_name = "TIME", default_value = "15s", value_parser = heartbeat)]
    #[serde(with = "duration")]
    pub(super) heartbeat: Duration,
    /// Longest measurement of the size found, or of --seats, while its verdict is not clear; defaults to 2m. Without it, --seats ends after 1m if the size holds.
    #[arg(long, value_name = "TIME", value_parser = duration::parse)]
    #[serde(skip_serializing_if = "Option::is_none", serialize_with = "given_duration")]
    pub(super) proof_time: Option<Duration>,
}

#[expect(clippy::ref_option, reason = "serde passes a reference")]
fn given_duration<S: Serializer>(time: &Option<Duration>, serializer: S) -> Result<S::Ok, S::Error> {
    time.map(duration::format).serialize(serializer)
}
