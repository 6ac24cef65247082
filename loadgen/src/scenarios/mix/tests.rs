//! Complete runs on the in-memory store, with simulated time. A correct store gives no anomalies, and neither do unknown answers.
//! Each kind of false answer, in each family, fails the run under its own name.

use std::collections::{BTreeMap, HashMap};

use coordproto::answer::Error;
use coordproto::key::Key;
use coordproto::listing::{KeyIndex, KeyVersion};
use engine::env::{Env, Instant};
use engine::store::faulty::{BucketCall, BucketVerb, Fault, FaultRates, FaultyStore};
use engine::store::memory::MemoryStore;
use engine::store::{Bucket, NewestVersion, SendReply, WriteCondition, WriteContent, WriteRefusal};
use kit::{Hooked, Hooks};
use parking_lot::Mutex;

use super::schedule::{Each, ROUND, ROUNDS};
use super::*;
use crate::cli::tests::{parse, senseless};
use crate::harness::run::tests::{Ended, WHOLE};
use crate::harness::target::first_then_all;
use crate::measure::recorder::{Counts, Outcome, Snapshot};
use crate::results::report::tests::full;
use crate::results::report::{Anomalies, Findings, Verdict};

const S: Duration = Duration::from_secs(1);

async fn run<St: Store>(env: &Env, store: St, interrupt: impl Future<Output = ()>) -> (Mix, Ended) {
    // Few busy seats, so that every operation reaches them.
    let args: MixArgs = parse("--seats 60 --turns 1/20s").unwrap();
    let mix = Mix::new(args, crate::harness::run::tests::run(env, &Mix::ops(), S * 75));
    // A store with random faults can also fail an opening, and the tests are about the load after it.
    let connect = async |node| match mix.connect(node, store.clone()).await {
        Err(_unlucky) => mix.connect(node, store.clone()).await,
        connected => connected,
    };
    let nodes = first_then_all(mix.args.nodes(), connect).await.unwrap();
    let ended = mix.run.until(mix.load(nodes), interrupt).await;
    (mix, ended)
}

async fn whole<St: Store>(store: impl FnOnce(MemoryStore, Env) -> St) -> (Mix, Ended) {
    let env = Env::seeded(42);
    let store = store(MemoryStore::new(env.clone()), env.clone());
    run(&env, store, std::future::pending()).await
}

fn all(snapshot: &[Snapshot], of: impl Fn(Counts) -> u64) -> BTreeMap<&'static str, u64> {
    snapshot.iter().map(|op| (op.name, of(op.measured.counts) + of(op.warmup))).collect()
}

#[tokio::test]
async fn equal_settings_give_the_same_schedule_and_others_another() {
    let env = Env::seeded(1);
    let digest = |line, seconds| {
        Mix::new(parse(line).unwrap(), crate::harness::run::tests::run(&env, &[], S * seconds)).schedule_digest()
    };
    assert_eq!(digest("", 60), digest("--turns 12/1h", 60));
    assert!(digest("", 60) != digest("", 5) && digest("", 60) != digest("--turns 1/m", 60));
}

#[test]
fn what_makes_no_sense_names_the_input_and_the_rule() {
    senseless::<MixArgs>(&[
        ("--seats 100001", "100001", "from 1 to 100000"),
        ("--turns 5", "`5`", "needs a period"),
        ("--turns 0/m", "`0/m`", "whole number from 1"),
    ]);
}

#[test]
fn the_sum_of_all_families_has_a_line() {
    let mut report = full(Anomalies::default());
    assert_eq!(Mix::remarks(&report)[0], "5,990 operations, 99.8/s; 6,040 requests to the brokers, 101/s");
    report.measurements.ops.clear();
    assert_eq!(Mix::remarks(&report), [] as [&str; 0]);
}

#[tokio::test(start_paused = true)]
async fn a_right_store_is_found_right_and_every_family_had_its_part() {
    let (mix, ran) = whole(|memory, _| memory).await;
    assert_eq!(*mix.run.found.lock(), Anomalies::default());
    assert_eq!((ran, *mix.seats_held.lock()), (WHOLE, Some(60)));
    let snapshot = mix.run.recorder.snapshot();
    let definite = all(&snapshot, |counts| counts.of(Outcome::Ok) + counts.of(Outcome::Refused));
    let missing: Vec<_> = OPS.split_whitespace().filter(|name| definite[name] == 0).collect();
    assert_eq!(missing, [] as [&str; 0], "what the mix never does");
    let without = |counts: Counts| counts.of(Outcome::Unknown) + counts.of(Outcome::Error) + counts.dropped();
    assert_eq!(all(&snapshot, without).values().sum::<u64>(), 0, "{:?}", all(&snapshot, without));
    // A simulated clock counts whole milliseconds.
    let late = |op: &&Snapshot| op.measured.lateness.max().is_some_and(|late| late > S / 1_000);
    assert_eq!(snapshot.iter().filter(late).map(|op| op.name).collect::<Vec<_>>(), [] as [&str; 0]);
}

