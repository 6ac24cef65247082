//! Followed threads.

use std::time::Duration;

use coordproto::record::follow::ChatThread;
use coordproto::slot::FOLLOWS;
use engine::safe_default::OrSafeDefault;
use engine::slots::follows::{Following, Follows};
use engine::store::counting::CountingStore;
use engine::store::faulty::{BucketCall, BucketVerb, Fault, FaultyStore};
use engine::store::{Bucket, Store};
use futures_util::future::{join, join_all};

use crate::Fixture;
use crate::bench::{arrived, late};
use crate::rows::{bucket, faulty, may_land, refused, settled, stands, stored, unasked, unreadable};

const THREAD: ChatThread<'_> = ChatThread { backend: "slack", handle: "alpha", channel: "C1", thread: "17.5" };

const KEY: &str = "slack.alpha.C1.17=2E5";

async fn follows<S: Store, T: Store>(t: &Fixture<T>, store: &S) -> Follows<S> {
    Follows::open(store, &t.settings()).await.expect("the bucket opens")
}

async fn following<S: Store>(follows: &Follows<S>, thread: &ChatThread<'_>) -> bool {
    follows.following(thread).await.expect("a definite answer") == Following::Yes
}

async fn unfollow<S: Store>(follows: &Follows<S>, thread: &ChatThread<'_>) -> bool {
    follows.unfollow(thread).await.expect("a definite answer")
}

/// A thread is followed until it is unfollowed. Every part of its identity distinguishes it.
pub async fn a_thread_is_followed_until_it_is_not<S: Store>(t: Fixture<S>) {
    let f = follows(&t, &t.store).await;
    assert!(!following(&f, &THREAD).await);
    assert!(!unfollow(&f, &THREAD).await);
    f.follow(&THREAD).await.unwrap();
    assert!(following(&f, &THREAD).await);
    for other in [
        ChatThread { backend: "mattermost", ..THREAD },
        ChatThread { handle: "beta", ..THREAD },
        ChatThread { channel: "C2", ..THREAD },
        ChatThread { thread: "17", ..THREAD },
        ChatThread { handle: "alpha.C1", channel: "17.5", ..THREAD },
    ] {
        assert!(!following(&f, &other).await, "{other:?}");
        assert!(!unfollow(&f, &other).await, "{other:?}");
    }
    assert!(unfollow(&f, &THREAD).await);
    assert!(!following(&f, &THREAD).await);
    assert!(!unfollow(&f, &THREAD).await);
    f.follow(&THREAD).await.unwrap();
    assert!(following(&f, &THREAD).await, "and again");
}

/// Every follow rewrites the record, so its age restarts.
pub async fn a_follow_restarts_its_age<S: Store>(t: Fixture<S>) {
    let (f, b) = (follows(&t, &t.store).await, bucket(&t, &FOLLOWS).await);
    assert_eq!(b.age(), Some(Duration::from_secs(90 * 24 * 60 * 60)));
    let mut newest = 0;
    for _ in 0..3 {
        f.follow(&THREAD).await.unwrap();
        let (revision, _) = stands(&b, KEY).await.expect("it is followed");
        assert!(revision > newest, "{revision} after {newest}");
        newest = revision;
    }
}

/// Of many concurrent unfollows exactly one reports the removal.
pub async fn of_many_who_unfollow_one_removes_it<S: Store>(t: Fixture<S>) {
    let f = follows(&t, &t.store).await;
    for round in 0..5 {
        f.follow(&THREAD).await.unwrap();
        let told = join_all((0..16).map(|_| unfollow(&f, &THREAD))).await;
        assert_eq!(told.into_iter().filter(|told| *told).count(), 1, "round {round}");
        assert!(!following(&f, &THREAD).await, "round {round}");
    }
}

/// An unfollow beside a new follow still reports a removal. A later unfollow on its own leaves the thread unfollowed.
pub async fn a_follow_beside_an_unfollow_loses_neither<S: Store>(t: Fixture<S>) {
    let f = follows(&t, &t.store).await;
    for round in 0..10 {
        f.follow(&THREAD).await.unwrap();
        let (followed, removed) = join(f.follow(&THREAD), unfollow(&f, &THREAD)).await;
        followed.unwrap();
        assert!(removed, "round {round}: there was one all the time");
        let left = following(&f, &THREAD).await;
        assert_eq!(unfollow(&f, &THREAD).await, left, "round {round}");
        assert!(!following(&f, &THREAD).await, "round {round}");
    }
}

