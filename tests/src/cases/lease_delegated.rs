//! Leases that processes claim, renew and release for a holder outside them.

use std::time::Duration;

use coordproto::answer::Error;
use engine::Coordination;
use engine::coordination::waiters::{WaitError, WaitLimits};
use engine::lease::{CurrentHolder, DelegatedGrant, LeaseClaim, LeaseRequest, RenewAnswer};
use engine::store::Store;
use engine::store::counting::{CountingStore, RequestCounts};

use super::coordination::node;
use crate::{Fixture, class, eventually, resource};

const LONG: Duration = Duration::from_secs(600);

fn is_ann(owner: &str, _ttl: Duration) -> bool {
    owner == "ann"
}

/// Claims for a client that does not wait.
async fn acquire<S: Store>(
    t: &Fixture<impl Store>,
    node: &Coordination<S>,
    terms: &LeaseRequest,
) -> Result<Result<DelegatedGrant, CurrentHolder>, Error> {
    match node.queued().acquire(terms, t.env.now(), WaitLimits::new(1, 1), &|| false).await {
        Ok(answer) => Ok(answer),
        Err(WaitError::Store(error)) => Err(error),
        Err(other) => panic!("it does not wait: {other:?}"),
    }
}

/// The fencing token of the caller, or the holder.
fn told(answer: Result<Result<DelegatedGrant, CurrentHolder>, Error>) -> Result<u64, Option<String>> {
    answer.expect("an answer").map(|grant| grant.epoch).map_err(|occupant| occupant.owner)
}

/// A process that never saw a tenure renews it in two requests, and only for its holder and its token.
pub async fn any_process_continues_a_tenure<S: Store>(t: Fixture<S>) {
    let (store, name) = (CountingStore::new(t.store.clone()), resource("lock:a"));
    let (first, second) = (node(&t, "n1").await, t.leases_on(&store, t.config()).await);
    let (terms, ann) = (LeaseRequest::new(name.clone(), "ann", LONG), Err(Some("ann".to_owned())));
    let token = told(acquire(&t, &first, &terms).await).expect("it is free");
    let before = first.delegated().get(&name).await.unwrap().unwrap();
    second.names(&class("node")).await.unwrap();
    store.take();
    assert_eq!(told(second.delegated().renew(&name, token, is_ann).await), Ok(token));
    t.costs(store.take(), RequestCounts { read: 1, put: 1, ..RequestCounts::default() });
    assert!(first.delegated().get(&name).await.unwrap().unwrap().revision > before.revision);

    assert_eq!(told(second.delegated().renew(&name, token + 1, is_ann).await), ann);
    assert_eq!(told(second.delegated().release(&name, token, |_, _| false).await), ann);
    assert_eq!(told(acquire(&t, &node(&t, "n2").await, &LeaseRequest::new(name.clone(), "bob", LONG)).await), ann);
    assert_eq!(told(second.delegated().release(&name, token, is_ann).await), Ok(token));
    assert_eq!(told(first.delegated().renew(&name, token, is_ann).await), Err(None));
    assert_eq!(told(first.delegated().renew(&resource("lock:b"), token, is_ann).await), Err(None));
    let seat = LeaseRequest::new(resource("seat:a"), "ann", first.lease_ttl());
    assert!(matches!(acquire(&t, &first, &seat).await, Err(Error::BadArgument(_))));
}

/// The broker's clock ends the tenure, although its record is still there.
pub async fn expired_tenure_is_not_renewed<S: Store>(t: Fixture<S>) {
    let (leases, name) = (t.leases().await, resource("lock:a"));
    let node = node(&t, "n1").await;
    let terms = LeaseRequest::new(name.clone(), "ann", Duration::from_secs(1));
    let token = eventually(&t.env, "a claim ends within its TTL", || async {
        acquire(&t, &node, &terms).await.ok().map(|claim| claim.expect("it is free").epoch)
    });
    let token = token.await;
    eventually(&t.env, "the lease expires", || async { leases.get(&name).await.unwrap().is_none().then_some(()) })
        .await;
    leases.names(&class("node")).await.unwrap();
    assert_eq!(told(leases.delegated().renew(&name, token, is_ann).await), Err(None));
}

/// A bar takes three requests, and its repeat writes nothing. The holder can neither renew nor claim past it.
pub async fn bar_stops_a_library_holder_and_keeps_its_deadline<S: Store>(t: Fixture<S>) {
    let (store, name) = (CountingStore::new(t.store.clone()), resource("lock:a"));
    let (holder, operator) = (t.leases().await, t.leases_on(&store, t.config()).await);
    let terms = LeaseRequest::new(name.clone(), "ann", LONG);
    let LeaseClaim::Held(lease) = holder.claim(&terms).await.unwrap() else { panic!("it is free") };
    let before = holder.get(&name).await.unwrap().unwrap();
    operator.names(&class("node")).await.unwrap();
    store.take();
    for put in [1, 0] {
        assert!(operator.delegated().bar(&name, lease.token()).await.unwrap().is_ok());
        t.costs(store.take(), RequestCounts { read: 1, stream_states: 1, put, ..RequestCounts::default() });
    }
    assert!(matches!(holder.claim(&terms).await, Ok(LeaseClaim::Refused(_))));
    assert_eq!(holder.renew(&lease).await, Ok(RenewAnswer::Lost));
    assert_eq!(
        told(holder.delegated().renew(&name, lease.token(), |_, _| true).await),
        Err(Some("ann (barred)".to_owned()))
    );
    assert!(holder.get(&name).await.unwrap().unwrap().deadline >= before.deadline);
}
