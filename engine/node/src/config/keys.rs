//! Reads what the node file says about keys, and the files that the node keeps for them.
//!
//! Uses [`crewlet_state::seal`]. Tests: `engine/node/tests/node/node_file.rs`, `engine/node/tests/node/sealed.rs`.

use std::path::Path;

use crewlet_state::seal::source::{Shape, Source, join_key, wrapping_key};
use crewlet_state::seal::{Key, Keyring};
use nodeproto::node_file;

use super::{Broker, Resolver};

impl Resolver<'_> {
    /// The keys of a node with this broker and this database.
    pub(super) fn keyring(&mut self, secrets: &node_file::Secrets, broker: &Broker, database: &Path) -> Keyring {
        let listed = self.listed_keys(secrets);
        let former = self.optional_secret(
            "secrets.previous_cluster_secret",
            secrets.previous_cluster_secret.as_ref(),
            secrets.previous_cluster_secret_file.as_deref(),
        );
        let mut source = Source {
            shape: if matches!(broker, Broker::External(_)) { Shape::External } else { Shape::Alone },
            secrets: Vec::new(),
            former: former.as_deref().map(wrapping_key),
            database: Some(database.to_owned()).filter(|path| !path.as_os_str().is_empty()),
        };
        if let Broker::Embedded(settings) = broker
            && let Some(cluster) = &settings.cluster
        {
            let secrets = [&cluster.secret].into_iter().chain(&self.joining.previous_secret);
            source.secrets = secrets.map(|secret| wrapping_key(secret.expose())).collect();
            source.shape = Shape::Cluster;
        }
        if let Some(credential) = &self.credential {
            source.shape = Shape::Client;
            source.secrets = vec![join_key(credential)];
        }
        // The files beside the database belong to the node's user.
        if self.is_check {
            return listed;
        }
        listed.with_source(source).unwrap_or_else(|rule| {
            self.refuse("store.path", rule);
            Keyring::default()
        })
    }

    fn listed_keys(&mut self, secrets: &node_file::Secrets) -> Keyring {
        let mut keys = Vec::new();
        for (index, key) in secrets.keys.iter().enumerate() {
            let at = format!("secrets.keys[{index}].material");
            let material = self.secret(&at, key.material.as_ref(), key.material_file.as_deref());
            keys.push(Key { id: key.id.clone(), material: material.into() });
        }
        Keyring::new(&keys, secrets.active_key_id.as_deref()).unwrap_or_else(|error| {
            self.refuse(format!("secrets.{}", error.field), error.rule);
            Keyring::default()
        })
    }
}
