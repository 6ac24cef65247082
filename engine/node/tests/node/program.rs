//! What a program with the library keeps in a fleet's store: the shards of a group, and a budget.

use std::collections::BTreeMap;
use std::time::Duration;

use coordproto::slot::{EPOCHS, Slot, days};
use crewlet_state::fleet_store::{FleetStore, NodeStore};
use engine::env::Env;
use engine::lease::{CHECK_LIFETIME, raise_bases};
use engine::store::nats::NatsBucket;
use engine::{Budget, Shard, Shards};
use futures_util::future::select_all;
use kit::{ROUTED, Wait};

/// The names that the sample of format 6 has too.
pub(crate) const GROUP: &str = "orders";
pub(crate) const SHARDS: [&str; 4] = ["0", "1", "2", "3"];
const BUDGET: (&str, &str) = ("models", "Europe/Berlin");

/// The only member of a group, with all its shards.
pub(crate) struct Member {
    shards: Shards,
    held: BTreeMap<String, Shard>,
}

impl Member {
    /// Joins [`GROUP`] with a TTL that outlasts any test.
    pub(crate) async fn join(store: &FleetStore) -> Member {
        Member::holding_all(store.shards(GROUP, SHARDS).ttl(Duration::from_secs(3600)).await.unwrap()).await
    }

    pub(crate) async fn holding_all(mut shards: Shards) -> Member {
        let env = Env::system();
        let by = env.now() + ROUTED;
        let mut held = BTreeMap::new();
        while held.len() < SHARDS.len() {
            let shard = env.within(by, shards.next()).await.expect("the member gets every shard");
            held.insert(shard.name().to_owned(), shard);
        }
        Member { shards, held }
    }

    /// In the order of [`SHARDS`].
    pub(crate) fn tokens(&self) -> Vec<u64> {
        self.held.values().map(Shard::token).collect()
    }

    /// Waits until the group wants one of the shards back.
    pub(crate) async fn first_recall(&self) {
        select_all(self.held.values().map(|shard| Box::pin(shard.recalled()))).await;
    }

    /// Gives the shards back, and returns their tokens.
    pub(crate) async fn leave(self) -> Vec<u64> {
        let tokens = self.tokens();
        drop(self.held);
        self.shards.leave().await;
        tokens
    }
}

#[track_caller]
pub(crate) fn assert_all_above(later: &[u64], earlier: &[u64]) {
    assert!(later.iter().min() > earlier.iter().max(), "{later:?} after {earlier:?}");
}

pub(crate) fn bucket<'a>(store: &'a FleetStore, slot: &Slot) -> &'a NatsBucket {
    store.nats().unwrap().of(slot)
}

/// Puts a store's tokens a year ahead of the clock. The clock alone then explains no higher token in another store.
pub(crate) async fn run_ahead(store: &FleetStore) {
    let floor = (store.now() + days(365)).as_microsecond().unsigned_abs();
    raise_bases(bucket(store, &EPOCHS), floor).await.unwrap();
    Env::system().sleep(CHECK_LIFETIME).await;
}

/// Repeats a call of the budget while its result is unknown.
async fn with_budget<T>(store: &FleetStore, call: impl AsyncFn(Budget<NodeStore>) -> Result<T, engine::Error>) -> T {
    let attempt = async || call(store.budget(BUDGET.0, BUDGET.1).await?).await;
    Wait::new(&Env::system(), ROUTED).every_ms(200).get(async || attempt().await.map_err(|it| it.to_string())).await
}

/// Charges the budget, and returns its spend of this month.
pub(crate) async fn charge(store: &FleetStore, tokens: u64) -> u64 {
    with_budget(store, async |budget| budget.charge(tokens).await).await.unwrap().month.spent
}

/// The budget's spend of this month.
pub(crate) async fn spent(store: &FleetStore) -> u64 {
    with_budget(store, async |budget| budget.used().await).await.month.spent
}
