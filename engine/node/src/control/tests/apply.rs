//! The stages of an apply, and what a node reports about it.

use coordproto::record::status::{ApplyStatus, CUT};

use super::*;

const SOON: Duration = Duration::from_secs(2);

fn stages(event: &Event) -> Vec<&str> {
    event.payload["applied_subsystems"]
        .as_array()
        .map(|s| s.iter().filter_map(Value::as_str).collect())
        .unwrap_or_default()
}

#[tokio::test(start_paused = true)]
async fn apply_builds_first_and_publishes_last() {
    let fleet = Fleet::new();
    let node = fleet.node("n1").await;
    node.apply("one").await;
    fleet.until("one", SOON, || node.serves().is_some()).await;
    let reader = node.control.deps().runtime.current().unwrap();
    *node.build.does.lock() = Does::Takes(Duration::from_secs(5));
    let second = node.apply("two").await;
    fleet.env.sleep(Duration::from_secs(4)).await;
    assert_eq!(node.serves().as_deref(), Some("one"), "nothing is published while it builds");
    fleet.converged(&[&node], second.epoch).await;
    assert_eq!(reader.company.name, "one", "a reader keeps the company that it took");
    fleet.env.sleep(SOON).await;
    let event = &node.events("config_revision_applied").await[0];
    assert_eq!(stages(event), ["secrets", "company", "tools", "epoch", "mailboxes"]);
    assert_eq!((event.payload["status"].as_str(), event.row.failed), (Some("ok"), false));
}

#[tokio::test(start_paused = true)]
async fn refusal_changes_nothing_and_names_the_stages_that_were_done() {
    let fleet = Fleet::new();
    let node = fleet.node("n1").await;
    let first = node.apply("one").await;
    fleet.converged(&[&node], first.epoch).await;
    *node.build.does.lock() = Does::Fails("no such image");
    let second = node.apply("two").await;
    fleet.until("a failure", SOON, || !node.control.decision().evidence.failures.is_empty()).await;
    fleet.env.sleep(SOON).await;
    assert_eq!((node.serves().as_deref(), node.epoch()), (Some("one"), Some(first.epoch)));
    let event = &node.events("config_revision_applied").await[0];
    assert_eq!(stages(event), ["secrets", "company"]);
    assert_eq!(event.payload["error"], "apply: tools: no such image");
    assert_eq!(event.payload["revision_id"], *second.revision);
    assert!(event.row.failed && event.row.source == "n1" && event.row.summary.contains("no such image"));
}

/// A pointer whose document this node cannot read never reaches a stage, and the event has no list of them.
#[tokio::test(start_paused = true)]
async fn revision_that_cannot_be_opened_is_reported_before_any_stage() {
    let fleet = Fleet::new();
    let key = |id: &str, byte: u8| crewlet_state::seal::Key {
        id: id.to_owned(),
        material: base64_simd::STANDARD.encode_to_string([byte; 32]).into(),
    };
    let ring = |key| Keyring::new(&[key], None).unwrap();
    let node = fleet.node_with("n1", |_| {}, ring(key("k1", 1))).await;
    let other = fleet.node_with("n2", |_| {}, ring(key("k2", 2))).await;
    node.apply("one").await;
    fleet.until("a failure", SOON, || !other.control.decision().evidence.failures.is_empty()).await;
    fleet.env.sleep(SOON).await;
    let events = other.events("config_revision_applied").await;
    let event = events.iter().find(|event| event.row.source == "n2").expect("its own event");
    assert_eq!(event.payload.get("applied_subsystems"), None);
    let error = event.payload["error"].as_str().unwrap();
    assert!(error.starts_with("open revision cfg-") && error.contains("k1"), "{error}");
}

#[tokio::test(start_paused = true)]
async fn long_error_is_cut_in_the_status_and_kept_in_the_event() {
    const LONG: &str = include_str!("apply.rs");
    let fleet = Fleet::new();
    let node = fleet.node("n1").await;
    assert!(LONG.len() > 4000);
    *node.build.does.lock() = Does::Fails(LONG);
    node.apply("one").await;
    fleet.env.sleep(SOON).await;
    let status = node.control.deps().fleet_store.status().fleet().await.unwrap();
    let error = &status.nodes[0].report.error;
    assert!(error.len() <= 2000 && error.ends_with(CUT));
    let event = &node.events("config_revision_applied").await[0];
    assert_eq!(event.payload["error"].as_str().unwrap(), format!("apply: tools: {LONG}"));
}

