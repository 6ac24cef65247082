//! Keepers of several nodes on one store in memory.

use coordproto::answer::Error as Answer;
use coordproto::key::Key as StoreKey;
use coordproto::record::keyed::KeyedRecord;
use coordproto::record::secret::{SealedValue, SecretRecord};
use coordproto::slot::{INBOX, RetentionSettings};
use engine::Acquire;
use engine::slots::BucketSettings;
use engine::slots::buckets::Buckets;
use engine::store::faulty::Fault;
use engine::store::{Bucket, ExpectedRevision, VALUE_BYTES_MAX, WriteContent};
use jiff::Timestamp;
use nodeproto::record::delivery::{DeadLetter, Delivery, Waiting};
use nodeproto::record::outcome::{End, Outcome};
use serde_json::{Value, json};

use super::*;
use crate::seal::Key;
use crate::seal::source::{Source, wrapping_key};
use crate::testing::{self, TTL};

type Store = Buckets<engine::store::any::AnyStore>;

type Fleet = testing::Fleet<Keepers>;

struct Keepers;

struct Node {
    keeper: Keeper,
    keyring: Keyring,
    store: FleetStore,
    _presence: Acquire<Store>,
}

fn cluster(secrets: &[&str]) -> Source {
    Source { shape: Shape::Cluster, secrets: secrets.iter().copied().map(wrapping_key).collect(), ..Source::default() }
}

fn alone() -> Source {
    Source { shape: Shape::Alone, ..Source::default() }
}

fn message(id: &str, text: &str) -> Delivery {
    Delivery { id: id.to_owned(), from: "operator:a".to_owned(), text: text.to_owned(), at: Timestamp::UNIX_EPOCH }
}

impl Fleet {
    fn new() -> Fleet {
        testing::fleet(3).with_part(Keepers)
    }

    /// A process without keys, which announces `about`.
    async fn process(&self, name: &str, about: Value) -> (FleetStore, Acquire<Store>) {
        let store = self.join(name).await;
        let presence = store.announce(about).await.unwrap();
        (store, presence)
    }

    /// A node before its first look. The last of `keys` seals.
    async fn node(&self, name: &str, source: Source, keys: &[&Key]) -> Node {
        let (database, keys) = (self.dir.path().join(name), keys.iter().copied().cloned().collect::<Vec<_>>());
        let listed = Keyring::new(&keys, keys.last().map(|key| &*key.id)).unwrap();
        let keyring = listed.with_source(Source { database: Some(database.clone()), ..source }).unwrap();
        let (store, _presence) = self.process(name, json!(keyring.opens())).await;
        let keeper = Keeper::new(Options {
            env: self.env.clone(),
            fleet_store: store.clone(),
            local: Database::open(&database, self.env.clone()).await.unwrap(),
            keyring: keyring.clone(),
            faults: Faults::new(self.env.clone()),
            members: Vec::new(),
        });
        Node { keeper, keyring, store, _presence }
    }

    async fn started(&self, name: &str, source: Source, keys: &[&Key]) -> Node {
        let mut node = self.node(name, source, keys).await;
        node.look().await;
        node
    }

    async fn inbox(&self) -> impl Bucket {
        let settings = BucketSettings { prefix: "t".to_owned(), replicas: 1, retention: RetentionSettings::default() };
        settings.open(&self.store, &INBOX).await.unwrap()
    }

    /// Sends a message through a node, and returns the key of its stored value.
    async fn sealed_with(&self, node: &Node, id: &str) -> Option<String> {
        assert!(matches!(node.store.inbox().send("ada", None, &message(id, "hush")).await, Ok(Some(_))));
        let stored = self.inbox().await.get(&Waiting::key_of(("ada", id)).unwrap()).await;
        sealed_with(&stored.unwrap().unwrap().value.unwrap()).map(str::to_owned)
    }

    /// Ends a node, and waits until its presence is gone.
    async fn end<T>(&self, node: T) {
        drop(node);
        self.env.sleep(2 * TTL).await;
    }
}

impl Node {
    async fn look(&mut self) -> Next {
        Box::pin(self.keeper.look()).await.unwrap()
    }

    /// Frees its database for the next process.
    async fn closed(self) -> Node {
        self.keeper.with.local.close().await;
        self
    }

    fn missing(&self) -> Vec<String> {
        self.keeper.with.faults.all().into_iter().map(|fault| fault.subject).collect()
    }

    async fn record(&self) -> Option<FleetKeys> {
        self.store.keys().get(()).await.unwrap().map(|row| row.record)
    }

