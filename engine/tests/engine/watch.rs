//! When the library's watch returns, on a store in memory.

use std::time::Duration;

use engine::coordination::Options;
use engine::env::Env;
use engine::store::faulty::{Fault, Faulty, Verb};
use engine::store::memory::Memory;
use engine::{Acquire, Coordination};
use futures_util::future::join;

use crate::elections::{SECOND, TTL};

#[tokio::test(start_paused = true)]
async fn watch_returns_each_change_at_once_and_within_a_second_if_its_consumer_fails() {
    for (fault, within) in [(Fault::None, Duration::ZERO), (Fault::Broken(0), SECOND), (Fault::Silent(0), SECOND)] {
        for class in ["lock", "node", "seat"] {
            let env = Env::seeded(1);
            let store = Faulty::new(Memory::new(env.clone()), env.clone(), |_| Fault::None);
            let options = Options { node: None, prefix: "t".into(), replicas: 1, lease_ttl: TTL };
            let fleet = Coordination::open(env.clone(), &store, options).await.unwrap();
            let mut watch = fleet.watch(class).unwrap();
            assert_eq!(watch.changed().await.unwrap(), []);
            let mut once = Some(fault);
            store.choose(move |call| once.take_if(|_| call.verb == Verb::KeyScan).unwrap_or(Fault::None));
            let mut held = None;
            for holders in [1, 0, 1, 0] {
                let change = async {
                    env.sleep(SECOND * 13 / 10).await;
                    match held.take() {
                        Some(Acquire::Held(lease)) => assert_eq!(lease.release().await, Ok(true)),
                        _ => held = Some(fleet.acquire(&format!("{class}:a"), TTL).await.unwrap()),
                    }
                    env.now()
                };
                let (listed, changed) = join(watch.changed(), change).await;
                assert_eq!(listed.unwrap().len(), holders);
                assert!(env.now().since(changed) <= within, "{class} {fault:?}: {:?}", env.now().since(changed));
            }
        }
    }
}
