//! Adds a regression on purpose, to test the gates. `CREWLET_PLANT` names a path or an operation.
//!
//! Every tenth run of that path is done twice, or every run of that operation. `cpu: OPERATION` adds work to the client
//! instead, and `sleep: OPERATION` a wait. No table is written meanwhile. `benches/prove` runs a gate with and without the
//! regression.
//!
//! Tests: in this file.

use std::fmt;

use crate::baseline::is_written;
use crate::paths::ALL;
use crate::timed::rows::ROWS;
use crate::timed::stand::Loss;
use crate::work::EACH;

/// The environment variable with the name.
pub const PLANT: &str = "CREWLET_PLANT";

/// A regression in one benchmark.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Plant {
    /// The path or the operation.
    pub name: String,
    /// What gets worse. A path can only be repeated.
    pub loss: Loss,
}

fn prefix(loss: Loss) -> &'static str {
    match loss {
        Loss::Repeat => "",
        Loss::ClientCpu => "cpu: ",
        Loss::Sleep => "sleep: ",
    }
}

impl fmt::Display for Plant {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "{}{}", prefix(self.loss), self.name)
    }
}

/// The planted regression, if any.
///
/// # Errors
/// An unknown name, a path that is too long to repeat ten times, a run that writes a baseline, or an invalid
/// `CREWLET_BASELINE`.
pub fn planted() -> Result<Option<Plant>, String> {
    let is_written = is_written()?;
    let Some(text) = engine::input::variable(PLANT).map_err(|error| error.to_string())? else { return Ok(None) };
    if is_written {
        return Err(format!("{PLANT} is set: what is planted is not written down"));
    }
    parse(&text).map(Some)
}

fn parse(text: &str) -> Result<Plant, String> {
    let with_prefix = |loss: Loss| Some((loss, text.strip_prefix(prefix(loss))?));
    let (loss, name) = [Loss::ClientCpu, Loss::Sleep].into_iter().find_map(with_prefix).unwrap_or((Loss::Repeat, text));
    match ALL.iter().find(|path| path.name == text) {
        Some(path) if path.counted < EACH => Err(format!("{PLANT}: {name} is done too seldom to be planted in")),
        None if ROWS.iter().all(|row| row.name != name) => Err(format!("{PLANT}: nothing is called {text:?}")),
        _ => Ok(Plant { name: name.to_owned(), loss }),
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use super::*;
    use crate::baseline::Baseline;
    use crate::instructions::Expected;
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
        let expected = Expected::of_table(baseline);
        assert_eq!(expected.judge(&[("counted", counted(COUNTED))]).reasons, [""; 0]);
        let why = "counted: 70 instructions, 64 expected: +9.4 %, at most +3 %";
        assert_eq!(expected.judge(&[("counted", counted(COUNTED.planted()))]).reasons, [why]);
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
        for (good, loss) in [
            ("leader read", Loss::Repeat),
            ("three brokers: get a record", Loss::Repeat),
            ("cpu: one broker: renew a seat", Loss::ClientCpu),
            ("sleep: one broker: renew a seat", Loss::Sleep),
        ] {
            assert_eq!(parse(good).map(|plant| (plant.to_string(), plant.loss)), Ok((good.to_owned(), loss)));
        }
        for bad in ["", "reader lead", "renew a seat", "index: 10,000 keys", "sleep: leader read"] {
            assert!(parse(bad).is_err(), "{bad}");
        }
    }
}
