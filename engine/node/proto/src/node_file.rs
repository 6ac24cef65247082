//! The node file: what one node is, where its data lies, and how it reaches the fleet.
//!
//! The tables in `node_file/fields.rs` describe every key. Pure: the caller reads the text, and resolves references and files.
//! Tests: `node_file/tests.rs`.

use std::collections::{BTreeMap, BTreeSet};

use serde::Deserialize;
use serde_json::Value;

use crate::company::format::Format;
use crate::company::problem::{At, Problem, Problems};
use crate::company::shape::{Shape, Unknown};
use crate::company::{Template, each_part};

pub(crate) mod fields;
mod limits;
mod prepare;
mod schema;
#[cfg(test)]
mod tests;
mod warnings;

pub use prepare::{Written, prepare};
pub use schema::schema;

/// With more problems than this, none quotes its value.
const QUOTED_MAX: usize = 100;

/// Why `secrets.keep_old_format` is refused. Its operator must know that sealing begins, and that a key needs a copy.
const KEEP_OLD_FORMAT: &str = "no longer supported; remove this key. The fleet then seals its new records, and still reads \
                               the plain ones. Run `crewlet secrets rekey`, and keep a copy of the fleet's key";

/// A node file. A key that is left out has its default.
#[derive(Clone, Debug, Default, PartialEq, Deserialize)]
#[serde(default)]
pub struct NodeFile {
    /// What the node is.
    pub node: Node,
    /// Where leases, budgets and the configuration are.
    pub coordination: Coordination,
    /// The broker.
    pub stream: Stream,
    /// The node's own database.
    pub store: Store,
    /// The keys that seal documents and secrets.
    pub secrets: Secrets,
    /// The operator's API.
    pub api: Api,
    /// Scheduled backups.
    pub backup: Option<Backup>,
    /// The log.
    pub logging: Logging,
}

/// What the node is.
#[derive(Clone, Debug, PartialEq, Deserialize)]
#[serde(default)]
pub struct Node {
    /// Its name in the fleet.
    pub id: Option<String>,
    /// What it does for the fleet.
    pub roles: Vec<String>,
    /// What a seat's placement asks for.
    pub labels: BTreeMap<String, String>,
    /// The most turns that run at once.
    pub max_concurrent: u32,
    /// How long a running turn may go on after the node began to give up its seat.
    pub drain_seconds: u64,
    /// Whether the API and the brokers may use plain text beyond loopback.
    pub trusted_network: bool,
}

/// The roles of a node. A node without roles in its file has all.
pub const ROLES: &[&str] = &["seats", "workers", "ingress", "data"];

impl Default for Node {
    fn default() -> Node {
        let roles = ROLES.iter().map(|role| (*role).to_owned()).collect();
        Node { id: None, roles, labels: BTreeMap::new(), max_concurrent: 32, drain_seconds: 20, trusted_network: false }
    }
}

/// Where leases, budgets and the configuration are.
#[derive(Clone, Debug, PartialEq, Deserialize)]
#[serde(default)]
pub struct Coordination {
    /// `None` follows the broker.
    #[serde(rename = "type")]
    pub kind: Option<CoordinationKind>,
    /// How long the lease of a seat or a node lasts without a renewal.
    pub lease_ttl_seconds: u64,
    /// The TTL with which the node binds the fleet's seats.
    pub seat_ttl_seconds: Option<u64>,
}

impl Default for Coordination {
    fn default() -> Coordination {
        Coordination { kind: None, lease_ttl_seconds: 45, seat_ttl_seconds: None }
    }
}

/// Where leases, budgets and the configuration are.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum CoordinationKind {
    /// The leases end with the process. The records stay where the stream keeps them.
    Local,
    /// In the broker's buckets.
    EmbeddedKv,
}

/// The broker.
#[derive(Clone, Debug, Default, PartialEq, Deserialize)]
#[serde(default)]
pub struct Stream {
    /// Which one.
    #[serde(rename = "type")]
    pub kind: StreamKind,
    /// The addresses of an external NATS.
    pub urls: Vec<Template>,
    /// Where an embedded broker keeps its data. Empty: in memory.
    pub store_dir: Option<String>,
    /// How many replicas each bucket has.
    pub replicas: Option<u8>,
    /// The cluster that the embedded brokers of the fleet form.
    pub cluster: Option<Cluster>,
    /// Makes the node a client node.
    pub join: Option<Join>,
    /// The login at an external NATS.
    pub auth: Option<NatsAuth>,
    /// The certificates for an external NATS.
    pub tls: Option<NatsTls>,
    /// The JetStream domain of an external NATS.
    pub domain: Option<String>,
    /// The first part of every bucket's name in an external NATS.
    pub prefix: Option<String>,
    /// The size of a slot's bucket in an external NATS, in MiB. `default` stands for all other slots.
    pub bucket_mib: Option<BTreeMap<String, u64>>,
}

