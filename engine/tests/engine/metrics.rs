//! Tests [`engine::metrics`]: in memory with chosen faults and a paused clock, and with a real broker that is killed.

use std::collections::BTreeSet;
use std::path::Path;
use std::time::Duration;

use bytes::Bytes;
use coordproto::key::Key;
use coordproto::record::config::{ActivationProposal, RevisionOrigin};
use coordproto::record::keyed::KeyedRecord;
use coordproto::slot::{DUTIES, LEDGER};
use coordproto::tally::Ceilings;
use coordproto::window::{Windows, Zone};
use engine::broker::{ClusterOptions, EmbeddedCluster};
use engine::coordination::CoordinationOptions;
use engine::env::Env;
use engine::jetstream::RequestKind;
use engine::metrics::Metrics;
use engine::slots::buckets::Buckets;
use engine::slots::budgets::Caps;
use engine::slots::table::Table;
use engine::store::faulty::{BucketVerb, Fault, FaultyStore};
use engine::store::memory::MemoryStore;
use engine::store::{Bucket, ExpectedRevision, WriteContent};
use engine::{Acquire, Coordination};
use futures_util::FutureExt;
use futures_util::future::{join, join_all};

const TTL: Duration = Duration::from_secs(30);

type Handle = Coordination<Buckets<FaultyStore<MemoryStore>>>;

struct Fleet {
    env: Env,
    faults: FaultyStore<MemoryStore>,
    node: Handle,
}

async fn fleet() -> Fleet {
    let env = Env::seeded(1);
    let faults = FaultyStore::new(MemoryStore::new(env.clone()), env.clone(), |_| Fault::None);
    Fleet { node: join_as("n1", &env, &faults).await, env, faults }
}

async fn join_as(node: &str, env: &Env, store: &FaultyStore<MemoryStore>) -> Handle {
    let options =
        CoordinationOptions { node: Some(node.to_owned()), prefix: "t".to_owned(), replicas: 1, lease_ttl: TTL };
    Box::pin(Coordination::open(env.clone(), store, options)).await.unwrap()
}

/// The operations since `before`, such as `rate no 1` and `inbox timeout 2`.
fn since(before: &Metrics, now: &Metrics) -> Vec<String> {
    let counts = |metrics: &Metrics| -> Vec<(&str, &str, u64)> {
        let families = metrics.families().iter().flat_map(|counted| {
            let answers = [("yes", counted.yes()), ("no", counted.no())].into_iter().chain(counted.causes());
            answers.map(|(answer, count)| (counted.family(), answer, count))
        });
        families.collect()
    };
    let grown = counts(before).into_iter().zip(counts(now)).filter(|(was, is)| was != is);
    grown.map(|((.., was), (family, answer, is))| format!("{family} {answer} {}", is - was)).collect()
}

/// Awaits a call, and asserts all that it has counted.
macro_rules! counts {
    ($node:expr, $call:expr, $($line:literal),*) => {{
        let before = $node.metrics();
        let answer = Box::pin($call).await;
        let expected: &[&str] = &[$($line),*];
        assert_eq!(since(&before, &$node.metrics()), expected, "{}", stringify!($call));
        answer
    }};
}

fn held_and_lost(node: &Handle, class: &str) -> (u64, u64) {
    let metrics = node.metrics();
    (metrics.leases_held(class).unwrap(), metrics.leases_lost(class).unwrap())
}

#[tokio::test(start_paused = true)]
async fn new_handle_has_counted_nothing() {
    let Fleet { node, .. } = fleet().await;
    let connected =
        Metrics::default().prometheus().replace("\ncrewlet_store_connected 0", "\ncrewlet_store_connected 1");
    assert_eq!(node.metrics().prometheus(), connected);
}

#[tokio::test(start_paused = true)]
async fn lease_operation_counts_once_with_its_answer() {
    let Fleet { env, faults, node } = fleet().await;
    let peer = join_as("n2", &env, &faults).await;
    let _ = counts!(node, node.holder("seat:a"), "lease_get no 1");
    let lease = counts!(node, node.wait_for("seat:a", TTL), "lease_claim yes 1").unwrap();
    let _ = counts!(peer, peer.acquire("seat:a", TTL), "lease_claim no 1");
    let _ = counts!(node, node.acquire("seat:a", TTL), "lease_claim no 1");
    let _ = counts!(node, node.holder("seat:a"), "lease_get yes 1");
    let _ = counts!(node, node.list("worker"), "lease_list yes 1");
    let _ = counts!(node, node.names("seat"), "lease_list yes 1");
    let _ = counts!(node, lease.describe(1.into()), "lease_renew yes 1");
    counts!(node, env.sleep(TTL / 3 + Duration::from_secs(1)), "lease_renew yes 1");
    let _ = counts!(node, lease.release(), "lease_release yes 1");
    assert_eq!(held_and_lost(&node, "seat"), (0, 0));
    assert_eq!(peer.metrics().operations("lease_claim").unwrap().yes(), 0, "each handle has its own counts");
}

