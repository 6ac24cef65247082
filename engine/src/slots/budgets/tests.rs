//! Random fault histories with a clock that leaps, and the log events of budgets.

use std::sync::atomic::{AtomicU32, Ordering::Relaxed};
use std::time::Duration;

use coordproto::answer::Landing;
use coordproto::batch::BATCH_RETENTION_SECS;
use coordproto::record::budget::CountedBatches;
use coordproto::slot::RetentionSettings;
use coordproto::window::Zone;
use futures_util::future::{join, join_all};

use super::record::decode_record;
use super::*;
use crate::env::Env;
use crate::logged::CapturedLog;
use crate::store::Bucket;
use crate::store::faulty::{BucketVerb, Fault, FaultRates, FaultyStore};
use crate::store::memory::MemoryStore;

const NOON: &str = "2026-09-23T12:00:00Z";

fn settings() -> BucketSettings {
    BucketSettings { prefix: "b".to_owned(), replicas: 1, retention: RetentionSettings::default() }
}

fn windows() -> Windows {
    Windows::at(NOON.parse().unwrap(), &Zone::parse("timezone", "UTC").unwrap()).unwrap()
}

async fn charge<S: Store>(budgets: &Budgets<S>, seat: &str, tokens: u64) -> Result<ChargeOutcome, ChargeError> {
    budgets.charge(seat, tokens, &windows(), &Caps::default(), NOON.parse().unwrap()).await
}

