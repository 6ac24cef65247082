//! A new key replaces an old one everywhere, without an apply.

use crewlet_state::seal::{Key, sealed_with};
use engine::store::faulty::BucketVerb;
use nodeproto::api::config::Verdict;

use super::*;
use crate::control::SecretError;

/// Keys of which the last one seals.
pub(super) fn ring(ids: &[&str]) -> Keyring {
    let key = |id: &&str| {
        let material = base64_simd::STANDARD.encode_to_string([id.as_bytes()[0]; 32]).into();
        Key { id: (*id).to_owned(), material }
    };
    Keyring::new(&ids.iter().map(key).collect::<Vec<_>>(), ids.last().copied()).unwrap()
}

fn author() -> Author {
    Author { name: "ada".into(), kind: AuthorKind::Operator }
}

/// Two revisions, an undo's copy, a proven copy and a secret, sealed with `old` by a node that has no other key.
async fn filled(fleet: &Fleet) -> Node {
    let node = fleet.node_with("n1", |_| {}, ring(&["old"])).await;
    node.control.set_secret("KEY", b"v1", &author()).await.unwrap();
    node.apply("one").await;
    let two = node.apply("two").await;
    fleet.converged(&[&node], two.epoch).await;
    node
}

#[tokio::test(start_paused = true)]
async fn new_key_seals_everything_without_an_apply() {
    let fleet = Fleet::new();
    filled(&fleet).await.end().await;
    // The node starts again with the new key beside the old one.
    fleet.env.sleep(Duration::from_secs(50)).await;
    let node = fleet.node_with("n1", |_| {}, ring(&["old", "new"])).await;
    node.control.polled().await;
    let epoch = node.epoch();
    let done = node.control.rekey().await.unwrap();
    assert_eq!((&*done.key_id, done.more, &done.left[..]), ("new", false, &[][..]));
    // The secret, the active body, two copies, and two revisions of the history.
    assert_eq!(done.sealed, 6);
    assert_eq!(node.control.rekey().await.unwrap().sealed, 0, "nothing is left to seal");
    assert_eq!((node.epoch(), node.control.target().map(|target| target.epoch)), (epoch, epoch));
    for (id, head) in node.local().body_heads(128).await.unwrap() {
        assert_eq!(sealed_with(&head), Some("new"), "{id}");
    }
    node.end().await;

    // The old key is gone, and nothing is lost.
    fleet.env.sleep(Duration::from_secs(50)).await;
    let node = fleet.node_with("n1", |_| {}, ring(&["new"])).await;
    fleet.converged(&[&node], epoch.unwrap()).await;
    assert_eq!(node.control.reveal("KEY", &author()).await.unwrap().unwrap()[..], b"v1"[..]);
    node.control.undo(&grace(), &Expect::Any).await.unwrap();
    assert_eq!(node.control.active().await.unwrap().unwrap().document["name"], "one");
}

#[tokio::test(start_paused = true)]
async fn rekey_is_refused_while_a_live_node_may_lack_the_key() {
    let fleet = Fleet::new();
    let nodes = [
        fleet.node_with("n1", |_| {}, ring(&["old", "new"])).await,
        fleet.node_with("n2", |_| {}, ring(&["old"])).await,
    ];
    let silent = fleet.presence("n3", json!({"company_version": 1})).await;
    nodes[0].control.set_secret("KEY", b"v1", &author()).await.unwrap();
    let Err(SecretError::KeyMissing { key, nodes: refused }) = nodes[0].control.rekey().await else {
        panic!("n2 lacks the key")
    };
    let want = [
        ("n2".to_owned(), Verdict::Faults(vec!["has no key \"new\"".to_owned()])),
        ("n3".to_owned(), Verdict::Unknown("does not say which keys it has".to_owned())),
    ];
    assert_eq!((&*key, refused), ("new", want.into()));
    drop(silent);
}

/// An operator sets a secret between the rekey's read and its write.
#[tokio::test(start_paused = true)]
async fn rekey_keeps_a_newer_secret() {
    let fleet = Fleet::new();
    filled(&fleet).await.end().await;
    fleet.env.sleep(Duration::from_secs(50)).await;
    let node = fleet.node_with("n1", |_| {}, ring(&["old", "new"])).await;
    node.control.polled().await;
    let delayed = Mutex::new(false);
    fleet.store.choose(move |call| {
        let is_first =
            call.verb == BucketVerb::Put && call.about == "KEY" && !std::mem::replace(&mut *delayed.lock(), true);
        if is_first { Fault::Delay(Duration::from_secs(1)) } else { Fault::None }
    });
    let set = async {
        fleet.env.sleep(Duration::from_millis(500)).await;
        node.control.set_secret("KEY", b"v2", &author()).await
    };
    let (done, set) = tokio::join!(node.control.rekey(), set);
    set.unwrap();
    assert!(done.unwrap().more, "the next call looks at the newer value");
    assert_eq!(node.control.reveal("KEY", &author()).await.unwrap().unwrap()[..], b"v2"[..]);
    let done = node.control.rekey().await.unwrap();
    assert_eq!((done.sealed, done.more), (0, false));
}

/// A node that seals with the old key would need it again.
#[tokio::test(start_paused = true)]
async fn rekey_names_what_is_left() {
    let fleet = Fleet::new();
    let nodes = [
        fleet.node_with("n1", |_| {}, ring(&["old", "new"])).await,
        fleet.node_with("n2", |_| {}, ring(&["new", "old"])).await,
    ];
    let silent = fleet.presence("n3", json!({"key_ids": ["new"]})).await;
    let epoch = nodes[1].apply("one").await.epoch;
    fleet.converged(&[&nodes[0], &nodes[1]], epoch).await;
    let done = nodes[0].control.rekey().await.unwrap();
    let left: Vec<&str> = done.left.iter().map(|left| &*left.what).collect();
    assert_eq!((done.more, left), (false, vec!["what n2 will write", "the history of n3"]));
    drop(silent);
}

#[tokio::test(start_paused = true)]
async fn undone_content_stays_refused_under_a_new_key() {
    let fleet = Fleet::new();
    let node = filled(&fleet).await;
    node.control.undo(&grace(), &Expect::Any).await.unwrap();
    node.end().await;
    for keys in [&["old", "new"][..], &["new"]] {
        fleet.env.sleep(Duration::from_secs(50)).await;
        let node = fleet.node_with("n1", |_| {}, ring(keys)).await;
        node.control.polled().await;
        node.control.rekey().await.unwrap();
        let refused = node.control.activate(change("two")).await.unwrap_err();
        assert!(matches!(refused, ActivateError::Undone { .. }), "{refused}");
        node.end().await;
    }
}
