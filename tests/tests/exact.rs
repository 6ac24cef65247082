//! The exact cost check: requests, sequential round trips, bytes and allocations of frequent operations, on one idle
//! broker. It also measures the memory of a held seat.
//!
//! The table is `tests/costs.txt`, and [`tests::exact`] documents its format and tolerance. `CREWLET_BASELINE=write cargo
//! test -p tests --test exact` rewrites it. A changed cost means a change of the design, or of the client library's
//! version.

use std::alloc::{GlobalAlloc, Layout, System};
use std::cell::Cell;
use std::path::{Path, PathBuf};
use std::time::Duration;

use bytes::Bytes;
use coordproto::key::Resource;
use coordproto::slot::LEASES;
use coordproto::tally::Ceilings;
use coordproto::window::{Windows, Zone};
use engine::Coordination;
use engine::coordination::CoordinationOptions;
use engine::env::Env;
use engine::jetstream::{CostMeter, Jetstream};
use engine::lease::{LeaseClaim, LeaseConfig, LeaseRequest, Leases, ReleaseAnswer, RenewAnswer, Tenure};
use engine::slots::BucketSettings;
use engine::slots::budgets::{Budgets, Caps, ChargeDecision};
use engine::store::listing::LIST_TIMEOUT;
use engine::store::nats::NatsStore;
use engine::store::{Bucket, BucketSpec, ExpectedRevision, PutAnswer, ReadConsistency, Store, WriteContent};
use futures_util::future::{join, join_all};
use kit::Hooked;
use tests::exact::{Counts, Row, differences, parse, render};
use tests::{Brokers, Watched, class, held, resource, terms};

fn table() -> (PathBuf, String) {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("costs.txt");
    let text = std::fs::read_to_string(&path).expect("the table is there");
    (path, text)
}

/// Repetitions of each operation. A few of them allocate a buffer for many later ones, so the table has the median.
const TIMES: usize = 21;

/// A charge has two writes, so only one in four has the lowest count of allocations. Of 21, too few would in 2 % of the runs.
const CHARGES: usize = 81;

/// How many seats `renew_all` renews, `claim_all` claims and a listing lists.
const SEATS: usize = 100;

/// Repetitions of a burst of claims. Each has so many writes that its allocations vary by far less than a hundredth.
const BURSTS: usize = 11;

/// The time for a waiter to take its place in the line. Its next claim is not due yet by then.
const LINE_UP: Duration = Duration::from_millis(40);

/// Writes to a bucket before any measurement, so that all its revisions have four digits.
const WRITTEN: usize = 1000;

/// How many seats are held at once to measure the memory of one.
const HELD: usize = 1000;

/// How many writes run concurrently in a measurement of memory.
const AT_ONCE: usize = 50;

/// Maximum memory of a held seat in bytes, including the client library's part.
const SEAT_BYTES: i64 = 1024;

thread_local! {
    /// Allocations by this thread.
    static ALLOCATED: Cell<u64> = const { Cell::new(0) };
    /// Bytes allocated by this thread and not yet freed.
    static LIVE: Cell<i64> = const { Cell::new(0) };
}

/// The system allocator, with counters for each thread.
struct Counting;

fn live(size: usize) -> i64 {
    i64::try_from(size).expect("no allocation is larger than half the address space")
}

#[expect(unsafe_code, reason = "an allocator is an unsafe trait; this one hands every call on as it came")]
// SAFETY: every call goes to `System` unchanged, which keeps the contract. The counts are plain numbers in thread-locals that
// need neither an allocation nor a destructor.
unsafe impl GlobalAlloc for Counting {
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        ALLOCATED.set(ALLOCATED.get() + 1);
        LIVE.set(LIVE.get() + live(layout.size()));
        // SAFETY: the caller keeps the contract of this very function.
        unsafe { System.alloc(layout) }
    }

    unsafe fn realloc(&self, block: *mut u8, layout: Layout, size: usize) -> *mut u8 {
        ALLOCATED.set(ALLOCATED.get() + 1);
        LIVE.set(LIVE.get() + live(size) - live(layout.size()));
        // SAFETY: as above.
        unsafe { System.realloc(block, layout, size) }
    }

    unsafe fn dealloc(&self, block: *mut u8, layout: Layout) {
        LIVE.set(LIVE.get() - live(layout.size()));
        // SAFETY: as above.
        unsafe { System.dealloc(block, layout) }
    }
}

