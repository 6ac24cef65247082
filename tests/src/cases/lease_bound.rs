//! Seats that are bound to a presence. `engine/tests/engine/bound.rs` has the counts and the clocks.

use std::time::Duration;

use coordproto::answer::Error;
use coordproto::record::lease::LeaseRecord;
use coordproto::slot::LEASES;
use engine::coordination::keeper::LeaseKeeper;
use engine::lease::{LeaseClaim, LeaseConfig, LeaseRequest, LeaseState, Leases, ReleaseAnswer, RenewAnswer, Tenure};
use engine::store::counting::RequestCounts;
use engine::store::faulty::{BucketVerb, Fault, FaultyStore};
use engine::store::{Bucket, BucketSpec, ExpectedRevision, PutAnswer, ReadConsistency, Store, WriteContent};
use futures_util::future::join_all;

use crate::bench::ClassCalls;
use crate::{Fixture, class, eventually, held, refused, resource, terms};

/// Longer than a case, and a TTL that a case waits out.
const LONG: Duration = Duration::from_secs(300);
const SHORT: Duration = Duration::from_secs(3);

/// A process, and its link to the store.
struct Node<S: Store> {
    leases: Leases<FaultyStore<S>>,
    link: FaultyStore<S>,
}

impl<S: Store> Node<S> {
    async fn open(t: &Fixture<S>, lease_ttl: Duration) -> Node<S> {
        let link = FaultyStore::new(t.store.clone(), t.env.clone(), |_| Fault::None);
        let leases = t.leases_on(&link, LeaseConfig { lease_ttl, ..t.config() }).await;
        leases.bind_seats(lease_ttl * 4).await.unwrap();
        Node { leases, link }
    }

    async fn announce(&self, ttl: Duration) -> Tenure {
        held(&self.leases, &LeaseRequest::new(resource("node:n1"), "n1:1", ttl)).await
    }

    async fn claim(&self, presence: &Tenure, name: &str) -> Tenure {
        let claim = Box::pin(self.leases.claim_under(presence, &terms(&self.leases, name, "n1:1"))).await;
        let LeaseClaim::Held(seat) = claim.unwrap() else { panic!("{name} is held") };
        seat
    }

    async fn bind(&self, presence: &Tenure, name: &str) -> Tenure {
        let seat = self.claim(presence, name).await;
        self.renew(&seat).await;
        assert_eq!(seat.seat_ttl(), Some(self.leases.lease_ttl() * 4));
        seat
    }

    async fn renew(&self, lease: &Tenure) {
        assert_eq!(self.leases.renew(lease).await.unwrap(), RenewAnswer::Extended);
    }

    /// Claims a seat for another node. Its holder must have stopped by then.
    async fn takes(&self, t: &Fixture<S>, seat: &Tenure) -> bool {
        let claim = self.leases.claim(&terms(&self.leases, seat.resource().name(), "n2:1")).await;
        let LeaseClaim::Held(next) = claim.unwrap() else { return false };
        assert_eq!(seat.state(&t.env), LeaseState::Expired, "two holders");
        assert!(next.token() > seat.token());
        true
    }

    async fn until_free(&self, t: &Fixture<S>, name: &str) {
        eventually(&t.env, name, || async { self.leases.get(&resource(name)).await.unwrap().is_none().then_some(()) })
            .await;
    }

    fn fail(&self, verb: BucketVerb, key: &'static str, fault: Fault) {
        self.link
            .choose(move |call| if call.verb == verb && call.about.starts_with(key) { fault } else { Fault::None });
    }
}

async fn bucket<S: Store>(t: &Fixture<S>) -> S::Bucket {
    t.store.open(&BucketSpec::of(&LEASES, &t.prefix, LONG, t.replicas)).await.unwrap()
}

/// Writes a record again as it is, as a renewal that lands late does.
async fn rewrite<B: Bucket>(bucket: &B, name: &str, version: coordproto::listing::KeyVersion) -> bool {
    let value = version.value.unwrap();
    match bucket
        .put(resource(name).key(), WriteContent::Value(value.clone()), ExpectedRevision::At(version.revision))
        .await
        .unwrap()
    {
        PutAnswer::Stored(_) => true,
        PutAnswer::Conflict(found) => found.unwrap().value == Some(value),
    }
}

