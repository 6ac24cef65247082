//! What a process remembers about a bucket that it opened.
//!
//! - The newest revision it saw of each key. An older reply, for example from a deposed leader, is stale.
//! - The newest revision it saw of any key. Its next write gets a later one.
//! - How often the store went back to an older copy, which makes all earlier revisions worthless.
//! - Its own conditional writes without a result, see [`coordproto::attempt`].
//! - Which listings use a full scan, the bucket's mirror, and how far a large bucket was read.
//! - What seals its values.
//! - Whether its seats are bound.
//!
//! Uses no I/O. Tests: in this file.

use std::collections::HashMap;
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};
use std::sync::OnceLock;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use coordproto::attempt::AttemptId;
use coordproto::jetstream::ages::BucketAges;
use coordproto::key::{Key, KeyFilter};
use foldhash::fast::FixedState;
use parking_lot::Mutex;

use super::FullScanPolicy;
use super::lineage::StreamLineage;
use super::listing::mirror::Mirrors;
use super::listing::names::PagedClasses;
use super::listing::unfinished::UnfinishedCache;
use super::sealing::BucketSealer;
use crate::distance::BrokerDistance;
use crate::env::{Env, Instant};

/// For how many keys revisions are noted. At the limit the older notes go, and a stale reply about their keys is no longer
/// detected.
const NOTED_KEYS_MAX: usize = 1 << 14;

/// How long a note is worth keeping: longer than a deposed leader answers.
pub(super) const NOTE_LIFETIME: Duration = Duration::from_secs(60);

/// The bits of a process's name in an [`AttemptId`].
const WRITER_BITS: u32 = 40;

/// The notes of one opened bucket. All its clones share them.
#[derive(Debug)]
pub struct BucketNotes {
    pub(super) full_scans: FullScanPolicy,
    pub(super) mirrors: Mirrors,
    pub(super) unfinished: Box<UnfinishedCache>,
    pub(super) paged_classes: PagedClasses,
    /// The marker sweep of a large bucket has passed this sequence.
    pub(super) swept_through: AtomicU64,
    pub(super) lineage: Box<Mutex<StreamLineage>>,
    pub(super) sealing: OnceLock<BucketSealer>,
    pub(crate) distance: BrokerDistance,
    /// How many records the bucket had when the leader last described it.
    records: AtomicU64,
    ages: Mutex<SeenAges>,
    /// The newest known revision of each key, by the key's hash.
    revisions: Mutex<HashMap<u64, SeenRevision, FixedState>>,
    opened: Instant,
    /// The newest known revision of any key.
    newest: AtomicU64,
    /// How often the store has gone back to an older copy.
    restarts: AtomicU64,
    /// This process's name in its attempt ids.
    writer: u64,
    attempts: Mutex<OwnAttempts>,
}

/// The durations of a bucket whose seats are bound.
#[derive(Debug, Default)]
struct SeenAges {
    ages: Option<BucketAges>,
    /// The stream's last sequence when they were first seen.
    last_seq: u64,
}

type KeyHasher = BuildHasherDefault<DefaultHasher>;

/// A key's newest known revision, and when it was seen.
///
/// The time is packed, because an [`Instant`] would double the size. A busy node has [`NOTED_KEYS_MAX`] of these in each of
/// several buckets.
#[derive(Clone, Copy, Debug)]
struct SeenRevision {
    revision: u64,
    /// The time since the bucket was opened.
    seconds: u32,
    millis: u16,
    /// Whether this process purged it.
    erased: bool,
}

impl SeenRevision {
    /// `now` is the time since the bucket was opened.
    fn age(self, now: Duration) -> Duration {
        now.saturating_sub(Duration::from_millis(u64::from(self.seconds) * 1000 + u64::from(self.millis)))
    }
}

#[derive(Debug, Default)]
struct OwnAttempts {
    /// The number of the latest attempt.
    last: u64,
    /// The numbers of the attempts without a result.
    pending: Vec<u64>,
}

impl BucketNotes {
    /// Empty notes, with a new process id for this bucket.
    pub fn new(env: &Env) -> BucketNotes {
        // Two processes with the same seed draw the same number, so the time of their start tells them apart.
        let drawn = env.random() ^ hash(&env.wall().as_nanosecond());
        BucketNotes {
            full_scans: FullScanPolicy::default(),
            mirrors: Mirrors::default(),
            unfinished: Box::default(),
            paged_classes: PagedClasses::default(),
            swept_through: AtomicU64::new(0),
            lineage: Box::default(),
            sealing: OnceLock::new(),
            distance: BrokerDistance::default(),
            records: AtomicU64::new(0),
            ages: Mutex::default(),
            revisions: Mutex::default(),
            opened: env.now(),
            newest: AtomicU64::new(0),
            restarts: AtomicU64::new(0),
            writer: drawn >> (u64::BITS - WRITER_BITS),
            attempts: Mutex::default(),
        }
    }

