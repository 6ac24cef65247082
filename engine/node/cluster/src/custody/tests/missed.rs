//! A data node fetches the events that it missed.

use crewlet_state::database::Completeness;

use super::*;
use crate::custody::missed::PAGES;

async fn gaps(node: &Node) -> Vec<String> {
    node.events.list(&newest()).await.unwrap().gaps
}

#[tokio::test(start_paused = true)]
async fn node_that_missed_more_than_400_events_gets_them_all_and_no_turn() {
    let fleet = Fleet::new();
    let one = fleet.node("d1", true).await;
    let large = |event| Event { payload: json!("x".repeat(BATCH_BYTES_MAX / 3)), ..event };
    one.fill(events(SHARED, "d1", 0..5).into_iter().map(large).collect()).await;
    one.fill([events(TURN_ENDED, "d1", 5000..5900), events(SHARED, "d1", 5..1001)].concat()).await;
    assert_eq!(one.events.local.shared_after(None, BATCH_BYTES_MAX).await.unwrap().events.len(), 2);

    let two = fleet.node("d2", true).await;
    fleet.env.sleep(SETTLED).await;
    assert_eq!((two.log().await, gaps(&two).await), (Vec::from_iter(0..1001), vec![]));
    assert_eq!(two.events.get("evt-4").await.unwrap(), Some(large(event(SHARED, "d1", 4))));
}

#[tokio::test(start_paused = true)]
async fn restarted_node_asks_from_its_cursor_unless_the_peer_has_another_log() {
    let fleet = Fleet::new();
    let one = fleet.node("d1", true).await;
    one.fill(events(SHARED, "d1", 0..900)).await;
    let two = fleet.node("d2", true).await;
    fleet.env.sleep(SETTLED).await;
    two.crash().await;
    one.fill(events(SHARED, "d1", 900..910)).await;

    let mut questions = one.events.fleet_store.broadcast().listen(&subject(PAGES, "d1")).await.unwrap();
    let two = fleet.node("d2", true).await;
    questions.next().await.unwrap();
    assert!(fleet.env.within(fleet.env.now() + SETTLED, questions.next()).await.is_err(), "one page is enough");
    assert_eq!(two.log().await.len(), 910);

    two.crash().await;
    one.crash().await;
    std::fs::remove_file(fleet.dir.path().join("d1")).unwrap();
    let one = fleet.node("d1", true).await;
    one.fill(events(SHARED, "d1", 910..915)).await;
    let two = fleet.node("d2", true).await;
    fleet.env.sleep(SETTLED).await;
    assert_eq!(two.log().await, Vec::from_iter(0..915));
    assert_eq!(one.log().await, Vec::from_iter(0..915), "it was alone at its start");
}

#[tokio::test(start_paused = true)]
async fn log_is_not_complete_while_a_peer_is_silent_and_the_others_are_behind() {
    let fleet = Fleet::new();
    let mut full = fleet.silent("d1", true).await;
    full.fill(events(SHARED, "d1", 0..500)).await;
    let (two, three) = (fleet.node("d2", true).await, fleet.node("d3", true).await);
    fleet.env.sleep(SETTLED).await;
    for node in [&two, &three] {
        assert_eq!(
            gaps(node).await,
            ["this node has not fetched all events that it missed: node d1 did not answer within 5 s"]
        );
    }
    full.start();
    fleet.env.sleep(SETTLED).await;
    for node in [&two, &three] {
        assert_eq!((node.log().await.len(), gaps(node).await), (500, vec![]));
    }
}

#[tokio::test(start_paused = true)]
async fn node_without_data_fetches_nothing_and_sends_no_page() {
    let fleet = Fleet::new();
    let data = fleet.node("d1", true).await;
    data.fill(events(SHARED, "d1", 0..3)).await;
    let node = fleet.node("s", false).await;
    fleet.env.sleep(SETTLED).await;
    assert_eq!(node.held().await, NONE);
    let page = data.events.ask(PAGES, "s", &Question::Missed { cursor: None }, SETTLED).await;
    assert_eq!(page, Err("node s: it lacks the role `data`".to_owned()));
}

#[tokio::test(start_paused = true)]
async fn node_that_was_alone_before_its_presence_looks_again_when_it_is_present() {
    let fleet = Fleet::new();
    let node = fleet.node("d1", true).await;
    let peer = fleet.silent("d2", true).await;
    let answering = peer.events.clone();
    let _asks_nothing = tasks::spawn(async move {
        let page = async |_| {
            let events = events(SHARED, "d2", 0..3).into_iter().map(to_wire).collect();
            Ok(Reply::Page { events, cursor: "the end".to_owned(), has_more: false, is_complete: true })
        };
        answering.answer(PAGES, page).await;
    });
    fleet.env.sleep(SETTLED).await;
    assert_eq!((node.log().await, node.events.local.completeness()), (vec![], Completeness::Alone));
    node.present.send_replace(true);
    fleet.env.sleep(Duration::from_secs(1)).await;
    assert_eq!(
        (node.log().await, node.events.local.completeness()),
        (vec![0, 1, 2], Completeness::Confirmed { losses: 0 })
    );
}

#[tokio::test(start_paused = true)]
async fn listing_has_a_gap_before_the_first_page_arrives() {
    let fleet = Fleet::new();
    let _silent = fleet.silent("d1", true).await;
    let node = fleet.node("d2", true).await;
    fleet.env.sleep(Duration::from_secs(1)).await;
    assert_eq!(gaps(&node).await, ["this node has not fetched all events that it missed: it still asks its peers"]);
}

#[tokio::test(start_paused = true)]
async fn node_that_has_lost_its_connection_has_a_gap_and_confirms_no_peer() {
    let fleet = Fleet::new();
    let (one, two) = (fleet.node("d1", true).await, fleet.node("d2", true).await);
    fleet.env.sleep(SETTLED).await;
    let confirms = async || {
        let page = two.events.ask(PAGES, "d1", &Question::Missed { cursor: None }, SETTLED).await;
        matches!(page.unwrap(), Reply::Page { is_complete: true, .. })
    };
    assert_eq!((confirms().await, gaps(&one).await), (true, vec![]));

    // A store in memory loses no connection, so the stored count changes instead.
    one.events.local.set_completeness(Completeness::Confirmed { losses: 1 });
    assert!(!confirms().await);
    assert!(gaps(&one).await.concat().ends_with("it has lost its connection since it asked its peers"));
}
