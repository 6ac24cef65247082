//! Two holders of one seat at its journal, and writes whose replies are lost or that land late.

use std::collections::BTreeSet;

use engine::store::faulty::BucketVerb;
use nodeproto::chat::{Answer, Call};
use nodeproto::record::journal::{Entry, Round};
use nodeproto::record::outcome::CallResult;

use super::*;

/// What one holder needs for its journal.
struct Holder(Env, FleetStore, Waits, Seat, SharedHead);

impl Holder {
    async fn new(fleet: &Fleet, token: u64) -> Holder {
        let env = fleet.env.clone();
        Holder(env.clone(), fleet.join("n").await, Waits::new(env), Seat::new("ada", token, []), SharedHead::default())
    }

    fn journal(&mut self) -> TurnJournal<'_> {
        let mut journal = TurnJournal::new(&self.0, &self.1, &self.2, &self.3, &self.4);
        journal.find(&deliveries());
        journal
    }
}

fn answer(text: &str) -> Entry {
    let mut answer = Answer::default();
    (answer.text, answer.calls) = (text.to_owned(), vec![Call::default(), Call::default()]);
    Entry::Round(Round::new(jiff::Timestamp::UNIX_EPOCH, "main", answer, false, Vec::new()))
}

fn called(result: CallResult) -> Entry {
    Entry::Called { result, text: String::new() }
}

fn deliveries() -> [Delivery; 1] {
    [Delivery { id: "a".into(), ..delivery("a") }]
}

async fn open(journal: &mut TurnJournal<'_>) -> Result<(), AttemptStop> {
    journal.open(&deliveries()).await
}

async fn resume(journal: &mut TurnJournal<'_>) {
    journal.read_head().await.unwrap();
    journal.find(&deliveries());
    let turn = journal.turn().unwrap().clone();
    journal.resume(turn).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn earlier_holder_begins_no_call_after_the_next_one_took_the_journal() {
    let fleet = Fleet::new();
    fleet.send(&["a"]).await;
    let (mut old, mut new) = (Holder::new(&fleet, 1).await, Holder::new(&fleet, 2).await);
    let (mut old, mut new) = (old.journal(), new.journal());
    open(&mut old).await.unwrap();
    old.add(answer("old")).await.unwrap();
    old.begin_call().await.unwrap();
    resume(&mut new).await;
    // The result is true, so it counts although it is late.
    old.add(called(CallResult::Ok)).await.unwrap();
    assert!(matches!(old.begin_call().await, Err(AttemptStop::Fenced)));
    assert!(matches!(old.close(1).await, Err(AttemptStop::Fenced)));
    new.add(called(CallResult::Unknown)).await.unwrap();
    assert_eq!(new.entries(), [answer("old"), called(CallResult::Ok)]);
    assert!(!new.turn().unwrap().has_begun(2));
}

#[tokio::test(start_paused = true)]
async fn holder_that_slept_through_the_next_ones_turn_opens_no_journal() {
    let fleet = Fleet::new();
    fleet.send(&["a"]).await;
    let (mut knows, mut knows_not) = (Holder::new(&fleet, 1).await, Holder::new(&fleet, 1).await);
    knows.journal().read_head().await.unwrap();
    let mut new = Holder::new(&fleet, 2).await;
    open(&mut new.journal()).await.unwrap();
    new.journal().close(1).await.unwrap();
    for old in [&mut knows, &mut knows_not] {
        assert!(matches!(open(&mut old.journal()).await, Err(AttemptStop::Fenced)));
    }
}

#[tokio::test(start_paused = true)]
async fn new_holder_yields_to_what_an_earlier_one_did_late() {
    let fleet = Fleet::new();
    fleet.send(&["a"]).await;
    let (mut old, mut knows) = (Holder::new(&fleet, 1).await, Holder::new(&fleet, 2).await);
    knows.journal().read_head().await.unwrap();
    open(&mut old.journal()).await.unwrap();
    for new in [&mut knows, &mut Holder::new(&fleet, 2).await] {
        assert!(matches!(open(&mut new.journal()).await, Err(AttemptStop::Overtaken)));
        assert_eq!(new.journal().turn(), old.journal().turn());
    }

    // The earlier holder ends its turn, too.
    let row = old.1.inbox().delivery("ada", "a").await.unwrap().unwrap();
    old.1.inbox().remove(&row).await.unwrap();
    old.journal().close(1).await.unwrap();
    assert!(matches!(open(&mut Holder::new(&fleet, 3).await.journal()).await, Err(AttemptStop::Overtaken)));
}

#[tokio::test(start_paused = true)]
async fn write_without_an_answer_is_repeated_and_counts_once() {
    for fault in [Fault::DropRequest, Fault::DropReply, Fault::Late(Duration::from_secs(20)), Fault::Refused] {
        let fleet = Fleet::new();
        fleet.send(&["a"]).await;
        let (mut holder, mut next) = (Holder::new(&fleet, 1).await, Holder::new(&fleet, 2).await);
        // The first copy of each write meets the fault.
        let mut seen = BTreeSet::new();
        fleet.store.choose(move |call| {
            match call.verb == BucketVerb::Put && seen.insert(call.value.map(<[u8]>::to_vec)) {
                true => fault,
                false => Fault::None,
            }
        });
        let mut journal = holder.journal();
        open(&mut journal).await.unwrap();
        journal.add(answer("one")).await.unwrap();
        journal.begin_call().await.unwrap();
        journal.add(called(CallResult::Ok)).await.unwrap();
        journal.begin_call().await.unwrap();
        fleet.env.sleep(Duration::from_secs(60)).await;
        let mut next = next.journal();
        resume(&mut next).await;
        let turn = next.turn().unwrap();
        assert_eq!((next.entries(), turn.begun, turn.interrupted), (journal.entries(), Some(2), 1), "{fault:?}");
    }
}
