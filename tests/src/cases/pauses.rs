//! Paused seats, and what watchers of them get.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use bytes::Bytes;
use coordproto::answer::{Cause, Error, Landing, Unknown};
use coordproto::key::Key;
use coordproto::record::keyed::KeyedRecord;
use coordproto::record::seat_pause::SeatPause;
use coordproto::slot::POSITIONS;
use engine::safe_default::OrSafeDefault;
use engine::slots::pauses::{Dispatch, SeatPauses};
use engine::slots::table::{ChangeAnswer, CreateAnswer, Row};
use engine::store::faulty::{BucketCall, BucketVerb, Fault, FaultyStore};
use engine::store::follow::{RecordWatcher, WatchEvent};
use engine::store::{Bucket, BucketSpec, ExpectedRevision, PutAnswer, Store, WriteContent};
use futures_util::future::join_all;

use crate::{Fixture, eventually};

/// How long a watch event may take.
const PATIENCE: Duration = Duration::from_secs(30);

async fn pauses<S: Store>(t: &Fixture<S>) -> SeatPauses<S> {
    SeatPauses::open(&t.store, &t.settings()).await.expect("the bucket opens")
}

/// The same pauses through a store with these key scan faults, one for each scan.
async fn faulty<S: Store>(t: &Fixture<S>, faults: impl IntoIterator<Item = Fault>) -> SeatPauses<FaultyStore<S>> {
    let mut faults: Vec<Fault> = faults.into_iter().collect();
    faults.reverse();
    let store = FaultyStore::new(t.store.clone(), t.env.clone(), move |call: &BucketCall<'_>| match call.verb {
        BucketVerb::KeyScan => faults.pop().unwrap_or(Fault::None),
        _ => Fault::None,
    });
    SeatPauses::open(&store, &t.settings()).await.expect("the bucket opens")
}

/// The bucket of the pauses, for writing records that this build cannot write.
async fn bucket<S: Store>(t: &Fixture<S>) -> S::Bucket {
    let config = t.config();
    let spec = BucketSpec::of(&POSITIONS, &config.prefix, config.lease_ttl, config.replicas);
    t.store.open(&spec).await.expect("the bucket opens")
}

async fn stored<B: Bucket>(bucket: &B, key: &Key, value: impl Into<Bytes>) -> u64 {
    match bucket.put(key, WriteContent::Value(value.into()), ExpectedRevision::Any).await.expect("a definite answer") {
        PutAnswer::Stored(revision) => revision,
        PutAnswer::Conflict(found) => panic!("{found:?}"),
    }
}

fn key(handle: &str) -> Key {
    SeatPause::key_of(handle).expect("a good handle")
}

fn pause(handle: &str, by: &str) -> SeatPause {
    let (handle, by, turn_stopped) = (handle.to_owned(), by.to_owned(), by == "ada");
    let at = "2026-01-02T03:04:05Z".parse().expect("an instant");
    SeatPause { handle, by, why: "it mails the wrong people".to_owned(), at, turn_stopped }
}

fn seat(handle: &str, by: &str, revision: u64) -> Row<SeatPause> {
    Row { record: pause(handle, by), revision }
}

async fn paused<S: Store>(pauses: &SeatPauses<S>, handle: &str, by: &str) -> u64 {
    match pauses.create(&pause(handle, by)).await.expect("a definite answer") {
        CreateAnswer::Created(revision) => revision,
        CreateAnswer::Exists(seat) => panic!("{handle} is paused by {}", seat.record.by),
    }
}

async fn resumed<S: Store>(pauses: &SeatPauses<S>, handle: &str, revision: u64) {
    let resumed = pauses.resume(handle, revision).await.expect("a definite answer");
    assert!(matches!(resumed, ChangeAnswer::Applied(_)), "{handle}: {resumed:?}");
}

