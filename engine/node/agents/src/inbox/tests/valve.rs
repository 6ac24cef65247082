//! The notification valve in a seat's loop: its windows, a store without an answer, and a changed cap.

use std::sync::atomic::{AtomicUsize, Ordering::SeqCst};

use engine::env::Instant;

use super::*;
use crate::inbox::announced::BYTES_MAX;

const MS: Duration = Duration::from_millis(1);

/// The seat `ada` with a cap, on a clock that begins with a window.
struct Capped {
    fleet: Fleet,
    waits: Waits,
    began: Instant,
    /// The millisecond at which each turn began, and the id of its delivery.
    wakes: Arc<Mutex<Vec<(u128, String)>>>,
}

impl Capped {
    async fn new(cap: u32) -> Capped {
        let fleet = Fleet::new().await;
        let (waits, began) = (Waits::new(fleet.env.clone()), fleet.env.now());
        let capped = Capped { fleet, waits, began, wakes: Arc::default() };
        capped.set(Some(cap));
        capped
    }

    fn set(&self, cap: Option<u32>) {
        let role = cap.map_or_else(|| json!({}), |cap| json!({"rate": {"second": cap}}));
        self.fleet.runtime.publish(company(&json!({"name": "acme", "roles": {"ada": role}})));
    }

    /// Sends deliveries that are too large to share a turn.
    async fn send(&self, count: usize) {
        for nth in 0..count {
            let large = Delivery { text: "x".repeat(BYTES_MAX / 2 + 1), ..delivery(&nth.to_string()) };
            assert_eq!(send(&self.fleet.fleet_store, "ada", None, &large).await, Ok(true));
        }
    }

    fn inboxes(&self, max_concurrent: usize) -> Inboxes {
        let (env, fleet_store, runtime) = (&self.fleet.env, &self.fleet.fleet_store, &self.fleet.runtime);
        let (env, began, waits) = (env.clone(), self.began, self.waits.clone());
        let mut inboxes =
            Inboxes::new(env.clone(), fleet_store.clone(), runtime.clone(), max_concurrent, waits, self.fleet.skips());
        Arc::get_mut(&mut inboxes.0).unwrap().clock = Box::new(move || Timestamp::UNIX_EPOCH + env.now().since(began));
        inboxes
    }

    fn hold(&self, token: u64) -> (Seat, Task<()>) {
        self.hold_in(self.inboxes(4), token, || Ok(""))
    }

    fn hold_in(&self, inboxes: Inboxes, token: u64, end: fn() -> Attempted) -> (Seat, Task<()>) {
        let (seat, env) = (Seat::new("ada", token, []), self.fleet.env.clone());
        let (held, wakes, began) = (seat.clone(), self.wakes.clone(), self.began);
        let run = move |deliveries: Vec<Delivery>| {
            wakes.lock().push((env.now().since(began).as_millis(), deliveries[0].id.clone()));
            std::future::ready(end())
        };
        (seat, spawn_seat(&self.fleet.env, inboxes, held, run))
    }

    async fn at(&self, millisecond: u32) {
        self.fleet.env.sleep_until(self.began + MS * millisecond).await;
    }

    /// The wakes of each second so far.
    fn counts(&self) -> Vec<usize> {
        let wakes = self.wakes.lock();
        let seconds = 0..wakes.last().map_or(0, |(at, _)| at / 1000 + 1);
        seconds.map(|second| wakes.iter().filter(|(at, _)| at / 1000 == second).count()).collect()
    }

    fn reason(&self) -> Option<Reason> {
        self.waits.of("ada").map(|wait| wait.reason)
    }

    /// Gives the valve's requests a fault, and counts all requests: the valve's, and the others.
    fn disturb(&self, mut fault: impl FnMut(BucketVerb) -> Fault + Send + 'static) -> Arc<[AtomicUsize; 2]> {
        let counts = Arc::<[AtomicUsize; 2]>::default();
        let counted = counts.clone();
        self.fleet.store.choose(move |call| {
            let is_valve = call.bucket.ends_with("rate");
            counted[usize::from(!is_valve)].fetch_add(1, SeqCst);
            if is_valve { fault(call.verb) } else { Fault::None }
        });
        counts
    }
}

#[tokio::test(start_paused = true)]
async fn capped_seat_gets_its_backlog_in_order_and_sends_nothing_while_it_waits() {
    let capped = Capped::new(5).await;
    capped.send(17).await;
    let (_held, requests) = (capped.hold(1), capped.disturb(|_| Fault::None));
    capped.at(1200).await;
    let sent = || requests.iter().map(|count| count.load(SeqCst)).sum::<usize>();
    assert_eq!((capped.fleet.failures("9").await, capped.reason()), (0, Some(Reason::Rate)));
    let (before, changes) = (sent(), capped.waits.changes());
    capped.at(1990).await;
    assert_eq!(sent(), before);
    capped.at(3900).await;
    assert!(!changes.has_changed().unwrap(), "it is one wait, until a window has room");
    capped.at(5000).await;
    // A new holder leaves one permit to the last turn of the earlier one.
    assert_eq!(capped.counts(), [4, 5, 5, 3]);
    let ids: Vec<String> = capped.wakes.lock().iter().map(|(_, id)| id.clone()).collect();
    assert_eq!(ids, Vec::from_iter((0..17).map(|nth| nth.to_string())));
    assert!(capped.fleet.is_empty().await && capped.reason().is_none());
}

