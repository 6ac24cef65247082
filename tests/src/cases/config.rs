//! The activation pointer and the configuration body that belongs to it.

use std::collections::HashSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use bytes::Bytes;
use coordproto::answer::{BadArgument, Cause, Error, Landing, Unknown};
use coordproto::key::Key;
use coordproto::record::config::{ActivationProposal, PointerRecord, RevisionOrigin, bodies, body_key, pointer_key};
use coordproto::slot::CONFIG;
use engine::env::Env;
use engine::lease::RenewAnswer;
use engine::slots::config::{ActivationAnswer, Activations, ActiveRevision, RevisionBody};
use engine::store::faulty::{BucketCall, BucketVerb, Fault, FaultyStore};
use engine::store::{Bucket, ExpectedRevision, PutAnswer, Store, VALUE_BYTES_MAX, WriteContent};
use engine::tasks;
use futures_util::future::join_all;
use parking_lot::Mutex;

use crate::{Fixture, before_it_goes_on, eventually, held, terms};

const FIRST: &str = "2026-01-02T03:04:06Z";

async fn activations<S: Store>(t: &Fixture<S>) -> Activations<S> {
    on(t, &t.store).await
}

async fn on<S: Store, T: Store>(t: &Fixture<S>, store: &T) -> Activations<T> {
    Activations::open(store, &t.settings()).await.expect("the bucket opens")
}

/// Activations with a random delay at every step, so that they overtake each other on every store.
async fn jostled<S: Store>(t: &Fixture<S>) -> Activations<FaultyStore<S>> {
    let env = t.env.clone();
    on(
        t,
        &FaultyStore::new(t.store.clone(), t.env.clone(), move |_| Fault::Delay(env.jitter(Duration::from_millis(5)))),
    )
    .await
}

/// The configuration bucket, for reading and writing what this family does not.
async fn bucket<S: Store>(t: &Fixture<S>) -> S::Bucket {
    t.settings().open(&t.store, &CONFIG).await.expect("the bucket opens")
}

async fn kept<B: Bucket>(bucket: &B) -> Vec<Key> {
    bucket.index(&bodies(), bucket.deadline()).await.expect("an index").keys().collect()
}

async fn stored<B: Bucket>(bucket: &B, key: &Key, write: WriteContent) -> u64 {
    match bucket.put(key, write, ExpectedRevision::Any).await.expect("a definite answer") {
        PutAnswer::Stored(revision) => revision,
        PutAnswer::Conflict(found) => panic!("{found:?}"),
    }
}

fn origin(author: &str) -> RevisionOrigin {
    let created_at = "2026-01-02T03:04:05Z".parse().expect("an instant");
    RevisionOrigin {
        author: author.to_owned(),
        author_kind: "operator".to_owned(),
        source: "api".to_owned(),
        created_at,
    }
}

fn proposal(revision: &str) -> ActivationProposal {
    ActivationProposal::new(revision, origin("ada"))
}

fn expecting(revision: &str, expect: &str) -> ActivationProposal {
    ActivationProposal { expect: Some(expect.to_owned()), ..proposal(revision) }
}

fn only_first(revision: &str) -> ActivationProposal {
    ActivationProposal { expect_absent: true, ..proposal(revision) }
}

fn body(revision: &str) -> Bytes {
    format!("sealed {revision}").into()
}

async fn activate<S: Store>(a: &Activations<S>, proposal: &ActivationProposal) -> Result<ActivationAnswer, Error> {
    a.activate(proposal, body(&proposal.revision), FIRST.parse().expect("an instant")).await
}

async fn activated<S: Store>(a: &Activations<S>, proposal: &ActivationProposal) -> ActiveRevision {
    match activate(a, proposal).await.expect("a definite answer") {
        ActivationAnswer::Activated(target) => target,
        ActivationAnswer::Conflict(target) => panic!("{} stands", target.revision),
    }
}

/// Expects this target and body, and no other stored body.
async fn stands<S: Store>(t: &Fixture<S>, want: &ActiveRevision, bytes: &Bytes) {
    let a = activations(t).await;
    assert_eq!(a.target().await.unwrap().as_ref(), Some(want));
    assert_eq!(a.payload(&want.revision).await.unwrap(), RevisionBody::Body(bytes.clone()));
    keeps(t, &bucket(t).await, 1).await;
}

