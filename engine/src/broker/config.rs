//! The configuration file of a member.
//!
//! Clients connect on loopback, or else with TLS. Every user has an account of its own, and a password. The monitoring
//! port is closed, because the system account provides the same data. Each server runs in its own directory, so its data
//! needs no path.
//!
//! Tests: in this file.

use std::collections::BTreeMap;
use std::fs::OpenOptions;
use std::io::{self, Write};
use std::net::{Ipv4Addr, SocketAddr};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

use super::secret::Secret;
use super::{JoinCredential, SyncInterval};

/// The user of the account with the streams.
pub const USER: &str = "crewlet";
/// The user of the account for readiness checks.
pub const TRIAL_USER: &str = "trial";
/// The user of the system account.
pub const SYSTEM_USER: &str = "system";
const ROUTE_USER: &str = "route";

/// The file with the [`users`] of a server that listens for clients. It changes apart from the main file.
pub const USERS_FILE: &str = "users.conf";

/// A server without JetStream forwards the API to the members. It sets that up at its start, and a reload drops it unless the
/// file has it too.
const API_IMPORT: &str = r#", imports: [ { service: { account: SYS, subject: "$JS.API.>" }, share: true } ]"#;
const API_EXPORT: &str = r#", exports: [ { service: "$JS.API.>" } ]"#;

/// A node's member closes a silent route after 25 s. Until then it sends a share of the reads there, which must be repeated.
const ROUTE_PINGS: &str = "  ping_interval: \"5s\"\n  ping_max: 4\n";

/// The passwords of the accounts, and of the routes.
pub struct ServerPasswords {
    /// The password of [`USER`].
    pub user: Secret,
    /// The password of [`TRIAL_USER`].
    pub trial: Secret,
    /// The password of [`SYSTEM_USER`].
    pub system: Secret,
    /// The password with which servers connect to each other.
    pub route: Secret,
}

impl ServerPasswords {
    pub fn random() -> io::Result<ServerPasswords> {
        let random = Secret::random;
        Ok(ServerPasswords { user: random()?, trial: random()?, system: random()?, route: random()? })
    }
}

/// The settings of one server's file.
pub struct ServerConfig<'a> {
    pub name: &'a str,
    /// Where the server listens for clients.
    pub client: SocketAddr,
    /// Whether the server stores streams. One without JetStream sends its clients' requests to the members.
    pub jetstream: bool,
    /// The routes to the other servers. `None` for a single server.
    pub routes: Option<RouteConfig<'a>>,
    pub sync: SyncInterval,
    pub passwords: &'a ServerPasswords,
}

/// The routes of one server.
pub struct RouteConfig<'a> {
    /// The cluster's name.
    pub cluster: &'a str,
    /// Where the server listens for other servers.
    pub listen: SocketAddr,
    /// The number of servers with JetStream.
    pub members: usize,
    /// The addresses that this server dials, as `host:port`.
    pub dialled: Vec<String>,
    /// Entries of the list that have another address and password, by their position.
    pub instead: BTreeMap<usize, (String, Secret)>,
    /// The address at which the other servers reach this one, if they cannot see it themselves.
    pub advertised: Option<String>,
    /// Whether clients learn the client addresses of the other servers.
    pub clients_roam: bool,
    /// The address at which clients on other hosts reach this server, with the certificate of its routes.
    pub clients_at: Option<String>,
    /// How often to dial a server again whose address came from another server.
    pub redials: u32,
    pub tls: Option<&'a RouteTls>,
}

/// The certificate files for routes between hosts, in PEM. Every server checks the certificates of the others, so each
/// certificate is valid for servers and clients, and names its host as in the list of members.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RouteTls {
    /// The certificate chain of this node.
    pub certificate: PathBuf,
    /// Its key.
    pub key: PathBuf,
    /// The CAs that sign the nodes' certificates.
    pub ca: PathBuf,
}

