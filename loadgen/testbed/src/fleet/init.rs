//! A fleet from the files of `crewlet init`, with TLS. Its hosts are 127.0.0.1, 127.0.0.2 and so on.
//!
//! Tests: `engine/node/tests/node/unattended.rs` and `conditions.rs`.

use std::path::{Path, PathBuf};
use std::{fs, io};

use serde_json::{Value, json};

use super::Fleet;
use crate::node::{Node, SHARED_FILES, command};

pub(super) fn host(index: usize, port: u16) -> String {
    format!("n{0}=127.0.0.{0}:{port}", index + 1)
}

impl Fleet {
    /// Lets a build write the files of a cluster into an empty directory. `flags` go to `crewlet init`.
    pub async fn init(dir: &Path, program: Option<&Path>, members: usize, flags: &[&str]) -> io::Result<Fleet> {
        let mut fleet = Fleet { dir: dir.to_owned(), program: program.map(Path::to_owned), ..Fleet::default() };
        let api_port = fleet.port()?.to_string();
        let port = fleet.port()?;
        let hosts = Vec::from_iter((0..members).map(|index| host(index, port)));
        let hosts = Vec::from_iter(hosts.iter().map(String::as_str));
        fleet.run_init(&[&hosts, &["--api-port", &api_port][..], flags].concat()).await?;
        fleet.token = fs::read_to_string(dir.join("operator/token"))?.trim().to_owned();
        (0..members).try_for_each(|_| fleet.read_next()).map(|()| fleet)
    }

    /// Adds a client node with an id and a plain API, and returns its index. It knows only the first member's address. A
    /// network delays that link, and not those to addresses that it learns. [`Fleet::init`] needs the flag `--client-port`.
    pub fn add_client(&mut self) -> io::Result<usize> {
        let index = self.files.len();
        let mut member = self.client_address().parse().map_err(io::Error::other)?;
        let name = format!("n{}", index + 1);
        if let Some(network) = &self.network {
            member = network.relay(&name, self.name(0), member)?;
        }
        self.add(&name, &json!({"join": {"members": [member], "credential_file": self.join_credential()}}))?;
        super::merge(&mut self.files[index], &json!({"store": null}));
        self.initial.push(Value::Null);
        Ok(index)
    }

    /// Gives the members of [`Fleet::new`] one certificate, and adds the client nodes `c1`, `c2` and so on. A network does not
    /// affect the links of those.
    pub async fn admit_clients(&mut self, count: usize) -> io::Result<()> {
        let made = Fleet::init(&self.dir.join("init"), self.program.as_deref(), 3, &["--client-port", "4222"]).await?;
        let shared = self.dir.join(SHARED_FILES);
        let mut members = Vec::new();
        let [certificate, key, ca, credentials] =
            ["node.pem", "node.key", "ca.pem", "join-credentials"].map(|name| shared.join(name));
        for index in 0..self.files.len() {
            let port = self.port()?;
            let cluster = &mut self.files[index]["stream"]["cluster"];
            cluster["tls"] = json!({"certificate": certificate, "key": key, "ca": ca});
            cluster["clients"] = json!({"port": port, "credentials_file": credentials});
            members.push(format!("127.0.0.1:{port}"));
        }
        let stream = json!({"join": {"members": members, "credential_file": made.join_credential()}});
        (1..=count).try_for_each(|number| self.add(&format!("c{number}"), &stream))
    }

    /// A client node as an autoscaler starts it: with two variables, and without a file, an id or an API.
    pub fn bare_client(&self, name: &str) -> io::Result<Node> {
        self.bare_client_with(name, &self.join_credential())
    }

    fn bare_client_with(&self, name: &str, credential: &Path) -> io::Result<Node> {
        let mut node = Node::new(&self.dir.join(name), ["run"]);
        let credential = fs::read_to_string(credential)?;
        node.name = name.to_owned();
        node.program = self.program.clone();
        node.variables =
            vec![("CREWLET_JOIN", self.client_address().into()), ("CREWLET_JOIN_CREDENTIAL", credential.into())];
        Ok(node)
    }

    /// A [bare client](Fleet::bare_client) of a fleet that [admits clients](Fleet::admit_clients).
    pub fn transient_client(&self, name: &str) -> io::Result<Node> {
        self.bare_client_with(name, &self.dir.join("init/operator/join-credential"))
    }

    /// Where the first member listens for client nodes.
    pub fn client_address(&self) -> String {
        format!("127.0.0.1:{}", self.files[0]["stream"]["cluster"]["clients"]["port"])
    }

    pub fn join_credential(&self) -> PathBuf {
        self.dir.join("operator/join-credential")
    }

    /// Runs `crewlet init` on the fleet's directory.
    pub async fn run_init(&self, args: &[&str]) -> io::Result<()> {
        let ended = command(self.program.as_deref())?.arg("init").arg(&self.dir).args(args).output().await?;
        if ended.status.success() {
            Ok(())
        } else {
            Err(io::Error::other(String::from_utf8_lossy(&ended.stderr).trim()))
        }
    }

    pub(super) fn read_next(&mut self) -> io::Result<()> {
        let text = fs::read_to_string(self.dir.join(format!("n{}/node.toml", self.files.len() + 1)))?;
        self.files.push(self.initial.push_mut(toml::from_str(&text).map_err(io::Error::other)?).clone());
        Ok(())
    }
}