async fn news<S: Store, B: Bucket>(
    t: &Fixture<S>,
    follow: &mut RecordWatcher<B, Row<SeatPause>>,
) -> WatchEvent<Row<SeatPause>> {
    t.env.within(t.env.now() + PATIENCE, follow.next()).await.expect("a follow is never silent")
}

async fn all<S: Store, B: Bucket>(
    t: &Fixture<S>,
    follow: &mut RecordWatcher<B, Row<SeatPause>>,
) -> Vec<Row<SeatPause>> {
    match news(t, follow).await {
        WatchEvent::Snapshot { entries, .. } => {
            assert!(entries.iter().all(|(at, seat)| *at == key(&seat.record.handle)));
            entries.into_iter().map(|(_, seat)| seat).collect()
        }
        other => panic!("{other:?}"),
    }
}

/// Waits for a snapshot after an undecodable row was corrected. A stale replica may still return the broken row.
async fn again<S: Store, B: Bucket>(
    t: &Fixture<S>,
    follow: &mut RecordWatcher<B, Row<SeatPause>>,
) -> Vec<Row<SeatPause>> {
    loop {
        match news(t, follow).await {
            WatchEvent::Snapshot { entries, .. } => return entries.into_iter().map(|(_, seat)| seat).collect(),
            WatchEvent::Interrupted(unknown) => assert!(matches!(unknown.cause, Cause::Undecodable(_)), "{unknown}"),
            other @ WatchEvent::Changed(..) => panic!("{other:?}"),
        }
    }
}

async fn ended<S: Store, B: Bucket>(t: &Fixture<S>, follow: &mut RecordWatcher<B, Row<SeatPause>>) -> Unknown {
    match news(t, follow).await {
        WatchEvent::Interrupted(unknown) => unknown,
        other => panic!("{other:?}"),
    }
}

fn names_row(unknown: &Unknown, handle: &str) {
    assert!(matches!(unknown.cause, Cause::Undecodable(_)), "{unknown}");
    assert!(unknown.resource.ends_with(key(handle).as_str()), "{unknown}");
}

/// The first pause of a seat stays. A second one returns who paused the seat, why and when.
pub async fn a_pause_is_created_once<S: Store>(t: Fixture<S>) {
    let p = pauses(&t).await;
    assert_eq!(p.get("alpha").await.unwrap(), None);
    assert_eq!(p.list().await.unwrap(), []);
    let revision = paused(&p, "alpha", "ada").await;
    assert_eq!(p.get("alpha").await.unwrap(), Some(seat("alpha", "ada", revision)));
    let told = p.create(&pause("alpha", "bob")).await.unwrap();
    assert_eq!(told, CreateAnswer::Exists(seat("alpha", "ada", revision)));
    let other = paused(&p, "beta", "bob").await;
    t.lists([seat("alpha", "ada", revision), seat("beta", "bob", other)], || async { p.list().await.unwrap() }).await;
}

/// A resume lifts only the pause that it names. It leaves a marker that a new pause can overwrite.
pub async fn a_resume_lifts_the_pause_that_was_seen<S: Store>(t: Fixture<S>) {
    let p = pauses(&t).await;
    let first = paused(&p, "alpha", "ada").await;
    let other = paused(&p, "beta", "bob").await;
    resumed(&p, "alpha", first).await;
    assert_eq!(p.get("alpha").await.unwrap(), None);
    t.lists([seat("beta", "bob", other)], || async { p.list().await.unwrap() }).await;
    let second = paused(&p, "alpha", "bob").await;
    assert!(second > first);
    for stale in [0, first] {
        let told = p.resume("alpha", stale).await.unwrap();
        assert_eq!(told, ChangeAnswer::Conflict(seat("alpha", "bob", second)), "at {stale}");
        assert_eq!(p.get("alpha").await.unwrap(), Some(seat("alpha", "bob", second)));
    }
    resumed(&p, "alpha", second).await;
}

