//! Reads what a lone node of format 3 stored: its sealed buckets, its database with its keys, and its backup.
//!
//! The samples of later formats have the same work and more, so they share these checks.

use std::fs;
use std::path::Path;

use coordproto::record::charge::ChargeRecord;
use coordproto::window::{Windows, Zone};
use crewlet::control::document::Content;
use crewlet_state::database::{Database, EventQuery};
use crewlet_state::fleet_store::FleetStore;
use crewlet_state::seal::Keyring;
use engine::env::Env;
use engine::slots::config::RevisionBody;
use engine::slots::deliveries::DeliveryClaim;
use jiff::Timestamp;
use kit::provider::{Provider, Reply};
use kit::{Node, SOON, text};
use nodeproto::backup::last::LastBackup;
use nodeproto::record::journal::Entry;
use nodeproto::record::kept::Keep;
use nodeproto::record::schedules::ScheduleStarts;
use serde_json::json;
use tempfile::TempDir;

use super::format_1::spent;
use super::migration;
use super::node::rows_by_table;
use super::running::{column, get, start};
use super::sample::{HOUR, Sample, path, records};

const FORMAT: &str = "format-3";
const FILES: [&str; 4] = ["node.toml", "node.db", "node.db.key", "node.db.keys"];

/// A directory with copies of these files.
fn home_with(format: &str, files: &[&str]) -> TempDir {
    let home = tempfile::tempdir().unwrap();
    for file in files {
        fs::copy(path(format).join(file), home.path().join(file)).unwrap();
    }
    home
}

fn node_file(format: &str) -> String {
    fs::read_to_string(path(format).join("node.toml")).unwrap()
}

fn keyring(home: &Path) -> Keyring {
    // Only `crewlet run` takes the `seat_ttl_seconds` of format 4. Both node files name the same database.
    fs::write(home.join("node.toml"), node_file(FORMAT)).unwrap();
    crewlet::config::Settings::load(Some(&home.join("node.toml")), &|_| None).unwrap().keyring
}

/// Restores the buckets, and reads what both formats have. Also returns the time of the activation.
pub(super) async fn read(format: &str) -> (Sample, FleetStore, Timestamp) {
    let (sample, home) =
        (Sample::restore_for(&format!("{format}/node-buckets.jsonl"), HOUR).await, home_with(format, &FILES));
    let (fleet, keyring) = (Box::pin(migration::open(&sample)).await, keyring(home.path()));
    keyring.unseal(&fleet).await.unwrap();
    assert_eq!(sample.buckets(), 24);
    let at = configuration(&sample, &fleet, &keyring).await;
    conversations(&sample, &fleet).await;
    sample.skip_barriers();
    (sample, fleet, at)
}

#[tokio::test]
async fn format_3_buckets_read_back() {
    let (sample, fleet, at) = Box::pin(read(FORMAT)).await;
    leases(&sample, &fleet).await;
    assert_eq!(fleet.inbox().waiting_count("bob").await.unwrap(), Some(1));
    sample.check_whole("channels", "chain.", &fleet.chains().list().await.unwrap()[0].record);
    accounts(&sample, &fleet, at, 1221, &["shop=7Cd2", sample.key("claims", "shop=7Cbody")]).await;
    sample.assert_all_read();
}

/// The node released its leases when it stopped. That of the HTTP client lasts.
async fn leases(sample: &Sample, fleet: &FleetStore) {
    let seats = ["seat.ada", "seat.bob", "seat.cyd", "seat.dee", "node.n1"].map(|key| ("leases", key.to_owned()));
    let duties = ["ingress", "maintenance", "scheduler", "gauges", "integrations"]
        .map(|duty| ("duties", format!("worker.{duty}")));
    for (bucket, key) in seats.iter().chain(&duties) {
        let name = key.replace('.', ":");
        sample.check(bucket, &[key], fleet.holder(&name).await.unwrap(), None);
        migration::claim_above_older_tokens(fleet, &name).await;
    }
    let held = fleet.holder("lock:report").await.unwrap().unwrap();
    sample.check("duties", &["lock.report"], (&held.owner[..4], held.epoch), ("job:", 1));
}

