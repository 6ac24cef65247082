//! Complete runs on the in-memory store, with simulated time. Even there, a plain scan misses keys and the other strategies do
//! not. Each kind of false answer fails the run under its own name.

use coordproto::key::Key;
use coordproto::listing::{FullScan, KeyIndex, KeyVersion};
use engine::env::Env;
use engine::store::faulty::{BucketCall, BucketVerb, Fault, FaultyStore};
use engine::store::memory::MemoryStore;
use kit::{Hooked, Hooks};

use super::*;
use crate::cli::tests::{parse, senseless};
use crate::harness::run::tests::{Ended, WHOLE};
use crate::harness::target::first_then_all;
use crate::measure::histogram::Percentiles;
use crate::measure::recorder::{Counts, Outcome};
use crate::results::report::{Anomalies, Findings, Verdict};

const S: Duration = Duration::from_secs(1);
const MS: Duration = Duration::from_millis(1);

const SMALL: &str = "--count 300";

/// A store where a write, and each delivery of a scan, takes one millisecond. So keys change during a listing.
fn store(env: &Env) -> FaultyStore<MemoryStore> {
    let slow = |call: &BucketCall<'_>| match call.verb {
        BucketVerb::Put => Fault::Delay(MS),
        BucketVerb::KeyScan => Fault::Slow(MS),
        _ => Fault::None,
    };
    FaultyStore::new(MemoryStore::new(env.clone()), env.clone(), slow)
}

async fn run<St: Store>(
    env: &Env,
    (args, seconds): (&str, u32),
    store: St,
    interrupt: impl Future<Output = ()>,
) -> (Listing, Ended) {
    let args: ListingArgs = parse(args).unwrap();
    let clients = Listing::clients(&args);
    let listing = Listing::new(args, crate::harness::run::tests::run(env, &Listing::ops(), S * seconds));
    let clients = first_then_all(clients, async |_| listing.connect(store.clone()).await).await.unwrap();
    let ended = listing.run.until(listing.load(clients), interrupt).await;
    (listing, ended)
}

async fn whole(args: &str, seconds: u32) -> (Listing, Ended) {
    let env = Env::seeded(42);
    run(&env, (args, seconds), store(&env), std::future::pending()).await
}

fn counts(listing: &Listing, name: &str) -> (Counts, Counts) {
    let all = listing.run.recorder.snapshot();
    let op = all.into_iter().find(|op| op.name == name).unwrap();
    (op.measured.counts, op.warmup)
}

fn ended(ok: u64) -> Counts {
    Counts { scheduled: ok, started: ok, outcomes: [ok, 0, 0, 0] }
}

#[test]
fn strategies_are_listed_once_and_no_more_keys_are_rewritten_than_exist() {
    let ways = |line| parse::<ListingArgs>(line).unwrap().strategies();
    assert_eq!(ways("--strategy naive,leader"), [Strategy::Naive, Strategy::Leader]);
    assert_eq!(ways("--strategy naive --strategy leader --strategy naive"), [Strategy::Naive, Strategy::Leader]);
    let keys = |line| parse::<ListingArgs>(line).map(|args| (args.churned(), args.extra())).unwrap();
    assert_eq!(["--keys 2", "", "--keys 99998", "--keys 100000"].map(keys), [(2, 2), (3, 3), (3, 2), (3, 0)]);
}

#[test]
fn what_makes_no_sense_names_the_input_and_the_rule() {
    senseless::<ListingArgs>(&[
        ("--keys 100001", "100001", "from 1 to 100000"),
        ("--churn 5", "`5`", "needs a period"),
        ("--strategy follower", "follower", "possible values"),
        ("--count 10 --duration 1s", "--count", "cannot be used with"),
    ]);
}

