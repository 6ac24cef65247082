//! The search for the largest size that holds: it doubles, halves the gap, and proves what it found.

use super::Stage;
use super::uncertainty::Evidence;

/// How often the gap is halved at most. It is then at most an eighth.
const HALVINGS: u32 = 3;

/// Sizes are multiples of this.
const ROUND: u64 = 100;

/// The share of the machine above which twice the seats would overload it.
const BUSY: f64 = 0.45;

/// The share of the machine above which a quarter more seats would overload it.
pub(super) const NEAR_CPU_LIMIT: f64 = 0.64;

/// The share of the machine above which a size is proved before the fleet grows. An overload would spoil later proofs.
const PROVE_FIRST: f64 = 0.74;

/// For a clearer verdict, the search widens its range up to this factor.
const RANGE_WIDEST: f64 = 1.5;

#[derive(Debug)]
pub(super) struct Search {
    first: u64,
    most: u64,
    halved: u32,
    /// The sizes that held, in increasing order.
    held: Vec<u64>,
    too_many: Option<u64>,
    /// The largest size that ever held.
    largest: u64,
    /// The sizes that missed, each with whether that was clear.
    missed: Vec<(u64, bool)>,
    /// The sizes that held without a clear verdict, because of slow answers.
    close: Vec<u64>,
    /// Whether the last measurement was a proof that failed.
    unproved: bool,
    /// The size of the last proof, if that held.
    proved: Option<u64>,
    /// The share of the machine that the last step took.
    used: f64,
    /// Whether twice the seats of the last step would miss a service level.
    is_near_level: bool,
}

impl Search {
    /// Begins with `first` seats, and never tries more than `most`.
    pub(super) fn new(first: u64, most: u64) -> Search {
        Search {
            first: first.min(most),
            most,
            halved: 0,
            held: Vec::new(),
            too_many: None,
            largest: 0,
            missed: Vec::new(),
            close: Vec::new(),
            unproved: false,
            proved: None,
            used: 0.0,
            is_near_level: false,
        }
    }

    /// The most seats that held.
    pub(super) fn holds(&self) -> Option<u64> {
        self.held.last().copied()
    }

    /// The fewest seats that did not hold.
    pub(super) fn too_many(&self) -> Option<u64> {
        self.too_many
    }

    /// The upper end of the range: the smallest miss that no larger size contradicts. It counts an eighth higher if it was not
    /// clear, or if its size also held.
    pub(super) fn upper_end(&self) -> Option<u64> {
        let above = self.missed.iter().filter(|(seats, _)| *seats >= self.largest);
        let end = |&(seats, is_clear): &(u64, bool)| {
            let margin = if is_clear && seats > self.largest { 0 } else { seats / 8 / ROUND * ROUND };
            (seats + margin).min(self.most)
        };
        above.map(end).min()
    }

    /// The result: a proved size, when no other one is left to try.
    pub(super) fn found(&self) -> Option<u64> {
        let is_bounded = |proved| self.too_many.is_some() || proved == self.most;
        self.proved
            .filter(|&proved| self.holds() == Some(proved) && is_bounded(proved) && self.to_prove(proved) == proved)
    }

    /// An eighth fewer seats, or a larger size that held.
    fn fewer(&self, seats: u64) -> Option<u64> {
        self.held.iter().rfind(|held| **held < seats).map(|held| ((seats - seats / 8) / ROUND * ROUND).max(*held))
    }

    /// The same within [`RANGE_WIDEST`], if that leaves a difference that is worth a proof.
    fn fewer_within_range(&self, seats: u64) -> Option<u64> {
        let least = ((self.upper_end()? as f64 / RANGE_WIDEST).ceil() as u64).next_multiple_of(ROUND);
        self.fewer(seats).filter(|_| least <= seats - seats / 16).map(|fewer| fewer.max(least))
    }

    /// The size to prove after `holds` has held.
    fn to_prove(&self, holds: u64) -> u64 {
        self.fewer_within_range(holds).filter(|_| self.close.contains(&holds)).unwrap_or(holds)
    }