#[tokio::test(start_paused = true)]
async fn slot_operation_counts_once_with_its_answer() {
    let Fleet { node, .. } = fleet().await;
    let (now, second) = (node.now(), Duration::from_secs(1));
    let windows = Windows::at(now, &Zone::parse("zone", "UTC").unwrap()).unwrap();
    let caps = Caps { org: Ceilings::parse([("day", 10)]).unwrap(), ..Caps::default() };
    let _ = counts!(node, node.budgets().refuse("ada", &windows, &caps, now), "budgets yes 1");
    let _ = counts!(node, node.budgets().charge("ada", 10, &windows, &caps, now), "budgets yes 1");
    let _ = counts!(node, node.budgets().charge("ada", 1, &windows, &caps, now), "budgets no 1");
    let _ = counts!(node, node.budgets().refuse("ada", &windows, &caps, now), "budgets no 1");
    let _ = counts!(node, node.rate().allow("mail", 1, second, now), "rate yes 1");
    let _ = counts!(node, node.rate().allow("mail", 1, second, now), "rate no 1");
    let _ = counts!(node, node.fires().claim_fire("daily", now), "fires yes 1");
    let _ = counts!(node, node.fires().claim_fire("daily", now), "fires no 1");
    let _ = counts!(node, node.ledger().worked("ada", &["t"]), "ledger no 1");
    let _ = counts!(node, node.ledger().record("ada", "t", "", now), "ledger yes 1");
    let _ = counts!(node, node.ledger().record("ada", "t", "", now), "ledger no 1");
    let _ = counts!(node, node.ledger().worked("ada", &["t", "u"]), "ledger yes 1");
    let _ = counts!(node, node.pauses().dispatch("ada"), "positions yes 1");
    let _ = counts!(node, node.pauses().resume("ada", 0), "positions no 1");
    let _ = counts!(node, node.secrets().get("key"), "secrets no 1");
    let _ = counts!(node, node.secrets().list(), "secrets yes 1");
    let _ = counts!(node, node.secrets().delete_current("key"), "secrets no 1");

    let [first, later] = [(); 2].map(|()| node.deliveries().attempt("chat", "1").unwrap());
    let _ = counts!(node, node.deliveries().claim(&first, second, now), "claims yes 1");
    let _ = counts!(node, node.deliveries().claim(&later, second, now), "claims no 1");
    let _ = counts!(node, node.deliveries().release(&later), "claims no 1");

    let origin =
        RevisionOrigin { author: "ada".into(), author_kind: "operator".into(), source: "api".into(), created_at: now };
    let proposal =
        |revision| ActivationProposal { expect_absent: true, ..ActivationProposal::new(revision, origin.clone()) };
    let (one, two) = (proposal("r1"), proposal("r2"));
    let _ = counts!(node, node.config().target(), "config no 1");
    let _ = counts!(node, node.config().activate(&one, Bytes::from("{}"), now), "config yes 1");
    let _ = counts!(node, node.config().activate(&two, Bytes::from("{}"), now), "config no 1");
    let _ = counts!(node, node.config().payload("r1"), "config yes 1");
    let _ = counts!(node, node.config().payload("r2"), "config no 1");
}

/// Each of these calls meets a conflict or an existing record on its way.
#[tokio::test(start_paused = true)]
async fn conflict_inside_an_operation_is_not_its_answer() {
    let Fleet { node, faults, .. } = fleet().await;
    let _ = counts!(node, node.custody().claim("batch", "n1"), "custody yes 1");
    let _ = counts!(node, node.custody().claim("batch", "n1"), "custody yes 1");
    let _ = counts!(node, node.custody().claim("batch", "n2"), "custody no 1");
    let _ = counts!(node, node.objects().agree_backend("s3"), "objects yes 1");
    let _ = counts!(node, node.objects().agree_backend("s3"), "objects yes 1");
    let _ = counts!(node, node.objects().agree_backend("disk"), "objects no 1");

    faults.choose(|_| Fault::Delay(Duration::from_millis(1)));
    let now = node.now();
    let rivals = (0..4).map(|_| node.rate().allow("mail", 3, Duration::from_secs(1), now));
    counts!(node, join_all(rivals), "rate yes 3", "rate no 1");
}

