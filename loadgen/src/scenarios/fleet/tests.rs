//! Whole runs on the memory twin, on a clock that waits for nobody: what a right store comes to, to the last count, and that
//! each way of lying fails the run under its own name.

use std::collections::HashSet;
use std::sync::atomic::AtomicU64;
use std::time::Duration;

use coordproto::answer::Error;
use coordproto::key::Key;
use coordproto::listing::{KeyIndex, KeyVersion};
use engine::env::{Env, Instant};
use engine::store::faulty::{BucketCall, BucketVerb, Fault, FaultyStore};
use engine::store::memory::MemoryStore;
use engine::store::{Bucket, NewestVersion, SendReply, WriteCondition, WriteContent};
use kit::{Hooked, Hooks};
use parking_lot::Mutex;

use super::*;
use crate::cli::tests::{parse, senseless};
use crate::harness::run::tests::{Ended, WHOLE};
use crate::harness::target::first_then_all;
use crate::measure::recorder::{Counts, Outcome};
use crate::results::report::tests::full;
use crate::results::report::{Anomalies, Findings, PhaseLatency, Verdict};

const S: Duration = Duration::from_secs(1);

fn args() -> FleetArgs {
    parse("--seats 30 --nodes 3 --claimers 10 --claims 95").unwrap()
}

async fn run_as<St: Store>(
    env: &Env,
    (args, duration): (FleetArgs, Duration),
    store: St,
    interrupt: impl Future<Output = ()>,
) -> (Fleet, Ended) {
    let nodes = args.nodes;
    let fleet = Fleet::new(args, crate::harness::run::tests::run(env, &Fleet::ops(), duration));
    let leases = first_then_all(nodes, async |_| fleet.connect(store.clone()).await).await.unwrap();
    let ended = fleet.run.until(fleet.load(leases), interrupt).await;
    (fleet, ended)
}

async fn run<St: Store>(env: &Env, store: St, interrupt: impl Future<Output = ()>) -> (Fleet, Ended) {
    run_as(env, (args(), S * 60), store, interrupt).await
}

/// The anomalies, and the seats held at the end.
fn found(fleet: &Fleet) -> (Anomalies, Option<usize>) {
    (*fleet.run.found.lock(), *fleet.seats_held.lock())
}

async fn whole<St: Store>(store: impl FnOnce(MemoryStore, Env) -> St) -> (Fleet, Ended) {
    let env = Env::seeded(42);
    let store = store(MemoryStore::new(env.clone()), env.clone());
    run(&env, store, std::future::pending()).await
}

fn counts(fleet: &Fleet, name: &str) -> (Counts, Counts) {
    let all = fleet.run.recorder.snapshot();
    let op = all.into_iter().find(|op| op.name == name).unwrap();
    (op.measured.counts, op.warmup)
}

/// All of them scheduled, started and answered: so many yes and so many no.
fn answered(ok: u64, refused: u64) -> Counts {
    Counts { scheduled: ok + refused, started: ok + refused, outcomes: [ok, refused, 0, 0] }
}

#[test]
fn what_makes_no_sense_names_the_input_and_the_rule() {
    senseless::<FleetArgs>(&[
        ("--heartbeat 0s", "0s", "longer than zero"),
        ("--heartbeat 10ms", "10ms", "at least 100ms"),
        ("--heartbeat 1500us", "1500us", "whole number of milliseconds"),
        ("--seats 0", "0", "from 1 to 1000000"),
        ("--seats -1", "-1", "unexpected argument"),
        ("--nodes many", "many", "a whole number"),
    ]);
}

#[test]
fn leases_that_ended_are_told_apart_from_those_that_were_lost() {
    let mut report = full(Anomalies { live_leases_lost: 2, ..Anomalies::default() });
    let claim = report.measurements.ops["claim"].clone();
    report.measurements.ops.insert("sweep".into(), claim);
    for point in &mut report.measurements.series {
        if let Some(claims) = point.ops.get("claim").cloned() {
            point.ops.insert("sweep".into(), claims);
        }
    }
    let line = "57 leases ended before a renewal came through; 50 claimed again, the last in the second from 6.00 s";
    assert_eq!(Fleet::remarks(&report), [line]);
    report.measurements.ops.get_mut("renew").unwrap().arrivals.refused = 2;
    assert_eq!(Fleet::remarks(&report), [] as [&str; 0]);
}

