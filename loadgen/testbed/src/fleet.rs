//! The node files of a fleet on loopback. Uses [`Node`] and [`Network`]. Tests: every process test.

mod init;

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::{fs, io};

use engine::broker::{BinaryLookup, resolve};
use engine::env::Env;
use serde_json::{Map, Value, json};

use crate::port::Port;
use crate::{Network, Node};

const BROKER_SCRIPT: &str = "nats-server";

/// A caller may change the files, the build and the variables before it takes a [`Fleet::node`].
#[derive(Default)]
pub struct Fleet {
    dir: PathBuf,
    pub files: Vec<Value>,
    /// The operator's token.
    pub token: String,
    /// The build of the nodes. `None` for this program.
    pub program: Option<PathBuf>,
    pub variables: Vec<(&'static str, OsString)>,
    /// The file with the first company.
    company: Option<PathBuf>,
    /// The files as `crewlet init` wrote them.
    initial: Vec<Value>,
    /// The address of the relay of each node that is no member.
    advertised: BTreeMap<usize, SocketAddr>,
    network: Option<Network>,
    ports: Vec<Arc<Port>>,
}

impl Fleet {
    /// The members `n1`, `n2` and so on, each with its own broker. A single one runs alone.
    pub fn new(dir: &Path, token: &str, members: usize) -> io::Result<Fleet> {
        let mut fleet = Fleet { dir: dir.to_owned(), token: token.to_owned(), ..Fleet::default() };
        let mut peers = Map::new();
        for name in (1..=members).map(|number| format!("n{number}")) {
            fleet.add(&name, &json!({"store_dir": "broker"}))?;
            peers.insert(name, format!("127.0.0.1:{}", fleet.port()?).into());
        }
        if members > 1 {
            let cluster = json!({"name": "fleet", "peers": peers, "secret": format!("cluster-{token}")});
            fleet.set(&json!({"stream": {"cluster": cluster}}));
        }
        Ok(fleet)
    }

    /// Nodes on an external NATS. Its `urls` contain the password, which stays out of the files.
    pub fn on_brokers(
        dir: &Path,
        token: &str,
        urls: &str,
        names: impl IntoIterator<Item: AsRef<str>>,
    ) -> io::Result<Fleet> {
        let mut fleet = Fleet { variables: vec![("BROKERS", urls.into())], ..Fleet::new(dir, token, 0)? };
        for name in names {
            fleet.add(name.as_ref(), &json!({"type": "nats", "urls": ["${BROKERS}"]}))?;
        }
        Ok(fleet)
    }

    fn port(&mut self) -> io::Result<u16> {
        Ok(self.ports.push_mut(Port::reserve()?.into()).number)
    }

    fn add(&mut self, name: &str, stream: &Value) -> io::Result<()> {
        let api = json!({"port": self.port()?, "auth": {"tokens": [{"id": "operator", "token": self.token}]}});
        self.files.push(json!({"node": {"id": name}, "stream": stream, "store": {"path": "node.db"}, "api": api}));
        Ok(())
    }

    /// Adds a node that is no member to a cluster, and returns its index. It lacks earlier settings outside `stream`.
    pub async fn add_non_member(&mut self) -> io::Result<usize> {
        let index = self.files.len();
        let port = self.port()?;
        let stream = self.files.first().map(|file| file["stream"].clone()).filter(|it| it["cluster"].is_object());
        let mut stream = stream.ok_or_else(|| io::Error::other("a node that is no member needs a cluster"))?;
        if self.initial.is_empty() {
            stream["cluster"]["port"] = port.into();
            self.add(&format!("n{}", index + 1), &stream)?;
        } else {
            self.run_init(&["--add", &init::host(index, port)]).await?;
            self.read_next()?;
        }
        let public = ([127, 0, 0, 1], self.port()?).into();
        self.advertised.insert(index, public);
        write_broker_script(&self.home(index), public).await?;
        self.relay(index).map(|()| index)
    }

    /// Adds the files of a further member to a fleet of `crewlet init`, and returns its index. It gets the first member's list,
    /// with itself. The other files do not list it yet.
    pub async fn add_member(&mut self) -> io::Result<usize> {
        let index = self.files.len();
        let port = self.port()?;
        self.run_init(&["--add", &init::host(index, port)]).await?;
        self.read_next()?;
        let mut cluster = self.files[0]["stream"]["cluster"].clone();
        merge(
            &mut cluster,
            &json!({"port": port, "peers": {self.name(index): format!("127.0.0.{}:{port}", index + 1)}}),
        );
        self.files[index]["stream"]["cluster"] = cluster;
        self.relay(index).map(|()| index)
    }

    /// Merges settings into every file. Null removes a key.
    pub fn set(&mut self, settings: &Value) {
        self.files.iter_mut().for_each(|file| merge(file, settings));
    }

    /// Lets the first node that starts activate this company.
    pub fn seed(&mut self, company: &Value) -> io::Result<()> {
        fs::write(self.company.insert(self.dir.join("company.json")), company.to_string())
    }

