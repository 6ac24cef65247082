//! Reads `[stream.join]` of a client node, and `[stream.cluster.clients]` of a member that admits such nodes.
//!
//! Uses [`engine::broker::JoinCredential`]. Tests: `engine/node/tests/node/client_nodes.rs`.

use std::path::PathBuf;
use std::sync::OnceLock;

use coordproto::record::hints::transient_id;
use crewlet_cluster::certificates::{CREDENTIALS_FILE, Files, read_credentials};
use crewlet_cluster::custody;
use engine::broker::{Access, JoinCredential};
use engine::env::Env;
use nodeproto::company::Template;
use nodeproto::node_file::{Clients, Cluster, Join, NodeFile};
use serde::Deserialize;
use serde_json::{Value, json};

use super::{Broker, Resolver};

/// The variable with the credential of a client node whose file has none.
const CREDENTIAL: &str = "CREWLET_JOIN_CREDENTIAL";

/// What the members decide for a client node.
const OF_MEMBERS: [&str; 6] =
    ["stream.type", "stream.cluster", "stream.store_dir", "stream.replicas", "coordination", "secrets"];

/// The flags that replace keys of `stream.join`.
#[derive(Clone, Default)]
pub(crate) struct JoinFlags {
    pub(crate) members: Option<String>,
    /// An absolute path.
    pub(crate) credential_file: Option<PathBuf>,
}

impl JoinFlags {
    pub(super) fn apply(&self, file: &mut Value) {
        // The check of the file names a section that is no table.
        if ![&*file, &file["stream"], &file["stream"]["join"]].iter().all(|part| part.is_object() || part.is_null()) {
            return;
        }
        if let Some(members) = self.members.as_ref().filter(|members| !members.is_empty()) {
            file["stream"]["join"]["members"] = json!([members]);
        }
        if let Some(path) = &self.credential_file {
            let join = &mut file["stream"]["join"];
            join["credential_file"] = path.to_string_lossy().into();
            join.as_object_mut().into_iter().for_each(|join| drop(join.remove("credential")));
        }
    }
}

/// The id of a client node that was given none. A reload reads the same one.
pub(super) fn own_id() -> String {
    static ID: OnceLock<String> = OnceLock::new();
    let random = || getrandom::u64().unwrap_or_else(|_| Env::system().random());
    ID.get_or_init(|| transient_id(&super::host_name().unwrap_or_default(), random())).clone()
}

impl Resolver<'_> {
    pub(super) fn is_client(&self) -> bool {
        self.has("stream.join")
    }

    fn has(&self, key: &str) -> bool {
        !key.split('.').fold(&self.value, |table, name| &table[name]).is_null()
    }

    /// A client node opens no port and keeps no events, unless its file asks for that.
    pub(super) fn client_defaults(&mut self, file: &mut NodeFile) {
        if !self.has("api") {
            file.api.port = 0;
        }
        if !self.has("node.roles") {
            file.node.roles.retain(|role| role != custody::ROLE && (role != "ingress" || file.api.port != 0));
        } else if file.store.path.is_none() && file.node.roles.iter().any(|role| role == custody::ROLE) {
            self.refuse("store.path", "missing; a client node with the role data needs a database that lasts");
        }
    }

    /// The members that a client node dials.
    pub(super) fn join(&mut self, join: &Join) -> Option<Broker> {
        for key in OF_MEMBERS {
            if self.has(key) {
                self.refuse(key, "not for a client node; remove it, or else stream.join, --join and CREWLET_JOIN");
            }
        }
        let Join { members, credential, credential_file } = join.clone();
        let key = "stream.join.credential";
        if credential.is_some() && credential_file.is_some() {
            self.refuse(format!("{key}_file"), "credential is there too; leave one out");
        }
        if credential_file.as_ref().is_some_and(|file| file.contains("crewlet-join-1.")) {
            self.refuse(
                format!("{key}_file"),
                format!("the name of a file; the credential itself belongs in {CREDENTIAL}"),
            );
            return None;
        }
        let variable =
            || Template::deserialize(Value::from(format!("${{{CREDENTIAL}}}"))).expect("it is one reference");
        let text = credential.or_else(|| credential_file.is_none().then(variable));
        let read = self.secret(key, text.as_ref(), credential_file.as_deref()).parse::<JoinCredential>();
        let source = credential_file.map_or_else(|| key.to_owned(), |file| format!("{key}_file = {file:?}"));
        let credential = read.map_err(|error| self.refuse(source, error.rule)).ok()?;
        let access = Access::join(&members.join(","), &credential);
        self.credential = Some(credential);
        access.map(Broker::External).map_err(|error| self.refuse("stream.join.members", error.rule)).ok()
    }

    /// Lets a member listen for client nodes.
    pub(super) fn clients(&mut self, cluster: &Cluster, node: &str) {
        let key = "stream.cluster.clients";
        let Some(Clients { port, credentials_file }) = &cluster.clients else { return };
        if !cluster.peers.contains_key(node) {
            return self.warn(key, "no effect, because this node is no member");
        }
        if cluster.tls.is_none() {
            self.refuse(key, "it needs stream.cluster.tls, because client nodes connect only with TLS");
        }
        let path = self.base.join(credentials_file);
        match read_credentials(&path) {
            Ok(credentials) => self.joining.join_credentials = credentials,
            Err(why) if path.exists() => self.unusable(format!("{CREDENTIALS_FILE} = {credentials_file:?}"), why),
            Err(why) => self.lack(format!("{CREDENTIALS_FILE} = {credentials_file:?}"), why),
        }
        self.joining.client_port = Some(*port);
        self.certificates.push(Files::JoinCredentials(path));
    }
}