/// Waits until this many bodies are stored. A purge of an old body may be applied late.
async fn keeps<S: Store>(t: &Fixture<S>, bucket: &S::Bucket, want: usize) {
    eventually(&t.env, "so many bodies are kept", || async { (kept(bucket).await.len() == want).then_some(()) }).await;
}

/// At first no revision is current. An activation makes a revision current with its body, and removes the previous body.
pub async fn an_activation_moves_the_pointer_and_brings_its_body<S: Store>(t: Fixture<S>) {
    let a = activations(&t).await;
    assert_eq!(a.target().await.unwrap(), None);
    assert_eq!(a.payload("cfg-1").await.unwrap(), RevisionBody::NotCurrent(None));
    assert_eq!(a.payload("").await.unwrap(), RevisionBody::NotCurrent(None));
    let first = activated(&a, &proposal("cfg-1")).await;
    let (origin, activated_at) = (origin("ada"), FIRST.parse().unwrap());
    assert_eq!(first, ActiveRevision { revision: "cfg-1".to_owned(), epoch: first.epoch, origin, activated_at });
    stands(&t, &first, &body("cfg-1")).await;
    assert_eq!(a.payload("cfg-2").await.unwrap(), RevisionBody::NotCurrent(Some(first.clone())));
    let second = activated(&a, &proposal("cfg 2/é.x")).await;
    assert!(second.epoch > first.epoch);
    stands(&t, &second, &body("cfg 2/é.x")).await;
    assert_eq!(a.payload("cfg-1").await.unwrap(), RevisionBody::NotCurrent(Some(second)));
    assert_eq!(
        bucket(&t).await.get(&pointer_key()).await.unwrap().unwrap().value.map(|value| value.len() < 400),
        Some(true)
    );
}

/// An invalid activation fails with the first rule it breaks, before any request. The author's label is free text.
pub async fn an_activation_is_judged_before_anything_is_asked<S: Store>(t: Fixture<S>) {
    let asked = Arc::new(AtomicUsize::new(0));
    let count = asked.clone();
    let store = FaultyStore::new(t.store.clone(), t.env.clone(), move |_| {
        count.fetch_add(1, Ordering::Relaxed);
        Fault::None
    });
    let a = on(&t, &store).await;
    let nobody =
        RevisionOrigin { author: String::new(), author_kind: String::new(), source: String::new(), ..origin("") };
    let both = ActivationProposal {
        revision: String::new(),
        origin: nobody,
        expect: Some("cfg-0".to_owned()),
        expect_absent: true,
    };
    let too_large = Bytes::from(vec![b'x'; VALUE_BYTES_MAX + 1]);
    let mut broken = vec![("revision", both.clone())];
    let mut next = |what, change: fn(&mut ActivationProposal)| {
        let mut proposal = broken.last().expect("one").1.clone();
        change(&mut proposal);
        broken.push((what, proposal));
    };
    next("revision", |p| p.revision = "r".repeat(1020));
    next("author kind", |p| p.revision = "cfg-1".to_owned());
    next("source", |p| p.origin.author_kind = "node".to_owned());
    next("expectation", |p| p.origin.source = "seed".to_owned());
    next("expectation", |p| (p.expect, p.expect_absent) = (Some(String::new()), false));
    next("body", |p| p.expect = None);
    for (what, proposal) in &broken {
        let refused = a.activate(proposal, too_large.clone(), FIRST.parse().unwrap()).await;
        let Err(Error::BadArgument(refused)) = refused else { panic!("{proposal:?}: {refused:?}") };
        assert_eq!(refused.what, *what, "{refused}");
    }
    let chatty = ActivationProposal::new("cfg-1", origin(&"a".repeat(VALUE_BYTES_MAX)));
    let refused = activate(&a, &chatty).await.unwrap_err();
    assert!(matches!(&refused, Error::BadArgument(BadArgument { what: "origin", .. })), "{refused}");
    assert_eq!(asked.load(Ordering::Relaxed), 0, "nothing was asked");
    let (_, good) = broken.last().unwrap();
    let target = activated(&a, good).await;
    assert_eq!((&*target.origin.author, &*target.origin.author_kind), ("", "node"));
    stands(&t, &target, &body("cfg-1")).await;
}