/// The lease TTL keeps its meaning, for a process that opened the bucket before or after.
pub async fn binding_raises_the_age_and_keeps_the_lease_ttl<S: Store>(t: Fixture<S>) {
    let early = t.leases_of(LONG).await;
    assert!(matches!(early.bind_seats(LONG * 3).await, Err(Error::BadArgument(_))));
    let presence = held(&early, &terms(&early, "node:n1", "n1:1")).await;
    for (name, owner) in [("lock:a", "n1:1"), ("seat:a", "n2:1")] {
        assert!(matches!(
            Box::pin(early.claim_under(&presence, &terms(&early, name, owner))).await,
            Err(Error::BadArgument(_))
        ));
    }
    let Ok(LeaseClaim::Held(seat)) = Box::pin(early.claim_under(&presence, &terms(&early, "seat:a", "n1:1"))).await
    else {
        panic!("it is free")
    };
    assert_eq!((early.renew(&seat).await, seat.seat_ttl()), (Ok(RenewAnswer::Extended), None));
    for seat_ttl in [LONG * 5, LONG * 4] {
        t.leases().await.bind_seats(seat_ttl).await.unwrap();
    }
    early.names(&class("node")).await.unwrap();
    for leases in [&early, &t.leases().await] {
        assert_eq!((leases.lease_ttl(), leases.seat_ttl()), (LONG, Some(LONG * 5)));
    }
    assert_eq!((early.renew(&seat).await, seat.seat_ttl()), (Ok(RenewAnswer::Extended), Some(LONG * 5)));
}

/// Reads, listings and names agree.
pub async fn bound_seat_ends_with_its_presence<S: Store>(t: Fixture<S>) {
    let (node, rival) = (Node::open(&t, LONG).await, Node::open(&t, LONG).await);
    let presence = node.announce(LONG).await;
    let (seat, reader) = (node.bind(&presence, "seat:a").await, &rival.leases);
    let view = async |name: &str| reader.get(&resource(name)).await.unwrap().unwrap();
    let list = async || reader.list(&class("seat"), &ReadConsistency::Leader).await.unwrap();
    assert_eq!(view("seat:a").await.deadline, view("node:n1").await.deadline);
    assert_eq!((seat.good_until(), seat.confirmed()), (presence.good_until(), presence.confirmed()));
    t.lists(vec![view("seat:a").await], list).await;
    assert!(!rival.takes(&t, &seat).await);
    refused(&node.leases, &terms(&node.leases, "seat:a", "n1:1")).await;
    node.announce(SHORT).await;
    rival.until_free(&t, "seat:a").await;
    assert!(list().await.is_empty() && reader.names(&class("node")).await.unwrap().is_empty());
    assert!(rival.takes(&t, &seat).await);
    node.announce(LONG).await;
    assert_eq!(reader.names(&class("node")).await.unwrap().len(), 1);
}

/// A deposed leader shows the presence as absent, of an earlier tenure, or expired.
pub async fn stale_presence_frees_no_seat<S: Store>(t: Fixture<S>) {
    let node = Node::open(&t, LONG).await;
    let [absent, earlier, expired] =
        [(); 3].map(|()| FaultyStore::new(t.store.clone(), t.env.clone(), |_| Fault::None));
    let read =
        async |link: &FaultyStore<S>| t.leases_on(link, t.config()).await.get(&resource("node:n1")).await.unwrap();
    assert_eq!(node.leases.release(&node.announce(LONG).await).await.unwrap(), ReleaseAnswer::Released);
    read(&earlier).await;
    let seat = node.bind(&node.announce(LONG).await, "seat:a").await;
    let reader = t.leases_on(&expired, t.config()).await;
    node.announce(SHORT).await;
    reader.get(&resource("node:n1")).await.unwrap();
    node.announce(LONG).await;
    t.env.sleep(SHORT + SHORT / 4).await;
    for (link, fault) in [(absent, Fault::Before), (earlier, Fault::Stale), (expired, Fault::Stale)] {
        read(&link).await;
        let (rival, mut fault) = (Node { leases: t.leases_on(&link, t.config()).await, link }, Some(fault));
        rival.link.choose(move |call| {
            fault.take_if(|_| (call.verb, call.about) == (BucketVerb::Read, "node.n1")).unwrap_or(Fault::None)
        });
        assert!(!rival.takes(&t, &seat).await);
    }
}

