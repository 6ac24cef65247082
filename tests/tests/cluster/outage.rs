//! Every broker is frozen or killed, and returns with its data.

use std::cell::Cell;
use std::time::Duration;

use coordproto::answer::Unknown;
use engine::lease::{LeaseClaim, LeaseRequest, Leases, Refusal, ReleaseAnswer, RenewAnswer, Tenure};
use engine::store::ReadConsistency;
use engine::store::nats::NatsStore;
use futures_util::future::join_all;
use tests::{Brokers, class, held, refused, resource, terms};

use crate::{claimed, definite, renewed, with_own_brokers};

/// The longest that a verb may take without replies: a listing's own limit of about 10 s, detection, and a busy machine.
const PATIENCE: Duration = Duration::from_secs(30);

/// Calls every verb at once, for a held lease and for free resources.
async fn every_verb_is_unknown(brokers: &Brokers, leases: &Leases<NatsStore>, lease: &Tenure) {
    let no = |unknown: Option<Unknown>, what: &str| println!("{what}: {}", unknown.expect("unknown"));
    let began = brokers.env.now();
    let claim = async {
        for name in [lease.resource().name(), "seat:new", "node:new", "worker:new"] {
            let answer = leases.claim(&terms(leases, name, lease.owner())).await;
            no(answer.expect_err("nobody answers").unknown().cloned(), name);
        }
    };
    let renew = async {
        let until = lease.good_until();
        no(leases.renew(lease).await.err(), "renew");
        let with = leases.renew_with(lease, serde_json::json!(1)).await;
        no(with.expect_err("nobody answers").unknown().cloned(), "renew with");
        for renewal in leases.renew_all(std::slice::from_ref(lease)).await {
            no(renewal.answer.err(), "renew all");
        }
        assert_eq!(lease.good_until(), until, "an unknown renewal changes nothing");
    };
    let read = async {
        no(leases.get(lease.resource()).await.err(), "get");
        no(leases.get(&resource("worker:new")).await.err(), "get a duty");
    };
    let list = async {
        no(leases.list(&class("seat"), &ReadConsistency::Leader).await.err(), "list");
        no(leases.list(&class("worker"), &ReadConsistency::Leader).await.err(), "list duties");
        no(leases.hints(&["s0"]).await.err(), "hints");
    };
    let release = async { no(leases.release(lease).await.err(), "release") };
    let all = Box::pin(join_all([
        Box::pin(claim) as std::pin::Pin<Box<dyn Future<Output = ()>>>,
        Box::pin(renew),
        Box::pin(read),
        Box::pin(list),
    ]));
    // A release ends the lease for its holder, so it comes last.
    let all = Box::pin(async {
        all.await;
        release.await;
    });
    brokers.env.within(began + PATIENCE, all).await.expect("the waiting is bounded");
    println!("every verb was unknown within {:?}", brokers.env.now().since(began));
}

#[test]
fn an_outage_of_every_broker_is_unknown_and_afterwards_no_epoch_comes_twice() {
    with_own_brokers(3, async |brokers| {
        let store = brokers.store().await;
        let ttl = Duration::from_secs(3);
        let short = brokers.leases(&store, &brokers.config("short", ttl)).await;
        let long = brokers.leases(&store, &brokers.config("long", Duration::from_secs(600))).await;
        let hold = async |leases: &Leases<NatsStore>, names: Vec<String>| {
            let asks: Vec<LeaseRequest> =
                names.iter().map(|name| LeaseRequest::new(resource(name), "n1:1", leases.lease_ttl())).collect();
            join_all(asks.iter().map(|ask| held(leases, ask))).await
        };
        let lasting = hold(&long, (0..100).map(|i| format!("seat:s{i}")).collect()).await;
        // An unanswered release ends a lease for its holder. These two are released during the outage.
        let released = hold(&long, ["seat:x", "seat:y"].map(str::to_owned).to_vec()).await;
        let ending = ["seat:a", "seat:b", "node:n1", "worker:a", "worker:b"].map(str::to_owned);
        let ending = hold(&short, ending.to_vec()).await;

        for member in brokers.members() {
            member.pause().await.expect("paused");
        }
        every_verb_is_unknown(brokers, &long, &released[0]).await;
        join_all(brokers.members().iter().map(async |member| member.kill().await.expect("killed"))).await;
        every_verb_is_unknown(brokers, &long, &released[1]).await;
        let last = ending.iter().map(Tenure::good_until).max().expect("some");
        brokers.env.sleep_until(last).await;
        brokers.start_the_rest().await;

        // Leases with a TTL shorter than the outage. The holder first renews at the revision that it knows.
        let lost = ending.into_iter().map(async |lease| {
            let (answer, lease) = renewed(brokers, &short, lease).await;
            assert_eq!(answer, RenewAnswer::Lost, "{}", lease.resource());
            let ask = LeaseRequest::new(lease.resource().clone(), "n1:1", short.lease_ttl());
            let LeaseClaim::Held(again) = claimed(brokers, &short, &ask).await else { panic!("nobody else claims it") };
            assert!(again.token() > lease.token(), "{}", lease.resource());
        });
        join_all(lost).await;

        // Leases with a longer TTL stay held, and then go to a peer at a new epoch.
        let kept = lasting.into_iter().map(async |lease| {
            let name = lease.resource().name().to_owned();
            let (answer, lease) = renewed(brokers, &long, lease).await;
            assert_eq!(answer, RenewAnswer::Extended, "{name}");
            let view = definite(brokers, async || long.get(lease.resource()).await).await.expect("held");
            assert_eq!((view.owner.as_str(), view.epoch), ("n1:1", lease.token()), "{name}");
            let peer = terms(&long, &name, "n2:1");
            let LeaseClaim::Refused(refusal) = claimed(brokers, &long, &peer).await else { panic!("{name} is held") };
            assert_eq!(refusal, Refusal::Held { by: "n1:1".to_owned(), epoch: Some(lease.token()) });
            let in_doubt = Cell::new(false);
            let release = async || long.release(&lease).await.inspect_err(|_| in_doubt.set(true));
            let told = definite(brokers, release).await;
            // A release without a reply may have been applied. The retry then reports the lease as not held.
            assert!(
                told == ReleaseAnswer::Released || in_doubt.get() && told == ReleaseAnswer::NotHeld,
                "{name}: {told:?}"
            );
            let LeaseClaim::Held(next) = claimed(brokers, &long, &peer).await else { panic!("{name} was released") };
            assert!(next.token() > lease.token(), "{name}");
        });
        join_all(kept).await;
    });
}

