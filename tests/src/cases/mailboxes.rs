//! Mailboxes: one record for each seat.

use std::sync::atomic::Ordering;
use std::time::Duration;

use coordproto::answer::Landing;
use coordproto::record::mailbox::Mailbox;
use coordproto::slot::MAILBOXES;
use engine::slots::mailboxes::Mailboxes;
use engine::slots::table::{ChangeAnswer, CreateAnswer, Row};
use engine::store::faulty::{BucketVerb, Fault};
use engine::store::{Bucket, Store};
use futures_util::future::{join, join_all};
use jiff::Timestamp;

use crate::Fixture;
use crate::bench::{
    assert_refused, assert_undecodable, assert_unknown, bucket, counted, failing, failing_at, raw_key, stored,
};

async fn mailboxes<S: Store>(store: &S, t: &Fixture<impl Store>) -> Mailboxes<S> {
    Mailboxes::open(store, &t.settings()).await.expect("the bucket opens")
}

fn at(minute: i64) -> Timestamp {
    Timestamp::from_second(1_767_322_800 + 60 * minute).expect("an instant")
}

fn present(handle: &str) -> Mailbox {
    Mailbox::new(handle)
}

fn row(record: &Mailbox, revision: u64) -> Row<Mailbox> {
    Row { record: record.clone(), revision }
}

async fn created<S: Store>(mailboxes: &Mailboxes<S>, record: &Mailbox) -> u64 {
    match mailboxes.create(record).await.expect("a definite answer") {
        CreateAnswer::Created(revision) => revision,
        CreateAnswer::Exists(mailbox) => panic!("{mailbox:?} exists"),
    }
}

async fn updated<S: Store>(mailboxes: &Mailboxes<S>, record: &Mailbox, revision: u64) -> u64 {
    match mailboxes.update(record, revision).await.expect("a definite answer") {
        ChangeAnswer::Applied(revision) => revision,
        other => panic!("{other:?}"),
    }
}

/// A second create returns the existing mailbox and changes nothing.
pub async fn a_mailbox_is_recorded_once<S: Store>(t: Fixture<S>) {
    let m = mailboxes(&t.store, &t).await;
    assert_eq!(m.get("alpha").await.unwrap(), None);
    let first = created(&m, &present("alpha")).await;
    let stands = row(&present("alpha"), first);
    assert_eq!(m.create(&present("alpha").absent(at(9))).await.unwrap(), CreateAnswer::Exists(stands.clone()));
    assert_eq!(m.get("alpha").await.unwrap(), Some(stands));
    let retiring = present("alpha").absent(at(0)).retiring(at(5));
    let second = updated(&m, &retiring, first).await;
    assert_eq!(m.create(&present("alpha")).await.unwrap(), CreateAnswer::Exists(row(&retiring, second)));
}

/// Each change of a mailbox names the revision it is based on: a seat missing, its mailbox retiring, the record deleted.
pub async fn every_change_of_a_mailbox_is_conditional<S: Store>(t: Fixture<S>) {
    let m = mailboxes(&t.store, &t).await;
    assert_eq!(m.update(&present("alpha"), 0).await.unwrap(), ChangeAnswer::Absent);
    assert_eq!(m.delete("alpha", 0).await.unwrap(), ChangeAnswer::Absent);
    assert_eq!(bucket(&t, &MAILBOXES).await.get(&raw_key("alpha")).await.unwrap(), None, "nothing was written");
    let (absent, retiring) = (present("alpha").absent(at(0)), present("alpha").absent(at(0)).retiring(at(5)));
    let first = created(&m, &present("alpha")).await;
    let second = updated(&m, &absent, first).await;
    let third = updated(&m, &retiring, second).await;
    let stands = row(&retiring, third);
    for stale in [0, first, second] {
        assert_eq!(
            m.update(&present("alpha"), stale).await.unwrap(),
            ChangeAnswer::Conflict(stands.clone()),
            "at {stale}"
        );
        assert_eq!(m.delete("alpha", stale).await.unwrap(), ChangeAnswer::Conflict(stands.clone()), "at {stale}");
    }
    assert_eq!(m.get("alpha").await.unwrap(), Some(stands));
    assert!(matches!(m.delete("alpha", third).await.unwrap(), ChangeAnswer::Applied(_)));
    assert_eq!(
        bucket(&t, &MAILBOXES).await.get(&raw_key("alpha")).await.unwrap().and_then(|version| version.value),
        None,
        "its value is gone"
    );
    assert_eq!(m.update(&present("alpha"), third).await.unwrap(), ChangeAnswer::Absent);
    assert_eq!(m.delete("alpha", third).await.unwrap(), ChangeAnswer::Absent);
    assert!(created(&m, &present("alpha")).await > third, "a revision is never given twice");
}

