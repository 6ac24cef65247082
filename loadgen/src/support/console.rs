//! Output on the console. Progress and messages go to stderr, so that stdout contains only the results.
//!
//! Every text passes [`nodeproto::terminal`] here. Tests: in this file, and `loadgen/tests/scenarios/input.rs`.

use std::fmt::Display;
use std::io::{self, IsTerminal, Write};
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};

use nodeproto::terminal;

use crate::support::exit::Exit;

/// The sequences that a result uses on a terminal: plain, bold and red.
const STYLES: [&str; 3] = ["\x1b[0m", "\x1b[1m", "\x1b[31m"];

/// How many lines of progress the terminal shows now.
static SHOWN: AtomicUsize = AtomicUsize::new(0);

static QUIET: AtomicBool = AtomicBool::new(false);

/// Where progress goes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Progress {
    /// To a terminal: lines that are rewritten in place.
    Live,
    /// To a file or a pipe: a line now and then.
    Plain,
    /// Nowhere.
    None,
}

/// Shows no progress from now on.
pub fn hide_progress() {
    QUIET.store(true, Ordering::Relaxed);
}

pub(crate) fn progress() -> Progress {
    match QUIET.load(Ordering::Relaxed) {
        true => Progress::None,
        false if io::stderr().is_terminal() => Progress::Live,
        false => Progress::Plain,
    }
}

/// Shows lines of progress on the terminal, in place of the last ones.
pub(crate) fn show_progress(lines: &[String]) {
    let text = rewritten(lines, SHOWN.swap(lines.len(), Ordering::Relaxed));
    let _closed = io::stderr().write_all(text.as_bytes());
}

fn rewritten(lines: &[String], shown: usize) -> String {
    // Wrapping is off, because a wrapped line takes more than one.
    let lines: String = lines.iter().map(|line| format!("{}\n", terminal::line(line))).collect();
    format!("{}\x1b[?7l{lines}\x1b[?7h", cleared(shown))
}

/// Removes this many lines above the cursor.
fn cleared(shown: usize) -> String {
    if shown == 0 { String::new() } else { format!("\r\x1b[{shown}A\x1b[J") }
}

/// Removes the lines of progress, so that other output takes their place.
pub fn clear_progress() {
    let text = cleared(SHOWN.swap(0, Ordering::Relaxed));
    if !text.is_empty() {
        let _closed = io::stderr().write_all(text.as_bytes());
    }
}

/// Prints text on stdout.
///
/// # Errors
/// The exit code of a failed write, which is also reported on stderr. A closed pipe is not an error.
pub(crate) fn print(text: &str) -> Result<(), Exit> {
    let text = escaped(text, may_colour(&io::stdout()));
    let mut out = io::stdout().lock();
    match out.write_all(text.as_bytes()).and_then(|()| out.flush()) {
        Err(error) if error.kind() != io::ErrorKind::BrokenPipe => {
            Err(fail(Exit::Failed, format_args!("the report could not be printed: {error}")))
        }
        _ => Ok(()),
    }
}

/// Escapes all that a terminal would obey. With `colour`, the [`STYLES`] stay.
fn escaped(text: &str, colour: bool) -> String {
    let mut shown = String::new();
    let mut rest = text;
    while let Some(at) = rest.find('\x1b') {
        let style = STYLES.into_iter().find(|style| colour && rest[at..].starts_with(style));
        let end = if style.is_some() { at } else { at + 1 };
        shown.extend([&*terminal::lines(&rest[..end]), style.unwrap_or_default()]);
        rest = &rest[end + style.map_or(0, str::len)..];
    }
    shown.extend([terminal::lines(rest)]);
    shown
}

/// Prints a message on stderr. Ignores a closed stderr.
pub(crate) fn say(text: impl Display) {
    clear_progress();
    let _closed = writeln!(io::stderr(), "{}", terminal::message(&text.to_string()));
}

/// Names an argument that has no effect, or another one than it seems to have.
pub(crate) fn warn(text: impl Display) {
    say(format_args!("loadgen: warning: {text}"));
}

/// Reports why the command fails, and returns its exit code.
pub(crate) fn fail(exit: Exit, why: impl Display) -> Exit {
    say(format_args!("loadgen: {why}"));
    exit
}

/// Whether a stream may have colour: on a terminal, unless `NO_COLOR` is set (no-color.org).
pub fn may_colour(stream: &impl IsTerminal) -> bool {
    stream.is_terminal() && std::env::var_os("NO_COLOR").is_none_or(|set| set.is_empty())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn progress_replaces_the_lines_before_it() {
        let lines = ["a".to_owned(), "b".to_owned()];
        assert_eq!(rewritten(&lines, 0), "\x1b[?7la\nb\n\x1b[?7h");
        assert_eq!(rewritten(&lines, 2), "\r\x1b[2A\x1b[J\x1b[?7la\nb\n\x1b[?7h");
        assert_eq!(cleared(0), "");
    }

    #[test]
    fn result_keeps_only_its_own_styles() {
        let text = "\x1b[1mok\x1b[0m\x07\n\x1b[2J\x1b";
        assert_eq!(escaped(text, true), "\x1b[1mok\x1b[0m\\u{7}\n\\u{1b}[2J\\u{1b}");
        assert_eq!(escaped(text, false), terminal::lines(text));
    }
}
