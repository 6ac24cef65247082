//! Opening buckets: existing ones are kept, missing ones created, and those with too few replicas refused.

use std::time::Duration;

use coordproto::key::KEY_BYTES_MAX;
use coordproto::slot::{DUTIES, DUTY_TTL_MAX, LEASES, RetentionSettings, SLOTS, Slot};
use engine::lease::{LeaseConfig, Leases, Refusal};
use engine::slots::BucketSettings;
use engine::slots::buckets::Buckets;
use engine::slots::fires::{FireClaim, Fires};
use engine::store::counting::CountingStore;
use engine::store::{Bucket, BucketSpec, ExpectedRevision, NAME_BYTES_MAX, OpenError, PutAnswer, Store, WriteContent};
use jiff::Timestamp;

use crate::{Fixture, held, list, refused, resource, terms};

/// The first node's TTL is in force for every later node, and their claims last that long.
pub async fn the_first_nodes_ttl_is_in_force<S: Store>(t: Fixture<S>) {
    let first = t.leases_of(Duration::from_secs(45)).await;
    let second = t.leases_of(Duration::from_secs(10)).await;
    assert_eq!(second.lease_ttl(), Duration::from_secs(45));
    held(&second, &terms(&second, "seat:a", "n2:1")).await;
    let view = first.get(&resource("seat:a")).await.unwrap().expect("held");
    let lasts = view.deadline.duration_since(view.acquired_at.expect("a tenure has a beginning"));
    assert!(lasts.as_secs() > 40, "{lasts:?}");
}

/// A bucket's age may have fractions of a millisecond, but a TTL has none. The TTL in force is valid for a claim.
pub async fn the_ttl_in_force_can_be_asked_for<S: Store>(t: Fixture<S>) {
    let leases = t.leases_of(Duration::from_micros(45_000_300)).await;
    assert_eq!(leases.lease_ttl(), Duration::from_secs(45));
    let lease = held(&leases, &terms(&leases, "seat:a", "n1:1")).await;
    let peer = refused(&leases, &terms(&leases, "seat:a", "n2:1")).await;
    assert_eq!(peer, Refusal::Held { by: "n1:1".into(), epoch: Some(lease.token()) });
}

/// A bucket with too few replicas is refused, and the error has both counts. One with more is accepted.
pub async fn a_bucket_short_of_copies_is_refused<S: Store>(t: Fixture<S>) {
    let open = async |replicas, prefix: &str| {
        let config = LeaseConfig { replicas, prefix: format!("{}_{prefix}", t.prefix), ..t.config() };
        Leases::open(t.env.clone(), &t.store, &config).await.map(drop)
    };
    open(1, "one").await.unwrap();
    let short = open(3, "one").await.unwrap_err();
    let OpenError::Replicas { bucket, have, want } = &short else { panic!("{short}") };
    assert_eq!((*have, *want), (1, 3));
    assert!(bucket.starts_with(&t.prefix), "{short}");
    assert!(short.to_string().contains("1 replica(s)") && short.to_string().contains("configured for 3"), "{short}");
    open(t.replicas, "more").await.unwrap();
    open(1, "more").await.unwrap();
}

/// The age of the duties bucket is raised to three hours, and never lowered.
pub async fn the_duties_age_is_only_raised<S: Store>(t: Fixture<S>) {
    for (prefix, found, want) in
        [("short", DUTY_TTL_MAX / 3, DUTY_TTL_MAX), ("long", DUTY_TTL_MAX * 2, DUTY_TTL_MAX * 2)]
    {
        let config = LeaseConfig { prefix: format!("{}_{prefix}", t.prefix), ..t.config() };
        let spec = BucketSpec::of(&DUTIES, &config.prefix, config.lease_ttl, config.replicas);
        t.store.open(&BucketSpec { age: Some(found), raise_age: false, ..spec.clone() }).await.unwrap();
        t.leases_with(config).await;
        let bucket = t.store.open(&BucketSpec { age: Some(found), raise_age: false, ..spec }).await.unwrap();
        assert_eq!(bucket.age(), Some(want), "{prefix}");
    }
}

