//! Channels without agents, on a store in memory and a clock that runs only while they wait.

use std::time::Duration;

use coordproto::record::keyed::KeyedRecord;
use engine::store::faulty::Fault;
use jiff::Timestamp;
use nodeproto::company::Company;
use nodeproto::record::outcome::{CallResult, End, Outcome, ToolCall};
use serde_json::json;

use super::repair::STALLED_AFTER;
use super::*;
use crate::applied::Runtime;
use crate::mail::post::{self, Found};
use crate::testing::{self};

const TURN: &str = "00c0ffee00c0ffee";
const ASK: &str = "ask-00c0ffee00c0ffee-1";
const ANSWER: &str = "answer-00c0ffee00c0ffee-1";
/// How long the duty of these tests leaves an idle channel open, and keeps a closed one.
const KEPT: Duration = Duration::from_secs(3600);

type Fleet = testing::Fleet<Asking>;

struct Asking {
    fleet_store: FleetStore,
    company: Company,
}

impl Fleet {
    /// A fleet in which `ada` has asked `bob`.
    async fn new() -> Fleet {
        let fleet = testing::fleet(5);
        let fleet_store = fleet.join("n1").await;
        let company = Company::adopt(&json!({"name": "Acme", "roles": {"ada": {"asks": ["bob"]}, "bob": {}}})).unwrap();
        let fleet = fleet.with_part(Asking { fleet_store, company });
        assert_eq!(fleet.ask("call-1").await, Ok(tool::result("bob", ASK)));
        fleet
    }

