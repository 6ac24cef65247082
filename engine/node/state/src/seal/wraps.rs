//! What a keyring learns from the fleet's record of keys, and what it adds to that record.
//!
//! No I/O. `docs/internals/cluster.md` has the rules. Tests: `keeper/tests.rs`.

use std::collections::{BTreeMap, BTreeSet};

use coordproto::record::secret::SealedValue;
use nodeproto::record::keys::{FleetKeys, Opens, StoredKey};

use super::source::{JOIN_ID, Shape, is_secret};
use super::{Keyring, Material, Mode, SealError, envelope};

/// What a key's proof is sealed for.
const PROOF: &str = "key-proof";

fn wrap_purpose(id: &str) -> String {
    format!("key:{id}")
}

fn seal(key: (&str, &Material), purpose: &str, plain: &[u8]) -> Result<SealedValue, SealError> {
    Ok(SealedValue::new(envelope::seal(key, 0, purpose, plain)?).expect("an envelope of a key is short, and not empty"))
}

/// Whether a material is that of a stored key.
fn fits(stored: &StoredKey, material: &Material) -> bool {
    envelope::open(PROOF, stored.proof.bytes(), |_| Ok(material.clone())).is_ok()
}

/// Whether a wrap of the key `id` opens with a material.
fn unwraps(id: &str, wrap: &SealedValue, wrapper: &Material) -> bool {
    envelope::open(&wrap_purpose(id), wrap.bytes(), |_| Ok(wrapper.clone())).is_ok()
}

/// Whether a material is the one that the fleet knows under this id. `None`: the fleet does not use that key yet.
fn is_agreed(record: &FleetKeys, id: &str, material: &Material) -> Option<bool> {
    // The id of a secret's key is derived from the secret.
    if is_secret(id) { Some(true) } else { record.keys.get(id).map(|stored| fits(stored, material)) }
}

/// The entry of a key, which is added if the record lacks it.
pub(super) fn register<'a>(
    record: &'a mut FleetKeys,
    id: &str,
    material: &Material,
) -> Result<&'a mut StoredKey, SealError> {
    let new = StoredKey::new(seal((id, material), PROOF, b"")?);
    Ok(record.keys.entry(id.to_owned()).or_insert(new))
}

/// Stores a key under each of `wrappers`. An entry of another material stays as it is.
///
/// A node's file may have had a wrong material under a wrapper's id. The agreed material replaces the wrap of that node.
pub(super) fn wrap(
    record: &mut FleetKeys,
    (id, material): (&str, &Material),
    wrappers: &[(String, Material)],
) -> Result<(), SealError> {
    let agreed: Vec<_> = wrappers.iter().map(|(wrapper, key)| is_agreed(record, wrapper, key)).collect();
    let stored = register(record, id, material)?;
    if !fits(stored, material) {
        return Ok(());
    }
    for ((wrapper, key), agreed) in wrappers.iter().zip(agreed) {
        let is_due = match stored.wraps.get(wrapper) {
            None => agreed != Some(false),
            Some(wrap) => agreed == Some(true) && !unwraps(id, wrap, key),
        };
        if wrapper != id && is_due {
            stored.wraps.insert(wrapper.clone(), seal((wrapper, key), &wrap_purpose(id), &material[..])?);
        }
    }
    Ok(())
}

impl Keyring {
    /// This node's keys, and those that they unwrap from a record.
    fn reachable(&self, record: &FleetKeys) -> BTreeMap<String, Material> {
        let source = &self.0.source;
        let mut keys = self.all();
        loop {
            let wrapper = |id: &str| {
                let derived = source.secrets.iter().chain(&source.former).find(|(secret, _)| secret == id);
                derived.map(|(_, key)| key).or_else(|| keys.get(id)).cloned().ok_or(SealError::Format)
            };
            let unwrap = |(id, stored): (&String, &StoredKey)| {
                // A wrap that does not open is one for other nodes.
                let opened =
                    stored.wraps.values().flat_map(|wrap| envelope::open(&wrap_purpose(id), wrap.bytes(), wrapper));
                let mut materials = opened.flat_map(|(_, bytes)| bytes[..].try_into().map(Material::new));
                materials.find(|material| fits(stored, material)).map(|material| (id.clone(), material))
            };
            let found: Vec<_> =
                record.keys.iter().filter(|(id, _)| !keys.contains_key(*id)).filter_map(unwrap).collect();
            if found.is_empty() {
                return keys;
            }
            keys.extend(found);
        }
    }

    /// Adds the keys that this node can unwrap from a record.
    pub(super) fn learn(&self, record: &FleetKeys) {
        self.reachable(record).into_iter().for_each(|(id, material)| self.add(id, material));
    }

    /// The keys of a record, and those of `further`, that this node cannot get.
    pub(super) fn missing(&self, record: &FleetKeys, further: impl IntoIterator<Item = String>) -> BTreeSet<String> {
        let keys = self.reachable(record);
        let stored = record.keys.iter().filter(|(id, stored)| !keys.get(*id).is_some_and(|key| fits(stored, key)));
        stored.map(|(id, _)| id.clone()).chain(further.into_iter().filter(|id| !keys.contains_key(id))).collect()
    }

    /// Whether the fleet uses a key, and this node has it.
    pub(super) fn can_use(&self, record: &FleetKeys, id: &str) -> bool {
        record.keys.get(id).zip(self.material(id)).is_some_and(|(stored, material)| fits(stored, &material))
    }

    /// The key that this node's own files choose for sealing.
    pub(super) fn preferred(&self) -> Option<String> {
        let own = self.0.state.read().own.clone().filter(|_| self.0.source.shape == Shape::Alone);
        self.0.listed.active().or(own)
    }

