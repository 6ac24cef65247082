//! Channels.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use coordproto::answer::{Cause, Landing};
use coordproto::record::channel::Channel;
use coordproto::record::keyed::KeyedRecord;
use coordproto::slot::CHANNELS;
use crewlet_state::slots::Chains;
use engine::safe_default::OrSafeDefault;
use engine::slots::channels::{AgedChannel, Channels, CloseAnswer, MessageAnswer};
use engine::slots::table::{ChangeAnswer, CreateAnswer, Row};
use engine::store::counting::CountingStore;
use engine::store::faulty::{BucketVerb, Fault, FaultyStore};
use engine::store::{Bucket, Store};
use futures_util::future::{join, join_all};
use jiff::Timestamp;
use nodeproto::record::chain::Chain;

use crate::bench::{
    assert_refused, assert_undecodable, assert_unknown, bucket, counted, failing, failing_at, raw_key, stored, unknown,
};
use crate::{Fixture, behind_once};

/// An age that is older than every record here.
const OLD: Duration = Duration::from_secs(3600);

async fn channels<S: Store>(store: &S, t: &Fixture<impl Store>) -> Channels<S> {
    Channels::open(store, &t.settings()).await.expect("the bucket opens")
}

fn at(minute: i64) -> Timestamp {
    Timestamp::from_second(1_767_322_800 + 60 * minute).expect("an instant")
}

fn channel(id: &str) -> Channel {
    Channel::open(id, "ada", "bob", at(0))
}

async fn opened<S: Store>(channels: &Channels<S>, id: &str) -> Channel {
    match channels.create(&channel(id)).await.expect("a definite answer") {
        CreateAnswer::Created(_) => channel(id),
        CreateAnswer::Exists(row) => panic!("{row:?} exists"),
    }
}

async fn get<S: Store>(channels: &Channels<S>, id: &str) -> Option<Channel> {
    channels.get(id).await.expect("a definite answer").map(|row| row.record)
}

/// The open channels.
async fn open<S: Store>(channels: &Channels<S>) -> Vec<AgedChannel> {
    let mut all = channels.aged().await.expect("a definite answer");
    all.retain(|channel| channel.row.record.is_open());
    all
}

async fn closed<S: Store>(channels: &Channels<S>, id: &str) -> Channel {
    match channels.close(id, at(1)).await.expect("a definite answer") {
        CloseAnswer::Closed(channel) => channel,
        other => panic!("{other:?}"),
    }
}

fn ids(listed: &[AgedChannel]) -> Vec<&str> {
    listed.iter().map(|listed| &*listed.row.record.id).collect()
}

async fn all_ids<S: Store>(channels: &Channels<S>) -> Vec<String> {
    channels.list().await.unwrap().into_iter().map(|row| row.record.id).collect()
}

/// Purges closed channels until `want` have gone. A stale replica may show one as open, so this can take several calls.
async fn purged<S: Store>(t: &Fixture<impl Store>, channels: &Channels<S>, want: u64) {
    let gone = AtomicU64::new(0);
    t.lists(want, || async {
        let told = channels.purge(Duration::ZERO).await.unwrap();
        gone.fetch_add(told, Ordering::Relaxed) + told
    })
    .await;
}

/// A second open changes nothing and returns the existing channel, also a closed one.
pub async fn a_channel_is_opened_once<S: Store>(t: Fixture<S>) {
    let c = channels(&t.store, &t).await;
    assert_eq!(c.get("x").await.unwrap(), None);
    opened(&c, "x").await;
    let other = Channel::open("x", "eve", "cyd", at(9));
    for _ in 0..2 {
        let first = c.get("x").await.unwrap().expect("it exists");
        assert_eq!(c.create(&other).await.unwrap(), CreateAnswer::Exists(first.clone()));
        assert_eq!(c.get("x").await.unwrap(), Some(first));
        let _closed = c.close("x", at(1)).await.unwrap();
    }
}