#[tokio::test(start_paused = true)]
async fn seat_without_a_cap_asks_no_valve() {
    let capped = Capped::new(5).await;
    capped.set(None);
    capped.send(7).await;
    let (_held, requests) = (capped.hold(1), capped.disturb(|_| Fault::None));
    capped.at(900).await;
    assert_eq!((capped.counts(), requests[0].load(SeqCst)), (vec![7], 0));
}

#[tokio::test(start_paused = true)]
async fn waiting_seat_moves_at_once_and_its_next_holder_finds_the_count() {
    let capped = Capped::new(5).await;
    capped.send(14).await;
    let (seat, working) = capped.hold(1);
    capped.at(1300).await;
    let asked = capped.fleet.env.now();
    seat.end(End::Moved);
    working.join().await;
    assert_eq!((capped.fleet.env.now(), capped.reason()), (asked, None));
    let _next = capped.hold(2);
    capped.at(4000).await;
    assert_eq!(capped.counts(), [4, 5, 5]);
}

#[tokio::test(start_paused = true)]
async fn permit_that_arrives_in_the_next_window_counts_there_too() {
    let capped = Capped::new(5).await;
    let _held = capped.hold(1);
    let mut late = Some(Fault::Delay(MS * 400));
    capped.disturb(move |verb| late.take_if(|_| verb == BucketVerb::Put).unwrap_or(Fault::None));
    capped.at(1800).await;
    capped.send(8).await;
    capped.at(5000).await;
    assert_eq!(capped.counts(), [0, 0, 5, 3]);
}

#[tokio::test(start_paused = true)]
async fn valve_is_asked_after_the_wait_for_a_place_and_a_closed_one_takes_no_place() {
    let (capped, bob) = (Capped::new(2).await, Seat::new("bob", 1, []));
    let inboxes = capped.inboxes(1);
    assert_eq!(send(&capped.fleet.fleet_store, "bob", None, &delivery("x")).await, Ok(true));
    let _bob = capped.fleet.work_in(inboxes.clone(), &bob, |_| None);
    capped.at(300).await;
    capped.send(5).await;
    let _ada = capped.hold_in(inboxes.clone(), 2, || Ok(""));
    capped.at(2100).await;
    bob.end(End::Fenced);
    capped.at(2500).await;
    assert_eq!((capped.reason(), inboxes.0.permits.semaphore.available_permits()), (Some(Reason::Rate), 1));
    capped.at(6000).await;
    assert_eq!(capped.counts(), [0, 0, 2, 2, 1]);
}

#[tokio::test(start_paused = true)]
async fn valve_without_an_answer_is_closed_and_costs_no_attempt() {
    let lost_reply = |verb| if verb == BucketVerb::Put { Fault::DropReply } else { Fault::None };
    let faults: [fn(BucketVerb) -> Fault; 3] = [
        |_| Fault::DropRequest,
        |verb| if verb == BucketVerb::Put { Fault::Late(Duration::from_secs(20)) } else { Fault::None },
        lost_reply,
    ];
    for (nth, fault) in faults.into_iter().enumerate() {
        let capped = Capped::new(2).await;
        capped.disturb(fault);
        capped.send(5).await;
        let _held = capped.hold(1);
        capped.at(600_000).await;
        // The store may settle a lost reply by a read.
        if nth < 2 {
            assert_eq!((capped.counts(), capped.reason()), (vec![], Some(Reason::Store)), "{nth}");
        }
        assert_eq!(capped.fleet.failures("0").await, 0, "{nth}");
        capped.disturb(|_| Fault::None);
        capped.fleet.until("all are worked", async || capped.fleet.is_empty().await).await;
        assert_eq!(capped.wakes.lock().len(), 5, "{nth}");
        assert!(capped.counts().iter().all(|count| *count <= 2), "{nth}");
    }
}

#[tokio::test(start_paused = true)]
async fn changed_or_removed_cap_applies_in_the_same_window() {
    let capped = Capped::new(1).await;
    capped.send(20).await;
    let _held = capped.hold(1);
    for (at, before, cap) in [(1200, 1, Some(3)), (1400, 3, Some(2)), (1600, 3, None), (1900, 20, None)] {
        capped.at(at).await;
        assert_eq!(capped.counts(), [0, before], "at {at}");
        capped.set(cap);
    }
}

#[tokio::test(start_paused = true)]
async fn each_retry_is_a_wake_and_the_valve_keeps_its_reason_and_its_backoff() {
    let capped = Capped::new(1).await;
    capped.send(1).await;
    let _held = capped.hold_in(capped.inboxes(4), 1, || deferred("away"));
    // Each apply ends the backoff, so a second attempt meets the valve.
    capped.at(1100).await;
    let since = capped.waits.of("ada");
    for at in [1200, 1300, 1400] {
        capped.set(Some(1));
        capped.at(at).await;
        assert_eq!((capped.counts(), &capped.waits.of("ada")), (vec![0, 1], &since));
    }
    assert_eq!(capped.reason(), Some(Reason::Outage));
    capped.at(2990).await;
    assert_eq!(capped.counts(), [0, 1, 1], "the second wait lasts at least a second");
    capped.at(61_000).await;
    assert!((5..=9).contains(&capped.wakes.lock().len()), "{:?}", capped.counts());
}