#[tokio::test(start_paused = true)]
async fn under_churn_a_pass_alone_is_short_and_the_others_are_not() {
    let (listing, ran) = whole(SMALL, 60).await;
    assert_eq!(*listing.run.found.lock(), Anomalies::default());
    assert_eq!(ran, WHOLE);
    let of = |strategy| listing.tally.of(strategy);
    let [leader, quorum, naive] = Strategy::ALL.map(of);
    assert_eq!([leader.answered, quorum.answered, naive.answered], [300; 3]);
    assert!(naive.short > 150, "{naive:?}");
    assert_eq!((leader.short, leader.double, quorum.short, quorum.double, quorum.old), (0, 0, 0, 0, 0));
    assert!(leader.leader_reads > 0, "what the pass missed is read: {leader:?}");
    assert_eq!((quorum.leader_reads, naive.leader_reads), (0, 0));
    for name in ["listing/leader", "listing/quorum", "listing/naive", "barrier"] {
        assert_eq!(counts(&listing, name).0, ended(300), "{name}");
    }
    assert_eq!(counts(&listing, "create").1, ended(8), "five keys and three that come and go");
    let [rewritten, removed, made] = ["write", "remove", "create"].map(|name| counts(&listing, name).0.of(Outcome::Ok));
    assert!(removed > 0 && made.abs_diff(removed) <= 3, "{made} made, {removed} removed");
    assert!(rewritten > (removed + made) * 40, "{rewritten} rewritten");
    let parts: Vec<_> = listing.run.phases().into_iter().map(|(part, ..)| part).collect();
    assert_eq!(parts, ["load", "listing", "drain"]);
}

#[tokio::test(start_paused = true)]
async fn at_a_rate_every_write_begins_when_it_is_due_and_the_time_ends_the_run() {
    let (listing, ran) = whole("--churn 100/s", 10).await;
    assert!(ran == WHOLE && *listing.run.found.lock() == Anomalies::default());
    let all = ["write", "remove", "create"].map(|name| counts(&listing, name).0);
    assert_eq!(all.iter().map(|counts| counts.scheduled).sum::<u64>(), 1000);
    assert!(all.iter().all(|counts| counts.dropped() == 0 && counts.in_flight() == 0), "{all:?}");
    let late = |op: &crate::measure::recorder::Snapshot| op.measured.lateness.max().is_some_and(|late| late > MS);
    assert!(!listing.run.recorder.snapshot().iter().any(late));
    let (_, began, ended) = listing.run.phases()[1];
    assert_eq!(ended.since(began), S * 10);
}

/// A thousand writes a second for ten seconds, each taking a millisecond. The store answers nothing for two of these seconds.
async fn through_a_stall(churn: &str) -> (u64, Percentiles) {
    let env = Env::seeded(42);
    let (start, clock) = (env.now(), env.clone());
    let (from, to) = (MS * 5_050, MS * 7_050);
    let stalling = move |call: &BucketCall<'_>| match (call.verb, clock.now().since(start)) {
        (BucketVerb::Put, now) if now >= from && now < to => Fault::Delay(to + MS - now),
        (BucketVerb::Put, _) => Fault::Delay(MS),
        (BucketVerb::KeyScan, _) => Fault::Delay(S),
        _ => Fault::None,
    };
    let store = FaultyStore::new(MemoryStore::new(env.clone()), env.clone(), stalling);
    let args = format!("--churned 1 --readers 1 --strategy naive --churn {churn}");
    let (listing, ran) = run(&env, (&args, 10), store, std::future::pending()).await;
    assert!(ran.measured && *listing.run.found.lock() == Anomalies::default());
    let all = ["write", "remove", "create"].map(|name| counts(&listing, name).0);
    assert!(all.iter().all(|counts| counts.scheduled == counts.of(Outcome::Ok)), "{all:?}");
    let write = listing.run.recorder.snapshot().into_iter().find(|op| op.name == "write").unwrap().measured;
    let corrected = Percentiles::from(&write.latency(&[Outcome::Ok]).corrected);
    (all.iter().map(|counts| counts.scheduled).sum(), corrected)
}

