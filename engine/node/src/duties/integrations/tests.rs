//! Several nodes on one store in memory, with a surface in memory, on a clock that runs only while they wait.

mod plans;
mod requests;
mod sender;

use std::collections::{BTreeMap, BTreeSet};

use coordproto::record::config::{ActivationProposal, RevisionOrigin};
use coordproto::record::integration::Integration;
use crewlet_state::applied::values::Values;
use crewlet_state::applied::{Applied, Runtime};
use engine::env::Env;
use engine::slots::config::ActivationAnswer;
use engine::store::counting::CountingStore;
use engine::store::faulty::{BucketVerb, Fault};
use engine::store::memory::MemoryStore;
use engine::tasks::{self, Task};
use jiff::Timestamp;
use nodeproto::company::Company;
use nodeproto::fault::Kind;
use nodeproto::posture::{Decision, Posture};
use nodeproto::record::registration::{Disconnect, Phase};
use parking_lot::Mutex;
use serde_json::{Value, json};
use tokio::sync::watch;

use super::*;
use crate::testing::{self, Link, decision, options};

const SECOND: Duration = Duration::from_secs(1);
const HOUR: Duration = Duration::from_secs(3600);
const A: &str = "https://a.example";
const B: &str = "https://b.example";

/// A company whose integrations have a `register`, beside one without. No test sends to its sender.
fn company(names: &[&str], public_url: &str, secret: &str) -> Value {
    let mut integrations = json!({"by-hand": {"seat": "ada", "signing_secret": secret}});
    for name in names {
        integrations[*name] =
            json!({"seat": "ada", "signing_secret": secret, "register": {"url": "https://sender.invalid/hooks"}});
    }
    json!({"name": "acme", "public_url": public_url, "roles": {"ada": {}}, "integrations": integrations})
}

fn applied(epoch: u64, document: &Value) -> Applied {
    Applied {
        epoch,
        revision: format!("r{epoch}"),
        activated_at: Timestamp::from_second(epoch.cast_signed()).unwrap(),
        company: Company::read(document).unwrap(),
        values: Values::new(BTreeMap::new(), Arc::new(|name| (name == "LINES").then(|| "hush\nhush".to_owned()))),
    }
}

/// The senders of all integrations.
#[derive(Default)]
struct Outside {
    /// The secret of each hook, by its address.
    hooks: BTreeMap<String, String>,
    /// The node of each call, and whether it named a current hook.
    calls: Vec<(String, bool)>,
    /// The integrations whose sender fails, and those whose sender takes this long.
    failing: BTreeSet<String>,
    slow: BTreeMap<String, Duration>,
}

/// One node's way to the senders.
struct Scripted {
    env: Env,
    node: String,
    outside: Arc<Mutex<Outside>>,
}

impl Scripted {
    async fn clear(&self, wanted: &Wanted, addresses: &[String], has_current: bool) -> Result<(), Finding> {
        let name = wanted.hook.address.rsplit('/').next().unwrap();
        self.outside.lock().calls.push((self.node.clone(), has_current));
        let slow = self.outside.lock().slow.get(name).copied();
        self.env.sleep(slow.unwrap_or_default()).await;
        let mut outside = self.outside.lock();
        if outside.failing.contains(name) {
            return Err(Finding::new("refused", "scripted"));
        }
        for address in addresses {
            outside.hooks.remove(address);
        }
        Ok(())
    }
}

impl Surface for Scripted {
    fn connect<'a>(
        &'a self,
        wanted: &'a Wanted,
        addresses: &'a [String],
        current: Option<&'a str>,
    ) -> BoxFuture<'a, Result<String, Finding>> {
        Box::pin(async move {
            self.clear(wanted, addresses, current.is_some()).await?;
            self.outside.lock().hooks.insert(wanted.hook.address.clone(), wanted.secret.to_string());
            Ok("7".to_owned())
        })
    }

    fn disconnect<'a>(&'a self, wanted: &'a Wanted, addresses: &'a [String]) -> BoxFuture<'a, Result<(), Finding>> {
        Box::pin(self.clear(wanted, addresses, false))
    }
}