/// An incomplete identity is refused before any write, and counts as not followed.
pub async fn an_incomplete_thread_is_refused_and_not_followed<S: Store>(t: Fixture<S>) {
    let store = CountingStore::new(t.store.clone());
    let f = follows(&t, &store).await;
    store.take();
    let long = "a".repeat(2000);
    for (what, thread) in [
        ("backend", ChatThread { backend: "", ..THREAD }),
        ("handle", ChatThread { handle: "", ..THREAD }),
        ("channel", ChatThread { channel: "", ..THREAD }),
        ("thread", ChatThread { thread: "", ..THREAD }),
        ("thread", ChatThread { thread: &long, ..THREAD }),
    ] {
        assert_eq!(refused(f.follow(&thread).await), what);
        assert_eq!(refused(f.unfollow(&thread).await), what);
        assert_eq!(f.following(&thread).await.unwrap(), Following::No, "{what}");
    }
    unasked(&store);
}

/// Without a reply it is unknown whether a thread is followed.
pub async fn without_an_answer_nothing_is_said_of_a_follow<S: Store>(t: Fixture<S>) {
    let f = follows(&t, &t.store).await;
    let other = ChatThread { thread: "18", ..THREAD };
    for (fault, landed) in [(Fault::DropRequest, false), (Fault::DropReply, true)] {
        f.follow(&THREAD).await.unwrap();
        let lossy = follows(&t, &faulty(&t, fault)).await;
        settled(lossy.follow(&other).await);
        settled(lossy.following(&THREAD).await);
        settled(lossy.unfollow(&THREAD).await);
        let writes = FaultyStore::new(t.store.clone(), t.env.clone(), move |call: &BucketCall<'_>| match call.verb {
            BucketVerb::Put => fault,
            _ => Fault::None,
        });
        may_land(follows(&t, &writes).await.follow(&other).await);
        assert_eq!(following(&f, &other).await, landed, "{fault:?}");
        may_land(follows(&t, &writes).await.unfollow(&THREAD).await);
        assert_eq!(following(&f, &THREAD).await, !landed, "{fault:?}");
    }
    let unread = follows(&t, &unreadable(&t)).await;
    settled(unread.follow(&THREAD).await);
    f.follow(&THREAD).await.unwrap();
    settled(unread.following(&THREAD).await);
    assert_eq!(unread.following(&THREAD).await.or_safe_default(), Following::No, "nobody can say that it is followed");
    assert_eq!(f.following(&THREAD).await.or_safe_default(), Following::Yes);
}

/// A stale replica returns an earlier follow. The unfollow still removes the current one.
pub async fn the_past_unfollows_nothing<S: Store>(t: Fixture<S>) {
    let f = follows(&t, &t.store).await;
    let behind = faulty(&t, Fault::None);
    let past = follows(&t, &behind).await;
    f.follow(&THREAD).await.unwrap();
    assert!(following(&past, &THREAD).await);
    f.follow(&THREAD).await.unwrap();
    assert!(following(&past, &THREAD).await);
    behind.choose(|call: &BucketCall<'_>| if call.verb == BucketVerb::Read { Fault::Stale } else { Fault::None });
    assert!(following(&past, &THREAD).await);
    assert!(unfollow(&past, &THREAD).await);
    assert!(!following(&f, &THREAD).await);
}

/// The record's existence is the follow, also when it is undecodable.
pub async fn a_follow_that_cannot_be_read_is_one<S: Store>(t: Fixture<S>) {
    let (f, b) = (follows(&t, &t.store).await, bucket(&t, &FOLLOWS).await);
    for value in ["garbage", r#"{"since":7}"#] {
        stored(&b, KEY, value).await;
        assert!(following(&f, &THREAD).await);
        assert!(unfollow(&f, &THREAD).await);
        assert!(!following(&f, &THREAD).await);
    }
}

/// A follow through a frozen broker arrives late. It does not undo a later unfollow.
pub async fn follow_written_late_leaves_an_unfollow<S: Store>(t: Fixture<S>) {
    let (f, store) = (follows(&t, &t.store).await, late(&t));
    for followed in [false, true] {
        if followed {
            f.follow(&THREAD).await.unwrap();
        }
        may_land(follows(&t, &store).await.follow(&THREAD).await);
        assert_eq!(unfollow(&f, &THREAD).await, followed);
        arrived(&t, &store).await;
        assert!(!following(&f, &THREAD).await, "{followed}");
    }
}
