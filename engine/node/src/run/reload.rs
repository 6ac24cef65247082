//! Reads certificates, join credentials, tokens and keys again on request. It also notices changed join credentials,
//! and with `--watch-certificates` changed certificates. A part with a bad file stays as it is.
//!
//! Uses [`crate::config`] and [`crewlet_cluster::certificates`]. Tests: `engine/node/tests/node/unattended`.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use crewlet_cluster::certificates::{Files, Inspected, read_credentials};
use crewlet_state::fleet_store::ask::json;
use crewlet_state::seal::Keyring;
use engine::env::{Env, Instant};
use engine::tasks::{self, Task};
use nodeproto::fault::Kind;
use tokio::io::AsyncWriteExt;

use crate::config::{JoinFlags, Reloads, Settings};
use crate::http::Api;
use crate::http::tls::Certificate;

/// How often the files are compared.
/// A change counts when two polls agree, because a certificate and its key arrive one by one.
const POLL_INTERVAL: Duration = Duration::from_secs(5);

/// When refused files are tried again. A certificate may not be valid yet, or the broker may be restarting.
const RETRY_INTERVAL: Duration = Duration::from_secs(30);

/// Files with their digests at the last poll and at the last reload.
struct WatchedFiles {
    files: Files,
    /// Whether a change is loaded without a request.
    /// An operator may copy certificates to all nodes before any uses them.
    is_automatic: bool,
    seen: [u8; 32],
    tried: [u8; 32],
    retry_at: Option<Instant>,
}

/// The settings that the node started with, and the parts that a reload changes.
struct Reloader {
    env: Env,
    api: Api,
    file: Option<PathBuf>,
    flags: JoinFlags,
    node: String,
    database_path: PathBuf,
    lists_tokens: bool,
    keyring: Keyring,
    api_certificate: Option<Certificate>,
    fixed: BTreeMap<String, [u8; 32]>,
}

/// Reloads until the task is dropped.
pub(super) fn start(env: &Env, api: &Api, settings: &mut Settings) -> Task<()> {
    let Reloads { mut signals, socket, watch_certificates, file, flags } = std::mem::take(&mut settings.reloads);
    let mut certificates = settings.certificates.clone();
    // Only the broker's checks know the node's address. The API may share its file, so it comes last.
    certificates.sort_by_key(|files| matches!(files, Files::Api(_)));
    let reload = Arc::new(Reloader {
        env: env.clone(),
        api: api.clone(),
        file,
        flags,
        node: settings.node.clone(),
        database_path: settings.store.clone(),
        lists_tokens: lists_tokens(settings),
        keyring: settings.keyring.clone(),
        api_certificate: settings.certificate.clone(),
        fixed: settings.fixed.clone(),
    });
    let mut watched = Vec::from_iter(certificates.into_iter().map(|files| {
        let digest = files.digest();
        let is_automatic = watch_certificates || matches!(files, Files::JoinCredentials(_));
        WatchedFiles { files, is_automatic, seen: digest, tried: digest, retry_at: None }
    }));
    tasks::spawn(async move {
        loop {
            let caller = tokio::select! {
                Some(()) = async { signals.as_mut()?.recv().await } => None,
                Some(Ok((caller, _))) = async { Some(socket.as_ref()?.accept().await) } => Some(caller),
                () = reload.env.sleep(POLL_INTERVAL), if watched.iter().any(|one| one.is_automatic) => {
                    reload.certificates(&mut watched, false).await;
                    continue;
                }
                else => return,
            };
            let mut refusals = reload.certificates(&mut watched, true).await;
            let blocking = reload.clone();
            match tasks::blocking(move || blocking.tokens_and_keys()).await {
                Ok(()) => tracing::info!("tokens_and_keys_reloaded"),
                Err(error) => {
                    tracing::error!(%error, "tokens_and_keys_not_reloaded");
                    refusals.push(error);
                }
            }
            if let Some(mut caller) = caller {
                let _unheard =
                    reload.env.within(reload.env.now() + POLL_INTERVAL, caller.write_all(&json(&refusals))).await;
            }
        }
    })
}

fn lists_tokens(settings: &Settings) -> bool {
    settings.api.as_ref().is_some_and(|api| api.own_token.is_none())
}

