//! The line of `wait_for`, on a store in memory.

use std::cell::{Cell, RefCell};
use std::time::Duration;

use engine::store::Store;
use engine::store::faulty::Fault;
use engine::{Acquire, Coordination, Error};
use futures_util::future::join_all;
use kit::{Hooked, Hooks};

use crate::elections::{SECOND, TTL, hold};
use crate::processes::Processes;

const LOCK: &str = "lock:report";
const WORK: Duration = Duration::from_millis(500);

/// The turns of all holders of one lock. It fails on two holders, and on a token that does not grow.
#[derive(Default)]
struct Turns {
    holders: RefCell<Vec<String>>,
    token: Cell<u64>,
    is_held: Cell<bool>,
}

impl Turns {
    async fn work<S: Store>(&self, processes: &Processes, holder: &str, lease: engine::Lease<S>) {
        assert!(!self.is_held.replace(true), "two holders");
        assert!(self.token.replace(lease.token()) < lease.token());
        self.holders.borrow_mut().push(holder.to_owned());
        processes.env.sleep(WORK).await;
        self.is_held.set(false);
        assert!(lease.release().await.unwrap());
    }

    /// Waits, works and releases until `turns` are taken in all.
    async fn repeat<S: Store>(&self, processes: &Processes, node: &Coordination<S>, holder: &str, turns: usize) {
        while self.holders.borrow().len() < turns {
            let lease = Box::pin(node.wait_for(LOCK, TTL)).await.unwrap();
            Box::pin(self.work(processes, holder, lease)).await;
        }
    }

    fn of(&self, holder: &str) -> usize {
        self.holders.borrow().iter().filter(|name| *name == holder).count()
    }
}

/// The messages of a hooked store reach no other process.
struct Unheard;

impl Hooks for Unheard {
    const LIES: bool = false;
}

