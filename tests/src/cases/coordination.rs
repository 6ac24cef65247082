//! The coordination API: leases that renew themselves, and node presence.

use std::time::Duration;

use coordproto::answer::Landing;
use engine::coordination::CoordinationOptions;
use engine::coordination::keeper::Lease;
use engine::env::Env;
use engine::slots::buckets::Buckets;
use engine::store::Store;
use engine::store::counting::RequestCounts;
use engine::store::faulty::{Fault, FaultyStore};
use engine::{Acquire, Coordination, Error, Refusal, Request};
use futures_util::future::{join, join_all};
use serde_json::json;

use crate::bench::ClassCalls;
use crate::{Fixture, eventually};

const TTL: Duration = Duration::from_secs(2);

pub(super) async fn node<S: Store>(t: &Fixture<S>, name: &str) -> Coordination<Buckets<S>> {
    node_on(t, &t.store, name).await
}

async fn node_on<S: Store>(t: &Fixture<impl Store>, store: &S, name: &str) -> Coordination<Buckets<S>> {
    let (prefix, replicas) = (t.prefix.clone(), t.replicas);
    let options = CoordinationOptions { node: Some(name.to_owned()), prefix, replicas, lease_ttl: TTL };
    Coordination::open(t.env.clone(), store, options).await.expect("the buckets open")
}

async fn held<S: Store>(node: &Coordination<S>, name: &str) -> Lease<S> {
    match node.acquire(name, TTL).await.expect("a definite answer") {
        Acquire::Held(lease) => lease,
        Acquire::Refused(by) => panic!("{name}: {by}"),
    }
}

async fn refused<S: Store>(node: &Coordination<S>, name: &str) -> Refusal {
    match node.acquire(name, TTL).await.expect("a definite answer") {
        Acquire::Held(lease) => panic!("{name}: held under token {}", lease.token()),
        Acquire::Refused(by) => by,
    }
}

/// A lease lasts while its holder keeps it. The next owner gets a higher token.
pub async fn acquired_lease_renews_itself_until_it_is_released<S: Store>(t: Fixture<S>) {
    let (one, other) = (node(&t, "n1").await, node(&t, "n2").await);
    let names = ["seat:a", "worker:a", "lock:a"];
    let mut leases = Vec::new();
    for name in names {
        leases.push(held(&one, name).await);
        // Each is renewed while others are still acquired.
        t.env.sleep(TTL * 2 / 3).await;
    }
    t.env.sleep(TTL * 2).await;
    for (name, lease) in names.into_iter().zip(leases) {
        assert!(lease.is_held(), "{name}");
        assert_eq!(
            refused(&other, name).await,
            Refusal::Held { by: one.owner().to_owned(), epoch: Some(lease.token()) }
        );
        let token = lease.token();
        assert!(lease.release().await.unwrap(), "{name}");
        assert!(held(&other, name).await.token() > token, "{name}");
    }
}

/// An invalid name has its own error, and a name that is given twice is held once.
pub async fn many_acquired_leases_renew_themselves_and_keep_their_places<S: Store>(t: Fixture<S>) {
    let (one, other) = (node(&t, "n1").await, node(&t, "n2").await);
    let _of_other = held(&other, "seat:taken").await;
    let names = ["", "seat:a", "seat:taken", "seat:a", "lock:a"];
    let answers = one.acquire_all(names.map(|name| Request { ttl: TTL, ..Request::new(name) })).await;
    let [
        Err(Error::BadArgument(_)),
        Ok(Acquire::Held(seat)),
        Ok(Acquire::Refused(taken)),
        Ok(Acquire::Refused(twice)),
        Ok(Acquire::Held(lock)),
    ] = &answers[..]
    else {
        panic!(
            "{:?}",
            Vec::from_iter(answers.iter().map(|answer| answer.as_ref().map(|got| matches!(got, Acquire::Held(_)))))
        )
    };
    assert!(matches!(taken, Refusal::Held { by, .. } if by == other.owner()), "{taken}");
    assert!(matches!(twice, Refusal::Held { by, .. } if by == one.owner()), "{twice}");
    t.env.sleep(TTL * 2).await;
    assert!(seat.is_held() && lock.is_held());
    refused(&other, "seat:a").await;
}

/// Only seats can be claimed under a presence.
pub async fn many_leases_under_a_presence_must_be_seats<S: Store>(t: Fixture<S>) {
    let one = node(&t, "n1").await;
    let Acquire::Held(presence) = one.announce(json!({})).await.unwrap() else { panic!("it is free") };
    let requests = ["seat:a", "lock:a"].map(|name| Request { ttl: TTL, ..Request::new(name) });
    let answers = one.acquire_all_under(presence.handle(), requests).await;
    assert!(matches!(answers[..], [Ok(Acquire::Held(_)), Err(Error::BadArgument(_))]));
}

