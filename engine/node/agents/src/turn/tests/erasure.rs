//! The erasure of a conversation with its waiting work and its replies.

use nodeproto::record::outcome::End;

use super::asks::{asks, bob_does, colleagues, says};
use super::*;
use crate::inbox;

impl Fleet {
    /// Erases the conversation `a`. Returns how many deliveries and outcomes that was.
    async fn erase_all(&self) -> (usize, usize) {
        let (fleet_store, key) = (self.join("eraser").await, "a".parse().unwrap());
        let work = Box::pin(inbox::erase_all(&self.env, &fleet_store, &key)).await.unwrap().all.unwrap();
        assert_eq!((work.more, work.unreadable), (false, 0));
        (work.deliveries, work.outcomes)
    }
}

#[tokio::test]
async fn erasure_takes_asks_dead_letters_and_replies_and_no_id_runs_again() {
    let (provider, fleet) = (bob_does(|_| says("seven")).await, Fleet::new());
    let (company, store) = (colleagues(&provider.url), fleet.join("reader").await);
    fleet.send_in(Some("a"), "dead").await;
    let letter = store.inbox().delivery("ada", "dead").await.unwrap().unwrap();
    store.inbox().give_up(&letter, &Outcome::dead_letter("it broke", fleet.env.wall()), None).await.unwrap();
    let _ada = fleet.holding(1, &["ada"], &company).await;
    fleet.send_in(Some("a"), "worked").await;
    fleet.send_in(Some("b"), "other").await;
    fleet.within(SOON).until("ada has asked", async || store.inbox().waiting_count("ada").await == Ok(Some(0))).await;

    assert_eq!([fleet.erase_all().await, fleet.erase_all().await], [(2, 1), (0, 0)]);
    for id in ["dead", "worked"] {
        fleet.send_in(Some("a"), id).await;
        let outcome = fleet.outcome(id).await;
        assert_eq!((outcome.end, outcome.reply), (End::Erased, None));
    }
    let channels = fleet.at_rest(&fleet.holding(2, &["bob"], &company).await).await;
    assert!(channels.iter().all(|channel| !channel.is_open()));
    let histories = store.histories().list().await.unwrap();
    assert_eq!(
        Vec::from_iter(histories.iter().map(|row| row.record.conversation.as_ref().unwrap().as_str())),
        ["b"; 2]
    );
    assert_eq!(store.inbox().dead_letters().await, Ok(vec![]));
    assert_eq!(store.conversations().open_work().list().await, Ok(vec![]));
    assert_eq!(fleet.outcome("other").await.reply.as_deref(), Some("noted"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn turn_that_runs_during_an_erasure_asks_no_seat_and_leaves_no_text() {
    let mut replies = [Reply::Calls("mail__send", json!({})), asks("bob")].into_iter();
    let (fleet, (erasing, erased)) = (Fleet::new(), std::sync::mpsc::channel::<()>());
    let provider = Provider::start(move |request| {
        if held::has_result(request) {
            let _closed = tokio::task::block_in_place(|| erased.recv_timeout(SOON));
        }
        replies.next().unwrap_or_else(|| says("ok"))
    })
    .await;
    let mut company = fleet.with_mail(&provider.url);
    company["roles"]["ada"]["asks"] = json!(["bob"]);
    let _holder = fleet.holder(1, &company).await;
    fleet.send_in(Some("a"), "private").await;
    fleet.within(SOON).until("the tool has answered", async || fleet.entries().await == 2).await;
    assert_eq!((fleet.erase_all().await, fleet.entries().await), ((1, 0), 0));
    drop(erasing);

    fleet.send_in(Some("a"), "later").await;
    assert_eq!((fleet.outcome("later").await.end, fleet.outcome("private").await.end), (End::Done, End::Erased));
    assert!(!provider.requests().pop().unwrap().body.to_string().contains("private"));
    assert_eq!(fleet.join("reader").await.inbox().waiting_count("bob").await, Ok(Some(0)));
    fleet.until_journal_is_gone().await;
}