/// The largest allowed body is stored. A larger one is refused by size and limit, without disturbing other requests.
pub async fn a_body_too_large_is_refused_and_disturbs_nobody<S: Store>(t: Fixture<S>) {
    let (a, leases) = (activations(&t).await, t.leases().await);
    let lease = held(&leases, &terms(&leases, "seat:alpha", "n1:1")).await;
    let renewals = tasks::spawn({
        let env = t.env.clone();
        async move {
            for _ in 0..50 {
                assert_eq!(leases.renew(&lease).await, Ok(RenewAnswer::Extended));
                env.sleep(Duration::from_millis(2)).await;
            }
        }
    });
    let sized = async |size: usize| a.activate(&proposal("cfg-1"), vec![7; size].into(), FIRST.parse().unwrap()).await;
    for size in [VALUE_BYTES_MAX + 1, 1_048_575, 1_048_576, 1_048_577, 8 << 20] {
        let Err(Error::BadArgument(refused)) = sized(size).await else { panic!("{size} bytes are too many") };
        assert_eq!(refused.what, "body");
        assert!(refused.given.starts_with(&format!("{size} bytes")), "{refused}");
        assert!(refused.rule.contains(&VALUE_BYTES_MAX.to_string()), "{refused}");
    }
    assert_eq!(a.target().await.unwrap(), None, "nothing of them stays");
    assert_eq!(kept(&bucket(&t).await).await, []);
    for size in [0, 1, VALUE_BYTES_MAX] {
        let ActivationAnswer::Activated(target) = sized(size).await.unwrap() else { panic!("{size} bytes fit") };
        stands(&t, &target, &vec![7; size].into()).await;
    }
    renewals.join().await;
}

/// An expected revision conflicts with a different one, and expected absence with any pointer. The loser gets the current
/// target.
pub async fn an_expectation_fails_against_another_pointer_only<S: Store>(t: Fixture<S>) {
    let a = activations(&t).await;
    let first = activated(&a, &expecting("cfg-1", "cfg-0")).await;
    assert_eq!(activate(&a, &only_first("cfg-2")).await.unwrap(), ActivationAnswer::Conflict(first.clone()));
    assert_eq!(activate(&a, &only_first("cfg-1")).await.unwrap(), ActivationAnswer::Conflict(first.clone()));
    assert_eq!(activate(&a, &expecting("cfg-2", "cfg-0")).await.unwrap(), ActivationAnswer::Conflict(first.clone()));
    assert_eq!(activate(&a, &expecting("cfg-1", "cfg-0")).await.unwrap(), ActivationAnswer::Conflict(first.clone()));
    stands(&t, &first, &body("cfg-1")).await;
    let again = activated(&a, &expecting("cfg-1", "cfg-1")).await;
    let second = activated(&a, &expecting("cfg-2", "cfg-1")).await;
    assert!(first.epoch < again.epoch && again.epoch < second.epoch);
    stands(&t, &second, &body("cfg-2")).await;
    // A removed pointer counts as absent, and epochs continue from where they were.
    stored(&bucket(&t).await, &pointer_key(), WriteContent::Removal).await;
    assert_eq!(a.target().await.unwrap(), None);
    let third = activated(&a, &only_first("cfg-3")).await;
    assert!(third.epoch > second.epoch);
    stands(&t, &third, &body("cfg-3")).await;
}

/// Activating the same revision and bytes again gives a new epoch and a later instant.
pub async fn identical_bytes_again_are_a_new_epoch<S: Store>(t: Fixture<S>) {
    let a = activations(&t).await;
    let mut before = activated(&a, &proposal("cfg-1")).await;
    for _ in 0..5 {
        let again = activated(&a, &proposal("cfg-1")).await;
        assert!(again.epoch > before.epoch && again.activated_at > before.activated_at);
        stands(&t, &again, &body("cfg-1")).await;
        before = again;
    }
    // The same revision sealed again has new bytes, and readers get those.
    let sealed = Bytes::from("sealed with the new key");
    let ActivationAnswer::Activated(anew) =
        a.activate(&proposal("cfg-1"), sealed.clone(), FIRST.parse().unwrap()).await.unwrap()
    else {
        panic!("it expects nothing")
    };
    stands(&t, &anew, &sealed).await;
}

