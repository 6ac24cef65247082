//! The gauges of members, replicas and sizes. A full survey asks about every bucket and link, so a sound one serves for a while.
//!
//! Each member's monitor watches its links and replicas, and its presence names their faults. Uses [`crate::control`]'s margin.
//! Tests: in this file, and `engine/node/tests/node/gauges.rs`.

use std::collections::BTreeSet;
use std::time::Duration;

use coordproto::slot::{INBOX, Slot};
use crewlet_cluster::status::margin::{Survey, survey};
use crewlet_cluster::status::store;
use crewlet_state::fleet_store::{FleetStore, Nodes};
use crewlet_state::observe::metrics::fleet::{
    BUCKET_BYTES, BUCKET_FILL, BUCKET_RECORDS, MEMBERS, MEMBERS_MAY_FAIL, MEMBERS_REACHABLE, REPLICAS_BEHIND,
};
use engine::env::Instant;
use engine::store::nats::BucketSize;
use nodeproto::fault::{Fault, Kind};
use nodeproto::presence::Presence;
use nodeproto::record::delivery::RECORDS_MAX;
use tokio::sync::watch;

use super::Parts;
use super::readings::{Readings, Sample, Topic};
use super::seats::Present;

/// How many rounds a sound survey serves at most.
const ROUNDS_KEPT: u32 = 40;

/// The live nodes, each with the members that its file lists.
type Layout = Vec<(String, Option<BTreeSet<String>>)>;

pub(super) async fn members(parts: &Parts, readings: &Readings, mut present: watch::Receiver<Present>) {
    let node = parts.fleet_store.node();
    let mut sound = None::<(Instant, Layout, Survey)>;
    let mut turn = 0_usize;
    let kept_for: Duration = parts.round() * ROUNDS_KEPT;
    while present.changed().await.is_ok() {
        let listed = present.borrow_and_update().clone();
        let earlier = sound.take();
        let Some((began, nodes)) = listed else {
            readings.set(Topic::Members, parts.env.now(), Ok(Vec::new()));
            continue;
        };
        turn = turn.wrapping_add(1);
        let layout = calm_layout(&nodes);
        let earlier = earlier.filter(|(at, then, _)| began.since(*at) < kept_for && Some(then) == layout.as_ref());
        let (at, found) = match earlier {
            Some((at, _, found)) if is_shown_current(&parts.fleet_store, turn).await => (at, found),
            Some(_) | None => (began, Box::pin(survey(&parts.env, &parts.fleet_store, node, &nodes)).await),
        };
        readings.set(Topic::Members, began, Ok(samples(&found, &parts.fleet_store)));
        sound = layout.filter(|_| found.is_sound).map(|layout| (at, layout, found));
    }
}

/// `None` if a node names a fault that may concern the brokers, or if its faults are unknown.
fn calm_layout(nodes: &Nodes) -> Option<Layout> {
    let is_apart = |fault: &Fault| {
        matches!(
            fault.kind,
            Kind::Database
                | Kind::KeyMissing
                | Kind::LogDropped
                | Kind::RoleMissing
                | Kind::EventsDropped
                | Kind::StoreUnverified
                | Kind::ReferenceMissing
        )
    };
    let is_calm = |about: &Presence| about.faults.as_ref().is_some_and(|faults| faults.iter().all(is_apart));
    let layout = || nodes.iter().map(|(id, about)| (id.clone(), about.brokers.clone())).collect();
    nodes.values().all(is_calm).then(layout)
}

/// Whether the replicas of the next bucket are current. Any other answer leads to a full survey.
async fn is_shown_current(fleet_store: &FleetStore, turn: usize) -> bool {
    let Some(store) = fleet_store.nats() else { return true };
    matches!(store.replicas_in_turn(turn).await, Ok(all) if all.iter().all(|one| one.current && !one.offline))
}

fn samples(survey: &Survey, fleet_store: &FleetStore) -> Vec<Sample> {
    let all = [
        (&MEMBERS, survey.margin.members),
        (&MEMBERS_REACHABLE, survey.reachable),
        (&MEMBERS_MAY_FAIL, survey.margin.may_fail),
        (&REPLICAS_BEHIND, survey.behind),
    ];
    let sizes = survey.behind.and_then(|_| store::surveyed(fleet_store)).into_iter().flatten().flat_map(size_samples);
    all.into_iter().filter_map(|(metric, value)| Some((metric, None, value? as f64))).chain(sizes).collect()
}

fn size_samples((slot, size): (&Slot, BucketSize)) -> [Sample; 3] {
    let records = size.records as f64;
    let bytes = size.bytes as f64;
    let by_records = if *slot == INBOX { records / RECORDS_MAX as f64 } else { 0.0 };
    let fill = size.max_bytes.map_or(0.0, |most| bytes / most as f64).max(by_records);
    [(&BUCKET_RECORDS, records), (&BUCKET_BYTES, bytes), (&BUCKET_FILL, fill)]
        .map(|(metric, value)| (metric, Some(slot.name), value))
}

#[cfg(test)]
mod tests {
    use jiff::Timestamp;
    use serde_json::json;

    use super::*;

    #[test]
    fn fault_of_a_broker_or_another_list_of_members_ends_a_sound_survey() {
        let layout = |brokers: &[&str], kind: Kind| {
            let faults = [Fault::new(kind, "", "", Timestamp::UNIX_EPOCH)];
            let about = Presence::read(Some(&json!({"brokers": brokers, "faults": faults})));
            calm_layout(&[("n1".to_owned(), about)].into())
        };
        assert!(layout(&["n1"], Kind::LogDropped).is_some() && layout(&["n1"], Kind::RoleMissing).is_some());
        assert_ne!(layout(&["n1"], Kind::LogDropped), layout(&["n1", "n2"], Kind::LogDropped));
        assert_eq!(layout(&["n1"], Kind::RouteMissing), None);
    }
}
