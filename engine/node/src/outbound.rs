//! The proxy rule of every HTTP client: the command line, providers and MCP servers.
//!
//! Only HTTPS to another machine uses a proxy, through a tunnel. A proxy would read the token of a plain request, and its
//! loopback is not this machine's. Uses `reqwest`. Tests: `engine/node/tests/access/proxy.rs`.

use reqwest::{ClientBuilder, NoProxy, Proxy};

/// The hosts that mean this machine, as in `NO_PROXY`.
const THIS_MACHINE: &str = "localhost,localhost.,127.0.0.0/8,0.0.0.0,::1,::,::ffff:127.0.0.0/104";

/// A client that follows `HTTPS_PROXY`, `ALL_PROXY` and `NO_PROXY` within that rule.
pub(crate) fn client() -> ClientBuilder {
    // Another part of the process may have installed it.
    let _installed = rustls::crypto::ring::default_provider().install_default();
    let first = |names: &[&str]| names.iter().find_map(|name| std::env::var(name).ok().filter(|text| !text.is_empty()));
    let direct = reqwest::Client::builder().no_proxy();
    match first(&["HTTPS_PROXY", "https_proxy", "ALL_PROXY", "all_proxy"]).map(Proxy::https) {
        None => direct,
        Some(Ok(proxy)) => {
            let others = first(&["NO_PROXY", "no_proxy"]).map(|hosts| format!(",{hosts}")).unwrap_or_default();
            direct.proxy(proxy.no_proxy(NoProxy::from_string(&format!("{THIS_MACHINE}{others}"))))
        }
        // The error's text can quote the proxy's password.
        Some(Err(_)) => {
            tracing::warn!(note = "HTTPS_PROXY or ALL_PROXY is not a URL", "proxy_ignored");
            direct
        }
    }
}
