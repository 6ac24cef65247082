//! A fleet on a NATS that it does not run: logins, TLS, a domain, a prefix, account limits and lame duck mode.
#![cfg(target_os = "linux")]

mod domain;
mod ids;
mod lame_duck;
mod limits;
mod logins;
mod rights;
mod version;

use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::Stdio;

use engine::broker::{BinaryLookup, resolve};
use engine::env::Env;
use engine::jetstream::{ConnectionOptions, Jetstream};
use kit::{Fleet, Node, SOON, free_port, until};
use rustix::process::{Pid, Signal, kill_process};
use serde_json::{Value, json};
use tokio::process::{Child, Command};

/// A nats-server on loopback, killed at the end of the test.
struct Server {
    child: Child,
    log: PathBuf,
    url: String,
}

impl Server {
    /// Starts a server in `dir` with these settings.
    async fn start(dir: &Path, name: &str, settings: &str) -> Server {
        let env = Env::system();
        let (address, log) = (format!("127.0.0.1:{}", free_port()), dir.join(format!("{name}.log")));
        let file = format!("{name}.conf");
        fs::write(dir.join(&file), format!("server_name: {name}\nlisten: \"{address}\"\n{settings}\n")).unwrap();
        let mut command = Command::new(resolve(&BinaryLookup::system(), &env).await.unwrap().path);
        command.args(["-c", &file]).current_dir(dir).stdin(Stdio::null()).stderr(File::create(&log).unwrap());
        let server =
            Server { child: command.kill_on_drop(true).spawn().unwrap(), log, url: format!("nats://{address}") };
        server.logged("Server is ready").await;
        server
    }

    async fn logged(&self, words: &str) {
        let log = || fs::read_to_string(&self.log).unwrap();
        until(|| log().contains(words), || format!("{words}\n{}", log())).await;
    }

    fn announce_stop(&self) {
        kill_process(Pid::from_raw(self.child.id().unwrap().cast_signed()).unwrap(), Signal::USR2).unwrap();
    }
}

const JETSTREAM: &str = "jetstream { store_dir: data }";

/// Keeps a server in lame duck mode up for longer than any test.
const LONG_GRACE: &str = "lame_duck_grace_period: \"10m\"\nlame_duck_duration: \"20m\"";

/// A server with JetStream in the domain `hub`, which takes leaf nodes.
struct Hub {
    server: Server,
    dir: PathBuf,
    port: u16,
}

impl Hub {
    async fn start(dir: &Path) -> Hub {
        let port = free_port();
        let settings =
            format!("jetstream {{ store_dir: hub, domain: hub }}\nleafnodes {{ listen: \"127.0.0.1:{port}\" }}");
        Hub { server: Server::start(dir, "hub", &settings).await, dir: dir.to_owned(), port }
    }

    /// Starts a leaf node with a JetStream of its own. Returns when the hub answers through it.
    async fn leaf(&self, name: &str) -> Server {
        let remote = format!("leafnodes {{ remotes: [{{ url: \"nats://127.0.0.1:{}\" }}] }}", self.port);
        let settings = format!("jetstream {{ store_dir: {name}, domain: {name} }}\n{remote}\n{LONG_GRACE}");
        let leaf = Server::start(&self.dir, name, &settings).await;
        let link = connect(Some("hub"), std::slice::from_ref(&leaf.url)).await;
        link.info("none", None, link.deadline()).await.expect("the hub answers");
        leaf
    }
}

/// A connection to the first server, whose requests wait long enough for a busy machine.
async fn connect(domain: Option<&str>, urls: &[String]) -> Jetstream {
    let options = ConnectionOptions { request_timeout: SOON, connect_within: SOON, ..ConnectionOptions::named("test") };
    let in_order = async_nats::ConnectOptions::new().retain_servers_order();
    Jetstream::connect_in(domain, Env::system(), urls, in_order, options).await.unwrap()
}

/// The file of a node in `dir/n1` that uses this server. `stream` has its further keys.
fn client_of(dir: &Path, url: &str, mut stream: Value) -> Fleet {
    let mut fleet = Fleet::new(dir, 1);
    (stream["type"], stream["urls"]) = (json!("nats"), json!([url]));
    fleet.files[0]["stream"] = stream;
    fleet
}

/// Starts the node, and activates a company through it.
async fn serving(fleet: &Fleet, variables: &[(&str, &str)]) -> Node {
    let node = fleet.start(0, variables);
    node.logged("node_started", 1).await;
    node.run(&["config", "apply", "-", "--wait"], "name: Acme\nroles: {ada: {}}\n").await;
    node
}