impl RouteConfig<'_> {
    fn render(&self, password: &str, is_member: bool) -> String {
        // The length of this list is the size of the meta group, so it has an entry for each member. An unused entry is the
        // server's own address, which it ignores. The unused paths keep the entries distinct: the server logs a duplicate
        // with its password.
        let host = if self.listen.ip().is_unspecified() { Ipv4Addr::LOCALHOST.into() } else { self.listen.ip() };
        let own = SocketAddr::new(host, self.listen.port()).to_string();
        let entry = |index: usize| {
            let (address, password) = match self.instead.get(&index) {
                Some((address, password)) => (address, password.expose()),
                None => (self.dialled.get(index).unwrap_or(&own), password),
            };
            format!("    \"nats-route://{ROUTE_USER}:{password}@{address}/{index}\"\n")
        };
        let routes: String = (0..self.members.max(self.dialled.len())).map(entry).collect();
        let advertise = self.advertised.as_ref().map(|address| format!("\x20 advertise: \"{address}\"\n"));
        let hide = if self.clients_roam || self.clients_at.is_some() { "" } else { "\x20 no_advertise: true\n" };
        let tls = self.tls.map(|RouteTls { certificate, key, ca }| {
            let [certificate, key, ca] = [certificate, key, ca].map(quoted_path);
            format!(
                "\x20 tls {{ cert_file: {certificate}, key_file: {key}, ca_file: {ca}, verify: true, timeout: 10 }}\n"
            )
        });
        format!(
            "cluster {{\n\
             \x20 name: \"{}\"\n\
             \x20 listen: \"{}\"\n\
             \x20 authorization {{ user: \"{ROUTE_USER}\", password: \"{password}\" }}\n\
             {}{hide}{}\
             \x20 connect_retries: {}\n\
             {}\
             \x20 routes: [\n{routes}\x20 ]\n\
             }}\n",
            self.cluster,
            self.listen,
            advertise.unwrap_or_default(),
            tls.unwrap_or_default(),
            self.redials,
            if is_member && self.redials > 0 { ROUTE_PINGS } else { "" },
        )
    }
}

fn quoted_path(path: &PathBuf) -> String {
    // The server runs in its own directory. Only an empty path has no absolute form, and no file has it.
    quoted(&std::path::absolute(path).unwrap_or_else(|_| path.clone()).to_string_lossy())
}

/// The `users` of the account with the streams.
pub fn users(own: &Secret, credentials: &[JoinCredential]) -> String {
    // The server refuses a user that is listed twice.
    let mut logins = BTreeMap::from_iter(credentials.iter().map(JoinCredential::login));
    logins.insert(USER.to_owned(), own.clone());
    let user =
        |(user, password): (String, Secret)| format!("{{ user: \"{user}\", password: \"{}\" }}", password.expose());
    format!("users: [ {} ]", Vec::from_iter(logins.into_iter().map(user)).join(", "))
}

/// A string in the syntax of the configuration file.
fn quoted(text: &str) -> String {
    format!("\"{}\"", text.replace('\\', "\\\\").replace('"', "\\\""))
}

