//! The directory of the embedded broker, where the node file names none.
//!
//! Uses the file system. Tests: `engine/node/tests/node/process/leases.rs`, `engine/node/tests/node/node_file.rs`.

use std::fs::DirBuilder;
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};

use super::{Resolver, data_dir};
use crate::local::is_of_first_release;

impl Resolver<'_> {
    /// A node with local leases and a database of its own keeps its records beside that database, so several can run under one
    /// user. Every other node uses the user's data directory. Existing records stay in use.
    pub(super) fn default_store_dir(&mut self, database: &Path) -> PathBuf {
        let own = database.with_added_extension("broker");
        let is_own = own.exists() || (self.additions.local_leases && !self.may_use_data_dir(database));
        if !is_own {
            return self.data("stream.store_dir").join("broker");
        }
        // The directory records the choice, before a command creates the database or its key.
        if self.will_start()
            && let Err(error) = DirBuilder::new().recursive(true).mode(0o700).create(&own)
        {
            self.refuse("store.path", format!("cannot create {}: {error}", own.display()));
        }
        own
    }

    /// Whether the node of this database is the user's default node, or may have records in its directory, as under release 0.2.0.
    fn may_use_data_dir(&self, database: &Path) -> bool {
        let Some(data) = data_dir(&|name| (self.variables)(name).ok().flatten()) else { return false };
        let has_keys = ["key", "keys"].iter().any(|suffix| database.with_added_extension(suffix).exists());
        // Release 0.1.0 gave such a node no broker. A database that cannot be read may be a later one.
        let is_later = || !self.is_check && database.exists() && !matches!(is_of_first_release(database), Ok(true));
        database == data.join("node.db") || (data.join("broker").exists() && (has_keys || is_later()))
    }
}
