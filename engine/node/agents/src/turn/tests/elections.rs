//! Turns while one bucket has no leader or a deposed one, and turns that unrelated deaths interrupt.

use std::sync::atomic::{AtomicUsize, Ordering};

use engine::store::faulty::BucketVerb;
use nodeproto::record::outcome::{CallResult, End};

use super::held::results;
use super::journal::calling;
use super::*;

impl Fleet {
    /// Gives the calls of one kind on a bucket this fault. Returns their number so far.
    fn befall(&self, bucket: &'static str, verb: BucketVerb, fault: Fault) -> impl Fn() -> usize + use<> {
        let hits = Arc::new(AtomicUsize::new(0));
        let counted = hits.clone();
        self.store.choose(move |call| {
            let is_hit = call.bucket.ends_with(bucket) && call.verb == verb;
            counted.fetch_add(is_hit.into(), Ordering::SeqCst);
            if is_hit { fault } else { Fault::None }
        });
        move || hits.load(Ordering::SeqCst)
    }

    async fn until_inbox_is_empty(&self) {
        let store = self.join("reader").await;
        self.within(SOON)
            .until("nothing waits", async || store.inbox().waiting_count("ada").await == Ok(Some(0)))
            .await;
    }

    async fn replies_in_history(&self) -> Vec<String> {
        let history = self.join("reader").await.histories().get(("ada", None)).await.unwrap();
        history.into_iter().flat_map(|row| row.record.exchanges).map(|exchange| exchange.replied).collect()
    }
}

#[tokio::test]
async fn repeated_ids_call_no_tool_again_while_the_ledger_has_no_leader_or_a_deposed_one() {
    for fault in [Fault::DropRequest, Fault::Before] {
        let (fleet, provider) = (Fleet::new(), calling("mail__send", json!({})).await);
        let (company, ids) = (fleet.with_mail(&provider.url), ["a", "b", "c", "d"]);
        fleet.send(&ids).await;
        let first = fleet.holder(1, &company).await;
        fleet.until_inbox_is_empty().await;
        fleet.until_journal_is_gone().await;
        drop(first);

        let reads = fleet.befall("ledger", BucketVerb::Read, fault);
        fleet.send(&ids).await;
        let _next = fleet.holder(2, &company).await;
        if fault == Fault::DropRequest {
            fleet.until("the holder asks again", || reads() > 30).await;
            assert_eq!(provider.requests().len(), 2, "no turn begins during an election");
            fleet.store.choose(|_| Fault::None);
        }
        fleet.until_inbox_is_empty().await;
        assert_eq!((fleet.calls().len(), fleet.replies_in_history().await.len()), (1, 1), "{fault:?}");
    }
}

#[tokio::test]
async fn call_waits_for_a_quorum_of_the_ledger_and_has_the_id_of_its_delivery() {
    let mut ids = Vec::new();
    for (seed, id) in [(1, "a"), (2, "a"), (1, "b")] {
        let (fleet, provider) = (testing::fleet(seed).with_part(Agents), calling("mail__send", json!({})).await);
        let barriers = fleet.befall("ledger", BucketVerb::Put, Fault::DropRequest);
        fleet.send(&[id]).await;
        let _holder = fleet.holder(1, &fleet.with_mail(&provider.url)).await;
        fleet.until("the holder asks again", || barriers() > 2).await;
        assert_eq!(fleet.calls().len(), 0);
        fleet.store.choose(|_| Fault::None);
        ids.push(fleet.outcome(id).await.calls.remove(0).id);
    }
    assert!(ids[0] == ids[1] && ids[0] != ids[2], "{ids:?}");
}

#[tokio::test]
async fn turn_without_a_leader_of_the_histories_ends_after_its_exchange_is_stored_once() {
    for fault in [Fault::DropRequest, Fault::DropReply] {
        let (fleet, provider) = (Fleet::new(), Provider::start(|_| Reply::Says("yes".to_owned())).await);
        let _writes = fleet.befall("histories", BucketVerb::Put, fault);
        fleet.send(&["a"]).await;
        let holder = fleet.holder(1, &company(&provider.url)).await;
        // The holder reads back a write whose reply was lost, and goes on.
        if fault == Fault::DropRequest {
            holder.waits_for(&fleet, Reason::Store).await;
            fleet.store.choose(|_| Fault::None);
        }
        assert_eq!(fleet.outcome("a").await.end, End::Done);
        assert_eq!((fleet.replies_in_history().await, provider.requests().len()), (vec!["yes".to_owned()], 1));
    }
}

#[tokio::test]
async fn turn_that_runs_again_after_a_crash_before_its_outcome_replaces_its_exchange() {
    let mut replies = ["lost", "told", "later"].into_iter();
    let provider = Provider::start(move |_| Reply::Says(replies.next().unwrap().to_owned())).await;
    let (fleet, company) = (Fleet::new(), company(&provider.url));
    // This node stores the history, and no outcome.
    let dies = fleet.node("n1", &company).await;
    crewlet_state::mail::post::send(&dies.fleet_store, "ada", None, &delivery("hello")).await.unwrap();
    assert_eq!(dies.says(&seat("ada"), "hello").await, done("lost"));

    let _next = fleet.holder(2, &company).await;
    assert_eq!(fleet.outcome("d1").await.reply.as_deref(), Some("told"));
    assert_eq!(provider.requests()[1].body["messages"], provider.requests()[0].body["messages"]);
    fleet.send(&["hello"]).await;
    fleet.outcome("hello").await;
    assert_eq!(fleet.replies_in_history().await, ["told", "later"]);
}

#[tokio::test]
async fn deaths_during_calls_give_up_sound_messages_only_at_the_third() {
    use CallResult::{Error, Ok, Unknown};
    for (messages, steps, deaths, end, last) in [
        (18, [1, 2, 3], 2, End::Done, Ok),
        (1, [1, 2, 3], 2, End::Done, Ok),
        (18, [1, 1, 1], 2, End::Done, Error),
        (18, [1, 2, 3], 3, End::DeadLetter, Unknown),
    ] {
        let mut calls = steps.map(|step| Reply::Calls("mail__send", json!({"hang": true, "step": step}))).into_iter();
        let provider = Provider::start(move |_| calls.next().unwrap_or_else(|| Reply::Says("done".to_owned()))).await;
        let (fleet, ids) = (Fleet::new(), Vec::from_iter((0..messages).map(|number| format!("m{number}"))));
        let company = fleet.with_mail(&provider.url);
        fleet.hang(true);
        fleet.send(&Vec::from_iter(ids.iter().map(String::as_str))).await;
        for token in 1..=deaths {
            let _dies = fleet.holder(token, &company).await;
            fleet.until("the call runs", || fleet.calls().len() as u64 == token).await;
        }
        fleet.hang(false);
        let _last = fleet.holder(9, &company).await;
        for id in &ids {
            let outcome = fleet.outcome(id).await;
            assert_eq!(
                (outcome.end, results(&outcome)),
                (end, [Unknown, Unknown, last].map(|it| ("mail__send", it)).into())
            );
        }
        assert_eq!(fleet.calls().len(), if last == Error { 2 } else { 3 });
    }
}
