//! Refuses plain text beyond loopback, for the API, the cluster and an external NATS, unless the file trusts the network.
//!
//! A name other than `localhost` counts as another host. Tests: `engine/node/tests/node/saved/network.rs`.

use std::net::{IpAddr, Ipv4Addr};

use nodeproto::node_file::NodeFile;

use super::{Broker, Resolver};

const OR_TRUST: &str = "or node.trusted_network = true if no stranger can read this traffic";

impl Resolver<'_> {
    pub(super) fn require_tls(&mut self, file: &NodeFile, broker: &Broker) {
        if file.node.trusted_network {
            return;
        }
        let api = &file.api;
        if api.port != 0 && api.tls.is_none() && !is_loopback(&api.host) {
            self.refuse("api.host", format!("tokens would cross the network in plain text; set api.tls, {OR_TRUST}"));
        }
        if let Some(cluster) = &file.stream.cluster
            && cluster.tls.is_none()
            && !cluster.peers.values().all(|address| is_loopback(host_of(address)))
        {
            let danger = "the brokers would send their password and all records in plain text";
            self.refuse("stream.cluster.peers", format!("{danger}; set stream.cluster.tls, {OR_TRUST}"));
        }
        // One `tls://` URL requires TLS of all servers, and a client node always has it.
        if let Broker::External(access) = broker
            && !access.is_join()
            && file.stream.tls.is_none()
            && let Some(addresses) =
                access.urls().iter().map(|url| url.strip_prefix("nats://")).collect::<Option<Vec<_>>>()
            && !addresses.iter().all(|address| is_loopback(host_of(address)))
        {
            let danger = "the node may send its login and all records in plain text";
            self.refuse("stream.urls", format!("{danger}; write tls://, {OR_TRUST}"));
        }
    }
}

fn is_loopback(host: &str) -> bool {
    ip_of(host).is_some_and(|ip| ip.to_canonical().is_loopback())
}

/// The host in `host`, `host:port`, `[IPv6]` or `[IPv6]:port`.
pub(super) fn host_of(address: &str) -> &str {
    let host = address.rsplit_once(':').filter(|_| !address.ends_with(']')).map_or(address, |(host, _port)| host);
    host.trim_matches(['[', ']'])
}

/// `None` for a name other than `localhost`.
pub(super) fn ip_of(host: &str) -> Option<IpAddr> {
    if host.eq_ignore_ascii_case("localhost") { Some(Ipv4Addr::LOCALHOST.into()) } else { host.parse().ok() }
}
