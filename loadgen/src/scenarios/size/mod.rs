//! `loadgen size`: finds how many seats the brokers carry at a service level.
//!
//! The fleet is real `nodes`, or a `fleet` with a synthetic load. It grows in steps, and each step measures it for up to four
//! heartbeats. `search` chooses the sizes and `step` decides whether one holds. The size found is measured until its verdict is
//! clear, and again after the loss of the broker that leads the leases.

mod args;
mod fleet;
mod footprint;
mod load;
#[cfg(feature = "rollout")]
mod nodes;
mod noise;
mod notes;
mod progress;
mod result;
mod scenario;
mod search;
mod sentence;
mod step;
mod tail;
mod uncertainty;
mod waits;

use std::io::{self, Write};
use std::sync::Arc;
use std::time::Duration;

use engine::broker::ClusterMember;
use engine::env::Env;
use engine::tasks;
use parking_lot::Mutex;

pub(crate) use args::SizeArgs;
pub use result::{Answer, Before, BrokerLoad, Limit, Load, LostBroker, Resource, Sizing, Stage, Step, StepVerdict};

use crate::harness::members::Members;
use crate::harness::run::Run;
use crate::harness::target::Unavailable;
use crate::measure::histogram::nanos;
use crate::measure::recorder::Outcome;
use crate::results::report::Measurements;
use crate::results::slo::Slo;
use crate::scenarios::mix;
use crate::support::duration;
use crate::support::rate::Rate;
use crate::support::units::count as shown;
use load::Work;
use notes::Resized;
use progress::{Plan, Purpose};
use search::{NEAR_CPU_LIMIT, Search};
use step::Measuring;
use uncertainty::Evidence;

/// The first size of a search.
const SEATS_FIRST: u64 = 2_000;

/// The largest size: a listing has at most this many keys.
const SEATS_MOST: usize = 100_000;

/// How long to look at the machine before the first step.
const LOOK: Duration = Duration::from_secs(5);

/// A window is one heartbeat, capped at this value. A step lasts at least one window, or a third of it on idle cores.
const WINDOW_MOST: Duration = Duration::from_secs(15);

/// The proof's least length, in windows. It also caps a search step.
const PROOF: u32 = 4;

/// The least length of the measurement after a broker's loss, in windows.
const AFTER_LOSS: u32 = 2;

/// How often a short step is measured that does not hold.
const TRIES: usize = 2;

/// How often a step is measured that misses by one or two stalls.
const TRIES_STALLED: usize = 3;

/// How often a step is measured that other work disturbs.
const TRIES_DISTURBED: usize = 4;

/// The wait after a resize. The brokers finish the burst of claims in this time.
const SETTLE: Duration = Duration::from_secs(5);

/// The length of a measurement that ends with an event.
const UNLIMITED: Duration = Duration::from_secs(24 * 60 * 60);

fn turns_by_default() -> Rate {
    mix::TURNS.parse().expect("a constant rate")
}

/// A fleet whose number of seats can change.
trait Resize {
    fn seats(&self) -> usize;

    /// How many seats a node renews together.
    fn burst(&self) -> usize;

    /// How long the seats of a new size may take to get a holder.
    fn up_within(&self) -> Duration;

    /// Changes the number of seats. Returns whether all of them came up in time.
    async fn resize(&mut self, seats: usize) -> Result<bool, Unavailable>;
}

pub(crate) struct Size {
    run: Arc<Run>,
    args: SizeArgs,
    slos: Vec<Slo>,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    /// What it does now, for the progress.
    doing: String,
    /// The load that runs; unset before it is chosen.
    work: Option<Work>,
    answer: Option<Answer>,
    seats: Option<u64>,
    too_many: Option<u64>,
    upper_end: Option<u64>,
    limit: Option<Limit>,
    before: Before,
    /// The hypervisor's part of the other work in `before`.
    stolen_percent: Option<f64>,
    steps: Vec<Step>,
    /// One for each step.
    evidence: Vec<Evidence>,
    resizes: Vec<Resized>,
    lost_broker: Option<LostBroker>,
}