/// The caller never sees these leases, so they must not stay held for their TTL.
pub async fn dropped_call_for_many_leases_releases_those_it_got<S: Store>(t: Fixture<S>) {
    let faulty = FaultyStore::new(t.store.clone(), t.env.clone(), |call| match call.about {
        "lock.slow" => Fault::Delay(Duration::from_secs(600)),
        _ => Fault::None,
    });
    let (one, other) = (node_on(&t, &faulty, "n1").await, node(&t, "n2").await);
    let requests = ["lock:slow", "lock:a"].map(|name| Request { ttl: Duration::from_secs(600), ..Request::new(name) });
    tokio::select! {
        _ = one.acquire_all(requests) => panic!("one claim has no answer yet"),
        _ = eventually(&t.env, "it is granted", || async { other.holder("lock:a").await.unwrap() }) => {}
    }
    eventually(&t.env, "it is free", || async { other.holder("lock:a").await.unwrap().is_none().then_some(()) }).await;
}

/// It reads nothing, for a new lock and for one that its process has released.
pub async fn wait_for_a_free_lock_takes_one_write<S: Store>(t: Fixture<S>) {
    let (store, [calls]) = ClassCalls::count(&t, ["lock"]);
    let one = node_on(&t, &store, "n1").await;
    let mut last_token = 0;
    for _ in 0..2 {
        calls.take();
        let lease = one.wait_for("lock:a", Duration::from_secs(600)).await.unwrap();
        t.costs(calls.take(), RequestCounts { put: 1, ..RequestCounts::default() });
        assert!(lease.token() > last_token);
        last_token = lease.token();
        assert!(lease.release().await.unwrap());
    }
}

/// Dropping a lease releases it, so another node need not wait for its TTL.
pub async fn dropped_lease_is_released<S: Store>(t: Fixture<S>) {
    let (one, other) = (node(&t, "n1").await, node(&t, "n2").await);
    let lease = match one.acquire("worker:a", Duration::from_secs(600)).await.unwrap() {
        Acquire::Held(lease) => lease,
        Acquire::Refused(by) => panic!("{by}"),
    };
    let token = lease.token();
    let (waited, ()) = join(other.wait_for("worker:a", TTL), async { drop(lease) }).await;
    assert!(waited.unwrap().token() > token);
}

/// To the store, one process is one owner. A second task of the process is still refused.
pub async fn second_task_of_a_process_is_refused<S: Store>(t: Fixture<S>) {
    let one = node(&t, "n1").await;
    let told = join_all((0..8).map(|_| one.acquire("worker:a", TTL))).await;
    let told: Vec<_> = told.into_iter().map(|told| told.expect("a definite answer")).collect();
    let mut tokens = Vec::new();
    for answer in &told {
        if let Acquire::Held(lease) = answer {
            tokens.push(lease.token());
        }
    }
    assert_eq!(tokens.len(), 1);
    refused(&one, "worker:a").await;
    drop(told);
    assert!(one.wait_for("worker:a", TTL).await.unwrap().token() > tokens[0], "another tenure has another token");
}

/// When the brokers stop replying, the holder learns of the loss before another node can get the lease.
pub async fn lost_resolves_in_time_when_the_store_is_silent<S: Store>(t: Fixture<S>) {
    let store = FaultyStore::new(t.store.clone(), t.env.clone(), |_| Fault::None);
    let (one, other) = (node_on(&t, &store, "n1").await, node(&t, "n2").await);
    let lease = held(&one, "seat:a").await;
    store.choose(|_| Fault::DropRequest);
    let (lost, next) = join(
        async {
            lease.lost().await;
            t.env.now()
        },
        async {
            let next = other.wait_for("seat:a", TTL).await.unwrap();
            (next.token(), t.env.now())
        },
    )
    .await;
    assert!(lost < next.1 && next.0 > lease.token(), "{next:?}");
    assert!(!lease.is_held());
    let unknown = one.acquire("seat:b", TTL).await.map(drop).unwrap_err();
    assert!(matches!(&unknown, Error::Unknown(unknown) if unknown.landing == Landing::Settled), "{unknown}");
}

/// A watch first returns the holders, then every change of them.
pub async fn watch_answers_when_the_holders_change<S: Store>(t: Fixture<S>) {
    let (one, other) = (node(&t, "n1").await, node(&t, "n2").await);
    let mut nodes = other.watch("node").unwrap();
    assert_eq!(nodes.changed().await.unwrap(), []);
    let Acquire::Held(presence) = one.announce(json!({"seats": 0})).await.unwrap() else { panic!("no other n1") };
    let told = nodes.changed().await.unwrap();
    assert_eq!((told[0].resource.name(), &told[0].meta), ("node:n1", &Some(json!({"seats": 0}))));
    presence.describe(json!({"seats": 3})).await.unwrap();
    eventually(&t.env, "the new status is listed", || async {
        (other.list("node").await.ok()?[0].meta == Some(json!({"seats": 3}))).then_some(())
    })
    .await;
    assert_eq!(other.holder("node:n1").await.unwrap().map(|view| view.epoch), Some(presence.token()));
    presence.release().await.unwrap();
    assert_eq!(nodes.changed().await.unwrap(), []);
}

