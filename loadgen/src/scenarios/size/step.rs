//! One step: measures the fleet at its size, and decides whether it holds.

use std::time::Duration;

use engine::env::Instant;

use super::noise::NoiseReadings;
use super::progress::{Plan, Progress};
use super::result::{BrokerLoad, Limit, Resource, Stage, Step, StepVerdict};
use super::uncertainty::Evidence;
use super::waits::DiskWaits;
use crate::harness::run::Run;
use crate::measure::histogram::nanos;
use crate::measure::sampler::Usage;
use crate::results::report::{Arrivals, Judged, Measurements, Server};
use crate::results::slo::Slo;
use crate::support::units::{count, plural};

/// The shortest and the longest wait for the last answers of a step.
const ANSWER_WAIT_MIN: Duration = Duration::from_secs(1);
const ANSWER_WAIT_MAX: Duration = Duration::from_secs(15);

/// How often a step checks whether its result is clear.
const CHECK_EVERY: Duration = Duration::from_secs(1);

/// The least share of the operations due that must be answered.
const ANSWERED_LEAST: f64 = 0.99;

/// The largest share of operations without a trustworthy answer.
const UNKNOWN_MOST: f64 = 0.001;

/// The largest share of the machine that other work may take.
const OTHER_MOST: f64 = 0.1;

/// Other work is also checked over this last part of a step.
const RECENT: Duration = Duration::from_secs(15);

/// A broker needs at least this many waiting threads to be short of something.
const WAITING_LEAST: f64 = 0.5;

/// The share of the machine at which its cores are full.
const FULL: f64 = 0.9;

/// Below this share of the machine, twice the seats still leave much of it free.
const IDLE: f64 = 0.3;

/// A charge makes two writes. A higher ratio of its latency to a renewal's shows contention on the company's record.
const CONTENDED: f64 = 4.0;

/// The share of the machine that the brokers and the generator took.
pub(super) fn used(step: &Step) -> f64 {
    let each = step.brokers.iter().filter_map(|broker| broker.cpu_percent).chain(step.generator_cpu_percent);
    each.sum::<f64>() / (100.0 * cores() as f64)
}

/// Whether a step failed for more than its service levels. No short disturbance explains that.
pub(super) fn is_overloaded(step: &Step) -> bool {
    step.why.len() > step.slos.iter().filter(|slo| !slo.met).count()
}

/// Whether a step held with most of the machine free.
pub(super) fn is_idle(step: &Step) -> bool {
    let is_measured = step.brokers.iter().all(|broker| broker.cpu_percent.is_some());
    step.verdict == StepVerdict::Holds && is_measured && used(step) < IDLE
}

/// Whether a latency is above a third of its limit. On an idle machine that is the disk's or the network's, and does not grow.
pub(super) fn is_near_level(step: &Step, slos: &[Slo]) -> bool {
    let mut latencies =
        slos.iter().zip(&step.slos).filter_map(|(slo, judged)| slo.latency_limit().zip(judged.measured));
    used(step) >= IDLE && latencies.any(|(limit, ns)| ns * 3.0 > nanos(limit) as f64)
}

/// The size that overloaded the brokers, if they have not recovered: the last step got under half the answers of a smaller one.
pub(super) fn lasting_overload(steps: &[Step]) -> Option<u64> {
    let last = steps.last().filter(|last| last.verdict == StepVerdict::TooSlow)?;
    let largest = steps.iter().map(|step| step.seats).max().filter(|largest| *largest > last.seats)?;
    let mut smaller = steps.iter().filter(|step| step.seats <= last.seats);
    smaller.any(|step| last.answers_per_second < step.answers_per_second / 2.0).then_some(largest)
}

/// Whether other work takes too much of the machine.
pub(super) fn is_disturbed(other_cpu_percent: Option<f64>, cores: usize) -> bool {
    other_cpu_percent.is_some_and(|other| other > OTHER_MOST * 100.0 * cores as f64)
}

