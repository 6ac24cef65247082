//! What a scenario shares with the driver: the clock, the recorder, the phases, the anomalies and the end of the run.
//!
//! The end is a fixed time, known in advance unless the run is interrupted. Operations due before it are made. Operations due at
//! that time or later never start, regardless of the order of the tasks.

use std::fmt::Display;
use std::future::Future;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use coordproto::answer::Error;
use engine::env::{Env, Instant};
use engine::jetstream::CostMeter;
use engine::lease::{LeaseConfig, Leases};
use engine::store::{BucketSpec, OpenError, Store};
use engine::tasks::Task;
use futures_util::future::join_all;
use futures_util::stream::{FuturesUnordered, StreamExt};
use parking_lot::Mutex;
use testbed::Network;
use testbed::alarm::Alarm;
use tokio::sync::watch;

use crate::measure::recorder::{Op, Outcome, Recorder};
use crate::measure::sampler::Sampler;
use crate::measure::traffic::Traffic;
use crate::results::report::Found;

/// The phase before a scenario enters its first one.
pub(crate) const OPENING: &str = "opening";

/// The phase at the end of the measurement: no new operations start, and the run waits for those in flight.
pub(crate) const DRAIN: &str = "drain";

/// Timeout for operations in flight at the end. Each also has its own deadline.
const DRAIN_WITHIN: Duration = Duration::from_secs(30);

pub(crate) struct Run {
    pub(crate) env: Env,
    /// Determines the schedule.
    pub(crate) seed: u64,
    /// The length of the measurement.
    pub(crate) duration: Duration,
    /// The first part of every bucket's name.
    pub(crate) prefix: String,
    pub(crate) replicas: u8,
    pub(crate) recorder: Recorder,
    pub(crate) sampler: Arc<Sampler>,
    pub(crate) found: Found,
    pub(crate) traffic: Traffic,
    /// The network between the members of each cluster, if the run has a round trip.
    pub(crate) network: OnceLock<Network>,
    alarm: Alarm,
    phases: Mutex<Vec<(&'static str, Instant)>>,
    end: watch::Sender<Option<Instant>>,
    interrupted: AtomicBool,
    /// The phases of a part are not those of the report.
    is_part: bool,
}

impl Run {
    /// A run that records these operations. Its time axis begins now.
    pub(crate) fn new(
        env: &Env,
        ops: &[&'static str],
        seed: u64,
        duration: Duration,
        (prefix, replicas): (String, u8),
    ) -> Arc<Run> {
        let origin = env.now();
        let mut recorder = Recorder::new(origin);
        ops.iter().for_each(|name| drop(recorder.declare(name)));
        Arc::new(Run {
            env: env.clone(),
            seed,
            duration,
            prefix,
            replicas,
            recorder,
            sampler: Arc::new(Sampler::new(env.clone(), origin)),
            found: Found::default(),
            traffic: Traffic::default(),
            network: OnceLock::new(),
            alarm: Alarm::new(env),
            phases: Mutex::default(),
            end: watch::Sender::new(None),
            interrupted: AtomicBool::new(false),
            is_part: false,
        })
    }

    /// A run for a part of the load, with an end of its own. It shares the clock, the records and the anomalies.
    pub(crate) fn part(&self) -> Arc<Run> {
        Arc::new(Run {
            env: self.env.clone(),
            seed: self.seed,
            duration: self.duration,
            prefix: self.prefix.clone(),
            replicas: self.replicas,
            recorder: self.recorder.clone(),
            sampler: self.sampler.clone(),
            found: self.found.clone(),
            traffic: Traffic::default(),
            network: self.network.clone(),
            alarm: Alarm::new(&self.env),
            phases: Mutex::default(),
            end: watch::Sender::new(None),
            interrupted: AtomicBool::new(false),
            is_part: true,
        })
    }

    /// Makes a request that was due at `due`, and records it. `yes` tells which answers are ok.
    pub(crate) async fn ask<T, E: Clone + Into<Error>>(
        &self,
        name: &str,
        due: Instant,
        yes: impl Fn(&T) -> bool,
        request: impl Future<Output = Result<T, E>>,
    ) -> Result<T, E> {
        let started = self.recorder.op(name).arrival(due).start(self.env.now());
        let (answer, cost) = CostMeter::measure(request).await;
        started.finish(Outcome::of(&answer, yes), self.env.now(), cost.requests);
        if let Err(error) = &answer {
            let error: Error = error.clone().into();
            tracing::debug!(name, %error, "operation_unknown");
        }
        answer
    }

    /// A bucket of this run, whose records do not expire.
    pub(crate) fn bucket(&self, name: &str) -> BucketSpec {
        BucketSpec { name: format!("{}_{name}", self.prefix), age: None, raise_age: false, replicas: self.replicas }
    }

    /// Opens the leases of a client, in the buckets of this run.
    pub(crate) async fn leases<S: Store>(&self, store: &S, lease_ttl: Duration) -> Result<Leases<S>, OpenError> {
        let prefix = self.prefix.clone();
        let replicas = self.replicas;
        Leases::open(self.env.clone(), store, &LeaseConfig { prefix, lease_ttl, replicas }).await
    }

    /// Starts an operation at each due time until the run is over, without waiting for earlier ones. Then waits for all of them.
    /// `op` counts those that were due and never started.
    pub(crate) async fn open_loop<F: Future>(
        &self,
        op: &str,
        due: impl Fn(u64) -> Instant,
        start: impl Fn(u64, Instant) -> F,
    ) {
        let mut number = 0;
        let mut under_way = FuturesUnordered::new();
        loop {
            tokio::select! {
                biased;
                // Polling for answers also sends the requests.
                Some(_answer) = under_way.next() => {}
                over = self.before(due(number)) => {
                    if over {
                        break;
                    }
                    under_way.push(start(number, due(number)));
                    number += 1;
                }
            }
        }
        self.record_dropped(self.recorder.op(op), (number..).map(due));
        while under_way.next().await.is_some() {}
    }

    /// Repeats a final read until it has an answer. It is an anomaly when there is none for `patience`.
    pub(crate) async fn final_read<T, E: Display>(
        &self,
        patience: Duration,
        read: impl AsyncFn() -> Result<T, E>,
    ) -> Option<T> {
        let until = self.env.now() + patience;
        loop {
            match read().await {
                Ok(answer) => return Some(answer),
                Err(error) => tracing::warn!(%error, "final_read_unknown"),
            }
            if self.env.now() >= until {
                self.found.lock().ops_unsettled += 1;
                return None;
            }
            self.env.sleep(Duration::from_millis(500)).await;
        }
    }

    /// Starts a phase and ends the one before it. Takes a sample, so that the resource use of a phase is exact.
    pub(crate) fn enter(&self, phase: &'static str) {
        self.enter_at(phase, self.env.now());
    }

    /// Starts a phase that was planned for `at`. Operations that were due then belong to it, although it starts a little later.
    pub(crate) fn enter_at(&self, phase: &'static str, at: Instant) {
        self.phases.lock().push((phase, at));
        if !self.is_part {
            self.recorder.enter_phase(at);
            self.traffic.enter_phase();
            self.sampler.sample();
        }
    }

    pub(crate) fn phase(&self) -> &'static str {
        self.phases.lock().last().map_or(OPENING, |(phase, _)| phase)
    }

