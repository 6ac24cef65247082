//! What enters the inbox bucket, and how full that is.
//!
//! Each write returns a revision, which bounds the bucket's growth since this process measured it. So it measures again only when
//! a limit may be reached. Uses [`Backlog`] for the limits. Tests: in this file.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use coordproto::answer::{BadArgument, Cause, Error, Unknown};
use coordproto::input;
use coordproto::record::keyed::KeyedRecord;
use coordproto::slot::INBOX;
use engine::env::Instant;
use engine::store::{Bucket, Store, operation};
use nodeproto::record::conversation::ConversationKey;
use nodeproto::record::delivery::{Announcement, Backlog, Delivery, Full, Hook, Waiting};

use super::{DEAD_LETTER_BYTES, Inbox};

/// How long a measurement refuses senders. A flood then costs the brokers one request in this time.
const REFUSES_FOR: Duration = Duration::from_secs(1);

/// How long a measurement of the bucket's bytes admits senders. Near that limit, each message would otherwise need one.
const ADMITS_FOR: Duration = Duration::from_secs(1);

/// How long [`Inbox::refusing`] reports a limit after its last measurement.
const REPORTED_FOR: Duration = Duration::from_secs(60);

/// The answer to a sender.
#[derive(Clone, Debug, PartialEq, Eq)]
#[must_use = "what was refused is not stored"]
pub enum Offered {
    /// It is in the inbox. It has no announcement if its id was there before.
    Stored(Option<Announcement>),
    /// A limit is reached, and nothing was written.
    Refused(Full),
}

impl Offered {
    /// Whether this call stored nothing.
    fn is_no(&self) -> bool {
        !matches!(self, Offered::Stored(Some(_)))
    }
}

/// What this process knows of the bucket's size.
#[derive(Default)]
pub(super) struct Intake {
    /// The revision of its latest accepted write.
    revision: AtomicU64,
    /// Apart, so that a message never waits behind a flood of webhooks.
    messages: Gauge,
    webhooks: Gauge,
}

#[derive(Default)]
struct Gauge {
    /// Senders that arrive together share one measurement.
    measuring: tokio::sync::Mutex<()>,
    last: parking_lot::Mutex<Option<(Instant, Backlog)>>,
}

impl<S: Store> Inbox<S> {
    /// As [`Inbox::send`], unless the inbox is full.
    ///
    /// # Errors
    /// As [`Inbox::send`]. Unknown also when the inbox may be full, and cannot be measured.
    pub async fn offer(
        &self,
        seat: &str,
        conversation: Option<&ConversationKey>,
        delivery: &Delivery,
    ) -> Result<Offered, Error> {
        operation::write(&self.slot, async {
            let waiting = Waiting::new(seat, conversation, delivery.clone());
            Ok(match self.admit("send", None, &waiting, 0).await? {
                Offered::Stored(new) => Offered::Stored(new.map(|new| new.of(&delivery.id))),
                refused => refused,
            })
        })
        .no_if(Offered::is_no)
        .await
    }

    /// Stores a webhook until it is verified, unless too much waits. Its delivery will have `delivery_bytes`.
    ///
    /// # Errors
    /// An empty or too long name, or a record or delivery too large, before anything is sent. Unknown.
    pub async fn offer_webhook(&self, hook: &Hook, delivery_bytes: usize) -> Result<Offered, Error> {
        operation::write(&self.slot, self.admit("receive", Some(&hook.integration), hook, delivery_bytes))
            .no_if(Offered::is_no)
            .await
    }

    /// The limits that are reached now, in one request. A bucket with thousands of records needs a second one.
    ///
    /// # Errors
    /// Unknown.
    pub async fn full(&self) -> Result<Vec<Full>, Unknown> {
        operation::list(&self.slot, async {
            let by = self.bucket.deadline();
            let backlog = self.measure(true, by).await?;
            let mut found = backlog.full();
            if backlog.may_exceed_bytes() {
                let of_stream = self.measure(false, by).await?.full();
                found.extend(others(of_stream, &found));
            }
            Ok(found)
        })
        .await
    }

