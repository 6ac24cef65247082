//! The checked-in table of exact operation costs, and its comparison with a run.
//!
//! The table is text, with one line for each operation:
//!
//! ```text
//! renew a seat | 1 | 1 | 330 | 98 | 8
//! ```
//!
//! Requests and round trips must match exactly. Bytes and allocations may differ by 1 %, rounded down. Large replies vary: the
//! text of an instant has no fixed length, and the system splits the data differently. Bytes may always differ by three for
//! each request, because the numbers in a reply subject depend on the order of earlier replies.

/// The counts of an operation, in the order of the table's columns.
pub const COLUMNS: [&str; 5] = ["requests", "rounds", "bytes out", "bytes in", "allocations"];

/// How many of the columns must match exactly.
const TO_THE_UNIT: usize = 2;

/// How much the length of a reply subject varies.
const REPLY_DIGITS: u64 = 3;

/// The cost of one operation, in the order of [`COLUMNS`].
pub type Counts = [u64; COLUMNS.len()];

/// An operation and its cost.
pub type Row = (String, Counts);

/// The line that begins a second table. The node's tests hold it.
const TURNS: &str = "# Whole turns";

/// Reads a table. Empty lines and lines that begin with `#` are comments.
///
/// # Errors
/// A malformed row or a repeated operation, with its line number.
pub fn parse(text: &str) -> Result<Vec<Row>, String> {
    let mut rows: Vec<Row> = Vec::new();
    for (number, line) in (1..).zip(text.lines().take_while(|line| !line.starts_with(TURNS))) {
        if line.is_empty() || line.starts_with('#') {
            continue;
        }
        let mut cells = line.split('|').map(str::trim);
        let operation = cells.next().unwrap_or_default().to_owned();
        let counts: Vec<u64> = cells
            .map(|cell| cell.parse().map_err(|_| format!("line {number}: {cell:?} is no count")))
            .collect::<Result<_, _>>()?;
        let counts = Counts::try_from(counts)
            .map_err(|counts| format!("line {number}: {} counts, not {}", counts.len(), COLUMNS.len()))?;
        if rows.iter().any(|(known, _)| *known == operation) {
            return Err(format!("line {number}: {operation} stands there twice"));
        }
        rows.push((operation, counts));
    }
    Ok(rows)
}

/// Writes a table: the header of `old`, the measured rows, and the turns of `old`.
pub fn render(old: &str, found: &[Row]) -> String {
    let head = old.lines().take_while(|line| line.is_empty() || line.starts_with('#'));
    let width = found.iter().map(|(operation, _)| operation.len()).max().unwrap_or_default();
    let rows = found.iter().map(|(operation, counts)| {
        let cells = counts.iter().zip(COLUMNS).map(|(count, column)| format!(" | {count:>0$}", column.len()));
        format!("{operation:width$}{}", cells.collect::<String>())
    });
    let turns = old.lines().skip_while(|line| !line.starts_with(TURNS));
    head.map(str::to_owned).chain(rows).chain(turns.map(str::to_owned)).map(|line| line + "\n").collect()
}

/// The differences between the measured rows and the table, one line each, with the operation's name.
pub fn differences(found: &[Row], table: &[Row]) -> Vec<String> {
    let of =
        |rows: &[Row], operation: &str| rows.iter().find(|(known, _)| known == operation).map(|(_, counts)| *counts);
    let mut differences = Vec::new();
    for (operation, counts) in found {
        let Some(wanted) = of(table, operation) else {
            differences.push(format!("{operation}: not in the table"));
            continue;
        };
        for (at, column) in COLUMNS.into_iter().enumerate() {
            let (count, want) = (counts[at], wanted[at]);
            let digits = if column.starts_with("bytes") { wanted[0] * REPLY_DIGITS } else { 0 };
            let slack = if at < TO_THE_UNIT { 0 } else { digits.max(want / 100) };
            if count.abs_diff(want) > slack {
                differences.push(format!("{operation}: {column}: {count}, and the table says {want}"));
            }
        }
    }
    let missing = table.iter().filter(|(operation, _)| of(found, operation).is_none());
    differences.extend(missing.map(|(operation, _)| format!("{operation}: in the table, and not counted")));
    differences
}

#[cfg(test)]
mod tests {
    use super::*;

    fn row(operation: &str, counts: Counts) -> Row {
        (operation.to_owned(), counts)
    }

    #[test]
    fn what_is_written_is_read_again() {
        let rows = [row("renew a seat", [1, 1, 330, 98, 8]), row("list", [3, 2, 500, 40_000, 700])];
        let text = render("# For people.\n\n# operation | ...\nold | 1 | 1 | 1 | 1 | 1\n# Whole turns\na | 1\n", &rows);
        assert!(text.ends_with("700\n# Whole turns\na | 1\n"), "{text}");
        assert!(text.starts_with("# For people.\n\n# operation | ...\nrenew a seat |"), "{text}");
        assert_eq!(parse(&text), Ok(rows.to_vec()));
    }

    #[test]
    fn a_line_that_is_no_row_is_named() {
        for (text, why) in [
            ("a | 1 | 1 | 1 | 1", "line 1: 4 counts, not 5"),
            ("# head\na | 1 | 1 | 1 | 1 | -", "line 2: \"-\" is no count"),
            ("a | 1 | 1 | 1 | 1 | 1\na | 1 | 1 | 1 | 1 | 1", "line 2: a stands there twice"),
        ] {
            assert_eq!(parse(text), Err(why.to_owned()));
        }
    }

    #[test]
    fn a_request_more_or_less_is_a_difference_and_names_its_operation() {
        let table = [row("burst", [100, 1, 33_000, 9_800, 800]), row("get", [1, 1, 150, 400, 12])];
        assert_eq!(differences(&table, &table), Vec::<String>::new());
        let more = [row("burst", [101, 1, 33_000, 9_800, 800]), table[1].clone()];
        assert_eq!(differences(&more, &table), ["burst: requests: 101, and the table says 100"]);
        let later = [table[0].clone(), row("get", [1, 2, 150, 400, 12])];
        assert_eq!(differences(&later, &table), ["get: rounds: 2, and the table says 1"]);
        let fewer = [row("burst", [99, 1, 33_000, 9_800, 800]), table[1].clone()];
        assert_eq!(differences(&fewer, &table).len(), 1, "better is a difference too: the table is what holds");
    }

    #[test]
    fn bytes_and_allocations_have_a_hundredth_and_bytes_the_digits_of_a_reply_subject() {
        let table = [row("get", [1, 1, 150, 400, 12])];
        assert_eq!(differences(&[row("get", [1, 1, 153, 396, 12])], &table), Vec::<String>::new());
        assert_eq!(differences(&[row("get", [1, 1, 154, 395, 13])], &table).len(), 3);
    }

    #[test]
    fn an_operation_on_one_side_alone_is_a_difference() {
        let (a, b) = (row("a", [1, 1, 1, 1, 1]), row("b", [1, 1, 1, 1, 1]));
        assert_eq!(differences(&[a], &[b]), ["a: not in the table", "b: in the table, and not counted"]);
    }
}