impl State {
    /// The seats between which the limit lies.
    fn range(&self) -> Option<[u64; 2]> {
        (self.answer == Some(Answer::Carries)).then_some([self.seats?, self.upper_end?])
    }
}

/// The brokers that this run has started.
struct Brokers<'a> {
    members: &'a [ClusterMember],
    asked: Members,
    /// The first part of the names of the fleet's buckets.
    prefix: &'a str,
}

impl Brokers<'_> {
    fn pids(&self) -> Vec<(String, u32)> {
        self.members.iter().filter_map(|member| Some((member.name().to_owned(), member.pid()?))).collect()
    }

    /// The broker that leads the leases.
    async fn leader(&self) -> Option<String> {
        self.asked.leader(self.pids().len(), &format!("KV_{}_leases", self.prefix)).await
    }
}

impl Size {
    fn window(&self) -> Duration {
        self.args.heartbeat.min(WINDOW_MOST)
    }

    fn doing(&self, what: String) {
        tracing::info!(what, "size_step");
        self.state.lock().doing = what;
    }

    async fn search(&self, fleet: &mut impl Resize, brokers: Option<&Brokers<'_>>) -> Result<Answer, Unavailable> {
        let run = &self.run;
        let before = self.state.lock().before;
        if let Some(seats) = self.args.seats {
            let next = (Stage::Prove, seats as u64);
            let verdict = self.step(fleet, next, brokers).await?;
            let mut state = self.state.lock();
            return Ok(match verdict {
                _ if run.is_over() => Answer::None,
                StepVerdict::Holds => {
                    state.seats = Some(next.1);
                    Answer::Fits
                }
                StepVerdict::TooSlow => {
                    state.too_many = Some(next.1);
                    Answer::DoesNotFit
                }
                StepVerdict::Disturbed | StepVerdict::Unmeasured | StepVerdict::Wrong => Answer::None,
            });
        }
        if step::is_disturbed(before.other_cpu_percent, step::cores()) {
            return Ok(Answer::None);
        }
        let mut search = Search::new(SEATS_FIRST, SEATS_MOST as u64);
        while let Some(next) = search.next() {
            let holds = match self.step(fleet, next, brokers).await? {
                _ if run.is_over() => return Ok(Answer::None),
                _ if step::lasting_overload(&self.state.lock().steps).is_some() => return Ok(Answer::None),
                StepVerdict::Holds => true,
                StepVerdict::TooSlow => false,
                StepVerdict::Disturbed | StepVerdict::Unmeasured | StepVerdict::Wrong => return Ok(Answer::None),
            };
            let used = self.state.lock().steps.last().map_or(0.0, step::used);
            let mut evidence = self.state.lock().evidence.last().cloned().unwrap_or_default();
            // One of several proofs may hold by luck.
            evidence.is_close |=
                self.state.lock().steps.iter().any(|step| {
                    (step.stage, step.seats) == (Stage::Prove, next.1) && step.verdict == StepVerdict::TooSlow
                });
            search.measured(next, holds, used, &evidence);
            if self.state.lock().steps.last().is_some_and(step::is_overloaded) {
                search.overloaded();
            }
            if self.state.lock().steps.last().is_some_and(|step| step::is_near_level(step, &self.slos)) {
                search.near_level();
            }
            let limit = self.limit(&search, brokers).await;
            let generator = limit.as_ref().is_some_and(|limit| limit.resource == Resource::Generator);
            {
                let mut state = self.state.lock();
                state.seats = search.holds();
                state.too_many = search.too_many();
                state.limit = limit;
                state.upper_end = search.upper_end();
            }
            if let Some(seats) = search.found() {
                if self.resize(fleet, (Stage::Prove, seats), brokers).await?.is_some() {
                    return Ok(Answer::None);
                }
                if let Some(brokers) = brokers.filter(|brokers| brokers.members.len() > 1 && !run.is_over()) {
                    self.lose_broker(seats, fleet.burst(), brokers).await?;
                }
                return Ok(if generator || search.too_many().is_none() { Answer::AtLeast } else { Answer::Carries });
            }
        }
        Ok(Answer::DoesNotFit)
    }

