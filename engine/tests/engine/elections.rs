//! Calls during an election and through a deposed leader, on a store in memory.

use std::time::Duration;

use coordproto::answer::{Cause, Error, Unknown};
use coordproto::key::Key;
use engine::coordination::CoordinationOptions;
use engine::env::{Env, Instant};
use engine::slots::buckets::Buckets;
use engine::slots::fires::FireClaim;
use engine::store::faulty::{BucketVerb, Fault, FaultyStore};
use engine::store::memory::MemoryStore;
use engine::store::{Bucket, BucketSpec, ExpectedRevision, PutAnswer, SendReply, Store, WriteCondition, WriteContent};
use engine::{Acquire, Coordination, Lease, failover};
use kit::{Hooked, Hooks};
use parking_lot::Mutex;

pub(crate) const SECOND: Duration = Duration::from_secs(1);
pub(crate) const TTL: Duration = Duration::from_secs(30);
pub(crate) type Node = Coordination<Buckets<FaultyStore<MemoryStore>>>;

/// Two nodes on a store with three replicas.
pub(crate) struct Pair {
    pub(crate) env: Env,
    pub(crate) memory: MemoryStore,
    /// The connection of each node.
    pub(crate) links: [FaultyStore<MemoryStore>; 2],
    pub(crate) nodes: [Node; 2],
}

pub(crate) async fn pair() -> Pair {
    let env = Env::seeded(1);
    let memory = MemoryStore::new(env.clone());
    let links = [(); 2].map(|()| FaultyStore::new(memory.clone(), env.clone(), |_| Fault::None));
    let options = CoordinationOptions { node: None, prefix: "t".to_owned(), replicas: 3, lease_ttl: TTL };
    let open = async |link| Box::pin(Coordination::open(env.clone(), link, options.clone())).await.unwrap();
    let nodes = [open(&links[0]).await, open(&links[1]).await];
    Pair { env, memory, links, nodes }
}

pub(crate) async fn hold(node: &Node, name: &str) -> Lease<Buckets<FaultyStore<MemoryStore>>> {
    let Acquire::Held(lease) = node.acquire(name, TTL).await.unwrap() else { panic!("{name} is held") };
    lease
}

#[tokio::test(start_paused = true)]
async fn call_that_waits_for_a_leader_is_stored_once_and_knows_it() {
    for (fault, seconds) in
        [(Fault::DropRequest, 15), (Fault::DropReply, 15), (Fault::Late(9 * SECOND), 15), (Fault::DropRequest, 25)]
    {
        let Pair { env, links, nodes: [node, _], .. } = pair().await;
        let (clock, elected) = (env.clone(), env.now() + seconds * SECOND);
        links[0].choose(move |_| if clock.now() < elected { fault } else { Fault::None });
        assert!(node.fires().claim_fire("other", env.wall()).await.is_err(), "a plain call does not wait");
        let calls =
            async { tokio::join!(node.fires().claim_fire("f", env.wall()), node.ledger().worked("ada", &["a"])) };
        match Box::pin(failover::wait(&env, calls)).await {
            (Ok(FireClaim::Claimed), Ok(_)) if seconds == 15 => {}
            (Err(_), Err(_)) if seconds == 25 => {}
            other => panic!("{fault:?} for {seconds} s: {other:?}"),
        }
    }
}

/// A leader that silently drops this many writes, and answers the later ones.
struct DropsWrites(Mutex<u32>);

impl Hooks for DropsWrites {
    async fn send(
        &self,
        below: &impl Bucket,
        key: &Key,
        write: WriteContent,
        condition: Option<WriteCondition>,
        by: Instant,
    ) -> Result<SendReply, Error> {
        if *self.0.lock() == 0 {
            return below.send(key, write, condition, by).await;
        }
        *self.0.lock() -= 1;
        below.env().sleep_until(by).await;
        Err(Unknown::in_flight("put", key.as_str(), Cause::Timeout).into())
    }
}

#[tokio::test(start_paused = true)]
async fn write_that_a_leader_drops_as_it_steps_down_is_sent_again_after_two_seconds_and_then_every_five() {
    for (dropped, seconds) in [(0, 0), (1, 2), (2, 7), (3, 12)] {
        let env = Env::seeded(1);
        let store = Hooked::new(MemoryStore::new(env.clone()), DropsWrites(Mutex::new(dropped)));
        let spec = BucketSpec { name: "b".into(), age: None, raise_age: false, replicas: 3 };
        let bucket = store.open(&spec).await.unwrap();
        let key = Key::parse("k").unwrap();
        let began = env.now();
        let put =
            failover::wait(&env, bucket.put(&key, WriteContent::Value("1".into()), ExpectedRevision::At(0))).await;
        assert_eq!(put.unwrap(), PutAnswer::Stored(1), "{dropped} dropped");
        assert_eq!(env.now().since(began).as_secs(), seconds, "{dropped} dropped");
    }
}

#[tokio::test(start_paused = true)]
async fn read_by_quorum_through_a_deposed_leader_finds_the_record_or_is_unknown() {
    let Pair { env, links, nodes: [node, other], .. } = pair().await;
    for id in ["a", "b", "c"] {
        other.ledger().record("ada", id, "done", env.wall()).await.unwrap();
    }
    let ledger = node.ledger();
    let bucket = node.buckets().of(&coordproto::slot::LEDGER).opened().unwrap();
    let outcome = async |id| bucket.get(&coordproto::record::ledger::key("ada", id).unwrap()).await;
    links[0].choose(|call| if call.verb == BucketVerb::Read { Fault::Before } else { Fault::None });
    assert_eq!(outcome("a").await, Ok(None));
    assert!(failover::confirm_absence(|| outcome("a")).await.unwrap().is_some());
    assert_eq!(failover::confirm_absence(|| outcome("x")).await, Ok(None));
    assert_eq!(Vec::from_iter(ledger.worked_by_quorum("ada", &["x", "b"]).await.unwrap().records().keys()), ["b"]);
    assert!(ledger.worked("ada", &["b"]).await.unwrap().contains("b"), "the deposed leader is now known to be stale");

    links[0].choose(|call| if call.verb == BucketVerb::Read { Fault::Before } else { Fault::DropRequest });
    assert!(failover::confirm_absence(|| outcome("c")).await.is_err());
    assert!(ledger.worked_by_quorum("ada", &["c"]).await.is_err());
}

#[tokio::test(start_paused = true)]
async fn renewal_that_a_frozen_leader_has_swallowed_is_sent_again_after_the_election() {
    let Pair { env, links, nodes: [node, _], .. } = pair().await;
    let leases = [hold(&node, "node:a").await, hold(&node, "lock:a").await];
    let (clock, elected) = (env.clone(), env.now() + (TTL - 3 * SECOND));
    links[0].choose(move |_| if clock.now() < elected { Fault::Delay(TTL * 9) } else { Fault::None });
    env.sleep(TTL * 2).await;
    assert_eq!(leases.each_ref().map(Lease::is_held), [true; 2]);
}

#[tokio::test(start_paused = true)]
async fn release_of_an_ended_process_frees_only_its_leases_and_tokens_go_on() {
    let Pair { links, nodes: [ended, next], .. } = pair().await;
    let (old, own) = (hold(&ended, "seat:a").await, hold(&next, "seat:b").await);
    links[0].choose(|_| Fault::DropRequest);
    assert_eq!(next.release_ended("seat", ended.owner()).await.unwrap(), 1);
    assert!(hold(&next, "seat:a").await.token() > old.token());
    assert_eq!(next.holder("seat:b").await.unwrap().unwrap().epoch, own.token());
}
