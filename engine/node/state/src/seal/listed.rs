//! The keys of the node file, which a reload replaces.
//!
//! Uses the fleet's record of keys. Tests: `engine/node/tests/node/unattended/reload.rs`.

use std::collections::BTreeMap;

use parking_lot::RwLock;

use super::{Keyring, Material};

/// `secrets.keys`, and `secrets.active_key_id`.
#[derive(Default)]
pub(super) struct Listed(RwLock<Keys>);

#[derive(Clone, Default)]
struct Keys {
    all: BTreeMap<String, Material>,
    active: Option<String>,
}

impl Listed {
    pub(super) fn new(all: BTreeMap<String, Material>, active: Option<String>) -> Listed {
        Listed(RwLock::new(Keys { all, active }))
    }

    pub(super) fn active(&self) -> Option<String> {
        self.0.read().active.clone()
    }

    pub(super) fn get(&self, id: &str) -> Option<Material> {
        self.0.read().all.get(id).cloned()
    }

    pub(super) fn all(&self) -> BTreeMap<String, Material> {
        self.0.read().all.clone()
    }
}

impl Keyring {
    /// Whether the fleet's key of this id is known to differ from this node's.
    pub fn has_wrong(&self, id: &str) -> bool {
        let record = self.0.state.read().record.clone();
        record.is_some_and(|record| record.keys.contains_key(id) && !self.can_use(&record, id))
    }

    /// Takes the keys of the keyring that a restart would have. It refuses one that opens less.
    pub fn relist(&self, next: &Keyring) -> Result<(), String> {
        let record = self.0.state.read().record.clone();
        record.iter().for_each(|record| next.learn(record));
        let mut dropped = self.0.listed.all().into_keys().filter(|id| next.material(id) != self.material(id));
        if let (None, Some(id)) = (&record, dropped.next()) {
            return Err(format!(
                "secrets.keys: the fleet has no record of its keys, so only a restart removes or changes {id:?}"
            ));
        }
        let lost = record.and_then(|record| next.missing(&record, []).into_iter().find(|id| self.can_use(&record, id)));
        if let Some(id) = lost {
            return Err(format!(
                "secrets.keys: records need the key {id:?}, which is gone or has another material. Run `crewlet secrets rekey` first"
            ));
        }
        let learnt = next.0.state.read().learnt.clone();
        self.0.state.write().learnt.extend(learnt);
        *self.0.listed.0.write() = next.0.listed.0.read().clone();
        self.0.learnt.send_replace(());
        self.look_again();
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keyring_without_a_record_takes_a_new_key_and_drops_none() {
        let of = |ids: &[&str]| {
            let all = ids.iter().map(|id| ((*id).to_owned(), Material::from([id.as_bytes()[0]; 32])));
            Keyring::of(all.collect(), Some(ids[0].to_owned()), Default::default())
        };
        let keyring = of(&["old"]);
        keyring.relist(&of(&["new", "old"])).unwrap();
        assert!(keyring.relist(&of(&["new"])).unwrap_err().contains("old"));
    }
}