    async fn wrappers(&self) -> BTreeSet<String> {
        self.record().await.unwrap().keys.into_values().flat_map(|key| key.wraps.into_keys()).collect()
    }

    async fn text(&self, id: &str) -> Result<String, Answer> {
        Ok(self.store.inbox().delivery("ada", id).await?.unwrap().record.delivery.text)
    }
}

#[tokio::test(start_paused = true)]
async fn nodes_that_start_together_agree_on_one_key() {
    let (fleet, mut nodes) = (Fleet::new(), Vec::new());
    for name in ["n1", "n2", "n3"] {
        nodes.push(fleet.node(name, cluster(&["s"]), &[]).await);
    }
    // Every node reads the absent record before the first write.
    fleet.store.choose(|_| Fault::Delay(Duration::from_millis(50)));
    futures_util::future::join_all(nodes.iter_mut().map(Node::look)).await;
    let keys: Vec<String> = nodes[0].record().await.unwrap().keys.into_keys().collect();
    assert_eq!(keys.len(), 1);
    for node in &nodes {
        assert_eq!((node.keyring.key_ids(), node.keyring.active_id()), (keys.clone(), Some(keys[0].clone())));
    }
}

#[tokio::test(start_paused = true)]
async fn node_without_the_key_keeps_the_fleet_on_plain_records_which_open_later() {
    let fleet = Fleet::new();
    let keyless = fleet.process("n0", json!({"key_ids": []})).await;
    let mut node = fleet.started("n1", cluster(&["s"]), &[]).await;
    assert_eq!((fleet.sealed_with(&node, "m1").await, node.keyring.active_id()), (None, None));
    assert!(keyless.0.inbox().delivery("ada", "m1").await.unwrap().is_some());

    assert_eq!((node.look().await, node.record().await), (Next::Later, None));

    fleet.end(keyless).await;
    fleet.store.choose(|_| Fault::DropRequest);
    assert!(Box::pin(node.keeper.look()).await.is_err() && node.keyring.active_id().is_none(), "unknown is not yes");
    fleet.store.choose(|_| Fault::None);
    assert_eq!(node.look().await, Next::AtRest);
    assert!(fleet.sealed_with(&node, "m2").await.is_some());
    assert_eq!(node.text("m1").await.unwrap(), "hush");
}

#[tokio::test(start_paused = true)]
async fn fleet_with_a_company_agrees_for_a_while_before_it_seals() {
    use coordproto::record::config::{ActivationProposal, RevisionOrigin};

    let fleet = Fleet::new();
    let mut node = fleet.node("n1", cluster(&["s"]), &[]).await;
    let (author, created_at) = ("a".to_owned(), Timestamp::UNIX_EPOCH);
    let origin = RevisionOrigin { author, author_kind: "operator".to_owned(), source: "api".to_owned(), created_at };
    let _active =
        node.store.config().activate(&ActivationProposal::new("r1", origin), "{}".into(), created_at).await.unwrap();
    assert_eq!(node.look().await, Next::Soon);
    // A node without the key announces itself again after an outage.
    let keyless = fleet.process("n0", json!({"company_version": 1})).await;
    assert_eq!(node.look().await, Next::Later);
    fleet.end(keyless).await;
    assert_eq!(node.look().await, Next::Soon);
    fleet.env.sleep(TTL / 3).await;
    assert_eq!(node.look().await, Next::AtRest);
}

#[tokio::test(start_paused = true)]
async fn new_secret_locks_no_node_out_and_the_old_wrap_leaves_last() {
    let (fleet, id) = (Fleet::new(), |secret| wrapping_key(secret).0);
    let first = fleet.started("n1", cluster(&["old"]), &[]).await;
    let key = fleet.sealed_with(&first, "m1").await.unwrap();
    let both = fleet.started("n2", cluster(&["new", "old"]), &[]).await;
    let late = fleet.started("n3", cluster(&["old"]), &[]).await;
    let mut last = fleet.started("n4", cluster(&["new"]), &[]).await;
    assert_eq!([late.text("m1").await.unwrap(), last.text("m1").await.unwrap()], ["hush"; 2]);
    assert_eq!(last.wrappers().await, [id("old"), id("new")].into());

    fleet.end((first, both, late)).await;
    last.look().await;
    assert_eq!(last.wrappers().await, [id("new")].into());

    let stranger = fleet.started("n5", cluster(&["other"]), &[]).await;
    assert_eq!((stranger.missing(), stranger.record().await.unwrap().keys.len()), (vec![key], 1));
    assert!(matches!(stranger.text("m1").await, Err(Answer::Unknown(_))));
    assert!(matches!(stranger.store.inbox().send("ada", None, &message("m2", "hush")).await, Err(Answer::Unknown(_))));
    assert_eq!(stranger.keyring.seal("config", b"{}"), Err(SealError::NoKey));
}