    /// Puts a relay before the broker of each node. Call it before the nodes start.
    pub fn route_through(&mut self, network: &Network) -> io::Result<()> {
        self.network = Some(network.clone());
        (0..self.files.len()).try_for_each(|index| self.relay(index))
    }

    fn relay(&mut self, index: usize) -> io::Result<()> {
        let Some(network) = self.network.clone().filter(|_| self.files[index]["stream"]["join"].is_null()) else {
            return Ok(());
        };
        let name = self.name(index).to_owned();
        let port = self.port()?;
        let cluster = &mut self.files[index]["stream"]["cluster"];
        if cluster.is_null() {
            return Err(io::Error::other("only the members of a cluster have links"));
        }
        cluster["port"] = port.into();
        let public: SocketAddr = match self.advertised.get(&index) {
            Some(address) => *address,
            None => serde_json::from_value(cluster["peers"][&name].clone())?,
        };
        network.relay_member(&name, public, (public.ip(), port).into(), cluster.get("tls").is_some())
    }

    /// Gives a member a new id, directory and broker address. Its API keeps its address. No file is written yet.
    pub fn replace(&mut self, index: usize, name: &str) -> io::Result<()> {
        let address = format!("127.0.0.1:{}", self.port()?);
        let peers = json!({"stream": {"cluster": {"peers": {self.name(index): null, name: address}}}});
        self.files.iter_mut().filter(|file| file["stream"]["join"].is_null()).for_each(|file| merge(file, &peers));
        self.files[index]["node"]["id"] = name.into();
        self.relay(index)
    }

    pub fn name(&self, index: usize) -> &str {
        self.files[index]["node"]["id"].as_str().unwrap_or_default()
    }

    pub fn home(&self, index: usize) -> PathBuf {
        self.dir.join(self.name(index))
    }

    /// Writes a node's file for its next process, and returns the path. An unchanged file of `crewlet init` stays.
    pub fn write(&self, index: usize) -> io::Result<PathBuf> {
        if self.initial.get(index) == Some(&self.files[index]) {
            return Ok(self.home(index).join("node.toml"));
        }
        let path = self.home(index).join("node.yaml");
        fs::create_dir_all(self.home(index))?;
        // JSON is a part of YAML.
        fs::write(&path, self.files[index].to_string()).map(|()| path)
    }

    /// Writes a node's file, and returns the node, not yet started.
    pub fn node(&self, index: usize) -> io::Result<Node> {
        let mut node = Node::new(&self.home(index), ["run".into(), self.write(index)?]);
        let file = &self.files[index];
        node.args.extend(self.company.iter().flat_map(|company| ["--company".into(), company.into()]));
        node.store_dir = node.home.join(file["stream"]["store_dir"].as_str().unwrap_or_default());
        node.ca = self.initial.get(index).is_some_and(Value::is_object).then(|| self.dir.join("operator/ca.pem"));
        node.url = match node.ca {
            Some(_) => format!("https://127.0.0.{}:{}", index + 1, file["api"]["port"]),
            None => format!("http://127.0.0.1:{}", file["api"]["port"]),
        };
        node.name = self.name(index).to_owned();
        node.token = self.token.clone();
        node.program = self.program.clone();
        node.variables = self.variables.clone();
        if self.network.is_some() && self.advertised.contains_key(&index) {
            node.variables.push(("CREWLET_NATS_SERVER", std::path::absolute(node.home.join(BROKER_SCRIPT))?.into()));
        }
        node.reserved = Some(Box::new((self.ports.clone(), self.network.clone())));
        Ok(node)
    }

    pub fn nodes(&self) -> io::Result<Vec<Node>> {
        (0..self.files.len()).map(|index| self.node(index)).collect()
    }
}

/// Other brokers dial the address that a node advertises. The file of a node that is no member has no key for it, so a script
/// gives its broker the address of the relay.
async fn write_broker_script(home: &Path, public: SocketAddr) -> io::Result<()> {
    let binary = resolve(&BinaryLookup::system(), &Env::system()).await.map_err(io::Error::other)?.path;
    let binary = binary.to_string_lossy().replace('\'', r"'\''");
    let script = format!("#!/bin/sh\nexec '{binary}' --cluster_advertise {public} \"$@\"\n");
    fs::create_dir_all(home)?;
    // A file that this process writes may stay open in a forked child, and could then not be executed.
    let write = ["-c", r#"printf %s "$1" >"$0" && chmod +x "$0""#, BROKER_SCRIPT, &script];
    let status = tokio::process::Command::new("/bin/sh").args(write).current_dir(home).status().await?;
    if status.success() { Ok(()) } else { Err(io::Error::other(format!("{BROKER_SCRIPT} was not written: {status}"))) }
}

fn merge(file: &mut Value, settings: &Value) {
    let Some(settings) = settings.as_object() else { return file.clone_from(settings) };
    let mut fields = file.as_object_mut().map(std::mem::take).unwrap_or_default();
    for (key, value) in settings {
        merge(fields.entry(key).or_insert(Value::Null), value);
    }
    fields.retain(|_, value| !value.is_null());
    *file = fields.into();
}
