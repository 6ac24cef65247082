//! What a waiter prepares, on a store in memory.

use super::*;
use crate::env::Env;
use crate::lease::{ClaimMode, Config, Release};
use crate::store::bulk;
use crate::store::counting::Counting;
use crate::store::faulty::{Fault, Faulty};
use crate::store::memory::Memory;

const TTL: Duration = Duration::from_secs(10);
const OPTIONS: ClaimOptions = ClaimOptions::with_own_meta(ClaimMode::Delegated);

/// Ann holds a lock under token 1. Bob, in another process, was refused and has prepared token 2.
struct Contended {
    env: Env,
    ann: Leases<Memory>,
    held: Lease,
    bob: Leases<Faulty<Counting<Memory>>>,
    bobs_faults: Faulty<Counting<Memory>>,
    bobs_calls: Counting<Memory>,
    successor: Successor,
}

fn terms(owner: &str) -> LeaseRequest {
    LeaseRequest::new(Resource::parse("lock:report").unwrap(), owner, TTL)
}

fn granted(claim: Result<Claim, Error>) -> Lease {
    match claim.unwrap() {
        Claim::Held(lease) => lease,
        Claim::Refused(refusal) => panic!("{refusal}"),
    }
}

impl Contended {
    async fn new() -> Contended {
        let env = Env::seeded(1);
        let memory = Memory::new(env.clone());
        let bobs_calls = Counting::new(memory.clone());
        let bobs_faults = Faulty::new(bobs_calls.clone(), env.clone(), |_| Fault::None);
        let ann = Leases::open(env.clone(), &memory, &Config::default()).await.unwrap();
        let bob = Leases::open(env.clone(), &bobs_faults, &Config::default()).await.unwrap();
        let held = granted(ann.claim(&terms("ann")).await);
        let mut lock = Contended { env, ann, held, bob, bobs_faults, bobs_calls, successor: Successor::default() };
        lock.bobs_calls.take();
        lock.prepare().await;
        lock
    }

    async fn prepare(&mut self) {
        let claim = self.bob.claim_or_prepare(&terms("bob"), &mut self.successor, OPTIONS).await;
        assert!(matches!(claim, Ok(Claim::Refused(_))));
    }

    async fn claim_prepared(&mut self) -> Result<Claim, Error> {
        self.bob.claim_prepared(&terms("bob"), &mut self.successor, OPTIONS).await
    }

    async fn release(&self, lease: &Lease) {
        assert_eq!(self.ann.release(lease).await, Ok(Release::Released));
    }
}

#[tokio::test(start_paused = true)]
async fn early_token_takes_one_write_and_its_claim_another() {
    let mut lock = Contended::new().await;
    let calls = lock.bobs_calls.take();
    assert_eq!((calls.read, calls.put), (2, 1), "the record, the counter, and its bump");

    lock.release(&lock.held).await;
    assert_eq!(granted(lock.claim_prepared().await).epoch(), 2);
    let calls = lock.bobs_calls.take();
    assert_eq!((calls.read, calls.put), (2, 1), "the record, the counter, and the commit");
}

#[tokio::test(start_paused = true)]
async fn early_token_is_not_granted_after_a_later_tenure() {
    for counter_read in [Fault::None, Fault::Stale] {
        let mut lock = Contended::new().await;
        lock.release(&lock.held).await;
        let later = granted(lock.ann.claim(&terms("ann")).await);
        assert_eq!(later.epoch(), 3);
        lock.release(&later).await;

        let mut fault = Some(counter_read);
        lock.bobs_faults.choose(move |call| fault.take_if(|_| call.bucket.ends_with("epochs")).unwrap_or(Fault::None));
        assert_eq!(granted(lock.claim_prepared().await).epoch(), 4);
    }
}

#[tokio::test(start_paused = true)]
async fn early_token_is_not_granted_beside_a_holder() {
    let mut lock = Contended::new().await;
    let Ok(Claim::Refused(refusal)) = lock.claim_prepared().await else { panic!("ann holds it") };
    assert_eq!(refusal, Refusal::Held { by: "ann".to_owned(), epoch: Some(1) });
}

#[tokio::test(start_paused = true)]
async fn waiter_that_has_not_polled_confirms_its_token_before_the_write() {
    for is_restored in [false, true] {
        let mut lock = Contended::new().await;
        let tenure = lock.successor.tenure().unwrap();
        if is_restored {
            bulk::empty(&lock.ann.inner.epochs, 1 << 50, lock.env.now() + TTL).await.unwrap();
        }
        lock.env.sleep(floor::LIFT_GRACE).await;
        let grant = lock.bob.take_over(&terms("bob"), &mut lock.successor, &tenure, OPTIONS).await.unwrap();
        let holder = lock.ann.get(lock.held.resource()).await.unwrap().unwrap();
        let expected = if is_restored { (None, 1) } else { (Some(2), 2) };
        assert_eq!((grant.map(|grant| grant.epoch()), holder.epoch), expected);
    }
}
