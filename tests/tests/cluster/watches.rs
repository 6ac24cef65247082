//! Watches while members die, restart and change leaders: every change is delivered, or an interruption and then a
//! snapshot.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::Bytes;
use coordproto::answer::{Cause, Error};
use coordproto::key::Key;
use coordproto::record::lease::LeaseRecord;
use coordproto::record::seat_pause::SeatPause;
use coordproto::slot::LEASES;
use engine::broker::ClusterMember;
use engine::slots::pauses::SeatPauses;
use engine::slots::table::{CreateAnswer, Row};
use engine::store::follow::{RecordWatcher, WatchEvent};
use engine::store::nats::{NatsBucket, NatsStore};
use engine::store::{BucketSpec, ReadConsistency, SlotBucket, Store};
use futures_util::future::join_all;
use tests::{Brokers, class, eventually, held, terms};

use crate::{definite, on_shared_brokers, still_held, with_own_brokers};

/// Time limit for a pause to reach every watcher.
const NEWS_WITHIN: Duration = Duration::from_secs(30);

/// How much longer than its TTL a lapsed lease may be listed: the broker's delay, and a busy machine.
const SLACK: Duration = Duration::from_secs(3);

/// A node with a watch, and the seats that it considers paused.
struct Follower {
    follow: RecordWatcher<NatsBucket, Row<SeatPause>>,
    paused: BTreeSet<String>,
}

impl Follower {
    /// Starts a watch and waits for its first snapshot.
    async fn begun(brokers: &Brokers, pauses: &SeatPauses<NatsStore>) -> Follower {
        let mut follower = Follower { follow: pauses.watch(), paused: BTreeSet::new() };
        let all = async { while !matches!(follower.look().await, WatchEvent::Snapshot { .. }) {} };
        brokers.env.within(brokers.env.now() + NEWS_WITHIN * 3, all).await.expect("it begins");
        follower
    }

    /// Applies the next event.
    async fn look(&mut self) -> WatchEvent<Row<SeatPause>> {
        let news = self.follow.next().await;
        match &news {
            WatchEvent::Snapshot { entries, .. } => {
                self.paused = entries.iter().map(|(_, seat)| seat.record.handle.clone()).collect()
            }
            WatchEvent::Changed(_, Some(seat)) => drop(self.paused.insert(seat.record.handle.clone())),
            WatchEvent::Changed(key, None) => drop(self.paused.remove(&key.segments().nth(1).expect("a handle"))),
            WatchEvent::Interrupted(_) => {}
        }
        news
    }

    /// Applies events until this seat is paused, and returns how the node learned of it.
    async fn heard(&mut self, brokers: &Brokers, handle: &str) -> String {
        let (mut ends, mut how) = (Vec::new(), "before");
        let news = async {
            while !self.paused.contains(handle) {
                how = match self.look().await {
                    WatchEvent::Changed(..) => "as a change",
                    WatchEvent::Snapshot { .. } => "anew",
                    WatchEvent::Interrupted(unknown) => {
                        ends.push(unknown.to_string());
                        "never"
                    }
                };
            }
        };
        let told = brokers.env.within(brokers.env.now() + NEWS_WITHIN, news).await;
        assert!(told.is_ok(), "{handle}: silence after {ends:?}");
        format!("{how} after {ends:?}")
    }

    /// Pauses a seat, and waits until this node has that pause and all others.
    async fn hears_of_a_pause(&mut self, brokers: &Brokers, pauses: &SeatPauses<NatsStore>, handle: &str) {
        paused(brokers, pauses, handle).await;
        let since = brokers.env.now();
        let how = self.heard(brokers, handle).await;
        println!("{handle}: told {:?} after the pause, {how}", brokers.env.now().since(since));
        self.has_all(brokers, pauses).await;
    }

    async fn has_all(&self, brokers: &Brokers, pauses: &SeatPauses<NatsStore>) {
        let listed = Box::pin(definite(brokers, || pauses.list())).await;
        assert!(self.paused.iter().eq(listed.iter().map(|seat| &seat.record.handle)), "{:?}: {listed:?}", self.paused);
    }
}

async fn pauses(brokers: &Brokers, store: &NatsStore, prefix: &str) -> SeatPauses<NatsStore> {
    SeatPauses::open(store, &brokers.settings(prefix)).await.expect("the bucket opens")
}