    /// Records that the store has gone back to an older copy this many times.
    pub(crate) fn set_restarts(&self, restarts: u64) {
        if self.restarts.swap(restarts, Ordering::AcqRel) != restarts {
            self.newest.store(0, Ordering::Release);
            self.swept_through.store(0, Ordering::Relaxed);
            self.revisions.lock().clear();
            self.ages.lock().last_seq = 0;
        }
    }

    /// How often the store has gone back to an older copy.
    pub fn restarts(&self) -> u64 {
        self.restarts.load(Ordering::Acquire)
    }

    /// When the bucket was created, as of the last [`stream_state`](super::Bucket::stream_state). `None` in memory.
    pub fn created(&self) -> Option<jiff::Timestamp> {
        self.lineage.lock().created
    }

    /// Whether a write has shown that acknowledged records are gone. This is false again once a
    /// [`stream_state`](super::Bucket::stream_state) finds a new bucket, or another leader that has reached the earlier sequence.
    pub fn has_lost_records(&self) -> bool {
        self.lineage.lock().loss.is_some()
    }

    /// Records how many records the bucket has.
    pub(crate) fn set_records(&self, records: u64) {
        self.records.store(records, Ordering::Relaxed);
    }

    /// Records what a description of the stream says about bound seats. A lower age without a later write may be stale.
    pub(crate) fn set_ages(&self, ages: Option<BucketAges>, last_seq: u64) {
        let mut known = self.ages.lock();
        let seat_ttl = |ages: Option<BucketAges>| ages.map(|ages| ages.seat_ttl);
        let is_raised = seat_ttl(ages) > seat_ttl(known.ages);
        let is_later_change = ages != known.ages && last_seq > known.last_seq;
        if is_raised || is_later_change {
            *known = SeenAges { ages, last_seq };
        }
    }

    /// The two durations of a bucket whose seats are bound, as of when the leader last described it.
    pub(crate) fn ages(&self) -> Option<BucketAges> {
        self.ages.lock().ages
    }

    /// How many records the bucket had when the leader last described it.
    pub(super) fn records(&self) -> u64 {
        self.records.load(Ordering::Relaxed)
    }

    /// Frees the mirror, unless another filter uses it. No listing of `filter` will read it soon.
    pub(crate) fn release_mirror(&self, filter: &KeyFilter) {
        self.mirrors.forget(filter);
    }

    /// Records that a key has reached a revision.
    pub(super) fn saw(&self, key: &Key, revision: u64, at: Instant) {
        self.newest.fetch_max(revision, Ordering::AcqRel);
        let at = at.since(self.opened);
        let mut revisions = self.revisions.lock();
        if revisions.len() >= NOTED_KEYS_MAX {
            revisions.retain(|_, noted| noted.age(at) < NOTE_LIFETIME);
            if revisions.len() >= NOTED_KEYS_MAX {
                revisions.clear();
            }
        }
        let new =
            SeenRevision { revision, seconds: at.as_secs() as u32, millis: at.subsec_millis() as u16, erased: false };
        let noted = revisions.entry(hash(key)).or_insert(new);
        if noted.revision <= revision {
            *noted = new;
        }
    }

    /// The newest revision recorded for any key, 0 for none.
    pub(crate) fn newest(&self) -> u64 {
        self.newest.load(Ordering::Acquire)
    }

    /// The newest revision recorded for a key, 0 for none.
    pub(crate) fn revision(&self, key: &Key) -> u64 {
        self.noted(key).map_or(0, |noted| noted.revision)
    }

    /// Whether the key's revision was last seen so long ago that every leader without it has stepped down.
    pub(super) fn is_old(&self, key: &Key, now: Instant) -> bool {
        self.noted(key).is_some_and(|noted| noted.age(now.since(self.opened)) >= NOTE_LIFETIME)
    }

    /// Forgets a revision that the store has lost. A later one stays.
    pub(super) fn forget(&self, key: &Key, lost: u64) {
        let mut revisions = self.revisions.lock();
        if revisions.get(&hash(key)).is_some_and(|noted| noted.revision == lost) {
            revisions.remove(&hash(key));
        }
    }

    /// Whether a record that was seen may be gone: it has expired since, or this process purged it.
    pub(super) fn may_be_gone(&self, key: &Key, age: Option<Duration>, now: Instant) -> bool {
        let Some(noted) = self.noted(key) else { return true };
        noted.erased || age.is_some_and(|age| noted.age(now.since(self.opened)) >= age)
    }

    /// Records that a key has no record any more. An older revision of it is still stale.
    pub(super) fn erased(&self, key: &Key) {
        if let Some(noted) = self.revisions.lock().get_mut(&hash(key)) {
            noted.erased = true;
        }
    }

    fn noted(&self, key: &Key) -> Option<SeenRevision> {
        self.revisions.lock().get(&hash(key)).copied()
    }