#[tokio::test(start_paused = true)]
async fn a_right_store_is_found_right_to_the_last_count() {
    let (fleet, ran) = whole(|memory, _| memory).await;
    assert_eq!((found(&fleet), ran), ((Anomalies::default(), Some(30)), WHOLE));
    assert_eq!(fleet.claims_settled.load(Ordering::Relaxed), 95);
    // Nodes beat at 0, 5 and 10 s of every 15. Warm-up takes 15 s, and the quiet third ends 20 s later.
    assert_eq!(counts(&fleet, "sweep"), (Counts::default(), answered(33, 0)));
    assert_eq!(counts(&fleet, "renew"), (answered(4 * 30, 0), answered(20, 0)));
    assert_eq!(counts(&fleet, "presence"), (answered(4 * 3, 0), answered(2, 0)));
    assert_eq!(counts(&fleet, "renew_retry"), (Counts::default(), Counts::default()));
    assert_eq!(counts(&fleet, "membership/leader").0, answered(60, 0));
    assert_eq!(
        counts(&fleet, "membership/quorum"),
        (answered(4 * 3, 0), answered(2, 0)),
        "one of each presence renewed"
    );
    // Nine waves with two seats each, and a last one of five claims of one seat.
    assert_eq!(counts(&fleet, "claim").0, answered(19, 76));
    assert_eq!(counts(&fleet, "get").0, answered(19, 0));
    assert_eq!(counts(&fleet, "release").0, answered(19, 0));
    let all = fleet.run.recorder.snapshot();
    assert!(all.iter().all(|op| op.measured.lateness.max().is_none_or(|late| late.is_zero())), "nothing is late");
    let parts: Vec<_> = fleet.run.phases().iter().map(|(part, a, b)| (*part, b.since(*a))).collect();
    let lengths = [0, 15, 20, 40, 0].map(|seconds| S * seconds);
    let names = ["bring_up", "warm_up", "quiet", "contest", "drain"];
    assert_eq!(parts, names.into_iter().zip(lengths).collect::<Vec<_>>());
    let held: Vec<u64> = fleet.run.sampler.seats_held().iter().map(|point| point.seats).collect();
    assert_eq!(held[1..], [30; 74], "from the second count to the end of the run");
    let renewals = |phase| PhaseLatency::of(&all, phase).get("renew").map(|latency| latency.count);
    assert_eq!(
        [0, 1, 2, 3].map(renewals),
        [None, Some(10), Some(40), Some(70)],
        "this store answers before a phase begins"
    );
}

#[tokio::test(start_paused = true)]
async fn an_interrupted_run_accounts_for_what_was_due_and_for_nothing_else() {
    let env = Env::seeded(42);
    let start = env.now();
    // Waves begin at 35, 39 and 43 s. A claimer that is held up at the first misses the others.
    let slow = |call: &BucketCall<'_>| match call.verb {
        BucketVerb::Put if call.bucket.ends_with("leases") && call.about.contains("contest") => Fault::Delay(S * 12),
        _ => Fault::None,
    };
    let store = FaultyStore::new(MemoryStore::new(env.clone()), env.clone(), slow);
    let (fleet, ran) = run(&env, store, env.sleep_until(start + S * 45)).await;
    assert!(ran.interrupted && ran.measured && fleet.seats_held.lock().is_none(), "{ran:?}");
    let (claims, _) = counts(&fleet, "claim");
    assert_eq!((claims.scheduled, claims.started, claims.dropped()), (30, 10, 20));
    assert_eq!(counts(&fleet, "membership/leader").0, answered(30, 0));
    // At 45 s itself one would have been due.
    assert_eq!(counts(&fleet, "renew").0, answered(2 * 30, 0));
    assert_eq!(*fleet.run.found.lock(), Anomalies::default());
    let (last, began, _) = *fleet.run.phases().last().unwrap();
    assert_eq!((last, began.since(start)), ("drain", S * 45));
}

