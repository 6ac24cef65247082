//! Costs of the record families: the common operations, and conflicts with another node.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::time::Duration;

use coordproto::record::channel::Channel;
use coordproto::record::config::{ActivationProposal, RevisionOrigin};
use coordproto::record::cooldown::Credential;
use coordproto::record::follow::ChatThread;
use coordproto::record::integration::Integration;
use coordproto::record::mailbox::Mailbox;
use coordproto::record::objects::CollectionRecord;
use coordproto::record::position::{
    LogHold, LogMaintenance, MaintenanceAck, NodePosition, PublishAdmission, TrimFloor,
};
use coordproto::record::rebase::RebaseRecord;
use coordproto::record::sandbox_run::SandboxRun;
use coordproto::record::seat_pause::SeatPause;
use coordproto::record::secret::{SealedValue, SecretRecord};
use coordproto::record::status::{ApplyStatus, StatusRecord};
use coordproto::slot::RetentionSettings;
use coordproto::tally::Ceilings;
use coordproto::window::{Windows, Zone};
use crewlet_state::slots::brakes::Brakes;
use crewlet_state::slots::changes::Journals;
use crewlet_state::slots::inbox::Inbox;
use engine::slots::BucketSettings;
use engine::slots::budgets::{Budgets, Caps, ChargeDecision, Terms};
use engine::slots::channels::{Channels, CloseAnswer, MessageAnswer};
use engine::slots::config::{ActivationAnswer, Activations, RevisionBody};
use engine::slots::cooldowns::Cooldowns;
use engine::slots::custody::{Custody, CustodyAnswer};
use engine::slots::deliveries::{DeliveryClaim, DeliveryClaims};
use engine::slots::fires::{FireClaim, Fires};
use engine::slots::follows::{Following, Follows};
use engine::slots::integrations::Integrations;
use engine::slots::ledger::Ledger;
use engine::slots::mailboxes::Mailboxes;
use engine::slots::objects::Objects;
use engine::slots::pauses::SeatPauses;
use engine::slots::positions::Positions;
use engine::slots::rate::{Permit, RateValve};
use engine::slots::rebases::Rebases;
use engine::slots::sandbox_runs::SandboxRuns;
use engine::slots::secrets::Secrets;
use engine::slots::status::Statuses;
use engine::slots::table::{ChangeAnswer, CreateAnswer};
use engine::store::follow::WatchEvent;
use engine::store::listing::LIST_TIMEOUT;
use engine::store::nats::{NatsBucket, NatsStore};
use engine::store::{Bucket, BucketSpec, ExpectedRevision, PutAnswer, ReadConsistency, Store, WriteContent};
use futures_util::future::{join_all, try_join_all};
use jiff::{SignedDuration, Timestamp};
use nodeproto::record::brake::{AtWork, Brake};
use nodeproto::record::change::Journal;
use nodeproto::record::delivery::Delivery as Message;
use nodeproto::record::outcome::Outcome;
use tests::{Brokers, class, resource};

use crate::Counted;

const SECOND: Duration = Duration::from_secs(1);

/// Records in a listing, unless the operation says otherwise.
const LISTED: usize = 10;

fn at() -> Timestamp {
    "2026-01-02T03:04:05Z".parse().expect("an instant")
}

/// More keys than one batched direct get can carry.
const LARGE: usize = 1_100;

pub(crate) async fn count(counted: &mut Counted, brokers: &Brokers, store: &NatsStore) {
    let settings = brokers.settings("costs");
    Box::pin(large(counted, store)).await;
    Box::pin(valves(counted, store, &settings)).await;
    Box::pin(company(counted, store, &settings)).await;
    Box::pin(work(counted, store, &settings)).await;
    Box::pin(once(counted, store, &settings)).await;
    Box::pin(named(counted, store, &settings)).await;
    Box::pin(positions(counted, store, &settings)).await;
    Box::pin(pauses(counted, store, &settings)).await;
    Box::pin(inbox(counted, store, &settings)).await;
    Box::pin(budgets(counted, store, &settings)).await;
    Box::pin(changes(counted, store, &settings)).await;
}