#[tokio::test(start_paused = true)]
async fn whoever_would_have_asked_during_a_stall_is_in_the_percentiles() {
    let (scheduled, latency) = through_a_stall("1000/s").await;
    assert_eq!(scheduled, 10_000);
    let within = |found: Option<u64>, expected: Duration| {
        let (found, expected) = (found.unwrap() as f64, expected.as_nanos() as f64);
        assert!((found / expected - 1.0).abs() < 0.05, "{found} is not {expected}: {latency:?}");
    };
    assert!(latency.p50_ns <= Some(2_000_000), "{latency:?}");
    within(latency.p90_ns, S);
    within(latency.p99_ns, MS * 1900);
    within(latency.p99_9_ns, MS * 1990);
    within(latency.max_ns, S * 2);

    // A closed loop sends one request during the stall, so its p99.9 does not show the stall.
    let (scheduled, latency) = through_a_stall("tight").await;
    assert!(scheduled < 8_100 && latency.p99_9_ns <= Some(2_000_000), "{scheduled}: {latency:?}");
    within(latency.max_ns, S * 2);
}

#[tokio::test(start_paused = true)]
async fn an_interruption_ends_it_with_what_was_counted() {
    let env = Env::seeded(42);
    let (listing, ran) = run(&env, ("", 3600), store(&env), env.sleep(S * 5)).await;
    assert!(ran.interrupted && ran.measured, "{ran:?}");
    assert!(listing.tally.of(Strategy::Leader).answered > 0 && *listing.run.found.lock() == Anomalies::default());
    assert_eq!(listing.run.recorder.totals().in_flight(), 0);
}

#[tokio::test(start_paused = true)]
async fn without_answers_nothing_comes_up_and_in_an_outage_listings_are_unknown() {
    let env = Env::seeded(42);
    let silent = |call: &BucketCall<'_>| match call.verb {
        BucketVerb::Put => Fault::DropRequest,
        _ => Fault::None,
    };
    let (began, never) = (env.now(), FaultyStore::new(MemoryStore::new(env.clone()), env.clone(), silent));
    let (listing, ran) = run(&env, (SMALL, 60), never, std::future::pending()).await;
    assert_eq!((ran, *listing.run.found.lock()), (Ended { interrupted: false, measured: false }, Anomalies::default()));
    assert!((60..70).contains(&env.now().since(began).as_secs()));

    let (start, clock) = (env.now(), env.clone());
    let outage = move |call: &BucketCall<'_>| match (clock.now().since(start).as_millis(), call.verb) {
        (500..3_000, _) => Fault::DropReply,
        (_, BucketVerb::Put) => Fault::Delay(MS),
        (_, BucketVerb::KeyScan) => Fault::Slow(MS),
        _ => Fault::None,
    };
    let store = FaultyStore::new(MemoryStore::new(env.clone()), env.clone(), outage);
    let (listing, ran) = run(&env, (SMALL, 60), store, std::future::pending()).await;
    assert!(ran.measured && *listing.run.found.lock() == Anomalies::default(), "{:?}", *listing.run.found.lock());
    let unknown = ["listing/leader", "listing/quorum", "listing/naive", "barrier"];
    let unknown: u64 = unknown.map(|name| counts(&listing, name).0.of(Outcome::Unknown)).iter().sum();
    assert!(unknown > 0);
}