/// The first close decides the instant. A missing channel cannot be closed.
pub async fn a_second_close_keeps_the_first_instant<S: Store>(t: Fixture<S>) {
    let c = channels(&t.store, &t).await;
    assert_eq!(c.close("x", at(1)).await.unwrap(), CloseAnswer::Absent);
    assert_eq!(c.get("x").await.unwrap(), None, "nothing was written");
    let open = opened(&c, "x").await;
    let first = closed(&c, "x").await;
    assert_eq!(first, Channel { closed_at: Some(at(1)), ..open });
    for minute in [0, 1, 2] {
        assert_eq!(c.close("x", at(minute)).await.unwrap(), CloseAnswer::AlreadyClosed(first.clone()));
    }
    assert_eq!(get(&c, "x").await, Some(first));
}

/// Messages are counted while the channel is open. Fields of a newer build survive the write.
pub async fn messages_are_counted_while_it_is_open<S: Store>(t: Fixture<S>) {
    let (c, b) = (channels(&t.store, &t).await, bucket(&t, &CHANNELS).await);
    assert_eq!(c.count_message("x").await.unwrap(), MessageAnswer::Closed(None));
    assert_eq!(c.get("x").await.unwrap(), None, "nothing was written");
    let wire = r#"{"asker":"ada","asked":"bob","opened_at":"2026-01-02T03:00:00Z","messages":4,"topic":{"v":2}}"#;
    stored(&b, &raw_key("x"), wire).await;
    for messages in 5..8 {
        let MessageAnswer::Open(channel) = c.count_message("x").await.unwrap() else { panic!("it is open") };
        assert_eq!(channel.messages, messages);
        assert_eq!(get(&c, "x").await, Some(channel));
    }
    let last = closed(&c, "x").await;
    assert_eq!(last.newer["topic"]["v"], 2);
    assert_eq!(c.count_message("x").await.unwrap(), MessageAnswer::Closed(Some(last.clone())));
    assert_eq!(get(&c, "x").await, Some(last));
}

/// Listings are sorted by id, and leave out keys that no id encodes to.
pub async fn channels_are_listed_by_id<S: Store>(t: Fixture<S>) {
    let (c, b) = (channels(&t.store, &t).await, bucket(&t, &CHANNELS).await);
    assert_eq!((open(&c).await, c.aged().await.unwrap()), (vec![], vec![]));
    let mut want = ["b", "a", "a.b", "a-b", "a0", "é", " ", "*", "A", "a:b", "seat_pause"].map(str::to_owned).to_vec();
    want.push("x".repeat(900));
    let mut channels = Vec::new();
    for id in &want {
        channels.push(opened(&c, id).await);
    }
    stored(&b, &raw_key("of.two"), "segments").await;
    want.sort_unstable();
    channels.sort_unstable_by(|a, b| a.id.cmp(&b.id));
    for listed in [open(&c).await, c.aged().await.unwrap()] {
        assert_eq!(ids(&listed), want);
        assert!(listed.iter().zip(&channels).all(|(listed, channel)| listed.row.record == *channel));
    }
    let gone = closed(&c, "a").await;
    t.lists(want.len() - 1, || async { open(&c).await.len() }).await;
    t.lists(Some(gone), || async {
        let all = c.list().await.unwrap();
        all.into_iter().map(|row| row.record).find(|channel| channel.id == "a")
    })
    .await;
}

/// The broker's clock measures how long a channel has been idle. Every message restarts it.
pub async fn an_idle_channel_is_told_by_the_brokers_clock<S: Store>(t: Fixture<S>) {
    let c = channels(&t.store, &t).await;
    opened(&c, "x").await;
    opened(&c, "y").await;
    t.env.sleep(Duration::from_millis(300)).await;
    assert!(matches!(c.count_message("x").await.unwrap(), MessageAnswer::Open(_)));
    let counted = |listed: &Vec<AgedChannel>| listed[0].row.record.messages == 1;
    let listed = t.listed(|| open(&c), counted).await;
    assert_eq!(ids(&listed), ["x", "y"]);
    assert!(listed[1].unchanged_for >= Duration::from_millis(300), "{listed:?}");
    assert!(listed[0].unchanged_for < listed[1].unchanged_for, "{listed:?}");
}

