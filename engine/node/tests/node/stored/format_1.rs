//! The records of format 1. The sample of format 2 has the same ones.

use std::time::Duration;

use bytes::Bytes;
use coordproto::record::budget::BudgetScope;
use coordproto::record::channel::Channel;
use coordproto::record::config::{ActivationProposal, RevisionOrigin};
use coordproto::record::cooldown::Credential;
use coordproto::record::custody::CustodyRecord;
use coordproto::record::follow::ChatThread;
use coordproto::record::hints::HintRecord;
use coordproto::record::integration::Integration;
use coordproto::record::ledger::LedgerRecord;
use coordproto::record::mailbox::Mailbox;
use coordproto::record::objects::CollectionRecord;
use coordproto::record::position::{
    BackupCoverage, LogHold, LogMaintenance, MaintenanceAck, NodePosition, PublishAdmission, TrimFloor,
};
use coordproto::record::rebase::RebaseRecord;
use coordproto::record::sandbox_run::SandboxRun;
use coordproto::record::seat_pause::SeatPause;
use coordproto::record::secret::{SealedValue, SecretRecord};
use coordproto::record::status::{ApplyStatus, StatusRecord};
use coordproto::tally::Usage;
use coordproto::window::{Windows, Zone};
use crewlet_state::fleet_store::FleetStore;
use engine::slots::budgets::Caps;
use engine::slots::config::{ActivationAnswer, RevisionBody};
use engine::slots::deliveries::DeliveryClaim;
use engine::slots::fires::FireClaim;
use engine::slots::follows::Following;
use engine::slots::objects::BootRefused;
use engine::slots::rate::Permit;
use engine::slots::table::{ChangeAnswer, CreateAnswer};
use engine::{Acquire, Refusal};
use serde_json::json;

use super::migration;
use super::sample::{AT, HOUR, LATER, Sample, records};

/// Checks every record, and returns the open fleet.
pub(crate) async fn read(sample: &Sample) -> FleetStore {
    let fleet = Box::pin(migration::open(sample)).await;
    leases(sample, &fleet).await;
    configuration(sample, &fleet).await;
    limits(sample, &fleet).await;
    work(sample, &fleet).await;
    tables(sample, &fleet).await;
    positions(sample, &fleet).await;
    fleet
}

pub(crate) fn origin() -> RevisionOrigin {
    RevisionOrigin { author: "ops".into(), author_kind: "operator".into(), source: "api".into(), created_at: AT }
}

fn windows() -> Windows {
    Windows::at(AT, &Zone::parse("zone", "Europe/Berlin").unwrap()).unwrap()
}

pub(crate) fn spent(usage: &Usage) -> [u64; 3] {
    [usage.day.spent, usage.week.spent, usage.month.spent]
}

async fn leases(sample: &Sample, fleet: &FleetStore) {
    assert_eq!(fleet.lease_ttl(), HOUR, "the stored age is in force");
    // The upgrade has waited for the end of these two.
    for (key, token, meta) in [("seat.ada", 3, None), ("node.n1", 1, Some(json!({"zone": "a"})))] {
        let lease = sample.lease("leases", key);
        let found = (lease.owner.unwrap(), lease.epoch, lease.protocol, lease.meta, json!(lease.acquired_at));
        let since = sample.json("leases", key)["acquired_at"].take();
        sample.check("leases", &[key], found, ("n1:1".to_owned(), Some(token), 3, meta, since));
    }
    let lease = fleet.holder("worker:report").await.unwrap().unwrap();
    let found = (lease.owner, lease.epoch, lease.protocol, lease.meta, json!(lease.acquired_at));
    let since = sample.json("duties", "worker.report")["acquired_at"].take();
    sample.check("duties", &["worker.report"], found, ("n1:1".to_owned(), 2, 3, None, since));
    sample.check("leases", &["seat.bob"], fleet.holder("seat:bob").await.unwrap(), None);
    sample.check("duties", &["worker.backup"], fleet.holder("worker:backup").await.unwrap(), None);
    // The listing skips the key of the barrier.
    sample.check("leases", &["="], fleet.list("seat").await.unwrap(), vec![]);
    assert_eq!(migration::hints(fleet, "n1").await, HintRecord::of(["ada", "bob"]));
}

