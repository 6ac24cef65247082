//! Reads what the node file says about keys, and the files that the node keeps for them.
//!
//! Uses [`crate::seal`]. Tests: in this file, `engine/node/tests/node/node_file.rs`, `engine/node/tests/node/sealed.rs`.

use std::path::Path;

use coordproto::company::Template;
use coordproto::node_file;

use super::{Broker, Resolver};
use crate::seal::source::{Shape, Source, join_key, wrapping_key};
use crate::seal::{Key, Keyring};

impl Resolver<'_> {
    /// The keys of a node with this broker and this database.
    pub(super) fn keyring(&mut self, secrets: &node_file::Secrets, broker: &Broker, database: &Path) -> Keyring {
        let listed = self.listed_keys(secrets);
        let former = self.earlier_secret("secrets.previous_cluster_secret");
        let mut source = Source {
            shape: if matches!(broker, Broker::External(_)) { Shape::External } else { Shape::Alone },
            secrets: Vec::new(),
            former: former.iter().map(|secret| wrapping_key(secret)).collect(),
            database: Some(database.to_owned()).filter(|path| !path.as_os_str().is_empty()),
            keeps_old_format: self.added("secrets.keep_old_format") == Some(true),
        };
        if let Broker::Embedded(settings) = broker
            && let Some(cluster) = &settings.cluster
        {
            let secrets = [&cluster.secret].into_iter().chain(&self.earlier_secrets);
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

    /// The spellings of a cluster's earlier secret under `key`, or in the file that `key_file` names. Empty: there is no such key.
    pub(super) fn earlier_secret(&mut self, key: &str) -> Vec<String> {
        match (self.added::<Template>(key), self.added::<String>(&format!("{key}_file"))) {
            (None, None) => Vec::new(),
            (Some(_), Some(_)) => {
                self.refuse(key, format!("set either this or {key}_file"));
                Vec::new()
            }
            (text, file) => self.spellings(key, text.as_ref(), file.as_deref()).candidates(),
        }
    }
}

#[cfg(test)]
mod tests {
    use engine::broker::Secret;
    use serde_json::json;

    use super::*;

    /// A rotation moves a variable with a final LF to `previous_secret`. Its exact bytes may wrap the fleet's keys.
    #[test]
    fn previous_secret_keeps_the_spelling_that_the_cluster_used() {
        for (old, want) in [
            ("the secret before\n", &["the secret before", "the secret before\n"][..]),
            ("fifteen letters\n", &["fifteen letters\n"]),
            ("the secret before", &["the secret before"]),
        ] {
            let peers = json!({"a": "127.0.0.1:1", "b": "127.0.0.1:2", "c": "127.0.0.1:3"});
            let cluster =
                json!({"name": "c", "peers": peers, "secret": "a secret of the fleet", "previous_secret": "${OLD}"});
            let variables = |name: &str| Ok((name == "OLD").then(|| old.to_owned()));
            let mut resolver = Resolver::new(json!({"stream": {"cluster": cluster}}), ".".into(), &variables, true);
            resolver.resolve();
            assert_eq!(resolver.earlier_secrets.iter().map(Secret::expose).collect::<Vec<_>>(), want);
            assert_eq!(resolver.additions.joining.previous_secret.unwrap().expose(), want[0]);
        }
    }
}
