//! Complete runs on the in-memory store, with simulated time.

use engine::env::Env;
use engine::slots::budgets::Budgets;
use engine::store::faulty::{BucketCall, BucketVerb, Fault, FaultRates, FaultyStore};
use engine::store::memory::MemoryStore;

use super::*;
use crate::cli::tests::{parse, senseless};
use crate::harness::run::tests::{Ended, WHOLE};
use crate::harness::target::first_then_all;
use crate::measure::recorder::Counts;
use crate::results::report::{Anomalies, Findings, Verdict};

const S: Duration = Duration::from_secs(1);
const MS: Duration = Duration::from_millis(1);

const SMALL: &str = "--chargers 8,40 --nodes 4 --plain --rounds 50";

/// A store where every request takes one millisecond.
fn store(env: &Env) -> FaultyStore<MemoryStore> {
    FaultyStore::new(MemoryStore::new(env.clone()), env.clone(), |_: &BucketCall<'_>| Fault::Delay(MS))
}

async fn run<St: Store>(
    env: &Env,
    (args, seconds): (&str, u32),
    store: St,
    interrupt: impl Future<Output = ()>,
) -> (Charging, Ended) {
    let args: BudgetsArgs = parse(args).unwrap();
    let nodes = Charging::clients(&args);
    let charging = Charging::new(args, crate::harness::run::tests::run(env, &Charging::ops(), S * seconds));
    let nodes = first_then_all(nodes, async |_| charging.connect(store.clone()).await).await.unwrap();
    let ended = charging.run.until(charging.load(nodes), interrupt).await;
    (charging, ended)
}

fn counts(charging: &Charging, way: Way) -> Counts {
    let name = format!("charge/{}", way.name());
    let all = charging.run.recorder.snapshot();
    all.into_iter().find(|op| op.name == name).unwrap().measured.counts
}

#[test]
fn methods_are_taken_in_one_order_and_numbers_once_each() {
    let args = |line| parse::<BudgetsArgs>(line).unwrap();
    assert_eq!((args("").chargers(), args("").ways()), (vec![32, 100, 1_000], vec![Way::Combined, Way::Uncombined]));
    assert_eq!(args("--combine on").ways(), [Way::Combined]);
    assert_eq!(args("--plain --combine off").ways(), [Way::Uncombined, Way::Plain]);
    assert_eq!(args("--chargers 32,5,32").chargers(), [32, 5]);
    assert_eq!(args("--rate 1600/s --nodes 100").chargers(), [100]);
}

#[test]
fn what_makes_no_sense_names_the_input_and_the_rule() {
    senseless::<BudgetsArgs>(&[
        ("--chargers 32,0", "'0'", "from 1 to 5000"),
        ("--combine maybe", "maybe", "possible values"),
        ("--rounds 10 --duration 1s", "--rounds", "cannot be used with"),
        ("--rate 10/s --chargers 5", "--rate", "cannot be used with"),
    ]);
}

#[tokio::test(start_paused = true)]
async fn every_charge_is_counted_and_judged_in_every_way() {
    let env = Env::seeded(42);
    let (charging, ran) = run(&env, (SMALL, 60), store(&env), std::future::pending()).await;
    assert_eq!((ran, *charging.run.found.lock()), (WHOLE, Anomalies::default()));
    for way in Way::ALL {
        let counts = counts(&charging, way);
        assert_eq!((counts.scheduled, counts.ended()), (50 * 48, 50 * 48), "{way:?}");
        for chargers in [8, 40] {
            let came_to = charging.tally.of(chargers, way);
            assert_eq!((came_to.rounds, came_to.answered() + came_to.unknown), (50, 50 * chargers as u64));
            assert!(came_to.admitted > 0 && came_to.refused > 0, "{way:?}: the ceilings are reached: {came_to:?}");
            assert_eq!(came_to.unknown, came_to.exhausted, "{way:?}");
        }
    }
    let [combined, uncombined, plain] = Way::ALL.map(|way| charging.tally.of(40, way));
    assert_eq!((combined.unknown, uncombined.unknown), (0, 0));
    assert!(combined.requests * 3 < uncombined.requests, "{} of {}", combined.requests, uncombined.requests);
    assert!(combined.busy * 3 < plain.busy, "{:?} of {:?}", combined.busy, plain.busy);
    let reported = charging.tally.reported(&charging.args);
    assert_eq!(reported[1]["ways"]["combined"]["admitted"], combined.admitted);
    let times = &reported[1]["ways"]["combined"]["times"];
    let blocks = |way: &str| times[way].as_array().unwrap().len();
    assert_eq!((blocks("uncombined"), blocks("plain")), (7, 7), "fifty rounds are seven turns of each: {times}");
}

/// Every node charges the same record in each round. No charge runs out of attempts.
#[tokio::test(start_paused = true)]
async fn charges_of_many_nodes_on_one_record_are_all_counted() {
    let env = Env::seeded(42);
    let args = ("--chargers 32 --nodes 32 --combine on --rounds 40", 60);
    let (charging, ran) = run(&env, args, store(&env), std::future::pending()).await;
    assert_eq!((ran, *charging.run.found.lock()), (WHOLE, Anomalies::default()));
    let Charges { unknown, attempts, .. } = charging.tally.of(32, Way::Combined);
    assert_eq!(unknown, 0);
    assert!(attempts < 40 * 32 * 8, "{attempts} attempts");
}

/// Requests and replies are lost or delayed, and reads are stale. An unknown charge is still counted completely or not at all.
#[tokio::test(start_paused = true)]
async fn what_is_unknown_is_no_anomaly() {
    let mut unknown = 0;
    for seed in 0..10 {
        let env = Env::seeded(seed);
        let odds = FaultRates {
            drop_request: 100,
            drop_reply: 100,
            late: 100,
            delay: 200,
            stale: 0,
            wait: Duration::from_millis(30),
        };
        let store = FaultyStore::seeded(MemoryStore::new(env.clone()), env.clone(), odds);
        let args = ("--chargers 12 --nodes 4 --plain --rounds 20", 60);
        let (charging, ran) = run(&env, args, store, std::future::pending()).await;
        assert_eq!((ran, *charging.run.found.lock()), (WHOLE, Anomalies::default()), "seed {seed}");
        unknown += Way::ALL.map(|way| charging.tally.of(12, way).unknown).iter().sum::<u64>();
    }
    assert!(unknown > 0, "the faults show");
}

/// The run detects a charge that no charger made, in either record.
#[tokio::test(start_paused = true)]
async fn a_charge_too_many_fails_the_run() {
    for seat in [None, Some("s0001")] {
        let env = Env::seeded(42);
        let store = store(&env);
        let stranger = async {
            env.sleep(S).await;
            let settings =
                BucketSettings { prefix: "t_combined".into(), replicas: 1, retention: RetentionSettings::default() };
            let budgets = Budgets::open(&store, &settings).await.unwrap();
            let windows = Windows::at(FIRST_DAY.parse().unwrap(), &Zone::parse("timezone", "UTC").unwrap()).unwrap();
            match seat {
                None => budgets.post_charge_org(1, &windows).await.map(drop).unwrap(),
                Some(seat) => budgets.post_charge_seat(seat, 1, &windows).await.map(drop).unwrap(),
            }
            std::future::pending().await
        };
        let (charging, ran) = run(&env, ("--chargers 8,40 --nodes 4 --combine on", 10), store.clone(), stranger).await;
        assert_eq!(ran, WHOLE);
        let found = *charging.run.found.lock();
        assert_eq!(found, Anomalies { budget_miscounted: 1, ..Anomalies::default() }, "{seat:?}");
        assert_eq!(Findings::from(found).verdict, Verdict::Failed);
    }
}

#[tokio::test(start_paused = true)]
async fn an_interruption_ends_it_with_what_was_counted() {
    let env = Env::seeded(42);
    let (charging, ran) = run(&env, ("--chargers 8,40 --nodes 4 --plain", 3600), store(&env), env.sleep(S * 5)).await;
    assert_eq!((ran, *charging.run.found.lock()), (Ended { interrupted: true, ..WHOLE }, Anomalies::default()));
    assert!(charging.tally.of(8, Way::Combined).answered() > 0);
    assert_eq!(charging.run.recorder.totals().in_flight(), 0);
}

#[tokio::test(start_paused = true)]
async fn the_time_is_shared_by_the_numbers_of_chargers() {
    let env = Env::seeded(42);
    let began = env.now();
    let (charging, ran) =
        run(&env, ("--chargers 8,40 --nodes 4 --plain", 20), store(&env), std::future::pending()).await;
    assert_eq!((ran, *charging.run.found.lock()), (WHOLE, Anomalies::default()));
    assert!((20..30).contains(&env.now().since(began).as_secs()));
    assert!([8, 40].iter().all(|chargers| charging.tally.of(*chargers, Way::Plain).answered() > 0));
}

/// A run fails when one of its methods never had a definite answer.
#[tokio::test(start_paused = true)]
async fn a_way_that_is_never_answered_fails_the_run() {
    let env = Env::seeded(42);
    let silent = |call: &BucketCall<'_>| match call.verb {
        BucketVerb::Put if call.about != coordproto::key::Key::barrier().as_str() => Fault::DropRequest,
        _ => Fault::None,
    };
    let store = FaultyStore::new(MemoryStore::new(env.clone()), env.clone(), silent);
    let args = ("--chargers 8 --nodes 4 --combine off --plain --rounds 2", 60);
    let (charging, ran) = run(&env, args, store, std::future::pending()).await;
    assert_eq!(ran, WHOLE);
    assert_eq!([Way::Uncombined, Way::Plain].map(|way| charging.tally.of(8, way).unknown), [16, 16]);
    assert_eq!(*charging.run.found.lock(), Anomalies { ops_unsettled: 2, ..Anomalies::default() });
}

