//! Dead letters by pages, and by their age. `docs/internals/delivery.md` explains their retention.
//!
//! Uses the index of the bucket, and reads only the values of a page. Tests: in this file.

use std::time::Duration;

use bytes::Bytes;
use coordproto::answer::{Error, Unknown};
use coordproto::key::Key;
use coordproto::record::keyed::KeyedRecord;
use engine::slots::table::{ChangeAnswer, Row};
use engine::store::create::create;
use engine::store::listing::LIST_TIMEOUT;
use engine::store::{Bucket, Store, operation};
use jiff::Timestamp;
use nodeproto::record::delivery::DeadLetter;

use super::Inbox;

/// How many dead letters the first request of a page reads, and a later one at most. Each may have 1 MiB.
const READ_AT_ONCE: (usize, usize) = (4, 32);

/// The record whose time says since when a retention applies. No listing selects its class.
const RETENTION_BEGAN: &str = "retention.dead";

/// Some dead letters, by seat and id.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct DeadPage {
    /// The dead letters.
    pub letters: Vec<Row<DeadLetter>>,
    /// Whether others may follow the last one.
    pub has_more: bool,
}

/// A dead letter that has outlived its retention.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Overdue {
    /// The seat's handle.
    pub seat: String,
    /// The delivery's id.
    pub id: String,
    /// The revision of the record. A later dead letter with this id has another one.
    pub revision: u64,
}

impl<S: Store> Inbox<S> {
    /// The dead letters after a seat and an id: at most `limit`, in at most `bytes`. The first one may be larger.
    ///
    /// # Errors
    /// Unknown, also when one of the page cannot be read, and for more dead letters than an index can name.
    pub async fn dead_page(
        &self,
        after: Option<(&str, &str)>,
        limit: usize,
        bytes: usize,
    ) -> Result<DeadPage, Unknown> {
        operation::list(&self.slot, async {
            let filter = DeadLetter::filter();
            let by = self.bucket.env().now() + LIST_TIMEOUT;
            let told = |unknown: Unknown| unknown.during("list", filter.as_str());
            let index = self.bucket.index(&filter, by).await.map_err(told)?;
            let mut names: Vec<_> = index.keys().filter_map(|key| Some((name_of(&key)?, key))).collect();
            names.retain(|((seat, id), _)| after.is_none_or(|after| (seat.as_str(), id.as_str()) > after));
            // Escaped keys sort differently from names.
            names.sort_unstable();
            let mut page = DeadPage::default();
            let mut read = 0;
            let mut names = names.into_iter();
            while names.len() > 0 {
                // About as many as still fit, judged by those so far.
                let fit = bytes.saturating_sub(read).checked_div(read / page.letters.len().max(1));
                let width = fit.map_or(READ_AT_ONCE.0, |fit| fit.clamp(1, READ_AT_ONCE.1));
                let keys: Vec<Key> = names.by_ref().take(width).map(|(_, key)| key).collect();
                let mut found = self.bucket.since(&filter, &keys, index.last_seq, by).await.map_err(told)?;
                found.sort_by_cached_key(|(key, _)| name_of(key));
                for (key, version) in found {
                    let Some(row) = Row::live(Some(version)) else { continue };
                    read += row.record.len();
                    if !page.letters.is_empty() && (page.letters.len() >= limit || read > bytes) {
                        page.has_more = true;
                        return Ok(page);
                    }
                    page.letters.push(self.decode(&key, row)?);
                }
            }
            Ok(page)
        })
        .await
    }

    /// The dead letters that the broker stored at least `kept` ago, the oldest first. Without any, it costs one request.
    ///
    /// No dead letter counts as older than the fleet's first call that found one. So an upgrade deletes nothing at once.
    ///
    /// # Errors
    /// Unknown. A stale replica can leave some for the next call, or name one that is gone.
    pub async fn dead_overdue(&self, kept: Duration) -> Result<Vec<Overdue>, Error> {
        operation::list(&self.slot, async {
            let filter = DeadLetter::filter();
            let by = self.bucket.env().now() + LIST_TIMEOUT;
            let told = |unknown: Unknown| unknown.during("list", filter.as_str());
            let index = self.index_if_short(&filter, by).await.map_err(told)?;
            let now = match &index {
                Some(index) if index.is_empty() => return Ok(Vec::new()),
                Some(index) => index.clock,
                None => self.bucket.stream_state(by).await.map_err(told)?.clock,
            };
            let is_old =
                |written: Timestamp| Duration::try_from(now.duration_since(written)).is_ok_and(|age| age >= kept);
            if !self.retention_began().await?.is_some_and(is_old) {
                return Ok(Vec::new());
            }
            let found = self.scan(&filter, index.is_some(), by).await.map_err(told)?;
            let old = found.into_iter().filter(|(_, version)| version.value.is_some() && is_old(version.written));
            let overdue = old.filter_map(|(key, version)| {
                let (seat, id) = name_of(&key)?;
                Some(Overdue { seat, id, revision: version.revision })
            });
            Ok(overdue.collect())
        })
        .await
    }

