//! Gives up a key that no node has: the conversations that it sealed are deleted, so that their seats work again.
//!
//! Uses [`crewlet_state::seal::fleet`] and the slot `conversations`. Tests: `engine/node/tests/node/sealed.rs`.

use std::time::Duration;

use crewlet_state::fleet_store::FleetStore;
use crewlet_state::seal::{Keyring, fleet, sealed_with};
use engine::env::Env;
use nodeproto::api::secrets::Forgotten;

use super::SecretError;

/// How long one call deletes records.
const DELETE_TIME_PER_CALL: Duration = Duration::from_secs(5);

/// Why a key is not given up.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ForgetError {
    #[error("the key is not lost: {0} has it")]
    Held(String),
    #[error("no record of the fleet is sealed with this key")]
    Unused,
    #[error(transparent)]
    Other(#[from] SecretError),
}

/// Deletes the conversations that a key sealed, for some seconds.
/// The last call takes the key out of the fleet's record.
pub(crate) async fn forget_key(
    env: &Env,
    fleet_store: &FleetStore,
    keyring: &Keyring,
    id: &str,
) -> Result<Forgotten, ForgetError> {
    let record = fleet::refresh(fleet_store.keys(), keyring).await.map_err(SecretError::from)?;
    if keyring.key_ids().iter().any(|own| own == id) {
        return Err(ForgetError::Held("this node".to_owned()));
    }
    for (node, about) in fleet_store.nodes().await.map_err(SecretError::from)? {
        // This node's earlier process may still be listed.
        let is_other = node != fleet_store.node();
        if is_other && about.key_ids.is_some_and(|ids| ids.contains(id)) {
            return Err(ForgetError::Held(node));
        }
    }
    let is_lost = |envelope: &[u8]| sealed_with(envelope) == Some(id);
    let until = env.now() + DELETE_TIME_PER_CALL;
    let job = format!("forget {id}");
    let revised = fleet_store.conversations().for_job(job).delete_sealed(is_lost, until).await;
    let revised = revised.map_err(SecretError::from)?;
    let found_none = !revised.more && revised.changed_earlier + revised.changed == 0;
    if found_none && !record.is_some_and(|record| record.keys.contains_key(id)) {
        return Err(ForgetError::Unused);
    }
    if !revised.more {
        fleet::forget(fleet_store.keys(), keyring, id).await.map_err(SecretError::from)?;
    }
    Ok(Forgotten { key_id: id.to_owned(), deleted: revised.changed, more: revised.more })
}
