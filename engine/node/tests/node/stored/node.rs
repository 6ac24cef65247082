//! Reads what a node of format 2 stored: its buckets, and its `node.db`.

use std::collections::BTreeMap;
use std::path::Path;

use coordproto::record::status::{ApplyStatus, StatusRecord};
use coordproto::window::{Windows, Zone};
use crewlet::control::document::Content;
use crewlet_state::database::{Active, Database, EventQuery, ScheduledRun};
use crewlet_state::fleet_store::FleetStore;
use crewlet_state::seal::Keyring;
use engine::env::Env;
use engine::slots::config::RevisionBody;
use engine::slots::deliveries::DeliveryClaim;
use jiff::Timestamp;
use nodeproto::record::change::Kind;
use nodeproto::record::kept::{Keep, Trial};
use serde_json::{Value, json};
use sha2::{Digest, Sha256};

use super::format_1::spent;
use super::migration;
use super::sample::{AT, HOUR, LATER, Sample, path, records};

pub(crate) const BUCKETS: &str = "format-2/node-buckets.jsonl";

/// The revisions, in the order of their creation.
pub(crate) const FIRST: &str = "cfg-8ecd30446dcb2300";
pub(crate) const UNDONE: &str = "cfg-538da717190d8eaa";
pub(crate) const CURRENT: &str = "cfg-494ace1de684f2c3";
pub(crate) const EPOCH: u64 = 16;

/// The deliveries that the seat worked, and the one that waits.
const MESSAGE: &str = "msg-5b9a07eac80dd1b3";
const HOOK: &str = "hook-a7395839868ecdb5";
const WAITING: &str = "msg-2134bc10647f733e";

/// When the current revision became active.
const ACTIVATED: Timestamp = Timestamp::constant(1_798_248_079, 851_574_098);

/// The document that `write-node` applied under this name.
pub(crate) fn document(name: &str) -> Value {
    json!({
        "name": name,
        "providers": {"main": {"base_url": "${PROVIDER_URL}", "model": "small", "api_keys": ["${LLM_KEY}"]}},
        "integrations": {"shop": {"seat": "ada", "signing_secret": "${SHOP_SECRET}"}},
        "roles": {"ada": {"instructions": "Be brief.".repeat(if name == "Current" { 500 } else { 1 })}},
    })
}

/// Copies `node.db` into `home`, because opening it writes.
pub(crate) fn copy_database(home: &Path) {
    std::fs::write(home.join("node.db"), std::fs::read(path("format-2/node.db")).unwrap()).unwrap();
}

pub(crate) fn keyring() -> Keyring {
    let environment = |name: &str| (name == "NATS_URL").then(|| "nats://127.0.0.1".into());
    crewlet::config::Settings::load(Some(&path("format-2/node.toml")), &environment).unwrap().keyring
}

/// The summary and the document of a sealed body.
fn opened(body: &[u8]) -> (String, Value) {
    assert_eq!(crewlet_state::seal::sealed_with(body), Some("test-key"));
    let content = Content::open(&keyring(), body).unwrap();
    (content.summary.clone(), content.document().unwrap())
}

fn applied(name: &str) -> (String, Value) {
    (name.to_owned(), document(name))
}

fn secret(name: &str, sealed: &[u8]) -> String {
    String::from_utf8(keyring().open(&format!("secret:{name}"), sealed).unwrap().to_vec()).unwrap()
}

#[tokio::test]
async fn format_2_node_buckets_read_back() {
    let sample = Sample::restore_for(BUCKETS, HOUR).await;
    let fleet = Box::pin(migration::open(&sample)).await;
    assert_eq!(sample.buckets(), 24);
    leases(&sample, &fleet).await;
    configuration(&sample, &fleet).await;
    seat(&sample, &fleet).await;
    changes(&sample, &fleet).await;
    sample.assert_all_read();
}

/// The node released every lease when it stopped.
async fn leases(sample: &Sample, fleet: &FleetStore) {
    for (bucket, key) in [
        ("leases", "seat.ada"),
        ("leases", "node.n1"),
        ("duties", "worker.ingress"),
        ("duties", "worker.maintenance"),
        ("duties", "worker.scheduler"),
    ] {
        let name = key.replace('.', ":");
        sample.check(bucket, &[key], fleet.holder(&name).await.unwrap(), None);
        migration::claim_above_older_tokens(fleet, &name).await;
    }
}