#[global_allocator]
static ALLOCATOR: Counting = Counting;

/// The sources of the counts. The meter sees only the operation's own task. The connection and the store see all tasks.
struct Gauge {
    jetstream: Jetstream,
    store: Hooked<NatsStore, Watched>,
}

impl Gauge {
    /// Runs `work` as one operation, and returns its cost. Everything, the connection included, runs on this thread.
    async fn counted<T>(&self, work: impl Future<Output = T>) -> (T, Counts) {
        let (stats, rounds, allocated) = (self.jetstream.stats(), self.store.hooks.rounds(), ALLOCATED.get());
        let (output, cost) = CostMeter::measure(work).await;
        let allocated = ALLOCATED.get() - allocated;
        let (all, rounds) = (self.jetstream.stats().since(&stats), self.store.hooks.rounds() - rounds);
        let (bytes_out, bytes_in) = (cost.bytes_out.max(all.bytes_out), cost.bytes_in.max(all.bytes_in));
        (output, [cost.requests.max(all.total()), cost.rounds.max(rounds), bytes_out, bytes_in, allocated])
    }
}

struct Found {
    rows: Vec<Row>,
    /// Allocations of the measurement itself.
    counting: u64,
}

impl Found {
    async fn nothing(gauge: &Gauge) -> Found {
        let ((), [.., counting]) = gauge.counted(async {}).await;
        Found { rows: Vec::new(), counting }
    }

    async fn of(&mut self, operation: &str, once: impl AsyncFnMut(usize) -> Counts) {
        self.repeated(TIMES, operation, once).await;
    }

    /// Repeats an operation, passes each run its number, and takes the median of each count. Of the allocations it takes a low
    /// one: the client library allocates twice more when its hash map returns two headers in the other order.
    async fn repeated(&mut self, times: usize, operation: &str, mut once: impl AsyncFnMut(usize) -> Counts) {
        let mut every = Vec::with_capacity(times);
        for n in 0..times {
            every.push(once(n).await);
        }
        let mut taken: Counts = std::array::from_fn(|at| {
            let mut counts: Vec<u64> = every.iter().map(|counts| counts[at]).collect();
            counts.sort_unstable();
            counts[if at + 1 == every[0].len() { 2 } else { times / 2 }]
        });
        let [.., allocations] = &mut taken;
        *allocations -= self.counting;
        self.rows.push((operation.to_owned(), taken));
    }
}

