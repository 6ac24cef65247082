//! A mirror through a change of leader, a lost connection, and a store that went back to an older copy.

use bytes::Bytes;
use coordproto::key::Key;
use engine::store::counting::CountingStore;
use engine::store::nats::{NatsBucket, NatsStore};
use engine::store::{Bucket, BucketSpec, ExpectedRevision, PutAnswer, Store, WriteContent};
use futures_util::future::join_all;
use tests::{Brokers, eventually, list, resource};

use crate::restored_store::{run, while_stopped};
use crate::{definite, on_shared_brokers, with_own_brokers};

const KEYS: usize = 40;

fn spec(replicas: u8) -> BucketSpec {
    BucketSpec { name: "mirrored".into(), age: None, raise_age: false, replicas }
}

async fn fill(bucket: &NatsBucket, value: &'static str) {
    let keys: Vec<Key> = (0..KEYS).map(|n| resource(&format!("seat:{n:02}")).key().clone()).collect();
    for put in
        join_all(keys.iter().map(|key| bucket.put(key, WriteContent::Value(value.into()), ExpectedRevision::Any))).await
    {
        assert!(matches!(put, Ok(PutAnswer::Stored(_))), "{put:?}");
    }
}

/// A process that lists, with its own connection.
struct Reader {
    counting: CountingStore<NatsStore>,
    bucket: CountingStore<NatsBucket>,
}

impl Reader {
    /// Lists until its mirror answers.
    async fn mirroring(brokers: &Brokers, spec: &BucketSpec, value: &str) -> Reader {
        let counting = CountingStore::new(brokers.store().await);
        let reader = Reader { bucket: counting.open(spec).await.expect("the bucket opens"), counting };
        reader.until_at_rest(brokers, value).await;
        reader
    }

    async fn until_at_rest(&self, brokers: &Brokers, value: &str) {
        let is_at_rest = || async { (!self.reads_records(brokers, value).await).then_some(()) };
        eventually(&brokers.env, "the mirror answers", is_at_rest).await;
    }

    /// Checks that every key has this value. Returns whether the listing read records from a broker.
    async fn reads_records(&self, brokers: &Brokers, value: &str) -> bool {
        self.counting.take();
        let listing = definite(brokers, async || list(&self.bucket, "seat").await).await;
        let values: Vec<Option<Bytes>> = listing.entries.into_iter().map(|(_, version)| version.value).collect();
        assert_eq!(values, vec![Some(Bytes::from(value.to_owned())); KEYS]);
        let calls = self.counting.take();
        calls.batches + calls.key_scans > 0
    }
}

#[test]
fn mirror_after_a_change_of_leader_is_loaded_anew() {
    on_shared_brokers(async |brokers| {
        fill(&brokers.store().await.open(&spec(3)).await.expect("the bucket opens"), "v").await;
        let reader = Reader::mirroring(brokers, &spec(3), "v").await;
        let before = brokers.leader("KV_mirrored").await.name();
        let other = brokers.members().iter().find(|member| member.name() != before).expect("three members");
        brokers.lead("KV_mirrored", other).await;
        // The former leader may answer for a moment.
        let is_loaded = || async { reader.reads_records(brokers, "v").await.then_some(()) };
        eventually(&brokers.env, "the mirror is loaded anew", is_loaded).await;
        reader.until_at_rest(brokers, "v").await;
    });
}

/// The restored stream reaches the same sequences and the same count with other values. Only the lost connection shows it.
#[test]
fn mirror_after_the_store_went_back_has_the_new_values() {
    with_own_brokers(1, async |brokers| {
        let writer = async || brokers.store().await.open(&spec(1)).await.expect("the bucket opens");
        fill(&writer().await, "first").await;
        while_stopped(brokers, |directory| run("cp", &[directory, &directory.with_extension("copy")])).await;
        fill(&writer().await, "lost").await;
        let reader = Reader::mirroring(brokers, &spec(1), "lost").await;
        while_stopped(brokers, |directory| {
            run("rm", &[directory]);
            run("cp", &[&directory.with_extension("copy"), directory]);
        })
        .await;
        fill(&writer().await, "kept").await;
        assert!(reader.reads_records(brokers, "kept").await);
        reader.until_at_rest(brokers, "kept").await;
    });
}

#[test]
fn few_changes_of_a_large_bucket_are_read_one_by_one() {
    on_shared_brokers(async |brokers| {
        let spec = BucketSpec { name: "few_changes".into(), ..spec(3) };
        let bucket = brokers.store().await.open(&spec).await.expect("the bucket opens");
        let put = async |number: usize, value: &'static str| {
            let key = resource(&format!("seat:{number:04}")).key().clone();
            let put = bucket.put(&key, WriteContent::Value(value.into()), ExpectedRevision::Any).await;
            assert!(matches!(put, Ok(PutAnswer::Stored(_))), "{put:?}");
        };
        join_all((0..1200).map(|number| put(number, "old"))).await;
        let listed = async || definite(brokers, async || list(&bucket, "seat").await).await;
        let before = (listed().await, listed().await).1.last_seq;
        for number in [7, 8, 7, 9, 10, 11] {
            put(number, "new").await;
        }
        // A batch would also bring the records beyond `last`.
        let read = || async {
            let tail = bucket.tail_through(before, before + 4, 1000, bucket.deadline()).await.expect("an answer");
            tail.entries.iter().map(|(_, version)| version.revision - before).eq(2..=4).then_some(())
        };
        eventually(&brokers.env, "all replicas answer in time", read).await;
        let entries = listed().await.entries.into_iter().enumerate();
        let changed = entries.filter(|(_, (_, version))| version.value.as_deref() == Some(b"new")).map(|(at, _)| at);
        assert_eq!(Vec::from_iter(changed), [7, 8, 9, 10, 11]);
    });
}
