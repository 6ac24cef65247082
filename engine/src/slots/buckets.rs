//! The buckets of all slots. A node opens every one at its start, and a program each at its first use.
//!
//! If some fail at a start, the error names all of them, so that an operator fixes them in one go. Buckets that were created
//! stay, and the next start uses them. [`Buckets`] is a [`Store`]: what is opened from it reuses its buckets.
//!
//! Uses [`crate::store`]. Tests: in this file.

use std::fmt;
use std::sync::Arc;

use coordproto::slot::{SLOTS, Slot};
use futures_util::future::join_all;

use crate::broadcast::Broadcast;
use crate::bursts::Bursts;
use crate::env::Env;
use crate::jetstream::Jetstream;
use crate::slots::BucketSettings;
use crate::store::{BucketSpec, OpenError, SlotBucket, Store};

/// The buckets of all slots. Clones share them.
pub struct Buckets<S: Store> {
    /// The store that has the buckets.
    inner: S,
    settings: BucketSettings,
    /// In the order of [`SLOTS`].
    all: Arc<[SlotBucket<S::Bucket>]>,
}

impl<S: Store> Clone for Buckets<S> {
    fn clone(&self) -> Self {
        Buckets { inner: self.inner.clone(), settings: self.settings.clone(), all: self.all.clone() }
    }
}

impl<S: Store> Buckets<S> {
    /// Opens every bucket in `store`, all at the same time. An existing bucket costs two requests.
    ///
    /// # Errors
    /// The buckets that cannot be used, with the reasons; see [`BootError::is_retriable`].
    pub async fn open(env: &Env, store: &S, settings: &BucketSettings) -> Result<Buckets<S>, BootError> {
        Buckets::open_slots(env, store, settings, &SLOTS).await
    }

    /// Opens the buckets of these slots now, and each other one at its first use.
    pub(crate) async fn open_slots(
        env: &Env,
        store: &S,
        settings: &BucketSettings,
        slots: &[&'static Slot],
    ) -> Result<Buckets<S>, BootError> {
        settings.check().map_err(|error| BootError { failed: vec![error.into()] })?;
        let began = env.now();
        let all = SLOTS.iter().map(|slot| SlotBucket::unopened(env, store, slot, settings.spec(slot))).collect();
        let buckets = Buckets { inner: store.clone(), settings: settings.clone(), all };
        let openings = Vec::from_iter(slots.iter().map(|slot| buckets.of(slot).open()));
        let mut failed = Vec::from_iter(join_all(openings).await.into_iter().filter_map(Result::err));
        if !failed.is_empty() {
            // Errors that a retry cannot fix come first.
            failed.sort_by_key(OpenError::is_retriable);
            return Err(BootError { failed });
        }
        tracing::info!(buckets = slots.len(), took = ?env.now().since(began), "coordination_buckets_opened");
        Ok(buckets)
    }

    /// The buckets of all slots, open or not, in the order of the table.
    pub fn all(&self) -> &[SlotBucket<S::Bucket>] {
        &self.all
    }

    /// The bucket of a slot, open or not.
    pub fn of(&self, slot: &Slot) -> &SlotBucket<S::Bucket> {
        self.all.iter().find(|bucket| bucket.slot().name == slot.name).expect("the table has every slot")
    }

    /// The buckets that are open now, in the order of the table.
    pub fn opened(&self) -> Vec<(&'static Slot, S::Bucket)> {
        self.all.iter().filter_map(|bucket| Some((bucket.slot(), bucket.opened()?.clone()))).collect()
    }

    /// The settings of the buckets.
    pub fn settings(&self) -> &BucketSettings {
        &self.settings
    }

    fn with_spec(&self, spec: &BucketSpec) -> Option<&SlotBucket<S::Bucket>> {
        self.all.iter().find(|bucket| self.settings.spec(bucket.slot()) == *spec)
    }
}

impl<S: Store> Store for Buckets<S> {
    type Bucket = S::Bucket;

    fn broadcast(&self) -> Broadcast {
        self.inner.broadcast()
    }

    fn bursts(&self) -> Bursts {
        self.inner.bursts()
    }

    fn connection(&self) -> Option<&Jetstream> {
        self.inner.connection()
    }

    async fn open(&self, spec: &BucketSpec) -> Result<S::Bucket, OpenError> {
        self.inner.open(spec).await
    }

    /// Returns the shared bucket if its specification is the same. Otherwise asks the inner store.
    async fn open_or_create(&self, slot: &Slot, spec: &BucketSpec) -> Result<S::Bucket, OpenError> {
        match self.with_spec(spec) {
            Some(shared) => shared.open().await.cloned(),
            None => self.inner.open_or_create(slot, spec).await,
        }
    }

