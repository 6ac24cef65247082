//! Healthy processes keep working beside crash loops, canaries, failing workers and lost messages.

use std::sync::atomic::AtomicBool;

use super::*;

const HEALTHY: [&str; 3] = ["m1", "m2", "m3"];

/// The names of a crash loop's lives. They sort before the healthy ones.
fn name_of_life(life: usize) -> &'static str {
    format!("a{life:03}").leak()
}

impl Group {
    async fn three_with(&self, shards: u32) -> [Member; 3] {
        let members = [self.join("m1", shards).await, self.join("m2", shards).await, self.join("m3", shards).await];
        self.balanced(&HEALTHY, shards as usize, SECOND * 5).await;
        members
    }

    /// How many shards a live process works on.
    fn worked(&self) -> usize {
        self.shares().values().sum()
    }

    /// The fewest shards that live processes work on during this time.
    async fn least_worked(&self, time: Duration) -> usize {
        let mut least = usize::MAX;
        let ends = self.env().now() + time;
        while self.env().now() < ends {
            self.env().sleep(SECOND / 4).await;
            least = least.min(self.worked());
        }
        least
    }

    /// Returns how long it has waited.
    async fn until_worked(&self, shards: usize, within: Duration) -> Duration {
        let began = self.env().now();
        while self.worked() != shards {
            assert!(self.env().now() < began + within, "{:?} after {within:?}", self.shares());
            self.env().sleep(SECOND / 4).await;
        }
        self.env().now().since(began)
    }

    /// Starts a process under a new name in each `period`, and kills it after its `life`. It outlasts every test.
    async fn crash_loop(&self, shards: Range<u32>, life: Duration, period: Duration) {
        for number in 0..1_000 {
            let member = self.join_with(name_of_life(number), shards.clone(), |_| true).await;
            self.env().sleep(life).await;
            self.crash(member);
            self.env().sleep(period - life).await;
        }
    }

    async fn beside<T>(&self, crash_loop: impl Future<Output = ()>, check: impl Future<Output = T>) -> T {
        tokio::select! {
            () = Box::pin(crash_loop) => unreachable!("it outlasts the check"),
            result = Box::pin(check) => result,
        }
    }

    fn take_grants(&self) -> Vec<&'static str> {
        let mut ledger = self.ledger.lock();
        assert_eq!(ledger.wrong, [""; 0]);
        std::mem::take(&mut ledger.grants)
    }
}

#[tokio::test(start_paused = true)]
async fn crash_loop_that_never_takes_a_shard_costs_none() {
    for names in [0..12, 0..3, 0..40] {
        let group = Group::new();
        let [_m1, _m2, m3] = group.three_with(12).await;
        let check = async {
            assert_eq!(group.least_worked(TTL * 3).await, 12);
            assert_eq!(group.take_grants(), [""; 0]);
            m3.leave().await;
            group.until_worked(12, SECOND * if names.end == 3 { 6 } else { 1 }).await;
        };
        group.beside(group.crash_loop(names.clone(), SECOND / 2, SECOND * 2), check).await;
    }
}

#[tokio::test(start_paused = true)]
async fn crash_loop_that_takes_its_share_costs_one_share() {
    // A later life takes shards only if it outlasts the presence of the one before. In the last case, that presence ends at most
    // 15 s into the life, whenever it was last renewed.
    for (life, period, worked_later) in [(3, 3, 12), (3, 4, 12), (6, 10, 12), (25, 40, 9)] {
        let group = Group::new();
        let _members = group.three_with(12).await;
        let check = async {
            assert_eq!(group.least_worked(SECOND * life + TTL + SECOND * 6).await, 9, "a life of {life} s");
            assert_eq!(group.least_worked(TTL * 5).await, worked_later, "a life of {life} s");
        };
        group.beside(group.crash_loop(0..12, SECOND * life, SECOND * period), check).await;
    }
}

