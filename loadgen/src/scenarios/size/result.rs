//! The result of `loadgen size`, which the report has under `params.sizing`.
//!
//! Times are nanoseconds on the report's time axis. Null means not measured.

use serde::{Deserialize, Serialize};

use crate::measure::histogram::Percentiles;
use crate::results::report::Judged;

/// How many seats the brokers carry, and the steps that showed it.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Sizing {
    /// The result in words. Two asterisks enclose the important figures, as in Markdown.
    pub sentence: String,
    /// The kind of result.
    pub answer: Answer,
    /// The size found, which kept every service level; null when no step did. A larger one may have held without a clear verdict.
    pub seats: Option<u64>,
    /// The fewest seats that did not; null when every step did.
    pub too_many: Option<u64>,
    /// The service levels, as in `renew.p99<50ms`.
    pub slos: Vec<String>,
    /// Whether the seats had turns.
    pub load: Load,
    /// The interval between renewals of a seat.
    pub heartbeat_ns: u64,
    /// What filled up first at `too_many`; null when that is not known.
    pub limit: Option<Limit>,
    /// The machine before the first step.
    pub before: Before,
    /// The steps in their order.
    pub steps: Vec<Step>,
    /// The loss of a broker at `seats`; null when it was not tried.
    pub lost_broker: Option<LostBroker>,
}

/// The kind of a result.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Answer {
    /// The size was found and held for a minute.
    Carries,
    /// The cluster may carry more: the generator was the limit, or the search ended at its largest size.
    AtLeast,
    /// The size that was asked about holds.
    Fits,
    /// The size that was asked about does not hold, or the smallest one does not.
    DoesNotFit,
    /// Other work disturbed the measurement, a service level had too few answers, an answer was wrong, or the run ended early.
    None,
}

/// The load of a seat.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, clap::ValueEnum, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Load {
    /// Heartbeats and turns. `load` in the report's `params` says whether real nodes worked them, or `loadgen mix` simulated them.
    #[default]
    Mix,
    /// Renewals and listings of the nodes.
    Heartbeats,
}

/// What filled up first.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Limit {
    /// The resource.
    pub resource: Resource,
    /// The broker that waited the longest for it.
    pub broker: Option<String>,
    /// Whether that broker led the leases.
    pub leads_leases: bool,
}

/// A resource that can fill up.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Resource {
    /// The cores of the brokers' machine.
    Cores,
    /// The disk, which syncs every write.
    Disk,
    /// The budget of the company, a single record that every charge writes.
    CompanyBudget,
    /// The load generator.
    Generator,
}

/// The machine while the brokers had no load.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Before {
    /// CPU of all other processes; 100 is one core.
    pub other_cpu_percent: Option<f64>,
    /// The median time to write and sync 4 KiB.
    pub synced_write_ns: Option<u64>,
}

/// One measurement at one size.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Step {
    /// Why this size was measured.
    pub stage: Stage,
    /// The seats that the nodes held.
    pub seats: u64,
    /// Start of the measurement, after the fleet has grown and warmed up.
    pub start_ns: u64,
    /// Its end.
    pub end_ns: u64,
    /// The verdict.
    pub verdict: StepVerdict,
    /// What was missed or disturbed, in words.
    pub why: Vec<String>,
    /// The service levels.
    pub slos: Vec<Judged>,
    /// Latency of successful renewals, from their intended start.
    pub renew: Percentiles,
    /// Operations of all kinds that were answered, per second.
    pub answers_per_second: f64,
    /// The p99 of how late the generator sent renewals.
    pub generator_late_ns: Option<u64>,
    /// CPU of the generator; 100 is one core.
    pub generator_cpu_percent: Option<f64>,
    /// CPU of all processes except the brokers and the generator: over the step, or over its last 15 s if that is more.
    pub other_cpu_percent: Option<f64>,
    /// The brokers on this machine.
    pub brokers: Vec<BrokerLoad>,
}

/// Why a size was measured.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Stage {
    /// The size doubles until one does not hold. On busy cores it grows by a quarter.
    Double,
    /// The gap between the largest size that holds and the smallest that does not is halved.
    Halve,
    /// The size found is measured for longer.
    Prove,
    /// The same size after the loss of a broker.
    BrokerLost,
}

impl Stage {
    /// The name of its phase in the report.
    pub(super) fn name(self) -> &'static str {
        match self {
            Stage::Double => "double",
            Stage::Halve => "halve",
            Stage::Prove => "prove",
            Stage::BrokerLost => "broker_lost",
        }
    }
}

/// The verdict on a step.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum StepVerdict {
    /// Every service level was met, and nearly everything was answered.
    Holds,
    /// The brokers were too slow.
    TooSlow,
    /// The brokers were too slow while other work took part of the machine.
    Disturbed,
    /// A service level had too few answers for its percentile. All other checks passed.
    Unmeasured,
    /// An answer was wrong.
    Wrong,
}

/// The load of a broker in one step.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct BrokerLoad {
    /// Its name.
    pub name: String,
    /// Its CPU; 100 is one core.
    pub cpu_percent: Option<f64>,
    /// Bytes written to disk, per second.
    pub written_bytes_per_second: Option<f64>,
    /// How many of its threads waited for a core, on average.
    pub waited_for_core: Option<f64>,
    /// How many of its threads waited for the disk, on average.
    pub waited_for_disk: Option<f64>,
}

/// The loss of the broker that led the leases.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct LostBroker {
    /// Its name.
    pub name: String,
    /// When it was killed.
    pub t_ns: u64,
    /// How long no renewal was answered.
    pub silence_ns: Option<u64>,
    /// Leases that ended because no renewal was answered in time.
    pub lapsed: u64,
    /// Whether the service levels held again afterwards; null when that could not be measured.
    pub holds: Option<bool>,
}

impl LostBroker {
    /// Whether the fleet survived the loss; `None` when that could not be measured.
    pub(super) fn fleet_survived(&self) -> Option<bool> {
        if self.lapsed > 0 { Some(false) } else { self.holds }
    }
}
