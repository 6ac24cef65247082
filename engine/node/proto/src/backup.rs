//! A backup: its parts, its manifest, and what a command and a node exchange to take or restore one.
//!
//! `docs/internals/cluster.md` has the protocol. Tests: `backup/tests.rs`, and `engine/node/tests/node/backup.rs`.

pub mod floor;
pub mod frame;
pub mod last;
pub mod marker;
pub mod records;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};

use coordproto::listing::PageCursor;
use coordproto::slot::{self, Slot};
use jiff::Timestamp;
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};

/// The version of the files that this build writes and reads.
pub const FORMAT: u32 = 1;

/// The buckets of a backup, in the order of the copy.
///
/// Claims and fires suppress a message, so they come before the inbox. The ledger says what has left the inbox, so it comes
/// after it. A revision comes before the secrets that it names.
pub const BUCKETS: [&Slot; 19] = [
    &slot::CONFIG,
    &slot::SECRETS,
    &slot::CLAIMS,
    &slot::FIRES,
    &slot::INBOX,
    &slot::LEDGER,
    &slot::HISTORIES,
    &slot::BUDGETS,
    &slot::POSITIONS,
    &slot::MAILBOXES,
    &slot::CHANNELS,
    &slot::COOLDOWNS,
    &slot::REBASES,
    &slot::SANDBOX_RUNS,
    &slot::INTEGRATIONS,
    &slot::FOLLOWS,
    &slot::CUSTODY,
    &slot::OBJECTS,
    &slot::EPOCHS,
];

/// The part with the history of revisions, which is in a node's own database.
pub const REVISIONS: &str = "revisions";

/// The names of a backup's parts, in the order of the copy.
pub fn parts() -> impl Iterator<Item = &'static str> {
    BUCKETS.into_iter().map(|slot| slot.name).chain([REVISIONS])
}

/// What a complete backup holds. It is written last.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, utoipa::ToSchema)]
#[schema(as = BackupManifest)]
pub struct Manifest {
    /// See [`FORMAT`].
    pub format: u32,
    /// When the copy began. It has all that was stored before.
    pub began_at: Timestamp,
    /// When the copy ended.
    pub ended_at: Timestamp,
    /// The highest fencing token or epoch that the fleet had issued.
    pub highest: u64,
    /// What opens the sealed records.
    pub keys: Keys,
    /// One file each.
    pub parts: Vec<Part>,
    /// The SHA-256 of all other fields. It identifies the backup.
    pub checksum: String,
}

impl Manifest {
    /// What [`Manifest::checksum`] must be.
    pub fn digest(&self) -> String {
        let mut covered = Manifest { checksum: String::new(), ..self.clone() };
        covered.keys.key_file = None;
        let content = serde_json::to_vec(&covered);
        hex(&Sha256::digest(content.expect("it has a JSON form")))
    }

    /// Checks what needs no other file.
    ///
    /// # Errors
    /// What is wrong, for people.
    pub fn check(&self) -> Result<(), String> {
        if self.format != FORMAT {
            return Err(format!("it has the format {}, and this build reads format {FORMAT}", self.format));
        }
        if self.checksum != self.digest() {
            return Err("its content differs from its checksum".to_owned());
        }
        if !self.parts.iter().map(|part| &*part.name).eq(parts()) {
            return Err(format!("it does not list the parts {}", parts().collect::<Vec<_>>().join(", ")));
        }
        Ok(())
    }
}

/// A digest as `sha256sum` prints it.
pub fn hex(digest: &[u8]) -> String {
    crate::record::hex(digest)
}

/// One file of a backup.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, utoipa::ToSchema)]
#[schema(as = BackupPart)]
pub struct Part {
    /// One of [`parts`].
    pub name: String,
    /// How many [frames](frame) it has.
    pub records: u64,
    /// Its size.
    pub bytes: u64,
    /// The SHA-256 of the file.
    pub sha256: String,
}

/// What a restore needs to open a backup.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, utoipa::ToSchema)]
#[schema(as = BackupKeys)]
pub struct Keys {
    /// By the id of each key in use, a text that it sealed, in base64. Another key with the same id cannot open it.
    pub proofs: BTreeMap<String, String>,
    /// The fleet's record of wrapped keys.
    pub fleet: Option<String>,
    /// For people: where the keys are.
    pub needs: String,
    /// For people: the keys of stored records that the node lacked during the backup.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    pub lacked: Option<String>,
    /// The text of a lone node's `node.db.key`: the key that it generated, in plain text. Only the scope `operate` gets it. A
    /// backup keeps it in a file of that name, and never in `manifest.json`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    pub key_file: Option<String>,
    /// The SHA-256 of that file, if the backup has it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    pub key_file_sha256: Option<String>,
}

/// The first line of a page. Its [frames](frame) follow.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Page {
    /// The node's clock before it read the page.
    pub at: Timestamp,
    /// How many frames follow.
    pub records: u64,
    /// The highest fencing token or epoch that the page shows.
    pub highest: u64,
    /// The keys that sealed its records.
    pub key_ids: BTreeSet<String>,
    /// Where the next page begins. `None` after the last one.
    pub next: Option<PageCursor>,
}

/// The result of a restore.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, utoipa::ToSchema)]
pub struct Restored {
    /// Every later fencing token and epoch is above it.
    pub floor: u64,
    /// The active revision. `None` for a fleet without a company.
    pub revision: Option<String>,
    /// Its new epoch.
    pub epoch: Option<u64>,
}