/// Measures every operation of the table.
async fn count(env: &Env, nats: &NatsStore, watched: Watched, config: LeaseConfig) -> Vec<Row> {
    let gauge = &Gauge { jetstream: nats.jetstream().clone(), store: Hooked::new(nats.clone(), watched) };
    let store = &gauge.store;
    let mut found = Found::nothing(gauge).await;
    let leases = Leases::open(env.clone(), store, &config).await.expect("the buckets open");
    let peer = Leases::open(env.clone(), store, &config).await.expect("the buckets open");
    let spec = BucketSpec::of(&LEASES, &config.prefix, config.lease_ttl, config.replicas);
    let bucket = store.open(&spec).await.expect("the bucket opens");
    let others: Vec<Resource> = (0..SEATS).map(other).collect();
    for _ in 0..WRITTEN / SEATS {
        join_all(others.iter().map(|seat| stored(&bucket, seat, ExpectedRevision::Any))).await;
    }
    // Runs first, because later listings of this class also read the markers of released seats.
    many(&mut found, gauge, &leases).await;
    // A reply subject counts the requests before it. These give that count three digits for all later rows.
    for seat in &others {
        bucket.get(seat.key()).await.expect("nothing is failing");
    }
    Box::pin(tenures(&mut found, gauge, &leases, &peer)).await;
    records(&mut found, gauge, &bucket).await;
    let settings =
        BucketSettings { prefix: config.prefix.clone(), replicas: config.replicas, retention: Default::default() };
    let budgets = Budgets::open(store, &settings).await.expect("the bucket opens");
    Box::pin(charges(&mut found, gauge, env, &budgets)).await;
    Box::pin(bursts(&mut found, gauge, &leases, &peer)).await;
    Box::pin(locks(&mut found, gauge, &leases)).await;
    Box::pin(handovers(&mut found, gauge, nats, &config)).await;
    Box::pin(calls_of_the_guide(&mut found, gauge, nats, &config)).await;
    found.rows
}

/// Number `n` of a class whose records are written and read without a lease.
fn other(n: usize) -> Resource {
    resource(&format!("other:s{n:02}"))
}

async fn stored<B: Bucket>(bucket: &B, seat: &Resource, expect: ExpectedRevision) -> u64 {
    match bucket.put(seat.key(), WriteContent::Value(Bytes::from_static(b"a value")), expect).await {
        Ok(PutAnswer::Stored(revision)) => revision,
        other => panic!("not stored: {other:?}"),
    }
}

async fn tenures<S: Store>(found: &mut Found, gauge: &Gauge, leases: &Leases<S>, peer: &Leases<S>) {
    let mut all: Vec<Tenure> = Vec::new();
    let of = |n: usize, owner: &str| terms(leases, &format!("seat:c{n:02}"), owner);
    found
        .of("claim a seat, fresh", async |n| {
            let (claim, counts) = gauge.counted(leases.claim(&of(n, "n1:1"))).await;
            let Ok(LeaseClaim::Held(lease)) = claim else { panic!("{claim:?}") };
            all.push(lease);
            counts
        })
        .await;
    found
        .of("renew a seat", async |n| {
            let (renewed, counts) = gauge.counted(leases.renew(&all[n])).await;
            assert_eq!(renewed, Ok(RenewAnswer::Extended));
            counts
        })
        .await;
    for operation in ["claim a seat, a peer holds it", "claim a seat, a peer still holds it"] {
        found
            .of(operation, async |n| {
                let (claim, counts) = gauge.counted(peer.claim(&of(n, "n2:1"))).await;
                assert!(matches!(claim, Ok(LeaseClaim::Refused(_))), "{claim:?}");
                counts
            })
            .await;
    }
    found
        .of("get a seat", async |n| {
            let (view, counts) = gauge.counted(leases.get(all[n].resource())).await;
            assert!(matches!(view, Ok(Some(_))), "{view:?}");
            counts
        })
        .await;
    found
        .of("release a seat", async |n| {
            let (released, counts) = gauge.counted(leases.release(&all[n])).await;
            assert_eq!(released, Ok(ReleaseAnswer::Released));
            counts
        })
        .await;
    found
        .of("claim a seat, offered with its release", async |n| {
            let seat = all[n].resource();
            peer.expect_release(seat, leases.take_known_release(seat).expect("it has just been released"));
            let (claim, counts) = gauge.counted(peer.claim(&of(n, "n2:1"))).await;
            let Ok(LeaseClaim::Held(lease)) = claim else { panic!("{claim:?}") };
            all[n] = lease;
            counts
        })
        .await;
    for lease in &all {
        assert_eq!(peer.release(lease).await, Ok(ReleaseAnswer::Released));
    }
    found
        .of("claim a seat, a peer has released it", async |n| claim_and_release(gauge, leases, of(n, "n1:1")).await)
        .await;
}