/// Pauses a seat that no other caller pauses. After a lost reply the retry finds the pause.
async fn paused(brokers: &Brokers, pauses: &SeatPauses<NatsStore>, handle: &str) {
    let at = brokers.env.wall();
    let record =
        SeatPause { handle: handle.to_owned(), by: "ada".to_owned(), why: String::new(), at, turn_stopped: false };
    let told = definite(brokers, async || match pauses.create(&record).await {
        Ok(told) => Ok(told),
        Err(Error::Unknown(unknown)) => Err(unknown),
        Err(Error::BadArgument(error)) => panic!("{error}"),
    });
    match told.await {
        CreateAnswer::Created(_) => {}
        CreateAnswer::Exists(seat) => assert_eq!(seat.record, record),
    }
}

#[test]
fn a_pause_after_a_restart_is_told_to_whoever_did_not_look_meanwhile() {
    with_own_brokers(1, async |brokers| {
        let p = pauses(brokers, &brokers.store().await, "restarted").await;
        let mut follower = Follower::begun(brokers, &p).await;
        for (handle, orderly) in [("killed", false), ("restarted", true)] {
            let member = &brokers.members()[0];
            if orderly { member.terminate().await } else { member.kill().await }.expect("ended");
            brokers.start_the_rest().await;
            follower.hears_of_a_pause(brokers, &p, handle).await;
        }
    });
}

async fn no_consumer(brokers: &Brokers, stream: &str) {
    eventually(&brokers.env, "no consumer is left behind", || async {
        (brokers.consumers(stream).await? == 0).then_some(())
    })
    .await;
}

/// A watch over a connection to `home`, whose consumer runs on another member.
async fn apart<'a>(
    brokers: &'a Brokers,
    at_home: &SeatPauses<NatsStore>,
    home: &ClusterMember,
    stream: &str,
) -> (Follower, &'a ClusterMember) {
    for _ in 0..20 {
        no_consumer(brokers, stream).await;
        let follower = Follower::begun(brokers, at_home).await;
        let runs = eventually(&brokers.env, "the consumer runs", || brokers.consumer_member(stream)).await;
        if runs.name() != home.name() {
            return (follower, runs);
        }
    }
    panic!("every consumer runs on {}", home.name());
}

/// The watch is not polled while a member restarts: first the client's member, then the consumer's.
#[test]
fn no_members_restart_makes_a_follow_silent() {
    const STREAM: &str = "KV_apart_positions";
    with_own_brokers(3, async |brokers| {
        let (p, home) = (pauses(brokers, &brokers.store().await, "apart").await, &brokers.members()[0]);
        let at_home = pauses(brokers, &brokers.store_at(home).await, "apart").await;
        for whose in ["client", "consumer"] {
            for orderly in [false, true] {
                let (mut follower, runs) = apart(brokers, &at_home, home, STREAM).await;
                let name = |what: &str| format!("{whose}-{}-{what}", if orderly { "stopped" } else { "killed" });
                let member = if whose == "client" { home } else { runs };
                if orderly { member.terminate().await } else { member.kill().await }.expect("ended");
                paused(brokers, &p, &name("away")).await;
                brokers.start_the_rest().await;
                follower.hears_of_a_pause(brokers, &p, &name("back")).await;
            }
        }
        no_consumer(brokers, STREAM).await;
    });
}

/// The consumer's member dies and stays away. Within seconds the watcher is interrupted, and then gets every pause.
#[test]
fn a_follow_whose_member_died_goes_on_with_another() {
    const STREAM: &str = "KV_died_positions";
    with_own_brokers(3, async |brokers| {
        let (p, home) = (pauses(brokers, &brokers.store().await, "died").await, &brokers.members()[0]);
        let at_home = pauses(brokers, &brokers.store_at(home).await, "died").await;
        let (mut follower, runs) = apart(brokers, &at_home, home, STREAM).await;
        runs.kill().await.expect("killed");
        for handle in ["first", "second"] {
            follower.hears_of_a_pause(brokers, &p, handle).await;
        }
        drop(follower);
        brokers.start_the_rest().await;
        no_consumer(brokers, STREAM).await;
    });
}

