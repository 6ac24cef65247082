//! Counts the warnings and errors of the nodes, clients and brokers in this process, by name.
//!
//! Uses `tracing_subscriber`. Tests: at the end of this file.

use std::collections::BTreeMap;
use std::fmt::Debug;

use parking_lot::Mutex;
use tracing::field::{Field, Visit};
use tracing::level_filters::LevelFilter;
use tracing::{Event, Subscriber};
use tracing_subscriber::Layer;
use tracing_subscriber::filter::Targets;
use tracing_subscriber::layer::Context;
use tracing_subscriber::registry::LookupSpan;

/// How often each event was logged.
pub(crate) type Counts = BTreeMap<String, u64>;

/// The counts of this process, which has one log.
pub(crate) static COUNTS: Mutex<Counts> = Mutex::new(Counts::new());

/// A layer that counts warnings and errors, also those that the log does not show. It skips the generator's own.
pub(crate) fn counter<S: Subscriber + for<'a> LookupSpan<'a>>(counts: &'static Mutex<Counts>) -> impl Layer<S> {
    Counter(counts).with_filter(Targets::new().with_default(LevelFilter::WARN).with_target("loadgen", LevelFilter::OFF))
}

struct Counter(&'static Mutex<Counts>);

impl<S: Subscriber> Layer<S> for Counter {
    fn on_event(&self, event: &Event<'_>, _: Context<'_, S>) {
        let mut fields = Fields::default();
        event.record(&mut fields);
        let [package, name] =
            [event.metadata().target(), &fields.message].map(|text| text.split(':').next().unwrap_or_default());
        let name = match (package, name) {
            ("crewlet_state", "fault_raised") => format!("{name}/{}", fields.kind),
            ("crewlet" | "crewlet_agents" | "crewlet_cluster" | "crewlet_state" | "engine", _) => name.to_owned(),
            // Other programs log free text.
            _ => package.to_owned(),
        };
        *self.0.lock().entry(name).or_default() += 1;
    }
}

#[derive(Default)]
struct Fields {
    message: String,
    kind: String,
}

impl Visit for Fields {
    fn record_str(&mut self, field: &Field, value: &str) {
        self.record_debug(field, &format_args!("{value}"));
    }

    fn record_debug(&mut self, field: &Field, value: &dyn Debug) {
        match field.name() {
            "message" => self.message = format!("{value:?}"),
            "kind" => self.kind = format!("{value:?}"),
            _ => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;
    use tracing_subscriber::layer::SubscriberExt;

    use super::*;

    #[test]
    fn warnings_count_by_name_and_faults_by_kind() {
        static COUNTED: Mutex<Counts> = Mutex::new(Counts::new());
        tracing::subscriber::with_default(tracing_subscriber::registry().with(counter(&COUNTED)), || {
            for kind in ["disk", "no_quorum", "disk"] {
                tracing::error!(target: "crewlet_state::observe::faults", kind, "fault_raised");
                tracing::warn!(target: "engine::lease", kind, "lease_give_back_abandoned");
                tracing::warn!(target: "nats_server", "{kind}");
            }
            tracing::info!(target: "crewlet_agents::seats", "seat_claimed");
            tracing::error!("company_wrong");
        });
        let expected = json!({"fault_raised/disk": 2, "fault_raised/no_quorum": 1, "lease_give_back_abandoned": 3, "nats_server": 3});
        assert_eq!(json!(*COUNTED.lock()), expected);
    }
}
