//! One run from the start of its nodes to their end: the load, the watch of the probes, and the wait for a whole fleet.
//!
//! [`super::faults`] and [`super::steps`] add the faults. Tests: `loadgen/tests/scenarios/chaos.rs`.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::io;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use engine::env::Instant;
use futures_util::future::select_all;
use jiff::Timestamp;
use nodeproto::record::outcome::Outcome;
use rustix::process::Signal;
use serde_json::Value;
use testbed::provider::{Pace, Provider};
use tokio::sync::{Mutex, RwLock};

use super::Chaos;
use super::api::Api;
use super::busy::BusyModel;
use super::checks::Sighting;
use super::cluster::{Cluster, TEND_EVERY};
use super::receipts::Receipts;
use super::schedule::Kind;
use crate::harness::run::DRAIN;
use crate::harness::target::Unavailable;
use crate::nodes::account::{Records, seat_number};
use crate::nodes::calls::Calls;
use crate::nodes::load::{Clock, tool_server};
use crate::support::duration;

/// How often a probe is read, and a step repeated.
const ASK_EVERY: Duration = Duration::from_secs(1);
/// The seats are listed after this many reads of a probe.
const LIST_AFTER: u64 = 5;

/// The least load after the last episode, so that its result meets some turns.
const TAIL: Duration = Duration::from_secs(3);

/// Why a run ends before its schedule.
#[derive(Debug, thiserror::Error)]
pub(super) enum Failure {
    /// The fleet did not become whole.
    #[error("{0}")]
    NotWhole(String),
    /// An operator's step did not succeed.
    #[error("{0}")]
    Step(String),
    /// The generator itself failed.
    #[error(transparent)]
    System(#[from] io::Error),
}

/// What the fleet has stored at the end.
pub(super) struct Stored {
    pub(super) records: Records,
    pub(super) outcomes: BTreeMap<usize, Outcome>,
    /// The spend of the program's budget. `None` without the program, or if a month has ended.
    pub(super) program_spent: Option<u64>,
}

pub(super) struct Trial<'a> {
    pub(super) chaos: &'a Chaos,
    pub(super) dir: &'a Path,
    pub(super) cluster: Cluster,
    pub(super) api: Api,
    pub(super) provider: Provider,
    pub(super) busy_provider: Provider,
    pub(super) tool_server: Value,
    /// How many companies and backups were begun.
    pub(super) companies: AtomicU64,
    pub(super) backups: AtomicU64,
    pub(super) activating: Mutex<()>,
    pub(super) cutting: Mutex<()>,
    /// Each message holds it for reading. A restore stops the load by holding it for writing.
    pub(super) sending: RwLock<()>,
    /// How many steps succeeded, and how often the fleet was whole.
    pub(super) steps: AtomicU64,
    pub(super) wholes: AtomicU64,
    pub(super) receipts: parking_lot::Mutex<Receipts>,
    /// When the run began to stop the fleet for good.
    pub(super) stopped_at: parking_lot::Mutex<Option<Instant>>,
    began: Timestamp,
}

