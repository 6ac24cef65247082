//! Several nodes on one store in memory, on a clock that runs only while they wait.

mod activation;
mod apply;
mod boot;
mod confirm;
mod cut_off;
mod fate;
mod offline;
mod placement;
mod posture;
mod references;
mod rehearsal;
mod rekey;
mod retention;
mod scale;
mod schedules;
mod secrets;
mod stopping;
mod trial;
mod unreadable;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use crewlet_state::applied::{Applied, Runtime};
use crewlet_state::database::{Database, Event, EventQuery};
use crewlet_state::seal::Keyring;
use crewlet_state::stage::{Part, Stage, Step};
use engine::env::Env;
use engine::store::faulty::Fault;
use engine::tasks::{self, Task};
use nodeproto::api::config::Progress;
use nodeproto::api::fleet::FleetView;
use nodeproto::posture::Posture;
use parking_lot::Mutex;
use serde_json::{Value, json};

use super::{ActivateError, Activated, Author, AuthorKind, Change, Control, Dependencies, Expect, Options};
use crate::testing::{self};

type Presence = testing::Held;

type Fleet = testing::Fleet<Controls>;

struct Controls;

/// What a node's part does in its stage.
#[derive(Clone, Debug, Default)]
enum Does {
    #[default]
    Succeeds,
    Fails(&'static str),
    /// Fails for this revision's company name only.
    FailsFor(&'static str),
    Takes(Duration),
    Hangs,
    /// Hangs for this revision's company name only.
    HangsFor(&'static str),
}

/// A part that does what a test chooses, and remembers the epochs that it was asked about.
#[derive(Clone)]
struct Script {
    env: Env,
    stage: Stage,
    does: Arc<Mutex<Does>>,
    asked: Arc<Mutex<Vec<u64>>>,
}

impl Part for Script {
    fn stage(&self) -> Stage {
        self.stage
    }

    fn apply<'a>(&'a self, next: &'a Arc<Applied>) -> Step<'a> {
        self.asked.lock().push(next.epoch);
        let does = self.does.lock().clone();
        Box::pin(async move {
            match does {
                Does::Succeeds => Ok(()),
                Does::Fails(why) => Err(vec![why.to_owned()]),
                Does::FailsFor(name) if next.company.name == name => Err(vec![format!("{name} is refused")]),
                Does::HangsFor(name) if next.company.name == name => std::future::pending().await,
                Does::FailsFor(_) | Does::HangsFor(_) => Ok(()),
                Does::Takes(time) => {
                    self.env.sleep(time).await;
                    Ok(())
                }
                Does::Hangs => std::future::pending().await,
            }
        })
    }
}

/// A running node.
struct Node {
    control: Control,
    /// The part that builds, before the epoch.
    build: Script,
    /// The part that takes over, after the epoch.
    after: Script,
    variables: Arc<Mutex<BTreeMap<String, String>>>,
    running: Task<()>,
    _presence: Presence,
}

impl Fleet {
    fn new() -> Fleet {
        testing::fleet(7).with_part(Controls)
    }

    async fn node(&self, name: &str) -> Node {
        self.node_with(name, |_| {}, Keyring::default()).await
    }

    /// Starts a node on its own data, which stays when it ends.
    async fn node_with(&self, name: &str, set: impl FnOnce(&mut Options), keyring: Keyring) -> Node {
        let about = json!({"key_ids": keyring.key_ids(), "company_version": nodeproto::company::VERSION});
        let (env, store, presence) = self.presence(name, about).await;
        let script = |stage| Script { env: env.clone(), stage, does: Arc::default(), asked: Arc::default() };
        let (build, after) = (script(Stage::Tools), script(Stage::Mailboxes));
        let variables: Arc<Mutex<BTreeMap<String, String>>> = Arc::default();
        let known = variables.clone();
        let mut options = Options {
            environment: Arc::new(move |name| known.lock().get(name).cloned()),
            parts: vec![Box::new(after.clone()), Box::new(build.clone())],
            ..Options::new(name)
        };
        set(&mut options);
        let local = self.database(&env, name).await;
        let deps = Dependencies { env, fleet_store: store, local, keyring, runtime: Runtime::default() };
        let (reconciler, control) = super::new(deps, options);
        let running = tasks::spawn(async move { reconciler.run().await.expect("the node starts") });
        Node { control, build, after, variables, running, _presence: presence }
    }

    /// Announces a node without a control plane.
    async fn presence(&self, name: &str, about: Value) -> (Env, crewlet_state::fleet_store::FleetStore, Presence) {
        let env = Env::seeded(name.bytes().map(u64::from).sum());
        let store = testing::open(&env, &self.store, name).await;
        let presence = testing::announce(&store, about).await;
        (env, store, presence)
    }

    /// Waits until `holds`.
    async fn until(&self, what: &str, within: Duration, mut holds: impl FnMut() -> bool) {
        self.within(within).until(what, async || holds()).await;
    }

    /// Waits until every node serves the epoch.
    async fn converged(&self, nodes: &[&Node], epoch: u64) {
        self.until("every node serves the epoch", Duration::from_secs(20), || {
            nodes.iter().all(|node| node.epoch() == Some(epoch))
        })
        .await;
    }
}

impl Node {
    fn epoch(&self) -> Option<u64> {
        self.control.deps().runtime.current().map(|applied| applied.epoch)
    }

    fn posture(&self) -> Posture {
        self.control.decision().posture
    }

    fn local(&self) -> &Database {
        &self.control.deps().local
    }

    /// The company's name, which tells the revisions of a test apart.
    fn serves(&self) -> Option<String> {
        self.control.deps().runtime.current().map(|applied| applied.company.name.clone())
    }

    async fn apply(&self, name: &str) -> Activated {
        self.control.activate(change(name)).await.expect("the fleet takes it")
    }

    async fn fleet(&self) -> FleetView {
        let faults = crewlet_state::observe::faults::Faults::new(self.control.deps().env.clone());
        crewlet_cluster::status::fleet::report((&self.control).into(), &faults, false).await.unwrap().fleet
    }

    /// Lets the other nodes fetch missed events from this one.
    async fn announce_data_role(&self) {
        self._presence.describe(json!({"roles": ["data"]})).await.unwrap();
    }

    /// Ends the process, without a word to the fleet.
    async fn end(self) {
        drop(self.running);
        self.control.deps().local.close().await;
    }

    async fn events(&self, kind: &str) -> Vec<Event> {
        let query = EventQuery { kind: Some(kind.to_owned()), limit: 400, ..EventQuery::default() };
        let mut events = Vec::new();
        for row in self.local().events(&query).await.unwrap() {
            events.push(self.local().event(&row.id).await.unwrap().unwrap());
        }
        events
    }
}

fn company(name: &str) -> Value {
    json!({"name": name, "roles": {"ada": {}}})
}

fn grace() -> Author {
    Author { name: "grace".to_owned(), kind: AuthorKind::Operator }
}

fn change(name: &str) -> Change {
    changed(company(name))
}

fn changed(document: Value) -> Change {
    Change {
        document,
        summary: "a test".to_owned(),
        author: grace(),
        source: "api",
        expect: Expect::Any,
        confirm_within: None,
        again: false,
        known: false,
    }
}
