//! Reads a key's newest version, and rejects replies that are older than what this process knows.
//!
//! Uses the revisions in the bucket's [`BucketNotes`](super::BucketNotes). Tests: in this file, and those of `settle.rs`.

use coordproto::answer::{Cause, Unknown};
use coordproto::attempt::AttemptTrail;
use coordproto::key::{Key, KeyFilter};

use super::{Bucket, NewestVersion, back_off};
use crate::env::Instant;
use crate::failover;

/// How often a read asks the leader again for a record that only other replicas have.
const LEADER_REREADS_MAX: u32 = 3;

/// The key's newest version from the leader, or `None` if it has none.
///
/// A deposed leader still answers, with an old version or with none. So this reads again while the reply is older than revision
/// `known`, or than one that this process has seen. If the key is known to have had a record, replicas must confirm its absence.
///
/// The store may also have lost the version that this process has seen, and no write shows that once others have used its
/// revision again. So if it was seen long ago, a quorum decides about an older reply.
pub(super) async fn read_newest<B: Bucket>(
    bucket: &B,
    key: &Key,
    mut known: u64,
    by: Instant,
) -> Result<Option<NewestVersion>, Unknown> {
    let env = bucket.env();
    let notes = bucket.notes();
    let mut restarts = notes.restarts();
    for waits in 0.. {
        let still_known = if bucket.may_be_lost(known) { 0 } else { known };
        let seen = notes.revision(key);
        let at_least = still_known.max(seen);
        let is_seen_long_ago = seen > still_known && notes.is_old(key, env.now());
        let last = bucket.last(key, if is_seen_long_ago { still_known } else { at_least }, by).await;
        // If the store went back to an older copy meanwhile, `at_least` no longer applies, and may have caused the error.
        let restarts_now = bucket.notes().restarts();
        let went_back = restarts_now != restarts;
        restarts = restarts_now;
        if last.is_err() && went_back {
            continue;
        }
        if last.as_ref().is_err_and(|unknown| failover::should_retry(env, unknown) && env.now() < by) {
            back_off(env, waits, 0).await;
            continue;
        }
        match last? {
            Some(last) if last.version.revision >= at_least => {
                notes.saw(key, last.version.revision, env.now());
                return Ok(Some(last));
            }
            Some(last) if env.now() >= by => {
                let cause = Cause::Stale { answered: last.version.revision, known: at_least };
                return Err(Unknown::settled("read", key.as_str(), cause));
            }
            Some(_) if is_seen_long_ago => {
                let current = Box::pin(revision_by_quorum(bucket, key, by)).await?.unwrap_or(0);
                if current < seen {
                    notes.forget(key, seen);
                }
                known = still_known.max(current);
            }
            Some(_) => {}
            None if at_least == 0 => return Ok(None),
            None if notes.revision(key) >= at_least && notes.may_be_gone(key, bucket.age(), env.now()) => {
                return Ok(None);
            }
            None => {
                // A leader deposed before the record was written also reports no record.
                let on_replicas = bucket.since(&KeyFilter::only(key), std::slice::from_ref(key), at_least, by).await;
                if on_replicas.is_err() && bucket.notes().restarts() != restarts {
                    continue;
                }
                let on_replicas = on_replicas?;
                let Some((_, version)) = on_replicas.into_iter().next() else {
                    notes.erased(key);
                    return Ok(None);
                };
                // Only a leader's reply names the writer, so ask again. If no leader has the record, do without the writer.
                if waits >= LEADER_REREADS_MAX {
                    let trail = AttemptTrail::unknown(version.revision);
                    return Ok(Some(NewestVersion { version, trail }));
                }
                known = known.max(version.revision);
            }
        }
        back_off(env, waits, 0).await;
    }
    unreachable!("it waits until there is an answer")
}

/// As [`read_newest`], after a write that a quorum has acknowledged.
pub(super) async fn read_newest_by_quorum<B: Bucket>(
    bucket: &B,
    key: &Key,
    by: Instant,
) -> Result<Option<NewestVersion>, Unknown> {
    match revision_by_quorum(bucket, key, by).await? {
        // Only the leader's reply names the writer.
        Some(revision) => read_newest(bucket, key, revision, by).await,
        None => Ok(None),
    }
}

/// The key's revision on a replica that has a new barrier. `None` if it has no version.
async fn revision_by_quorum<B: Bucket>(bucket: &B, key: &Key, by: Instant) -> Result<Option<u64>, Unknown> {
    let barrier = bucket.barrier(by).await?;
    let on_replicas = bucket.since(&KeyFilter::only(key), std::slice::from_ref(key), barrier.revision, by).await?;
    Ok(on_replicas.into_iter().find(|(found, _)| found == key).map(|(_, version)| version.revision))
}

#[cfg(test)]
mod tests {
    use super::super::WriteContent;
    use super::super::faulty::{BucketVerb, Fault};
    use super::super::notes::NOTE_LIFETIME;
    use super::super::scripted::ScriptedBucket;
    use super::*;

    fn value(text: &'static str) -> WriteContent {
        WriteContent::Value(text.into())
    }

    #[tokio::test(start_paused = true)]
    async fn read_is_never_older_than_one_before() {
        let b = ScriptedBucket::new().await;
        for text in ["0", "1", "2"] {
            b.put(value(text)).await;
            b.faulty.get(&b.key).await.unwrap();
        }
        for fault in [Fault::Stale, Fault::Before] {
            b.inject(BucketVerb::Read, [fault]);
            let found = b.faulty.get(&b.key).await.unwrap().expect("it stands there");
            assert_eq!(found.value.as_deref(), Some(&b"2"[..]), "{fault:?}");

            b.raw.env().sleep(NOTE_LIFETIME).await;
            b.inject(BucketVerb::Read, [fault, fault]);
            let found = b.faulty.get(&b.key).await.unwrap().expect("it stands there");
            assert_eq!(found.value.as_deref(), Some(&b"2"[..]), "{fault:?} after a long time");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn key_is_read_again_after_an_unnoticed_loss_of_its_last_write() {
        let b = ScriptedBucket::new().await;
        let env = b.raw.env();
        let kept = b.put(value("0")).await;
        b.faulty.notes().saw(&b.key, kept + 1, env.now());
        // Another writer uses the lost revision again.
        b.raw.barrier(b.raw.deadline()).await.unwrap();
        assert!(matches!(b.faulty.get(&b.key).await.unwrap_err().cause, Cause::Stale { .. }));

        env.sleep(NOTE_LIFETIME).await;
        assert_eq!(b.faulty.get(&b.key).await.unwrap().unwrap().revision, kept);
    }
}
