//! The line of `wait_for`, on a store in memory.

use std::cell::{Cell, RefCell};
use std::sync::Arc;
use std::time::Duration;

use coordproto::key::Resource;
use coordproto::lease::LeaseRequest;
use coordproto::waiters::WaiterNotice;
use engine::coordination::waiters::WaitLimits;
use engine::store::Store;
use engine::store::faulty::{BucketVerb, Fault, FaultyStore};
use engine::{Acquire, Coordination, Error, tasks};
use futures_util::future::join_all;
use kit::{Hooked, Hooks};
use parking_lot::Mutex;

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
async fn processes_that_take_a_free_lock_in_turn_need_one_write_for_each_claim() {
    let processes = Processes::new();
    let calls = Arc::new(Mutex::new(Vec::new()));
    let noted = calls.clone();
    let link = FaultyStore::new(processes.memory.clone(), processes.env.clone(), move |call| {
        noted.lock().push(call.verb);
        Fault::None
    });
    let nodes = [processes.open_over("a", &link).await, processes.open_over("b", &link).await];
    for (turn, node) in nodes.iter().cycle().take(8).enumerate() {
        calls.lock().clear();
        assert!(node.wait_for(LOCK, TTL).await.unwrap().release().await.unwrap());
        // A process listens from its first request on.
        assert!(turn < 2 || *calls.lock() == [BucketVerb::Put; 2], "{turn}: {:?}", calls.lock());
        processes.env.sleep(Duration::from_millis(1)).await;
    }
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
async fn wait_for_reports_a_bad_argument_also_behind_others() {
    let processes = Processes::new();
    let _held = hold(&processes.open("a").await, LOCK).await;
    let ahead = processes.open("b").await;
    let behind = processes.open("c").await;
    let fail = async {
        processes.env.sleep(SECOND).await;
        Box::pin(behind.wait_for(LOCK, Duration::ZERO)).await
    };
    let waits = join_all([&ahead, &behind].map(|node| Box::pin(node.wait_for(LOCK, TTL))));
    tokio::select! {
        _ = waits => panic!("it is held"),
        failed = fail => assert!(matches!(failed, Err(Error::BadArgument(_)))),
    }
}

#[tokio::test(start_paused = true)]
async fn wait_outlasts_an_outage_that_begins_before_or_during_it() {
    for (name, outage_begins) in [LOCK, "seat:ada"].into_iter().flat_map(|name| [(name, 0), (name, 2)]) {
        let processes = Processes::new();
        let env = &processes.env;
        let first = hold(&processes.open("a").await, name).await;
        let link = processes.link();
        let standby = processes.open_over("b", &link).await;
        let outage = async {
            env.sleep(SECOND * outage_begins).await;
            link.choose(|_| Fault::DropRequest);
            env.sleep(TTL * 4).await;
            first.release().await.unwrap();
            link.choose(|_| Fault::None);
            env.now()
        };
        let wait = async {
            env.sleep(SECOND).await;
            Box::pin(standby.wait_for(name, TTL)).await.unwrap()
        };
        let (ended, lease) = tokio::join!(Box::pin(outage), wait);
        assert!(lease.is_held() && env.now().since(ended) < SECOND * 2, "{name}: {:?}", env.now().since(ended));
    }
}

#[tokio::test(start_paused = true)]
async fn candidates_in_an_outage_let_others_go_ahead_and_then_have_their_places_again() {
    let processes = Processes::new();
    let env = &processes.env;
    let first = hold(&processes.open("holder").await, LOCK).await;
    let broken = processes.link();
    let nodes = [
        processes.open_over("a", &broken).await,
        processes.open_over("b", &broken).await,
        processes.open("c").await,
        processes.open("d").await,
    ];
    let leaders = RefCell::new(String::new());
    let campaign = async |place: usize| {
        env.sleep(SECOND / 10 * place as u32).await;
        env.set_forward(SECOND / 10);
        let lease = Box::pin(nodes[place].campaign(LOCK, TTL, "address")).await.unwrap();
        leaders.borrow_mut().push_str(nodes[place].node());
        broken.choose(|_| Fault::None);
        env.sleep(SECOND * 5).await;
        lease.release().await.unwrap();
    };
    let outage = async {
        env.sleep(SECOND).await;
        broken.choose(|_| Fault::DropRequest);
        env.sleep(SECOND * 20).await;
        first.release().await.unwrap();
        env.sleep(WORK).await;
        assert_eq!(*leaders.borrow(), "c");
    };
    tokio::join!(join_all((0..4).map(campaign)), Box::pin(outage));
    assert_eq!(*leaders.borrow(), "cabd");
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

#[tokio::test(start_paused = true)]
async fn near_process_with_many_other_locks_gets_no_more_turns_than_a_far_one() {
    let processes = Processes::new();
    let near = processes.open("near").await;
    let slow = processes.link();
    let far = processes.open_over("far", &slow).await;
    slow.choose(|_| Fault::Delay(SECOND / 100));
    let mut others = Vec::new();
    for number in 0..1_100 {
        others.push(Box::pin(near.wait_for(&format!("lock:other{number}"), TTL)).await.unwrap());
    }
    let turns = Turns::default();
    join_all([&near, &far].map(|node| turns.repeat(&processes, node, node.node(), 40))).await;
    assert!(turns.of("near").abs_diff(turns.of("far")) <= 1, "{:?}", turns.holders);
}

#[tokio::test(start_paused = true)]
async fn client_that_works_for_minutes_does_not_overtake_a_waiter() {
    let processes = Processes::new();
    let env = &processes.env;
    let node = processes.open("node").await;
    let slow = processes.link();
    let far = processes.open_over("far", &slow).await;
    slow.choose(|_| Fault::Delay(SECOND / 100));
    let terms = LeaseRequest::new(Resource::parse(LOCK).unwrap(), "client", SECOND * 600);
    let acquire = async || {
        Box::pin(node.queued().acquire(&terms, env.now() + SECOND, WaitLimits::new(1, 1), &|| false)).await.unwrap()
    };
    let grant = acquire().await.unwrap();
    let client = async {
        env.sleep(SECOND * 120).await;
        Box::pin(node.queued().release(&terms.resource, grant.epoch, |_, _| true)).await.unwrap().unwrap();
        assert!(acquire().await.is_err(), "the waiter comes first");
    };
    let (lease, ()) = tokio::join!(Box::pin(far.wait_for(LOCK, TTL)), client);
    assert!(lease.unwrap().is_held());
}

#[tokio::test(start_paused = true)]
async fn hundreds_of_waiters_that_time_out_together_keep_their_places() {
    const WAITERS: u32 = 400;
    let processes = Processes::new();
    let env = &processes.env;
    let node = processes.open("a").await;
    let first = hold(&node, LOCK).await;
    let timeout = env.now() + SECOND;
    let served = Arc::new(Mutex::new(Vec::new()));
    let spawn_waiter = |place: u32| {
        let env = env.clone();
        let node = node.clone();
        let served = served.clone();
        let wait = tasks::spawn(async move {
            env.sleep(SECOND / 1000 * place).await;
            assert!(env.within(timeout, Box::pin(node.wait_for(LOCK, TTL))).await.is_err());
            // They come back in the opposite order.
            env.sleep(SECOND / 1000 * (WAITERS - place)).await;
            let lease = Box::pin(node.wait_for(LOCK, TTL)).await.unwrap();
            served.lock().push(place);
            lease.release().await.unwrap();
        });
        wait.join()
    };
    let release = async {
        env.sleep(SECOND * 2).await;
        first.release().await.unwrap();
    };
    tokio::join!(join_all((0..WAITERS).map(spawn_waiter)), Box::pin(release));
    assert!(served.lock().is_sorted(), "{served:?}");
}

#[tokio::test(start_paused = true)]
async fn sixty_dead_waiters_block_a_free_lock_for_a_second_and_the_live_ones_keep_their_order() {
    let processes = Processes::new();
    let env = &processes.env;
    let holder = processes.open("holder").await;
    let first = hold(&holder, LOCK).await;
    let nodes = join_all(["a", "b", "c"].map(|name| processes.open(name))).await;
    let mut notices = holder.broadcast().listen_below("waiters").await.unwrap();
    let turns = Turns::default();
    let arrive = async |place: usize| {
        env.sleep(SECOND / 10 * place as u32).await;
        env.set_forward(SECOND / 10);
        let lease = Box::pin(nodes[place].wait_for(LOCK, TTL)).await.unwrap();
        Box::pin(turns.work(&processes, nodes[place].node(), lease)).await;
    };
    let die = async {
        let (line, _) = notices.next_named().await.unwrap();
        env.sleep(SECOND).await;
        for since in 0..60 {
            let last_notice = WaiterNotice::Waiting { node: format!("dead{since}"), since: Some(since), granted: 0 };
            let payload = serde_json::to_vec(&last_notice).unwrap();
            holder.broadcast().send(&format!("waiters.{line}"), payload.into()).await.unwrap();
        }
        env.sleep(SECOND / 100).await;
        first.release().await.unwrap();
        env.sleep(SECOND / 2).await;
        assert!(turns.holders.borrow().is_empty(), "the dead ones are ahead");
        env.sleep(SECOND * 6 / 10).await;
        assert_eq!(turns.holders.borrow().concat(), "a");
    };
    tokio::join!(join_all((0..3).map(arrive)), Box::pin(die));
    assert_eq!(turns.holders.borrow().concat(), "abc");
}

#[tokio::test(start_paused = true)]
async fn campaign_that_is_dropped_at_any_moment_leaves_the_lease_to_the_next() {
    for (is_contended, millis) in (0..40).flat_map(|millis| [(false, millis), (true, millis)]) {
        let processes = Processes::new();
        let env = &processes.env;
        let holder = processes.open("a").await;
        let slow = processes.link();
        let impatient = processes.open_over("b", &slow).await;
        let patient = processes.open("c").await;
        slow.choose(|_| Fault::Delay(SECOND / 200));
        let first = if is_contended { Some(Box::pin(holder.wait_for(LOCK, TTL)).await.unwrap()) } else { None };
        let begins = env.now() + if is_contended { SECOND } else { Duration::ZERO };
        let release = async {
            env.sleep_until(begins).await;
            if let Some(first) = first {
                first.release().await.unwrap();
            }
        };
        let give_up = async {
            let by = begins + SECOND / 1000 * millis;
            drop(env.within(by, Box::pin(impatient.campaign(LOCK, TTL, "b"))).await);
        };
        tokio::join!(Box::pin(release), give_up);
        let next = env.within(env.now() + SECOND, Box::pin(patient.wait_for(LOCK, TTL))).await;
        let next = next.unwrap_or_else(|_| panic!("blocked after {millis} ms, contended: {is_contended}")).unwrap();
        env.sleep(TTL).await;
        assert!(next.is_held());
    }
}

#[tokio::test(start_paused = true)]
async fn waiters_of_blocked_programs_lose_their_places_although_their_connections_work() {
    let processes = Processes::new();
    let env = &processes.env;
    let first = hold(&processes.open("holder").await, LOCK).await;
    let nodes = join_all(["a", "b", "c"].map(|name| processes.open(name))).await;
    let mut blocked = Vec::new();
    for node in &nodes {
        let mut wait = Box::pin(node.wait_for(LOCK, TTL));
        assert!(env.within(env.now() + SECOND / 10, &mut wait).await.is_err());
        env.set_forward(SECOND / 10);
        blocked.push(wait);
    }
    let running = blocked.pop().unwrap();
    first.release().await.unwrap();
    assert!(env.within(env.now() + SECOND * 2, running).await.unwrap().unwrap().is_held());
}

/// The second claim finds the record of the first before its rollback. Both writes are stored, and neither has a reply.
#[tokio::test(start_paused = true)]
async fn two_failed_claims_in_a_row_leave_the_lease_free() {
    for second_waits in [false, true] {
        let processes = Processes::new();
        let env = &processes.env;
        let link = processes.link();
        let unlucky = processes.open_over("unlucky", &link).await;
        let peer = processes.open("peer").await;
        // The write between the two expects no record, and conflicts.
        let mut of_claims = [Fault::DropReply, Fault::None, Fault::DropReply].into_iter();
        link.choose(move |call| match call.value.filter(|_| call.about == "lock.report") {
            Some(record) if String::from_utf8_lossy(record).contains("unlucky") => {
                of_claims.next().unwrap_or(Fault::DropRequest)
            }
            Some(_release) => Fault::DropRequest,
            None => Fault::None,
        });
        let ttl = SECOND * 600;
        assert!(unlucky.acquire(LOCK, ttl).await.is_err());
        let first = peer.holder(LOCK).await.unwrap().expect("the first write is stored");
        let second = async {
            if second_waits {
                let _lease = unlucky.wait_for(LOCK, ttl).await;
            } else {
                assert!(unlucky.acquire(LOCK, ttl).await.is_err());
            }
        };
        let _either = env.within(env.now() + Duration::from_millis(1), Box::pin(second)).await;
        assert!(peer.holder(LOCK).await.unwrap().expect("the second write is stored").revision > first.revision);

        link.choose(|_| Fault::None);
        env.sleep(SECOND * 30).await;
        assert!(matches!(peer.acquire(LOCK, ttl).await, Ok(Acquire::Held(_))), "{second_waits}");
    }
}
