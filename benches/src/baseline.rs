//! Reads and writes the checked-in tables that later runs are compared with.
//!
//! The tables are text, so that a diff is readable. A line with `#` is a comment. A line with `@` is a fact about the
//! machine or the tools. Any other line is a name with its numbers:
//!
//! ```text
//! @ rustc | rustc 1.95.0
//! leader read | 1893
//! ```
//!
//! Tests: in this file.

use std::fmt::Write as _;
use std::path::{Path, PathBuf};
use std::process::Command;

use engine::input;

/// The largest table that is read.
const TABLE_BYTES_MAX: usize = 1 << 20;

/// The longest name that widens its column.
const NAME_CHARS_MAX: usize = 100;

/// The environment variable that makes a run write its table.
pub(crate) const MODE: &str = "CREWLET_BASELINE";

/// A checked-in table.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Baseline {
    /// The comments at the top.
    pub head: String,
    /// The facts about the machine and the tools.
    pub made_on: Vec<Fact>,
    /// Numbers by name, in the order of the file.
    pub rows: Vec<(String, Vec<f64>)>,
}

/// A fact about a machine or a tool, by name.
pub type Fact = (String, String);

/// A checked-in table of this package.
#[derive(Clone, Copy, Debug)]
pub struct Table {
    /// The file name.
    pub file: &'static str,
    /// The number of columns.
    pub each: usize,
}

impl Table {
    /// Reads the table with [`Baseline::parse`].
    ///
    /// # Errors
    /// If it cannot be read, with its path.
    pub fn read(&self) -> Result<Baseline, String> {
        self.read_at(&self.path())
    }

    /// Reads a table of this kind from another file.
    pub(crate) fn read_at(&self, path: &Path) -> Result<Baseline, String> {
        let text = input::text(path, TABLE_BYTES_MAX).map_err(|error| format!("{}: {error}", path.display()))?;
        Baseline::parse(&text, self.each).map_err(|why| format!("{}: {why}", path.display()))
    }

    /// Replaces the table.
    ///
    /// # Errors
    /// If it cannot be written, with its path.
    pub fn write(&self, baseline: &Baseline) -> Result<(), String> {
        let path = self.path();
        std::fs::write(&path, baseline.render()).map_err(|error| format!("{}: {error}", path.display()))
    }

    fn path(&self) -> PathBuf {
        Path::new(env!("CARGO_MANIFEST_DIR")).join(self.file)
    }
}

impl Baseline {
    /// Reads a table with `each` numbers in a row.
    ///
    /// # Errors
    /// An invalid line, a duplicate name, an infinite number, a row with missing or extra columns, or no rows.
    pub fn parse(text: &str, each: usize) -> Result<Baseline, String> {
        let mut baseline = Baseline::default();
        for (number, line) in (1..).zip(text.lines()) {
            if line.trim().is_empty() || line.starts_with('#') {
                baseline.head += line;
                baseline.head.push('\n');
                continue;
            }
            let mut cells = line.split('|').map(str::trim);
            let name = cells.next().unwrap_or_default();
            if let Some(fact) = name.strip_prefix('@') {
                let value = cells.next().ok_or_else(|| format!("line {number}: a fact without a value"))?;
                baseline.made_on.push((fact.trim().to_owned(), value.to_owned()));
                continue;
            }
            let number_of = |cell: &str| {
                let parsed = cell.parse().ok().filter(|parsed: &f64| parsed.is_finite());
                parsed.ok_or_else(|| format!("line {number}: {cell:?} is no number"))
            };
            let numbers = cells.map(number_of).collect::<Result<Vec<f64>, String>>()?;
            if numbers.len() != each {
                return Err(format!("line {number}: {name:?} with {} numbers, not {each}", numbers.len()));
            }
            if baseline.of(name).is_some() {
                return Err(format!("line {number}: {name:?} for the second time"));
            }
            baseline.rows.push((name.to_owned(), numbers));
        }
        if baseline.rows.is_empty() { Err("a table without rows".to_owned()) } else { Ok(baseline) }
    }