/// An activation is later than the one it replaces, to the millisecond, even if the node's clock is slow.
pub async fn every_activation_is_later_than_the_one_it_replaces<S: Store>(t: Fixture<S>) {
    let a = activations(&t).await;
    for (now, published) in [
        ("2026-01-02T03:04:05.5Z", "2026-01-02T03:04:05.5Z"),
        ("2026-01-02T03:04:05.5Z", "2026-01-02T03:04:05.501Z"),
        ("2026-01-02T03:04:05.5019Z", "2026-01-02T03:04:05.502Z"),
        ("2026-01-02T03:04:05.5034Z", "2026-01-02T03:04:05.5034Z"),
        ("2026-01-02T03:04:05.5039999Z", "2026-01-02T03:04:05.5044Z"),
        ("2020-01-01T00:00:00Z", "2026-01-02T03:04:05.5054Z"),
        ("2026-01-02T03:04:05.506Z", "2026-01-02T03:04:05.506Z"),
    ] {
        let told = a.activate(&proposal("cfg-1"), body("cfg-1"), now.parse().unwrap()).await.unwrap();
        let ActivationAnswer::Activated(target) = told else { panic!("it expects nothing") };
        assert_eq!(target.activated_at, published.parse().unwrap(), "at {now}");
        assert_eq!(a.target().await.unwrap(), Some(target), "what is told is what is published");
    }
}

/// Of many concurrent first activations one succeeds. Every reader gets its bytes, although all activate the same revision.
pub async fn of_many_first_activations_one_is_and_its_body_stands<S: Store>(t: Fixture<S>) {
    let a = jostled(&t).await;
    let sealed: Vec<Bytes> = (0..16).map(|node| Bytes::from(format!("sealed by {node}"))).collect();
    let told = join_all(sealed.iter().enumerate().map(async |(node, sealed)| {
        let proposal = ActivationProposal { origin: origin(&format!("n{node}")), ..only_first("cfg-1") };
        a.activate(&proposal, sealed.clone(), FIRST.parse().unwrap()).await.expect("a definite answer")
    }))
    .await;
    let won: Vec<usize> = (0..16).filter(|node| matches!(&told[*node], ActivationAnswer::Activated(_))).collect();
    let [won] = won[..] else { panic!("{won:?} won") };
    let ActivationAnswer::Activated(target) = &told[won] else { unreachable!("it won") };
    assert_eq!(target.origin.author, format!("n{won}"));
    for (node, told) in told.iter().enumerate() {
        assert!(node == won || *told == ActivationAnswer::Conflict(target.clone()), "{node}: {told:?}");
    }
    stands(&t, target, &sealed[won]).await;
}

/// Of many that expect the current revision, one replaces it. Without an expectation each succeeds, with its own epoch and
/// instant.
pub async fn of_many_at_once_each_has_an_epoch_of_its_own<S: Store>(t: Fixture<S>) {
    let a = jostled(&t).await;
    activated(&a, &proposal("cfg-0")).await;
    let names: Vec<String> = (1..13).map(|i| format!("cfg-{i}")).collect();
    let told = join_all(names.iter().map(async |name| activate(&a, &expecting(name, "cfg-0")).await.unwrap())).await;
    let mut won: Vec<ActiveRevision> = Vec::new();
    for told in &told {
        match told {
            ActivationAnswer::Activated(target) => won.push(target.clone()),
            ActivationAnswer::Conflict(target) => assert_ne!(target.revision, "cfg-0"),
        }
    }
    let [first] = &won[..] else { panic!("{won:?}") };
    stands(&t, first, &body(&first.revision)).await;
    let mut told: Vec<ActiveRevision> =
        join_all(names.iter().map(async |name| activated(&a, &proposal(name)).await)).await;
    told.sort_by_key(|target| target.epoch);
    for pair in told.windows(2) {
        assert!(pair[0].epoch < pair[1].epoch, "{pair:?}");
        assert!(pair[0].activated_at.as_millisecond() < pair[1].activated_at.as_millisecond(), "{pair:?}");
    }
    let last = told.last().unwrap();
    stands(&t, last, &body(&last.revision)).await;
}