    /// Every phase so far, with its start and end. The last one ends now.
    pub(crate) fn phases(&self) -> Vec<(&'static str, Instant, Instant)> {
        let phases = self.phases.lock();
        let ends = phases.iter().skip(1).map(|(_, began)| *began).chain([self.env.now()]);
        phases.iter().zip(ends).map(|((phase, began), ended)| (*phase, *began, ended)).collect()
    }

    /// The mean CPU of all brokers in a phase, and its length; 100 is one core. `None` before it, or if they were not sampled.
    #[cfg(feature = "rollout")]
    pub(crate) fn brokers_cpu(&self, phase: &str) -> Option<(f64, Duration)> {
        let (_, from, to) = self.phases().into_iter().find(|(name, ..)| *name == phase)?;
        Some((self.sampler.servers_cpu_percent(from, to)?, to.since(from)))
    }

    /// Ends the run at `at`, unless an earlier end is set.
    pub(crate) fn end_at(&self, at: Instant) {
        self.end.send_if_modified(|end| {
            let sooner = end.is_none_or(|end| at < end);
            if sooner {
                *end = Some(at);
            }
            sooner
        });
    }

    /// Ends the run early.
    pub(crate) fn interrupt(&self) {
        self.interrupted.store(true, Ordering::Relaxed);
        self.end_at(self.env.now());
    }

    pub(crate) fn is_interrupted(&self) -> bool {
        self.interrupted.load(Ordering::Relaxed)
    }

    pub(crate) fn end(&self) -> Option<Instant> {
        *self.end.borrow()
    }

    pub(crate) fn is_over(&self) -> bool {
        self.end().is_some_and(|end| end <= self.env.now())
    }

    /// Waits until the run is over.
    pub(crate) async fn over(&self) {
        let mut end = self.end.subscribe();
        loop {
            let known = *end.borrow_and_update();
            // The sender lives as long as this run.
            let _changed = match known {
                None => end.changed().await,
                Some(at) => match self.env.within(at, end.changed()).await {
                    Ok(changed) => changed,
                    Err(_) => return,
                },
            };
        }
    }

