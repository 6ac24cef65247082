//! SIGHUP: reads the certificates, the tokens and the keys again. A part with a bad file stays as it is.
//!
//! Uses [`crate::config`] and [`crate::cluster::certificates`]. Tests: `engine/node/tests/node/unattended`.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use coordproto::fault::Kind;
use engine::env::Env;
use engine::tasks::{self, Task};

use crate::cluster::certificates::{Files, Inspected};
use crate::config::{self, Additions, Settings};
use crate::http::Api;
use crate::http::tls::Certificate;
use crate::seal::Keyring;

/// What the node started with.
struct Reload {
    env: Env,
    api: Api,
    file: Option<PathBuf>,
    identity: (String, PathBuf),
    lists_tokens: bool,
    keyring: Keyring,
    of_api: Option<Certificate>,
    fixed: BTreeMap<String, [u8; 32]>,
}

/// Reloads at each signal, until the task is dropped. `None` for a node that SIGHUP stops.
pub(super) fn start(env: &Env, api: &Api, settings: &Settings, additions: &mut Additions) -> Option<Task<()>> {
    let ((file, mut signals), mut certificates) = (additions.reloads.take()?, additions.certificates.clone());
    certificates.sort_by_key(|files| matches!(files, Files::Api(_)));
    let reload = Arc::new(Reload {
        env: env.clone(),
        api: api.clone(),
        file,
        identity: (settings.node.clone(), settings.store.clone()),
        lists_tokens: lists_tokens(settings),
        keyring: settings.keyring.clone(),
        of_api: additions.certificate.clone(),
        fixed: additions.fixed.clone(),
    });
    Some(tasks::spawn(async move {
        while signals.recv().await.is_some() {
            // Only the broker's checks know the node's address. The API may share its file, so it comes last.
            let mut refused = None;
            for files in &certificates {
                let loaded = match (files, &refused) {
                    (Files::Api(chain), Some((path, why))) if chain == path => Err(String::clone(why)),
                    _ => reload.certificate(files).await,
                };
                if let (Files::Routes(tls, _), Err(why)) = (files, &loaded) {
                    refused = Some((tls.certificate.clone(), why.clone()));
                }
                match (files, loaded) {
                    (Files::Api(chain), Ok(())) => {
                        tracing::info!(certificate = %chain.display(), "api_certificate_reloaded")
                    }
                    (Files::Api(_), Err(error)) => tracing::error!(%error, "api_certificate_not_reloaded"),
                    (_, Ok(())) => tracing::info!("broker_certificate_reloaded"),
                    (_, Err(error)) => tracing::error!(%error, "broker_certificate_not_reloaded"),
                }
            }
            let reload = reload.clone();
            match tasks::blocking(move || reload.tokens_and_keys()).await {
                Ok(()) => tracing::info!("tokens_and_keys_reloaded"),
                Err(error) => tracing::error!(%error, "tokens_and_keys_not_reloaded"),
            }
        }
    }))
}

fn lists_tokens(settings: &Settings) -> bool {
    settings.api.as_ref().is_some_and(|api| api.own_token.is_none())
}

impl Reload {
    async fn certificate(&self, files: &Files) -> Result<(), String> {
        let read = files.clone();
        let found = tasks::blocking(move || read.inspect()).await;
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
        match (files, self.of_api.clone()) {
            (Files::Api(_), Some(pair)) => {
                tasks::blocking(move || pair.reload()).await.map_err(|error| error.to_string())?
            }
            (Files::Routes(..), _) => {
                let broker =
                    self.api.certificates().broker().ok_or("the broker has not opened its store. Restart the node")?;
                broker.reload().await.map_err(|error| error.to_string())?;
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
        let (settings, Additions { fixed, .. }) =
            config::load_tokens_and_keys(self.file.as_deref()).map_err(|error| error.to_string())?;
        // A file that is cut off is often still valid.
        if (settings.node.clone(), settings.store.clone()) != self.identity
            || self.lists_tokens && !lists_tokens(&settings)
        {
            return Err("the file has another node.id or store.path, or no token any more".to_owned());
        }
        self.keyring.relist(&settings.keyring)?;
        settings.api.into_iter().for_each(|api| self.api.set_tokens(api.tokens));
        let changed = BTreeSet::from_iter(
            fixed.keys().chain(self.fixed.keys()).filter(|name| fixed.get(*name) != self.fixed.get(*name)),
        );
        if !changed.is_empty() {
            tracing::warn!(sections = ?changed, "settings_need_a_restart");
        }
        Ok(())
    }
}
