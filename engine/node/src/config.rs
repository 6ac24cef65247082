//! Reads the node file, and turns it into the settings of a node.
//!
//! `${NAME}` stands for a variable of the process. A relative path begins at the file's directory. Without a file, every key
//! has its default. Uses [`nodeproto::node_file`]. Tests: `engine/node/tests/node/node_file.rs`, `engine/node/tests/node/saved.rs`.

mod api;
mod cluster;
mod data;
mod external;
mod identity;
mod join;
mod keys;
mod logging;
mod network;
mod references;
mod report;
mod upkeep;

use std::collections::{BTreeMap, BTreeSet};
use std::ffi::OsString;
use std::path::{Path, PathBuf};
use std::time::Duration;

use coordproto::input::trimmed;
use coordproto::jetstream::ages::BucketAges;
use crewlet_cluster::broker::{Joining, NodeSettings};
use crewlet_cluster::certificates::Files;
use crewlet_state::observe::log;
use crewlet_state::seal::Keyring;
use engine::broker::{Access, JoinCredential};
use engine::input;
use nodeproto::company::Problem;
use nodeproto::node_file::{self, CoordinationKind, LogFormat, NodeFile, StreamKind};
use nodeproto::terminal::line;
use serde_json::{Map, Value};

pub(crate) use self::data::own_data_dir;
use self::identity::{Identity, NODE_ID};
pub(crate) use self::join::JoinFlags;
pub(crate) use self::logging::json_log;
pub(crate) use self::report::check;
use crate::control::document::{self, Kind, Parsed, Syntax, TEXT_BYTES_MAX};
use crate::duties::backups;
use crate::http::auth::Tokens;
use crate::http::tls::Certificate;

/// The most mistakes that an error lists.
const LISTED_MAX: usize = 100;

/// The variables of a process, as [`std::env::var_os`] gives them.
pub type Variables<'a> = &'a dyn Fn(&str) -> Option<OsString>;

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
    /// The file of the node's own database. Empty for a client node whose database ends with its process.
    pub store: PathBuf,
    /// The node's keys.
    pub keyring: Keyring,
    /// The operator's API. `None`: no API.
    pub api: Option<Api>,
    /// The log's filter.
    pub log: Option<String>,
    /// The cluster's secret before a rotation, and the clients that a member admits.
    pub(crate) joining: Joining,
    /// Whether the leases end with the process: `coordination.type = "local"`.
    pub(crate) local_leases: bool,
    /// The TTL with which the node binds the fleet's seats.
    pub(crate) seat_ttl: Option<Duration>,
    /// The API's certificate. `None`: plain HTTP.
    pub(crate) certificate: Option<Certificate>,
    /// The files of all certificates.
    pub(crate) certificates: Vec<Files>,
    pub(crate) backups: Option<backups::Schedule>,
    /// A digest of each section, without what a reload applies.
    pub(crate) fixed: BTreeMap<String, [u8; 32]>,
    pub(crate) reloads: Reloads,
    /// Whether the log is JSON.
    pub(crate) json_log: bool,
    /// The settings that have no effect, or another one than they seem to have.
    warnings: Vec<Problem>,
}

/// What asks a node to reload, and what it reads then.
#[derive(Default)]
pub(crate) struct Reloads {
    pub(crate) signals: Option<tokio::signal::unix::Signal>,
    pub(crate) socket: Option<tokio::net::UnixListener>,
    pub(crate) watch_certificates: bool,
    pub(crate) file: Option<PathBuf>,
    pub(crate) flags: JoinFlags,
}

impl Settings {
    /// The settings of a node without an API and without keys. All else has its default.
    pub fn new(node: String, broker: Broker, store: PathBuf) -> Settings {
        Settings {
            node,
            about: node_file::Node::default(),
            broker,
            replicas: None,
            lease_ttl: Duration::from_secs(node_file::Coordination::default().lease_ttl_seconds),
            store,
            keyring: Keyring::default(),
            api: None,
            log: None,
            joining: Joining::default(),
            local_leases: false,
            seat_ttl: None,
            certificate: None,
            certificates: Vec::new(),
            backups: None,
            fixed: BTreeMap::new(),
            reloads: Reloads::default(),
            json_log: false,
            warnings: Vec::new(),
        }
    }

    /// Reads the file of a node that keeps data, or takes the defaults.
    ///
    /// # Errors
    /// All mistakes, each with its key and its place. Never a secret.
    pub fn load(file: Option<&Path>, variables: Variables<'_>) -> Result<Settings, ConfigError> {
        let settings = load_with(file, &JoinFlags::default(), variables, &[])?;
        if settings.store.as_os_str().is_empty() {
            return Err(ConfigError::of(
                file,
                vec!["this client node keeps no data; use the file of a member".to_owned()],
            ));
        }
        Ok(settings)
    }