async fn configuration(sample: &Sample, fleet: &FleetStore) {
    let target = fleet.config().target().await.unwrap().unwrap();
    let found = (&*target.revision, target.epoch, target.origin, target.activated_at);
    sample.check("config", &["pointer"], found, ("r2", 4, origin(), LATER));
    let body = fleet.config().payload("r2").await.unwrap();
    sample.check("config", &[sample.key("config", "body.r2.")], body, RevisionBody::Body("second".into()));

    let nodes = fleet.status().fleet().await.unwrap().nodes;
    for (node, status, error) in
        [("n1", ApplyStatus::Ok, ""), ("n2", ApplyStatus::Error, "no key"), ("n3", ApplyStatus::Degraded, "no tool")]
    {
        let found = nodes.iter().find(|found| found.node == node).map(|found| found.report.clone());
        let report = StatusRecord { epoch: 4, revision: "r2".into(), status, error: error.into() };
        sample.check("status", &[node], found, Some(report));
    }

    let secret = SecretRecord {
        name: "KEPT".into(),
        sealed: SealedValue::new(&b"\x00\xffsealed"[..]).unwrap(),
        by: "ops".into(),
        at: AT,
    };
    sample.check("secrets", &["KEPT"], records(fleet.secrets().list().await.unwrap()), vec![secret]);
}

async fn limits(sample: &Sample, fleet: &FleetStore) {
    // Two of three permits are taken.
    let allow = async || fleet.rate().allow("mail", 3, HOUR, AT).await.unwrap();
    let permits = [allow().await, allow().await];
    sample.check("rate", &[sample.key("rate", "mail")], permits, [Permit::Allowed, Permit::Refused]);

    let cooling = fleet.cooldowns().active(AT).await.unwrap();
    let found: Vec<_> = cooling.into_iter().map(|cooling| (cooling.credential, cooling.until)).collect();
    let expected = vec![(Credential::new("main", b"test key").unwrap(), LATER)];
    sample.check("cooldowns", &[sample.key("cooldowns", "main")], found, expected);

    let usage = fleet.budgets().usage(&windows()).await.unwrap();
    for (key, scope, tokens, refused_at) in [
        ("org", BudgetScope::Org, [380, 400, 407], None),
        ("seat=3Aada", BudgetScope::Seat("ada".into()), [30, 50, 57], None),
        ("seat=3Abob", BudgetScope::Seat("bob".into()), [150, 150, 150], Some(AT)),
    ] {
        let found =
            usage.iter().find(|(found, _)| *found == scope).map(|(_, usage)| (spent(usage), usage.day.refused_at));
        sample.check("budgets", &[key], found, Some((tokens, refused_at)));
    }
}

/// The records that keep work from running twice.
async fn work(sample: &Sample, fleet: &FleetStore) {
    let worked = fleet.ledger().worked("a|da", &["mail 1.ü", "mail 2"]).await.unwrap();
    let expected = [("mail 1.ü".to_owned(), LedgerRecord { detail: "answered".into(), at: AT })].into();
    sample.check("ledger", &[sample.key("ledger", "a")], worked.records(), &expected);

    let claims = fleet.deliveries();
    let claim =
        async |id| claims.claim(&claims.attempt("shop", id).unwrap(), Duration::from_secs(60), AT).await.unwrap();
    sample.check("claims", &["shop=7Cd1"], claim("d1").await, DeliveryClaim::Seen { until: LATER });
    sample.check("claims", &["shop=7Cd2"], claim("d2").await, DeliveryClaim::First);

    let fire = fleet.fires().claim_fire("ada/morning", LATER).await.unwrap();
    sample.check("fires", &[sample.key("fires", "ada")], fire, FireClaim::Taken);

    let rebase = RebaseRecord { seed: "seed1".into(), at: AT };
    sample.check("rebases", &["seed1"], records(fleet.rebases().list().await.unwrap()), vec![rebase]);

    let custody = CustodyRecord { batch: "b1".into(), node: "n1".into() };
    sample.check("custody", &["b1"], records(fleet.custody().list().await.unwrap()), vec![custody]);

    for (thread, expected) in [("t1", Following::Yes), ("t2", Following::No)] {
        let found =
            fleet.follows().following(&ChatThread { backend: "chat", handle: "ada", channel: "sales", thread }).await;
        sample.check("follows", &[&format!("chat.ada.sales.{thread}")], found.unwrap(), expected);
    }
}

