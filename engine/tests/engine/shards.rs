//! Processes that share shards, on a store in memory. `loadgen shards` and the simulation also kill them.

mod faults;

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use coordproto::key::KeyFilter;
use coordproto::slot::{DUTIES, DUTY_TTL_MAX, EPOCHS, Slot};
use engine::env::Env;
use engine::jiff::SignedDuration;
use engine::store::Bucket;
use engine::store::faulty::{BucketVerb, Fault, FaultyStore};
use engine::store::memory::MemoryStore;
use engine::tasks::{self, Task};
use engine::{Error, Shard, Shards};
use futures_util::FutureExt;
use parking_lot::Mutex;
use tokio::sync::mpsc;

use crate::elections::{Node, SECOND, TTL};
use crate::processes::Processes;

/// What the workers of all processes hold. It fails on two holders, and on a token that does not grow.
#[derive(Default)]
struct Ledger {
    held: BTreeMap<String, (&'static str, Arc<Shard>)>,
    tokens: BTreeMap<String, u64>,
    /// The receiver of each grant since the last look.
    grants: Vec<&'static str>,
    wrong: Vec<String>,
    /// The processes that have crashed. Their workers do nothing.
    dead: BTreeSet<&'static str>,
}

struct Group {
    processes: Processes,
    ledger: Arc<Mutex<Ledger>>,
    /// How long a worker takes to finish.
    finishes_in: Duration,
    renews_once: bool,
    /// The TTL of the processes that join from now on.
    ttl: Duration,
}

/// A process whose workers give their shards back when they are asked.
struct Member {
    name: &'static str,
    link: FaultyStore<MemoryStore>,
    /// Dropping it makes the process leave.
    names: mpsc::UnboundedSender<(u64, Range<u32>)>,
    running: Task<()>,
}

impl Member {
    async fn leave(self) {
        drop(self.names);
        self.running.join().await;
    }
}

async fn work(env: Env, ledger: Arc<Mutex<Ledger>>, member: &'static str, shard: Shard, finishes_in: Duration) {
    let shard = Arc::new(shard);
    let name = shard.name().to_owned();
    {
        let mut ledger = ledger.lock();
        ledger.grants.push(member);
        let has_grown = ledger.tokens.insert(name.clone(), shard.token()) < Some(shard.token());
        let before = ledger.held.insert(name.clone(), (member, shard.clone()));
        if !has_grown || before.as_ref().is_some_and(|(_, before)| before.is_held()) {
            ledger.wrong.push(format!("{shard:?} follows {before:?}"));
        }
    }
    shard.recalled().await;
    let _finished = env.within(env.now() + finishes_in, shard.lost()).await;
    let mut ledger = ledger.lock();
    if ledger.held.get(&name).is_some_and(|(_, held)| Arc::ptr_eq(held, &shard)) {
        ledger.held.remove(&name);
    }
}

impl Group {
    fn new() -> Group {
        Group {
            processes: Processes::new(),
            ledger: Arc::default(),
            finishes_in: Duration::ZERO,
            renews_once: false,
            ttl: TTL,
        }
    }

    fn env(&self) -> &Env {
        &self.processes.env
    }

    async fn join(&self, member: &'static str, shards: u32) -> Member {
        self.join_with(member, 0..shards, |_| true).await
    }

    /// Its workers drop at once each shard that they cannot work.
    async fn join_with(
        &self,
        member: &'static str,
        names: impl IntoIterator<Item: ToString>,
        can_work: impl Fn(&Shard) -> bool + Send + 'static,
    ) -> Member {
        let link = self.processes.link();
        let joining = self.processes.open_over(member, &link).await.shards("orders", names).ttl(self.ttl);
        let mut shards = if self.renews_once { joining.renew_once_per_process() } else { joining }.await.unwrap();
        let (names, mut changes) = mpsc::unbounded_channel::<(u64, Range<u32>)>();
        let env = self.env().clone();
        let ledger = self.ledger.clone();
        let finishes_in = self.finishes_in;
        let running = tasks::spawn(async move {
            loop {
                tokio::select! {
                    shard = shards.next() => if can_work(&shard) {
                        tasks::detach(work(env.clone(), ledger.clone(), member, shard, finishes_in));
                    },
                    change = changes.recv() => match change {
                        Some((version, names)) => shards.set_names(version, names).unwrap(),
                        None => return shards.leave().await,
                    },
                }
            }
        });
        Member { name: member, link, names, running }
    }