    /// As [`Settings::load`], with the flags of `crewlet run`, and also for a node that keeps no data.
    pub(crate) fn load_to_run(file: Option<&Path>, flags: &JoinFlags) -> Result<Settings, ConfigError> {
        load_with(file, flags, &process_variable, &[])
    }

    /// As [`Settings::load_to_run`], but it accepts bad certificate files, which must not keep a leaked token valid.
    pub(crate) fn load_tokens_and_keys(file: Option<&Path>, flags: &JoinFlags) -> Result<Settings, ConfigError> {
        let certificates = ["api.tls.", "stream.cluster.clients.", "stream.cluster.tls.", "stream.tls."];
        load_with(file, flags, &process_variable, &certificates)
    }

    /// Logs the warnings. Call it once the log has started.
    pub(crate) fn warn(&self) {
        for Problem { path, rule } in &self.warnings {
            tracing::warn!(setting = path, note = rule, "setting_warning");
        }
    }
}

/// Where a node finds the fleet's records.
#[expect(clippy::large_enum_variant, reason = "a node has one")]
pub enum Broker {
    /// In its own memory.
    None,
    /// In a NATS that runs elsewhere.
    External(Access),
    /// In the broker that it runs.
    Embedded(Box<NodeSettings>),
}

impl Broker {
    pub(crate) fn is_of_client_node(&self) -> bool {
        matches!(self, Broker::External(access) if access.is_join())
    }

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
#[error("{}:{}", line(file), lines(mistakes))]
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
        [only] => format!(" {}", line(only)),
        all => all.iter().map(|mistake| format!("\n  {}", line(mistake))).collect(),
    }
}

/// The [`Variables`] of this process.
pub(crate) fn process_variable(name: &str) -> Option<OsString> {
    std::env::var_os(name)
}

fn load_with(
    file: Option<&Path>,
    flags: &JoinFlags,
    variables: Variables<'_>,
    ignored: &[&str],
) -> Result<Settings, ConfigError> {
    let failed = |mistakes| ConfigError::of(file, mistakes);
    let mut parsed = file.map(read).transpose().map_err(|mistake| failed(vec![mistake]))?;
    // The broker and other child processes have working directories of their own.
    let absolute = file.map(std::path::absolute).transpose().map_err(|error| failed(vec![error.to_string()]))?;
    let base = absolute.as_deref().and_then(Path::parent).map(Path::to_owned).unwrap_or_default();
    let mut value = parsed.as_mut().map_or_else(|| Map::new().into(), |parsed| parsed.value.take());
    flags.apply(&mut value);
    let is_flawed = parsed.as_ref().is_some_and(|parsed| !parsed.findings(&[]).is_empty());
    let mut resolver = Resolver::new(value, base, variables, is_flawed);
    resolver.unknown.extend(
        ignored
            .iter()
            .flat_map(|tls| ["certificate", "key", "ca", "credentials_file"].map(|file| format!("{tls}{file}"))),
    );
    let settings = resolver.resolve();
    let Resolver { problems, lacks, mut warnings, .. } = resolver;
    let problems = report::sorted([problems, lacks].concat());

    if let Some(settings) = settings.filter(|_| problems.is_empty() && !is_flawed) {
        let of_reader = parsed.iter().flat_map(|parsed| parsed.warnings(&[]));
        warnings.extend(of_reader.map(|finding| Problem { path: finding.path, rule: finding.rule }));
        return Ok(Settings { warnings: report::sorted(warnings), ..settings });
    }
    let (placed, others): (Vec<_>, Vec<_>) =
        problems.into_iter().partition(|problem| parsed.is_some() && !problem.path.starts_with(NODE_ID));
    let placed = parsed.iter().flat_map(|parsed| parsed.findings(&placed)).map(|finding| finding.to_string());
    let mut mistakes: Vec<_> = others.iter().map(ToString::to_string).chain(placed).collect();
    if let Some(more @ 1..) = mistakes.len().checked_sub(LISTED_MAX) {
        mistakes.truncate(LISTED_MAX);
        mistakes.push(format!("and {more} more"));
    }
    Err(failed(mistakes))
}

fn read(path: &Path) -> Result<Parsed, String> {
    let bytes = input::read(path, TEXT_BYTES_MAX).map_err(|error| error.to_string())?;
    let syntax = Syntax::of_name(path).ok_or("the name of a node file ends with .toml, .yaml, .yml or .json")?;
    document::parse(&bytes, syntax, Kind::Node).map_err(|finding| finding.to_string())
}

