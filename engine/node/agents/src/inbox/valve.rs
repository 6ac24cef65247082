//! The notification valve of one held seat: at most the `rate` of its role in turns runs in each second.
//!
//! `docs/internals/delivery.md` has the argument. Uses the slot `rate`. Tests: `inbox/tests/valve.rs`, `engine/node/tests/node/together/valve.rs`.

use std::time::Duration;

use coordproto::answer::Error;
use coordproto::record::rate::window_start;
use crewlet_state::fleet_store::FleetStore;
use crewlet_state::observe::waits::Waits;
use engine::env::Env;
use engine::slots::rate::Permit;
use engine::tasks::{self, Task};
use jiff::Timestamp;
use nodeproto::wait::Reason;
use parking_lot::Mutex;

/// The bucket `rate` keeps a count for three of these.
const WINDOW: Duration = Duration::from_secs(1);

/// The wall clock that windows follow. Tests give one that stops with their timers.
pub(super) type ValveClock = Box<dyn Fn() -> Timestamp + Send + Sync>;

/// What the holder of a seat knows beside the fleet's count.
pub(super) struct SeatValve<'a> {
    clock: &'a ValveClock,
    /// The window in which this node took the seat. The last turns of the earlier holder may reach into it.
    first_window: Timestamp,
    attempts: Mutex<RunningAttempts>,
    clear_wait_task: Mutex<Option<Task<()>>>,
}

/// An attempt that outlasts the window of its permit counts in the later ones too.
#[derive(Default)]
struct RunningAttempts {
    /// The window of each permit that is in use, or asked for.
    running: Vec<Timestamp>,
    /// The last window in which an attempt of an earlier window ended, and how many did.
    ended_in: Timestamp,
    ended_count: usize,
}

impl RunningAttempts {
    /// How many attempts of other windows run in this one, or have ended in it.
    fn carried_into(&self, window: Timestamp) -> usize {
        let still_running = self.running.iter().filter(|began_in| **began_in != window).count();
        still_running + self.ended_during(window)
    }

    fn ended_during(&self, window: Timestamp) -> usize {
        if self.ended_in == window { self.ended_count } else { 0 }
    }
}

/// The valve's answer.
#[must_use = "a closed valve starts no turn"]
pub(super) enum RateDecision<'v> {
    Open(RatePermit<'v>),
    /// The next window begins after this time.
    Closed(Duration),
}

/// Counts an attempt in each window that it reaches. Drop it when the attempt is over.
pub(super) struct RatePermit<'v> {
    valve: &'v SeatValve<'v>,
    window: Timestamp,
    is_permitted: bool,
}

impl<'a> SeatValve<'a> {
    /// The valve of a seat that the node takes now.
    pub(super) fn new(clock: &'a ValveClock) -> SeatValve<'a> {
        SeatValve {
            clock,
            first_window: window(clock()),
            attempts: Mutex::default(),
            clear_wait_task: Mutex::default(),
        }
    }

    /// Counts an attempt of a seat that runs `concurrency` at once. After an error it must not begin, and its permit
    /// may be spent.
    pub(super) async fn pass(
        &self,
        fleet_store: &FleetStore,
        seat: &str,
        cap: u32,
        concurrency: usize,
    ) -> Result<RateDecision<'_>, Error> {
        let start = window((self.clock)());
        let carried = {
            let mut attempts = self.attempts.lock();
            attempts.running.push(start);
            // The earlier holder may have run as many turns as the seat allows at once.
            if start == self.first_window { concurrency } else { attempts.carried_into(start) }
        };
        // It exists before the request, so that an error or a cancellation also removes the entry from `running`.
        let mut permit = RatePermit { valve: self, window: start, is_permitted: false };
        let limit = cap.saturating_sub(carried as u32);
        Ok(match fleet_store.rate().allow(seat, limit, WINDOW, start).await? {
            Permit::Allowed => {
                permit.is_permitted = true;
                RateDecision::Open(permit)
            }
            Permit::Refused => {
                // A clock that was set meanwhile has begun another window.
                let now = (self.clock)();
                let passed = if window(now) == start { now.duration_since(start).unsigned_abs() } else { WINDOW };
                RateDecision::Closed(WINDOW - passed)
            }
        })
    }

    /// Shows that the seat waits for its cap, until the end of the next window, which begins after `wait`.
    ///
    /// A seat that reaches its cap in every window thus shows one wait, which a sample of presence or of a gauge cannot miss.
    pub(super) fn publish_wait(&self, env: &Env, waits: &Waits, seat: &str, wait: Duration) {
        // An earlier reason holds the seat too, and keeps its time.
        if waits.of(seat).is_none() {
            waits.set(
                seat,
                Reason::Rate,
                "the seat has reached the `rate` of its role, and goes on in the next second",
            );
        }
        let env = env.clone();
        let waits = waits.clone();
        let seat = seat.to_owned();
        *self.clear_wait_task.lock() = Some(tasks::spawn(async move {
            env.sleep(wait + WINDOW).await;
            waits.clear_rate(&seat);
        }));
    }
}

impl Drop for RatePermit<'_> {
    fn drop(&mut self) {
        let now = window((self.valve.clock)());
        let mut attempts = self.valve.attempts.lock();
        if let Some(index) = attempts.running.iter().position(|began_in| *began_in == self.window) {
            attempts.running.swap_remove(index);
        }
        if self.is_permitted && self.window != now {
            attempts.ended_count = attempts.ended_during(now) + 1;
            attempts.ended_in = now;
        }
    }
}

fn window(now: Timestamp) -> Timestamp {
    window_start(now, WINDOW).expect("the window has a length")
}