    /// The limits that this process found reached within the last minute. It sends no request.
    pub fn refusing(&self) -> Vec<Full> {
        let now = self.bucket.env().now();
        let mut found: Vec<Full> = Vec::new();
        for gauge in [&self.intake.messages, &self.intake.webhooks] {
            if let Some((_, backlog)) = gauge.last.lock().as_ref().filter(|(at, _)| now < *at + REPORTED_FOR) {
                found.extend(others(backlog.full(), &found));
            }
        }
        found
    }

    async fn admit<R: KeyedRecord>(
        &self,
        op: &'static str,
        integration: Option<&str>,
        record: &R,
        grows_to: usize,
    ) -> Result<Offered, Error> {
        let key = record.key()?;
        let value = record.encode();
        let bytes = value.len().max(grows_to);
        let most = self.bucket.value_bytes_max().saturating_sub(DEAD_LETTER_BYTES);
        if bytes > most {
            let rule = format!("a delivery has at most {} as JSON", input::bytes(most as u64));
            return Err(BadArgument::new("value", format!("{bytes} bytes for {key}"), rule).into());
        }
        // A webhook becomes a message, and the index of webhooks does not have the bucket's bytes.
        let full = match self.refuses(None).await? {
            None if integration.is_some() => self.refuses(integration).await?,
            full => full,
        };
        if let Some(full) = full {
            return Ok(Offered::Refused(full));
        }
        let announcement = self.create(op, &key, value).await?;
        if let Some(Announcement { revision, .. }) = announcement {
            // Not the maximum: the revisions of a restored bucket begin lower.
            self.intake.revision.store(revision, Ordering::Relaxed);
        }
        Ok(Offered::Stored(announcement))
    }

    /// The limit that refuses a webhook of this integration, or a message.
    async fn refuses(&self, integration: Option<&str>) -> Result<Option<Full>, Unknown> {
        let gauge = if integration.is_some() { &self.intake.webhooks } else { &self.intake.messages };
        let env = self.bucket.env();
        let measuring = env.within(self.bucket.deadline(), gauge.measuring.lock()).await;
        let _measuring = measuring.map_err(|_late| Unknown::settled("measure", INBOX.name, Cause::Timeout))?;
        let mut known = Vec::new();
        if let Some((at, backlog)) = &*gauge.last.lock() {
            let revision = self.intake.revision.load(Ordering::Relaxed);
            if backlog.has_room_at(integration, revision) {
                return Ok(None);
            }
            let age = env.now().since(*at);
            match backlog.refuses(integration) {
                Some(full) if age < REFUSES_FOR => return Ok(Some(full)),
                None if age < ADMITS_FOR && backlog.has_room_but_for_bytes_at(integration, revision) => {
                    return Ok(None);
                }
                Some(_) | None => known = backlog.full(),
            }
        }
        // With only the rest of its deadline, each waiting sender would send a request and give it up at once.
        let backlog = self.measure(integration.is_some(), self.bucket.deadline()).await?;
        for full in others(backlog.full(), &known) {
            tracing::warn!(why = %full, "inbox_full");
        }
        let full = backlog.refuses(integration);
        *gauge.last.lock() = Some((env.now(), backlog));
        Ok(full)
    }

    async fn measure(&self, with_webhooks: bool, by: Instant) -> Result<Backlog, Unknown> {
        let backlog = if with_webhooks {
            match self.bucket.index(&Hook::filter(), by).await {
                Err(Unknown { cause: Cause::TooMany { keys, .. }, .. }) => {
                    self.bucket.stream_state(by).await.map(|stream| Backlog::of_too_many(stream, keys))
                }
                index => index.map(|index| Backlog::of_hooks(&index)),
            }
        } else {
            match self.bucket.head(by).await {
                Ok(Some(head)) => Ok(Backlog::of_stream(head.stream).with_bytes(head.bytes)),
                Ok(None) => self.bucket.stream_state(by).await.map(Backlog::of_stream),
                Err(unknown) => Err(unknown),
            }
        };
        backlog.map_err(|unknown| unknown.during("measure", INBOX.name))
    }
}