#[tokio::test(start_paused = true)]
async fn listed_key_seals_once_every_live_node_has_it() {
    let (fleet, key) = (Fleet::new(), generate().unwrap());
    let without = fleet.started("n1", cluster(&["s"]), &[]).await;
    let mut with = fleet.started("n2", cluster(&["s"]), &[&key]).await;
    assert_eq!(fleet.sealed_with(&with, "m1").await, without.keyring.active_id());
    fleet.end(without).await;
    with.look().await;
    assert_eq!(fleet.sealed_with(&with, "m2").await.as_ref(), Some(&key.id));
    assert!(with.record().await.unwrap().keys[&key.id].wraps.is_empty(), "the secret does not open a listed key");

    let other = Key { id: key.id.clone(), ..generate().unwrap() };
    let wrong = fleet.started("n3", Source::default(), &[&other]).await;
    assert!(wrong.missing().contains(&key.id));
    assert!(wrong.store.inbox().send("ada", None, &message("m3", "hush")).await.is_err());
    assert_eq!(wrong.keyring.seal("secret:A", b"hush"), Err(SealError::NoKey), "no other node would open it");
}

/// The first node gets a wrong material under a key's id. Then all get the right one, and later a new secret.
#[tokio::test(start_paused = true)]
async fn corrected_material_opens_the_earlier_keys_without_the_old_secret() {
    let (fleet, right) = (Fleet::new(), generate().unwrap());
    let wrong = Key { id: right.id.clone(), ..generate().unwrap() };
    let without = fleet.started("n1", cluster(&["old"]), &[]).await;
    fleet.sealed_with(&without, "m1").await.unwrap();
    let mistaken = fleet.started("n2", cluster(&["old"]), &[&wrong]).await;
    fleet.end((without, mistaken)).await;

    let corrected = fleet.started("n3", cluster(&["new", "old"]), &[&right]).await;
    let record = corrected.record().await;
    let late = fleet.started("n4", cluster(&["new", "old"]), &[&wrong]).await;
    assert_eq!(corrected.record().await, record, "a wrong material replaces no wrap");
    fleet.end((corrected, late)).await;

    let node = fleet.started("n5", cluster(&["new"]), &[&right]).await;
    assert_eq!((node.missing(), node.text("m1").await), (Vec::new(), Ok("hush".to_owned())));
    assert_eq!(node.wrappers().await, [right.id].into());
}

/// A lone node has lost its key file and the record of keys, and a secret needs the key.
#[tokio::test(start_paused = true)]
async fn lone_node_that_sealed_before_stores_no_plain_text_in_a_new_store() {
    let (before, mut fleet) = (Fleet::new(), Fleet::new());
    let lone = before.started("n1", alone(), &[]).await;
    let (key, sealed) = (lone.keyring.active_id().unwrap(), lone.keyring.seal("secret:A", b"hush").unwrap());
    before.end(lone.closed().await).await;
    fleet.dir = before.dir;
    std::fs::remove_file(fleet.dir.path().join("n1.key")).unwrap();

    let mut node = fleet.node("n1", alone(), &[]).await;
    let (name, by, sealed) = ("A".to_owned(), "a".to_owned(), SealedValue::new(sealed).unwrap());
    node.store.secrets().put(&SecretRecord { name, sealed, by, at: Timestamp::UNIX_EPOCH }).await.unwrap();
    for _ in 0..2 {
        node.look().await;
        assert_eq!((node.missing(), node.keyring.seal("config", b"{}")), (vec![key.clone()], Err(SealError::NoKey)));
    }
    fleet::forget(node.store.keys(), &node.keyring, &key).await.unwrap();
    node.look().await;
    assert!(node.missing().is_empty() && fleet.sealed_with(&node, "m1").await.is_some_and(|new| new != key));
}

#[tokio::test(start_paused = true)]
async fn node_makes_no_key_on_an_external_nats_or_beside_a_secret_of_a_lost_key() {
    let (fleet, key) = (Fleet::new(), generate().unwrap());
    let external = fleet.started("n1", Source::default(), &[]).await;
    assert!(external.record().await.is_none() && external.keeper.told.is_some());

    let sealed = Keyring::new(std::slice::from_ref(&key), None).unwrap().seal("secret:A", b"hush").unwrap();
    let (name, by, sealed) = ("A".to_owned(), "a".to_owned(), SealedValue::new(sealed).unwrap());
    external.store.secrets().put(&SecretRecord { name, sealed, by, at: Timestamp::UNIX_EPOCH }).await.unwrap();
    let node = fleet.started("n2", alone(), &[]).await;
    assert_eq!((node.missing(), node.keyring.key_ids()), (vec![key.id], Vec::new()));
}

