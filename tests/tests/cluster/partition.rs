//! A leader cut off from the other members, and its answers to clients that reach only this member.
//!
//! It notices after 10 to 20 seconds. Until then it returns outdated data, and its answers look like those of a real
//! leader. It notices last when it also leads the metadata, which members check second before they answer.

use std::cell::{Cell, RefCell};
use std::time::Duration;

use bytes::Bytes;
use coordproto::answer::{Cause, Error, Unknown};
use coordproto::key::Key;
use engine::broker::ClusterMember;
use engine::env::{Env, Instant};
use engine::store::nats::NatsBucket;
use engine::store::{Bucket, BucketSpec, ExpectedRevision, PutAnswer, ReadConsistency, Store, WriteContent};
use futures_util::future::{join_all, join3};
use futures_util::stream::{FuturesUnordered, StreamExt};
use testbed::{Cut, Network};
use tests::{Brokers, class, eventually, resource};

use crate::{definite, with_own_links};

/// Interval of requests to the cut-off leader.
const PACE: Duration = Duration::from_millis(250);
/// This many consecutive requests without a reply show that it has noticed. A slow machine may lose a single one.
const ENOUGH: usize = 10;
/// Time limit for that: twice the broker's own 10 s, and a margin.
const NOTICED_WITHIN: Duration = Duration::from_secs(40);

const LISTED_WITHIN: Duration = Duration::from_secs(2);
/// Deadline of one write attempt. A write sent before the election is never answered.
const ATTEMPT: Duration = Duration::from_millis(500);

const OLD: &[u8] = b"old";
const NEW: &[u8] = b"new";
const NEVER: &[u8] = b"never";

/// One record, and its bucket through both sides of a later cut.
struct Parting<'a> {
    brokers: &'a Brokers,
    links: &'a Network,
    /// The member that leads both the bucket's stream and the metadata.
    leader: &'a ClusterMember,
    /// Connected to the leader only.
    alone: NatsBucket,
    /// Connected to one of the others.
    others: NatsBucket,
    key: Key,
    old: u64,
}

/// The result of a cut that is still in place.
struct Parted<T> {
    /// When the leader was cut off.
    cut: Instant,
    /// When the others had acknowledged the new revision.
    acknowledged: Instant,
    new: u64,
    /// The answers of the cut-off leader.
    told: Vec<Told<T>>,
}

struct Told<T> {
    asked: Instant,
    answered: Instant,
    answer: Result<T, Unknown>,
}