/// A class that fills its bucket, listed for the first time and again.
async fn large(counted: &mut Counted, store: &NatsStore) {
    counted.family("Large classes");
    let spec = BucketSpec { name: "costs_large".into(), age: None, raise_age: false, replicas: 3 };
    let bucket = store.open(&spec).await.unwrap();
    let keys = (0..LARGE).map(|i| resource(&format!("seat:s{i:04}")));
    let puts =
        keys.map(async |seat| bucket.put(seat.key(), WriteContent::Value("v".into()), ExpectedRevision::Any).await);
    for put in join_all(puts).await {
        assert!(matches!(put.unwrap(), PutAnswer::Stored(_)));
    }
    let filter = class("seat").filter();
    let barrier = bucket.barrier(bucket.deadline()).await.unwrap();
    let by = || bucket.env().now() + LIST_TIMEOUT;
    let first = async |certified: &ReadConsistency, fresh: &RefCell<Vec<NatsBucket>>| {
        let bucket = fresh.borrow_mut().pop().unwrap();
        bucket.list(&filter, certified, by()).await
    };
    let (leader, quorum) = (ReadConsistency::Leader, ReadConsistency::Quorum(barrier));
    let fresh = RefCell::new(try_join_all((0..5).map(|_| store.open(&spec))).await.unwrap());
    let listing = counted.least("list 1,100 seats, by the leader, first", async || first(&leader, &fresh).await).await;
    assert_eq!(listing.unwrap().entries.len(), LARGE);
    for (operation, certified) in
        [("list 1,100 seats, by the leader, again", leader), ("list 1,100 seats, proved by a barrier, again", quorum)]
    {
        let listing = counted.least(operation, async || bucket.list(&filter, &certified, by()).await).await;
        assert_eq!(listing.unwrap().entries.len(), LARGE);
    }
}

fn names() -> impl Iterator<Item = String> {
    (0..LISTED).map(|nth| format!("x{nth}"))
}

async fn valves(counted: &mut Counted, store: &NatsStore, settings: &BucketSettings) {
    counted.family("Rate");
    // No count expires meanwhile, even on a slow machine.
    let retention = RetentionSettings { rate_window: SECOND * 60, ..settings.retention };
    let valve = RateValve::open(store, &BucketSettings { retention, ..settings.clone() }).await.unwrap();
    for operation in ["let one through, the first of its window", "let one through"] {
        let take = counted.of(operation, valve.allow("alpha", 2, SECOND, at())).await;
        assert_eq!(take.unwrap(), Permit::Allowed);
    }
    let take = counted.of("refuse one at the limit", valve.allow("alpha", 2, SECOND, at())).await;
    assert_eq!(take.unwrap(), Permit::Refused);

    counted.family("Cooldowns");
    let cooldowns = Cooldowns::open(store, settings).await.unwrap();
    let credential = Credential::new("fast", b"sk-1").unwrap();
    let later = at() + SignedDuration::from_mins(1);
    assert_eq!(counted.of("say that a credential cools", cooldowns.report(&credential, at())).await, Ok(at()));
    assert_eq!(counted.of("extend it", cooldowns.report(&credential, later)).await, Ok(later));
    let again = counted.of("say what is known", cooldowns.report(&credential, at())).await;
    assert_eq!(again, Ok(later));
    for name in names().skip(1) {
        assert_eq!(cooldowns.report(&Credential::new(&name, b"sk-1").unwrap(), later).await, Ok(later));
    }
    assert_eq!(counted.least("pull 10 that cool", async || cooldowns.active(at()).await).await.unwrap().len(), LISTED);
}

async fn company(counted: &mut Counted, store: &NatsStore, settings: &BucketSettings) {
    counted.family("Config");
    let config = Activations::open(store, settings).await.unwrap();
    let origin =
        RevisionOrigin { author: "ada".into(), author_kind: "operator".into(), source: "api".into(), created_at: at() };
    assert_eq!(counted.of("read the pointer", config.target()).await, Ok(None));
    for operation in ["activate the first revision", "activate another"] {
        let proposal = ActivationProposal::new("cfg-1", origin.clone());
        let told = counted.of(operation, config.activate(&proposal, "sealed".into(), at())).await;
        assert!(matches!(told, Ok(ActivationAnswer::Activated(_))), "{told:?}");
    }
    let stale = ActivationProposal { expect: Some("cfg-0".into()), ..ActivationProposal::new("cfg-2", origin) };
    let told = counted.of("conflict: another revision is active", config.activate(&stale, "s".into(), at())).await;
    assert!(matches!(told, Ok(ActivationAnswer::Conflict(_))), "{told:?}");
    let body = counted.of("read the body of the current revision", config.payload("cfg-1")).await;
    assert!(matches!(body, Ok(RevisionBody::Body(_))), "{body:?}");

    counted.family("Status");
    let statuses = Statuses::open(store, settings).await.unwrap();
    let report = StatusRecord { epoch: 1, revision: "cfg-1".into(), status: ApplyStatus::Ok, error: String::new() };
    for name in names().skip(1) {
        statuses.record_apply(&name, &report).await.unwrap();
    }
    counted.of("report", statuses.record_apply("x0", &report)).await.unwrap();
    assert_eq!(counted.least("read a fleet of 10", async || statuses.fleet().await).await.unwrap().nodes.len(), LISTED);
}

