//! Lists many keys in small requests with pauses, so that renewals do not queue behind the replies.
//!
//! Uses the proofs of [`super`]. Tests: in this file.

use std::ops::ControlFlow;
use std::time::Duration;

use coordproto::answer::Unknown;
use coordproto::key::Filter;
use coordproto::listing::{Collected, Index};

use super::{COPY_KEYS, COPY_SLOW, Proof, certify, copies, copy, current, get_chunk, within_deadline};
use crate::env::Instant;
use crate::store::mirror::{self, Request};
use crate::store::{Bucket, Listing, ReadConsistency};

/// Keys in one batched direct get.
pub(in crate::store) const KEYS: usize = 200;

const KEYS_PER_EXTRA_SECOND: u64 = 5000;

/// The listing must still end before a request to a node's API does.
const EXTRA_TIME_MAX: Duration = Duration::from_secs(15);

/// Gives the same answer as a listing with [`ReadConsistency::Leader`]. An index with many keys extends the deadline.
pub(crate) async fn list<B: Bucket>(bucket: &B, filter: &Filter, by: Instant) -> Result<Listing, Unknown> {
    if bucket.replicas() == 1 {
        // A single replica may have `allow_direct` off.
        return bucket.list(filter, &ReadConsistency::Leader, by).await;
    }
    let begun = Box::pin(async {
        Ok(match mirror::list(Request { bucket, filter, barrier: None, is_paced: true, by }).await {
            Some(listing) => ControlFlow::Break(listing),
            None => ControlFlow::Continue(bucket.paged_index(filter, by).await?),
        })
    });
    let index = match within_deadline(bucket, filter, by, begun).await? {
        ControlFlow::Break(listing) => return Ok(listing),
        ControlFlow::Continue(index) => index,
    };
    let now = bucket.env().now();
    let keys = index.len() as u64;
    bucket.notes().mirrors.learn(filter, keys, index.stream());
    // The rest of the deadline is a reserve for stale or silent members.
    let target = now + by.since(now) / 3;
    let by = by + Duration::from_secs(keys / KEYS_PER_EXTRA_SECOND).min(EXTRA_TIME_MAX);
    let listing = Box::pin(async {
        let collected = if index.len() > KEYS {
            get_paced(bucket, &index, target, by).await?
        } else {
            copy(bucket, filter, &index, by).await?
        };
        let entries = certify(bucket, filter, &index, collected, by).await?.live;
        Ok(Listing { entries, clock: index.clock, last_seq: index.last_seq })
    });
    within_deadline(bucket, filter, by, listing).await
}

/// Pauses as long as the rest can end by `target`.
async fn get_paced<B: Bucket>(bucket: &B, index: &Index, target: Instant, by: Instant) -> Result<Collected, Unknown> {
    let env = bucket.env();
    let names = index.names().collect::<Vec<_>>();
    let proof = Proof::Sequence(index.last_seq);
    let mut rest = &names[..];
    let mut entries = Vec::with_capacity(names.len());
    while rest.len() > KEYS {
        let sent = env.now();
        // After a failure, `copies` requests these keys again.
        let Ok(chunk) = get_chunk(bucket, &rest[..KEYS], proof, by).await else { break };
        entries.extend(chunk);
        rest = &rest[KEYS..];
        let took = env.now().since(sent);
        if env.now() + took * rest.len().div_ceil(COPY_KEYS) as u32 >= target {
            break;
        }
        env.sleep(took.min(COPY_SLOW)).await;
    }
    entries.extend(copies(bucket, rest, proof, by).await?);
    Ok(current(entries))
}

#[cfg(test)]
mod tests {
    use coordproto::key::Key;

    use super::*;
    use crate::store::faulty::{Fault, Verb};
    use crate::store::scripted::Scripted;
    use crate::store::{Expect, Put, Write};

    async fn fill(b: &Scripted, keys: usize) {
        for number in 0..keys {
            let key = Key::parse(&format!("k{number}")).unwrap();
            assert!(matches!(b.raw.put(&key, Write::Value("v".into()), Expect::Any).await, Ok(Put::Stored(_))));
        }
    }

    /// Lists six chunks, and checks that all keys are there. Returns the number of batched direct gets, and the time.
    async fn listed(replicas: u8, faults: Vec<Fault>) -> (usize, Duration) {
        let (b, keys) = (Scripted::with_replicas(replicas).await, KEYS * 6);
        fill(&b, keys).await;
        b.befalls(Verb::Copy, faults);
        let began = b.raw.env().now();
        let listing = list(&b.faulty, &Filter::every(), began + Duration::from_secs(10)).await.unwrap();
        assert_eq!(listing.entries.len(), keys);
        let requests = b.calls.lock().iter().filter(|verb| **verb == Verb::Copy).count();
        (requests, b.raw.env().now().since(began))
    }

    #[tokio::test(start_paused = true)]
    async fn listing_pauses_while_its_deadline_allows() {
        let ms = Duration::from_millis;
        for (delay, requests, pauses) in [(10, 6, 5 * 10), (200, 6, 5 * 50), (3_000, 2, 0)] {
            let expected = (requests as usize, ms(delay * requests + pauses));
            assert_eq!(listed(3, vec![Fault::Delay(ms(delay)); 6]).await, expected);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn many_keys_extend_the_deadline_only_after_the_index() {
        let (b, second) = (Scripted::with_replicas(3).await, Duration::from_secs(1));
        fill(&b, KEYS_PER_EXTRA_SECOND as usize * 2).await;
        let delayed = async |verb| {
            b.befalls(verb, [Fault::Delay(second * 2)]);
            list(&b.faulty, &Filter::every(), b.raw.env().now() + second).await.map(|all| all.entries.len() as u64)
        };
        delayed(Verb::Index).await.unwrap_err();
        assert_eq!(delayed(Verb::Copy).await, Ok(KEYS_PER_EXTRA_SECOND * 2));
    }

    #[tokio::test(start_paused = true)]
    async fn listing_after_a_short_or_lost_reply_is_complete() {
        assert_eq!(listed(3, vec![Fault::Split(5)]).await.0, 6);
        assert_eq!(listed(3, vec![Fault::None, Fault::DropRequest]).await.0, 3);
    }

    #[tokio::test(start_paused = true)]
    async fn repeated_listing_loads_the_mirror_in_small_requests_and_then_needs_one() {
        let (b, delay) = (Scripted::with_replicas(3).await, Duration::from_millis(10));
        fill(&b, KEYS * 6).await;
        let listed = async || {
            b.calls.lock().clear();
            let began = b.raw.env().now();
            let listing = list(&b.faulty, &Filter::every(), began + Duration::from_secs(10)).await.unwrap();
            assert_eq!(listing.entries.len(), KEYS * 6);
            (b.calls.lock().len(), b.raw.env().now().since(began))
        };
        listed().await;
        b.befalls(Verb::Drain, [Fault::Delay(delay); 6]);
        assert_eq!(listed().await, (1 + 6, delay * (6 + 5)), "a head, six tails and five pauses");
        assert_eq!(listed().await, (1, Duration::ZERO));
    }

    #[tokio::test(start_paused = true)]
    async fn listing_on_one_replica_needs_no_direct_get() {
        assert_eq!(listed(1, Vec::new()).await.0, 0);
    }
}
