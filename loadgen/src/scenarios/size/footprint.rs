//! What a load leaves on each member at full retention.
//!
//! The sizes are those of `docs/operating/store-size.md`. Tests: in this file.

use coordproto::slot::{LEDGER_RETENTION, spoken};

use crate::support::rate::Rate;
use crate::support::units::bytes;

const REPLY_BYTES: u64 = 500;
const OUTCOME_BYTES: u64 = 350;

/// A broker's memory after a crash: without records, and for each record.
const BROKER_MEMORY: u64 = 200_000_000;
const RECORD_MEMORY: u64 = 340;

/// Disk and memory in bytes.
fn predict(messages: Rate) -> [u64; 2] {
    let outcomes = messages.within(*LEDGER_RETENTION.end());
    [outcomes * (OUTCOME_BYTES + REPLY_BYTES), BROKER_MEMORY + outcomes * RECORD_MEMORY]
}

pub(super) fn sentence(messages: Rate) -> String {
    let ([disk, memory], kept) = (predict(messages).map(bytes), spoken(*LEDGER_RETENTION.end()));
    format!(" With {kept} of replies of {REPLY_BYTES} bytes, each member needs {disk} of disk and {memory} of memory.")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn prediction_is_that_of_the_manual_for_ten_thousand_seats() {
        let [disk, memory] = predict("10000/5m".parse().unwrap()).map(|bytes| bytes / 1_000_000_000);
        let manual = std::fs::read_to_string("../docs/operating/store-size.md").unwrap();
        assert!(manual.contains(&format!("{disk} GB of disk and {memory} GB of memory")), "{disk} {memory}");
    }
}