/// A returning seat and the sweep write the same record, and one succeeds. A seat that returns during the delete gets a new
/// record.
pub async fn a_returning_seat_and_the_sweep_do_not_both_win<S: Store>(t: Fixture<S>) {
    let m = mailboxes(&t.store, &t).await;
    for round in 0..60 {
        let handle = format!("seat-{round}");
        let absent = present(&handle).absent(at(0));
        let retiring = absent.retiring(at(5));
        let revision = created(&m, &absent).await;
        // On a cluster, varies how far the two writes overlap.
        let back = async {
            t.env.sleep(Duration::from_micros(50 * (round % 20))).await;
            m.update(&absent.present(), revision).await.expect("a definite answer")
        };
        let (back, marked) = join(back, m.update(&retiring, revision)).await;
        let stands = m.get(&handle).await.unwrap().expect("it stands");
        match (back, marked.expect("a definite answer")) {
            (ChangeAnswer::Applied(won), ChangeAnswer::Conflict(seen)) => {
                assert_eq!((&seen, seen.revision, &seen.record), (&stands, won, &present(&handle)), "round {round}");
            }
            (ChangeAnswer::Conflict(seen), ChangeAnswer::Applied(won)) => {
                assert_eq!((&seen, seen.revision, &seen.record), (&stands, won, &retiring), "round {round}");
            }
            both => panic!("round {round}: {both:?}"),
        }

        let revision = updated(&m, &retiring, stands.revision).await;
        let back = async {
            t.env.sleep(Duration::from_micros(50 * (round % 20))).await;
            m.update(&retiring.present(), revision).await.expect("a definite answer")
        };
        let (back, deleted) = join(back, m.delete(&handle, revision)).await;
        match (back, deleted.expect("a definite answer")) {
            (ChangeAnswer::Applied(won), ChangeAnswer::Conflict(seen)) => {
                assert_eq!(seen, row(&present(&handle), won), "round {round}");
                assert_eq!(m.get(&handle).await.unwrap(), Some(seen), "round {round}");
            }
            (ChangeAnswer::Absent, ChangeAnswer::Applied(_)) => {
                assert_eq!(m.get(&handle).await.unwrap(), None, "round {round}");
                let anew = created(&m, &present(&handle)).await;
                assert!(anew > revision, "round {round}");
            }
            both => panic!("round {round}: {both:?}"),
        }

        let revision = m.get(&handle).await.unwrap().expect("it stands").revision;
        let (back, deleted) = join(m.create(&present(&handle)), m.delete(&handle, revision)).await;
        assert!(
            matches!(deleted, Ok(ChangeAnswer::Applied(_))),
            "a record that exists is not written over: {deleted:?}"
        );
        let stands = m.get(&handle).await.unwrap();
        match back.expect("a definite answer") {
            CreateAnswer::Created(won) => assert_eq!(stands, Some(row(&present(&handle), won)), "round {round}"),
            CreateAnswer::Exists(_) => assert_eq!(stands, None, "round {round}"),
        }
    }
}