type Fleet = testing::Fleet<Hosted>;

struct Hosted {
    /// The operator's node, which has no duty.
    host: crewlet_state::fleet_store::FleetStore,
    outside: Arc<Mutex<Outside>>,
    /// The clock of the loops. Its wall clock follows the paused time.
    clock: Env,
    _ticking: Task<()>,
}

struct Node {
    counted: CountingStore<MemoryStore>,
    store: Link,
    posture: watch::Sender<Decision>,
    parts: Parts,
    stop: watch::Sender<()>,
    task: Task<()>,
}

impl Fleet {
    async fn new(document: &Value) -> Fleet {
        let fleet = testing::fleet(1);
        let store = fleet.memory.clone();
        let host = FleetStore::open(fleet.env.clone(), &store, options("host")).await.unwrap();
        let clock = Env::seeded(2);
        let ticks = clock.clone();
        let _ticking = tasks::spawn(async move {
            loop {
                ticks.sleep(5 * SECOND).await;
                ticks.set_forward(5 * SECOND);
            }
        });
        let fleet = fleet.with_part(Hosted { host, outside: Arc::default(), clock, _ticking });
        fleet.activate(document, &[]).await;
        fleet
    }

    /// Moves the pointer. Only these nodes apply the company.
    async fn activate(&self, document: &Value, nodes: &[&Node]) {
        let (author, created_at) = ("a".to_owned(), Timestamp::UNIX_EPOCH);
        let origin =
            RevisionOrigin { author, author_kind: "operator".to_owned(), source: "api".to_owned(), created_at };
        let proposal = ActivationProposal::new(format!("r{}", self.env.random()), origin);
        let activation = self.host.config().activate(&proposal, "{}".into(), self.env.wall()).await;
        let Ok(ActivationAnswer::Activated(target)) = activation else { panic!("{activation:?}") };
        let applied = Arc::new(applied(target.epoch, document));
        for runtime in nodes.iter().map(|node| &node.parts.runtime).chain([&self.runtime]) {
            runtime.publish(applied.clone());
        }
        self.env.sleep(SECOND).await;
    }

    async fn start(&self, name: &str, posture: Posture) -> Node {
        let env = self.env.clone();
        let (counted, store, joined) = self.join_apart(&env, name).await;
        let (posture, runtime) = (watch::Sender::new(decision(posture)), Runtime::default());
        runtime.publish(self.runtime.current().unwrap());
        let surface = Arc::new(Scripted { env: env.clone(), node: name.to_owned(), outside: self.outside.clone() });
        let (parts, stop) = self.parts(joined, posture.subscribe()).await;
        let parts = Parts { env: self.clock.clone(), runtime, ..parts };
        let own = parts.clone();
        counted.take();
        let task = tasks::spawn(async move { duty::take(&own, surface).await });
        self.env.sleep(SECOND).await;
        Node { counted, store, posture, parts, stop, task }
    }

    async fn ask(&self, name: &str, disconnects: bool) {
        let disconnect = disconnects.then(|| Disconnect::new("op", self.env.wall()));
        operate::ask(&self.host.clone(), &self.runtime.current().unwrap(), name, disconnect).await.unwrap();
        self.env.sleep(SECOND).await;
    }

    async fn view(&self, name: &str) -> nodeproto::api::integrations::IntegrationView {
        let all = operate::list(&self.host.clone(), self.runtime.current().unwrap()).await.unwrap();
        all.into_iter().find(|view| view.name == name).unwrap()
    }

    async fn records(&self) -> Vec<String> {
        list(&self.host.clone()).await.unwrap().into_iter().map(|row| row.record.integration).collect()
    }