/// For hours on end: claims go on throughout, for the few seats that were given back, and each of them is won once.
#[tokio::test(start_paused = true)]
async fn a_steady_fleet_makes_no_new_seats() {
    let env = Env::seeded(42);
    let args = FleetArgs { claimers: 8, claims: 8 * 600, steady: true, ..args() };
    let written: Arc<Mutex<HashSet<String>>> = Arc::default();
    let log = written.clone();
    let store = FaultyStore::new(MemoryStore::new(env.clone()), env.clone(), move |call: &BucketCall<'_>| {
        if call.verb == BucketVerb::Put && call.about.contains("contest") {
            log.lock().insert(format!("{} {}", call.bucket, call.about));
        }
        Fault::None
    });
    let (fleet, _) = run_as(&env, (args, S * 585), store, std::future::pending()).await;
    assert_eq!(found(&fleet), (Anomalies::default(), Some(30)));
    assert_eq!(fleet.claims_settled.load(Ordering::Relaxed), 8 * 600);
    let (claims, warmup) = counts(&fleet, "claim");
    assert_eq!((claims, warmup), (answered(2 * 585, 6 * 585), answered(2 * 15, 6 * 15)));
    let written = written.lock();
    assert!(written.len() <= 2, "two seats: {written:?}");
}

#[tokio::test(start_paused = true)]
async fn a_bring_up_is_interrupted_at_once_and_given_up_in_the_end() {
    let env = Env::seeded(42);
    let start = env.now();
    let claims_lost = |call: &BucketCall<'_>| match call.verb {
        BucketVerb::Put if call.bucket.ends_with("leases") && call.about.contains('.') => Fault::DropRequest,
        _ => Fault::None,
    };
    let store = || FaultyStore::new(MemoryStore::new(env.clone()), env.clone(), claims_lost);
    let (fleet, ran) = run(&env, store(), env.sleep_until(start + S * 5)).await;
    assert_eq!(ran, Ended { interrupted: true, measured: false });
    assert!(env.now().since(start) < S * 7, "{:?}", env.now().since(start));
    assert_eq!(fleet.run.recorder.totals(), Counts::default());

    let again = env.now();
    let (fleet, ran) = run(&env, store(), std::future::pending()).await;
    assert_eq!(ran, Ended { interrupted: false, measured: false });
    assert!((60..70).contains(&env.now().since(again).as_secs()), "{:?}", env.now().since(again));
    assert_eq!(*fleet.run.found.lock(), Anomalies::default(), "unknown is no anomaly");
}

#[tokio::test(start_paused = true)]
async fn an_outage_makes_unknowns_and_retries_but_no_anomaly() {
    let env = Env::seeded(42);
    let start = env.now();
    let clock = env.clone();
    // It takes with it the answers of one node's burst at 20 s, of its presence, and of two readings.
    let outage = move |_: &BucketCall<'_>| match clock.now().since(start).as_millis() {
        20_000..21_500 => Fault::DropReply,
        _ => Fault::None,
    };
    let store = FaultyStore::new(MemoryStore::new(env.clone()), env.clone(), outage);
    let (fleet, _) = run(&env, store, std::future::pending()).await;
    assert_eq!(found(&fleet), (Anomalies::default(), Some(30)));
    let unknown = |name| counts(&fleet, name).0.of(Outcome::Unknown);
    assert_eq!(["renew", "presence", "membership/leader", "claim"].map(unknown), [10, 1, 2, 0]);
    // Without its renewal a presence proves nothing, so that beat has no such reading.
    assert_eq!(counts(&fleet, "membership/quorum").0, answered(4 * 3 - 1, 0));
    let (retries, _) = counts(&fleet, "renew_retry");
    assert!(retries.of(Outcome::Ok) == 11 && retries.scheduled <= 33, "a node's seats and its presence: {retries:?}");
}

