//! Which records a backup takes, which ones make a store used, and how a record changes under new revisions. Tests: `tests.rs`.

use bytes::Bytes;
use coordproto::record::budget::without_batches;
use coordproto::record::token_base::BaseRecord;
use coordproto::slot::{BUDGETS, CUSTODY, EPOCHS, OBJECTS, Slot};

use super::{last, marker};

/// The key of the fleet's wrapped keys in `objects`. The manifest has that record, and a restore merges it.
pub const FLEET_KEYS: &str = "keys";

fn class(key: &str) -> &str {
    key.split('.').next().unwrap_or_default()
}

/// Whether a backup takes a record. The others describe one store and its processes.
pub fn is_copied(slot: &Slot, key: &str) -> bool {
    if slot.name == OBJECTS.name { class(key) != marker::KEY && key != FLEET_KEYS } else { slot.name != EPOCHS.name }
}

/// Whether a restore refuses a store with this record. Nodes without a company also hand events to each other.
pub fn is_data(slot: &Slot, key: &str) -> bool {
    let is_last_backup = slot.name == OBJECTS.name && key == last::KEY;
    is_copied(slot, key) && !is_last_backup && slot.name != CUSTODY.name
}

/// The highest fencing token that a record of `epochs` allows, 0 for any other record.
pub fn ceiling(slot: &Slot, value: &[u8]) -> u64 {
    if slot.name == EPOCHS.name { BaseRecord::decode(value).map_or(0, |record| record.ceiling) } else { 0 }
}

/// The value to store under a new revision. A value that does not decode stays, and is unknown as it was before.
pub fn restored(slot: &Slot, value: Bytes) -> Bytes {
    if slot.name == BUDGETS.name { without_batches(value) } else { value }
}
