//! Seats and their inboxes on a store in memory, on a clock that runs only while they wait.

mod arrivals;
mod conversations;
mod expiry;
mod ids;
mod lanes;
mod outcomes;
mod retirement;
mod senders;
pub(crate) mod skips;
mod threads;
mod valve;
mod webhooks;

use std::collections::BTreeMap;
use std::path::Path;

use coordproto::company::Company;
use coordproto::record::delivery::{Delivery, Hook};
use coordproto::record::outcome::{self, Outcome};
use coordproto::wait::Reason;
use coordproto::window::Windows;
use engine::slots::budgets::Caps;
use engine::slots::inbox::Offered;
use engine::store::faulty::{Fault, Verb};
use engine::tasks::{self, Task};
use jiff::{SignedDuration, Timestamp};
use serde_json::json;

use super::attempts::FAILURES_MAX;
use super::*;
use crate::control::{self, Author, AuthorKind, Change, Control, Dependencies, Expect};
use crate::duties::{Parts, ingress, maintenance, schedule};
use crate::local::Local;
use crate::mail::post::send;
use crate::runtime::Applied;
use crate::runtime::values::Values;
use crate::seal::Keyring;
use crate::seats::{Block, End};
use crate::testing::{self};
use crate::turn::{Attempt, Stop};

/// The texts of each turn, in their order.
type Turns = Arc<Mutex<Vec<Vec<String>>>>;

type Fleet = testing::Fleet<Worked>;

struct Worked {
    plane: Plane,
    turns: Turns,
    local: Local,
}

/// The reply of an attempt, or why it stopped.
type Attempted = Result<&'static str, Stop>;

/// An agent whose attempts are calls of a function.
struct Scripted<R>(Env, R);

impl<R: Fn(Vec<Delivery>) -> F, F: Future<Output = Attempted>> Agent for Scripted<R> {
    async fn attempt(&self, Attempt { deliveries, pace, .. }: Attempt<'_, '_, '_>) -> Result<Outcome, Stop> {
        // It may have any effect.
        pace.until_marked().await;
        let reply = (self.1)(deliveries.to_vec()).await?;
        let mut outcome = Outcome::new(outcome::End::Done, self.0.wall());
        outcome.set_reply(reply.to_owned());
        Ok(outcome)
    }
}

/// Works a seat with a scripted agent.
fn spawn_seat<F: Future<Output = Attempted> + Send>(
    inboxes: Inboxes,
    seat: Seat,
    run: impl Fn(Vec<Delivery>) -> F + Send + Sync + 'static,
) -> Task<()> {
    let agent = Scripted(inboxes.0.env.clone(), run);
    tasks::spawn(async move { inboxes.work(&seat, &agent).await })
}

fn deferred(why: &str) -> Attempted {
    Err(Stop::Waits(Reason::Outage, why.to_owned()))
}

fn failed(error: &str) -> Attempted {
    Err(Stop::Failed { error: error.to_owned(), is_charged: false })
}

impl Fleet {
    async fn new() -> Fleet {
        let fleet = testing::fleet(3);
        let plane = fleet.plane("n1").await;
        let local = fleet.database(&fleet.env, "n1").await;
        fleet.with_part(Worked { plane, turns: Turns::default(), local })
    }

    async fn send(&self, ids: &[&str]) {
        for id in ids {
            assert_eq!(send(&self.plane, "ada", None, &delivery(id)).await, Ok(true));
        }
    }

    /// Works the seat. `run` decides how a turn with these texts ends. `None`: never.
    fn work(&self, seat: &Seat, run: impl Fn(&[String]) -> Option<Attempted> + Send + Sync + 'static) -> Task<()> {
        self.work_in(self.inboxes(), seat, run)
    }

    fn inboxes(&self) -> Inboxes {
        self.inboxes_with(4)
    }

    fn inboxes_with(&self, max_concurrent: usize) -> Inboxes {
        let waits = Waits::new(self.env.clone());
        Inboxes::new(self.env.clone(), self.plane.clone(), self.runtime.clone(), max_concurrent, waits, self.skips())
    }

    fn skips(&self) -> Skips {
        Skips::new(&self.env, &self.plane, &self.local)
    }

    /// How many turns failed with this first delivery.
    async fn failures(&self, first: &str) -> usize {
        on!(&self.plane, store => store.inbox().failures("ada").await).unwrap().record.with(first)
    }