async fn work(counted: &mut Counted, store: &NatsStore, settings: &BucketSettings) {
    counted.family("Claims on deliveries");
    let claims = DeliveryClaims::open(store, settings).await.unwrap();
    let (one, two) = (claims.attempt("slack", "x1").unwrap(), claims.attempt("slack", "x1").unwrap());
    let minute = 60 * SECOND;
    assert_eq!(counted.of("claim, first", claims.claim(&one, minute, at())).await, Ok(DeliveryClaim::First));
    let seen = counted.of("claim, seen before", claims.claim(&two, minute, at())).await;
    assert!(matches!(seen, Ok(DeliveryClaim::Seen { .. })), "{seen:?}");
    let later = at() + minute;
    assert_eq!(counted.of("claim, lapsed", claims.claim(&two, minute, later)).await, Ok(DeliveryClaim::First));
    assert_eq!(counted.of("release one's own", claims.release(&two)).await, Ok(true));
    assert_eq!(counted.of("release nothing", claims.release(&one)).await, Ok(false));

    counted.family("Ledger");
    let ledger = Ledger::open(store, settings).await.unwrap();
    let record = counted.of("record", ledger.record("alpha", "e0", "done", at())).await;
    assert_eq!(record, Ok(true));
    let record = counted.of("record again", ledger.record("alpha", "e0", "done", at())).await;
    assert_eq!(record, Ok(false));
    assert!(counted.of("ask about a key", ledger.worked("alpha", &["e0"])).await.unwrap().contains("e0"));
    let keys: Vec<String> = (0..50).map(|nth| format!("e{nth}")).collect();
    let keys: Vec<&str> = keys.iter().map(String::as_str).collect();
    assert_eq!(counted.of("ask about 50 keys", ledger.worked("alpha", &keys)).await.unwrap().records().len(), 1);

    counted.family("Channels");
    let channels = Channels::open(store, settings).await.unwrap();
    for name in names().skip(1) {
        assert!(matches!(
            channels.create(&Channel::open(&name, "ada", "bob", at())).await,
            Ok(CreateAnswer::Created(_))
        ));
    }
    let told = counted.of("open", channels.create(&Channel::open("x0", "ada", "bob", at()))).await;
    assert!(matches!(told, Ok(CreateAnswer::Created(_))), "{told:?}");
    let told = counted.of("open what stands", channels.create(&Channel::open("x0", "ada", "bob", at()))).await;
    assert!(matches!(told, Ok(CreateAnswer::Exists(_))), "{told:?}");
    assert!(counted.of("read", channels.get("x0")).await.unwrap().is_some());
    let told = counted.of("count a message", channels.count_message("x0")).await;
    assert!(matches!(told, Ok(MessageAnswer::Open(_))), "{told:?}");
    assert_eq!(counted.least("list 10", async || channels.list().await).await.unwrap().len(), LISTED);
    let told = counted.of("close", channels.close("x0", at())).await;
    assert!(matches!(told, Ok(CloseAnswer::Closed(_))), "{told:?}");
    assert_eq!(counted.least("list 10 with their ages", async || channels.aged().await).await.unwrap().len(), LISTED);
    assert_eq!(counted.of("purge one of 10", channels.purge(Duration::ZERO)).await, Ok(1));
}

