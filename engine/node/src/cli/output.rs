//! Prints answers: as tables for people, or as the node's JSON for programs.
//!
//! A reader such as `head` may end before the output does. That is no error. Tests: in this file, and
//! `engine/node/tests/http/cli.rs`.

use std::io::Write;

use clap::ValueEnum;
use jiff::Timestamp;
use serde::Serialize;
use serde_json::{Value, json};

/// The format of an answer.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum Output {
    /// For people.
    Text,
    /// For programs: what the node answered.
    Json,
}

/// An answer as the node wrote it, and as this build reads it.
pub(crate) struct Answer<T> {
    pub(crate) written: Value,
    pub(crate) read: T,
}

impl<T: Serialize> From<T> for Answer<T> {
    fn from(read: T) -> Answer<T> {
        Answer { written: json!(read), read }
    }
}

/// Prints an answer to standard output.
pub(crate) fn print<T>(output: Output, answer: &Answer<T>, describe: impl FnOnce(&T) -> String) {
    let text = match output {
        Output::Json => json_line(&answer.written),
        Output::Text => describe(&answer.read),
    };
    let _closed = std::io::stdout().write_all(text.as_bytes());
}

/// JSON escapes the control characters below the space only. A terminal obeys the others too.
fn json_line(value: &Value) -> String {
    let mut line = String::new();
    for letter in value.to_string().chars() {
        if letter.is_control() {
            line += &format!("\\u{:04x}", u32::from(letter));
        } else {
            line.push(letter);
        }
    }
    line + "\n"
}

/// A text of a model or a sender, with its control characters spelled out. Only line ends and tabs stay.
pub(crate) fn plain(text: &str) -> String {
    let mut plain = String::new();
    for letter in text.replace("\r\n", "\n").chars() {
        if letter.is_control() && !matches!(letter, '\n' | '\t') {
            plain.extend(letter.escape_default());
        } else {
            plain.push(letter);
        }
    }
    plain
}

/// Prints a message for people to standard error. `eprintln!` would panic when it is closed.
macro_rules! tell {
    ($($message:tt)*) => {{
        use std::io::Write as _;
        let _closed = writeln!(std::io::stderr(), $($message)*);
    }};
}
pub(crate) use tell;

/// The JSON form on several lines.
pub(crate) fn pretty<T: Serialize>(value: &T) -> String {
    format!("{:#}\n", json!(value))
}

/// A text in a table, on one line.
pub(crate) fn cell(text: &str) -> String {
    plain(text).lines().collect::<Vec<_>>().join(" ")
}

/// A value in a table. What is unknown stays visible.
pub(crate) fn or_dash<T: ToString>(value: Option<T>) -> String {
    value.map_or_else(|| "-".to_owned(), |value| cell(&value.to_string()))
}

/// A time to the second.
pub(crate) fn time(at: Timestamp) -> String {
    at.strftime("%Y-%m-%d %H:%M:%SZ").to_string()
}

/// Aligns columns below their heads.
pub(crate) fn table<const N: usize>(heads: [&str; N], rows: impl IntoIterator<Item = [String; N]>) -> String {
    let rows: Vec<[String; N]> = std::iter::once(heads.map(str::to_owned)).chain(rows).collect();
    let width = |column: usize| rows.iter().map(|row| row[column].chars().count()).max().unwrap_or_default();
    let widths: Vec<usize> = (0..N).map(width).collect();
    let line = |row: &[String; N]| {
        let cells = row.iter().zip(&widths).map(|(cell, width)| format!("{cell:width$}"));
        format!("{}\n", cells.collect::<Vec<_>>().join("  ").trim_end())
    };
    rows.iter().map(line).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn table_shows_what_is_unknown() {
        let cells = [cell("n1"), or_dash(None::<u64>), or_dash(Some(0)), cell("a\nb")];
        let expected = "NODE  EPOCH  SEATS  WHY\nn1    -      0      a b\n";
        assert_eq!(table(["NODE", "EPOCH", "SEATS", "WHY"], [cells]), expected);
        assert_eq!(time("2026-01-02T03:04:05.678Z".parse().unwrap()), "2026-01-02 03:04:05Z");
    }
}