#[tokio::test(start_paused = true)]
async fn founding_gives_every_seat_a_budget_counter() {
    let env = Env::seeded(42);
    let store = MemoryStore::new(env.clone());
    let mix = Mix::new(parse("--seats 60 --turns 1/h").unwrap(), crate::harness::run::tests::run(&env, &Mix::ops(), S));
    let nodes = first_then_all(3, async |node| mix.connect(node, store.clone()).await).await.unwrap();
    let group = Box::pin(Group::start(mix.nodes(), nodes, mix.args.turns, None)).await.unwrap();
    let counters = group.ctx.nodes[0].budgets().usage(&group.ctx.windows).await.unwrap();
    assert_eq!(counters.len(), 60 + 1, "the seats and the company");
}

/// The measured operations match the rates in the table.
#[tokio::test(start_paused = true)]
async fn the_streams_keep_their_proportions() {
    let (mix, _) = whole(|memory, _| memory).await;
    let snapshot = mix.run.recorder.snapshot();
    let scheduled: BTreeMap<_, _> = snapshot.iter().map(|op| (op.name, op.measured.counts.scheduled)).collect();
    // 60 seats and 3 nodes for 75 s, including 15 s of warm-up.
    assert_eq!(scheduled["renew"], 60 * 5);
    assert_eq!(scheduled["status/record"], 3 * 5);
    assert_eq!(scheduled["cooldowns/since"], 3 * 5);
    assert_eq!(scheduled["positions_node/record"], 3 * 3 * 5);
    let turns = 60 * 75 / 20;
    // The later steps of a turn have their own due times, so steps of a few earlier turns count too.
    let near = |name: &str, expected: u64| scheduled[name].abs_diff(expected) <= expected / 10 + 3;
    assert!(near("claims/claim", turns + turns / 20 * 2), "{scheduled:?}");
    assert!(near("ledger/record", turns + turns / 20) && near("budgets/charge", turns * u64::from(ROUNDS)));
    assert!(near("follows/follow", turns / 2) && near("positions_floor/list", turns / 2));
}

/// The page has the same table as the code, line by line.
#[test]
fn the_page_says_the_proportions_that_are_kept() {
    let page = include_str!("README.md");
    let rows = page.lines().filter_map(|line| {
        let cells: Vec<&str> = line.split('|').map(str::trim).collect();
        let [_, name, each, rate, ..] = cells[..] else { return None };
        let each = match each {
            "seat" => Each::Seat,
            "node" => Each::Node,
            "company" => Each::Company,
            _ => return None,
        };
        Some((name.to_owned(), each, rate.trim_matches('`').to_owned()))
    });
    let kept = streams("1/5m".parse().unwrap());
    let kept: Vec<_> =
        kept.into_iter().map(|stream| (stream.name.to_owned(), stream.each, stream.rate.to_string())).collect();
    // The heartbeat belongs to the fleet.
    let rows: Vec<_> = rows.filter(|(name, ..)| name != "heartbeat").collect();
    assert_eq!(rows, kept);
    for said in [format!("{ROUNDS} rounds"), format!("{} s apart", ROUND.as_secs())] {
        assert!(page.contains(&said), "{said}");
    }
}

#[tokio::test(start_paused = true)]
async fn an_interrupted_run_ends_in_order_and_finds_nothing() {
    let env = Env::seeded(42);
    let (mix, ran) = run(&env, MemoryStore::new(env.clone()), env.sleep_until(env.now() + S * 40)).await;
    assert!(ran.interrupted && ran.measured, "{ran:?}");
    assert_eq!(*mix.run.found.lock(), Anomalies::default());
    assert_eq!(mix.run.recorder.totals().in_flight(), 0);
}

#[tokio::test(start_paused = true)]
async fn a_bring_up_that_gets_nowhere_is_given_up() {
    let silent = |call: &BucketCall<'_>| match call.verb {
        BucketVerb::Put if call.bucket.ends_with("leases") && call.about.contains('.') => Fault::DropRequest,
        _ => Fault::None,
    };
    let (mix, ran) = whole(|memory, env| FaultyStore::new(memory, env, silent)).await;
    assert_eq!((ran, *mix.run.found.lock()), (Ended { interrupted: false, measured: false }, Anomalies::default()));
}