    /// Requires a new proof, because the brokers may not have recovered from an overload.
    pub(super) fn overloaded(&mut self) {
        self.proved = None;
    }

    /// Keeps the next size from doubling the last one.
    pub(super) fn near_level(&mut self) {
        self.is_near_level = true;
    }

    /// The next size to measure; `None` when not even the smallest holds.
    pub(super) fn next(&self) -> Option<(Stage, u64)> {
        let (holds, too_many) = match (self.holds(), self.too_many) {
            (None, None) => return Some((Stage::Double, self.first)),
            (Some(holds), None) if holds < self.most && (self.used <= PROVE_FIRST || self.proved == Some(holds)) => {
                // Seats that leave keep their records. A size far above the limit would slow down all later steps.
                let more = match self.used {
                    used if used <= BUSY && !self.is_near_level => holds,
                    used if used <= NEAR_CPU_LIMIT => holds / 4,
                    _ => holds / 8,
                };
                return Some((Stage::Double, (holds + more / ROUND * ROUND).min(self.most)));
            }
            (Some(holds), None) => return Some((Stage::Prove, holds)),
            (holds, Some(too_many)) => (holds, too_many),
        };
        let least = holds.unwrap_or(0);
        if self.unproved && holds.is_some() {
            return self
                .fewer_within_range(too_many)
                .or_else(|| self.fewer(too_many))
                .map(|fewer| (Stage::Prove, fewer));
        }
        let middle = (least + too_many) / 2 / ROUND * ROUND;
        if self.halved < HALVINGS && self.proved.is_none() && middle > least && too_many - least > too_many / 8 {
            return Some((Stage::Halve, middle));
        }
        holds.map(|holds| (Stage::Prove, self.to_prove(holds)))
    }