    /// Reports the benchmarks that are in the table and did not run. A removed benchmark would otherwise go unnoticed. New
    /// benchmarks are not reported.
    pub fn missing<'a>(&self, ran: impl Iterator<Item = &'a str>) -> Vec<String> {
        let ran: Vec<&str> = ran.collect();
        let gone = self.rows.iter().map(|(name, _)| name).filter(|name| !ran.contains(&name.as_str()));
        gone.map(|name| format!("{name}: in the baseline, and missing from this run")).collect()
    }

    /// The numbers of a name.
    pub fn of(&self, name: &str) -> Option<&[f64]> {
        self.rows.iter().find(|(known, _)| known == name).map(|(_, numbers)| numbers.as_slice())
    }

    /// Formats the table. Whole numbers have no decimals.
    pub fn render(&self) -> String {
        let width = self.rows.iter().map(|(name, _)| name.chars().count()).max().unwrap_or_default();
        let width = width.min(NAME_CHARS_MAX);
        let mut text = self.head.clone();
        for (fact, value) in &self.made_on {
            let _ = writeln!(text, "@ {fact} | {value}");
        }
        for (name, numbers) in &self.rows {
            let cells: String = numbers.iter().map(|number| format!(" | {number:>9}")).collect();
            let _ = writeln!(text, "{name:width$}{cells}");
        }
        text
    }

    /// The differences between this machine and the baseline's, one line each.
    pub fn elsewhere(&self, here: &[Fact]) -> Vec<String> {
        let told = |(fact, value): &Fact, there: &[Fact]| match there.iter().find(|(known, _)| known == fact) {
            Some((_, same)) if same == value => None,
            Some((_, other)) => Some(format!("{fact}: {value} here, {other} in the baseline")),
            None => Some(format!("{fact}: {value} here, nothing in the baseline")),
        };
        here.iter().filter_map(|fact| told(fact, &self.made_on)).collect()
    }
}

/// Whether this run writes a new baseline.
///
/// # Errors
/// `CREWLET_BASELINE` has another value than `write`.
pub fn is_written() -> Result<bool, String> {
    means_write(&input::variable(MODE).map_err(|error| error.to_string())?.unwrap_or_default())
}

fn means_write(mode: &str) -> Result<bool, String> {
    match &*mode.trim().to_ascii_lowercase() {
        "" => Ok(false),
        "write" => Ok(true),
        _ => Err(format!("{MODE} is {mode:?}: set it to `write`, or unset it to compare")),
    }
}

/// The first line that a program prints, or the error if it cannot be run.
pub fn first_line(program: &str, arguments: &[&str]) -> String {
    match Command::new(program).args(arguments).output() {
        Ok(output) => String::from_utf8_lossy(&output.stdout).lines().next().unwrap_or_default().trim().to_owned(),
        Err(error) => format!("not run: {error}"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TEXT: &str = "# For people.\n@ rustc | rustc 1.95.0\nleader read |      1893\nkey         |         7\n";

    fn facts(rustc: &str) -> [Fact; 1] {
        [("rustc".to_owned(), rustc.to_owned())]
    }

    #[test]
    fn what_is_read_is_written_again() {
        let baseline = Baseline::parse(TEXT, 1).unwrap();
        assert_eq!(baseline.of("leader read"), Some(&[1893.0][..]));
        assert_eq!(baseline.of("leader"), None);
        assert_eq!(baseline.render(), TEXT);
    }

    #[test]
    fn mode_is_write_or_empty_or_refused() {
        assert_eq!(["", "write", " Write"].map(means_write), [Ok(false), Ok(true), Ok(true)]);
        assert!(means_write("1").unwrap_err().starts_with("CREWLET_BASELINE is \"1\""));
    }

    #[test]
    fn a_line_that_says_nothing_is_refused() {
        for text in ["a", "a | b", "a | 1\na | 2", "@ rustc", "a | inf", "a | NaN", "a | 1 | 2", "", "# no rows\n"] {
            assert!(Baseline::parse(text, 1).is_err(), "{text}");
        }
    }

    #[test]
    fn what_went_missing_is_broken_and_what_is_new_is_not() {
        let baseline = Baseline::parse(TEXT, 1).unwrap();
        let missing = |ran: &[&str]| baseline.missing(ran.iter().copied());
        let gone = ["key: in the baseline, and missing from this run"];
        assert_eq!(missing(&["leader read", "key"]), [""; 0]);
        assert_eq!(missing(&["leader read"]), gone);
        assert_eq!(missing(&["leader read", "key", "new"]), [""; 0]);
        assert_eq!(missing(&["leader read", "new"]), gone, "one that is new stands in for none that is gone");
    }

    #[test]
    fn another_compiler_is_told() {
        let baseline = Baseline::parse(TEXT, 1).unwrap();
        assert_eq!(baseline.elsewhere(&facts("rustc 1.95.0")), Vec::<String>::new());
        assert_eq!(
            baseline.elsewhere(&facts("rustc 1.96.0")),
            ["rustc: rustc 1.96.0 here, rustc 1.95.0 in the baseline"]
        );
        let none = Baseline::default().elsewhere(&facts("rustc 1.95.0"));
        assert_eq!(none, ["rustc: rustc 1.95.0 here, nothing in the baseline"]);
    }
}
