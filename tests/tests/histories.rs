//! Random histories on a store that refuses stored writes, or replies late or never. Each answer is checked against the
//! stored writes.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use coordproto::answer::{Error, Landing};
use coordproto::key::Key;
use engine::env::Env;
use engine::store::create::create;
use engine::store::faulty::{BucketCall, BucketVerb, Fault, FaultyStore};
use engine::store::memory::MemoryStore;
use engine::store::modify::{FirstRequest, ModifyStep, modify};
use engine::store::outcome::{ChangeAnswer, CreateAnswer};
use engine::store::remove::remove;
use engine::store::replace::replace;
use engine::store::{Bucket, BucketSpec, Store, WriteContent};
use futures_util::future::join_all;
use parking_lot::Mutex;
use tokio::runtime::Builder;

const SEEDS: u64 = 600;
const MS: Duration = Duration::from_millis(1);

/// The result that a writer got.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Told {
    Stored,
    NotStored,
    InDoubt,
}

fn told<T>(answer: Result<T, Error>, is_stored: impl Fn(&T) -> bool) -> Told {
    match answer {
        Ok(answer) if is_stored(&answer) => Told::Stored,
        Ok(_) => Told::NotStored,
        Err(Error::Unknown(unknown)) if unknown.landing == Landing::InFlight => Told::InDoubt,
        Err(Error::Unknown(_)) => Told::NotStored,
        Err(Error::BadArgument(error)) => panic!("{error}"),
    }
}

fn fault(draws: &Env, call: &BucketCall<'_>) -> Fault {
    let wait = draws.jitter(MS * 600);
    match (call.verb, draws.below(30)) {
        (BucketVerb::Put, 0 | 1) => Fault::Refused,
        (BucketVerb::Put, 2) => Fault::RefusedAsNewer,
        (BucketVerb::Put, 3 | 4) => Fault::RefusedEarly(wait),
        (BucketVerb::Put, 5) => Fault::InProcess,
        (BucketVerb::Put, 6) => Fault::Late(wait),
        (BucketVerb::Put | BucketVerb::Read, 7) => Fault::DropReply,
        (BucketVerb::Put | BucketVerb::Read, 8) => Fault::Delay(wait),
        _ => Fault::None,
    }
}

/// Three processes write one key. Every write leaves its number in the value, and every value keeps the numbers before it.
async fn history(seed: u64) -> Result<(), String> {
    let (env, draws, key) = (Env::seeded(seed), Env::seeded(seed ^ 77), Key::parse("a").expect("a key"));
    let store = MemoryStore::new(env.clone());
    let faulty = FaultyStore::new(store.clone(), env.clone(), move |call| fault(&draws, call));
    let spec = BucketSpec { name: "b".into(), age: None, raise_age: false, replicas: 1 };
    let answers: Arc<Mutex<HashMap<u64, Told>>> = Arc::default();
    let processes = (0..3_u64).map(|process| {
        let (env, faulty, spec, key, answers) = (&env, &faulty, &spec, &key, &answers);
        async move {
            let bucket = faulty.open(spec).await.expect("it opens");
            for n in 0..6 {
                let number = process * 100 + n + 1;
                env.sleep(env.jitter(MS * 300)).await;
                let appended = |stands: Option<&Bytes>| {
                    let stands = stands.map_or("", |value| std::str::from_utf8(value).expect("text"));
                    Bytes::from(format!("{stands}{number} "))
                };
                let answer = match env.below(4) {
                    0 => told(create(&bucket, key, appended(None)).await, |told| {
                        matches!(told, CreateAnswer::Created(_))
                    }),
                    1 => match bucket.get(key).await {
                        Ok(Some(read)) => {
                            let write = WriteContent::Value(appended(read.value.as_ref()));
                            let replaced = replace(&bucket, key, write, read.revision).await;
                            told(replaced, |told| matches!(told, ChangeAnswer::Applied(_)))
                        }
                        _ => Told::NotStored,
                    },
                    2 => match bucket.get(key).await {
                        Ok(Some(read)) if read.value.is_some() => {
                            let removed = remove(&bucket, key, read.revision).await.map_err(Error::from);
                            // A removal leaves no number.
                            let _checked = told(removed, |told| matches!(told, ChangeAnswer::Applied(_)));
                            continue;
                        }
                        _ => continue,
                    },
                    _ => {
                        let put =
                            |stands: Option<&Bytes>| Ok(ModifyStep::Put(WriteContent::Value(appended(stands)), ()));
                        told(modify(&bucket, key, FirstRequest::Reading, ("append", "a"), put).await, |()| true)
                    }
                };
                answers.lock().insert(number, answer);
            }
        }
    });
    let observed: Mutex<Vec<String>> = Mutex::default();
    let watch = async {
        // The store keeps one revision, so this loop must read each one as it appears.
        let bucket = store.open(&spec).await.expect("it opens");
        let mut last = 0;
        loop {
            if let Some(read) = bucket.get(&key).await.expect("no fault").filter(|read| read.revision != last) {
                last = read.revision;
                let value = read.value.unwrap_or_default();
                observed.lock().push(String::from_utf8(value.to_vec()).expect("text"));
            }
            env.sleep(MS).await;
        }
    };
    let over = async {
        join_all(processes).await;
        // Every late write has arrived by then.
        env.sleep(MS * 700).await;
    };
    tokio::select! {
        () = over => {}
        () = watch => {}
    }
    let observed = observed.into_inner();
    for (number, told) in answers.lock().iter() {
        let mark = number.to_string();
        let most = observed.iter().map(|value| value.split(' ').filter(|part| *part == mark).count()).max();
        let stored = most.unwrap_or_default();
        let good = match told {
            Told::NotStored => stored == 0,
            Told::Stored | Told::InDoubt => stored <= 1,
        };
        if !good {
            return Err(format!("seed {seed}: {number} was told {told:?}, and stands {stored} times in {observed:?}"));
        }
    }
    Ok(())
}

#[test]
fn every_answer_under_faults_is_true_or_unknown() {
    for seed in 0..SEEDS {
        let runtime = Builder::new_current_thread().enable_time().start_paused(true).build().expect("a runtime");
        runtime.block_on(history(seed)).unwrap_or_else(|wrong| panic!("{wrong}"));
    }
}
