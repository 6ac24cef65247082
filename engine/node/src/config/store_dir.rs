//! The directory of the embedded broker, where the node file names none.
//!
//! Uses the file system. Tests: `engine/node/tests/node/process/leases.rs`, `engine/node/tests/node/node_file.rs`.

use std::path::{Path, PathBuf};

use super::{Resolver, data_dir};

impl Resolver<'_> {
    /// A node with local leases and a database of its own keeps its records beside that database, so several can run under one
    /// user. Every other node uses the user's data directory. Existing records stay in use.
    pub(super) fn default_store_dir(&mut self, database: &Path) -> PathBuf {
        let own = database.with_added_extension("broker");
        if own.exists() || (self.additions.local_leases && !self.uses_data_dir(database)) {
            return own;
        }
        self.data("stream.store_dir").join("broker")
    }

    /// Whether the node of this database is the user's default node, or has stored records in its directory, as release 0.2.0 did.
    fn uses_data_dir(&self, database: &Path) -> bool {
        let Some(data) = data_dir(&|name| (self.variables)(name).ok().flatten()) else { return false };
        // A node copies the fleet's keys once it has opened a store. A fleet that keeps the old format has no keys.
        let keeps_old_format = self.value["secrets"]["keep_old_format"] == true;
        let has_joined = database.with_added_extension("keys").exists() || (keeps_old_format && database.exists());
        database == data.join("node.db") || (has_joined && data.join("broker").exists())
    }
}