/// Every request takes twenty milliseconds, so a closed loop of ten nodes could not charge this often.
#[tokio::test(start_paused = true)]
#[ignore = "slow: 20,000 contended charges take over a minute"]
async fn charges_at_a_rate_start_when_due_and_are_all_counted() {
    let env = Env::seeded(42);
    let store =
        FaultyStore::new(MemoryStore::new(env.clone()), env.clone(), |_: &BucketCall<'_>| Fault::Delay(MS * 20));
    let args = ("--nodes 10 --combine on --plain --rate 500/s", 40);
    let (charging, ran) = run(&env, args, store, std::future::pending()).await;
    assert_eq!((ran, *charging.run.found.lock()), (WHOLE, Anomalies::default()));
    let [combined, plain] = [Way::Combined, Way::Plain].map(|way| charging.tally.of(10, way));
    assert_eq!((combined.answered(), combined.unknown, combined.rounds), (500 * 20, 0, 2));
    assert!(plain.requests > combined.requests * 2, "{} and {}", plain.requests, combined.requests);
    let all = charging.run.recorder.snapshot();
    let op = &all.iter().find(|op| op.name == "charge/combined").unwrap().measured;
    assert_eq!((op.counts.scheduled, op.lateness.max().map(|late| late < MS)), (500 * 20, Some(true)));
    assert_eq!(op.requests, combined.requests);
}

#[tokio::test(start_paused = true)]
async fn an_interruption_drops_only_charges_that_were_due() {
    let env = Env::seeded(42);
    let args = ("--nodes 4 --combine on --rate 100/s", 60);
    let (charging, ran) = run(&env, args, store(&env), env.sleep(MS * 4_995)).await;
    assert_eq!((ran, *charging.run.found.lock()), (Ended { interrupted: true, ..WHOLE }, Anomalies::default()));
    let counts = counts(&charging, Way::Combined);
    assert_eq!((counts.scheduled, counts.dropped(), counts.in_flight()), (500, 0, 0));
}