impl<'a> Trial<'a> {
    pub(super) async fn new(chaos: &'a Chaos, dir: &'a Path) -> Result<Trial<'a>, Unavailable> {
        let Chaos { run, args, load, .. } = chaos;
        let calls = dir.join("calls");
        let program = args.previous.as_deref().or(args.crewlet.as_deref());
        *load.calls.lock() = Calls::create(&calls)?;
        if args.alone && args.faults != [Kind::PowerCut] {
            return Err(Unavailable::Client("--alone works only with --faults power_cut".to_owned()));
        }
        if args.faults.contains(&Kind::PowerCut)
            && args.faults.iter().any(|kind| matches!(kind, Kind::Replace | Kind::Restore))
        {
            return Err(Unavailable::Client("--faults power_cut does not work with replace or restore".to_owned()));
        }
        if args.faults.contains(&Kind::CrashLoop) && args.client_nodes.is_none() {
            return Err(Unavailable::Client("--faults crash_loop needs --client-nodes".to_owned()));
        }
        let cluster = Cluster::new(run.clone(), dir, args, &load.token, program).await?;
        if args.faults.iter().any(|kind| matches!(kind, Kind::SlowDisk | Kind::HungDisk)) {
            let mut idle = tokio::process::Command::new("cat");
            let idle = idle.stdin(std::process::Stdio::piped()).kill_on_drop(true).spawn()?;
            // Fails now, and not in the middle of the run.
            testbed::disk::SlowDisk::attach(idle.id().unwrap_or_default(), ASK_EVERY).await?;
        }
        if args.bound {
            (0..cluster.member_count()).try_for_each(|place| cluster.bind(place))?;
        }
        if args.faults.contains(&Kind::Clock) {
            let library = testbed::clock::library();
            if library.is_none() && args.crewlet.is_some() {
                let why = "--faults clock needs libfaketime for another build: install that package";
                return Err(Unavailable::Client(why.to_owned()));
            }
            cluster.fake_clocks(library.as_deref())?;
        }
        Ok(Trial {
            chaos,
            dir,
            api: Api { nodes: cluster.clients()?, seats: args.seats },
            cluster,
            provider: load.provider(args.answers, true).await?,
            busy_provider: Provider::start(run.env.clone(), 0, Pace::default(), Arc::new(BusyModel)).await?,
            tool_server: tool_server(&calls, args.crewlet.is_none())?,
            companies: 1.into(),
            backups: 1.into(),
            activating: Mutex::default(),
            cutting: Mutex::default(),
            sending: RwLock::default(),
            steps: 0.into(),
            wholes: 0.into(),
            receipts: parking_lot::Mutex::default(),
            stopped_at: parking_lot::Mutex::default(),
            began: run.env.wall(),
        })
    }

    /// Does `work` while the nodes are kept running and their probes are read.
    pub(super) async fn tended<T>(&self, work: impl Future<Output = Result<T, Failure>>) -> Result<T, Failure> {
        let tend = async {
            loop {
                if let Err(error) = self.cluster.tend() {
                    return error;
                }
                self.chaos.run.env.sleep(TEND_EVERY).await;
            }
        };
        tokio::select! {
            done = work => done,
            error = tend => Err(error.into()),
            (never, ..) = select_all(self.cluster.places().into_iter().map(|place| Box::pin(self.watch(place)))) => match never {},
        }
    }

    /// Records what one node says about faults and seats. A node under a fault may say nothing.
    async fn watch(&self, place: usize) -> Infallible {
        let env = &self.chaos.run.env;
        let seen = &self.chaos.seen;
        let mut reads = 0;
        loop {
            env.sleep(ASK_EVERY).await;
            let Ok(health) = self.api.node(place).health().await else { continue };
            let at = env.now();
            let by = health.node;
            let faults = health.faults.into_iter();
            seen.lock().sightings.extend(faults.map(|it| Sighting {
                at,
                by: by.clone(),
                kind: it.kind,
                subject: it.subject,
            }));
            reads += 1;
            if reads % LIST_AFTER == 0
                && let Ok(listing) = self.api.node(place).fleet().await
            {
                let seats = listing.seats.into_iter();
                seen.lock().listed.extend(seats.filter_map(|it| Some((seat_number(&it.name)?, it.token, it.node))));
            }
        }
    }

    /// Gives the fleet its first company, and waits until it serves. A node that ends meanwhile ends the wait.
    pub(super) async fn bring_up(&self) -> Result<(), Failure> {
        let places = self.cluster.places();
        let up = async {
            self.activate().await?;
            let is_up = async |_| {
                self.api.serving(&places).await?;
                self.api.sound().await
            };
            self.until("the start", is_up).await
        };
        let ended = async {
            loop {
                if let Some(wrong) = self.cluster.ends.lock().iter().find_map(|end| end.wrong.clone()) {
                    return wrong;
                }
                self.chaos.run.env.sleep(TEND_EVERY).await;
            }
        };
        tokio::select! {
            up = up => up,
            wrong = ended => Err(Failure::Step(wrong)),
        }
    }

    /// Sends messages and causes the faults. Then reads the fleet at rest; `None` if it does not answer.
    pub(super) async fn run(&self) -> Result<Option<Stored>, Failure> {
        let run = &self.chaos.run;
        let first = self.chaos.run.env.now();
        let warmup = self.chaos.warmup;
        let measured_from = first + warmup;
        run.recorder.measure_from(measured_from);
        run.enter(if warmup.is_zero() { "load" } else { "warm_up" });
        let twin = self.plant().await?;
        // The run's own end means an interruption, so the load has one of its own.
        let load = run.part();
        let faults = async {
            if !warmup.is_zero() {
                run.env.sleep_until(measured_from).await;
                run.enter_at("load", measured_from);
            }
            self.episodes(measured_from).await?;
            load.end_at((measured_from + run.duration).max(run.env.now() + TAIL));
            Ok::<_, Failure>(())
        };
        let sends = async {
            let due = |number| first + self.chaos.args.rate.offset(number);
            let messages = load.open_loop("send", due, |_, due| self.send(due, twin.as_ref().map(|(_, api)| api)));
            tokio::join!(messages, Box::pin(self.clients(&load)));
            Ok(())
        };
        tokio::try_join!(Box::pin(faults), Box::pin(sends))?;
        run.enter(DRAIN);
        self.whole("at the end").await?;
        self.settle_charges().await;
        for (seat, log) in self.until("the last histories", async |_| self.api.logs().await).await?.iter().enumerate() {
            self.receipts.lock().read(seat, &log.exchanges, Clock::of(run));
        }
        let month = |at: Timestamp| at.strftime("%Y-%m").to_string();
        let is_same_month = || month(self.began) == month(run.env.wall());
        let Some(outcomes) = Box::pin(self.chaos.load.outcomes(&self.api.nodes)).await else {
            return Ok(None);
        };
        let records = self.until("the last read", async |_| self.api.records(is_same_month).await).await?;
        let program_spent = if self.has_program() { Some(Box::pin(self.finish_program()).await?) } else { None };
        let program_spent = program_spent.filter(|_| is_same_month());
        *self.stopped_at.lock() = Some(run.env.now());
        self.end(&self.cluster.places(), Signal::INT).await?;
        Ok(Some(Stored { records, outcomes, program_spent }))
    }

    /// Sends a message, unless a restore has stopped the load.
    async fn send(&self, due: Instant, twin: Option<&Api>) {
        let Ok(_sending) = self.sending.try_read() else { return };
        let number = self.chaos.load.send(&self.api.nodes, due).await;
        if let Some(twin) = twin {
            self.copy(twin, number).await;
        }
    }

    /// Repeats a step until it succeeds, for at most `--whole-within`. `attempt` gets a place, which rotates.
    pub(super) async fn until<T>(
        &self,
        what: &str,
        attempt: impl AsyncFn(usize) -> Result<T, String>,
    ) -> Result<T, Failure> {
        let env = &self.chaos.run.env;
        let within = self.chaos.args.whole_within;
        let mut last = "no answer".to_owned();
        let mut place = env.below(self.api.nodes.len() as u64) as usize;
        let attempts = async {
            loop {
                match Box::pin(attempt(place)).await {
                    Ok(done) => return done,
                    Err(why) => last = why,
                }
                tracing::debug!(what, why = last, "step_repeated");
                place += 1;
                env.sleep(ASK_EVERY).await;
            }
        };
        let done = env.within(env.now() + within, attempts).await;
        self.steps.fetch_add(done.is_ok().into(), Ordering::Relaxed);
        done.map_err(|_| Failure::Step(format!("{what}: not within {}: {last}", duration::format(within))))
    }

    /// Waits until all nodes serve, none names a fault, any one may stop, and every message from before now has ended.
    pub(super) async fn whole(&self, when: &str) -> Result<(), Failure> {
        let since = self.chaos.run.env.wall();
        let places = self.cluster.places();
        let attempt = async |_| {
            self.api.serving(&places).await?;
            self.api.sound().await?;
            self.release().await?;
            self.api.caught_up(since).await
        };
        self.until(when, attempt).await.map_err(|failure| Failure::NotWhole(failure.to_string()))?;
        self.wholes.fetch_add(1, Ordering::Relaxed);
        Ok(())
    }

    /// Ends nodes with a signal, and waits until they and their brokers are gone. They stay down.
    pub(super) async fn end(&self, places: &[usize], signal: Signal) -> Result<(), Failure> {
        places.iter().try_for_each(|place| self.cluster.end(*place, signal))?;
        let gone = async |_| match places.iter().find(|place| !self.cluster.is_gone(**place)) {
            Some(place) => Err(format!("{} or its broker still runs", self.cluster.process(*place))),
            None => Ok(()),
        };
        self.until("the end of a node", gone).await
    }
}