#[tokio::test(start_paused = true)]
async fn crash_loop_under_one_name_takes_its_share_only_twice() {
    // The next life either waits for the presence, or starts after a sweep has seen its end.
    for pause in [SECOND, TTL * 3] {
        let group = Group::new();
        let _members = group.three_with(12).await;
        let mut taken = Vec::new();
        for life in 0..5 {
            let member = group.join("loop", 12).await;
            let waits_for_presence = life > 0 && pause < TTL;
            group.env().sleep(if waits_for_presence { TTL + SECOND * 8 } else { SECOND * 8 }).await;
            group.crash(member);
            taken.push(group.take_grants().contains(&"loop"));
            group.env().sleep(pause).await;
        }
        assert_eq!(taken, [true, true, false, false, false], "{pause:?}");
        group.until_worked(12, SECOND).await;
    }
}

#[tokio::test(start_paused = true)]
async fn healthy_newcomer_beside_a_crash_loop_gets_its_share_after_a_ttl() {
    let group = Group::new();
    let _members = group.three_with(12).await;
    let check = async {
        group.env().sleep(TTL * 2).await;
        group.take_grants();
        let _m4 = group.join("m4", 12).await;
        assert_eq!(group.balanced(&["m1", "m2", "m3", "m4"], 12, TTL + SECOND * 6).await, ["m4"; 3]);
    };
    group.beside(group.crash_loop(0..12, SECOND * 3, SECOND * 4), check).await;
}

#[tokio::test(start_paused = true)]
async fn newcomer_after_a_crash_loop_waits_for_no_ttl_if_it_is_alone() {
    let group = Group::new();
    let members = group.three_with(12).await;
    group.beside(group.crash_loop(0..12, SECOND * 3, SECOND * 4), group.env().sleep(TTL * 2 + SECOND * 3)).await;
    let _m4 = group.join("m4", 12).await;
    for member in members {
        member.leave().await;
    }
    group.until_worked(12, SECOND * 10).await;
}

#[tokio::test(start_paused = true)]
async fn processes_start_and_replace_a_dead_placer_beside_a_crash_loop() {
    let group = Group::new();
    let check = async {
        // Only the first life is alone, and takes all shards.
        group.env().sleep(TTL + SECOND * 5).await;
        let mut members = vec![group.join("m1", 12).await, group.join("m2", 12).await, group.join("m3", 12).await];
        group.until_worked(12, SECOND * 10).await;
        // One of them is the placer.
        while members.len() > 1 {
            group.crash(members.remove(0));
            group.until_worked(12, TTL + SECOND * 10).await;
        }
    };
    group.beside(group.crash_loop(0..12, SECOND * 3 / 2, SECOND * 2), check).await;
}

#[tokio::test(start_paused = true)]
async fn every_shard_that_a_canary_or_an_older_process_names_has_a_holder() {
    for (name, canary_names, all) in [("a", 0..9, 9), ("z", 0..9, 9), ("a", 0..3, 6), ("z", 4..3_000, 3_000)] {
        let group = Group::new();
        let [_m1, _m2, m3] = group.three_with(6).await;
        m3.leave().await;
        let canary = group.join_with(name, canary_names, |_| true).await;
        group.until_worked(all, SECOND * 10).await;
        group.env().sleep(SECOND * 10).await;
        group.take_grants();
        assert_eq!(group.least_worked(TTL * 2).await, all);
        assert_eq!(group.take_grants(), [""; 0]);

        canary.leave().await;
        group.balanced(&["m1", "m2"], 6, SECOND * 2).await;
    }
}

#[tokio::test(start_paused = true)]
async fn canary_with_enough_shards_of_its_own_moves_no_other_shard() {
    let group = Group::new();
    let _members = group.three_with(30).await;
    let _canary = group.join("m4", 60).await;
    group.env().sleep(TTL).await;
    assert_eq!(group.take_grants(), ["m4"; 30]);
}