    /// Looks for other work on the machine, and measures its disk.
    async fn look(&self, is_here: bool) {
        let run = &self.run;
        run.enter("look");
        self.doing("looking for other work on this machine".to_owned());
        let from = run.env.now();
        let [stolen_before, _] = run.sampler.stolen_and_disk_wait();
        run.before(from + LOOK).await;
        run.sampler.sample();
        let other_cpu_percent = run.sampler.other_cpu_percent(from, run.env.now());
        let stolen =
            run.sampler.stolen_and_disk_wait()[0].zip(stolen_before).map(|(now, before)| now.saturating_sub(before));
        self.state.lock().stolen_percent = stolen.map(|stolen| stolen.div_duration_f64(LOOK) * 100.0);
        let env = run.env.clone();
        let synced = if is_here { tasks::blocking(move || synced_write(&env)).await } else { Ok(None) };
        let synced = synced.inspect_err(|error| tracing::warn!(%error, "synced_write_not_measured"));
        self.state.lock().before = Before { other_cpu_percent, synced_write_ns: synced.ok().flatten().map(nanos) };
    }

    /// Brings the fleet to a size and measures it, again if it does not hold.
    async fn step(
        &self,
        fleet: &mut impl Resize,
        (stage, seats): (Stage, u64),
        brokers: Option<&Brokers<'_>>,
    ) -> Result<StepVerdict, Unavailable> {
        match self.resize(fleet, (stage, seats), brokers).await? {
            Some(failed) => Ok(failed),
            None => self.measure((stage, seats), fleet.burst(), brokers).await,
        }
    }

    /// Brings the fleet to a size. Returns a verdict when its seats do not come up.
    async fn resize(
        &self,
        fleet: &mut impl Resize,
        (stage, seats): (Stage, u64),
        brokers: Option<&Brokers<'_>>,
    ) -> Result<Option<StepVerdict>, Unavailable> {
        let run = &self.run;
        let before = fleet.seats() as u64;
        if before != seats {
            run.enter("grow");
            self.doing(format!("{} seats: changing the fleet from {}", shown(seats), shown(before)));
            let pids = brokers.map(Brokers::pids).unwrap_or_default();
            let mut growing = Measuring::begin(run, pids, (stage, seats), UNLIMITED);
            let began = run.env.now();
            let is_up = growing.watch_disks_while(Box::pin(fleet.resize(seats as usize))).await?;
            if !run.is_over() {
                let seats_held_ns = is_up.then(|| nanos(run.env.now().since(began)));
                self.state.lock().resizes.push(Resized { from: before, seats, seats_held_ns });
            }
            if !is_up {
                let within = duration::format(fleet.up_within());
                let step = growing.fail(format!("not all seats came up within {within}"));
                let renew_unanswered = step::unanswered_renewals(run);
                let evidence = Evidence { is_clear: true, renew_unanswered, ..Evidence::default() };
                return Ok(Some(self.record(step, evidence)));
            }
            run.before(run.env.now() + SETTLE).await;
        }
        Ok(None)
    }

    /// Adds a step to the result, unless a signal cut it short.
    fn record(&self, step: Step, evidence: Evidence) -> StepVerdict {
        let Step { seats, verdict, .. } = step;
        tracing::info!(seats, ?verdict, why = step.why.join(", "), p99 = ?step.renew.p99_ns, "size_step_measured");
        if !self.run.is_over() {
            let mut state = self.state.lock();
            state.steps.push(step);
            state.evidence.push(evidence);
        }
        verdict
    }