#[test]
fn twenty_follows_hear_of_every_pause_through_changes_of_leader() {
    const STREAM: &str = "KV_twenty_positions";
    on_shared_brokers(async |brokers| {
        let p = pauses(brokers, &brokers.store().await, "twenty").await;
        let mut followers = join_all((0..20).map(|_| Follower::begun(brokers, &p))).await;
        let (mut changed, mut slowest) = (0, Duration::ZERO);
        for round in 0..8 {
            let before = brokers.leader(STREAM).await.name();
            eventually(&brokers.env, "the leader steps down", || async {
                brokers.step_down(STREAM).await.then_some(())
            })
            .await;
            let handle = format!("s{round}");
            paused(brokers, &p, &handle).await;
            let since = brokers.env.now();
            let how = join_all(followers.iter_mut().map(|follower| follower.heard(brokers, &handle))).await;
            slowest = slowest.max(brokers.env.now().since(since));
            let anew = how.iter().filter(|how| how.starts_with("anew")).count();
            println!("{handle}: 20 heard after {:?}, {anew} of them anew", brokers.env.now().since(since));
            changed += u32::from(brokers.leader(STREAM).await.name() != before);
        }
        println!("{changed} changes of leader, the slowest 20 heard within {slowest:?}");
        assert!(changed > 0, "no leader changed");
        for follower in followers {
            follower.has_all(brokers, &p).await;
        }
        // A watch that is dropped while it opens leaves nothing behind either.
        let given_up = (0..20).map(async |_| {
            let cut = brokers.env.now() + brokers.env.jitter(Duration::from_millis(30));
            let mut follow = p.watch();
            brokers.env.within(cut, follow.next()).await.is_err()
        });
        let given_up = join_all(given_up).await.into_iter().filter(|cut| *cut).count();
        println!("{given_up} of 20 were given up while they were opened");
        no_consumer(brokers, STREAM).await;
    });
}

/// Watchers are not notified of an expiry. A node must list to notice a dead one.
#[test]
fn a_lapsed_lease_is_told_to_nobody_and_is_off_the_list() {
    fn owner(_: &Key, revision: u64, value: &Bytes) -> Result<Option<String>, Cause> {
        LeaseRecord::decode(value, revision).map(|record| record.owner)
    }

    on_shared_brokers(async |brokers| {
        let ttl = Duration::from_secs(2);
        let config = brokers.config("unpushed", ttl);
        let store = brokers.store().await;
        let leases = brokers.leases(&store, &config).await;
        let bucket = store.open(&BucketSpec::of(&LEASES, "unpushed", ttl, config.replicas)).await.expect("it opens");
        let dead = Box::pin(held(&leases, &terms(&leases, "node:n1", "n1:1"))).await;
        // The TTL starts when the broker stores the record, which is before the acknowledgement.
        let lapses = brokers.env.now() + ttl;
        let mut alive = Box::pin(held(&leases, &terms(&leases, "node:n2", "n2:1"))).await;
        let mut follow =
            RecordWatcher::new(SlotBucket::of_opened(&coordproto::slot::LEASES, bucket), class("node").filter(), owner);
        let WatchEvent::Snapshot { entries, .. } = follow.next().await else { panic!("nothing is failing") };
        let mut copy: BTreeMap<Key, Option<String>> = entries.into_iter().collect();
        let (env, (of_dead, of_alive)) = (&brokers.env, (dead.resource().key(), alive.resource().key().clone()));
        let (mut told, mut off) = (0, None);
        // Continues for one TTL after the dead node has left the listing.
        while off.is_none_or(|off| env.now().since(off) < ttl) {
            let began = env.now();
            alive = still_held(brokers, &leases, alive).await;
            let asked = env.now();
            let nodes = definite(brokers, async || leases.list(&class("node"), &ReadConsistency::Leader).await).await;
            let lists = |owner: &str| nodes.iter().any(|view| view.owner == owner);
            assert!(lists("n2:1") || env.now() >= alive.good_until(), "a node that renews is listed");
            if off.is_none() && !lists("n1:1") {
                off = Some(env.now());
            }
            assert!(!lists("n1:1") || asked <= lapses + SLACK, "still listed");
            // Handles events for one tick.
            while let Ok(news) = env.within(began + ttl / 10, follow.next()).await {
                let WatchEvent::Changed(key, Some(owner)) = news else { panic!("{news:?}") };
                assert_eq!((&key, owner.as_deref()), (&of_alive, Some("n2:1")), "nothing else happened");
                copy.insert(key, owner);
                told += 1;
            }
        }
        let off = off.expect("it is off the list").since(dead.confirmed());
        println!("ttl {ttl:?}: off the list after {off:?}; {told} changes were told, none of the lapsed lease");
        assert!(off >= ttl && told > 0);
        assert!(copy[of_dead].is_some(), "whoever only followed has it still");
    });
}
