//! The keys of a node without its fleet: those of its files, and those that its database needs.
//!
//! Uses [`super::source`] and [`crate::database`]. Tests: `engine/node/tests/node/sealed.rs`.

use std::collections::BTreeSet;

use super::source::{Shape, Source};
use super::{Keyring, Mode, sealed_with};
use crate::database::{Database, DatabaseError};

impl Keyring {
    /// The keys of `secrets.keys`, and those that the node's own files give.
    ///
    /// # Errors
    /// The key file, and why it cannot be read.
    pub fn with_source(&self, source: Source) -> Result<Keyring, String> {
        let own = source.read_key().map_err(|error| about_key_file(&source, &error))?;
        let keyring = Keyring::of(self.0.listed.all(), self.0.listed.active(), source);
        if let Some((id, material)) = own {
            keyring.0.state.write().own = Some(id.clone());
            keyring.add(id, material);
        }
        // The node writes a copy that cannot be read again, from the fleet's record.
        if let Ok(Some(copy)) = keyring.0.source.read_copy() {
            keyring.learn(&copy);
        }
        Ok(keyring)
    }

    /// Chooses the key with which a command changes the database of a stopped node. It makes the first key of a new node.
    ///
    /// # Errors
    /// A key that the database needs and the node lacks, or a file that cannot be used.
    pub async fn choose_offline(&self, local: &Database) -> Result<(), String> {
        let source = &self.0.source;
        if self.0.listed.active().is_some() {
            return Ok(());
        }
        let copy = source.read_copy().map_err(|error| format!("the copy of the fleet's keys: {error}"))?;
        let needed = keys_in(local).await.map_err(|error| error.to_string())?;
        let record = copy.clone().unwrap_or_default();
        let mut missing = self.missing(&record, needed.clone());
        missing.retain(|id| needed.contains(id) || record.current.as_ref() == Some(id));
        if let Some(id) = missing.first() {
            return Err(format!("the node's data is sealed with the key {id:?}. {}", self.remedy(&record, id)));
        }
        if copy.is_some() {
            self.choose(&record);
        } else if matches!(source.shape, Shape::Alone | Shape::Cluster) {
            // A member of a cluster gives this key to its fleet at its start, as a node that has grown does.
            let id = make_key(self)?;
            self.0.state.write().mode = Mode::Seals(id);
        }
        Ok(())
    }
}

fn about_key_file(source: &Source, error: &std::io::Error) -> String {
    format!("the key file {}: {error}", source.key_file().unwrap_or_default().display())
}

/// Makes the node's own key, unless it has one. Returns its id.
pub(super) fn make_key(keyring: &Keyring) -> Result<String, String> {
    let source = &keyring.0.source;
    let own = keyring.0.state.read().own.clone();
    if let Some(id) = own {
        return Ok(id);
    }
    let (id, material) = source.make_key().map_err(|error| about_key_file(source, &error))?;
    let file = source.key_file().unwrap_or_default();
    tracing::info!(key = id, file = %file.display(), "key_made");
    keyring.add(id.clone(), material);
    keyring.0.state.write().own = Some(id.clone());
    Ok(id)
}

/// The keys of a database's active revision, and of the secrets that wait in it.
pub(super) async fn keys_in(local: &Database) -> Result<BTreeSet<String>, DatabaseError> {
    let mut sealed: Vec<_> = local.secrets().await?.into_iter().map(|secret| secret.sealed).collect();
    if let Some(active) = local.active().await? {
        sealed.extend(local.revision(&active.revision).await?.map(|revision| revision.body));
    }
    Ok(sealed.iter().filter_map(|sealed| sealed_with(sealed)).map(str::to_owned).collect())
}
