//! Counts the deliveries and the dead letters of all seats, at a cost that does not grow with the queues.
//!
//! The leader's index counts a short class. Any replica counts a long one, in one request. `docs/internals/node.md` has
//! the reasons. Tests: in this file.

use std::collections::BTreeMap;
use std::time::Duration;

use coordproto::answer::{Cause, Unknown};
use coordproto::key::{Key, KeyFilter};
use coordproto::listing::{KeyIndex, StreamState};
use coordproto::record::keyed::KeyedRecord;
use engine::env::Instant;
use engine::store::listing::LIST_TIMEOUT;
use engine::store::{Bucket, Store, operation};
use jiff::Timestamp;
use nodeproto::record::delivery::{DeadLetter, Waiting, seat_of};

use super::Inbox;

/// The most keys of a short class.
const SHORT: u64 = 1000;

/// Up to this many deliveries are read with their values, which saves a scan.
const FEW: usize = 8;

/// The most pages that one search of a long queue reads, and the most records of a page. The next search goes on from there.
const PAGES: usize = 16;
const PAGE: usize = 1000;

/// How many deliveries wait for all seats. Keep it for the next count, which then costs less.
#[derive(Debug, Default)]
pub struct Census {
    waiting: Class,
    /// Up to this revision, a long queue has only deliveries of the seats in `skipped`.
    through: u64,
    /// The first skipped revision of each seat.
    skipped: BTreeMap<String, u64>,
}

/// How many dead letters all seats have. Keep it for the next count, which then costs less.
#[derive(Debug, Default)]
pub struct DeadCensus {
    dead: Class,
    /// The number of keys at the last scan, the stream's sequence before it, and the dead letters that it found.
    scanned: Option<(u64, u64, u64)>,
}

/// The last count of a class.
#[derive(Debug, Default)]
struct Class {
    is_short: bool,
    stream: Option<StreamState>,
    /// Only a short class has one.
    index: Option<KeyIndex>,
}

impl<S: Store> Inbox<S> {
    /// How many deliveries wait. Above 1,000 the number comes from any replica, which may be stale.
    ///
    /// # Errors
    /// Unknown.
    pub async fn count_waiting(&self, census: &mut Census) -> Result<u64, Unknown> {
        operation::list(&self.slot, async {
            let filter = Waiting::filter();
            let by = self.bucket.deadline();
            let counted = self.count_keys(&filter, &mut census.waiting, by).await;
            counted.map(|(keys, _)| keys).map_err(|unknown| unknown.during("count", filter.as_str()))
        })
        .await
    }

    /// How long the oldest delivery had waited at the last [count](Inbox::count_waiting), on the broker's clock. It ignores the
    /// seats that are `left_out`. `None` if no other seat has a delivery.
    ///
    /// # Errors
    /// Unknown, also after a count that failed, and while it passes many deliveries of seats that are left out.
    pub async fn longest_wait(
        &self,
        census: &mut Census,
        left_out: impl Fn(&str) -> bool,
    ) -> Result<Option<Duration>, Unknown> {
        operation::list(&self.slot, async {
            let filter = Waiting::filter();
            let by = self.bucket.env().now() + LIST_TIMEOUT;
            let told = |unknown: Unknown| unknown.during("oldest", filter.as_str());
            let stream =
                census.waiting.stream.ok_or_else(|| Unknown::settled("oldest", filter.as_str(), Cause::Timeout))?;
            let oldest = match &census.waiting.index {
                Some(index) => self.oldest_of_short(&filter, index, left_out, by).await,
                None => self.oldest_of_long(&filter, census, left_out, by).await,
            };
            let age = |written| Duration::try_from(stream.clock.duration_since(written)).unwrap_or_default();
            Ok(oldest.map_err(told)?.map(age))
        })
        .await
    }

