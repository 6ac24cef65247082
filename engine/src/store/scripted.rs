//! For tests: one key in a memory bucket, with scripted faults for the next calls.

use std::sync::Arc;

use bytes::Bytes;
use coordproto::answer::{Error, Unknown};
use coordproto::key::Key;
use parking_lot::Mutex;

use super::faulty::{Fault, Faulty, Verb};
use super::memory::{Memory, MemoryBucket};
use super::{Bucket, BucketSpec, Expect, Put, Store, Write};
use crate::env::Env;

pub(super) struct Scripted {
    pub(super) raw: MemoryBucket,
    pub(super) faulty: Faulty<MemoryBucket>,
    pub(super) key: Key,
    /// Each fault is for the next call of its verb.
    script: Arc<Mutex<Vec<(Verb, Fault)>>>,
    /// The verbs of all calls, in order.
    pub(super) calls: Arc<Mutex<Vec<Verb>>>,
}

impl Scripted {
    pub(super) async fn new() -> Scripted {
        Scripted::with_replicas(1).await
    }

    pub(super) async fn with_replicas(replicas: u8) -> Scripted {
        let env = Env::seeded(1);
        let script = Arc::new(Mutex::new(Vec::<(Verb, Fault)>::new()));
        let store = Memory::new(env.clone());
        let calls: Arc<Mutex<Vec<Verb>>> = Arc::default();
        let next = script.clone();
        let asked = calls.clone();
        let faults = Faulty::new(store.clone(), env, move |call| {
            asked.lock().push(call.verb);
            let mut script = next.lock();
            let found = script.iter().position(|(verb, _)| *verb == call.verb);
            found.map_or(Fault::None, |at| script.remove(at).1)
        });
        let spec = BucketSpec { name: "b".into(), age: None, raise_age: false, replicas };
        let raw = store.open(&spec).await.unwrap();
        let faulty = faults.open(&spec).await.unwrap();
        Scripted { raw, faulty, key: Key::parse("k").unwrap(), script, calls }
    }

    /// Sets the faults of the next calls of a verb.
    pub(super) fn befalls(&self, verb: Verb, faults: impl IntoIterator<Item = Fault>) {
        self.script.lock().extend(faults.into_iter().map(|fault| (verb, fault)));
    }

    /// Writes without faults and without a condition.
    pub(super) async fn put(&self, write: Write) -> u64 {
        match self.raw.put(&self.key, write, Expect::Any).await.unwrap() {
            Put::Stored(revision) => revision,
            Put::Conflict(found) => panic!("{found:?}"),
        }
    }

    /// The key's current value.
    pub(super) async fn stands(&self) -> Option<Bytes> {
        self.raw.get(&self.key).await.unwrap().and_then(|version| version.value)
    }
}

/// The unknown in a result.
pub(super) fn unknown<T: std::fmt::Debug>(answer: Result<T, Error>) -> Unknown {
    answer.unwrap_err().unknown().cloned().expect("unknown")
}
