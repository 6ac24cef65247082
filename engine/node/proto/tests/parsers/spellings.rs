//! Texts, numbers and durations, written in each way that `input` accepts, read as what was meant.

use std::time::Duration;

use coordproto::input;
use proptest::prelude::*;
use proptest::sample::select;

use crate::input::encodings;

const MARKS: &[&str] = &["", "_", " ", "\u{a0}", "\u{202f}", "\u{2009}", "'", "’", ",", "."];
const LINE_ENDS: &[&str] = &["\n", "\r\n"];

/// Numbers of every length.
fn numbers() -> impl Strategy<Value = u64> {
    (any::<u64>(), 0..64_u32).prop_map(|(bits, shift)| bits >> shift)
}

fn grouped(number: u64, mark: &str) -> String {
    let digits = number.to_string();
    let groups = digits.as_bytes().rchunks(3).rev().map(String::from_utf8_lossy);
    groups.collect::<Vec<_>>().join(mark)
}

/// What an editor or a shell leaves before and after a value.
fn padding() -> impl Strategy<Value = (String, String)> {
    ("[ \t]{0,2}", "[ \t]{0,2}(\n|\r\n|\r)?")
}

/// Each encoding with a byte order mark, and UTF-8 without one.
fn saved(text: &str) -> impl Iterator<Item = Vec<u8>> {
    encodings(&format!("\u{feff}{text}")).into_iter().chain([text.into()])
}

proptest! {
    #[test]
    fn text_in_any_encoding_and_line_end_reads_as_the_clean_one(
        lines in prop::collection::vec(("[ -~]{0,3}[^\0\r\n\u{feff}]{0,8}", select(LINE_ENDS)), 0..8),
        last in "[^\0\r\n\u{feff}]{0,8}",
    ) {
        let (mut written, mut clean) = (String::new(), String::new());
        for (line, end) in &lines {
            written.extend([line.as_str(), end]);
            clean.extend([line, "\n"]);
        }
        for bytes in saved(&(written + &last)) {
            prop_assert_eq!(input::text(&bytes).unwrap(), format!("{clean}{last}"));
        }
    }

    #[test]
    fn secret_in_any_encoding_loses_only_its_line_end(
        secret in "[ -~]?[^\0\u{feff}]{0,20}[^\0\r\n\u{feff}]",
        end in "(\n|\r\n|\r)?",
    ) {
        for bytes in saved(&format!("{secret}{end}")) {
            prop_assert_eq!(input::value(&bytes).unwrap(), &*secret);
        }
    }

    #[test]
    fn latin1_is_refused_at_its_place(
        lines in 0..5_usize,
        end in select(LINE_ENDS),
        before in "[ -~é]{0,9}",
        letter in 0xc0..=0xff_u8,
    ) {
        let bytes = [format!("a{end}").repeat(lines + 1).as_bytes(), before.as_bytes(), &[letter, b'x']].concat();
        let error = input::text(&bytes).unwrap_err();
        prop_assert_eq!((error.line, error.column), (lines + 2, before.chars().count() + 1));
    }

    #[test]
    fn number_with_any_mark_is_its_value_or_refused(
        number in numbers(),
        mark in select(MARKS),
        (before, after) in padding(),
    ) {
        let text = format!("{before}{}{after}", grouped(number, mark));
        let has_two_readings = [",", "."].contains(&mark) && (1_000..1_000_000).contains(&number);
        let is_plain = ["", "_"].contains(&mark) || number < 1_000;
        for read in [input::count(&text), input::size(&text)] {
            prop_assert_eq!(read.map_err(|error| error.ambiguous), if is_plain { Ok(number) } else { Err(has_two_readings) });
        }
    }

    #[test]
    fn number_with_an_exponent_is_exact(number in numbers(), e in "[eE]\\+?0?") {
        let digits = number.to_string();
        let text = format!("{}.{}0{e}{}", &digits[..1], &digits[1..], digits.len() - 1);
        prop_assert_eq!(input::count(&text), Ok(number));
    }

    #[test]
    fn number_with_a_unit_is_exact(
        (whole, hundredths) in (0..10_000_u64, 0..100_u64),
        space in " ?",
        (power, letter) in select(&[(1, "k"), (2, "M"), (3, "G")][..]),
        (base, rest) in select(&[(1000_u64, ""), (1000, "B"), (1024, "i"), (1024, "iB")][..]),
    ) {
        let text = format!("{whole}.{hundredths:02}{space}{letter}{rest}");
        let want = (whole * 100 + hundredths) * base.pow(power) / 100;
        for text in [&text, &text.to_lowercase(), &text.to_uppercase()] {
            prop_assert_eq!(input::size(text), Ok(want));
        }
        prop_assert_eq!(input::count(&text).ok(), rest.is_empty().then_some(want));
    }

    #[test]
    fn ambiguous_spelling_is_never_read(
        (whole, rest) in (1..1000_u32, "[0-9]{3}"),
        (sign, mark, space) in ("\\+?", "[.,]", " ?"),
        (before, after) in padding(),
        (count, size, time) in ("[kKMG]?", "([kMG]i?)?B?", "ms|s|m|h| seconds"),
    ) {
        let text = |mark: &str, unit: &str| format!("{before}{sign}{whole}{mark}{rest}{space}{unit}{after}");
        let errors = [
            input::count(&text(&mark, &count)).unwrap_err(),
            input::size(&text(&mark, &size)).unwrap_err(),
            input::duration(&text(",", &time)).unwrap_err(),
        ];
        for error in errors {
            prop_assert!(error.ambiguous && error.rule.contains(&format!("is it {whole}{rest} or")), "{}", error);
        }
        let months = format!("{whole}{space}M");
        prop_assert!(input::duration(&months).unwrap_err().ambiguous);
        prop_assert!(input::duration(&whole.to_string()).unwrap_err().rule.contains("unit is missing"));
    }

    #[test]
    fn duration_in_any_spelling_is_its_value(
        parts in prop::array::uniform6((prop::option::of(0..1000_u64), 0..3_usize)),
        (space, between) in (" ?", "| |, "),
        (before, after) in padding(),
    ) {
        let units = [
            (604_800_000, ["w", " weeks", "W"]),
            (86_400_000, ["d", " days", "D"]),
            (3_600_000, ["h", " hours", "H"]),
            (60_000, ["m", " minutes", "MIN"]),
            (1000, ["s", " seconds", "Sec"]),
            (1, ["ms", " millis", "MS"]),
        ];
        let (mut words, mut millis) = (Vec::new(), 0);
        for ((number, spelling), (unit, names)) in parts.into_iter().zip(units) {
            words.extend(number.map(|number| format!("{number}{space}{}", names[spelling])));
            millis += number.unwrap_or(0) * unit;
        }
        prop_assume!(!words.is_empty());
        let (seconds, rest) = (millis / 1000, millis % 1000);
        for text in [words.join(&between), format!("{seconds}.{rest:03}s"), format!("PT{seconds}.{rest:03}S")] {
            let text = format!("{before}{text}{after}");
            prop_assert_eq!(input::duration(&text), Ok(Duration::from_millis(millis)), "{:?}", text);
        }
    }
}
