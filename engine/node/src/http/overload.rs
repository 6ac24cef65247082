//! Refuses new work while the brokers are overloaded, and admits it again step by step.
//!
//! Uses [`engine::env`]. Tests: in this file, and `engine/node/tests/node/faults/overload.rs`.

use std::pin::pin;
use std::time::Duration;

use axum::http::StatusCode;
use coordproto::answer::{Cause, Unknown};
use crewlet_state::fleet_store::FleetStore;
use engine::env::{Elapsed, Env, Instant};
use parking_lot::Mutex;
use tokio::sync::Notify;

use super::ApiError;

/// How many deliveries of one route an overloaded node stores at once. They show it when the overload ends, and a lone sender
/// on slow brokers is never refused.
const AT_ONCE: usize = 2;

/// After an overload the limit doubles in this time, this often, and then ends. All waiting senders at once would renew it.
const DOUBLES_EVERY: Duration = Duration::from_secs(3);
const DOUBLINGS: u64 = 4;

/// A delivery that takes this long meanwhile sets the limit back.
const SLOW: Duration = Duration::from_secs(1);

/// While deliveries take this long, those beyond this number wait in the node, for [`USUAL_WAIT`] at most. An overload takes
/// seconds to show, and the deliveries of those seconds on a hundred nodes would cost the brokers their quorum.
const LATE: Duration = Duration::from_millis(250);
const LATE_AT_ONCE: usize = 4;

/// A delivery waits this long for the brokers in any case. Only an election justifies a longer wait.
const USUAL_WAIT: Duration = Duration::from_secs(5);

/// How many requests in a row store a delivery.
const REQUESTS: u32 = 4;

/// The deliveries that one route is storing.
#[derive(Default)]
pub(super) struct Storing(Mutex<State>, Notify);

#[derive(Default)]
struct State {
    /// When each began, the oldest first.
    began: Vec<Instant>,
    was_late: bool,
    /// How long a delivery may take only because of the distance.
    transit: Duration,
    overloaded_at: Option<Instant>,
}

impl State {
    /// Whether a delivery waits in the node. After an overload the limit refuses it instead.
    fn holds_back(&self, now: Instant) -> bool {
        let is_late =
            self.was_late || self.began.first().is_some_and(|oldest| now.since(*oldest) >= LATE.max(self.transit));
        is_late && self.began.len() >= LATE_AT_ONCE && self.limit(now).is_none()
    }

    fn limit(&self, now: Instant) -> Option<usize> {
        let doublings = now.since(self.overloaded_at?).as_secs() / DOUBLES_EVERY.as_secs();
        (doublings <= DOUBLINGS).then(|| AT_ONCE << doublings)
    }
}

/// Counts a delivery until this is dropped.
struct Admitted<'a> {
    storing: &'a Storing,
    env: &'a Env,
    at: Instant,
}

impl Storing {
    /// Takes note of the distance to the brokers.
    pub(super) fn on(&self, fleet_store: &FleetStore) -> &Storing {
        self.0.lock().transit = fleet_store.transit_time(REQUESTS);
        self
    }

    /// Runs `work` if the limit admits it. An overload ends its wait for a leader.
    pub(super) async fn run<T>(
        &self,
        env: &Env,
        is_overloaded: impl Fn() -> bool,
        work: impl Future<Output = T>,
    ) -> Result<T, ApiError> {
        let held_until = env.now() + USUAL_WAIT;
        loop {
            let one_ends = self.1.notified();
            let is_held = self.0.lock().holds_back(env.now()) && !is_overloaded();
            if !is_held || env.within(held_until, one_ends).await == Err(Elapsed) {
                break;
            }
        }
        let admitted = self.admit(env, is_overloaded())?;
        let mut work = pin!(work);
        let mut by = admitted.at + USUAL_WAIT;
        loop {
            match env.within(by, &mut work).await {
                Ok(done) => return Ok(done),
                Err(Elapsed) if is_overloaded() => {
                    return Err(ApiError::unavailable(Unknown::in_flight("write", "inbox", Cause::Timeout)));
                }
                Err(Elapsed) => by = env.now() + SLOW,
            }
        }
    }

    fn admit<'a>(&'a self, env: &'a Env, is_overloaded: bool) -> Result<Admitted<'a>, ApiError> {
        let mut state = self.0.lock();
        let now = env.now();
        if is_overloaded {
            state.overloaded_at = Some(now);
        }
        if state.limit(now).is_some_and(|limit| state.began.len() >= limit) {
            let refusal = ApiError::new(StatusCode::SERVICE_UNAVAILABLE, "overloaded");
            return Err(refusal
                .detail("the brokers are overloaded, and nothing was stored")
                .hint("send it again later"));
        }
        state.began.push(now);
        Ok(Admitted { storing: self, env, at: now })
    }
}

impl Drop for Admitted<'_> {
    fn drop(&mut self) {
        let mut state = self.storing.0.lock();
        let now = self.env.now();
        state.began.extract_if(.., |began| *began == self.at).next();
        state.was_late = now.since(self.at) >= LATE.max(state.transit);
        self.storing.1.notify_waiters();
        if now.since(self.at) >= SLOW.max(state.transit) && state.limit(now).is_some() {
            state.overloaded_at = Some(now);
        }
    }
}

#[cfg(test)]
mod tests {
    use axum::response::IntoResponse;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn deliveries_behind_late_ones_wait_in_the_node_for_a_time() {
        // How long each takes, and the most at once of 16 that come 100 ms apart.
        for (takes, expected) in [(SLOW, LATE_AT_ONCE), (USUAL_WAIT * 3, 16)] {
            let (env, storing) = (&Env::seeded(1), &Storing::default());
            let deliver = async |number| {
                env.sleep(SLOW / 10 * number).await;
                let work = async {
                    env.sleep(takes).await;
                    storing.0.lock().began.len()
                };
                storing.run(env, || false, work).await.ok().unwrap()
            };
            assert_eq!(futures_util::future::join_all((0..16).map(deliver)).await.into_iter().max(), Some(expected));
        }
    }

    #[tokio::test(start_paused = true)]
    async fn wait_for_a_leader_ends_when_an_overload_shows() {
        for (overloaded_from, status, waited) in [(60, 200, 15), (2, 503, 5), (9, 503, 9)] {
            let (env, storing) = (Env::seeded(1), Storing::default());
            let start = env.now();
            let seconds = || env.now().since(start).as_secs();
            let reply = storing.run(&env, || seconds() >= overloaded_from, env.sleep(USUAL_WAIT * 3)).await;
            assert_eq!((reply.into_response().status().as_u16(), seconds()), (status, waited));
        }
    }

    #[tokio::test(start_paused = true)]
    async fn limit_doubles_after_an_overload_while_deliveries_are_fast() {
        let (env, storing) = (Env::seeded(1), Storing::default());
        // Whether the brokers are overloaded, how many of 100 are admitted, and whether those are slow.
        for (step, (is_overloaded, limit, are_slow)) in [
            (false, 100, true),
            (false, 100, false),
            (true, 2, false),
            (false, 4, true),
            (false, 2, false),
            (false, 4, false),
            (false, 8, false),
            (false, 16, false),
            (false, 32, false),
            (false, 100, false),
        ]
        .into_iter()
        .enumerate()
        {
            let admitted: Vec<_> = (0..100).flat_map(|_| storing.admit(&env, is_overloaded)).collect();
            assert_eq!(admitted.len(), limit, "step {step}");
            let _slow = are_slow.then_some(admitted);
            env.sleep(DOUBLES_EVERY).await;
        }
    }
}
