//! The check for several requests of which only one can win.

use super::{Verdict, Violation, holds};
use crate::measure::recorder::Outcome;

/// Checks all answers together. If the record was `taken` before, no request may win.
pub(crate) fn single_winner(said: &[Outcome], taken: bool) -> Verdict {
    let won = said.iter().filter(|said| **said == Outcome::Ok).count();
    holds(won + usize::from(taken) <= 1, Violation::WinnersDoubled)?;
    // A request without a definite answer may have won.
    holds(taken || said.iter().any(|said| *said != Outcome::Refused), Violation::WinnersMissing)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::measure::recorder::Outcome::{Ok as Won, Refused as Lost, Unknown};

    #[test]
    fn one_wins_and_only_one() {
        assert_eq!(single_winner(&[Won, Lost, Lost], false), Ok(()));
        assert_eq!(single_winner(&[Won, Lost, Won], false), Err(Violation::WinnersDoubled));
        assert_eq!(single_winner(&[Lost, Lost], false), Err(Violation::WinnersMissing));
        assert_eq!(single_winner(&[Lost, Unknown], false), Ok(()), "whoever is unknown may have won");
        assert_eq!(single_winner(&[Won, Unknown], false), Ok(()));
        assert_eq!(single_winner(&[Lost, Unknown], true), Ok(()));
        assert_eq!(single_winner(&[Lost, Won], true), Err(Violation::WinnersDoubled));
    }
}
