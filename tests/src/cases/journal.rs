//! Journals, outcomes, and the reading of a long inbox.

use std::collections::BTreeSet;

use crewlet_state::slots::inbox::{Backlog, Inbox};
use crewlet_state::slots::outcomes::Outcomes;
use engine::slots::ledger::Ledger;
use engine::store::Store;
use engine::store::faulty::{BucketVerb, Fault};
use futures_util::future::join_all;
use jiff::Timestamp;
use nodeproto::record::delivery::Delivery;
use nodeproto::record::journal::{Entry, Head, Turn};
use nodeproto::record::outcome::{CallResult, End, Outcome};

use crate::Fixture;
use crate::bench::failing_at;

async fn inbox<S: Store>(t: &Fixture<S>) -> Inbox<S> {
    Inbox::open(&t.store, &t.settings()).await.expect("the bucket opens")
}

fn delivery(id: &str, bytes: usize) -> Delivery {
    Delivery { id: id.into(), from: "operator:ada".into(), text: "x".repeat(bytes), at: Timestamp::UNIX_EPOCH }
}

fn called(text: &str) -> Entry {
    Entry::Called { result: CallResult::Ok, text: text.to_owned() }
}

/// Of concurrent writes over one revision of the head, one stands, and every writer learns which.
pub async fn head_has_one_writer_for_each_revision<S: Store>(t: Fixture<S>) {
    let i = inbox(&t).await;
    assert_eq!(i.journal("alpha").await.expect("a definite answer").revision, 0);
    let told = join_all((1..=8).map(async |token| i.set_journal(&Head::new("alpha", token, None), 0).await)).await;
    let stands = i.journal("alpha").await.expect("a definite answer");
    assert!(told.iter().all(|told| told.as_ref() == Ok(&stands)), "{told:?}");
    let next = Head::new("alpha", 9, Some(Turn::new(1, vec!["m".into()])));
    assert_eq!(i.set_journal(&next, stands.revision).await.expect("a definite answer").record, next);
}

/// The first entry at a position stays. The entries of one turn are removed apart from the others.
pub async fn entry_is_created_once_and_removed_with_its_turn<S: Store>(t: Fixture<S>) {
    let i = inbox(&t).await;
    let entries: Vec<Entry> = (0..12).map(|n| called(&n.to_string())).collect();
    for (position, entry) in entries.iter().enumerate() {
        assert_eq!(i.add_entry("alpha", "t1", position, entry).await, Ok(None));
    }
    assert_eq!(i.add_entry("alpha", "t1", 3, &called("late")).await, Ok(Some(called("3"))));
    assert_eq!(i.add_entry("alpha", "t2", 0, &called("other")).await, Ok(None));
    assert_eq!(i.entries("alpha", "t1").await, Ok(entries));
    assert_eq!(i.remove_entries("alpha", "t1").await, Ok(()));
    assert_eq!(i.entries("alpha", "t1").await, Ok(vec![]));
    assert_eq!(i.clear("alpha").await, Ok(1), "the other turn's entry");
}

/// A dead letter keeps its outcome and its turn.
pub async fn dead_letter_takes_its_turn_into_its_replay<S: Store>(t: Fixture<S>) {
    let (i, turn) = (inbox(&t).await, Turn::new(1, vec!["m".into()]));
    assert!(matches!(i.send("alpha", None, &delivery("m", 5)).await, Ok(Some(_))));
    let waiting = i.delivery("alpha", "m").await.expect("a definite answer").expect("it waits");
    let mut outcome = Outcome::new(End::DeadLetter, Timestamp::UNIX_EPOCH);
    (outcome.error, outcome.tokens) = (Some("it broke".into()), Some(7));
    assert_eq!(i.give_up(&waiting, &outcome, Some(&turn)).await, Ok(()));
    let dead = i.dead_letter("alpha", "m").await.expect("a definite answer").expect("it is dead");
    assert_eq!((i.dead_letters().await, i.dead_ids("alpha").await), (Ok(vec![dead.clone()]), Ok(vec!["m".into()])));
    assert_eq!(dead.record.into_outcome(), outcome.of_delivery(None, &waiting.record.delivery));
    assert_eq!(i.replay("alpha", "m").await, Ok(true));
    let again = i.delivery("alpha", "m").await.expect("a definite answer").expect("it waits");
    assert_eq!((again.record.turn.clone(), i.waiting("alpha", 9).await), (Some(turn), Ok(vec![again])));
    assert_eq!(i.dead_ids("alpha").await, Ok(vec![]));
}