    /// How a step ends, and its time limit.
    fn plan(&self, stage: Stage, burst: usize, has_brokers: bool) -> (Plan, Duration) {
        let window = self.window();
        let full = self.window() * PROOF;
        let is_idle = has_brokers && self.state.lock().steps.last().is_none_or(step::is_idle);
        let proof_time = self.args.proof_time.unwrap_or(full * 2);
        let of_seats = if self.args.proof_time.is_some() { Purpose::Answer } else { Purpose::Check };
        // The user needs the figures of an answer, also when it misses a service level.
        let (purpose, min_miss, min_length, time_limit) = match stage {
            Stage::Double if is_idle => (Purpose::Explore, window / 3, window / 3, full),
            Stage::Double | Stage::Halve => (Purpose::Explore, window, window, full),
            Stage::Prove if self.args.seats.is_some() => (of_seats, full, full, proof_time),
            Stage::Prove => (Purpose::Prove, window, full, proof_time),
            Stage::BrokerLost => (Purpose::Check, window * AFTER_LOSS, window * AFTER_LOSS, full),
        };
        (Plan { purpose, min_miss, min_length, burst }, time_limit)
    }

    async fn measure(
        &self,
        (stage, seats): (Stage, u64),
        burst: usize,
        brokers: Option<&Brokers<'_>>,
    ) -> Result<StepVerdict, Unavailable> {
        let run = &self.run;
        let (plan, length) = self.plan(stage, burst, brokers.is_some());
        let mut slow = 0;
        let mut disturbed = 0;
        loop {
            run.enter(stage.name());
            self.doing(format!("{} seats: measuring for up to {}", shown(seats), duration::format(length)));
            let began = run.env.now();
            if stage == Stage::Prove {
                run.recorder.measure_only(&(began..began + length));
            }
            let pids = brokers.map(Brokers::pids).unwrap_or_default();
            let (step, evidence) =
                Box::pin(Measuring::begin(run, pids, (stage, seats), length).check(&self.slos, plan)).await;
            let used = step::used(&step);
            let is_overloaded = step::is_overloaded(&step);
            let is_long =
                stage == Stage::Prove || plan.purpose == Purpose::Explore && run.env.now().since(began) >= length;
            let misses_repeatedly = evidence.misses_repeatedly;
            let verdict = self.record(step, evidence);
            slow += usize::from(verdict == StepVerdict::TooSlow);
            disturbed += usize::from(verdict == StepVerdict::Disturbed);
            let is_final = match verdict {
                StepVerdict::Holds | StepVerdict::Unmeasured | StepVerdict::Wrong => true,
                StepVerdict::TooSlow if is_overloaded || self.args.seats.is_some() => true,
                StepVerdict::TooSlow if !misses_repeatedly => slow >= TRIES_STALLED,
                // Near the CPU limit, the load explains the miss. Skip the retry.
                StepVerdict::TooSlow if used > NEAR_CPU_LIMIT && stage != Stage::BrokerLost => true,
                StepVerdict::TooSlow => is_long || slow >= TRIES,
                StepVerdict::Disturbed => slow + disturbed >= TRIES_DISTURBED,
            };
            if is_final || run.is_over() {
                return Ok(verdict);
            }
            // Without this wait, one short job on the machine would disturb all tries.
            let pause = plan.min_length.max(self.window());
            if verdict == StepVerdict::Disturbed && run.before(began + pause).await {
                return Ok(verdict);
            }
        }
    }

    /// What filled up first at the smallest size that did not hold.
    async fn limit(&self, search: &Search, brokers: Option<&Brokers<'_>>) -> Option<Limit> {
        let too_many = search.too_many()?;
        let leader = match brokers {
            Some(brokers) => brokers.leader().await,
            None => None,
        };
        let state = self.state.lock();
        let step = state.steps.iter().rfind(|step| step.seats == too_many && step.verdict == StepVerdict::TooSlow)?;
        step::limit(step, step::cores(), leader.as_deref())
    }

