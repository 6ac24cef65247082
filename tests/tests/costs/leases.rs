//! Costs of the lease operations.

use std::time::Duration;

use coordproto::answer::Unknown;
use coordproto::lease::THREE_WRITES_PROTOCOL;
use coordproto::slot::LEASES;
use engine::env::Env;
use engine::lease::{Claim, Config, Lease, LeaseRequest, Leases, Release, Renew};
use engine::store::nats::{Nats, NatsBucket};
use engine::store::{Bucket, BucketSpec, ReadConsistency, Store};
use tests::{Brokers, GATE_CLEAR_FOR, class, eventually, held, resource, terms};

use crate::Counted;

impl Counted {
    async fn held(&mut self, operation: String, leases: &Leases<Nats>, terms: &LeaseRequest) -> Lease {
        until_the_gate_is_due().await;
        match self.of(operation, leases.claim(terms)).await.expect("a definite answer") {
            Claim::Held(lease) => lease,
            Claim::Refused(refusal) => panic!("{}: {refusal}", terms.resource),
        }
    }
}

/// The rows are those of a claim that checks the gate itself.
async fn until_the_gate_is_due() {
    Env::system().sleep(GATE_CLEAR_FOR).await;
}

pub(crate) async fn count(counted: &mut Counted, brokers: &Brokers, store: &Nats) {
    let leases = brokers.leases(store, &brokers.config("costs", Duration::from_secs(45))).await;
    counted.family("Leases");
    claims(counted, &leases).await;
    lapsed(counted, brokers, store).await;
    Box::pin(guesses(counted, brokers, store)).await.expect("nothing is failing");
    tenures(counted, &leases).await.expect("nothing is failing");
    let spec = BucketSpec::of(&LEASES, "costs", Duration::from_secs(45), 3);
    let bucket = store.open(&spec).await.expect("the bucket opens");
    reads(counted, &leases, &bucket).await.expect("nothing is failing");
}

const KINDS: [(&str, &str); 3] = [("seat", "seat:a"), ("presence", "node:a"), ("duty", "worker:a")];

async fn claims(counted: &mut Counted, leases: &Leases<Nats>) {
    let first = terms(leases, "seat:first", "n1:1");
    let first = counted.held("claim a seat, the first of a process".to_owned(), leases, &first).await;
    assert_eq!(leases.release(&first).await, Ok(Release::Released));
    for (kind, name) in KINDS {
        let (ask, peer) = (terms(leases, name, "n1:1"), terms(leases, name, "n2:1"));
        let lease = counted.held(format!("claim a {kind}, fresh"), leases, &ask).await;
        assert_eq!(leases.renew(&lease).await, Ok(Renew::Extended));
        until_the_gate_is_due().await;
        let refused = counted.of(format!("claim a {kind}, a peer holds it"), leases.claim(&peer)).await;
        assert!(matches!(refused.expect("a definite answer"), Claim::Refused(_)));
        let released = counted.of(format!("release a {kind}"), leases.release(&lease)).await;
        assert_eq!(released.expect("a definite answer"), Release::Released);
        let lease = counted.held(format!("claim a {kind}, released"), leases, &peer).await;
        assert_eq!(leases.renew(&lease).await, Ok(Renew::Extended));
        counted.held(format!("claim a {kind}, the holder again"), leases, &peer).await;
    }
}

/// Seats before their first renewal, seats of another process, and a seat beside release 0.1.0.
async fn guesses(counted: &mut Counted, brokers: &Brokers, store: &Nats) -> Result<(), Unknown> {
    let config = brokers.config("guesses", Duration::from_secs(45));
    let (peer, leases) = (brokers.leases(store, &config).await, brokers.leases(store, &config).await);
    for n in 0..100 {
        held(&peer, &terms(&peer, &format!("seat:s{n}"), "n2:1")).await;
    }
    let list = async || leases.list(&class("seat"), &ReadConsistency::Leader).await;
    assert_eq!(counted.least("list 100 seats, before their first renewal", list).await?.len(), 100);
    assert!(counted.of("get a seat, before its first renewal", leases.get(&resource("seat:s0"))).await?.is_some());
    let spec = BucketSpec::of(&LEASES, &config.prefix, config.lease_ttl, config.replicas);
    let bucket = store.open(&spec).await.expect("the bucket opens");
    held(&leases, &terms(&leases, "seat:fresh", "n1:1")).await;
    for (operation, name) in [("lapsed, after a wrong guess", "seat:s1"), ("lapsed, as the one before", "seat:s2")] {
        bucket.purge(resource(name).key(), u64::MAX - 1).await?;
        counted.held(format!("claim a seat, {operation}"), &leases, &terms(&leases, name, "n1:1")).await;
    }
    let _old = brokers.leases(store, &Config { protocol: THREE_WRITES_PROTOCOL, ..config }).await;
    held(&leases, &terms(&leases, "seat:finds-the-key", "n1:1")).await;
    counted
        .held("claim a seat, beside release 0.1.0".to_owned(), &leases, &terms(&leases, "seat:beside", "n1:1"))
        .await;
    Ok(())
}