    /// Ends a process without a release or a message.
    fn crash(&self, member: Member) {
        member.link.crash();
        self.ledger.lock().dead.insert(member.name);
    }

    fn shares(&self) -> BTreeMap<&'static str, usize> {
        let mut shares = BTreeMap::new();
        let ledger = self.ledger.lock();
        for (member, _) in
            ledger.held.values().filter(|(member, shard)| shard.is_held() && !ledger.dead.contains(member))
        {
            *shares.entry(*member).or_default() += 1;
        }
        shares
    }

    /// Waits until these members hold all shards evenly, and then a TTL more. Returns the receiver of each grant.
    async fn balanced(&self, members: &[&str], shards: usize, within: Duration) -> Vec<&'static str> {
        let is_balanced = || {
            let shares = self.shares();
            let even = shards / members.len()..=shards.div_ceil(members.len());
            let of_members = members.iter().map(|member| shares.get(member).copied().unwrap_or(0));
            of_members.clone().sum::<usize>() == shards && { of_members }.all(|share| even.contains(&share))
        };
        let by = self.env().now() + within;
        while !is_balanced() {
            assert!(self.env().now() < by, "{:?} after {within:?}", self.shares());
            self.env().sleep(SECOND / 4).await;
        }
        self.env().sleep(TTL).await;
        assert!(is_balanced(), "{:?}", self.shares());
        let mut ledger = self.ledger.lock();
        assert_eq!(ledger.wrong, [""; 0]);
        std::mem::take(&mut ledger.grants)
    }
}

async fn join_alone(processes: &Processes, member: &str, group: &str, shards: u32) -> Shards {
    processes.open(member).await.shards(group, 0..shards).await.unwrap()
}

#[tokio::test(start_paused = true)]
async fn join_moves_only_the_newcomers_share_and_leave_only_the_leavers() {
    for renews_once in [false, true] {
        let group = Group { renews_once, ..Group::new() };
        let [a, _b, _c] = [group.join("a", 101).await, group.join("b", 101).await, group.join("c", 101).await];
        assert_eq!(group.balanced(&["a", "b", "c"], 101, SECOND * 5).await.len(), 101);

        let _d = group.join("d", 101).await;
        let grants = group.balanced(&["a", "b", "c", "d"], 101, SECOND * 5).await;
        assert_eq!(grants, ["d"; 25]);

        let share = group.shares()["a"];
        a.leave().await;
        assert_eq!(group.balanced(&["b", "c", "d"], 101, SECOND * 2).await.len(), share);
    }
}

#[tokio::test(start_paused = true)]
async fn lone_process_waits_for_no_other_and_two_that_start_together_take_only_their_shares() {
    let group = Group::new();
    let _alone = group.join("a", 8).await;
    group.balanced(&["a"], 8, SECOND / 2).await;

    let group = Group::new();
    let _first = group.join("a", 8).await;
    group.env().sleep(SECOND / 5).await;
    let _second = group.join("b", 8).await;
    assert_eq!(group.balanced(&["a", "b"], 8, SECOND * 4).await.len(), 8);
}

#[tokio::test(start_paused = true)]
async fn second_process_beside_ten_thousand_shards_has_its_half_within_seconds() {
    let group = Group { renews_once: true, ..Group::new() };
    let _a = group.join("a", 10_000).await;
    group.balanced(&["a"], 10_000, SECOND * 5).await;
    let _b = group.join("b", 10_000).await;
    assert_eq!(group.balanced(&["a", "b"], 10_000, SECOND * 5).await.len(), 5_000);
}

