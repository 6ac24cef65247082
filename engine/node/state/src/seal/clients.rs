//! Gives the fleet's keys to client nodes: a member wraps every key in use for each join credential that it admits.
//!
//! Uses `wraps`. Tests: `engine/node/tests/node/client_nodes.rs`.

use engine::broker::JoinCredential;
use nodeproto::record::keys::{FleetKeys, Opens};

use super::source::{JOIN_ID, Shape, join_key};
use super::wraps::wrap;
use super::{Keyring, SealError};

impl Keyring {
    pub fn is_of_client_node(&self) -> bool {
        self.0.source.shape == Shape::Client
    }

    /// Wraps keys only for these credentials from now on.
    pub fn admit(&self, credentials: &[JoinCredential]) {
        let admitted = Vec::from_iter(credentials.iter().map(join_key));
        if std::mem::replace(&mut self.0.state.write().admitted, admitted.clone()) != admitted {
            self.0.learnt.send_replace(());
            self.look_again();
        }
    }

    /// Whether this is a client node that gets each key with the write that brings the key into use.
    pub fn wraps_for(&self, node: &Opens) -> bool {
        node.secret_ids.iter().all(|id| id.starts_with(JOIN_ID))
            && self.0.state.read().admitted.iter().any(|(id, _)| node.secret_ids.contains(id))
    }

    pub(super) fn wrap_for_clients(&self, record: &mut FleetKeys) -> Result<(), SealError> {
        let mut keys = self.all();
        let admitted = self.0.state.read().admitted.clone();
        keys.retain(|id, _| !admitted.is_empty() && record.keys.contains_key(id));
        keys.iter().try_for_each(|(id, material)| wrap(record, (id, material), &admitted))
    }
}
