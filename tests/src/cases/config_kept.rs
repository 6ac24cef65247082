//! Copies of revisions that outlive their activation, and the trial of a revision.

use std::time::Duration;

use bytes::Bytes;
use coordproto::answer::Cause;
use coordproto::record::config::{ActivationProposal, RevisionOrigin};
use coordproto::record::secret::SealedValue;
use crewlet_state::slots::revisions::Revisions;
use engine::slots::config::{ActivationAnswer, Activations, RevisionBody};
use engine::store::Store;
use nodeproto::record::kept::{EarlierActivation, Keep, KeptRecord, Trial, TrialRecord};

use crate::Fixture;

fn origin() -> RevisionOrigin {
    let created_at = "2026-01-02T03:04:05Z".parse().expect("an instant");
    RevisionOrigin { author: "ada".into(), author_kind: "operator".into(), source: "api".into(), created_at }
}

fn copy(revision: &str, epoch: u64) -> KeptRecord {
    let was =
        EarlierActivation { revision: revision.into(), epoch, activated_at: origin().created_at, origin: origin() };
    KeptRecord { was, body: format!("sealed {revision}").into() }
}

async fn open<S: Store>(t: &Fixture<S>) -> Revisions<S> {
    Revisions::open(&t.store, &t.settings(), activations(t).await).await.expect("the bucket opens")
}

async fn activations<S: Store>(t: &Fixture<S>) -> Activations<S> {
    Activations::open(&t.store, &t.settings()).await.expect("the bucket opens")
}

/// Many nodes apply an epoch at once, and late ones report an old epoch.
pub async fn copy_of_a_later_epoch_stays<S: Store>(t: Fixture<S>) {
    let config = open(&t).await;
    assert_eq!(config.kept(Keep::Proven).await.unwrap(), None);
    for (revision, epoch, want) in [("a", 3, "a"), ("b", 2, "a"), ("c", 3, "a"), ("d", 4, "d")] {
        config.keep(Keep::Proven, &copy(revision, epoch)).await.unwrap();
        assert_eq!(config.kept(Keep::Proven).await.unwrap().unwrap().was.revision, want);
    }
    assert!(config.kept(Keep::Before("")).await.is_err());
}

/// An activation deletes older bodies, but no copy. The copies of earlier undos end on request.
pub async fn copies_outlive_activations<S: Store>(t: Fixture<S>) {
    let config = open(&t).await;
    let keeps = [Keep::Proven, Keep::Before("cfg-1"), Keep::Before("cfg-2")];
    for keep in keeps {
        config.keep(keep, &copy("cfg-0", 1)).await.unwrap();
    }
    let mut epoch = 0;
    for revision in ["cfg-1", "cfg-2"] {
        let proposal = ActivationProposal::new(revision, origin());
        let ActivationAnswer::Activated(target) =
            activations(&t).await.activate(&proposal, "body".into(), origin().created_at).await.unwrap()
        else {
            panic!("no other node activates")
        };
        epoch = target.epoch;
    }
    for keep in keeps {
        assert_eq!(config.kept(keep).await.unwrap(), Some(copy("cfg-0", 1)));
    }
    // Another node prepares the next activation meanwhile.
    config.keep(Keep::Before("cfg-3"), &copy("cfg-2", epoch)).await.unwrap();
    config.drop_copies("cfg-2", epoch).await.unwrap();
    assert!(config.kept(Keep::Before("cfg-3")).await.unwrap().is_some());
    assert!(config.kept(Keep::Proven).await.unwrap().is_some());
    assert!(config.kept(Keep::Before("cfg-2")).await.unwrap().is_some());
    assert_eq!(config.kept(Keep::Before("cfg-1")).await.unwrap(), None);
}

fn trial(revision: &str, state: Trial) -> TrialRecord {
    TrialRecord { revision: revision.into(), state, content: SealedValue::new("digest").expect("it is not empty") }
}

/// The age counts from the write, whichever node asks.
pub async fn trial_ages_until_it_ends<S: Store>(t: Fixture<S>) {
    let config = open(&t).await;
    assert!(config.trial("cfg-1").await.unwrap().is_none() && !config.end_trial("cfg-1").await.unwrap());
    let record = trial("cfg-1", Trial::Armed(60));
    config.set_trial(&record).await.unwrap();
    t.env.sleep(Duration::from_millis(50)).await;
    let found = open(&t).await.trial("cfg-1").await.unwrap().expect("a trial");
    assert_eq!(found.record, record);
    assert!(found.age >= Duration::from_millis(50) && found.age < Duration::from_secs(30), "{:?}", found.age);
    assert!(config.end_trial("cfg-1").await.unwrap());
    assert_eq!(config.trial("cfg-1").await.unwrap(), None);
}

/// Trials overlap when two nodes activate at once, or when a broker that froze applies a write late.
pub async fn trial_of_one_revision_leaves_the_others<S: Store>(t: Fixture<S>) {
    let config = open(&t).await;
    for revision in ["cfg-1", "cfg-2"] {
        config.set_trial(&trial(revision, Trial::Armed(60))).await.unwrap();
    }
    assert_eq!(config.undone().await.unwrap(), None);
    config.set_trial(&trial("cfg-2", Trial::Undone)).await.unwrap();
    assert!(config.end_trial("cfg-2").await.unwrap());
    assert_eq!(config.trial("cfg-1").await.unwrap().expect("a trial").record, trial("cfg-1", Trial::Armed(60)));
    assert_eq!(config.undone().await.unwrap(), Some(trial("cfg-2", Trial::Undone)));
}

/// A new key seals the same text. The pointer and the copies stay as they are.
pub async fn resealed_bodies_keep_their_epoch<S: Store>(t: Fixture<S>) {
    let config = open(&t).await;
    assert_eq!(config.sealed_bodies().await.unwrap(), []);
    config.keep(Keep::Proven, &copy("cfg-0", 1)).await.unwrap();
    let proposal = ActivationProposal::new("cfg-1", origin());
    let _activated =
        activations(&t).await.activate(&proposal, "sealed cfg-1".into(), origin().created_at).await.unwrap();
    let (target, keys) = (activations(&t).await.target().await.unwrap(), config.sealed_bodies().await.unwrap());
    assert_eq!(keys.len(), 2);
    let anew = |body: &Bytes| Ok(body.strip_prefix(b"sealed").map(|rest| [b"anew", rest].concat().into()));
    for key in &keys {
        assert!(config.reseal(key, anew).await.unwrap());
        assert!(!config.reseal(key, anew).await.unwrap(), "it is sealed anew already");
    }
    assert_eq!(activations(&t).await.target().await.unwrap(), target);
    assert_eq!(activations(&t).await.payload("cfg-1").await.unwrap(), RevisionBody::Body("anew cfg-1".into()));
    let kept = config.kept(Keep::Proven).await.unwrap().unwrap();
    assert_eq!((kept.was, &*kept.body), (copy("cfg-0", 1).was, &b"anew cfg-0"[..]));
    let refused = config.reseal(&keys[0], |_| Err(Cause::undecodable("no such key"))).await.unwrap_err();
    assert!(refused.to_string().contains("no such key"), "{refused}");

    // A deleted body does not return.
    let _activated = activations(&t)
        .await
        .activate(&ActivationProposal::new("cfg-2", origin()), "sealed cfg-2".into(), origin().created_at)
        .await
        .unwrap();
    assert!(!config.reseal(&keys[0], |_| Ok(Some("late".into()))).await.unwrap());
}
