//! Detached coding runs.

use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use coordproto::answer::Landing;
use coordproto::record::sandbox_run::SandboxRun;
use coordproto::slot::SANDBOX_RUNS;
use engine::slots::sandbox_runs::SandboxRuns;
use engine::slots::table::{ChangeAnswer, CreateAnswer, Row};
use engine::store::faulty::{BucketVerb, Fault};
use engine::store::{Bucket, Store};
use futures_util::future::{join, join_all};

use crate::Fixture;
use crate::bench::{assert_refused, assert_unknown, bucket, counted, failing, failing_at, raw_key, stored, unknown};

async fn runs<S: Store>(store: &S, t: &Fixture<impl Store>) -> SandboxRuns<S> {
    SandboxRuns::open(store, &t.settings()).await.expect("the bucket opens")
}

fn run(turn: &str, content: impl Into<Bytes>) -> SandboxRun {
    SandboxRun { turn: turn.to_owned(), content: content.into() }
}

fn row(turn: &str, content: impl Into<Bytes>, revision: u64) -> Row<SandboxRun> {
    Row { record: run(turn, content), revision }
}

async fn created<S: Store>(runs: &SandboxRuns<S>, turn: &str, record: impl Into<Bytes>) -> u64 {
    match runs.create(&run(turn, record)).await.expect("a definite answer") {
        CreateAnswer::Created(version) => version,
        CreateAnswer::Exists(run) => panic!("{run:?} exists"),
    }
}

/// A second create returns the existing run and changes nothing.
pub async fn a_run_is_created_once<S: Store>(t: Fixture<S>) {
    let r = runs(&t.store, &t).await;
    assert_eq!(r.get("t1").await.unwrap(), None);
    let version = created(&r, "t1", "one").await;
    assert_eq!(r.get("t1").await.unwrap(), Some(row("t1", "one", version)));
    assert_eq!(r.create(&run("t1", "two")).await.unwrap(), CreateAnswer::Exists(row("t1", "one", version)));
    assert_eq!(r.get("t1").await.unwrap(), Some(row("t1", "one", version)));
}

/// Records are arbitrary bytes: empty, every byte value, and text that looks like another family's record.
pub async fn a_runs_bytes_come_back_as_they_are<S: Store>(t: Fixture<S>) {
    let r = runs(&t.store, &t).await;
    let whole: Vec<u8> = (0..=255).collect();
    let mut want = Vec::new();
    for (turn, bytes) in [("a", vec![]), ("b", whole), ("c", b"{\"not\": json".to_vec()), ("d", vec![0; 100_000])] {
        let version = created(&r, turn, bytes.clone()).await;
        want.push(row(turn, bytes, version));
        assert_eq!(r.get(turn).await.unwrap().as_ref(), want.last());
    }
    t.lists(want, || async { r.list().await.unwrap() }).await;
}

/// Updates and deletes name the version they are based on. Any other version, 0 included, changes nothing.
pub async fn every_change_of_a_run_is_conditional<S: Store>(t: Fixture<S>) {
    let r = runs(&t.store, &t).await;
    assert_eq!(r.update(&run("t1", "x"), 0).await.unwrap(), ChangeAnswer::Absent);
    assert_eq!(r.delete("t1", 0).await.unwrap(), ChangeAnswer::Absent);
    assert_eq!(bucket(&t, &SANDBOX_RUNS).await.get(&raw_key("t1")).await.unwrap(), None, "nothing was written");
    let first = created(&r, "t1", "one").await;
    let ChangeAnswer::Applied(second) = r.update(&run("t1", "two"), first).await.unwrap() else { panic!("it stands") };
    assert!(second > first);
    let stands = row("t1", "two", second);
    for stale in [0, first] {
        assert_eq!(
            r.update(&run("t1", "x"), stale).await.unwrap(),
            ChangeAnswer::Conflict(stands.clone()),
            "at {stale}"
        );
        assert_eq!(r.delete("t1", stale).await.unwrap(), ChangeAnswer::Conflict(stands.clone()), "at {stale}");
        assert_eq!(r.get("t1").await.unwrap(), Some(stands.clone()));
    }
    assert!(matches!(r.delete("t1", second).await.unwrap(), ChangeAnswer::Applied(_)));
    assert_eq!(r.get("t1").await.unwrap(), None);
    assert_eq!(
        bucket(&t, &SANDBOX_RUNS).await.get(&raw_key("t1")).await.unwrap().and_then(|version| version.value),
        None,
        "its value is gone"
    );
    for version in [0, first, second] {
        assert_eq!(r.update(&run("t1", "x"), version).await.unwrap(), ChangeAnswer::Absent, "at {version}");
        assert_eq!(r.delete("t1", version).await.unwrap(), ChangeAnswer::Absent, "at {version}");
    }
    assert!(created(&r, "t1", "again").await > second, "a version is never given twice");
}

