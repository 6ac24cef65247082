//! The order of waiters on different nodes, and the handover from a release to the next holder.

use super::*;

/// For how long a repeat gets its earlier place, a silent node keeps its place, and a node with a slow claim does.
const PLACE_KEPT_FOR: Duration = Duration::from_secs(5);
const SILENCE: Duration = Duration::from_millis(750);
const SLOW_CLAIM_MAX: Duration = Duration::from_secs(3);

#[tokio::test(start_paused = true)]
async fn waiter_beside_a_looping_worker_gets_the_next_release() {
    let f = Fleet::new().await;
    let worker = async {
        for round in 0..20 {
            let secret = format!("the secret of round {round}");
            let token = tokens(f.wait(0, &secret, WAIT_MAX).await).unwrap();
            f.env.sleep(2 * TRIP).await;
            assert_eq!(f.release(0, token, &secret).await, Ok(token));
        }
    };
    let client = async {
        f.env.sleep(5 * TRIP).await;
        assert_eq!((tokens(f.wait(1, BOB, WAIT_MAX).await), f.release(1, 4, BOB).await), (Ok(4), Ok(4)));
    };
    join(worker, client).await;
    f.env.sleep(WAIT_MAX).await;
    assert!(!f.nodes.iter().any(|node| node.listens()));
}

#[tokio::test(start_paused = true)]
async fn waiters_on_five_nodes_ask_as_one_and_are_served_in_order_of_arrival() {
    let f = Fleet::new().await;
    let node = async |node| Leases::new(f.env.clone(), f.plane(&format!("m{node}")).await);
    let nodes = join_all((0..5).map(node)).await;
    assert_eq!(f.acquire(0, ANN).await, Ok(1));
    let waiter = async |(at, node): (u32, usize)| {
        f.env.sleep(at * TRIP).await;
        // The wall clock does not follow the paused one.
        f.env.set_forward(at * TRIP);
        let (secret, wait) = (format!("the secret of waiter {at}"), if at == 2 { SECOND } else { WAIT_MAX });
        let terms = Terms { holder: "job", secret: &secret, ttl: TTL, value: None };
        let token = tokens(nodes[node].acquire(&f.name, &terms, f.env.now() + wait, || false).await).ok()?;
        f.env.sleep(TRIP).await;
        f.release(0, token, &secret).await.ok()
    };
    let count = async {
        f.env.sleep(2 * SECOND).await;
        f.counts.take();
        f.env.sleep(5 * SECOND).await;
        f.counts.take().total()
    };
    let began = f.env.now();
    let (served, requests) = join(join_all((0..).zip([3, 3, 1, 4, 0, 3, 2, 4]).map(waiter)), count).await;
    assert_eq!(served, [Some(2), Some(3), None, Some(4), Some(5), Some(6), Some(7), Some(8)]);
    assert!(requests <= 80 && f.env.now().since(began) <= TTL + CLAIM_AGAIN + 7 * TRIP, "{requests}");
}

#[tokio::test(start_paused = true)]
async fn handover_from_a_node_that_does_not_listen_takes_four_round_trips_with_its_release() {
    let f = Fleet::new().await;
    on!(&f.nodes[0].plane, store => store.names("node").await).unwrap();
    assert_eq!(f.acquire(0, ANN).await, Ok(1));
    let release = async {
        f.env.sleep(TRIP).await;
        f.store.choose(|_| Fault::Delay(TRIP));
        f.counts.take();
        (f.env.now(), f.release(0, 1, ANN).await).0
    };
    let (next, began) = join(f.wait(1, BOB, WAIT_MAX), release).await;
    let calls = f.counts.take();
    assert_eq!((tokens(next), f.env.now().since(began), calls.put, calls.total()), (Ok(2), 4 * TRIP, 2, 5));
}

#[tokio::test(start_paused = true)]
async fn dead_node_delays_a_waiter_for_a_second_and_no_other_acquire() {
    let f = Fleet::new().await;
    assert_eq!(tokens(f.wait(0, ANN, WAIT_MAX).await), Ok(1));
    f.env.sleep(TRIP).await;
    let dead = Notice::Waiting { node: "n3:1".to_owned(), since: Some(0), granted: 0 };
    f.nodes[1].library().queued().tell(f.name.as_str(), &dead).await;
    let died = f.env.now();
    f.env.sleep(TRIP).await;
    assert_eq!((tokens(f.wait(0, ANN, WAIT_MAX).await), f.release(0, 1, ANN).await), (Ok(1), Ok(1)), "a repeat");
    assert_eq!((f.acquire(0, BOB).await, f.release(0, 2, BOB).await), (Ok(2), Ok(2)), "without a wait");
    assert_eq!(f.env.now().since(died), TRIP);
    assert_eq!(tokens(f.wait(0, ANN, WAIT_MAX).await), Ok(3));
    assert!((SILENCE..=SECOND).contains(&f.env.now().since(died)));
}

