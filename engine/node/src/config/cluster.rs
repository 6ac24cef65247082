//! Reads `[stream.cluster]`: the members, where this node's broker listens, and the secrets.
//!
//! Uses [`engine::broker`]. Tests: in this file, `engine/node/tests/node/node_file.rs` and `engine/node/tests/node/members.rs`.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use crewlet_cluster::broker::{ClusterSettings, RouteTls};
use engine::broker::Secret;
use nodeproto::node_file;

use super::Resolver;
use super::network::{host_of, ip_of};

/// The port of the brokers' routes.
const ROUTES_PORT: u16 = 6222;

impl Resolver<'_> {
    pub(super) fn cluster(
        &mut self,
        cluster: &node_file::Cluster,
        node: &str,
        replicas: Option<u8>,
    ) -> ClusterSettings {
        let secret = self.secret("stream.cluster.secret", cluster.secret.as_ref(), cluster.secret_file.as_deref());
        let previous = self.optional_secret(
            "stream.cluster.previous_secret",
            cluster.previous_secret.as_ref(),
            cluster.previous_secret_file.as_deref(),
        );
        self.joining.previous_secret = previous.filter(|previous| *previous != secret).map(Secret::new);
        let is_slip = |peer: &&String| peer.eq_ignore_ascii_case(node) && !cluster.peers.contains_key(node);
        if let Some(peer) = cluster.peers.keys().find(is_slip) {
            let rule = format!(
                "the member {peer} differs from this node's id {node} in letter case, so this node is no member"
            );
            self.warn("stream.cluster.peers", rule);
        }
        self.clients(cluster, node);
        let members = cluster.peers.len();
        if let Some(replicas) = replicas.filter(|replicas| usize::from(*replicas) > members) {
            self.refuse(
                format!("stream.replicas = {replicas}"),
                format!("at most one on each of the {members} members"),
            );
        }
        let own_port = || cluster.peers.get(node)?.rsplit_once(':')?.1.parse().ok();
        ClusterSettings {
            name: cluster.name.clone(),
            listen: (listen_on(&cluster.peers, node), cluster.port.or_else(own_port).unwrap_or(ROUTES_PORT)).into(),
            peers: cluster.peers.clone(),
            secret: Secret::new(secret),
            tls: cluster.tls.as_ref().map(|tls| RouteTls {
                certificate: self.base.join(&tls.certificate),
                key: self.base.join(&tls.key),
                ca: self.base.join(&tls.ca),
            }),
        }
    }
}

/// The address on which the broker of `node` accepts the others.
///
/// A cluster on loopback stays on loopback. Any other listens on all interfaces, because a member's entry may be the address
/// of a NAT, or a name that resolves later. The server accepts IPv4 and IPv6 on either wildcard.
fn listen_on(peers: &BTreeMap<String, String>, node: &str) -> IpAddr {
    let own = peers.get(node);
    match own.or_else(|| peers.values().next()).and_then(|address| ip_of(host_of(address))) {
        Some(ip) if ip.is_loopback() && own.is_some() => ip,
        Some(IpAddr::V4(ip)) if ip.is_loopback() => Ipv4Addr::LOCALHOST.into(),
        Some(IpAddr::V6(ip)) if ip.is_loopback() => ip.into(),
        Some(IpAddr::V6(_)) => Ipv6Addr::UNSPECIFIED.into(),
        Some(IpAddr::V4(_)) | None => Ipv4Addr::UNSPECIFIED.into(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn broker_listens_where_its_entry_leads_and_loopback_stays_private() {
        for (entry, member, other) in [
            ("127.0.0.1:6222", "127.0.0.1", "127.0.0.1"),
            ("127.0.0.2:6222", "127.0.0.2", "127.0.0.1"),
            ("[::1]:6222", "::1", "::1"),
            ("LocalHost:6222", "127.0.0.1", "127.0.0.1"),
            ("10.0.0.1:6222", "0.0.0.0", "0.0.0.0"),
            ("[fd00::1]:6222", "::", "::"),
            ("n1.example:6222", "0.0.0.0", "0.0.0.0"),
        ] {
            let peers = BTreeMap::from([("n1".to_owned(), entry.to_owned())]);
            assert_eq!(["n1", "n9"].map(|node| listen_on(&peers, node).to_string()), [member, other], "{entry}");
        }
    }
}
