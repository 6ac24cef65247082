//! What `crewlet config apply`, `import` and `crewlet secrets set` do while the node is stopped: they change its database.
//!
//! Uses [`crate::control::Offline`]. Tests: `engine/node/tests/http/offline.rs`, `engine/node/tests/node/access/stopped.rs`.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::path::{Path, PathBuf};

use crewlet_state::database::{Database, DatabaseError, Fault};
use engine::env::Env;
use nodeproto::company::{Plan, Preview};
use serde_json::json;

use super::client::{CommandResult, DEFAULT_API, usage};
use super::document::Document;
use super::exit::Exit;
use super::output::{Output, cell, print, tell};
use crate::config::{Settings, process_variable};
use crate::control::{ActivateError, Author, AuthorKind, Offline, SecretError};

/// The answer to a document that is active already.
pub(crate) const UNCHANGED: &str = "unchanged: nothing was written\n";

/// Which node to change while it is stopped.
#[derive(clap::Args)]
pub(crate) struct Stopped {
    /// The file of a node on this machine, whose database is changed while it is stopped. Default: the node of `crewlet run`
    #[arg(long, value_name = "FILE")]
    node_file: Option<PathBuf>,
}

/// The database of a stopped node, and its file.
pub(crate) type Opened = (Offline, PathBuf);

/// What the lock of a node's database says.
pub(crate) enum Found {
    Stopped(Box<Opened>),
    /// A node holds the database. `api` is the address in its file, if it has an API.
    Running {
        error: DatabaseError,
        api: Option<String>,
    },
}

impl Stopped {
    /// Whether the arguments name a node file.
    pub(crate) fn is_named(&self) -> bool {
        self.node_file.is_some()
    }

    /// Says that the change goes to a running node, if the arguments name a stopped one.
    pub(crate) fn warn_of_no_effect(&self) {
        if self.node_file.is_some() {
            tell!("crewlet: warning: --node-file has no effect: the change goes to the node at --api");
        }
    }

    /// Refuses to create the default database for another address than the default one. Such an address means another node.
    fn check_is_meant(&self, address: &str) -> CommandResult<()> {
        let default = || Some(crate::config::own_data_dir()?.join("node.db"));
        if self.node_file.is_some() || address == DEFAULT_API || default().is_some_and(|path| path.is_file()) {
            return Ok(());
        }
        tell!("crewlet: no node answers, and nothing was written");
        tell!("  Start a node with `crewlet run`, name a running one with --api, or a stopped one with --node-file.");
        Err(Exit::Unknown)
    }

    /// Opens the database of the node that does not answer at `address`, and refuses one that a node holds.
    pub(crate) async fn open(&self, address: &str) -> CommandResult<Opened> {
        self.check_is_meant(address)?;
        match self.find().await? {
            Found::Stopped(opened) => Ok(*opened),
            Found::Running { error, .. } => {
                tell!("crewlet: {error}");
                tell!("  A node is running, but not at this address. Name its API with --api.");
                Err(Exit::Unknown)
            }
        }
    }

    /// Opens the database, unless a node holds it.
    pub(crate) async fn find(&self) -> CommandResult<Found> {
        let loaded = Settings::load(self.node_file.as_deref(), &process_variable);
        let settings = loaded.map_err(|error| usage(&error.to_string()))?;
        settings.warn();
        let env = Env::system();
        let path = settings.store;
        let local = match Database::open(&path, env.clone()).await {
            Ok(local) => local,
            Err(error) if matches!(error.fault, Fault::InUse { .. }) => {
                let api = settings.api.map(|api| address(&api.host, api.port, settings.certificate.is_some()));
                return Ok(Found::Running { error, api });
            }
            Err(error) => {
                tell!("crewlet: {error}");
                return Err(Exit::Unknown);
            }
        };
        settings.keyring.choose_offline(&local).await.map_err(|error| {
            tell!("crewlet: {error}");
            Exit::Failed
        })?;
        Ok(Found::Stopped(Box::new((Offline { env, local, keyring: settings.keyring }, path))))
    }

    /// Stores a document as the node's active revision, if `allowed` lets the plan pass.
    pub(crate) async fn import(
        &self,
        (node, path): Opened,
        output: Output,
        document: &Document,
        (summary, allow_removal): (&str, bool),
        allowed: impl Fn(&Plan) -> CommandResult<()>,
    ) -> CommandResult<Exit> {
        let refused = |error| refused(document, error);
        let Preview { plan, warnings, .. } = node.plan(document.value()).await.map_err(refused)?;
        allowed(&plan)?;
        let imported = match allow_removal {
            true => node.import(document.value().clone(), summary, login()).await,
            false => node.import_guarded(document.value().clone(), summary, login()).await,
        };
        let imported = imported.map_err(refused)?;
        node.local.close().await;
        for warning in warnings.iter().filter(|_| output == Output::Text) {
            tell!("warning: {warning}");
        }
        let stored = json!({"revision_id": imported, "stored_in": path, "warnings": warnings});
        print(output, &stored.into(), |_| match &imported {
            Some(id) => format!("{id} is stored in {}\n", cell(&path.to_string_lossy())),
            None => UNCHANGED.to_owned(),
        });
        if imported.is_some() {
            next(self.node_file.as_deref(), "activates it");
            if !allow_removal {
                tell!(
                    "  If that removes too many of the fleet's seats, the node logs `local_revision_refused` instead."
                );
            }
        }
        Ok(Exit::Done)
    }

    /// Stores a secret.
    pub(crate) async fn set_secret(&self, address: &str, name: &str, value: &[u8]) -> CommandResult<Exit> {
        let (node, _) = self.open(address).await?;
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

/// Where this machine reaches an API that listens on `host`.
fn address(host: &str, port: u16, has_tls: bool) -> String {
    let scheme = if has_tls { "https" } else { "http" };
    let ip = match host.trim_matches(['[', ']']).parse() {
        Ok(IpAddr::V4(Ipv4Addr::UNSPECIFIED)) => Ipv4Addr::LOCALHOST.into(),
        Ok(IpAddr::V6(Ipv6Addr::UNSPECIFIED)) => Ipv6Addr::LOCALHOST.into(),
        Ok(ip) => ip,
        Err(_) => return format!("{scheme}://{host}:{port}"),
    };
    format!("{scheme}://{}", SocketAddr::new(ip, port))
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn address_of_a_listener_is_one_that_a_client_can_dial() {
        let plain = ["0.0.0.0", "::", "::1", "localhost"].map(|host| address(host, 9, false));
        assert_eq!(plain, ["http://127.0.0.1:9", "http://[::1]:9", "http://[::1]:9", "http://localhost:9"]);
        assert_eq!(address("127.0.0.2", 9, true), "https://127.0.0.2:9");
    }
}