impl<'a> Parting<'a> {
    /// Creates a bucket with the old value, led by the metadata leader.
    async fn before(brokers: &'a Brokers, links: &'a Network, bucket: &str) -> Parting<'a> {
        let leader = brokers.meta_leader().await;
        let other = brokers.members().iter().find(|member| member.name() != leader.name()).expect("three members");
        let spec = BucketSpec { name: bucket.to_owned(), age: None, raise_age: false, replicas: 3 };
        let open = async |member| brokers.store_at(member).await.open(&spec).await.expect("the bucket opens");
        let (alone, others) = (open(leader).await, open(other).await);
        brokers.lead(&format!("KV_{bucket}"), leader).await;
        let key = resource("seat:s").key().clone();
        let old = overwritten(brokers, &others, &key, 0, OLD).await;
        for bucket in [&alone, &others] {
            let read = definite(brokers, async || bucket.get(&key).await).await.expect("written");
            assert_eq!(read.revision, old);
        }
        Parting { brokers, links, leader, alone, others, key, old }
    }

    /// Sends the cut-off leader requests until it has noticed, and a write that must never be visible. Meanwhile the others
    /// store the new value.
    async fn part<T>(&self, ask: impl AsyncFn(&NatsBucket) -> Result<T, Unknown>) -> Parted<T> {
        let env = &self.brokers.env;
        self.links.cut(&[Cut::silent(&[self.leader.name()])]);
        let cut = env.now();
        let noticed = Cell::new(false);
        let asks = async {
            let told = until_noticed(env, async || ask(&self.alone).await).await;
            noticed.set(true);
            told
        };
        let lost_writes = async {
            while !noticed.get() {
                let write = WriteContent::Value(Bytes::from_static(NEVER));
                match self.alone.put(&self.key, write, ExpectedRevision::At(self.old)).await {
                    Err(Error::Unknown(_)) => {}
                    other => panic!("a write through the cut-off leader: {other:?}"),
                }
                env.sleep(PACE).await;
            }
        };
        let writes = async {
            let new = overwritten(self.brokers, &self.others, &self.key, self.old, NEW).await;
            (new, env.now())
        };
        let (told, (), (new, acknowledged)) = Box::pin(join3(asks, lost_writes, writes)).await;
        let read = definite(self.brokers, async || self.others.get(&self.key).await).await.expect("written");
        assert_eq!((read.revision, read.value.as_deref()), (new, Some(NEW)));
        println!("cut: the others acknowledged a write after {:?}", acknowledged.since(cut));
        Parted { cut, acknowledged, new, told }
    }

    /// Heals the links, and waits until both sides read the new value. Neither may read anything else.
    async fn heal(&self, new: u64) {
        let env = &self.brokers.env;
        self.links.heal_all();
        let healed = env.now();
        let reads = [(&self.alone, "the leader that was"), (&self.others, "the others")].map(async |(bucket, who)| {
            eventually(env, "the new value is read", || async {
                let read = bucket.get(&self.key).await.ok()?.expect("never absent");
                assert_eq!((read.revision, read.value.as_deref()), (new, Some(NEW)), "through {who}");
                Some(())
            })
            .await;
            println!("healed: the new value is read through {who} after {:?}", env.now().since(healed));
        });
        join_all(reads).await;
    }
}

impl<T> Parted<T> {
    fn answers(&self, what: &str) -> Vec<&T> {
        let definite = self.told.iter().filter_map(|told| Some((told, told.answer.as_ref().ok()?)));
        let (definite, answers): (Vec<_>, Vec<_>) = definite.unzip();
        let last = definite.iter().map(|told| told.answered).max();
        let unknown: Vec<_> = self.told.iter().filter_map(|told| told.answer.as_ref().err()).collect();
        println!(
            "{what}: {} answers until {:?} after the cut, {:?} after the others' write; then {} unknown, {}",
            answers.len(),
            last.map(|last| last.since(self.cut)),
            last.map(|last| last.since(self.acknowledged)),
            unknown.len(),
            unknown[0],
        );
        answers
    }
}

/// Sends requests at a steady pace until enough of the last ones are unknown. Returns them in the order sent.
async fn until_noticed<T>(env: &Env, ask: impl AsyncFn() -> Result<T, Unknown>) -> Vec<Told<T>> {
    let (mut told, mut open): (Vec<Told<T>>, _) = (Vec::new(), FuturesUnordered::new());
    let until = env.now() + NOTICED_WITHIN;
    let in_a_row = |told: &mut Vec<Told<T>>| {
        told.sort_by_key(|told| told.asked);
        told.iter().rev().take_while(|told| told.answer.is_err()).count()
    };
    loop {
        open.push(async {
            let asked = env.now();
            let answer = ask().await;
            Told { asked, answered: env.now(), answer }
        });
        let next = env.now() + PACE;
        while let Ok(Some(one)) = env.within(next, open.next()).await {
            told.push(one);
        }
        env.sleep_until(next).await;
        if open.len() + in_a_row(&mut told) >= ENOUGH {
            // Waits for the open requests, which may only be late on a slow machine.
            while let Some(one) = open.next().await {
                told.push(one);
            }
            if in_a_row(&mut told) >= ENOUGH {
                return told;
            }
        }
        assert!(env.now() < until, "the cut-off leader answers after {NOTICED_WITHIN:?}");
    }
}

