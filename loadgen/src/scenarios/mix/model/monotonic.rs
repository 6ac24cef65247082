//! The account of a record whose number increases with every write.

use super::{Verdict, Violation, holds};

/// The known state of one record.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Monotonic {
    pub(crate) name: String,
    /// The last acknowledged number and its revision; 0 and 0 without a record.
    pub(crate) stands: (u64, u64),
    /// The highest number ever sent.
    sent: u64,
    /// Numbers of refused writes.
    lost: Vec<u64>,
    /// The highest number sent before the last removal. Up to this number, no value may reappear.
    gone: u64,
}

impl Monotonic {
    pub(crate) fn new(name: impl Into<String>) -> Monotonic {
        Monotonic { name: name.into(), ..Monotonic::default() }
    }

    /// The number of the next write.
    pub(crate) fn next(&mut self) -> u64 {
        self.sent += 1;
        self.sent
    }

    /// Checks an acknowledged write of this number at this revision.
    pub(crate) fn stored(&mut self, number: u64, revision: u64) -> Verdict {
        let (_, before) = std::mem::replace(&mut self.stands, (number, revision));
        holds(revision > before, Violation::Record)
    }

    /// Checks a refused write of this number over this revision. The answer contains the current record.
    pub(crate) fn refused(&mut self, number: u64, over: u64, stands: (u64, u64)) -> Verdict {
        self.lost.push(number);
        holds(stands.1 != over, Violation::Record)?;
        self.told(stands)
    }

    /// Checks a read with this number and revision; 0 and 0 without a record.
    pub(crate) fn told(&mut self, (number, revision): (u64, u64)) -> Verdict {
        let (least, before) = self.stands;
        let sent = (least..=self.sent).contains(&number) && !self.lost.contains(&number);
        let may = sent && (number == 0 || number > self.gone);
        // Each revision has exactly one number.
        holds(may && revision >= before && (number == least) == (revision == before), Violation::Record)?;
        self.stands = (number, revision);
        Ok(())
    }

    /// Records a removal by the owner of this account.
    pub(crate) fn removed(&mut self) {
        self.stands = (0, 0);
        self.gone = self.sent;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const VIOLATION: Verdict = Err(Violation::Record);

    /// The second of two writes is current, at revision 7.
    fn second() -> Monotonic {
        let mut record = Monotonic::default();
        assert_eq!(record.next(), 1);
        assert_eq!(record.stored(1, 5), Ok(()));
        assert_eq!(record.next(), 2);
        assert_eq!(record.stored(2, 7), Ok(()));
        record
    }

    #[test]
    fn what_was_acknowledged_is_read_and_nothing_else() {
        assert_eq!(second().told((2, 7)), Ok(()));
        for stands in [(1, 5), (0, 0), (3, 9), (2, 9), (1, 7)] {
            assert_eq!(second().told(stands), VIOLATION, "{stands:?}");
        }
    }

    #[test]
    fn a_write_without_an_answer_may_stand_or_not() {
        let mut unheard = second();
        assert_eq!(unheard.next(), 3);
        let mut landed = unheard.clone();
        assert_eq!((landed.told((3, 9)), landed.told((2, 7))), (Ok(()), VIOLATION), "and once it is seen it stays");
        assert_eq!((unheard.told((2, 7)), unheard.told((4, 9))), (Ok(()), VIOLATION));
    }

    #[test]
    fn whoever_lost_never_stands_and_lost_to_somebody() {
        let mut record = second();
        let number = record.next();
        assert_eq!(record.clone().refused(number, 7, (2, 7)), VIOLATION, "what it expected is what stands");
        assert_eq!(record.refused(number, 5, (2, 7)), Ok(()));
        assert_eq!(record.told((number, 9)), VIOLATION);
    }

    #[test]
    fn what_was_removed_is_gone_until_it_is_written_again() {
        let mut record = second();
        record.removed();
        assert_eq!((record.told((0, 0)), record.clone().told((2, 7))), (Ok(()), VIOLATION));
        let number = record.next();
        assert_eq!((record.stands.1, record.stored(number, 9)), (0, Ok(())));
        assert_eq!(record.told((0, 0)), VIOLATION);
    }

    #[test]
    fn a_revision_grows() {
        let mut record = second();
        let number = record.next();
        assert_eq!(record.stored(number, 6), VIOLATION);
    }
}
