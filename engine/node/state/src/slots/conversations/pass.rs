//! Reseals, erases or deletes the selected records of buckets, until a time. A job remembers where its last pass stopped.
//!
//! Uses [`engine::store::bulk`]. Tests: in this file, and `engine/tests/engine/finished.rs`.

use std::collections::HashMap;
use std::panic::AssertUnwindSafe;
use std::time::Duration;

use bytes::Bytes;
use coordproto::answer::{Cause, Error, Unknown};
use coordproto::key::{Key, KeyFilter};
use coordproto::listing::{KeyVersion, PageCursor, StreamOrigin};
use engine::env::Instant;
use engine::slots::table::{ChangeAnswer, Row};
use engine::store::listing::LIST_TIMEOUT;
use engine::store::replace::{purge_revision, replace};
use engine::store::{Bucket, WriteContent, bulk, sealing};
use futures_util::future::join_all;
use nodeproto::record::conversation::ConversationKey;
use parking_lot::Mutex;

use super::Revised;
use crate::slots::outcomes;

/// How many records are read or written at once. Each may have 1 MiB.
const READ_AT_ONCE: usize = 32;

/// A larger bucket is read in pages, because each pass over an index reads the work of the earlier ones again.
const INDEXED_MAX: u64 = 256;

/// After a longer pause a job begins again. A load balancer may send its calls to a hundred other nodes first.
const PAUSE_MAX: Duration = Duration::from_secs(3600);

/// What a pass does with the records that it selects.
#[derive(Clone, Copy)]
pub(super) enum Action<'a> {
    Reseal,
    Delete,
    EraseOutcomes(&'a ConversationKey),
}

/// The unfinished jobs by name, each with the end of its last pass.
#[derive(Default)]
pub(super) struct Jobs(AssertUnwindSafe<Mutex<HashMap<String, (Instant, Progress)>>>);

impl Jobs {
    fn take(&self, job: &str, now: Instant) -> Option<Progress> {
        let mut jobs = self.0.lock();
        jobs.retain(|_, (paused, _)| now.since(*paused) < PAUSE_MAX);
        jobs.remove(job).map(|(_, progress)| progress)
    }
}

#[derive(Default)]
struct Progress {
    changed: usize,
    /// One for each bucket.
    places: Vec<Place>,
}

/// Every record up to the cursor is done. A later write has a higher sequence, so the job still reads it.
#[derive(Default)]
struct Place {
    origin: StreamOrigin,
    cursor: PageCursor,
    /// The records up to the cursor that do not open.
    unopened: Vec<Unknown>,
}

pub(super) struct Pass<'a, F> {
    pub(super) selected: F,
    pub(super) action: Action<'a>,
    pub(super) until: Instant,
    pub(super) job: Option<&'a str>,
}