/// Returns the time of the activation.
async fn configuration(sample: &Sample, fleet: &FleetStore, keyring: &Keyring) -> Timestamp {
    let config = fleet.config();
    let name = |body: &[u8]| Content::open(keyring, body).unwrap().document().unwrap()["name"].take();
    let target = config.target().await.unwrap().unwrap();
    sample.check("config", &["pointer"], (target.epoch, &*target.origin.author), (2, "ops"));
    let RevisionBody::Body(body) = config.payload(&target.revision).await.unwrap() else { panic!("it is current") };
    sample.check("config", &[sample.key("config", "body.")], name(&body), json!("Sealed"));
    sample.check(
        "config",
        &["kept.proven"],
        name(&fleet.revisions().kept(Keep::Proven).await.unwrap().unwrap().body),
        json!("Sealed"),
    );
    let starts = ScheduleStarts::decode(&sample.payload("config", "schedules"));
    sample.check_whole("config", "schedules", starts.unwrap());
    for (name, value) in [("LLM_KEY", "test-llm-key"), ("SHOP_SECRET", "test-shop-secret")] {
        let stored = fleet.secrets().get(name).await.unwrap().unwrap().record;
        let opened = keyring.open(&format!("secret:{name}"), stored.sealed.bytes()).unwrap();
        sample.check("secrets", &[name], &opened[..], value.as_bytes());
    }
    sample.check("status", &["n1"], fleet.status().fleet().await.unwrap().nodes[0].report.epoch, 2);
    sample.check_whole("objects", "keys", fleet.keys().get(()).await.unwrap().unwrap().record);
    let backup: LastBackup = serde_json::from_slice(&sample.payload("objects", "backup")).unwrap();
    sample.check_whole("objects", "backup", backup);
    let registration = fleet.registrations().get("shop").await.unwrap().unwrap().record;
    sample.check_whole("integrations", "registration.shop", registration);
    sample.check_whole("changes", "journal.n1", fleet.changes().get("n1").await.unwrap().unwrap().record);
    sample.check_whole("changes", "work.", &fleet.brakes().crashes().await.unwrap().at_work[0].record);
    target.activated_at
}

async fn conversations(sample: &Sample, fleet: &FleetStore) {
    let (inbox, history) = (fleet.inbox(), fleet.histories().get(("ada", None)).await.unwrap().unwrap().record);
    let said = history.exchanges.iter().map(|said| (said.asked.lines().last().unwrap(), &*said.replied)).collect();
    sample.check("histories", &["ada"], said, vec![("first message", "noted"), ("order 1", "noted")]);
    for key in ["ada=7Cmsg-", "ada=7Chook-"].map(|prefix| sample.key("ledger", prefix)) {
        let outcome = fleet.outcomes().outcome("ada", &key["ada=7C".len()..]).await.unwrap().unwrap();
        sample.check("ledger", &[key], outcome.reply.as_deref(), Some("noted"));
    }
    for (seat, id, text) in [("ada", "", "order 2"), ("bob", "ask", "How many?"), ("cyd", "", "ask bob")] {
        let waiting = records(inbox.waiting(seat, 10).await.unwrap());
        let found = waiting
            .iter()
            .filter(|one| one.delivery.id.starts_with(id))
            .map(|one| one.delivery.text.lines().last().unwrap())
            .collect();
        sample.check("inbox", &[sample.key("inbox", &format!("wait.{seat}.{id}"))], found, vec![text]);
        sample.check_whole(
            "positions",
            &format!("seat_pause.{seat}"),
            fleet.pauses().get(seat).await.unwrap().unwrap().record,
        );
    }
    for seat in ["ada", "cyd", "dee"] {
        sample.check_whole("inbox", &format!("failed.{seat}"), inbox.failures(seat).await.unwrap().record);
    }
    let dead = records(inbox.dead_letters().await.unwrap());
    sample.check("inbox", &[sample.key("inbox", "dead.dee.")], &*dead[0].delivery.text, "refused message");

    let head = inbox.journal("cyd").await.unwrap().record;
    sample.check_whole("inbox", "journal.cyd", &head);
    let turn = head.turns[0].id.clone();
    let (entries, ask) = (inbox.entries("cyd", &turn).await.unwrap(), format!("ask-{turn}-1"));
    let [Entry::Round(round), Entry::Called { text, .. }] = &entries[..] else { panic!("{entries:?}") };
    sample.check("inbox", &[&format!("entry.cyd.{turn}.0")], &*round.answer.calls[0].name, "ask_seat");
    sample.check("inbox", &[&format!("entry.cyd.{turn}.1")], text.contains(&ask), true);
    sample.check_whole("channels", &ask, fleet.channels().get(&ask).await.unwrap().unwrap().record);
    assert_eq!(fleet.chains().get(&turn).await.unwrap().unwrap().record.id, turn);
}

/// The budgets, the charge of an HTTP client, and the claims of webhooks.
pub(super) async fn accounts(sample: &Sample, fleet: &FleetStore, at: Timestamp, total: u64, claims: &[&str]) {
    let windows = Windows::at(at, &Zone::parse("zone", "UTC").unwrap()).unwrap();
    for (seat, tokens) in [("ada", 1214), ("cyd", 7)] {
        // At a later time, the sample's open reservation would count as spent.
        let used = async |seat| spent(&fleet.budgets().meter(seat, &windows, at).await.unwrap());
        sample.check(
            "budgets",
            &["org", &format!("seat=3A{seat}")],
            [used(None).await, used(Some(seat)).await],
            [[total; 3], [tokens; 3]],
        );
    }
    let repeat = ChargeRecord::begun("a repeat".to_owned(), Some("ada".to_owned()), 1200);
    sample.check_whole("ledger", "charge.invoice", fleet.ledger().note_charge("invoice-42", &repeat).await.unwrap());
    for key in claims {
        let attempt = fleet.deliveries().attempt("shop", &key["shop=7C".len()..].replace("=20", " ")).unwrap();
        let until = serde_json::from_value(sample.json("claims", key)["until"].take()).unwrap();
        sample.check(
            "claims",
            &[key],
            fleet.deliveries().claim(&attempt, HOUR / 2, at).await.unwrap(),
            DeliveryClaim::Seen { until },
        );
    }
}