/// Settings that no broker accepts are refused before any request is sent.
pub async fn an_impossible_retention_is_refused_before_anything_is_asked<S: Store>(t: Fixture<S>) {
    let counting = CountingStore::new(t.store.clone());
    for (bad, rule) in [
        (LeaseConfig { lease_ttl: Duration::from_millis(99), ..t.config() }, "at least 100ms"),
        (LeaseConfig { replicas: 2, ..t.config() }, "1, 3 or 5"),
        (LeaseConfig { replicas: 0, ..t.config() }, "1, 3 or 5"),
        (LeaseConfig { prefix: "a b".into(), ..t.config() }, "A-Z a-z 0-9 _ -"),
        (LeaseConfig { prefix: "x".repeat(NAME_BYTES_MAX - 6), ..t.config() }, "at most 252"),
    ] {
        let error = Leases::open(t.env.clone(), &counting, &bad).await.map(drop).unwrap_err();
        assert!(matches!(error, OpenError::BadArgument(_)) && error.to_string().contains(rule), "{error}");
    }
    assert_eq!(counting.take().total(), 0);
    // The broker accepts the longest allowed name.
    let fill = NAME_BYTES_MAX - t.prefix.len() - 1;
    let longest = BucketSpec {
        name: format!("{}_{}", t.prefix, "x".repeat(fill)),
        age: None,
        raise_age: false,
        replicas: t.replicas,
    };
    let bucket = t.store.open(&longest).await.unwrap();
    let key = resource(&format!("seat:{}", "k".repeat(KEY_BYTES_MAX - "seat.".len()))).key().clone();
    assert!(matches!(
        bucket.put(&key, WriteContent::Value("v".into()), ExpectedRevision::At(0)).await.unwrap(),
        PutAnswer::Stored(_)
    ));
    assert_eq!(list(&bucket, "seat").await.unwrap().entries.len(), 1, "with the longest key in it");
}

/// One call opens every bucket of the table. A second node with other settings uses the same buckets and records.
pub async fn every_bucket_of_the_table_is_opened_and_adopted<S: Store>(t: Fixture<S>) {
    let ours = t.settings();
    let retention = RetentionSettings {
        lease_ttl: Duration::from_secs(10),
        rate_window: Duration::from_secs(60),
        reconcile_interval: Duration::from_secs(1),
    };
    let theirs = BucketSettings { retention, ..t.settings() };
    let first = Buckets::open(&t.env, &t.store, &ours).await.unwrap();
    let second = Buckets::open(&t.env, &t.store, &theirs).await.unwrap();
    for shared in [&first, &second] {
        assert!(shared.opened().iter().map(|(slot, _)| *slot).eq(SLOTS));
        for (slot, bucket) in shared.opened() {
            assert_eq!(bucket.name(), format!("{}_{}", t.prefix, slot.name));
            assert_eq!(bucket.age(), slot.age.of(&ours.retention), "{}", slot.name);
        }
    }
    let (a, b) = (Fires::open(&first, &ours).await.unwrap(), Fires::open(&second, &theirs).await.unwrap());
    let at = Timestamp::UNIX_EPOCH;
    assert_eq!(
        (a.claim_fire("x", at).await.unwrap(), b.claim_fire("x", at).await.unwrap()),
        (FireClaim::Claimed, FireClaim::Taken)
    );
    let config = |lease_ttl| LeaseConfig { lease_ttl, ..t.config() };
    let leases = t.leases_on(&first, config(ours.retention.lease_ttl)).await;
    held(&leases, &terms(&leases, "seat:a", "n1:1")).await;
    let leases = t.leases_on(&second, config(retention.lease_ttl)).await;
    assert_eq!(leases.lease_ttl(), ours.retention.lease_ttl, "what is in force is the first node's");
    refused(&leases, &terms(&leases, "seat:a", "n2:1")).await;
}

/// A node does not boot when buckets have too few replicas. The error names every such bucket, with both counts.
pub async fn every_bucket_short_of_copies_is_named<S: Store>(t: Fixture<S>) {
    let copies = |replicas| BucketSettings { replicas, ..t.settings() };
    Buckets::open(&t.env, &t.store, &copies(1)).await.unwrap();
    let error = Buckets::open(&t.env, &t.store, &copies(3)).await.map(drop).unwrap_err();
    assert!(!error.is_retriable(), "{error}");
    let short = |slot: &Slot| OpenError::Replicas { bucket: format!("{}_{}", t.prefix, slot.name), have: 1, want: 3 };
    assert_eq!(error.failed, SLOTS.map(short));
    let all = SLOTS.len();
    assert!(error.to_string().starts_with(&format!("{all} buckets cannot be used; bucket ")), "{error}");
    Buckets::open(&t.env, &t.store, &copies(1)).await.expect("nothing was done to them");
}

/// Many nodes open the same buckets at once, and all succeed.
pub async fn many_nodes_open_at_once<S: Store>(t: Fixture<S>) {
    let all = futures_util::future::join_all((0..8).map(|_| t.leases())).await;
    held(&all[0], &terms(&all[0], "seat:a", "n1:1")).await;
    for leases in &all {
        assert_eq!(leases.get(&resource("seat:a")).await.unwrap().expect("held").owner, "n1:1");
    }
    let spec = BucketSpec::of(&LEASES, &t.prefix, Duration::from_secs(1), t.replicas);
    assert_eq!(t.store.open(&spec).await.unwrap().age(), Some(Duration::from_secs(45)));
}
