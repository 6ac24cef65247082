//! The settings of a fleet's cluster: their rules, and the routes of one node.
//!
//! Tests: in this file.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};

use coordproto::answer::BadArgument;
use engine::broker::access::{AccessError, readable};
use engine::broker::config::RouteConfig;
pub use engine::broker::config::RouteTls;
use engine::broker::secret::Secret;

use super::node::NodeSettings;

/// The fewest bytes of the shared secret.
pub const SECRET_BYTES_MIN: usize = 16;

/// How often a node redials a node that is not a member, once a second. The others learned its address from a member, which
/// tells it only once.
const REDIALS: u32 = 3600;

/// The cluster of a fleet. Every node has the same name, peers and secret.
#[derive(Clone, Debug)]
pub struct ClusterSettings {
    /// The cluster's name.
    pub name: String,
    /// Where this node's server accepts the routes of the other nodes.
    pub listen: SocketAddr,
    /// The members: three or five node ids, each with the `host:port` at which the others reach it. A node that is not in
    /// this map stores no streams.
    pub peers: BTreeMap<String, String>,
    /// The password of the cluster. At least 16 bytes.
    pub secret: Secret,
    /// The certificates of the routes. `None` sends everything in plain text, the password too.
    pub tls: Option<RouteTls>,
}

impl NodeSettings {
    /// Checks the settings.
    pub(super) fn check(&self) -> Result<(), BadArgument> {
        check_name("node id", &self.name)?;
        self.sync.check()?;
        self.cluster.as_ref().map_or(Ok(()), ClusterSettings::check)
    }
}

impl ClusterSettings {
    /// Checks the settings, as the start of a broker does.
    ///
    /// # Errors
    /// The first broken rule. It never quotes the secret.
    pub fn check(&self) -> Result<(), BadArgument> {
        check_name("cluster name", &self.name)?;
        let refused = |rule: &str| Err(BadArgument::new("cluster peers", self.peers.len().to_string(), rule));
        match self.peers.len() {
            3 | 5 => {}
            0 => return refused("a cluster has three or five members; without peers, leave the cluster out"),
            1 => return refused("a cluster has three or five members; a single node needs no cluster"),
            2 => return refused("a cluster has three or five members; two stop when one of them is lost"),
            n if n % 2 == 0 => {
                return refused("a cluster has three or five members; an even number survives no more losses");
            }
            _ => return refused("a cluster has three or five members; the other nodes need no entry"),
        }
        if self.secret.expose().len() < SECRET_BYTES_MIN {
            let rule = format!("at least {SECRET_BYTES_MIN} bytes, the same on every node");
            return Err(BadArgument::new("cluster secret", "***", rule));
        }
        if self.listen.port() == 0 {
            return Err(BadArgument::new(
                "cluster address",
                self.listen.to_string(),
                "the other nodes need a fixed port",
            ));
        }
        let mut taken = BTreeSet::new();
        let mut local = BTreeSet::new();
        for (name, address) in &self.peers {
            check_name("cluster peer", name)?;
            let given = || format!("{name}: {address}");
            let Some(host) = host_of(address) else {
                return Err(BadArgument::new("cluster peer", given(), "an address has the form host:port"));
            };
            if !taken.insert(address.to_ascii_lowercase()) {
                return Err(BadArgument::new("cluster peer", given(), "every member has its own address"));
            }
            let is_loopback = host.parse::<IpAddr>().is_ok_and(|ip| ip.is_loopback());
            local.insert(is_loopback || host.eq_ignore_ascii_case("localhost"));
            if local.len() > 1 || (self.listen.ip().is_loopback() && local.contains(&false)) {
                let rule = "a cluster across hosts has no loopback address, in its peers or as a node's own";
                return Err(BadArgument::new("cluster peer", given(), rule));
            }
        }
        Ok(())
    }

