//! What the node's records cost and count, on a store in memory.

use std::cell::Cell;
use std::sync::Arc;
use std::time::Duration;

use coordproto::answer::Cause;
use coordproto::key::Key;
use coordproto::slot::HISTORIES;
use engine::env::Env;
use engine::store::counting::CountingStore;
use engine::store::memory::MemoryStore;
use engine::store::sealing::Sealer;
use engine::store::{Bucket, ExpectedRevision, WriteContent};
use nodeproto::record::brake::Brake;
use nodeproto::record::delivery::{Delivery, Hook};
use nodeproto::record::history::History;

use crate::fleet_store::FleetStore;
use crate::testing;

const HOUR: Duration = Duration::from_secs(3600);

async fn open() -> (Env, CountingStore<MemoryStore>, FleetStore) {
    let env = Env::seeded(1);
    let counted = CountingStore::new(MemoryStore::new(env.clone()));
    let fleet = FleetStore::open(env.clone(), &counted, testing::options("n1")).await.unwrap();
    (env, counted, fleet)
}

/// How many operations of a family have counted as yes, and how many as no.
fn answers(fleet: &FleetStore, family: &str) -> (u64, u64) {
    let metrics = fleet.metrics();
    let operations = metrics.families().iter().find(|operations| operations.family() == family).unwrap();
    (operations.yes(), operations.no())
}

#[tokio::test(start_paused = true)]
async fn operations_count_once_in_the_metrics_of_the_handle() {
    let (_, _, fleet) = open().await;
    let message = Delivery { id: "m1".into(), from: "ada".into(), text: "hello".into(), at: fleet.now() };
    let _stored = fleet.inbox().offer("ada", None, &message).await.unwrap();
    assert_eq!(answers(&fleet, "inbox"), (1, 0));
    let _repeated = fleet.inbox().offer("ada", None, &message).await.unwrap();
    fleet.inbox().send("ada", None, &message).await.unwrap();
    assert_eq!(answers(&fleet, "inbox"), (1, 2));

    let hook =
        Hook { integration: "chat".into(), id: "h1".into(), body: "{}".into(), at: fleet.now(), ..Hook::default() };
    for expected in [(2, 2), (2, 3)] {
        let _offered = fleet.inbox().offer_webhook(&hook, 0).await.unwrap();
        assert_eq!(answers(&fleet, "inbox"), expected);
    }
    for expected in [(1, 0), (1, 1)] {
        let _changed = fleet.brakes().set(&Brake::none("ada"), 0).await.unwrap();
        assert_eq!(answers(&fleet, "changes"), expected);
    }
    fleet.brakes().crashes().await.unwrap();
    assert_eq!(answers(&fleet, "changes"), (2, 1));
}

#[tokio::test(start_paused = true)]
async fn conflict_inside_a_change_of_failures_is_not_its_answer() {
    let (_, _, fleet) = open().await;
    let stale = fleet.inbox().failures("ada").await.unwrap();
    let (yes, no) = answers(&fleet, "inbox");
    for token in [1, 2] {
        let _changed = fleet.inbox().change_failures(&stale, |counts| counts.begin("m1", token)).await.unwrap();
    }
    assert_eq!(answers(&fleet, "inbox"), (yes + 2, no));
}

#[tokio::test(start_paused = true)]
async fn pages_of_conversations_share_one_index_and_show_later_conversations() {
    let (_, counted, fleet) = open().await;
    let add = async |key: String| {
        fleet.histories().put(&History::new("ada", Some(&key.parse().unwrap()))).await.unwrap();
    };
    for number in 0..2000 {
        add(format!("k{number}")).await;
    }
    counted.take();
    let (mut keys, mut next) = (Vec::new(), Some(String::new()));
    while let Some(after) = next {
        let page = fleet.histories().conversations("ada", &after, 100).await.unwrap();
        keys.extend(page.histories.into_iter().map(|history| history.conversation.unwrap().to_string()));
        next = page.next;
        add(format!("z{}", keys.len())).await;
    }
    assert_eq!((keys.len(), keys.is_sorted(), counted.take().index), (2020, true, 1));
}

struct Reversing;

impl Sealer for Reversing {
    fn seal(&self, _: &str, plain: &[u8]) -> Result<Option<bytes::Bytes>, Cause> {
        Ok(Some(plain.iter().rev().copied().collect()))
    }

    fn open(&self, _: &str, envelope: &[u8]) -> Result<bytes::Bytes, Cause> {
        Ok(envelope.iter().rev().copied().collect())
    }
}

#[tokio::test(start_paused = true)]
async fn reseal_does_not_read_the_work_of_earlier_passes_again() {
    let (env, counted, fleet) = open().await;
    let histories = fleet.bucket(&HISTORIES);
    for number in 0..17_000 {
        let key = Key::parse(&format!("conversation.k{number}")).unwrap();
        let _stored = histories.put(&key, WriteContent::Value("{}".into()), ExpectedRevision::Any).await.unwrap();
    }
    histories.clock().await.unwrap();
    let (all, seen) = (fleet.conversations(), Cell::new(0));
    all.seal_with(&(Arc::new(Reversing) as Arc<dyn Sealer>));
    let first = all.reseal_histories(|_| seen.replace(seen.get() + 1) < 10_000, env.now() + HOUR).await.unwrap();
    counted.take_records_read("conversation");
    let second = all.reseal_histories(|envelope| envelope.is_none(), env.now()).await.unwrap();
    assert_eq!((first.changed, second.changed, second.more), (10_000, 1, true));
    assert!((1..=1000).contains(&counted.take_records_read("conversation")));
}