    fn work_in(
        &self,
        inboxes: Inboxes,
        seat: &Seat,
        run: impl Fn(&[String]) -> Option<Attempted> + Send + Sync + 'static,
    ) -> Task<()> {
        let (seat, turns) = (seat.clone(), self.turns.clone());
        let run = move |deliveries: Vec<Delivery>| {
            let texts: Vec<String> = deliveries.into_iter().map(|delivery| delivery.text).collect();
            turns.lock().push(texts.clone());
            let ended = run(&texts);
            async move {
                match ended {
                    Some(ended) => ended,
                    None => std::future::pending().await,
                }
            }
        };
        spawn_seat(inboxes, seat, run)
    }

    async fn until(&self, what: &str, is_so: impl AsyncFn() -> bool) {
        self.within(Duration::from_secs(3600))
            .every_ms(100)
            .until_or(is_so, || format!("{what}: {:?}", self.turns.lock()))
            .await;
    }

    async fn is_empty(&self) -> bool {
        on!(&self.plane, store => store.inbox().seats_waiting().await).unwrap().is_empty()
    }

    async fn dead_letters(&self) -> Vec<String> {
        let letters = on!(&self.plane, store => store.inbox().dead_letters().await).unwrap();
        letters.into_iter().map(|row| format!("{}: {}", row.record.delivery.id, row.record.error)).collect()
    }
}

fn delivery(id: &str) -> Delivery {
    Delivery { id: id.to_owned(), from: "operator:ada".to_owned(), text: id.to_owned(), at: Timestamp::UNIX_EPOCH }
}

fn done(_: &[String]) -> Option<Attempted> {
    Some(Ok(""))
}

#[tokio::test(start_paused = true)]
async fn seat_waiting_for_a_permit_gets_all_deliveries_in_one_turn() {
    let (fleet, bob, ada) = (Fleet::new().await, Seat::new("bob", 1, []), Seat::new("ada", 2, []));
    let inboxes = fleet.inboxes_with(1);
    assert_eq!(send(&fleet.plane, "bob", None, &delivery("x")).await, Ok(true));
    let _bob = fleet.work_in(inboxes.clone(), &bob, |_| None);
    fleet.until("bob's turn runs", async || !fleet.turns.lock().is_empty()).await;
    let _ada = fleet.work_in(inboxes, &ada, done);
    for id in ["a", "b"] {
        fleet.send(&[id]).await;
        fleet.env.sleep(Duration::from_secs(60)).await;
    }
    assert_eq!(fleet.failures("a").await, 0, "ada's turn has not begun");
    assert_eq!(fleet.turns.lock().len(), 1);
    bob.end(End::Fenced);
    fleet.until("ada's turn runs", async || fleet.turns.lock().len() > 1).await;
    assert_eq!(*fleet.turns.lock(), [vec!["x"], vec!["a", "b"]]);
}

#[tokio::test(start_paused = true)]
async fn deliveries_that_wait_become_one_turn() {
    let fleet = Fleet::new().await;
    fleet.send(&["b", "a", "c"]).await;
    let seat = Seat::new("ada", 1, [Block::Paused]);
    let working = fleet.work(&seat, done);
    fleet.env.sleep(Duration::from_secs(60)).await;
    assert!(fleet.turns.lock().is_empty(), "the seat is paused");
    seat.block(Block::Paused, false);
    fleet.until("they are handled", async || fleet.is_empty().await).await;
    assert_eq!(*fleet.turns.lock(), [["b", "a", "c"]]);

    let sent = fleet.env.now();
    fleet.send(&["d"]).await;
    fleet.until("the next is handled", async || fleet.is_empty().await).await;
    assert!(fleet.env.now().since(sent) < Duration::from_secs(1), "it was announced");
    // A late copy of a request brings back what was handled.
    fleet.send(&["a"]).await;
    fleet.until("it is removed", async || fleet.is_empty().await).await;
    assert_eq!(fleet.turns.lock()[1..], [["d"]]);
    seat.end(End::Voluntary);
    working.join().await;
}