/// A version that the run never had makes the result unknown, and changes nothing.
pub async fn a_version_from_nowhere_is_unknown_and_touches_nothing<S: Store>(t: Fixture<S>) {
    let r = runs(&t.store, &t).await;
    let version = created(&r, "t1", "one").await;
    for never in [version + 1, version + 1000] {
        assert_eq!(unknown(r.update(&run("t1", "x"), never).await).op, "update");
        assert_eq!(unknown(r.delete("t1", never).await).op, "delete");
        assert_eq!(r.get("t1").await.unwrap(), Some(row("t1", "one", version)));
    }
}

/// A listing has every run, by turn id.
pub async fn runs_are_listed_by_turn<S: Store>(t: Fixture<S>) {
    let (r, b) = (runs(&t.store, &t).await, bucket(&t, &SANDBOX_RUNS).await);
    assert_eq!(r.list().await.unwrap(), []);
    let mut want = Vec::new();
    for turn in ["b", "a.b", "a-b", "a0", "a", "é", "*", "a:b", &"t".repeat(900)] {
        want.push(row(turn, turn.to_owned(), created(&r, turn, turn.to_owned()).await));
    }
    want.sort_unstable_by(|a, b| a.record.turn.cmp(&b.record.turn));
    stored(&b, &raw_key("of.two"), "segments").await;
    t.lists(want.clone(), || async { r.list().await.unwrap() }).await;
    let gone = want.remove(0);
    assert!(matches!(r.delete(&gone.record.turn, gone.revision).await.unwrap(), ChangeAnswer::Applied(_)));
    t.lists(want, || async { r.list().await.unwrap() }).await;
}

/// Of many concurrent creates, updates or deletes of one version, exactly one succeeds. The same holds for an update beside
/// a delete.
pub async fn of_many_changes_of_a_run_one_happens<S: Store>(t: Fixture<S>) {
    let r = runs(&t.store, &t).await;
    for round in 0..5 {
        let told = join_all((0..8).map(async |i| r.create(&run("t1", i.to_string())).await)).await;
        let stands = r.get("t1").await.unwrap().expect("it is there");
        let told: Vec<CreateAnswer<SandboxRun>> =
            told.into_iter().map(|told| told.expect("a definite answer")).collect();
        assert_eq!(told.iter().filter(|told| **told == CreateAnswer::Created(stands.revision)).count(), 1, "{told:?}");
        assert_eq!(told.iter().filter(|told| **told == CreateAnswer::Exists(stands.clone())).count(), 7, "{told:?}");
        let told = join_all((0..8).map(async |i| r.update(&run("t1", i.to_string()), stands.revision).await)).await;
        let now = r.get("t1").await.unwrap().expect("it is there");
        let told: Vec<ChangeAnswer<SandboxRun>> =
            told.into_iter().map(|told| told.expect("a definite answer")).collect();
        assert_eq!(told.iter().filter(|told| **told == ChangeAnswer::Applied(now.revision)).count(), 1, "{told:?}");
        assert_eq!(told.iter().filter(|told| **told == ChangeAnswer::Conflict(now.clone())).count(), 7, "{told:?}");
        let told = join_all((0..8).map(|_| r.delete("t1", now.revision))).await;
        let told: Vec<ChangeAnswer<SandboxRun>> =
            told.into_iter().map(|told| told.expect("a definite answer")).collect();
        assert_eq!(told.iter().filter(|told| matches!(told, ChangeAnswer::Applied(_))).count(), 1, "{told:?}");
        assert_eq!(told.iter().filter(|told| **told == ChangeAnswer::Absent).count(), 7, "round {round}: {told:?}");
    }
    for round in 0..60 {
        let turn = format!("t{round}");
        let version = created(&r, &turn, "parked").await;
        // On a cluster, varies how far the two writes overlap.
        let late = async {
            t.env.sleep(Duration::from_micros(50 * (round % 20))).await;
            r.update(&run(&turn, "resumed"), version).await.expect("a definite answer")
        };
        let (updated, deleted) = join(late, r.delete(&turn, version)).await;
        let stands = r.get(&turn).await.unwrap();
        match deleted.expect("a definite answer") {
            ChangeAnswer::Applied(_) => assert_eq!((updated, stands), (ChangeAnswer::Absent, None), "round {round}"),
            ChangeAnswer::Conflict(seen) => {
                assert_eq!(updated, ChangeAnswer::Applied(seen.revision), "round {round}");
                assert_eq!(stands, Some(seen));
            }
            ChangeAnswer::Absent => panic!("nobody else deletes it"),
        }
    }
}

