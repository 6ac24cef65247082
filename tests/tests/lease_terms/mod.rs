//! Fencing tokens across elections, lost writes, wrong clocks and deposed leaders.
//!
//! Only the in-memory store has these faults on demand, and both clocks are simulated, so every count is exact. Each test
//! takes away the other protections, because one would hide the absence of another.

use std::collections::HashMap;
use std::time::Duration;

use coordproto::answer::Error;
use coordproto::key::{Key, KeyFilter};
use coordproto::record::token_base::{self, BaseRecord, CEILING_STEP, TOKEN_LIMIT, TermState};
use coordproto::slot::{DUTIES, EPOCHS, LEASES, Slot};
use engine::env::{Env, Instant};
use engine::lease::{
    CHECK_LIFETIME, LeaseClaim, LeaseConfig, LeaseRequest, Leases, Refusal, ReleaseAnswer, RenewAnswer, Tenure,
};
use engine::store::any::AnyStore;
use engine::store::counting::{CountingStore, RequestCounts};
use engine::store::faulty::{BucketCall, BucketVerb, Fault, FaultyStore};
use engine::store::memory::{BucketCheckpoint, MemoryBucket, MemoryStore};
use engine::store::{
    Bucket, BucketSpec, ExpectedRevision, NewestVersion, PutAnswer, SendReply, Store, WriteCondition, WriteContent,
};
use futures_util::future::{join, join_all};
use jiff::SignedDuration;
use kit::{Hooked, Hooks};
use parking_lot::Mutex;
use tests::{held, refused, resource, terms};

const LOCK: &str = "lock:a";

/// A lease of each bucket.
const KINDS: [(&Slot, &str); 2] = [(&LEASES, "seat:a"), (&DUTIES, LOCK)];

const RIGHT_CLOCK: SignedDuration = SignedDuration::ZERO;
const CLOCK_BEHIND: SignedDuration = SignedDuration::from_hours(-1);

type Process = Leases<AnyStore>;

/// A single replica has no deposed leader, so its openings would write no barrier.
fn config() -> LeaseConfig {
    LeaseConfig { replicas: 3, ..LeaseConfig::default() }
}

/// A store whose bases exist.
struct Fleet {
    env: Env,
    store: MemoryStore,
}

impl Fleet {
    async fn start() -> Fleet {
        let env = Env::simulated(1, "2030-01-01T00:00:00Z".parse().unwrap());
        let fleet = Fleet { store: MemoryStore::new(env.clone()), env };
        fleet.process().await;
        fleet
    }

    async fn process(&self) -> Process {
        self.process_on(self.store.clone()).await
    }

    async fn process_on(&self, store: impl Store) -> Process {
        Leases::open(self.env.clone(), &AnyStore::new(store), &config()).await.unwrap()
    }

    async fn faulty_process(&self) -> (FaultyStore<MemoryStore>, Process) {
        let link = FaultyStore::new(self.store.clone(), self.env.clone(), |_| Fault::None);
        (link.clone(), self.process_on(link).await)
    }

    /// A process that hears of no later election from these leaders.
    async fn misled_process(&self, leaders: DeposedLeaders) -> Process {
        let process = self.process_on(Hooked::new(self.store.clone(), leaders)).await;
        // A check of each base gets the answers that the leaders repeat from then on.
        self.env.sleep(CHECK_LIFETIME).await;
        for name in ["seat:first", "lock:first"] {
            next_token(&process, name).await;
        }
        process
    }

    async fn counted_process(&self) -> (CountingStore<MemoryStore>, Process) {
        let counting = CountingStore::new(self.store.clone());
        let process = self.process_on(counting.clone()).await;
        counting.take();
        (counting, process)
    }

    async fn bucket(&self, slot: &Slot) -> MemoryBucket {
        let LeaseConfig { prefix, lease_ttl, replicas } = config();
        self.store.open(&BucketSpec::of(slot, &prefix, lease_ttl, replicas)).await.unwrap()
    }

    async fn base(&self, slot: &Slot) -> BaseRecord {
        let version = self.bucket(&EPOCHS).await.get(&token_base::key(slot)).await.unwrap().unwrap();
        BaseRecord::decode(&version.value.unwrap()).unwrap()
    }

