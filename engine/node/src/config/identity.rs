//! A node's id, and the paths of its data. Nodes that share a fleet never get the same id by default.
//!
//! Uses `data`. Tests: `engine/node/tests/node/node_file.rs`, `engine/node/tests/node/external/ids.rs`.

use std::path::{Path, PathBuf};

use crewlet_cluster::broker::is_directory_of;
use nodeproto::node_file::{self, NodeFile, StreamKind};

use super::data::read_or_generate;
use super::{Resolver, join, variable};

/// The variable with the id of a node whose file has none.
pub(super) const NODE_ID: &str = "CREWLET_NODE_ID";

/// The default id of a node that is the whole fleet.
const LONE_ID: &str = "node-0";

/// What tells a node from the others.
pub(super) struct Identity {
    pub(super) node: String,
    /// Empty for a client node whose database ends with its process.
    pub(super) database: PathBuf,
    /// `None` without a broker of its own, or with a temporary one.
    pub(super) broker_directory: Option<PathBuf>,
}

impl Resolver<'_> {
    pub(super) fn identity(&mut self, file: &NodeFile) -> Identity {
        let given = self.given_id(file.node.id.as_deref());
        let database = match &file.store.path {
            Some(path) => self.data_path("store.path", path),
            None if self.is_client() => PathBuf::new(),
            None => self.data("store.path").join("node.db"),
        };
        let broker_directory = match file.stream.store_dir.as_deref() {
            _ if self.is_client() || file.stream.kind != StreamKind::Embedded => None,
            Some("") => None,
            Some(path) => Some(self.data_path("stream.store_dir", path)),
            None => Some(self.default_store_dir(&database, file.coordination())),
        };
        let node = given.unwrap_or_else(|| self.default_id(file, &database, broker_directory.as_deref()));
        Identity { node, database, broker_directory }
    }

    /// The id of `node.id`, or else of the variable.
    pub(super) fn given_id(&mut self, written: Option<&str>) -> Option<String> {
        match (written, variable(self.variables, NODE_ID)) {
            (Some(id), variable) => {
                if matches!(variable, Ok(Some(other)) if other != id) && !self.unknown.contains("node.id") {
                    self.warn("node.id", format!("{NODE_ID} has another id, and no effect beside this key"));
                }
                return Some(id.to_owned());
            }
            (None, Ok(Some(id))) => match node_file::check_id(&id) {
                Ok(()) => return Some(id),
                Err(rule) => self.refuse(format!("{NODE_ID} = {id:?}"), rule),
            },
            (None, Ok(None)) => {}
            (None, Err(rule)) => self.refuse(NODE_ID, rule),
        }
        None
    }

    /// The id in the log of a node whose file is invalid, and of a check, which touches none of the node's files.
    pub(super) fn stand_in_id(&self) -> String {
        if self.is_client() { join::own_id() } else { LONE_ID.to_owned() }
    }

    fn default_id(&mut self, file: &NodeFile, database: &Path, broker_directory: Option<&Path>) -> String {
        let is_lone = file.stream.kind != StreamKind::Nats && file.stream.cluster.is_none();
        if self.is_client() || is_lone || !self.will_start() {
            return self.stand_in_id();
        }
        let path = database.with_added_extension("id");
        kept_id(&path, file, broker_directory).unwrap_or_else(|why| {
            self.refuse("node.id", format!("missing, and {} cannot keep a generated one: {why}", path.display()));
            self.stand_in_id()
        })
    }
}

/// The id in the file at `path`, which the first start writes. It lasts as long as the database beside it, so that a restart
/// finds the leases of its earlier process.
fn kept_id(path: &Path, file: &NodeFile, broker_directory: Option<&Path>) -> Result<String, String> {
    if let Some(cluster) = &file.stream.cluster
        && !path.try_exists().map_err(|error| error.to_string())?
    {
        // A lone node keeps its id when it grows into a cluster, and a broker's directory serves only one id.
        let has_directory = broker_directory.map_or(Ok(false), |directory| is_directory_of(directory, LONE_ID));
        if cluster.peers.contains_key(LONE_ID) || has_directory.map_err(|error| error.to_string())? {
            return Ok(LONE_ID.to_owned());
        }
    }
    let generate = || Ok(format!("node-{:08x}", getrandom::u32()?));
    let id = read_or_generate(path, generate).map_err(|error| error.to_string())?;
    node_file::check_id(&id).map_err(|rule| format!("its text is no id: {rule}"))?;
    Ok(id)
}