/// A run fails when one of its strategies was never verified. The listings may have no answer, or the writes before them.
#[tokio::test(start_paused = true)]
async fn a_way_that_is_never_answered_fails_the_run() {
    for (verb, unknown, answered) in [
        // Every certified listing reads the index.
        (BucketVerb::Index, &["listing/leader", "listing/quorum"][..], [0, 0, 300]),
        (BucketVerb::ReadBatch, &["listing/quorum"], [300, 0, 300]),
        (BucketVerb::KeyScan, &["listing/naive"], [300, 300, 0]),
        (BucketVerb::Put, &["barrier"], [300, 0, 300]),
    ] {
        let env = Env::seeded(42);
        let silent = move |call: &BucketCall<'_>| match call.verb {
            BucketVerb::Put if verb == BucketVerb::Put && call.about == Key::barrier().as_str() => Fault::DropRequest,
            asked if asked == verb && verb != BucketVerb::Put => Fault::DropRequest,
            _ => Fault::None,
        };
        let store = FaultyStore::new(MemoryStore::new(env.clone()), env.clone(), silent);
        let (listing, ran) = run(&env, ("--churned 0 --count 300", 60), store, std::future::pending()).await;
        assert_eq!(ran, WHOLE, "{verb:?}");
        assert_eq!(Strategy::ALL.map(|way| listing.tally.of(way).answered), answered, "{verb:?}");
        for op in unknown {
            assert_eq!(counts(&listing, op).0.of(Outcome::Unknown), 300, "{verb:?}: {op}");
        }
        let unsettled = Anomalies { ops_unsettled: unknown.len() as u64, ..Anomalies::default() };
        assert_eq!(*listing.run.found.lock(), unsettled, "{verb:?}");
        assert_eq!(Findings::from(*listing.run.found.lock()).verdict, Verdict::Failed, "{verb:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn every_lie_fails_the_run_under_its_own_name() {
    for lie in [Lie::Hidden, Lie::Old] {
        let env = Env::seeded(42);
        let lying = Hooked::new(store(&env), lie);
        let (listing, ran) = run(&env, (SMALL, 60), lying, std::future::pending()).await;
        assert_eq!(ran, WHOLE, "{lie:?}");
        let found = *listing.run.found.lock();
        assert_eq!(Findings::from(found).verdict, Verdict::Failed, "{lie:?}");
        let expected = match lie {
            // By the leader and by a quorum.
            Lie::Hidden => Anomalies { listing_short: 600, ..Anomalies::default() },
            Lie::Old => Anomalies { listing_old: 300, ..Anomalies::default() },
        };
        assert_eq!(found, expected, "{lie:?}");
    }
}

/// The same checks for a class so large that a listing uses a full scan.
#[tokio::test(start_paused = true)]
async fn what_a_drain_hides_is_found_too() {
    for lie in [None, Some(Lie::Hidden)] {
        let env = Env::seeded(42);
        let drained = std::sync::Arc::new(std::sync::atomic::AtomicU64::new(0));
        let counted = drained.clone();
        let store = FaultyStore::new(MemoryStore::new(env.clone()), env.clone(), move |call: &BucketCall<'_>| {
            counted.fetch_add(u64::from(call.verb == BucketVerb::FullScan), std::sync::atomic::Ordering::Relaxed);
            Fault::None
        });
        let args = ("--keys 1100 --churned 0 --count 20 --readers 1", 60);
        let listing = match lie {
            None => run(&env, args, store, std::future::pending()).await.0,
            Some(lie) => run(&env, args, Hooked::new(store, lie), std::future::pending()).await.0,
        };
        assert!(drained.load(std::sync::atomic::Ordering::Relaxed) > 0);
        let short = if lie.is_none() { 0 } else { 40 };
        assert_eq!(*listing.run.found.lock(), Anomalies { listing_short: short, ..Anomalies::default() }, "{lie:?}");
    }
}

/// A kind of false answer.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Lie {
    /// The index and a replica lack an existing key.
    Hidden,
    /// A replica has the first value of each key, but a current barrier.
    Old,
}

impl Lie {
    fn hides(self, key: &Key) -> bool {
        self == Lie::Hidden && key.as_str().ends_with("k000004")
    }
}

impl Hooks for Lie {
    fn index(&self, _: &str, index: KeyIndex) -> KeyIndex {
        KeyIndex::of_keys(index.keys().filter(|key| !self.hides(key)).collect(), index.stream())
    }

    fn read_batch(&self, _: &str, entries: &mut Vec<(Key, KeyVersion)>) {
        entries.retain(|(key, _)| !self.hides(key));
        let old = entries.iter_mut().filter(|(key, _)| *self == Lie::Old && key.as_str().contains(".k"));
        old.for_each(|(_, held)| held.revision = 1);
    }

    fn scan_all(&self, mut scan: FullScan) -> FullScan {
        scan.after.records -= scan.entries.extract_if(.., |(key, _)| self.hides(key)).count() as u64;
        scan
    }
}
