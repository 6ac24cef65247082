//! The duties that fill and clear the inboxes: webhooks, schedules and the maintenance.

mod conversations;
mod expiry;
mod ids;
mod retirement;
#[path = "../../agents/src/inbox/tests/rig.rs"]
mod rig;
mod senders;
mod threads;
mod webhooks;

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use coordproto::answer::Error;
use crewlet_agents::inbox::*;
use crewlet_agents::seats::{End, Seat};
use crewlet_state::applied::{Applied, Runtime};
use crewlet_state::database::Database;
use crewlet_state::fleet_store::FleetStore;
use crewlet_state::mail::post::{announce, send};
use crewlet_state::seal::Keyring;
use crewlet_state::slots::inbox::Offered;
use engine::env::Env;
use engine::store::faulty::{BucketVerb, Fault};
use engine::tasks;
use jiff::{SignedDuration, Timestamp};
use nodeproto::record::delivery::{Delivery, Hook};
use nodeproto::record::outcome::Outcome;
use serde_json::json;

use self::rig::*;
use crate::control::{self, Author, AuthorKind, Change, Control, Dependencies, Expect};
use crate::duties::{Parts, ingress, maintenance, schedule};

/// The control plane of another node, which applies nothing.
async fn control(fleet: &Fleet, name: &str, dir: &Path, runtime: &Runtime) -> Control {
    let env = fleet.env.clone();
    let local = Database::open(&dir.join(name), env.clone()).await.unwrap();
    let (fleet_store, runtime) = (fleet.join(name).await, runtime.clone());
    let deps = Dependencies { env, fleet_store, local, keyring: Keyring::default(), runtime };
    control::new(deps, control::Options::new(name)).1
}

/// Runs the duty that verifies webhooks.
async fn verify_webhooks(control: &Control) {
    let (parts, _runs) = Parts::of(control);
    ingress::run(&parts).await;
}

/// Stores a webhook as intake does, with the id and the time that it has.
async fn receive(fleet_store: &FleetStore, hook: &Hook) {
    let offered = fleet_store.inbox().offer_webhook(hook, 0).await;
    assert!(matches!(offered, Ok(Offered::Stored(Some(_)))), "{offered:?}");
    announce(fleet_store, HOOKS, None).await;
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
        receive(&fleet.fleet_store, &hook(n, &format!("o{n}"), "old")).await;
    }
    for (n, sender_id, secret) in [(100, "o7", "old"), (101, "o101", "new"), (102, "forged", "older")] {
        receive(&fleet.fleet_store, &hook(n, sender_id, secret)).await;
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
        receive(&fleet.fleet_store, &hook(n, &format!("o{n}"), secret)).await;
    }
    fleet.until("the next is handled", async || handled().len() == 102).await;
    assert!(handled()[101].contains("o104"));
    let left = fleet.fleet_store.inbox().hooks(0, 9).await.unwrap();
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
        receive(&fleet.fleet_store, &hook(n, &format!("o{n}"), "new")).await;
    }
    receive(&fleet.fleet_store, &hook(250, "o250", "old")).await;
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
    let first = fleet.fleet_store.inbox().waiting("ada", 1).await.unwrap().remove(0);
    fleet.fleet_store.inbox().give_up(&first, &Outcome::dead_letter("x", Timestamp::UNIX_EPOCH), None).await.unwrap();
    assert_eq!(send(&fleet.fleet_store, "bob", None, &delivery("c")).await, Ok(true));

    let company = |roles: serde_json::Value| json!({"name": "acme", "roles": roles});
    let week = Duration::from_secs(7 * 24 * 3600);
    let known = async || fleet.fleet_store.inbox().seats_known().await.unwrap().into_iter().collect::<Vec<_>>();
    let noted = async || fleet.fleet_store.mailboxes().list().await.unwrap().len();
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
        let all = fleet.fleet_store.channels().list().await.unwrap();
        all.into_iter().map(|row| (row.record.id.clone(), row.record.is_open())).collect::<Vec<_>>()
    };
    let (idle, kept) = (Duration::from_secs(30), Duration::from_secs(60));
    let tend = async || {
        crewlet_state::mail::channels::upkeep::close_and_purge(&fleet.fleet_store, fleet.env.wall(), idle, kept)
            .await
            .unwrap()
    };
    fleet.fleet_store.channels().create(&channel("idle")).await.map(drop).unwrap();
    fleet.env.sleep(idle).await;
    fleet.fleet_store.channels().create(&channel("new")).await.map(drop).unwrap();
    tend().await;
    assert_eq!(open().await, [("idle".to_owned(), false), ("new".to_owned(), true)]);
    fleet.env.sleep(kept).await;
    fleet.fleet_store.channels().count_message("new").await.map(drop).unwrap();
    tend().await;
    assert_eq!(open().await, [("new".to_owned(), true)]);
}