    async fn holder(&self) -> Option<String> {
        let duties = self.host.list("worker").await.unwrap();
        duties
            .iter()
            .find(|duty| duty.resource.name() == duty::DUTY)
            .map(|duty| crewlet_state::fleet_store::node_of(&duty.owner))
    }

    fn hooks(&self) -> Vec<String> {
        self.outside.lock().hooks.iter().map(|(address, secret)| format!("{address} {secret}")).collect()
    }

    /// Whether each call only checked a hook.
    fn checks(&self) -> Vec<bool> {
        self.outside.lock().calls.iter().map(|(_, has_current)| *has_current).collect()
    }

    /// The node of each call since the last look.
    fn calls(&self) -> Vec<String> {
        std::mem::take(&mut self.outside.lock().calls).into_iter().map(|(node, _)| node).collect()
    }
}

#[tokio::test(start_paused = true)]
async fn hook_follows_the_company_and_a_converged_one_is_only_checked() {
    let fleet = Fleet::new(&company(&["shop"], A, "first-word")).await;
    assert_eq!((fleet.view("shop").await.phase, fleet.view("by-hand").await.phase), (Phase::Pending, Phase::Manual));
    let (n1, n2) = (fleet.start("n1", Posture::Serve).await, fleet.start("n2", Posture::Serve).await);
    assert_eq!(fleet.hooks(), ["https://a.example/webhooks/shop first-word"]);
    let view = fleet.view("shop").await;
    assert_eq!((view.phase, view.address.as_deref()), (Phase::Ready, Some("https://a.example/webhooks/shop")));
    let stored = json!(list(&n1.parts.fleet_store).await.unwrap()[0].record).to_string();
    assert!(!stored.contains("first-word") && !stored.contains("sender.invalid"), "{stored}");

    fleet.activate(&company(&["shop"], A, "first-word"), &[&n1, &n2]).await;
    let _before = (n1.counted.take(), n2.counted.take());
    fleet.env.sleep(HOUR + TICK).await;
    assert_eq!(fleet.checks(), [false, true, true]);
    assert_eq!(fleet.calls(), ["n1"; 3]);
    let (holder, other) = (n1.counted.take().total(), n2.counted.take().total());
    assert!(holder <= 6 * 60 && other <= 2 * 60, "{holder} and {other} requests in an hour");

    fleet.activate(&company(&["shop"], B, "first-word"), &[]).await;
    assert_eq!(fleet.view("shop").await.phase, Phase::Pending);
    fleet.activate(&company(&["shop"], B, "first-word"), &[&n1, &n2]).await;
    assert_eq!(fleet.hooks(), ["https://b.example/webhooks/shop first-word"]);
    let mut rotated = company(&["shop"], B, "second-word");
    fleet.activate(&rotated, &[&n1, &n2]).await;
    assert_eq!(fleet.hooks(), ["https://b.example/webhooks/shop second-word"]);
    assert_eq!(fleet.view("shop").await.findings, []);

    rotated["integrations"]["shop"]["register"]["url"] = json!("https://another.invalid/hooks");
    fleet.activate(&rotated, &[&n1, &n2]).await;
    let detail = "register.url changed. If the old URL names another list, \
        delete the hook 7 for https://b.example/webhooks/shop there";
    assert_eq!(fleet.view("shop").await.findings, [Finding::new("hook_left_behind", detail)]);
    fleet.ask("shop", false).await;
    assert_eq!((fleet.view("shop").await.findings, fleet.calls().len()), (Vec::new(), 4));
}

