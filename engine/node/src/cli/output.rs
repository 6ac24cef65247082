//! Prints answers: as tables for people, or as the node's JSON for programs.
//!
//! Every command prints through this file, which escapes what a terminal would obey. A reader such as `head` may end before
//! the output does. That is no error. Uses [`nodeproto::terminal`]. Tests: in this file, and `engine/node/tests/node/terminal.rs`.

use std::io::Write;
use std::os::fd::AsFd;

use clap::ValueEnum;
use jiff::Timestamp;
use nodeproto::terminal;
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};
use tokio::io::Interest;
use tokio::net::unix::pipe;

/// The widest cell that widens its column. A wider one shifts only its own row.
const COLUMN_CHARS_MAX: usize = 64;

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

/// Prints an answer to standard output. `describe` gets every text of it on one line, so that no field can forge a row.
pub(crate) fn print<T: DeserializeOwned>(output: Output, answer: &Answer<T>, describe: impl FnOnce(&T) -> String) {
    print_text(output, answer, |read| describe(terminal::fields(&answer.written).as_ref().unwrap_or(read)));
}

/// As [`print()`], for an answer with texts of several lines. `describe` passes its other texts through [`cell`].
pub(crate) fn print_text<T>(output: Output, answer: &Answer<T>, describe: impl FnOnce(&T) -> String) {
    match output {
        Output::Json => write(&terminal::json(&format!("{}\n", answer.written))),
        Output::Text => write(&describe(&answer.read)),
    }
}

/// Prints an answer as JSON in both formats, so that a program can read it back. For people it has several lines.
pub(crate) fn print_data<T: Serialize>(output: Output, answer: &Answer<T>) {
    print_text(output, answer, |read| terminal::json(&format!("{:#}\n", json!(read))).into_owned());
}

/// Writes lines to standard output.
pub(crate) fn write(text: &str) {
    let _closed = std::io::stdout().write_all(terminal::lines(text).as_bytes());
}

/// Waits until the reader of standard output has ended, as `head` does. A command without an end of its own needs that.
pub(crate) async fn closed() {
    // The checked form would make the pipe non-blocking, also for `write`. A file cannot be watched, and has no reader.
    let pipe = std::io::stdout().as_fd().try_clone_to_owned().and_then(pipe::Sender::from_owned_fd_unchecked);
    if let Ok(pipe) = pipe
        && pipe.ready(Interest::ERROR).await.is_ok()
    {
        return;
    }
    std::future::pending().await
}

/// Prints one line for people to standard error. A line end in it is escaped.
macro_rules! tell {
    ($($message:tt)*) => {
        $crate::cli::output::tell_lines(&nodeproto::terminal::line(&format!($($message)*)))
    };
}
pub(crate) use tell;

/// Prints a message of several lines to standard error. `eprintln!` would panic when it is closed.
pub(crate) fn tell_lines(text: &str) {
    let _closed = writeln!(std::io::stderr(), "{}", terminal::message(text));
}

/// A text on one line, such as an argument or a file's name.
pub(crate) fn cell(text: &str) -> String {
    terminal::line(text).into_owned()
}

/// A value in a table. What is unknown stays visible.
pub(crate) fn or_dash<T: ToString>(value: Option<T>) -> String {
    value.map_or_else(|| "-".to_owned(), |value| cell(&value.to_string()))
}

/// A time to the second.
pub(crate) fn time(at: Timestamp) -> String {
    at.strftime("%Y-%m-%d %H:%M:%SZ").to_string()
}

/// A sentence of the node, with each time in it spelled as [`time`] does.
pub(crate) fn with_times(sentence: &str) -> String {
    let respell = |word: &str| {
        let bare = word.trim_end_matches([',', '.', ':', ';']);
        bare.parse().map_or_else(|_| word.to_owned(), |at| time(at) + &word[bare.len()..])
    };
    sentence.split(' ').map(respell).collect::<Vec<_>>().join(" ")
}

/// Aligns columns below their heads. A huge cell is cut.
pub(crate) fn table<const N: usize>(heads: [&str; N], rows: impl IntoIterator<Item = [String; N]>) -> String {
    let rows = std::iter::once(heads.map(str::to_owned)).chain(rows);
    let rows: Vec<[String; N]> = rows.map(|row| row.map(|text| terminal::cell(&text).into_owned())).collect();
    let width = |column: usize| {
        let widths = rows.iter().map(|row| row[column].chars().count());
        widths.filter(|width| *width <= COLUMN_CHARS_MAX).max().unwrap_or_default()
    };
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
        let expected = "NODE  EPOCH  SEATS  WHY\nn1    -      0      a\\nb\n";
        assert_eq!(table(["NODE", "EPOCH", "SEATS", "WHY"], [cells]), expected);
        assert_eq!(time("2026-01-02T03:04:05.678Z".parse().unwrap()), "2026-01-02 03:04:05Z");
    }

    #[test]
    fn times_in_a_sentence_get_the_spelling_of_the_tables() {
        let sentence = "spent until 2026-02-01T00:00:00Z, or  2026-02-01 and 20260201";
        assert_eq!(with_times(sentence), "spent until 2026-02-01 00:00:00Z, or  2026-02-01 and 20260201");
    }

    #[test]
    fn table_with_a_huge_cell_cuts_it_and_pads_no_other_row() {
        let row = |name: String| [name, "x".to_owned()];
        let rows = std::iter::once(row("L".repeat(70_000))).chain(vec![row("seat".to_owned()); 25_000]);
        let text = table(["NAME", "WHY"], rows);
        let huge = format!("{}… (69000 more characters)  x\n", "L".repeat(terminal::CELL_CHARS_MAX));
        assert_eq!(text, format!("NAME  WHY\n{huge}{}", "seat  x\n".repeat(25_000)));
    }
}
