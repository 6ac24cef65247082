//! What a load leaves on each member at full retention.
//!
//! The sizes are those of `docs/operating/store.md`. Tests: in this file.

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

/// The alerts fire at 60 %, and a member needs more memory while it copies all records.
fn with_headroom([disk, memory]: [u64; 2]) -> [u64; 2] {
    [disk * 2, memory * 5 / 2]
}

pub(super) fn sentence(messages: Rate) -> String {
    let used = predict(messages);
    let kept = spoken(*LEDGER_RETENTION.end());
    let [disk, memory] = used.map(bytes);
    let [planned_disk, planned_memory] = with_headroom(used).map(bytes);
    format!(
        " After {kept} of this load, with replies of {REPLY_BYTES} bytes, each member uses {disk} of disk and {memory} of memory: \
         give it {planned_disk} and {planned_memory}."
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn prediction_is_that_of_the_manual_for_ten_thousand_seats() {
        let [disk, memory] = predict("10000/5m".parse().unwrap()).map(|bytes| bytes / 1_000_000_000);
        let manual = std::fs::read_to_string("../docs/operating/store.md").unwrap();
        assert!(manual.contains(&format!("{disk} GB of disk and {memory} GB of memory")), "{disk} {memory}");
    }

    #[test]
    fn manifest_has_headroom_for_the_load_that_it_names() {
        let manifest = std::fs::read_to_string("../docs/deploy/kubernetes.yaml").unwrap();
        let before = |words| manifest.split_once(words).unwrap().0.rsplit(' ').next().unwrap().replace(',', "");
        let [disk, memory] = with_headroom(predict(format!("{}/24h", before(" messages a day")).parse().unwrap()));
        let node_memory = 100_000_000;
        assert!(manifest.contains("storage: 10Gi") && disk <= 10 << 30, "{disk}");
        assert!(memory + node_memory <= before("Gi of memory").parse::<u64>().unwrap() << 30, "{memory}");
    }
}
