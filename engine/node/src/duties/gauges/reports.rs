//! The gauges of what the nodes report about themselves. They let the alerts see nodes that Prometheus does not scrape.
//!
//! Uses the nodes' presences, and costs no request. Tests: `gauges/tests.rs`, `engine/node/tests/node/prometheus/pool.rs`.

use coordproto::placement::SEATS;
use crewlet_state::fleet_store::Nodes;
use crewlet_state::observe::metrics::Metric;
use crewlet_state::observe::metrics::fleet::{NODES_IN_POSTURE, NODES_WITH_FAULT, SEATS_WAITING};
use crewlet_state::observe::metrics::node::WAITS;
use crewlet_state::seal::Keyring;
use nodeproto::fault::Kind;
use nodeproto::posture::Posture;
use nodeproto::presence::Presence;

use super::readings::Sample;

/// The postures, faults and waiting seats of these nodes.
pub(super) fn samples(nodes: &Nodes, keyring: &Keyring) -> Vec<Sample> {
    let mut reports: Vec<Presence> = nodes.values().cloned().collect();
    reports.iter_mut().for_each(|report| keyring.open_presence(report));
    let mut samples = Vec::new();
    for posture in Posture::ALL {
        let counts = reports.iter().map(|report| Some(usize::from(report.posture? == posture)));
        samples.extend(sum(&NODES_IN_POSTURE, posture.name(), counts));
    }
    for kind in Kind::ALL {
        let has_fault = |report: &Presence| Some(report.faults.as_ref()?.iter().any(|fault| fault.kind == *kind));
        samples.extend(sum(&NODES_WITH_FAULT, kind.name(), reports.iter().map(|it| has_fault(it).map(usize::from))));
    }
    for reason in WAITS {
        let waiting = |report: &Presence| {
            let groups = report.waits.as_ref()?.iter().filter(|group| group.wait.reason == reason);
            Some(groups.map(|group| group.count).sum())
        };
        let holders = reports.iter().filter(|report| report.has_role(SEATS) != Some(false));
        samples.extend(sum(&SEATS_WAITING, reason.name(), holders.map(waiting)));
    }
    samples
}

/// Adds up the nodes' counts. A sum of 0 is unknown if one count is, and a higher one is then a lower bound.
fn sum(metric: &'static Metric, label: &'static str, counts: impl Iterator<Item = Option<usize>>) -> Option<Sample> {
    let counts: Vec<Option<usize>> = counts.collect();
    let total: usize = counts.iter().flatten().sum();
    (total > 0 || !counts.contains(&None)).then_some((metric, Some(label), total as f64))
}