#[tokio::test(start_paused = true)]
async fn delivery_that_was_not_announced_is_found() {
    let fleet = Fleet::new().await;
    let (inboxes, seat) = (fleet.inboxes(), Seat::new("ada", 1, []));
    let _working = fleet.work_in(inboxes.clone(), &seat, done);
    let _polling = tasks::spawn(async move { inboxes.run(&Notify::new()).await });
    fleet.env.sleep(Duration::from_secs(10)).await;
    on!(&fleet.plane, store => store.inbox().send("ada", None, &delivery("a")).await).unwrap();
    let sent = fleet.env.now();
    fleet.until("it is found", async || fleet.is_empty().await).await;
    assert!(fleet.env.now().since(sent) <= ASK_AFTER.1 + Duration::from_secs(1));
    assert_eq!(*fleet.turns.lock(), [["a"]]);
}

#[tokio::test(start_paused = true)]
async fn seat_that_moves_during_a_turn_loses_no_delivery() {
    let fleet = Fleet::new().await;
    fleet.send(&["a", "b"]).await;
    let seat = Seat::new("ada", 1, []);
    let working = fleet.work(&seat, |_| None);
    fleet.until("a turn runs", async || !fleet.turns.lock().is_empty()).await;
    seat.end(End::Voluntary);
    fleet.env.sleep(Duration::from_secs(60)).await;
    assert!(!working.is_finished(), "the turn may end in its own time");
    seat.end(End::Fenced);
    working.join().await;

    let mut next = fleet;
    next.plane = next.plane("n2").await;
    let _working = next.work(&Seat::new("ada", 2, []), done);
    next.until("they are handled", async || next.is_empty().await).await;
    assert_eq!(next.turns.lock()[1..].concat(), ["a", "b"]);
    assert_eq!(next.turns.lock()[0], ["a", "b"]);
}

#[tokio::test(start_paused = true)]
async fn deferred_turn_is_not_counted_as_failure() {
    let fleet = Fleet::new().await;
    fleet.send(&["a"]).await;
    let asked = fleet.turns.clone();
    let _working = fleet.work(&Seat::new("ada", 1, []), move |texts| match asked.lock().len() {
        ..=40 => Some(deferred("no provider answers")),
        _ => done(texts),
    });
    fleet.until("40 are deferred", async || fleet.turns.lock().len() == 40).await;
    fleet.env.sleep(Duration::from_millis(100)).await;
    assert_eq!(fleet.failures("a").await, 0);
    fleet.until("it is handled", async || fleet.is_empty().await).await;
    assert_eq!(fleet.dead_letters().await, [""; 0]);
    assert_eq!(fleet.turns.lock().len(), 41);
}

#[tokio::test(start_paused = true)]
async fn turn_that_an_outage_cut_off_is_not_counted_as_failure() {
    let fleet = Fleet::new().await;
    fleet.send(&["a"]).await;
    let seat = Seat::new("ada", 1, []);
    let working = fleet.work(&seat, |_| None);
    fleet.until("a turn runs", async || !fleet.turns.lock().is_empty()).await;
    assert_eq!(fleet.failures("a").await, 1, "its process may die");
    fleet.store.choose(|_| Fault::DropRequest);
    seat.end(End::Fenced);
    working.join().await;
    fleet.env.sleep(Duration::from_secs(120)).await;
    fleet.store.choose(|_| Fault::None);
    fleet.until("it is taken back", async || fleet.failures("a").await == 0).await;
}

