//! One step: measures the fleet at its size, and decides whether it holds.

use std::time::Duration;

use engine::env::Instant;

use super::result::{BrokerLoad, Limit, Resource, Stage, Step, StepVerdict};
use super::waits::DiskWaits;
use crate::histogram::{Samples, nanos};
use crate::report::{Arrivals, Judged, Measurements, Server};
use crate::run::Run;
use crate::sampler::Usage;
use crate::slo::Slo;
use crate::units::{count, plural};

/// How long to wait for the last answers of a step.
const ANSWERED_WITHIN: Duration = Duration::from_secs(1);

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

/// The share of the machine that the brokers and the generator took.
pub(super) fn used(step: &Step) -> f64 {
    let each = step.brokers.iter().filter_map(|broker| broker.cpu_percent).chain(step.generator_cpu_percent);
    each.sum::<f64>() / (100.0 * cores() as f64)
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

/// Measures all operations that are due in the next `length`. After `min_length`, the step ends as soon as a service level is out
/// of reach. A step of the search also ends when all levels have a margin. `brokers` are the processes on this machine.
pub(super) async fn measure(
    run: &Run,
    slos: &[Slo],
    brokers: Vec<(String, u32)>,
    (stage, seats): (Stage, u64),
    (min_length, length): (Duration, Duration),
) -> Step {
    let wrong_before = run.found.lock().total();
    let mut waits = DiskWaits::new(&run.env, brokers);
    let from = run.env.now();
    run.recorder.begin_step(&(from..from + length));
    run.sampler.sample();
    let any_level = |test: fn(&Slo, &Samples, f64) -> bool| {
        let done = run.env.now().since(from).div_duration_f64(length);
        slos.iter().any(|slo| run.recorder.step_latency(&slo.operation).is_some_and(|so_far| test(slo, &so_far, done)))
    };
    // A level on a rare operation would count as missed without its figure.
    let has_all_figures = || {
        let measurements = Measurements::of(&run.recorder.step());
        slos.iter().all(|slo| slo.judge(&measurements).measured.is_some())
    };
    let is_decided = || {
        let is_search = matches!(stage, Stage::Double | Stage::Halve);
        is_search && !any_level(Slo::lacks_margin) || any_level(Slo::is_out_of_reach) && has_all_figures()
    };
    let decided = async {
        run.env.sleep(min_length).await;
        while !is_decided() {
            run.env.sleep(CHECK_EVERY).await;
        }
    };
    tokio::select! {
        _over = run.before(from + length) => {}
        () = decided => run.recorder.end_step(run.env.now()),
        never = waits.watch() => match never {},
    }
    run.sampler.sample();
    let to = run.env.now();
    run.before(to + ANSWERED_WITHIN).await;
    let measurements = Measurements::of(&run.recorder.step());
    let wrong = run.found.lock().total() - wrong_before;
    judge(run, slos, (stage, seats), (from, to), &measurements, &waits, wrong)
}

fn judge(
    run: &Run,
    slos: &[Slo],
    (stage, seats): (Stage, u64),
    (from, to): (Instant, Instant),
    measurements: &Measurements,
    waits: &DiskWaits,
    wrong: u64,
) -> Step {
    let cores = cores();
    let (sampler, origin) = (&run.sampler, run.recorder.origin());
    let slos: Vec<_> = slos.iter().map(|slo| slo.judge(measurements)).collect();
    let other_cpu_percent = other_cpu_percent(to.since(from), |offset| sampler.other_cpu_percent(from + offset, to));
    let missed =
        slos.iter().filter(|slo| !slo.met).map(|slo| format!("{} was {}", Judged::words_of(&slo.slo).0, slo.figure()));
    let mut why: Vec<String> = missed.chain(unanswered(measurements)).collect();
    let verdict = match () {
        () if wrong > 0 => {
            why = vec![plural(wrong, "answer was wrong", "answers were wrong")];
            StepVerdict::Wrong
        }
        () if why.is_empty() => StepVerdict::Holds,
        () if is_disturbed(other_cpu_percent, cores) => StepVerdict::Disturbed,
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

pub(super) fn cores() -> usize {
    std::thread::available_parallelism().map_or(1, usize::from)
}

fn sum(measurements: &Measurements, of: impl Fn(&Arrivals) -> u64) -> u64 {
    measurements.ops.values().map(|op| of(&op.arrivals)).sum()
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
    let ((began, first), (ended, last)) = (written.first()?, written.last()?);
    let seconds = (ended - began) as f64 / 1e9;
    (seconds > 0.0).then(|| (last.saturating_sub(*first) as f64 / seconds).round())
}

/// What filled up first in a step that was too slow; `None` when nothing was full.
pub(super) fn limit(step: &Step, cores: usize, leader: Option<&str>) -> Option<Limit> {
    let of = |resource, broker: Option<&str>| {
        Some(Limit { resource, broker: broker.map(str::to_owned), leads_leases: broker.is_some() && broker == leader })
    };
    let mut missed = step.slos.iter().filter(|slo| !slo.met).peekable();
    if missed.peek().is_some() && missed.all(|slo| slo.slo.starts_with("budgets/")) {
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
    use crate::histogram::Percentiles;
    use crate::report::Anomalies;
    use crate::report::Unit;
    use crate::report::tests::full;

    /// A step in which renewals missed their level.
    pub(in crate::size) fn slow() -> Step {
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
        assert_eq!(
            named(|step| step.slos[0].slo = "budgets/charge.p99<1s".into()),
            Some((Resource::CompanyBudget, false))
        );
        assert_eq!(named(|step| step.brokers.clear()), None);
    }

    #[test]
    fn unanswered_operations_and_lapsed_leases_have_their_words() {
        let mut measurements = full(Anomalies::default()).measurements;
        let why = ["97 of 6,050 answers were unknown", "59 leases ended"];
        assert_eq!(unanswered(&measurements), why);
        for op in measurements.ops.values_mut() {
            (op.arrivals.scheduled, op.arrivals.refused) = (op.arrivals.scheduled * 2, 0);
        }
        assert!(unanswered(&measurements)[0].ends_with(" operations were not answered"));
        measurements.ops.clear();
        assert_eq!(unanswered(&measurements), ["0 of 0 operations were not answered"]);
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