/// The cost of a claim that is granted. The lease is released afterwards.
async fn claim_and_release<S: Store>(gauge: &Gauge, leases: &Leases<S>, terms: LeaseRequest) -> Counts {
    let (claim, counts) = gauge.counted(leases.claim(&terms)).await;
    let Ok(LeaseClaim::Held(lease)) = claim else { panic!("{claim:?}") };
    assert_eq!(leases.release(&lease).await, Ok(ReleaseAnswer::Released));
    counts
}

async fn locks<S: Store>(found: &mut Found, gauge: &Gauge, leases: &Leases<S>) {
    let lock = |n: usize| terms(leases, &format!("lock:c{n:02}"), "n1:1");
    for operation in ["claim a lock, fresh", "claim a lock again after its release"] {
        found.of(operation, async |n| claim_and_release(gauge, leases, lock(n)).await).await;
    }
}

/// From the start of a release until both the release and the waiter of another process have their answers.
async fn handovers(found: &mut Found, gauge: &Gauge, store: &NatsStore, config: &LeaseConfig) {
    let env = gauge.jetstream.env();
    let LeaseConfig { prefix, lease_ttl, replicas } = config.clone();
    let mut processes = Vec::new();
    for node in ["n1", "n2"] {
        let options = CoordinationOptions { node: Some(node.to_owned()), prefix: prefix.clone(), replicas, lease_ttl };
        processes.push(Box::pin(Coordination::open(env.clone(), store, options)).await.expect("the buckets open"));
    }
    let uncounted = found.counting;
    let mut holder = Some(processes[1].wait_for("lock:handed", lease_ttl).await.expect("it is free"));
    found
        .of("hand a lock over to a waiter", async |n| {
            let mut waiter = Box::pin(processes[n % 2].wait_for("lock:handed", lease_ttl));
            let mut is_idle = false;
            while !is_idle {
                let waited = env.within(env.now() + LINE_UP, &mut waiter).await;
                assert!(waited.is_err(), "the lock is held");
                is_idle = gauge.jetstream.stats().in_flight == 0;
            }
            let release = Box::pin(holder.take().expect("the last waiter holds it").release());
            let ((released, granted), counts) = gauge.counted(join(release, waiter)).await;
            assert_eq!(released, Ok(true));
            holder = Some(granted.expect("nothing is failing"));
            // The allocations depend on the order of several tasks, so the table has 0 for them.
            let [requests, rounds, bytes_out, bytes_in, _] = counts;
            [requests, rounds, bytes_out, bytes_in, uncounted]
        })
        .await;
}

