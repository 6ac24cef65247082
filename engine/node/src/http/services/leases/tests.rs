//! Leases of clients through two nodes, over a store in memory with faults.

mod acquiring;
mod handover;
mod library;
mod operated;
mod waiting;
mod watching;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use coordproto::answer::Landing;
use coordproto::key::KeyClass;
use coordproto::waiters::WaiterNotice;
use engine::lease::LeaseView;
use engine::store::faulty::{BucketCall, BucketVerb, Fault, FaultRates, FaultyStore};
use engine::{Acquire, coordination};
use futures_util::future::{join, join_all};
use parking_lot::Mutex;

use super::*;
use crate::testing::{self};

const TTL: Duration = Duration::from_secs(10);
const SECOND: Duration = Duration::from_secs(1);
const TRIP: Duration = Duration::from_millis(10);
/// The longest pause between two claims of the first waiter.
const CLAIM_AGAIN: Duration = Duration::from_millis(250);
/// How long a release waits for the first waiter's write.
const OFFER_TIMEOUT: Duration = Duration::from_millis(50);
const ANN: &str = "the secret of ann";
const BOB: &str = "the secret of bob";

type Fleet = testing::Fleet<Lock>;

struct Lock {
    nodes: [Leases; 2],
    name: Name,
}

impl Fleet {
    async fn new() -> Fleet {
        Fleet::with(1, FaultRates::default()).await
    }

    async fn with(seed: u64, rates: FaultRates) -> Fleet {
        Fleet::with_replicas(seed, rates, 1).await
    }

    /// Only a store with several replicas can have a deposed leader.
    async fn clustered() -> Fleet {
        Fleet::with_replicas(1, FaultRates::default(), 3).await
    }

    async fn with_replicas(seed: u64, rates: FaultRates, replicas: u8) -> Fleet {
        let mut fleet = testing::fleet_on_paused_clocks(seed);
        fleet.store = FaultyStore::seeded(fleet.counts.clone(), fleet.env.clone(), rates);
        let node = async |node: &str| loop {
            let options = coordination::CoordinationOptions { lease_ttl: TTL, replicas, ..testing::options(node) };
            let store = fleet.store.clone();
            if let Ok(store) = Box::pin(FleetStore::open(fleet.env.clone(), &store, options)).await {
                return Leases::new(fleet.env.clone(), store);
            }
        };
        let nodes = [node("n1").await, node("n2").await];
        fleet.with_part(Lock { nodes, name: Name::parse("report").unwrap() })
    }

    async fn wait(&self, node: usize, secret: &str, wait: Duration) -> Result<Answer, LeaseError> {
        let terms = Terms { holder: "job", secret, ttl: TTL, value: None };
        Box::pin(self.nodes[node].acquire(&self.name, &terms, self.env.now() + wait, || false)).await
    }

    /// The fencing token of the caller, or that of the holder.
    async fn acquire(&self, node: usize, secret: &str) -> Result<u64, Option<u64>> {
        tokens(self.wait(node, secret, Duration::ZERO).await)
    }

    async fn renew(&self, node: usize, token: u64, secret: &str) -> Result<u64, Option<u64>> {
        tokens(self.nodes[node].renew(&self.name, token, secret).await)
    }

    async fn release(&self, node: usize, token: u64, secret: &str) -> Result<u64, Option<u64>> {
        tokens(self.nodes[node].release(&self.name, token, secret).await)
    }

    async fn listed(&self) -> Vec<u64> {
        self.nodes[1].list("lock").await.unwrap().iter().map(|view| view.epoch).collect()
    }

    /// Collects the requests about the lease's record from now on.
    fn record_requests(&self) -> Arc<Mutex<Vec<BucketVerb>>> {
        let requests = Arc::<Mutex<Vec<BucketVerb>>>::default();
        let seen = requests.clone();
        self.store.choose(move |call| {
            if is_record(call) {
                seen.lock().push(call.verb);
            }
            Fault::None
        });
        requests
    }

    /// Gives the next calls of this kind on the lease's record these faults.
    fn befall(&self, verb: BucketVerb, faults: impl IntoIterator<Item = Fault>) {
        let mut faults = Vec::from_iter(faults).into_iter();
        self.store.choose(move |call| {
            if call.verb == verb && is_record(call) { faults.next().unwrap_or(Fault::None) } else { Fault::None }
        });
    }
}

