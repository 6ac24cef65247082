//! Three nodes under load go from a release to today's build, an old node joins later, and all go back.
//!
//! The seats must stay spread, no seat may have two holders, no token may be given twice, and every message is worked once.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use crewlet::api::messages::Message;
use crewlet::client::Client;
use engine::env::Env;
use jiff::Timestamp;
use parking_lot::Mutex;
use testbed::provider::{Count, Ending, Model, Pace, Provider, Reply, Request};

use super::*;

const SEATS: usize = 24;
/// In seconds. The key of the old protocol stays for two TTLs.
const TTL: u64 = 10;
const PAUSE: Duration = Duration::from_millis(100);
/// A node logs its release after the broker has stored it, so the next claim can be logged first.
const LOG_LAG: Duration = Duration::from_secs(1);

/// Each message that the provider got: its number, the calling process, and the begin and end of the call.
#[derive(Default)]
struct Calls(Mutex<Vec<(usize, String, Timestamp, Timestamp)>>);

impl Model for Calls {
    fn reply(&self, _: &Request, _: &Count) -> (Reply, u64) {
        (Reply::Says("noted".to_owned()), 7)
    }

    fn ended(&self, request: &Request, _: Ending) {
        let env = Env::system();
        let (began, ended) = (env.wall() - env.now().since(request.arrived), env.wall());
        let numbers = request.last().lines().filter_map(|line| line.strip_prefix('#')?.parse().ok());
        self.0.lock().extend(numbers.map(|number| (number, request.key.clone(), began, ended)));
    }
}

#[derive(Clone, Copy, PartialEq)]
enum Build {
    Old,
    New,
    /// New, with `keep_old_format`.
    Holding,
    /// That, and it binds the seats.
    Binding,
}

/// A line of a log.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Logged {
    at: Timestamp,
    process: String,
    fields: BTreeMap<String, String>,
}

struct Upgrade {
    old: PathBuf,
    broker: Node,
    files: RefCell<testbed::Fleet>,
    nodes: [RefCell<testbed::Node>; 4],
    running: RefCell<BTreeMap<usize, Client>>,
    accepted: Cell<usize>,
    /// Every seat, token and node of a listing.
    listed: RefCell<BTreeSet<(String, u64, String)>>,
}

impl Upgrade {
    fn start(&self, index: usize, build: Build) {
        let (mut files, mut node) = (self.files.borrow_mut(), self.nodes[index].borrow_mut());
        let holds = matches!(build, Build::Holding | Build::Binding).then_some(true);
        let leases =
            json!({"lease_ttl_seconds": TTL, "seat_ttl_seconds": (build == Build::Binding).then_some(20 * TTL)});
        files.set(&json!({"coordination": leases, "secrets": {"keep_old_format": holds}}));
        node.program = Some(if build == Build::Old { self.old.clone() } else { crate::CREWLET.into() });
        files.write(index).and_then(|_| node.start()).unwrap();
        self.running.borrow_mut().insert(index, Client::new(&self.broker.http, &node.url, Some(&node.token)));
    }

    async fn stop(&self, index: usize) {
        let mut node = self.nodes[index].take();
        self.running.borrow_mut().remove(&index);
        node.signal(Signal::INT).unwrap();
        assert_eq!(node.ended(&self.broker.env).await, Some(0), "{}", node.read("log"));
        self.nodes[index].replace(node);
    }

    async fn replace(&self, index: usize, build: Build) {
        self.stop(index).await;
        self.spread().await;
        self.start(index, build);
        self.spread().await;
    }

    fn any(&self) -> Option<Client> {
        let running = self.running.borrow();
        running.values().nth(self.broker.env.below(running.len() as u64) as usize).cloned()
    }

    /// Also fails when a node ends by itself.
    async fn until(&self, what: &str, holds: impl AsyncFn() -> bool) {
        let holds = async || {
            for mut node in self.nodes.iter().map(RefCell::borrow_mut) {
                assert_eq!(node.try_end().unwrap(), None, "{what}: {}", node.read("log"));
            }
            holds().await
        };
        let logs = || self.nodes.iter().fold(what.to_owned(), |all, node| all + &node.borrow().read("log"));
        self.broker.wait(kit::SOON).every_ms(100).until_or(holds, logs).await;
    }

    /// Waits until every node has its share, whichever build it runs.
    async fn spread(&self) {
        let names = Vec::from_iter(self.running.borrow().keys().map(|index| format!("n{}", index + 1)));
        let is_even = async || {
            let Ok(fleet) = self.any().unwrap().fleet().await else { return false };
            self.listed.borrow_mut().extend(fleet.seats.iter().cloned().map(|seat| (seat.name, seat.token, seat.node)));
            names.iter().all(|name| fleet.seats.iter().filter(|seat| seat.node == *name).count() == SEATS / names.len())
        };
        self.until(&format!("the seats are spread over {names:?}"), is_even).await;
    }