/// During a hundred activations, a reader of the pointer always finds its body. At the end the last activation is current.
pub async fn a_pointer_is_never_read_without_its_body<S: Store>(t: Fixture<S>) {
    let a = jostled(&t).await;
    let mut last = activated(&a, &proposal("cfg-0")).await;
    let done = Arc::new(AtomicUsize::new(0));
    let readers: Vec<_> = (0..3)
        .map(|_| {
            let (a, done) = (a.clone(), done.clone());
            tasks::spawn(async move {
                let (mut epoch, mut read) = (0, 0_u32);
                while done.load(Ordering::Relaxed) == 0 {
                    let target = a.target().await.expect("a definite answer").expect("a pointer");
                    assert!(target.epoch >= epoch, "{} after {epoch}", target.epoch);
                    epoch = target.epoch;
                    match a.payload(&target.revision).await.expect("a definite answer") {
                        RevisionBody::Body(bytes) => {
                            assert_eq!(bytes, body(&target.revision));
                            read += 1;
                        }
                        RevisionBody::NotCurrent(other) => assert!(other.expect("a pointer").epoch > epoch),
                    }
                }
                read
            })
        })
        .collect();
    for round in 1..=50 {
        let names = [format!("cfg-{round}"), "cfg-again".to_owned()];
        let told = join_all(names.iter().map(async |name| activated(&a, &proposal(name)).await)).await;
        last = told.into_iter().max_by_key(|target| target.epoch).unwrap();
    }
    done.store(1, Ordering::Relaxed);
    for reader in readers {
        assert!(reader.join().await > 0);
    }
    stands(&t, &last, &body(&last.revision)).await;
}

