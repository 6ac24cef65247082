//! What `crewlet config apply` and `crewlet secrets set` do while the node is stopped: they change its database.
//!
//! Uses [`crate::control::Offline`]. Tests: `engine/node/tests/http/offline.rs`, `engine/node/tests/access/stopped.rs`.

use std::path::{Path, PathBuf};

use coordproto::company::{Plan, Preview};
use engine::env::Env;
use serde_json::json;

use super::client::{CommandResult, usage};
use super::document::Document;
use super::exit::Exit;
use super::output::{Output, cell, print, tell};
use crate::control::{ActivateError, Author, AuthorKind, Offline, SecretError};
use crate::local::{Fault, Local};

/// Which node to change while it is stopped.
#[derive(clap::Args)]
pub(crate) struct Stopped {
    /// The file of a node on this machine, whose database is changed while it is stopped. Default: the node of `crewlet run`, if it has run before
    #[arg(long, value_name = "FILE")]
    node_file: Option<PathBuf>,
}

impl Stopped {
    /// Says that the change goes to a running node, if the arguments name a stopped one.
    pub(crate) fn warn_of_no_effect(&self) {
        if self.node_file.is_some() {
            tell!("crewlet: warning: --node-file has no effect: the change goes to the node at --api");
        }
    }

    /// Refuses to create the default database. The node at hand may run at another address, with another database.
    fn check_is_meant(&self) -> CommandResult<()> {
        let default = || Some(crate::config::own_data_dir()?.join("node.db"));
        if self.node_file.is_some() || default().is_some_and(|path| path.is_file()) {
            return Ok(());
        }
        tell!("crewlet: no node answers, and nothing was written");
        tell!("  Start a node with `crewlet run`, name a running one with --api, or a stopped one with --node-file.");
        Err(Exit::Unknown)
    }

    async fn open(&self) -> CommandResult<(Offline, PathBuf)> {
        self.check_is_meant()?;
        let loaded = crate::config::load_all(self.node_file.as_deref());
        let loaded = loaded.inspect(|(_, additions)| additions.warn()).map(|(settings, _)| settings);
        let settings = loaded.map_err(|error| usage(&error.to_string()))?;
        let (env, path) = (Env::system(), settings.store);
        let local = Local::open(&path, env.clone()).await.map_err(|error| {
            tell!("crewlet: {error}");
            if matches!(error.fault, Fault::InUse { .. }) {
                tell!("  A node is running, but not at this address. Name its API with --api.");
            }
            Exit::Unknown
        })?;
        settings.keyring.choose_offline(&local).await.map_err(|error| {
            tell!("crewlet: {error}");
            Exit::Failed
        })?;
        Ok((Offline { env, local, keyring: settings.keyring }, path))
    }

    /// Stores a document as the node's active revision, if `allowed` lets the plan pass.
    pub(crate) async fn import(
        &self,
        output: Output,
        document: &Document,
        summary: &str,
        allowed: impl Fn(&Plan) -> CommandResult<()>,
    ) -> CommandResult<Exit> {
        let refused = |error| refused(document, error);
        let (node, path) = self.open().await?;
        let Preview { plan, warnings, .. } = node.preview(document.value()).await.map_err(refused)?;
        allowed(&plan)?;
        let imported = node.import(document.value().clone(), summary, login()).await.map_err(refused)?;
        node.local.close().await;
        for warning in warnings.iter().filter(|_| output == Output::Text) {
            tell!("warning: {warning}");
        }
        let stored = json!({"revision_id": imported, "stored_in": path, "warnings": warnings});
        print(output, &stored.into(), |_| match &imported {
            Some(id) => format!("{id} is stored in {}\n", cell(&path.to_string_lossy())),
            None => "unchanged: nothing was written\n".to_owned(),
        });
        if imported.is_some() {
            next(self.node_file.as_deref(), "activates it");
        }
        Ok(Exit::Done)
    }

    /// Stores a secret.
    pub(crate) async fn set_secret(&self, name: &str, value: &[u8]) -> CommandResult<Exit> {
        let (node, _) = self.open().await?;
        node.set_secret(name, value, &login()).await.map_err(|error| {
            tell!("crewlet: {error}");
            match error {
                SecretError::NoKeyring => {
                    tell!("  `crewlet secrets keygen` prints a key for `secrets.keys` in the node file.");
                    Exit::Refused
                }
                SecretError::TooLarge(_) | SecretError::Store(_) => Exit::Usage,
                _ => Exit::Failed,
            }
        })?;
        node.local.close().await;
        next(self.node_file.as_deref(), &format!("gives {name} to the fleet"));
        Ok(Exit::Done)
    }
}

fn next(node_file: Option<&Path>, what: &str) {
    let file = node_file.map_or_else(String::new, |file| format!(" {}", file.display()));
    tell!("No node answers. The node {what} at its next start: `crewlet run{file}`.");
}

fn refused(document: &Document, error: ActivateError) -> Exit {
    match &error {
        ActivateError::Problems(problems) => document.refuse(problems.all()),
        ActivateError::TooLarge { .. } => usage(&error.to_string()),
        _ => {
            tell!("crewlet: {error}");
            Exit::Failed
        }
    }
}

/// The login of this process, which is the author of what it writes.
fn login() -> Author {
    // The user's number names the author as well as an unreadable name.
    let set = |name: &&str| engine::input::variable(name).ok().flatten().filter(|name| !name.is_empty());
    let name = ["LOGNAME", "USER"].iter().find_map(set);
    let name = name.unwrap_or_else(|| format!("uid {}", rustix::process::getuid().as_raw()));
    Author { name, kind: AuthorKind::Operator }
}