/// A lease whose holder is gone. The claimer is a normal node that sends heartbeats.
async fn lapsed(counted: &mut Counted, brokers: &Brokers, store: &Nats) {
    let ttl = Duration::from_secs(3);
    let leases = brokers.leases(store, &brokers.config("lapsing", ttl)).await;
    let lapse = async |name: &str| {
        held(&leases, &terms(&leases, name, "n1:1")).await;
        eventually(&brokers.env, "the lease lapses", || async {
            leases.get(&resource(name)).await.expect("nothing is failing").is_none().then_some(())
        })
        .await;
    };
    for (kind, name) in KINDS {
        lapse(name).await;
        leases.renew_all(&[]).await;
        let ask = terms(&leases, name, "n2:1");
        counted.held(format!("claim a {kind}, lapsed"), &leases, &ask).await;
    }
    // After a TTL without a heartbeat, a claim also announces its protocol version. It skips this if a recent check made it
    // unnecessary.
    for (kind, name) in KINDS {
        lapse(&format!("{name}-quiet")).await;
        let ask = terms(&leases, &format!("{name}-quiet"), "n2:1");
        counted.held(format!("claim a {kind}, lapsed, after a TTL without a heartbeat"), &leases, &ask).await;
    }
}

async fn tenures(counted: &mut Counted, leases: &Leases<Nats>) -> Result<(), Unknown> {
    let mut seats = Vec::new();
    for i in 0..100 {
        let ask = LeaseRequest { preferred: Some("n1".to_owned()), ..terms(leases, &format!("seat:s{i:02}"), "n1:1") };
        seats.push(held(leases, &ask).await);
    }
    let renewed = counted.of("renew a seat", leases.renew(&seats[0])).await?;
    assert_eq!(renewed, Renew::Extended);
    let burst = counted.of("renew 100 seats in a burst", leases.renew_all(&seats)).await;
    for renewal in burst {
        assert_eq!(renewal.answer?, Renew::Extended);
    }
    let presence = held(leases, &terms(leases, "node:status", "n1:1")).await;
    let status = serde_json::json!({"seats": 100});
    let renewed = counted.of("renew a presence with a status", leases.renew_with(&presence, status)).await;
    assert_eq!(renewed.expect("a small status"), Renew::Extended);
    let duty = held(leases, &terms(leases, "worker:renewed", "n1:1")).await;
    assert_eq!(counted.of("renew a duty", leases.renew(&duty)).await?, Renew::Extended);
    Ok(())
}

async fn reads(counted: &mut Counted, leases: &Leases<Nats>, bucket: &NatsBucket) -> Result<(), Unknown> {
    let mut duty = held(leases, &terms(leases, "worker:w0", "n1:1")).await;
    for i in 1..18 {
        held(leases, &terms(leases, &format!("worker:w{i}"), "n1:1")).await;
    }
    for (kind, name) in KINDS {
        assert!(counted.of(format!("get a {kind}"), leases.get(&resource(name))).await?.is_some());
    }
    assert_eq!(counted.of("get a free seat", leases.get(&resource("seat:free"))).await?, None);
    for (operation, name, keys) in [("list 20 duties", "worker", 20), ("list 100 seats", "seat", 101)] {
        let list = async || leases.list(&class(name), &ReadConsistency::Leader).await;
        assert_eq!(counted.least(operation, list).await?.len(), keys);
    }
    let mut seat = held(leases, &terms(leases, "seat:s00", "n1:1")).await;
    for (kind, name, lease, keys) in [("100 seats", "seat", &mut seat, 101), ("20 duties", "worker", &mut duty, 20)] {
        assert_eq!(leases.renew(lease).await?, Renew::Extended);
        let proved = ReadConsistency::Quorum(leases.barrier(lease));
        let operation = format!("list {kind}, proved by a renewal");
        let list = async || leases.list(&class(name), &proved).await;
        assert_eq!(counted.least(&operation, list).await?.len(), keys);
    }
    // A barrier with a late acknowledgement is written again. `least` ignores that extra cost.
    let barrier = counted.least("a barrier", async || bucket.barrier(bucket.deadline()).await).await?;
    assert!(barrier.revision > 0);
    let hints = async || leases.hints(&class("seat")).await;
    assert_eq!(counted.least("the hints of 100 seats", hints).await?.len(), 100);
    Ok(())
}