    /// How many dead letters there are. It scans their keys only after a change, to tell them from removal markers.
    ///
    /// # Errors
    /// Unknown.
    pub async fn count_dead(&self, census: &mut DeadCensus) -> Result<u64, Unknown> {
        operation::list(&self.slot, async {
            let filter = DeadLetter::filter();
            let by = self.bucket.env().now() + LIST_TIMEOUT;
            let count = async {
                let (keys, stream) = self.count_keys(&filter, &mut census.dead, by).await?;
                if keys == 0 {
                    return Ok(0);
                }
                // A write has a later sequence, and a purge alone changes the number of keys.
                if let Some((_, seq, letters)) =
                    census.scanned.filter(|(had, seq, _)| *had == keys && *seq <= stream.last_seq)
                    && (seq == stream.last_seq || self.bucket.tail(&filter, seq, 1, by).await?.entries.is_empty())
                {
                    return Ok(letters);
                }
                let letters = match &census.dead.index {
                    Some(index) => self.live(&filter, Some(index), by).await?.len(),
                    None => self.live(&filter, self.index_if_short(&filter, by).await?.as_ref(), by).await?.len(),
                };
                census.scanned = Some((keys, stream.last_seq, letters as u64));
                Ok(letters as u64)
            };
            count.await.map_err(|unknown: Unknown| unknown.during("count", filter.as_str()))
        })
        .await
    }

    /// The number of keys of a class, removal markers included.
    async fn count_keys(
        &self,
        filter: &KeyFilter,
        class: &mut Class,
        by: Instant,
    ) -> Result<(u64, StreamState), Unknown> {
        // After a failure the class counts as long. Its size may be the cause.
        if !std::mem::take(class).is_short {
            let first = self.bucket.tail(filter, 0, 1, by).await?;
            let keys = first.entries.len() as u64 + first.others + first.pending;
            if keys > SHORT {
                return Ok((keys, *class.stream.insert(self.bucket.stream_state(by).await?)));
            }
        }
        let index = self.bucket.index(filter, by).await?;
        let keys = index.len() as u64;
        let stream = index.stream();
        *class = Class { is_short: keys <= SHORT, stream: Some(stream), index: (keys <= SHORT).then_some(index) };
        Ok((keys, stream))
    }

    async fn oldest_of_short(
        &self,
        filter: &KeyFilter,
        index: &KeyIndex,
        left_out: impl Fn(&str) -> bool,
        by: Instant,
    ) -> Result<Option<Timestamp>, Unknown> {
        let counts = |key: &Key| seat_of(key).is_some_and(|seat| !left_out(&seat));
        let keys: Vec<Key> = index.keys().filter(counts).collect();
        let found = match keys.len() {
            0 => Vec::new(),
            1..=FEW => self.bucket.since(filter, &keys, index.last_seq, by).await?,
            _ => self.live(filter, Some(index), by).await?,
        };
        let waiting = found.iter().filter(|(key, version)| version.value.is_some() && counts(key));
        Ok(waiting.map(|(_, version)| version.written).min())
    }

    /// Reads from the oldest delivery on. A delivery is never rewritten, so a replica with one has had all earlier ones.
    async fn oldest_of_long(
        &self,
        filter: &KeyFilter,
        census: &mut Census,
        left_out: impl Fn(&str) -> bool,
        by: Instant,
    ) -> Result<Option<Timestamp>, Unknown> {
        let Census { waiting, through, skipped } = census;
        if waiting.stream.is_some_and(|stream| stream.last_seq < *through) {
            // The store may have gone back to an older copy.
            *through = 0;
        }
        for (_, first) in skipped.iter().filter(|(seat, _)| !left_out(seat)) {
            *through = (*through).min(first.saturating_sub(1));
        }
        skipped.retain(|_, first| *first <= *through);
        let mut after = *through;
        let mut most = 1;
        'pages: for _ in 0..PAGES {
            let page = self.bucket.tail(filter, after, most, by).await?;
            for (key, version) in page.entries {
                let is_next = std::mem::replace(&mut after, version.revision) == *through;
                let Some(seat) = seat_of(&key).filter(|_| version.value.is_some()) else { continue };
                if !left_out(&seat) {
                    // A stale replica still has deliveries that were handled.
                    if self.bucket.revision(&key, by).await? == version.revision {
                        return Ok(Some(version.written));
                    }
                    continue 'pages;
                } else if is_next {
                    *through = version.revision;
                    skipped.entry(seat).or_insert(version.revision);
                }
            }
            if page.pending == 0 {
                return Ok(None);
            }
            most = PAGE.min(most * 4);
        }
        Err(Unknown::settled("oldest", filter.as_str(), Cause::Timeout))
    }
}

#[cfg(test)]
mod tests {
    use engine::env::Env;
    use engine::slots::BucketSettings;
    use engine::slots::table::Row;
    use engine::store::counting::CountingStore;
    use engine::store::memory::MemoryStore;
    use nodeproto::record::delivery::Delivery;
    use nodeproto::record::outcome::Outcome;