#[tokio::test(start_paused = true)]
async fn keys_of_a_cluster_move_to_every_shape_with_its_secret() {
    let old = Fleet::new();
    let source = old.started("n1", cluster(&["old"]), &[]).await;
    let (record, sealed) = (source.record().await.unwrap().encode(), source.keyring.seal("config", b"hush").unwrap());
    let key = generate().unwrap();
    for (shape, keys) in [(alone(), &[][..]), (cluster(&["new"]), &[]), (Source::default(), &[&key])] {
        let fleet = Fleet::new();
        let node = fleet.started("n1", shape.clone(), keys).await;
        assert!(fleet::check(&node.keyring, Some(&record), []).unwrap_err().contains("previous_cluster_secret"));
        fleet.end(node.closed().await).await;

        let node = fleet.started("n1", Source { former: Some(wrapping_key("old")), ..shape.clone() }, keys).await;
        assert_eq!(fleet::check(&node.keyring, Some(&record), []), Ok(()));
        fleet::adopt(node.store.keys(), &node.keyring, Some(&record)).await.unwrap();
        fleet.end(node.closed().await).await;

        // The store alone has to give the key.
        std::fs::remove_file(fleet.dir.path().join("n1.keys")).unwrap();
        let node = fleet.started("n1", shape, keys).await;
        assert_eq!((&node.keyring.open("config", &sealed).unwrap()[..], node.missing()), (&b"hush"[..], Vec::new()));
        assert!(!node.wrappers().await.contains(&wrapping_key("old").0));
    }
}

/// A new lone node has made its own key, and checks the backup of another one.
#[tokio::test(start_paused = true)]
async fn node_with_a_key_file_is_not_told_to_replace_it() {
    let (old, new) = (Fleet::new(), Fleet::new());
    let record = old.started("n1", alone(), &[]).await.record().await.unwrap().encode();
    let mut node = new.node("n1", alone(), &[]).await;
    assert!(fleet::check(&node.keyring, Some(&record), []).unwrap_err().contains("put back"));
    node.look().await;
    let told = fleet::check(&node.keyring, Some(&record), []).unwrap_err();
    assert!(told.contains("secrets.keys") && !told.contains("put back"), "{told}");
}

#[tokio::test(start_paused = true)]
async fn key_of_a_lone_node_reaches_the_running_nodes_of_its_cluster() {
    let (before, mut fleet) = (Fleet::new(), Fleet::new());
    let lone = before.started("n1", alone(), &[]).await;
    let sealed = lone.keyring.seal("config", b"hush").unwrap();
    before.end(lone.closed().await).await;
    fleet.dir = before.dir;

    let Node { keeper, keyring, .. } = fleet.started("n2", cluster(&["s"]), &[]).await;
    let (mut learnt, _running) = (keyring.changes(), engine::tasks::spawn(keeper.run()));
    let _grown = fleet.started("n1", cluster(&["s"]), &[]).await;
    fleet.env.within(fleet.env.now() + 2 * AT_REST, learnt.changed()).await.unwrap().unwrap();
    assert_eq!(&keyring.open("config", &sealed).unwrap()[..], b"hush");
}

#[tokio::test(start_paused = true)]
async fn largest_plain_message_is_accepted_sealed_and_can_become_a_dead_letter() {
    let (fleet, key) = (Fleet::new(), Key { id: "k".repeat(64), ..generate().unwrap() });
    let (plain, _presence) = fleet.process("p", json!({"key_ids": [key.id]})).await;
    let node = fleet.started("n1", Source::default(), &[&key]).await;
    let empty = Waiting::new("ada", None, message("m1", "")).encode().len();
    let text = "x".repeat(VALUE_BYTES_MAX - (16 << 10) - empty);
    assert!(matches!(
        plain.inbox().send("ada", None, &message("m0", &format!("{text}x"))).await,
        Err(Answer::BadArgument(_))
    ));
    assert!(matches!(node.store.inbox().send("ada", None, &message("m1", &text)).await, Ok(Some(_))));
    assert!(plain.inbox().delivery("ada", "m1").await.is_err(), "it is sealed");

    let (row, mut outcome) =
        (node.store.inbox().waiting("ada", 1).await.unwrap(), Outcome::new(End::DeadLetter, Timestamp::MAX));
    outcome.set_error(&"\u{1}".repeat(4000));
    outcome.set_reply("r".repeat(100_000));
    node.store.inbox().give_up(&row[0], &outcome, None).await.unwrap();
    assert_eq!(node.store.inbox().replay("ada", "m1").await, Ok(true));
    assert_eq!(node.text("m1").await.unwrap(), text);
}