    async fn open_slot(&self, slot: &'static Slot, spec: &BucketSpec) -> Result<SlotBucket<S::Bucket>, OpenError> {
        match self.with_spec(spec) {
            Some(shared) => shared.open().await.map(|_| shared.clone()),
            None => self.inner.open_slot(slot, spec).await,
        }
    }
}

/// The buckets that keep a node from starting.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub struct BootError {
    /// One error for each bucket. Errors that a retry cannot fix come first. A setting that is invalid before any
    /// request is the only error.
    pub failed: Vec<OpenError>,
}

impl BootError {
    /// Whether a later retry may succeed: every failure was an unreachable store.
    pub fn is_retriable(&self) -> bool {
        self.failed.iter().all(OpenError::is_retriable)
    }
}

impl fmt::Display for BootError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if let [OpenError::BadArgument(error)] = &self.failed[..] {
            return write!(f, "{error}");
        }
        if let [error @ OpenError::OlderProcess { .. }] = &self.failed[..] {
            return write!(f, "{error}");
        }
        match self.failed.len() {
            1 => write!(f, "one of the buckets cannot be used")?,
            count => write!(f, "{count} buckets cannot be used")?,
        }
        // An account's limit refuses many buckets with the same words.
        for alike in self.failed.chunk_by(break_same_rule) {
            write!(f, "; {}", alike[0])?;
            if alike.len() > 1 {
                write!(f, "; the same for {} more", alike.len() - 1)?;
            }
        }
        Ok(())
    }
}

