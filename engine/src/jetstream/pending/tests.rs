use std::collections::{HashMap, HashSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::task::Wake;

use proptest::prelude::*;

use super::*;

fn poll_once<T>(requests: &mut PendingRequests<T>, key: RequestKey) -> Poll<RequestEvent<T>> {
    requests.poll(key, &mut Context::from_waker(Waker::noop()))
}

fn tick<T>(requests: &mut PendingRequests<T>, now: WheelTick) -> usize {
    let mut wake = Vec::new();
    requests.advance(now, &mut wake);
    wake.len()
}

#[test]
fn a_reply_reaches_its_waiter_and_a_late_one_nobody() {
    let mut requests = PendingRequests::with_capacity(4);
    let first = requests.insert(10, NEVER, ReplyCapacity::Answer);
    requests.remove(first);
    let second = requests.insert(10, NEVER, ReplyCapacity::Answer);
    assert_eq!(first.slot, second.slot);
    assert!(matches!(requests.deliver(first, "late", true), ReplyRouting::Late));
    assert!(matches!(requests.deliver(second, "good", true), ReplyRouting::Taken(_)));
    assert_eq!(poll_once(&mut requests, second), Poll::Ready(RequestEvent::Reply("good")));
    assert_eq!(poll_once(&mut requests, second), Poll::Pending);
    assert!(matches!(requests.deliver(RequestKey { slot: 9, generation: 0 }, "nobody", true), ReplyRouting::Late));
}

#[test]
fn whoever_looks_later_is_woken_for_what_came_before_and_what_comes_after() {
    struct Woken(AtomicUsize);
    impl Wake for Woken {
        fn wake(self: Arc<Self>) {
            self.0.fetch_add(1, Ordering::Relaxed);
        }
    }
    let woken = Arc::new(Woken(AtomicUsize::new(0)));
    let waker = Waker::from(woken.clone());
    let mut requests = PendingRequests::with_capacity(2);
    let early = requests.insert(10, NEVER, ReplyCapacity::Answer);
    let late = requests.insert(10, NEVER, ReplyCapacity::Answer);
    requests.deliver(early, "early", true);
    requests.wake_for(early, &waker);
    assert_eq!(woken.0.load(Ordering::Relaxed), 1, "it is there already");
    assert_eq!(poll_once(&mut requests, early), Poll::Ready(RequestEvent::Reply("early")), "and still is");
    requests.wake_for(late, &waker);
    assert_eq!(woken.0.load(Ordering::Relaxed), 1);
    let ReplyRouting::Taken(Some(waker)) = requests.deliver(late, "late", true) else { panic!("it waits") };
    waker.wake();
    assert_eq!(woken.0.load(Ordering::Relaxed), 2);
    assert_eq!(poll_once(&mut requests, late), Poll::Ready(RequestEvent::Reply("late")));
}

#[test]
fn every_reply_to_one_question_is_seen_until_the_end() {
    let mut requests = PendingRequests::with_capacity(1);
    let key = requests.insert(10, NEVER, ReplyCapacity::Answer);
    for n in 0..UNREAD_REPLIES_MAX + 2 {
        let taken = matches!(requests.deliver(key, n, true), ReplyRouting::Taken(_));
        assert_eq!(taken, n < UNREAD_REPLIES_MAX);
    }
    tick(&mut requests, 10);
    for n in 0..UNREAD_REPLIES_MAX {
        assert_eq!(poll_once(&mut requests, key), Poll::Ready(RequestEvent::Reply(n)));
    }
    assert_eq!(poll_once(&mut requests, key), Poll::Ready(RequestEvent::Expired));
}

#[test]
fn a_batch_finds_room_for_all_of_it_and_leaves_none_behind() {
    let mut requests = PendingRequests::with_capacity(1);
    let key = requests.insert(10, NEVER, ReplyCapacity::Batch);
    for n in 0..MOST_RECORDS + 2 {
        let taken = matches!(requests.deliver(key, n, true), ReplyRouting::Taken(_));
        assert_eq!(taken, n <= MOST_RECORDS, "{n}");
    }
    for n in 0..=MOST_RECORDS {
        assert_eq!(poll_once(&mut requests, key), Poll::Ready(RequestEvent::Reply(n)));
    }
    assert_eq!(poll_once(&mut requests, key), Poll::Pending);
    requests.deliver(key, 0, true);
    requests.remove(key);
    assert_eq!(requests.slots[0].replies.capacity(), 0);
    // The next request in this slot keeps only a few replies again.
    let next = requests.insert(10, NEVER, ReplyCapacity::Answer);
    let taken = (0..MOST_RECORDS).filter(|n| matches!(requests.deliver(next, *n, true), ReplyRouting::Taken(_)));
    assert_eq!((next.slot, taken.count()), (key.slot, UNREAD_REPLIES_MAX));
}

#[test]
fn a_batch_wakes_at_its_end_and_when_its_time_comes() {
    let mut requests = PendingRequests::with_capacity(2);
    let batch = requests.insert(50, 20, ReplyCapacity::Batch);
    let answer = requests.insert(50, 20, ReplyCapacity::Answer);
    assert_eq!((poll_once(&mut requests, batch), poll_once(&mut requests, answer)), (Poll::Pending, Poll::Pending));
    assert!(matches!(requests.deliver(batch, 1, false), ReplyRouting::Taken(None)));
    assert!(matches!(requests.deliver(answer, 1, false), ReplyRouting::Taken(Some(_))));
    assert_eq!(tick(&mut requests, 20), 1, "the batch's; the other was woken already");
    assert_eq!(poll_once(&mut requests, batch), Poll::Ready(RequestEvent::Reply(1)));
    assert_eq!(poll_once(&mut requests, batch), Poll::Ready(RequestEvent::Resend));
    assert_eq!(poll_once(&mut requests, batch), Poll::Pending);
    assert!(matches!(requests.deliver(batch, 2, false), ReplyRouting::Taken(None)));
    assert!(matches!(requests.deliver(batch, 3, true), ReplyRouting::Taken(Some(_))));
    for n in [2, 3] {
        assert_eq!(poll_once(&mut requests, batch), Poll::Ready(RequestEvent::Reply(n)));
    }
}

#[test]
fn a_waiter_asks_again_until_its_deadline() {
    let mut requests = PendingRequests::<()>::with_capacity(1);
    let key = requests.insert(50, 20, ReplyCapacity::Answer);
    assert_eq!(requests.next_due(), Some(20));
    assert_eq!(poll_once(&mut requests, key), Poll::Pending);
    tick(&mut requests, 19);
    assert_eq!(poll_once(&mut requests, key), Poll::Pending);
    assert_eq!(tick(&mut requests, 20), 1);
    assert_eq!(poll_once(&mut requests, key), Poll::Ready(RequestEvent::Resend));
    assert_eq!(poll_once(&mut requests, key), Poll::Pending);
    requests.resend_at(key, 40);
    assert_eq!(requests.next_due(), Some(40));
    tick(&mut requests, 60);
    assert_eq!(poll_once(&mut requests, key), Poll::Ready(RequestEvent::Expired));
}

#[test]
fn a_shortened_deadline_is_kept_and_a_lengthened_one_is_not() {
    let mut requests = PendingRequests::<()>::with_capacity(1);
    let key = requests.insert(1000, 20, ReplyCapacity::Answer);
    requests.end_by(key, 30);
    requests.end_by(key, 500);
    assert_eq!(tick(&mut requests, 29), 0);
    assert_eq!(poll_once(&mut requests, key), Poll::Pending);
    tick(&mut requests, 30);
    assert_eq!(poll_once(&mut requests, key), Poll::Ready(RequestEvent::Expired));
}

#[test]
fn a_deadline_laps_away_is_kept_to_the_tick() {
    for deadline in [1, 511, 512, 513, 1024, 5000] {
        let mut requests = PendingRequests::<()>::with_capacity(1);
        let key = requests.insert(deadline, NEVER, ReplyCapacity::Answer);
        let mut now = 0;
        while let Some(next) = requests.next_due() {
            assert!(next > now && next <= deadline, "{deadline}");
            now = next;
            tick(&mut requests, now);
        }
        assert_eq!(now, deadline);
        assert_eq!(poll_once(&mut requests, key), Poll::Ready(RequestEvent::Expired));
    }
}

#[test]
fn a_jump_over_many_laps_expires_everything_due() {
    let mut requests = PendingRequests::<()>::with_capacity(2000);
    let keys: Vec<RequestKey> =
        (1..2000).map(|deadline| requests.insert(deadline, NEVER, ReplyCapacity::Answer)).collect();
    tick(&mut requests, 1500);
    for (key, deadline) in keys.into_iter().zip(1..) {
        let expired = poll_once(&mut requests, key) == Poll::Ready(RequestEvent::Expired);
        assert_eq!(expired, deadline <= 1500, "{deadline}");
    }
}

#[test]
fn a_lost_connection_ends_everybody_at_once() {
    let mut requests = PendingRequests::with_capacity(3);
    let keys: Vec<RequestKey> = (0..3).map(|_| requests.insert(10, 5, ReplyCapacity::Answer)).collect();
    for key in &keys {
        assert_eq!(poll_once(&mut requests, *key), Poll::Pending);
    }
    requests.deliver(keys[1], 7, true);
    let mut wake = Vec::new();
    requests.fail_all(&mut wake);
    assert_eq!(wake.len(), 2);
    assert_eq!(poll_once(&mut requests, keys[0]), Poll::Ready(RequestEvent::Failed));
    assert_eq!(poll_once(&mut requests, keys[1]), Poll::Ready(RequestEvent::Reply(7)));
    assert_eq!(poll_once(&mut requests, keys[1]), Poll::Ready(RequestEvent::Failed));
    assert_eq!(requests.next_due(), None);
    let later = requests.insert(20, NEVER, ReplyCapacity::Answer);
    assert_eq!(poll_once(&mut requests, later), Poll::Pending);
}

/// 100,000 requests without a reply, 1,000 at a time, do not grow the memory.
#[test]
fn timed_out_requests_leave_nothing_behind() {
    let mut requests = PendingRequests::<u64>::with_capacity(1000);
    let room = requests.slots.capacity();
    let mut now = 0;
    for _ in 0..100 {
        let keys: Vec<RequestKey> =
            (0..1000).map(|n| requests.insert(now + 1 + n % 700, now + 1 + n % 50, ReplyCapacity::Answer)).collect();
        now += 700;
        tick(&mut requests, now);
        for key in keys {
            assert_eq!(poll_once(&mut requests, key), Poll::Ready(RequestEvent::Expired));
            requests.remove(key);
        }
    }
    assert_eq!((requests.len(), requests.slots.capacity(), requests.slots.len()), (0, room, 1000));
    assert!(requests.occupied.iter().all(|word| *word == 0) && requests.heads.iter().all(|head| *head == NONE));
    assert!(requests.slots.iter().all(|entry| entry.replies.capacity() == 0 && entry.waker.is_none()));
    assert_eq!(requests.next_due(), None);
}

#[test]
fn the_task_that_looked_last_is_the_one_woken() {
    struct Count(AtomicUsize);
    impl Wake for Count {
        fn wake(self: Arc<Self>) {
            self.0.fetch_add(1, Ordering::Relaxed);
        }
    }
    let first = Arc::new(Count(AtomicUsize::new(0)));
    let second = Arc::new(Count(AtomicUsize::new(0)));
    let mut requests = PendingRequests::with_capacity(1);
    let key = requests.insert(10, NEVER, ReplyCapacity::Answer);
    for count in [&first, &second] {
        let waker = Waker::from(count.clone());
        assert_eq!(requests.poll(key, &mut Context::from_waker(&waker)), Poll::Pending);
    }
    match requests.deliver(key, 1, true) {
        ReplyRouting::Taken(Some(waker)) => waker.wake(),
        other => panic!("{other:?}"),
    }
    assert_eq!((first.0.load(Ordering::Relaxed), second.0.load(Ordering::Relaxed)), (0, 1));
}

#[derive(Clone, Debug)]
enum Step {
    Insert { lasts: WheelTick, resend: WheelTick, room: ReplyCapacity },
    Deliver(usize),
    Remove(usize),
    Look(usize),
    Resend(usize, WheelTick),
    EndBy(usize, WheelTick),
    Advance(WheelTick),
    Fail,
}

fn step() -> impl Strategy<Value = Step> {
    let any = 0usize..64;
    let room = prop_oneof![3 => Just(ReplyCapacity::Answer), 1 => Just(ReplyCapacity::Batch)];
    prop_oneof![
        4 => (0u64..1500, prop_oneof![Just(NEVER), 0u64..300], room)
            .prop_map(|(lasts, resend, room)| Step::Insert { lasts, resend, room }),
        4 => any.clone().prop_map(Step::Deliver),
        3 => any.clone().prop_map(Step::Remove),
        3 => any.clone().prop_map(Step::Look),
        1 => (any.clone(), 0u64..300).prop_map(|(n, t)| Step::Resend(n, t)),
        1 => (any, 0u64..300).prop_map(|(n, t)| Step::EndBy(n, t)),
        2 => (1u64..600).prop_map(Step::Advance),
        1 => Just(Step::Fail),
    ]
}

proptest! {
    /// Compares the slab with a plain model. Each reply reaches only its own key, timers fire on time, keys are unique, and
    /// nothing is left at the end.
    #[test]
    fn any_interleaving_keeps_every_waiter_to_itself(steps in proptest::collection::vec(step(), 1..300)) {
        struct Model { deadline: WheelTick, room: ReplyCapacity, sent: VecDeque<u64>, failed: bool }
        let mut requests = PendingRequests::with_capacity(8);
        let mut issued = Vec::new();
        let mut seen = HashSet::new();
        let mut model: HashMap<RequestKey, Model> = HashMap::new();
        let mut now = 0;
        let mut serial = 0;
        for step in steps {
            let pick = |n: usize| issued.get(n % issued.len().max(1)).copied();
            match step {
                Step::Insert { lasts, resend, room } => {
                    let key = requests.insert(now + lasts, now.saturating_add(resend), room);
                    prop_assert!(seen.insert(key), "a key was given twice");
                    issued.push(key);
                    model.insert(key, Model { deadline: now + lasts, room, sent: VecDeque::new(), failed: false });
                }
                Step::Deliver(n) => if let Some(key) = pick(n) {
                    serial += 1;
                    let taken = matches!(requests.deliver(key, serial, true), ReplyRouting::Taken(_));
                    match model.get_mut(&key) {
                        Some(m) if m.sent.len() < m.room.replies() => { prop_assert!(taken); m.sent.push_back(serial); }
                        _ => prop_assert!(!taken),
                    }
                },
                Step::Remove(n) => if let Some(key) = pick(n) {
                    requests.remove(key);
                    model.remove(&key);
                },
                Step::Look(n) => if let Some(key) = pick(n) && let Some(m) = model.get_mut(&key) {
                    match poll_once(&mut requests, key) {
                        Poll::Ready(RequestEvent::Reply(got)) => prop_assert_eq!(Some(got), m.sent.pop_front()),
                        Poll::Ready(RequestEvent::Failed) => prop_assert!(m.failed && m.sent.is_empty()),
                        Poll::Ready(RequestEvent::Expired) => prop_assert!(m.deadline <= now && m.sent.is_empty()),
                        Poll::Ready(RequestEvent::Resend) => prop_assert!(m.sent.is_empty() && !m.failed),
                        // A request that is already due ends at the next tick.
                        Poll::Pending => prop_assert!(m.sent.is_empty() && !m.failed && m.deadline + 1 > now),
                    }
                },
                Step::Resend(n, t) => if let Some(key) = pick(n) { requests.resend_at(key, now + t); },
                Step::EndBy(n, t) => if let Some(key) = pick(n) {
                    requests.end_by(key, now + t);
                    if let Some(m) = model.get_mut(&key) { m.deadline = m.deadline.min(now + t); }
                },
                Step::Advance(by) => { now += by; tick(&mut requests, now); }
                Step::Fail => {
                    requests.fail_all(&mut Vec::new());
                    model.values_mut().for_each(|m| m.failed = true);
                }
            }
            prop_assert_eq!(requests.len(), model.len());
        }
        for key in issued {
            requests.remove(key);
        }
        prop_assert_eq!(requests.len(), 0);
        prop_assert_eq!(requests.next_due(), None);
        prop_assert!(requests.heads.iter().all(|head| *head == NONE));
        let mut free = 0;
        let mut slot = requests.free;
        while slot != NONE { free += 1; slot = requests.slots[slot as usize].next; }
        prop_assert_eq!(free, requests.slots.len());
    }
}
