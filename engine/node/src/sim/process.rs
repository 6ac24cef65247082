//! One process of a node, with its production wiring, on a paused runtime of its own.
//!
//! The runtime has no I/O driver, so a forgotten socket panics. Uses [`crate::run::run_node`]. Tests: `batch`.

use std::any::Any;
use std::cell::{Cell, RefCell};
use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use crewlet_agents::seats::Seat;
use crewlet_state::fleet_store::FleetStore;
use engine::broker::{Access, Tls};
use engine::coordination;
use engine::env::{Env, Instant};
use engine::lease::Tenure;
use engine::sim::SimLink;
use futures_util::future::LocalBoxFuture;
use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt, StreamExt};
use tokio::runtime::{Builder, Runtime};

use super::world::{Software, World};
use crate::config::{self, Broker, Settings};
use crate::http::auth::Tokens;
use crate::http::{self, Api};
use crate::run::{self, FleetJoiner, RunError};

pub(super) const TOKEN: &str = "the-token-of-the-simulated-operator";

/// A future on its own clock, which runs only when the driver says so.
pub(super) struct Stepped<'a, T> {
    /// A set of one, which polls the future only after it was woken.
    work: RefCell<FuturesUnordered<LocalBoxFuture<'a, T>>>,
    pub(super) runtime: Runtime,
}

impl<'a, T> Stepped<'a, T> {
    pub(super) fn new() -> Stepped<'a, T> {
        let runtime = Builder::new_current_thread().enable_time().start_paused(true).build().unwrap();
        Stepped { work: RefCell::default(), runtime }
    }

    pub(super) fn begin(&self, work: impl Future<Output = T> + 'a) {
        self.work.borrow().push(Box::pin(work));
    }

    /// Runs it for a time. Returns its result if it has ended.
    pub(super) fn run(&self, env: &Env, step: Duration) -> Option<T> {
        let work = &mut *self.work.borrow_mut();
        self.runtime.block_on(async { env.within(env.now() + step, work.next()).await }).ok().flatten()
    }
}

pub(super) struct Process {
    /// The node's id, and the number of its start.
    pub(super) name: String,
    pub(super) host: usize,
    pub(super) env: Env,
    pub(super) link: SimLink,
    pub(super) router: Router,
    pub(super) life: Stepped<'static, Result<(), RunError>>,
    /// The simulated time that it has reached.
    reached: Cell<Duration>,
    /// When it last went on after a freeze or a suspension, in simulated time and on its own clock.
    pub(super) woke: Cell<Option<(Duration, Instant)>>,
    pub(super) drains: Cell<bool>,
    pub(super) seats: RefCell<Vec<(Seat, Tenure)>>,
    pub(super) kept: RefCell<Vec<Arc<dyn Any>>>,
}

impl Process {
    pub(super) fn start(world: &World, host: usize, number: u32) -> Process {
        let (life, node, name, plan) = (Stepped::new(), format!("n{host}"), format!("n{host}.{number}"), &world.plan);
        let inside = life.runtime.enter();
        let env = Env::simulated(world.draws.random(), world.hosts[host].date + world.now());
        let link = SimLink::new(&world.brokers, &name, env.clone(), plan.is_embedded.then_some(host));
        let tokens = Tokens::new([("operator", TOKEN)]);
        let options =
            http::Options { node: node.clone(), tokens: tokens.clone(), anonymous_read: false, ingress: true };
        let api = Api::new(env.clone(), options, None);
        let broker = Broker::External(Access::external("nats://brokers.invalid", None, Tls::default()).unwrap());
        let mut settings = Settings::new(node.clone(), broker, world.dir.path().join(&node));
        settings.replicas = Some(plan.replicas);
        settings.lease_ttl = plan.ttl;
        settings.seat_ttl = plan.seat_ttl.filter(|(_, from)| number >= *from).map(|(ttl, _)| ttl);
        settings.keyring = world.keyring();
        settings.api =
            Some(config::Api { host: String::new(), port: 0, tokens, anonymous_read: false, own_token: None });
        let (prefix, replicas, lease_ttl) = ("crewlet".to_owned(), plan.replicas, plan.ttl);
        let options = coordination::CoordinationOptions { node: Some(node), prefix, replicas, lease_ttl };
        let (own, store, router) = (env.clone(), link.clone(), api.router());
        let software = plan.software;
        life.begin(async move {
            match software {
                Software::Nodes => {}
                Software::Claimers => return Box::pin(super::tokens::live(own, store, options)).map(Ok).await,
                Software::Sharers => return Box::pin(super::shards::live(own, store, options)).map(Ok).await,
            }
            let join = async |fleet: &FleetJoiner<'_>, _| {
                let any_store = store.clone();
                let open = async || FleetStore::open(own.clone(), &any_store, options.clone()).await;
                let joined = Box::pin(fleet.retry(open, |_| {})).await?;
                store.clocks.get_or_init(|| joined.clocks().clone());
                super::programs::start(&own, &joined);
                Ok((None, joined))
            };
            Box::pin(run::run_node(&own, settings, None, &api, join, |_| {}, std::future::pending())).await
        });
        drop(inside);
        let (reached, (woke, drains, seats, kept)) = (world.now().into(), Default::default());
        Process { name, host, env, link, router, life, reached, woke, drains, seats, kept }
    }

    /// Runs one step. Its clocks first make up for the steps that it has missed; after a suspension, only its wall clock does.
    pub(super) fn run(&self, from: Duration, step: Duration, was_suspended: bool) -> Option<Result<(), RunError>> {
        let missed = from - self.reached.replace(from + step);
        if !missed.is_zero() {
            self.life.runtime.block_on(async {
                self.woke.set(Some((from, self.env.now())));
                // All timers that were due fire together, as after SIGCONT.
                if was_suspended { self.env.set_forward(missed) } else { tokio::time::advance(missed).await }
            });
        }
        self.life.run(&self.env, step)
    }

    /// Whether it may still finish what it began before it stood still.
    pub(super) fn has_just_woken(&self, now: Duration) -> bool {
        self.woke.get().is_some_and(|(at, _)| now < at + Duration::from_secs(10))
    }
}