/// Both expect the same revision of the presence.
pub async fn late_renewal_or_close_is_stored_and_never_both<S: Store>(t: Fixture<S>) {
    let (node, rival, bucket) = (Node::open(&t, LONG).await, Node::open(&t, LONG).await, bucket(&t).await);
    let seat = node.bind(&node.announce(LONG).await, "seat:a").await;
    node.announce(SHORT).await;
    let expired = async || {
        rival.until_free(&t, "seat:a").await;
        bucket.get(resource("node:n1").key()).await.unwrap().unwrap()
    };
    let (mut renewal, late) = (Some(expired().await), bucket.clone());
    rival.link.choose(move |call| {
        if let Some(version) = renewal.take_if(|_| (call.verb, call.about) == (BucketVerb::Put, "node.n1")) {
            assert!(crate::fixture::before_it_goes_on(rewrite(&late, "node:n1", version)));
        }
        Fault::None
    });
    assert!(!rival.takes(&t, &seat).await);
    let renewal = expired().await;
    assert!(rival.takes(&t, &seat).await);
    assert!(!rewrite(&bucket, "node:n1", renewal).await);
}

/// The long deadline counts only after its acknowledgement. The holder's release then finds the bound record.
pub async fn bind_without_a_reply_keeps_the_short_deadline_and_is_released<S: Store>(t: Fixture<S>) {
    let (node, rival) = (Node::open(&t, LONG).await, Node::open(&t, LONG).await);
    let (presence, keeper) = (node.announce(LONG).await, keeper(&t, &node));
    let short = LeaseRequest::new(resource("seat:a"), "n1:1", SHORT);
    let Ok(LeaseClaim::Held(seat)) = Box::pin(node.leases.claim_under(&presence, &short)).await else {
        panic!("it is free")
    };
    let (until, mut first) = (seat.good_until(), Some(Fault::DropReply));
    node.link.choose(
        move |call| if call.about == "seat.a" { first.take().unwrap_or(Fault::DropRequest) } else { Fault::None },
    );
    let kept = keeper.keep(seat.clone(), SHORT);
    kept.lost().await;
    assert_eq!((seat.good_until(), seat.seat_ttl()), (until, None));
    t.env.sleep(SHORT / 2).await;
    assert!(!rival.takes(&t, &seat).await, "the bind has landed");
    drop(kept);
    node.link.choose(|_| Fault::None);
    rival.until_free(&t, "seat:a").await;
}

fn keeper<S: Store>(t: &Fixture<S>, node: &Node<S>) -> LeaseKeeper<FaultyStore<S>> {
    LeaseKeeper::start(t.env.clone(), node.leases.clone(), t.env.now(), None)
}

/// Its presence lives throughout.
pub async fn seat_whose_own_writes_fail_stops_before_its_record_ends<S: Store>(t: Fixture<S>) {
    let (node, rival) = (Node::open(&t, SHORT).await, Node::open(&t, SHORT).await);
    let presence = keeper(&t, &node).keep(node.announce(SHORT).await, SHORT);
    let (began, seat) = (t.env.now(), node.bind(presence.handle(), "seat:a").await);
    node.fail(BucketVerb::Put, "seat.", Fault::DropRequest);
    let _kept = keeper(&t, &node).keep(seat.clone(), SHORT);
    eventually(&t.env, "the seat moves", || async { rival.takes(&t, &seat).await.then_some(()) }).await;
    assert!(presence.is_held() && t.env.now().since(began) > SHORT * 3);
}

/// A close that a claimer remembers frees no seat of the next tenure.
pub async fn seats_of_a_lost_presence_stay_lost_under_the_next<S: Store>(t: Fixture<S>) {
    let (node, rival) = (Node::open(&t, LONG).await, Node::open(&t, LONG).await);
    let first = node.announce(LONG).await;
    let (a, b) = (node.bind(&first, "seat:a").await, node.bind(&first, "seat:b").await);
    node.announce(SHORT).await;
    rival.until_free(&t, "seat:a").await;
    assert!(rival.takes(&t, &a).await);
    let second = node.announce(LONG).await;
    assert_eq!(node.leases.renew(&b).await.unwrap(), RenewAnswer::Lost);
    let again = node.bind(&second, "seat:b").await;
    assert!(again.token() > b.token() && !rival.takes(&t, &again).await);
}