impl Leases {
    fn has_no_waiter(&self) -> bool {
        self.fleet_store.queued().waiters_and_queues().0 == 0
    }

    fn listens(&self) -> bool {
        self.fleet_store.queued().waiters_and_queues().1 > 0
    }

    async fn list(&self, class: &str) -> Result<Vec<LeaseView>, LeaseError> {
        Ok(self.observe(&Target::Class(KeyClass::parse(class)?), "", Duration::ZERO, || false).await?.leases.clone())
    }
}

fn is_record(call: &BucketCall<'_>) -> bool {
    call.bucket.ends_with("duties") && call.about == "lock.report"
}

fn tokens(answer: Result<Answer, LeaseError>) -> Result<u64, Option<u64>> {
    answer.unwrap().map(|grant| grant.epoch).map_err(|occupant| occupant.epoch)
}

/// The token of a grant, which must be above an `earlier` one.
#[track_caller]
fn above(earlier: u64, answer: Result<u64, Option<u64>>) -> u64 {
    let token = answer.unwrap();
    assert!(token > earlier, "{token} after {earlier}");
    token
}

fn landing(answer: Result<Answer, LeaseError>) -> Landing {
    let Err(LeaseError::Store(Error::Unknown(unknown))) = answer else { panic!("{answer:?} is not unknown") };
    unknown.landing
}

#[test]
fn classes_of_the_fleet_are_refused_in_every_spelling() {
    for name in ["seat:a", "node:n1", "worker:drain", "worker:a:b", "SEAT:a", "Worker:x"] {
        assert!(matches!(Name::parse(name), Err(LeaseError::Reserved(_))), "{name}");
    }
    for name in ["", ":seat:a", "seat.a:b", "se=61t:a", " seat:a", "se%61t:a", "*:a", ">:a", "lock:"] {
        assert!(matches!(Name::parse(name), Err(LeaseError::Store(Error::BadArgument(_)))), "{name}");
    }
    let key = |name| Name::parse(name).unwrap().0.key().to_string();
    assert_eq!(["seat.a", "seat", "seats:a"].map(key), ["lock.seat=2Ea", "lock.seat", "seats.a"]);
}

#[test]
fn terms_are_accepted_at_their_limits_and_refused_past_them() {
    let (name, ms, text) = (Name::parse("a").unwrap(), Duration::from_millis(1), |bytes| "x".repeat(bytes));
    for (holder, secret, ttl, refused) in [
        (1, SECRET_BYTES_MIN, TTL_MIN, None),
        (TEXT_BYTES_MAX, TEXT_BYTES_MAX, DUTY_TTL_MAX, None),
        (0, 20, TTL, Some("holder")),
        (TEXT_BYTES_MAX + 1, 20, TTL, Some("holder")),
        (1, SECRET_BYTES_MIN - 1, TTL, Some("secret")),
        (1, TEXT_BYTES_MAX + 1, TTL, Some("secret")),
        (1, 20, TTL_MIN - ms, Some("ttl_ms")),
        (1, 20, DUTY_TTL_MAX + ms, Some("ttl_ms")),
    ] {
        let error = Terms { holder: &text(holder), secret: &text(secret), ttl, value: None }.request(&name).err();
        assert_eq!(error.as_ref().map(|error| error.what), refused, "{holder} {secret} {ttl:?}");
        assert!(!format!("{error:?}").contains("xxx"), "{error:?} quotes a secret");
    }
}

#[tokio::test(start_paused = true)]
async fn only_the_secret_makes_a_holder() {
    let f = Fleet::new().await;
    let first = f.acquire(0, ANN).await.unwrap();
    assert_eq!(f.acquire(0, BOB).await, Err(Some(first)), "the label is the same");
    let owner = f.nodes[1].list("lock").await.unwrap().remove(0).owner;
    for seen in [&*owner, &owner["job:".len()..], BOB] {
        assert_eq!(
            (f.renew(1, first, seen).await, f.release(1, first, seen).await),
            (Err(Some(first)), Err(Some(first)))
        );
    }
    let shorter = Terms { holder: "job", secret: ANN, ttl: SECOND, value: None };
    assert_eq!(tokens(f.nodes[1].acquire(&f.name, &shorter, f.env.now(), || false).await), Err(Some(first)));
    assert_eq!(
        (f.acquire(1, ANN).await, f.renew(1, first, ANN).await, f.release(0, first, ANN).await),
        (Ok(first), Ok(first), Ok(first))
    );
    assert_eq!(f.release(0, first, ANN).await, Err(None));
}