/// The status has to mean "alive, at this epoch", so a node writes it again and again.
#[tokio::test(start_paused = true)]
async fn status_is_written_again_at_every_interval() {
    let fleet = Fleet::new();
    let node = fleet.node("n1").await;
    let activated = node.apply("one").await;
    for _ in 0..10 {
        fleet.env.sleep(Duration::from_secs(18)).await;
        let status = node.control.deps().fleet_store.status().fleet().await.unwrap();
        let row = &status.nodes[0];
        assert_eq!((row.report.epoch, row.report.status), (activated.epoch, ApplyStatus::Ok));
        assert!(row.reported_at.duration_until(status.clock).as_secs() <= 18);
    }
    let fleet_store = node.control.deps().fleet_store.clone();
    node.end().await;
    fleet.env.sleep(Duration::from_secs(61)).await;
    let status = fleet_store.status().fleet().await.unwrap();
    assert_eq!(status.nodes, [], "a node that ended is forgotten");
}

#[tokio::test(start_paused = true)]
async fn every_apply_is_recorded_on_every_node() {
    let fleet = Fleet::new();
    let nodes = [fleet.node("n1").await, fleet.node("n2").await, fleet.node("n3").await];
    let activated = nodes[0].apply("one").await;
    fleet.converged(&[&nodes[0], &nodes[1], &nodes[2]], activated.epoch).await;
    fleet.env.sleep(SOON).await;
    for node in &nodes {
        let mut sources: Vec<String> =
            node.events("config_revision_applied").await.into_iter().map(|event| event.row.source).collect();
        sources.sort();
        assert_eq!(sources, ["n1", "n2", "n3"]);
    }
}

/// What comes after the epoch cannot fail the apply. It is tried again.
#[tokio::test(start_paused = true)]
async fn part_that_fails_after_the_epoch_is_tried_again() {
    let fleet = Fleet::new();
    let node = fleet.node("n1").await;
    *node.after.does.lock() = Does::Fails("the broker is away");
    let activated = node.apply("one").await;
    fleet.converged(&[&node], activated.epoch).await;
    fleet.env.sleep(Duration::from_secs(40)).await;
    assert_eq!(node.posture(), Posture::Serve);
    assert_eq!(stages(&node.events("config_revision_applied").await[0]), ["secrets", "company", "tools", "epoch"]);
    let asked = node.after.asked.lock().len();
    assert!(asked >= 3, "asked {asked} times");
    *node.after.does.lock() = Does::Succeeds;
    fleet.env.sleep(Duration::from_secs(40)).await;
    let settled = node.after.asked.lock().len();
    fleet.env.sleep(Duration::from_secs(40)).await;
    assert_eq!(node.after.asked.lock().len(), settled, "it is asked until it has taken over");
}

/// A node that was away has the history of the others, also of one that is gone.
#[tokio::test(start_paused = true)]
async fn event_that_a_node_missed_is_fetched_at_its_start() {
    let fleet = Fleet::new();
    let (one, two) = (fleet.node("n1").await, fleet.node("n2").await);
    let activated = one.apply("one").await;
    fleet.converged(&[&one, &two], activated.epoch).await;
    fleet.env.sleep(SOON).await;
    one.end().await;
    two.announce_data_role().await;
    let three = fleet.node("n3").await;
    fleet.converged(&[&three], activated.epoch).await;
    fleet.env.sleep(Duration::from_secs(5)).await;
    let events = three.events("config_revision_applied").await;
    assert!(events.iter().any(|event| event.row.source == "n1" && event.payload["epoch"] == activated.epoch));
}

#[tokio::test(start_paused = true)]
async fn revision_replaced_before_its_fetch_shows_the_newer_one() {
    let fleet = Fleet::new();
    let first = fleet.node("n1").await;
    let second = fleet.node_with("n2", |options| options.nudges = false, Keyring::default()).await;
    second.control.polled().await;
    first.apply("one").await;
    let replaced = first.control.target().unwrap();
    let newer = first.apply("two").await;
    assert!(second.control.0.fetch(&replaced).await.is_err());
    assert_eq!(second.control.target().map(|target| target.epoch), Some(newer.epoch));
}