    /// The routes of the node `name`. A member dials the members before it, see [`Routes`](engine::broker::Routes). The other nodes
    /// dial all members.
    pub(super) fn routes(&self, name: &str) -> RouteConfig<'_> {
        let own = self.peers.get(name);
        let before = self.peers.iter().take_while(|(peer, _)| own.is_none() || *peer != name);
        RouteConfig {
            cluster: &self.name,
            listen: self.listen,
            members: self.peers.len(),
            dialled: before.map(|(_, address)| address.clone()).collect(),
            instead: BTreeMap::new(),
            // The members tell each other this address. Behind NAT, or on another loopback address, they could not see it.
            advertised: own.cloned().or_else(|| self.listen.ip().is_loopback().then(|| self.listen.to_string())),
            clients_roam: false,
            clients_at: None,
            redials: REDIALS,
            tls: self.tls.as_ref(),
        }
    }

    /// Where the member `name` listens for clients, and the address that it tells them.
    pub(super) fn client_listener(&self, name: &str, port: u16) -> Option<(SocketAddr, String)> {
        let (host, _) = self.peers.get(name).filter(|_| self.tls.is_some() && port != 0)?.rsplit_once(':')?;
        Some(((self.listen.ip(), port).into(), format!("{host}:{port}")))
    }

    /// Checks that the certificate files can be read. The server's own error comes later, and names no file.
    pub(super) async fn readable(&self) -> Result<(), AccessError> {
        if let Some(RouteTls { certificate, key, ca }) = &self.tls {
            readable("route certificate", certificate).await?;
            readable("route key", key).await?;
            readable("route authority file", ca).await?;
        }
        Ok(())
    }
}

/// The password of the routes.
pub(super) fn route_password(secret: &Secret) -> Secret {
    secret.derive("route")
}

/// The host of `host:port`. An IPv6 address is in brackets.
fn host_of(address: &str) -> Option<&str> {
    let (host, port) = address.rsplit_once(':')?;
    port.parse::<u16>().ok().filter(|port| *port != 0)?;
    match host.strip_prefix('[') {
        Some(rest) => rest.strip_suffix(']').filter(|ip| ip.parse::<std::net::Ipv6Addr>().is_ok()),
        None => {
            let name = |b: u8| b.is_ascii_alphanumeric() || matches!(b, b'.' | b'-' | b'_');
            Some(host).filter(|host| !host.is_empty() && host.bytes().all(name))
        }
    }
}

