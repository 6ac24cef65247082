//! What the turn of an answer knows, and how a sender reaches its reply.

use crewlet_state::mail::channels::{Stands, Trail};

use super::asks::{asks, colleagues, handle, says};
use super::held::has_result;
use super::*;

/// `ada` asks `bob` about a refund, and `eve` after his answer.
async fn model() -> Provider {
    Provider::start(|request| match (handle(request), request.last()) {
        ("bob", _) => says("Yes"),
        ("eve", _) => says("Paid"),
        _ if has_result(request) => says("I asked"),
        (_, text) if text.ends_with("Refund order 7") => asks("bob"),
        (_, text) if text.ends_with("\nYes") => asks("eve"),
        (_, text) if text.ends_with("\nPaid") => says("Refunded"),
        _ => says("noted"),
    })
    .await
}

#[tokio::test]
async fn answer_after_22_other_messages_has_its_question_and_its_task() {
    for (key, others) in [(None, 22), (Some("a"), 22), (None, 0)] {
        let (provider, fleet) = (model().await, Fleet::new());
        let company = colleagues(&provider.url);
        let mut nodes = vec![fleet.holding(1, &["ada"], &company).await];
        fleet.send_in(key, "Refund order 7").await;
        let mut outcome = fleet.outcome("Refund order 7").await;
        for (token, seat, needs) in [(2, "bob", &["Refund order 7"][..]), (3, "eve", &["Refund order 7", "Yes"])] {
            for text in (0..others).map(|nth| format!("{seat} {nth}")) {
                fleet.send_in(key, &text).await;
                fleet.outcome(&text).await;
            }
            nodes.push(fleet.holding(token, &[seat], &company).await);
            outcome = fleet.outcome(&outcome.follows[0]).await;
            let request =
                provider.requests().into_iter().find(|it| it.last().starts_with(&format!("From seat:{seat}"))).unwrap();
            let whole = request.body["messages"].to_string();
            assert!(request.last().contains("\n[Your question:]\n> How many?\n[The answer to ask-"), "{whole}");
            assert!(needs.iter().all(|text| whole.matches(text).count() == 1), "{key:?} {others}: {whole}");
        }
        fleet.at_rest(&nodes[0]).await;
        assert_eq!(fleet.join("reader").await.conversations().open_work().list().await, Ok(vec![]));
    }
}

#[tokio::test]
async fn trail_says_whom_the_seat_waits_for_and_ends_at_the_last_reply() {
    let (provider, fleet) = (model().await, Fleet::new());
    let (company, fleet_store, id) = (colleagues(&provider.url), fleet.join("reader").await, "Refund order 7");
    let (mut trail, mut nodes) = (Trail::new(&fleet_store, "ada", id, true), Vec::new());
    assert_eq!(trail.look().await, Ok(Stands::Absent(id.to_owned())));
    fleet.send(&[id]).await;
    assert_eq!(trail.look().await, Ok(Stands::Waiting(id.to_owned())));
    for (token, seat, asked) in [(1, "ada", "bob"), (2, "bob", "eve")] {
        nodes.push(fleet.holding(token, &[seat], &company).await);
        fleet
            .within(SOON)
            .until(asked, async || matches!(trail.look().await, Ok(Stands::Asked(open)) if open.asked == asked))
            .await;
    }
    fleet.at_rest(&fleet.holding(3, &["eve"], &company).await).await;
    for (mut trail, end, reply) in
        [(trail, "-2", "Refunded"), (Trail::new(&fleet_store, "ada", id, false), id, "I asked")]
    {
        let Ok(Stands::Ended(last, outcome)) = trail.look().await else { panic!("it has not ended") };
        assert_eq!((last.ends_with(end), outcome.reply.as_deref()), (true, Some(reply)));
    }
}