/// How a client node reaches its fleet.
#[derive(Clone, Debug, Default, PartialEq, Deserialize)]
#[serde(default)]
pub struct Join {
    /// The members that it dials.
    pub members: Vec<String>,
    /// Its join credential.
    pub credential: Option<Template>,
    /// A file with it.
    pub credential_file: Option<String>,
}

/// The login at an external NATS.
#[derive(Clone, Debug, Default, PartialEq, Deserialize)]
#[serde(default)]
pub struct NatsAuth {
    /// A user's name.
    pub user: Option<String>,
    /// The user's password.
    pub password: Option<Template>,
    /// A file with the password.
    pub password_file: Option<String>,
    /// The server's token.
    pub token: Option<Template>,
    /// A file with the token.
    pub token_file: Option<String>,
    /// The seed of a user's nkey.
    pub nkey_seed: Option<Template>,
    /// A file with the seed.
    pub nkey_seed_file: Option<String>,
    /// A `.creds` file.
    pub credentials_file: Option<String>,
}

/// The certificates for an external NATS: PEM files.
#[derive(Clone, Debug, Default, PartialEq, Deserialize)]
#[serde(default)]
pub struct NatsTls {
    /// The CAs of the servers, instead of the system's.
    pub ca: Option<String>,
    /// The node's certificate, for mutual TLS.
    pub certificate: Option<String>,
    /// Its key.
    pub key: Option<String>,
    /// Whether TLS starts before the server's greeting.
    pub handshake_first: bool,
}

/// Which broker a node uses.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum StreamKind {
    /// The node runs it.
    #[default]
    Embedded,
    /// A NATS that runs elsewhere.
    Nats,
    /// None. For tests.
    Memory,
}

/// The cluster that the embedded brokers of the fleet form.
#[derive(Clone, Debug, Default, PartialEq, Deserialize)]
#[serde(default)]
pub struct Cluster {
    /// Its name.
    pub name: String,
    /// The port for the other brokers.
    pub port: Option<u16>,
    /// The members: a node's id, and where its broker listens.
    pub peers: BTreeMap<String, String>,
    /// What all brokers of the cluster know.
    pub secret: Option<Template>,
    /// A file with it.
    pub secret_file: Option<String>,
    /// The secret before a rotation.
    pub previous_secret: Option<Template>,
    /// A file with it.
    pub previous_secret_file: Option<String>,
    /// The certificates of the brokers.
    pub tls: Option<ClusterTls>,
    /// Lets a member listen for client nodes.
    pub clients: Option<Clients>,
}

/// How a member admits client nodes.
#[derive(Clone, Debug, PartialEq, Deserialize)]
#[serde(default)]
pub struct Clients {
    /// Where it listens for them.
    pub port: u16,
    /// A file with the join credentials that it admits.
    pub credentials_file: String,
}

impl Default for Clients {
    fn default() -> Clients {
        Clients { port: 4222, credentials_file: String::new() }
    }
}

/// The certificates of a cluster's brokers: PEM files.
#[derive(Clone, Debug, Default, PartialEq, Deserialize)]
#[serde(default)]
pub struct ClusterTls {
    /// This broker's certificate.
    pub certificate: String,
    /// Its key.
    pub key: String,
    /// The authority that signed all certificates.
    pub ca: String,
}

/// The node's own database.
#[derive(Clone, Debug, Default, PartialEq, Deserialize)]
#[serde(default)]
pub struct Store {
    /// Its file.
    pub path: Option<String>,
}

/// The keys that seal documents and secrets.
#[derive(Clone, Debug, Default, PartialEq, Deserialize)]
#[serde(default)]
pub struct Secrets {
    /// All keys that open.
    pub keys: Vec<Key>,
    /// The one that seals.
    pub active_key_id: Option<String>,
    /// The secret of the cluster that a backup comes from.
    pub previous_cluster_secret: Option<Template>,
    /// A file with it.
    pub previous_cluster_secret_file: Option<String>,
}

