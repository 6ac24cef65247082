//! The last reading of each topic. A scrape shows those that are known and recent.
//!
//! Uses [`crewlet_state::observe::metrics`] and [`crewlet_state::observe::faults`]. Tests: `gauges/tests.rs`.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use crewlet_state::observe::metrics::{Metric, Page, Shown};
use engine::env::Instant;
use nodeproto::fault::Kind;
use parking_lot::Mutex;

use super::Parts;

/// For how many rounds after its beginning a reading is shown.
const ROUNDS_SHOWN: u32 = 3;

/// What one request, or a few that belong together, find out.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Topic {
    Nodes,
    Seats,
    Members,
    Deliveries,
    OldestDelivery,
    DeadLetters,
    Spend,
    Ceilings,
    Backup,
}

/// A gauge, the value of its label, and its value.
pub(super) type Sample = (&'static Metric, Option<&'static str>, f64);

/// The samples of a topic, or why they are unknown.
pub(super) type Reading = Result<Vec<Sample>, engine::Error>;

/// Each reading, with the end of its display.
type Kept = BTreeMap<Topic, (Instant, Vec<Sample>)>;

/// The readings of one holder. They leave the page when this is dropped.
pub(super) struct Readings {
    kept: Arc<Mutex<Kept>>,
    shown_for: Duration,
    _shown: Shown,
}

impl Readings {
    pub(super) fn show(parts: &Parts) -> Readings {
        let kept = Arc::<Mutex<Kept>>::default();
        let env = parts.env.clone();
        let broadcast = parts.fleet_store.broadcast().clone();
        let faults = parts.faults.watch();
        let read = kept.clone();
        let shown = parts.sources.add(move |page: &mut Page| {
            // The lease outlasts the quorum, and a leader that is cut off still answers for a while.
            let is_cut_off =
                faults.borrow().iter().any(|fault| matches!(fault.kind, Kind::NoQuorum | Kind::BrokerDown));
            if is_cut_off || !broadcast.is_connected() {
                return;
            }
            let now = env.now();
            let read = read.lock();
            for (metric, label, value) in read.values().filter(|(until, _)| now < *until).flat_map(|(_, all)| all) {
                page.set(metric, label.as_slice(), *value);
            }
        });
        Readings { kept, shown_for: parts.round() * ROUNDS_SHOWN, _shown: shown }
    }

    /// Replaces the samples of a topic by those of a reading that `began` then.
    pub(super) fn set(&self, topic: Topic, began: Instant, reading: Reading) {
        let samples = reading.unwrap_or_else(|error| {
            tracing::debug!(?topic, %error, "fleet_gauge_unknown");
            Vec::new()
        });
        self.kept.lock().insert(topic, (began + self.shown_for, samples));
    }
}