#[tokio::test(start_paused = true)]
async fn unknown_burst_is_retried_as_one_burst_with_the_presence_last() {
    let env = Env::seeded(42);
    let (start, clock) = (env.now(), env.clone());
    let retried: Arc<Mutex<Vec<(u128, bool)>>> = Arc::default();
    let log = retried.clone();
    let outage = move |call: &BucketCall<'_>| match (clock.now().since(start).as_millis(), call.verb) {
        (20_000..20_100, BucketVerb::Put) => Fault::DropRequest,
        (now @ 20_100..25_000, BucketVerb::Put)
            if call.about.starts_with("seat.") || call.about.starts_with("node.") =>
        {
            log.lock().push((now, call.about.starts_with("node.")));
            Fault::None
        }
        _ => Fault::None,
    };
    run(&env, FaultyStore::new(MemoryStore::new(env.clone()), env.clone(), outage), std::future::pending()).await;
    let retried = retried.lock();
    let at = retried[0].0;
    assert_eq!(*retried, [vec![(at, false); 10], vec![(at, true)]].concat());
}

/// Readings without an answer for ten seconds each, and a burst of renewals that was lost: what is unconfirmed is asked again
/// within the second.
#[tokio::test(start_paused = true)]
async fn a_reading_that_hangs_holds_back_no_renewal() {
    let env = Env::seeded(42);
    let (start, clock) = (env.now(), env.clone());
    let renewed: Arc<Mutex<Vec<u128>>> = Arc::default();
    let log = renewed.clone();
    let hanging = move |call: &BucketCall<'_>| match (clock.now().since(start).as_millis(), call.verb) {
        (_, BucketVerb::ReadBatch) if call.about.starts_with("node") => Fault::Delay(S * 60),
        // The burst of the node that beats at 20 s, and not its presence.
        (20_000..20_100, BucketVerb::Put) if call.about.starts_with("seat.s") => Fault::DropRequest,
        (now @ 20_100..35_000, BucketVerb::Put) if call.about.starts_with("seat.s") => {
            log.lock().push(now);
            Fault::None
        }
        _ => Fault::None,
    };
    let store = FaultyStore::new(MemoryStore::new(env.clone()), env.clone(), hanging);
    let (fleet, _) = run(&env, store, std::future::pending()).await;
    assert_eq!(found(&fleet), (Anomalies::default(), Some(30)));
    assert_eq!(counts(&fleet, "renew_retry").0, answered(10, 0));
    let again = renewed.lock().iter().filter(|at| **at < 21_000).count();
    assert_eq!((again, renewed.lock().len()), (10, 30), "and the bursts of the two other nodes");
    // Every beat had one, and it ended.
    assert_eq!(counts(&fleet, "membership/quorum").0, Counts { scheduled: 12, started: 12, outcomes: [0, 0, 12, 0] });
}

/// A node whose readings outlast its heartbeat has one at a time. Those that fell due meanwhile are dropped, and of the others
/// each has its end, the last one's too.
#[tokio::test(start_paused = true)]
async fn a_node_has_one_reading_at_a_time() {
    let env = Env::seeded(42);
    let (start, clock) = (env.now(), env.clone());
    let read: Arc<Mutex<Vec<Duration>>> = Arc::default();
    let log = read.clone();
    let hanging = move |call: &BucketCall<'_>| {
        if call.verb == BucketVerb::ReadBatch && call.about.starts_with("node") {
            log.lock().push(clock.now().since(start));
            return Fault::Delay(S * 60);
        }
        Fault::None
    };
    let store = FaultyStore::new(MemoryStore::new(env.clone()), env.clone(), hanging);
    let args = FleetArgs { nodes: 1, heartbeat: S * 6, ..args() };
    let (fleet, _) = run_as(&env, (args, S * 60), store, std::future::pending()).await;
    assert_eq!(found(&fleet), (Anomalies::default(), Some(30)));
    let read = read.lock();
    assert!(read.windows(2).all(|two| two[1] - two[0] == S * 12), "two beats each: {read:?}");
    let (measured, warmup) = counts(&fleet, "membership/quorum");
    let presences = counts(&fleet, "presence");
    assert_eq!((read.len(), measured.started, measured.dropped()), (6, 5, 5));
    for (readings, presences) in [(measured, presences.0), (warmup, presences.1)] {
        assert_eq!(readings.scheduled, presences.of(Outcome::Ok), "one of each presence renewed");
        assert_eq!((readings.in_flight(), readings.of(Outcome::Unknown)), (0, readings.started));
    }
    let (last, began, ended) = *fleet.run.phases().last().unwrap();
    assert!(last == "drain" && ended.since(began) > S, "the last of them is waited for");
}