    use super::*;

    const MINUTE: Duration = Duration::from_secs(60);

    async fn open() -> (Env, CountingStore<MemoryStore>, Inbox<CountingStore<MemoryStore>>) {
        let env = Env::seeded(1);
        let store = CountingStore::new(MemoryStore::new(env.clone()));
        let settings = BucketSettings {
            prefix: "t".into(),
            replicas: 1,
            retention: coordproto::slot::RetentionSettings::default(),
        };
        let inbox = Inbox::open(&store, &settings).await.unwrap();
        (env, store, inbox)
    }

    fn message(id: impl ToString) -> Delivery {
        Delivery { id: id.to_string(), from: String::new(), text: String::new(), at: Timestamp::UNIX_EPOCH }
    }

    #[tokio::test(start_paused = true)]
    async fn longest_wait_leaves_seats_out_in_a_queue_of_any_length() {
        for each in [1, 20, SHORT] {
            let ((env, _, inbox), mut census) = (open().await, Census::default());
            let mut read = async |left_out: &[&str]| {
                let waiting = inbox.count_waiting(&mut census).await.unwrap();
                let longest = inbox.longest_wait(&mut census, |seat| left_out.contains(&seat)).await.unwrap();
                (waiting, longest.map(|longest| longest.as_secs() / 60))
            };
            assert_eq!(read(&[]).await, (0, None));
            for seat in ["cy", "ada", "bob"] {
                for id in 0..each {
                    assert!(matches!(inbox.send(seat, None, &message(id)).await, Ok(Some(_))));
                }
                env.sleep(MINUTE).await;
            }
            assert_eq!(read(&[]).await, (3 * each, Some(3)));
            assert_eq!(read(&["cy"]).await, (3 * each, Some(2)));
            assert_eq!(read(&["cy", "ada", "bob"]).await, (3 * each, None));
            assert_eq!(read(&["cy", "bob"]).await, (3 * each, Some(2)), "ada is resumed");
            assert_eq!(inbox.clear("ada").await, Ok(usize::try_from(each).unwrap()));
            assert_eq!(read(&["cy"]).await, (2 * each, Some(1)));
            assert_eq!(read(&[]).await, (2 * each, Some(3)));
        }
    }

    #[tokio::test(start_paused = true)]
    async fn long_queue_is_read_without_an_index_and_skipped_once() {
        let ((_, store, inbox), mut census) = (open().await, Census::default());
        for id in 0..12 * SHORT {
            assert!(matches!(inbox.send("paused", None, &message(id)).await, Ok(Some(_))));
        }
        assert!(matches!(inbox.send("ada", None, &message(0)).await, Ok(Some(_))));
        let mut read = async || {
            store.take();
            assert_eq!(inbox.count_waiting(&mut census).await, Ok(12 * SHORT + 1));
            let longest = inbox.longest_wait(&mut census, |seat| seat == "paused").await;
            let calls = store.take();
            assert_eq!(calls.index + calls.key_scans, 0);
            (longest.is_ok_and(|longest| longest.is_some()), calls.total())
        };
        assert_eq!(read().await, (false, 2 + PAGES as u64));
        assert!(read().await.0);
        assert_eq!(read().await, (true, 4));
    }

    #[tokio::test(start_paused = true)]
    async fn count_of_dead_letters_omits_markers_and_scans_only_after_a_change() {
        for all in [3, SHORT + 3] {
            let ((_, store, inbox), mut census) = (open().await, DeadCensus::default());
            let mut read = async || {
                store.take();
                (inbox.count_dead(&mut census).await.unwrap(), store.take().key_scans)
            };
            assert_eq!(read().await, (0, 0));
            for id in 0..all {
                let row = Row { record: Waiting::new("ada", None, message(id)), revision: 1 };
                inbox.give_up(&row, &Outcome::dead_letter("it broke", Timestamp::UNIX_EPOCH), None).await.unwrap();
            }
            assert_eq!(read().await, (all, 1));
            assert!(matches!(inbox.send("bob", None, &message(0)).await, Ok(Some(_))));
            assert_eq!(read().await, (all, 0));
            assert_eq!(inbox.delete_dead_letter("ada", "1").await, Ok(true));
            assert_eq!(read().await, (all - 1, 1));
        }
    }
}
