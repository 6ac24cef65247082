//! The storage backend of the company's files, and the collector's last report.

use coordproto::answer::Unknown;
use coordproto::record::objects::CollectionRecord;
use coordproto::slot::OBJECTS;
use engine::slots::objects::{BootRefused, Objects};
use engine::store::counting::CountingStore;
use engine::store::faulty::Fault;
use engine::store::{Bucket, Store, VALUE_BYTES_MAX};
use futures_util::future::join_all;
use serde_json::{Value, json};

use crate::Fixture;
use crate::rows::{bucket, faulty, may_land, refused, settled, stands, stored, unasked, undecodable, unreadable};

async fn objects<S: Store, T: Store>(t: &Fixture<T>, store: &S) -> Objects<S> {
    Objects::open(store, &t.settings()).await.expect("the bucket opens")
}

fn pass(node: &str, found: Value) -> CollectionRecord {
    CollectionRecord { node: node.to_owned(), at: "2026-01-02T03:04:05Z".parse().expect("an instant"), found }
}

/// The recorded backend, after a node with `own` has booted or was refused.
async fn agreed<S: Store>(objects: &Objects<S>, own: &str) -> String {
    match objects.agree_backend(own).await {
        Ok(()) => own.to_owned(),
        Err(BootRefused::Differs { recorded, .. }) => recorded,
        Err(error) => panic!("{error}"),
    }
}

/// Expects that a node does not boot because the recorded backend is unknown.
fn unagreed(answer: Result<(), BootRefused>) -> Result<(), Unknown> {
    match answer {
        Err(BootRefused::Unknown(unknown)) => Err(unknown),
        other => panic!("{other:?}"),
    }
}

/// The first node decides the backend. Every node gets the same name, byte for byte.
pub async fn the_first_backend_is_the_one<S: Store>(t: Fixture<S>) {
    let o = objects(&t, &t.store).await;
    let first = "s3:https://s3.example:9000/files/ä/";
    for backend in [first, "nats", first, "s3:https://s3.example:9000/files/a/"] {
        assert_eq!(agreed(&o, backend).await, first);
    }
    assert_eq!(bucket(&t, &OBJECTS).await.age(), None, "it is standing state");
}

/// Of many nodes that boot at once, all get the same backend.
pub async fn of_many_that_boot_all_agree_on_one_backend<S: Store>(t: Fixture<S>) {
    let o = objects(&t, &t.store).await;
    let backends: Vec<String> = (0..16).map(|i| format!("s3:e/b{i}/")).collect();
    let told = join_all(backends.iter().map(|backend| agreed(&o, backend))).await;
    let one = agreed(&o, "nats").await;
    assert!(backends.contains(&one), "{one}");
    for told in told {
        assert_eq!(told, one);
    }
}

/// The newest collection replaces the previous one, and leaves the backend as it is.
pub async fn the_newest_collection_is_told<S: Store>(t: Fixture<S>) {
    let o = objects(&t, &t.store).await;
    assert_eq!(o.collection().await.unwrap(), None);
    o.agree_backend("nats").await.unwrap();
    for pass in [pass("n1", json!({"orphans": 3})), pass("n2", json!([])), pass("n2", Value::Null)] {
        o.record_collection(&pass).await.unwrap();
        assert_eq!(o.collection().await.unwrap(), Some(pass));
    }
    assert_eq!(agreed(&o, "s3:e/b/").await, "nats");
}

/// An empty name and an oversized report are refused before any request is sent.
pub async fn a_backend_without_a_name_is_refused<S: Store>(t: Fixture<S>) {
    let store = CountingStore::new(t.store.clone());
    let o = objects(&t, &store).await;
    store.take();
    assert!(matches!(o.agree_backend("").await, Err(BootRefused::BadArgument(error)) if error.what == "backend"));
    assert_eq!(refused(o.record_collection(&pass("", Value::Null)).await), "node");
    unasked(&store);
    let large = json!("x".repeat(VALUE_BYTES_MAX));
    assert_eq!(refused(o.record_collection(&pass("n1", large)).await), "value");
    assert_eq!(o.collection().await.unwrap(), None);
}

/// Without a reply no backend is agreed on, and the last collection is unknown.
pub async fn without_an_answer_nobody_agrees_on_a_backend<S: Store>(t: Fixture<S>) {
    let o = objects(&t, &t.store).await;
    settled(objects(&t, &unreadable(&t)).await.collection().await);
    for (fault, landed) in [(Fault::DropRequest, false), (Fault::DropReply, true)] {
        let f = objects(&t, &faulty(&t, fault)).await;
        settled(f.collection().await);
        may_land(f.record_collection(&pass("n1", Value::Null)).await);
        assert_eq!(o.collection().await.unwrap().is_some(), landed, "{fault:?}");
        may_land(unagreed(f.agree_backend("nats").await));
        assert_eq!(stands(&bucket(&t, &OBJECTS).await, "backend").await.is_some(), landed, "{fault:?}");
    }
    may_land(unagreed(objects(&t, &unreadable(&t)).await.agree_backend("nats").await));
    assert_eq!(o.agree_backend("nats").await, Ok(()), "it had landed");
    let differs = o.agree_backend("s3:e/b/").await.unwrap_err();
    assert!(differs.to_string().contains("in \"nats\"") && differs.to_string().contains("s3:e/b/"), "{differs}");
}

/// An undecodable backend is unknown, and is never replaced.
pub async fn a_backend_that_cannot_be_read_is_unknown<S: Store>(t: Fixture<S>) {
    let (o, b) = (objects(&t, &t.store).await, bucket(&t, &OBJECTS).await);
    for value in ["garbage", "{}", r#"{"backend":""}"#, r#"{"backend":null}"#] {
        let revision = stored(&b, "backend", value).await;
        undecodable(unagreed(o.agree_backend("nats").await), "backend");
        assert_eq!(stands(&b, "backend").await.expect("it stands").0, revision);
    }
    stored(&b, "backend", r#"{"v":2,"backend":"s3:e/b/"}"#).await;
    assert_eq!(agreed(&o, "nats").await, "s3:e/b/", "a newer build's");
    stored(&b, "collection", "garbage").await;
    undecodable(o.collection().await, "collection");
    o.record_collection(&pass("n1", Value::Null)).await.unwrap();
    assert_eq!(o.collection().await.unwrap(), Some(pass("n1", Value::Null)), "the next pass puts it right");
}