    /// Takes the result of a step.
    pub(super) fn measured(&mut self, (stage, seats): (Stage, u64), holds: bool, used: f64, evidence: &Evidence) {
        self.used = used;
        self.is_near_level = false;
        self.halved += u32::from(stage == Stage::Halve);
        self.unproved = stage == Stage::Prove && !holds;
        if stage == Stage::Prove {
            self.proved = holds.then_some(seats);
        }
        self.held.retain(|held| *held < seats);
        self.close.retain(|close| *close < seats);
        if holds {
            self.held.push(seats);
            self.close.extend(evidence.is_close.then_some(seats));
            self.largest = self.largest.max(seats);
        } else {
            self.too_many = Some(seats);
            self.missed.push((seats, evidence.is_clear));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn clear() -> Evidence {
        Evidence { is_clear: true, ..Evidence::default() }
    }

    #[test]
    fn unclear_verdicts_widen_the_range_up_to_its_limit() {
        let mut search = Search::new(2_000, 100_000);
        while search.found().is_none() {
            let next = search.next().unwrap();
            search.measured(next, next.1 <= 13_500, 0.0, &Evidence { is_close: true, ..Evidence::default() });
        }
        assert_eq!((search.found(), search.too_many(), search.upper_end()), (Some(10_500), Some(14_000), Some(15_700)));
    }

    /// The steps of a search on brokers that carry this many seats.
    fn steps(carries: u64) -> (Search, Vec<(Stage, u64)>) {
        steps_when_busy(carries, u64::MAX)
    }

    fn steps_when_busy(carries: u64, full_at: u64) -> (Search, Vec<(Stage, u64)>) {
        let (mut search, mut steps) = (Search::new(2_000, 100_000), Vec::new());
        while let Some(next) = search.next() {
            steps.push(next);
            let holds = next.1 <= carries;
            search.measured(next, holds, next.1 as f64 / full_at as f64, &clear());
            if search.found().is_some() {
                break;
            }
        }
        (search, steps)
    }

    #[test]
    fn the_size_found_is_at_most_an_eighth_below_the_limit() {
        for carries in (2_000..100_000).step_by(700) {
            let (search, steps) = steps(carries);
            let found = search.holds().unwrap();
            assert!(found <= carries && carries - found <= carries / 8 + ROUND, "{carries}: {steps:?}");
            assert_eq!(*steps.last().unwrap(), (Stage::Prove, found));
            assert!(steps.len() <= 11, "{carries}: {steps:?}");
        }
    }

    #[test]
    fn a_search_doubles_then_halves_then_proves() {
        use Stage::{Double, Halve, Prove};
        let doubled = [(Double, 2_000), (Double, 4_000), (Double, 8_000), (Double, 16_000)];
        let halved = [(Halve, 12_000), (Halve, 14_000), (Halve, 13_000), (Prove, 13_000)];
        assert_eq!(steps(13_500).1, [doubled, halved].concat());
    }

    #[test]
    fn search_on_busy_cores_grows_by_a_quarter_then_by_an_eighth() {
        use Stage::{Double, Prove};
        let last = [(Double, 16_000), (Double, 20_000), (Double, 22_500), (Prove, 20_000)];
        assert_eq!(steps_when_busy(21_000, 28_000).1[3..], last);
    }

    #[test]
    fn search_near_a_service_level_grows_by_a_quarter() {
        let mut search = Search::new(32_000, 100_000);
        search.measured((Stage::Double, 32_000), true, 0.4, &clear());
        search.near_level();
        assert_eq!(search.next(), Some((Stage::Double, 40_000)));
        search.measured((Stage::Double, 40_000), true, 0.4, &clear());
        assert_eq!(search.next(), Some((Stage::Double, 80_000)));
    }

    #[test]
    fn search_on_nearly_full_cores_proves_before_it_grows() {
        use Stage::{Double, Prove};
        let (mut search, steps) = steps_when_busy(24_000, 28_000);
        assert_eq!(steps[5..], [(Double, 22_500), (Prove, 22_500), (Double, 25_300)]);
        assert_eq!((search.found(), search.too_many()), (Some(22_500), Some(25_300)));
        search.overloaded();
        assert_eq!((search.found(), search.next()), (None, Some((Prove, 22_500))));
    }

    #[test]
    fn proof_that_fails_above_a_proved_size_requires_a_new_proof() {
        let mut search = Search::new(16_000, 100_000);
        for holds in [true, true, true, false] {
            search.measured(search.next().unwrap(), holds, 0.8, &clear());
        }
        // The report has the figures of the last proof.
        assert_eq!((search.found(), search.next()), (None, Some((Stage::Prove, 16_000))));
    }

    #[test]
    fn the_largest_size_ends_the_search() {
        let (search, steps) = steps(u64::MAX);
        assert_eq!((search.holds(), search.too_many()), (Some(100_000), None));
        assert_eq!(steps[6..], [(Stage::Double, 100_000), (Stage::Prove, 100_000)]);
    }

    #[test]
    fn brokers_that_carry_less_than_the_first_size_are_measured_below_it() {
        assert_eq!(steps(600).0.holds(), Some(500));
        let (search, steps) = steps(10);
        assert_eq!((search.holds(), search.too_many(), steps.len()), (None, Some(200), 4));
    }

    #[test]
    fn a_size_that_cannot_be_proved_gives_way_to_an_eighth_less() {
        let mut search = steps(13_500).0;
        search.measured((Stage::Prove, 13_000), false, 0.0, &clear());
        assert_eq!((search.next(), search.too_many()), (Some((Stage::Prove, 12_000)), Some(13_000)));
        for less in [12_000, 10_500, 9_400, 8_200, 8_000, 7_000, 6_100] {
            assert_eq!(search.next(), Some((Stage::Prove, less)));
            search.measured((Stage::Prove, less), false, 0.0, &clear());
        }
        while let Some(next) = search.next() {
            search.measured(next, false, 0.0, &clear());
        }
        assert_eq!((search.too_many(), search.upper_end()), (Some(2_000), Some(14_000)));
    }
}