    /// Deletes the dead letter of this revision only. Returns whether this call deleted it.
    ///
    /// # Errors
    /// Unknown: call it again.
    pub async fn delete_overdue(&self, Overdue { seat, id, revision }: &Overdue) -> Result<bool, Error> {
        Ok(matches!(self.dead_letters.delete((seat, id), *revision).await?, ChangeAnswer::Applied(_)))
    }

    /// Since when a retention applies, on the broker's clock. `None`: since now.
    async fn retention_began(&self) -> Result<Option<Timestamp>, Error> {
        let key = Key::parse(RETENTION_BEGAN)?;
        let found = self.bucket.get(&key).await.map_err(|unknown| unknown.during("get", key.as_str()))?;
        if let Some(version) = found.filter(|version| version.value.is_some()) {
            return Ok(Some(version.written));
        }
        let created = create(&self.bucket, &key, Bytes::from_static(b"{}")).await;
        created.map(|_| None).map_err(|error| error.during("create", key.as_str()))
    }
}

/// The seat and the id of a dead letter's key.
fn name_of(key: &Key) -> Option<(String, String)> {
    let mut segments = key.segments().skip(1);
    Some((segments.next()?, segments.next()?))
}

#[cfg(test)]
mod tests {
    use engine::env::Env;
    use engine::slots::BucketSettings;
    use engine::store::counting::CountingStore;
    use engine::store::memory::MemoryStore;
    use nodeproto::record::delivery::{Delivery, Waiting};
    use nodeproto::record::outcome::Outcome;

    use super::*;

    const DAY: Duration = Duration::from_secs(24 * 3600);

    async fn open<S: Store>(store: &S) -> Inbox<S> {
        let settings = BucketSettings {
            prefix: "t".into(),
            replicas: 1,
            retention: coordproto::slot::RetentionSettings::default(),
        };
        Inbox::open(store, &settings).await.unwrap()
    }

    async fn give_up<S: Store>(inbox: &Inbox<S>, seat: &str, id: &str, bytes: usize) {
        let at = Timestamp::UNIX_EPOCH;
        let delivery = Delivery { id: id.to_owned(), from: String::new(), text: "x".repeat(bytes), at };
        let row = Row { record: Waiting::new(seat, None, delivery), revision: 1 };
        inbox.give_up(&row, &Outcome::dead_letter("it broke", at), None).await.unwrap();
    }

    #[tokio::test]
    async fn pages_have_each_dead_letter_once_in_the_order_of_the_whole_list() {
        let inbox = open(&MemoryStore::new(Env::seeded(1))).await;
        for nth in 0..40 {
            // An escape changes the order of these ids.
            let id = format!("m{}{nth}", [".", "0", "/", "~"][nth % 4]);
            give_up(&inbox, ["ada", "ada-2"][nth % 3 % 2], &id, if nth == 7 { 5000 } else { 10 }).await;
        }
        assert_eq!(inbox.delete_dead_letter("ada", "m.0").await, Ok(true));
        let whole = inbox.dead_letters().await.unwrap();
        for (limit, bytes) in [(1, usize::MAX), (13, usize::MAX), (39, usize::MAX), (100, 1000)] {
            let mut all: Vec<Row<DeadLetter>> = Vec::new();
            loop {
                let page = inbox.dead_page(all.last().map(|row| row.record.name()), limit, bytes).await.unwrap();
                let size: usize = page.letters.iter().map(|row| row.record.encode().len()).sum();
                assert!((1..=limit).contains(&page.letters.len()) && (size <= bytes || page.letters.len() == 1));
                all.extend(page.letters);
                if !page.has_more {
                    break;
                }
            }
            assert_eq!((all.len(), &all), (39, &whole), "{limit} {bytes}");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn dead_letter_is_overdue_by_its_own_age_and_that_of_the_retention() {
        let env = Env::seeded(1);
        let store = CountingStore::new(MemoryStore::new(env.clone()));
        let inbox = open(&store).await;
        let overdue = async || inbox.dead_overdue(30 * DAY).await.unwrap();
        let ids = async || overdue().await.into_iter().map(|letter| letter.id).collect::<Vec<_>>();
        store.take();
        assert_eq!((overdue().await, store.take().total()), (vec![], 1), "an empty store stays empty");
        give_up(&inbox, "ada", "old", 1).await;
        env.sleep(400 * DAY).await;
        assert_eq!(overdue().await, [], "the retention begins now");
        env.sleep(29 * DAY).await;
        give_up(&inbox, "ada", "new", 1).await;
        assert_eq!(overdue().await, []);
        env.sleep(2 * DAY).await;
        assert_eq!(ids().await, ["old"]);

        let listed = overdue().await.remove(0);
        assert_eq!(inbox.delete_dead_letter("ada", "old").await, Ok(true));
        give_up(&inbox, "ada", "old", 1).await;
        assert_eq!(inbox.delete_overdue(&listed).await, Ok(false), "the id has failed again");
        env.sleep(29 * DAY).await;
        assert_eq!(ids().await, ["new"]);
        assert_eq!(inbox.delete_overdue(&overdue().await[0]).await, Ok(true));
        assert_eq!(inbox.dead_ids("ada").await.unwrap(), ["old"]);
    }
}