/// Those of `found` that are another limit than each of `known`.
fn others(mut found: Vec<Full>, known: &[Full]) -> Vec<Full> {
    found
        .retain(|full| !known.iter().any(|known| (known.limit, &known.integration) == (full.limit, &full.integration)));
    found
}

#[cfg(test)]
mod tests {
    use engine::env::Env;
    use engine::slots::BucketSettings;
    use engine::store::counting::CountingStore;
    use engine::store::faulty::{BucketVerb, Fault, FaultyStore};
    use engine::store::memory::MemoryStore;
    use engine::store::{ExpectedRevision, PutAnswer, WriteContent};
    use jiff::Timestamp;
    use nodeproto::record::delivery::Limit;

    use super::*;

    async fn open<S: Store>(store: &S) -> Inbox<S> {
        let settings = BucketSettings {
            prefix: "t".into(),
            replicas: 1,
            retention: coordproto::slot::RetentionSettings::default(),
        };
        Inbox::open(store, &settings).await.unwrap()
    }

    fn message(n: u64) -> Delivery {
        Delivery { id: format!("m{n}"), from: String::new(), text: String::new(), at: Timestamp::UNIX_EPOCH }
    }

    /// A small record whose id states a size in KiB.
    fn webhook(integration: &str, n: u64, kib: u64) -> Hook {
        let (integration, id, at) = (integration.to_owned(), format!("hook-{n}-{kib}k"), Timestamp::UNIX_EPOCH);
        Hook { integration, id, at, ..Hook::default() }
    }

    #[tokio::test]
    async fn offers_far_from_a_limit_rarely_measure() {
        let store = CountingStore::new(MemoryStore::new(Env::seeded(1)));
        let inbox = open(&store).await;
        store.take();
        for n in 0..1000 {
            assert!(matches!(inbox.offer("alpha", None, &message(n)).await, Ok(Offered::Stored(_))));
        }
        let calls = store.take();
        assert_eq!((calls.put, calls.total()), (1000, 1001), "{calls:?}");
        for n in 0..600 {
            assert!(matches!(inbox.offer_webhook(&webhook("shop", n, 1), 0).await, Ok(Offered::Stored(_))));
        }
        let calls = store.take();
        assert_eq!((calls.put, calls.total()), (600, 610), "{calls:?}");
    }

    #[tokio::test(start_paused = true)]
    async fn webhooks_of_two_processes_share_one_limit_until_they_are_verified() {
        let env = Env::seeded(1);
        let store = CountingStore::new(MemoryStore::new(env.clone()));
        let inboxes = [open(&store).await, open(&store).await];
        let mut stored = 0;
        for (n, inbox) in (0..1000).zip(inboxes.iter().cycle()) {
            stored += u64::from(matches!(
                inbox.offer_webhook(&webhook("shop", n, 512), 0).await.unwrap(),
                Offered::Stored(_)
            ));
        }
        assert!((128..=129).contains(&stored), "{stored}");
        let [inbox, _] = &inboxes;
        store.take();
        let Ok(Offered::Refused(full)) = inbox.offer_webhook(&webhook("shop", 1000, 1), 0).await else { panic!() };
        assert_eq!((full.limit, store.take().total()), (Limit::WebhookBytes, 0));
        assert_eq!((inbox.refusing().len(), inbox.full().await.unwrap().len()), (1, 1));
        assert!(matches!(inbox.offer_webhook(&webhook("bank", 0, 1), 0).await, Ok(Offered::Stored(_))));
        assert!(matches!(inbox.offer("alpha", None, &message(0)).await, Ok(Offered::Stored(_))));

        for row in inbox.hooks(0, 10).await.unwrap() {
            inbox.remove(&row).await.unwrap();
        }
        env.sleep(REFUSES_FOR).await;
        assert!(matches!(inbox.offer_webhook(&webhook("shop", 1000, 1), 0).await, Ok(Offered::Stored(_))));
        assert_eq!(inbox.refusing(), []);
    }