#[tokio::test(start_paused = true)]
async fn repeat_behind_another_node_finds_the_lease_that_its_first_attempt_has_won() {
    let f = Fleet::new().await;
    assert_eq!(f.acquire(0, ANN).await, Ok(1));
    let began = f.env.now();
    let waiter = async |(at, (node, secret)): (u32, (usize, &str))| {
        f.env.sleep(at * TRIP).await;
        f.env.set_forward(at * TRIP);
        (tokens(f.wait(node, secret, 5 * SECOND).await), f.env.now().since(began).as_secs())
    };
    let release = async {
        f.env.sleep(5 * TRIP).await;
        assert_eq!(f.release(0, 1, ANN).await, Ok(1));
    };
    let waiters = (0..).zip([(0, BOB), (0, "the secret of cyd"), (1, BOB)]).map(waiter);
    assert_eq!(join(join_all(waiters), release).await.0, [(Ok(2), 0), (Err(Some(2)), 5), (Ok(2), 1)]);
}

#[tokio::test(start_paused = true)]
async fn refused_release_does_not_delay_the_waiter_for_an_expiry() {
    for seed in 0..40 {
        let f = Fleet::with(seed, FaultRates::default()).await;
        assert_eq!(f.acquire(0, ANN).await, Ok(1));
        let expiry = f.env.now() + TTL;
        let release = async {
            f.env.sleep_until(expiry + 10 * TRIP).await;
            assert!(f.release(0, 1, "the secret of cyd").await.is_err());
        };
        let (next, ()) = join(f.wait(1, BOB, WAIT_MAX), release).await;
        assert!(matches!(tokens(next), Ok(2 | 3)) && f.env.now() <= expiry + CLAIM_AGAIN, "seed {seed}");
    }
}

#[tokio::test(start_paused = true)]
async fn node_stops_listening_for_a_lease_that_only_other_nodes_use() {
    let f = Fleet::new().await;
    for round in 0..12 {
        let (node, secret) = (usize::from(round > 0), format!("the secret of round {round}"));
        let token = tokens(f.wait(node, &secret, WAIT_MAX).await).unwrap();
        f.env.sleep(SECOND).await;
        assert_eq!(f.release(node, token, &secret).await, Ok(token));
    }
    assert_eq!(f.nodes.each_ref().map(|node| node.listens()), [false, true]);
}

#[tokio::test(start_paused = true)]
async fn repeated_request_keeps_its_place_unless_it_comes_much_later() {
    for (pause, order) in [(TRIP, [0, 1, 2, 3]), (PLACE_KEPT_FOR, [2, 3, 0, 1])] {
        let (f, served) = (Fleet::new().await, Mutex::new(Vec::new()));
        assert_eq!(f.acquire(0, ANN).await, Ok(1));
        let waiter = async |at: u32| {
            let (node, secret) = (at as usize % 2, format!("the secret of waiter {at}"));
            f.env.sleep(at * TRIP).await;
            f.env.set_forward(at * TRIP);
            if at < 2 {
                assert_eq!(tokens(f.wait(node, &secret, SECOND).await), Err(Some(1)));
                f.env.sleep(pause).await;
            }
            let token = tokens(f.wait(node, &secret, WAIT_MAX).await).unwrap();
            served.lock().push(at);
            f.env.sleep(TRIP).await;
            assert_eq!(f.release(node, token, &secret).await, Ok(token));
        };
        join_all((0..4).map(waiter)).await;
        assert_eq!(*served.lock(), order);
    }
}

#[tokio::test(start_paused = true)]
async fn busy_node_keeps_its_place_and_one_without_the_store_loses_it() {
    for (delay, is_overtaken) in [(SILENCE + TRIP, false), (2 * SLOW_CLAIM_MAX, true)] {
        let f = Fleet::new().await;
        let (_, link, store) = f.join_apart(&f.env, "busy").await;
        let busy = Leases::new(f.env.clone(), Plane::Test(store));
        assert_eq!(f.acquire(0, ANN).await, Ok(1));
        let terms = Terms { holder: "job", secret: BOB, ttl: TTL, value: None };
        let second = async {
            f.env.sleep(TRIP).await;
            f.env.set_forward(TRIP);
            f.wait(1, "the secret of cyd", TTL / 2).await
        };
        let release = async {
            f.env.sleep(2 * TRIP).await;
            link.choose(move |_| Fault::Delay(delay));
            assert_eq!(f.release(0, 1, ANN).await, Ok(1));
        };
        let (_first, (second, ())) =
            join(busy.acquire(&f.name, &terms, f.env.now() + TTL, || false), join(second, release)).await;
        assert_eq!(tokens(second).is_ok(), is_overtaken);
    }
}