    /// Waits until `at`. Returns `true` without further waiting if the run ends by then.
    pub(crate) async fn before(&self, at: Instant) -> bool {
        let mut end = self.end.subscribe();
        tokio::select! {
            biased;
            _ = end.wait_for(|end| end.is_some_and(|end| end <= at.max(self.env.now()))) => true,
            () = self.alarm.wait_until(at) => false,
        }
    }

    /// Counts operations as dropped that were due before the end and not started. `due` has their times in order.
    pub(crate) fn record_dropped(&self, op: &Op, due: impl Iterator<Item = Instant>) {
        let Some(end) = self.end() else { return };
        due.take_while(|at| *at < end).for_each(|at| drop(op.arrival(at)));
    }

    /// Waits until all operations in flight are answered or reach their deadline. One that never ends is an anomaly.
    pub(crate) async fn drain(&self, tasks: Vec<Task<()>>) {
        self.enter(DRAIN);
        let all = join_all(tasks.into_iter().map(Task::join));
        if self.env.within(self.env.now() + DRAIN_WITHIN, all).await.is_err() {
            let left = self.recorder.totals().in_flight().max(1);
            self.found.lock().ops_unsettled += left;
        }
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;

    const S: Duration = Duration::from_secs(1);

    /// A run of a minute on an in-memory store.
    pub(crate) fn run(env: &Env, ops: &[&'static str], duration: Duration) -> Arc<Run> {
        Run::new(env, ops, 42, duration, ("t".to_owned(), 1))
    }

    /// How a run on an in-memory store ended.
    #[derive(Clone, Copy, Debug, PartialEq, Eq)]
    pub(crate) struct Ended {
        pub(crate) interrupted: bool,
        pub(crate) measured: bool,
    }

    pub(crate) const WHOLE: Ended = Ended { interrupted: false, measured: true };

    impl Run {
        /// Does the work of a scenario, and interrupts it when `interrupt` completes.
        pub(crate) async fn until(&self, work: impl Future<Output = ()>, interrupt: impl Future<Output = ()>) -> Ended {
            let mut work = std::pin::pin!(work);
            tokio::select! {
                () = &mut work => {}
                () = interrupt => {
                    self.interrupt();
                    work.await;
                }
            }
            Ended { interrupted: self.is_interrupted(), measured: self.recorder.measured_from().is_some() }
        }
    }

    #[tokio::test(start_paused = true)]
    async fn operation_due_at_the_end_does_not_start() {
        let env = Env::seeded(1);
        let start = env.now();
        let run = run(&env, &[], S);
        assert!(!run.before(start + S).await);
        run.end_at(start + S * 10);
        run.end_at(start + S * 11);
        assert!(!run.before(start + S * 9).await);
        assert_eq!(env.now(), start + S * 9);
        assert!(run.before(start + S * 10).await && !run.is_over());
        run.over().await;
        assert!(env.now() == start + S * 10 && run.is_over());
        assert!(run.before(start + S * 9).await, "too late for what was missed");
    }

    #[tokio::test(start_paused = true)]
    async fn drain_waits_for_a_task_until_its_timeout() {
        let env = Env::seeded(1);
        let start = env.now();
        let run = run(&env, &[], S);
        let after = |wait: Duration| {
            let env = env.clone();
            engine::tasks::spawn(async move { env.sleep(wait).await })
        };
        run.drain(vec![after(S), after(S * 3)]).await;
        assert_eq!((env.now(), run.found.lock().total()), (start + S * 3, 0));
        run.drain(vec![after(S), after(DRAIN_WITHIN * 2)]).await;
        assert_eq!((env.now(), run.found.lock().ops_unsettled), (start + S * 3 + DRAIN_WITHIN, 1));
    }

    #[tokio::test(start_paused = true)]
    async fn interruption_wakes_waiting_tasks_and_drops_missed_operations() {
        let env = Env::seeded(1);
        let start = env.now();
        let run = run(&env, &["claim"], S);
        run.end_at(start + S * 10);
        let interrupted = async {
            env.sleep(S * 3).await;
            run.interrupt();
        };
        let (stopped, ()) = tokio::join!(run.before(start + S * 5), interrupted);
        assert!(stopped && env.now() == start + S * 3);
        run.recorder.measure_from(start);
        run.record_dropped(run.recorder.op("claim"), (0..).map(|i| start + S * i));
        let totals = run.recorder.totals();
        assert_eq!((totals.scheduled, totals.dropped()), (3, 3), "at 0, 1 and 2 s");
    }
}