    /// The keys that this node has at its next start without the store.
    pub(super) fn roots(&self) -> Vec<(String, Material)> {
        match self.preferred().and_then(|id| Some((id.clone(), self.material(&id)?))) {
            Some(preferred) => vec![preferred],
            None => self.0.source.secrets.clone(),
        }
    }

    /// Wraps the keys that this node has learnt under its roots. The keys of `secrets.keys` stay in the files.
    pub(super) fn wrap_learnt(&self, record: &mut FleetKeys) -> Result<(), SealError> {
        let roots = self.roots();
        let learnt = self.0.state.read().learnt.clone();
        if roots.is_empty() {
            return Ok(());
        }
        learnt.iter().try_for_each(|(id, material)| wrap(record, (id, material), &roots))
    }

    /// Drops the wraps under secrets that no live node has, from the keys that this node gets without them.
    pub(super) fn drop_old_wraps(&self, record: &mut FleetKeys, others: &BTreeMap<String, Opens>) {
        let mut held = self.opens().secret_ids;
        held.extend(others.values().flat_map(|node| node.secret_ids.iter().cloned()));
        // The operator may still replace a material that the fleet does not use.
        let mut roots = self.roots();
        roots.retain(|(root, key)| is_agreed(record, root, key) == Some(true));
        for (id, stored) in &mut record.keys {
            let gives = |(root, key): &(String, Material)| {
                root == id || stored.wraps.get(root).is_some_and(|wrap| unwraps(id, wrap, key))
            };
            if roots.iter().any(gives) {
                stored.wraps.retain(|wrapper, _| !is_secret(wrapper) || held.contains(wrapper));
            }
        }
    }

    /// Makes `id` the fleet's key, and wraps the earlier ones under it. They can then leave the nodes' files.
    pub(super) fn retire_others(&self, record: &mut FleetKeys, id: &str) -> Result<(), SealError> {
        let active = [(id.to_owned(), self.material(id).ok_or_else(|| self.lacks(id))?)];
        let stored = register(record, id, &active[0].1)?;
        if !fits(stored, &active[0].1) {
            return Err(SealError::NotAuthentic { id: id.to_owned() });
        }
        if self.0.listed.get(id).is_some() {
            // An earlier key may have leaked, and must not open this one.
            stored.wraps.retain(|wrapper, _| is_secret(wrapper));
        }
        record.current = Some(id.to_owned());
        for (other, material) in self.all() {
            if record.keys.contains_key(&other) {
                wrap(record, (&other, &material), &active)?;
            }
        }
        self.wrap_for_clients(record)
    }

    /// Chooses the key that seals, in a fleet that has this record.
    pub(super) fn choose(&self, record: &FleetKeys) {
        let chosen = self.preferred().into_iter().chain(record.current.clone()).find(|id| self.can_use(record, id));
        let mut state = self.0.state.write();
        state.record = Some(record.clone());
        state.mode = chosen.map_or(Mode::Blocked, Mode::Seals);
    }

    /// What this node announces in its presence.
    pub fn opens(&self) -> Opens {
        let mut opens = Opens {
            key_ids: self.key_ids().into_iter().collect(),
            secret_ids: self.0.source.secrets.iter().map(|(id, _)| id.clone()).collect(),
        };
        opens.secret_ids.extend(self.0.state.read().admitted.iter().map(|(id, _)| id.clone()));
        opens
    }

    /// How an operator gives this node a key that it lacks.
    pub(super) fn remedy(&self, record: &FleetKeys, id: &str) -> String {
        if self.material(id).is_some() {
            return "This node has another material under that id. Put the right one into secrets.keys".to_owned();
        }
        if self.is_of_client_node() {
            return "A member must have it, and admit this node's join credential. Run `crewlet secrets rekey` there"
                .to_owned();
        }
        let is_wrapped = record
            .keys
            .get(id)
            .is_some_and(|key| key.wraps.keys().any(|wrapper| is_secret(wrapper) && !wrapper.starts_with(JOIN_ID)));
        // A key file that exists must stay: the fleet uses its key too.
        let lacks_file = self.0.source.shape == Shape::Alone && self.0.state.read().own.is_none();
        match (is_wrapped, self.0.source.key_file().filter(|_| lacks_file)) {
            (true, _) => {
                "It is wrapped under the secret of a cluster. Set secrets.previous_cluster_secret to that secret"
                    .to_owned()
            }
            (false, Some(file)) => format!("Add it to secrets.keys. If this node made it, put back {}", file.display()),
            (false, None) => {
                "Add it to secrets.keys. If a lone node made it, its node.db.key has the lines. For a restore, it is enough \
                 to copy node.db.key into the backup"
                    .to_owned()
            }
        }
    }

    /// What an operator has to keep beside a backup of this fleet.
    pub fn needed_for_restore(&self) -> String {
        let needed = match (self.0.listed.active(), self.0.source.shape, self.0.source.key_file()) {
            (Some(_), ..) => "the keys in secrets.keys".to_owned(),
            _ if self.active_id().is_none() => return "This node has no key, and seals nothing.".to_owned(),
            (None, Shape::Client, _) => "the members' secrets.keys, or else their stream.cluster.secret".to_owned(),
            (None, Shape::Cluster, _) => "stream.cluster.secret as it is now".to_owned(),
            (None, _, file) => {
                return format!(
                    "A restore needs the key in {}. Only scheduled backups and those of the scope `operate` have it.",
                    file.unwrap_or_default().display()
                );
            }
        };
        format!("A restore needs {needed}. Keep a copy apart from the backup.")
    }
}
