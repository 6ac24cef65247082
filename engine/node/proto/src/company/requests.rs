//! The rules for what a company adds to requests: headers, the fields of an MCP server's transport, and a role's tools.
//!
//! Tests: `company/tests/additions.rs`.

use std::collections::{BTreeMap, BTreeSet};

use super::document::{Company, McpServer, Provider};
use super::problem::{At, Problem};
use super::rules::check_name;
use super::template::Template;

/// The headers that frame every request.
const FRAMING: [&str; 6] =
    ["accept-encoding", "connection", "content-length", "content-type", "host", "transfer-encoding"];

/// Whether a header belongs to MCP's transport.
fn is_of_mcp(name: &str) -> bool {
    matches!(name, "accept" | "last-event-id") || name.starts_with("mcp-")
}

const SET_BY_NODE: &str = "the node sets this header itself";

type Headers = BTreeMap<String, Template>;

/// Adds every broken rule. A part with a problem of its own is missing from `company`, and causes no second one.
pub(super) fn check(company: &Company, problems: &mut Vec<Problem>) {
    let broken: BTreeSet<&str> = problems.iter().map(|problem| problem.path.as_str()).collect();
    let readable = |at: &At| broken.is_empty() || !broken.contains(at.to_string().as_str());
    let mut found = Vec::new();
    let providers = At::Root.key("providers");
    let servers = At::Root.key("mcp_servers");
    let roles = At::Root.key("roles");
    for (name, provider) in &company.providers {
        let at = providers.key(name);
        provider_headers(&mut found, &at, &provider.headers, Some(provider));
        let Some(header) = &provider.api_key_header else { continue };
        let keys = at.key("api_keys");
        if FRAMING.contains(&&*header.to_ascii_lowercase()) {
            found.push(at.key("api_key_header").problem(SET_BY_NODE));
        } else if provider.api_keys.is_empty() && readable(&keys) && readable(&keys.item(0)) {
            found.push(at.key("api_key_header").problem("needs api_keys"));
        }
    }
    for (name, server) in &company.mcp_servers {
        let at = servers.key(name);
        match (has_command(server), &server.url) {
            (true, Some(_)) => found.push(at.key("url").problem("state command or url, not both")),
            (false, None) if readable(&at.key("command")) && readable(&at.key("url")) => {
                found.push(at.key("command").problem("missing; state command or url"));
            }
            _ => {}
        }
        let for_command = [("args", !server.args.is_empty()), ("env", !server.env.is_empty())];
        transport(&mut found, &at, server, &for_command, &server.headers);
    }
    for (handle, role) in &company.roles {
        let at = roles.key(handle);
        provider_headers(&mut found, &at, &role.headers, company.provider(role).map(|(_, provider)| provider));
        let own_servers = at.key("mcp_servers");
        let tools = at.key("tools");
        for (name, own) in &role.mcp_servers {
            if let Some(server) = company.mcp_servers.get(name) {
                transport(&mut found, &own_servers.key(name), server, &[("env", !own.env.is_empty())], &own.headers);
            }
        }
        for (index, entry) in role.tools.iter().flatten().enumerate().filter(|_| readable(&servers)) {
            let at = tools.item(index);
            let name = entry.split_once('/').map_or(&**entry, |(server, _)| server);
            check_name(&mut found, &at, "server in mcp_servers", &company.mcp_servers, name);
            let is_own = company.mcp_servers.get(name).is_some_and(|server| !server.shared);
            if is_own && !role.mcp_servers.contains_key(name) && readable(&own_servers) {
                found.push(at.problem("this server is not shared; list it in the role's mcp_servers too"));
            }
        }
    }
    problems.append(&mut found);
}

fn has_command(server: &McpServer) -> bool {
    !server.command.verbatim().is_empty()
}

/// Refuses the fields of the transport that the server does not use.
fn transport(found: &mut Vec<Problem>, at: &At, server: &McpServer, for_command: &[(&str, bool)], headers: &Headers) {
    match (has_command(server), &server.url) {
        (true, None) if !headers.is_empty() => found.push(at.key("headers").problem("only for a server with url")),
        (false, Some(_)) => {
            let stated = for_command.iter().filter(|(_, is_stated)| *is_stated);
            found.extend(stated.map(|(name, _)| at.key(name).problem("only for a server with command")));
            check_headers(found, at, headers, |name| is_of_mcp(name).then_some(SET_BY_NODE));
        }
        _ => {}
    }
}

fn provider_headers(found: &mut Vec<Problem>, at: &At, headers: &Headers, provider: Option<&Provider>) {
    let with_keys = provider.filter(|provider| !provider.api_keys.is_empty());
    let of_key = with_keys.map(|provider| provider.api_key_header.as_deref().unwrap_or("authorization"));
    check_headers(found, at, headers, |name| {
        of_key.filter(|of_key| of_key.eq_ignore_ascii_case(name)).map(|_| "the provider's api_keys fill this header")
    });
}

/// `taken` gets a name in lower case, and says why the header is not free.
fn check_headers(found: &mut Vec<Problem>, at: &At, headers: &Headers, taken: impl Fn(&str) -> Option<&'static str>) {
    let at = at.key("headers");
    let mut seen = BTreeSet::new();
    for name in headers.keys() {
        let lower = name.to_ascii_lowercase();
        let rule = if FRAMING.contains(&&*lower) { Some(SET_BY_NODE) } else { taken(&lower) };
        let twice = (!seen.insert(lower)).then_some("stated twice; the names of headers ignore case");
        found.extend(rule.or(twice).map(|rule| at.key(name).problem(rule)));
    }
}