async fn tables(sample: &Sample, fleet: &FleetStore) {
    let open = Channel { messages: 1, ..Channel::open("c1", "ada", "bob", AT) };
    let closed = Channel { closed_at: Some(LATER), ..Channel::open("c2", "bob", "ada", AT) };
    sample.check("channels", &["c1", "c2"], records(fleet.channels().list().await.unwrap()), vec![open, closed]);

    let run = SandboxRun { turn: "t1".into(), content: Bytes::from_static(b"\xffbox") };
    sample.check("sandbox_runs", &["t1"], records(fleet.sandbox_runs().list().await.unwrap()), vec![run]);

    let shop = Integration { surface: "shop".into(), content: "registered".into() };
    sample.check("integrations", &["shop"], records(fleet.integrations().list().await.unwrap()), vec![shop]);

    let eve = Mailbox { absent_since: Some(AT), retiring_since: Some(LATER), ..Mailbox::new("eve") };
    let found = records(fleet.mailboxes().list().await.unwrap());
    sample.check("mailboxes", &["ada", "eve"], found, vec![Mailbox::new("ada"), eve]);

    let differs = BootRefused::Differs { recorded: "s3".into(), own: "disk".into() };
    sample.check("objects", &["backend"], fleet.objects().agree_backend("disk").await, Err(differs));
    let collection = CollectionRecord { node: "n1".into(), at: AT, found: json!({"orphans": 2}) };
    sample.check("objects", &["collection"], fleet.objects().collection().await.unwrap(), Some(collection));
}

fn pause(seat: &str) -> SeatPause {
    SeatPause { handle: seat.into(), by: "ops".into(), why: "audit".into(), at: AT, turn_stopped: true }
}

async fn positions(sample: &Sample, fleet: &FleetStore) {
    let found = records(fleet.pauses().list().await.unwrap());
    sample.check("positions", &["seat_pause.ada", "seat_pause.bob"], found, vec![pause("ada")]);

    let (all, at, log) = (fleet.positions(), AT, |at: u64| [("log".to_owned(), at)].into());
    let node = NodePosition { node: "n1".into(), domain: "log".into(), applied: 40, at };
    sample.check("positions", &["node.n1.log"], records(all.nodes.list().await.unwrap()), vec![node]);
    let hold = LogHold { id: "h1".into(), by: "ops".into(), pins: log(30), at };
    sample.check("positions", &["hold.h1"], records(all.holds.list().await.unwrap()), vec![hold]);
    let backup = BackupCoverage { owner: "n1".into(), backup: "b1".into(), covers: log(20), at };
    sample.check("positions", &["backup.n1"], records(all.backups.list().await.unwrap()), vec![backup]);
    let floor =
        TrimFloor { domain: "log".into(), floor: 10, trim_to: 5, terms: log(10), blocked_by: Some("h1".into()), at };
    sample.check("positions", &["floor.log"], records(all.floors.list().await.unwrap()), vec![floor]);
    let state = json!({"step": 2});
    let operation = LogMaintenance { log: "log".into(), operation: "op1".into(), by: "ops".into(), at, state };
    sample.check("positions", &["maintenance.log"], records(all.maintenance.list().await.unwrap()), vec![operation]);
    let admission = PublishAdmission { node: "n1".into(), incarnation: "i1".into(), at };
    sample.check("positions", &["admitted.n1"], records(all.admitted.list().await.unwrap()), vec![admission]);
    let ack = MaintenanceAck { operation: "op1".into(), node: "n1".into(), at };
    sample.check("positions", &["maintenance-ack.op1.n1"], records(all.acks.list().await.unwrap()), vec![ack]);
}

/// New writes build on the stored records.
pub(crate) async fn continue_work(fleet: &FleetStore) {
    for name in ["seat:ada", "seat:bob", "worker:backup"] {
        migration::claim_above_older_tokens(fleet, name).await;
    }
    let Acquire::Refused(refusal) = fleet.acquire("worker:report", HOUR).await.unwrap() else { panic!("it is held") };
    assert_eq!(refusal, Refusal::Held { by: "n1:1".into(), epoch: Some(2) });

    let proposal = ActivationProposal { expect: Some("r2".into()), ..ActivationProposal::new("r3", origin()) };
    let activation = fleet.config().activate(&proposal, "third".into(), AT).await.unwrap();
    let ActivationAnswer::Activated(target) = activation else { panic!("{activation:?}") };
    assert!(target.epoch > 4 && target.activated_at > LATER, "{target:?}");

    let _charge = fleet.budgets().charge("ada", 5, &windows(), &Caps::default(), AT).await.unwrap();
    let used = fleet.budgets().used("ada", &windows()).await.unwrap();
    assert_eq!((spent(&used.org), spent(&used.seat)), ([385, 405, 412], [35, 55, 62]));

    assert!(!fleet.ledger().record("a|da", "mail 1.ü", "again", LATER).await.unwrap(), "the trigger stays worked");

    // A stored revision is still a valid condition, and a removal marker leaves its key free.
    assert!(matches!(fleet.pauses().resume("ada", 1).await.unwrap(), ChangeAnswer::Applied(_)));
    assert!(matches!(fleet.pauses().create(&pause("bob")).await.unwrap(), CreateAnswer::Created(_)));
    assert_eq!(records(fleet.pauses().list().await.unwrap()), [pause("bob")]);
}