/// Records that are created once, and followed threads.
async fn once(counted: &mut Counted, store: &NatsStore, settings: &BucketSettings) {
    counted.family("Fires");
    let fires = Fires::open(store, settings).await.unwrap();
    assert_eq!(counted.of("claim", fires.claim_fire("standup", at())).await, Ok(FireClaim::Claimed));
    assert_eq!(counted.of("claim what is taken", fires.claim_fire("standup", at())).await, Ok(FireClaim::Taken));

    counted.family("Rebases");
    let rebases = Rebases::open(store, settings).await.unwrap();
    let rebase = RebaseRecord { seed: "t1".into(), at: at() };
    let ChangeAnswer::Applied(version) = counted.of("record the first", rebases.upsert(&rebase, 0)).await.unwrap()
    else {
        panic!("none is recorded")
    };
    let told = counted.of("inherit where one is recorded", rebases.upsert(&rebase, 0)).await;
    assert!(matches!(told, Ok(ChangeAnswer::Conflict(_))), "{told:?}");
    let told = counted.of("replace", rebases.upsert(&rebase, version)).await;
    assert!(matches!(told, Ok(ChangeAnswer::Applied(_))), "{told:?}");
    assert!(counted.of("read", rebases.get("t1")).await.unwrap().is_some());

    counted.family("Custody");
    let custody = Custody::open(store, settings).await.unwrap();
    assert_eq!(counted.of("claim", custody.claim("b", "n1")).await, Ok(CustodyAnswer::Keep));
    assert_eq!(
        counted.of("refused: returns the keeper", custody.claim("b", "n2")).await,
        Ok(CustodyAnswer::Delete("n1".into()))
    );

    counted.family("Objects");
    let objects = Objects::open(store, settings).await.unwrap();
    assert_eq!(counted.of("agree, the first node", objects.agree_backend("nats")).await, Ok(()));
    assert_eq!(counted.of("agree, every other node", objects.agree_backend("nats")).await, Ok(()));
    let pass = CollectionRecord { node: "n1".into(), at: at(), found: 3.into() };
    counted.of("record a collection", objects.record_collection(&pass)).await.unwrap();
    assert_eq!(counted.of("read the collection", objects.collection()).await, Ok(Some(pass)));

    counted.family("Follows");
    let follows = Follows::open(store, settings).await.unwrap();
    let thread = ChatThread { backend: "slack", handle: "alpha", channel: "C1", thread: "17" };
    counted.of("follow", follows.follow(&thread)).await.unwrap();
    assert_eq!(counted.of("ask", follows.following(&thread)).await, Ok(Following::Yes));
    assert_eq!(counted.of("unfollow", follows.unfollow(&thread)).await, Ok(true));
}

/// Buckets with one kind of record, each under its name.
async fn named(counted: &mut Counted, store: &NatsStore, settings: &BucketSettings) {
    counted.family("Sandbox runs");
    let runs = SandboxRuns::open(store, settings).await.unwrap();
    let run = |turn: &str| SandboxRun { turn: turn.into(), content: "1".into() };
    for name in names().skip(1) {
        assert!(matches!(runs.create(&run(&name)).await, Ok(CreateAnswer::Created(_))));
    }
    let CreateAnswer::Created(version) = counted.of("create", runs.create(&run("x0"))).await.unwrap() else {
        panic!("there is none")
    };
    let told = counted.of("update", runs.update(&run("x0"), version)).await;
    let Ok(ChangeAnswer::Applied(now)) = told else { panic!("{told:?}") };
    let told = counted.of("conflict: another write won", runs.update(&run("x0"), version)).await;
    assert!(matches!(told, Ok(ChangeAnswer::Conflict(_))), "{told:?}");
    assert!(counted.of("read", runs.get("x0")).await.unwrap().is_some());
    assert_eq!(counted.least("list 10", async || runs.list().await).await.unwrap().len(), LISTED);
    assert!(matches!(counted.of("delete", runs.delete("x0", now)).await, Ok(ChangeAnswer::Applied(_))));

    counted.family("Secrets");
    let secrets = Secrets::open(store, settings).await.unwrap();
    let secret = |name: &str| {
        let sealed = SealedValue::new("sealed").unwrap();
        SecretRecord { name: name.into(), sealed, by: "ada".into(), at: at() }
    };
    for name in names().skip(1) {
        secrets.put(&secret(&name)).await.unwrap();
    }
    counted.of("set", secrets.put(&secret("x0"))).await.unwrap();
    assert!(counted.of("read", secrets.get("x0")).await.unwrap().is_some());
    assert_eq!(counted.least("list 10", async || secrets.list().await).await.unwrap().len(), LISTED);
    assert_eq!(counted.of("delete", secrets.delete_current("x0")).await, Ok(true));
    assert_eq!(counted.of("delete nothing", secrets.delete_current("x0")).await, Ok(false));

    counted.family("Integrations");
    let surfaces = Integrations::open(store, settings).await.unwrap();
    let state = |surface: &str| Integration { surface: surface.into(), content: "1".into() };
    for name in names().skip(1) {
        surfaces.put(&state(&name)).await.unwrap();
    }
    counted.of("write", surfaces.put(&state("x0"))).await.unwrap();
    assert_eq!(counted.least("list 10", async || surfaces.list().await).await.unwrap().len(), LISTED);
    assert_eq!(counted.of("forget", surfaces.delete_current("x0")).await, Ok(true));

    counted.family("Mailboxes");
    let boxes = Mailboxes::open(store, settings).await.unwrap();
    let present = Mailbox::new("x0");
    for name in names().skip(1) {
        assert!(matches!(boxes.create(&Mailbox::new(name)).await, Ok(CreateAnswer::Created(_))));
    }
    let CreateAnswer::Created(revision) = counted.of("record", boxes.create(&present)).await.unwrap() else {
        panic!("it is not recorded")
    };
    let told = counted.of("record what is recorded", boxes.create(&present)).await;
    assert!(matches!(told, Ok(CreateAnswer::Exists(_))), "{told:?}");
    let told = counted.of("stamp", boxes.update(&present.absent(at()), revision)).await;
    let Ok(ChangeAnswer::Applied(revision)) = told else { panic!("{told:?}") };
    assert!(counted.of("read", boxes.get("x0")).await.unwrap().is_some());
    assert_eq!(counted.least("list 10", async || boxes.list().await).await.unwrap().len(), LISTED);
    assert!(matches!(counted.of("delete", boxes.delete("x0", revision)).await, Ok(ChangeAnswer::Applied(_))));
}