#[tokio::test(start_paused = true)]
async fn sealed_record_opens_at_its_own_key_only_and_an_outcome_counts_without_one() {
    let fleet = Fleet::new();
    let node = fleet.started("n1", alone(), &[]).await;
    fleet.sealed_with(&node, "m1").await.unwrap();
    let (inbox, dead): (_, StoreKey) = (fleet.inbox().await, DeadLetter::key_of(("ada", "m1")).unwrap());
    let value = inbox.get(&Waiting::key_of(("ada", "m1")).unwrap()).await.unwrap().unwrap().value.unwrap();
    let _moved = inbox.put(&dead, WriteContent::Value(value), ExpectedRevision::Any).await.unwrap();
    let error = node.store.inbox().dead_letter("ada", "m1").await.unwrap_err().to_string();
    assert!(error.contains("does not open"), "{error}");

    let mut outcome = Outcome::new(End::Done, Timestamp::UNIX_EPOCH);
    outcome.set_reply("hush".to_owned());
    assert_eq!(node.store.outcomes().conclude("ada", "m1", &outcome).await, Ok(true));
    let (plain, _presence) = fleet.process("p", json!({"company_version": 1})).await;
    assert_eq!(plain.ledger().worked("ada", &["m1"]).await.unwrap().records()["m1"].detail, "done");
    assert!(plain.outcomes().outcome("ada", "m1").await.is_err());
    node.keyring.unseal(&plain).await.unwrap();
    assert_eq!(plain.outcomes().outcome("ada", "m1").await, Ok(Some(outcome)));
}

#[tokio::test(start_paused = true)]
async fn keepers_that_start_together_list_the_nodes_at_different_times() {
    let (fleet, mut nodes) = (Fleet::new(), Vec::new());
    for number in 0..8 {
        nodes.push(fleet.started(&format!("n{number}"), cluster(&["secret"]), &[]).await);
    }
    let _running: Vec<_> = nodes.into_iter().map(|node| engine::tasks::spawn(node.keeper.run())).collect();
    fleet.env.sleep(2 * AT_REST).await;
    let (env, began, (listed, seconds)) = (fleet.env.clone(), fleet.env.now(), std::sync::mpsc::channel());
    fleet.store.choose(move |call| {
        if call.about.starts_with("node") {
            listed.send(env.now().since(began).as_secs()).unwrap();
        }
        Fault::None
    });
    fleet.env.sleep(AT_REST + SOONEST).await;
    let seconds: BTreeSet<u64> = seconds.try_iter().collect();
    assert!((5..=9).contains(&seconds.len()), "{seconds:?}");
}

#[tokio::test(start_paused = true)]
async fn cluster_that_lost_its_record_of_keys_makes_no_new_key_until_it_is_back() {
    let fleet = Fleet::new();
    let mut node = fleet.started("n1", cluster(&["s"]), &[]).await;
    let row = node.store.keys().get(()).await.unwrap().unwrap();
    node.store.bucket(&OBJECTS).purge(&FleetKeys::key_of(()).unwrap(), row.revision).await.unwrap();
    assert_eq!((node.look().await, node.record().await, node.missing()), (Next::Later, None, vec!["keys".to_owned()]));
    let _stored = node.store.keys().upsert(&row.record, 0).await.unwrap();
    assert_eq!((node.look().await, node.missing()), (Next::AtRest, Vec::new()));
}

#[tokio::test(start_paused = true)]
async fn lost_record_of_keys_outlasts_a_restart_until_an_operator_accepts_it() {
    let fleet = Fleet::new();
    let mut node = fleet.started("n1", cluster(&["s"]), &[]).await;
    let row = node.store.keys().get(()).await.unwrap().unwrap();
    node.store.bucket(&OBJECTS).purge(&FleetKeys::key_of(()).unwrap(), row.revision).await.unwrap();
    node.look().await;
    fleet.end(node.closed().await).await;
    let mut node = fleet.started("n1", cluster(&["s"]), &[]).await;
    assert_eq!((node.record().await, node.missing()), (None, vec!["keys".to_owned()]));
    crate::seal::source::forget_loss(&fleet.dir.path().join("n1")).unwrap();
    assert_eq!((node.look().await, node.missing()), (Next::AtRest, Vec::new()));
}
