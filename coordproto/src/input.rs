//! Reads texts, durations, counts and sizes as people save and type them.
//!
//! Every file, variable and flag of both programs passes these functions. `engine::input` does the I/O.
//! Tests: in each file of `input/`.

mod duration;
mod filter;
mod json;
mod json_values;
mod number;
mod text;

pub use duration::{capped_duration, duration};
pub use filter::log_filter;
pub use json::json_text;
pub use json_values::{JSON_VALUES_MAX, has_too_many_json_values, json_values};
pub use number::{bytes, count, size};
pub use text::{UnreadableText, secret, text, trimmed, trimmed_if_one_line, value};

/// Why a text is no duration, count, size or log filter, and how to write it. Of a number, it quotes only digits.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{rule}")]
#[non_exhaustive]
pub struct InvalidInput {
    /// What is wrong, and how to fix it.
    pub rule: String,
    /// Whether the text has two readings, as `500.000` has.
    pub ambiguous: bool,
}

impl InvalidInput {
    fn new(rule: impl Into<String>) -> InvalidInput {
        InvalidInput { rule: rule.into(), ambiguous: false }
    }

    /// The question for a mark that separates either thousands or a fraction.
    fn ask(whole: &str, mark: char, rest: &str) -> InvalidInput {
        let fraction = format!("{whole}.{rest}");
        let fraction = fraction.trim_end_matches('0').trim_end_matches('.');
        let rule = format!("{whole}{mark}{rest} is ambiguous: is it {whole}{rest} or {fraction}? Write one of these");
        InvalidInput { rule, ambiguous: true }
    }
}

/// Whether a mark between these digits may separate thousands.
fn may_be_thousands(whole: &str, rest: &str) -> bool {
    (1..=3).contains(&whole.len()) && !whole.starts_with('0') && rest.len() == 3
}