#[tokio::test(start_paused = true)]
async fn seat_without_budget_waits_for_a_higher_ceiling_or_the_next_window() {
    let fleet = Fleet::new().await;
    let budget = |day: u64| company(&json!({"name": "acme", "roles": {"ada": {"budget": {"day": day}}}}));
    fleet.runtime.publish(budget(5));
    let applied = fleet.runtime.current().unwrap();
    let windows = Windows::at(fleet.env.wall(), &applied.company.time_zone).unwrap();
    let caps = Caps { org: applied.company.budget, seat: applied.company.roles["ada"].budget };
    on!(&fleet.plane, store => store.budgets().post_charge("ada", 9, &windows).await.map(drop)).unwrap();
    let refused = on!(&fleet.plane, store => store.budgets().refuse("ada", &windows, &caps, fleet.env.wall()).await);
    let refused = refused.unwrap().expect("it is spent");
    fleet.send(&["a"]).await;
    let asked = fleet.turns.clone();
    let _working = fleet.work(&Seat::new("ada", 1, []), move |texts| match asked.lock().len() {
        1 | 3 | 5 => Some(Err(Stop::NoBudget(Box::new(refused.clone())))),
        _ => done(texts),
    });
    let hours = Duration::from_secs(5 * 3600);
    fleet.env.sleep(hours).await;
    fleet.runtime.publish(budget(9));
    fleet.env.sleep(hours).await;
    assert_eq!(fleet.turns.lock().len(), 1, "9 tokens leave no room");
    assert_eq!(fleet.failures("a").await, 0);
    fleet.runtime.publish(budget(10));
    fleet.until("it tries again", async || fleet.is_empty().await).await;
    fleet.runtime.publish(budget(5));
    fleet.send(&["b"]).await;
    fleet.env.sleep(hours).await;
    assert_eq!(fleet.turns.lock().len(), 3);
    let moved = json!({"name": "acme", "time_zone": "Pacific/Kiritimati", "roles": {"ada": {"budget": {"day": 5}}}});
    fleet.runtime.publish(company(&moved));
    fleet.until("another time zone ends the wait", async || fleet.is_empty().await).await;
    fleet.runtime.publish(budget(5));
    fleet.send(&["c"]).await;
    fleet.env.sleep(hours / 5).await;
    assert_eq!(fleet.turns.lock().len(), 5);
    fleet.env.set_forward(Duration::from_secs(24 * 3600));
    fleet.until("the next day has room", async || fleet.is_empty().await).await;
}

#[tokio::test(start_paused = true)]
async fn delivery_that_always_fails_is_given_up_and_the_others_run() {
    let fleet = Fleet::new().await;
    fleet.send(&["a", "b", "poison", "c"]).await;
    let _working = fleet.work(&Seat::new("ada", 1, []), |texts| match texts.iter().any(|text| text == "poison") {
        true => Some(failed("it is poisonous")),
        false => done(texts),
    });
    fleet.until("the inbox is empty", async || fleet.is_empty().await).await;
    assert_eq!(fleet.dead_letters().await, ["poison: it is poisonous"]);
    let turns = std::mem::take(&mut *fleet.turns.lock());
    assert_eq!(turns[..3], [vec!["a", "b", "poison", "c"], vec!["a"], vec!["b"]]);
    assert!(turns[3..28].iter().all(|turn| *turn == ["poison"]), "{turns:?}");
    assert_eq!(turns[28..], [["c"]]);

    assert_eq!(replay(&fleet.plane, "ada", "poison").await, Ok(true));
    fleet.until("it failed again", async || !fleet.dead_letters().await.is_empty()).await;
    assert_eq!(fleet.turns.lock().len(), 25);
}

/// The first turn of each process kills it.
#[tokio::test(start_paused = true)]
async fn delivery_that_kills_its_process_is_given_up() {
    let fleet = Fleet::new().await;
    fleet.send(&["a", "b"]).await;
    for killed in 1..=FAILURES_MAX {
        let working = fleet.work(&Seat::new("ada", 1, []), |_| None);
        fleet.until("a turn runs", async || fleet.turns.lock().len() == killed).await;
        drop(working);
    }
    let _working = fleet.work(&Seat::new("ada", 1, []), done);
    fleet.until("the inbox is empty", async || fleet.is_empty().await).await;
    assert_eq!(fleet.dead_letters().await, ["a: the node ended during the turn"]);
    assert_eq!(fleet.turns.lock()[FAILURES_MAX..], [["b"]]);
}

#[tokio::test(start_paused = true)]
async fn turn_that_cannot_be_recorded_does_not_run_again() {
    let fleet = Fleet::new().await;
    fleet.send(&["a"]).await;
    let store = fleet.store.clone();
    let seat = Seat::new("ada", 1, []);
    let working = fleet.work(&seat, move |texts| {
        store.choose(|call| if call.verb == Verb::Put { Fault::DropRequest } else { Fault::None });
        done(texts)
    });
    fleet.env.sleep(Duration::from_secs(120)).await;
    seat.end(End::Voluntary);
    fleet.env.sleep(Duration::from_secs(60)).await;
    assert!(!fleet.is_empty().await && !working.is_finished());
    fleet.store.choose(|_| Fault::None);
    working.join().await;
    assert!(fleet.is_empty().await);
    assert_eq!(*fleet.turns.lock(), [["a"]]);
}

