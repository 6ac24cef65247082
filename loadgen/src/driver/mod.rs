//! Runs a scenario: starts the brokers, drives the load, shows its progress, and writes and compares its report.

mod distance;
mod live;
pub(crate) mod options;

use std::convert::Infallible;
use std::future::pending;
use std::sync::Arc;
use std::time::Duration;

use engine::broker::{Access, Tls};
use engine::env::{Env, Instant};
use engine::store::nats::NatsStore;
use engine::tasks;
use futures_util::future::OptionFuture;
use nodeproto::terminal;
use serde_json::{Map, Value};

use self::distance::Distance;
use self::options::{Common, Order, Output};
use crate::harness::baseline::{self, BaselinePlan};
use crate::harness::members::Members;
use crate::harness::run::{DRAIN, OPENING, Run};
use crate::harness::scenario::Scenario;
use crate::harness::target::{Target, Unavailable};
use crate::measure::histogram::nanos;
use crate::measure::recorder::Outcome;
use crate::results::compare::Comparison;
use crate::results::environment::{Environment, Store};
use crate::results::report::{
    Anomalies, BringUp, Findings, Measurements, Own, Phase, PhaseLatency, Report, SchemaVersion, command_line,
    ensure_writable, write_distributions,
};
use crate::results::table::{self, Style};
use crate::results::trend::Trend;
use crate::results::{hlog, junit, page};
use crate::support::console::{Progress, clear_progress, fail, print, progress, say, show_progress, warn};
use crate::support::exit::Exit;
use crate::support::limits;
use crate::support::signals::Signals;

/// The seed of a run that names none, so that any two runs can be compared.
const SEED: u64 = 42;

/// Interval between lines of progress in a file. A new phase has its line at once. With `-v` there is one every second.
const PLAIN_EVERY: Duration = Duration::from_secs(10);

/// The shortest interval between partial reports.
const PARTIAL_EVERY: Duration = Duration::from_secs(5);

pub(crate) async fn drive<S: Scenario>(order: Order<S::Args>, mut signals: Signals) -> Result<Exit, Exit> {
    let Order { args, common } = &order;
    let earlier = common.baseline.as_deref().map(Report::read).transpose();
    let earlier = earlier.map_err(|error| fail(Exit::Usage, format_args!("--baseline: {error}")))?;
    // Runs can only be compared when they share a seed.
    let seed = common.seed.or_else(|| Some(earlier.as_ref()?.seed)).unwrap_or(SEED);
    if common.floor && S::baseline(args).ops.is_empty() {
        return Err(fail(Exit::Usage, format_args!("--floor: {}: {}", S::NAME, S::NO_BASELINE)));
    }
    let known = S::ops();
    if let Some(unknown) = common.slo.iter().map(|slo| &*slo.operation).find(|name| !known.contains(name)) {
        let why = format!("--slo: `{unknown}` is no operation of {}, which has {}", S::NAME, known.join(", "));
        return Err(fail(Exit::Usage, why));
    }
    if common.round_trip.is_some() && common.brokers == 1 {
        return Err(fail(Exit::Usage, "--round-trip is the distance between brokers, so it needs --brokers 3 or 5"));
    }
    S::warnings(args).into_iter().for_each(warn);
    let brokers = if common.url.is_none() { common.brokers } else { 0 };
    let clients = (S::clients(args), S::CLIENTS, S::FILES);
    limits::ensure(clients, brokers * if common.round_trip.is_some() { limits::WITH_RELAYS } else { 1 })
        .map_err(|error| fail(Exit::Failed, error))?;
    if let Some(dir) = common.out.clone() {
        let writable = tasks::blocking(move || ensure_writable(&dir)).await;
        writable.map_err(|error| fail(Exit::Failed, format_args!("--out: {error}")))?;
    }
    if let Some(path) = common.junit.clone() {
        let writable = tasks::blocking(move || ensure_writable(path.parent().unwrap_or(&path))).await;
        writable.map_err(|error| fail(Exit::Failed, format_args!("--junit: {error}")))?;
    }
    let env = Env::seeded(seed);
    let distance = OptionFuture::from(common.round_trip.map(|asked| Distance::start(env.clone(), asked))).await;
    let distance = distance.transpose().map_err(|error| fail(Exit::Failed, format_args!("--round-trip: {error}")))?;
    let reached = async {
        if S::HAS_BROKERS {
            return Ok(None);
        }
        let target = match &common.url {
            None => Target::embedded(common.brokers, &env, distance.as_ref().map(|it| &it.network)).await?,
            Some(urls) => {
                let tls = Tls { ca: common.tls_ca.clone(), ..Tls::default() };
                Target::external(Access::external(urls, common.creds.clone(), tls)?, &env)
            }
        };
        let first = target.store(0).await?;
        Ok(Some((target, first)))
    };
    let brokers = tokio::select! {
        reached = reached => reached.map_err(unavailable)?,
        exit = signals.first() => {
            return Err(fail(exit, "interrupted before the brokers served: there is nothing to report"));
        }
    };
    let (target, first) = brokers.unzip();
    let ended =
        Box::pin(measure::<S>(order, (seed, earlier), &env, distance.as_ref(), target.as_ref().zip(first), signals))
            .await;
    if let Some(target) = target {
        target.stop().await.map_err(unavailable).ok();
    }
    // The result is the last output.
    let (exit, text) = ended?;
    clear_progress();
    Ok(print(&text).err().unwrap_or(exit))
}