/// Replaces references, files and defaults by their values, and collects what is wrong with them.
struct Resolver<'a> {
    variables: Variables<'a>,
    base: PathBuf,
    /// Whether no node will start with the settings.
    is_check: bool,
    /// The whole file. It tells a key that is written from one that has its default.
    value: Value,
    joining: Joining,
    certificates: Vec<Files>,
    /// That of a client node.
    credential: Option<JoinCredential>,
    problems: Vec<Problem>,
    warnings: Vec<Problem>,
    /// The variables and files that this machine lacks.
    lacks: Vec<Problem>,
    /// The keys whose values are stand-ins.
    unknown: BTreeSet<String>,
}

impl<'a> Resolver<'a> {
    fn new(value: Value, base: PathBuf, variables: Variables<'a>, is_check: bool) -> Resolver<'a> {
        Resolver {
            variables,
            base,
            is_check,
            value,
            joining: Joining::default(),
            certificates: Vec::new(),
            credential: None,
            problems: Vec::new(),
            warnings: Vec::new(),
            lacks: Vec::new(),
            unknown: BTreeSet::new(),
        }
    }

    /// The settings. They count only if nothing is refused or lacking.
    fn resolve(&mut self) -> Option<Settings> {
        let mut value = self.value.take();
        let warnings = node_file::prepare(&mut value, &mut |written| self.expand(written));
        self.warnings.extend(warnings);
        let file = match NodeFile::read(&value) {
            Ok(file) => file,
            Err(problems) => {
                self.problems.extend_from_slice(problems.all());
                self.sound_sections(&mut value)?
            }
        };
        self.value = value;
        let settings = self.settings(file);
        if self.is_check {
            self.check_start(&settings);
        }
        Some(settings)
    }

    fn settings(&mut self, mut file: NodeFile) -> Settings {
        if self.is_client() {
            self.client_defaults(&mut file);
        }
        self.check_seat_ttl(&file.coordination);
        if let Some(Err(rule)) = file.logging.level.as_deref().map(log::parse) {
            self.refuse("logging.level", rule);
        }
        let Identity { node, database: store, broker_directory } = self.identity(&file);
        let broker = self.broker(&file, &node, broker_directory);
        self.require_tls(&file, &broker);
        let keyring = self.keyring(&file.secrets, &broker, &store);
        let mut api = None;
        let mut certificate = None;
        if file.api.port != 0 {
            certificate = file.api.tls.as_ref().and_then(|tls| self.certificate(tls));
            api = Some(self.api(&file.api));
        }
        Settings {
            replicas: file.stream.replicas,
            lease_ttl: Duration::from_secs(file.coordination.lease_ttl_seconds),
            local_leases: file.coordination() == CoordinationKind::Local,
            seat_ttl: file.coordination.seat_ttl_seconds.map(Duration::from_secs),
            joining: std::mem::take(&mut self.joining),
            certificates: self.checked_certificates(&node, &broker),
            backups: file.backup.map(|backup| self.backups(backup)),
            fixed: self.fixed_sections(),
            json_log: file.logging.format == LogFormat::Json,
            log: file.logging.level,
            about: file.node,
            keyring,
            api,
            certificate,
            ..Settings::new(node, broker, store)
        }
    }

    fn check_seat_ttl(&mut self, coordination: &node_file::Coordination) {
        let least = coordination.lease_ttl_seconds * u64::from(BucketAges::FACTOR_MIN);
        if coordination.seat_ttl_seconds.is_some_and(|seconds| seconds < least) {
            let rule = format!("at least {least}: four times coordination.lease_ttl_seconds");
            self.refuse("coordination.seat_ttl_seconds", rule);
        }
    }

    fn broker(&mut self, file: &NodeFile, node: &str, directory: Option<PathBuf>) -> Broker {
        let stream = &file.stream;
        self.only_for_external(stream);
        if let Some(join) = &stream.join {
            return self.join(join).unwrap_or(Broker::None);
        }
        match stream.kind {
            StreamKind::Memory => Broker::None,
            StreamKind::Nats => self.external(stream),
            StreamKind::Embedded => {
                let cluster = stream.cluster.as_ref().map(|cluster| self.cluster(cluster, node, stream.replicas));
                Broker::Embedded(Box::new(NodeSettings { directory, cluster, ..NodeSettings::new(node) }))
            }
        }
    }
}

/// A variable without its final newline. An empty one counts as none. An error names one that is not UTF-8.
fn variable(variables: Variables<'_>, name: &str) -> Result<Option<String>, String> {
    let Some(value) = variables(name) else { return Ok(None) };
    let text = value.to_str().ok_or_else(|| format!("the variable {name} is not UTF-8; set it again"))?;
    Ok(Some(trimmed(text).to_owned()).filter(|text| !text.is_empty()))
}

/// The name of this machine, on Linux.
pub(crate) fn host_name() -> Option<String> {
    std::fs::read_to_string("/proc/sys/kernel/hostname").ok().map(|name| name.trim().to_owned())
}

/// The file with the token that a node makes for itself.
pub fn own_token_file(data: &Path) -> PathBuf {
    data.join("api-token")
}
