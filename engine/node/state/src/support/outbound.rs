//! The proxy rule of every HTTP client: the command line, providers and MCP servers.
//!
//! HTTPS to another machine uses a proxy, through a tunnel. A proxy reads a plain request, so only providers get one for that.
//! Its loopback is not this machine's. Uses `reqwest`. Tests: `engine/node/tests/node/access/proxy.rs`.

use reqwest::{ClientBuilder, NoProxy, Proxy, RequestBuilder, Response};

/// The hosts that mean this machine, as in `NO_PROXY`.
const THIS_MACHINE: &str = "localhost,localhost.,127.0.0.0/8,0.0.0.0,::1,::,::ffff:127.0.0.0/104";

/// Some firewalls refuse a request without one.
const USER_AGENT: &str = concat!("crewlet/", env!("CARGO_PKG_VERSION"));

/// A client that follows `HTTPS_PROXY`, `ALL_PROXY` and `NO_PROXY` within that rule.
pub fn client() -> ClientBuilder {
    // Another part of the process may have installed it.
    let _installed = engine::broker::crypto_provider().install_default();
    #[cfg(any(test, feature = "simulation"))]
    if super::simulation::running().is_some() {
        // The certificates of the machine must not change a run.
        return reqwest::Client::builder().no_proxy().tls_certs_only([]);
    }
    let setting = "HTTPS_PROXY or ALL_PROXY";
    // HTTPS must not bypass a SOCKS proxy: the client library fails each request that needs one.
    let url = first(&["HTTPS_PROXY", "https_proxy", "ALL_PROXY", "all_proxy"])
        .filter(|url| check_scheme(setting, url) || has_scheme(url, &["socks4", "socks4a", "socks5", "socks5h"]));
    with_proxy(reqwest::Client::builder().no_proxy().user_agent(USER_AGENT), setting, url.map(Proxy::https))
}

/// As [`client`], and it follows `HTTP_PROXY` too. Plain requests bypass a proxy that cannot work.
pub fn provider_client() -> ClientBuilder {
    let setting = "HTTP_PROXY or ALL_PROXY";
    let url = first(&["HTTP_PROXY", "http_proxy", "ALL_PROXY", "all_proxy"]).filter(|url| check_scheme(setting, url));
    with_proxy(client(), setting, url.map(Proxy::http))
}

/// Builds a client. On a host without CA certificates it trusts no server, and plain HTTP still works.
pub fn build(builder: impl Fn() -> ClientBuilder) -> reqwest::Result<reqwest::Client> {
    builder().build().or_else(|_| {
        tracing::info!(note = "HTTPS needs them; install the package ca-certificates", "ca_certificates_missing");
        builder().tls_certs_only([]).build()
    })
}

/// Sends a request of a node. A simulation answers it instead.
pub async fn send(request: RequestBuilder) -> reqwest::Result<Response> {
    #[cfg(any(test, feature = "simulation"))]
    if let Some(simulation) = super::simulation::running() {
        return Ok(simulation.answer(request.build()?).await);
    }
    request.send().await
}

fn with_proxy(direct: ClientBuilder, setting: &str, proxy: Option<reqwest::Result<Proxy>>) -> ClientBuilder {
    match proxy {
        None => direct,
        Some(Ok(proxy)) => {
            let hosts = bypassed(first(&["NO_PROXY", "no_proxy"]).as_deref());
            direct.proxy(proxy.no_proxy(NoProxy::from_string(&hosts)))
        }
        // The error's text can quote the proxy's password.
        Some(Err(_)) => {
            tracing::warn!(note = format!("{setting} is not a URL"), "proxy_ignored");
            direct
        }
    }
}

/// The hosts that need no proxy. The client library applies `*` only to names, so this adds all addresses.
fn bypassed(no_proxy: Option<&str>) -> String {
    let others = no_proxy.into_iter().flat_map(|hosts| hosts.split(','));
    let others = others.map(|host| if host.trim() == "*" { "*,0.0.0.0/0,::/0" } else { host });
    [THIS_MACHINE].into_iter().chain(others).collect::<Vec<_>>().join(",")
}

/// The first of these variables that has a value.
fn first(names: &[&str]) -> Option<String> {
    names.iter().find_map(|name| {
        let value = engine::input::variable(name).unwrap_or_else(|_| {
            tracing::warn!(setting = name, note = "it is ignored, because it is not UTF-8", "setting_warning");
            None
        });
        value.map(|text| text.trim().to_owned()).filter(|text| !text.is_empty())
    })
}

/// Whether the proxy's scheme works. With an unknown one, the client library builds no client, not even for this machine.
fn check_scheme(setting: &str, url: &str) -> bool {
    let works = !url.contains("://") || has_scheme(url, &["http", "https"]);
    if !works {
        tracing::warn!(setting, note = "only a proxy with http:// or https:// works", "setting_warning");
    }
    works
}

fn has_scheme(url: &str, schemes: &[&str]) -> bool {
    url.split_once("://").is_some_and(|(scheme, _)| schemes.contains(&&*scheme.to_ascii_lowercase()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn star_in_no_proxy_covers_addresses_too() {
        assert_eq!(bypassed(Some("*.a, *")), format!("{THIS_MACHINE},*.a,*,0.0.0.0/0,::/0"));
    }
}
