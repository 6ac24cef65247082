//! HTTP clients beside programs that use the library.

use super::*;

#[tokio::test(start_paused = true)]
async fn clients_and_tasks_wait_in_one_line_and_hand_over_in_one_write() {
    let f = Fleet::new().await;
    let program = f.join("program").await;
    f.nodes[0].fleet_store.names("node").await.unwrap();
    let first = tokens(f.wait(0, ANN, WAIT_MAX).await).unwrap();
    let arrive = async |place: u32| {
        f.env.sleep(place * TRIP).await;
    };
    let task = async |place: u32| {
        arrive(place).await;
        let lease = program.wait_for("lock:report", TTL).await.unwrap();
        let token = lease.token();
        f.env.sleep(TRIP).await;
        f.counts.take();
        assert!(lease.release().await.unwrap());
        assert_eq!(f.counts.take().put, 1, "the waiter's write, or the last release");
        token
    };
    let client = async |place: u32| {
        arrive(place).await;
        let token = tokens(f.wait(0, BOB, WAIT_MAX).await).unwrap();
        f.env.sleep(TRIP).await;
        f.release(0, token, BOB).await.unwrap()
    };
    let release = async {
        f.env.sleep(5 * TRIP).await;
        f.release(0, first, ANN).await.unwrap()
    };
    let served = tokio::join!(release, Box::pin(task(1)), client(2), Box::pin(task(3)));
    assert!(<[u64; 4]>::from(served).is_sorted_by(|earlier, later| earlier < later), "{served:?}");
}

#[tokio::test(start_paused = true)]
async fn task_hands_over_in_one_write_and_no_read_within_its_process_and_to_another() {
    let f = Fleet::new().await;
    let programs = [f.join("one").await, f.join("another").await];
    for next in &programs {
        let lease = programs[0].wait_for("lock:report", TTL).await.unwrap();
        let first = lease.token();
        let release = async {
            f.env.sleep(TTL + TRIP).await;
            let began = f.env.now();
            let requests = f.record_requests();
            assert!(lease.release().await.unwrap());
            (began, requests)
        };
        let (granted, (began, requests)) = join(Box::pin(next.wait_for("lock:report", TTL)), release).await;
        let granted = granted.unwrap();
        above(first, Ok(granted.token()));
        assert_eq!((requests.lock().clone(), f.env.now()), (vec![BucketVerb::Put], began), "{}", next.node());
        assert!(granted.release().await.unwrap());
    }
}

#[tokio::test(start_paused = true)]
async fn observers_over_http_and_in_rust_see_the_same_leaders_and_values() {
    let f = Fleet::new().await;
    let program = f.join("program").await;
    let mut observer = program.observe("lock:report").unwrap();
    let mut after = String::new();
    let mut both_see = async |expected: Option<(&str, u64, &str)>| {
        let began = f.env.now();
        let leader = observer.next().await.unwrap();
        assert_eq!(leader.as_ref().map(|it| (&*it.holder, it.token, it.value.as_deref().unwrap())), expected);
        let seen = f.nodes[1].observe(&Target::Lease(f.name.clone()), &after, WAIT_MAX, || false).await.unwrap();
        assert_eq!(seen.leases.first().map(|it| (it.holder(), it.epoch, it.value().unwrap())), expected);
        assert!(f.env.now().since(began) < SECOND / 4, "{expected:?} came with a regular read");
        after.clone_from(&seen.version);
    };
    both_see(None).await;
    let lease = program.campaign("lock:report", TTL, "10.0.0.1").await.unwrap();
    let first = lease.token();
    both_see(Some(("program", first, "10.0.0.1"))).await;
    assert!(lease.proclaim("10.0.0.2").await.unwrap());
    both_see(Some(("program", first, "10.0.0.2"))).await;
    lease.release().await.unwrap();
    both_see(None).await;
    let terms = Terms { holder: "job", secret: ANN, ttl: TTL, value: Some("10.0.0.3") };
    let second = above(first, tokens(f.nodes[0].acquire(&f.name, &terms, f.env.now(), || false).await));
    both_see(Some(("job", second, "10.0.0.3"))).await;
}

#[tokio::test(start_paused = true)]
async fn client_does_not_inherit_the_status_of_a_program() {
    let f = Fleet::new().await;
    let lease = f.join("program").await.wait_for("lock:report", TTL).await.unwrap();
    let first = lease.token();
    lease.describe("10.0.0.1".into()).await.unwrap();
    lease.release().await.unwrap();
    above(first, f.acquire(0, ANN).await);
    assert_eq!(f.nodes[0].list("lock").await.unwrap()[0].meta, None);
}