/// Of many concurrent creates, updates or deletes, one succeeds.
pub async fn of_many_changes_of_a_mailbox_one_happens<S: Store>(t: Fixture<S>) {
    let m = mailboxes(&t.store, &t).await;
    for round in 0..5 {
        let told = join_all((0..8).map(|_| async { m.create(&present("alpha")).await })).await;
        let told: Vec<CreateAnswer<Mailbox>> = told.into_iter().map(|told| told.expect("a definite answer")).collect();
        let stands = m.get("alpha").await.unwrap().expect("it stands");
        assert_eq!(told.iter().filter(|told| **told == CreateAnswer::Created(stands.revision)).count(), 1, "{told:?}");
        assert_eq!(told.iter().filter(|told| **told == CreateAnswer::Exists(stands.clone())).count(), 7, "{told:?}");
        let stamps: Vec<Mailbox> = (0..8).map(|i| present("alpha").absent(at(i))).collect();
        let told = join_all(stamps.iter().map(|stamp| m.update(stamp, stands.revision))).await;
        let told: Vec<ChangeAnswer<Mailbox>> = told.into_iter().map(|told| told.expect("a definite answer")).collect();
        let stands = m.get("alpha").await.unwrap().expect("it stands");
        assert_eq!(told.iter().filter(|told| **told == ChangeAnswer::Applied(stands.revision)).count(), 1, "{told:?}");
        assert_eq!(told.iter().filter(|told| **told == ChangeAnswer::Conflict(stands.clone())).count(), 7, "{told:?}");
        let told = join_all((0..8).map(|_| m.delete("alpha", stands.revision))).await;
        let told: Vec<ChangeAnswer<Mailbox>> = told.into_iter().map(|told| told.expect("a definite answer")).collect();
        assert_eq!(told.iter().filter(|told| matches!(told, ChangeAnswer::Applied(_))).count(), 1, "{told:?}");
        assert_eq!(told.iter().filter(|told| **told == ChangeAnswer::Absent).count(), 7, "round {round}: {told:?}");
    }
}