/// What a program calls. Each includes the work of the engine's tasks, whose order decides the allocations.
async fn calls_of_the_guide(found: &mut Found, gauge: &Gauge, store: &NatsStore, config: &LeaseConfig) {
    let LeaseConfig { prefix, lease_ttl, replicas } = config.clone();
    let options = CoordinationOptions { node: Some("n3".to_owned()), prefix, replicas, lease_ttl };
    let opened = Box::pin(Coordination::open(gauge.jetstream.env().clone(), store, options)).await;
    let program = opened.expect("the buckets open");
    let uncounted = found.counting;
    let without_allocations = |((), mut counts): ((), Counts)| {
        counts[4] = uncounted;
        counts
    };

    let lock = async || {
        let lease = program.wait_for("lock:free", lease_ttl).await.expect("it is free");
        assert_eq!(lease.release().await, Ok(true));
    };
    let operation = "wait_for a free lock, and release it";
    found.of(operation, async |_| without_allocations(gauge.counted(Box::pin(lock())).await)).await;

    let campaign = async || {
        let lease = program.campaign("leader:free", lease_ttl, "10.0.0.1:80").await.expect("it is free");
        assert_eq!(lease.release().await, Ok(true));
    };
    let operation = "campaign without a rival, and release";
    found.of(operation, async |_| without_allocations(gauge.counted(Box::pin(campaign())).await)).await;

    let budget = program.budget("models", "UTC").per_day(9_999_999).await.expect("the bucket opens");
    let charge = async || assert!(matches!(budget.charge(10_000).await, Ok(Ok(_))));
    found.of("charge a Budget", async |_| without_allocations(gauge.counted(Box::pin(charge())).await)).await;
    let reserve = async || {
        let reserved = budget.reserve(20_000).await.expect("nothing is failing").expect("it fits");
        reserved.settle(10_000).await.expect("nothing is failing");
    };
    let operation = "reserve and settle in a Budget";
    found.of(operation, async |_| without_allocations(gauge.counted(Box::pin(reserve())).await)).await;

    let mut shards = program.shards("orders", 0..0).await.expect("the names are valid");
    let mut all = Vec::new();
    let mut add_shards = async |n: usize| {
        shards.set_names(n as u64 + 1, 1000..1000 + (n + 1) * SEATS).expect("the version is higher");
        for _ in 0..SEATS {
            all.push(shards.next().await);
        }
    };
    let once = async |n| {
        // This claim starts a check of the base if one is due, so the burst rarely does.
        Box::pin(lock()).await;
        without_allocations(gauge.counted(Box::pin(add_shards(n))).await)
    };
    found.repeated(BURSTS, "get 100 new shards", once).await;
}

async fn many<S: Store>(found: &mut Found, gauge: &Gauge, leases: &Leases<S>) {
    let mut all = Vec::with_capacity(SEATS);
    for n in 0..SEATS {
        all.push(held(leases, &terms(leases, &format!("seat:s{n:02}"), "n1:1")).await);
    }
    found
        .of("renew 100 seats in a burst", async |_| {
            let (renewals, counts) = gauge.counted(leases.renew_all(&all)).await;
            assert!(renewals.iter().all(|renewal| renewal.answer == Ok(RenewAnswer::Extended)));
            counts
        })
        .await;
    let seats = class("seat");
    found
        .of("list 100 seats, certified by the leader", async |_| {
            let (listed, counts) = gauge.counted(leases.list(&seats, &ReadConsistency::Leader)).await;
            assert_eq!(listed.map(|listed| listed.len()), Ok(SEATS));
            counts
        })
        .await;
    found
        .of("list 100 seats, proved by a renewal", async |_| {
            assert_eq!(leases.renew(&all[0]).await, Ok(RenewAnswer::Extended));
            let proved = ReadConsistency::Quorum(leases.barrier(&all[0]));
            let (listed, counts) = gauge.counted(leases.list(&seats, &proved)).await;
            assert_eq!(listed.map(|listed| listed.len()), Ok(SEATS));
            counts
        })
        .await;
}

async fn bursts<S: Store>(found: &mut Found, gauge: &Gauge, leases: &Leases<S>, peer: &Leases<S>) {
    let claim_all = async |leases: &Leases<S>, burst: usize, owner: &str| {
        let requests = Vec::from_iter((0..SEATS).map(|n| terms(leases, &format!("seat:b{burst:02}s{n:02}"), owner)));
        // This claim starts a check of the base if one is due, so the burst rarely does.
        held(leases, &terms(leases, &format!("seat:e{burst:02}-{owner}"), owner)).await;
        let (claims, counts) = gauge.counted(leases.claim_all(&requests)).await;
        let release = async |claim| {
            let Ok(LeaseClaim::Held(lease)) = claim else { panic!("{claim:?}") };
            assert_eq!(leases.release(&lease).await, Ok(ReleaseAnswer::Released));
        };
        join_all(claims.into_iter().map(release)).await;
        counts
    };
    found.repeated(BURSTS, "claim 100 seats in a burst, fresh", async |n| claim_all(leases, n, "n1:1").await).await;
    found.repeated(BURSTS, "claim 100 seats in a burst, released", async |n| claim_all(peer, n, "n2:1").await).await;
}