#[tokio::test(start_paused = true)]
async fn late_renewal_or_release_of_an_earlier_tenure_does_nothing() {
    let f = Fleet::new().await;
    let first = f.acquire(0, ANN).await.unwrap();
    assert_eq!(f.release(0, first, ANN).await, Ok(first));
    let second = above(first, f.acquire(1, ANN).await);
    let before = f.nodes[0].list("lock").await.unwrap();
    assert_eq!((f.renew(0, first, ANN).await, f.release(0, first, ANN).await), (Err(Some(second)), Err(Some(second))));
    assert_eq!(f.nodes[0].list("lock").await.unwrap(), before);
}

#[tokio::test(start_paused = true)]
async fn node_never_renews_and_an_expired_lease_stays_over() {
    let f = Fleet::new().await;
    let first = f.acquire(0, ANN).await.unwrap();
    f.env.sleep(TTL - Duration::from_millis(1)).await;
    assert_eq!(f.renew(1, first, ANN).await, Ok(first));
    f.env.sleep(TTL).await;
    assert_eq!(f.listed().await, [0_u64; 0]);
    assert_eq!((f.renew(1, first, ANN).await, f.renew(0, first, ANN).await), (Err(None), Err(None)));
    let second = above(first, f.acquire(0, BOB).await);
    f.env.sleep(TTL).await;
    assert_eq!(f.release(0, second, BOB).await, Err(None));
}

#[tokio::test(start_paused = true)]
async fn repeated_acquire_through_the_first_node_keeps_a_tenure_that_another_node_renewed() {
    let f = Fleet::new().await;
    let first = f.acquire(0, ANN).await.unwrap();
    for _ in 0..4 {
        f.env.sleep(TTL / 2).await;
        assert_eq!(f.renew(1, first, ANN).await, Ok(first));
    }
    assert_eq!(f.acquire(0, ANN).await, Ok(first));
}

#[tokio::test(start_paused = true)]
async fn renewal_through_a_node_that_never_saw_the_lease_takes_two_requests() {
    let f = Fleet::new().await;
    // Every node reads the names of the nodes every few seconds.
    f.nodes[1].fleet_store.names("node").await.unwrap();
    let first = f.acquire(0, ANN).await.unwrap();
    for _ in 0..3 {
        f.env.sleep(TTL * 3 / 4).await;
        f.counts.take();
        assert_eq!(f.renew(1, first, ANN).await, Ok(first));
        let calls = f.counts.take();
        assert_eq!((calls.read, calls.put, calls.total()), (1, 1, 2));
    }
}

#[tokio::test(start_paused = true)]
async fn stale_read_never_makes_a_lease_lost() {
    let f = Fleet::new().await;
    let first = f.acquire(0, ANN).await.unwrap();
    f.befall(BucketVerb::Read, [Fault::Before]);
    assert_eq!(f.renew(1, first, ANN).await, Ok(first), "a deposed leader has no record");

    // Such a leader has the record of an earlier tenure, or an expired one of this tenure.
    for earlier in [true, false] {
        let f = Fleet::new().await;
        if earlier {
            let token = f.acquire(0, BOB).await.unwrap();
            assert_eq!(f.release(0, token, BOB).await, Ok(token));
        }
        let token = f.acquire(0, ANN).await.unwrap();
        for _ in 0..4 {
            f.env.sleep(TTL / 2).await;
            assert_eq!(f.renew(0, token, ANN).await, Ok(token));
        }
        f.befall(BucketVerb::Read, [Fault::Stale]);
        assert_eq!(f.renew(1, token, ANN).await, Ok(token), "earlier: {earlier}");
    }
}

#[tokio::test(start_paused = true)]
async fn without_a_quorum_a_missing_record_and_a_listing_are_unknown() {
    let f = Fleet::clustered().await;
    let first = f.acquire(0, ANN).await.unwrap();
    f.store.choose(|call| match call.verb {
        BucketVerb::Read => Fault::Before,
        BucketVerb::Put => Fault::DropRequest,
        _ => Fault::None,
    });
    assert_eq!(landing(f.nodes[1].renew(&f.name, first, ANN).await), Landing::Settled);
    assert!(matches!(f.nodes[1].list("lock").await, Err(LeaseError::Store(Error::Unknown(_)))));
}

