//! Searches on the in-memory store, with simulated time.

mod seeded;

use engine::env::Env;
use engine::store::Store;
use engine::store::faulty::{BucketCall, BucketVerb, Fault, FaultyStore};
use engine::store::memory::MemoryStore;

use super::fleet::Fleet;
use super::*;
use crate::cli::tests::parse;
use crate::harness::scenario::Scenario;
use crate::results::report::Anomalies;
use crate::support::exit::Exit;

const S: Duration = Duration::from_secs(1);

/// Does what a run does, on a store that this function makes.
async fn run<St: Store>(args: &str, store: impl FnOnce(MemoryStore, Env) -> St) -> (Size, Answer) {
    run_with(args, "renew.p99<50ms", None, store).await
}

/// As [`run`], with this service level. A signal interrupts the run after `ends_after`.
async fn run_with<St: Store>(
    args: &str,
    slo: &str,
    ends_after: Option<Duration>,
    store: impl FnOnce(MemoryStore, Env) -> St,
) -> (Size, Answer) {
    let env = Env::seeded(42);
    let store = store(MemoryStore::new(env.clone()), env.clone());
    let mut size = Size::new(parse(args).unwrap(), simulated_run(&env));
    size.expect(&[slo.parse().unwrap()]);
    let run = size.run.clone();
    let _signal = ends_after.map(|after| {
        tasks::spawn(async move {
            run.env.sleep(after).await;
            run.interrupt();
        })
    });
    let mut fleet = Fleet::new(&size.run, size.chosen().load(), size.args.heartbeat, async |_| Ok(store.clone()));
    size.look(false).await;
    let answer = Box::pin(size.search(&mut fleet, None)).await.unwrap();
    Box::pin(fleet.end()).await;
    size.state.lock().answer = Some(answer);
    (size, answer)
}

#[tokio::test(start_paused = true)]
async fn a_size_on_a_fast_store_fits_and_every_answer_is_right() {
    let (size, answer) = run("--seats 400", |memory, _| memory).await;
    assert_eq!((answer, size.sizing().seats), (Answer::Fits, Some(400)));
    assert_eq!(*size.run.found.lock(), Anomalies::default());
    let steps = &size.state.lock().steps;
    assert_eq!((steps.len(), steps[0].verdict), (1, StepVerdict::Holds), "{steps:?}");
    // Four heartbeats. One node beats at the very edge.
    assert!((1_500..=1_600).contains(&steps[0].renew.count), "{steps:?}");
    assert!(size.run.recorder.totals().scheduled > 1_600, "the results of the run are those of the proof");
}

fn simulated_run(env: &Env) -> Arc<Run> {
    let run = crate::harness::run::tests::run(env, &Size::ops(), S * 60);
    run.sampler.ignore_machine();
    run
}

fn slow(call: &BucketCall<'_>) -> Fault {
    match call.verb {
        BucketVerb::Put if call.about.starts_with("seat.s") => Fault::Delay(S / 10),
        _ => Fault::None,
    }
}

/// Measures 1,000 seats. `delay_ms` gives the delay of a renewal by its number. Returns each try with its length in seconds.
async fn tries(stage: Stage, delay_ms: fn(u64) -> u64) -> (Arc<Run>, Vec<(StepVerdict, u64)>) {
    tries_with("--load heartbeats", stage, delay_ms).await
}

async fn tries_with(args: &str, stage: Stage, delay_ms: fn(u64) -> u64) -> (Arc<Run>, Vec<(StepVerdict, u64)>) {
    let env = Env::seeded(42);
    let store = FaultyStore::new(MemoryStore::new(env.clone()), env.clone(), |_| Fault::None);
    let run = simulated_run(&env);
    let mut size = Size::new(parse(args).unwrap(), run.clone());
    size.expect(&["renew.p99<50ms".parse().unwrap()]);
    let mut fleet = Fleet::new(&run, Load::Heartbeats, S * 15, async |_| Ok(store.clone()));
    assert!(fleet.resize(1_000).await.unwrap());
    let mut renewals = 0..;
    store.choose(move |call| match slow(call) {
        Fault::None => Fault::None,
        _ => Fault::Delay(Duration::from_millis(delay_ms(renewals.next().unwrap()))),
    });
    Box::pin(size.step(&mut fleet, (stage, 1_000), None)).await.unwrap();
    let of = |step: &Step| (step.verdict, (step.end_ns - step.start_ns) / nanos(S));
    (run, size.sizing().steps.iter().map(of).collect())
}

#[tokio::test(start_paused = true)]
async fn proof_ends_early_only_when_it_cannot_hold() {
    let (run, slow) = tries(Stage::Prove, |_| 100).await;
    assert_eq!(slow, [(StepVerdict::TooSlow, 15)]);
    assert_eq!(run.recorder.measured_until(), run.recorder.measured_from().map(|from| from + S * 15));
    assert_eq!(tries(Stage::Prove, |_| 5).await.1, [(StepVerdict::Holds, 60)]);
}

