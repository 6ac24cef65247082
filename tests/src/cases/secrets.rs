//! Secrets.

use std::sync::atomic::Ordering;

use coordproto::answer::{Error, Landing};
use coordproto::record::secret::{SEALED_BYTES_MAX, SealedValue, SecretRecord};
use coordproto::slot::SECRETS;
use engine::slots::secrets::Secrets;
use engine::store::faulty::{BucketVerb, Fault, FaultyStore};
use engine::store::{Bucket, Store};
use futures_util::future::join_all;

use crate::bench::{
    arrived, assert_refused, assert_undecodable, assert_unknown, bucket, counted, failing, failing_at, late, raw_key,
    stored,
};
use crate::{Fixture, behind_once};

/// A secret value that no output may contain.
const VALUE: &str = "TOK_SECRET123";

async fn secrets<S: Store>(store: &S, t: &Fixture<impl Store>) -> Secrets<S> {
    Secrets::open(store, &t.settings()).await.expect("the bucket opens")
}

fn secret(name: &str, sealed: impl Into<bytes::Bytes>, by: &str) -> SecretRecord {
    let at = "2026-01-02T03:04:05Z".parse().expect("an instant");
    SecretRecord { name: name.to_owned(), sealed: SealedValue::new(sealed).expect("not empty"), by: by.to_owned(), at }
}

async fn get<S: Store>(secrets: &Secrets<S>, name: &str) -> Option<SecretRecord> {
    secrets.get(name).await.expect("a definite answer").map(|row| row.record)
}

async fn listed<S: Store>(secrets: &Secrets<S>) -> Vec<SecretRecord> {
    secrets.list().await.expect("a definite answer").into_iter().map(|row| row.record).collect()
}

/// The last value set stays, byte for byte. The listing has every secret by name.
pub async fn the_last_secret_set_stands<S: Store>(t: Fixture<S>) {
    let (s, b) = (secrets(&t.store, &t).await, bucket(&t, &SECRETS).await);
    assert_eq!((s.get("API_KEY").await.unwrap(), s.list().await.unwrap()), (None, vec![]));
    let whole: Vec<u8> = (0..=255).collect();
    let mut want = Vec::new();
    for name in ["API_KEY", "api_key", "_", "A", "A1", "A_", &"A".repeat(1024)] {
        let largest = secret(name, vec![0xff; SEALED_BYTES_MAX], "ada");
        for secret in [secret(name, VALUE, "bob"), largest, secret(name, whole.clone(), "ada")] {
            s.put(&secret).await.unwrap();
            assert_eq!(get(&s, name).await, Some(secret));
        }
        want.push(secret(name, whole.clone(), "ada"));
    }
    want.sort_unstable_by(|a, b| a.name.cmp(&b.name));
    for foreign in ["of.two", "no-name", "1A"] {
        stored(&b, &raw_key(foreign), "a key that is the name of no secret").await;
    }
    t.lists(want, || listed(&s)).await;
}

/// A delete reports whether the secret existed. Of many concurrent deletes one reports it.
pub async fn a_delete_says_whether_the_secret_was_there<S: Store>(t: Fixture<S>) {
    let (s, b) = (secrets(&t.store, &t).await, bucket(&t, &SECRETS).await);
    assert!(!s.delete_current("API_KEY").await.unwrap());
    s.put(&secret("OTHER", "1", "ada")).await.unwrap();
    for round in 0..5 {
        s.put(&secret("API_KEY", VALUE, "ada")).await.unwrap();
        let told = join_all((0..8).map(|_| s.delete_current("API_KEY"))).await;
        let told: Vec<bool> = told.into_iter().map(|told| told.expect("a definite answer")).collect();
        assert_eq!(told.iter().filter(|told| **told).count(), 1, "round {round}: {told:?}");
        assert_eq!(s.get("API_KEY").await.unwrap(), None);
    }
    s.put(&secret("LAST", VALUE, "ada")).await.unwrap();
    assert!(s.delete_current("LAST").await.unwrap());
    assert_eq!(b.get(&raw_key("LAST")).await.unwrap().and_then(|version| version.value), None, "its value is gone");
    t.lists([secret("OTHER", "1", "ada")], || listed(&s)).await;
}