/// The name becomes part of the server's configuration file.
fn check_name(what: &'static str, name: &str) -> Result<(), BadArgument> {
    let plain = |b: u8| b.is_ascii_alphanumeric() || matches!(b, b'.' | b'-' | b'_');
    if name.is_empty() || !name.bytes().all(plain) {
        return Err(BadArgument::new(what, name, "made of A-Z a-z 0-9 . _ -"));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::path::PathBuf;

    use engine::broker::SyncInterval;
    use engine::broker::config::{ServerConfig, ServerPasswords};

    use super::*;

    fn cluster(peers: &[(&str, &str)]) -> ClusterSettings {
        ClusterSettings {
            name: "fleet".to_owned(),
            listen: "0.0.0.0:6222".parse().unwrap(),
            peers: peers.iter().map(|(name, address)| (String::from(*name), String::from(*address))).collect(),
            secret: Secret::new("a secret of the fleet"),
            tls: None,
        }
    }

    fn three() -> ClusterSettings {
        cluster(&[("a", "a.example:6222"), ("b", "10.0.0.2:7000"), ("c", "[fd00::3]:6222")])
    }

    fn rendered(cluster: &ClusterSettings, name: &str) -> String {
        let passwords = ServerPasswords { route: Secret::new("pw"), ..ServerPasswords::random().unwrap() };
        let (client, sync) = (SocketAddr::from(([127, 0, 0, 1], 4222)), SyncInterval::Always);
        let (jetstream, routes) = (cluster.peers.contains_key(name), Some(cluster.routes(name)));
        ServerConfig { name, client, jetstream, routes, sync, passwords: &passwords }.render()
    }

    fn route(address: &str) -> String {
        format!("    \"nats-route://route:pw@{address}\"\n")
    }

    #[test]
    fn member_dials_the_members_before_it_and_advertises_its_own_entry() {
        for (name, advertised, dialled) in [
            ("a", "a.example:6222", ["127.0.0.1:6222/0", "127.0.0.1:6222/1", "127.0.0.1:6222/2"]),
            ("b", "10.0.0.2:7000", ["a.example:6222/0", "127.0.0.1:6222/1", "127.0.0.1:6222/2"]),
            ("c", "[fd00::3]:6222", ["a.example:6222/0", "10.0.0.2:7000/1", "127.0.0.1:6222/2"]),
        ] {
            let text = rendered(&three(), name);
            assert!(text.contains(&format!("routes: [\n{}  ]\n", dialled.map(route).concat())), "{text}");
            assert!(text.contains(&format!("  advertise: \"{advertised}\"\n")), "{text}");
            assert!(
                text.contains("listen: \"127.0.0.1:4222\"") && text.contains("  listen: \"0.0.0.0:6222\""),
                "{text}"
            );
            assert!(
                text.contains("connect_retries: 3600")
                    && text.contains("no_advertise: true")
                    && text.contains("\njetstream {"),
                "{text}"
            );
            assert!(!text.contains("tls {"), "{text}");
        }
    }

    #[test]
    fn node_that_is_no_member_dials_all_members_and_has_no_jetstream() {
        let text = rendered(&three(), "d");
        let dialled = ["a.example:6222/0", "10.0.0.2:7000/1", "[fd00::3]:6222/2"];
        assert!(text.contains(&format!("routes: [\n{}  ]\n", dialled.map(route).concat())), "{text}");
        assert!(!text.contains("\njetstream {") && !text.contains("  advertise:"), "{text}");
        assert!(text.contains("no_advertise: true"), "{text}");
    }

    #[test]
    fn certificate_paths_are_escaped_and_every_certificate_is_checked() {
        let tls = RouteTls {
            certificate: PathBuf::from("/a \"b\"/c.pem"),
            key: PathBuf::from("/k.pem"),
            ca: PathBuf::from("/ca.pem"),
        };
        let text = rendered(&ClusterSettings { tls: Some(tls), ..three() }, "a");
        let block = r#"tls { cert_file: "/a \"b\"/c.pem", key_file: "/k.pem", ca_file: "/ca.pem", verify: true"#;
        assert!(text.contains(block), "{text}");
    }

    #[test]
    fn settings_that_break_a_rule_are_refused_with_the_rule() {
        let node = |name: &str, cluster| NodeSettings { cluster: Some(cluster), ..NodeSettings::new(name) };
        node("d", three()).check().unwrap();
        let local = [("a", "127.0.0.1:1"), ("b", "localhost:2"), ("c", "[::1]:3")];
        let loopback = ClusterSettings { listen: "127.0.0.1:1".parse().unwrap(), ..cluster(&local) };
        node("a", loopback).check().unwrap();

        node("a", cluster(&local)).check().unwrap();

        let names = ["a", "b", "c", "d", "e", "f", "g"];
        let addresses = names.map(|name| format!("{name}:1"));
        let all: Vec<_> = names.into_iter().zip(addresses.iter().map(String::as_str)).collect();
        node("a", cluster(&all[..5])).check().unwrap();
        for (count, rule) in [
            (0, "leave the cluster out"),
            (1, "needs no cluster"),
            (2, "two stop when one of them is lost"),
            (4, "an even number"),
            (6, "an even number"),
            (7, "the other nodes need no entry"),
        ] {
            let error = node("a", cluster(&all[..count])).check().unwrap_err().to_string();
            assert!(error.contains("three or five members") && error.contains(rule), "{count}: {error}");
        }

        let with = |peer| cluster(&[("a", "a:1"), ("b", "b:1"), peer]);
        for (name, broken, rule) in [
            ("a", with(("c", "A:1")), "its own address"),
            ("a", with(("c", "c")), "host:port"),
            ("a", with(("c", "c:0")), "host:port"),
            ("a", with(("c", "c:70000")), "host:port"),
            ("a", with(("c", ":1")), "host:port"),
            ("a", with(("c", "u@c:1")), "host:port"),
            ("a", with(("c", "fd00::3:1")), "host:port"),
            ("a", with(("c\"", "c:1")), "A-Z a-z 0-9"),
            ("a", with(("c", "127.0.0.1:1")), "loopback"),
            ("a", ClusterSettings { listen: "127.0.0.1:1".parse().unwrap(), ..three() }, "loopback"),
            ("a", ClusterSettings { listen: "0.0.0.0:0".parse().unwrap(), ..three() }, "fixed port"),
            ("a", ClusterSettings { name: "a b".to_owned(), ..three() }, "A-Z a-z 0-9"),
            ("a b", three(), "A-Z a-z 0-9"),
            ("", three(), "A-Z a-z 0-9"),
            ("a", ClusterSettings { secret: Secret::new("short"), ..three() }, "at least 16 bytes"),
        ] {
            let error = node(name, broken).check().unwrap_err().to_string();
            assert!(error.contains(rule) && !error.contains("short"), "{rule}: {error}");
        }
    }
}