/// The time until the next partial report. Writing one delays operations, so it gets too small a share of the run to move a p99.
fn partial_interval(took: Duration) -> Duration {
    (took * 1000).clamp(PARTIAL_EVERY, PARTIAL_EVERY * 60)
}

/// Whether the anomalies show a defect. Missing answers are expected when the scenario itself reports an overload.
fn has_failed(anomalies: &Anomalies, scenario: Option<Exit>) -> bool {
    let is_overloaded = scenario.is_some_and(|exit| exit != Exit::Ok);
    anomalies.wrong() > 0 || anomalies.ops_unsettled > 0 && !is_overloaded
}

fn unavailable(error: Unavailable) -> Exit {
    fail(error.exit(), error)
}

/// Runs the scenario on these brokers. Returns the exit code and the text of the result. Closes all connections before it returns, so that the brokers can end quietly.
async fn measure<S: Scenario>(
    Order { args, common }: Order<S::Args>,
    (seed, earlier): (u64, Option<Report>),
    env: &Env,
    distance: Option<&Distance>,
    brokers: Option<(&Target, NatsStore)>,
    mut signals: Signals,
) -> Result<(Exit, String), Exit> {
    let brokers = brokers.as_ref().map(|(target, first)| (*target, first));
    let target = brokers.map(|(target, _)| target);
    let replicas = brokers.map_or(common.brokers, |(target, first)| target.replicas(first));
    let of_nodes = || Store { replicas: Some(replicas.into()), storage: Some("file".into()), ..Store::default() };
    let store = brokers.map_or_else(of_nodes, |(target, first)| target.described(first));
    let environment = tasks::blocking(move || Environment::of(store)).await;
    // The id is independent of the seed: two runs with one seed have different ids.
    let run_id = format!("{:016x}", Env::system().random());
    let named = (format!("loadgen_{run_id}"), replicas);
    let run = Run::new(env, &S::ops(), seed, common.duration, named);
    if let Some(distance) = distance {
        run.network.get_or_init(|| distance.network.clone());
    }
    let started_at = env.wall();
    let raw = if common.floor { S::baseline(&args) } else { BaselinePlan::default() };
    let params = serde_json::to_value(&args).expect("arguments always serialise");
    let mut scenario = S::new(args, run.clone());
    scenario.expect(&common.slo);
    let session = Session { common, earlier, target, distance, environment, run_id, started_at, params, run, scenario };
    let Session { run, scenario, .. } = &session;

    tracing::info!(buckets = run.prefix, replicas = run.replicas, "scenario_started");
    if let Some(target) = target {
        target.sampled_by(&run.sampler);
    }
    let _stalls = tasks::spawn(run.recorder.watch_for_stalls(env.clone()));
    let sampler = run.sampler.clone();
    let _samples = tasks::spawn(async move { sampler.run().await });
    let _lag = watch_lag(env, target, run).await;
    let mut ended_by = None;
    let interrupted = async {
        ended_by = Some(signals.first().await);
        run.interrupt();
        // Once the scenario works, it ends in order.
        if run.phase() != OPENING {
            pending().await
        }
    };
    let work = async {
        match brokers {
            Some((target, first)) => scenario.work(target, first).await,
            None => scenario.work_alone().await,
        }
    };
    let worked = tokio::select! {
        worked = work => worked,
        () = interrupted => Ok(()),
        never = session.show() => match never {},
    };
    clear_progress();
    run.sampler.sample();
    let whole = worked.is_ok() && !run.is_interrupted() && run.recorder.measured_from().is_some();
    let mut floor = Ok(None);
    if let Some((target, first)) = brokers.filter(|_| whole && !raw.ops.is_empty()) {
        tokio::select! {
            measured = baseline::measure(&raw, run, target, first) => {
                floor = measured.map(Some).map_err(|error| fail(error.exit(), format_args!("--floor: {error}")));
            }
            // The scenario has ended, so its report is complete except for the interrupted measurement.
            exit = signals.first() => ended_by = Some(exit),
        }
    }
    let exit = worked.map(|()| session.conclude(!whole, floor, ended_by)).map_err(unavailable);
    if let Some((_, first)) = brokers.filter(|(target, _)| target.members().is_none()) {
        let raw = (!raw.ops.is_empty()).then_some(baseline::BUCKET);
        for bucket in S::buckets().into_iter().chain(raw).map(|name| run.bucket(name).name) {
            if let Err(unknown) = first.delete(&bucket).await {
                say(format_args!("loadgen: bucket {bucket} was left behind: {unknown}"));
            }
        }
    }
    exit
}

