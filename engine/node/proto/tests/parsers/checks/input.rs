//! Texts, counts, sizes and durations as people save and type them, and texts on their way to a terminal.

use std::time::Duration;

use coordproto::input;
use nodeproto::terminal;

/// Gives the bytes to each of the readers.
pub(crate) fn check(bytes: &[u8]) {
    decoded(bytes);
    let text = String::from_utf8_lossy(bytes);
    number(&text);
    duration(&text);
    printed(&text);
}

/// No control character reaches a terminal, a second pass changes nothing, and JSON keeps its data.
fn printed(text: &str) {
    let (line, lines) = (terminal::line(text), terminal::lines(text));
    assert!(!line.contains(char::is_control) && !lines.replace(['\n', '\t'], "").contains(char::is_control));
    assert_eq!((&terminal::line(&line), &terminal::lines(&lines)), (&line, &lines));
    let json = serde_json::to_string(text).unwrap();
    let json = terminal::json(&json);
    assert!(!json.contains(char::is_control) && serde_json::from_str::<String>(&json).unwrap() == text);
}

/// A text in UTF-8, and in UTF-16 of both byte orders.
pub(crate) fn encodings(text: &str) -> [Vec<u8>; 3] {
    [
        text.into(),
        text.encode_utf16().flat_map(u16::to_le_bytes).collect(),
        text.encode_utf16().flat_map(u16::to_be_bytes).collect(),
    ]
}

/// What is read, written again, gives the same bytes: nothing is replaced or dropped.
fn decoded(bytes: &[u8]) {
    let text = input::text(bytes);
    match &text {
        Ok(text) => assert!(!text.contains('\0')),
        Err(error) => {
            assert!(error.line >= 1 && error.column >= 1 && error.line + error.column <= bytes.len() + 1);
            assert!(bytes.contains(&0) || std::str::from_utf8(bytes).is_err(), "UTF-8 is refused: {error}");
        }
    }
    let Ok(value) = input::value(bytes) else { return assert!(text.is_err()) };
    let is_saved_with = |end: &&str| {
        encodings("\u{feff}").iter().zip(encodings(&format!("{value}{end}"))).any(|(mark, saved)| {
            bytes.strip_suffix(&saved[..]).is_some_and(|marks| marks.chunks(mark.len()).all(|one| one == mark))
        })
    };
    let end = ["\r\n", "\n", "\r", ""].into_iter().find(is_saved_with).expect("a value has the bytes of its file");
    let clean = format!("{value}{end}").replace("\r\n", "\n");
    assert_eq!(text.unwrap().trim_start_matches('\u{feff}'), clean);
}

/// The value of an accepted number by Rust's parser of floats, and its unit.
fn roughly(text: &str) -> (f64, String) {
    let text = text.trim().replace('_', "");
    let unit_at = text.trim_end_matches(|letter: char| letter.is_ascii_alphabetic()).len();
    let (number, unit) = text.split_at(unit_at);
    (number.trim_end().parse().unwrap(), unit.to_ascii_lowercase())
}

fn number(text: &str) {
    let (count, size) = (input::count(text), input::size(text));
    if let Ok(plain) = text.parse::<u64>() {
        assert_eq!(count, Ok(plain));
    }
    assert!(count.is_err() || count == size, "{count:?} and {size:?}");
    let Ok(size) = size else { return };
    let (number, unit) = roughly(text);
    let base: f64 = if unit.contains('i') { 1024.0 } else { 1000.0 };
    let want =
        number * base.powi((1..).zip(['k', 'm', 'g', 't']).find(|(_, k)| unit.starts_with(*k)).map_or(0, |k| k.0));
    let dropped = if count.is_ok() { 0.0 } else { 1.0 };
    assert!((size as f64 - want).abs() <= dropped + want * 1e-12, "{size} is not {want}");
    if size < 1 << 63 {
        let printed = input::size(&input::bytes(size)).unwrap();
        assert!((size..=size + size / 10).contains(&printed), "{size} prints as {printed}");
    }
}

/// An accepted duration is the sum of its parts.
fn duration(text: &str) {
    let Ok(read) = input::duration(text) else { return };
    assert!(read <= Duration::from_secs(100 * 365 * 86_400));
    assert_eq!(input::duration(&format!("{}s {}ns", read.as_secs(), read.subsec_nanos())), Ok(read));
    let (lower, mut sum, mut clock) = (text.to_ascii_lowercase(), 0.0, [3600.0, 60.0, 1.0].into_iter());
    let mut rest = &*lower;
    while let Some(at) = rest.find(|letter: char| letter.is_ascii_digit()) {
        let end = rest[at..].find(|c: char| !c.is_ascii_digit() && c != '.' && c != ',').map_or(rest.len(), |n| at + n);
        let number: f64 = rest[at..end].replace(',', ".").parse().unwrap();
        rest = rest[end..].trim_start();
        let units = [("ms", 1e-3), ("mil", 1e-3), ("mic", 1e-6), ("u", 1e-6), ("µ", 1e-6), ("n", 1e-9), ("s", 1.0)];
        let more = [("m", 60.0), ("h", 3600.0), ("d", 86_400.0), ("w", 604_800.0), ("y", f64::MAX)];
        let unit = units.into_iter().chain(more).find(|(name, _)| rest.starts_with(name));
        // Without a unit, it is a part of `1:30:00`.
        sum += number * unit.map(|(_, seconds)| seconds).or_else(|| clock.next()).unwrap();
    }
    assert!((read.as_secs_f64() - sum).abs() <= 1e-9 + sum * 1e-12, "{read:?} is not {sum} s");
}