/// A key.
#[derive(Clone, Debug, Default, PartialEq, Deserialize)]
#[serde(default)]
pub struct Key {
    /// Its name, which every sealed text carries.
    pub id: String,
    /// 32 bytes in base64.
    pub material: Option<Template>,
    /// A file with them.
    pub material_file: Option<String>,
}

/// The operator's API.
#[derive(Clone, Debug, PartialEq, Deserialize)]
#[serde(default)]
pub struct Api {
    /// The address on which it listens.
    pub host: String,
    /// The port. 0: no API.
    pub port: u16,
    /// Who may use it.
    pub auth: Auth,
    /// The certificate for HTTPS.
    pub tls: Option<ApiTls>,
}

impl Default for Api {
    fn default() -> Api {
        Api { host: "127.0.0.1".to_owned(), port: 8080, auth: Auth::default(), tls: None }
    }
}

/// The certificate for HTTPS: PEM files.
#[derive(Clone, Debug, Default, PartialEq, Deserialize)]
#[serde(default)]
pub struct ApiTls {
    /// The certificate chain.
    pub certificate: String,
    /// Its key.
    pub key: String,
}

/// Who may use the API.
#[derive(Clone, Debug, Default, PartialEq, Deserialize)]
#[serde(default)]
pub struct Auth {
    /// The operators.
    pub tokens: Vec<Token>,
    /// Whether everyone may read what holds no configuration.
    pub allow_anonymous_read: bool,
}

/// An operator.
#[derive(Clone, Debug, Default, PartialEq, Deserialize)]
#[serde(default)]
pub struct Token {
    /// The author of what the operator writes.
    pub id: String,
    /// What the operator sends.
    pub token: Option<Template>,
    /// A file with it.
    pub token_file: Option<String>,
    /// What the token may do. `None`: everything.
    pub scopes: Option<Vec<String>>,
    /// The seats to which it is limited. `None`: no limit.
    pub seats: Option<BTreeSet<String>>,
}

/// Scheduled backups.
#[derive(Clone, Debug, PartialEq, Deserialize)]
#[serde(default)]
pub struct Backup {
    /// The directory of this node's backups.
    pub path: String,
    /// The age of the fleet's newest backup at which the next one is due.
    pub every_seconds: u64,
    /// How many backups stay in the directory.
    pub keep: usize,
}

impl Default for Backup {
    fn default() -> Backup {
        Backup { path: String::new(), every_seconds: 86_400, keep: 7 }
    }
}

/// The log.
#[derive(Clone, Debug, Default, PartialEq, Deserialize)]
#[serde(default)]
pub struct Logging {
    /// As `RUST_LOG`, which wins.
    pub level: Option<String>,
    /// The form of its lines.
    pub format: LogFormat,
}

/// The form of the log's lines.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum LogFormat {
    /// For people.
    #[default]
    Text,
    /// One object on each line.
    Json,
}

impl NodeFile {
    /// Reads a node file. An unknown key is a problem.
    ///
    /// # Errors
    /// All problems at once. A problem quotes a wrong value where no secret belongs.
    pub fn read(value: &Value) -> Result<NodeFile, Problems> {
        let mut problems = Vec::new();
        let sound = fields::FILE.check(value, &At::Root, Unknown::Refuse, &mut problems);
        if let Some(unknown) = problems.iter_mut().find(|problem| problem.path == "secrets.keep_old_format") {
            unknown.rule = KEEP_OLD_FORMAT.to_owned();
        }
        match sound.map(NodeFile::deserialize) {
            Some(Ok(file)) => {
                check(&file, &mut problems);
                limits::check(&file, &mut problems);
                if problems.is_empty() {
                    return Ok(file);
                }
            }
            // The decoder's text could quote a secret.
            Some(Err(_)) => problems.push(At::Root.problem("this build cannot read it")),
            None => {}
        }
        // Each value is compared with each problem.
        if problems.len() <= QUOTED_MAX {
            quote(&fields::FILE, value, false, &At::Root, &mut problems);
        }
        Err(Problems::some(problems).expect("a file that was not returned has a problem"))
    }

    /// Where leases, budgets and the configuration are.
    pub fn coordination(&self) -> CoordinationKind {
        let by_default = match self.stream.kind {
            StreamKind::Memory => CoordinationKind::Local,
            StreamKind::Embedded | StreamKind::Nats => CoordinationKind::EmbeddedKv,
        };
        self.coordination.kind.unwrap_or(by_default)
    }
}