#[tokio::test(start_paused = true)]
async fn names_that_differ_from_the_start_wait_from_the_last_join() {
    let group = Group::new();
    let mut members = vec![group.join("m0", 6).await];
    for (name, shards) in [("m1", 60), ("m2", 6), ("m3", 6), ("m4", 6), ("m5", 6)] {
        members.push(group.join(name, shards).await);
        group.env().sleep(SECOND * 3 / 4).await;
    }
    // The placer begins to plan a second after the last join, which is now.
    group.env().sleep(SECOND / 4).await;
    group.env().sleep(SECOND * 9 / 2).await;
    assert_eq!(group.worked(), 6);
    group.until_worked(60, SECOND * 2).await;
}

#[tokio::test(start_paused = true)]
async fn next_placer_does_not_wait_again_for_names_that_differ() {
    let group = Group::new();
    let placer = group.join("m1", 6).await;
    group.until_worked(6, SECOND * 5).await;
    let [_m2, canary, _other_canary] =
        [group.join("m2", 6).await, group.join("c1", 12).await, group.join("c2", 12).await];
    group.env().sleep(TTL * 2).await;
    placer.leave().await;
    group.env().sleep(SECOND).await;
    canary.leave().await;
    group.until_worked(12, SECOND).await;
}

#[tokio::test(start_paused = true)]
async fn shards_stay_worked_while_one_process_misses_new_names() {
    for missing in 0..3 {
        let group = Group::new();
        let members = group.three_with(6).await;
        for (_, member) in members.iter().enumerate().filter(|(at, _)| *at != missing) {
            member.names.send((1, 3..12)).unwrap();
        }
        group.env().sleep(SECOND * 7).await;
        assert_eq!(group.least_worked(TTL * 2).await, 12);
    }
}

#[tokio::test(start_paused = true)]
async fn new_names_wait_for_the_processes_that_learn_them_a_moment_later() {
    let group = Group::new();
    let members = group.three_with(6).await;
    for member in &members {
        member.names.send((1, 0..60)).unwrap();
        group.env().sleep(SECOND).await;
    }
    assert_eq!(group.balanced(&HEALTHY, 60, SECOND).await.len(), 54, "each new shard is granted once");
}

#[tokio::test(start_paused = true)]
async fn shard_that_a_worker_drops_goes_to_another_process() {
    // The process fails on its first shard only, or on all.
    for fails_on_all in [false, true] {
        let group = Group::new();
        let drops = Arc::new(AtomicUsize::new(0));
        let counted = drops.clone();
        let first = Mutex::new(None);
        let can_work = move |shard: &Shard| {
            let fails = fails_on_all || first.lock().get_or_insert_with(|| shard.name().to_owned()) == shard.name();
            counted.fetch_add(usize::from(fails), Ordering::Relaxed);
            !fails
        };
        let _members =
            [group.join_with("m1", 0..6, can_work).await, group.join("m2", 6).await, group.join("m3", 6).await];
        group.until_worked(6, SECOND * 5).await;
        assert_eq!(group.least_worked(TTL - SECOND * 2).await, 6);
        group.env().sleep(TTL * 3).await;
        assert!(drops.load(Ordering::Relaxed) <= 2 * 4, "{drops:?}: at most its share in each TTL");
    }
}

#[tokio::test(start_paused = true)]
async fn process_whose_worker_failed_once_has_its_share_again_after_a_ttl() {
    let group = Group::new();
    let has_failed = AtomicBool::new(false);
    let can_work = move |_: &Shard| has_failed.swap(true, Ordering::Relaxed);
    let _members = [group.join_with("m1", 0..6, can_work).await, group.join("m2", 6).await];
    group.balanced(&["m1", "m2"], 6, TTL + SECOND * 10).await;
}

#[tokio::test(start_paused = true)]
async fn process_gets_no_shard_before_its_first_call_and_none_that_it_leaves_waiting() {
    let group = Group::new();
    let _members = group.three_with(12).await;
    let mut slow = join_alone(&group.processes, "a", "orders", 12).await;
    assert_eq!(group.least_worked(TTL * 2).await, 12);

    let _only_one = slow.next().await;
    group.until_worked(11, SECOND * 12).await;
    assert_eq!(group.least_worked(TTL * 2).await, 11);
    assert!(group.env().within(group.env().now() + SECOND * 2, slow.next()).await.is_ok());
}

