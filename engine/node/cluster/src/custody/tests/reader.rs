//! What a reader gets through a node without the role `data`.

use crewlet_state::database::{Completeness, Gap};

use super::*;
use crate::custody::Listing;

/// The numbers of a page and its gaps, or why it is unknown.
async fn list(node: &Node, query: &EventQuery) -> Result<(Vec<u32>, Vec<String>), String> {
    let Listing { rows, gaps } = node.events.list(query).await.map_err(|error| error.to_string())?;
    Ok((numbers(&rows), gaps))
}

#[tokio::test(start_paused = true)]
async fn listing_merges_the_data_nodes_the_outbox_and_an_earlier_log_and_has_each_event_once() {
    let fleet = Fleet::new();
    let earlier = fleet.node("s", true).await;
    earlier.record(TURN_ENDED, 1).await;
    earlier.crash().await;
    let (one, two, node) = (fleet.node("d1", true).await, fleet.node("d2", true).await, fleet.node("s", false).await);
    one.fill(vec![event(SHARED, "d1", 2), event(TURN_ENDED, "s", 3)]).await;
    two.fill(vec![event(SHARED, "d1", 2), event(TURN_ENDED, "s", 4)]).await;
    fleet.claims(Fault::DropRequest);
    node.record(TURN_ENDED, 5).await;
    fleet.env.sleep(SETTLED).await;

    let text = |text: &str| Some(text.to_owned());
    for (query, expected) in [
        (newest(), vec![5, 4, 3, 2, 1]),
        (EventQuery { limit: 2, ..newest() }, vec![5, 4]),
        (EventQuery { limit: 2, before: text("evt-4"), ..newest() }, vec![3, 2]),
        (EventQuery { before: text("evt-9"), ..newest() }, vec![]),
        (EventQuery { kind: text(SHARED), ..newest() }, vec![2]),
        (EventQuery { source: text("s"), ..newest() }, vec![5, 4, 3, 1]),
    ] {
        assert_eq!(list(&node, &query).await, Ok((expected, vec![])), "{query:?}");
    }
    for number in [1, 3, 4, 5] {
        assert_eq!(node.events.get(&format!("evt-{number}")).await.unwrap(), Some(event(TURN_ENDED, "s", number)));
    }
    assert_eq!(node.events.get("evt-9").await.unwrap(), None);
    assert_eq!(node.log().await, [1]);
}

#[tokio::test(start_paused = true)]
async fn listing_without_a_keeper_s_answer_is_unknown_or_names_the_gap() {
    let fleet = Fleet::new();
    let (mut one, node) = (fleet.node("d1", true).await, fleet.node("s", false).await);
    node.record(TURN_ENDED, 1).await;
    fleet.env.sleep(SETTLED).await;
    one.running = None;
    let unknown = |why: &str| Err(format!("this node keeps no event log, and {why}"));
    assert_eq!(list(&node, &newest()).await, unknown("node d1 did not answer within 5 s"));
    assert!(node.events.get("evt-1").await.is_err());

    one.crash().await;
    let away = "node d1 keeps events of this node, and does not serve them now";
    assert_eq!(list(&node, &newest()).await, unknown(away));
    let _two = fleet.node("d2", true).await;
    assert_eq!(list(&node, &newest()).await, Ok((vec![], vec![away.to_owned()])));
    assert!(node.events.get("evt-1").await.is_err());

    let _without_the_role = fleet.node("d1", false).await;
    assert_eq!(list(&node, &newest()).await, Ok((vec![1], vec![])));
    fleet.store.choose(|_| Fault::DropRequest);
    assert!(list(&node, &newest()).await.unwrap_err().contains("the live nodes are unknown"));
}

#[tokio::test(start_paused = true)]
async fn listing_in_a_fleet_without_data_has_the_events_of_every_live_node() {
    let fleet = Fleet::new();
    let (one, two) = (fleet.node("s1", false).await, fleet.node("s2", false).await);
    one.record(TURN_ENDED, 1).await;
    two.record(SHARED, 2).await;
    assert_eq!(list(&one, &newest()).await, Ok((vec![2, 1], vec!["no live node has the role `data`".to_owned()])));
}

#[tokio::test(start_paused = true)]
async fn listing_in_a_fleet_without_data_names_a_silent_node_or_store_as_a_gap() {
    let fleet = Fleet::new();
    let (node, _silent) = (fleet.node("s1", false).await, fleet.silent("s2", false).await);
    node.record(TURN_ENDED, 1).await;
    let gaps = ["no live node has the role `data`", "node s2 did not answer within 5 s"].map(str::to_owned);
    assert_eq!(list(&node, &newest()).await, Ok((vec![1], gaps.to_vec())));

    fleet.store.choose(|_| Fault::DropRequest);
    let (rows, gaps) = list(&node, &newest()).await.unwrap();
    assert!(rows == [1] && gaps.concat().starts_with("the live nodes are unknown"), "{rows:?} {gaps:?}");
    assert!(node.events.get("evt-2").await.is_err(), "another node may have it");
}

#[tokio::test(start_paused = true)]
async fn listing_names_the_gap_while_no_data_node_has_fetched_what_it_missed() {
    let fleet = Fleet::new();
    let (data, node) = (fleet.node("d1", true).await, fleet.node("s", false).await);
    data.record(SHARED, 1).await;
    data.events.local.set_completeness(Completeness::Behind("it still asks its peers".to_owned()));
    let gap = "no data node has fetched all events that it missed".to_owned();
    assert_eq!(list(&node, &newest()).await, Ok((vec![1], vec![gap])));
}

#[tokio::test(start_paused = true)]
async fn stream_of_a_node_without_data_resumes_over_its_newest_events_or_has_a_gap() {
    let fleet = Fleet::new();
    let (data, node) = (fleet.node("d1", true).await, fleet.node("s", false).await);
    let local = &node.events.local;
    let after = async |cursor| {
        let page = local.events_after(Some(cursor)).await.unwrap();
        let end = page.events.last().map_or(page.start, |(after, _)| *after);
        (page.gap, numbers(&Vec::from_iter(page.events.into_iter().map(|(_, row)| row))), end)
    };
    let start = local.events_after(None).await.unwrap().start;
    node.record(TURN_ENDED, 0).await;
    for number in (1..1000).chain([1]) {
        local.record_event(&event(SHARED, "d1", number)).await.unwrap();
    }
    fleet.env.sleep(SETTLED).await;
    assert_eq!((data.log().await, node.held().await), (vec![0], vec![]), "it passes only its own events on");
    let (gap, seen, end) = after(start).await;
    assert_eq!((gap, seen), (None, Vec::from_iter(0..1000)));

    node.record(TURN_ENDED, 1000).await;
    let (gap, seen, _) = after(start).await;
    assert_eq!((gap, seen), (Some(Gap::NoLog), Vec::from_iter(1..=1000)));
    let (gap, seen, end) = after(end).await;
    assert_eq!((gap, seen), (None, vec![1000]));

    local.note_gap();
    let (gap, seen, end) = after(end).await;
    assert_eq!((gap, seen, after(end).await.0), (Some(Gap::NoLog), vec![], None));
    node.crash().await;
    let node = fleet.node("s", false).await;
    assert_eq!(node.events.local.events_after(Some(end)).await.unwrap().gap, Some(Gap::Unknown));
}