fn break_same_rule(one: &OpenError, other: &OpenError) -> bool {
    match (one, other) {
        (OpenError::BadArgument(one), OpenError::BadArgument(other)) => one.rule == other.rule,
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;
    use std::sync::atomic::{AtomicUsize, Ordering};
    use std::time::Duration;

    use coordproto::answer::{Cause, Landing, Unknown};
    use coordproto::slot::{BUDGETS, DUTIES, EPOCHS, LEASES, LEDGER, RetentionSettings};
    use jiff::Timestamp;
    use parking_lot::Mutex;

    use super::*;
    use crate::lease::{LeaseConfig, Leases};
    use crate::logged::CapturedLog;
    use crate::slots::ledger::Ledger;
    use crate::store::Bucket;
    use crate::store::memory::{MemoryBucket, MemoryStore};

    /// A slow store that counts how often each bucket is opened, and fails for the buckets in `unreachable`.
    #[derive(Clone)]
    struct SlowStore {
        below: MemoryStore,
        env: Env,
        unreachable: Arc<Mutex<Vec<&'static str>>>,
        asked: Arc<Mutex<BTreeMap<String, u32>>>,
        under_way: Arc<AtomicUsize>,
    }

    impl SlowStore {
        fn new(env: &Env) -> SlowStore {
            let below = MemoryStore::new(env.clone());
            SlowStore {
                below,
                env: env.clone(),
                unreachable: Arc::default(),
                asked: Arc::default(),
                under_way: Arc::default(),
            }
        }

        fn opens(&self) -> u32 {
            std::mem::take(&mut *self.asked.lock()).into_values().sum()
        }
    }

    impl Store for SlowStore {
        type Bucket = MemoryBucket;

        async fn open(&self, spec: &BucketSpec) -> Result<MemoryBucket, OpenError> {
            *self.asked.lock().entry(spec.name.clone()).or_default() += 1;
            self.under_way.fetch_add(1, Ordering::Relaxed);
            self.env.sleep(Duration::from_secs(1)).await;
            self.under_way.fetch_sub(1, Ordering::Relaxed);
            let unreachable = self.unreachable.lock().iter().any(|name| spec.name.ends_with(name));
            if unreachable {
                return Err(Unknown::settled("open", spec.name.as_str(), Cause::Timeout).into());
            }
            self.below.open(spec).await
        }
    }

    fn settings() -> BucketSettings {
        BucketSettings { prefix: "b".to_owned(), replicas: 1, retention: RetentionSettings::default() }
    }

    fn lease_config() -> LeaseConfig {
        LeaseConfig { prefix: "b".to_owned(), ..LeaseConfig::default() }
    }

    #[tokio::test(start_paused = true)]
    async fn every_bucket_is_opened_once_and_side_by_side() {
        let env = Env::seeded(1);
        let store = SlowStore::new(&env);
        let began = env.now();
        let shared = Buckets::open(&env, &store, &settings()).await.unwrap();
        assert_eq!(env.now().since(began), Duration::from_secs(1), "none waited for another");
        assert!(shared.opened().iter().map(|(slot, _)| *slot).eq(SLOTS));
        for (slot, bucket) in shared.opened() {
            assert_eq!(bucket.name(), format!("b_{}", slot.name));
            assert_eq!(bucket.age(), slot.age.of(&RetentionSettings::default()), "{}", slot.name);
        }
        assert_eq!(store.opens() as usize, SLOTS.len());

        // Families opened from `shared` reuse its buckets.
        let ledger = Ledger::open(&shared, &settings()).await.unwrap();
        Leases::open(env.clone(), &shared, &lease_config()).await.unwrap();
        assert_eq!(store.opens(), 0);
        let recorded = ledger.record("alpha", "t1", "done", Timestamp::UNIX_EPOCH).await;
        assert!(recorded.is_ok());
        assert_eq!(shared.opened()[5].0, &LEDGER);
        assert_eq!(
            shared.opened()[5].1.index(&coordproto::key::KeyFilter::every(), env.now()).await.unwrap().names().count(),
            1
        );

        // A different specification opens a bucket of its own.
        let replicated = BucketSettings { replicas: 3, ..settings() };
        assert!(matches!(
            Ledger::open(&shared, &replicated).await.map(drop),
            Err(OpenError::Replicas { have: 1, want: 3, .. })
        ));
        assert_eq!(store.opens(), 1);
    }

    #[tokio::test(start_paused = true)]
    async fn a_bucket_that_cannot_be_opened_fails_the_boot_and_loses_nothing() {
        let env = Env::seeded(1);
        let store = SlowStore::new(&env);
        let open = async || Buckets::open(&env, &store, &settings()).await.map(drop);
        *store.unreachable.lock() = vec!["_budgets", "_leases"];
        let unreachable = open().await.unwrap_err();
        assert!(unreachable.is_retriable(), "{unreachable}");
        assert_eq!(
            unreachable.to_string(),
            "2 buckets cannot be used; open b_leases: unknown: no answer in time; open b_budgets: unknown: no answer in time"
        );
        assert_eq!(store.under_way.load(Ordering::Relaxed), 0, "nothing is under way any more");
        for slot in SLOTS {
            let made =
                store.below.open(&BucketSpec { age: Some(Duration::from_secs(1)), ..settings().spec(slot) }).await;
            let has_configured_age = made.unwrap().age() == slot.age.of(&RetentionSettings::default());
            assert_eq!(has_configured_age, ![LEASES.name, BUDGETS.name].contains(&slot.name), "{}", slot.name);
        }

        // Waiting does not add replicas, so this error comes before the retriable ones.
        let (replicated, store) = (BucketSettings { replicas: 3, ..settings() }, SlowStore::new(&env));
        store.below.open(&settings().spec(&DUTIES)).await.unwrap();
        *store.unreachable.lock() = vec!["_budgets", "_leases"];
        let error = Buckets::open(&env, &store, &replicated).await.map(drop).unwrap_err();
        assert!(!error.is_retriable(), "{error}");
        let short = OpenError::Replicas { bucket: "b_duties".to_owned(), have: 1, want: 3 };
        assert_eq!((error.failed.len(), &error.failed[0]), (3, &short), "{error}");
        for named in ["3 buckets ", "b_duties has 1 replica(s)", "configured for 3", "b_leases", "b_budgets"] {
            assert!(error.to_string().contains(named), "{error}");
        }
        store.unreachable.lock().clear();
        let error = Buckets::open(&env, &store, &replicated).await.map(drop).unwrap_err();
        assert_eq!(error.failed, [short]);
    }

    #[tokio::test(start_paused = true)]
    async fn first_calls_share_one_opening_and_a_failed_one_is_repeated() {
        let env = Env::seeded(1);
        let store = SlowStore::new(&env);
        let buckets = Buckets::open_slots(&env, &store, &settings(), &[]).await.unwrap();
        let ledger = Ledger::<SlowStore>::on(buckets.of(&LEDGER).clone());
        let record = async |trigger: u32| ledger.record("ada", &trigger.to_string(), "", Timestamp::UNIX_EPOCH).await;
        assert_eq!(store.opens(), 0);

        *store.unreachable.lock() = vec!["_ledger"];
        for answer in join_all((0..100).map(record)).await {
            let unknown = answer.unwrap_err().unknown().cloned().unwrap();
            assert_eq!((unknown.cause, unknown.landing), (Cause::Timeout, Landing::Settled));
        }
        // The calls that came during the first opening wait for a second one.
        assert_eq!(store.opens(), 2);
        assert_eq!(buckets.of(&LEDGER).counts().answers.snapshot("ledger").unknown(), 100);

        store.unreachable.lock().clear();
        assert_eq!(join_all((0..100).map(record)).await, vec![Ok(true); 100]);
        assert_eq!(store.opens(), 1);
    }

    #[tokio::test(start_paused = true)]
    async fn first_use_of_an_unsafe_bucket_is_a_final_unknown_that_names_the_cause() {
        let env = Env::seeded(1);
        let store = MemoryStore::new(env.clone());
        store.open(&settings().spec(&LEDGER)).await.unwrap();
        let three_replicas = BucketSettings { replicas: 3, ..settings() };
        let buckets = Buckets::open_slots(&env, &store, &three_replicas, &[]).await.unwrap();
        let ledger = Ledger::<MemoryStore>::on(buckets.of(&LEDGER).clone());
        let error = ledger.worked("ada", &["t"]).await.unwrap_err();
        assert!(error.unknown().unwrap().cause.is_final(), "{error}");
        assert!(error.to_string().contains("b_ledger has 1 replica(s)"), "{error}");
    }

    #[tokio::test(start_paused = true)]
    async fn what_no_broker_keeps_is_refused_before_anything_is_asked() {
        let env = Env::seeded(1);
        let store = SlowStore::new(&env);
        let (retention, short) = (RetentionSettings::default(), Duration::from_millis(20));
        for (bad, expected) in [
            (
                RetentionSettings { rate_window: short, ..retention },
                "\"60ms for slot rate, 3 rate windows\": the broker keeps records for at least 100ms",
            ),
            (
                RetentionSettings { reconcile_interval: short, ..retention },
                "\"80ms for slot status, 4 reconcile intervals\"",
            ),
            (RetentionSettings { lease_ttl: short, ..retention }, "\"20ms for slot leases, the lease TTL\""),
        ] {
            let error = Buckets::open(&env, &store, &BucketSettings { retention: bad, ..settings() })
                .await
                .map(drop)
                .unwrap_err();
            assert!(!error.is_retriable() && error.to_string().contains(expected), "{error}");
        }
        let replicated = BucketSettings { replicas: 2, ..settings() };
        let error = Buckets::open(&env, &store, &replicated).await.map(drop).unwrap_err().to_string();
        assert!(error.contains("replicas") && error.contains("1, 3 or 5"), "{error}");
        assert_eq!(store.opens(), 0);
    }

    #[tokio::test(start_paused = true)]
    async fn every_difference_is_told_once_and_for_every_slot() {
        let (log, _logged) = CapturedLog::begin();
        let env = Env::seeded(1);
        let found = Duration::from_secs(4 * 60 * 60);
        for slot in SLOTS {
            let store = MemoryStore::new(env.clone());
            store.open(&BucketSpec { age: Some(found), raise_age: false, ..settings().spec(slot) }).await.unwrap();
            let shared = Buckets::open(&env, &store, &settings()).await.unwrap();
            let (event, level) = match slot.age.of(&RetentionSettings::default()) {
                None => ("coord_kv_bucket_has_an_age", "ERROR"),
                Some(_) if slot.name == LEASES.name => ("coord_kv_lease_ttl_differs", "WARN"),
                Some(_) => ("coord_kv_retention_differs", "WARN"),
            };
            let lines = log.take("coord_kv_");
            let [line] = &lines[..] else { panic!("{}: {lines:?}", slot.name) };
            let bucket = format!("bucket=\"b_{}\"", slot.name);
            for part in [event, level, &bucket, "14400s"] {
                assert!(line.contains(part), "{part}: {line}");
            }
            let (_, bucket) = shared.opened().into_iter().find(|(opened, _)| *opened == slot).unwrap();
            assert_eq!(bucket.age(), Some(found), "{}: what is found is in force", slot.name);
            let leases = Leases::open(env.clone(), &shared, &lease_config()).await.unwrap();
            assert_eq!(leases.lease_ttl() == found, slot.name == LEASES.name);
            assert_eq!(log.take("coord_kv_"), [] as [String; 0], "{}: it is told once", slot.name);
        }
        // The age was raised to the configured one, so nothing is logged.
        let store = MemoryStore::new(env.clone());
        let hour = Some(Duration::from_secs(60 * 60));
        store.open(&BucketSpec { age: hour, raise_age: false, ..settings().spec(&DUTIES) }).await.unwrap();
        Buckets::open(&env, &store, &settings()).await.unwrap();
        assert_eq!(log.take("coord_kv_"), [] as [String; 0]);
        // Leases in a bucket without an age would never expire.
        let store = MemoryStore::new(env.clone());
        store.open(&BucketSpec { age: None, ..settings().spec(&LEASES) }).await.unwrap();
        let error = Buckets::open(&env, &store, &settings()).await.map(drop).unwrap_err();
        assert_eq!(error.failed, [OpenError::Endless { bucket: "b_leases".to_owned() }]);
        assert_eq!(settings().spec(&EPOCHS).age, None);
    }
}