#[tokio::test(start_paused = true)]
async fn looping_waiters_get_equal_turns_as_processes_and_as_tasks() {
    for count in [3, 1] {
        let processes = Processes::new();
        let nodes = join_all(["a", "b", "c"][..count].iter().map(|name| processes.open(name))).await;
        let turns = Turns::default();
        let began = processes.env.now();
        let holders = ["a", "b", "c"].into_iter().zip(nodes.iter().cycle());
        join_all(holders.map(|(holder, node)| turns.repeat(&processes, node, holder, 120))).await;

        let holders = turns.holders.borrow();
        assert!(holders.windows(4).all(|four| four[0] == four[3]), "{holders:?}");
        assert!(["a", "b", "c"].iter().all(|holder| (40..=41).contains(&turns.of(holder))), "{holders:?}");
        let idle = processes.env.now().since(began) - WORK * holders.len() as u32;
        assert!(idle < SECOND * 4, "polls would leave it free for 15 s, and it was free for {idle:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn waiters_are_served_in_the_order_of_their_arrival() {
    let processes = Processes::new();
    let nodes = join_all(["a", "b", "c"].map(|name| processes.open(name))).await;
    let first = hold(&nodes[0], LOCK).await;
    let turns = Turns::default();
    let arrive = async |place: usize| {
        processes.env.sleep(SECOND / 10 * place as u32).await;
        processes.env.set_forward(SECOND / 10);
        let lease = Box::pin(nodes[[2, 0, 1, 1, 2, 0][place]].wait_for(LOCK, TTL)).await.unwrap();
        Box::pin(turns.work(&processes, &place.to_string(), lease)).await;
    };
    let release = async {
        processes.env.sleep(SECOND * 3).await;
        first.release().await.unwrap();
    };
    tokio::join!(join_all((0..6).map(arrive)), Box::pin(release));
    assert_eq!(turns.holders.borrow().concat(), "012345");
}

#[tokio::test(start_paused = true)]
async fn uncontended_waits_take_rising_tokens() {
    let processes = Processes::new();
    let nodes = [processes.open("a").await, processes.open("b").await];
    let mut last_token = 0;
    for turn in 1..=6 {
        let lease = nodes[turn / 2 % 2].wait_for(LOCK, TTL).await.unwrap();
        assert!(std::mem::replace(&mut last_token, lease.token()) < lease.token());
        lease.release().await.unwrap();
    }
}

#[tokio::test(start_paused = true)]
async fn waiter_without_broadcasts_polls_and_gets_the_lease() {
    let processes = Processes::new();
    let first = hold(&processes.open("a").await, LOCK).await;
    let first_token = first.token();
    let deaf = processes.open_over("b", &Hooked::new(processes.link(), Unheard)).await;
    let release = async {
        processes.env.sleep(SECOND * 10).await;
        first.release().await.unwrap();
        processes.env.now()
    };
    let (lease, released) = tokio::join!(Box::pin(deaf.wait_for(LOCK, TTL)), Box::pin(release));
    assert!(lease.unwrap().token() > first_token);
    assert!(processes.env.now().since(released) <= WORK);
}

#[tokio::test(start_paused = true)]
async fn dropped_wait_and_dead_holder_do_not_block_the_line() {
    let processes = Processes::new();
    let env = &processes.env;
    let link = processes.link();
    let dead = hold(&processes.open_over("a", &link).await, LOCK).await;
    link.choose(|_| Fault::DropRequest);
    let began = env.now();
    let impatient = processes.open("b").await;
    let patient = processes.open("c").await;
    let give_up = env.within(began + SECOND * 3, Box::pin(impatient.wait_for(LOCK, TTL)));
    let wait = async {
        env.sleep(SECOND).await;
        Box::pin(patient.wait_for(LOCK, TTL)).await.unwrap()
    };
    let (gave_up, lease) = tokio::join!(give_up, wait);
    assert!(gave_up.is_err() && !dead.is_held() && lease.token() > dead.token());
    assert!((TTL..TTL + SECOND * 2).contains(&env.now().since(began)), "{:?}", env.now().since(began));
}

#[tokio::test(start_paused = true)]
async fn wait_for_has_no_limit_of_waiters() {
    let processes = Processes::new();
    let node = processes.open("a").await;
    let first = hold(&node, LOCK).await;
    let wait = async |_| Box::pin(node.wait_for(LOCK, TTL)).await.unwrap().release().await.unwrap();
    let release = async {
        processes.env.sleep(SECOND).await;
        first.release().await.unwrap();
    };
    let (released, ()) = tokio::join!(join_all((0..1_500).map(wait)), Box::pin(release));
    assert_eq!(released, [true; 1_500]);
}

#[tokio::test(start_paused = true)]
async fn wait_for_reports_a_bad_argument_and_an_outage_also_behind_others() {
    let processes = Processes::new();
    let _held = hold(&processes.open("a").await, LOCK).await;
    let ahead = processes.open("b").await;
    let link = processes.link();
    let behind = processes.open_over("c", &link).await;
    let fail = async {
        processes.env.sleep(SECOND).await;
        let cut = async {
            processes.env.sleep(SECOND).await;
            let invalid = Box::pin(behind.wait_for(LOCK, Duration::ZERO)).await;
            assert!(matches!(invalid, Err(Error::BadArgument(_))));
            link.choose(|_| Fault::DropRequest);
        };
        tokio::join!(Box::pin(behind.wait_for(LOCK, TTL)), cut).0
    };
    tokio::select! {
        _ = Box::pin(ahead.wait_for(LOCK, TTL)) => panic!("it is held"),
        failed = processes.env.within(processes.env.now() + TTL, fail) => assert!(matches!(failed, Ok(Err(Error::Unknown(_))))),
    }
}

#[tokio::test(start_paused = true)]
async fn waiter_for_a_seat_polls_until_its_release() {
    let processes = Processes::new();
    let first = hold(&processes.open("a").await, "seat:ada").await;
    let first_token = first.token();
    let other = processes.open("b").await;
    let release = async {
        processes.env.sleep(SECOND * 2).await;
        first.release().await.unwrap();
    };
    let (lease, ()) = tokio::join!(Box::pin(other.wait_for("seat:ada", TTL)), Box::pin(release));
    assert!(lease.unwrap().token() > first_token);
}

#[tokio::test(start_paused = true)]
async fn task_that_keeps_its_lost_lease_gets_the_next_and_is_its_only_holder() {
    for name in [LOCK, "seat:ada"] {
        let processes = Processes::new();
        let env = &processes.env;
        let link = processes.link();
        let node = processes.open_over("a", &link).await;
        let lost = hold(&node, name).await;
        link.choose(|_| Fault::DropRequest);
        lost.lost().await;
        link.choose(|_| Fault::None);

        let next = env.within(env.now() + SECOND * 10, Box::pin(node.wait_for(name, TTL))).await.unwrap().unwrap();
        assert!(next.token() > lost.token());
        drop(lost);
        env.sleep(TTL * 2).await;
        assert!(next.is_held());
        assert!(matches!(node.acquire(name, TTL).await.unwrap(), Acquire::Refused(_)));
    }
}

#[tokio::test(start_paused = true)]
async fn waiter_whose_timeout_is_shorter_than_a_claim_does_not_block_the_line() {
    let processes = Processes::new();
    let env = &processes.env;
    let first = hold(&processes.open("a").await, LOCK).await;
    let slow = processes.link();
    let impatient = processes.open_over("b", &slow).await;
    let patient = processes.open("c").await;
    // It takes the first place while its claims are still answered in time.
    let retry = async {
        loop {
            let _won = env.within(env.now() + SECOND / 50, Box::pin(impatient.wait_for(LOCK, TTL))).await;
        }
    };
    let release = async {
        env.sleep(SECOND * 2).await;
        slow.choose(|_| Fault::Delay(SECOND / 10));
        env.sleep(SECOND).await;
        first.release().await.unwrap();
    };
    let wait = async {
        env.sleep(SECOND).await;
        env.set_forward(SECOND);
        env.within(env.now() + SECOND * 5, Box::pin(patient.wait_for(LOCK, TTL))).await
    };
    tokio::select! {
        _ = Box::pin(retry) => unreachable!("it never ends"),
        (lease, ()) = async { tokio::join!(Box::pin(wait), Box::pin(release)) } => assert!(lease.unwrap().unwrap().is_held()),
    }
}

#[tokio::test(start_paused = true)]
async fn waiter_that_times_out_again_and_again_keeps_its_place() {
    let processes = Processes::new();
    let env = &processes.env;
    let nodes = join_all(["a", "b", "c"].map(|name| processes.open(name))).await;
    let turns = Turns::default();
    let retry = async {
        while turns.holders.borrow().len() < 60 {
            if let Ok(lease) = env.within(env.now() + WORK / 3, Box::pin(nodes[2].wait_for(LOCK, TTL))).await {
                Box::pin(turns.work(&processes, "c", lease.unwrap())).await;
            }
        }
    };
    let line = [0, 1].map(|node| turns.repeat(&processes, &nodes[node], ["a", "b"][node], 60));
    tokio::join!(join_all(line), Box::pin(retry));
    assert!(turns.of("c") >= 18, "{:?}", turns.holders);
}

#[tokio::test(start_paused = true)]
async fn release_that_is_dropped_still_wakes_the_first_waiter() {
    let processes = Processes::new();
    let env = &processes.env;
    let link = processes.link();
    let node = processes.open_over("a", &link).await;
    let other = processes.open("b").await;
    link.choose(|_| Fault::Delay(SECOND / 1000));
    let mut idle = Duration::ZERO;
    for _ in 0..20 {
        // This holder does not listen to the line, so its release makes no offer.
        let lease = hold(&node, LOCK).await;
        let release = async {
            env.sleep(SECOND / 20).await;
            let _dropped = futures_util::FutureExt::now_or_never(Box::pin(lease.release()));
            env.now()
        };
        let (next, released) = tokio::join!(Box::pin(other.wait_for(LOCK, TTL)), Box::pin(release));
        idle += env.now().since(released);
        next.unwrap().release().await.unwrap();
    }
    assert!(idle < SECOND / 2, "it was free for {idle:?}");
}