/// The CPU of other work over a step, or over its end if that is more. The mean of a long step would hide a short job.
fn other_cpu_percent(length: Duration, mean_from: impl Fn(Duration) -> Option<f64>) -> Option<f64> {
    [Duration::ZERO, length.saturating_sub(RECENT)].into_iter().filter_map(mean_from).reduce(f64::max)
}

/// A measurement that has begun.
pub(super) struct Measuring<'a> {
    run: &'a Run,
    stage: Stage,
    seats: u64,
    from: Instant,
    length: Duration,
    waits: DiskWaits,
    wrong_before: u64,
}

impl<'a> Measuring<'a> {
    /// Measures the operations that are due in the next `length`. `brokers` are the processes on this machine.
    pub(super) fn begin(
        run: &'a Run,
        brokers: Vec<(String, u32)>,
        (stage, seats): (Stage, u64),
        length: Duration,
    ) -> Self {
        let from = run.env.now();
        let wrong_before = run.found.lock().wrong();
        run.recorder.begin_step(&(from..from + length));
        run.sampler.sample();
        Measuring { run, stage, seats, from, length, waits: DiskWaits::new(&run.env, brokers), wrong_before }
    }

    /// Watches the brokers' disks until `work` ends.
    pub(super) async fn watch_disks_while<T>(&mut self, work: impl Future<Output = T>) -> T {
        tokio::select! {
            done = work => done,
            never = self.waits.watch() => match never {},
        }
    }

    /// Ends a step that failed for this reason before its service levels were measured.
    pub(super) fn fail(self, why: String) -> Step {
        self.run.sampler.sample();
        let to = self.run.env.now();
        self.finish(to, &[], |_| vec![why])
    }

    /// Checks the service levels until the plan ends the step.
    pub(super) async fn check(mut self, slos: &[Slo], plan: Plan) -> (Step, Evidence) {
        let Measuring { run, from, length, .. } = self;
        let mut progress = Progress::new(slos, plan, length);
        let mut readings = NoiseReadings::default();
        readings.read(run, false);
        let decided = async {
            loop {
                run.env.sleep(CHECK_EVERY).await;
                readings.read(run, progress.update(&run.recorder));
                if progress.is_over(&run.recorder, run.env.now().since(from)) {
                    break;
                }
            }
        };
        self.watch_disks_while(async {
            tokio::select! {
                biased;
                _over = run.before(from + length) => {}
                () = decided => run.recorder.end_step(run.env.now()),
            }
        })
        .await;
        readings.read(run, progress.update(&run.recorder));
        run.sampler.sample();
        let to = run.env.now();
        // An answer within its service level must not count as missing.
        let allowed = slos.iter().filter_map(Slo::latency_limit).max().unwrap_or_default();
        run.before(to + allowed.clamp(ANSWER_WAIT_MIN, ANSWER_WAIT_MAX)).await;
        progress.update(&run.recorder);
        let step = self.finish(to, slos, unanswered);
        let mut noise = readings.noise(!step.brokers.is_empty(), cores());
        // Other work interrupts the fixed computation.
        noise.fixed_work_ns.take_if(|_| is_disturbed(step.other_cpu_percent, cores()));
        let evidence = progress.evidence(&step, noise, unanswered_renewals(run));
        (step, evidence)
    }

