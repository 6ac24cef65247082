//! The order of waiters on different nodes, and the handover from a release to the next holder.

use super::*;

/// For how long a repeat gets its earlier place, a silent node keeps its place, and a node with a slow claim does.
const PLACE_KEPT_FOR: Duration = Duration::from_secs(5);
const SILENCE: Duration = Duration::from_millis(750);
const SLOW_CLAIM_MAX: Duration = Duration::from_secs(3);

#[tokio::test(start_paused = true)]
async fn waiter_beside_a_looping_worker_gets_the_next_release() {
    let f = Fleet::new().await;
    let rounds = Mutex::new(Vec::new());
    let worker = async {
        for round in 0..20 {
            let secret = format!("the secret of round {round}");
            let token = tokens(f.wait(0, &secret, WAIT_MAX).await).unwrap();
            rounds.lock().push(token);
            f.env.sleep(2 * TRIP).await;
            assert_eq!(f.release(0, token, &secret).await, Ok(token));
        }
    };
    let client = async {
        f.env.sleep(5 * TRIP).await;
        let token = tokens(f.wait(1, BOB, WAIT_MAX).await).unwrap();
        assert_eq!(rounds.lock().len(), 3, "it arrived during the third round");
        rounds.lock().push(token);
        assert_eq!(f.release(1, token, BOB).await, Ok(token));
    };
    join(worker, client).await;
    assert!(rounds.lock().is_sorted_by(|earlier, later| earlier < later));
    f.env.sleep(WAIT_MAX).await;
    assert!(!f.nodes.iter().any(|node| node.listens()));
}

#[tokio::test(start_paused = true)]
async fn waiters_on_five_nodes_ask_as_one_and_are_served_in_order_of_arrival() {
    let f = Fleet::new().await;
    let node = async |node| Leases::new(f.env.clone(), f.join(&format!("m{node}")).await);
    let nodes = join_all((0..5).map(node)).await;
    let first = f.acquire(0, ANN).await.unwrap();
    let waiter = async |(at, node): (u32, usize)| {
        f.env.sleep(at * TRIP).await;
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
    assert_eq!(Vec::from_iter((0..8).filter(|at| served[*at].is_none())), [2]);
    served.into_iter().flatten().fold(first, |earlier, token| above(earlier, Ok(token)));
    // The first waiter also checks the base of the tokens, with two requests at most twice a second.
    assert!(requests <= 80 + 20 && f.env.now().since(began) <= TTL + CLAIM_AGAIN + 7 * TRIP, "{requests}");
}

#[tokio::test(start_paused = true)]
async fn handover_from_a_node_that_does_not_listen_takes_three_round_trips_with_its_release() {
    let f = Fleet::new().await;
    f.nodes[0].fleet_store.names("node").await.unwrap();
    let first = f.acquire(0, ANN).await.unwrap();
    let release = async {
        f.env.sleep(TRIP).await;
        f.store.choose(|_| Fault::Delay(TRIP));
        f.counts.take();
        (f.env.now(), f.release(0, first, ANN).await).0
    };
    let (next, began) = join(f.wait(1, BOB, WAIT_MAX), release).await;
    let calls = f.counts.take();
    above(first, tokens(next));
    assert_eq!((f.env.now().since(began), calls.put, calls.total()), (3 * TRIP, 2, 3));
}

#[tokio::test(start_paused = true)]
async fn dead_node_delays_a_waiter_for_a_second_and_no_other_acquire() {
    let f = Fleet::new().await;
    let first = tokens(f.wait(0, ANN, WAIT_MAX).await).unwrap();
    f.env.sleep(TRIP).await;
    let dead = WaiterNotice::Waiting { node: "n3:1".to_owned(), since: Some(0), granted: 0 };
    f.nodes[1].fleet_store.queued().tell(f.name.as_str(), &dead).await;
    let died = f.env.now();
    f.env.sleep(TRIP).await;
    assert_eq!(
        (tokens(f.wait(0, ANN, WAIT_MAX).await), f.release(0, first, ANN).await),
        (Ok(first), Ok(first)),
        "a repeat"
    );
    let second = above(first, f.acquire(0, BOB).await);
    assert_eq!(f.release(0, second, BOB).await, Ok(second), "without a wait");
    assert_eq!(f.env.now().since(died), TRIP + 2 * OFFER_TIMEOUT, "only the releases wait for the dead node");
    above(second, tokens(f.wait(0, ANN, WAIT_MAX).await));
    assert!((SILENCE..=SECOND).contains(&f.env.now().since(died)));
}

#[tokio::test(start_paused = true)]
async fn repeat_behind_another_node_finds_the_lease_that_its_first_attempt_has_won() {
    let f = Fleet::new().await;
    let first = f.acquire(0, ANN).await.unwrap();
    let began = f.env.now();
    let waiter = async |(at, (node, secret)): (u32, (usize, &str))| {
        f.env.sleep(at * TRIP).await;
        (tokens(f.wait(node, secret, 5 * SECOND).await), f.env.now().since(began).as_secs())
    };
    let release = async {
        f.env.sleep(5 * TRIP).await;
        assert_eq!(f.release(0, first, ANN).await, Ok(first));
    };
    let waiters = (0..).zip([(0, BOB), (0, "the secret of cyd"), (1, BOB)]).map(waiter);
    let (answers, ()) = join(join_all(waiters), release).await;
    let second = above(first, answers[0].0);
    assert_eq!(answers, [(Ok(second), 0), (Err(Some(second)), 5), (Ok(second), 1)]);
}

#[tokio::test(start_paused = true)]
async fn refused_release_does_not_delay_the_waiter_for_an_expiry() {
    for seed in 0..40 {
        let f = Fleet::with(seed, FaultRates::default()).await;
        let first = f.acquire(0, ANN).await.unwrap();
        let expiry = f.env.now() + TTL;
        let release = async {
            f.env.sleep_until(expiry + 10 * TRIP).await;
            assert!(f.release(0, first, "the secret of cyd").await.is_err());
        };
        let (next, ()) = join(f.wait(1, BOB, WAIT_MAX), release).await;
        above(first, tokens(next));
        assert!(f.env.now() <= expiry + CLAIM_AGAIN, "seed {seed}");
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
        let first = f.acquire(0, ANN).await.unwrap();
        let waiter = async |at: u32| {
            let (node, secret) = (at as usize % 2, format!("the secret of waiter {at}"));
            f.env.sleep(at * TRIP).await;
            if at < 2 {
                assert_eq!(tokens(f.wait(node, &secret, SECOND).await), Err(Some(first)));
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
        let busy = Leases::new(f.env.clone(), store);
        let first = f.acquire(0, ANN).await.unwrap();
        let terms = Terms { holder: "job", secret: BOB, ttl: TTL, value: None };
        let second = async {
            f.env.sleep(TRIP).await;
            f.wait(1, "the secret of cyd", TTL / 2).await
        };
        let release = async {
            f.env.sleep(2 * TRIP).await;
            link.choose(move |_| Fault::Delay(delay));
            assert_eq!(f.release(0, first, ANN).await, Ok(first));
        };
        let (_first, (second, ())) =
            join(busy.acquire(&f.name, &terms, f.env.now() + TTL, || false), join(second, release)).await;
        assert_eq!(tokens(second).is_ok(), is_overtaken);
    }
}