/// The listing is sorted by handle. Fields of a newer build survive a write.
pub async fn mailboxes_are_listed_by_handle<S: Store>(t: Fixture<S>) {
    let (m, b) = (mailboxes(&t.store, &t).await, bucket(&t, &MAILBOXES).await);
    assert_eq!(m.list().await.unwrap(), []);
    let mut want = Vec::new();
    for (i, handle) in ["b", "a.b", "a-b", "a0", "a", "é", "*", "a:b", &"s".repeat(900)].into_iter().enumerate() {
        let record = if i % 2 == 0 { present(handle) } else { present(handle).absent(at(i as i64)) };
        want.push(row(&record, created(&m, &record).await));
    }
    want.sort_unstable_by(|a, b| a.record.handle.cmp(&b.record.handle));
    stored(&b, &raw_key("of.two"), "segments").await;
    t.lists(want, || async { m.list().await.unwrap() }).await;
    let newer = stored(&b, &raw_key("a"), r#"{"moved_to":{"node":"n2"}}"#).await;
    let seen = m.get("a").await.unwrap().expect("it stands");
    updated(&m, &seen.record.absent(at(1)), newer).await;
    let stands = m.get("a").await.unwrap().expect("it stands");
    assert_eq!((stands.record.absent_since, &stands.record.newer["moved_to"]["node"]), (Some(at(1)), &"n2".into()));
}

/// An undecodable record makes every answer that includes it unknown, by name. Once corrected, it is readable again.
pub async fn an_unreadable_mailbox_is_unknown<S: Store>(t: Fixture<S>) {
    let (m, b) = (mailboxes(&t.store, &t).await, bucket(&t, &MAILBOXES).await);
    let other = created(&m, &present("beta")).await;
    let before = created(&m, &present("a.b")).await;
    let broken = stored(&b, &raw_key("a=2Eb"), r#"{"absent_since":"soon"}"#).await;
    assert_undecodable(m.get("a.b").await, "get", "a=2Eb");
    assert_undecodable(m.create(&present("a.b")).await, "create", "a=2Eb");
    assert_undecodable(m.update(&present("a.b"), before).await, "update", "a=2Eb");
    assert_undecodable(m.delete("a.b", before).await, "delete", "a=2Eb");
    assert_undecodable(t.listed(|| m.list(), Result::is_err).await, "list", "a=2Eb");
    assert_eq!(m.get("beta").await.unwrap(), Some(row(&present("beta"), other)), "the others are as they were");
    assert_eq!(b.get(&raw_key("a=2Eb")).await.unwrap().map(|version| version.revision), Some(broken));
    let revision = updated(&m, &present("a.b"), broken).await;
    let want = vec![row(&present("a.b"), revision), row(&present("beta"), other)];
    t.lists(Some(want), || async { m.list().await.ok() }).await;
}

/// An invalid handle is refused before any request is sent.
pub async fn a_bad_mailbox_is_refused_before_anything_is_asked<S: Store>(t: Fixture<S>) {
    let (store, asked) = counted(&t);
    let m = mailboxes(&store, &t).await;
    for handle in ["", &"a".repeat(5000), &"é".repeat(256)] {
        assert_refused(m.get(handle).await, "handle");
        assert_refused(m.create(&present(handle)).await, "handle");
        assert_refused(m.update(&present(handle), 1).await, "handle");
        assert_refused(m.delete(handle, 1).await, "handle");
    }
    assert_eq!(asked.load(Ordering::Relaxed), 0, "nothing was asked");
    let mut large = present("alpha");
    large.newer.insert("much".to_owned(), "x".repeat(2 << 20).into());
    assert_refused(m.create(&large).await, "value");
    assert_refused(m.update(&large, 1).await, "value");
}

/// Without a reply the result is unknown, and says whether a write may have been applied.
pub async fn without_an_answer_nothing_is_said_of_a_mailbox<S: Store>(t: Fixture<S>) {
    let m = mailboxes(&t.store, &t).await;
    for (fault, landed) in [(Fault::DropRequest, false), (Fault::DropReply, true)] {
        let (old, end) = (format!("old-{fault:?}"), format!("end-{fault:?}"));
        let (old_at, end_at) = (created(&m, &present(&old)).await, created(&m, &present(&end)).await);
        let f = mailboxes(&failing(&t, fault), &t).await;
        assert_unknown(f.get(&old).await, "get", Landing::Settled);
        assert_unknown(f.list().await, "list", Landing::Settled);
        assert_unknown(f.create(&present("new")).await, "create", Landing::InFlight);
        assert_unknown(f.update(&present(&old).absent(at(0)), old_at).await, "update", Landing::InFlight);
        assert_unknown(f.update(&present(&old).absent(at(0)), 0).await, "update", Landing::Settled);
        let unwritten = mailboxes(&failing_at(&t, BucketVerb::Put, fault), &t).await;
        assert_unknown(unwritten.delete(&end, end_at).await, "delete", Landing::InFlight);
        assert_unknown(f.delete(&end, 0).await, "delete", Landing::Settled);
        assert_eq!(m.get("new").await.unwrap().is_some(), landed, "{fault:?}");
        assert_eq!(m.get(&old).await.unwrap().map(|mailbox| mailbox.revision != old_at), Some(landed), "{fault:?}");
        assert_eq!(m.get(&end).await.unwrap().is_none(), landed, "{fault:?}");
    }
}

/// A stale replica shows a returned seat as missing. The seat is not retired.
pub async fn the_past_retires_nothing<S: Store>(t: Fixture<S>) {
    let m = mailboxes(&t.store, &t).await;
    let f = mailboxes(&failing_at(&t, BucketVerb::Read, Fault::Stale), &t).await;
    let absent = present("alpha").absent(at(0));
    let first = created(&m, &absent).await;
    f.get("alpha").await.unwrap().expect("it is missing");
    let back = updated(&m, &present("alpha"), first).await;
    f.get("alpha").await.unwrap().expect("it is back");
    let stands = row(&present("alpha"), back);
    assert_eq!(f.get("alpha").await.unwrap(), Some(stands.clone()));
    assert_eq!(f.update(&absent.retiring(at(5)), first).await.unwrap(), ChangeAnswer::Conflict(stands.clone()));
    assert_eq!(f.delete("alpha", first).await.unwrap(), ChangeAnswer::Conflict(stands));
    assert_eq!(m.get("alpha").await.unwrap(), Some(row(&present("alpha"), back)));
}