impl<F: Fn(Option<&[u8]>) -> bool> Pass<'_, F> {
    pub(super) async fn run<B: Bucket>(&self, buckets: &[&B], jobs: &Jobs) -> Result<Revised, Error> {
        let env = buckets[0].env();
        let mut progress = self.job.and_then(|job| jobs.take(job, env.now())).unwrap_or_default();
        let mut revised = Revised { changed_earlier: progress.changed, ..Revised::default() };
        progress.places.resize_with(buckets.len(), Place::default);
        let mut finished = Ok(true);
        for (&bucket, place) in buckets.iter().zip(&mut progress.places) {
            finished = match bucket.head(bucket.deadline()).await {
                Ok(Some(head)) if head.stream.records > INDEXED_MAX => {
                    if !head.origin.has_stream_of(&place.origin) {
                        *place = Place { origin: head.origin, ..Place::default() };
                    }
                    self.by_pages(bucket, place, &mut revised).await
                }
                Ok(_) => self.by_index(bucket, &mut revised).await,
                Err(unknown) => Err(unknown.into()),
            };
            if let Err(Error::Unknown(Unknown { cause: Cause::Garbage(_), .. })) = finished {
                // An earlier page may have lacked records.
                *place = Place::default();
            }
            if finished != Ok(true) {
                revised.more = true;
                break;
            }
        }
        if let Some(job) = self.job.filter(|_| revised.more) {
            progress.changed += revised.changed;
            jobs.0.lock().insert(job.to_owned(), (env.now(), progress));
        }
        finished.map(|_| revised)
    }

    /// Returns whether it reached the bucket's end.
    async fn by_index(&self, bucket: &impl Bucket, revised: &mut Revised) -> Result<bool, Error> {
        let every = KeyFilter::every();
        let by = || bucket.env().now() + LIST_TIMEOUT;
        let index = bucket.index(&every, by()).await?;
        let keys = Vec::from_iter(index.keys().filter(|key| *key != Key::barrier()));
        for keys in keys.chunks(READ_AT_ONCE) {
            let records = bucket.since(&every, keys, index.last_seq, by()).await?;
            if !self.revise(bucket, records, revised).await? {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// Returns whether it reached the bucket's end.
    async fn by_pages(&self, bucket: &impl Bucket, place: &mut Place, revised: &mut Revised) -> Result<bool, Error> {
        revised.unopened.extend_from_slice(&place.unopened);
        loop {
            let changed = revised.changed;
            let unopened = revised.unopened.len();
            let (records, next) = bulk::page(bucket, place.cursor.clone()).await?;
            if !self.revise(bucket, records, revised).await? {
                return Ok(false);
            }
            let Some(mut cursor) = next else { return Ok(true) };
            // A changed record is read again or is gone. Counting it would hide a replica that lacks others.
            cursor.read = cursor.read.saturating_sub((revised.changed - changed) as u64);
            place.cursor = cursor;
            place.unopened.extend_from_slice(&revised.unopened[unopened..]);
            if self.job.is_some() && bucket.env().now() >= self.until {
                return Ok(false);
            }
        }
    }

    /// Returns whether the time was enough for all of these records.
    async fn revise(
        &self,
        bucket: &impl Bucket,
        records: Vec<(Key, KeyVersion)>,
        revised: &mut Revised,
    ) -> Result<bool, Error> {
        let live = records.into_iter().filter_map(|(key, version)| Some((key, Row::live(Some(version))?)));
        let mut rows =
            Vec::from_iter(live.filter(|(_, row)| (self.selected)(sealing::split(&row.record).1))).into_iter();
        while rows.len() > 0 {
            // Every pass changes a record or moves the cursor, so that repeated passes end.
            let is_late = bucket.env().now() >= self.until;
            if is_late && revised.changed > 0 {
                return Ok(false);
            }
            let next = rows.by_ref().take(if is_late { 1 } else { READ_AT_ONCE });
            let writes = Vec::from_iter(next.map(|(key, row)| revise_one(bucket, self.action, key, row)));
            for one in join_all(writes).await {
                let Revised { changed, more, unopened, .. } = one?;
                revised.changed += changed;
                revised.more |= more;
                revised.unopened.extend(unopened);
            }
        }
        Ok(true)
    }
}

async fn revise_one(bucket: &impl Bucket, action: Action<'_>, key: Key, row: Row<Bytes>) -> Result<Revised, Error> {
    let mut revised = Revised::default();
    if matches!(action, Action::Delete) {
        revised.changed = usize::from(purge_revision(bucket, &key, row.revision).await?);
        return Ok(revised);
    }
    match sealing::open(bucket, &key, &row.record) {
        Ok(record) => {
            let value = match action {
                Action::EraseOutcomes(conversation) => outcomes::erased(bucket, &key, &record, conversation)?,
                Action::Reseal | Action::Delete => Some(sealing::seal(bucket, &key, record)?),
            };
            let Some(value) = value.map(WriteContent::Value) else { return Ok(revised) };
            match replace(bucket, &key, value, row.revision).await? {
                ChangeAnswer::Applied(_) => revised.changed = 1,
                // The seat's holder wrote it, and the next pass looks at that value.
                ChangeAnswer::Conflict(_) => revised.more = true,
                ChangeAnswer::Absent => {}
            }
        }
        Err(cause) => revised.unopened.push(Unknown::settled("reseal", key.as_str(), cause)),
    }
    Ok(revised)
}

#[cfg(test)]
mod tests {
    use coordproto::listing::KEYS_MAX;
    use engine::env::Env;
    use engine::slots::BucketSettings;
    use engine::store::Store;
    use engine::store::faulty::{BucketVerb, Fault, FaultyStore};
    use engine::store::memory::MemoryStore;
    use engine::store::remove::overwrite;

    use super::*;
    use crate::slots::conversations::Conversations;

    #[tokio::test(start_paused = true)]
    async fn pass_on_a_replica_that_lacks_records_is_unknown_and_the_next_begins_again() {
        let (env, mut first_page) = (Env::seeded(1), Some(Fault::Split(900)));
        let store = FaultyStore::new(MemoryStore::new(env.clone()), env.clone(), move |call| {
            first_page.take_if(|_| call.verb == BucketVerb::FullScan).unwrap_or(Fault::None)
        });
        let settings = BucketSettings {
            prefix: "t".into(),
            replicas: 1,
            retention: coordproto::slot::RetentionSettings::default(),
        };
        let all = Conversations::open(&store, &settings).await.unwrap();
        for nth in 0..1500 {
            overwrite(&all.histories.bucket, &Key::parse(&nth.to_string()).unwrap(), "\0lost".into()).await.unwrap();
        }
        let pass = async || all.for_job("a").delete_sealed(|_| true, env.now() + LIST_TIMEOUT).await;
        let error = pass().await.unwrap_err();
        assert!(error.to_string().contains("a replica with"), "{error}");
        let revised = pass().await.unwrap();
        assert_eq!((revised.changed_earlier + revised.changed, revised.more), (1500, false));
    }

    #[tokio::test(start_paused = true)]
    async fn job_continues_after_a_page_that_timed_out() {
        let (env, mut pages) = (Env::seeded(1), 0);
        let store = FaultyStore::new(MemoryStore::new(env.clone()), env.clone(), move |call| {
            pages += usize::from(call.verb == BucketVerb::FullScan);
            if call.verb == BucketVerb::FullScan && pages == 4 { Fault::DropRequest } else { Fault::None }
        });
        let all = histories(&store).await;
        let pass = async |time: Duration| all.for_job("a").delete_sealed(|_| true, env.now() + time).await;
        pass(LIST_TIMEOUT).await.unwrap_err();
        assert_eq!(pass(Duration::ZERO).await, Ok(Revised { changed_earlier: 2, ..Revised::default() }));
    }

    /// 3,500 histories. Two of the first page have a lost key.
    async fn histories<S: Store>(store: &S) -> Conversations<S> {
        let settings = BucketSettings {
            prefix: "t".into(),
            replicas: 1,
            retention: coordproto::slot::RetentionSettings::default(),
        };
        let all = Conversations::open(store, &settings).await.unwrap();
        for nth in 0..3500 {
            let value = if [7, 9].contains(&nth) { "\0lost" } else { "{}" };
            overwrite(&all.histories.bucket, &Key::parse(&nth.to_string()).unwrap(), value.into()).await.unwrap();
        }
        all
    }

    #[tokio::test(start_paused = true)]
    async fn late_passes_of_a_job_read_one_page_each_and_find_later_writes() {
        let env = Env::seeded(1);
        let all = histories(&MemoryStore::new(env.clone())).await;
        let pass = async || {
            let revised = all.for_job("a").delete_sealed(|_| true, env.now()).await.unwrap();
            (revised.changed_earlier, revised.changed, revised.more)
        };
        assert_eq!([pass().await, pass().await, pass().await], [(0, 1, true), (1, 1, true), (2, 0, true)]);
        for bucket in [&all.inbox, &all.histories] {
            overwrite(&bucket.bucket, &Key::parse("0").unwrap(), "\0lost".into()).await.unwrap();
        }
        assert_eq!([pass().await, pass().await], [(2, 1, true), (3, 1, false)]);
    }

    #[tokio::test(start_paused = true)]
    async fn job_keeps_its_unopened_records_and_begins_again_after_a_long_pause() {
        let env = Env::seeded(1);
        let all = histories(&MemoryStore::new(env.clone())).await;
        let has_more = async |job: &str| {
            let revised = all.for_job(job).reseal_histories(|envelope| envelope.is_some(), env.now()).await.unwrap();
            assert_eq!(revised.unopened.len(), 2);
            revised.more
        };
        assert!(has_more("a").await);
        env.sleep(PAUSE_MAX).await;
        for more in [true, true, true, false] {
            assert_eq!([has_more("a").await, has_more("b").await], [more; 2]);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn pass_reads_more_records_than_an_index_names() {
        let env = Env::seeded(1);
        let settings = BucketSettings {
            prefix: "t".into(),
            replicas: 1,
            retention: coordproto::slot::RetentionSettings::default(),
        };
        let all = Conversations::open(&MemoryStore::new(env.clone()), &settings).await.unwrap();
        for nth in 0..=KEYS_MAX {
            let value = if nth % KEYS_MAX == 0 { "\0lost" } else { "{}" };
            overwrite(&all.histories.bucket, &Key::parse(&nth.to_string()).unwrap(), value.into()).await.unwrap();
        }
        assert_eq!(
            all.delete_sealed(|_| true, env.now() + LIST_TIMEOUT).await,
            Ok(Revised { changed: 2, ..Revised::default() })
        );
    }
}
