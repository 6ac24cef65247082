//! The rows of the timed gate: which operation runs on how many brokers.
//!
//! [`super::worker`] implements the operations. Tests: in this file.

use std::time::Duration;

use crate::base::Base;
use crate::baseline::Table;

/// The limits of each row: how many percent more than the base it may take of the brokers' CPU, the engine's CPU, and time.
pub const LIMITS: Table = Table { file: "limits.txt", each: 3 };

/// One measured operation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Row {
    /// The name in the table and the output.
    pub name: &'static str,
    /// The number of brokers.
    pub members: u8,
    /// The worker's name for the operation.
    pub(super) operation: &'static str,
    /// The held seats of its fleet. Rows that add records use the fleet with 0 seats, which no row lists.
    pub(super) seats: usize,
    /// The operations in one slice, which then takes some 20 ms.
    pub(super) times: u32,
}

impl Row {
    /// How long both sides run this row together. A large listing is slow, and needs longer for enough slices.
    pub(super) fn length(&self) -> Duration {
        Duration::from_millis(match self.operation {
            // A shorter run varies by as much as the row's limit.
            "renew-all" => 12_000,
            "shards" => 4_000,
            _ if self.seats > 100 => 4_000,
            _ => 1_400,
        })
    }
}

const fn row(name: &'static str, members: u8, operation: &'static str, seats: usize, times: u32) -> Row {
    Row { name, members, operation, seats, times }
}

/// Every row. One broker lists by another protocol, and its renewal shows a write without replication.
pub const ROWS: [Row; 19] = [
    row("three brokers: claim and release a seat", 3, "claim-release", 0, 3),
    row("three brokers: claim a fresh seat", 3, "claim-fresh", 0, 4),
    row("three brokers: claim 100 fresh seats at once", 3, "claim-fresh-100", 0, 1),
    row("three brokers: renew a seat", 3, "renew", 100, 15),
    row("three brokers: renew 100 seats in a burst", 3, "renew-all", 100, 3),
    row("three brokers: list 100 seats, certified by the leader", 3, "list", 100, 10),
    row("three brokers: renew, and list 100 seats, proved by it", 3, "list-quorum", 100, 6),
    row("three brokers: list 10,000 seats, first time", 3, "list-first", 10_000, 1),
    row("three brokers: list 10,000 seats, repeated", 3, "list-again", 10_000, 1),
    row("three brokers: charge a seat and its company", 3, "charge", 0, 6),
    row("three brokers: put a record", 3, "put", 0, 15),
    row("three brokers: get a record", 3, "get", 0, 60),
    row("three brokers: wait_for a free lock, and release it", 3, "wait-for", 0, 3),
    row("three brokers: campaign and release, with an observer", 3, "campaign", 0, 2),
    row("three brokers: replace the 100 shards of a process", 3, "shards", 0, 1),
    row("three brokers: spend, reserve and settle a Budget", 3, "budget", 0, 2),
    row("one broker: renew a seat", 1, "renew", 100, 40),
    row("one broker: list 100 seats, certified by the leader", 1, "list", 100, 15),
    row("one broker: list 10,000 seats, first time", 1, "list-first", 10_000, 1),
];

/// The rows whose names contain one of `parts`. Without parts, every row.
///
/// # Errors
/// A part that matches no row.
pub fn chosen(parts: &[String]) -> Result<Vec<Row>, String> {
    let matches = |row: &Row| parts.is_empty() || parts.iter().any(|part| row.name.contains(part));
    match parts.iter().find(|part| ROWS.iter().all(|row| !row.name.contains(*part))) {
        Some(part) => Err(format!("no row has {part} in its name")),
        None => Ok(ROWS.into_iter().filter(matches).collect()),
    }
}

/// Takes the rows out whose operation the base's worker lacks, and returns them.
///
/// # Errors
/// The base has no rows.
pub fn take_newer(rows: &mut Vec<Row>, base: &Base) -> Result<Vec<Row>, String> {
    let source = base.read("benches/src/timed/rows.rs")?;
    Ok(rows.extract_if(.., |row| !source.contains(&format!("{:?}", row.operation))).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn limits_table_has_exactly_the_rows() {
        let names: Vec<String> = LIMITS.read().unwrap().rows.into_iter().map(|(name, _)| name).collect();
        assert_eq!(names, ROWS.map(|row| row.name));
    }

    #[test]
    fn arguments_select_rows_and_must_match_one() {
        assert_eq!(chosen(&[]).unwrap(), ROWS);
        assert_eq!(chosen(&["charge".into(), "repeated".into()]).unwrap(), ROWS[8..10]);
        assert_eq!(chosen(&["leader read".into()]), Err("no row has leader read in its name".into()));
        assert_eq!(chosen(&["charge".into(), "repaeted".into()]), Err("no row has repaeted in its name".into()));
    }
}
