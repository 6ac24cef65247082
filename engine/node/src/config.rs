//! Reads the node file, and turns it into the settings of a node.
//!
//! `${NAME}` in a secret stands for a variable of the process. A relative path begins at the file's directory. Without a file,
//! every key has its default. Uses [`coordproto::node_file`]. Tests: `engine/node/tests/node_file.rs`.

mod api;
mod cluster;
mod external;
mod keys;

use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use coordproto::company::{Problem, Problems, Template};
use coordproto::node_file::{self, CoordinationKind, NodeFile, StreamKind};
use engine::broker::{Access, NodeSettings, Secret};
use serde::de::DeserializeOwned;
use serde_json::{Map, Value};

use crate::control::document::{self, Format};
use crate::http::auth::Tokens;
use crate::http::tls::Certificate;
use crate::seal::Keyring;

/// The settings of a node.
pub struct Settings {
    /// Its id.
    pub node: String,
    /// What it does for the fleet, and its labels.
    pub about: node_file::Node,
    /// The fleet's broker.
    pub broker: Broker,
    /// How many replicas each bucket has. `None`: as many as the broker suggests.
    pub replicas: Option<u8>,
    /// How long the lease of a seat or a node lasts without a renewal.
    pub lease_ttl: Duration,
    /// The file of the node's own database.
    pub store: PathBuf,
    /// The node's keys.
    pub keyring: Keyring,
    /// The operator's API. `None`: no API.
    pub api: Option<Api>,
    /// The log's filter.
    pub log: Option<String>,
}

/// The settings that [`Settings`] has no field for. A field there would break programs that build one.
#[derive(Default)]
pub(crate) struct Additions {
    /// The keys of the node file that release 0.1.0 did not have.
    keys: Vec<String>,
    /// The cluster's secret before a rotation.
    pub(crate) previous_secret: Option<Secret>,
    /// Whether the leases end with the process: `coordination.type = "local"`.
    pub(crate) local_leases: bool,
    /// The API's certificate. `None`: plain HTTP.
    pub(crate) certificate: Option<Certificate>,
}

/// Where a node finds the fleet's records.
#[expect(clippy::large_enum_variant, reason = "a node has one, and the variants are released")]
pub enum Broker {
    /// In its own memory.
    None,
    /// In a NATS that runs elsewhere.
    External(Access),
    /// In the broker that it runs.
    Embedded(Box<NodeSettings>),
}

impl Broker {
    /// The nodes whose brokers keep the fleet's records. Empty: they run elsewhere.
    pub fn members(&self, node: &str) -> Vec<String> {
        match self {
            Broker::External(_) => Vec::new(),
            Broker::Embedded(settings) if settings.cluster.is_some() => {
                settings.cluster.iter().flat_map(|cluster| cluster.peers.keys().cloned()).collect()
            }
            Broker::Embedded(_) | Broker::None => vec![node.to_owned()],
        }
    }
}

/// Where the API listens, and for whom.
pub struct Api {
    /// The host of its address.
    pub host: String,
    /// The port.
    pub port: u16,
    /// The tokens of operators.
    pub tokens: Tokens,
    /// Whether everyone may read what holds no configuration.
    pub anonymous_read: bool,
    /// The file with the token that this node made, because the node file has none.
    pub own_token: Option<PathBuf>,
}

/// A node file cannot be used.
#[derive(Debug, thiserror::Error)]
#[error("{file}:{}", lines(mistakes))]
pub struct ConfigError {
    /// The file.
    pub file: String,
    /// All mistakes, each with its key.
    pub mistakes: Vec<String>,
}

impl ConfigError {
    fn of(file: Option<&Path>, mistakes: Vec<String>) -> ConfigError {
        let file = file.map_or_else(|| "without a node file".to_owned(), |file| file.display().to_string());
        ConfigError { file, mistakes }
    }
}

