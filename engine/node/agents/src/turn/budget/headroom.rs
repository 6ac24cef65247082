//! Whether the company is so far below its ceilings that one more charge cannot decide the next turn's check.
//!
//! See "What rides in a burst" in `docs/internals/delivery.md`. Tests: in this file, and `turn/tests/costs.rs`.

use std::time::Duration;

use coordproto::tally::{Ceilings, Usage};
use coordproto::window::Period;
use engine::env::Instant;
use parking_lot::Mutex;

/// How many such charges must still fit: three times the turns that 100 nodes run at once by default.
const CHARGES_MIN: u64 = 10_000;

/// For how long the counters of a charge are evidence.
const USAGE_AGE_MAX: Duration = Duration::from_secs(2);

/// The company's counters after this node's last charge, if that was admitted.
#[derive(Default)]
pub(in crate::turn) struct Headroom(Mutex<Option<ChargedUsage>>);

#[derive(Clone, Copy)]
struct ChargedUsage {
    usage: Usage,
    /// When the charge was sent.
    sent: Instant,
}

impl Headroom {
    pub(super) fn note(&self, usage: Option<Usage>, sent: Instant) {
        *self.0.lock() = usage.map(|usage| ChargedUsage { usage, sent });
    }

    pub(super) fn is_ample(&self, ceilings: Ceilings, tokens: u64, now: Instant) -> bool {
        let recent = self.0.lock().filter(|charged| now.since(charged.sent) < USAGE_AGE_MAX);
        let needed = tokens.saturating_mul(CHARGES_MIN);
        Period::ALL.into_iter().all(|period| match (ceilings.of(period), recent) {
            (None, _) => true,
            (Some(_), None) => false,
            (Some(ceiling), Some(ChargedUsage { usage, .. })) => {
                ceiling.get().saturating_sub(usage[period].spent) >= needed
            }
        })
    }
}

#[cfg(test)]
mod tests {
    use coordproto::window::{Windows, Zone};
    use engine::env::Env;

    use super::*;

    #[tokio::test]
    async fn headroom_is_ample_only_by_recent_counters_and_under_every_ceiling() {
        let (headroom, env) = (Headroom::default(), Env::seeded(1));
        let (ceilings, now) = (Ceilings::parse([("day", 30_000), ("month", 90_000)]).unwrap(), env.now());
        assert_eq!([Ceilings::default(), ceilings].map(|it| headroom.is_ample(it, 1, now)), [true, false]);
        let mut usage =
            coordproto::tally::used(None, &Windows::at(env.wall(), &Zone::parse("zone", "UTC").unwrap()).unwrap());
        usage[Period::Month].spent = 70_000;
        headroom.note(Some(usage), now);
        assert_eq!([2, 3, u64::MAX].map(|tokens| headroom.is_ample(ceilings, tokens, now)), [true, false, false]);
        assert!(!headroom.is_ample(ceilings, 1, now + USAGE_AGE_MAX));
        headroom.note(None, now);
        assert!(!headroom.is_ample(ceilings, 1, now));
    }
}