    /// `failures` gives the reasons against the step, apart from its service levels.
    fn finish(self, to: Instant, levels: &[Slo], failures: impl FnOnce(&Measurements) -> Vec<String>) -> Step {
        let Measuring { run, stage, seats, from, waits, wrong_before, .. } = self;
        let sampler = &run.sampler;
        let origin = run.recorder.origin();
        let recorded = run.recorder.step();
        let measurements = &Measurements::of(&recorded);
        let wrong = run.found.lock().wrong() - wrong_before;
        let slos: Vec<_> = levels.iter().map(|slo| slo.judge_recorded(measurements, &recorded)).collect();
        let other_cpu_percent =
            other_cpu_percent(to.since(from), |offset| sampler.other_cpu_percent(from + offset, to));
        let missed = slos.iter().filter(|slo| !slo.met);
        let unmeasured = slos
            .iter()
            .zip(levels)
            .filter(|(slo, level)| slo.measured.is_none() && !level.is_missed_by_unanswered(measurements))
            .count();
        let mut why: Vec<String> = missed.map(Judged::in_words).chain(failures(measurements)).collect();
        let verdict = match () {
            () if wrong > 0 => {
                why = vec![plural(wrong, "answer was wrong", "answers were wrong")];
                StepVerdict::Wrong
            }
            () if why.is_empty() => StepVerdict::Holds,
            () if why.len() == unmeasured => StepVerdict::Unmeasured,
            () if is_disturbed(other_cpu_percent, cores()) => StepVerdict::Disturbed,
            () => StepVerdict::TooSlow,
        };
        let answered = sum(measurements, |op| op.ok + op.refused);
        let renew = measurements.ops.get("renew");
        let broker = |server: Server| BrokerLoad {
            cpu_percent: server.usage.cpu_percent_mean,
            written_bytes_per_second: written(&server.usage, nanos(from.since(origin)), nanos(to.since(origin))),
            waited_for_core: server.usage.cpu_wait_percent_mean.map(|percent| percent / 100.0),
            waited_for_disk: waits.mean(&server.name),
            name: server.name,
        };
        Step {
            stage,
            seats,
            start_ns: nanos(from.since(origin)),
            end_ns: nanos(to.since(origin)),
            verdict,
            why,
            slos,
            renew: renew.map(|op| op.latency_ok.corrected.clone()).unwrap_or_default(),
            answers_per_second: (answered as f64 / to.since(from).as_secs_f64().max(0.001)).round(),
            generator_late_ns: renew.and_then(|op| op.lateness.p99_ns),
            generator_cpu_percent: sampler.own(from, to).cpu_percent_mean,
            other_cpu_percent,
            brokers: sampler.servers(from, to).into_iter().map(broker).collect(),
        }
    }
}

pub(super) fn cores() -> usize {
    std::thread::available_parallelism().map_or(1, usize::from)
}

fn sum(measurements: &Measurements, of: impl Fn(&Arrivals) -> u64) -> u64 {
    measurements.ops.values().map(|op| of(&op.arrivals)).sum()
}

/// The renewals of the current step without a yes or a no.
pub(super) fn unanswered_renewals(run: &Run) -> u64 {
    Arrivals::from(run.recorder.op("renew").step_counts()).unanswered()
}

/// Leases whose renewals came too late.
pub(super) fn lapsed(measurements: &Measurements) -> u64 {
    let renewals = ["renew", "renew_retry", "presence"].into_iter().filter_map(|name| measurements.ops.get(name));
    renewals.map(|op| op.arrivals.refused).sum()
}

/// What was not answered, or too late for a lease.
fn unanswered(measurements: &Measurements) -> Vec<String> {
    let due = sum(measurements, |op| op.scheduled);
    let unknown = sum(measurements, |op| op.unknown + op.errors);
    let answered = sum(measurements, |op| op.ok + op.refused) + unknown;
    let lapsed = lapsed(measurements);
    let mut why = Vec::new();
    if (answered as f64) < due as f64 * ANSWERED_LEAST || due == 0 {
        why.push(format!("{} of {} operations were not answered", count(due - answered), count(due)));
    }
    if unknown as f64 > answered as f64 * UNKNOWN_MOST {
        why.push(format!("{} of {} answers were unknown", count(unknown), count(answered)));
    }
    if lapsed > 0 {
        why.push(plural(lapsed, "lease ended", "leases ended"));
    }
    why
}

/// Bytes written to disk per second.
fn written(usage: &Usage, from_ns: u64, to_ns: u64) -> Option<f64> {
    let within = usage.series.iter().filter(|point| (from_ns..=to_ns).contains(&point.t_ns));
    let written: Vec<_> = within.filter_map(|point| Some((point.t_ns, point.disk_written_bytes?))).collect();
    let (began, first) = written.first()?;
    let (ended, last) = written.last()?;
    let seconds = (ended - began) as f64 / 1e9;
    (seconds > 0.0).then(|| (last.saturating_sub(*first) as f64 / seconds).round())
}