async fn positions(counted: &mut Counted, store: &NatsStore, settings: &BucketSettings) {
    counted.family("Positions");
    let p = Positions::open(store, settings).await.unwrap();
    let node = |node: &str| NodePosition { node: node.into(), domain: "work".into(), applied: 4, at: at() };
    for name in names().skip(1) {
        assert!(matches!(p.nodes.upsert(&node(&name), 0).await, Ok(ChangeAnswer::Applied(_))));
    }
    let told = counted.of("record a node's first", p.nodes.upsert(&node("x0"), 0)).await;
    let Ok(ChangeAnswer::Applied(revision)) = told else { panic!("{told:?}") };
    let told = counted.of("record a node's next", p.nodes.upsert(&node("x0"), revision)).await;
    assert!(matches!(told, Ok(ChangeAnswer::Applied(_))), "{told:?}");
    assert!(counted.of("read a node's", p.nodes.get(("x0", "work"))).await.unwrap().is_some());
    assert_eq!(counted.least("list 10 nodes", async || p.nodes.list().await).await.unwrap().len(), LISTED);

    let hold = LogHold { id: "h1".into(), by: "a backup".into(), pins: BTreeMap::new(), at: at() };
    let CreateAnswer::Created(revision) = counted.of("take a hold", p.holds.create(&hold)).await.unwrap() else {
        panic!("it is free")
    };
    assert!(matches!(counted.of("release a hold", p.holds.delete("h1", revision)).await, Ok(ChangeAnswer::Applied(_))));

    let terms = BTreeMap::from([("node.x0".to_owned(), 4)]);
    let floor = TrimFloor { domain: "work".into(), floor: 4, trim_to: 4, terms, blocked_by: None, at: at() };
    let told = counted.of("publish a floor", p.floors.upsert(&floor, 0)).await;
    assert!(matches!(told, Ok(ChangeAnswer::Applied(_))), "{told:?}");
    assert_eq!(counted.least("list the floors", async || p.floors.list().await).await.unwrap().len(), 1);

    let operation =
        LogMaintenance { log: "work".into(), operation: "o1".into(), by: "ada".into(), at: at(), state: 1.into() };
    let CreateAnswer::Created(revision) =
        counted.of("open an operation", p.maintenance.create(&operation)).await.unwrap()
    else {
        panic!("none is open")
    };
    let told = counted.of("refused: returns the open operation", p.maintenance.create(&operation)).await;
    assert!(matches!(told, Ok(CreateAnswer::Exists(_))), "{told:?}");
    let told = counted.of("close an operation", p.maintenance.delete("work", revision)).await;
    assert!(matches!(told, Ok(ChangeAnswer::Applied(_))), "{told:?}");

    let run = |run: &str| PublishAdmission { node: "n1".into(), incarnation: run.into(), at: at() };
    for (operation, incarnation) in
        [("admit a node's first run", "r1"), ("admit it again", "r1"), ("admit another run", "r2")]
    {
        counted.of(operation, p.admitted.admit(&run(incarnation))).await.unwrap();
    }
    let told = counted.of("forget a run", p.admitted.forget("n1", "r2")).await;
    assert!(matches!(told, Ok(ChangeAnswer::Applied(_))), "{told:?}");
    let ack = MaintenanceAck { operation: "o1".into(), node: "n1".into(), at: at() };
    let told = counted.of("acknowledge an operation", p.acks.create(&ack)).await;
    assert!(matches!(told, Ok(CreateAnswer::Created(_))), "{told:?}");
}