/// Injects the fault into calls of this verb whose key has this prefix.
fn befalls(
    verb: BucketVerb,
    about: &'static str,
    fault: Fault,
) -> impl FnMut(&BucketCall<'_>) -> Fault + Send + 'static {
    move |call| if call.verb == verb && call.about.starts_with(about) { fault } else { Fault::None }
}

fn unknown(told: Result<ActivationAnswer, Error>) -> Unknown {
    let unknown = told.unwrap_err().unknown().cloned().expect("unknown");
    assert_eq!((unknown.op, &*unknown.resource), ("activate", "cfg-2"), "{unknown}");
    unknown
}

/// An activation without the pointer or its body fails. A pointer write in doubt has its body. The next activation cleans
/// up.
pub async fn an_activation_without_an_answer_may_land_and_has_its_body<S: Store>(t: Fixture<S>) {
    let (faulty, b) = (FaultyStore::new(t.store.clone(), t.env.clone(), |_| Fault::None), bucket(&t).await);
    let f = on(&t, &faulty).await;
    for (verb, about, fault, landing, lands) in [
        (BucketVerb::Read, "pointer", Fault::DropRequest, Landing::Settled, false),
        (BucketVerb::Put, "body.", Fault::DropRequest, Landing::Settled, false),
        (BucketVerb::Put, "body.", Fault::DropReply, Landing::Settled, false),
        (BucketVerb::Put, "pointer", Fault::DropRequest, Landing::InFlight, false),
        (BucketVerb::Put, "pointer", Fault::DropReply, Landing::InFlight, true),
    ] {
        let first = activated(&f, &proposal("cfg-1")).await;
        stands(&t, &first, &body("cfg-1")).await;
        faulty.choose(befalls(verb, about, fault));
        assert_eq!(unknown(activate(&f, &proposal("cfg-2")).await).landing, landing, "{verb:?} {about} {fault:?}");
        faulty.choose(|_| Fault::None);
        let target = f.target().await.unwrap().expect("a pointer");
        assert_eq!(target.revision, if lands { "cfg-2" } else { "cfg-1" }, "{verb:?} {about} {fault:?}");
        assert_eq!(target.epoch > first.epoch, lands);
        assert_eq!(f.payload(&target.revision).await.unwrap(), RevisionBody::Body(body(&target.revision)));
        if lands {
            // A retry with the same expectation conflicts with its own first write.
            assert_eq!(activate(&f, &expecting("cfg-2", "cfg-1")).await.unwrap(), ActivationAnswer::Conflict(target));
        }
    }
    assert!(kept(&b).await.len() > 1, "the last leaves what it replaced");
    let last = activated(&f, &proposal("cfg-1")).await;
    stands(&t, &last, &body("cfg-1")).await;
}

/// A pointer write that arrives late finds its body. One that was overtaken is rejected and leaves nothing behind.
pub async fn a_late_pointer_has_its_body_or_does_not_land<S: Store>(t: Fixture<S>) {
    let faulty = FaultyStore::new(t.store.clone(), t.env.clone(), |_| Fault::None);
    let (f, a) = (on(&t, &faulty).await, Arc::new(activations(&t).await));
    for overtaken in [false, true] {
        let first = activated(&f, &proposal("cfg-1")).await;
        let third = Arc::new(Mutex::new(None));
        let (meanwhile, over, stands_yet) = (a.clone(), third.clone(), first.clone());
        faulty.choose(move |call| {
            if call.verb != BucketVerb::Put || !call.about.starts_with("pointer") {
                return Fault::None;
            }
            before_it_goes_on(async {
                assert_eq!(meanwhile.target().await.unwrap().as_ref(), Some(&stands_yet), "not yet");
                assert_eq!(meanwhile.payload("cfg-1").await.unwrap(), RevisionBody::Body(body("cfg-1")));
                if overtaken {
                    *over.lock() = Some(activated(&meanwhile, &expecting("cfg-3", "cfg-1")).await);
                }
            });
            Fault::Late(Duration::ZERO)
        });
        assert_eq!(unknown(activate(&f, &proposal("cfg-2")).await).landing, Landing::InFlight);
        faulty.choose(|_| Fault::None);
        eventually(&t.env, "the late write arrives", || async { (faulty.late_writes() == 0).then_some(()) }).await;
        let third = third.lock().take();
        if let Some(third) = third {
            stands(&t, &third, &body("cfg-3")).await;
        } else {
            let target = f.target().await.unwrap().expect("a pointer");
            assert!(target.revision == "cfg-2" && target.epoch > first.epoch, "{target:?}");
            assert_eq!(f.payload("cfg-2").await.unwrap(), RevisionBody::Body(body("cfg-2")));
        }
    }
}

/// A failed cleanup of old bodies does not fail the activation. The next one cleans up.
pub async fn what_is_not_erased_is_left_to_the_next<S: Store>(t: Fixture<S>) {
    let (faulty, b) = (FaultyStore::new(t.store.clone(), t.env.clone(), |_| Fault::None), bucket(&t).await);
    let f = on(&t, &faulty).await;
    activated(&f, &proposal("cfg-0")).await;
    for (verb, fault) in [
        (BucketVerb::Index, Fault::DropRequest),
        (BucketVerb::Index, Fault::Delay(Duration::from_secs(60))),
        (BucketVerb::Purge, Fault::DropRequest),
        (BucketVerb::Purge, Fault::Delay(Duration::from_secs(60))),
    ] {
        faulty.choose(befalls(verb, "", fault));
        let before = kept(&b).await.len();
        let target = activated(&f, &proposal("cfg-1")).await;
        assert_eq!(kept(&b).await.len(), before + 1, "{verb:?} {fault:?}");
        assert_eq!(f.target().await.unwrap(), Some(target));
        assert_eq!(f.payload("cfg-1").await.unwrap(), RevisionBody::Body(body("cfg-1")));
    }
    // Another attempt writes its body after the pointer moved. The cleanup runs later and must spare that body.
    let before = f.target().await.unwrap().expect("a pointer").epoch;
    let below = b.clone();
    faulty.choose(move |call| {
        if call.verb == BucketVerb::Index {
            before_it_goes_on(async {
                let moved = below.get(&pointer_key()).await.unwrap().expect("a pointer").revision;
                assert!(moved > before, "the pointer moves first");
                stored(&below, &body_key("cfg-2", "f").unwrap(), WriteContent::Value(body("cfg-2"))).await;
            });
        }
        Fault::None
    });
    let target = activated(&f, &proposal("cfg-1")).await;
    // Older bodies are gone.
    keeps(&t, &b, 2).await;
    faulty.choose(|_| Fault::None);
    let pointer = b.get(&pointer_key()).await.unwrap().unwrap();
    assert_eq!(pointer.revision, target.epoch);
    let record = PointerRecord::decode(&pointer.value.unwrap()).unwrap();
    let record = PointerRecord { revision: "cfg-2".to_owned(), attempt: "f".to_owned(), ..record };
    let put =
        b.put(&pointer_key(), WriteContent::Value(record.encode()), ExpectedRevision::At(target.epoch)).await.unwrap();
    assert!(matches!(put, PutAnswer::Stored(_)));
    assert_eq!(f.payload("cfg-2").await.unwrap(), RevisionBody::Body(body("cfg-2")));
    let last = activated(&f, &proposal("cfg-3")).await;
    stands(&t, &last, &body("cfg-3")).await;
}

/// A stale replica moves no pointer and hides no body.
pub async fn the_past_moves_no_pointer<S: Store>(t: Fixture<S>) {
    let (a, faulty) = (activations(&t).await, FaultyStore::new(t.store.clone(), t.env.clone(), |_| Fault::None));
    let f = on(&t, &faulty).await;
    let behind = |verb: BucketVerb, about: &'static str, fault: Fault, mut times: usize| {
        faulty.choose(move |call| {
            let hit = call.verb == verb && call.about.starts_with(about) && times > 0;
            times -= usize::from(hit);
            if hit { fault } else { Fault::None }
        });
    };
    // This replica has both revisions, and keeps returning the first.
    activated(&f, &proposal("cfg-1")).await;
    f.target().await.unwrap();
    let second = activated(&a, &proposal("cfg-2")).await;
    f.target().await.unwrap();
    for times in [1, 3] {
        for (fault, proposal) in [(Fault::Stale, expecting("cfg-3", "cfg-1")), (Fault::Before, only_first("cfg-3"))] {
            behind(BucketVerb::Read, "pointer", fault, times);
            assert_eq!(
                activate(&f, &proposal).await.unwrap(),
                ActivationAnswer::Conflict(second.clone()),
                "{times} {fault:?}"
            );
            stands(&t, &second, &body("cfg-2")).await;
        }
        behind(BucketVerb::Read, "pointer", Fault::Stale, times);
        assert_eq!(f.payload("cfg-1").await.unwrap(), RevisionBody::NotCurrent(Some(second.clone())));
        behind(BucketVerb::Read, "body.", Fault::Before, times);
        assert_eq!(f.payload("cfg-2").await.unwrap(), RevisionBody::Body(body("cfg-2")));
    }
    behind(BucketVerb::Read, "pointer", Fault::Stale, usize::MAX);
    assert_eq!(f.target().await.unwrap().as_ref(), Some(&second));
    assert_eq!(activate(&f, &expecting("cfg-2", "cfg-1")).await.unwrap(), ActivationAnswer::Conflict(second.clone()));
    // Every reply predates the pointer, as if there were none.
    behind(BucketVerb::Read, "pointer", Fault::Before, usize::MAX);
    assert_eq!(f.target().await.unwrap().as_ref(), Some(&second));
    stands(&t, &second, &body("cfg-2")).await;
    // An activation that first reads a stale pointer retries, and replaces the current one.
    behind(BucketVerb::Read, "pointer", Fault::Stale, 2);
    let third = activated(&f, &proposal("cfg-3")).await;
    assert!(third.activated_at > second.activated_at);
    stands(&t, &third, &body("cfg-3")).await;
}

