//! An interrupted turn runs no tool call twice.

use std::sync::atomic::{AtomicBool, Ordering};

use engine::store::faulty::BucketVerb;
use nodeproto::record::outcome::{CallResult, End};
use parking_lot::Mutex;

use super::held::{has_result, results};
use super::*;
use crate::{inbox, seats};

/// A model that calls one tool, and then repeats its result.
pub(super) async fn calling(tool: &'static str, arguments: Value) -> Provider {
    Provider::start(move |request| match has_result(request) {
        true => Reply::Says(request.last().to_owned()),
        false => Reply::Calls(tool, arguments.clone()),
    })
    .await
}

/// A model that calls `send`, and whose second round fails with `status` until the flag is set.
async fn failing_after_a_call(status: u16) -> (Provider, Arc<AtomicBool>) {
    let is_mended = Arc::new(AtomicBool::new(false));
    let flag = is_mended.clone();
    let provider = Provider::start(move |request| match has_result(request) {
        true if flag.load(Ordering::SeqCst) => Reply::Says("done".to_owned()),
        true => Reply::Fails(status, "it broke".to_owned()),
        false if request.last().ends_with("hello") => Reply::Says("hi".to_owned()),
        false => Reply::Calls("mail__send", json!({})),
    });
    (provider.await, is_mended)
}

#[tokio::test]
async fn turn_after_an_outage_goes_on_at_the_next_holder_and_pays_each_round_once() {
    let (fleet, (provider, is_mended)) = (Fleet::new(), failing_after_a_call(503).await);
    let company = fleet.with_mail(&provider.url);
    fleet.send(&["a", "b"]).await;
    let first = fleet.holder(1, &company).await;
    assert!(first.waits_for(&fleet, Reason::Outage).await.why.contains("it broke"));
    first.seat.end(seats::End::Voluntary);
    first.working.join().await;
    fleet.send(&["hello"]).await;

    is_mended.store(true, Ordering::SeqCst);
    let next = fleet.holder(2, &company).await;
    let (outcome, later) = (fleet.outcome("a").await, fleet.outcome("hello").await);
    assert_eq!((outcome.end, outcome.reply.as_deref(), outcome.rounds), (End::Done, Some("done"), Some(2)));
    let mut other = fleet.outcome("b").await;
    other.text_digest.clone_from(&outcome.text_digest);
    assert_eq!((results(&outcome), &other), (vec![("mail__send", CallResult::Ok)], &outcome));
    assert_eq!((later.reply.as_deref(), later.calls.len()), (Some("hi"), 0), "it was not in the journal's turn");
    let [call] = &fleet.calls()[..] else { panic!("{:?}", fleet.calls()) };
    let meta = ["crewlet/call-id", "crewlet/seat", "crewlet/fencing-token"].map(|key| call["_meta"][key].clone());
    assert_eq!(meta, [json!(outcome.calls[0].id), json!("ada"), json!(1)]);
    assert_eq!(outcome.tokens.unwrap() + later.tokens.unwrap(), provider.tokens());
    assert_eq!(next.node.used("ada").await.seat.month.spent, provider.tokens());
    assert_eq!(next.node.events().await[1]["deliveries"], json!(["a", "b"]));
    fleet.until_journal_is_gone().await;
}

#[tokio::test]
async fn refusal_in_round_two_is_a_dead_letter_whose_replay_goes_on() {
    let (fleet, (provider, is_mended)) = (Fleet::new(), failing_after_a_call(400).await);
    fleet.send(&["a", "b"]).await;
    let holder = fleet.holder(1, &fleet.with_mail(&provider.url)).await;
    for id in ["a", "b"] {
        let dead = fleet.outcome(id).await;
        assert_eq!((dead.end, results(&dead)), (End::DeadLetter, vec![("mail__send", CallResult::Ok)]));
        assert!(dead.error.unwrap().contains("it broke"));
    }
    assert_eq!(provider.requests().len(), 5, "two rounds and three tests");
    fleet.send(&["hello"]).await;
    assert_eq!(fleet.outcome("hello").await.end, End::Done);

    is_mended.store(true, Ordering::SeqCst);
    assert_eq!(inbox::replay(&holder.node.fleet_store, "ada", "b").await, Ok(true));
    let outcome = fleet.outcome("b").await;
    assert_eq!((outcome.end, fleet.calls().len(), provider.requests().len()), (End::Done, 1, 7));
    let mut other = fleet.outcome("a").await;
    other.text_digest.clone_from(&outcome.text_digest);
    assert_eq!(other, outcome, "its tool ran for both");
    fleet.until_journal_is_gone().await;
}

