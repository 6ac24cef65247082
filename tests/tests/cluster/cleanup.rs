//! Finished, cancelled and interrupted listings leave nothing behind on brokers or connections.

use std::time::Duration;

use coordproto::answer::Unknown;
use engine::env::{Elapsed, Env};
use engine::jetstream::RequestKind;
use engine::store::nats::{NatsBucket, NatsStore};
use engine::store::{Bucket, BucketSpec, ExpectedRevision, PutAnswer, ReadConsistency, Store, WriteContent};
use futures_util::future::join_all;
use futures_util::stream::{self, StreamExt};
use testbed::{Cut, Network};
use tests::{Brokers, class, eventually, resource};

use crate::{definite, with_own_brokers};

const STREAM: &str = "KV_left";
const SEATS: usize = 20;
/// Half of them proved by the leader's index, half by a quorum.
const LISTINGS: usize = 10_000;
/// Listings to cancel, half of them of each strategy.
const CANCELLED: usize = 100;
/// At most this many listings start for each cancelled one. Some finish before they can be cancelled.
const BEGUN_FOR_ONE: usize = 50;
const FLAPS: usize = 20;
/// Brokers count as settled after this long without a change.
const SETTLED: Duration = Duration::from_secs(10);

async fn opened(store: &NatsStore) -> NatsBucket {
    let spec = BucketSpec { name: "left".into(), age: None, raise_age: false, replicas: 3 };
    store.open(&spec).await.expect("the bucket opens")
}

async fn seats(bucket: &NatsBucket, certified: &ReadConsistency) -> Result<usize, Unknown> {
    let by = bucket.env().now() + Duration::from_secs(10);
    bucket.list(&class("seat").filter(), certified, by).await.map(|listing| listing.entries.len())
}

/// The shortest time of a few listings. Each has `want` seats or is unknown.
async fn shortest(env: Env, bucket: &NatsBucket, certified: &ReadConsistency, want: usize) -> Duration {
    let mut shortest = None::<Duration>;
    let until = env.now() + Duration::from_secs(60);
    for _ in 0..3 {
        let took = loop {
            let began = env.now();
            match seats(bucket, certified).await {
                Ok(listed) => {
                    assert_eq!(listed, want);
                    break env.now().since(began);
                }
                Err(unknown) => assert!(env.now() < until, "{unknown}"),
            }
        };
        shortest = Some(shortest.map_or(took, |shortest| shortest.min(took)));
    }
    shortest.expect("three were answered")
}

/// What listings could leave behind: subscriptions on the brokers, and pending requests on the connections.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Left {
    subscriptions: u64,
    waiting: usize,
}

impl Left {
    const MOST: Left = Left { subscriptions: u64::MAX, waiting: usize::MAX };
}

/// Waits until no consumer is left, and at most `most` of the rest.
async fn at_rest(brokers: &Brokers, stores: &[&NatsStore], most: Left) -> Left {
    eventually(&brokers.env, &format!("no consumer is left behind, and of the rest {most:?}"), || async {
        let (consumers, subscriptions) = (brokers.consumers(STREAM).await?, brokers.subscriptions().await?);
        let waiting = stores.iter().map(|store| store.jetstream().stats().in_flight).sum();
        let at_rest = consumers == 0 && subscriptions <= most.subscriptions && waiting <= most.waiting;
        at_rest.then_some(Left { subscriptions, waiting })
    })
    .await
}

/// Like [`at_rest`], once the brokers have settled. Members start to serve batched direct gets a second after they get a
/// stream.
async fn settled(brokers: &Brokers, stores: &[&NatsStore]) -> Left {
    let (mut known, mut since) = (at_rest(brokers, stores, Left::MOST).await, brokers.env.now());
    while brokers.env.now().since(since) < SETTLED {
        brokers.env.sleep(Duration::from_millis(100)).await;
        let left = at_rest(brokers, stores, Left::MOST).await;
        if left != known {
            (known, since) = (left, brokers.env.now());
        }
    }
    known
}

/// Seats in a class that is listed by a full scan.
const LARGE: usize = 3_000;

/// Cancels full scans while their consumer is created, delivers, or is removed. No consumer stays.
#[test]
fn drains_that_are_cut_short_leave_nothing_behind() {
    with_own_brokers(3, async |brokers| {
        let env = &brokers.env;
        let store = brokers.store().await;
        let bucket = opened(&store).await;
        let keys = (0..LARGE).map(|i| resource(&format!("seat:s{i:04}")));
        let puts =
            keys.map(async |seat| bucket.put(seat.key(), WriteContent::Value("v".into()), ExpectedRevision::Any).await);
        for put in stream::iter(puts).buffered(256).collect::<Vec<_>>().await {
            assert!(matches!(put.expect("nothing is failing"), PutAnswer::Stored(_)));
        }
        assert_eq!(definite(brokers, async || seats(&bucket, &ReadConsistency::Leader).await).await, LARGE);
        let baseline = settled(brokers, &[&store]).await;
        // Every listing that finishes in time lowers this estimate.
        let mut one = Duration::from_secs(1);
        let pulls = || store.jetstream().stats().of(RequestKind::ConsumerNext);
        let (before, mut cut) = (pulls(), 0);
        for _ in 0..CANCELLED * BEGUN_FOR_ONE {
            // A handle that has listed before would use its mirror.
            let bucket = opened(&store).await;
            let began = env.now();
            match env.within(began + env.jitter(one), seats(&bucket, &ReadConsistency::Leader)).await {
                Err(Elapsed) => cut += 1,
                Ok(Ok(listed)) => {
                    assert_eq!(listed, LARGE);
                    one = one.min(env.now().since(began));
                }
                Ok(Err(_unknown)) => {}
            }
            if cut >= CANCELLED && pulls() > before {
                break;
            }
        }
        assert!(cut >= CANCELLED && pulls() > before, "{cut} were cut short, {} pulls", pulls() - before);
        println!(
            "{cut} were cut short after {} pulls; {:?}",
            pulls() - before,
            at_rest(brokers, &[&store], baseline).await
        );
    });
}