fn lines(mistakes: &[String]) -> String {
    match mistakes {
        [only] => format!(" {only}"),
        all => all.iter().map(|mistake| format!("\n  {mistake}")).collect(),
    }
}

/// Reads a node file, or takes the defaults.
///
/// # Errors
/// All mistakes, each with its key. Never a secret. A key that [`Settings`] has no field for is a mistake here.
pub fn load(file: Option<&Path>, environment: &dyn Fn(&str) -> Option<String>) -> Result<Settings, ConfigError> {
    let (settings, Additions { keys, .. }) = load_all(file, environment)?;
    let mistakes: Vec<_> = keys.iter().map(|key| format!("{key}: only `crewlet run` supports this key")).collect();
    if mistakes.is_empty() { Ok(settings) } else { Err(ConfigError::of(file, mistakes)) }
}

/// As [`load`], with every key.
pub(crate) fn load_all(
    file: Option<&Path>,
    environment: &dyn Fn(&str) -> Option<String>,
) -> Result<(Settings, Additions), ConfigError> {
    let failed = |mistakes| ConfigError::of(file, mistakes);
    let several = |problems: Problems| failed(problems.all().iter().map(ToString::to_string).collect());
    let value = file.map_or_else(|| Ok(Map::new().into()), read).map_err(|mistake| failed(vec![mistake]))?;
    let written = NodeFile::read(&value).map_err(several)?;
    // The broker and other child processes have working directories of their own.
    let absolute = file.map(std::path::absolute).transpose().map_err(|error| failed(vec![error.to_string()]))?;
    let base = absolute.as_deref().and_then(Path::parent).map(Path::to_owned).unwrap_or_default();
    let mut resolver = Resolver { environment, base, value, additions: Additions::default(), problems: Vec::new() };
    let settings = resolver.settings(written);
    match Problems::some(resolver.problems) {
        None => Ok((settings, resolver.additions)),
        Some(problems) => Err(several(problems)),
    }
}

fn read(path: &Path) -> Result<Value, String> {
    let text = fs::read(path).map_err(|error| error.to_string())?;
    let format = match path.extension().and_then(|extension| extension.to_str()) {
        Some("toml") => return toml(&text),
        Some("yaml" | "yml") => Format::Yaml,
        _ => return Err("the name of a node file ends with .toml or .yaml".to_owned()),
    };
    match document::read(&text, format).map_err(|error| error.to_string())? {
        // A file with comments only.
        Value::Null => Ok(Map::new().into()),
        value => Ok(value),
    }
}

fn toml(text: &[u8]) -> Result<Value, String> {
    let text =
        std::str::from_utf8(text).map_err(|error| format!("byte {}: the text is not UTF-8", error.valid_up_to()))?;
    toml::from_str(text).map_err(|error| {
        // The error's own text quotes the line, which may hold a secret.
        let before = &text[..error.span().map_or(0, |span| span.start)];
        let (line, column) =
            (before.matches('\n').count() + 1, before.chars().rev().take_while(|c| *c != '\n').count() + 1);
        format!("line {line}, column {column}: {}", error.message())
    })
}

/// Replaces references, files and defaults by their values, and collects what is wrong with them.
struct Resolver<'a> {
    environment: &'a dyn Fn(&str) -> Option<String>,
    base: PathBuf,
    /// The whole file, for the keys that [`NodeFile`] has no field for.
    value: Value,
    additions: Additions,
    problems: Vec<Problem>,
}

