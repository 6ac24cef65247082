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
    /// The last turns of the earlier holder may have reached into this window.
    taken_in: Timestamp,
    carried: Mutex<RunningAttempts>,
    shown: Mutex<Option<Task<()>>>,
}

/// An attempt that outlasts the window of its permit counts in the later ones too.
#[derive(Default)]
struct RunningAttempts {
    /// The window of each permit that is in use, or asked for.
    running: Vec<Timestamp>,
    /// The last window in which such attempts ended, and their number.
    ended: (Timestamp, usize),
}

/// The valve's answer.
#[must_use = "a closed valve starts no turn"]
pub(super) enum RateDecision<'v> {
    Open(RatePermit<'v>),
    /// The next window begins after this time.
    Closed(Duration),
}

/// Drop it when the attempt is over.
pub(super) struct RatePermit<'v> {
    valve: &'v SeatValve<'v>,
    window: Timestamp,
    is_permitted: bool,
}

impl<'a> SeatValve<'a> {
    /// The valve of a seat that the node takes now.
    pub(super) fn new(clock: &'a ValveClock) -> SeatValve<'a> {
        SeatValve { clock, taken_in: window(clock()), carried: Mutex::default(), shown: Mutex::default() }
    }

    /// Counts an attempt of a seat that runs `most` at once. After an error it must not begin, and its permit may be spent.
    pub(super) async fn pass(
        &self,
        fleet_store: &FleetStore,
        seat: &str,
        cap: u32,
        most: usize,
    ) -> Result<RateDecision<'_>, Error> {
        let start = window((self.clock)());
        let carried = {
            let RunningAttempts { running, ended } = &mut *self.carried.lock();
            running.push(start);
            let own =
                running.iter().filter(|from| **from != start).count() + if ended.0 == start { ended.1 } else { 0 };
            if start == self.taken_in { most } else { own }
        };
        let mut passage = RatePermit { valve: self, window: start, is_permitted: false };
        let limit = cap.saturating_sub(carried as u32);
        Ok(match fleet_store.rate().allow(seat, limit, WINDOW, start).await? {
            Permit::Allowed => {
                passage.is_permitted = true;
                RateDecision::Open(passage)
            }
            Permit::Refused => {
                // A clock that was set meanwhile has begun another window.
                let now = (self.clock)();
                let passed = if window(now) == start { now.duration_since(start).unsigned_abs() } else { WINDOW };
                RateDecision::Closed(WINDOW - passed)
            }
        })
    }

    /// Says that the seat waits for its cap, until the end of the next window, which begins after `wait`.
    ///
    /// A seat that reaches its cap in every window thus shows one wait, which a sample of presence or of a gauge cannot miss.
    pub(super) fn show(&self, env: &Env, waits: &Waits, seat: &str, wait: Duration) {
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
        *self.shown.lock() = Some(tasks::spawn(async move {
            env.sleep(wait + WINDOW).await;
            waits.clear_rate(&seat);
        }));
    }
}

impl Drop for RatePermit<'_> {
    fn drop(&mut self) {
        let now = window((self.valve.clock)());
        let RunningAttempts { running, ended } = &mut *self.valve.carried.lock();
        if let Some(own) = running.iter().position(|from| *from == self.window) {
            running.swap_remove(own);
        }
        if self.is_permitted && self.window != now {
            *ended = (now, if ended.0 == now { ended.1 + 1 } else { 1 });
        }
    }
}

fn window(now: Timestamp) -> Timestamp {
    window_start(now, WINDOW).expect("the window has a length")
}
