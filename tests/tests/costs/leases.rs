//! Costs of the lease operations.

use std::time::Duration;

use coordproto::answer::Unknown;
use coordproto::record::hints::HintRecord;
use coordproto::slot::LEASES;
use engine::env::Env;
use engine::jetstream::CostMeter;
use engine::lease::{CHECK_LIFETIME, LeaseClaim, LeaseRequest, Leases, ReleaseAnswer, RenewAnswer, Tenure};
use engine::store::nats::{NatsBucket, NatsStore};
use engine::store::{Bucket, BucketSpec, ReadConsistency, Store};
use futures_util::future::join_all;
use tests::{Brokers, class, eventually, held, resource, terms};

use crate::{Counted, RUNS};

/// So long that no opening of a base ends during the test.
const TTL: Duration = Duration::from_secs(3600);

const KINDS: [(&str, &str); 3] = [("seat", "seat:a"), ("presence", "node:a"), ("duty", "worker:a")];

impl Counted {
    /// Claims each of these leases, and counts the usual claim.
    async fn claims(
        &mut self,
        operation: &str,
        leases: &Leases<NatsStore>,
        names: &[String],
        owner: &str,
    ) -> Vec<LeaseClaim> {
        let mut claims = Vec::new();
        let mut runs = Vec::new();
        for name in names {
            let (claim, cost) = Box::pin(CostMeter::measure(leases.claim(&terms(leases, name, owner)))).await;
            claims.push(claim.expect("a definite answer"));
            runs.push(((), cost));
        }
        self.note_usual(operation, runs);
        claims
    }

    async fn grants(
        &mut self,
        operation: &str,
        leases: &Leases<NatsStore>,
        names: &[String],
        owner: &str,
    ) -> Vec<Tenure> {
        self.claims(operation, leases, names, owner).await.into_iter().map(granted).collect()
    }
}

fn granted(claim: LeaseClaim) -> Tenure {
    match claim {
        LeaseClaim::Held(lease) => lease,
        LeaseClaim::Refused(refusal) => panic!("{refusal}"),
    }
}

/// A name for each run.
fn numbered(name: &str) -> Vec<String> {
    (0..RUNS).map(|run| format!("{name}{run}")).collect()
}

async fn release_all(leases: &Leases<NatsStore>, all: &[Tenure]) {
    for lease in all {
        assert_eq!(leases.release(lease).await, Ok(ReleaseAnswer::Released));
    }
}

pub(crate) async fn count(counted: &mut Counted, brokers: &Brokers, store: &NatsStore) {
    counted.family("Leases");
    let config = brokers.config("claims", TTL);
    let claimer = brokers.leases(store, &config).await;
    let peer = brokers.leases(store, &config).await;
    claims(counted, &claimer, &peer).await;
    lapsed(counted, &brokers.env, &claimer, &peer).await;
    after_a_pause(counted, &brokers.env, &claimer).await;

    let leases = brokers.leases(store, &brokers.config("costs", TTL)).await;
    tenures(counted, &leases).await.expect("nothing is failing");
    let bucket = store.open(&BucketSpec::of(&LEASES, "costs", TTL, 3)).await.expect("the bucket opens");
    reads(counted, &leases, &bucket).await.expect("nothing is failing");
}

async fn claims(counted: &mut Counted, leases: &Leases<NatsStore>, peer: &Leases<NatsStore>) {
    for (kind, name) in KINDS {
        let names = numbered(name);
        let row = |case: &str| format!("claim a {kind}, {case}");
        let all = counted.grants(&row("fresh"), leases, &names, "n1:1").await;
        let released = counted.of(format!("release a {kind}"), leases.release(&all[0])).await;
        assert_eq!(released, Ok(ReleaseAnswer::Released));
        release_all(leases, &all[1..]).await;
        let all = counted.grants(&row("after its own release"), leases, &names, "n1:1").await;
        release_all(leases, &all).await;
        counted.grants(&row("after a peer's release"), peer, &names, "n2:1").await;
        counted.grants(&row("the holder again"), peer, &names, "n2:1").await;
        for case in ["a peer holds it", "a peer still holds it"] {
            let claims = counted.claims(&row(case), leases, &names, "n1:1").await;
            assert!(claims.iter().all(|claim| matches!(claim, LeaseClaim::Refused(_))), "{claims:?}");
        }
    }
}

/// The record of a duty stays after its deadline.
async fn lapsed(counted: &mut Counted, env: &Env, leases: &Leases<NatsStore>, peer: &Leases<NatsStore>) {
    let names = numbered("worker:lapsed");
    let lapse = async |name: &String| {
        let short = LeaseRequest::new(resource(name), "n2:1", Duration::from_secs(3));
        held(peer, &short).await;
        let is_free =
            || async { leases.get(&short.resource).await.expect("nothing is failing").is_none().then_some(()) };
        eventually(env, "the lease lapses", is_free).await;
    };
    join_all(names.iter().map(lapse)).await;
    counted.grants("claim a duty, lapsed", leases, &names, "n1:1").await;
}