async fn records<B: Bucket>(found: &mut Found, gauge: &Gauge, bucket: &B) {
    let (over, plain) = (other(0), other(1));
    let mut revision = stored(bucket, &over, ExpectedRevision::Any).await;
    found
        .of("put a record, whatever stands there", async |_| {
            gauge.counted(stored(bucket, &plain, ExpectedRevision::Any)).await.1
        })
        .await;
    found
        .of("put a record over a revision", async |_| {
            let (stored, counts) = gauge.counted(stored(bucket, &over, ExpectedRevision::At(revision))).await;
            revision = stored;
            counts
        })
        .await;
    found
        .of("get a record", async |_| {
            let (version, counts) = gauge.counted(bucket.get(over.key())).await;
            assert!(matches!(version, Ok(Some(_))), "{version:?}");
            counts
        })
        .await;
    found
        .of("list 100 records, certified by the leader", async |_| {
            let by = bucket.env().now() + LIST_TIMEOUT;
            let (listing, counts) =
                gauge.counted(bucket.list(&class("other").filter(), &ReadConsistency::Leader, by)).await;
            assert_eq!(listing.map(|listing| listing.entries.len()), Ok(SEATS));
            counts
        })
        .await;
}

async fn charges<S: Store>(found: &mut Found, gauge: &Gauge, env: &Env, budgets: &Budgets<S>) {
    let zone = Zone::parse("timezone", "Europe/Berlin").expect("a zone");
    let at = env.wall();
    let windows = Windows::at(at, &zone).expect("an instant within the calendar");
    let caps = Caps { org: Ceilings::parse([("month", 9_999_999)]).expect("a ceiling"), seat: Ceilings::default() };
    found
        .repeated(CHARGES, "charge a seat and its company", async |_| {
            let (charge, counts) = gauge.counted(budgets.charge("alpha", 10_000, &windows, &caps, at)).await;
            assert!(matches!(charge, Ok(charge) if charge.gate == ChargeDecision::Admitted));
            counts
        })
        .await;
}

async fn brokers() -> (Brokers, NatsStore, LeaseConfig) {
    let brokers = Brokers::start(1).await;
    let store = brokers.store().await;
    // A TTL longer than the whole test.
    let config = brokers.config("exact", Duration::from_secs(3600));
    (brokers, store, config)
}

#[tokio::test]
async fn every_operation_costs_what_the_table_says() {
    let (brokers, store, config) = brokers().await;
    let found = Box::pin(count(&brokers.env, &store, Watched::default(), config)).await;
    let (path, text) = table();
    let mode = engine::input::variable("CREWLET_BASELINE").expect("a text").unwrap_or_default();
    if !mode.trim().is_empty() {
        assert!(
            mode.trim().eq_ignore_ascii_case("write"),
            "CREWLET_BASELINE is {mode:?}: set it to `write`, or unset it"
        );
        std::fs::write(path, render(&text, &found)).expect("the table is written");
        return;
    }
    let differences = differences(&found, &parse(&text).expect("a table"));
    assert!(differences.is_empty(), "tests/costs.txt:\n  {}", differences.join("\n  "));
}

/// The check must fail here: the same operations on a store with one needless read before each write.
#[tokio::test]
async fn a_request_too_many_is_caught_and_its_operation_named() {
    let (brokers, store, config) = brokers().await;
    let found = Box::pin(count(&brokers.env, &store, Watched::wasteful(), config)).await;
    let differences = differences(&found, &parse(&table().1).expect("a table"));
    let told = |what: &str| {
        assert!(differences.iter().any(|line| line == what), "{what}: not in\n  {}", differences.join("\n  "));
    };
    told("claim a seat, fresh: requests: 2, and the table says 1");
    told("renew a seat: requests: 2, and the table says 1");
    told("renew a seat: rounds: 2, and the table says 1");
    told("renew 100 seats in a burst: requests: 200, and the table says 100");
    told("release a seat: requests: 2, and the table says 1");
    told("charge a seat and its company: requests: 4, and the table says 2");
    let untouched = ["get a seat", "get a record", "list 100", "claim a seat, a peer still holds it"];
    for operation in untouched {
        let named = differences.iter().find(|line| line.starts_with(operation) && line.contains("requests"));
        assert_eq!(named, None, "it writes nothing");
    }
}

