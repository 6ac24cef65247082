//! Watches the certificates that a node has loaded: the source of their faults and their metric.
//!
//! Uses `files`. Tests: in `files`, and `engine/node/tests/node/unattended/certificates.rs`.

mod files;
mod handshake;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use crewlet_state::observe::faults::Faults;
use crewlet_state::observe::metrics::Sources;
use crewlet_state::observe::metrics::node::CERTIFICATE_EXPIRY;
use engine::broker::JoinCredential;
use engine::env::Env;
use engine::tasks;
use nodeproto::fault::Kind;
use parking_lot::Mutex;

pub use self::files::{CREDENTIALS_FILE, Files, Inspected, has_only_leaves, read_credentials};
use crate::broker::RouteCertificates;

/// How often the dates are compared with the clock, and after how many of those looks the files of a client are read again.
const LOOK_EVERY: Duration = Duration::from_secs(1);
const LOOKS_PER_READ: usize = 60;

/// The certificates in use. Clones share them.
#[derive(Clone, Default)]
pub struct Certificates(Arc<Mutex<InUse>>);

#[derive(Default)]
struct InUse {
    by_setting: BTreeMap<&'static str, Inspected>,
    /// The doubt about each certificate of the node's start. A node that joins its fleet has shown that the brokers accept it.
    first_doubts: BTreeMap<&'static str, Option<String>>,
    broker: Option<RouteCertificates>,
    /// `None` before the first reload.
    join_credentials: Option<Vec<JoinCredential>>,
}

impl Certificates {
    /// Notes that these certificates are in use from now on.
    pub fn loaded(&self, all: Vec<Inspected>) {
        let mut in_use = self.0.lock();
        for mut one in all {
            if *in_use.first_doubts.entry(one.setting).or_insert_with(|| one.doubt.clone()) != one.doubt {
                one.flaw = one.flaw.or_else(|| one.doubt.clone());
            }
            in_use.by_setting.insert(one.setting, one);
        }
    }

    /// Notes that a reload has refused the file of this setting. The next start would read it.
    pub fn refused(&self, setting: &str, why: &str) {
        if let Some(in_use) = self.0.lock().by_setting.get_mut(setting) {
            let why = why.strip_prefix(&in_use.label()).unwrap_or(why);
            in_use.flaw = Some(format!("{why}. The earlier one stays in use until a restart"));
        }
    }

    /// Client nodes refuse what the test handshake refuses, so on a member that admits them, a doubt is a flaw.
    pub fn judged(&self, mut all: Vec<Inspected>) -> Vec<Inspected> {
        if self.0.lock().by_setting.contains_key(CREDENTIALS_FILE) {
            all.iter_mut().for_each(|one| one.flaw = one.flaw.take().or_else(|| one.doubt.clone()));
        }
        all
    }

    pub fn set_broker(&self, broker: Option<RouteCertificates>) {
        self.0.lock().broker = broker;
    }

    pub fn set_join_credentials(&self, credentials: Vec<JoinCredential>) {
        self.0.lock().join_credentials = Some(credentials);
    }

    /// Those of the last reload, which replace those of the node's start.
    pub fn join_credentials(&self) -> Option<Vec<JoinCredential>> {
        self.0.lock().join_credentials.clone()
    }

    /// `None` until the node's broker runs with TLS.
    pub fn broker(&self) -> Option<RouteCertificates> {
        self.0.lock().broker.clone()
    }

    /// Keeps the faults and the metric current. It ends at once for a node without certificates.
    pub async fn watch(self, env: Env, mut files: Vec<Files>, faults: Faults, sources: Sources) {
        if files.is_empty() {
            return;
        }
        let all = self.clone();
        let clock = env.clone();
        let _shown = sources.add(move |page| {
            for (setting, one) in &all.0.lock().by_setting {
                let left = one.valid.map(|(_, until)| clock.wall().duration_until(until).as_secs_f64());
                page.set_known(&CERTIFICATE_EXPIRY, &[*setting], left);
            }
        });
        loop {
            for files in files.clone() {
                self.loaded(self.judged(tasks::blocking(move || files.inspect()).await));
            }
            // A client reads its files at each connection. The servers keep theirs until a reload.
            files.retain(|files| matches!(files, Files::External(_)));
            for _ in 0..LOOKS_PER_READ {
                self.name_faults(&env, &faults);
                env.sleep(LOOK_EVERY).await;
            }
        }
    }

    fn name_faults(&self, env: &Env, faults: &Faults) {
        let troubles = Vec::from_iter(
            self.0.lock().by_setting.values().filter_map(|one| Some((one.setting, one.trouble(env.wall())?))),
        );
        let advice = |setting: &str| match setting {
            CREDENTIALS_FILE => "A restart would fail. Correct the file as docs/operating/security.md says",
            _ => "Replace it as docs/operating/certificates.md says",
        };
        for kind in [Kind::CertificateExpiring, Kind::CertificateInvalid] {
            let own = troubles.iter().filter(|(_, (of, _))| *of == kind);
            faults.set(
                kind.clone(),
                own.map(|(setting, (_, why))| ((*setting).to_owned(), format!("{why}. {}", advice(setting)))),
            );
        }
    }
}
