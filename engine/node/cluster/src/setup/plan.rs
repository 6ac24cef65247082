//! The nodes of a fleet that `crewlet init` has set up, and the node file of each.
//!
//! No I/O. Tests: `engine/node/tests/node/unattended/init.rs`.

use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv4Addr};
use std::path::Path;
use std::str::FromStr;

use engine::broker::Secret;
use nodeproto::node_file;
use rustls::pki_types::ServerName;
use serde::{Deserialize, Serialize};

use crate::broker::{ClusterSettings, SECRET_BYTES_MIN};

/// A node, and where the others reach it.
#[derive(Clone, Serialize, Deserialize)]
pub struct Host {
    pub id: String,
    host: String,
    port: u16,
    #[serde(skip)]
    has_default_port: bool,
    other_names: Vec<String>,
}

impl FromStr for Host {
    type Err = String;

    fn from_str(text: &str) -> Result<Host, String> {
        let (id, names) = text.trim().split_once('=').ok_or("a node is ID=HOST, such as n1=10.0.0.1")?;
        node_file::check_id(id)?;
        let (address, others) = names.split_once(',').unwrap_or((names, ""));
        let (host, port) = match address.rsplit_once(':').filter(|(host, _)| !host.contains(':') || host.ends_with(']'))
        {
            Some((host, port)) => {
                (host, port.parse().ok().filter(|port| *port > 0).ok_or("a port is a number from 1 to 65535")?)
            }
            None => (address, 6222),
        };
        let name = |name: &str| {
            let name = name.trim_matches(['[', ']']).to_ascii_lowercase();
            let is_dialable =
                ServerName::try_from(&*name).is_ok_and(|_| !name.parse().is_ok_and(|ip: IpAddr| ip.is_unspecified()));
            if is_dialable { Ok(name) } else { Err(format!("{name:?} is not the name or IP address of a host")) }
        };
        let other_names = others.split_terminator(',').map(name).collect::<Result<_, _>>()?;
        Ok(Host { id: id.to_owned(), host: name(host)?, port, has_default_port: host == address, other_names })
    }
}

impl Host {
    /// Takes the port at which the members dial it, unless the operator has named one.
    pub(super) fn dialled_at(self, port: Option<u16>) -> Host {
        Host { port: port.filter(|_| self.has_default_port).unwrap_or(self.port), ..self }
    }

    /// The names in its certificate. Commands on its own machine use loopback.
    pub(super) fn names(&self) -> Vec<String> {
        let own = [&self.host, "localhost", "127.0.0.1"].map(str::to_owned);
        Vec::from_iter(BTreeSet::from_iter(own.into_iter().chain(self.other_names.clone())))
    }

    pub fn address(&self, port: u16) -> String {
        if self.host.contains(':') { format!("[{}]:{port}", self.host) } else { format!("{}:{port}", self.host) }
    }

    /// Where its API listens. An address that others dial may belong to a NAT.
    fn listens_on(&self) -> &str {
        match self.host.parse::<IpAddr>() {
            Ok(ip) if ip.is_loopback() => &self.host,
            Ok(IpAddr::V6(_)) => "::",
            _ if self.host == "localhost" => "127.0.0.1",
            _ => "0.0.0.0",
        }
    }
}

/// What later runs of the command need to know.
#[derive(Serialize, Deserialize)]
pub(super) struct Plan {
    pub(super) name: String,
    pub(super) api_port: u16,
    pub(super) client_port: Option<u16>,
    pub(super) members: Vec<Host>,
    pub(super) others: Vec<Host>,
}

impl Plan {
    pub(super) fn is_member(&self, id: &str) -> bool {
        self.members.iter().any(|member| member.id == id)
    }

    pub(super) fn hosts(&self) -> impl Iterator<Item = &Host> {
        self.members.iter().chain(&self.others)
    }