    async fn until_accepted(&self, more: usize) {
        let before = self.accepted.get();
        self.until("every seat has more messages", async || self.accepted.get() > before + more).await;
    }

    /// The id keeps a repeated message from a second turn.
    async fn send(&self) {
        loop {
            let number = self.accepted.get();
            let message = Message { text: format!("#{number}"), id: Some(format!("m{number}")), conversation: None };
            if let Some(node) = self.any()
                && let Ok(_accepted) = node.send(&format!("s{}", number % SEATS), &message).await
            {
                self.accepted.set(number + 1);
            }
            self.broker.env.sleep(PAUSE).await;
        }
    }

    async fn ask_stream(&self, verb: &str, bucket: &str, body: Value) -> Value {
        let access = engine::broker::Access::external(&self.broker.url, None, Default::default()).unwrap();
        let client = Box::pin(access.connect_options().await.unwrap().connect(access.urls())).await.unwrap();
        let reply = client.request(format!("$JS.API.STREAM.{verb}.KV_crewlet_{bucket}"), body.to_string().into()).await;
        serde_json::from_slice(&reply.unwrap().payload).unwrap()
    }

    /// How many seats have this field in their record.
    async fn seats_with(&self, field: &str, bucket: &str) -> usize {
        let has = async |seat| {
            let subject = format!("$KV.crewlet_{bucket}.seat.s{seat}");
            let reply = self.ask_stream("MSG.GET", bucket, json!({"last_by_subj": subject})).await;
            let record = base64_simd::STANDARD.decode_to_vec(reply["message"]["data"].as_str().unwrap()).unwrap();
            usize::from(serde_json::from_slice::<Value>(&record).unwrap().get(field).is_some())
        };
        futures_util::future::join_all((0..SEATS).map(has)).await.iter().sum()
    }

    /// Every line of an event, in the order of time.
    fn logged(&self, event: &str) -> BTreeSet<Logged> {
        let (logs, mut found) =
            (String::from_iter(self.nodes.iter().map(|node| node.borrow().read("log"))), BTreeSet::new());
        for (process, log) in logs.split(testbed::node::LOG_MARK).filter_map(|part| part.split_once('\n')) {
            for line in log.lines().filter(|line| line.split([' ', ':']).any(|word| word == event)) {
                let fields = line.split(' ').filter_map(|word| word.split_once('='));
                let fields = fields.map(|(name, value)| (name.to_owned(), value.replace('"', ""))).collect();
                found.insert(Logged {
                    at: line.split(' ').next().unwrap().parse().unwrap(),
                    process: process.into(),
                    fields,
                });
            }
        }
        found
    }

    fn check_tenures(&self, calls: &Calls) {
        for event in ["seat_lease_lost", "seat_claims_blocked_by_older_protocol", "lease_counter_went_back"] {
            assert_eq!(self.logged(event).first(), None, "{event}");
        }
        let (claims, releases) = (self.logged("seat_claimed"), self.logged("seat_released"));
        let token = |claim: &Logged| claim.fields["token"].parse::<u64>().unwrap();
        for (number, seat) in (0..SEATS).map(|number| (number, format!("s{number}"))) {
            let tenures = Vec::from_iter(claims.iter().filter(|claim| claim.fields["seat"] == seat));
            assert!(!tenures.is_empty() && tenures.is_sorted_by(|a, b| token(a) < token(b)), "{seat}: {tenures:?}");
            let mut holders =
                BTreeMap::from_iter(tenures.iter().map(|claim| (token(claim), claim.process[..2].to_owned())));
            for (_, token, node) in self.listed.borrow().iter().filter(|listed| listed.0 == seat) {
                assert_eq!(holders.entry(*token).or_insert_with(|| node.clone()), node, "{seat}: token {token}");
            }
            for [held, next] in tenures.array_windows() {
                let mut own = releases.iter().filter(|it| it.process == held.process && it.fields["seat"] == seat);
                assert!(own.any(|it| held.at < it.at && it.at < next.at + LOG_LAG), "{next:?} during {held:?}");
            }
            for (_, process, began, ended) in calls.0.lock().iter().filter(|call| call.0 % SEATS == number) {
                let holder = tenures.iter().rfind(|claim| claim.at <= *ended).unwrap();
                assert!(holder.process == *process && holder.at < *began, "{process} called at {began}: {tenures:?}");
            }
        }
    }
}