async fn configuration(sample: &Sample, fleet: &FleetStore) {
    let config = fleet.config();
    let target = config.target().await.unwrap().unwrap();
    let found = (&*target.revision, target.epoch, target.activated_at, &*target.origin.author);
    sample.check("config", &["pointer"], found, (CURRENT, EPOCH, ACTIVATED, "ops"));
    let RevisionBody::Body(body) = config.payload(CURRENT).await.unwrap() else { panic!("it is current") };
    sample.check("config", &[sample.key("config", "body.")], opened(&body), applied("Current"));

    for (key, keep, revision, epoch, name) in [
        ("kept.proven", Keep::Proven, CURRENT, EPOCH, "Current"),
        ("kept.before.", Keep::Before(CURRENT), FIRST, 10, "First"),
    ] {
        let kept = fleet.revisions().kept(keep).await.unwrap().unwrap();
        let found = (&*kept.was.revision, kept.was.epoch, opened(&kept.body));
        sample.check("config", &[sample.key("config", key)], found, (revision, epoch, applied(name)));
    }

    let (armed, undone) = (
        fleet.revisions().trial(CURRENT).await.unwrap().unwrap().record,
        fleet.revisions().undone().await.unwrap().unwrap(),
    );
    for (key, trial, revision, state, name) in
        [("trial.", armed, CURRENT, Trial::Armed(3600), "Current"), ("undone", undone, UNDONE, Trial::Undone, "Undone")]
    {
        let digest = keyring().open("config-digest", trial.content.bytes()).unwrap().to_vec();
        let expected = (revision, state, Sha256::digest(&Content::new("", &document(name)).text).to_vec());
        sample.check("config", &[sample.key("config", key)], (&*trial.revision, trial.state, digest), expected);
    }

    for (name, value) in [("LLM_KEY", "test-llm-key"), ("SHOP_SECRET", "test-shop-secret")] {
        let stored = fleet.secrets().get(name).await.unwrap().unwrap().record;
        sample.check("secrets", &[name], (&*secret(name, stored.sealed.bytes()), &*stored.by), (value, "ops"));
    }

    let reports = fleet.status().fleet().await.unwrap().nodes.into_iter().map(|node| (node.node, node.report));
    let report = StatusRecord { epoch: EPOCH, revision: CURRENT.into(), status: ApplyStatus::Ok, error: String::new() };
    sample.check("status", &["n1"], reports.collect(), vec![("n1".to_owned(), report)]);
}

async fn seat(sample: &Sample, fleet: &FleetStore) {
    let history = fleet.histories().get(("ada", None)).await.unwrap().unwrap().record;
    let said = history.exchanges.iter().map(|said| (said.asked.lines().last().unwrap(), &*said.replied)).collect();
    let expected = vec![("first message", "answer 1"), ("order 1", "answer 2")];
    sample.check("histories", &["ada"], (history.token, said), (1, expected));

    let worked = fleet.ledger().worked("ada", &[MESSAGE, HOOK, WAITING]).await.unwrap();
    let found = worked.records().iter().map(|(id, record)| (&**id, &*record.detail)).collect();
    let keys = [&*format!("ada=7C{HOOK}"), &*format!("ada=7C{MESSAGE}")];
    sample.check("ledger", &keys, found, vec![(HOOK, "done"), (MESSAGE, "done")]);

    let claims = fleet.deliveries();
    let claim = claims.claim(&claims.attempt("shop", "d1").unwrap(), HOUR / 2, ACTIVATED).await.unwrap();
    let until = "2026-12-26T01:51:20.747599786Z".parse().unwrap();
    sample.check("claims", &["shop=7Cd1"], claim, DeliveryClaim::Seen { until });

    let waiting = records(fleet.inbox().waiting("ada", 10).await.unwrap());
    let found = waiting.iter().map(|one| (&*one.delivery.id, &*one.delivery.from, &*one.delivery.text)).collect();
    let expected = vec![(WAITING, "operator:ops", "waiting message")];
    sample.check("inbox", &[&format!("wait.ada.{WAITING}")], found, expected);
    sample.check("inbox", &["failed.ada"], fleet.inbox().failures("ada").await.unwrap().record.with(HOOK), 1);

    let pause = fleet.pauses().get("ada").await.unwrap().unwrap().record;
    sample.check(
        "positions",
        &["seat_pause.ada"],
        (&*pause.by, &*pause.why, pause.turn_stopped),
        ("ops", "audit", false),
    );

    let windows = Windows::at(ACTIVATED, &Zone::parse("zone", "UTC").unwrap()).unwrap();
    let used = fleet.budgets().used("ada", &windows).await.unwrap();
    sample.check("budgets", &["org", "seat=3Aada"], [spent(&used.org), spent(&used.seat)], [[13_140; 3]; 2]);
}

async fn changes(sample: &Sample, fleet: &FleetStore) {
    use Kind::{ConfigActivated as Activated, NodeDrains, NodeJoined, NodeLeft, SeatPaused, SeatsGivenUp, SeatsTaken};

    let journal = fleet.changes().get("n1").await.unwrap().unwrap().record;
    let found: Vec<Kind> = journal.changes.iter().map(|change| change.kind).collect();
    let start = [NodeJoined, Activated, Activated, Activated, SeatsTaken, Activated];
    let end = [SeatPaused, NodeDrains, SeatsGivenUp, NodeLeft];
    sample.check("changes", &["journal.n1"], found, [&start[..], &end[..]].concat());

    let at_work = records(fleet.brakes().crashes().await.unwrap().at_work);
    let found = at_work.iter().map(|work| (&*work.process, work.seats.len())).collect();
    sample.check("changes", &[sample.key("changes", "work.")], found, vec![("n1:7420090db61a1af3", 0)]);
}