    pub(super) fn check(&self) -> Result<(), String> {
        node_file::check_id(&self.name).map_err(|rule| format!("the cluster's name: {rule}"))?;
        let mut ids = BTreeSet::from([super::OPERATOR.to_owned()]);
        let mut addresses = BTreeSet::new();
        for host in self.hosts() {
            if !ids.insert(host.id.to_ascii_lowercase()) {
                return Err(format!("the id {} is taken", host.id));
            }
            if let Some(port) = self.client_port.filter(|port| [self.api_port, host.port].contains(port)) {
                return Err(format!("--client-port {port} is also the port of the API or of {}'s broker", host.id));
            }
            if let Some(twice) = [self.api_port, host.port]
                .into_iter()
                .chain(self.client_port)
                .map(|port| host.address(port))
                .find(|it| !addresses.insert(it.clone()))
            {
                return Err(format!(
                    "{twice} is used twice. The port after a host is its broker's. On one machine, use the hosts 127.0.0.1, 127.0.0.2 and 127.0.0.3"
                ));
            }
        }
        Ok(())
    }

    /// The rules for a new cluster. While a member is replaced, a plan has one more or less.
    pub(super) fn check_members(&self) -> Result<(), String> {
        let peers = self.members.iter().map(|host| (host.id.clone(), host.address(host.port))).collect();
        let listen = (Ipv4Addr::UNSPECIFIED, 1).into();
        let secret = Secret::new("-".repeat(SECRET_BYTES_MIN));
        ClusterSettings { name: self.name.clone(), listen, peers, secret, tls: None }
            .check()
            .map_err(|error| error.to_string())
    }

    /// The lines of a node file with the cluster's name.
    pub(super) fn name_lines(&self) -> String {
        format!("[stream.cluster]\nname = {:?}\n", self.name)
    }

    /// The variables for the operator's commands. Only bash and zsh tell a sourced file its own path.
    pub(super) fn env_file(&self, operator: &Path) -> String {
        let apis = Vec::from_iter(self.members.iter().map(|host| format!("https://{}", host.address(self.api_port))));
        let first = apis.first().map_or("", String::as_str);
        let all = apis.join(",");
        let written_to = operator.to_string_lossy().replace('\'', r"'\''");
        format!(
            r#"# After you have moved this directory, source this file in bash or zsh, or from within the directory.
for crewlet_dir in "${{BASH_SOURCE:-$0}}" '{written_to}/env' ./env; do
  crewlet_dir=$(CDPATH= cd -- "${{crewlet_dir%env}}." >/dev/null 2>&1 && [ -f ca.pem ] && pwd) && break
done
export CREWLET_API='{first}'
export CREWLET_API_NODES='{all}'
export CREWLET_API_CA="$crewlet_dir/ca.pem"
export CREWLET_API_TOKEN="$(cat "$crewlet_dir/token")"
unset crewlet_dir
"#
        )
    }

    /// All values are checked, so none needs an escape.
    pub(super) fn node_file(&self, own: &Host) -> String {
        let peers = String::from_iter(
            self.members.iter().map(|host| format!("{:?} = {:?}\n", host.id, host.address(host.port))),
        );
        let Host { id, port, .. } = own;
        let name_lines = self.name_lines();
        let host = own.listens_on();
        let api_port = self.api_port;
        let is_member = self.is_member(id);
        let clients = |port| format!("clients = {{ port = {port}, credentials_file = \"join-credentials\" }}\n");
        let clients = self.client_port.filter(|_| is_member).map(clients).unwrap_or_default();
        let backup = if is_member { "\n[backup]\npath = \"backups\"\nevery_seconds = 21600\nkeep = 7\n" } else { "" };
        format!(
            r#"# Paths begin at this file's directory.

[node]
id = "{id}"

[store]
path = "data/node.db"

[stream]
store_dir = "data/broker"

{name_lines}port = {port}
secret_file = "cluster-secret"
tls = {{ certificate = "node.pem", key = "node.key", ca = "ca.pem" }}
{clients}
[stream.cluster.peers]
{peers}
[api]
host = "{host}"
port = {api_port}
tls = {{ certificate = "node.pem", key = "node.key" }}

[[api.auth.tokens]]
id = "operator"
token_file = "token"

[[api.auth.tokens]]
id = "prometheus"
token_file = "metrics-token"
scopes = ["metrics"]
{backup}"#
        )
    }
}
