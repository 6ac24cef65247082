//! Adds a regression on purpose, to test the gates. `CREWLET_PLANT` names a path or an operation.
//!
//! Every tenth run of that path is done twice, or every run of that operation. No table is written meanwhile.
//! `benches/prove` runs a gate with and without the regression.
//!
//! Tests: in this file.

use crate::baseline::is_written;
use crate::paths::ALL;
use crate::timed::rows::ROWS;
use crate::work::EACH;

/// The environment variable with the name.
pub const PLANT: &str = "CREWLET_PLANT";

/// The name of the slowed benchmark, if any.
///
/// # Errors
/// An unknown name, a path that is too long to repeat ten times, a run that writes a baseline, or an invalid
/// `CREWLET_BASELINE`.
pub fn planted() -> Result<Option<String>, String> {
    let is_written = is_written()?;
    let Some(name) = engine::input::variable(PLANT).map_err(|error| error.to_string())? else { return Ok(None) };
    if is_written {
        return Err(format!("{PLANT} is set: what is planted is not written down"));
    }
    checked(name).map(Some)
}

fn checked(name: String) -> Result<String, String> {
    match ALL.iter().find(|path| path.name == name) {
        Some(path) if path.counted < EACH => Err(format!("{PLANT}: {name} is done too seldom to be planted in")),
        None if ROWS.iter().all(|row| row.name != name) => Err(format!("{PLANT}: nothing is called {name:?}")),
        _ => Ok(name),
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use super::*;
    use crate::baseline::Baseline;
    use crate::instructions::judge;
    use crate::verdict::Wrong;
    use crate::work::{Path, on};

    thread_local! {
        static RUNS: Cell<u64> = const { Cell::new(0) };
    }

    /// A path that counts its runs. They replace the instructions in these tests.
    const COUNTED: Path = Path::quick("counted", || on((), |()| RUNS.set(RUNS.get() + 1)));

    /// The count of the instruction gate for a path.
    fn counted(path: Path) -> u64 {
        let mut work = path.ready();
        let before = RUNS.get();
        work.run();
        RUNS.get() - before
    }

    #[test]
    fn a_planted_path_fails_the_instruction_gate_and_the_same_path_without_does_not() {
        let baseline = Baseline { rows: vec![("counted".to_owned(), vec![64.0])], ..Baseline::default() };
        assert_eq!(judge(&[("counted", counted(COUNTED))], &baseline), []);
        let wrong = judge(&[("counted", counted(COUNTED.planted()))], &baseline);
        let why = "counted: 70 instructions, 64 in the baseline: +9.4 %, at most +3 %";
        assert_eq!(wrong, [Wrong::Changed(why.to_owned())]);
    }

    #[test]
    fn every_tenth_run_is_done_twice_however_they_are_asked_for() {
        for step in [1, 3, 7, 50] {
            let (mut work, before) = (COUNTED.planted().warm(), RUNS.get());
            for _ in 0..100 {
                work.prepare(step);
                work.run();
            }
            assert_eq!(RUNS.get() - before, step as u64 * 110, "in steps of {step}");
        }
    }

    #[test]
    fn a_plant_that_no_gate_would_see_is_refused() {
        for good in ["leader read", "one broker: renew a seat", "three brokers: get a record"] {
            assert_eq!(checked(good.to_owned()), Ok(good.to_owned()));
        }
        for bad in ["", "reader lead", "renew a seat", "index: 10,000 keys"] {
            assert!(checked(bad.to_owned()).is_err(), "{bad}");
        }
    }
}