/// A purge removes only channels that are closed and old. The id can then be opened again, and the new channel stays.
pub async fn what_is_closed_and_old_is_purged<S: Store>(t: Fixture<S>) {
    let c = channels(&t.store, &t).await;
    assert_eq!(c.purge(Duration::ZERO).await.unwrap(), 0);
    for id in ["a", "b", "c"] {
        opened(&c, id).await;
    }
    closed(&c, "a").await;
    closed(&c, "b").await;
    for closed_for in [OLD, Duration::MAX] {
        assert_eq!(c.purge(closed_for).await.unwrap(), 0, "none is that old");
    }
    assert_eq!(ids(&c.aged().await.unwrap()), ["a", "b", "c"]);
    purged(&t, &c, 2).await;
    t.lists(["c"], || all_ids(&c)).await;
    let b = bucket(&t, &CHANNELS).await;
    assert_eq!(b.get(&raw_key("a")).await.unwrap(), None, "nothing is left of it, not even a marker");
    let again = opened(&c, "a").await;
    assert_eq!(c.purge(Duration::ZERO).await.unwrap(), 0);
    assert_eq!(get(&c, "a").await, Some(again));
}

/// A channel was purged and opened again after the listing saw it closed. The new one is listed and not purged.
pub async fn an_earlier_channel_of_the_same_id_decides_nothing<S: Store>(t: Fixture<S>) {
    let c = channels(&t.store, &t).await;
    let behind = FaultyStore::new(t.store.clone(), t.env.clone(), |_| Fault::None);
    let f = channels(&behind, &t).await;
    opened(&c, "x").await;
    closed(&c, "x").await;
    f.get("x").await.unwrap().expect("it stands, closed");
    purged(&t, &c, 1).await;
    let again = opened(&c, "x").await;
    f.get("x").await.unwrap().expect("it stands, open");
    behind.choose(behind_once());
    assert_eq!(f.list().await.unwrap().iter().map(|row| &row.record).collect::<Vec<_>>(), [&again]);
    behind.choose(behind_once());
    assert_eq!(f.purge(Duration::ZERO).await.unwrap(), 0, "it purges what it saw, which is gone");
    assert_eq!(get(&c, "x").await, Some(again));
    // With only the closed channel on record, the leader proves that no channel is open.
    closed(&c, "x").await;
    purged(&t, &c, 1).await;
    t.lists([], || open(&f)).await;
}

/// Of many concurrent opens, and of many concurrent closes, one succeeds. Every message is either counted before the close
/// or refused.
pub async fn of_many_at_once_one_opens_and_one_closes<S: Store>(t: Fixture<S>) {
    let c = channels(&t.store, &t).await;
    let askers: Vec<String> = (0..16).map(|i| format!("p{i}")).collect();
    let asked: Vec<Channel> = askers.iter().map(|asker| Channel { asker: asker.clone(), ..channel("x") }).collect();
    let told = join_all(asked.iter().map(|channel| c.create(channel))).await;
    let stands = c.get("x").await.unwrap().expect("it is open");
    let told: Vec<CreateAnswer<Channel>> = told.into_iter().map(|told| told.expect("a definite answer")).collect();
    assert_eq!(told.iter().filter(|told| **told == CreateAnswer::Created(stands.revision)).count(), 1, "{told:?}");
    assert_eq!(told.iter().filter(|told| **told == CreateAnswer::Exists(stands.clone())).count(), 15, "{told:?}");

    let told = join_all((0..6).map(|_| c.count_message("x"))).await;
    let mut counts: Vec<u64> = Vec::new();
    for told in told {
        let MessageAnswer::Open(channel) = told.expect("a definite answer") else { panic!("it is open") };
        counts.push(channel.messages);
    }
    counts.sort_unstable();
    assert_eq!(counts, [1, 2, 3, 4, 5, 6]);

    let counting = join_all((0..4).map(|_| c.count_message("x")));
    let (counts, closes) = join(counting, join_all((0..4).map(|i| c.close("x", at(i))))).await;
    let stands = get(&c, "x").await.expect("it stands");
    let counted = counts.iter().filter(|told| matches!(told, Ok(MessageAnswer::Open(_)))).count() as u64;
    assert_eq!(stands.messages, 6 + counted, "{counts:?}");
    assert!(
        counts.iter().all(|told| matches!(told, Ok(MessageAnswer::Open(_) | MessageAnswer::Closed(Some(_))))),
        "{counts:?}"
    );
    let closes: Vec<CloseAnswer> = closes.into_iter().map(|told| told.expect("a definite answer")).collect();
    assert_eq!(closes.iter().filter(|told| **told == CloseAnswer::Closed(stands.clone())).count(), 1, "{closes:?}");
    assert_eq!(
        closes.iter().filter(|told| **told == CloseAnswer::AlreadyClosed(stands.clone())).count(),
        3,
        "{closes:?}"
    );
}