/// A seat that was never paused, is already resumed, or whose marker was swept cannot be resumed.
pub async fn a_resume_of_nothing_says_so<S: Store>(t: Fixture<S>) {
    let p = pauses(&t).await;
    assert_eq!(p.resume("alpha", 0).await.unwrap(), ChangeAnswer::Absent);
    assert_eq!(bucket(&t).await.get(&key("alpha")).await.unwrap(), None, "nothing was written");
    let first = paused(&p, "alpha", "ada").await;
    resumed(&p, "alpha", first).await;
    assert_eq!(p.resume("alpha", first).await.unwrap(), ChangeAnswer::Absent);
    let marker = bucket(&t).await.get(&key("alpha")).await.unwrap().expect("a marker");
    assert_eq!(bucket(&t).await.purge(&key("alpha"), marker.revision).await.unwrap(), 1);
    for revision in [first, marker.revision] {
        assert_eq!(p.resume("alpha", revision).await.unwrap(), ChangeAnswer::Absent, "at {revision}");
    }
    assert_eq!(p.resume("never", first).await.unwrap(), ChangeAnswer::Absent);
    t.lists([], || async { p.list().await.unwrap() }).await;
    paused(&p, "alpha", "bob").await;
}

/// Of many concurrent pauses one succeeds, and the others return it. Of many concurrent resumes one succeeds.
pub async fn of_many_at_once_one_pauses_and_one_resumes<S: Store>(t: Fixture<S>) {
    let p = pauses(&t).await;
    for round in 0..5 {
        let records: Vec<SeatPause> = (0..16).map(|i| pause("alpha", &format!("p{i}"))).collect();
        let told = join_all(records.iter().map(|record| p.create(record))).await;
        let stands = p.get("alpha").await.unwrap().expect("it is paused");
        let mut won = Vec::new();
        for (record, told) in records.iter().zip(told) {
            match told.expect("a definite answer") {
                CreateAnswer::Created(revision) => won.push((record, revision)),
                CreateAnswer::Exists(seat) => assert_eq!(seat, stands, "round {round}"),
            }
        }
        assert_eq!(won, [(&stands.record, stands.revision)], "round {round}");
        let told = join_all((0..16).map(|_| p.resume("alpha", stands.revision))).await;
        let told: Vec<ChangeAnswer<SeatPause>> =
            told.into_iter().map(|told| told.expect("a definite answer")).collect();
        assert_eq!(
            told.iter().filter(|told| matches!(told, ChangeAnswer::Applied(_))).count(),
            1,
            "round {round}: {told:?}"
        );
        assert!(
            told.iter().all(|told| matches!(told, ChangeAnswer::Applied(_) | ChangeAnswer::Absent)),
            "round {round}: {told:?}"
        );
    }
}

/// An invalid handle is refused before any request is sent. Every other one is stored byte for byte.
pub async fn handles_are_kept_to_the_byte_or_refused<S: Store>(t: Fixture<S>) {
    let asked = Arc::new(AtomicUsize::new(0));
    let count = asked.clone();
    let store = FaultyStore::new(t.store.clone(), t.env.clone(), move |_| {
        count.fetch_add(1, Ordering::Relaxed);
        Fault::None
    });
    let p = SeatPauses::open(&store, &t.settings()).await.expect("the bucket opens");
    for handle in ["", &"a".repeat(5000), &"é".repeat(256)] {
        for refused in [
            p.create(&pause(handle, "ada")).await.map(drop),
            p.resume(handle, 1).await.map(drop),
            p.get(handle).await.map(drop),
        ] {
            let Err(Error::BadArgument(refused)) = refused else { panic!("{handle:?}: {refused:?}") };
            assert_eq!(refused.what, "handle");
        }
    }
    assert_eq!(asked.load(Ordering::Relaxed), 0, "nothing was asked");
    let mut handles: Vec<String> = [
        " ", "a b", ".", ".a", "a..b", "a.b*>", "*", ">", "a:b", "a/b", "../x", "a\tb", "a\u{0}b", "~", "a=b", "🙂",
        "e\u{301}", "é", "%2e", "-rf", "\"x\"", "$KV", "Seat", "seat",
    ]
    .map(str::to_owned)
    .to_vec();
    handles.push("a".repeat(300));
    for handle in &handles {
        let revision = paused(&p, handle, "ada").await;
        assert_eq!(p.get(handle).await.unwrap(), Some(seat(handle, "ada", revision)));
    }
    let mut follow = p.watch();
    for told in [p.list().await.unwrap(), all(&t, &mut follow).await] {
        let mut told: Vec<String> = told.into_iter().map(|seat| seat.record.handle).collect();
        told.sort_unstable();
        handles.sort_unstable();
        assert_eq!(told, handles);
    }
}

