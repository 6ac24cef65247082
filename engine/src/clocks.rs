//! The clocks of the members, from replies that a connection gets anyway.
//!
//! A reading runs on with the monotonic clock, so a step of this machine's wall clock shows at once. [`coordproto::clock`] decides.
//! Tests: in this file, and `engine/node/tests/node/faults/clocks.rs`.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use coordproto::clock::{ClockOffsets, ClockRange, MARGIN};
use jiff::Timestamp;
use parking_lot::Mutex;

use crate::env::{Env, Instant};

/// Another clock may gain one second on this machine's in this number of seconds. NTP slews half as fast.
pub(crate) const DRIFT: u32 = 1000;

/// What another machine's clock showed between a request and its reply.
#[derive(Clone, Copy, Debug)]
pub struct ClockReading {
    pub(crate) clock: Timestamp,
    pub(crate) asked: Instant,
    pub(crate) received: Instant,
}

impl ClockReading {
    /// The time in a reply that has just arrived.
    pub fn new(clock: Timestamp, asked: Instant, env: &Env) -> ClockReading {
        ClockReading { clock, asked, received: env.now() }
    }

    /// What that clock shows at `now`, unless it was set.
    pub fn at(&self, now: Instant) -> ClockRange {
        // The other machine read its clock at some time between the request and the reply.
        let passed_min = now.since(self.received);
        let passed_max = now.since(self.asked);
        let after = |passed: Duration| self.clock.checked_add(passed).unwrap_or(Timestamp::MAX);
        ClockRange::new(after(passed_min - passed_min / DRIFT), after(passed_max + passed_max / DRIFT))
    }
}

/// The last reading of each member's clock. Clones share them.
#[derive(Clone, Default)]
pub struct MemberClocks(Arc<Mutex<BTreeMap<String, ClockReading>>>);

impl MemberClocks {
    /// Records a reading.
    pub fn note(&self, member: &str, reading: ClockReading) {
        let mut members = self.0.lock();
        match members.get_mut(member) {
            Some(known) => *known = reading,
            None => {
                members.insert(member.to_owned(), reading);
            }
        }
    }

    /// The members' clocks now, beside the wall clock of `env`. It sends no request.
    pub fn offsets(&self, env: &Env) -> ClockOffsets {
        let members = self.0.lock();
        let own = env.wall();
        let now = env.now();
        ClockOffsets::new(own, members.iter().map(|(name, reading)| (reading.at(now), name.clone())))
    }

    /// Forgets the readings from before `since` that neither a newer one nor the own clock confirms. Their members are gone.
    pub fn forget_contradicted(&self, since: Instant, env: &Env) {
        let mut members = self.0.lock();
        let now = env.now();
        let mut fresh: Vec<ClockRange> =
            members.values().filter(|reading| reading.asked >= since).map(|reading| reading.at(now)).collect();
        if !fresh.is_empty() {
            fresh.push(ClockRange::at(env.wall()));
            members.retain(|_, reading| fresh.iter().any(|other| reading.at(now).is_within(MARGIN, *other)));
        }
    }
}

#[cfg(test)]
mod tests {
    use coordproto::clock::{FAR, TOLERATED};

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn step_of_the_own_clock_shows_until_a_member_confirms_it() {
        let (env, clocks) = (Env::seeded(1), MemberClocks::default());
        let read = |member: &str| clocks.note(member, ClockReading::new(env.wall(), env.now(), &env));
        read("gone");
        read("n1");
        assert!(!clocks.offsets(&env).exceed(TOLERATED));
        env.set_forward(FAR * 2);
        env.sleep(Duration::from_millis(1)).await;
        clocks.forget_contradicted(env.now(), &env);
        assert!(clocks.offsets(&env).is_far_off(), "no member has answered");
        read("n1");
        clocks.forget_contradicted(env.now(), &env);
        assert!(!clocks.offsets(&env).exceed(TOLERATED));
    }
}
