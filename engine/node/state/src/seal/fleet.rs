//! What a keyring does with the fleet's store: it seals conversations, and changes the record of keys.
//!
//! Every change of the record is a compare-and-set. Uses the slots `keys` and `conversations`. Tests: `keeper/tests.rs`.

use std::collections::BTreeSet;
use std::sync::Arc;

use bytes::Bytes;
use coordproto::answer::{Cause, Error, Unknown};
use coordproto::record::keyed::KeyedRecord;
use engine::slots::table::ChangeAnswer;
use engine::store::sealing::Sealer;
use nodeproto::presence::Presence;
use nodeproto::record::keys::FleetKeys;

use super::{Keyring, Mode, SealError, envelope};
use crate::fleet_store::{FleetStore, NodeStore};
use crate::slots::keys::Keys;

/// The purpose under which the waits of a presence are sealed.
const WAITS: &str = "waits";

impl Sealer for Keyring {
    fn seal(&self, purpose: &str, plain: &[u8]) -> Result<Option<Bytes>, Cause> {
        let mode = self.0.state.read().mode.clone();
        let id = match mode {
            Mode::NoRecord => return Ok(None),
            Mode::Seals(id) => id,
            Mode::Blocked => return Err(Cause::undecodable(SealError::NoKey)),
        };
        let material = self.material(&id).ok_or_else(|| Cause::undecodable(self.lacks(&id)))?;
        // No compression: the limits of an inbox and of a turn count stored bytes.
        envelope::seal((&id, &material), 0, purpose, plain).map(Some).map_err(Cause::undecodable)
    }

    fn open(&self, purpose: &str, sealed: &[u8]) -> Result<Bytes, Cause> {
        let opened = envelope::open(purpose, sealed, |id| {
            self.material(id).ok_or_else(|| {
                self.0.state.write().missed.insert(id.to_owned());
                self.look_again();
                self.lacks(id)
            })
        });
        opened.map(|(_, text)| Bytes::from_owner(text)).map_err(Cause::undecodable)
    }
}

impl Keyring {
    /// Lets a program read and write the conversations of a fleet through `fleet`, as the node with these keys does.
    ///
    /// Call it again to learn the keys that the fleet has added since.
    ///
    /// # Errors
    /// Unknown, when the fleet's record of keys cannot be read.
    pub async fn unseal(&self, fleet: &FleetStore) -> Result<(), Error> {
        self.install(fleet);
        refresh(fleet.keys(), self).await.map(drop)
    }

    pub(super) fn install(&self, fleet: &FleetStore) {
        fleet.conversations().seal_with(&(Arc::new(self.clone()) as Arc<dyn Sealer>));
    }

    /// Seals the part of a presence that can quote a message.
    pub fn seal_presence(&self, about: &mut Presence) {
        let Some(waits) = about.waits.as_ref().filter(|waits| !waits.is_empty()) else { return };
        match Sealer::seal(self, WAITS, &serde_json::to_vec(waits).expect("it has a JSON form")) {
            Ok(None) => {}
            Ok(Some(sealed)) => {
                about.waits = None;
                about.sealed_waits = Some(base64_simd::STANDARD.encode_to_string(sealed));
            }
            // Readers show the waits of this node as unknown.
            Err(_) => about.waits = None,
        }
    }

    /// Opens what [`Keyring::seal_presence`] sealed. What does not open stays absent, which readers show as unknown.
    pub fn open_presence(&self, about: &mut Presence) {
        if let Some(digits) = &about.sealed_waits
            && let Ok(sealed) = base64_simd::STANDARD.decode_to_vec(digits)
            && let Ok(text) = Keyring::open(self, WAITS, &sealed)
            && let Ok(waits) = serde_json::from_slice(&text)
        {
            about.waits = Some(waits);
        }
    }
}

/// Reads the record, and learns its keys.
pub async fn refresh(keys: &Keys<NodeStore>, keyring: &Keyring) -> Result<Option<FleetKeys>, Error> {
    change(keys, keyring, |record| Ok(record.cloned())).await
}