#[tokio::test(start_paused = true)]
async fn hook_deleted_at_the_sender_returns_at_an_activation_and_after_an_hour() {
    let document = company(&["shop"], A, "s");
    let fleet = Fleet::new(&document).await;
    let n1 = fleet.start("n1", Posture::Serve).await;
    fleet.outside.lock().hooks.clear();
    fleet.activate(&document, &[&n1]).await;
    assert_eq!(fleet.hooks().len(), 1);
    fleet.outside.lock().hooks.clear();
    fleet.env.sleep(HOUR + TICK).await;
    assert_eq!(fleet.hooks().len(), 1);

    fleet.outside.lock().slow.insert("shop".to_owned(), 5 * SECOND);
    fleet.activate(&document, &[&n1]).await;
    assert_eq!(fleet.view("shop").await.phase, Phase::Ready, "also during a check");
}

#[tokio::test(start_paused = true)]
async fn secret_is_sent_again_after_a_change_a_failed_change_and_a_hand_over() {
    let fleet = Fleet::new(&company(&["shop"], A, "s1")).await;
    let n1 = fleet.start("n1", Posture::Serve).await;
    fleet.activate(&company(&["shop"], A, "s2"), &[&n1]).await;
    drop(n1.stop);
    n1.task.join().await;
    let n2 = fleet.start("n2", Posture::Serve).await;
    fleet.outside.lock().failing.insert("shop".to_owned());
    fleet.activate(&company(&["shop"], A, "s3"), &[&n2]).await;
    fleet.outside.lock().failing.clear();
    fleet.activate(&company(&["shop"], A, "s2"), &[&n2]).await;
    assert_eq!(fleet.checks(), [false; 5]);
}

#[tokio::test(start_paused = true)]
async fn company_without_register_costs_one_listing_and_no_duty() {
    let fleet = Fleet::new(&company(&[], A, "s")).await;
    let n1 = fleet.start("n1", Posture::Serve).await;
    assert_eq!(n1.counted.take().put, 0);
    fleet.activate(&company(&[], B, "s"), &[&n1]).await;
    fleet.env.sleep(HOUR).await;
    assert_eq!((n1.counted.take().total(), fleet.holder().await), (0, None));
}

#[tokio::test(start_paused = true)]
async fn surface_that_left_is_forgotten_also_by_a_later_process_and_a_programs_record_stays() {
    let fleet = Fleet::new(&company(&["a", "b"], A, "s")).await;
    let own = Integration { surface: "a".to_owned(), content: "registered".into() };
    fleet.host.integrations().put(&own).await.unwrap();
    let n1 = fleet.start("n1", Posture::Serve).await;
    fleet.activate(&company(&["b"], A, "s"), &[&n1]).await;
    assert_eq!(fleet.records().await, ["b"]);
    drop(n1.stop);
    n1.task.join().await;

    fleet.activate(&company(&[], A, "s"), &[]).await;
    let n2 = fleet.start("n2", Posture::Serve).await;
    assert_eq!((fleet.records().await, fleet.holder().await), (Vec::new(), None));
    fleet.env.sleep(HOUR).await;
    n2.counted.take();
    fleet.env.sleep(HOUR).await;
    assert_eq!(n2.counted.take().total(), 0);
    let left = fleet.host.integrations().list().await.unwrap();
    assert_eq!(left.into_iter().map(|row| row.record).collect::<Vec<_>>(), [own]);
}

#[tokio::test(start_paused = true)]
async fn lagging_holder_undoes_nothing_and_honours_a_disconnect() {
    let fleet = Fleet::new(&company(&["gone", "moved", "same"], A, "s")).await;
    let (n1, n2) = (fleet.start("n1", Posture::Serve).await, fleet.start("n2", Posture::Wait).await);
    let mut next = company(&["added", "moved", "same"], A, "s");
    next["integrations"]["moved"]["signing_secret"] = json!("new");
    fleet.activate(&next, &[&n1]).await;
    let (hooks, _calls) = (fleet.hooks(), fleet.calls());
    drop(n1.stop);
    fleet.env.sleep(HOUR).await;
    assert_eq!(fleet.holder().await.as_deref(), Some("n2"));
    assert_eq!((fleet.hooks(), fleet.calls()), (hooks, Vec::new()));
    assert_eq!(fleet.records().await, ["added", "moved", "same"]);

    fleet.ask("same", true).await;
    assert_eq!(fleet.view("same").await.phase, Phase::Disconnected);
    fleet.ask("same", false).await;
    assert_eq!(fleet.view("same").await.phase, Phase::Pending);
    drop(n2);
}