    /// Begins a conditional write.
    pub(super) fn begin_attempt(&self) -> PendingAttempt<'_> {
        let mut attempts = self.attempts.lock();
        attempts.last += 1;
        let number = attempts.last;
        attempts.pending.push(number);
        PendingAttempt { notes: self, id: AttemptId { writer: self.writer, number } }
    }

    /// Whether this process made the attempt and has its result.
    pub(super) fn is_settled(&self, attempt: AttemptId) -> bool {
        attempt.writer == self.writer && !self.attempts.lock().pending.contains(&attempt.number)
    }
}

/// A conditional write without a result yet. Dropping it marks the attempt as settled.
pub(super) struct PendingAttempt<'a> {
    notes: &'a BucketNotes,
    pub(super) id: AttemptId,
}

impl Drop for PendingAttempt<'_> {
    fn drop(&mut self) {
        let mut attempts = self.notes.attempts.lock();
        if let Some(at) = attempts.pending.iter().position(|number| *number == self.id.number) {
            attempts.pending.swap_remove(at);
        }
    }
}

fn hash(of: &impl std::hash::Hash) -> u64 {
    KeyHasher::default().hash_one(of)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lower_age_counts_only_after_a_later_write() {
        let notes = BucketNotes::new(&Env::seeded(1));
        let raised = BucketAges::new(NOTE_LIFETIME, NOTE_LIFETIME * 4);
        for (ages, last_seq, known) in [(raised, 7, raised), (None, 7, raised), (raised, 9, raised), (None, 9, None)] {
            notes.set_ages(ages, last_seq);
            assert_eq!(notes.ages(), known);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn newest_revision_of_a_key_is_noted() {
        let env = Env::seeded(1);
        let notes = BucketNotes::new(&env);
        let keys = ["a", "b"].map(|key| Key::parse(key).unwrap());
        let [a, b] = &keys;
        assert_eq!(notes.revision(a), 0);
        env.sleep(Duration::from_millis(86_400_999)).await;
        for revision in [7, 3, 9] {
            notes.saw(a, revision, env.now());
        }
        assert_eq!((notes.revision(a), notes.revision(b)), (9, 0));
        let age = Duration::from_secs(45);
        assert!(!notes.may_be_gone(a, Some(age), env.now()) && !notes.may_be_gone(a, None, env.now() + age));
        assert!(notes.may_be_gone(a, Some(age), env.now() + age) && notes.may_be_gone(b, None, env.now()));
        assert!(!notes.may_be_gone(a, Some(age + Duration::from_millis(1)), env.now() + age));
        notes.erased(b);
        notes.erased(a);
        assert!(notes.may_be_gone(a, None, env.now()));
        assert_eq!(notes.revision(a), 9, "an older revision is stale all the same");
        notes.saw(a, 10, env.now());
        assert!(!notes.may_be_gone(a, None, env.now()));
    }

    #[tokio::test(start_paused = true)]
    async fn revisions_of_many_keys_are_noted_and_old_ones_go_first() {
        let env = Env::seeded(1);
        let notes = BucketNotes::new(&env);
        let see = |range: std::ops::Range<usize>| {
            for n in range {
                notes.saw(&Key::parse(&format!("k{n}")).unwrap(), n as u64 + 1, env.now());
            }
        };
        let noted = |n: usize| notes.revision(&Key::parse(&format!("k{n}")).unwrap()) == n as u64 + 1;
        see(0..NOTED_KEYS_MAX / 2);
        assert!((0..NOTED_KEYS_MAX / 2).all(noted));
        env.sleep(NOTE_LIFETIME).await;
        see(NOTED_KEYS_MAX / 2..NOTED_KEYS_MAX + 1);
        assert!((NOTED_KEYS_MAX / 2..NOTED_KEYS_MAX + 1).all(noted) && !noted(0));
    }

    #[tokio::test(start_paused = true)]
    async fn notes_below_the_limit_stay_at_any_age() {
        let env = Env::seeded(1);
        let notes = BucketNotes::new(&env);
        let key = |nth: usize| Key::parse(&format!("k{nth}")).unwrap();
        for nth in 0..NOTED_KEYS_MAX {
            notes.saw(&key(nth), 1, env.now() + NOTE_LIFETIME * nth as u32);
        }
        assert_eq!(notes.revision(&key(0)), 1);
    }

    #[test]
    fn attempt_is_settled_once_it_is_over_and_never_another_process() {
        let env = Env::seeded(1);
        let notes = BucketNotes::new(&env);
        let other = BucketNotes::new(&env);
        let first = notes.begin_attempt();
        let second = notes.begin_attempt();
        assert_ne!(first.id, second.id);
        let id = first.id;
        assert!(!notes.is_settled(id));
        drop(first);
        assert!(notes.is_settled(id) && !notes.is_settled(second.id) && !other.is_settled(id));
    }
}