#[tokio::test]
async fn turn_after_a_dead_letter_knows_its_call_and_not_the_result() {
    for key in [None, Some("ticket-1")] {
        let (fleet, (provider, _)) = (Fleet::new(), failing_after_a_call(400).await);
        let _holder = fleet.holder(1, &fleet.with_mail(&provider.url)).await;
        fleet.send_in(key, "refund").await;
        assert_eq!(fleet.outcome("refund").await.end, End::DeadLetter);
        fleet.send_in(key, "hello").await;
        assert_eq!(fleet.outcome("hello").await.end, End::Done);
        let prompt = provider.requests().pop().unwrap().body["messages"].to_string();
        let parts = ["refund", "mail__send (it worked)", "you called mail__send", "> sent"];
        assert_eq!(parts.map(|part| prompt.contains(part)), [true, true, key.is_some(), false], "{prompt}");
    }
}

#[tokio::test]
async fn drop_of_the_last_dead_letter_removes_its_journal_and_keeps_its_calls() {
    let (fleet, (provider, _)) = (Fleet::new(), failing_after_a_call(400).await);
    fleet.send(&["a", "b"]).await;
    let holder = fleet.holder(1, &fleet.with_mail(&provider.url)).await;
    fleet.outcome("a").await;
    let fleet_store = &holder.node.fleet_store;
    assert_eq!(inbox::discard(&fleet.env, fleet_store, "ada", "b", "grace").await, Ok(true));
    assert_eq!(fleet.entries().await, 2);
    assert_eq!(inbox::discard(&fleet.env, fleet_store, "ada", "a", "grace").await, Ok(true));
    let dropped = fleet.outcome("a").await;
    assert_eq!((dropped.end, results(&dropped)), (End::Dropped, vec![("mail__send", CallResult::Ok)]));
    assert_eq!(fleet.entries().await, 0);
}

#[tokio::test]
async fn call_that_a_death_cut_off_is_unknown_and_does_not_run_again() {
    let (fleet, provider) = (Fleet::new(), calling("mail__send", json!({"hang": true})).await);
    let company = fleet.with_mail(&provider.url);
    fleet.hang(true);
    fleet.send(&["a"]).await;
    let first = fleet.holder(1, &company).await;
    fleet.until("the call runs", || fleet.calls().len() == 1).await;
    drop(first);
    let _next = fleet.holder(2, &company).await;
    let outcome = fleet.outcome("a").await;
    assert_eq!((outcome.end, results(&outcome)), (End::Done, vec![("mail__send", CallResult::Unknown)]));
    assert!(outcome.reply.unwrap().starts_with("The outcome of this call is unknown."), "the model read it");
    assert_eq!((fleet.calls().len(), provider.requests().len()), (1, 2));
}

#[tokio::test]
async fn read_only_call_that_a_drain_cut_off_runs_again_with_its_id_and_the_new_token() {
    let (fleet, provider) = (Fleet::new(), calling("mail__look", json!({"hang": true})).await);
    let company = fleet.with_mail(&provider.url);
    fleet.hang(true);
    fleet.send(&["a"]).await;
    // A drain is no death, however often it cuts a call off.
    for token in 1..=3 {
        let holder = fleet.holder(token, &company).await;
        fleet.until("the call runs", || fleet.calls().len() as u64 == token).await;
        holder.seat.end(seats::End::Fenced);
        holder.working.join().await;
    }
    fleet.hang(false);
    let _last = fleet.holder(4, &company).await;
    let outcome = fleet.outcome("a").await;
    assert_eq!((results(&outcome), provider.requests().len()), (vec![("mail__look", CallResult::Ok)], 2));
    for (call, token) in fleet.calls().iter().zip(1..) {
        assert_eq!(call["_meta"]["crewlet/call-id"], *outcome.calls[0].id);
        assert_eq!(call["_meta"]["crewlet/fencing-token"], token);
    }
    assert_eq!(fleet.calls().len(), 4);
}

