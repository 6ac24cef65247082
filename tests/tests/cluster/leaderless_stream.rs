//! A stream without a leader, and other streams on the same connection.

use std::time::Duration;

use coordproto::answer::Unknown;
use engine::store::{Bucket, BucketSpec, ExpectedRevision, PutAnswer, Store, WriteContent};
use futures_util::future::join_all;
use tests::{eventually, resource};

use crate::{definite, with_own_brokers};

/// Concurrent reads of the bucket without a leader.
const UNANSWERED: usize = 200;
const READS: usize = 50;
/// Deadline of the reads without a reply, far longer than the others need.
const WITHIN: Duration = Duration::from_secs(60);

#[test]
fn leaderless_stream_does_not_delay_reads_of_others() {
    with_own_brokers(3, async |brokers| {
        let (env, key) = (&brokers.env, resource("seat:a").key().clone());
        let spec = |name: &str, replicas| BucketSpec { name: name.into(), age: None, raise_age: false, replicas };
        let store = brokers.store().await;
        store.open(&spec("single", 1)).await.expect("the bucket opens");
        let only = brokers.leader("KV_single").await;
        let other = brokers.members().iter().find(|member| member.name() != only.name()).expect("three members");
        let store = brokers.store_at(other).await;
        for frozen in [true, false] {
            let single = store.open(&spec("single", 1)).await.expect("the bucket opens");
            let healthy = store.open(&spec("healthy", 3)).await.expect("the bucket opens");
            for bucket in [&single, &healthy] {
                let written = definite(brokers, async || {
                    let put = bucket.put(&key, WriteContent::Value("v".into()), ExpectedRevision::Any).await;
                    put.map_err(|error| error.unknown().cloned().expect("a small value"))
                });
                assert!(matches!(written.await, PutAnswer::Stored(_)));
            }
            brokers.lead("KV_healthy", other).await;
            if frozen { only.pause().await } else { only.kill().await }.expect("ended");
            eventually(env, "the other bucket has a leader", || async { healthy.get(&key).await.ok() }).await;

            let until = env.now() + WITHIN;
            let unanswered = join_all((0..UNANSWERED).map(|_| single.read(&key, until)));
            let reads = async {
                let began = env.now();
                let read = join_all((0..READS).map(|_| healthy.get(&key))).await;
                let definite: Result<Vec<_>, Unknown> = read.into_iter().collect();
                println!("frozen: {frozen}, {READS} reads in {:?}", env.now().since(began));
                definite.expect("a healthy bucket answers")
            };
            tokio::select! {
                // Polled first, so that all of them are in progress.
                biased;
                answers = unanswered => panic!("{:?} from a bucket without a leader", answers[0]),
                found = reads => assert!(found.iter().all(Option::is_some)),
            }
            if frozen {
                only.resume().expect("resumed");
            }
            brokers.start_the_rest().await;
        }
    });
}
