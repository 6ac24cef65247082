//! Values, bars and forced ends.

use super::*;
use crate::http::leases::listed_lease;

impl Fleet {
    async fn bar(&self, token: u64) -> Result<Duration, Option<u64>> {
        self.nodes[1].bar(&self.name, token).await.unwrap().map_err(|occupant| occupant.epoch)
    }

    /// Acquires with a value, and returns the value that others then see.
    async fn attach(&self, value: Option<&str>) -> Result<Option<String>, LeaseError> {
        let terms = Terms { holder: "job", secret: ANN, ttl: TTL, value };
        Box::pin(self.nodes[0].acquire(&self.name, &terms, self.env.now(), || false)).await?.unwrap();
        Ok(listed_lease(self.nodes[1].list("lock").await?.remove(0)).value)
    }
}

#[tokio::test(start_paused = true)]
async fn value_has_a_limit_and_belongs_to_one_tenure() {
    let (f, longest) = (Fleet::new().await, "x".repeat(VALUE_BYTES_MAX));
    assert!(matches!(f.attach(Some(&format!("{longest}x"))).await, Err(LeaseError::Store(Error::BadArgument(_)))));
    f.attach(Some(&longest)).await.unwrap();
    let first = f.listed().await[0];
    for value in [Some(&*longest), Some("another"), None] {
        assert_eq!((f.attach(value).await, f.renew(1, first, ANN).await), (Ok(Some(longest.clone())), Ok(first)));
    }
    // A claim of release 0.2.0 inherits the record's data.
    let mut inherited = f.nodes[1].list("lock").await.unwrap().remove(0);
    inherited.owner = "next:1".to_owned();
    assert_eq!(listed_lease(inherited).value, None);
    assert_eq!(f.release(1, first, ANN).await, Ok(first));
    assert_eq!((f.attach(None).await, f.attach(Some("late")).await), (Ok(None), Ok(None)));
}

#[tokio::test(start_paused = true)]
async fn bar_ends_a_lease_at_its_deadline_whatever_its_holder_sends() {
    let (f, moment) = (Fleet::new().await, SECOND / 20);
    let first = f.acquire(0, ANN).await.unwrap();
    let deadline = f.env.now() + TTL;
    for left in [TTL / 2, moment] {
        f.env.sleep(deadline.since(f.env.now()) - left).await;
        assert!(f.bar(first).await.unwrap().abs_diff(left) < moment);
        assert_eq!([f.acquire(0, ANN).await, f.renew(0, first, ANN).await], [Err(Some(first)); 2]);
        assert_eq!([f.release(0, first, ANN).await, f.acquire(1, BOB).await], [Err(Some(first)); 2]);
    }
    f.env.sleep(2 * moment).await;
    let second = above(first, f.acquire(0, ANN).await);
    assert_eq!(
        (f.bar(first).await, tokens(f.nodes[1].end(&f.name, first).await)),
        (Err(Some(second)), Err(Some(second)))
    );
    assert_eq!(f.renew(0, second, ANN).await, Ok(second));
}

#[tokio::test(start_paused = true)]
async fn bar_that_a_renewal_overtakes_keeps_that_grant() {
    let f = Fleet::new().await;
    let first = f.acquire(0, ANN).await.unwrap();
    f.env.sleep(TTL / 2).await;
    f.befall(BucketVerb::Put, [Fault::Delay(SECOND / 5)]);
    let renewal = async {
        f.env.sleep(SECOND / 10).await;
        assert_eq!(f.renew(0, first, ANN).await, Ok(first));
        f.env.now()
    };
    let (barred, renewed) = join(f.bar(first), renewal).await;
    assert_eq!((barred.is_ok(), f.renew(0, first, ANN).await), (true, Err(Some(first))));
    above(first, tokens(f.wait(1, BOB, 2 * TTL).await));
    assert!(f.env.now() >= renewed + TTL);
}

#[tokio::test(start_paused = true)]
async fn bar_that_is_stored_late_is_in_doubt_and_misses_the_next_tenure() {
    let f = Fleet::new().await;
    let first = f.acquire(0, ANN).await.unwrap();
    f.befall(BucketVerb::Put, [Fault::Late(2 * TTL)]);
    let lands = f.env.now() + 2 * TTL;
    assert_eq!(landing(Err(f.nodes[1].bar(&f.name, first).await.unwrap_err())), Landing::InFlight);
    let second = above(first, tokens(f.wait(0, BOB, 2 * TTL).await));
    while f.env.now() < lands + TTL {
        assert_eq!(f.renew(0, second, BOB).await, Ok(second));
        f.env.sleep(SECOND).await;
    }
}
