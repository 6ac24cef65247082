//! Reads a duration such as `500ms`, `1m30s`, `1.5h` or `1w`.
//!
//! Uses jiff's parsers. Tests: in this file.

use std::time::Duration;

use jiff::{SignedDuration, Span, SpanRelativeTo};

use super::{InvalidInput, may_be_thousands};

/// Keeps sums below 2^63 nanoseconds, so that a start plus a duration cannot overflow.
const DURATION_MAX: Duration = Duration::from_secs(100 * 365 * 86_400);

const DURATION_ADVICE: &str = "write a number and a unit, such as 500ms, 90s, 1m30s, 1.5h, 1d or 1w";

/// Reads a duration of zero or more. A day has 24 hours. Only `0` needs no unit.
///
/// # Errors
/// A missing or unknown unit, an ambiguous spelling, a negative duration, or more than 100 years.
pub fn duration(text: &str) -> Result<Duration, InvalidInput> {
    match unbounded(text)? {
        duration if duration <= DURATION_MAX => Ok(duration),
        _ => Err(too_long()),
    }
}

/// As [`duration`], but more than 100 years count as 100 years. Scripts write `999999h` for a wait without an end.
///
/// # Errors
/// A missing or unknown unit, an ambiguous spelling, or a negative duration.
pub fn capped_duration(text: &str) -> Result<Duration, InvalidInput> {
    Ok(unbounded(text)?.min(DURATION_MAX))
}

fn unbounded(text: &str) -> Result<Duration, InvalidInput> {
    let text = text.trim();
    if text == "0" {
        return Ok(Duration::ZERO);
    }
    refuse_ambiguous(text)?;
    let duration = Duration::try_from(signed(&text.to_ascii_lowercase())?);
    duration.map_err(|_| InvalidInput::new("the duration is negative; write it without a sign"))
}

fn signed(text: &str) -> Result<SignedDuration, InvalidInput> {
    if let Ok(signed) = text.parse() {
        return Ok(signed);
    }
    let Ok(span) = text.parse::<Span>() else {
        let cause = match text {
            "" => "the duration is empty",
            _ if text.bytes().all(|byte| byte.is_ascii_digit() || byte == b'.') => "the unit is missing",
            _ if text.contains(['.', ',']) && text.contains(['d', 'w']) => "days and weeks take no fraction",
            _ => "this is no duration, or one of more than 100 years",
        };
        return Err(InvalidInput::new(format!("{cause}; {DURATION_ADVICE}")));
    };
    if span.get_years() != 0 || span.get_months() != 0 {
        return Err(InvalidInput::new("months and years have no fixed length; write days, such as 30d"));
    }
    span.to_duration(SpanRelativeTo::days_are_24_hours()).map_err(|_| too_long())
}

fn too_long() -> InvalidInput {
    InvalidInput::new("a duration is at most 100 years")
}

/// jiff takes a comma for a decimal mark. Other tools take `M` for months.
fn refuse_ambiguous(text: &str) -> Result<(), InvalidInput> {
    let is_digit = |letter: char| letter.is_ascii_digit();
    if let Some((before, after)) = text.rsplit_once(',') {
        let whole = &before[before.trim_end_matches(is_digit).len()..];
        let rest = &after[..after.len() - after.trim_start_matches(is_digit).len()];
        if may_be_thousands(whole, rest) {
            return Err(InvalidInput::ask(whole, ',', rest));
        }
    }
    let mut units = text.split(|letter: char| !letter.is_alphabetic());
    if !text.contains(['T', 't']) && units.any(|unit| unit == "M") {
        let rule = "M is ambiguous: write m for minutes, or days for months".to_owned();
        return Err(InvalidInput { rule, ambiguous: true });
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn duration_is_read_in_each_spelling() {
        for (text, millis) in [
            ("0", 0),
            ("500ms", 500),
            ("1m30s", 90_000),
            ("1.5h", 5_400_000),
            ("1,5h", 5_400_000),
            (" 90 S\r", 90_000),
            ("2 hours", 7_200_000),
            ("1d", 86_400_000),
            ("1w 1d 1s", 691_201_000),
            ("PT5M", 300_000),
            ("P1DT5M", 86_700_000),
        ] {
            assert_eq!(duration(text), Ok(Duration::from_millis(millis)), "{text}");
        }
    }

    #[test]
    fn refusal_names_its_cause() {
        for (text, cause) in [
            ("", "empty"),
            ("30", "unit is missing"),
            ("-5s", "negative"),
            ("1mo", "no fixed length"),
            ("1M", "ambiguous"),
            ("1,500ms", "is it 1500 or 1.5?"),
            ("1.5d", "no fraction"),
            ("9999999999h", "100 years"),
            ("soon", "no duration"),
        ] {
            let error = duration(text).unwrap_err();
            assert!(error.rule.contains(cause), "{text}: {error}");
        }
    }
}
