//! How many bytes the readers of an inbox fetch.

use std::sync::Arc;

use engine::env::Env;
use engine::slots::BucketSettings;
use engine::store::faulty::{BucketVerb, Fault, FaultyStore};
use engine::store::memory::MemoryStore;
use jiff::Timestamp;
use nodeproto::record::delivery::{Delivery, Hook};
use parking_lot::Mutex;

use super::*;
use crate::slots::inbox::Offered;

/// The size of each record of each direct get, in KiB. An id ends in that size.
type Reads = Arc<Mutex<Vec<Vec<usize>>>>;

/// An inbox with deliveries of these sizes in KiB, and their ids. The keys sort in the opposite order.
async fn filled(sizes: &[usize]) -> (Inbox<FaultyStore<MemoryStore>>, Vec<String>, Reads) {
    let (env, reads) = (Env::seeded(1), Reads::default());
    let noted = reads.clone();
    let store = FaultyStore::new(MemoryStore::new(env.clone()), env, move |call| {
        if call.verb == BucketVerb::ReadBatch {
            let size = |key: &str| key.rsplit('-').next().unwrap().trim_end_matches('k').parse::<usize>().unwrap();
            noted.lock().push(call.about.split(' ').map(size).collect());
        }
        Fault::None
    });
    let settings =
        BucketSettings { prefix: "t".into(), replicas: 1, retention: coordproto::slot::RetentionSettings::default() };
    let (inbox, mut ids) = (Inbox::open(&store, &settings).await.unwrap(), Vec::new());
    for (n, kib) in sizes.iter().enumerate() {
        let (id, text) = (format!("m{}-{kib}k", 999 - n), "x".repeat(kib << 10));
        let delivery = Delivery { id, from: String::new(), text, at: Timestamp::UNIX_EPOCH };
        assert!(matches!(inbox.send("ada", None, &delivery).await, Ok(Some(_))));
        ids.push(delivery.id);
    }
    (inbox, ids, reads)
}

#[tokio::test(start_paused = true)]
async fn front_of_large_deliveries_fetches_at_most_three_times_their_bytes() {
    let mixed = [vec![1; 40], vec![300; 12], vec![1; 5]].concat();
    for sizes in [vec![300; 32], vec![300; 11], vec![300; 8], vec![70; 32], mixed] {
        let (inbox, ids, reads) = filled(&sizes).await;
        let (mut backlog, mut worked) = (Backlog::default(), Vec::new());
        while worked.len() < ids.len() {
            let front = inbox.front("ada", &BTreeSet::new(), &mut backlog, 32, 256 << 10).await.unwrap();
            let (from, to) = (worked.len(), worked.len() + front.deliveries.len());
            let is_full = to == ids.len() || to - from == 32 || sizes[from..=to].iter().sum::<usize>() > 256;
            assert!(to > from && is_full, "{from}..{to} of {sizes:?}");
            for row in front.deliveries {
                inbox.remove(&row).await.unwrap();
                backlog.forget(&row.record.delivery.id);
                worked.push(row.record.delivery.id);
            }
        }
        assert_eq!(worked, ids);
        let reads = reads.lock();
        assert!(reads.iter().flatten().sum::<usize>() <= 3 * sizes.iter().sum::<usize>(), "{reads:?}");
        assert!(reads.iter().all(|read| read.iter().sum::<usize>() <= 3000), "{reads:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn listing_is_split_unless_its_ids_state_small_sizes() {
    for (kib, of_hooks) in [(1, vec![25]), (512, vec![10, 10, 5])] {
        let (inbox, _, reads) = filled(&[1; 25]).await;
        let widths = || reads.lock().drain(..).map(|read| read.len()).collect::<Vec<_>>();
        assert_eq!((inbox.waiting("ada", 100).await.unwrap().len(), widths()), (25, vec![10, 10, 5]));
        for n in 0..25 {
            let (integration, id, at) = ("shop".to_owned(), format!("hook-{n}-{kib}k"), Timestamp::UNIX_EPOCH);
            let hook = Hook { integration, id, body: String::new(), at, ..Hook::default() };
            assert!(matches!(inbox.offer_webhook(&hook, 0).await, Ok(Offered::Stored(_))));
        }
        assert_eq!((inbox.hooks(0, 100).await.unwrap().len(), widths()), (25, of_hooks));
    }
}
