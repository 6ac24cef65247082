//! What a node keeps up while it runs: its certificates, its scheduled backups, and what a reload leaves alone.
//!
//! Uses [`crewlet_cluster::certificates`]. Tests: `engine/node/tests/node/unattended`.

use std::collections::BTreeMap;
use std::time::Duration;

use crewlet_cluster::certificates::Files;
use engine::env::Env;
use nodeproto::node_file::Backup;
use serde_json::Value;
use sha2::{Digest, Sha256};

use super::network::host_of;
use super::{Broker, Resolver};
use crate::duties::backups::Schedule;

impl Resolver<'_> {
    pub(super) fn backups(&mut self, Backup { path, every_seconds, keep }: Backup) -> Schedule {
        let misplaced = path.contains("://").then(|| {
            "it looks like a URL, but backups go to a local directory of that name. Name a directory, and copy them from there".to_owned()
        });
        if let Some(why) = &misplaced {
            self.warn("backup.path", why);
        }
        Schedule { misplaced, path: self.base.join(path), every: Duration::from_secs(every_seconds), keep }
    }

    /// A digest of each section, without what a reload applies.
    pub(super) fn fixed_sections(&self) -> BTreeMap<String, [u8; 32]> {
        let mut fixed = self.value.clone();
        for (section, key) in [("/api", "auth"), ("/secrets", "keys"), ("/secrets", "active_key_id")] {
            if let Some(Value::Object(section)) = fixed.pointer_mut(section) {
                section.remove(key);
            }
        }
        let sections =
            fixed.as_object().into_iter().flatten().map(|(name, section)| (name.clone(), section.to_string()));
        sections.filter(|(_, text)| text != "{}").map(|(name, text)| (name, Sha256::digest(text).into())).collect()
    }

    /// The files of all certificates. Warns of each that cannot work or expires soon.
    pub(super) fn checked_certificates(&mut self, node: &str, broker: &Broker) -> Vec<Files> {
        let mut certificates = std::mem::take(&mut self.certificates);
        if let Broker::Embedded(broker) = broker
            && let Some(cluster) = &broker.cluster
            && let Some(tls) = cluster.tls.clone()
        {
            let host = cluster.peers.get(node).map(|address| host_of(address));
            certificates.push(Files::Routes(tls, host.map(str::to_owned)));
        }
        // A missing file has its own report, and a pipe can be read only once.
        certificates.retain(Files::exist);
        for one in certificates.iter().flat_map(Files::inspect) {
            if let Some((_, why)) = one.trouble(Env::system().wall()) {
                self.warn(one.setting, why);
            } else if let Some(doubt) = one.doubt {
                self.warn(one.setting, doubt);
            }
        }
        certificates
    }
}