/// An undecodable row makes every answer that includes it unknown, by name. Once corrected, it is readable again.
pub async fn an_unreadable_row_is_unknown_until_it_is_corrected<S: Store>(t: Fixture<S>) {
    let (p, b) = (pauses(&t).await, bucket(&t).await);
    let alpha = paused(&p, "alpha", "ada").await;
    let mut follow = p.watch();
    assert_eq!(all(&t, &mut follow).await, [seat("alpha", "ada", alpha)]);
    stored(&b, &Key::parse("node.n1").unwrap(), "another class's").await;
    let foreign = Key::parse("seat_pause.a.b").unwrap();
    for at in [&key("beta"), &foreign] {
        let broken = stored(&b, at, "garbage").await;
        let listed = t.listed(|| p.list(), Result::is_err).await.unwrap_err();
        assert!(matches!(listed.cause, Cause::Undecodable(_)) && *listed.resource == *at.as_str(), "{listed}");
        for look in 0..3 {
            let unknown = ended(&t, &mut follow).await;
            assert!(matches!(unknown.cause, Cause::Undecodable(_)), "look {look}: {unknown}");
            assert!(unknown.resource.ends_with(at.as_str()), "look {look}: {unknown}");
        }
        if *at == foreign {
            assert_eq!(b.purge(at, broken).await.unwrap(), 1);
        } else {
            let whole = [
                p.get("beta").await.map(drop),
                p.create(&pause("beta", "bob")).await.map(drop),
                p.resume("beta", alpha).await.map(drop),
            ];
            for unknown in whole {
                let unknown = unknown.unwrap_err().unknown().cloned().expect("unknown");
                assert!(
                    matches!(unknown.cause, Cause::Undecodable(_)) && *unknown.resource == *at.as_str(),
                    "{unknown}"
                );
            }
            stored(&b, at, pause("beta", "bob").encode()).await;
        }
        assert_eq!(p.get("alpha").await.unwrap(), Some(seat("alpha", "ada", alpha)), "the others are as they were");
        let handles =
            |back: &Vec<Row<SeatPause>>| back.iter().map(|seat| seat.record.handle.clone()).collect::<Vec<_>>();
        let back = eventually(&t.env, "everything is told anew", || async {
            p.list().await.ok().filter(|back| handles(back) == ["alpha", "beta"])
        })
        .await;
        assert_eq!(again(&t, &mut follow).await, back);
    }
    // A resume needs only the revision of a row, not its content.
    let broken = stored(&b, &key("beta"), "garbage").await;
    names_row(&ended(&t, &mut follow).await, "beta");
    resumed(&p, "beta", broken).await;
    assert_eq!(again(&t, &mut follow).await, [seat("alpha", "ada", alpha)]);
}

