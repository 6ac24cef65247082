//! The rules between the parts of a company: every name that a part uses exists.
//!
//! Tests: `company/tests.rs`.

use std::collections::{BTreeMap, BTreeSet};

use super::document::{Company, KeySource, Scheme};
use super::problem::{At, Problem, nearest};

/// How many problems get a hint. Thousands of wrong names among thousands of seats must not take seconds.
const HINTS_MAX: usize = 50;
/// How many names all hints may be compared with, after the first one.
const COMPARISONS_MAX: usize = 100_000;

/// How many providers a problem lists.
const LISTED_MAX: usize = 10;

/// Adds every broken rule. Parts with problems of their own are missing from `company`, so their container is not judged.
pub(super) fn check(company: &Company, problems: &mut Vec<Problem>) {
    let broken: BTreeSet<&str> = problems.iter().map(|problem| problem.path.as_str()).collect();
    let readable = |path: &str| !broken.contains(path);
    let providers = readable("providers");
    let servers = readable("mcp_servers");
    let roles = readable("roles");
    let mut found = Vec::new();
    let all_roles = At::Root.key("roles");
    let templates = At::Root.key("templates");
    for (name, template) in company.templates.iter().filter(|_| providers) {
        if let Some(provider) = &template.provider {
            check_name(&mut found, &templates.key(name).key("provider"), "provider", &company.providers, provider);
        }
    }
    for (handle, role) in &company.roles {
        let at = all_roles.key(handle);
        let at_provider = at.key("provider");
        let named = role.template.as_ref();
        let template = company.template(role);
        if let Some(name) = named
            .filter(|name| template.is_none() && readable("templates") && readable(&templates.key(name).to_string()))
        {
            check_name(&mut found, &at.key("template"), "entry in templates", &company.templates, name);
        }
        match &role.provider {
            // The problem is the template's, and stands there once.
            Some(_) if template.is_some_and(|template| template.provider == role.provider) => {}
            None if named.is_some() && template.is_none() => {}
            Some(name) if providers => check_name(&mut found, &at_provider, "provider", &company.providers, name),
            None if company.providers.len() > 1 && readable(&at_provider.to_string()) => {
                let names: Vec<&str> = company.providers.keys().take(LISTED_MAX).map(String::as_str).collect();
                let more = if company.providers.len() > LISTED_MAX { ", …" } else { "" };
                found.push(at_provider.problem(format!("missing; name one of {}{more}", names.join(", "))));
            }
            _ => {}
        }
        let asks = &role.asks;
        let at_asks = at.key("asks");
        // A broken item is missing from the list, which moves the later ones.
        if !asks.is_empty() && (0..=asks.len()).all(|index| readable(&at_asks.item(index).to_string())) {
            check_asks(&mut found, &at_asks, company, handle, asks);
        }
        let own = at.key("mcp_servers");
        for name in role.mcp_servers.keys().filter(|_| servers) {
            check_name(&mut found, &own.key(name), "server in mcp_servers", &company.mcp_servers, name);
            if company.mcp_servers.get(name).is_some_and(|server| server.shared) {
                let rule = "every seat has this server already; set shared to false for a child of its own";
                found.push(own.key(name).problem(rule));
            }
        }
    }
    let integrations = At::Root.key("integrations");
    for (name, integration) in &company.integrations {
        let at = integrations.key(name);
        if roles && !integration.seat.is_empty() {
            check_name(&mut found, &at.key("seat"), "seat in roles", &company.roles, &integration.seat);
        }
        let at_key = at.key("conversation");
        if company.roles.get(&integration.seat).is_some_and(|role| role.require_conversation) {
            if integration.conversation == Some(KeySource::Shared) {
                found.push(at_key.problem("cannot be shared; its seat has require_conversation"));
            } else if integration.conversation.is_none() && readable(&at_key.to_string()) {
                found.push(at_key.problem("missing; its seat has require_conversation"));
            }
        }
        if integration.follow_threads && integration.scheme != Scheme::Slack && readable(&at.key("scheme").to_string())
        {
            found.push(at.key("follow_threads").problem("needs the scheme slack"));
        }
        if integration.register.is_some() && company.public_url.is_none() && readable("public_url") {
            found.push(at.key("register").problem("needs public_url, which the sender has to call"));
        }
    }
    problems.append(&mut found);
}

fn check_asks(found: &mut Vec<Problem>, at: &At, company: &Company, handle: &str, asks: &[String]) {
    let mut seen = BTreeSet::new();
    for (index, name) in asks.iter().enumerate() {
        if name == handle {
            found.push(at.item(index).problem("a seat cannot ask itself"));
        } else if seen.insert(name) {
            check_name(found, &at.item(index), "seat in roles", &company.roles, name);
        } else {
            found.push(at.item(index).problem("listed twice"));
        }
    }
}

pub(super) fn check_name<T>(found: &mut Vec<Problem>, at: &At, what: &str, known: &BTreeMap<String, T>, name: &str) {
    if known.contains_key(name) {
        return;
    }
    let has_time = found.len() < HINTS_MAX && found.len() * known.len() <= COMPARISONS_MAX;
    let near = if has_time { nearest(name, known.keys().map(String::as_str)) } else { None };
    let hint = near.map(|near| format!("; did you mean {near}?")).unwrap_or_default();
    found.push(at.problem(format!("no {what} has this name{hint}")));
}