#[tokio::test(start_paused = true)]
async fn recalled_shard_stays_held_until_its_work_is_finished() {
    let group = Group { finishes_in: TTL * 3, ..Group::new() };
    let a = group.join("a", 4).await;
    group.balanced(&["a"], 4, SECOND * 5).await;
    let _b = group.join("b", 4).await;
    group.env().sleep(TTL * 3).await;
    assert_eq!(group.shares(), [("a", 4)].into());
    assert_eq!(group.ledger.lock().held.values().filter(|(_, shard)| shard.is_recalled()).count(), 2);
    assert_eq!(group.balanced(&["a", "b"], 4, SECOND * 5).await, ["b"; 2]);

    let began = group.env().now();
    a.leave().await;
    assert!(group.env().now().since(began) >= TTL * 3);
    group.balanced(&["b"], 4, SECOND * 2).await;
}

#[tokio::test(start_paused = true)]
async fn shards_of_a_cut_off_process_move_after_a_ttl_and_a_sweep() {
    for (renews_once, cut_off) in [(false, 0), (false, 2), (true, 0), (true, 2)] {
        let group = Group { renews_once, ..Group::new() };
        let mut names = vec!["a", "b", "c"];
        let members = [group.join("a", 30).await, group.join("b", 30).await, group.join("c", 30).await];
        group.balanced(&names, 30, SECOND * 5).await;
        members[cut_off].link.choose(|_| Fault::DropRequest);
        let name = names.remove(cut_off);
        assert_eq!(group.balanced(&names, 30, TTL + SECOND * 6).await.len(), 10);

        members[cut_off].link.choose(|_| Fault::None);
        assert_eq!(group.balanced(&["a", "b", "c"], 30, SECOND * 20).await, [name; 10]);
    }
}

#[tokio::test(start_paused = true)]
async fn nothing_moves_while_the_store_is_unknown() {
    let group = Group::new();
    let members = [group.join("a", 10).await, group.join("b", 10).await];
    group.balanced(&["a", "b"], 10, SECOND * 5).await;
    members.iter().for_each(|member| member.link.choose(|_| Fault::DropRequest));
    group.env().sleep(TTL * 2 / 5).await;
    assert!(group.ledger.lock().held.values().all(|(_, shard)| !shard.is_recalled()));
    members.iter().for_each(|member| member.link.choose(|_| Fault::None));
    assert_eq!(group.balanced(&["a", "b"], 10, SECOND).await, [""; 0]);
}

#[tokio::test(start_paused = true)]
async fn processes_that_disagree_about_the_names_never_hold_a_shard_twice() {
    for first in 0..2 {
        let group = Group::new();
        let members = [group.join("a", 10).await, group.join("b", 10).await];
        group.balanced(&["a", "b"], 10, SECOND * 5).await;
        members[first].names.send((1, 4..20)).unwrap();
        group.env().sleep(TTL * 2).await;
        members[1 - first].names.send((1, 4..20)).unwrap();
        group.env().sleep(SECOND * 6).await;
        group.balanced(&["a", "b"], 16, SECOND * 6).await;
        let held: BTreeSet<String> = group.ledger.lock().held.keys().cloned().collect();
        assert_eq!(held, (4..20).map(|name| name.to_string()).collect());
    }
}