#[tokio::test(start_paused = true)]
async fn turn_whose_seat_is_lost_before_it_is_recorded_does_not_run_again() {
    let fleet = Fleet::new().await;
    fleet.send(&["a"]).await;
    let (store, seat) = (fleet.store.clone(), Seat::new("ada", 1, []));
    let working = fleet.work(&seat, move |texts| {
        store.choose(|call| if call.verb == Verb::Put { Fault::DropRequest } else { Fault::None });
        done(texts)
    });
    fleet.env.sleep(Duration::from_secs(60)).await;
    seat.end(End::Fenced);
    working.join().await;
    fleet.store.choose(|_| Fault::None);
    fleet.until("it is handled", async || fleet.is_empty().await).await;
    assert_eq!(*fleet.turns.lock(), [["a"]]);
}

/// The control plane of another node, which applies nothing.
async fn control(fleet: &Fleet, name: &str, dir: &Path, runtime: &Runtime) -> Control {
    let env = fleet.env.clone();
    let local = Local::open(&dir.join(name), env.clone()).await.unwrap();
    let (plane, runtime) = (fleet.plane(name).await, runtime.clone());
    let deps = Dependencies { env, plane, local, keyring: Keyring::default(), runtime };
    control::new(deps, control::Options::new(name)).1
}

/// Runs the duty that verifies webhooks.
async fn verify_webhooks(control: &Control) {
    let (parts, _runs) = Parts::of(control);
    ingress::run(&parts).await;
}

/// Stores a webhook as intake does, with the id and the time that it has.
async fn receive(plane: &Plane, hook: &Hook) {
    let offered = on!(plane, store => store.inbox().offer_webhook(hook, 0).await);
    assert!(matches!(offered, Ok(Offered::Stored(Some(_)))), "{offered:?}");
    announce(plane, HOOKS, None).await;
}

/// A company as it was applied at the start of the epoch.
fn company(document: &serde_json::Value) -> Arc<Applied> {
    Arc::new(Applied {
        epoch: 1,
        revision: "cfg-1".to_owned(),
        activated_at: Timestamp::UNIX_EPOCH,
        company: Company::adopt(document).unwrap(),
        values: Values::new(BTreeMap::new(), Arc::new(|_| None)),
    })
}

/// Activates a company. Returns its epoch.
async fn activate(control: &Control, document: &serde_json::Value) -> u64 {
    let change = Change {
        document: document.clone(),
        summary: String::new(),
        author: Author { name: "grace".to_owned(), kind: AuthorKind::Operator },
        source: "api",
        expect: Expect::Any,
        confirm_within: None,
        again: true,
        known: false,
    };
    control.activate(change).await.unwrap().epoch
}

/// Lets the node serve a company as the one of an epoch.
fn publish(control: &Control, document: &serde_json::Value, epoch: u64) {
    let applied = Arc::into_inner(company(document)).unwrap();
    control.deps().runtime.publish(Arc::new(Applied { epoch, ..applied }));
}

async fn apply(control: &Control, document: &serde_json::Value) {
    publish(control, document, activate(control, document).await);
}

/// A company whose webhooks have these secrets.
fn shop(secret: &str, previous: Option<&str>, until: Timestamp) -> serde_json::Value {
    let mut shop = json!({"seat": "ada", "signing_secret": secret});
    if let Some(previous) = previous {
        shop["previous_signing_secret"] = json!({"secret": previous, "until": until});
    }
    json!({"name": "acme", "integrations": {"shop": shop}, "roles": {"ada": {}}})
}

fn hook(n: usize, sender_id: &str, secret: &str) -> Hook {
    let body = format!("{{\"order\": \"{sender_id}\"}}");
    Hook {
        integration: "shop".to_owned(),
        id: format!("hook-{n}-1k"),
        sender_id: Some(sender_id.to_owned()),
        signature: Some(signature::sign(secret, &body)),
        body,
        ..Hook::default()
    }
}

