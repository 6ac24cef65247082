//! Three nodes under load stop, and start again with today's build on the same files.
//!
//! The seats must stay spread, no seat may have two holders, no token may be given twice, and no message may be lost.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use crewlet::client::Client;
use engine::env::Env;
use jiff::Timestamp;
use nodeproto::api::messages::Message;
use parking_lot::Mutex;
use testbed::provider::{Count, Ending, Model, Pace, Provider, Reply, Request};

use super::*;

const SEATS: usize = 24;
/// In seconds.
const TTL: u64 = 20;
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

/// A line of a log.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Logged {
    at: Timestamp,
    process: String,
    fields: BTreeMap<String, String>,
}

struct Upgrade {
    env: Env,
    http: reqwest::Client,
    nodes: [RefCell<testbed::Node>; 3],
    running: RefCell<BTreeMap<usize, Client>>,
    accepted: Cell<usize>,
    /// Every seat, token and node of a listing.
    listed: RefCell<BTreeSet<(String, u64, String)>>,
}

impl Upgrade {
    async fn start_all(&self, program: &Path) {
        for (index, node) in self.nodes.iter().enumerate() {
            let mut node = node.borrow_mut();
            node.program = Some(program.to_owned());
            node.start().unwrap();
            self.running.borrow_mut().insert(index, Client::new(&self.http, &node.url, Some(&node.token)));
        }
        self.spread().await;
    }

    async fn stop_all(&self) {
        self.running.borrow_mut().clear();
        for node in &self.nodes {
            node.borrow().signal(Signal::TERM).unwrap();
        }
        for place in &self.nodes {
            let mut node = place.take();
            assert_eq!(node.ended(&self.env).await, Some(0), "{}", node.read("log"));
            place.replace(node);
        }
    }

    fn any(&self) -> Option<Client> {
        let running = self.running.borrow();
        running.values().nth(self.env.below(running.len() as u64) as usize).cloned()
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
        kit::Wait::new(&self.env, ROUTED).every_ms(100).until_or(holds, logs).await;
    }

    /// Waits until every node has its share.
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
            self.env.sleep(PAUSE).await;
        }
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

    /// A node that stops after the others has no quorum for its releases, so its tenures end with its process.
    fn check_tenures(&self, calls: &Calls, upgraded_at: Timestamp) {
        for event in ["seat_lease_lost", "bucket_lost"] {
            assert_eq!(self.logged(event).iter().find(|line| line.at > upgraded_at), None, "{event}");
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
                let is_released = own.any(|it| held.at < it.at && it.at < next.at + LOG_LAG);
                let has_stopped = held.at < upgraded_at && upgraded_at < next.at;
                assert!(is_released || has_stopped, "{next:?} during {held:?}");
            }
            for (_, process, began, ended) in calls.0.lock().iter().filter(|call| call.0 % SEATS == number) {
                let holder = tenures.iter().rfind(|claim| claim.at <= *ended).unwrap();
                assert!(holder.process == *process && holder.at < *began, "{process} called at {began}: {tenures:?}");
            }
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs the last release: .ci/long upgrade"]
async fn stopped_cluster_starts_with_todays_build_and_loses_no_message() {
    let env = Env::system();
    let dir = tempfile::tempdir().unwrap();
    let calls = Arc::<Calls>::default();
    let pace = Pace { latency: PAUSE, ..Pace::default() };
    let provider = Provider::start(env.clone(), 0, pace, calls.clone()).await.unwrap();

    let mut files = Fleet::new(dir.path(), 3);
    let main = json!({"base_url": provider.url, "model": "small", "api_keys": ["${PROVIDER_KEY}"]});
    let roles = BTreeMap::from_iter((0..SEATS).map(|seat| (format!("s{seat}"), json!({}))));
    files.seed(&json!({"name": "Acme", "providers": {"main": main}, "roles": roles})).unwrap();
    files.set(&json!({"coordination": {"lease_ttl_seconds": TTL}}));
    files.variables.push(("RUST_LOG", "info".into()));
    let fleet = Upgrade {
        env: env.clone(),
        http: testbed::node::http(None, testbed::node::REQUEST_TIMEOUT).unwrap(),
        nodes: [0, 1, 2].map(|index| files.node(index).unwrap().into()),
        running: RefCell::default(),
        accepted: Cell::default(),
        listed: RefCell::default(),
    };

    fleet.start_all(&released()).await;
    let steps = async {
        fleet.until_accepted(2 * SEATS).await;
        let stop_began = env.wall();
        fleet.stop_all().await;
        let upgraded_at = env.wall();
        fleet.start_all(crate::CREWLET.as_ref()).await;
        fleet.until_accepted(2 * SEATS).await;
        (stop_began, upgraded_at)
    };
    let (stop_began, upgraded_at) = tokio::select! {
        times = Box::pin(steps) => times,
        () = Box::pin(fleet.send()) => unreachable!("it sends for ever"),
    };

    for seat in roles.keys() {
        let is_empty = async || fleet.any().unwrap().placement(seat).await.is_ok_and(|seat| seat.waiting == Some(0));
        fleet.until("the inbox is empty", is_empty).await;
    }
    for number in 0..fleet.accepted.get() {
        let ends = Vec::from_iter(calls.0.lock().iter().filter(|call| call.0 == number).map(|call| call.3));
        // A turn that lost its quorum during the stop could not store its outcome, and runs again.
        let was_interrupted = ends.len() == 2 && (stop_began - LOG_LAG..upgraded_at).contains(&ends[0]);
        assert!(ends.len() == 1 || was_interrupted, "calls for message {number}: {ends:?}");
    }
    fleet.check_tenures(&calls, upgraded_at);
}