/// Of many concurrent purges, exactly one counts each channel.
pub async fn a_channel_is_purged_once<S: Store>(t: Fixture<S>) {
    let c = channels(&t.store, &t).await;
    for id in 0..8 {
        opened(&c, &id.to_string()).await;
        closed(&c, &id.to_string()).await;
    }
    let gone = AtomicU64::new(0);
    t.lists(8, || async {
        let told = join_all((0..4).map(|_| c.purge(Duration::ZERO))).await;
        let told: u64 = told.into_iter().map(|told| told.expect("a definite answer")).sum();
        gone.fetch_add(told, Ordering::Relaxed) + told
    })
    .await;
}

/// An undecodable record makes every answer that includes it unknown, by name. It is never removed.
pub async fn an_unreadable_channel_is_unknown<S: Store>(t: Fixture<S>) {
    let (c, b) = (channels(&t.store, &t).await, bucket(&t, &CHANNELS).await);
    opened(&c, "y").await;
    closed(&c, "y").await;
    let broken = stored(&b, &raw_key("a=2Ex"), r#"{"asker":"ada"}"#).await;
    assert_undecodable(c.get("a.x").await, "get", "a=2Ex");
    assert_undecodable(c.create(&channel("a.x")).await, "create", "a=2Ex");
    assert_undecodable(c.close("a.x", at(0)).await, "close", "a=2Ex");
    assert_undecodable(c.count_message("a.x").await, "count_message", "a=2Ex");
    assert_undecodable(c.list().await, "list", "a=2Ex");
    assert_undecodable(c.aged().await, "list", "a=2Ex");
    assert_undecodable(c.purge(Duration::ZERO).await, "list", "a=2Ex");
    assert!(c.get("y").await.unwrap().is_some(), "the others are as they were");
    assert_eq!(b.get(&raw_key("a=2Ex")).await.unwrap().map(|version| version.revision), Some(broken));
    stored(&b, &raw_key("a=2Ex"), channel("a.x").encode()).await;
    t.lists(Some(vec!["a.x".to_owned()]), || async {
        Some(
            c.list()
                .await
                .ok()?
                .into_iter()
                .map(|row| row.record)
                .filter(Channel::is_open)
                .map(|open| open.id)
                .collect(),
        )
    })
    .await;
}

/// Invalid arguments are refused before any request is sent.
pub async fn a_bad_channel_is_refused_before_anything_is_asked<S: Store>(t: Fixture<S>) {
    let (store, asked) = counted(&t);
    let c = channels(&store, &t).await;
    for id in ["", &"a".repeat(5000), &"é".repeat(256)] {
        assert_refused(c.create(&channel(id)).await, "channel");
        assert_refused(c.get(id).await, "channel");
        assert_refused(c.close(id, at(0)).await, "channel");
        assert_refused(c.count_message(id).await, "channel");
    }
    assert_refused(c.create(&Channel::open("x", "", "bob", at(0))).await, "asker");
    assert_refused(c.create(&Channel::open("x", "ada", "", at(0))).await, "asked");
    assert_refused(c.create(&Channel { asker: "a".repeat(2 << 20), ..channel("x") }).await, "value");
    // The store measures the value and does not send it.
    assert_eq!(asked.load(Ordering::Relaxed), 1);
}

/// Without a reply the result is unknown, and says whether a write may have been applied.
pub async fn without_an_answer_nothing_is_said_of_a_channel<S: Store>(t: Fixture<S>) {
    let c = channels(&t.store, &t).await;
    opened(&c, "x").await;
    for fault in [Fault::DropRequest, Fault::DropReply] {
        let f = channels(&failing(&t, fault), &t).await;
        assert_unknown(f.create(&channel("new")).await, "create", Landing::InFlight);
        assert_unknown(f.get("x").await, "get", Landing::Settled);
        assert_unknown(f.close("x", at(1)).await, "close", Landing::Settled);
        assert_unknown(f.count_message("x").await, "count_message", Landing::Settled);
        assert_unknown(f.list().await, "list", Landing::Settled);
        assert_unknown(f.aged().await, "list", Landing::Settled);
        assert_unknown(f.purge(Duration::ZERO).await, "list", Landing::Settled);
        let landed = fault == Fault::DropReply;
        assert_eq!(c.get("new").await.unwrap().is_some(), landed, "{fault:?}");
        let f = channels(&failing_at(&t, BucketVerb::Put, fault), &t).await;
        let unanswered = f.count_message("x").await;
        assert_unknown(unanswered.clone(), "count_message", Landing::InFlight);
        assert!(
            matches!(unanswered.or_safe_default(), Ok(MessageAnswer::Outage(_))),
            "withheld, and the channel not closed"
        );
        assert_unknown(f.close("x", at(1)).await, "close", Landing::InFlight);
        let x = get(&c, "x").await.expect("it exists");
        assert_eq!((x.messages, x.is_open()), (u64::from(landed), !landed), "{fault:?}");
    }
    let f = channels(&failing_at(&t, BucketVerb::Put, Fault::None), &t).await;
    assert!(matches!(f.close("x", at(2)).await.unwrap(), CloseAnswer::AlreadyClosed(_)), "asked again, it is done");
    for gone in ["x", "nobody"] {
        assert!(matches!(c.count_message(gone).await.or_safe_default(), Ok(MessageAnswer::Closed(_))), "{gone}");
    }
    opened(&c, "y").await;
    assert!(
        matches!(c.count_message("y").await.or_safe_default(), Ok(MessageAnswer::Open(channel)) if channel.id == "y")
    );
    assert_eq!(c.count_message("").await.or_safe_default().unwrap_err().what, "channel");
}

/// One purge without a reply does not stop the others. The next call removes the rest.
pub async fn a_purge_without_an_answer_stops_no_other<S: Store>(t: Fixture<S>) {
    let c = channels(&t.store, &t).await;
    for id in ["a", "b", "c"] {
        opened(&c, id).await;
        closed(&c, id).await;
    }
    let broken = Arc::new(AtomicBool::new(true));
    let now = broken.clone();
    let store = FaultyStore::new(t.store.clone(), t.env.clone(), move |call| match call.verb {
        BucketVerb::Purge if call.about == "b" && now.load(Ordering::Relaxed) => Fault::DropRequest,
        _ => Fault::None,
    });
    let f = channels(&store, &t).await;
    let lost = unknown(t.listed(|| f.purge(Duration::ZERO), Result::is_err).await);
    assert_eq!((lost.op, &*lost.resource, lost.cause, lost.landing), ("purge", "b", Cause::Timeout, Landing::InFlight));
    t.lists(["b"], || async {
        let left = all_ids(&c).await;
        if t.lags() && left != ["b"] {
            // A stale replica showed the other channels as open, so a later call removes them.
            let _lost_again = f.purge(Duration::ZERO).await;
        }
        left
    })
    .await;
    broken.store(false, Ordering::Relaxed);
    purged(&t, &f, 1).await;
}

/// A stale replica shows a closed channel as open. The channel is not closed a second time.
pub async fn the_past_closes_nothing<S: Store>(t: Fixture<S>) {
    let c = channels(&t.store, &t).await;
    let f = channels(&failing_at(&t, BucketVerb::Read, Fault::Stale), &t).await;
    opened(&c, "x").await;
    f.get("x").await.unwrap().expect("open");
    let last = closed(&c, "x").await;
    f.get("x").await.unwrap().expect("closed");
    assert_eq!(get(&f, "x").await, Some(last.clone()));
    assert_eq!(f.close("x", at(5)).await.unwrap(), CloseAnswer::AlreadyClosed(last.clone()));
    assert_eq!(f.count_message("x").await.unwrap(), MessageAnswer::Closed(Some(last.clone())));
    assert_eq!(get(&c, "x").await, Some(last));
}

/// A former leader's reply cannot hide a channel that was seen. Only proof that it is gone does.
pub async fn a_channel_that_stood_is_not_absent_on_a_word<S: Store>(t: Fixture<S>) {
    let store = FaultyStore::new(t.store.clone(), t.env.clone(), |_| Fault::None);
    let (c, b) = (channels(&store, &t).await, bucket(&t, &CHANNELS).await);
    let reads = |faults: Vec<Fault>| {
        let mut faults = faults.into_iter();
        store.choose(move |call| match call.verb {
            BucketVerb::Read => faults.next().unwrap_or(Fault::None),
            _ => Fault::None,
        });
    };
    opened(&c, "x").await;
    for _ in 0..2 {
        assert!(matches!(c.count_message("x").await.unwrap(), MessageAnswer::Open(_)));
    }
    assert!(c.get("x").await.unwrap().is_some());
    reads(vec![Fault::Stale, Fault::Before]);
    closed(&c, "x").await;
    let key = raw_key("x");
    let newest = b.get(&key).await.unwrap().expect("closed").revision;
    assert_eq!(b.purge(&key, newest).await.unwrap(), 1);
    reads(vec![Fault::Stale]);
    assert_eq!(c.close("x", at(2)).await.unwrap(), CloseAnswer::Absent);
}

/// A channel that was idle when listed and has been used since stays open.
pub async fn idle_channel_used_since_its_listing_stays_open<S: Store>(t: Fixture<S>) {
    let c = channels(&t.store, &t).await;
    opened(&c, "x").await;
    let [idle] = &open(&c).await[..] else { panic!("one is open") };
    let MessageAnswer::Open(used) = c.count_message("x").await.unwrap() else { panic!("it is open") };
    let close = |idle: &AgedChannel| Channel { closed_at: Some(at(9)), ..idle.row.record.clone() };
    let current = Row { record: used, revision: idle.row.revision + 1 };
    assert_eq!(c.update(&close(idle), idle.row.revision).await.unwrap(), ChangeAnswer::Conflict(current));
    let counted = |listed: &Vec<AgedChannel>| listed[0].row.record.messages == 1;
    let [idle] = &t.listed(|| open(&c), counted).await[..] else { panic!("one is open") };
    assert!(matches!(c.update(&close(idle), idle.row.revision).await.unwrap(), ChangeAnswer::Applied(_)));
    purged(&t, &c, 1).await;
    assert_eq!(c.update(&close(idle), idle.row.revision).await.unwrap(), ChangeAnswer::Absent);
}

/// Listing the open channels costs the same for any number of closed ones.
pub async fn open_channels_are_listed_without_a_read_for_each_closed_one<S: Store>(t: Fixture<S>) {
    let store = CountingStore::new(t.store.clone());
    let c = channels(&store, &t).await;
    for i in 0..20 {
        opened(&c, &format!("c{i}")).await;
        closed(&c, &format!("c{i}")).await;
    }
    store.take();
    assert_eq!(open(&c).await, []);
    assert_eq!(store.take().read, 0);
}

/// Chains are in the bucket of channels, and each listing has only its own kind.
pub async fn chains_share_the_bucket_and_no_listing<S: Store>(t: Fixture<S>) {
    let (channels, chain) = (channels(&t.store, &t).await, Chain::new("c1", at(0)));
    opened(&channels, "c1").await;
    let chains = Chains::open(&t.store, &t.settings()).await.expect("the bucket opens");
    assert!(matches!(chains.create(&chain).await, Ok(CreateAnswer::Created(_))));
    let chains = chains.list().await.expect("a listing");
    assert_eq!(chains.into_iter().map(|row| row.record).collect::<Vec<_>>(), [chain]);
    assert_eq!((channels.aged().await.expect("a listing").len(), channels.records().await), (1, Ok(2)));
}
