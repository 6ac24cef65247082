//! The records that only nodes store: one file for each family, with its codec and its tests.
//!
//! They follow the rules of [`coordproto::record`].

pub mod brake;
pub mod chain;
pub mod change;
pub mod conversation;
pub mod delivery;
pub mod history;
pub mod journal;
pub mod kept;
pub mod keys;
pub mod newest_body;
pub mod outcome;
pub mod registration;
pub mod schedules;
pub mod work;

use sha2::{Digest, Sha256};

/// Sixteen hexadecimal digits that follow from these texts and their bounds.
fn fingerprint<'a>(parts: impl IntoIterator<Item = &'a str>) -> String {
    let add = |digest: Sha256, part: &str| digest.chain_update((part.len() as u64).to_le_bytes()).chain_update(part);
    hex(&parts.into_iter().fold(Sha256::new(), add).finalize()[..8])
}

pub(crate) fn hex(digest: &[u8]) -> String {
    digest.iter().map(|byte| format!("{byte:02x}")).collect()
}