/// The first outcome stays, but the reply of a turn replaces a drop.
pub async fn outcome_is_written_once_and_counts_as_worked<S: Store>(t: Fixture<S>) {
    let ledger = Ledger::open(&t.store, &t.settings()).await.expect("the bucket opens");
    let outcomes = Outcomes::open(&t.store, &t.settings()).await.expect("the bucket opens");
    let ended = |end| Outcome::new(end, Timestamp::UNIX_EPOCH);
    assert_eq!(outcomes.outcome("alpha", "m").await, Ok(None));
    for (end, is_stored) in [(End::Dropped, true), (End::Cut, true), (End::Done, false), (End::Dropped, false)] {
        assert_eq!(outcomes.conclude("alpha", "m", &ended(end)).await, Ok(is_stored), "{end}");
    }
    assert_eq!(outcomes.outcome("alpha", "m").await, Ok(Some(ended(End::Cut))));
    assert!(ledger.worked("alpha", &["m"]).await.expect("a definite answer").contains("m"));
}

/// A long inbox is read in its order and within the bytes, also when another process removes a delivery.
pub async fn long_inbox_is_read_in_order_and_within_its_bytes<S: Store>(t: Fixture<S>) {
    let i = inbox(&t).await;
    let mut ids: Vec<String> = (0..20).rev().map(|n| format!("m.{n}")).collect();
    for (nth, id) in ids.iter().enumerate() {
        assert!(matches!(i.send("alpha", None, &delivery(id, if nth == 2 { 5000 } else { 10 })).await, Ok(Some(_))));
    }
    assert_eq!(i.waiting_ids("alpha").await.as_ref(), Ok(&ids));
    let (mut backlog, mut turns) = (Backlog::default(), Vec::new());
    for _ in 0..100 {
        let front = i.front("alpha", &BTreeSet::new(), &mut backlog, 4, 1000).await.expect("a definite answer");
        if turns.is_empty() {
            let dropped = i.delivery("alpha", &ids.remove(10)).await.expect("a definite answer").expect("it waits");
            assert_eq!(i.remove(&dropped).await, Ok(()));
        }
        turns.push(front.deliveries.iter().map(|letter| letter.record.delivery.id.clone()).collect::<Vec<_>>());
        for letter in &front.deliveries {
            assert_eq!(i.remove(letter).await, Ok(()));
            backlog.forget(&letter.record.delivery.id);
        }
        if front.is_all {
            break;
        }
    }
    assert_eq!((turns[0].len(), turns[1].len()), (2, 1), "{turns:?}");
    // A stale replica may still have the removed one.
    assert_eq!(turns.concat().into_iter().filter(|id| id != "m.9").collect::<Vec<_>>(), ids);
}

/// A scan that stops early neither shortens the list of ids nor holds the inbox up.
pub async fn ids_are_complete_after_a_scan_that_stops<S: Store>(t: Fixture<S>) {
    let (i, ids) = (inbox(&t).await, ["c", "b", "a"].map(str::to_owned));
    for id in &ids {
        assert!(matches!(i.send("alpha", None, &delivery(id, 1)).await, Ok(Some(_))));
    }
    let silent = failing_at(&t, BucketVerb::KeyScan, Fault::Silent(1));
    let silent = Inbox::open(&silent, &t.settings()).await.expect("the bucket opens");
    assert_eq!(silent.waiting_ids("alpha").await, Ok(ids.to_vec()));
    let front =
        silent.front("alpha", &BTreeSet::new(), &mut Backlog::default(), 2, 1000).await.expect("a definite answer");
    assert_eq!((&*front.deliveries[0].record.delivery.id, front.is_all), ("c", false));
}