/// A watcher first gets a snapshot of every pause, then each change in order.
pub async fn a_follow_begins_with_every_pause_and_misses_no_change<S: Store>(t: Fixture<S>) {
    let (p, b) = (pauses(&t).await, bucket(&t).await);
    let mut early = p.watch();
    assert_eq!(all(&t, &mut early).await, [], "no pause is an answer");
    let alpha = paused(&p, "alpha", "ada").await;
    let mut follow = p.watch();
    assert_eq!(all(&t, &mut follow).await, [seat("alpha", "ada", alpha)]);
    stored(&b, &Key::parse("node.n1").unwrap(), "another class's").await;
    let beta = paused(&p, "beta", "bob").await;
    assert_eq!(news(&t, &mut follow).await, WatchEvent::Changed(key("beta"), Some(seat("beta", "bob", beta))));
    resumed(&p, "alpha", alpha).await;
    assert_eq!(news(&t, &mut follow).await, WatchEvent::Changed(key("alpha"), None));
    let again = paused(&p, "alpha", "bob").await;
    assert_eq!(news(&t, &mut follow).await, WatchEvent::Changed(key("alpha"), Some(seat("alpha", "bob", again))));
    assert_eq!(p.resume("alpha", alpha).await.unwrap(), ChangeAnswer::Conflict(seat("alpha", "bob", again)));
    // This watcher was not polled meanwhile. It gets the newest state of each seat.
    let mut told = std::collections::BTreeMap::new();
    while told.len() < 2 || told[&key("alpha")] != Some(again) {
        match news(&t, &mut early).await {
            WatchEvent::Changed(key, seat) => told.insert(key, seat.map(|seat| seat.revision)),
            other => panic!("{other:?}"),
        };
    }
    assert_eq!(told[&key("beta")], Some(beta));
}

/// Late, duplicate and stale deliveries of a scan do not replace newer state.
pub async fn nothing_older_than_the_answer_is_told<S: Store>(t: Fixture<S>) {
    let p = pauses(&t).await;
    for fault in [Fault::Stale, Fault::Replay, Fault::Split(0), Fault::Split(1)] {
        let name = |handle: &str| format!("{fault:?}-{handle}").to_lowercase();
        let (alpha, beta, gamma) = (name("alpha"), name("beta"), name("gamma"));
        let f = faulty(&t, [fault]).await;
        // A stale replica shows alpha as resumed, which was true earlier.
        let first = paused(&p, &alpha, "ada").await;
        resumed(&p, &alpha, first).await;
        assert_eq!(f.get(&alpha).await.unwrap(), None);
        let alpha_at = paused(&p, &alpha, "ada").await;
        f.get(&alpha).await.unwrap().expect("paused again");
        let beta_at = paused(&p, &beta, "bob").await;
        let mut follow = f.watch();
        let mut told = all(&t, &mut follow).await;
        told.retain(|seat| seat.record.handle == alpha || seat.record.handle == beta);
        assert_eq!(told, [seat(&alpha, "ada", alpha_at), seat(&beta, "bob", beta_at)], "{fault:?}");
        let gamma_at = paused(&p, &gamma, "bob").await;
        let news = news(&t, &mut follow).await;
        assert_eq!(news, WatchEvent::Changed(key(&gamma), Some(seat(&gamma, "bob", gamma_at))), "{fault:?}");
    }
}

/// A scan that ends too early or stalls is completed with reads from the leader.
pub async fn a_follow_of_a_short_pass_begins_with_every_pause<S: Store>(t: Fixture<S>) {
    let p = pauses(&t).await;
    let mut want = Vec::new();
    for handle in ["alpha", "beta", "gamma"] {
        want.push(seat(handle, "ada", paused(&p, handle, "ada").await));
    }
    let began = join_all([Fault::Split(0), Fault::Split(2), Fault::Silent(0), Fault::Silent(2)].map(|fault| {
        let (t, want) = (&t, &want);
        async move {
            let f = faulty(t, [fault]).await;
            let mut follow = f.watch();
            let told = all(t, &mut follow).await;
            assert_eq!(told, *want, "{fault:?}");
            (fault, f, follow)
        }
    }))
    .await;
    // Watchers whose scan continues also get later changes from it.
    let delta = paused(&p, "delta", "bob").await;
    for (fault, _, mut follow) in began {
        if matches!(fault, Fault::Split(_)) {
            let news = news(&t, &mut follow).await;
            assert_eq!(news, WatchEvent::Changed(key("delta"), Some(seat("delta", "bob", delta))), "{fault:?}");
        }
    }
}

