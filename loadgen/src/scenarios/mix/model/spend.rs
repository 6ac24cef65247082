//! The account of spending. Each counter must include all acknowledged tokens and nothing beyond the sent tokens.

use std::collections::HashMap;

use super::{Verdict, Violation, holds};

#[derive(Default)]
pub(crate) struct Spend {
    org: Sums,
    seats: HashMap<String, Sums>,
}

#[derive(Clone, Copy, Default)]
struct Sums {
    acknowledged: u64,
    sent: u64,
}

impl Sums {
    fn told(self, least: u64, spent: u64) -> Verdict {
        holds((least..=self.sent).contains(&spent), Violation::SpendOff)
    }
}

/// The acknowledged sums of the company and the seat when a request was sent.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Before {
    org: u64,
    seat: u64,
}

impl Spend {
    fn seat(&self, seat: &str) -> Sums {
        self.seats.get(seat).copied().unwrap_or_default()
    }

    /// Records a request about a seat that is about to be sent, with its tokens. A read has zero tokens.
    pub(crate) fn sending(&mut self, seat: &str, tokens: u64) -> Before {
        let own = self.seats.entry(seat.to_owned()).or_default();
        own.sent += tokens;
        self.org.sent += tokens;
        Before { org: self.org.acknowledged, seat: own.acknowledged }
    }

    pub(crate) fn company(&mut self, tokens: u64) {
        self.org.acknowledged += tokens;
    }

    pub(crate) fn counted(&mut self, seat: &str, tokens: u64) {
        self.seats.entry(seat.to_owned()).or_default().acknowledged += tokens;
    }

    /// Checks the counters in an answer to a request with these tokens.
    pub(crate) fn told(&self, before: Before, seat: &str, tokens: u64, counters: (u64, u64)) -> Verdict {
        self.org.told(before.org + tokens, counters.0)?;
        self.seat(seat).told(before.seat + tokens, counters.1)
    }

    pub(crate) fn acknowledged(&self) -> u64 {
        self.org.acknowledged
    }

    /// Checks a read of the company's counter. `before` was the acknowledged total when it was sent.
    pub(crate) fn company_told(&self, before: u64, spent: u64) -> Verdict {
        self.org.told(before, spent)
    }

    /// Checks a final counter, of the company or of one seat, with no request in flight.
    pub(crate) fn final_count(&self, seat: Option<&str>, spent: u64) -> Verdict {
        let sums = seat.map_or(self.org, |seat| self.seat(seat));
        sums.told(sums.acknowledged, spent)
    }

    /// The seats that must have a final counter.
    pub(crate) fn spenders(&self) -> impl Iterator<Item = &str> {
        self.seats.iter().filter(|(_, sums)| sums.acknowledged > 0).map(|(seat, _)| seat.as_str())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const OFF: Verdict = Err(Violation::SpendOff);

    #[test]
    fn a_counter_lies_between_what_was_acknowledged_and_what_was_sent() {
        let mut spend = Spend::default();
        let before = spend.sending("a", 10);
        assert_eq!(spend.told(before, "a", 10, (10, 10)), Ok(()));
        for counters in [(9, 10), (11, 10), (10, 9), (10, 11), (0, 0)] {
            assert_eq!(spend.told(before, "a", 10, counters), OFF, "{counters:?}");
        }
        spend.company(10);
        spend.counted("a", 10);
        // Unknown: it may or may not be counted.
        let before = spend.sending("b", 5);
        assert_eq!(spend.told(before, "b", 5, (15, 5)), Ok(()));
        assert_eq!(spend.told(before, "b", 5, (10, 5)), OFF, "the company's share is missing");
        assert_eq!([10, 15].map(|spent| spend.final_count(None, spent)), [Ok(()); 2]);
        assert_eq!([9, 16].map(|spent| spend.final_count(None, spent)), [OFF; 2]);
        assert_eq!([0, 5].map(|spent| spend.final_count(Some("b"), spent)), [Ok(()); 2]);
        assert_eq!([6].map(|spent| spend.final_count(Some("b"), spent)), [OFF]);
        assert_eq!(spend.final_count(Some("a"), 9), OFF);
        assert_eq!(spend.spenders().collect::<Vec<_>>(), ["a"]);
    }
}
