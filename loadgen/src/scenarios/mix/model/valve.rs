//! The account of the notification valve: admitted and refused notifications in each window.

use std::collections::HashMap;
use std::time::Duration;

use engine::env::Instant;
use jiff::Timestamp;

use super::{Verdict, Violation, holds};
use crate::measure::recorder::Outcome;

/// A bucket and the start of a window.
pub(crate) type Window = (String, Timestamp);

/// The windows that are still open.
#[derive(Default)]
pub(crate) struct Valve(HashMap<Window, Takes>);

/// The answers in one window.
struct Takes {
    first: Instant,
    last: Instant,
    let_through: u32,
    refused: u32,
    unknown: u32,
    under_way: u32,
}

impl Valve {
    /// Records a request that is about to be sent at `now`.
    pub(crate) fn taking(&mut self, window: &Window, now: Instant) {
        let fresh = || Takes { first: now, last: now, let_through: 0, refused: 0, unknown: 0, under_way: 0 };
        self.0.entry(window.clone()).or_insert_with(fresh).under_way += 1;
    }

    /// Records an answer at `now`.
    pub(crate) fn told(&mut self, window: &Window, said: Outcome, now: Instant) {
        let Some(takes) = self.0.get_mut(window) else { return };
        takes.last = now;
        takes.under_way -= 1;
        match said {
            Outcome::Ok => takes.let_through += 1,
            Outcome::Refused => takes.refused += 1,
            Outcome::Unknown | Outcome::Error => takes.unknown += 1,
        }
    }

    /// Checks every window without requests in flight that began at least `remembered` ago. The bucket forgets a count
    /// `remembered` after its last write, so a window with later requests may exceed the limit.
    pub(crate) fn settled(&mut self, limit: u32, remembered: Duration, now: Instant) -> Verdict {
        let mut verdict = Ok(());
        self.0.retain(|_, takes| {
            if takes.under_way > 0 || now.since(takes.first) < remembered {
                return true;
            }
            let judged = takes.judged(limit, remembered);
            verdict = verdict.and(judged);
            false
        });
        verdict
    }
}

impl Takes {
    fn judged(&self, limit: u32, remembered: Duration) -> Verdict {
        holds(self.refused == 0 || self.let_through + self.unknown >= limit, Violation::Valve)?;
        holds(self.let_through <= limit || self.last.since(self.first) >= remembered, Violation::Valve)
    }
}

#[cfg(test)]
mod tests {
    use engine::env::Env;

    use super::*;
    use crate::measure::recorder::Outcome::{Ok as Won, Refused as Lost, Unknown};

    const S: Duration = Duration::from_secs(1);

    fn settled(said: &[Outcome], over: Duration) -> Verdict {
        let start = Env::seeded(1).now();
        let (mut valve, window) = (Valve::default(), ("a".to_owned(), Timestamp::UNIX_EPOCH));
        for said in said {
            valve.taking(&window, start);
            assert_eq!(valve.settled(2, S, start + S * 9), Ok(()), "not while one is under way");
            valve.told(&window, *said, start + over);
        }
        valve.settled(2, S, start + S * 9)
    }

    #[test]
    fn no_more_than_the_limit_and_no_less() {
        assert_eq!(settled(&[Won, Won, Lost], S / 2), Ok(()));
        assert_eq!(settled(&[Won], S / 2), Ok(()));
        assert_eq!(settled(&[Won, Won, Won], S / 2), Err(Violation::Valve));
        assert_eq!(settled(&[Won, Lost], S / 2), Err(Violation::Valve));
        assert_eq!(settled(&[Won, Unknown, Lost], S / 2), Ok(()), "it may have been counted");
        assert_eq!(settled(&[Won, Won, Won], S), Ok(()), "the count may have been forgotten meanwhile");
    }
}