/// A message reaches every node that listens, and a question collects an answer from each.
pub async fn broadcast_reaches_every_node_that_listens<S: Store>(t: Fixture<S>) {
    let nodes = [node(&t, "n1").await, node(&t, "n2").await];
    let mut listeners = Vec::new();
    for node in &nodes {
        listeners.push(node.broadcast().listen("news").await.unwrap());
    }
    let mut answers = nodes[0].broadcast().ask("news", "who".into()).await.unwrap();
    for (node, listener) in nodes.iter().zip(&mut listeners) {
        let question = listener.next().await.expect("the question");
        assert_eq!(question.payload, "who");
        node.broadcast().answer(&question, node.node().to_owned().into()).await.unwrap();
    }
    let mut heard = [answers.next().await.unwrap().payload, answers.next().await.unwrap().payload];
    heard.sort();
    assert_eq!(heard, ["n1", "n2"]);

    let mut all = nodes[0].broadcast().listen_below("inbox").await.unwrap();
    nodes[0].broadcast().send("inbox.ada", "hello".into()).await.unwrap();
    let (name, message) = all.next_named().await.expect("the message");
    assert_eq!((&*name, &*message.payload), ("ada", &b"hello"[..]));
}

/// After a suspend of the machine, another node may hold the lease. The holder stops, and a renewal settles it at once.
pub async fn lease_after_a_leap_of_the_clock_is_renewed_at_once<S: Store>(t: Fixture<S>) {
    // Other cases share the clock of `t`.
    let t = Fixture { env: Env::system(), ..t };
    let (ttl, name) = (Duration::from_secs(600), "worker:a");
    let one = node(&t, "n1").await;
    let Acquire::Held(lease) = one.acquire(name, ttl).await.unwrap() else { panic!("no other node asked") };
    let until = lease.handle().good_until();
    t.env.set_forward(ttl);
    assert!(!lease.is_held());
    eventually(&t.env, "the lease is renewed", || async { lease.is_held().then_some(()) }).await;
    assert!(t.env.now() < until, "long before the next regular renewal");
}

/// Two loops of a node share one read of the names.
pub async fn recent_names_repeat_the_last_read_of_their_class_for_a_time<S: Store>(t: Fixture<S>) {
    let (prefix, replicas, hour) = (t.prefix.clone(), t.replicas, Duration::from_secs(3600));
    let options = CoordinationOptions { node: Some("n1".to_owned()), prefix, replicas, lease_ttl: hour };
    let node = Coordination::open(t.env.clone(), &t.store, options).await.expect("the buckets open");
    let recent = async |class: &str, within: Duration| node.recent_names(class, within).await.unwrap().len();
    assert!(node.names("seat").await.unwrap().is_empty());
    let Ok(Acquire::Held(_lease)) = node.acquire("seat:a", hour).await else { panic!("it is free") };
    assert_eq!(
        [recent("seat", hour).await, recent("seat", Duration::ZERO).await, recent("node", hour).await],
        [0, 1, 0]
    );
}

/// Each holder lines up again at once, behind the two others.
pub async fn looping_waiters_take_turns<S: Store>(t: Fixture<S>) {
    let nodes = [node(&t, "a").await, node(&t, "b").await, node(&t, "c").await];
    let turns = std::sync::Mutex::new(Vec::new());
    let take_turns = async |node: &Coordination<Buckets<S>>| {
        for _ in 0..4 {
            let lease = Box::pin(node.wait_for("lock:a", TTL * 30)).await.expect("a definite answer");
            turns.lock().expect("no panic").push((node.node().to_owned(), lease.token()));
            t.env.sleep(Duration::from_millis(300)).await;
            assert_eq!(Box::pin(lease.release()).await, Ok(true));
        }
    };
    join_all(nodes.iter().map(take_turns)).await;
    let turns = turns.into_inner().expect("no panic");
    assert!(turns.windows(2).all(|pair| pair[0].1 < pair[1].1), "{turns:?}");
    // A stalled process can miss one turn. Without the line, the first holder takes all of its turns in a row.
    let repeats = turns[..9].windows(2).filter(|pair| pair[0].0 == pair[1].0).count();
    assert!(repeats <= 1, "{turns:?}");
}
