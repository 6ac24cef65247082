//! Reads what the node file says about keys, and the files that the node keeps for them.
//!
//! Uses [`crate::seal`]. Tests: `engine/node/tests/node_file.rs`, `engine/node/tests/sealed.rs`.

use std::path::Path;

use coordproto::company::Template;
use coordproto::node_file;

use super::{Broker, Resolver};
use crate::seal::source::{Shape, Source, wrapping_key};
use crate::seal::{Key, Keyring};

impl Resolver<'_> {
    /// The keys of a node with this broker and this database.
    pub(super) fn keyring(&mut self, secrets: &node_file::Secrets, broker: &Broker, database: &Path) -> Keyring {
        let listed = self.listed_keys(secrets);
        let mut source = Source {
            shape: if matches!(broker, Broker::External(_)) { Shape::External } else { Shape::Alone },
            secrets: Vec::new(),
            former: self.added_secret("secrets.previous_cluster_secret").as_deref().map(wrapping_key),
            database: Some(database.to_owned()),
            keeps_old_format: self.added("secrets.keep_old_format") == Some(true),
        };
        if let Broker::Embedded(settings) = broker
            && let Some(cluster) = &settings.cluster
        {
            let secrets = [&cluster.secret].into_iter().chain(&self.earlier_secrets);
            source.secrets = secrets.map(|secret| wrapping_key(secret.expose())).collect();
            source.shape = Shape::Cluster;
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

    /// An optional secret under `key`, or in the file that `key_file` names.
    pub(super) fn added_secret(&mut self, key: &str) -> Option<String> {
        match (self.added::<Template>(key), self.added::<String>(&format!("{key}_file"))) {
            (None, None) => None,
            (Some(_), Some(_)) => {
                self.refuse(key, format!("set either this or {key}_file"));
                None
            }
            (text, file) => Some(self.secret(key, text.as_ref(), file.as_deref())),
        }
    }
}