/// Several nodes charge one seat through every kind of fault. Each charge is one digit in base 4 of the sum, so the sum
/// shows how often each was counted. Some callers drop their future. The first `combined` nodes count for each other.
async fn history(seed: u64, combined: usize) {
    let env = Env::seeded(seed);
    let memory = MemoryStore::new(env.clone());
    let level = |most| env.below(most);
    let odds = FaultRates {
        drop_request: level(250),
        drop_reply: level(250),
        late: level(250),
        delay: level(250),
        stale: level(100),
        wait: Duration::from_millis(1 + level(60)),
    };
    let store = FaultyStore::seeded(memory.clone(), env.clone(), odds);
    let mut nodes = Vec::new();
    for i in 0..3 {
        let node = if i < combined {
            Budgets::open(&store, &settings()).await
        } else {
            Budgets::open_uncombined(&store, &settings()).await
        };
        nodes.push(node.unwrap());
    }
    let results = join_all((0..30).map(|i| {
        let node = &nodes[i % 3];
        let env = &env;
        let begin = env.jitter(Duration::from_millis(80));
        let patience = env.jitter(Duration::from_millis(400));
        async move {
            env.sleep(begin).await;
            env.within(env.now() + patience, charge(node, "a", 1 << (2 * i))).await.ok()
        }
    }))
    .await;
    // Detached work ends by itself.
    env.sleep(Duration::from_secs(60)).await;
    assert_eq!(store.late_writes(), 0);
    let direct = Budgets::open(&memory, &settings()).await.unwrap();
    let used = direct.used("a", &windows()).await.unwrap();
    for (i, result) in results.iter().enumerate() {
        let times = |usage: &Usage| (usage.month.spent >> (2 * i)) & 3;
        let (org, seat) = (times(&used.org), times(&used.seat));
        let holds = match result {
            Some(Ok(_)) => (org, seat) == (1, 1),
            Some(Err(ChargeError::Unknown(unknown))) if unknown.landing == Landing::Settled => (org, seat) == (0, 0),
            Some(Err(ChargeError::Unknown(_))) => org <= 1 && seat == 0,
            Some(Err(ChargeError::SeatUncounted { unknown, .. })) if unknown.landing == Landing::Settled => {
                (org, seat) == (1, 0)
            }
            Some(Err(ChargeError::SeatUncounted { .. })) => org == 1 && seat <= 1,
            Some(Err(ChargeError::BadArgument(_))) => false,
            // The caller dropped the future, so the result is not known.
            None => org <= 1 && seat <= org,
        };
        assert!(holds, "seed {seed}, charge {i}: counted {org} and {seat} times: {result:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn no_history_counts_a_charge_twice_or_loses_one() {
    for seed in 0..300 {
        history(seed, seed as usize % 4).await;
    }
}

#[tokio::test(start_paused = true)]
async fn caller_that_leaves_is_charged_on_both_scopes_or_on_neither() {
    let env = Env::seeded(1);
    let memory = MemoryStore::new(env.clone());
    let slow = FaultyStore::new(memory.clone(), env.clone(), |_| Fault::Delay(Duration::from_millis(10)));
    let budgets = Budgets::open(&slow, &settings()).await.unwrap();
    // Each request takes 10 ms. Another charge may hold the company's record.
    for (gone_after, waits, counted) in [(5, true, 0), (5, false, 1), (15, false, 1), (25, false, 1)] {
        let seat = format!("s{gone_after}{waits}");
        let before = budgets.used(&seat, &windows()).await.unwrap().org.day.spent + u64::from(waits);
        let other = async { if waits { charge(&budgets, "other", 1).await.map(drop) } else { Ok(()) } };
        let own = async {
            env.sleep(Duration::from_millis(1)).await;
            charge(&budgets, &seat, 1).await
        };
        let until = env.now() + Duration::from_millis(gone_after);
        let (other, left) = join(other, env.within(until, own)).await;
        assert!(other.is_ok() && left.is_err());
        env.sleep(Duration::from_secs(1)).await;
        let used = budgets.used(&seat, &windows()).await.unwrap();
        assert_eq!((used.org.day.spent - before, used.seat.day.spent), (counted, counted), "after {gone_after} ms");
    }
    assert!(budgets.queue().await.unwrap().is_idle(), "nothing is kept of a record that nobody charges");
}

#[tokio::test(start_paused = true)]
async fn a_missing_share_is_logged_also_where_nobody_waits_for_it() {
    let (log, _logged) = CapturedLog::begin();
    let env = Env::seeded(1);
    let memory = MemoryStore::new(env.clone());
    let seat_of = |about: &str| about.starts_with("seat");
    let store = FaultyStore::new(memory, env.clone(), move |call| match call.verb {
        BucketVerb::Put if seat_of(call.about) => Fault::DropRequest,
        _ => Fault::Delay(Duration::from_millis(10)),
    });
    let budgets = Budgets::open(&store, &settings()).await.unwrap();
    let until = env.now() + Duration::from_millis(25);
    assert!(env.within(until, charge(&budgets, "alpha", 7)).await.is_err(), "the caller has gone away");
    env.sleep(Duration::from_secs(60)).await;
    let used = budgets.used("alpha", &windows()).await.unwrap();
    assert_eq!((used.org.day.spent, used.seat.day.spent), (7, 0));
    let lines = log.take("coord_kv_budget_spend_uncounted");
    let [line] = &lines[..] else { panic!("{lines:?}") };
    for part in ["ERROR", "scope=seat:alpha", "tokens=7", "may still land"] {
        assert!(line.contains(part), "{part}: {line}");
    }
}

/// The nodes that the company's record names.
async fn names<S: Store>(budgets: &Budgets<S>) -> CountedBatches {
    let found = budgets.slot.opened().unwrap().get(&BudgetScope::Org.key().unwrap()).await.unwrap().unwrap();
    decode_record(found.value.as_ref()).unwrap().unwrap().batches
}

async fn pass(env: &Env, time: Duration) {
    env.sleep(time).await;
    env.set_forward(time);
}

/// The record forgets the batches of nodes after a while. A node that writes its own charges needs none of them.
#[tokio::test(start_paused = true)]
async fn charge_after_the_record_forgot_other_nodes_is_answered() {
    let env = Env::seeded(1);
    let slow = FaultyStore::new(MemoryStore::new(env.clone()), env.clone(), |_| Fault::Delay(Duration::from_millis(3)));
    let open = async || Budgets::open(&slow, &settings()).await.unwrap();
    let mut nodes = join_all((0..4).map(|_| open())).await;
    for _ in 0..20 {
        for charged in join_all(nodes.iter().map(|node| charge(node, "a", 1))).await {
            assert_eq!(charged.unwrap().gate, ChargeDecision::Admitted);
        }
    }
    assert!(!names(&nodes[0]).await.last.is_empty(), "one node counts for the others");
    pass(&env, Duration::from_secs(BATCH_RETENTION_SECS as u64 + 1)).await;
    nodes.push(open().await);
    for _ in 0..10 {
        for node in &nodes {
            assert_eq!(charge(node, "a", 1).await.unwrap().gate, ChargeDecision::Admitted);
        }
        pass(&env, Duration::from_secs(20)).await;
    }
    assert_eq!(nodes[0].used("a", &windows()).await.unwrap().org.day.spent, 80 + 50);
}

#[tokio::test(start_paused = true)]
async fn node_whose_clock_jumps_ahead_forgets_no_batch() {
    let env = Env::seeded(1);
    let slow = FaultyStore::new(MemoryStore::new(env.clone()), env.clone(), |_| Fault::Delay(Duration::from_millis(3)));
    let nodes = join_all((0..4).map(async |_| Budgets::open(&slow, &settings()).await.unwrap())).await;
    for _ in 0..20 {
        join_all(nodes.iter().map(|node| charge(node, "a", 1))).await;
    }
    // The store's clock does not follow.
    env.set_forward(Duration::from_secs(365 * 86_400));
    let writer = nodes.iter().find(|node| node.writes_for_others()).unwrap();
    for _ in 0..3 {
        assert_eq!(charge(writer, "a", 1).await.unwrap().gate, ChargeDecision::Admitted);
    }
    assert_eq!(names(writer).await.forgotten, 0);
}

#[tokio::test(start_paused = true)]
async fn charge_whose_reply_is_lost_over_midnight_counts_on_its_seat_too() {
    let env = Env::seeded(1);
    let memory = MemoryStore::new(env.clone());
    let open = async || {
        let store = FaultyStore::new(memory.clone(), env.clone(), |_| Fault::Delay(Duration::from_millis(3)));
        (Budgets::open(&store, &settings()).await.unwrap(), store)
    };
    let nodes = join_all((0..4).map(|_| open())).await;
    for _ in 0..20 {
        join_all(nodes.iter().map(|(node, _)| charge(node, "a", 1))).await;
    }
    let (writer, _) = nodes.iter().find(|(node, _)| node.writes_for_others()).unwrap();
    let (sender, link) = nodes.iter().find(|(node, _)| !node.writes_for_others()).unwrap();
    link.choose(|call| if call.verb == BucketVerb::Ask { Fault::DropReply } else { Fault::None });
    let next_day = async {
        env.sleep(Duration::from_millis(60)).await;
        let now = "2026-09-24T00:00:01Z".parse().unwrap();
        let windows = Windows::at(now, &Zone::parse("timezone", "UTC").unwrap()).unwrap();
        assert_eq!(
            writer.charge("a", 1, &windows, &Caps::default(), now).await.unwrap().gate,
            ChargeDecision::Admitted
        );
    };
    let (charged, ()) = join(charge(sender, "b", 7), next_day).await;
    assert!(matches!(charged, Err(ChargeError::Unknown(_))), "{charged:?}");
    let used = writer.used("b", &windows()).await.unwrap();
    assert_eq!((used.org.month.spent, used.seat.month.spent), (80 + 7 + 1, 7));
}

/// One node counts for all and freezes, while an older build writes the same record all the time.
#[tokio::test(start_paused = true)]
async fn frozen_node_that_counts_is_replaced_beside_a_busy_writer() {
    let env = Env::seeded(3);
    let memory = MemoryStore::new(env.clone());
    let open = async || {
        let store = FaultyStore::new(memory.clone(), env.clone(), |_| Fault::Delay(Duration::from_millis(3)));
        (Budgets::open(&store, &settings()).await.unwrap(), store)
    };
    let nodes = join_all((0..4).map(|_| open())).await;
    let busy = Budgets::open_uncombined(&memory, &settings()).await.unwrap();
    for _ in 0..20 {
        join_all(nodes.iter().map(|(node, _)| charge(node, "a", 1))).await;
    }
    let first = names(&busy).await.writer;
    let frozen = nodes.iter().position(|(node, _)| node.writes_for_others()).expect("one of them counts");
    nodes[frozen].1.choose(|_| Fault::Delay(Duration::from_secs(60)));
    let old_build = async {
        for _ in 0..100 {
            assert_eq!(charge(&busy, "old", 1).await.unwrap().gate, ChargeDecision::Admitted);
            env.sleep(Duration::from_millis(50)).await;
        }
    };
    let others = async {
        let until = env.now() + Duration::from_secs(5);
        let mut replaced = false;
        while env.now() < until {
            let rest = nodes.iter().enumerate().filter(|(at, _)| *at != frozen);
            for charged in join_all(rest.map(|(_, (node, _))| charge(node, "a", 1))).await {
                assert_eq!(charged.unwrap().gate, ChargeDecision::Admitted);
            }
            replaced |= ![0, first].contains(&names(&busy).await.writer);
        }
        replaced
    };
    assert!(join(old_build, others).await.1, "another node counts");
}

/// The charges before it in the queue wait for their own deadlines.
#[tokio::test(start_paused = true)]
async fn charge_without_a_store_is_unknown_after_one_deadline() {
    let env = Env::seeded(1);
    let silent = FaultyStore::new(MemoryStore::new(env.clone()), env.clone(), |_| Fault::None);
    let budgets = Budgets::open(&silent, &settings()).await.unwrap();
    silent.choose(|_| Fault::DropRequest);
    let began = env.now();
    let later = async |wait: u64| {
        env.sleep(Duration::from_secs(wait)).await;
        let charged = charge(&budgets, "a", 1).await;
        assert!(matches!(charged, Err(ChargeError::Unknown(_))), "{charged:?}");
        env.now().since(began) - Duration::from_secs(wait)
    };
    for waited in join_all([later(0), later(1), later(2)]).await {
        assert!(waited <= CHARGE_TIMEOUT + Duration::from_secs(1), "{waited:?}");
    }
}

/// Each write of the company's record answers many charges, whose seats are then written together.
#[tokio::test(start_paused = true)]
async fn company_record_collects_the_charges_of_many_nodes_for_15_ms() {
    let env = Env::seeded(1);
    let writes = Arc::new(AtomicU32::new(0));
    let counted = writes.clone();
    let company = BudgetScope::Org.key().unwrap();
    let store = FaultyStore::new(MemoryStore::new(env.clone()), env.clone(), move |call| {
        if call.verb == BucketVerb::Put && call.about == company.as_str() {
            counted.fetch_add(1, Relaxed);
        }
        Fault::Delay(Duration::from_millis(1))
    });
    let nodes = join_all((0..20).map(|_| async { Budgets::open(&store, &settings()).await.unwrap() })).await;
    let charges = async |time: Duration| {
        let until = env.now() + time;
        let node = async |(index, node): (usize, &Budgets<_>)| {
            while env.now() < until {
                assert_eq!(charge(node, &format!("s{index}"), 1).await.unwrap().gate, ChargeDecision::Admitted);
            }
        };
        join_all(nodes.iter().enumerate().map(node)).await;
    };
    charges(Duration::from_secs(1)).await;
    writes.store(0, Relaxed);
    charges(Duration::from_secs(1)).await;
    let writes = writes.load(Relaxed);
    assert!((45..=65).contains(&writes), "{writes} writes in a second");
}

#[tokio::test(start_paused = true)]
async fn settlement_above_its_reservation_counts_in_full_and_warns() {
    let now = NOON.parse().unwrap();
    let (log, _logged) = CapturedLog::begin();
    let budgets = Budgets::open(&MemoryStore::new(Env::seeded(1)), &settings()).await.unwrap();
    let terms = Terms::new(Some("ada"), 100, Caps::default());
    for tokens in [100, 101] {
        let held = budgets.reserve(&terms, &windows(), now).await.unwrap().unwrap();
        budgets.settle(held, tokens, &windows(), now).await.unwrap();
    }
    let meter = budgets.meter(None, &windows(), now).await.unwrap();
    assert_eq!((meter.day.spent, meter.day.reserved), (201, 0));
    let warned = log.take("reservation_exceeded");
    assert!(matches!(&warned[..], [line] if line.ends_with("scope=seat:ada tokens=101 reserved=100")), "{warned:?}");
}