#[tokio::test(start_paused = true)]
async fn webhooks_signed_before_a_rotation_are_handled_and_forged_ones_are_not() {
    let (fleet, dir) = (Fleet::new().await, tempfile::tempdir().unwrap());
    let control = control(&fleet, "n1", dir.path(), &Runtime::default()).await;

    for n in 0..100 {
        receive(&fleet.plane, &hook(n, &format!("o{n}"), "old")).await;
    }
    for (n, sender_id, secret) in [(100, "o7", "old"), (101, "o101", "new"), (102, "forged", "older")] {
        receive(&fleet.plane, &hook(n, sender_id, secret)).await;
    }
    let until = Timestamp::UNIX_EPOCH + SignedDuration::from_secs(1);
    apply(&control, &shop("new", Some("old"), until)).await;
    let verifying = control.clone();
    let _verifying = tasks::spawn(async move { verify_webhooks(&verifying).await });
    let _working = fleet.work(&Seat::new("ada", 1, []), done);
    let handled = || fleet.turns.lock().concat();
    fleet.until("they are handled", async || handled().len() >= 101).await;
    fleet.env.sleep(Duration::from_secs(60)).await;
    let want: Vec<String> = (0..100).chain([101]).map(|n| format!("{{\"order\": \"o{n}\"}}")).collect();
    assert_eq!(handled(), want, "in their order, and each once");

    // The old secret has ended.
    apply(&control, &shop("new", Some("old"), Timestamp::UNIX_EPOCH)).await;
    for (n, secret) in [(103, "old"), (104, "new")] {
        receive(&fleet.plane, &hook(n, &format!("o{n}"), secret)).await;
    }
    fleet.until("the next is handled", async || handled().len() == 102).await;
    assert!(handled()[101].contains("o104"));
    let left = on!(&fleet.plane, store => store.inbox().hooks(0, 9).await).unwrap();
    assert!(left.is_empty(), "{left:?}");
}

#[tokio::test(start_paused = true)]
async fn webhooks_of_a_newer_company_wait_for_it_and_delay_no_others() {
    let (fleet, dir) = (Fleet::new().await, tempfile::tempdir().unwrap());
    let control = control(&fleet, "n1", dir.path(), &Runtime::default()).await;
    apply(&control, &shop("old", None, Timestamp::UNIX_EPOCH)).await;
    let newer = shop("new", None, Timestamp::UNIX_EPOCH);
    let epoch = activate(&control, &newer).await;
    for n in 0..250 {
        receive(&fleet.plane, &hook(n, &format!("o{n}"), "new")).await;
    }
    receive(&fleet.plane, &hook(250, "o250", "old")).await;
    let verifying = control.clone();
    let _verifying = tasks::spawn(async move { verify_webhooks(&verifying).await });
    let _working = fleet.work(&Seat::new("ada", 1, []), done);
    let handled = || fleet.turns.lock().concat();
    fleet.until("the last is handled", async || !handled().is_empty()).await;
    fleet.env.sleep(Duration::from_secs(60)).await;
    assert_eq!(handled(), ["{\"order\": \"o250\"}"]);
    publish(&control, &newer, epoch);
    fleet.until("the others are handled", async || handled().len() == 251).await;
}

/// Sets the wall clock to a time of the next day.
fn set_clock(env: &Env, hour: i8, minute: i8) {
    let now = env.wall().in_tz("UTC").unwrap();
    let then = now.date().tomorrow().unwrap().at(hour, minute, 0, 0).in_tz("UTC").unwrap();
    env.set_forward(Duration::try_from(now.duration_until(&then)).unwrap());
}

#[tokio::test(start_paused = true)]
async fn schedule_after_downtime_sends_only_the_latest_message() {
    let (fleet, dir, runtime) = (Fleet::new().await, tempfile::tempdir().unwrap(), Runtime::default());
    let schedules =
        json!({"noon": {"cron": "0 12 * * *", "message": "lunch"}, "never": {"cron": "0 0 30 2 *", "message": "x"}});
    let document = json!({"name": "acme", "roles": {"ada": {"schedules": schedules}}});
    set_clock(&fleet.env, 11, 50);
    let new = Arc::into_inner(company(&document)).unwrap();
    runtime.publish(Arc::new(Applied { activated_at: fleet.env.wall(), ..new }));
    let mut sending = Vec::new();
    for name in ["n2", "n3"] {
        let control = control(&fleet, name, dir.path(), &runtime).await;
        sending.push(tasks::spawn(async move {
            let (parts, _runs) = Parts::of(&control);
            schedule::run(&parts).await;
        }));
    }
    let _working = fleet.work(&Seat::new("ada", 1, []), done);
    let sent = || fleet.turns.lock().concat();
    let minute = Duration::from_secs(60);
    fleet.env.sleep(minute).await;
    assert_eq!(sent(), [""; 0], "the schedule is newer than its last time");

    fleet.env.set_forward(11 * minute);
    fleet.until("it is sent", async || !sent().is_empty()).await;
    fleet.env.sleep(5 * minute).await;
    assert_eq!(sent(), ["lunch"]);

    // No node looked for three days.
    fleet.env.set_forward(3 * 24 * 60 * minute);
    fleet.until("it is sent again", async || sent().len() > 1).await;
    // Another node takes over.
    drop(sending.remove(0));
    fleet.env.sleep(5 * minute).await;
    assert_eq!(sent(), ["lunch", "lunch"]);
}