/// The store away for two beats in three: whoever asks again in between loses nothing, presences included.
#[tokio::test(start_paused = true)]
async fn an_outage_shorter_than_the_ttl_costs_nobody_a_lease() {
    let env = Env::seeded(42);
    let (start, clock) = (env.now(), env.clone());
    let outage = move |_: &BucketCall<'_>| match clock.now().since(start).as_millis() {
        // Every node beats twice in it, and the next time when its TTL is over.
        20_500..51_000 => Fault::DropRequest,
        _ => Fault::None,
    };
    let store = FaultyStore::new(MemoryStore::new(env.clone()), env.clone(), outage);
    let (fleet, _) = run(&env, store, std::future::pending()).await;
    assert_eq!(found(&fleet), (Anomalies::default(), Some(30)));
    let refused = |name| counts(&fleet, name).0.of(Outcome::Refused);
    assert_eq!(["renew", "renew_retry", "presence"].map(refused), [0, 0, 0]);
    let (renewals, _) = counts(&fleet, "renew");
    assert_eq!((renewals.scheduled, renewals.of(Outcome::Unknown)), (4 * 30, 30), "retries hide no heartbeat");
    assert_eq!(counts(&fleet, "sweep").0, Counts::default());
}

/// The store away for longer than the TTL, so that every lease ends: all are held again within seconds, nothing of it is an
/// anomaly, and the nodes' heartbeats are as far apart as before.
#[tokio::test(start_paused = true)]
async fn after_an_outage_longer_than_the_ttl_all_is_held_again_and_heartbeats_stay_apart() {
    let env = Env::seeded(42);
    let (start, clock) = (env.now(), env.clone());
    let written: Arc<Mutex<Vec<u128>>> = Arc::default();
    let log = written.clone();
    let outage = move |call: &BucketCall<'_>| match clock.now().since(start).as_millis() {
        45_000..105_000 => Fault::DropRequest,
        now => {
            if call.verb == BucketVerb::Put && call.bucket.ends_with("leases") && call.about.starts_with("seat.s") {
                log.lock().push(now);
            }
            Fault::None
        }
    };
    let store = FaultyStore::new(MemoryStore::new(env.clone()), env.clone(), outage);
    let args = FleetArgs { seats: 600, nodes: 30, ..args() };
    let (fleet, _) = run_as(&env, (args, S * 135), store, std::future::pending()).await;
    assert_eq!(found(&fleet), (Anomalies::default(), Some(600)));
    let lost: u64 =
        ["renew", "renew_retry", "presence"].map(|name| counts(&fleet, name).0.of(Outcome::Refused)).iter().sum();
    let again = counts(&fleet, "sweep").0.of(Outcome::Ok);
    assert_eq!((lost, again), (630, 630), "every seat and every presence");
    let all = fleet.run.recorder.snapshot();
    let sweep = &all.iter().find(|op| op.name == "sweep").unwrap().measured;
    let seconds = sweep.series.periods(S).filter(|(_, second)| second.op.ok > 0);
    let seconds: Vec<u64> = seconds.map(|(t_ns, _)| t_ns / 1_000_000_000).collect();
    assert_eq!(seconds[0], 0, "the bring-up");
    assert!(seconds[1..].iter().all(|at| (105..110).contains(at)), "held again within five seconds: {seconds:?}");

    // One renewal of each seat in 15 s, and nothing else.
    let written = written.lock();
    let within = |from, to| written.iter().filter(move |at| (from..to).contains(*at));
    for period in [30_000, 120_000, 135_000] {
        assert_eq!(within(period, period + 15_000).count(), 600, "from {period} ms");
        let most = (0..150).map(|i| within(period + i * 100, period + i * 100 + 100).count()).max();
        assert_eq!(most, Some(20), "one node's seats at a time, from {period} ms");
    }
}