/// Invalid arguments are refused before any request is sent.
pub async fn a_bad_run_is_refused_before_anything_is_asked<S: Store>(t: Fixture<S>) {
    let (store, asked) = counted(&t);
    let r = runs(&store, &t).await;
    for turn in ["", &"a".repeat(5000), &"é".repeat(256)] {
        assert_refused(r.get(turn).await, "turn");
        assert_refused(r.create(&run(turn, "x")).await, "turn");
        assert_refused(r.update(&run(turn, "x"), 1).await, "turn");
        assert_refused(r.delete(turn, 1).await, "turn");
    }
    assert_eq!(asked.load(Ordering::Relaxed), 0, "nothing was asked");
    let large = Bytes::from(vec![0; 2 << 20]);
    assert_refused(r.create(&run("t1", large.clone())).await, "value");
    assert_refused(r.update(&run("t1", large), 1).await, "value");
    assert_eq!(r.get("t1").await.unwrap(), None);
}

/// Without a reply the result is unknown, and says whether a write may have been applied.
pub async fn without_an_answer_nothing_is_said_of_a_run<S: Store>(t: Fixture<S>) {
    let r = runs(&t.store, &t).await;
    for (fault, landed) in [(Fault::DropRequest, false), (Fault::DropReply, true)] {
        let (old, end) = (format!("old-{fault:?}"), format!("end-{fault:?}"));
        let (old_at, end_at) = (created(&r, &old, "1").await, created(&r, &end, "1").await);
        let f = runs(&failing(&t, fault), &t).await;
        assert_unknown(f.get(&old).await, "get", Landing::Settled);
        assert_unknown(f.list().await, "list", Landing::Settled);
        assert_unknown(f.create(&run("new", "1")).await, "create", Landing::InFlight);
        assert_unknown(f.update(&run(&old, "2"), old_at).await, "update", Landing::InFlight);
        assert_unknown(f.update(&run(&old, "2"), 0).await, "update", Landing::Settled);
        let unwritten = runs(&failing_at(&t, BucketVerb::Put, fault), &t).await;
        assert_unknown(unwritten.delete(&end, end_at).await, "delete", Landing::InFlight);
        assert_unknown(f.delete(&end, 0).await, "delete", Landing::Settled);
        assert_eq!(r.get("new").await.unwrap().is_some(), landed, "{fault:?}");
        assert_eq!(r.get(&old).await.unwrap().map(|run| run.revision != old_at), Some(landed), "{fault:?}");
        assert_eq!(r.get(&end).await.unwrap().is_none(), landed, "{fault:?}");
    }
}

/// A stale replica returns an earlier version. It changes nothing, and readers reject it.
pub async fn the_past_changes_no_run<S: Store>(t: Fixture<S>) {
    let r = runs(&t.store, &t).await;
    let f = runs(&failing_at(&t, BucketVerb::Read, Fault::Stale), &t).await;
    let first = created(&r, "t1", "one").await;
    f.get("t1").await.unwrap().expect("it is there");
    let ChangeAnswer::Applied(second) = r.update(&run("t1", "two"), first).await.unwrap() else { panic!("it stands") };
    f.get("t1").await.unwrap().expect("it was changed");
    let stands = row("t1", "two", second);
    assert_eq!(f.get("t1").await.unwrap(), Some(stands.clone()));
    assert_eq!(f.update(&run("t1", "x"), first).await.unwrap(), ChangeAnswer::Conflict(stands.clone()));
    assert_eq!(f.delete("t1", first).await.unwrap(), ChangeAnswer::Conflict(stands));
    assert_eq!(r.get("t1").await.unwrap(), Some(row("t1", "two", second)));
    // The removal marker decides the result. A failed purge of the marker does not change it.
    let f = runs(&failing_at(&t, BucketVerb::Purge, Fault::DropRequest), &t).await;
    assert!(matches!(f.delete("t1", second).await.unwrap(), ChangeAnswer::Applied(_)));
    assert_eq!(f.get("t1").await.unwrap(), None);
    t.lists([], || async { f.list().await.unwrap() }).await;
    assert_eq!(f.delete("t1", second).await.unwrap(), ChangeAnswer::Absent);
    assert!(created(&f, "t1", "again").await > second);
}