#[tokio::test(start_paused = true)]
async fn proof_that_misses_by_one_burst_is_measured_again() {
    let stalled = tries(Stage::Prove, |renewal| if (300..400).contains(&renewal) { 200 } else { 5 }).await.1;
    assert_eq!(stalled, [(StepVerdict::TooSlow, 60), (StepVerdict::Holds, 60)]);
}

#[tokio::test(start_paused = true)]
async fn check_takes_a_minute_unless_proof_time_lets_it_become_clear() {
    // Three nodes send 37 bursts in 185 s, which a p90 needs.
    for (flag, seconds, is_clear) in [("", 60..61, false), ("--proof-time 4m", 170..200, true)] {
        let args = format!("--seats 300 --load heartbeats {flag}");
        let sizing = run_with(&args, "renew.p90<50ms", None, |memory, _| memory).await.0.sizing();
        assert!(seconds.contains(&((sizing.steps[0].end_ns - sizing.steps[0].start_ns) / nanos(S))), "{sizing:?}");
        assert_eq!((sizing.answer, sizing.sentence.contains("--proof-time to 4m")), (Answer::Fits, !is_clear));
    }
}

#[tokio::test(start_paused = true)]
async fn check_that_misses_in_its_first_minute_does_not_stop_when_it_holds_for_a_moment() {
    let stalls = |renewal| if (300..350).contains(&(renewal % 6000)) { 200 } else { 5 };
    let tries = tries_with("--load heartbeats --seats 1000", Stage::Prove, stalls).await.1;
    assert_eq!(tries, [(StepVerdict::TooSlow, 120)]);
}

#[tokio::test(start_paused = true)]
async fn search_step_near_the_limit_measures_longer() {
    assert_eq!(tries(Stage::Double, |_| 5).await.1, [(StepVerdict::Holds, 15)]);
    let near = tries(Stage::Double, |_| 45).await.1;
    assert!(matches!(near[..], [(StepVerdict::Holds, 45..60)]), "{near:?}");
}

#[tokio::test(start_paused = true)]
async fn search_step_with_one_stall_holds_at_the_first_try() {
    let stalled = tries(Stage::Double, |renewal| if (300..320).contains(&renewal) { 200 } else { 5 }).await.1;
    assert!(matches!(stalled[..], [(StepVerdict::Holds, 25..40)]), "{stalled:?}");
}

#[tokio::test(start_paused = true)]
async fn a_size_on_a_slow_store_does_not_fit() {
    let (size, answer) = run("--seats 400 --load heartbeats", |memory, env| FaultyStore::new(memory, env, slow)).await;
    let sizing = size.sizing();
    assert_eq!((answer, sizing.too_many, sizing.steps.len()), (Answer::DoesNotFit, Some(400), 1));
    let p99 = sizing.steps[0].renew.p99_ns.unwrap();
    assert!((100_000_000..110_000_000).contains(&p99) && sizing.steps[0].why.len() == 1, "{:?}", sizing.steps);
    assert_eq!(*size.run.found.lock(), Anomalies::default());
}

#[tokio::test(start_paused = true)]
async fn level_with_too_few_answers_gives_no_answer() {
    let (size, _) = run("--seats 20 --load heartbeats", |memory, _| memory).await;
    let expected = "**No answer**: renew p99 was not measured, because 20 seats gave too few answers.";
    assert_eq!((size.sizing().sentence.as_str(), size.exit()), (expected, Some(Exit::Unavailable)));
}

#[tokio::test(start_paused = true)]
async fn search_step_with_too_few_answers_runs_full_length() {
    // 2,000 seats have 20 nodes, which renew their presence 20 times in a window. A p99 needs 100 answers, a p90 only 10.
    for (slo, verdict, seconds) in
        [("presence.p90<50ms", StepVerdict::Holds, 15), ("presence.p99<50ms", StepVerdict::Unmeasured, 60)]
    {
        let (size, _) = run_with("--load heartbeats", slo, Some(S * 75), |memory, _| memory).await;
        let first = &size.sizing().steps[0];
        assert_eq!((first.verdict, (first.end_ns - first.start_ns) / nanos(S)), (verdict, seconds), "{slo}");
    }
}

#[tokio::test(start_paused = true)]
async fn interrupted_check_gives_no_answer() {
    let (size, _) = run_with("--seats 400 --load heartbeats", "renew.p99<50ms", Some(S * 30), |memory, _| memory).await;
    let sizing = size.sizing();
    assert_eq!((sizing.sentence.as_str(), sizing.steps), ("**No answer**: the run ended early.", Vec::new()));
}