#[tokio::test(start_paused = true)]
async fn renewal_in_doubt_is_never_released_by_its_node() {
    let f = Fleet::new().await;
    let first = f.acquire(0, ANN).await.unwrap();
    f.befall(BucketVerb::Put, [Fault::DropReply]);
    assert_eq!(landing(f.nodes[0].renew(&f.name, first, ANN).await), Landing::InFlight);
    for _ in 0..6 {
        f.env.sleep(TTL / 2).await;
        assert_eq!(f.renew(1, first, ANN).await, Ok(first));
    }
}

/// The claim is stored without a reply, and the first node's rollback comes after the client has the lease.
#[tokio::test(start_paused = true)]
async fn rollback_of_an_acquire_in_doubt_spares_the_lease_of_its_repeat() {
    for renews in [false, true] {
        let f = Fleet::new().await;
        f.befall(BucketVerb::Put, [Fault::DropReply, Fault::Delay(SECOND)]);
        assert_eq!(landing(f.wait(0, ANN, Duration::ZERO).await), Landing::InFlight);
        f.env.sleep(SECOND / 10).await;
        let first = f.listed().await[0];
        assert_eq!(if renews { f.renew(1, first, ANN).await } else { f.acquire(1, ANN).await }, Ok(first));
        f.env.sleep(3 * SECOND).await;
        assert_eq!(f.acquire(0, BOB).await, Err(Some(first)), "renews: {renews}");
    }
}

#[tokio::test(start_paused = true)]
async fn client_that_hangs_up_in_a_claim_or_a_wait_blocks_nothing() {
    let f = Fleet::new().await;
    f.befall(BucketVerb::Put, [Fault::Delay(2 * SECOND)]);
    assert!(f.env.within(f.env.now() + SECOND, f.acquire(0, ANN)).await.is_err());
    f.env.sleep(SECOND / 10).await;
    let token = f.acquire(1, BOB).await.unwrap();
    assert!(f.env.within(f.env.now() + SECOND, f.wait(0, ANN, WAIT_MAX)).await.is_err());
    assert_eq!(f.release(0, token, BOB).await, Ok(token));
    f.env.sleep(SECOND).await;
    assert!(f.listed().await.is_empty() && f.nodes[0].has_no_waiter());
}

#[tokio::test(start_paused = true)]
async fn wait_ends_with_the_expiry_or_a_release_or_its_time() {
    let f = Fleet::new().await;
    let first = f.acquire(0, ANN).await.unwrap();
    let began = f.env.now();
    assert_eq!(tokens(f.wait(1, BOB, SECOND).await), Err(Some(first)));
    assert_eq!(f.env.now().since(began), SECOND);
    let grant = f.wait(1, BOB, WAIT_MAX).await.unwrap().unwrap();
    let second = above(first, Ok(grant.epoch));
    assert_eq!(grant.lasts, TTL - SECOND / 2);
    assert!((TTL..=TTL + CLAIM_AGAIN).contains(&grant.sent.since(began)), "{:?}", grant.sent.since(began));

    let release = async {
        f.env.sleep(SECOND / 100).await;
        (f.release(1, second, BOB).await.unwrap(), f.env.now()).1
    };
    let (next, released) = join(f.wait(1, ANN, WAIT_MAX), release).await;
    assert_eq!(next.unwrap().unwrap().sent, released, "a release through the same node ends the pause");
}

#[tokio::test(start_paused = true)]
async fn hundred_waiters_ask_the_brokers_as_one_and_leave_when_the_node_stops() {
    let (f, is_stopping) = (Fleet::new().await, AtomicBool::new(false));
    f.acquire(0, ANN).await.unwrap();
    let (terms, until) = (Terms { holder: "job", secret: BOB, ttl: TTL, value: None }, f.env.now() + WAIT_MAX);
    let waiter = |_| Box::pin(f.nodes[1].acquire(&f.name, &terms, until, || is_stopping.load(Ordering::Relaxed)));
    let stop = async {
        f.env.sleep(SECOND).await;
        f.counts.take();
        f.env.sleep(5 * SECOND).await;
        is_stopping.store(true, Ordering::Relaxed);
        (f.counts.take().total(), f.env.now())
    };
    let (answers, (requests, stopped)) = join(join_all((0..100).map(waiter)), stop).await;
    assert!((40..=80).contains(&requests), "{requests} requests in 5 s");
    assert!(answers.iter().all(|answer| *answer == Err(LeaseError::Stopping)));
    assert!(f.env.now().since(stopped) <= CLAIM_AGAIN && f.nodes[1].has_no_waiter());
}

