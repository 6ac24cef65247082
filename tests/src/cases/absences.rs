//! Reads for callers that act on the absence of a record. A cut-off leader must not answer them.

use std::time::Duration;

use coordproto::record::seat_pause::SeatPause;
use engine::slots::pauses::SeatPauses;
use engine::slots::table::CreateAnswer;
use engine::store::Store;
use engine::store::faulty::{BucketVerb, Fault, FaultyStore};
use engine::store::follow::WatchEvent;

use crate::Fixture;

/// How long a watch event may take.
const PATIENCE: Duration = Duration::from_secs(30);

async fn pause<S: Store>(pauses: &SeatPauses<S>, handle: &str) {
    let (handle, by, why) = (handle.to_owned(), "ada".to_owned(), String::new());
    let pause = SeatPause { handle, by, why, at: jiff::Timestamp::UNIX_EPOCH, turn_stopped: false };
    assert!(matches!(pauses.create(&pause).await, Ok(CreateAnswer::Created(_))));
}

/// One pause, in a store whose cut-off leader is from before it.
async fn paused_since<S: Store>(t: &Fixture<S>) -> (FaultyStore<S>, SeatPauses<FaultyStore<S>>) {
    let faulty = FaultyStore::new(t.store.clone(), t.env.clone(), |_| Fault::None);
    let pauses = SeatPauses::open(&faulty, &t.settings()).await.unwrap();
    assert_eq!(pauses.list().await.unwrap(), []);
    pause(&pauses, "alpha").await;
    (faulty, pauses)
}

/// The cut-off leader serves every scan, and this many indexes.
fn cut_off<S: Store>(faulty: &FaultyStore<S>, mut indexes: usize) {
    faulty.choose(move |call| match call.verb {
        BucketVerb::Index if indexes > 0 => {
            indexes -= 1;
            Fault::Stale
        }
        BucketVerb::KeyScan => Fault::Split(0),
        _ => Fault::None,
    });
}

/// A stale index is asked for again, and never believed.
pub async fn listing_by_quorum_with_a_cut_off_leader_is_complete_or_unknown<S: Store>(t: Fixture<S>) {
    let (faulty, pauses) = paused_since(&t).await;
    cut_off(&faulty, 2);
    assert_eq!(pauses.list().await.unwrap(), [], "the exception of a listing by the leader");
    assert_eq!(pauses.list_by_quorum().await.unwrap().len(), 1);
    cut_off(&faulty, usize::MAX);
    assert_eq!(pauses.list_by_quorum().await.unwrap_err().op, "list");
}

/// The first answer waits for a current index. Barriers are no events.
pub async fn watch_with_a_cut_off_leader_begins_with_every_pause<S: Store>(t: Fixture<S>) {
    let (faulty, pauses) = paused_since(&t).await;
    let mut watch = pauses.watch();
    let mut next = async || t.env.within(t.env.now() + PATIENCE, watch.next()).await.expect("an event");
    cut_off(&faulty, usize::MAX);
    assert!(matches!(next().await, WatchEvent::Interrupted(_)));
    cut_off(&faulty, 1);
    let first = next().await;
    assert!(matches!(&first, WatchEvent::Snapshot { entries, .. } if entries.len() == 1), "{first:?}");

    // The barrier of another reader is no event.
    pauses.list_by_quorum().await.unwrap();
    pause(&pauses, "beta").await;
    let change = next().await;
    assert!(matches!(&change, WatchEvent::Changed(_, Some(row)) if row.record.handle == "beta"), "{change:?}");
}