/// After a kill, a single replica may bring back a released lease. Its epoch is old, and its former holder cannot use it.
#[test]
fn what_a_killed_broker_brings_back_is_below_the_fence() {
    with_own_brokers(1, async |brokers| {
        let leases = brokers.leases(&brokers.store().await, &brokers.config("one", Duration::from_secs(600))).await;
        let names = ["seat", "node", "worker"].iter().flat_map(|kind| (0..10).map(move |i| format!("{kind}:s{i}")));
        let mut former = Vec::new();
        for name in names {
            let ask = LeaseRequest::new(resource(&name), "n1:1", leases.lease_ttl());
            let lease = held(&leases, &ask).await;
            // Every second lease has a later epoch.
            let lease = if former.len() % 2 == 0 {
                lease
            } else {
                assert_eq!(leases.release(&lease).await.unwrap(), ReleaseAnswer::Released);
                held(&leases, &ask).await
            };
            former.push(lease);
        }
        let kept = held(&leases, &terms(&leases, "seat:kept", "n1:1")).await;
        for answer in join_all(former.iter().map(|lease| leases.release(lease))).await {
            assert_eq!(answer.unwrap(), ReleaseAnswer::Released);
        }
        brokers.members()[0].kill().await.expect("killed");
        brokers.start_the_rest().await;

        let listed = definite(brokers, async || leases.list(&class("seat"), &ReadConsistency::Leader).await).await;
        let names: Vec<&str> = listed.iter().map(|view| view.resource.name()).collect();
        println!("back after the kill: {names:?}");
        for lease in former {
            let name = lease.resource().name().to_owned();
            let back = definite(brokers, async || leases.get(lease.resource()).await).await;
            let (answer, lease) = renewed(brokers, &leases, lease).await;
            assert_eq!(answer, RenewAnswer::Lost, "{name} came back as {back:?}");
            let ask = terms(&leases, &name, "n2:1");
            let LeaseClaim::Held(peers) = claimed(brokers, &leases, &ask).await else { panic!("{name}: {back:?}") };
            assert!(peers.token() > lease.token(), "{name}");
            assert!(back.is_none_or(|back| back.epoch < peers.token()), "{name}");
            let before = leases.get(lease.resource()).await.unwrap();
            assert_eq!(renewed(brokers, &leases, lease.clone()).await.0, RenewAnswer::Lost, "{name}");
            assert_eq!(leases.release(&lease).await.unwrap(), ReleaseAnswer::NotHeld, "{name}");
            assert_eq!(leases.get(lease.resource()).await.unwrap(), before, "{name}: the peer's is untouched");
            assert_eq!(leases.renew(&peers).await.unwrap(), RenewAnswer::Extended, "{name}");
        }
        let (answer, kept) = renewed(brokers, &leases, kept).await;
        assert_eq!(answer, RenewAnswer::Extended, "what was held is held still");
        let told = refused(&leases, &terms(&leases, "seat:kept", "n2:1")).await;
        assert_eq!(told, Refusal::Held { by: "n1:1".to_owned(), epoch: Some(kept.token()) });
    });
}