/// It uses the library, because a running node deletes events after 90 days.
#[tokio::test]
async fn format_2_node_database_reads_back() {
    let home = tempfile::tempdir().unwrap();
    copy_database(home.path());
    let stored = rows_by_table(&home.path().join("node.db"));
    let local = Database::open(&home.path().join("node.db"), Env::system()).await.unwrap();
    let mut read = BTreeMap::new();

    let revisions = [(CURRENT, "Current", Some(FIRST)), (UNDONE, "Undone", Some(FIRST)), (FIRST, "First", None)];
    let listed: Vec<String> = local.revisions(10, 0).await.unwrap().into_iter().map(|row| row.id).collect();
    assert_eq!(listed, revisions.map(|(id, ..)| id));
    for (id, name, parent) in revisions {
        let revision = local.revision(id).await.unwrap().unwrap();
        assert_eq!([&*revision.author, &revision.author_kind, &revision.source], ["ops", "operator", "api"]);
        assert_eq!((&*revision.summary, revision.parent.as_deref()), (name, parent));
        assert_eq!(opened(&revision.body), applied(name));
    }
    read.insert("revisions", revisions.len());

    let claims = [local.active().await.unwrap(), local.applied().await.unwrap()];
    let active = Some(Active { revision: CURRENT.into(), activated_at: ACTIVATED, epoch: Some(EPOCH) });
    assert_eq!(claims, [active.clone(), active]);
    read.insert("claims", claims.len());

    assert_eq!(local.begin_attempt(1000).await.unwrap(), 1, "the stored attempt counts");
    read.insert("attempts", 1);

    read.insert("events", events(&local).await);

    let runs = local.runs(10).await.unwrap();
    let (id, schedule, seat) = ("run1".into(), "morning".into(), "ada".into());
    assert_eq!(runs, [ScheduledRun { id, schedule, seat, due_at: AT, fired_at: LATER }]);
    read.insert("scheduled_runs", runs.len());

    let secrets = local.secrets().await.unwrap();
    let found: Vec<_> = secrets.iter().map(|one| (&*one.name, &*one.author, secret(&one.name, &one.sealed))).collect();
    assert_eq!(found, [("OFFLINE", "ops", "test-offline-value".to_owned())]);
    read.insert("bootstrap_secrets", secrets.len());

    local.close().await;
    let read: BTreeMap<String, usize> = read.into_iter().map(|(table, rows)| (table.to_owned(), rows)).collect();
    assert_eq!(read, stored, "every row of every table is read");
}

/// Returns how many events it checked.
async fn events(local: &Database) -> usize {
    let applied = |id, epoch| ("config_revision_applied", format!("{id} applied at epoch {epoch}"), "epoch", epoch);
    let turn = |tokens| ("turn_ended", format!("turn of ada done: 1 rounds, {tokens} tokens"), "tokens", tokens);
    let undone = ("config_revision_undone", format!("{UNDONE} undone by ops: {FIRST} is active"), "epoch", 10);
    let expected = [
        turn(4384),
        turn(8756),
        applied(CURRENT, EPOCH),
        applied(FIRST, 10),
        undone,
        applied(UNDONE, 7),
        applied(FIRST, 2),
    ];
    let rows = local.events(&EventQuery { limit: 100, ..EventQuery::default() }).await.unwrap();
    assert_eq!(rows.len(), expected.len());
    for (row, (kind, summary, field, value)) in rows.iter().zip(expected) {
        assert_eq!((&*row.kind, &*row.source, row.failed, &row.summary), (kind, "n1", false, &summary));
        assert!(row.timestamp.duration_since(ACTIVATED).abs().as_secs() < 60, "{row:?}");
        assert_eq!(local.event(&row.id).await.unwrap().unwrap().payload[field], value, "{row:?}");
    }
    rows.len()
}

pub(super) fn rows_by_table(file: &Path) -> BTreeMap<String, usize> {
    let db = rusqlite::Connection::open(file).unwrap();
    let mut tables = db.prepare("SELECT name FROM sqlite_schema WHERE type = 'table'").unwrap();
    let count = |table: String| {
        let rows: u32 = db.query_row(&format!("SELECT count(*) FROM {table}"), (), |row| row.get(0)).unwrap();
        (table, rows as usize)
    };
    tables.query_map((), |row| row.get(0)).unwrap().map(Result::unwrap).map(count).collect()
}
