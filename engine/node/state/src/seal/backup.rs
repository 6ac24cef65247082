//! The key that a lone node has generated, on its way into a backup and into the fleet that restores it.
//!
//! That key lies on the disk whose loss the backup is for. `docs/internals/cluster.md` has the rules. Tests:
//! `engine/node/tests/node/backup/lost_disk.rs`.

use super::source::{self, Shape};
use super::{Key, Keyring, Material};

/// The key that a backup has brought.
pub struct BackupKey {
    id: String,
    material: Material,
}

impl BackupKey {
    /// Reads the text of a key file. `None` if it holds no key.
    pub fn parse(text: &str) -> Option<BackupKey> {
        source::parse_key(text).map(|(id, material)| BackupKey { id, material })
    }
}

impl Keyring {
    /// The key that opens all others, if the node has generated it. `None` once an operator's key or secret does that: the
    /// generated key is then wrapped under it, and would open what the operator wants to keep closed.
    pub fn generated_root(&self) -> Option<Key> {
        if self.0.source.shape != Shape::Alone || self.0.listed.active().is_some() {
            return None;
        }
        let id = self.0.state.read().own.clone()?;
        let material = base64_simd::STANDARD.encode_to_string(&self.material(&id)?[..]);
        Some(Key { id, material: material.into() })
    }

    /// A separate keyring that also has the key of a backup, for the checks before a restore changes anything.
    ///
    /// # Errors
    /// This node has no key under which it could keep that one beyond a restart.
    pub fn trial_with(&self, key: &BackupKey) -> Result<Keyring, String> {
        if self.roots().is_empty() {
            return Err(format!(
                "this node has no key of its own, so it cannot keep the backup's key {:?}. Add the key of \
                 `crewlet secrets keygen` to every node file",
                key.id
            ));
        }
        let trial = Keyring::of(self.0.listed.all(), self.0.listed.active(), self.0.source.clone());
        let state = self.0.state.read();
        trial.0.state.write().own.clone_from(&state.own);
        trial.0.state.write().learnt.clone_from(&state.learnt);
        trial.add_from_backup(key);
        Ok(trial)
    }

    /// Adds the key of a backup. [`super::fleet::adopt`] then wraps it for this fleet.
    pub fn add_from_backup(&self, key: &BackupKey) {
        self.add(key.id.clone(), key.material.clone());
    }
}