/// Requests and replies are lost, writes are applied late, and calls overtake each other. The results count as unknown and cause
/// no anomaly.
#[tokio::test(start_paused = true)]
async fn what_is_unknown_is_no_anomaly() {
    for seed in 0..4 {
        let odds =
            FaultRates { drop_request: 4, drop_reply: 4, late: 4, delay: 20, wait: S * 3, ..FaultRates::default() };
        let env = Env::seeded(seed);
        let store = FaultyStore::seeded(MemoryStore::new(env.clone()), env.clone(), odds);
        let (mix, ran) = run(&env, store, std::future::pending()).await;
        assert!(ran.measured, "{seed}");
        assert_eq!(*mix.run.found.lock(), Anomalies::default(), "{seed}");
        assert!(mix.run.recorder.totals().of(Outcome::Unknown) > 20, "{seed}");
    }
}

/// During an election no claim has an answer, so a later delivery of the same message may be the first.
#[tokio::test(start_paused = true)]
async fn outage_of_some_seconds_is_no_anomaly() {
    let env = Env::seeded(42);
    let (start, clock) = (env.now(), env.clone());
    let outage = move |_: &BucketCall<'_>| match clock.now().since(start).as_secs() {
        20..28 | 40..48 | 60..68 => Fault::DropRequest,
        _ => Fault::None,
    };
    let store = FaultyStore::new(MemoryStore::new(env.clone()), env.clone(), outage);
    let (mix, ran) = run(&env, store, std::future::pending()).await;
    assert!(ran.measured && mix.run.recorder.totals().of(Outcome::Unknown) > 20, "{ran:?}");
    assert_eq!(*mix.run.found.lock(), Anomalies::default());
}

#[tokio::test(start_paused = true)]
async fn watch_that_never_opens_is_unsettled_and_not_wrong() {
    let no_scans =
        |call: &BucketCall<'_>| if call.verb == BucketVerb::KeyScan { Fault::DropRequest } else { Fault::None };
    let (mix, _) = whole(|memory, env| FaultyStore::new(memory, env, no_scans)).await;
    assert_eq!(*mix.run.found.lock(), Anomalies { ops_unsettled: 3, ..Anomalies::default() });
}

/// A kind of false answer.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Lie {
    /// An existing record reads as absent.
    Blind,
    /// A read returns the first value.
    Old,
    /// A write is stored regardless of its expected revision.
    Ungated,
    /// A create is stored, but the answer reports a conflict.
    Denied,
    /// Every fourth write is acknowledged but not stored.
    Dropped,
    /// A listing lacks the record.
    Hidden,
    /// A removal is acknowledged but not stored.
    Kept,
    /// Watchers are not notified of a removal.
    Unheard,
}

/// A false answer for one family: the end of the bucket's name, and a part of the keys.
type About = (Lie, &'static str, &'static str);