/// An undecodable pointer makes every answer unknown, and is never overwritten. A lost read is unknown too.
pub async fn an_unreadable_pointer_is_unknown_and_stays<S: Store>(t: Fixture<S>) {
    let (a, b) = (activations(&t).await, bucket(&t).await);
    let first = activated(&a, &proposal("cfg-2")).await;
    let whole = b.get(&pointer_key()).await.unwrap().unwrap().value.unwrap();
    let nobody = String::from_utf8(whole.to_vec()).unwrap().replace("operator", "");
    for broken in [Bytes::from("garbage"), Bytes::new(), nobody.into()] {
        let revision = stored(&b, &pointer_key(), WriteContent::Value(broken)).await;
        for doubt in [
            unknown(activate(&a, &proposal("cfg-2")).await),
            a.target().await.unwrap_err(),
            a.payload("cfg-2").await.unwrap_err(),
        ] {
            assert!(matches!(doubt.cause, Cause::Undecodable(_)), "{doubt}");
            assert_eq!(doubt.landing, Landing::Settled, "{doubt}");
        }
        assert_eq!(b.get(&pointer_key()).await.unwrap().unwrap().revision, revision);
        assert_eq!(kept(&b).await.len(), 1, "no body was written");
    }
    let corrected = stored(&b, &pointer_key(), WriteContent::Value(whole)).await;
    stands(&t, &ActiveRevision { epoch: corrected, ..first }, &body("cfg-2")).await;
    for fault in [Fault::DropRequest, Fault::DropReply] {
        let f = on(&t, &FaultyStore::new(t.store.clone(), t.env.clone(), move |_| fault)).await;
        assert_eq!(f.target().await.unwrap_err().op, "target");
        assert_eq!(f.payload("cfg-2").await.unwrap_err().op, "payload");
    }
    // A missing body is unknown, and the next activation stores it again.
    let [body_at] = &kept(&b).await[..] else { panic!("one body") };
    assert_eq!(b.purge(body_at, corrected).await.unwrap(), 1);
    let lost = a.payload("cfg-2").await.unwrap_err();
    assert!(matches!(&lost.cause, Cause::Garbage(what) if what.contains("body")), "{lost}");
    let last = activated(&a, &proposal("cfg-2")).await;
    stands(&t, &last, &body("cfg-2")).await;
}