impl Resolver<'_> {
    fn settings(&mut self, file: NodeFile) -> Settings {
        let variable = (self.environment)("CREWLET_NODE_ID").filter(|id| !id.is_empty());
        let node = file.node.id.clone().or(variable).unwrap_or_else(|| "node-0".to_owned());
        if let Err(rule) = node_file::check_id(&node) {
            self.refuse(format!("CREWLET_NODE_ID = {node:?}"), rule);
        }
        let store = match &file.store.path {
            Some(path) => self.base.join(path),
            None => self.data("store.path").join("node.db"),
        };
        let broker = self.broker(&file, &node);
        let keyring = self.keyring(&file.secrets, &broker, &store);
        Settings {
            broker,
            replicas: file.stream.replicas,
            lease_ttl: Duration::from_secs(file.coordination.lease_ttl_seconds),
            store,
            keyring,
            api: (file.api.port != 0).then(|| self.api(&file.api)),
            log: file.logging.level,
            about: file.node,
            node,
        }
    }

    fn broker(&mut self, file: &NodeFile, node: &str) -> Broker {
        let stream = &file.stream;
        self.only_for_external(stream);
        self.additions.local_leases = file.coordination() == CoordinationKind::Local;
        match stream.kind {
            StreamKind::Memory => Broker::None,
            StreamKind::Nats => self.external(stream),
            StreamKind::Embedded => {
                let directory = match stream.store_dir.as_deref() {
                    Some("") => None,
                    Some(path) => Some(self.base.join(path)),
                    None => Some(self.data("stream.store_dir").join("broker")),
                };
                let cluster = stream.cluster.as_ref().map(|cluster| self.cluster(cluster, node, stream.replicas));
                Broker::Embedded(Box::new(NodeSettings { directory, cluster, ..NodeSettings::new(node) }))
            }
        }
    }

    /// The value of a key that [`NodeFile`] has no field for, such as `api.tls` or `api.auth.tokens[0].scopes`.
    fn added<T: DeserializeOwned>(&mut self, key: &str) -> Option<T> {
        let pointer = format!("/{}", key.replace(['.', '['], "/").replace(']', ""));
        let read = T::deserialize(self.value.pointer(&pointer).filter(|value| !value.is_null())?);
        self.additions.keys.push(key.to_owned());
        // The decoder's text could quote a secret.
        read.map_err(|_| self.refuse(key, "this build cannot read it")).ok()
    }

    /// A secret that stands in the node file, or in a file of its own.
    fn secret(&mut self, key: &str, text: Option<&Template>, file: Option<&str>) -> String {
        let found = match (text, file) {
            (Some(text), _) => {
                text.resolve(|name| (self.environment)(name)).map_err(|unset| (key.to_owned(), unset.to_string()))
            }
            (None, file) => {
                let file = file.unwrap_or_default();
                let at = format!("{key}_file = {file:?}");
                match fs::read_to_string(self.base.join(file)) {
                    Ok(text) if text.trim().is_empty() => Err((at, "the file is empty".to_owned())),
                    Ok(text) => Ok(text.trim().to_owned()),
                    Err(error) => Err((at, error.to_string())),
                }
            }
        };
        found.unwrap_or_else(|(path, rule)| {
            self.refuse(path, rule);
            String::new()
        })
    }

    /// As [`data_dir`], for a key that needs it.
    fn data(&mut self, key: &str) -> PathBuf {
        data_dir(self.environment).unwrap_or_else(|| {
            self.refuse(key, "missing, and neither XDG_DATA_HOME nor HOME names a directory for its default");
            PathBuf::new()
        })
    }

    fn refuse(&mut self, path: impl Into<String>, rule: impl Into<String>) {
        self.problems.push(Problem { path: path.into(), rule: rule.into() });
    }
}

/// The user's directory for the data of `crewlet`.
pub fn data_dir(environment: &dyn Fn(&str) -> Option<String>) -> Option<PathBuf> {
    let set = |name: &str| environment(name).map(PathBuf::from).filter(|path| path.is_absolute());
    let below = if cfg!(target_os = "macos") { "Library/Application Support" } else { ".local/share" };
    let data = set("XDG_DATA_HOME").or_else(|| set("HOME").map(|home| home.join(below)))?;
    Some(data.join("crewlet"))
}

/// The file with the token that a node makes for itself.
pub fn own_token_file(data: &Path) -> PathBuf {
    data.join("api-token")
}
