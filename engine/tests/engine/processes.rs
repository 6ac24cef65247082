//! Any number of named handles on one store in memory. Each has a connection that a test can break.

use engine::Coordination;
use engine::coordination::CoordinationOptions;
use engine::env::Env;
use engine::slots::buckets::Buckets;
use engine::store::Store;
use engine::store::faulty::{Fault, FaultyStore};
use engine::store::memory::MemoryStore;

use crate::elections::{Node, TTL};

pub(crate) struct Processes {
    pub(crate) env: Env,
    pub(crate) memory: MemoryStore,
}

impl Processes {
    pub(crate) fn new() -> Processes {
        let env = Env::seeded(1);
        Processes { memory: MemoryStore::new(env.clone()), env }
    }

    pub(crate) fn link(&self) -> FaultyStore<MemoryStore> {
        FaultyStore::new(self.memory.clone(), self.env.clone(), |_| Fault::None)
    }

    pub(crate) async fn open(&self, name: &str) -> Node {
        self.open_over(name, &self.link()).await
    }

    pub(crate) async fn open_over<S: Store>(&self, name: &str, store: &S) -> Coordination<Buckets<S>> {
        let options =
            CoordinationOptions { node: Some(name.to_owned()), prefix: "t".to_owned(), replicas: 3, lease_ttl: TTL };
        Box::pin(Coordination::open(self.env.clone(), store, options)).await.unwrap()
    }
}