async fn under_load(release: &str, steps: impl AsyncFnOnce(&Upgrade)) {
    let (dir, old, calls) = (tempfile::tempdir().unwrap(), released(release), Arc::<Calls>::default());
    let provider =
        Provider::start(Env::system(), 0, Pace { latency: PAUSE, ..Pace::default() }, calls.clone()).await.unwrap();
    let broker = broker(&old, &dir.path().join("brokers"), "3").await;
    let mut files = testbed::Fleet::on_brokers(dir.path(), kit::TOKEN, &broker.url, ["n1", "n2", "n3", "n4"]).unwrap();
    let main = json!({"base_url": provider.url, "model": "small", "api_keys": ["${PROVIDER_KEY}"]});
    let roles = BTreeMap::from_iter((0..SEATS).map(|seat| (format!("s{seat}"), json!({}))));
    files.seed(&json!({"name": "Acme", "providers": {"main": main}, "roles": roles})).unwrap();
    files.set(
        &json!({"stream": {"replicas": 3}, "secrets": {"keys": [{"id": "k1", "material": "A".repeat(43) + "="}]}}),
    );
    files.variables.push(("RUST_LOG", "info".into()));
    let (nodes, (running, accepted, listed)) =
        ([0, 1, 2, 3].map(|index| files.node(index).unwrap().into()), Default::default());
    let fleet = Upgrade { old, broker, files: files.into(), nodes, running, accepted, listed };
    (0..3).for_each(|index| fleet.start(index, Build::Old));
    fleet.spread().await;
    assert!(fleet.any().unwrap().health().await.unwrap().configured, "the client reads the release's reply");
    futures_util::future::select(Box::pin(steps(&fleet)), Box::pin(fleet.send())).await;
    assert!(fleet.accepted.get() > SEATS);
    for seat in roles.keys() {
        let is_empty = async || fleet.any().unwrap().placement(seat).await.is_ok_and(|seat| seat.waiting == Some(0));
        fleet.until("the inbox is empty", is_empty).await;
    }
    for number in 0..fleet.accepted.get() {
        assert_eq!(calls.0.lock().iter().filter(|call| call.0 == number).count(), 1, "turns of message {number}");
    }
    fleet.check_tenures(&calls);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs released builds: .ci/long upgrade"]
async fn first_release_upgrades_goes_back_and_then_seals() {
    let steps = async |fleet: &Upgrade| {
        for index in 0..3 {
            assert_eq!(fleet.seats_with("issued", "epochs").await, 0, "claims in two writes beside an old node");
            fleet.replace(index, Build::Holding).await;
        }
        fleet.until("the old protocol is retired", async || !fleet.logged("lease_protocol_retired").is_empty()).await;
        fleet.replace(2, Build::Holding).await;
        // The old node starts while the seats of n3 may still lack their epochs.
        fleet.start(3, Build::Old);
        assert!(fleet.seats_with("issued", "epochs").await > 0, "no seat was claimed in two writes");
        fleet.spread().await;
        fleet.stop(3).await;
        for (index, build) in [Build::Old, Build::New].into_iter().flat_map(|build| (0..3).zip([build; 3])) {
            assert_eq!(fleet.logged("records_sealed").first(), None, "beside an old node or against the setting");
            fleet.replace(index, build).await;
        }
        let sealing = || BTreeSet::from_iter(fleet.logged("records_sealed").into_iter().map(|line| line.process));
        fleet.until("every node seals", async || sealing().len() == 3).await;
        fleet.until_accepted(SEATS).await;
    };
    Box::pin(under_load("0.1.0", steps)).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs released builds: .ci/long upgrade"]
async fn releases_without_bound_seats_upgrade_bind_and_go_back() {
    let steps = async |fleet: &Upgrade| {
        for index in 0..3 {
            assert_eq!(fleet.logged("seats_bound").first(), None, "beside an old node");
            fleet.replace(index, Build::Binding).await;
        }
        fleet.until("every seat is bound", async || fleet.seats_with("under", "leases").await == SEATS).await;
        fleet.start(3, Build::Old);
        fleet.spread().await;
        let old = fleet.running.borrow()[&3].clone();
        fleet.until("it lists every seat", async || old.fleet().await.is_ok_and(|all| all.seats.len() == SEATS)).await;
        for index in 0..4 {
            fleet.stop(index).await;
        }
        let mut config = fleet.ask_stream("INFO", "leases", json!({})).await["config"].take();
        config["max_age"] = (TTL * 1_000_000_000).into();
        assert_eq!(fleet.ask_stream("UPDATE", "leases", config).await.get("error"), None);
        (0..).zip([Build::Old, Build::Old, Build::Holding]).for_each(|(index, build)| fleet.start(index, build));
        fleet.spread().await;
        fleet.until_accepted(2 * SEATS).await;
        assert_eq!(fleet.seats_with("under", "leases").await, 0, "seats are bound after the way back");
    };
    for release in ["0.1.0", "0.2.0"] {
        Box::pin(under_load(release, steps)).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs released builds: .ci/long upgrade"]
async fn later_releases_upgrade_and_go_back() {
    let steps = async |fleet: &Upgrade| {
        for (index, build) in [Build::New, Build::Old].into_iter().flat_map(|build| (0..3).zip([build; 3])) {
            fleet.replace(index, build).await;
            fleet.until_accepted(SEATS).await;
        }
    };
    for release in ["0.4.0", "0.3.0"] {
        Box::pin(under_load(release, steps)).await;
    }
}