/// A lost scan interrupts the watch, before or after its snapshot. The watcher then gets a new snapshot.
pub async fn a_follow_that_ended_begins_again_with_everything<S: Store>(t: Fixture<S>) {
    let p = pauses(&t).await;
    let mut want = Vec::new();
    for handle in ["alpha", "beta"] {
        want.push(seat(handle, "ada", paused(&p, handle, "ada").await));
    }
    // The first scan fails while it opens, the second after one change.
    let f = faulty(&t, [Fault::Broken(1), Fault::Broken(3)]).await;
    let mut follow = f.watch();
    let unknown = ended(&t, &mut follow).await;
    assert_eq!((unknown.op, matches!(unknown.cause, Cause::Garbage(_))), ("watch", true), "{unknown}");
    assert_eq!(all(&t, &mut follow).await, want);
    let gamma = seat("gamma", "bob", paused(&p, "gamma", "bob").await);
    assert_eq!(news(&t, &mut follow).await, WatchEvent::Changed(key("gamma"), Some(gamma.clone())));
    let delta = seat("delta", "bob", paused(&p, "delta", "bob").await);
    resumed(&p, "alpha", want[0].revision).await;
    let unknown = ended(&t, &mut follow).await;
    assert!(matches!(unknown.cause, Cause::Garbage(_)), "{unknown}");
    assert_eq!(all(&t, &mut follow).await, [want[1].clone(), delta, gamma]);
    let epsilon = paused(&p, "epsilon", "bob").await;
    assert_eq!(news(&t, &mut follow).await, WatchEvent::Changed(key("epsilon"), Some(seat("epsilon", "bob", epsilon))));
}

/// Without a reply every answer about a pause is unknown, and watchers are interrupted.
pub async fn without_an_answer_nothing_is_said_of_a_pause<S: Store>(t: Fixture<S>) {
    let p = pauses(&t).await;
    let alpha = paused(&p, "alpha", "ada").await;
    for (fault, landed) in [(Fault::DropRequest, false), (Fault::DropReply, true)] {
        let store = FaultyStore::new(t.store.clone(), t.env.clone(), move |_| fault);
        let f = SeatPauses::open(&store, &t.settings()).await.expect("opening never fails");
        let landing = |error: Error| error.unknown().expect("unknown").landing;
        assert_eq!(landing(f.create(&pause("beta", "bob")).await.unwrap_err()), Landing::InFlight);
        assert_eq!(landing(f.resume("alpha", alpha).await.unwrap_err()), Landing::InFlight);
        assert_eq!(landing(f.get("alpha").await.unwrap_err()), Landing::Settled);
        assert_eq!(f.dispatch("nobody").await.or_safe_default(), Ok(Dispatch::Defer), "it may be paused");
        assert_eq!(f.list().await.unwrap_err().landing, Landing::Settled);
        assert_eq!(ended(&t, &mut f.watch()).await.op, "watch");
        assert_eq!(p.get("beta").await.unwrap().is_some(), landed, "{fault:?}");
        assert_eq!(p.get("alpha").await.unwrap().is_none(), landed, "{fault:?}");
    }
    assert_eq!(p.dispatch("beta").await, Ok(Dispatch::Defer));
    assert_eq!(p.dispatch("alpha").await, Ok(Dispatch::Deliver));
    assert_eq!(p.dispatch("").await.or_safe_default().unwrap_err().what, "handle");
    let beta = p.get("beta").await.unwrap().expect("it landed");
    let told = p.create(&pause("beta", "bob")).await.unwrap();
    assert_eq!(told, CreateAnswer::Exists(beta), "asked again, it is told its own");
    assert_eq!(p.resume("alpha", alpha).await.unwrap(), ChangeAnswer::Absent, "and this that it is done");
}