impl ServerConfig<'_> {
    /// The text of the file. It contains the passwords.
    pub fn render(&self) -> String {
        let sync = match self.sync {
            SyncInterval::Always => "always".to_owned(),
            SyncInterval::Every(interval) if interval.subsec_nanos().is_multiple_of(1_000_000) => {
                format!("\"{}ms\"", interval.as_millis())
            }
            SyncInterval::Every(interval) => format!("\"{}ns\"", interval.as_nanos()),
        };
        let jetstream = if self.jetstream {
            format!("jetstream {{ store_dir: \"data\", sync_interval: {sync} }}\n")
        } else {
            String::new()
        };
        let ServerPasswords { user, trial, system, route } = self.passwords;
        let trial = trial.expose();
        let system = system.expose();
        let listener = self.routes.as_ref().and_then(|routes| routes.clients_at.as_ref().zip(routes.tls));
        let users = if listener.is_some() { format!("include \"{USERS_FILE}\"") } else { users(user, &[]) };
        let import = if self.jetstream { "" } else { API_IMPORT };
        let export = if self.jetstream { "" } else { API_EXPORT };
        // Never rename an account: its name is part of the streams' path on disk. The readiness check has its own account.
        // A server deletes an account's directory after its last stream. A new stream would fail at that moment ("error
        // creating store for stream", 10049).
        let mut text = format!(
            "server_name: \"{}\"\n\
             listen: \"{}\"\n\
             logtime: false\n\
             {jetstream}\
             accounts {{\n\
             \x20 CREWLET {{ jetstream: enabled, {users}{import} }}\n\
             \x20 TRIAL {{ jetstream: enabled, users: [ {{ user: \"{TRIAL_USER}\", password: \"{trial}\" }} ] }}\n\
             \x20 SYS {{ users: [ {{ user: \"{SYSTEM_USER}\", password: \"{system}\" }} ]{export} }}\n\
             }}\n\
             system_account: SYS\n",
            self.name, self.client,
        );
        if let Some((address, tls)) = listener {
            let [certificate, key] = [&tls.certificate, &tls.key].map(quoted_path);
            text.push_str(&format!("client_advertise: \"{address}\"\n"));
            text.push_str(&format!("tls {{ cert_file: {certificate}, key_file: {key}, timeout: 10 }}\n"));
        }
        if let Some(routes) = &self.routes {
            // By default a server logs every attempt to reach a lost member, several times a second.
            text.push_str("reconnect_error_reports: 60\n");
            text.push_str(&routes.render(route.expose(), self.jetstream));
        }
        text
    }

    /// Writes the file. Only its owner can ever read it.
    pub fn write(&self, path: &Path) -> io::Result<()> {
        match std::fs::remove_file(path) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
            Ok(()) | Err(_) => {}
        }
        let mut file = OpenOptions::new().write(true).create_new(true).mode(0o600).open(path)?;
        file.write_all(self.render().as_bytes())
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;
    use std::sync::Arc;

    use parking_lot::Mutex;

    use super::super::routes::{Route, Routes};
    use super::*;

    fn ports(from: u16) -> Vec<SocketAddr> {
        (from..from + 5).map(|port| SocketAddr::from(([127, 0, 0, 1], port))).collect()
    }

    #[test]
    fn sync_interval_is_not_cut_to_milliseconds() {
        let passwords = ServerPasswords::random().unwrap();
        let client = ports(4222)[0];
        for (micros, written) in [(2_000, "2ms"), (1_500, "1500000ns")] {
            let sync = SyncInterval::Every(std::time::Duration::from_micros(micros));
            let config = ServerConfig { name: "n", client, jetstream: true, routes: None, sync, passwords: &passwords };
            assert!(config.render().contains(&format!("sync_interval: \"{written}\"")), "{written}");
        }
    }

    /// The file of member `own`, and its route lines.
    fn rendered(reach: &Routes, listening: &[SocketAddr], own: usize) -> (String, BTreeSet<String>) {
        let passwords = ServerPasswords::random().unwrap();
        let routes = RouteConfig {
            cluster: "c",
            listen: listening[own],
            members: listening.len(),
            dialled: reach.dialled(own, listening),
            instead: BTreeMap::new(),
            advertised: None,
            clients_roam: true,
            clients_at: None,
            redials: 0,
            tls: None,
        };
        let sync = SyncInterval::Always;
        let client = listening[own];
        let routes = Some(routes);
        let text = ServerConfig { name: "n", client, jetstream: true, routes, sync, passwords: &passwords }.render();
        let listed = text.lines().filter(|line| line.contains("nats-route://")).map(str::to_owned).collect();
        (text, listed)
    }

    #[test]
    fn every_member_lists_as_many_routes_as_there_are_members_and_none_twice() {
        let ports = ports(1);
        for own in 0..ports.len() {
            let (text, listed) = rendered(&Routes::Direct, &ports, own);
            assert_eq!(listed.len(), ports.len(), "{text}");
            let dialled = |port: &SocketAddr| listed.iter().any(|line| line.contains(&format!("@{port}/")));
            assert!(ports[..=own].iter().all(dialled) && !ports[own + 1..].iter().any(dialled), "{text}");
            assert!(!text.contains("advertise"), "{text}");
        }
    }

    /// Each pair of members has one route, and the file contains no other address.
    #[test]
    fn members_whose_routes_are_somebody_elses_learn_of_no_other_way() {
        let listening = ports(1);
        let instead = ports(101);
        let asked = Arc::new(Mutex::new(Vec::new()));
        let through = Routes::Through(Arc::new({
            let asked = asked.clone();
            let instead = instead.clone();
            move |route| {
                asked.lock().push(route);
                instead[route.to]
            }
        }));
        for own in 0..listening.len() {
            let (text, listed) = rendered(&through, &listening, own);
            assert_eq!(listed.len(), listening.len(), "{text}");
            let dialled = |port: &SocketAddr| listed.iter().any(|line| line.contains(&format!("@{port}/")));
            assert!(instead[..own].iter().all(dialled) && dialled(&listening[own]), "{text}");
            assert!(!listening.iter().filter(|port| **port != listening[own]).any(dialled), "{text}");
        }
        let pairs = (0..listening.len()).flat_map(|from| (0..from).map(move |to| (from, to)));
        let pairs: Vec<Route> = pairs.map(|(from, to)| Route { from, to, address: listening[to] }).collect();
        assert_eq!(*asked.lock(), pairs);
    }
}
