//! Many claims in one call: each has its own answer, and together they save reads.

use std::time::Duration;

use coordproto::answer::{Cause, Error, Landing};
use engine::lease::{LeaseClaim, LeaseRequest, Leases, Refusal, ReleaseAnswer, Tenure};
use engine::store::counting::RequestCounts;
use engine::store::faulty::{BucketVerb, Fault, FaultyStore};
use engine::store::{ReadConsistency, Store};
use futures_util::future::{join, join_all};

use crate::bench::ClassCalls;
use crate::{Fixture, class, held, terms};

/// Longer than any of these tests.
const TTL: Duration = Duration::from_secs(600);

fn requests<S: Store>(leases: &Leases<S>, count: usize, owner: &str) -> Vec<LeaseRequest> {
    (0..count).map(|number| terms(leases, &format!("seat:s{number}"), owner)).collect()
}

fn granted(answer: Result<LeaseClaim, Error>) -> Tenure {
    match answer {
        Ok(LeaseClaim::Held(lease)) => lease,
        other => panic!("not held: {other:?}"),
    }
}

/// The answers keep the order of the requests, although the first one arrives last.
pub async fn each_of_many_claims_has_its_own_answer<S: Store>(t: Fixture<S>) {
    let peer = t.leases_of(TTL).await;
    held(&peer, &terms(&peer, "seat:held", "n2:1")).await;
    let faulty = FaultyStore::new(t.store.clone(), t.env.clone(), |call| match (call.verb, call.about) {
        (BucketVerb::Put, "seat.slow") => Fault::Delay(Duration::from_millis(100)),
        (BucketVerb::Put, "seat.lost") => Fault::DropRequest,
        _ => Fault::None,
    });
    let leases = t.leases_on(&faulty, t.config()).await;
    let of = |name| terms(&leases, name, "n1:1");
    let endless = LeaseRequest { ttl: TTL * 2, ..of("seat:endless") };
    let all = [of("seat:slow"), of("seat:held"), endless, of("seat:lost"), of("worker:a")];
    let [slow, refused, bad, lost, duty] = leases.claim_all(&all).await.try_into().unwrap();
    assert_eq!(granted(slow).resource().name(), "seat:slow");
    assert!(matches!(&refused, Ok(LeaseClaim::Refused(Refusal::Held { by, .. })) if by == "n2:1"), "{refused:?}");
    assert!(matches!(bad, Err(Error::BadArgument(_))), "{bad:?}");
    assert!(matches!(lost, Err(Error::Unknown(_))), "{lost:?}");
    assert_eq!(granted(duty).resource().name(), "worker:a");
    assert!(leases.claim_all(&[]).await.is_empty());
}

/// Two bursts meet in the middle, and neither gets an unknown answer.
pub async fn rivals_for_many_seats_get_each_seat_once<S: Store>(t: Fixture<S>) {
    let one = t.leases_of(TTL).await;
    let other = t.leases_of(TTL).await;
    let of_one = requests(&one, 40, "n1:1");
    let mut of_other = requests(&other, 40, "n2:1");
    of_other.reverse();
    let (first, second) = join(one.claim_all(&of_one), other.claim_all(&of_other)).await;
    for answers in first.into_iter().zip(second.into_iter().rev()) {
        let has_one_holder = matches!(
            answers,
            (Ok(LeaseClaim::Held(_)), Ok(LeaseClaim::Refused(_)))
                | (Ok(LeaseClaim::Refused(_)), Ok(LeaseClaim::Held(_)))
        );
        assert!(has_one_holder, "{answers:?}");
    }
}

/// A burst reads nothing ahead after one that met no record. Once a claim meets one, the next burst is read in one batch.
pub async fn many_released_seats_are_read_together<S: Store>(t: Fixture<S>) {
    let peer = t.leases_of(TTL).await;
    let before: Vec<Tenure> = peer.claim_all(&requests(&peer, 31, "n2:1")).await.into_iter().map(granted).collect();
    for release in join_all(before.iter().map(|lease| peer.release(lease))).await {
        assert_eq!(release, Ok(ReleaseAnswer::Released));
    }
    let (store, [calls]) = ClassCalls::count(&t, ["seat"]);
    let leases = t.leases_on(&store, t.config()).await;
    let all = requests(&leases, 41, "n1:1");
    let (released, fresh) = all.split_at(before.len());
    for (burst, batches) in fresh.chunks(5).zip([1, 0]) {
        for answer in leases.claim_all(burst).await {
            granted(answer);
        }
        t.costs(calls.take(), RequestCounts { batches, put: 5, ..RequestCounts::default() });
    }
    held(&leases, &released[0]).await;
    calls.take();
    for (answer, former) in leases.claim_all(&released[1..]).await.into_iter().zip(&before[1..]) {
        assert!(granted(answer).token() > former.token());
    }
    let made = calls.take();
    // A stale replica shows a seat as held, and its claim then reads it.
    let read = if t.lags() { made.read } else { 0 };
    t.costs(made, RequestCounts { batches: 1, put: 30, read, ..RequestCounts::default() });
}

/// An outage costs a large call the time of one burst.
pub async fn claims_after_a_burst_with_a_timeout_are_not_sent<S: Store>(t: Fixture<S>) {
    let reader = t.leases_of(TTL).await;
    let faulty = FaultyStore::new(t.store.clone(), t.env.clone(), |call| match (call.verb, call.about) {
        (BucketVerb::Put, "seat.s0") => Fault::DropRequest,
        _ => Fault::None,
    });
    let leases = t.leases_on(&faulty, t.config()).await;
    let mut all = requests(&leases, 514, "n1:1");
    // These fill the first burst, and need no request.
    all[2..512].iter_mut().for_each(|terms| terms.ttl = Duration::ZERO);
    all[512].ttl = Duration::ZERO;
    let answers = leases.claim_all(&all).await;
    assert_eq!(answers.len(), all.len());
    assert!(matches!(answers[512], Err(Error::BadArgument(_))), "{:?}", answers[512]);
    for answer in &answers[513..] {
        let Err(Error::Unknown(unknown)) = answer else { panic!("{answer:?}") };
        assert_eq!((&unknown.cause, unknown.landing), (&Cause::Timeout, Landing::Settled));
    }
    let listed = reader.list(&class("seat"), &ReadConsistency::Leader).await.unwrap();
    assert_eq!(Vec::from_iter(listed.iter().map(|view| view.resource.name())), ["seat:s1"]);

    faulty.choose(|_| Fault::None);
    let answers = leases.claim_all(&all).await;
    assert_eq!(granted(answers.into_iter().next_back().unwrap()).resource().name(), "seat:s513");
}