/// An undecodable row fails the listing by name, without showing its content. It can still be set and deleted.
pub async fn an_unreadable_secret_fails_the_listing_and_is_not_shown<S: Store>(t: Fixture<S>) {
    let (s, b) = (secrets(&t.store, &t).await, bucket(&t, &SECRETS).await);
    s.put(&secret("OTHER", "1", "ada")).await.unwrap();
    let at = r#""by":"ada","at":"2026-01-02T03:04:05Z""#;
    let broken = [
        VALUE.to_owned(),
        format!("\"{VALUE}\""),
        format!("{{\"{VALUE}\":1}}"),
        format!("{{\"sealed\":\"{VALUE}\",{at}}}"),
        format!("{{\"sealed\":\"\",{at}}}"),
        format!("{{\"sealed\":\"VE9L\",\"by\":\"ada\",\"at\":\"{VALUE}\"}}"),
        String::new(),
    ];
    for broken in &broken {
        stored(&b, &raw_key("API_KEY"), broken.clone()).await;
        let listed = t.listed(|| s.list(), Result::is_err).await;
        let told = [s.get("API_KEY").await.unwrap_err(), Error::from(listed.unwrap_err())];
        for error in &told {
            let shown = format!("{error} {error:?}");
            assert!(shown.contains("API_KEY") && !shown.contains(VALUE), "{shown}");
        }
        assert_undecodable(s.get("API_KEY").await, "get", "API_KEY");
        assert_undecodable(t.listed(|| s.list(), Result::is_err).await, "list", "API_KEY");
        assert_eq!(get(&s, "OTHER").await, Some(secret("OTHER", "1", "ada")));
    }
    s.put(&secret("API_KEY", "2", "ada")).await.unwrap();
    t.lists(Some(2), || async { s.list().await.ok().map(|secrets| secrets.len()) }).await;
    stored(&b, &raw_key("API_KEY"), VALUE).await;
    assert!(s.delete_current("API_KEY").await.unwrap());
    t.lists(Some(1), || async { s.list().await.ok().map(|secrets| secrets.len()) }).await;
}

/// A name that `${NAME}` cannot express is refused before any request. The error omits it, since it may be a pasted value.
pub async fn a_bad_name_is_refused_unseen<S: Store>(t: Fixture<S>) {
    let (store, asked) = counted(&t);
    let s = secrets(&store, &t).await;
    let pasted = format!("API_KEY={VALUE}");
    for name in ["", "1A", "A-B", "A.B", "A B", "${A}", "é", "a:b", "*", &pasted, &VALUE.repeat(200)] {
        assert_refused(s.get(name).await, "name");
        assert_refused(s.put(&secret(name, "1", "ada")).await, "name");
        let refused = s.delete_current(name).await.unwrap_err();
        assert!(!format!("{refused} {refused:?}").contains(VALUE), "{refused}");
        assert_refused::<()>(Err(refused), "name");
    }
    assert_eq!(asked.load(Ordering::Relaxed), 0, "nothing was asked");
    assert_refused(s.put(&secret("A", "1", &"a".repeat(2 << 20))).await, "value");
    assert_eq!(SealedValue::new("").unwrap_err().what, "sealed value", "and an empty value is never made");
}