/// Dropping a handle frees its mirror, and every buffer that the mirror keeps alive.
#[tokio::test]
async fn mirror_takes_less_than_twice_the_bytes_of_its_records() {
    const RECORDS: usize = 2_000;
    let (_brokers, store, _) = brokers().await;
    for value_bytes in [60, 200] {
        let spec = BucketSpec { name: format!("mirror{value_bytes}"), age: None, raise_age: false, replicas: 1 };
        let writer = store.open(&spec).await.expect("the bucket opens");
        let (seats, value) = ((0..RECORDS).map(other).collect::<Vec<_>>(), Bytes::from(vec![b'v'; value_bytes]));
        let write = async |seats: &[Resource]| {
            // A request's timeout includes its wait behind the others, which is long on a busy machine.
            for seats in seats.chunks(AT_ONCE) {
                let puts = seats
                    .iter()
                    .map(|seat| writer.put(seat.key(), WriteContent::Value(value.clone()), ExpectedRevision::Any));
                for put in join_all(puts).await {
                    assert!(matches!(put, Ok(PutAnswer::Stored(_))), "{put:?}");
                }
            }
        };
        write(&seats).await;
        let kept_after = async |listings: usize| {
            let bucket = store.open(&spec).await.expect("the bucket opens");
            for n in 0..listings {
                write(&seats[n * 100..][..100]).await;
                assert_eq!(tests::list(&bucket, "other").await.map(|listing| listing.entries.len()), Ok(RECORDS));
            }
            let before = LIVE.get();
            drop(bucket);
            before - LIVE.get()
        };
        let bytes = live(seats.iter().map(|seat| seat.key().as_str().len() + value_bytes).sum());
        let (once, repeated) = (kept_after(1).await, kept_after(4).await);
        println!("records of {bytes} bytes: {once} bytes after one listing, {repeated} after four");
        assert!(once < bytes / 20 && (bytes..2 * bytes).contains(&repeated), "{once} and {repeated} for {bytes}");
    }
}

/// The whole process runs on this thread, so the remaining memory belongs to the seats.
#[tokio::test]
async fn a_held_seat_takes_less_than_a_kibibyte() {
    let (brokers, store, config) = brokers().await;
    let leases = &Leases::open(brokers.env.clone(), &store, &config).await.expect("the buckets open");
    let claim = async |class: &str, n: usize| held(leases, &terms(leases, &format!("{class}:s{n:04}"), "n1:1")).await;
    // These claims cause the one-time allocations of this many concurrent requests.
    drop(join_all((0..AT_ONCE).map(|n| claim("worker", n))).await);
    let before = LIVE.get();
    let mut all = Vec::with_capacity(HELD);
    for from in (0..HELD).step_by(AT_ONCE) {
        all.extend(join_all((from..from + AT_ONCE).map(|n| claim("seat", n))).await);
    }
    // Renewals need memory once, for those in flight. It does not grow with the number of seats.
    for burst in all.chunks_mut(AT_ONCE) {
        assert!(leases.renew_all(burst).await.iter().all(|renewal| renewal.answer == Ok(RenewAnswer::Extended)));
    }
    let each = (LIVE.get() - before) / live(HELD);
    println!("a held seat takes {each} bytes");
    assert!(each >= live(size_of::<Tenure>()), "{each} bytes: less than a lease is in size");
    assert!(each <= SEAT_BYTES, "a held seat takes {each} bytes");
}