    #[tokio::test(start_paused = true)]
    async fn offers_at_the_limit_in_bytes_are_refused_until_messages_leave() {
        let env = Env::seeded(1);
        let store = CountingStore::new(MemoryStore::new(env.clone()));
        let (inbox, value) = (open(&store).await, bytes::Bytes::from(vec![0; 1_000_000]));
        // The records share one buffer.
        let fill = async |seat: &str, megabytes: u64| {
            for n in 0..megabytes {
                let key = Waiting::key_of((seat, &n.to_string())).unwrap();
                let put = inbox.bucket.put(&key, WriteContent::Value(value.clone()), ExpectedRevision::Any).await;
                assert!(matches!(put, Ok(PutAnswer::Stored(_))));
            }
        };
        fill("ada", 4294).await;
        store.take();
        for n in 0..100 {
            assert!(matches!(inbox.offer("alpha", None, &message(n)).await, Ok(Offered::Stored(_))));
        }
        assert_eq!(store.take().total(), 101, "one measurement, also just below the limit");

        fill("bob", 1).await;
        env.sleep(ADMITS_FOR).await;
        store.take();
        let Ok(Offered::Refused(full)) = inbox.offer("alpha", None, &message(100)).await else { panic!("not refused") };
        assert_eq!(inbox.offer_webhook(&webhook("shop", 0, 1), 0).await, Ok(Offered::Refused(full.clone())));
        assert_eq!((full.limit, store.take().total()), (Limit::Bytes, 1));
        assert_eq!((inbox.refusing(), inbox.full().await), (vec![full.clone()], Ok(vec![full])));

        assert_eq!(inbox.clear("bob").await, Ok(1));
        env.sleep(REFUSES_FOR).await;
        assert!(matches!(inbox.offer("alpha", None, &message(100)).await, Ok(Offered::Stored(_))));
        assert_eq!(inbox.refusing(), []);
    }

    #[tokio::test(start_paused = true)]
    async fn offers_behind_a_silent_measurement_add_no_requests() {
        let env = Env::seeded(1);
        let lossy = FaultyStore::new(MemoryStore::new(env.clone()), env.clone(), |_| Fault::None);
        let slow = FaultyStore::new(lossy.clone(), env.clone(), |_| Fault::None);
        let store = CountingStore::new(slow.clone());
        let inbox = open(&store).await;
        let timeout = inbox.bucket.deadline().since(env.now());
        lossy.choose(|_| Fault::DropReply);
        slow.choose(move |_| Fault::Delay(timeout));
        store.take();
        let offers = (0..40).map(async |n| {
            env.sleep(Duration::from_millis(n * 10)).await;
            assert!(matches!(inbox.offer("alpha", None, &message(n)).await, Err(Error::Unknown(_))));
        });
        futures_util::future::join_all(offers).await;
        assert_eq!(store.take().total(), 2);
    }

    #[tokio::test(start_paused = true)]
    async fn offer_without_a_measurement_is_unknown() {
        let env = Env::seeded(1);
        let store = FaultyStore::new(MemoryStore::new(env.clone()), env, |call| match call.verb {
            BucketVerb::Index | BucketVerb::StreamState => Fault::DropReply,
            _ => Fault::None,
        });
        let inbox = open(&store).await;
        assert!(matches!(inbox.offer("alpha", None, &message(0)).await, Err(Error::Unknown(_))));
        assert!(matches!(inbox.offer_webhook(&webhook("shop", 0, 1), 0).await, Err(Error::Unknown(_))));
    }
}