#[tokio::test(start_paused = true)]
async fn shedding_node_claims_nothing_and_hands_the_duty_over() {
    let fleet = Fleet::new(&company(&["shop"], A, "s")).await;
    let n1 = fleet.start("n1", Posture::Shed).await;
    fleet.env.sleep(HOUR).await;
    assert_eq!((n1.counted.take().total(), fleet.calls()), (0, Vec::new()));

    n1.posture.send_replace(decision(Posture::Isolated));
    fleet.env.sleep(SECOND).await;
    let n2 = fleet.start("n2", Posture::Serve).await;
    assert_eq!(fleet.calls(), ["n1"]);
    n1.posture.send_replace(decision(Posture::Stuck));
    fleet.activate(&company(&["shop"], B, "s"), &[&n2]).await;
    assert_eq!((fleet.calls(), fleet.holder().await), (vec!["n2".to_owned()], Some("n2".to_owned())));
}

#[tokio::test(start_paused = true)]
async fn disconnect_during_an_attempt_is_honoured_and_lasts_until_connect() {
    let fleet = Fleet::new(&company(&["shop"], A, "s")).await;
    fleet.outside.lock().slow.insert("shop".to_owned(), 5 * SECOND);
    let n1 = fleet.start("n1", Posture::Serve).await;
    fleet.ask("shop", true).await;
    fleet.env.sleep(4 * SECOND).await;
    assert_eq!((fleet.hooks().len(), fleet.view("shop").await.phase), (1, Phase::Disconnecting));
    fleet.env.sleep(5 * SECOND).await;
    assert_eq!((fleet.hooks().len(), fleet.view("shop").await.phase), (0, Phase::Disconnected));

    fleet.activate(&company(&["shop"], B, "s"), &[&n1]).await;
    fleet.env.sleep(HOUR).await;
    let view = fleet.view("shop").await;
    assert_eq!((fleet.hooks().len(), view.disconnect.unwrap().by, view.address), (0, "op".to_owned(), None));
    fleet.outside.lock().slow.clear();
    fleet.ask("shop", false).await;
    assert_eq!(fleet.hooks(), ["https://b.example/webhooks/shop s"]);
}

#[tokio::test(start_paused = true)]
async fn holder_that_is_cut_off_after_its_request_leaves_no_hook_at_an_old_address() {
    let fleet = Fleet::new(&company(&["shop"], A, "s")).await;
    fleet.outside.lock().slow.insert("shop".to_owned(), 5 * SECOND);
    let (n1, n2) = (fleet.start("n1", Posture::Serve).await, fleet.start("n2", Posture::Serve).await);
    n1.store.choose(|_| Fault::DropRequest);
    fleet.activate(&company(&["shop"], B, "s"), &[&n2]).await;
    fleet.env.sleep(duty::TTL - 10 * SECOND).await;
    assert_eq!(fleet.hooks(), ["https://a.example/webhooks/shop s"]);
    fleet.env.sleep(TICK + 30 * SECOND).await;
    assert_eq!(fleet.hooks(), ["https://b.example/webhooks/shop s"]);
    fleet.env.sleep(plan::CHECK_EVERY - 2 * TICK).await;
    // The last call is the one check after the doubt.
    let calls = [("n1", false), ("n2", false), ("n2", true)].map(|(node, current)| (node.to_owned(), current));
    assert_eq!(fleet.outside.lock().calls, calls);
}