#[tokio::test]
async fn tool_that_ends_its_node_ends_no_third_one() {
    // The model tries again after an unknown outcome.
    let provider = Provider::start(|_| Reply::Calls("mail__send", json!({"hang": true}))).await;
    let fleet = Fleet::new();
    let company = fleet.with_mail(&provider.url);
    fleet.hang(true);
    fleet.send(&["a"]).await;
    for token in 1..=2 {
        let _dies = fleet.holder(token, &company).await;
        fleet.until("the call runs", || fleet.calls().len() as u64 == token).await;
    }
    let _third = fleet.holder(3, &company).await;
    let dead = fleet.outcome("a").await;
    assert_eq!((dead.end, results(&dead)), (End::DeadLetter, vec![("mail__send", CallResult::Unknown); 2]));
    assert_eq!((&*dead.error.unwrap(), fleet.calls().len()), ("2 nodes ended during the tool calls of this turn", 2));
}

#[tokio::test]
async fn turn_that_a_budget_stopped_goes_on_when_there_is_room() {
    // The first round costs 101 tokens. It is above the ceiling, or takes the last of it.
    for (ceiling, calls) in [(100, 0), (101, 1)] {
        let (fleet, provider) = (Fleet::new(), calling("mail__send", json!({})).await);
        let mut company = fleet.with_mail(&provider.url);
        company["roles"]["ada"]["budget"] = json!({"day": ceiling});
        fleet.send(&["a"]).await;
        let holder = fleet.holder(1, &company).await;
        assert!(holder.waits_for(&fleet, Reason::Budget).await.why.starts_with("the seat's budget is spent until"));
        assert_eq!((fleet.calls().len(), &holder.node.events().await[0]["outcome"]), (calls, &json!("no_budget")));
        company["roles"]["ada"]["budget"] = json!({"day": 1000});
        holder.apply(&company);
        assert_eq!(fleet.outcome("a").await.reply.as_deref(), Some("sent"));
        assert_eq!((fleet.calls().len(), provider.requests().len()), (1, 2));
        assert_eq!(holder.node.used("ada").await.seat.month.spent, provider.tokens());
    }
}

#[tokio::test]
async fn last_answer_in_the_journal_is_neither_asked_nor_remembered_twice() {
    let (fleet, provider) = (Fleet::new(), calling("mail__send", json!({})).await);
    let (company, tries) = (fleet.with_mail(&provider.url), Arc::new(AtomicBool::new(false)));
    fleet.send(&["a"]).await;
    // The process dies before its outcome is stored.
    let (first, tried) = (fleet.node("n0", &company).await, tries.clone());
    crewlet_state::stage::Part::apply(&first.servers, &company_of(&first.runtime)).await.unwrap();
    fleet.store.choose(move |call| {
        let closes = call.about.starts_with("journal.") && call.value.is_some_and(|value| value.ends_with(b"\"}"));
        tried.fetch_or(closes, Ordering::SeqCst);
        if closes { Fault::DropRequest } else { Fault::None }
    });
    let fleet_store = &first.fleet_store;
    let waiting = fleet_store.inbox().delivery("ada", "a").await.unwrap().unwrap().record.delivery;
    let none = fleet_store.inbox().failures("ada").await.unwrap();
    fleet_store.inbox().change_failures(&none, |counts| counts.begin("a", 1)).await.unwrap();
    let (seat, deliveries) = (seat("ada"), [waiting]);
    tokio::select! {
        ended = first.attempt(&seat, None, &deliveries) => panic!("{ended:?}"),
        () = fleet.until("the turn has ended", || tries.load(Ordering::SeqCst)) => {}
    }
    fleet.store.choose(|_| Fault::None);
    let next = fleet.holder(2, &company).await;
    assert_eq!(fleet.outcome("a").await.reply.as_deref(), Some("sent"));
    let past = history::read(&next.node.fleet_store, &next.seat, None).await.unwrap().record.exchanges;
    assert_eq!((fleet.calls().len(), provider.requests().len(), past.len()), (1, 2, 1));
}