#[tokio::test(start_paused = true)]
#[ignore = "slow: 36 whole runs take over a minute"]
async fn every_lie_fails_the_run_under_its_own_name() {
    let lies: [(About, &str); 36] = [
        ((Lie::Ungated, "fires", ""), "winners_doubled"),
        ((Lie::Denied, "fires", ""), "winners_missing"),
        ((Lie::Ungated, "claims", ""), "winners_doubled"),
        ((Lie::Ungated, "custody", ""), "winners_doubled"),
        ((Lie::Ungated, "rebases", ""), "winners_doubled"),
        ((Lie::Blind, "rebases", ""), "records_wrong"),
        ((Lie::Ungated, "channels", ""), "winners_doubled"),
        ((Lie::Dropped, "channels", ""), "records_wrong"),
        ((Lie::Hidden, "channels", ""), "listing_short"),
        ((Lie::Kept, "follows", ""), "winners_doubled"),
        ((Lie::Blind, "follows", ""), "records_wrong"),
        ((Lie::Ungated, "sandbox_runs", ""), "winners_doubled"),
        ((Lie::Dropped, "sandbox_runs", ""), "winners_doubled"),
        ((Lie::Hidden, "sandbox_runs", ""), "listing_short"),
        ((Lie::Ungated, "mailboxes", ""), "winners_doubled"),
        ((Lie::Hidden, "mailboxes", "s00007"), "listing_short"),
        ((Lie::Blind, "ledger", ""), "records_wrong"),
        ((Lie::Dropped, "ledger", ""), "records_wrong"),
        ((Lie::Ungated, "ledger", ""), "winners_doubled"),
        ((Lie::Dropped, "rate", ""), "valve_wrong"),
        ((Lie::Dropped, "budgets", "org"), "spend_off"),
        ((Lie::Dropped, "budgets", "seat"), "spend_off"),
        ((Lie::Blind, "budgets", "seat"), "spend_off"),
        ((Lie::Dropped, "config", "pointer"), "records_wrong"),
        ((Lie::Blind, "config", "pointer"), "records_wrong"),
        ((Lie::Blind, "secrets", ""), "records_wrong"),
        ((Lie::Old, "secrets", ""), "records_wrong"),
        ((Lie::Hidden, "secrets", "SECRET_39"), "listing_short"),
        ((Lie::Hidden, "integrations", "surface1"), "listing_short"),
        ((Lie::Hidden, "cooldowns", ""), "listing_short"),
        ((Lie::Hidden, "status", "n001"), "listing_short"),
        ((Lie::Old, "objects", "collection"), "records_wrong"),
        ((Lie::Blind, "positions", "node."), "records_wrong"),
        ((Lie::Hidden, "positions", "floor."), "listing_short"),
        ((Lie::Ungated, "positions", "maintenance."), "winners_doubled"),
        ((Lie::Unheard, "positions", "seat_pause."), "records_wrong"),
    ];
    let mut missed = Vec::new();
    for (about, expected) in lies {
        let (mix, _) = whole(|memory, _| Hooked::new(memory, Lying { about, first: Mutex::default() })).await;
        let found = *mix.run.found.lock();
        if found.each()[expected] == 0 || Findings::from(found).verdict != Verdict::Failed {
            missed.push((about, expected, found));
        }
    }
    assert_eq!(missed, [], "lies that are not found under their names");
}

struct Lying {
    about: About,
    /// The first value of each key, and the number of writes.
    first: Mutex<(HashMap<Key, NewestVersion>, u64)>,
}

impl Lying {
    fn lies(&self, lie: Lie, name: &str, key: &Key) -> bool {
        let (told, bucket, part) = self.about;
        told == lie && name.ends_with(&format!("_{bucket}")) && key.as_str().contains(part)
    }

    fn fourth(&self) -> bool {
        let writes = &mut self.first.lock().1;
        *writes += 1;
        writes.is_multiple_of(4)
    }
}

impl Hooks for Lying {
    fn last(&self, bucket: &str, key: &Key, last: Option<NewestVersion>) -> Option<NewestVersion> {
        if self.lies(Lie::Old, bucket, key) {
            return Some(self.first.lock().0.entry(key.clone()).or_insert(last?).clone());
        }
        last.filter(|_| !self.lies(Lie::Blind, bucket, key))
    }

    async fn send(
        &self,
        below: &impl Bucket,
        key: &Key,
        write: WriteContent,
        condition: Option<WriteCondition>,
        by: Instant,
    ) -> Result<SendReply, Error> {
        let lies = |lie| self.lies(lie, below.name(), key);
        let removal = matches!(write, WriteContent::Removal);
        let unheard = removal && lies(Lie::Unheard);
        let dropped = lies(Lie::Dropped) && self.fourth();
        if unheard || dropped || removal && lies(Lie::Kept) {
            let stands = below.last(key, 0, by).await?;
            if unheard {
                below.purge(key, u64::MAX).await?;
            }
            return Ok(SendReply::Stored(stands.map_or(1, |last| last.version.revision + 1)));
        }
        if condition.as_ref().is_some_and(|condition| condition.over == 0) && lies(Lie::Denied) {
            // Without its attempt id, the writer does not recognize its own write.
            let nameless = condition.map(|condition| WriteCondition { attempt: None, ..condition });
            return Ok(match below.send(key, write, nameless, by).await? {
                SendReply::Stored(revision) => SendReply::Refused(WriteRefusal::Newer(revision)),
                refused => refused,
            });
        }
        let condition = condition.filter(|_| !lies(Lie::Ungated));
        below.send(key, write, condition, by).await
    }

    fn index(&self, bucket: &str, index: KeyIndex) -> KeyIndex {
        let is_named = |key: &Key| !self.lies(Lie::Hidden, bucket, key) && !self.lies(Lie::Blind, bucket, key);
        KeyIndex::of_keys(index.keys().filter(is_named).collect(), index.stream())
    }

    fn read_batch(&self, bucket: &str, entries: &mut Vec<(Key, KeyVersion)>) {
        entries.retain(|(key, _)| !self.lies(Lie::Blind, bucket, key));
    }
}
