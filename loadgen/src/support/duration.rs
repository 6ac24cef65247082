//! Values on the command line: counts, and durations such as `500ms`, `1m30s`, `1.5h`.
//!
//! A duration always needs a unit, so that `30` cannot mean nanoseconds in one flag and seconds in another. Uses
//! [`coordproto::input`]. Tests: in this file.

use std::time::Duration;

use coordproto::input;
use jiff::fmt::friendly::{Designator, Spacing, SpanPrinter};
use serde::Serializer;

/// Parses a duration longer than zero, as a clap value parser.
pub(crate) fn parse(text: &str) -> Result<Duration, String> {
    let wrong = |rule: &str| format!("`{text}` is not a duration: {rule}");
    let duration = input::duration(text).map_err(|error| wrong(&error.rule))?;
    if duration.is_zero() { Err(wrong("it must be longer than zero")) } else { Ok(duration) }
}

/// Parses a duration in whole seconds.
pub(crate) fn whole_seconds(text: &str) -> Result<Duration, String> {
    match parse(text)? {
        whole if whole.subsec_nanos() == 0 => Ok(whole),
        part => Err(format!("this time counts in whole seconds; write {}s", part.as_secs() + 1)),
    }
}

/// Formats a duration so that [`parse`] returns the same value: `90s` becomes `1m30s`.
pub(crate) fn format(duration: Duration) -> String {
    SpanPrinter::new().spacing(Spacing::None).designator(Designator::Compact).unsigned_duration_to_string(&duration)
}

/// Writes a duration as [`format()`] does.
pub(crate) fn serialize<S: Serializer>(duration: &Duration, serializer: S) -> Result<S::Ok, S::Error> {
    serializer.serialize_str(&format(*duration))
}

/// Parses a count within bounds, like `2500`, `10k` or `1.5M`.
pub(crate) fn count<const LEAST: usize, const MOST: usize>(text: &str) -> Result<usize, String> {
    let rule = format!("a whole number from {LEAST} to {MOST} is expected");
    match input::count(text).map(usize::try_from) {
        Ok(Ok(number)) if (LEAST..=MOST).contains(&number) => Ok(number),
        Ok(_) => Err(rule),
        Err(error) => Err(format!("{rule}: {error}")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn duration_is_parsed_exactly_and_formatted_alike() {
        for (input, nanos, formatted) in [
            ("30s", 30_000_000_000, "30s"),
            ("1m30s", 90_000_000_000, "1m30s"),
            ("90s", 90_000_000_000, "1m30s"),
            ("1.5h", 5_400_000_000_000, "1h30m"),
            ("1d", 86_400_000_000_000, "24h"),
            ("90us", 90_000, "90µs"),
            ("1h0.25s", 3_600_250_000_000, "1h250ms"),
        ] {
            let parsed = parse(input).unwrap();
            assert_eq!((parsed, format(parsed).as_str()), (Duration::from_nanos(nanos), formatted), "{input}");
            assert_eq!(parse(formatted).unwrap(), parsed, "{input}");
        }
    }

    #[test]
    fn number_may_be_in_thousands_or_millions() {
        let count = count::<1, 2_000_000>;
        assert_eq!(["7", "10k", "2M"].map(|input| count(input).ok()), [Some(7), Some(10_000), Some(2_000_000)]);
        assert_eq!(["1.5k", "10K", "10_000", "+07"].map(|input| count(input).unwrap()), [1_500, 10_000, 10_000, 7]);
        for wrong in ["0", "3M", "k", "-1k", "99999999999999999k"] {
            assert!(count(wrong).unwrap_err().starts_with("a whole number from 1 to 2000000 is expected"), "{wrong}");
        }
        assert!(count("10.000").unwrap_err().contains("is it 10000 or 10?"));
    }

    #[test]
    fn refusal_names_the_input_and_the_rule() {
        for (input, rule) in [
            ("30", "unit"),
            ("0", "longer than zero"),
            ("", "empty"),
            ("1mo", "no fixed length"),
            ("0.5ns", "write a number and a unit"),
            ("0s", "longer than zero"),
            ("-5s", "negative"),
            ("9999999999h", "at most 100 years"),
        ] {
            let error = parse(input).unwrap_err();
            assert!(error.contains(&format!("`{input}` is not a duration")) && error.contains(rule), "{error}");
        }
    }
}
