//! The notification valve of one held seat: at most the `rate` of its role in turns runs in each second.
//!
//! Decision 49 has the argument. Uses the slot `rate`. Tests: `inbox/tests/valve.rs`, `engine/node/tests/node/together/valve.rs`.

use std::time::Duration;

use coordproto::answer::Error;
use coordproto::record::rate::window_start;
use coordproto::wait::Reason;
use engine::env::Env;
use engine::slots::rate::Permit;
use engine::tasks::{self, Task};
use jiff::Timestamp;

use crate::observe::waits::Waits;
use crate::plane::{Plane, on};

/// The bucket `rate` keeps a count for three of these.
const WINDOW: Duration = Duration::from_secs(1);

/// The wall clock that windows follow. Tests give one that stops with their timers.
pub(super) type Clock = Box<dyn Fn() -> Timestamp + Send + Sync>;

/// What the holder of a seat knows beside the fleet's count.
pub(super) struct Valve<'a> {
    clock: &'a Clock,
    /// A window in which a turn may have run on the permit of an earlier one. A seat runs one turn at a time, so one at most.
    carried_into: Timestamp,
    /// The window that gave the running attempt its permit.
    permitted_in: Option<Timestamp>,
}

/// The valve's answer.
#[must_use = "a closed valve starts no turn"]
pub(super) enum Flow {
    Open,
    /// The next window begins after this time.
    Closed(Duration),
}

impl<'a> Valve<'a> {
    /// The valve of a seat that the node takes now. The last turn of the earlier holder may have reached into this window.
    pub(super) fn new(clock: &'a Clock) -> Valve<'a> {
        Valve { clock, carried_into: window(clock()), permitted_in: None }
    }

    /// Counts an attempt that begins now. After an error it must not begin, and its permit may be spent.
    pub(super) async fn pass(&mut self, plane: &Plane, seat: &str, cap: u32) -> Result<Flow, Error> {
        let start = window((self.clock)());
        let limit = cap.saturating_sub(u32::from(start == self.carried_into));
        Ok(match on!(plane, store => store.rate().allow(seat, limit, WINDOW, start).await)? {
            Permit::Allowed => {
                self.permitted_in = Some(start);
                Flow::Open
            }
            Permit::Refused => {
                // A clock that was set meanwhile has begun another window.
                let now = (self.clock)();
                let passed = if window(now) == start { now.duration_since(start).unsigned_abs() } else { WINDOW };
                Flow::Closed(WINDOW - passed)
            }
        })
    }

    /// The attempt is over. If it outlasted the window of its permit, it counts in this one too.
    pub(super) fn end(&mut self) {
        let now = window((self.clock)());
        if self.permitted_in.take().is_some_and(|start| start != now) {
            self.carried_into = now;
        }
    }
}

/// Says that a seat waits for its cap. The task ends that wait after the next window, which begins after `wait`.
///
/// A seat that reaches its cap in every window thus shows one wait, which a sample of presence or of a gauge cannot miss.
pub(super) fn show(env: &Env, waits: &Waits, seat: &str, wait: Duration) -> Task<()> {
    // An earlier reason holds the seat too, and keeps its time.
    if waits.of(seat).is_none() {
        waits.set(seat, Reason::Rate, "the seat has reached the `rate` of its role, and goes on in the next second");
    }
    let (env, waits, seat) = (env.clone(), waits.clone(), seat.to_owned());
    tasks::spawn(async move {
        env.sleep(wait + WINDOW).await;
        waits.clear_rate(&seat);
    })
}

fn window(now: Timestamp) -> Timestamp {
    window_start(now, WINDOW).expect("the window has a length")
}