    /// The bucket is away for as long as a check lasts, and returns without its last writes, under a leader with this clock.
    async fn cut_power(&self, last_sync: BucketCheckpoint, clock: SignedDuration) {
        last_sync.lose_later_writes();
        self.env.sleep(CHECK_LIFETIME).await;
        self.store.elect(clock);
    }

    /// Holds an election, and returns a process that has stored the new term's bases.
    async fn elect(&self) -> Process {
        self.store.elect(RIGHT_CLOCK);
        self.process().await
    }

    /// Lets the tasks in the background end, without a noticeable time.
    async fn settle(&self) {
        self.env.sleep(Duration::from_millis(1)).await;
    }
}

async fn claim(process: &Process, name: &str, owner: &str) -> Tenure {
    held(process, &terms(process, name, owner)).await
}

/// The token of a tenure that is released at once.
async fn next_token(process: &Process, name: &str) -> u64 {
    let lease = claim(process, name, "passing:1").await;
    assert_eq!(process.release(&lease).await, Ok(ReleaseAnswer::Released));
    lease.token()
}

/// The last token of ten tenures. They use more revisions than an opening and a claim do.
async fn token_after_ten_tenures(process: &Process, name: &str) -> u64 {
    for _ in 0..9 {
        next_token(process, name).await;
    }
    next_token(process, name).await
}

fn is_write_of_lock(call: &BucketCall<'_>) -> bool {
    (call.verb, call.about) == (BucketVerb::Put, "lock.a")
}