/// It uses the library, because a running node deletes events after 90 days. Returns their payloads.
pub(super) async fn read_database(format: &str, events: usize) -> Vec<serde_json::Value> {
    let home = home_with(format, &FILES);
    let (file, keyring) = (home.path().join("node.db"), keyring(home.path()));
    let mut stored = rows_by_table(&file);
    // The openings only bound the cursors of the event stream.
    stored.retain(|table, rows| *rows > 0 && table != "openings");
    assert_eq!(json!(stored), json!({"revisions": 1, "claims": 2, "events": events, "bootstrap_secrets": 1}));
    let local = Database::open(&file, Env::system()).await.unwrap();
    let active = local.active().await.unwrap().unwrap();
    assert_eq!((active.epoch, local.applied().await.unwrap().as_ref()), (Some(2), Some(&active)));
    let revision = local.revision(&active.revision).await.unwrap().unwrap();
    assert_eq!(Content::open(&keyring, &revision.body).unwrap().summary, "Sealed");
    let secret = local.secrets().await.unwrap().remove(0);
    assert_eq!(&keyring.open("secret:OFFLINE", &secret.sealed).unwrap()[..], b"test-offline-value");
    let mut payloads = Vec::new();
    let list = async |kind| local.events(&EventQuery { kind, limit: 100, ..EventQuery::default() }).await.unwrap();
    // A listing without a type has no audit events.
    for row in list(None).await.into_iter().chain(list(Some("operator_action".to_owned())).await) {
        payloads.push(local.event(&row.id).await.unwrap().unwrap().payload);
    }
    payloads
}

#[tokio::test]
async fn format_3_database_reads_back_with_its_key_file() {
    let tokens = Vec::from_iter(read_database(FORMAT, 5).await.iter().map(|payload| payload["tokens"].clone()));
    assert_eq!(json!(tokens), json!([7, 0, 7, 7, null]));
}

/// The waiting webhook gets its history, the open turn goes on from its journal, and the ask gets its answer.
async fn continues(node: &Node, provider: &Provider, seats: usize, more: &[&[&str]]) {
    node.until("it holds the seats", SOON, |health| health["seats"] == seats).await;
    assert_eq!(column(&get(node, "/config/revisions").await["revisions"], "summary"), json!(["Sealed"]));
    for seat in ["ada", "cyd", "bob"] {
        node.run(&["seats", "resume", seat], "").await;
    }
    for texts in [&["first message", "order 1", "order 2"][..], &["ask bob", "tool_call_id"], &["ask bob", "eleven"]]
        .iter()
        .chain(more)
    {
        let has_all = |messages: String| texts.iter().all(|text| messages.contains(text));
        let is_sent = async || provider.requests().iter().any(|request| has_all(request.body["messages"].to_string()));
        node.wait(SOON).until(&format!("a request has {texts:?}"), is_sent).await;
    }
    assert!(provider.keys().iter().all(|key| key == "test-llm-key"));
    assert!(
        !provider.requests().iter().any(|request| request.last().ends_with("ask bob")),
        "the first round ran again"
    );
}

async fn provider() -> Provider {
    Provider::start(|request| {
        Reply::Says(if request.last().contains("How many?") { "eleven" } else { "yes" }.to_owned())
    })
    .await
}

#[tokio::test]
async fn format_3_node_starts_and_continues_its_work() {
    Box::pin(starts(FORMAT, 4, &[])).await;
}

/// Each of `more` has texts that one request to the provider must contain.
pub(super) async fn starts(format: &str, seats: usize, more: &[&[&str]]) {
    let (sample, home, provider) =
        (Sample::restore(&format!("{format}/node-buckets.jsonl")).await, home_with(format, &FILES), provider().await);
    // The sample is in an external broker, so the node file lists the key.
    let external = node_file(format).replace("store_dir = \"broker\"", "type = 'nats'\nurls = ['${NATS_URL}']");
    let file = fs::read_to_string(home.path().join("node.db.key")).unwrap() + &external;
    let node =
        start(home.path(), &file, &[("NATS_URL", &sample.access().exposed()), ("PROVIDER_URL", &provider.url)]).await;
    continues(&node, &provider, seats, more).await;
    assert_eq!(column(&get(&node, "/secrets").await["secrets"], "name"), json!(["LLM_KEY", "OFFLINE", "SHOP_SECRET"]));
}

#[tokio::test]
async fn format_3_backup_restores_and_work_continues() {
    Box::pin(restores(FORMAT, 4, &[])).await;
}

pub(super) async fn restores(format: &str, seats: usize, more: &[&[&str]]) {
    let (home, provider) = (home_with(format, &["node.db.key"]), provider().await);
    let node = start(home.path(), &node_file(format), &[("PROVIDER_URL", &provider.url)]).await;
    node.run(&["restore", text(&path(format).join("backup"))], "").await;
    continues(&node, &provider, seats, more).await;
    assert!(get(&node, "/dead-letters").await.to_string().contains("refused message"));
}