#[tokio::test]
async fn turn_without_tools_touches_no_journal() {
    let (fleet, provider) = (Fleet::new(), Provider::start(|_| Reply::Says("yes".to_owned())).await);
    let (company, touched) = (fleet.with_mail(&provider.url), Arc::new(Mutex::new(Vec::new())));
    let noted = touched.clone();
    fleet.store.choose(move |call| {
        if call.verb == BucketVerb::Put || call.about.starts_with("journal.") || call.about.starts_with("entry.") {
            noted.lock().push(call.about.to_owned());
        }
        Fault::None
    });
    for (token, id) in [(1, "a"), (2, "b")] {
        let holder = fleet.holder(token, &company).await;
        fleet.send(&[id]).await;
        assert_eq!(fleet.outcome(id).await.reply.as_deref(), Some("yes"));
        holder.seat.end(seats::End::Voluntary);
        holder.working.join().await;
    }
    let touched = touched.lock();
    assert!(touched.iter().any(|key| key == "failed.ada"), "{touched:?}");
    assert!(!touched.iter().any(|key| key.starts_with("journal.") || key.starts_with("entry.")), "{touched:?}");
}

#[tokio::test]
async fn dead_letter_keeps_its_journal_when_its_node_dies_before_it_ends_the_turn() {
    // The node dies before it removes the first of the two deliveries, or before it writes the head.
    for lost in ["dead.ada.a", "journal.ada"] {
        let (fleet, (provider, is_mended)) = (Fleet::new(), failing_after_a_call(400).await);
        let (company, is_reached) = (fleet.with_mail(&provider.url), Arc::new(AtomicBool::new(false)));
        let (reached, mut gives_up) = (is_reached.clone(), false);
        fleet.store.choose(move |call| {
            gives_up |= call.verb == BucketVerb::Put && call.about.starts_with("dead.");
            let is_lost = gives_up && call.verb == BucketVerb::Put && call.about == lost;
            reached.fetch_or(is_lost, Ordering::SeqCst);
            if is_lost { Fault::DropRequest } else { Fault::None }
        });
        fleet.send(&["a", "b"]).await;
        let first = fleet.holder(1, &company).await;
        fleet.until("it gives them up", || is_reached.load(Ordering::SeqCst)).await;
        drop(first);
        fleet.store.choose(|_| Fault::None);
        is_mended.store(true, Ordering::SeqCst);
        let next = fleet.holder(2, &company).await;
        // A turn with a tool ends the journal that it finds.
        fleet.send(&["c"]).await;
        assert_eq!((fleet.outcome("c").await.end, fleet.calls().len()), (End::Done, 2));
        assert_eq!(inbox::replay(&next.node.fleet_store, "ada", "b").await, Ok(true));
        let outcome = fleet.outcome("b").await;
        assert_eq!((results(&outcome), fleet.calls().len()), (vec![("mail__send", CallResult::Ok)], 2), "{lost}");
    }
}

#[tokio::test]
async fn repeated_id_of_a_dead_letter_calls_no_tool_again() {
    let (fleet, (provider, is_mended)) = (Fleet::new(), failing_after_a_call(400).await);
    fleet.send(&["a"]).await;
    let holder = fleet.holder(1, &fleet.with_mail(&provider.url)).await;
    assert_eq!(fleet.outcome("a").await.end, End::DeadLetter);
    is_mended.store(true, Ordering::SeqCst);
    fleet.send(&["a"]).await;
    assert_eq!((fleet.outcome("a").await.end, fleet.calls().len()), (End::DeadLetter, 1));

    // The repetition still waits when the operator replays the letter.
    holder.seat.block(seats::Block::Paused, true);
    fleet.send(&["a"]).await;
    assert_eq!(inbox::replay(&holder.node.fleet_store, "ada", "a").await, Ok(true));
    holder.seat.block(seats::Block::Paused, false);
    assert_eq!((fleet.outcome("a").await.end, fleet.calls().len()), (End::Done, 1));
    let skipped = inbox::tests::rig::skipped(&holder.node.local).await;
    assert_eq!(Vec::from_iter(skipped.iter().map(|event| &event["reason"])), ["dead_letter"]);
}