#[tokio::test(start_paused = true)]
async fn clients_and_the_library_exclude_each_other() {
    let f = Fleet::new().await;
    let library = &f.nodes[0].fleet_store;
    let Acquire::Held(lease) = library.acquire("lock:report", TTL).await.unwrap() else { panic!("it is free") };
    let first = lease.token();
    assert_eq!(
        (f.acquire(1, ANN).await, f.release(0, first, library.owner()).await),
        (Err(Some(first)), Err(Some(first)))
    );
    lease.release().await.unwrap();
    above(first, f.acquire(0, ANN).await);
    assert!(matches!(library.acquire("lock:report", TTL).await.unwrap(), Acquire::Refused(_)));
}

/// Each client repeats an unknown request through any node, and works for as long as its last yes allows.
#[tokio::test(start_paused = true)]
async fn under_random_faults_there_is_one_holder_and_tokens_grow() {
    let rates = FaultRates { drop_request: 60, drop_reply: 60, late: 60, delay: 60, stale: 60, wait: 3 * SECOND };
    for seed in 0..4 {
        let f = Fleet::with(seed, rates).await;
        let (last, tenures) = (Mutex::new((0, f.env.now())), Mutex::new(0));
        let node = || usize::from(f.env.below(2) == 0);
        let client = async |client: u32| {
            for round in 0..10 {
                let secret = format!("the secret of client {client} in round {round}");
                let grant = loop {
                    match f.wait(node(), &secret, WAIT_MAX).await {
                        Ok(Ok(grant)) if f.env.now() < grant.sent + grant.lasts => break grant,
                        _ => f.env.sleep(SECOND / 10).await,
                    }
                };
                let (token, mut until) = (grant.epoch, grant.sent + grant.lasts);
                let (before, ended) = std::mem::replace(&mut *last.lock(), (token, until));
                assert!(before < token && ended <= f.env.now(), "seed {seed}: token {token} beside {before}");
                *tenures.lock() += 1;
                for _ in 0..3 {
                    f.env.sleep(TTL / 4).await;
                    match f.nodes[node()].renew(&f.name, token, &secret).await {
                        Ok(Ok(grant)) if last.lock().0 == token => until = grant.sent + grant.lasts,
                        Ok(Ok(grant)) => assert!(grant.sent + grant.lasts <= f.env.now(), "seed {seed}: two holders"),
                        Ok(Err(_)) => assert!(until <= f.env.now(), "seed {seed}: token {token} is lost early"),
                        Err(_) => {}
                    }
                    let mut last = last.lock();
                    if last.0 == token {
                        last.1 = until;
                    }
                }
                if last.lock().0 == token {
                    last.lock().1 = f.env.now();
                }
                let _any = f.nodes[node()].release(&f.name, token, &secret).await;
            }
        };
        join_all((0..4).map(|number| Box::pin(client(number)))).await;
        assert_eq!(*tenures.lock(), 40);
    }
}

#[tokio::test(start_paused = true)]
async fn acquire_with_full_queues_is_busy_only_if_it_must_wait() {
    let f = Fleet::new().await;
    let crowd = |name| Vec::from_iter((0..256).map(|_| f.nodes[0].fleet_store.queued().occupy_place(name)));
    let _crowd = crowd("lock:a");
    let other_crowd = crowd("lock:b");
    let first = tokens(f.wait(0, ANN, SECOND).await).unwrap();
    assert_eq!(tokens(f.wait(0, ANN, SECOND).await), Ok(first), "a repeat");
    assert_eq!(f.acquire(0, BOB).await, Err(Some(first)));
    assert!(matches!(f.wait(0, BOB, SECOND).await, Err(LeaseError::Busy { most: 512, .. })));
    drop(other_crowd);
    above(first, tokens(f.wait(0, BOB, WAIT_MAX).await));
}
