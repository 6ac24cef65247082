//! The notification valve, a rate limit shared by all nodes.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use coordproto::answer::Landing;
use coordproto::record::rate;
use coordproto::slot::{RATE, RetentionSettings};
use engine::safe_default::OrSafeDefault;
use engine::slots::BucketSettings;
use engine::slots::rate::{Permit, RateValve};
use engine::store::counting::{CountingStore, RequestCounts};
use engine::store::faulty::{BucketVerb, Fault, FaultyStore};
use engine::store::{Bucket, Store};
use futures_util::future::join_all;
use jiff::Timestamp;

use crate::bench::{assert_refused, assert_undecodable, assert_unknown, bucket, counted, failing, failing_at, stored};
use crate::{Fixture, eventually};

const SECOND: Duration = Duration::from_secs(1);

/// A window so long that no count expires during a case, even on a slow machine.
const MINUTE: Duration = Duration::from_secs(60);

async fn valve<S: Store>(t: &Fixture<S>) -> RateValve<S> {
    valve_on(t, &t.store, MINUTE).await
}

async fn valve_on<S: Store, T: Store>(t: &Fixture<S>, store: &T, rate_window: Duration) -> RateValve<T> {
    let retention = RetentionSettings { rate_window, ..RetentionSettings::default() };
    let settings = BucketSettings { retention, ..t.settings() };
    RateValve::open(store, &settings).await.expect("the bucket opens")
}

fn at(text: &str) -> Timestamp {
    text.parse().expect("an instant")
}

async fn taken<S: Store>(valve: &RateValve<S>, bucket: &str, limit: u32, now: &str, times: u32) {
    for nth in 0..times {
        let take = valve.allow(bucket, limit, SECOND, at(now)).await.expect("a definite answer");
        assert_eq!(take, Permit::Allowed, "the {nth}th of {bucket} at {now}");
    }
}

/// A permit within the limit costs a read and a write. A refusal costs one read.
pub async fn a_window_lets_through_its_limit<S: Store>(t: Fixture<S>) {
    let store = CountingStore::new(t.store.clone());
    let v = valve_on(&t, &store, MINUTE).await;
    for _ in 0..3 {
        store.take();
        taken(&v, "alpha", 3, "2026-01-02T03:04:05.1Z", 1).await;
        t.costs(store.take(), RequestCounts { read: 1, put: 1, ..RequestCounts::default() });
    }
    for now in ["2026-01-02T03:04:05Z", "2026-01-02T03:04:05.999999999Z"] {
        assert_eq!(v.allow("alpha", 3, SECOND, at(now)).await.unwrap(), Permit::Refused, "{now}");
        t.costs(store.take(), RequestCounts { read: 1, ..RequestCounts::default() });
    }
    taken(&v, "beta", 3, "2026-01-02T03:04:05.1Z", 3).await;
    taken(&v, "alpha", 4, "2026-01-02T03:04:05.1Z", 1).await;
    assert_eq!(v.allow("alpha", 2, SECOND, at("2026-01-02T03:04:05.1Z")).await.unwrap(), Permit::Refused, "lowered");
}

/// Each window has its own count, also before 1970. Around a boundary up to twice the limit may pass.
pub async fn the_next_window_begins_anew<S: Store>(t: Fixture<S>) {
    let v = valve(&t).await;
    for (end, begin) in [
        ("2026-01-02T03:04:05.999Z", "2026-01-02T03:04:06.001Z"),
        ("1969-12-31T23:59:58.999Z", "1969-12-31T23:59:59Z"),
        ("1969-12-31T23:59:59.999Z", "1970-01-01T00:00:00Z"),
    ] {
        for now in [end, begin] {
            taken(&v, end, 5, now, 5).await;
            assert_eq!(v.allow(end, 5, SECOND, at(now)).await.unwrap(), Permit::Refused, "{now}");
        }
    }
}

/// Of many concurrent requests from several nodes, exactly as many pass as the limit allows. Every request gets an answer.
pub async fn takes_at_once_never_exceed_the_limit<S: Store>(t: Fixture<S>) {
    let nodes = [valve(&t).await, valve(&t).await];
    for second in 0..5 {
        let now = at(&format!("2026-01-02T03:04:0{second}.5Z"));
        let takes = (0..32).map(|i| nodes[i % 2].allow("alpha", 5, SECOND, now));
        let told = join_all(takes).await;
        let allowed = told.iter().filter(|take| matches!(take, Ok(Permit::Allowed))).count();
        assert!(allowed == 5 && told.iter().all(Result::is_ok), "{allowed} at {now}: {told:?}");
    }
}

/// With a limit or a window of zero everything is refused, without a request to the store.
pub async fn a_valve_of_nothing_is_closed<S: Store>(t: Fixture<S>) {
    let (store, asked) = counted(&t);
    let v = valve_on(&t, &store, MINUTE).await;
    for (limit, window) in [(0, SECOND), (5, Duration::ZERO), (0, Duration::ZERO)] {
        assert_eq!(v.allow("alpha", limit, window, at("2026-01-02T03:04:05Z")).await.unwrap(), Permit::Refused);
    }
    assert_eq!(asked.load(Ordering::Relaxed), 0, "nothing was asked");
}