/// What filled up first in a step that was too slow; `None` when nothing was full.
pub(super) fn limit(step: &Step, cores: usize, leader: Option<&str>) -> Option<Limit> {
    let of = |resource, broker: Option<&str>| {
        Some(Limit { resource, broker: broker.map(str::to_owned), leads_leases: broker.is_some() && broker == leader })
    };
    let mut missed = step.slos.iter().filter(|slo| !slo.met).peekable();
    let is_contended = |slo: &Judged| {
        let is_charge = ["budgets/charge.", "budgets/post_charge."].iter().any(|op| slo.slo.starts_with(op));
        is_charge && slo.measured.zip(step.renew.p99_ns).is_some_and(|(ns, renewal)| ns > renewal as f64 * CONTENDED)
    };
    if missed.peek().is_some() && missed.all(is_contended) {
        return of(Resource::CompanyBudget, None);
    }
    let own = step.generator_cpu_percent.unwrap_or_default();
    let brokers: f64 = step.brokers.iter().filter_map(|broker| broker.cpu_percent).sum();
    let all = own + brokers + step.other_cpu_percent.unwrap_or_default();
    let is_full = all >= FULL * 100.0 * cores as f64;
    // Where the cores are not full, a late generator is short of something else.
    let is_late = step.generator_late_ns.zip(step.renew.p99_ns).is_some_and(|(late, p99)| late > p99 / 2);
    if if is_full { own > brokers } else { is_late } {
        return of(Resource::Generator, None);
    }
    let most = |waited: fn(&BrokerLoad) -> Option<f64>| {
        let each = step.brokers.iter().filter_map(|broker| Some((waited(broker)?, broker.name.as_str())));
        each.max_by(|a, b| a.0.total_cmp(&b.0)).filter(|(waited, _)| *waited >= WAITING_LEAST)
    };
    match (most(|broker| broker.waited_for_core), most(|broker| broker.waited_for_disk)) {
        (core, Some((disk, broker))) if core.is_none_or(|(core, _)| disk > core) => of(Resource::Disk, Some(broker)),
        (Some(_), _) => of(Resource::Cores, None),
        _ if is_full => of(Resource::Cores, None),
        _ => None,
    }
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;
    use crate::measure::histogram::Percentiles;
    use crate::results::report::Anomalies;
    use crate::results::report::Unit;
    use crate::results::report::tests::full;

    /// A step in which renewals missed their level.
    pub(in crate::scenarios::size) fn slow() -> Step {
        let slo = Judged { slo: "renew.p99<50ms".into(), measured: Some(81e6), unit: Unit::Ns, met: false };
        let broker = |name: &str, core, disk| BrokerLoad {
            name: name.to_owned(),
            cpu_percent: Some(30.0),
            written_bytes_per_second: None,
            waited_for_core: Some(core),
            waited_for_disk: Some(disk),
        };
        Step {
            stage: Stage::Double,
            seats: 14_000,
            start_ns: 0,
            end_ns: 1,
            verdict: StepVerdict::TooSlow,
            why: vec!["renew p99 was 81.0 ms".to_owned()],
            slos: vec![slo],
            renew: Percentiles { p99_ns: Some(81_000_000), ..Percentiles::default() },
            answers_per_second: 2_000.0,
            generator_late_ns: Some(1_000_000),
            generator_cpu_percent: Some(20.0),
            other_cpu_percent: Some(0.0),
            brokers: vec![broker("n1", 0.6, 0.4), broker("n2", 0.7, 2.5)],
        }
    }

    #[test]
    fn latency_is_near_its_level_only_on_busy_cores() {
        for (level, share, is_near) in [("200ms", 0.4, true), ("250ms", 0.4, false), ("200ms", 0.2, false)] {
            let generator_cpu_percent = Some(share * 100.0 * cores() as f64);
            let step = Step { generator_cpu_percent, brokers: Vec::new(), ..slow() };
            assert_eq!(is_near_level(&step, &[format!("renew.p99<{level}").parse().unwrap()]), is_near);
        }
    }

    #[test]
    fn the_longest_wait_names_the_limit() {
        let named = |change: fn(&mut Step)| {
            let mut step = slow();
            change(&mut step);
            limit(&step, 2, Some("n2")).map(|limit| (limit.resource, limit.leads_leases))
        };
        assert_eq!(named(|_| {}), Some((Resource::Disk, true)));
        assert_eq!(named(|step| step.brokers[0].waited_for_core = Some(3.0)), Some((Resource::Cores, false)));
        assert_eq!(named(|step| step.brokers.truncate(1)), Some((Resource::Cores, false)), "n1 waits for nothing else");
        assert_eq!(named(|step| step.generator_late_ns = Some(60_000_000)), Some((Resource::Generator, false)));
        assert_eq!(named(|step| step.generator_cpu_percent = Some(130.0)), Some((Resource::Generator, false)));
        assert_eq!(named(|step| step.brokers.clear()), None);
    }

    #[test]
    fn budget_is_the_limit_only_when_charges_are_far_slower_than_renewals() {
        for (slo, measured, expected) in [
            ("budgets/charge.p99<100ms", 900e6, Resource::CompanyBudget),
            ("budgets/charge.p99<100ms", 160e6, Resource::Disk),
            ("budgets/used.p99<100ms", 900e6, Resource::Disk),
        ] {
            let slos = vec![Judged { slo: slo.into(), measured: Some(measured), unit: Unit::Ns, met: false }];
            assert_eq!(limit(&Step { slos, ..slow() }, 2, None).unwrap().resource, expected, "{slo}: {measured}");
        }
    }

    #[test]
    fn unanswered_operations_and_lapsed_leases_have_their_words() {
        let mut measurements = full(Anomalies::default()).measurements;
        let why = ["97 of 6,050 answers were unknown", "59 leases ended"];
        assert_eq!(unanswered(&measurements), why);
        for op in measurements.ops.values_mut() {
            op.arrivals.scheduled *= 2;
            op.arrivals.refused = 0;
        }
        assert!(unanswered(&measurements)[0].ends_with(" operations were not answered"));
        measurements.ops.clear();
        assert_eq!(unanswered(&measurements), ["0 of 0 operations were not answered"]);
    }

    #[test]
    fn step_is_idle_only_when_it_held_on_measured_free_cores() {
        let idle = |verdict, broker_share: Option<f64>| {
            let mut step = Step { verdict, generator_cpu_percent: Some(1.0), ..slow() };
            step.brokers.truncate(1);
            step.brokers[0].cpu_percent = broker_share.map(|share| share * 100.0 * cores() as f64);
            is_idle(&step)
        };
        assert_eq!([Some(0.2), Some(0.4), None].map(|share| idle(StepVerdict::Holds, share)), [true, false, false]);
        assert!(!idle(StepVerdict::TooSlow, Some(0.2)));
    }

    #[test]
    fn overload_lasts_when_a_later_step_gets_few_answers() {
        let step = |seats, answers_per_second| Step { seats, answers_per_second, ..slow() };
        let steps = |answers| [step(16_000, 1_900.0), step(32_000, 100.0), step(24_000, answers)];
        assert_eq!(lasting_overload(&steps(5.0)), Some(32_000));
        assert_eq!(lasting_overload(&steps(2_800.0)), None);
        assert_eq!(lasting_overload(&steps(5.0)[..2]), None, "the fleet has not shrunk yet");
    }

    #[test]
    fn short_job_at_the_end_of_a_long_step_is_a_disturbance() {
        let length = Duration::from_secs(60);
        // The job takes one core for the last 6 s.
        let mean_from = |offset| Some(600.0 / length.saturating_sub(offset).as_secs_f64());
        assert!(!is_disturbed(mean_from(Duration::ZERO), 2));
        assert!(is_disturbed(other_cpu_percent(length, mean_from), 2));
    }

    #[test]
    fn a_tenth_of_the_machine_is_a_disturbance() {
        assert_eq!([None, Some(19.0), Some(21.0)].map(|other| is_disturbed(other, 2)), [false, false, true]);
    }
}