/// Replaces the record by what `next` makes of it, again after every conflict. Returns the record that stands.
pub(super) async fn change(
    keys: &Keys<NodeStore>,
    keyring: &Keyring,
    mut next: impl FnMut(Option<&FleetKeys>) -> Result<Option<FleetKeys>, SealError>,
) -> Result<Option<FleetKeys>, Error> {
    let mut row = keys.get(()).await?;
    loop {
        let (known, revision) = row.map_or((None, 0), |row| (Some(row.record), row.revision));
        known.iter().for_each(|record| keyring.learn(record));
        let stands = match next(known.as_ref()).map_err(unusable)? {
            Some(record) if known.as_ref() != Some(&record) => match keys.upsert(&record, revision).await? {
                ChangeAnswer::Applied(_) => Some(record),
                ChangeAnswer::Conflict(newer) => {
                    row = Some(newer);
                    continue;
                }
                ChangeAnswer::Absent => {
                    row = None;
                    continue;
                }
            },
            Some(_) | None => known,
        };
        if let Some(record) = &stands {
            keyring.learn(record);
            keyring.choose(record);
        }
        return Ok(stands);
    }
}

fn unusable(error: SealError) -> Unknown {
    Unknown::settled("wrap", "keys", Cause::undecodable(error))
}

fn decode(value: &[u8]) -> Result<FleetKeys, Cause> {
    FleetKeys::decode(&FleetKeys::key_of(()).map_err(Cause::undecodable)?, value)
}

/// Checks that a node can open the records of another store. `record` is that store's record of keys, and `ids` are further keys.
///
/// # Errors
/// The keys that the node lacks, and how to give them to it.
pub fn check(keyring: &Keyring, record: Option<&[u8]>, ids: impl IntoIterator<Item = String>) -> Result<(), String> {
    if keyring.is_of_client_node() {
        return Err("a client node cannot give keys to its fleet. Run the restore against a member".to_owned());
    }
    let record = record.map(decode).transpose().map_err(|cause| format!("the record of keys: {cause}"))?;
    let record = record.unwrap_or_default();
    let lacks = |id: &String| format!("this node lacks the key {id:?}. {}", keyring.remedy(&record, id));
    let missing: Vec<String> = keyring.missing(&record, ids).iter().map(lacks).collect();
    if missing.is_empty() { Ok(()) } else { Err(missing.join("; ")) }
}

/// Adds the keys of another store to this fleet's record, wrapped for this fleet. Call it before that store's records arrive.
///
/// # Errors
/// Unknown: call it again.
pub async fn adopt(keys: &Keys<NodeStore>, keyring: &Keyring, record: Option<&[u8]>) -> Result<(), Error> {
    let Some(value) = record else { return Ok(()) };
    let other = decode(value).map_err(|cause| Unknown::settled("adopt", "keys", cause))?;
    keyring.learn(&other);
    let merged = change(keys, keyring, |own| {
        let mut record = own.cloned().unwrap_or_default();
        record.merge(&other);
        keyring.wrap_learnt(&mut record)?;
        keyring.wrap_for_clients(&mut record)?;
        Ok(Some(record))
    });
    merged.await?;
    keyring.look_again();
    Ok(())
}

/// Makes `id` the fleet's key, and keeps the earlier ones wrapped under it. Returns those that this node lacks.
///
/// `None`: the fleet seals no conversations yet, and nothing was written.
pub async fn retire(keys: &Keys<NodeStore>, keyring: &Keyring, id: &str) -> Result<Option<BTreeSet<String>>, Error> {
    let record = change(keys, keyring, |known| {
        let Some(mut record) = known.cloned() else { return Ok(None) };
        keyring.retire_others(&mut record, id)?;
        Ok(Some(record))
    });
    let record = record.await?;
    // The keeper tells the other nodes, which then accept a file without the earlier keys.
    keyring.look_again();
    Ok(record.map(|record| keyring.missing(&record, [])))
}

/// Takes a lost key out of the record.
pub async fn forget(keys: &Keys<NodeStore>, keyring: &Keyring, id: &str) -> Result<(), Error> {
    let forgotten = change(keys, keyring, |known| {
        let Some(mut record) = known.cloned() else { return Ok(None) };
        record.keys.remove(id);
        record.keys.values_mut().for_each(|key| drop(key.wraps.remove(id)));
        record.current.take_if(|current| current == id);
        Ok(Some(record))
    });
    forgotten.await?;
    keyring.0.state.write().missed.remove(id);
    keyring.look_again();
    Ok(())
}
