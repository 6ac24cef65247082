//! For tests: one key in a memory bucket, with scripted faults for the next calls.

use std::sync::Arc;

use bytes::Bytes;
use coordproto::answer::{Error, Unknown};
use coordproto::key::Key;
use parking_lot::Mutex;

use super::faulty::{BucketVerb, Fault, FaultyStore};
use super::memory::{MemoryBucket, MemoryStore};
use super::{Bucket, BucketSpec, ExpectedRevision, PutAnswer, Store, WriteContent};
use crate::env::Env;

pub(super) struct ScriptedBucket {
    pub(super) raw: MemoryBucket,
    pub(super) faulty: FaultyStore<MemoryBucket>,
    pub(super) key: Key,
    /// Each fault is for the next call of its verb.
    script: Arc<Mutex<Vec<(BucketVerb, Fault)>>>,
    /// The verbs of all calls, in order.
    pub(super) calls: Arc<Mutex<Vec<BucketVerb>>>,
}

impl ScriptedBucket {
    pub(super) async fn new() -> ScriptedBucket {
        ScriptedBucket::with_replicas(1).await
    }

    pub(super) async fn with_replicas(replicas: u8) -> ScriptedBucket {
        let env = Env::seeded(1);
        let script = Arc::new(Mutex::new(Vec::<(BucketVerb, Fault)>::new()));
        let store = MemoryStore::new(env.clone());
        let calls: Arc<Mutex<Vec<BucketVerb>>> = Arc::default();
        let chooser_script = script.clone();
        let chooser_calls = calls.clone();
        let faults = FaultyStore::new(store.clone(), env, move |call| {
            chooser_calls.lock().push(call.verb);
            let mut script = chooser_script.lock();
            let found = script.iter().position(|(verb, _)| *verb == call.verb);
            found.map_or(Fault::None, |at| script.remove(at).1)
        });
        let spec = BucketSpec { name: "b".into(), age: None, raise_age: false, replicas };
        let raw = store.open(&spec).await.unwrap();
        let faulty = faults.open(&spec).await.unwrap();
        ScriptedBucket { raw, faulty, key: Key::parse("k").unwrap(), script, calls }
    }

    /// Sets the faults of the next calls of a verb.
    pub(super) fn inject(&self, verb: BucketVerb, faults: impl IntoIterator<Item = Fault>) {
        self.script.lock().extend(faults.into_iter().map(|fault| (verb, fault)));
    }

    /// Writes without faults and without a condition.
    pub(super) async fn put(&self, write: WriteContent) -> u64 {
        match self.raw.put(&self.key, write, ExpectedRevision::Any).await.unwrap() {
            PutAnswer::Stored(revision) => revision,
            PutAnswer::Conflict(found) => panic!("{found:?}"),
        }
    }

    /// The key's current value.
    pub(super) async fn current_value(&self) -> Option<Bytes> {
        self.raw.get(&self.key).await.unwrap().and_then(|version| version.value)
    }
}

/// The unknown in a result.
pub(super) fn unknown<T: std::fmt::Debug>(answer: Result<T, Error>) -> Unknown {
    answer.unwrap_err().unknown().cloned().expect("unknown")
}