async fn pauses(counted: &mut Counted, store: &NatsStore, settings: &BucketSettings) {
    counted.family("Paused seats");
    let pauses = SeatPauses::open(store, settings).await.unwrap();
    let pause = |handle: &str| {
        let (handle, by, why) = (handle.into(), "ada".into(), "it mails".into());
        SeatPause { handle, by, why, at: at(), turn_stopped: false }
    };
    for name in names().skip(1) {
        assert!(matches!(pauses.create(&pause(&name)).await, Ok(CreateAnswer::Created(_))));
    }
    let CreateAnswer::Created(revision) = counted.of("pause", pauses.create(&pause("x0"))).await.unwrap() else {
        panic!("it is not paused")
    };
    let told = counted.of("pause what is paused", pauses.create(&pause("x0"))).await;
    assert!(matches!(told, Ok(CreateAnswer::Exists(_))), "{told:?}");
    assert!(counted.of("read", pauses.get("x0")).await.unwrap().is_some());
    assert_eq!(counted.least("list 10", async || pauses.list().await).await.unwrap().len(), LISTED);
    let mut follow = pauses.watch();
    match counted.of("begin to follow 10", follow.next()).await {
        WatchEvent::Snapshot { entries, .. } => assert_eq!(entries.len(), LISTED),
        other => panic!("{other:?}"),
    }
    assert!(matches!(counted.of("resume", pauses.resume("x0", revision)).await, Ok(ChangeAnswer::Applied(_))));
    let told = counted.of("hear of a change", follow.next()).await;
    assert!(matches!(told, WatchEvent::Changed(_, None)), "{told:?}");
}

async fn inbox(counted: &mut Counted, store: &NatsStore, settings: &BucketSettings) {
    counted.family("Inbox");
    let inbox = Inbox::open(store, settings).await.unwrap();
    let ledger = Ledger::open(store, settings).await.unwrap();
    let message = |id: &str| Message { id: id.into(), from: "operator:ada".into(), text: "hello".into(), at: at() };
    assert!(matches!(counted.of("send", inbox.send("alpha", None, &message("x0"))).await, Ok(Some(_))));
    assert_eq!(counted.of("send again", inbox.send("alpha", None, &message("x0"))).await, Ok(None));
    for name in names().skip(1) {
        assert!(matches!(inbox.send("alpha", None, &message(&name)).await, Ok(Some(_))));
    }
    let rows = counted.least("read 10", async || inbox.waiting("alpha", LISTED).await).await.unwrap();
    assert_eq!(rows.len(), LISTED);
    assert_eq!(counted.least("read an empty one", async || inbox.waiting("beta", 1).await).await, Ok(vec![]));
    assert_eq!(
        counted.least("which seats have deliveries", async || inbox.seats_waiting().await).await.unwrap().len(),
        1
    );
    let none = counted.of("read the failed turns", inbox.failures("alpha")).await.unwrap();
    let begun = counted.of("count a turn", inbox.change_failures(&none, |counts| counts.begin("x0", 1))).await.unwrap();
    counted.of("take a deferred turn back", inbox.change_failures(&begun, |counts| counts.spare(1))).await.unwrap();
    counted.of("remove", inbox.remove(&rows[1])).await.unwrap();
    counted
        .of("move to the dead letters", inbox.give_up(&rows[0], &Outcome::dead_letter("it broke", at()), None))
        .await
        .unwrap();
    assert_eq!(counted.least("list a dead letter", async || inbox.dead_letters().await).await.unwrap().len(), 1);
    assert_eq!(counted.of("replay", inbox.replay("alpha", "x0")).await, Ok(true));

    let first_turn = inbox.failures("gamma").await.unwrap();
    let whole = async {
        assert!(matches!(inbox.send("gamma", None, &message("x0")).await, Ok(Some(_))));
        let rows = inbox.waiting("gamma", LISTED).await.unwrap();
        assert!(!ledger.worked("gamma", &["x0"]).await.unwrap().contains("x0"));
        inbox.change_failures(&first_turn, |counts| counts.begin("x0", 1)).await.unwrap();
        assert_eq!(ledger.record("gamma", "x0", "done", at()).await, Ok(true));
        inbox.remove(&rows[0]).await.unwrap();
    };
    counted.of("one delivery, from its sender to its removal", whole).await;
}