/// An unbound seat would be left to its TTL after three tries.
pub async fn release_under_a_live_presence_is_repeated_until_it_is_stored<S: Store>(t: Fixture<S>) {
    let (node, rival, mut fails) = (Node::open(&t, LONG).await, Node::open(&t, LONG).await, 0..10);
    let seat = keeper(&t, &node).keep(node.bind(&node.announce(LONG).await, "seat:a").await, LONG);
    node.link.choose(
        move |call| if call.about == "seat.a" && fails.next().is_some() { Fault::TooLarge } else { Fault::None },
    );
    seat.release().await.unwrap_err();
    rival.until_free(&t, "seat:a").await;
}

/// Both write the record again from its decoded form.
pub async fn conflict_and_new_status_keep_the_seat_bound<S: Store>(t: Fixture<S>) {
    let (node, bucket) = (Node::open(&t, LONG).await, bucket(&t).await);
    let seat = node.bind(&node.announce(LONG).await, "seat:a").await;
    let stored = async || bucket.get(seat.resource().key()).await.unwrap().unwrap();
    let record = async || LeaseRecord::of(&stored().await).unwrap().unwrap();
    let before = record().await;
    assert!(before.under.is_some());
    assert!(rewrite(&bucket, "seat:a", stored().await).await);
    assert_eq!(node.leases.renew_with(&seat, "busy".into()).await.unwrap(), RenewAnswer::Extended);
    assert_eq!(record().await, LeaseRecord { meta: Some("busy".into()), ..before });
    assert_eq!(seat.seat_ttl(), Some(LONG * 4));
}

/// Twenty seats of a dead node and a released one cost one write each, and one close. Only the seat of a live holder is read.
pub async fn burst_for_the_seats_of_a_dead_node_reads_them_in_one_batch<S: Store>(t: Fixture<S>) {
    let node = Node::open(&t, LONG).await;
    let presence = node.announce(LONG).await;
    let (store, [seat_calls, presence_calls]) = ClassCalls::count(&t, ["seat", "node"]);
    let rival = t.leases_on(&store, t.config()).await;
    let names = Vec::from_iter((0..22).map(|number| format!("seat:{number}")));
    for seat in &join_all(names.iter().map(|name| node.bind(&presence, name))).await[..2] {
        assert_eq!(node.leases.release(seat).await.unwrap(), ReleaseAnswer::Released);
    }
    held(&node.leases, &terms(&node.leases, &names[0], "n3:1")).await;
    node.announce(SHORT).await;
    node.until_free(&t, "node:n1").await;
    let requests = Vec::from_iter(names.iter().map(|name| terms(&rival, name, "n2:1")));
    let answers = rival.claim_all(&requests).await;
    assert!(matches!(answers[0], Ok(LeaseClaim::Refused(_))), "{:?}", answers[0]);
    assert!(answers[1..].iter().all(|answer| matches!(answer, Ok(LeaseClaim::Held(_)))), "{answers:?}");
    t.costs(seat_calls.take(), RequestCounts { batches: 1, put: 21, read: 1, ..RequestCounts::default() });
    let made = presence_calls.take();
    assert!(!t.counts || made.put == 1 && made.read <= 2, "{made:?}");
}

/// Only seats can be bound, so another class is a bad argument for its own request.
pub async fn many_seats_are_bound_by_their_first_renewal<S: Store>(t: Fixture<S>) {
    let node = Node::open(&t, LONG).await;
    let presence = node.announce(LONG).await;
    let requests = ["seat:a", "lock:a"].map(|name| terms(&node.leases, name, "n1:1"));
    let answers = node.leases.claim_all_under(&presence, &requests).await;
    let [Ok(LeaseClaim::Held(seat)), Err(coordproto::answer::Error::BadArgument(_))] = &answers[..] else {
        panic!("{answers:?}")
    };
    node.renew(seat).await;
    assert_eq!(seat.seat_ttl(), Some(LONG * 4));
}

/// It never lists, so only the record's age tells it that the bucket has changed.
pub async fn process_from_before_the_binding_sees_a_lease_end_at_its_ttl<S: Store>(t: Fixture<S>) {
    let early = t.leases_of(SHORT).await;
    t.leases().await.bind_seats(LONG).await.unwrap();
    let lease = held(&early, &terms(&early, "seat:a", "n1:1")).await;
    if t.leaps {
        t.env.set_forward(SHORT * 2);
    }
    eventually(&t.env, "it ends", || async { early.get(lease.resource()).await.unwrap().is_none().then_some(()) })
        .await;
}