/// Neither debug output nor any error contains a secret value.
pub async fn no_value_is_shown_by_anything<S: Store>(t: Fixture<S>) {
    let s = secrets(&t.store, &t).await;
    s.put(&secret("API_KEY", VALUE, "ada")).await.unwrap();
    let mut shown = format!("{:?} {:#?}", s.get("API_KEY").await, s.list().await);
    for fault in [Fault::DropRequest, Fault::DropReply] {
        let f = secrets(&failing(&t, fault), &t).await;
        for error in [
            f.get("API_KEY").await.map(drop).unwrap_err(),
            f.list().await.map(drop).unwrap_err().into(),
            f.put(&secret("API_KEY", VALUE, "ada")).await.unwrap_err(),
            f.delete_current("API_KEY").await.map(drop).unwrap_err(),
        ] {
            shown.push_str(&format!("{error} {error:?} {error:#?}"));
        }
    }
    let large = s.put(&secret("API_KEY", VALUE, &VALUE.repeat(100_000))).await.unwrap_err();
    shown.push_str(&format!("{large} {large:?}"));
    // Plain text, base64, and lists of bytes.
    for value in [VALUE, "VE9LX1NFQ1JFVDEyMw", "84, 79", "54 4f"] {
        assert!(!shown.contains(value), "{value}: {shown}");
    }
    assert!(shown.contains("Sealed(13 bytes)"), "{shown}");
}

/// Without a reply the result is unknown, and says whether a write may have been applied.
pub async fn without_an_answer_nothing_is_said_of_a_secret<S: Store>(t: Fixture<S>) {
    let s = secrets(&t.store, &t).await;
    for (fault, landed) in [(Fault::DropRequest, false), (Fault::DropReply, true)] {
        let f = secrets(&failing(&t, fault), &t).await;
        s.put(&secret("OLD", "1", "ada")).await.unwrap();
        assert_unknown(f.get("OLD").await, "get", Landing::Settled);
        assert_unknown(f.list().await, "list", Landing::Settled);
        assert_unknown(f.put(&secret("NEW", "1", "ada")).await, "put", Landing::Settled);
        assert_unknown(f.delete_current("OLD").await, "delete", Landing::Settled);
        let f = secrets(&failing_at(&t, BucketVerb::Put, fault), &t).await;
        assert_unknown(f.put(&secret("NEW", "1", "ada")).await, "put", Landing::InFlight);
        assert_unknown(f.delete_current("OLD").await, "delete", Landing::InFlight);
        assert_eq!(s.get("NEW").await.unwrap().is_some(), landed, "{fault:?}");
        assert_eq!(s.get("OLD").await.unwrap().is_none(), landed, "{fault:?}");
    }
}

/// A write through a frozen broker arrives late. It does not undo a newer one.
pub async fn secret_written_late_leaves_the_newer_one<S: Store>(t: Fixture<S>) {
    let (s, store) = (secrets(&t.store, &t).await, late(&t));
    s.put(&secret("API_KEY", "1", "ada")).await.unwrap();
    assert_unknown(secrets(&store, &t).await.put(&secret("API_KEY", "2", "ada")).await, "put", Landing::InFlight);
    s.put(&secret("API_KEY", "3", "ada")).await.unwrap();
    arrived(&t, &store).await;
    assert_eq!(get(&s, "API_KEY").await, Some(secret("API_KEY", "3", "ada")));
    assert_unknown(secrets(&store, &t).await.put(&secret("NEW", "1", "ada")).await, "put", Landing::InFlight);
    assert!(!s.delete_current("NEW").await.unwrap());
    arrived(&t, &store).await;
    assert_eq!(get(&s, "NEW").await, None, "a deletion stands, also where nothing was there yet");
}

/// A stale replica does not bring back a secret from before its rotation.
pub async fn secret_listing_after_a_rotation_has_the_new_value<S: Store>(t: Fixture<S>) {
    let stale = FaultyStore::new(t.store.clone(), t.env.clone(), |_| Fault::None);
    let s = secrets(&stale, &t).await;
    for value in ["1", "2"] {
        s.put(&secret("API_KEY", value, "ada")).await.unwrap();
        assert_eq!(listed(&s).await, [secret("API_KEY", value, "ada")]);
        stale.choose(behind_once());
    }
}