#[test]
fn listings_finished_cancelled_or_cut_off_leave_nothing_behind() {
    with_own_brokers(3, async |brokers| {
        let env = &brokers.env;
        let (network, url) = (Network::new(&brokers.env).expect("a thread"), brokers.members()[0].client_url());
        let line = network.relay("client", "n1", url["nats://".len()..].parse().expect("an address")).expect("a port");
        let through = brokers.try_store_through(format!("nats://{line}")).await.expect("connected");
        let store = brokers.store().await;
        let stores = [&store, &through];
        let (bucket, cut_off) = (opened(&store).await, opened(&through).await);
        for i in 0..SEATS {
            let key = resource(&format!("seat:s{i:02}")).key().clone();
            let put = bucket
                .put(&key, WriteContent::Value("v".into()), ExpectedRevision::Any)
                .await
                .expect("nothing is failing");
            assert!(matches!(put, PutAnswer::Stored(_)));
        }
        let barrier = definite(brokers, async || bucket.barrier(bucket.deadline()).await).await;
        let strategies = [ReadConsistency::Leader, ReadConsistency::Quorum(barrier)];
        for certified in &strategies {
            for bucket in [&bucket, &cut_off] {
                assert_eq!(definite(brokers, async || seats(bucket, certified).await).await, SEATS);
            }
        }
        let baseline = settled(brokers, &stores).await;
        assert_eq!(baseline.waiting, 0, "nobody asks anything");

        let began = env.now();
        let listings = stream::iter(0..LISTINGS).map(async |n| {
            let certified = &strategies[n % 2];
            let first = seats(&bucket, certified).await;
            // Only this listing may fail: a connection lost on a busy machine recovers.
            let listed = match &first {
                Ok(listed) => *listed,
                Err(_) => definite(brokers, async || seats(&bucket, certified).await).await,
            };
            assert_eq!(listed, SEATS);
            first.err()
        });
        let unknown: Vec<Unknown> = listings.buffer_unordered(8).filter_map(async |unknown| unknown).collect().await;
        // On a busy machine a replica may be older than the barrier twice. Nothing else fails.
        assert!(unknown.len() * 100 < LISTINGS, "{} unknown: {:?}", unknown.len(), unknown.first());
        let unknown = unknown.len();
        println!("{LISTINGS} listings, {unknown} unknown, in {:?}", env.now().since(began));
        println!("{:?}, {baseline:?} before", at_rest(brokers, &stores, baseline).await);

        for certified in &strategies {
            let mut one = shortest(env.clone(), &bucket, certified, SEATS).await;
            let (most, mut begun, mut cut) = (CANCELLED / 2, 0, 0);
            while cut < most {
                assert!(begun < most * BEGUN_FOR_ONE, "{cut} of {begun} were cut short: {certified:?}");
                let batch = most - cut;
                let ended: Vec<(Result<_, Elapsed>, Duration)> = stream::iter(0..batch)
                    .map(async |_| {
                        let began = env.now();
                        let ended = env.within(began + env.jitter(one * 2), seats(&bucket, certified)).await;
                        (ended, env.now().since(began))
                    })
                    .buffer_unordered(4)
                    .collect()
                    .await;
                begun += batch;
                cut += ended.iter().filter(|(ended, _)| ended.is_err()).count();
                let answered = ended.iter().filter(|(ended, _)| matches!(ended, Ok(Ok(_))));
                one = answered.map(|(_, took)| *took).fold(one, Duration::min);
            }
            println!("{cut} of {begun} were cut short; {:?}", at_rest(brokers, &stores, baseline).await);
        }

        let mut unknown = 0;
        for flap in 0..FLAPS {
            // Cuts the connection while listings are at different stages.
            let under_way = (0..8).map(async |n| {
                env.sleep(env.jitter(Duration::from_millis(10))).await;
                seats(&cut_off, &strategies[n % 2]).await
            });
            let cut = async {
                env.sleep(env.jitter(Duration::from_millis(20))).await;
                network.cut(&[Cut::closed(&["client"])]);
                network.heal_all();
            };
            let (listed, ()) = futures_util::future::join(join_all(under_way), cut).await;
            for listed in listed {
                match listed {
                    Ok(listed) => assert_eq!(listed, SEATS, "flap {flap}"),
                    Err(_) => unknown += 1,
                }
            }
            for certified in &strategies {
                assert_eq!(definite(brokers, async || seats(&cut_off, certified).await).await, SEATS);
            }
        }
        println!("{FLAPS} flaps: {unknown} of {} unknown", FLAPS * 8);
        let began = env.now();
        let left = at_rest(brokers, &stores, baseline).await;
        println!("{left:?} and no consumer {:?} after the last flap", env.now().since(began));
    });
}