    async fn ask(&self, call: &str) -> Result<String, String> {
        let asker = Asker {
            env: &self.env,
            fleet_store: &self.fleet_store,
            company: &self.company,
            seat: "ada",
            deliveries: &[],
            conversation: None,
        };
        asker.ask(TURN, call, r#"{"seat": "bob", "message": "How many?"}"#).await.unwrap()
    }

    async fn waiting(&self, seat: &str, id: &str) -> Option<Delivery> {
        self.fleet_store.inbox().delivery(seat, id).await.unwrap().map(|found| found.record.delivery)
    }

    async fn answer(&self) -> Option<String> {
        self.waiting("ada", ANSWER).await.map(|answer| answer.text)
    }

    async fn repair(&self, current: Option<&Company>) {
        let all = self.fleet_store.channels().aged().await.unwrap();
        repair(&self.env, &self.fleet_store, &all, current, (KEPT, KEPT)).await.unwrap();
    }

    async fn maintain(&self) {
        upkeep::maintain(&self.env, &self.fleet_store, &Runtime::default(), KEPT, KEPT).await.unwrap();
    }

    async fn clear(&self, seat: &str) {
        self.fleet_store.inbox().clear(seat).await.unwrap();
    }

    async fn settle(&self, seat: &str, ask: &Delivery) -> Result<(), Error> {
        self.reply(seat, ask, "seven").await
    }

    async fn reply(&self, seat: &str, ask: &Delivery, reply: &str) -> Result<(), Error> {
        let mut outcome = Outcome::new(End::Done, self.env.wall());
        outcome.reply = Some(reply.to_owned());
        settle(&self.env, &self.fleet_store, seat, ask, Some(&outcome)).await
    }
}

fn no_answer(why: &str) -> Option<String> {
    Some(format!("[No answer to {ASK} comes from bob: {why}.]"))
}

#[tokio::test(start_paused = true)]
async fn only_the_open_channel_of_both_seats_lets_a_message_through() {
    let fleet = Fleet::new().await;
    let ask = fleet.waiting("bob", ASK).await.unwrap();
    let refused = async |seat, ask: &Delivery| refusal(&fleet.fleet_store, seat, ask).await.unwrap();
    let unknown = Delivery { id: format!("ask-{TURN}-2"), ..ask.clone() };
    let posed = Delivery { from: "operator:seat:ada".to_owned(), ..ask.clone() };
    assert_eq!((refused("bob", &ask).await, refused("bob", &unknown).await), (None, Some("it has no channel")));
    assert_eq!(refused("eve", &ask).await, Some("its channel is between other seats"));
    for (seat, delivery) in [("eve", &ask), ("bob", &unknown), ("bob", &posed)] {
        fleet.settle(seat, delivery).await.unwrap();
    }
    let _closed = fleet.fleet_store.channels().close(ASK, fleet.env.wall()).await.unwrap();
    assert_eq!(refused("bob", &ask).await, Some("its channel is closed"));
    fleet.settle("bob", &ask).await.unwrap();
    assert_eq!(fleet.fleet_store.inbox().waiting_count("ada").await, Ok(Some(0)));
}

#[tokio::test(start_paused = true)]
async fn unreadable_channel_is_not_closed_and_its_answer_waits() {
    let fleet = Fleet::new().await;
    let ask = fleet.waiting("bob", ASK).await.unwrap();
    fleet.store.choose(|call| if call.about == ASK { Fault::DropRequest } else { Fault::None });
    assert!(matches!(refusal(&fleet.fleet_store, "bob", &ask).await, Err(Error::Unknown(_))));
    assert!(matches!(fleet.settle("bob", &ask).await, Err(Error::Unknown(_))));
    assert_eq!(fleet.answer().await, None);
    fleet.store.choose(|_| Fault::None);
    fleet.settle("bob", &ask).await.unwrap();
    assert_eq!(fleet.answer().await, Some(format!("[The answer to {ASK}:]\nseven")));
}

#[tokio::test(start_paused = true)]
async fn ask_that_waits_stays_open_until_its_seat_leaves_the_company() {
    let fleet = Fleet::new().await;
    fleet.env.sleep(KEPT / 2).await;
    fleet.maintain().await;
    fleet.repair(Some(&fleet.company)).await;
    assert_eq!(
        (fleet.answer().await, channel(&fleet.fleet_store, ASK).await.unwrap().unwrap().is_open()),
        (None, true)
    );
    fleet.repair(Some(&Company::adopt(&json!({"name": "Acme", "roles": {"ada": {}}})).unwrap())).await;
    assert_eq!(fleet.answer().await, no_answer("the company no longer has this seat"));
    assert!(!channel(&fleet.fleet_store, ASK).await.unwrap().unwrap().is_open());
}

#[tokio::test(start_paused = true)]
async fn idle_ask_is_closed_and_its_asker_told() {
    let fleet = Fleet::new().await;
    fleet.env.sleep(KEPT).await;
    fleet.maintain().await;
    assert_eq!(fleet.answer().await, no_answer("the ask has waited too long"));
    let ask = fleet.waiting("bob", ASK).await.unwrap();
    assert_eq!(refusal(&fleet.fleet_store, "bob", &ask).await, Ok(Some("its channel is closed")));
}

#[tokio::test(start_paused = true)]
async fn stalled_ask_is_ended_and_its_asker_told() {
    let older_release = "a node of an older release ran its turn, and kept no reply";
    for (is_worked, why) in [(false, "the ask is not in its inbox"), (true, older_release)] {
        let fleet = Fleet::new().await;
        if is_worked {
            fleet.fleet_store.ledger().record("bob", ASK, "done", fleet.env.wall()).await.unwrap();
        }
        fleet.clear("bob").await;
        fleet.env.sleep(STALLED_AFTER - Duration::from_secs(1)).await;
        fleet.repair(None).await;
        assert_eq!(fleet.answer().await, None);
        fleet.env.sleep(Duration::from_secs(1)).await;
        fleet.repair(None).await;
        assert_eq!(fleet.answer().await, no_answer(why));
    }
}

#[tokio::test(start_paused = true)]
async fn chain_is_deleted_after_its_last_channel_and_its_last_answer() {
    let fleet = Fleet::new().await;
    let chains = async || {
        fleet.maintain().await;
        fleet.fleet_store.chains().list().await.unwrap().len()
    };
    fleet.settle("bob", &fleet.waiting("bob", ASK).await.unwrap()).await.unwrap();
    fleet.env.sleep(KEPT).await;
    fleet.env.set_forward(KEPT);
    assert_eq!([chains().await, chains().await], [1, 1], "the answer waits");
    assert_eq!(channel(&fleet.fleet_store, ASK).await, Ok(None));
    fleet.clear("ada").await;
    assert_eq!((post::find(&fleet.fleet_store, "ada", ANSWER).await, chains().await), (Ok(Found::Absent), 0));
    assert_eq!(fleet.fleet_store.conversations().open_work().list().await, Ok(vec![]));
}

#[tokio::test(start_paused = true)]
async fn senders_id_is_refused_only_in_a_stored_chain() {
    let fleet = Fleet::new().await;
    for id in [ASK, ANSWER, "answer-00c0ffee00c0ffee-2"] {
        assert!(matches!(check_id(&fleet.fleet_store, id).await, Err(Error::BadArgument(_))), "{id}");
    }
    for id in ["ask-0123456789abcdef-1", "answer-0123456789abcdef-1"] {
        assert_eq!(check_id(&fleet.fleet_store, id).await, Ok(()));
    }
    fleet.store.choose(|_| Fault::DropRequest);
    assert!(matches!(check_id(&fleet.fleet_store, ANSWER).await, Err(Error::Unknown(_))));
    assert_eq!(check_id(&fleet.fleet_store, "ask-1").await, Ok(()), "another form costs no request");
}

#[tokio::test(start_paused = true)]
async fn empty_or_too_large_reply_is_named_and_closes_the_channel() {
    let large = "x".repeat(1 << 20);
    for (reply, why) in [(" \n", "its reply was empty"), (&large, "its reply is too large for a delivery")] {
        let fleet = Fleet::new().await;
        fleet.reply("bob", &fleet.waiting("bob", ASK).await.unwrap(), reply).await.unwrap();
        assert_eq!(fleet.answer().await, no_answer(why));
        assert!(!channel(&fleet.fleet_store, ASK).await.unwrap().unwrap().is_open());
    }
}

#[tokio::test(start_paused = true)]
async fn restored_channel_sends_its_answer_only_if_the_backup_lacks_it() {
    for is_lost in [true, false] {
        let fleet = Fleet::new().await;
        let (ask, began) = (fleet.waiting("bob", ASK).await.unwrap(), fleet.env.wall());
        let mut outcome = Outcome::new(End::Done, began);
        outcome.set_reply("seven".to_owned());
        fleet.fleet_store.outcomes().conclude("bob", ASK, &outcome).await.unwrap();
        fleet.settle("bob", &ask).await.unwrap();
        if !is_lost {
            fleet.fleet_store.outcomes().conclude("ada", ANSWER, &outcome).await.unwrap();
        }
        fleet.clear("ada").await;

        let closed = channel(&fleet.fleet_store, ASK).await.unwrap().unwrap();
        let refused = Channel { messages: 1, ..closed.clone() };
        let foreign = Channel { id: "of-a-library".to_owned(), ..closed.clone() };
        for (kept, began) in [(&closed, began + KEPT * 2), (&refused, began), (&foreign, began)] {
            assert_eq!(restored(&kept.key().unwrap(), kept.encode(), began), kept.encode());
        }
        let key = closed.key().unwrap();
        let open = Channel::decode(&key, &restored(&key, closed.encode(), began + KEPT / 2)).unwrap();
        fleet.fleet_store.channels().put(&open).await.unwrap();
        fleet.env.sleep(STALLED_AFTER).await;
        fleet.repair(None).await;
        assert_eq!(fleet.answer().await, is_lost.then(|| format!("[The answer to {ASK}:]\nseven")));
        assert!(!channel(&fleet.fleet_store, ASK).await.unwrap().unwrap().is_open());
    }
}

#[tokio::test(start_paused = true)]
#[ignore = "slow: stores 200,000 deliveries"]
async fn full_inbox_refuses_an_ask_and_takes_an_answer() {
    let fleet = Fleet::new().await;
    let ask = fleet.waiting("bob", ASK).await.unwrap();
    for nth in 1..nodeproto::record::delivery::RECORDS_MAX {
        let other = Delivery { id: nth.to_string(), text: String::new(), ..ask.clone() };
        fleet.fleet_store.inbox().send("eve", None, &other).await.unwrap();
    }
    // An offer learns of other writers from the revision of its own write. The open work of `ada` is a record too.
    fleet.ask("call-2").await.unwrap();
    let (why, id) = (fleet.ask("call-3").await.unwrap_err(), format!("ask-{TURN}-3"));
    assert_eq!(why, "Nothing was asked: the inbox holds 200002 records, and its limit is 200000.");
    assert_eq!(fleet.waiting("bob", &id).await, None);
    assert!(!channel(&fleet.fleet_store, &id).await.unwrap().unwrap().is_open());
    fleet.settle("bob", &ask).await.unwrap();
    assert_eq!(fleet.answer().await, Some(format!("[The answer to {ASK}:]\nseven")));
}

#[tokio::test(start_paused = true)]
async fn answered_asks_stop_neither_a_new_ask_nor_the_maintenance() {
    let (fleet, at) = (Fleet::new().await, Timestamp::UNIX_EPOCH);
    for nth in 0..=coordproto::listing::KEYS_MAX {
        let channel = Channel::open(&nth.to_string(), "ada", "bob", at).closed(at).unwrap();
        let _created = fleet.fleet_store.channels().create(&channel).await.unwrap();
    }
    assert_eq!(fleet.ask("call-2").await, Ok(tool::result("bob", &format!("ask-{TURN}-2"))));
    fleet.clear("bob").await;
    fleet.env.sleep(STALLED_AFTER).await;
    fleet.maintain().await;
    assert_eq!(fleet.answer().await, no_answer("the ask is not in its inbox"));
}

#[tokio::test(start_paused = true)]
async fn trail_follows_the_calls_of_an_older_outcome_and_ends_at_a_turn_that_was_given_up() {
    let (fleet, call) = (Fleet::new().await, format!("{TURN}-1"));
    fleet.ask(&call).await.unwrap();
    for end in [End::Done, End::DeadLetter, End::Dropped] {
        let mut outcome = Outcome::new(end, fleet.env.wall());
        outcome.add_call(ToolCall::new(call.clone(), tool::NAME, CallResult::Ok));
        fleet.fleet_store.outcomes().conclude("ada", end.name(), &outcome).await.unwrap();
        let open = channel(&fleet.fleet_store, &format!("ask-{TURN}-2")).await.unwrap().unwrap();
        let stands =
            if end == End::Done { Stands::Asked(open.into()) } else { Stands::Ended(end.to_string(), outcome.into()) };
        assert_eq!(Trail::new(&fleet.fleet_store, "ada", end.name(), true).look().await, Ok(stands));
    }
}