/// Overwrites the revision `before` with `value`, with retries, and returns the new revision.
async fn overwritten(brokers: &Brokers, bucket: &NatsBucket, key: &Key, before: u64, value: &'static [u8]) -> u64 {
    eventually(&brokers.env, "a write is acknowledged", || async {
        let put = bucket.put(key, WriteContent::Value(Bytes::from_static(value)), ExpectedRevision::At(before));
        match brokers.env.within(brokers.env.now() + ATTEMPT, put).await {
            Ok(Ok(PutAnswer::Stored(revision))) => Some(revision),
            // This write or an earlier attempt, whose reply was lost.
            Ok(Ok(PutAnswer::Conflict(Some(found)))) if found.value.as_deref() == Some(value) => Some(found.revision),
            Ok(Ok(conflict)) => panic!("no other write may be stored: {conflict:?}"),
            Ok(Err(Error::Unknown(_))) | Err(_) => None,
            Ok(Err(Error::BadArgument(error))) => panic!("{error}"),
        }
    })
    .await
}

#[test]
fn a_cut_off_leader_answers_what_was_until_it_notices_and_then_nothing() {
    with_own_links(3, 1, async |brokers, links| {
        let parting = Parting::before(brokers, links, "parted").await;
        let parted = parting.part(async |bucket| bucket.get(&parting.key).await).await;
        for read in parted.answers("get") {
            let read = read.as_ref().expect("never absent");
            assert_eq!((read.revision, read.value.as_deref()), (parting.old, Some(OLD)));
        }
        parting.heal(parted.new).await;
    });
}

/// The cut-off leader may prove an outdated listing. A quorum listing through it is unknown, because no current barrier
/// reaches its replica.
#[test]
fn a_listing_that_a_quorum_proves_is_never_old_through_a_cut_off_leader() {
    with_own_links(3, 1, async |brokers, links| {
        let parting = Parting::before(brokers, links, "listed").await;
        let filter = class("seat").filter();
        let proved = RefCell::new(Vec::new());
        let parted = parting
            .part(async |bucket| {
                let by = brokers.env.now() + LISTED_WITHIN;
                let by_barrier_of = async |whose: &NatsBucket| {
                    let barrier = whose.barrier(by).await?;
                    bucket.list(&filter, &ReadConsistency::Quorum(barrier), by).await
                };
                let certified = bucket.list(&filter, &ReadConsistency::Leader, by);
                let (certified, own, theirs) =
                    Box::pin(join3(certified, by_barrier_of(bucket), by_barrier_of(&parting.others))).await;
                proved.borrow_mut().push((own, theirs));
                certified
            })
            .await;
        for listing in parted.answers("list, certified by the leader") {
            let [(key, version)] = &listing.entries[..] else { panic!("never short: {listing:?}") };
            assert_eq!((key, version.revision, version.value.as_deref()), (&parting.key, parting.old, Some(OLD)));
        }
        let mut behind = 0;
        for (own, theirs) in proved.take() {
            let own = own.expect_err("a quorum that nobody had");
            assert_eq!(own.op, "barrier", "{own}");
            let theirs = theirs.expect_err("a copy from before the barrier");
            behind += u32::from(matches!(theirs.cause, Cause::Stale { .. }));
        }
        println!(
            "list, proved by a quorum: unknown every time, {behind} times because the copy was from before the barrier"
        );
        assert!(behind > 0, "the others never had a barrier for it to be behind of");
        parting.heal(parted.new).await;
        let proved = definite(brokers, async || {
            let by = brokers.env.now() + LISTED_WITHIN;
            let barrier = parting.alone.barrier(by).await?;
            parting.alone.list(&filter, &ReadConsistency::Quorum(barrier), by).await
        })
        .await;
        assert_eq!(proved.entries[0].1.revision, parted.new, "healed, it proves the new value");
    });
}