#[tokio::test(start_paused = true)]
async fn every_lie_fails_the_run_under_its_own_name() {
    for lie in [Lie::Free, Lie::FreeAtOneRevision, Lie::Absent, Lie::HiddenNode, Lie::HiddenSeat, Lie::Forgotten] {
        let (fleet, ran) = whole(|below, _| Hooked::new(below, Lying { lie, writes: 0.into() })).await;
        let found = *fleet.run.found.lock();
        assert!(ran == WHOLE, "{lie:?}: {ran:?}");
        assert_eq!(Findings::from(found).verdict, Verdict::Failed, "{lie:?}");
        match lie {
            // Each of the 95 claims is granted, 4 or 5 for each of 19 seats.
            Lie::Free => assert!(found.double_holders == 76 && found.epochs_reused == 0, "{found:?}"),
            Lie::FreeAtOneRevision => assert!(found.double_holders == 76 && found.epochs_reused > 0, "{found:?}"),
            Lie::Absent => {
                let winners_told_not_held = found.winners_told_not_held;
                assert!(winners_told_not_held > 0);
                assert_eq!(found, Anomalies { winners_told_not_held, ..Anomalies::default() });
            }
            // In each of the watcher's readings and of the other two nodes'. Its own have lost their proof, and are unknown.
            Lie::HiddenNode => {
                assert_eq!(found, Anomalies { memberships_short: 60 + 9, ..Anomalies::default() });
                assert_eq!(counts(&fleet, "membership/quorum").0.of(Outcome::Unknown), 4);
            }
            Lie::HiddenSeat => assert_eq!(found, Anomalies { seats_not_held: 1, ..Anomalies::default() }),
            Lie::Forgotten => {
                assert_eq!(found, Anomalies { live_leases_lost: 1, ..Anomalies::default() });
                assert_eq!(*fleet.seats_held.lock(), Some(30), "it is claimed again");
            }
        }
    }
}

/// One way of not telling the truth.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Lie {
    /// Contested seats read as free, and a write over one is stored whatever it expects.
    Free,
    /// That, and every such write reports the same revision.
    FreeAtOneRevision,
    /// A contested seat that is held reads as free.
    Absent,
    /// A listing lacks a node.
    HiddenNode,
    /// A listing lacks a seat.
    HiddenSeat,
    /// A seat's record is forgotten when it is renewed first.
    Forgotten,
}

struct Lying {
    lie: Lie,
    writes: AtomicU64,
}

impl Lying {
    fn lies_about(&self, bucket: &str, key: &Key) -> bool {
        let contested = key.as_str().contains("contest");
        let leases = bucket.ends_with("leases");
        match self.lie {
            Lie::Free | Lie::FreeAtOneRevision | Lie::Absent => contested && leases,
            Lie::HiddenNode => leases && key.as_str().ends_with("n001"),
            Lie::HiddenSeat => leases && key.as_str().ends_with("s00007"),
            Lie::Forgotten => leases && key.as_str().ends_with("s00011"),
        }
    }
}

impl Hooks for Lying {
    fn last(&self, bucket: &str, key: &Key, last: Option<NewestVersion>) -> Option<NewestVersion> {
        let hides = matches!(self.lie, Lie::Free | Lie::FreeAtOneRevision | Lie::Absent);
        last.filter(|_| !(hides && self.lies_about(bucket, key)))
    }

    async fn send(
        &self,
        below: &impl Bucket,
        key: &Key,
        write: WriteContent,
        condition: Option<WriteCondition>,
        by: Instant,
    ) -> Result<SendReply, Error> {
        let lies = self.lies_about(below.name(), key);
        let condition = match self.lie {
            Lie::Free | Lie::FreeAtOneRevision if lies => None,
            _ => condition,
        };
        // The claim's write of the record comes first.
        if self.lie == Lie::Forgotten && lies && self.writes.fetch_add(1, Ordering::Relaxed) == 1 {
            below.purge(key, u64::MAX).await?;
        }
        let sent = below.send(key, write, condition, by).await?;
        Ok(if self.lie == Lie::FreeAtOneRevision && lies { SendReply::Stored(1) } else { sent })
    }

    fn index(&self, bucket: &str, index: KeyIndex) -> KeyIndex {
        let keys = index.keys().filter(|key| self.lie == Lie::Forgotten || !self.lies_about(bucket, key)).collect();
        KeyIndex::of_keys(keys, index.stream())
    }

    fn read_batch(&self, bucket: &str, entries: &mut Vec<(Key, KeyVersion)>) {
        entries.retain(|(key, _)| self.lie == Lie::Forgotten || !self.lies_about(bucket, key));
    }
}