impl Reloader {
    /// Reloads those that have changed, or `all`. Returns the reasons of the refusals.
    async fn certificates(&self, watched: &mut [WatchedFiles], all: bool) -> Vec<String> {
        let now = self.env.now();
        let mut refused = None;
        let mut refusals = Vec::new();
        let watched = Vec::from_iter(watched.iter_mut().filter(|one| all || one.is_automatic));
        let read = Vec::from_iter(watched.iter().map(|one| one.files.clone()));
        let digests = tasks::blocking(move || Vec::from_iter(read.iter().map(Files::digest))).await;
        let is_settled = watched.iter().map(|one| &one.seen).eq(&digests);
        // The API's certificate may depend on the verdict about the broker's, so all refused files are tried together.
        let retries = watched.iter().any(|one| one.seen != one.tried || one.retry_at.is_some_and(|at| at <= now));
        for (WatchedFiles { files, seen, tried, retry_at, .. }, digest) in watched.into_iter().zip(digests) {
            *seen = digest;
            if !(all || is_settled && (digest != *tried || retries && retry_at.is_some())) {
                continue;
            }
            let loaded = match (&*files, &refused) {
                (Files::Api(chain), Some((path, why))) if chain == path => Err(String::clone(why)),
                _ => self.certificate(files).await,
            };
            if let (Files::Routes(tls, _), Err(why)) = (&*files, &loaded) {
                refused = Some((tls.certificate.clone(), why.clone()));
            }
            match (&*files, &loaded) {
                (Files::Api(chain), Ok(())) => {
                    tracing::info!(certificate = %chain.display(), "api_certificate_reloaded")
                }
                (Files::Api(_), Err(error)) => tracing::error!(%error, "api_certificate_not_reloaded"),
                (Files::JoinCredentials(_), Ok(())) => tracing::info!("join_credentials_reloaded"),
                (Files::JoinCredentials(_), Err(error)) => tracing::error!(%error, "join_credentials_not_reloaded"),
                (_, Ok(())) => tracing::info!("broker_certificate_reloaded"),
                (_, Err(error)) => tracing::error!(%error, "broker_certificate_not_reloaded"),
            }
            *tried = digest;
            *retry_at = loaded.is_err().then(|| now + RETRY_INTERVAL);
            refusals.extend(loaded.err().filter(|why| !refusals.contains(why)));
        }
        refusals
    }

    async fn certificate(&self, files: &Files) -> Result<(), String> {
        let read = files.clone();
        let found = self.api.certificates().judged(tasks::blocking(move || read.inspect()).await);
        let applied = self.apply(files, &found).await;
        match (&applied, found.first()) {
            (Err(why), Some(own)) => self.api.certificates().refused(own.setting, why),
            _ => self.api.certificates().loaded(found),
        }
        applied
    }

    async fn apply(&self, files: &Files, found: &[Inspected]) -> Result<(), String> {
        if let Some((_, why)) = found
            .iter()
            .filter_map(|one| one.trouble(self.env.wall()))
            .find(|(kind, _)| *kind == Kind::CertificateInvalid)
        {
            return Err(why);
        }
        let broker = || self.api.certificates().broker().ok_or("the broker has not opened its store yet");
        match (files, self.api_certificate.clone()) {
            (Files::Api(_), Some(pair)) => {
                tasks::blocking(move || pair.reload()).await.map_err(|error| error.to_string())?
            }
            (Files::Routes(..), _) => broker()?.reload().await.map_err(|error| error.to_string())?,
            (Files::JoinCredentials(path), _) => {
                let path = path.clone();
                let credentials = tasks::blocking(move || read_credentials(&path)).await?;
                self.keyring.admit(&credentials);
                self.api.certificates().set_join_credentials(credentials.clone());
                broker()?.admit(&credentials).await.map_err(|error| error.to_string())?;
            }
            // A client reads its files at its next connection.
            _ => {}
        }
        Ok(())
    }

    /// Applies both or neither. It blocks.
    fn tokens_and_keys(&self) -> Result<(), String> {
        if let Some(file) = self.file.as_deref().filter(|file| !Path::is_file(file)) {
            return Err(format!("{}: it is gone, or is a pipe", file.display()));
        }
        let settings =
            Settings::load_tokens_and_keys(self.file.as_deref(), &self.flags).map_err(|error| error.to_string())?;
        // A truncated file often still parses.
        let is_other_node = settings.node != self.node || settings.store != self.database_path;
        let has_lost_tokens = self.lists_tokens && !lists_tokens(&settings);
        if is_other_node || has_lost_tokens {
            return Err("the file has another node.id or store.path, or no token any more".to_owned());
        }
        self.keyring.relist(&settings.keyring)?;
        settings.api.into_iter().for_each(|api| self.api.admit(api.tokens, api.anonymous_read));
        if self.keyring.is_of_client_node() && self.keyring.opens().secret_ids != settings.keyring.opens().secret_ids {
            return Err(
                "a client node needs a restart for a new join credential. It has reloaded its tokens".to_owned()
            );
        }
        let fixed = settings.fixed;
        let changed = BTreeSet::from_iter(
            fixed.keys().chain(self.fixed.keys()).filter(|name| fixed.get(*name) != self.fixed.get(*name)),
        );
        if !changed.is_empty() {
            tracing::warn!(sections = ?changed, "settings_need_a_restart");
        }
        Ok(())
    }
}