/// Under refused, late and lost writes: the activator of the current revision never saw a conflict, and its body is
/// readable.
pub async fn current_revision_under_faults_is_its_activators_and_has_a_body<S: Store>(t: Fixture<S>) {
    let a = activations(&t).await;
    let (mut lost, mut unknown) = (HashSet::new(), 0);
    for round in 0..12 {
        let draws = Env::seeded(round);
        let store = FaultyStore::new(t.store.clone(), t.env.clone(), move |call| {
            let wait = Duration::from_millis(draws.below(40));
            match (call.verb, draws.below(12)) {
                (BucketVerb::Put, 0) => Fault::Refused,
                (BucketVerb::Put, 1) => Fault::RefusedEarly(wait),
                (BucketVerb::Put, 2) => Fault::RefusedAsNewer,
                (BucketVerb::Put, 3) => Fault::Late(wait),
                (BucketVerb::Put, 4) => Fault::DropReply,
                _ => Fault::None,
            }
        });
        let f = on(&t, &store).await;
        let revisions: Vec<String> = (0..4).map(|n| format!("cfg-{round}-{n}")).collect();
        let told = join_all(revisions.iter().map(|revision| async {
            let proposal = proposal(revision);
            activate(&f, &proposal).await
        }));
        for (revision, told) in revisions.iter().zip(told.await) {
            match told {
                Ok(ActivationAnswer::Activated(_)) => {}
                Ok(ActivationAnswer::Conflict(_)) => drop(lost.insert(revision.clone())),
                Err(_) => unknown += 1,
            }
        }
        eventually(&t.env, "the late writes have arrived", || async { (store.late_writes() == 0).then_some(()) }).await;
        let Some(current) = a.target().await.unwrap() else { continue };
        assert!(
            !lost.contains(&current.revision),
            "round {round}: {} is current, and was told that it lost",
            current.revision
        );
        assert_eq!(
            a.payload(&current.revision).await.unwrap(),
            RevisionBody::Body(body(&current.revision)),
            "round {round}"
        );
    }
    assert!(unknown < 48, "every activation was unknown");
}
