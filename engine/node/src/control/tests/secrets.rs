//! Rotated secrets reach every node, and none is ever shown.

use super::*;

pub(super) fn ring() -> Keyring {
    let material = base64_simd::STANDARD.encode_to_string([1; 32]).into();
    Keyring::new(&[crewlet_state::seal::Key { id: "k1".into(), material }], None).unwrap()
}

fn provider() -> Value {
    let mut document = company("one");
    document["providers"] = json!({"main": {"base_url": "http://localhost", "model": "m", "api_keys": ["${KEY}"]}});
    document
}

#[tokio::test(start_paused = true)]
async fn rotated_secret_reaches_every_node_with_a_reload() {
    let fleet = Fleet::new();
    let nodes = [fleet.node_with("n1", |_| {}, ring()).await, fleet.node_with("n2", |_| {}, ring()).await];
    let author = Author { name: "ada".into(), kind: AuthorKind::Operator };
    let key = |node: &Node| {
        let applied = node.control.deps().runtime.current()?;
        Some(applied.values.resolve(&applied.company.providers["main"].api_keys[0]).unwrap().to_string())
    };
    nodes[0].control.set_secret("KEY", b"v1", &author).await.unwrap();
    let first = nodes[0].control.activate(changed(provider())).await.unwrap();
    fleet.converged(&[&nodes[0], &nodes[1]], first.epoch).await;
    nodes[0].control.set_secret("KEY", b"v2", &author).await.unwrap();
    assert!(
        nodes.iter().all(|node| key(node).as_deref() == Some("v1")),
        "an apply reads the secrets, nothing else does"
    );
    let second = nodes[1].control.reload(&grace()).await.unwrap();
    assert_eq!((&second.revision, second.epoch > first.epoch), (&first.revision, true));
    fleet.converged(&[&nodes[0], &nodes[1]], second.epoch).await;
    assert!(nodes.iter().all(|node| key(node).as_deref() == Some("v2")));
    let stored = nodes[0].control.active().await.unwrap().unwrap().document;
    assert_eq!(stored["providers"]["main"]["api_keys"][0], "${KEY}");
}

/// With a key, the store holds ciphertext, and a document that people read has masks.
#[tokio::test(start_paused = true)]
async fn literal_credential_is_neither_stored_nor_shown_in_plain_text() {
    const PLANTED: &str = "TOK_SECRET123";
    let fleet = Fleet::new();
    let seen = Arc::new(Mutex::new(Vec::new()));
    let written = seen.clone();
    fleet.store.choose(move |call| {
        written.lock().extend(call.value.map(<[u8]>::to_vec));
        Fault::None
    });
    let node = fleet.node_with("n1", |_| {}, ring()).await;
    let mut document = provider();
    document["providers"]["main"]["api_keys"] = json!([PLANTED]);
    let first = node.control.activate(changed(document.clone())).await.unwrap();
    assert!(first.warnings.iter().any(|warning| warning.contains("api_keys")), "{:?}", first.warnings);
    fleet.converged(&[&node], first.epoch).await;
    fleet.env.sleep(Duration::from_secs(20)).await;
    let holds = |bytes: &[u8]| bytes.windows(PLANTED.len()).any(|part| part == PLANTED.as_bytes());
    assert!(seen.lock().len() > 5 && !seen.lock().iter().any(|value| holds(value)));
    let mut shown = node.control.active().await.unwrap().unwrap();
    assert!(!holds(shown.document.to_string().as_bytes()));
    // The document comes back with one change, and keeps its credential.
    shown.document["name"] = "two".into();
    node.control.unmask(&mut shown.document, Some(&shown.revision)).await.unwrap();
    document["name"] = "two".into();
    assert_eq!(shown.document, document);
    let events = node.events("config_revision_applied").await;
    assert!(!holds(format!("{events:?}").as_bytes()));
}

#[tokio::test(start_paused = true)]
async fn secret_without_a_keyring_is_refused() {
    let fleet = Fleet::new();
    let node = fleet.node("n1").await;
    let author = Author { name: "ada".into(), kind: AuthorKind::Operator };
    let refused = node.control.set_secret("KEY", b"v1", &author).await.unwrap_err();
    assert!(matches!(refused, crate::control::SecretError::NoKeyring));
}