async fn budgets(counted: &mut Counted, store: &NatsStore, settings: &BucketSettings) {
    counted.family("Budgets");
    let budgets = Budgets::open(store, settings).await.unwrap();
    let windows = Windows::at(at(), &Zone::parse("timezone", "UTC").unwrap()).unwrap();
    let org = Ceilings::parse([("day", 100)]).unwrap();
    let caps = Caps { org, seat: Ceilings::default() };
    let charge = async |tokens| budgets.charge("alpha", tokens, &windows, &caps, at()).await.unwrap().gate;
    for (operation, admitted) in
        [("charge, the first of both scopes", true), ("charge", true), ("charge, refused", false)]
    {
        let gate = counted.of(operation, charge(40)).await;
        assert_eq!(gate == ChargeDecision::Admitted, admitted, "{operation}: {gate:?}");
    }
    assert_eq!(counted.of("charge nothing", charge(0)).await, ChargeDecision::Admitted);
    counted.of("record spend after the fact", budgets.post_charge("alpha", 1, &windows)).await.unwrap();
    let later = at() + SignedDuration::from_secs(1);
    let refused = counted.of("turn a call away unmade", budgets.refuse("alpha", &windows, &caps, later)).await;
    assert!(refused.unwrap().is_some(), "it is full");
    let high = Ceilings::parse([("day", 1_000)]).unwrap();
    let room = Caps { org: high, seat: high };
    let refused = counted.of("find room on both", budgets.refuse("alpha", &windows, &room, later)).await;
    assert_eq!(refused.unwrap(), None);
    let asked = counted.of("ask for room", budgets.has_room("alpha", &windows, &room)).await;
    assert_eq!(asked, Ok(true));
    let terms = Terms::new(Some("alpha"), 1, room);
    let held = counted.of("reserve", budgets.reserve(&terms, &windows, later)).await.unwrap().unwrap();
    counted.of("settle", budgets.settle(held, 0, &windows, later)).await.unwrap();
    assert_eq!(counted.of("read both counters", budgets.used("alpha", &windows)).await.unwrap().org.day.spent, 121);
    for name in names().skip(2) {
        budgets.post_charge_seat(&name, 1, &windows).await.unwrap();
    }
    assert_eq!(counted.least("list 10 scopes", async || budgets.usage(&windows).await).await.unwrap().len(), LISTED);
}

async fn changes(counted: &mut Counted, store: &NatsStore, settings: &BucketSettings) {
    counted.family("Crash brake and changes");
    let (brakes, journals) =
        (Brakes::open(store, settings).await.unwrap(), Journals::open(store, settings).await.unwrap());
    let at_work = AtWork { process: "n1:a".into(), seats: names().collect(), at: at() };
    counted.of("record the seats at work", brakes.begin(&at_work)).await.unwrap();
    let told = counted.of("count a process", brakes.set(&Brake::none("x0"), 0)).await;
    assert!(matches!(told, Ok(ChangeAnswer::Applied(_))), "{told:?}");
    let crashes = counted.least("read before a start", async || brakes.crashes().await).await.unwrap();
    assert_eq!((crashes.at_work.len(), crashes.brakes.len()), (1, 1));
    counted.of("write a journal", journals.write(&Journal::new("n1"))).await.unwrap();
    assert_eq!(counted.least("list the journals", async || journals.list().await).await.unwrap().len(), 1);
}