    /// Kills the broker that leads the leases, and measures the fleet after the election.
    async fn lose_broker(&self, seats: u64, burst: usize, brokers: &Brokers<'_>) -> Result<(), Unavailable> {
        let run = &self.run;
        let leader = brokers.leader().await;
        let Some(member) = brokers.members.iter().find(|member| Some(member.name()) == leader.as_deref()) else {
            tracing::warn!("leader_not_found");
            return Ok(());
        };
        run.enter(Stage::BrokerLost.name());
        self.doing(format!("{} seats: killed {}, which led the leases", shown(seats), member.name()));
        let killed = run.env.now();
        member.kill().await?;
        run.sampler.set_pid(member.name(), None);
        run.recorder.begin_step(&(run.env.now()..killed + UNLIMITED));
        let answered = || {
            let ok = |op| run.recorder.op(op).step_counts().of(Outcome::Ok);
            ok("renew") + ok("renew_retry") > 0
        };
        while !answered() && run.env.now().since(killed) < self.args.heartbeat * 3 {
            if run.before(run.env.now() + Duration::from_millis(20)).await {
                return Ok(());
            }
        }
        let silence = run.env.now().since(killed);
        // Every node renews its seats again, and the other streams finish their elections.
        run.before(run.env.now() + self.args.heartbeat).await;
        let lapsed = step::lapsed(&Measurements::of(&run.recorder.step()));
        let mut lost = LostBroker {
            name: member.name().to_owned(),
            t_ns: nanos(killed.since(run.recorder.origin())),
            silence_ns: answered().then(|| nanos(silence)),
            lapsed,
            holds: None,
        };
        self.state.lock().lost_broker = Some(lost.clone());
        let verdict = self.measure((Stage::BrokerLost, seats), burst, Some(brokers)).await?;
        if !run.is_over() {
            lost.holds = match verdict {
                StepVerdict::Holds => Some(true),
                StepVerdict::TooSlow | StepVerdict::Wrong => Some(false),
                StepVerdict::Disturbed | StepVerdict::Unmeasured => None,
            };
            self.state.lock().lost_broker = Some(lost);
        }
        Ok(())
    }

    fn chosen(&self) -> Work {
        self.state.lock().work.or(self.args.load).unwrap_or(Work::Mix)
    }

    fn sizing(&self) -> Sizing {
        let work = self.chosen();
        let state = self.state.lock();
        let mut sizing = Sizing {
            sentence: String::new(),
            answer: state.answer.unwrap_or(Answer::None),
            seats: state.seats,
            too_many: state.too_many,
            slos: self.slos.iter().map(ToString::to_string).collect(),
            load: work.load(),
            heartbeat_ns: nanos(self.args.heartbeat),
            limit: state.limit.clone(),
            before: state.before,
            steps: state.steps.clone(),
            lost_broker: state.lost_broker.clone(),
        };
        sizing.sentence =
            sentence::sentence(&sizing, work) + &uncertainty::sentence(&sizing, state.range(), &state.evidence);
        if let Some(stolen) = state.stolen_percent.filter(|stolen| *stolen >= 1.0 && sizing.steps.is_empty()) {
            sizing.sentence += &format!(" The hypervisor stole {stolen:.0} % of a core.");
        }
        let planned = sizing.seats.or_else(|| self.args.seats.map(|seats| seats as u64));
        if let Some(seats) = planned.filter(|_| sizing.answer != Answer::None && !matches!(work, Work::Heartbeats)) {
            let turns = self.args.turns.unwrap_or_else(turns_by_default);
            sizing.sentence += &footprint::sentence(turns.of_each(seats));
        }
        sizing
    }
}

/// The median time to write and sync 4 KiB in the directory of temporary files, where the brokers have theirs.
fn synced_write(env: &Env) -> io::Result<Option<Duration>> {
    let mut file = tempfile::tempfile()?;
    let mut took = Vec::new();
    for _ in 0..31 {
        let began = env.now();
        file.write_all(&[7; 4096])?;
        file.sync_data()?;
        took.push(env.now().since(began));
    }
    took.sort_unstable();
    Ok(took.get(took.len() / 2).copied())
}

#[cfg(test)]
mod tests;