#[tokio::test(start_paused = true)]
async fn group_at_rest_lists_no_shards_and_can_renew_once_for_each_process() {
    for (renews_once, writes_in_a_ttl) in [(false, 590..=620), (true, 6..=40)] {
        let group = Group { renews_once, ..Group::new() };
        let members = [group.join("a", 200).await, group.join("b", 200).await];
        group.balanced(&["a", "b"], 200, SECOND * 5).await;
        let writes = Arc::new(AtomicUsize::new(0));
        let listings = Arc::new(AtomicUsize::new(0));
        for member in &members {
            let writes = writes.clone();
            let listings = listings.clone();
            member.link.choose(move |call| {
                match call.verb {
                    BucketVerb::Put => drop(writes.fetch_add(1, Ordering::Relaxed)),
                    _ if call.about.contains("seat") => drop(listings.fetch_add(1, Ordering::Relaxed)),
                    _ => {}
                }
                Fault::None
            });
        }
        group.env().sleep(TTL * 30).await;
        assert_eq!(listings.load(Ordering::Relaxed), 0);
        assert!(writes_in_a_ttl.contains(&(writes.load(Ordering::Relaxed) / 30)), "{writes:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn join_lists_no_shards_although_releases_end_one_by_one() {
    let group = Group::new();
    let members = [group.join("a", 30).await, group.join("b", 30).await];
    group.balanced(&["a", "b"], 30, SECOND * 5).await;
    let listings = Arc::new(AtomicUsize::new(0));
    for member in &members {
        let listings = listings.clone();
        let mut delays = (1..=5).map(|fifths| SECOND / 5 * fifths).cycle();
        member.link.choose(move |call| {
            listings.fetch_add(usize::from(call.about.contains("seat.>")), Ordering::Relaxed);
            if call.verb == BucketVerb::Put { Fault::Delay(delays.next().unwrap()) } else { Fault::None }
        });
    }
    let _newcomer = group.join("c", 30).await;
    assert_eq!(group.balanced(&["a", "b", "c"], 30, SECOND * 6).await, ["c"; 10]);
    assert_eq!(listings.load(Ordering::Relaxed), 0);
}

#[tokio::test(start_paused = true)]
async fn groups_and_the_fleet_do_not_meet() {
    let processes = Processes::new();
    let mut orders = join_alone(&processes, "a", "orders", 1).await;
    let mut devices = join_alone(&processes, "b", "devices", 1).await;
    let held = [orders.next().await, devices.next().await];
    assert_eq!(held.each_ref().map(|shard| (shard.name(), shard.is_held())), [("0", true); 2]);
    let node = processes.open("n").await;
    assert_eq!([node.list("seat").await.unwrap(), node.list("node").await.unwrap()], [[], []]);
}

#[tokio::test(start_paused = true)]
async fn shard_dropped_without_a_recall_returns_with_a_higher_token() {
    let processes = Processes::new();
    let mut shards = join_alone(&processes, "a", "orders", 1).await;
    let token = shards.next().await.token();
    let dropped = processes.env.now();
    assert!(shards.next().await.token() > token);
    assert!((SECOND..SECOND * 2).contains(&processes.env.now().since(dropped)));
}

#[tokio::test(start_paused = true)]
async fn second_process_with_the_same_name_waits_for_the_first() {
    let processes = Processes::new();
    let env = &processes.env;
    let mut first = join_alone(&processes, "a", "orders", 2).await;
    let held = [first.next().await, first.next().await];
    let mut second = join_alone(&processes, "a", "orders", 2).await;
    assert!(env.within(env.now() + TTL * 2, second.next()).await.is_err());
    assert!(held.iter().all(|shard| !shard.is_recalled()));
    let last_token = held.iter().map(Shard::token).max().unwrap();
    drop(held);
    first.leave().await;
    assert!(env.within(env.now() + SECOND * 5, second.next()).await.unwrap().token() > last_token);
}

#[tokio::test(start_paused = true)]
async fn invalid_group_names_ttl_and_version_are_refused() {
    let processes = Processes::new();
    let node = processes.open("a").await;
    assert!(matches!(node.shards("", 0..1).await, Err(Error::BadArgument(_))));
    assert!(matches!(node.shards("orders", [""]).await, Err(Error::BadArgument(_))));
    assert!(matches!(node.shards("orders", 0..1).ttl(Duration::ZERO).await, Err(Error::BadArgument(_))));
    assert!(matches!(node.shards("orders", 0..1).ttl(DUTY_TTL_MAX + SECOND).await, Err(Error::BadArgument(_))));
    let shards = node.shards("orders", 0..1).version(2).await.unwrap();
    shards.set_names(2, 0..1).unwrap();
    for version in [1, 2] {
        assert!(matches!(shards.set_names(version, 0..2), Err(Error::BadArgument(_))));
    }
}

#[tokio::test(start_paused = true)]
async fn worker_that_runs_first_after_a_freeze_sees_its_shard_as_lost() {
    let processes = Processes::new();
    let mut shards = join_alone(&processes, "a", "orders", 1).await;
    let shard = shards.next().await;
    // One poll moves the clock, and no other task runs before the checks.
    assert_eq!(tokio::time::advance(TTL * 2).now_or_never(), None);
    assert!(shard.is_recalled());
    assert_eq!(shard.recalled().now_or_never(), Some(()));
    assert_eq!(shard.lost().now_or_never(), Some(()));
}

#[tokio::test(start_paused = true)]
async fn election_does_not_prolong_the_shards_of_a_dead_process() {
    for renews_once in [false, true] {
        let group = Group { renews_once, ..Group::new() };
        let members = [group.join("a", 10).await, group.join("b", 10).await];
        group.balanced(&["a", "b"], 10, SECOND * 5).await;
        members[0].link.choose(|_| Fault::DropRequest);
        group.env().sleep(TTL / 2).await;
        group.processes.memory.elect(SignedDuration::ZERO);
        group.balanced(&["b"], 10, TTL / 2 + SECOND * 10).await;
    }
}

#[tokio::test(start_paused = true)]
async fn deploy_changes_the_ttl_and_the_binding_of_a_group() {
    let mut group = Group::new();
    let old = group.join("a", 10).await;
    group.balanced(&["a"], 10, SECOND * 5).await;
    (group.ttl, group.renews_once) = (TTL / 6, true);
    let new = group.join("b", 10).await;
    group.balanced(&["a", "b"], 10, SECOND * 10).await;
    new.link.choose(|_| Fault::DropRequest);
    group.balanced(&["a"], 10, TTL / 6 + SECOND * 6).await;
    old.leave().await;
}

#[tokio::test(start_paused = true)]
async fn shards_return_to_their_named_processes_after_all_have_stopped() {
    let group = Group::new();
    let holders = || {
        let ledger = group.ledger.lock();
        Vec::from_iter(ledger.held.iter().map(|(shard, (member, _))| (shard.clone(), *member)))
    };
    let first = group.join("c", 30).await;
    group.balanced(&["c"], 30, SECOND * 5).await;
    let members = [first, group.join("b", 30).await, group.join("a", 30).await];
    group.balanced(&["a", "b", "c"], 30, SECOND * 10).await;
    let before = holders();
    members.iter().for_each(|member| member.link.choose(|_| Fault::DropRequest));
    group.env().sleep(TTL * 2).await;
    let _again = [group.join("a", 30).await, group.join("b", 30).await, group.join("c", 30).await];
    group.balanced(&["a", "b", "c"], 30, SECOND * 10).await;
    assert_eq!(holders(), before);
}

/// The keys that a slot's bucket has.
async fn keys_of(node: &Node, slot: &Slot) -> Vec<String> {
    let (_, bucket) = node.buckets().opened().into_iter().find(|(opened, _)| *opened == slot).unwrap();
    bucket.index(&KeyFilter::every(), bucket.deadline()).await.unwrap().names().map(str::to_owned).collect()
}

#[tokio::test(start_paused = true)]
async fn departed_members_leave_the_index_that_each_sweep_reads() {
    let group = Group::new();
    let _stays = group.join("a", 4).await;
    group.balanced(&["a"], 4, SECOND * 5).await;
    let node = group.processes.open("n").await;
    let mut most = 0;
    for number in 0..500 {
        let job = join_alone(&group.processes, &format!("job{number}"), "orders", 4).await;
        group.env().sleep(SECOND / 2).await;
        job.leave().await;
        most = keys_of(&node, &DUTIES).await.iter().filter(|key| key.contains(".node.")).count().max(most);
    }
    assert!(most <= 10, "{most} presences");
    group.balanced(&["a"], 4, TTL).await;
}

#[tokio::test(start_paused = true)]
async fn groups_of_short_jobs_leave_nothing_behind() {
    let processes = Processes::new();
    let node = processes.open("a").await;
    for number in 0..20 {
        let mut shards = node.shards(&format!("job{number}"), 0..2).await.unwrap();
        let shard = shards.next().await;
        processes.env.sleep(SECOND * 10).await;
        drop(shard);
        shards.leave().await;
    }
    assert!(keys_of(&node, &DUTIES).await.len() >= 40);
    processes.env.sleep(DUTY_TTL_MAX).await;
    assert_eq!(keys_of(&node, &DUTIES).await, [""; 0]);
    assert_eq!(keys_of(&node, &EPOCHS).await, ["duties", "leases"]);
}