/// The parts that take over the company may be slow. The node serves the epoch already.
#[tokio::test(start_paused = true)]
async fn slow_part_after_the_epoch_holds_up_neither_posture_nor_apply() {
    let fleet = Fleet::new();
    let node = fleet.node("n1").await;
    *node.after.does.lock() = Does::HangsFor("one");
    for name in ["one", "two"] {
        let activated = node.apply(name).await;
        fleet.until("the epoch", SOON, || node.epoch() == Some(activated.epoch)).await;
        assert_eq!(node.posture(), Posture::Serve);
    }
    fleet.env.sleep(SOON).await;
    let events = node.events("config_revision_applied").await;
    assert_eq!(events.iter().map(|event| stages(event).pop()).collect::<Vec<_>>(), [Some("epoch"); 2]);
    let asked = || node.after.asked.lock().last().copied() == node.epoch();
    fleet.until("the part has the newest company", Duration::from_secs(80), asked).await;
}

#[tokio::test(start_paused = true)]
async fn converge_time_leaves_out_the_time_that_a_node_was_stopped() {
    let recorder = metrics_exporter_prometheus::PrometheusBuilder::new().build_recorder();
    let _recording = metrics::set_default_local_recorder(&recorder);
    let converged = || recorder.handle().render().contains("crewlet_config_converge_seconds_count 1");
    let fleet = Fleet::new();
    let node = fleet.node("n1").await;
    node.control.polled().await;
    let first = node.apply("one").await;
    fleet.converged(&[&node], first.epoch).await;
    fleet.env.sleep(SOON).await;
    assert!(converged(), "{}", recorder.handle().render());
    node.end().await;
    fleet.env.sleep(Duration::from_secs(3600)).await;
    let node = fleet.node("n1").await;
    fleet.converged(&[&node], first.epoch).await;
    fleet.env.sleep(SOON).await;
    assert!(converged(), "{}", recorder.handle().render());
}

/// At the start, the list of nodes is unknown.
#[tokio::test(start_paused = true)]
async fn missed_events_are_fetched_until_a_node_has_sent_all() {
    let fleet = Fleet::new();
    let one = fleet.node("n1").await;
    let activated = one.apply("one").await;
    fleet.converged(&[&one], activated.epoch).await;
    fleet.env.sleep(SOON).await;
    one.announce_data_role().await;
    let two = fleet.node("n2").await;
    fleet.store.choose(|call| match call.bucket.ends_with("leases") {
        true => Fault::DropRequest,
        false => Fault::None,
    });
    fleet.env.sleep(Duration::from_secs(20)).await;
    assert!(two.epoch().is_some() && two.events("config_revision_applied").await.len() < 2);
    fleet.store.choose(|_| Fault::None);
    fleet.env.sleep(Duration::from_secs(60)).await;
    assert!(two.events("config_revision_applied").await.iter().any(|event| event.row.source == "n1"));
}

#[tokio::test(start_paused = true)]
async fn node_that_was_alone_fetches_missed_events_when_it_hears_a_peer() {
    let fleet = Fleet::new();
    let one = fleet.node("n1").await;
    fleet.env.sleep(Duration::from_secs(60)).await;
    // The peer asks nothing, because the first node names no role.
    let two = fleet.node("n2").await;
    two.announce_data_role().await;
    let timestamp = fleet.env.wall();
    let event = |id: &str| {
        nodeproto::events::Event::new(id.into(), "t".into(), "n2".into(), timestamp, false, String::new(), json!({}))
    };
    two.control.deps().events("n2").store(event("missed")).await;
    fleet.env.sleep(Duration::from_secs(60)).await;
    assert_eq!(one.events("t").await, []);
    let new = serde_json::to_vec(&event("new")).unwrap();
    two.control.deps().fleet_store.broadcast().send("events", new.into()).await.unwrap();
    fleet.env.sleep(Duration::from_secs(5)).await;
    assert_eq!(one.events("t").await.len(), 2);
}

#[tokio::test(start_paused = true)]
async fn old_events_are_deleted_daily() {
    let fleet = Fleet::new();
    let node = fleet.node("n1").await;
    node.control.polled().await;
    let timestamp = fleet.env.wall() - jiff::SignedDuration::from_hours(90 * 24 + 1);
    let (id, kind, source, summary) = ("evt-1".into(), "old".into(), "n1".into(), String::new());
    let row = crewlet_state::database::EventRow { id, kind, source, timestamp, failed: false, summary };
    node.local().record_event(&Event { row, payload: Value::Null }).await.unwrap();
    fleet.env.sleep(Duration::from_secs(23 * 3600)).await;
    assert_eq!(node.events("old").await.len(), 1);
    fleet.env.sleep(Duration::from_secs(2 * 3600)).await;
    assert_eq!(node.events("old").await, []);
}