/// A valve needs a name, and a window no longer than the bucket keeps a count. The first node decides that age.
pub async fn what_no_valve_can_count_is_refused<S: Store>(t: Fixture<S>) {
    let first = valve_on(&t, &t.store, 10 * SECOND).await;
    let (store, asked) = counted(&t);
    let second = valve_on(&t, &store, SECOND).await;
    assert_eq!(
        (first.longest_window().await.unwrap(), second.longest_window().await.unwrap()),
        (30 * SECOND, 30 * SECOND)
    );
    let now = at("2026-01-02T03:04:05Z");
    let above = 30 * SECOND + Duration::from_nanos(1);
    let long = "a".repeat(5000);
    for (bucket, limit, window, what) in [
        ("", 5, SECOND, "bucket"),
        ("", 0, SECOND, "bucket"),
        ("", 5, Duration::ZERO, "bucket"),
        (&long, 5, SECOND, "bucket"),
        ("alpha", 5, above, "window"),
        ("alpha", 0, above, "window"),
        ("alpha", 5, Duration::MAX, "window"),
    ] {
        let refused = second.allow(bucket, limit, window, now).await;
        assert!(
            !matches!(&refused, Err(error) if what == "window" && !error.to_string().contains("30s")),
            "{refused:?}"
        );
        assert_refused(refused, what);
    }
    assert_eq!(asked.load(Ordering::Relaxed), 0, "nothing was asked");
    assert_eq!(second.allow("alpha", 1, 30 * SECOND, now).await.unwrap(), Permit::Allowed);
    assert_eq!(second.allow("alpha", 1, 30 * SECOND, at("2026-01-02T03:04:29Z")).await.unwrap(), Permit::Refused);
}

/// Without a reply nothing passes, and the permit may have been counted.
pub async fn a_valve_without_an_answer_is_closed<S: Store>(t: Fixture<S>) {
    let v = valve(&t).await;
    let now = "2026-01-02T03:04:05Z";
    for (fault, counts) in [(Fault::DropRequest, false), (Fault::DropReply, true)] {
        let name = format!("{fault:?}");
        let f = valve_on(&t, &failing(&t, fault), MINUTE).await;
        assert_unknown(f.allow(&name, 1, SECOND, at(now)).await, "allow", Landing::Settled);
        assert_eq!(f.allow(&name, 1, SECOND, at(now)).await.or_safe_default().unwrap(), Permit::Refused);
        let store = failing_at(&t, BucketVerb::Put, fault);
        let f = valve_on(&t, &store, MINUTE).await;
        assert_unknown(f.allow(&name, 1, SECOND, at(now)).await, "allow", Landing::InFlight);
        let want = if counts { Permit::Refused } else { Permit::Allowed };
        assert_eq!(v.allow(&name, 1, SECOND, at(now)).await.or_safe_default().unwrap(), want, "{fault:?}");
    }
    assert_eq!(v.allow("", 1, SECOND, at(now)).await.or_safe_default().unwrap_err().what, "bucket");
}

/// An undecodable count is unknown, and does not restart.
pub async fn an_unreadable_count_is_unknown<S: Store>(t: Fixture<S>) {
    let (v, b) = (valve(&t).await, bucket(&t, &RATE).await);
    let now = at("2026-01-02T03:04:05Z");
    let key = rate::key("alpha", now).unwrap();
    for broken in ["garbage", "{}", r#"{"taken":-1}"#] {
        stored(&b, &key, broken).await;
        assert_undecodable(v.allow("alpha", 5, SECOND, now).await, "allow", "alpha");
    }
    stored(&b, &key, r#"{"by":{"n1":4},"taken":4}"#).await;
    taken(&v, "alpha", 5, "2026-01-02T03:04:05Z", 1).await;
    assert_eq!(v.allow("alpha", 5, SECOND, now).await.unwrap(), Permit::Refused);
}

/// A stale replica shows room in a full window. Nothing passes.
pub async fn the_past_lets_nothing_through<S: Store>(t: Fixture<S>) {
    let behind = Arc::new(AtomicUsize::new(0));
    let left = behind.clone();
    let store = FaultyStore::new(t.store.clone(), t.env.clone(), move |call| {
        let take = |n: usize| n.checked_sub(1);
        let stale =
            call.verb == BucketVerb::Read && left.try_update(Ordering::Relaxed, Ordering::Relaxed, take).is_ok();
        if stale { Fault::Stale } else { Fault::None }
    });
    let f = valve_on(&t, &store, MINUTE).await;
    let now = "2026-01-02T03:04:05Z";
    taken(&f, "alpha", 3, now, 3).await;
    assert_eq!(f.allow("alpha", 3, SECOND, at(now)).await.unwrap(), Permit::Refused);
    for reads in 1..4 {
        behind.store(reads, Ordering::Relaxed);
        assert_eq!(f.allow("alpha", 3, SECOND, at(now)).await.unwrap(), Permit::Refused, "{reads}");
    }
    behind.store(usize::MAX, Ordering::Relaxed);
    assert_eq!(f.allow("alpha", 3, SECOND, at(now)).await.unwrap(), Permit::Refused);
}

/// A window's record expires with the bucket's age, even after many permits.
pub async fn a_counted_window_ages_away<S: Store>(t: Fixture<S>) {
    let v = valve_on(&t, &t.store, SECOND).await;
    let b = bucket(&t, &RATE).await;
    let now = "2026-01-02T03:04:05Z";
    taken(&v, "alpha", 9, now, 4).await;
    let key = rate::key("alpha", at(now)).unwrap();
    eventually(&t.env, "the window is forgotten", || async { b.get(&key).await.ok()?.is_none().then_some(()) }).await;
}
