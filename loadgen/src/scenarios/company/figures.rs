//! The figures by which two builds of the node are compared. The report has them under `params.figures`.
//!
//! Uses the phases and the recorder of the run. Tests: `loadgen/tests/scenarios/company.rs`.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::harness::run::Run;
use crate::measure::histogram::{Percentile, nanos};
use crate::measure::recorder::Outcome;
use crate::support::units::{percent, plural, time};

/// The measured phase.
pub(super) const LOAD: &str = "load";

/// `None` means not measured.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Figures {
    /// All brokers together, during the load; 100 is one core.
    brokers_cpu_percent: Option<f64>,
    /// The same CPU time, divided by the messages that were sent.
    brokers_cpu_ns_per_message: Option<u64>,
    /// From the start of the nodes until a listing showed a holder for every seat.
    seats_held_ns: Option<u64>,
    /// The median from a message's scheduled send to its first call of the provider.
    deliver_p50_ns: Option<u64>,
    /// The most resident memory of one node, in the whole run.
    node_rss_bytes_max: Option<u64>,
}

impl Figures {
    pub(super) fn of(run: &Run, seats_held: Option<Duration>) -> Figures {
        let cpu = run.brokers_cpu(LOAD);
        let sent = run.recorder.op("send").counts().started;
        let each = |(percent, length): (f64, Duration)| nanos(length.mul_f64(percent / 100.0)).checked_div(sent);
        let deliver = run.recorder.snapshot().into_iter().find(|op| op.name == "deliver");
        let deliver = deliver.and_then(|op| op.measured.latency(&[Outcome::Ok]).corrected.percentile(Percentile::P50));
        Figures {
            brokers_cpu_percent: cpu.map(|(percent, _)| percent),
            brokers_cpu_ns_per_message: cpu.and_then(each),
            seats_held_ns: seats_held.map(nanos),
            deliver_p50_ns: deliver.map(nanos),
            node_rss_bytes_max: run.sampler.node_rss_bytes_max(),
        }
    }

    /// The measured figures in one line. The median leaves out the `undelivered` messages.
    pub(super) fn remark(&self, undelivered: u64) -> Option<String> {
        let parts = [
            self.brokers_cpu_percent.map(|cpu| format!("brokers' CPU {} of a core", percent(cpu))),
            self.brokers_cpu_ns_per_message.map(|ns| format!("{} a message", time(ns))),
            self.seats_held_ns.map(|ns| format!("all seats held after {}", time(ns))),
            self.deliver_p50_ns.map(|ns| format!("median {} to the provider", time(ns))),
            (undelivered > 0).then(|| format!("{} never reached it", plural(undelivered, "message", "messages"))),
        ];
        let parts: Vec<String> = parts.into_iter().flatten().collect();
        (!parts.is_empty()).then(|| parts.join(", "))
    }
}