#[tokio::test(start_paused = true)]
async fn slow_answers_within_their_level_count_as_answered() {
    let delayed = |call: &BucketCall<'_>| match slow(call) {
        Fault::None => Fault::None,
        _ if call.bucket.ends_with("leases") => Fault::Delay(S * 19 / 10),
        _ => Fault::None,
    };
    let env = Env::seeded(42);
    let store = FaultyStore::new(MemoryStore::new(env.clone()), env.clone(), |_| Fault::None);
    let run = simulated_run(&env);
    let mut fleet = Fleet::new(&run, Load::Heartbeats, S * 15, async |_| Ok(store.clone()));
    assert!(fleet.resize(3_000).await.unwrap());
    store.choose(delayed);
    let measuring = Measuring::begin(&run, Vec::new(), (Stage::Double, 3_000), S * 60);
    let plan = Plan { purpose: Purpose::Explore, min_miss: S * 15, min_length: S * 15, burst: fleet.burst() };
    let (step, _) = measuring.check(&["renew.p99<5s".parse().unwrap()], plan).await;
    assert_eq!((step.verdict, step.why), (StepVerdict::Holds, Vec::new()));
}

#[tokio::test(start_paused = true)]
async fn resize_when_too_slow_records_measurements() {
    let delayed =
        |call: &BucketCall<'_>| if call.about.starts_with("seat.s") { Fault::Delay(S * 2) } else { Fault::None };
    let (size, answer) =
        run("--seats 400 --load heartbeats", |memory, env| FaultyStore::new(memory, env, delayed)).await;
    let step = &size.sizing().steps[0];
    assert_eq!((answer, &step.why[..]), (Answer::DoesNotFit, &["not all seats came up within 45s".to_owned()][..]));
    assert!(step.answers_per_second > 0.0, "{step:?}");
}

#[tokio::test(start_paused = true)]
async fn size_with_a_founding_longer_than_a_lease_fits() {
    let delayed = |call: &BucketCall<'_>| match call.verb {
        BucketVerb::Put if call.bucket.ends_with("mailboxes") => Fault::Delay(S * 6 / 10),
        _ => Fault::None,
    };
    let (size, answer) = run("--seats 300", |memory, env| FaultyStore::new(memory, env, delayed)).await;
    let steps = size.sizing().steps;
    assert!(answer == Answer::Fits && steps[0].start_ns > nanos(S * 60), "{steps:?}");
}

#[tokio::test(start_paused = true)]
async fn broker_loss_when_size_fails_records_fault_and_exits_3() {
    let (size, _) = run("--seats 400 --load heartbeats", |memory, _| memory).await;
    assert_eq!(size.faults(), []);
    for (lapsed, holds, exit) in [(0, true, Exit::Ok), (0, false, Exit::Missed), (1, true, Exit::Missed)] {
        let lost = LostBroker { name: "n2".into(), t_ns: 7, silence_ns: Some(1), lapsed, holds: Some(holds) };
        size.state.lock().lost_broker = Some(lost);
        assert_eq!(size.exit(), Some(exit), "{lapsed} lapsed, holds: {holds}");
    }
    assert!(matches!(&size.faults()[..], [fault] if fault.server == "n2" && fault.t_ns == 7));
}

/// Renewals are slow while more than 3,300 seats are renewed in a heartbeat.
#[tokio::test(start_paused = true)]
async fn a_search_ends_below_the_limit_of_the_store() {
    let recent: Arc<Mutex<std::collections::VecDeque<engine::env::Instant>>> = Arc::default();
    let store = |memory, env: Env| {
        let clock = env.clone();
        let limited = move |call: &BucketCall<'_>| {
            if call.verb != BucketVerb::Put || !call.about.starts_with("seat.s") || !call.bucket.ends_with("leases") {
                return Fault::None;
            }
            let (now, mut recent) = (clock.now(), recent.lock());
            recent.push_back(now);
            while recent.front().is_some_and(|first| now.since(*first) > S * 15) {
                recent.pop_front();
            }
            if recent.len() > 3_300 { Fault::Delay(S / 5) } else { Fault::None }
        };
        FaultyStore::new(memory, env, limited)
    };
    let (size, answer) = run("--load heartbeats", store).await;
    let sizing = size.sizing();
    let sizes: Vec<_> = sizing.steps.iter().map(|step| (step.stage, step.seats)).collect();
    assert_eq!((answer, sizing.seats, sizing.too_many), (Answer::Carries, Some(3_200), Some(3_500)), "{sizes:?}");
    assert_eq!(*size.run.found.lock(), Anomalies::default());
}

#[tokio::test(start_paused = true)]
async fn fleet_that_shrinks_claims_no_seat_anew() {
    let env = Env::seeded(42);
    let (store, run) = (MemoryStore::new(env.clone()), simulated_run(&env));
    let mut fleet = Fleet::new(&run, Load::Heartbeats, S * 15, async |_| Ok(store.clone()));
    assert!(fleet.resize(3_000).await.unwrap());
    let claims = run.recorder.all().scheduled;
    assert!(fleet.resize(2_000).await.unwrap());
    assert_eq!(fleet.seats(), 2_000);
    assert!(run.recorder.all().scheduled - claims < 10, "only a listing may run meanwhile");
}
