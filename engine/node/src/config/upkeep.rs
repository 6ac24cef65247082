//! What a node keeps up while it runs: its certificates, its scheduled backups, and what a reload leaves alone.
//!
//! Uses [`crate::cluster::certificates`]. Tests: `engine/node/tests/node/unattended`.

use std::time::Duration;

use engine::env::Env;
use serde::Deserialize;
use serde_json::Value;
use sha2::{Digest, Sha256};

use super::{Broker, Resolver, Settings};
use crate::cluster::certificates::Files;
use crate::duties::backups::Schedule;

/// The table of fields allows only whole numbers, also in the form 7.0.
#[derive(Deserialize)]
struct Backup {
    path: String,
    every_seconds: Option<f64>,
    keep: Option<f64>,
}

impl Resolver<'_> {
    pub(super) fn upkeep(&mut self, settings: &Settings) {
        self.additions.backups = self.added("backup").map(|Backup { path, every_seconds, keep }| Schedule {
            misplaced: path.contains("://").then(|| {
                "it looks like a URL, but backups go to a local directory of that name. Name a directory, and copy them from there".to_owned()
            }),
            path: self.base.join(path),
            every: Duration::from_secs(every_seconds.map_or(86_400, |seconds| seconds as u64)),
            keep: keep.map_or(7, |keep| keep as usize),
        });
        if let Some(why) = self.additions.backups.as_ref().and_then(|schedule| schedule.misplaced.clone()) {
            self.warn("backup.path", why);
        }
        self.certificates(settings);

        let mut fixed = self.value.clone();
        for (section, key) in [("/api/auth", "tokens"), ("/secrets", "keys"), ("/secrets", "active_key_id")] {
            if let Some(Value::Object(section)) = fixed.pointer_mut(section) {
                section.remove(key);
            }
        }
        let sections =
            fixed.as_object().into_iter().flatten().map(|(name, section)| (name.clone(), section.to_string()));
        self.additions.fixed =
            sections.filter(|(_, text)| text != "{}").map(|(name, text)| (name, Sha256::digest(text).into())).collect();
    }

    /// Warns of each certificate that cannot work or expires soon.
    fn certificates(&mut self, Settings { node, broker, .. }: &Settings) {
        if let Broker::Embedded(broker) = broker
            && let Some(cluster) = &broker.cluster
            && let Some(tls) = cluster.tls.clone()
        {
            let host =
                cluster.peers.get(node).and_then(|address| Some(address.rsplit_once(':')?.0.trim_matches(['[', ']'])));
            self.additions.certificates.push(Files::Routes(tls, host.map(str::to_owned)));
        }
        // A missing file has its own report, and a pipe can be read only once.
        self.additions.certificates.retain(Files::exist);
        for one in Vec::from_iter(self.additions.certificates.iter().flat_map(Files::inspect)) {
            if let Some((_, why)) = one.trouble(Env::system().wall()) {
                self.warn(one.setting, why);
            } else if let Some(doubt) = one.doubt {
                self.warn(one.setting, doubt);
            }
        }
    }
}