#[tokio::test(start_paused = true)]
async fn unknown_listing_or_intent_sends_and_forgets_nothing() {
    for only_writes in [false, true] {
        let fleet = Fleet::new(&company(&["a", "b"], A, "s")).await;
        let n1 = fleet.start("n1", Posture::Serve).await;
        n1.store.choose(move |call| {
            let is_hit = !only_writes || matches!(call.verb, BucketVerb::Put | BucketVerb::Purge);
            if call.bucket.ends_with("integrations") && is_hit { Fault::DropRequest } else { Fault::None }
        });
        fleet.calls();
        fleet.activate(&company(&["a"], B, "s"), &[&n1]).await;
        fleet.env.sleep(HOUR).await;
        assert_eq!((fleet.calls().len(), fleet.records().await.len()), (0, 2));
        n1.store.choose(|_| Fault::None);
        fleet.env.sleep(2 * TICK).await;
        assert_eq!((fleet.view("a").await.phase, fleet.records().await.len()), (Phase::Ready, 1));
    }
}

#[tokio::test(start_paused = true)]
async fn failing_surface_backs_off_raises_a_fault_and_an_activation_ends_its_wait() {
    let document = company(&["shop"], A, "s");
    let fleet = Fleet::new(&document).await;
    fleet.outside.lock().failing.insert("shop".to_owned());
    let n1 = fleet.start("n1", Posture::Serve).await;
    let view = fleet.view("shop").await;
    assert_eq!((view.phase, view.findings), (Phase::Failing, vec![Finding::new("refused", "scripted")]));
    assert!(view.next_attempt_at.unwrap() <= fleet.clock.wall() + plan::RETRY_FIRST);
    assert_eq!(
        n1.parts.faults.all().into_iter().map(|fault| fault.kind).collect::<Vec<_>>(),
        [Kind::IntegrationFailing]
    );
    fleet.env.sleep(HOUR).await;
    fleet.calls();
    fleet.env.sleep(HOUR).await;
    assert!((3..=9).contains(&fleet.calls().len()));

    fleet.outside.lock().failing.clear();
    fleet.activate(&document, &[&n1]).await;
    let view = fleet.view("shop").await;
    assert_eq!((view.phase, view.findings, n1.parts.faults.all()), (Phase::Ready, Vec::new(), Vec::new()));
}

#[tokio::test(start_paused = true)]
async fn silent_senders_delay_the_others_by_one_attempt_at_most() {
    let names: Vec<String> = (0..300).map(|number| format!("i{number:03}")).collect();
    let names: Vec<&str> = names.iter().map(String::as_str).collect();
    for (silent, ready_at_once) in [(pass::ATTEMPTS_MAX - 1, true), (pass::ATTEMPTS_MAX, false)] {
        let fleet = Fleet::new(&company(&names, A, "s")).await;
        fleet.outside.lock().slow.extend(names[..silent].iter().map(|name| ((*name).to_owned(), HOUR)));
        let _n1 = fleet.start("n1", Posture::Serve).await;
        assert_eq!(fleet.hooks().len(), if ready_at_once { 300 - silent } else { 0 });
        fleet.env.sleep(60 * SECOND).await;
        assert_eq!(fleet.hooks().len(), 300 - silent);
        assert_eq!(fleet.view("i000").await.findings, [Finding::new("unreachable", "the sender took more than 60 s")]);
    }
}

#[tokio::test(start_paused = true)]
#[ignore = "slow: 100,000 integrations"]
async fn largest_company_converges_with_one_call_each() {
    let names: Vec<String> = (1..100_000).map(|number| format!("i{number}")).collect();
    let fleet = Fleet::new(&company(&names.iter().map(String::as_str).collect::<Vec<_>>(), A, "s")).await;
    let _n1 = fleet.start("n1", Posture::Serve).await;
    fleet.env.sleep(TICK + 10 * SECOND).await;
    assert_eq!((fleet.calls().len(), fleet.hooks().len()), (names.len(), names.len()));
    assert_eq!(fleet.view("i99999").await.phase, Phase::Ready);
}
