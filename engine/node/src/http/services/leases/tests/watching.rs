//! Observers of a lease or a class.

use super::super::observers::CONFIRM_EVERY;
use super::*;

const MS: Duration = Duration::from_millis(1);

impl Fleet {
    async fn observe(&self, node: usize, after: &str) -> Result<Arc<Snapshot>, LeaseError> {
        self.nodes[node].observe(&Target::Lease(self.name.clone()), after, WAIT_MAX, || false).await
    }

    /// Makes new watches deliver nothing, as a replica does that is cut off.
    fn silence_watches(&self) {
        self.store.choose(|call| if call.verb == BucketVerb::KeyScan { Fault::Silent(0) } else { Fault::None });
    }
}

fn token(seen: &Snapshot) -> Option<u64> {
    seen.leases.first().map(|lease| lease.epoch)
}

/// The requests of a minute in which each observer asks again, some time after each reply.
async fn requests_of(observers: u32, target: &Target) -> u64 {
    let f = Fleet::new().await;
    let began = f.env.now();
    let holders = async {
        f.env.sleep(SECOND).await;
        let first = f.acquire(0, ANN).await.unwrap();
        f.env.sleep(2 * SECOND).await;
        assert_eq!(f.release(0, first, ANN).await, Ok(first));
        // Half of the observers are between two requests then.
        f.env.sleep(100 * MS).await;
        let second = above(first, f.acquire(0, BOB).await);
        f.env.sleep(3900 * MS).await;
        assert_eq!(f.renew(0, second, BOB).await, Ok(second));
        (first, second)
    };
    let observer = async |number: u32| {
        let mut after = String::new();
        let mut changes = Vec::new();
        for _ in 0..7 {
            let seen = f.nodes[1].observe(target, &after, WAIT_MAX, || false).await.unwrap();
            changes.push((f.env.now().since(began).as_secs(), token(&seen)));
            after.clone_from(&seen.version);
            f.env.sleep(number * MS).await;
        }
        changes
    };
    f.counts.take();
    let ((first, second), seen) = join(holders, join_all((1..=observers).map(observer))).await;
    for changes in seen {
        assert_eq!(
            changes,
            [(0, None), (1, Some(first)), (3, None), (3, Some(second)), (17, None), (37, None), (57, None)]
        );
    }
    f.env.sleep(2 * CONFIRM_EVERY).await;
    let requests = f.counts.take().total();
    f.env.sleep(WAIT_MAX).await;
    assert_eq!(f.counts.take().total(), 0, "an unused watch ends");
    requests
}

#[tokio::test(start_paused = true)]
async fn two_hundred_observers_see_each_change_but_no_renewal_and_cost_what_one_does() {
    for target in [Target::Lease(Name::parse("report").unwrap()), Target::Class(KeyClass::parse("lock").unwrap())] {
        assert_eq!(Box::pin(requests_of(200, &target)).await, Box::pin(requests_of(1, &target)).await);
    }
}

#[tokio::test(start_paused = true)]
async fn observer_that_moves_to_a_stale_watch_never_goes_back() {
    let f = Fleet::new().await;
    f.silence_watches();
    assert_eq!(token(&f.observe(1, "").await.unwrap()), None);
    f.store.choose(|_| Fault::None);
    let first = f.acquire(0, ANN).await.unwrap();
    let (held, began) = (f.observe(0, "").await.unwrap(), f.env.now());
    let seen = f.nodes[1].observe(&Target::Lease(f.name.clone()), &held.version, SECOND, || false).await.unwrap();
    assert_eq!((token(&seen), f.env.now().since(began)), (Some(first), SECOND));
    assert_eq!(f.release(0, first, ANN).await, Ok(first));
    assert_eq!(token(&f.observe(1, &seen.version).await.unwrap()), None);
    assert_eq!(f.env.now().since(began), SECOND + CONFIRM_EVERY);
}

#[tokio::test(start_paused = true)]
async fn wait_beside_a_deposed_leader_or_on_a_stopping_node_is_unknown() {
    let f = Fleet::new().await;
    let (free, target) = (f.observe(1, "").await.unwrap(), Target::Lease(f.name.clone()));
    f.store.choose(|call| if call.verb == BucketVerb::Put { Fault::DropRequest } else { Fault::None });
    for wait in [MS, WAIT_MAX, Duration::ZERO] {
        let seen = f.nodes[1].observe(&target, &free.version, wait, || false).await;
        assert!(matches!(seen, Err(LeaseError::Store(Error::Unknown(_)))), "{wait:?}: {seen:?}");
    }
    f.store.choose(|_| Fault::None);
    f.env.sleep(2 * SECOND).await;
    assert_eq!(token(&f.observe(1, &free.version).await.unwrap()), None);
    let stop = f.env.now() + SECOND;
    let seen = f.nodes[1].observe(&target, &free.version, WAIT_MAX, || f.env.now() >= stop).await;
    assert!(seen == Err(LeaseError::Stopping) && f.env.now() <= stop + CLAIM_AGAIN);
}

#[tokio::test(start_paused = true)]
async fn observers_past_a_limit_are_refused() {
    let f = Fleet::new().await;
    let free = f.observe(0, &"x".repeat(64)).await.unwrap();
    assert!(matches!(f.observe(0, &"x".repeat(65)).await, Err(LeaseError::Store(Error::BadArgument(_)))));
    for (node, most, names) in [(0, 512, 1), (1, 128, 129)] {
        let observer = async |number: usize| {
            let target = Target::Lease(Name::parse(&format!("a{}", number % names)).unwrap());
            f.nodes[node].observe(&target, &free.version, SECOND, || false).await.err()
        };
        let errors = Vec::from_iter(join_all((0..=most).map(observer)).await.into_iter().flatten());
        assert!(matches!(errors[..], [LeaseError::Crowded { most: named, .. }] if named == most), "{errors:?}");
    }
}