#[tokio::test(start_paused = true)]
async fn inbox_of_a_seat_that_left_is_deleted_after_a_week() {
    let (fleet, dir) = (Fleet::new().await, tempfile::tempdir().unwrap());
    let control = control(&fleet, "n1", dir.path(), &fleet.runtime).await;
    fleet.send(&["a", "b"]).await;
    let first = on!(&fleet.plane, store => store.inbox().waiting("ada", 1).await).unwrap().remove(0);
    on!(&fleet.plane, store => store.inbox().give_up(&first, &Outcome::dead_letter("x", Timestamp::UNIX_EPOCH), None).await).unwrap();
    assert_eq!(send(&fleet.plane, "bob", None, &delivery("c")).await, Ok(true));

    let company = |roles: serde_json::Value| json!({"name": "acme", "roles": roles});
    let week = Duration::from_secs(7 * 24 * 3600);
    let known =
        async || on!(&fleet.plane, store => store.inbox().seats_known().await).unwrap().into_iter().collect::<Vec<_>>();
    let noted = async || on!(&fleet.plane, store => store.mailboxes().list().await).unwrap().len();
    let epoch = activate(&control, &company(json!({"bob": {}}))).await;
    publish(&control, &company(json!({"bob": {}})), epoch - 1);
    maintenance::tick(&Parts::of(&control).0).await;
    assert_eq!(noted().await, 0, "the node has an older company");
    apply(&control, &company(json!({"bob": {}}))).await;
    maintenance::tick(&Parts::of(&control).0).await;
    assert_eq!(noted().await, 1);
    apply(&control, &company(json!({"ada": {}, "bob": {}}))).await;
    maintenance::tick(&Parts::of(&control).0).await;
    assert_eq!(noted().await, 0, "the seat is back");

    apply(&control, &company(json!({"bob": {}}))).await;
    maintenance::tick(&Parts::of(&control).0).await;
    maintenance::tick(&Parts::of(&control).0).await;
    assert_eq!(known().await, ["ada", "bob"]);
    fleet.env.set_forward(week);
    maintenance::tick(&Parts::of(&control).0).await;
    assert_eq!(known().await, ["ada", "bob"], "a later pass has to find it missing, too");
    maintenance::tick(&Parts::of(&control).0).await;
    assert_eq!((known().await, noted().await), (vec!["bob".to_owned()], 0));
}

#[tokio::test(start_paused = true)]
async fn idle_channels_are_closed_and_old_ones_deleted() {
    let fleet = Fleet::new().await;
    let channel = |id| coordproto::record::channel::Channel::open(id, "ada", "bob", Timestamp::UNIX_EPOCH);
    let open = async || {
        let all = on!(&fleet.plane, store => store.channels().list().await).unwrap();
        all.into_iter().map(|row| (row.record.id.clone(), row.record.is_open())).collect::<Vec<_>>()
    };
    let (idle, kept) = (Duration::from_secs(30), Duration::from_secs(60));
    let tend = async || maintenance::channels(&fleet.plane, fleet.env.wall(), idle, kept).await.unwrap();
    on!(&fleet.plane, store => store.channels().create(&channel("idle")).await.map(drop)).unwrap();
    fleet.env.sleep(idle).await;
    on!(&fleet.plane, store => store.channels().create(&channel("new")).await.map(drop)).unwrap();
    tend().await;
    assert_eq!(open().await, [("idle".to_owned(), false), ("new".to_owned(), true)]);
    fleet.env.sleep(kept).await;
    on!(&fleet.plane, store => store.channels().count_message("new").await.map(drop)).unwrap();
    tend().await;
    assert_eq!(open().await, [("new".to_owned(), true)]);
}