/// Watches the Raft lag of embedded brokers. A single broker has no lag.
async fn watch_lag(env: &Env, target: Option<&Target>, run: &Run) -> Option<tasks::Task<()>> {
    let (members, system) = target?.members().filter(|(members, _)| members.len() > 1)?;
    let of = members.len();
    let sampler = run.sampler.clone();
    // Without the system account, the report has null for the lag and is complete otherwise.
    let asked = Members::connect(env, system).await.inspect_err(|error| tracing::warn!(%error, "raft_lag_not_watched"));
    let asked = asked.ok()?;
    Some(tasks::spawn(async move { match asked.watch_lag(of, &sampler).await {} }))
}

/// The sources of a run's reports.
struct Session<'a, S: Scenario> {
    common: Common,
    earlier: Option<Report>,
    target: Option<&'a Target>,
    distance: Option<&'a Distance>,
    environment: Environment,
    run_id: String,
    started_at: jiff::Timestamp,
    params: Value,
    run: Arc<Run>,
    scenario: S,
}

impl<S: Scenario> Session<'_, S> {
    /// Shows progress and writes partial reports until dropped.
    async fn show(&self) -> Infallible {
        let env = &self.run.env;
        let mut write_at = env.now() + PARTIAL_EVERY;
        let mut said = None;
        let plain_every = if tracing::enabled!(tracing::Level::INFO) { Duration::ZERO } else { PLAIN_EVERY };
        loop {
            env.sleep(Duration::from_secs(1)).await;
            let now = env.now();
            let phase = self.run.phase();
            match progress() {
                Progress::Live => show_progress(&live::lines(&self.run, S::NAME, self.scenario.progress(phase), now)),
                Progress::Plain if said.is_none_or(|(at, last)| phase != last || now.since(at) >= plain_every) => {
                    said = Some((now, phase));
                    say(self.line(now));
                }
                Progress::Plain | Progress::None => {}
            }
            if let Some(dir) = self.common.out.clone()
                && now >= write_at
            {
                let report = self.report(true);
                // Writing blocks on the disk, so it runs apart from the operations.
                if let Err(error) = tasks::blocking(move || report.write(&dir)).await {
                    tracing::warn!(%error, "partial_report_not_written");
                }
                write_at = now + partial_interval(env.now().since(now));
            }
        }
    }

    fn line(&self, now: Instant) -> String {
        let phase = self.run.phase();
        let anomalies = self.run.found.lock().total();
        let so_far = self.scenario.progress(phase).unwrap_or_else(|| {
            let counts = self.run.recorder.totals();
            let [ok, refused, unknown] = [Outcome::Ok, Outcome::Refused, Outcome::Unknown].map(|of| counts.of(of));
            format!("{ok} ok, {refused} refused, {unknown} unknown, {} in flight", counts.in_flight())
        });
        let seconds = now.since(self.run.recorder.origin()).as_secs();
        format!("{seconds:>4} s  {phase:<8}  {so_far}, {anomalies} anomalies")
    }

    /// Writes the final report, and returns the exit code and the text to print. The text has the comparisons to the earlier
    /// report and to raw requests. A failed comparison changes the exit code.
    fn conclude(
        &self,
        interrupted: bool,
        floor: Result<Option<Map<String, Value>>, Exit>,
        ended_by: Option<Exit>,
    ) -> (Exit, String) {
        let mut report = self.report(interrupted);
        self.common
            .slo
            .iter()
            .filter_map(|slo| slo.warning(&report.measurements))
            .for_each(crate::support::console::warn);
        let has_failed = has_failed(&report.findings.anomalies, self.scenario.exit());
        let mut exit = match ended_by {
            // An anomaly takes precedence over an interruption.
            _ if has_failed => Exit::Failed,
            Some(signal) => signal,
            None if interrupted => Exit::Unavailable,
            None => floor.as_ref().err().copied().unwrap_or(Exit::Ok),
        };
        report.params.extend(floor.ok().flatten().map(|floor| ("floor".to_owned(), floor.into())));
        let compared = self.earlier.as_ref().map(|earlier| Comparison::of(earlier, &report));
        if exit == Exit::Ok
            && let Some(answered) = self.scenario.exit()
        {
            exit = answered;
        } else if exit == Exit::Ok
            && (report.slos.iter().any(|slo| !slo.met)
                || report.trends.iter().any(Trend::fails)
                || table::seats_missing(&report) > 0)
        {
            exit = Exit::Missed;
        }
        if exit == Exit::Ok && self.common.fail_on_regression {
            exit = compared.as_ref().map_or(exit, Comparison::exit);
        }
        if let Some(dir) = &self.common.out {
            let recorder = &self.run.recorder;
            let histograms = write_distributions(dir, &recorder.snapshot())
                .and_then(|()| hlog::write(dir, &report, &recorder.by_due_time()));
            match histograms.and_then(|()| report.write(dir)) {
                Ok(path) => say(format_args!("report: {}", terminal::line(&path.to_string_lossy()))),
                Err(error) => exit = fail(Exit::Failed, error),
            }
        }
        let beside = || Some(self.common.out.as_ref()?.join("report.html"));
        if let Some(path) = self.common.html.clone().or_else(beside)
            && let Err(error) = page::write(&path, &report)
        {
            exit = fail(Exit::Failed, error);
        }
        let gate = compared.as_ref().filter(|_| self.common.fail_on_regression);
        if let Some(path) = &self.common.junit
            && let Err(error) = junit::write(path, &report, gate, exit)
        {
            exit = fail(Exit::Failed, error);
        }
        let compared = compared.map(|compared| if self.common.table { compared.render() } else { compared.summary() });
        let text = match self.common.output {
            Output::Text => {
                let report = report.escaped();
                let remarks = [S::remarks(&report), baseline::remarks(&report)].concat();
                let style = Style::of_stdout();
                let text = match S::summary(&report, &style) {
                    _ if self.common.table => table::render(&report, &remarks, &style),
                    Some(text) if !has_failed => text,
                    _ => table::summary(&report, &remarks, &style),
                };
                let text = format!("{text}{}{}", distance::remark(&report).unwrap_or_default(), S::appendix(&report));
                compared.map_or_else(|| text.clone(), |compared| format!("{text}\n{compared}"))
            }
            Output::Json => {
                // Stdout contains the report only.
                compared.iter().flat_map(|text| text.lines()).for_each(say);
                let text = serde_json::to_string_pretty(&report).expect("a report always serialises");
                format!("{}\n", terminal::json(&text))
            }
        };
        (exit, text)
    }

    fn report(&self, interrupted: bool) -> Report {
        let Run { env, sampler, recorder, .. } = &*self.run;
        let now = env.now();
        let from = recorder.measured_from().unwrap_or(now).min(now);
        let t_ns = |at: Instant| nanos(at.since(recorder.origin()));
        let phases = self.run.phases();
        let to = phases.iter().find(|(name, ..)| *name == DRAIN).map_or(now, |(_, began, _)| *began);
        let to = recorder.measured_until().unwrap_or(to).min(to);
        let snapshot = recorder.snapshot();
        let phase = |(number, (name, from, to)): (usize, &(&'static str, Instant, Instant))| Phase {
            name: (*name).to_owned(),
            start_ns: t_ns(*from),
            end_ns: t_ns(*to),
            brokers_cpu_percent: sampler.servers_cpu_percent(*from, *to),
            generator_cpu_percent: sampler.own(*from, *to).cpu_percent_mean,
            ops: PhaseLatency::of(&snapshot, number),
        };
        let mut faults = self.target.map(|target| target.faults(recorder.origin())).unwrap_or_default();
        faults.extend(sampler.faults().into_iter().chain(self.scenario.faults()));
        faults.sort_by_key(|fault| fault.t_ns);
        let measurements = Measurements::of(&snapshot);
        let params = self.params();
        let findings = Findings::from(*self.run.found.lock());
        let brought_up = phases.iter().find(|(name, ..)| *name == "bring_up" && recorder.measured_from().is_some());
        let seats = params.get("seats").and_then(Value::as_u64);
        Report {
            schema_version: SchemaVersion::V1,
            run_id: self.run_id.clone(),
            started_at: self.started_at,
            duration_ns: nanos(to.since(from)),
            interrupted,
            command: command_line(std::env::args_os().map(|argument| argument.to_string_lossy().into_owned())),
            seed: self.run.seed,
            environment: self.environment.clone(),
            findings,
            slos: (self.scenario.slos()).unwrap_or_else(|| {
                self.common.slo.iter().map(|slo| slo.judge_recorded(&measurements, &snapshot)).collect()
            }),
            measurements,
            bring_up: brought_up
                .zip(seats)
                .map(|((_, from, to), seats)| BringUp { seats, duration_ns: nanos(to.since(*from)) }),
            params,
            phases: phases.iter().enumerate().map(phase).collect(),
            seats_held: sampler.seats_held(),
            leaders: sampler.led(),
            machine: sampler.machine(from, to),
            servers: sampler.servers(from, to),
            own: Own {
                usage: sampler.own(from, to),
                other_cpu_percent: sampler.other_cpu_percent(from, to),
                stalls: recorder.stalls(),
            },
            faults,
            trends: self.scenario.trends(from, to),
        }
    }

    fn params(&self) -> Map<String, Value> {
        let mut params = self.params.as_object().cloned().unwrap_or_default();
        let results = self.scenario.results().into_iter().chain([("scenario", S::NAME.into())]);
        let results = results.chain(self.distance.into_iter().flat_map(Distance::params));
        params.extend(results.map(|(name, value)| (name.to_owned(), value)));
        params
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn run_when_overloaded_fails_only_on_wrong_answers() {
        let missing = Anomalies { ops_unsettled: 3, ..Anomalies::default() };
        let exits = [None, Some(Exit::Ok), Some(Exit::Missed), Some(Exit::Unavailable)];
        assert_eq!(exits.map(|exit| has_failed(&missing, exit)), [true, true, false, false]);
        assert_eq!(exits.map(|exit| has_failed(&Anomalies { double_holders: 1, ..missing }, exit)), [true; 4]);
        assert_eq!(exits.map(|exit| has_failed(&Anomalies::default(), exit)), [false; 4]);
    }
}