/// Checks a node's id, which may come from elsewhere than the file.
///
/// # Errors
/// The rule.
pub fn check_id(id: &str) -> Result<(), String> {
    Format::Id.broken_rule(id).map_or(Ok(()), Err)
}

/// The rules between the keys.
fn check(file: &NodeFile, problems: &mut Vec<Problem>) {
    let mut known: BTreeSet<String> = problems.iter().map(|problem| problem.path.clone()).collect();
    let mut refuse = |path: &str, rule: &str| {
        // A key with a problem of its own is missing from `file`.
        if known.range(path.to_owned()..).next().is_none_or(|known| !known.starts_with(path)) {
            known.insert(path.to_owned());
            problems.push(Problem { path: path.to_owned(), rule: rule.to_owned() });
        }
    };
    let stream = &file.stream;
    match (file.coordination.kind, stream.kind) {
        (Some(CoordinationKind::Local), StreamKind::Nats) => {
            refuse("coordination.type", "embedded-kv beside stream.type nats: other nodes share that broker");
        }
        (Some(CoordinationKind::Local), _) if stream.cluster.is_some() => {
            refuse("coordination.type", "embedded-kv beside stream.cluster: local serves one node only");
        }
        (Some(CoordinationKind::EmbeddedKv), StreamKind::Memory) => {
            refuse("coordination.type", "local beside stream.type memory, which has no broker");
        }
        _ => {}
    }
    match (stream.kind, stream.urls.is_empty()) {
        (StreamKind::Nats, true) => refuse("stream.urls", "missing; stream.type nats needs an address"),
        (StreamKind::Embedded | StreamKind::Memory, false) => refuse("stream.urls", "only for stream.type nats"),
        _ => {}
    }
    if let Some(cluster) = &stream.cluster {
        if stream.kind != StreamKind::Embedded {
            refuse("stream.cluster", "only for stream.type embedded");
        }
        if !matches!(cluster.peers.len(), 3 | 5) {
            refuse("stream.cluster.peers", "3 or 5 members: a cluster of 2 stops when one is away");
        }
        for (member, address) in &cluster.peers {
            let port =
                address.rsplit_once(':').filter(|(host, _)| !host.is_empty()).map(|(_, port)| port.parse::<u16>());
            if !matches!(port, Some(Ok(1..))) {
                refuse(&format!("stream.cluster.peers.{member}"), "an address such as 10.0.0.1:6222");
            }
        }
        either(&mut refuse, "stream.cluster", "secret", &cluster.secret, &cluster.secret_file);
    }
    for (index, key) in file.secrets.keys.iter().enumerate() {
        either(&mut refuse, &format!("secrets.keys[{index}]"), "material", &key.material, &key.material_file);
    }
    for (index, token) in file.api.auth.tokens.iter().enumerate() {
        either(&mut refuse, &format!("api.auth.tokens[{index}]"), "token", &token.token, &token.token_file);
    }
}

/// A secret stands in the file, or in a file of its own.
fn either(refuse: &mut impl FnMut(&str, &str), path: &str, key: &str, text: &Option<Template>, file: &Option<String>) {
    match (text, file) {
        (None, None) => refuse(&format!("{path}.{key}"), &format!("missing; give {key} or {key}_file")),
        (Some(_), Some(_)) => refuse(&format!("{path}.{key}_file"), &format!("{key} is there too; leave one out")),
        (Some(_), None) | (None, Some(_)) => {}
    }
}

/// Adds the wrong value to each problem's path, unless a secret belongs there.
fn quote(shape: &Shape, value: &Value, secret: bool, at: &At, problems: &mut [Problem]) {
    if matches!(value, Value::Object(_) | Value::Array(_)) {
        each_part(shape, value, at, &mut |part, value, inner, at| quote(part, value, secret || inner, at, problems));
    } else if !secret && !has_secret(shape) {
        let path = at.to_string();
        for problem in problems.iter_mut().filter(|problem| problem.path == path) {
            let value = value.as_str().map_or_else(|| value.clone(), |text| coordproto::key::shortened(text).into());
            problem.path = format!("{path} = {value}");
        }
    }
}

/// Whether a secret belongs below this place. A text here may be that secret, as in `tokens = ["…"]`.
fn has_secret(shape: &Shape) -> bool {
    match shape {
        Shape::Fields(fields) => fields.iter().any(|field| field.secret || has_secret(&field.shape)),
        Shape::List(of) | Shape::Named(_, of) => has_secret(of),
        _ => false,
    }
}