/// Injects these faults into the next writes of [`LOCK`], in their order.
fn at_writes(
    faults: impl IntoIterator<Item = Fault, IntoIter: Send + 'static>,
) -> impl FnMut(&BucketCall<'_>) -> Fault + Send + 'static {
    let mut faults = faults.into_iter();
    move |call| if is_write_of_lock(call) { faults.next().unwrap_or(Fault::None) } else { Fault::None }
}

/// Deposed leaders, which repeat their first answer. A barrier finds the real leader of its bucket.
#[derive(Default)]
struct DeposedLeaders {
    /// What the leader of `epochs` answers. `None` if it is the real one.
    bases: Option<Mutex<HashMap<Key, Option<NewestVersion>>>>,
    /// What the leaders of the other buckets answer.
    terms: Option<Mutex<HashMap<String, TermState>>>,
}

impl DeposedLeaders {
    fn of_all_buckets() -> DeposedLeaders {
        DeposedLeaders { bases: Some(Mutex::default()), terms: Some(Mutex::default()) }
    }
}

impl Hooks for DeposedLeaders {
    fn last(&self, bucket: &str, key: &Key, last: Option<NewestVersion>) -> Option<NewestVersion> {
        match &self.bases {
            Some(bases) if bucket.ends_with("_epochs") => bases.lock().entry(key.clone()).or_insert(last).clone(),
            _ => last,
        }
    }

    fn term(&self, bucket: &str, state: TermState) -> TermState {
        match &self.terms {
            Some(terms) => terms.lock().entry(bucket.to_owned()).or_insert(state).clone(),
            None => state,
        }
    }

    async fn send(
        &self,
        below: &impl Bucket,
        key: &Key,
        write: WriteContent,
        condition: Option<WriteCondition>,
        by: Instant,
    ) -> Result<SendReply, Error> {
        if *key == Key::barrier() {
            if let Some(bases) = self.bases.as_ref().filter(|_| below.name().ends_with("_epochs")) {
                bases.lock().clear();
            }
            if let Some(terms) = &self.terms {
                terms.lock().remove(below.name());
            }
        }
        below.send(key, write, condition, by).await
    }
}

#[tokio::test(start_paused = true)]
async fn new_term_gets_a_new_base_without_a_pause_and_leases_keep_their_tokens() {
    for (slot, name) in KINDS {
        let fleet = Fleet::start().await;
        let process = fleet.process().await;
        let kept = claim(&process, name, "n1:1").await;
        let old = fleet.base(slot).await;
        fleet.store.elect(RIGHT_CLOCK);

        let mut last_token = kept.token();
        for _ in 0..4 {
            let began = fleet.env.now();
            let token = next_token(&process, &format!("{name}-other")).await;
            assert!(token > last_token && fleet.env.now() == began, "{name}");
            last_token = token;
            fleet.env.sleep(CHECK_LIFETIME / 2).await;
        }
        assert!(fleet.base(slot).await.base > old.base && last_token > old.ceiling, "{name}");
        assert_eq!(process.get(kept.resource()).await.unwrap().expect("held").epoch, kept.token());
        assert_eq!(claim(&process, name, "n1:1").await.token(), kept.token());
        assert_eq!(process.renew(&kept).await, Ok(RenewAnswer::Extended));
    }
}

/// The clock has stopped, is behind, or is too far ahead to be used. So only the ceiling protects.
#[tokio::test(start_paused = true)]
async fn token_rises_after_lost_writes_with_any_clock() {
    let stopped = -SignedDuration::try_from(CHECK_LIFETIME).unwrap();
    let beyond_the_limit = SignedDuration::from_hours(300 * 365 * 24);
    for clock in [stopped, CLOCK_BEHIND, beyond_the_limit] {
        for (slot, name) in KINDS {
            for is_restarted in [false, true] {
                let fleet = Fleet::start().await;
                let running = fleet.process().await;
                let bucket = fleet.bucket(slot).await;
                let last_sync = bucket.checkpoint();
                let lost = token_after_ten_tenures(&fleet.process().await, name).await;
                let lost_revision = lost - fleet.base(slot).await.base;
                fleet.cut_power(last_sync, clock).await;

                let process = if is_restarted { fleet.process().await } else { running };
                let token = claim(&process, name, "n2:1").await.token();
                assert!(token - fleet.base(slot).await.base < lost_revision, "the revision recurs");
                assert!(lost < token && token < TOKEN_LIMIT, "{name}, {clock:?}: {token} after {lost}");
            }
        }
    }
}

#[tokio::test(start_paused = true)]
async fn ceiling_is_raised_before_a_token_above_it_is_granted() {
    let fleet = Fleet::start().await;
    let process = fleet.process().await;
    let duties = fleet.bucket(&DUTIES).await;
    let last_sync = duties.checkpoint();
    let first = fleet.base(&DUTIES).await;
    let mut lost = 0;
    for round in 0..3 {
        // A purge moves the sequence as a million writes do. The five claims then cross the ceiling.
        let ceiling = fleet.base(&DUTIES).await.ceiling;
        duties.purge_all(&KeyFilter::every(), ceiling - first.base - 2).await.unwrap();
        for number in 0..5 {
            lost = claim(&process, &format!("lock:{round}-{number}"), "n1:1").await.token();
            let stored = fleet.base(&DUTIES).await;
            assert!(stored.base == first.base && lost <= stored.ceiling, "{lost} under {stored:?}");
        }
    }
    assert!(lost > first.ceiling + CEILING_STEP);
    fleet.cut_power(last_sync, CLOCK_BEHIND).await;
    assert!(next_token(&fleet.process().await, "lock:2-4").await > lost);
}

#[tokio::test(start_paused = true)]
async fn token_rises_by_the_clock_after_epochs_has_lost_writes_too() {
    let fleet = Fleet::start().await;
    let epochs = fleet.bucket(&EPOCHS).await.checkpoint();
    let duties = fleet.bucket(&DUTIES).await.checkpoint();
    fleet.env.sleep(Duration::from_secs(10)).await;
    let lost = token_after_ten_tenures(&fleet.elect().await, LOCK).await;
    epochs.lose_later_writes();
    fleet.cut_power(duties, RIGHT_CLOCK).await;
    assert!(next_token(&fleet.process().await, LOCK).await > lost);
}

/// The clock is behind too, so only the running process knows of the lost tokens.
#[tokio::test(start_paused = true)]
async fn running_process_forces_a_base_above_the_ceiling_that_epochs_has_lost() {
    let fleet = Fleet::start().await;
    let epochs = fleet.bucket(&EPOCHS).await;
    let epochs_sync = epochs.checkpoint();
    let duties_sync = fleet.bucket(&DUTIES).await.checkpoint();
    fleet.env.sleep(Duration::from_secs(10)).await;
    let lost = token_after_ten_tenures(&fleet.elect().await, LOCK).await;
    let running = fleet.process().await;
    epochs_sync.lose_later_writes();
    fleet.cut_power(duties_sync, CLOCK_BEHIND).await;
    // The next base gets a later revision than the lost one, so the running process does not take it for a stale read.
    for _ in 0..10 {
        epochs.barrier(epochs.deadline()).await.unwrap();
    }
    assert!(next_token(&fleet.process().await, "lock:other").await < lost);
    assert!(next_token(&running, LOCK).await > lost);
}

/// Either half of a check shows the change. The opening believes no deposed leader, so it stores no further base.
#[tokio::test(start_paused = true)]
async fn check_finds_a_new_base_beside_one_deposed_leader() {
    let of_epochs = DeposedLeaders { terms: None, ..DeposedLeaders::of_all_buckets() };
    let of_duties = DeposedLeaders { bases: None, ..DeposedLeaders::of_all_buckets() };
    for deposed in [of_epochs, of_duties] {
        let fleet = Fleet::start().await;
        let misled = fleet.misled_process(deposed).await;
        let token = next_token(&fleet.elect().await, LOCK).await;
        let base = fleet.base(&DUTIES).await;
        fleet.env.sleep(CHECK_LIFETIME).await;
        assert!(next_token(&misled, "lock:fresh").await > token);
        assert_eq!(fleet.base(&DUTIES).await, base);
    }
}

/// Deposed leaders let every check pass, so only the record shows the new base.
#[tokio::test(start_paused = true)]
async fn process_with_an_old_base_opens_again_at_a_record_with_a_higher_token() {
    for (slot, name) in KINDS {
        let fleet = Fleet::start().await;
        let misled = fleet.misled_process(DeposedLeaders::of_all_buckets()).await;
        let token = next_token(&fleet.elect().await, name).await;
        let base = fleet.base(slot).await;
        fleet.env.sleep(CHECK_LIFETIME * 5).await;
        assert!(next_token(&misled, &format!("{name}-fresh")).await < token, "it still has the old base");
        assert!(next_token(&misled, name).await > token, "{name}");
        assert_eq!(fleet.base(slot).await, base);
    }
}

/// Deposed leaders let every check pass, and the record with the higher token has expired.
#[tokio::test(start_paused = true)]
async fn opening_ends_before_a_record_of_a_later_base_expires() {
    let fleet = Fleet::start().await;
    let misled = fleet.misled_process(DeposedLeaders::of_all_buckets()).await;
    let token = next_token(&fleet.elect().await, "seat:a").await;
    fleet.env.sleep(CHECK_LIFETIME).await;
    assert!(next_token(&misled, "seat:fresh").await < token, "it still has the old base");
    fleet.env.sleep(misled.lease_ttl()).await;
    assert!(next_token(&misled, "seat:a").await > token);
}

/// The write leaves under a check that lasts, and arrives after a loss.
#[tokio::test(start_paused = true)]
async fn claim_whose_base_changes_before_its_grant_claims_again() {
    let fleet = Fleet::start().await;
    let (link, slow) = fleet.faulty_process().await;
    let last_sync = fleet.bucket(&DUTIES).await.checkpoint();
    let lost = token_after_ten_tenures(&fleet.process().await, LOCK).await;
    link.choose(at_writes([Fault::Delay(CHECK_LIFETIME * 2); 2]));
    let meanwhile = async {
        fleet.cut_power(last_sync, CLOCK_BEHIND).await;
        let reader = fleet.process().await;
        fleet.env.sleep(CHECK_LIFETIME * 2).await;
        reader.get(&resource(LOCK)).await.unwrap().expect("the first write is stored").epoch
    };
    let (lease, first_token) = join(Box::pin(claim(&slow, LOCK, "n2:1")), Box::pin(meanwhile)).await;
    assert!(first_token < lost && lost < lease.token(), "{first_token}, {lost}, {}", lease.token());
    assert_eq!(slow.renew(&lease).await, Ok(RenewAnswer::Extended));
}

/// The monotonic clock stands still while a machine sleeps.
#[tokio::test(start_paused = true)]
async fn check_ends_by_the_wall_clock_too() {
    let fleet = Fleet::start().await;
    let sleeper = fleet.process().await;
    let last_sync = fleet.bucket(&DUTIES).await.checkpoint();
    let lost = token_after_ten_tenures(&fleet.process().await, LOCK).await;
    last_sync.lose_later_writes();
    fleet.env.set_forward(CHECK_LIFETIME);
    fleet.store.elect(CLOCK_BEHIND);
    assert!(next_token(&sleeper, LOCK).await > lost);
}

/// The record ends a TTL after the write, so the holder's bound must not count from the grant.
#[tokio::test(start_paused = true)]
async fn claim_whose_check_has_lapsed_keeps_its_write_and_its_deadline_under_the_same_base() {
    let fleet = Fleet::start().await;
    let (link, slow) = fleet.faulty_process().await;
    link.choose(at_writes([Fault::Delay(CHECK_LIFETIME * 2), Fault::DropRequest]));
    let sent = fleet.env.now();
    assert_eq!(claim(&slow, LOCK, "n1:1").await.confirmed(), sent);
}

/// An opening would also write a barrier.
#[tokio::test(start_paused = true)]
async fn claim_whose_check_lapses_during_its_write_checks_again() {
    let fleet = Fleet::start().await;
    let link = FaultyStore::new(fleet.store.clone(), fleet.env.clone(), at_writes([Fault::Delay(CHECK_LIFETIME * 2)]));
    let counting = CountingStore::new(link);
    let slow = fleet.process_on(counting.clone()).await;
    counting.take();
    claim(&slow, LOCK, "n1:1").await;
    assert_eq!(counting.take(), RequestCounts { put: 1, read: 1, stream_states: 1, ..RequestCounts::default() });
}

/// The opening after the write takes longer than the lease lasts, and a peer claims it meanwhile.
#[tokio::test(start_paused = true)]
async fn claim_that_is_confirmed_after_its_ttl_grants_nothing() {
    let fleet = Fleet::start().await;
    let (link, slow) = fleet.faulty_process().await;
    let peer = fleet.process().await;
    fleet.env.sleep(CHECK_LIFETIME).await;
    link.choose(|call| match call.verb {
        BucketVerb::Read if call.bucket.ends_with("_epochs") => Fault::Delay(CHECK_LIFETIME * 2),
        _ => Fault::None,
    });
    let short = LeaseRequest::new(resource(LOCK), "n1:1", CHECK_LIFETIME);
    let later = async {
        fleet.env.sleep(short.ttl * 2).await;
        claim(&peer, LOCK, "n2:1").await
    };
    let (refusal, lease) = join(Box::pin(refused(&slow, &short)), Box::pin(later)).await;
    assert_eq!(refusal, Refusal::Held { by: "n2:1".into(), epoch: Some(lease.token()) });
}

#[tokio::test(start_paused = true)]
async fn claims_share_one_check_in_700_ms() {
    let fleet = Fleet::start().await;
    let (counting, process) = fleet.counted_process().await;
    let mut checks = Vec::new();
    for burst in 0..8 {
        fleet.env.sleep(CHECK_LIFETIME / 5).await;
        let names = Vec::from_iter((0..25).map(|number| format!("lock:{burst}-{number}")));
        join_all(names.iter().map(|name| claim(&process, name, "n1:1"))).await;
        fleet.settle().await;
        let calls = counting.take();
        assert_eq!(
            calls,
            RequestCounts { put: 25, read: calls.read, stream_states: calls.read, ..RequestCounts::default() }
        );
        checks.push(calls.read);
    }
    assert_eq!(checks, [0, 0, 0, 1, 0, 0, 0, 1]);
}

#[tokio::test(start_paused = true)]
async fn first_burst_that_finds_no_record_reads_no_clock() {
    let fleet = Fleet::start().await;
    let (counting, process) = fleet.counted_process().await;
    let requests = Vec::from_iter((0..5).map(|number| terms(&process, &format!("lock:{number}"), "n1:1")));
    for answer in process.claim_all(&requests).await {
        assert!(matches!(answer, Ok(LeaseClaim::Held(_))), "{answer:?}");
    }
    assert_eq!(counting.take(), RequestCounts { batches: 1, put: 5, ..RequestCounts::default() });
}

/// The bucket loses a release, and a peer's claim gets its revision.
#[tokio::test(start_paused = true)]
async fn release_from_before_a_loss_replaces_no_live_lease() {
    for knows_new_base in [false, true] {
        let fleet = Fleet::start().await;
        let process = fleet.process().await;
        let duties = fleet.bucket(&DUTIES).await;
        let revision = async || duties.read(resource(LOCK).key(), duties.deadline()).await.unwrap().unwrap().revision;
        let last_sync = duties.checkpoint();
        next_token(&process, LOCK).await;
        let released_at = revision().await;
        fleet.cut_power(last_sync, RIGHT_CLOCK).await;
        let live = claim(&fleet.process().await, LOCK, "n2:1").await;
        assert_eq!(revision().await, released_at);

        if knows_new_base {
            next_token(&process, "lock:other").await;
        }
        let refusal = refused(&process, &terms(&process, LOCK, "n1:1")).await;
        assert_eq!(refusal, Refusal::Held { by: "n2:1".into(), epoch: Some(live.token()) });
    }
}

/// The first claim is stored after a loss, under the old base. Its process can neither confirm it nor roll it back.
#[tokio::test(start_paused = true)]
async fn repeated_claim_does_not_take_the_low_token_of_an_unconfirmed_record() {
    let fleet = Fleet::start().await;
    let (link, first) = fleet.faulty_process().await;
    let last_sync = fleet.bucket(&DUTIES).await.checkpoint();
    let lost = token_after_ten_tenures(&fleet.process().await, LOCK).await;
    fleet.cut_power(last_sync, CLOCK_BEHIND).await;
    link.choose(at_writes(std::iter::once(Fault::DropReply).chain(std::iter::repeat(Fault::DropRequest))));
    first.claim(&terms(&first, LOCK, "ann")).await.unwrap_err();

    let second = fleet.process().await;
    assert!(second.get(&resource(LOCK)).await.unwrap().expect("it is stored").epoch < lost);
    assert!(claim(&second, LOCK, "ann").await.token() > lost);
}

/// The loss brings back a tenure that its process has released, and followed with another.
#[tokio::test(start_paused = true)]
async fn claim_does_not_continue_an_earlier_tenure_that_a_loss_brings_back() {
    let fleet = Fleet::start().await;
    let process = fleet.process().await;
    let duties = fleet.bucket(&DUTIES).await;
    let earlier = claim(&process, LOCK, "ann").await;
    assert_eq!(process.renew(&earlier).await, Ok(RenewAnswer::Extended));
    let last_sync = duties.checkpoint();
    assert_eq!(process.release(&earlier).await, Ok(ReleaseAnswer::Released));
    let lost = next_token(&process, LOCK).await;
    fleet.cut_power(last_sync, RIGHT_CLOCK).await;
    // The record gets a later revision than the lost ones, so the process does not take it for a stale read.
    let record = duties.get(earlier.resource().key()).await.unwrap().unwrap().value.unwrap();
    for _ in 0..5 {
        let put =
            duties.put(earlier.resource().key(), WriteContent::Value(record.clone()), ExpectedRevision::Any).await;
        assert!(matches!(put, Ok(PutAnswer::Stored(_))), "{put:?}");
    }
    assert!(claim(&process, LOCK, "ann").await.token() > lost);
}

/// A client repeats its claim through another process, which may have been idle since before the last election.
#[tokio::test(start_paused = true)]
async fn repeated_claim_keeps_a_token_of_the_current_base() {
    for has_old_base in [false, true] {
        let fleet = Fleet::start().await;
        let idle = fleet.process().await;
        let first = fleet.elect().await;
        let lease = claim(&first, LOCK, "ann").await;
        let second = if has_old_base { idle } else { fleet.process().await };
        assert_eq!(claim(&second, LOCK, "ann").await.token(), lease.token());
        assert_eq!(first.renew(&lease).await, Ok(RenewAnswer::Extended));
    }
}

/// The holder of the first claim still works, so a release would let a peer in beside it.
#[tokio::test(start_paused = true)]
async fn claim_over_a_live_record_of_its_owner_is_never_rolled_back() {
    for fault in [Fault::DropRequest, Fault::DropReply] {
        let fleet = Fleet::start().await;
        let working = claim(&fleet.process().await, LOCK, "ann").await;
        let peer = fleet.elect().await;
        let (link, second) = fleet.faulty_process().await;
        // The first write expects no record. The second replaces the record, whose base is not the current one.
        link.choose(at_writes([Fault::None, fault]));
        second.claim(&terms(&second, LOCK, "ann")).await.unwrap_err();
        fleet.env.sleep_until(working.good_until()).await;
        let Refusal::Held { by, .. } = refused(&peer, &terms(&peer, LOCK, "bob")).await;
        assert_eq!(by, "ann");
    }
}