#[tokio::test(start_paused = true)]
async fn bad_argument_is_not_counted() {
    let Fleet { node, .. } = fleet().await;
    let (before, now) = (node.metrics().prometheus(), node.now());
    let windows = Windows::at(now, &Zone::parse("zone", "UTC").unwrap()).unwrap();
    assert!(node.acquire("seat:a", 2 * TTL).await.is_err());
    assert!(node.fires().claim_fire("", now).await.is_err());
    assert!(node.budgets().post_charge("", 1, &windows).await.is_err());
    assert_eq!(node.metrics().prometheus(), before);
}

#[tokio::test(start_paused = true)]
async fn unknown_counts_with_its_cause() {
    let Fleet { node, faults, .. } = fleet().await;
    assert!(node.ledger().record("ada", "t", "", node.now()).await.unwrap());
    let (_, ledger) = node.buckets().opened().into_iter().find(|(slot, _)| **slot == LEDGER).unwrap();
    let key = coordproto::record::ledger::key("ada", "t").unwrap();
    let _stored = ledger.put(&key, WriteContent::Value(Bytes::from("?")), ExpectedRevision::Any).await.unwrap();
    let _ = counts!(node, node.ledger().worked("ada", &["t"]), "ledger unreadable 1");

    faults.choose(|_| Fault::DropRequest);
    let windows = Windows::at(node.now(), &Zone::parse("zone", "UTC").unwrap()).unwrap();
    let _ = counts!(node, node.acquire("lock:a", TTL), "lease_claim timeout 1");
    let _ = counts!(node, node.budgets().post_charge("ada", 1, &windows), "budgets timeout 1");
    let line = "crewlet_store_operations_total{family=\"budgets\",answer=\"unknown\",cause=\"timeout\"} 1\n";
    assert!(node.metrics().prometheus().contains(line));
}

#[tokio::test(start_paused = true)]
async fn dropped_operation_counts_as_cancelled_if_it_had_begun() {
    let Fleet { env, faults, node } = fleet().await;
    faults.choose(|_| Fault::Delay(Duration::from_secs(2)));
    counts!(node, async { drop(node.secrets().get("key")) },);
    let _ =
        counts!(node, env.within(env.now() + Duration::from_secs(1), node.mailboxes().list()), "mailboxes cancelled 1");
    assert_eq!(node.metrics().latency("list").unwrap().sum(), Duration::from_secs(1));
    let _ = counts!(node, node.secrets().get("key"), "secrets no 1");
}

#[tokio::test(start_paused = true)]
async fn panic_in_an_operation_leaves_later_ones_counted() {
    let Fleet { node, faults, .. } = fleet().await;
    faults.choose(|_| panic!("on purpose"));
    let panics = std::panic::AssertUnwindSafe(node.secrets().get("key")).catch_unwind();
    assert!(counts!(node, panics, "secrets cancelled 1").is_err());
    faults.choose(|_| Fault::None);
    let _ = counts!(node, node.secrets().get("key"), "secrets no 1");
}

#[tokio::test(start_paused = true)]
async fn time_of_an_operation_is_in_its_group_and_within_a_tenth() {
    for (millis, below, bound) in [(3, "0.00275", "0.00302"), (48, "0.0479", "0.0525"), (11_000, "10", "11")] {
        let (Fleet { node, faults, .. }, took) = (fleet().await, Duration::from_millis(millis));
        faults.choose(move |call| if call.verb == BucketVerb::Read { Fault::Delay(took) } else { Fault::None });
        let _ = join(node.secrets().get("key"), node.holder("seat:a")).await;
        let metrics = node.metrics();
        let reads = metrics.latency("read").unwrap();
        assert_eq!((reads.count(), reads.sum()), (2, 2 * took));
        for share in [0.5, 0.99] {
            assert!((reads.quantile(share).unwrap().div_duration_f64(took) - 1.0).abs() < 0.1, "{took:?}");
        }
        for (bound, count) in [(below, 0), (bound, 2), ("+Inf", 2)] {
            let line = format!("crewlet_store_operation_seconds_bucket{{group=\"read\",le=\"{bound}\"}} {count}\n");
            assert!(metrics.prometheus().contains(&line), "{line}");
        }
    }
    let Fleet { node, .. } = fleet().await;
    node.wait_for("lock:a", TTL).await.unwrap().release().await.unwrap();
    let _ = node.fires().claim_fire("daily", node.now()).await.unwrap();
    for _ in 0..3 {
        node.list("lock").await.unwrap();
    }
    let counted = ["lease", "write", "read", "list"].map(|group| node.metrics().latency(group).unwrap().count());
    assert_eq!(counted, [2, 1, 0, 3]);
}

