//! The interface between a scenario and the driver.

use std::future::Future;
use std::sync::Arc;

use clap::Args;
use coordproto::slot::SLOTS;
use engine::env::Instant;
use engine::store::nats::NatsStore;
use serde::Serialize;
use serde_json::Value;

use crate::harness::baseline::BaselinePlan;
use crate::harness::run::Run;
use crate::harness::target::{Target, Unavailable};
use crate::results::report::{Fault, Judged, Report};
use crate::results::slo::Slo;
use crate::results::table::Style;
use crate::results::trend::Trend;
use crate::support::exit::Exit;

/// A scenario of the load generator: the workload, and the account that checks its answers.
pub(crate) trait Scenario: Sized {
    /// The name on the command line and in the report.
    const NAME: &'static str;
    /// The clients with their own connections, named by the flag for their number, without hyphens.
    const CLIENTS: &'static str;
    /// The open files of a client: its connection, and another one while it reconnects.
    const FILES: u64 = 2;
    /// Why there is no comparison with raw requests, when [`Scenario::baseline`] returns none.
    const NO_BASELINE: &'static str = "no raw request resembles one of its operations";

    /// Whether the scenario's nodes run the brokers. The driver then starts none, and calls [`Scenario::work_alone`].
    const HAS_BROKERS: bool = false;

    /// The arguments. The report has them in `params`.
    type Args: Args + Serialize;

    /// The names of the recorded operations.
    fn ops() -> Vec<&'static str>;

    /// The number of [`Scenario::CLIENTS`].
    fn clients(args: &Self::Args) -> usize;

    /// The raw requests to compare the operations with; empty when they do not compare.
    fn baseline(_args: &Self::Args) -> BaselinePlan {
        BaselinePlan::default()
    }

    /// The arguments that the others leave without their full effect.
    fn warnings(_args: &Self::Args) -> Option<String> {
        None
    }

    fn new(args: Self::Args, run: Arc<Run>) -> Self;

    /// Takes the service levels of the command line, when the scenario checks them itself.
    fn expect(&mut self, _slos: &[Slo]) {}

    /// The service levels as the scenario has checked them; `None` when they apply to the whole measurement.
    fn slos(&self) -> Option<Vec<Judged>> {
        None
    }

    /// The exit code of a whole run without an anomaly; `None` when the service levels decide it.
    fn exit(&self) -> Option<Exit> {
        None
    }

    /// Connects the clients, and works until the run is over. `first` is the store of client 0; `target` opens the others.
    fn work(&self, target: &Target, first: &NatsStore) -> impl Future<Output = Result<(), Unavailable>>;

    /// Works until the run is over, on the scenario's own brokers. `Run::replicas` is their number.
    fn work_alone(&self) -> impl Future<Output = Result<(), Unavailable>> {
        std::future::ready(Err(Unavailable::NotOurs))
    }

    /// The buckets that the scenario may create, without the run's prefix: those of all slots, unless it has others.
    fn buckets() -> Vec<&'static str> {
        SLOTS.iter().map(|slot| slot.name).collect()
    }

    /// More entries for the report's `params`: derived parameters, and results.
    fn results(&self) -> Vec<(&'static str, Value)>;

    /// The faults that the scenario has caused so far.
    fn faults(&self) -> Vec<Fault> {
        Vec::new()
    }

    /// The progress of a phase; `None` when the operation counts are enough.
    fn progress(&self, _phase: &str) -> Option<String> {
        None
    }

    /// The result in at most 20 lines, when it is not a verdict with figures.
    fn summary(_report: &Report, _style: &Style) -> Option<String> {
        None
    }

    /// Scenario-specific lines below the verdict, computed from the report.
    fn remarks(_report: &Report) -> Vec<String> {
        Vec::new()
    }

    /// Text below the summary or the table, also after a failure.
    fn appendix(_report: &Report) -> String {
        String::new()
    }

    /// The trends over the measured time so far, for figures that must not grow.
    fn trends(&self, _from: Instant, _to: Instant) -> Vec<Trend> {
        Vec::new()
    }
}