#[tokio::test(start_paused = true)]
async fn groups_of_one_shard_spread_over_the_processes() {
    let processes = Processes::new();
    let nodes = [processes.open("a").await, processes.open("b").await, processes.open("c").await];
    let mut groups = Vec::new();
    for number in 0..30 {
        for (process, node) in nodes.iter().enumerate() {
            groups.push((process, node.shards(&format!("job{number}"), 0..1).await.unwrap()));
        }
    }
    assert!(groups.iter_mut().all(|(_, shards)| shards.next().now_or_never().is_none()));
    processes.env.sleep(SECOND * 5).await;
    let held =
        Vec::from_iter(groups.iter_mut().filter_map(|(process, it)| Some((*process, it.next().now_or_never()?))));
    let counts = [0, 1, 2].map(|process| held.iter().filter(|(holder, _)| *holder == process).count());
    assert!(held.len() == 30 && counts.iter().all(|count| *count >= 5), "{counts:?}");
}

#[tokio::test(start_paused = true)]
async fn standby_takes_no_shard_while_the_shares_differ_by_one() {
    for standby in ["a", "z"] {
        let group = Group::new();
        let _members = group.three_with(3).await;
        let _standby = group.join(standby, 3).await;
        group.env().sleep(TTL * 2).await;
        assert_eq!(group.take_grants(), [""; 0]);
    }
}

#[tokio::test(start_paused = true)]
async fn replacement_of_a_dead_process_takes_only_its_shards() {
    let group = Group::new();
    let [_m1, _m2, m3] = group.three_with(30).await;
    group.crash(m3);
    let _m4 = group.join("m4", 30).await;
    assert_eq!(group.balanced(&["m1", "m2", "m4"], 30, TTL + SECOND * 6).await, ["m4"; 10]);
}

#[tokio::test(start_paused = true)]
async fn shards_offered_to_a_process_that_has_just_died_go_to_another() {
    let group = Group::new();
    let _placer = group.join("m1", 12).await;
    group.until_worked(12, SECOND * 5).await;
    let [m2, m3] = [group.join("m2", 12).await, group.join("m3", 12).await];
    group.balanced(&HEALTHY, 12, SECOND * 5).await;
    group.crash(m2);
    m3.leave().await;
    group.until_worked(8, SECOND * 9 / 2).await;
}

#[tokio::test(start_paused = true)]
async fn shards_of_a_dead_process_move_although_a_silent_one_takes_its_name() {
    // One of them is the placer.
    for (dead, name) in HEALTHY.into_iter().enumerate() {
        let group = Group::new();
        let mut members = Vec::from(group.three_with(12).await);
        group.crash(members.remove(dead));
        let next_life = async {
            let member = group.join(name, 0).await;
            member.link.lose_messages(|_| true);
            std::future::pending().await
        };
        group.beside(next_life, group.until_worked(12, TTL + SECOND * 7)).await;
    }
}

#[tokio::test(start_paused = true)]
async fn shards_move_although_a_third_of_the_messages_are_lost() {
    // The order of the messages differs from run to run, and one of them may be lost many times in a row. So a single run
    // only has to end, and the limits hold for the median.
    let mut joins = Vec::new();
    let mut leaves = Vec::new();
    let mut crashes = Vec::new();
    for seed in 0..11 {
        let group = Group::new();
        let [m1, m2, m3] = group.three_with(30).await;
        let m4 = group.join("m4", 60).await;
        for member in [&m1, &m2, &m3, &m4] {
            let draws = Env::seeded(seed);
            member.link.lose_messages(move |_| draws.below(3) == 0);
        }
        joins.push(group.until_worked(60, TTL * 20).await);
        m1.leave().await;
        leaves.push(group.until_worked(60, TTL * 20).await);
        group.crash(m2);
        crashes.push(group.until_worked(60, TTL * 20).await);
        group.take_grants();
    }
    for (mut times, limit) in [(joins, SECOND * 20), (leaves, SECOND * 20), (crashes, TTL + SECOND * 10)] {
        times.sort();
        assert!(times[times.len() / 2] <= limit, "{times:?}");
    }
}
