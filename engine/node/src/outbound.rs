//! The proxy rule of every HTTP client: the command line, providers and MCP servers.
//!
//! HTTPS to another machine uses a proxy, through a tunnel. A proxy reads a plain request, so only providers get one for that.
//! Its loopback is not this machine's. Uses `reqwest`. Tests: `engine/node/tests/node/access/proxy.rs`.

use reqwest::{ClientBuilder, NoProxy, Proxy};

/// The hosts that mean this machine, as in `NO_PROXY`.
const THIS_MACHINE: &str = "localhost,localhost.,127.0.0.0/8,0.0.0.0,::1,::,::ffff:127.0.0.0/104";

/// A client that follows `HTTPS_PROXY`, `ALL_PROXY` and `NO_PROXY` within that rule.
pub(crate) fn client() -> ClientBuilder {
    // Another part of the process may have installed it.
    let _installed = rustls::crypto::ring::default_provider().install_default();
    with_proxy(reqwest::Client::builder().no_proxy(), ["HTTPS_PROXY", "https_proxy"], Proxy::https)
}

/// As [`client`], and it follows `HTTP_PROXY` too.
pub(crate) fn provider_client() -> ClientBuilder {
    with_proxy(client(), ["HTTP_PROXY", "http_proxy"], Proxy::http)
}

fn with_proxy(
    direct: ClientBuilder,
    [name, lower]: [&str; 2],
    proxy: fn(String) -> reqwest::Result<Proxy>,
) -> ClientBuilder {
    let setting = format!("{name} or ALL_PROXY");
    match first(&[name, lower, "ALL_PROXY", "all_proxy"]).inspect(|url| warn_of_scheme(&setting, url)).map(proxy) {
        None => direct,
        Some(Ok(proxy)) => {
            let others = first(&["NO_PROXY", "no_proxy"]).map(|hosts| format!(",{hosts}")).unwrap_or_default();
            direct.proxy(proxy.no_proxy(NoProxy::from_string(&format!("{THIS_MACHINE}{others}"))))
        }
        // The error's text can quote the proxy's password.
        Some(Err(_)) => {
            tracing::warn!(note = format!("{setting} is not a URL"), "proxy_ignored");
            direct
        }
    }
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

/// The client library takes any scheme, and then skips the proxy or fails each request.
fn warn_of_scheme(setting: &str, url: &str) {
    if url.split_once("://").is_some_and(|(scheme, _)| !["http", "https"].contains(&&*scheme.to_ascii_lowercase())) {
        let note = "only a proxy with http:// or https:// works";
        tracing::warn!(setting, note, "setting_warning");
    }
}