/// Each bucket has its own check, so one pause serves both rows.
async fn after_a_pause(counted: &mut Counted, env: &Env, leases: &Leases<NatsStore>) {
    let duty = terms(leases, "worker:paused", "n1:1");
    let mut lease = held(leases, &duty).await;
    let mut fresh = Vec::new();
    let mut again = Vec::new();
    for name in numbered("seat:paused") {
        assert_eq!(leases.release(&lease).await, Ok(ReleaseAnswer::Released));
        env.sleep(CHECK_LIFETIME).await;
        fresh.push(Box::pin(CostMeter::measure(held(leases, &terms(leases, &name, "n1:1")))).await);
        let (next, cost) = Box::pin(CostMeter::measure(held(leases, &duty))).await;
        lease = next;
        again.push(((), cost));
    }
    counted.note_usual("claim a seat, fresh, after a second without a claim", fresh);
    counted.note_usual("claim a duty, after its own release and a second without a claim", again);
}

async fn tenures(counted: &mut Counted, leases: &Leases<NatsStore>) -> Result<(), Unknown> {
    let mut seats = Vec::new();
    for i in 0..100 {
        seats.push(held(leases, &terms(leases, &format!("seat:s{i:02}"), "n1:1")).await);
    }
    let renewed = counted.of("renew a seat", leases.renew(&seats[0])).await?;
    assert_eq!(renewed, RenewAnswer::Extended);
    let burst = counted.of("renew 100 seats in a burst", leases.renew_all(&seats)).await;
    for renewal in burst {
        assert_eq!(renewal.answer?, RenewAnswer::Extended);
    }
    let presence = held(leases, &terms(leases, "node:status", "n1:1")).await;
    let status = serde_json::json!({"seats": 100});
    let renewed = counted.of("renew a presence with a status", leases.renew_with(&presence, status)).await;
    assert_eq!(renewed.expect("a small status"), RenewAnswer::Extended);
    let duty = held(leases, &terms(leases, "worker:renewed", "n1:1")).await;
    assert_eq!(counted.of("renew a duty", leases.renew(&duty)).await?, RenewAnswer::Extended);
    Ok(())
}

async fn reads(counted: &mut Counted, leases: &Leases<NatsStore>, bucket: &NatsBucket) -> Result<(), Unknown> {
    let mut duty = held(leases, &terms(leases, "worker:w0", "n1:1")).await;
    for i in 1..18 {
        held(leases, &terms(leases, &format!("worker:w{i}"), "n1:1")).await;
    }
    for (kind, name) in KINDS {
        held(leases, &terms(leases, name, "n1:1")).await;
        assert!(counted.of(format!("get a {kind}"), leases.get(&resource(name))).await?.is_some());
    }
    assert_eq!(counted.of("get a free seat", leases.get(&resource("seat:free"))).await?, None);
    for (operation, name, keys) in [("list 20 duties", "worker", 20), ("list 100 seats", "seat", 101)] {
        let list = async || leases.list(&class(name), &ReadConsistency::Leader).await;
        assert_eq!(counted.least(operation, list).await?.len(), keys);
    }
    let mut seat = held(leases, &terms(leases, "seat:s00", "n1:1")).await;
    for (kind, name, lease, keys) in [("100 seats", "seat", &mut seat, 101), ("20 duties", "worker", &mut duty, 20)] {
        assert_eq!(leases.renew(lease).await?, RenewAnswer::Extended);
        let proved = ReadConsistency::Quorum(leases.barrier(lease));
        let operation = format!("list {kind}, proved by a renewal");
        let list = async || leases.list(&class(name), &proved).await;
        assert_eq!(counted.least(&operation, list).await?.len(), keys);
    }
    // A barrier with a late acknowledgement is written again. `least` ignores that extra cost.
    let barrier = counted.least("a barrier", async || bucket.barrier(bucket.deadline()).await).await?;
    assert!(barrier.revision > 0);
    let seats = Vec::from_iter((0..100).map(|i| format!("s{i:02}")));
    let seats = Vec::from_iter(seats.iter().map(String::as_str));
    let record = HintRecord::of(seats.iter().copied());
    counted.of("store the hints of 100 seats", leases.store_hints("n1", &record)).await.expect("a small record");
    let hints = async || leases.hints(&seats).await;
    assert_eq!(counted.least("the hints of 100 seats", hints).await?.len(), 100);
    Ok(())
}