/// A stale replica returns an earlier pause. The reply is rejected, and the read is repeated.
pub async fn the_past_resumes_nothing<S: Store>(t: Fixture<S>) {
    let p = pauses(&t).await;
    let behind = Arc::new(AtomicUsize::new(0));
    let left = behind.clone();
    let store = FaultyStore::new(t.store.clone(), t.env.clone(), move |call: &BucketCall<'_>| {
        let stale = call.verb == BucketVerb::Read
            && left.try_update(Ordering::Relaxed, Ordering::Relaxed, |n| n.checked_sub(1)).is_ok();
        if stale { Fault::Stale } else { Fault::None }
    });
    let f = SeatPauses::open(&store, &t.settings()).await.expect("the bucket opens");
    let first = paused(&p, "alpha", "ada").await;
    assert_eq!(f.get("alpha").await.unwrap(), Some(seat("alpha", "ada", first)));
    resumed(&p, "alpha", first).await;
    let second = paused(&p, "alpha", "bob").await;
    assert_eq!(f.get("alpha").await.unwrap(), Some(seat("alpha", "bob", second)));
    for reads in 1..4 {
        behind.store(reads, Ordering::Relaxed);
        assert_eq!(f.resume("alpha", first).await.unwrap(), ChangeAnswer::Conflict(seat("alpha", "bob", second)));
        behind.store(reads, Ordering::Relaxed);
        let told = f.create(&pause("alpha", "cyd")).await.unwrap();
        assert_eq!(told, CreateAnswer::Exists(seat("alpha", "bob", second)));
    }
    behind.store(usize::MAX, Ordering::Relaxed);
    assert_eq!(f.get("alpha").await.unwrap(), Some(seat("alpha", "bob", second)));
    assert_eq!(p.get("alpha").await.unwrap(), Some(seat("alpha", "bob", second)), "nothing was touched");
}

/// Watchers are not notified of a purge, so a resume leaves a marker. The later sweep of that marker is not notified
/// either.
pub async fn a_purge_is_told_to_nobody<S: Store>(t: Fixture<S>) {
    let (p, b) = (pauses(&t).await, bucket(&t).await);
    let alpha = paused(&p, "alpha", "ada").await;
    let mut follow = p.watch();
    assert_eq!(all(&t, &mut follow).await, [seat("alpha", "ada", alpha)]);
    assert_eq!(b.purge(&key("alpha"), alpha).await.unwrap(), 1);
    let beta = paused(&p, "beta", "bob").await;
    assert_eq!(news(&t, &mut follow).await, WatchEvent::Changed(key("beta"), Some(seat("beta", "bob", beta))));
    resumed(&p, "beta", beta).await;
    assert_eq!(news(&t, &mut follow).await, WatchEvent::Changed(key("beta"), None));
    let marker = b.get(&key("beta")).await.unwrap().expect("a marker");
    assert_eq!(b.purge(&key("beta"), marker.revision).await.unwrap(), 1);
    let gamma = paused(&p, "gamma", "bob").await;
    assert_eq!(news(&t, &mut follow).await, WatchEvent::Changed(key("gamma"), Some(seat("gamma", "bob", gamma))));
    assert_eq!(all(&t, &mut p.watch()).await, [seat("gamma", "bob", gamma)], "and whoever begins now knows of neither");
}

/// A pause must name who asked for it.
pub async fn pause_without_a_name_is_refused<S: Store>(t: Fixture<S>) {
    let p = pauses(&t).await;
    let refused = p.create(&pause("alpha", "")).await.unwrap_err();
    assert!(matches!(&refused, Error::BadArgument(refused) if refused.what == "by"), "{refused}");
    assert_eq!(p.get("alpha").await.unwrap(), None);
}