#[tokio::test(start_paused = true)]
async fn own_classes_share_one_series_and_a_release_is_no_loss() {
    let Fleet { node, .. } = fleet().await;
    let mut leases = Vec::new();
    for name in ["seat:a", "seat:b", "node:n1", "worker:a", "lock:a", "tenant1:a", "tenant2:a", "other:a"] {
        leases.push(node.wait_for(name, TTL).await.unwrap());
    }
    let all = || ["seat", "node", "worker", "lock", "other"].map(|class| held_and_lost(&node, class));
    assert_eq!(all(), [(2, 0), (1, 0), (1, 0), (1, 0), (3, 0)]);
    let text = node.metrics().prometheus();
    assert_eq!(text.lines().count(), Metrics::default().prometheus().lines().count());
    assert!(text.contains("crewlet_leases_held{class=\"other\"} 3\n") && !text.contains("tenant"));
    assert!(leases.pop().unwrap().release().await.unwrap());
    drop(leases);
    assert_eq!(all(), [(0, 0); 5]);
}

/// One holder drops its lease at the expiry, one releases it then, and one never looks.
#[tokio::test(start_paused = true)]
async fn expired_lease_is_lost_once() {
    let Fleet { env, faults, node } = fleet().await;
    let lease = async |name| node.wait_for(name, TTL).await.unwrap();
    let (dropped, released, unwatched) = (lease("worker:a").await, lease("worker:b").await, lease("worker:c").await);
    faults.choose(|_| Fault::DropRequest);
    dropped.lost().await;
    assert_eq!(held_and_lost(&node, "worker").0, 0);
    drop(dropped);
    assert!(released.release().await.is_err());
    env.sleep(TTL).await;
    assert_eq!(held_and_lost(&node, "worker"), (0, 3));
    drop(unwatched);
    assert_eq!(held_and_lost(&node, "worker"), (0, 3));
    assert!(node.metrics().prometheus().contains("crewlet_leases_lost_total{class=\"worker\"} 3\n"));
}

#[tokio::test(start_paused = true)]
async fn lease_whose_record_was_removed_is_lost_by_its_renewal() {
    let Fleet { node, .. } = fleet().await;
    let lease = node.wait_for("lock:a", TTL).await.unwrap();
    let (_, duties) = node.buckets().opened().into_iter().find(|(slot, _)| **slot == DUTIES).unwrap();
    let _stored =
        duties.put(&Key::parse("lock.a").unwrap(), WriteContent::Removal, ExpectedRevision::Any).await.unwrap();
    counts!(node, lease.lost(), "lease_renew no 1");
    let _ = counts!(node, lease.release(), "lease_release no 1");
    assert_eq!(held_and_lost(&node, "lock"), (0, 1));
}

#[tokio::test(start_paused = true)]
async fn lease_whose_record_was_removed_since_its_renewal_is_lost_by_its_release_or_drop() {
    let Fleet { env, node, .. } = fleet().await;
    let (_, duties) = node.buckets().opened().into_iter().find(|(slot, _)| **slot == DUTIES).unwrap();
    let removed = async |name: &str| {
        let lease = node.wait_for(name, TTL).await.unwrap();
        let _stored =
            duties.put(lease.handle().resource().key(), WriteContent::Removal, ExpectedRevision::Any).await.unwrap();
        assert!(lease.is_held());
        lease
    };
    assert!(!removed("lock:a").await.release().await.unwrap());
    assert_eq!(held_and_lost(&node, "lock"), (0, 1));
    drop(removed("lock:b").await);
    drop(node.wait_for("lock:c", TTL).await.unwrap());
    counts!(node, env.sleep(TTL), "lease_release yes 1", "lease_release no 1");
    assert_eq!(held_and_lost(&node, "lock"), (0, 2));
}

/// The compiler checks this: generic code can spawn a table's operations without a bound `Sync` on the name.
#[expect(dead_code, reason = "it only has to compile")]
fn table_operation_is_send_if_its_name_is<R>(table: &Table<MemoryStore, R>, name: R::Name<'_>)
where
    R: KeyedRecord + Send + Sync,
    for<'a> R::Name<'a>: Send,
{
    fn send(_: impl Send) {}
    send((table.get(name), table.has_room_for(name, 1), table.delete(name, 1), table.delete_current(name)));
}

#[tokio::test]
async fn restart_of_the_broker_shows_and_no_counter_goes_back() {
    let (env, within) = (Env::system(), Duration::from_secs(60));
    let cluster =
        EmbeddedCluster::start(ClusterOptions { ready_within: within, ..ClusterOptions::new(1) }, env.clone())
            .await
            .unwrap();
    let node = engine::connect_to(cluster.access().clone()).within(within).await.unwrap();
    let until = async |what: &str, holds: fn(&Metrics) -> bool| {
        let by = env.now() + within;
        while !holds(&node.metrics()) {
            assert!(env.now() < by, "{what}");
            env.sleep(Duration::from_millis(10)).await;
        }
    };
    let Acquire::Held(lease) = node.acquire("lock:a", TTL).await.unwrap() else { panic!("it is free") };
    assert!(lease.release().await.unwrap());
    let (before, again) = (node.metrics(), node.metrics());
    assert!(before.is_connected() && before.connection().of(RequestKind::Publish) >= 4);
    assert_eq!(before.connection().total(), again.connection().total(), "a snapshot sends nothing");

    let member = &cluster.members()[0];
    member.pause().await.unwrap();
    let resent = async {
        until("a read is sent again", |metrics| metrics.connection().resends > 0).await;
        member.kill().await.unwrap();
    };
    assert!(join(node.secrets().get("key"), resent).await.0.is_err());
    until("the loss shows", |metrics| !metrics.is_connected() && metrics.connection().disconnects > 0).await;
    let _ = counts!(node, node.config().target(), "config disconnected 1");
    let away = node.metrics();

    member.start().await.unwrap();
    until("it reconnects", Metrics::is_connected).await;
    let after = node.metrics();
    assert_eq!(since(&away, &after), Vec::<String>::new());
    assert_eq!(after.operations("lease_claim").unwrap().yes(), 1);
    let connection = after.connection();
    for line in [
        "crewlet_store_connected 1".to_owned(),
        format!("crewlet_store_resends_total {}", away.connection().resends),
        format!("crewlet_store_connection_losses_total {}", connection.disconnects),
        format!("crewlet_store_requests_total{{kind=\"publish\"}} {}", connection.of(RequestKind::Publish)),
    ] {
        assert!(after.prometheus().lines().any(|sample| sample == line), "{line}");
    }
}

/// A method that is added without its counting would be missing from the metrics, and no other test would notice.
#[test]
fn public_method_of_a_slot_counts_itself_or_calls_one_that_does() {
    // The first two only open their bucket. The others are steps of operations in the node's crates, which count them.
    const NO_OPERATIONS: [&str; 4] = ["longest_claim", "longest_window", "active_body_key", "overwrite"];
    let engine = Path::new(env!("CARGO_MANIFEST_DIR"));
    let mut paths = vec![engine.join("src/slots"), engine.join("node/state/src/slots")];
    let mut methods = Vec::new();
    let mut calls = BTreeSet::new();
    while let Some(path) = paths.pop() {
        if path.is_dir() {
            paths.extend(path.read_dir().unwrap().map(|entry| entry.unwrap().path()));
            continue;
        }
        let text = std::fs::read_to_string(&path).unwrap();
        for rest in text.split("\n    pub(crate) async fn ").skip(1) {
            if rest.split("\n    }\n").next().unwrap().contains("operation::") {
                calls.insert(format!(".{}(", rest.split(['(', '<']).next().unwrap()));
            }
        }
        for rest in text.split("\n    pub async fn ").skip(1) {
            let (name, body) = (rest.split(['(', '<']).next().unwrap(), rest.split("\n    }\n").next().unwrap());
            if !name.starts_with("open") && !NO_OPERATIONS.contains(&name) {
                methods.push((path.clone(), name.to_owned(), body.to_owned()));
            }
        }
    }
    let (counted, others): (Vec<_>, Vec<_>) = methods.iter().partition(|(.., body)| body.contains("operation::"));
    calls.extend(counted.iter().map(|(_, name, _)| format!(".{name}(")));
    assert!(counted.len() > 80, "only {} methods were found", counted.len());
    for (path, name, body) in others {
        let calls_one = body.matches(".await").count() == 1 && calls.iter().any(|call| body.contains(call));
        assert!(
            calls_one && !body.contains("bucket"),
            "{}: wrap {name} in a function of store::operation",
            path.display()
        );
    }
}
