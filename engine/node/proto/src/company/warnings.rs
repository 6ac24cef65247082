//! Finds what a document says that is accepted and probably not meant.
//!
//! A warning changes no meaning, and quotes no value. Uses `cron` and `template`. Tests: `company/tests/warnings.rs`.

use std::collections::{BTreeMap, BTreeSet};

use coordproto::tally::Ceilings;
use coordproto::window::Period;
use serde_json::Value;

use super::document::Company;
use super::fields::COMPANY;
use super::format::Format;
use super::ignore::{IgnoreRule, pointer_surprise};
use super::problem::{At, Problem};
use super::shape::{Shape, is_note};
use super::template::{has_foreign_reference, is_upper_case};
use super::{cron, each_part, template};

/// How many places one kind of warning names. The last of them counts the others.
pub(super) const PLACES_MAX: usize = 10;

/// The most schedules whose starts fit into their record. Each takes 30 bytes.
pub(super) const STARTS_MAX: usize = 34_000;

const TEMPLATES_BELONG: &str = "Put templates and notes under an x- key at the top of the document";
const NOT_RESOLVED: &str = "sent verbatim; a reference is not resolved here";

/// The warnings of a company, and of the document that it was read from.
pub(super) fn of(company: &Company, document: &Value) -> Vec<Problem> {
    let mut found = Found::default();
    seats(company, &mut found);
    servers_and_providers(company, &mut found);
    integrations(company, &mut found);
    walk(&COMPANY, document, false, &At::Root, &mut found);
    for (count, last) in found.kinds.into_values().filter(|(count, _)| *count > PLACES_MAX) {
        found.named[last].rule += &format!(" (and at {} more places)", count - PLACES_MAX);
    }
    found.named
}

/// Adds the likely cause to each problem of an entry that its author took for a note.
pub(super) fn explain_templates(document: &Value, problems: &mut [Problem]) {
    let mut templates = BTreeSet::new();
    find_templates(&COMPANY, document, &At::Root, &mut templates);
    for Problem { path, rule } in problems {
        let mut ends = path.match_indices(['.', '[']).map(|(end, _)| end).chain([path.len()]);
        if ends.any(|end| templates.contains(&path[..end])) {
            *rule += &format!(". An x- key is an ordinary name here. {TEMPLATES_BELONG}");
        }
    }
}

fn find_templates(shape: &Shape, value: &Value, at: &At, templates: &mut BTreeSet<String>) {
    if let (Shape::Named(..), Value::Object(entries)) = (shape, value) {
        // A header such as x-team is ordinary, and its value is a text.
        let suspects = entries.iter().filter(|(name, entry)| is_note(name) && entry.is_object());
        templates.extend(suspects.map(|(name, _)| at.key(name).to_string()));
    }
    each_part(shape, value, at, &mut |part, value, _, at| find_templates(part, value, at, templates));
}

#[derive(Default)]
struct Found {
    named: Vec<Problem>,
    /// By rule, the number of its places, and its last index in `named`.
    kinds: BTreeMap<String, (usize, usize)>,
    /// The paths of the providers and servers with an x- name that a seat names, such as x-ai. They are no templates.
    used: BTreeSet<String>,
}

impl Found {
    /// `rule` is one of a fixed set, which bounds the warnings.
    fn add(&mut self, at: &At, rule: &str) {
        let (count, last) = self.kinds.entry(rule.to_owned()).or_default();
        *count += 1;
        if *count <= PLACES_MAX {
            *last = self.named.len();
            self.named.push(at.problem(rule));
        }
    }
}

fn seats(company: &Company, found: &mut Found) {
    let roles = At::Root.key("roles");
    budget(&company.budget, None, &At::Root.key("budget"), found);
    let templates = At::Root.key("templates");
    let named = BTreeSet::from_iter(company.roles.values().filter_map(|role| role.template.as_ref()));
    for (name, template) in &company.templates {
        budget(&template.budget, Some(&company.budget), &templates.key(name).key("budget"), found);
        if !named.contains(name) {
            found.add(&templates.key(name), "no seat names it as its template, so it has no effect");
        }
    }
    for (handle, role) in &company.roles {
        let at = roles.key(handle);
        if company.provider(role).is_none() {
            found.add(&at, "no provider: the seat cannot work its deliveries");
        }
        let own_servers = role.mcp_servers.keys().map(|name| ("mcp_servers", name));
        for (map, name) in own_servers.chain(role.provider.iter().map(|name| ("providers", name))) {
            found.used.extend(is_note(name).then(|| At::Root.key(map).key(name).to_string()));
        }
        if company.template(role).is_none_or(|template| template.budget != role.budget) {
            budget(&role.budget, Some(&company.budget), &at.key("budget"), found);
        }
        if role.remember_shared_calls && role.remember_calls == Some(false) {
            found.add(&at.key("remember_shared_calls"), "no effect, because remember_calls is false");
        }
        let Some(tools) = &role.tools else { continue };
        let used: BTreeSet<&str> = tools.iter().filter_map(|tool| tool.split('/').next()).collect();
        for name in role.mcp_servers.keys().filter(|name| !used.contains(name.as_str())) {
            found.add(&at.key("mcp_servers").key(name), "the seat's tools name nothing of this server; add it there");
        }
    }
    if company.roles.values().map(|role| role.schedules.len()).sum::<usize>() > STARTS_MAX {
        let rule = format!("above {STARTS_MAX} schedules, an activation cancels the messages that downtime delayed");
        found.add(&roles, &rule);
    }
}

fn budget(ceilings: &Ceilings, company: Option<&Ceilings>, at: &At, found: &mut Found) {
    for (index, period) in Period::ALL.into_iter().enumerate() {
        let Some(tokens) = ceilings.of(period) else { continue };
        let is_lower = |ceilings: &Ceilings, period| ceilings.of(period).is_some_and(|other| other < tokens);
        let rule = if Period::ALL[index + 1..].iter().any(|longer| is_lower(ceilings, *longer)) {
            "above the ceiling of a longer period, which stops the work first"
        } else if company.is_some_and(|company| is_lower(company, period)) {
            "above the company's ceiling, which stops the work first"
        } else {
            continue;
        };
        found.add(&at.key(&period.to_string()), rule);
    }
}

fn integrations(company: &Company, found: &mut Found) {
    let all = At::Root.key("integrations");
    for (name, integration) in &company.integrations {
        let at = all.key(name);
        for (index, event) in integration.events.iter().flatten().enumerate().filter(|(_, event)| *event != "*") {
            if event.contains(['*', ',']) || (event.contains(' ') && !event.contains(" Hook")) {
                let rule =
                    "names one event, letter for letter. Give each event an item, in the spelling of the sender's API";
                found.add(&at.key("events").item(index), rule);
            }
        }
    }
}

fn servers_and_providers(company: &Company, found: &mut Found) {
    let listed: BTreeSet<&String> = company.roles.values().flat_map(|role| role.mcp_servers.keys()).collect();
    let servers = At::Root.key("mcp_servers");
    let providers = At::Root.key("providers");
    for (name, server) in &company.mcp_servers {
        let at = servers.key(name);
        let command = server.command.verbatim().trim();
        if !server.shared && !listed.contains(name) {
            found.add(&at, "it is not shared, and no seat lists it in its mcp_servers, so no agent gets its tools");
        }
        // A path may have a space in a directory's name.
        if command.contains(" -") || command.split_once(' ').is_some_and(|(first, _)| !first.contains(['/', '$'])) {
            found.add(&at.key("command"), "the whole text is the program's name; put its arguments into args");
        }
    }
    for (name, provider) in &company.providers {
        let at = providers.key(name);
        for (index, key) in provider.api_keys.iter().map(template::Template::verbatim).enumerate() {
            let rule = if key.starts_with("Bearer ") && provider.api_key_header.is_none() {
                "the node puts Bearer before the key itself; state the key alone"
            } else if key.contains(',') {
                "one key with a comma in it; give each key an item of its own"
            } else {
                continue;
            };
            found.add(&at.key("api_keys").item(index), rule);
        }
    }
}

fn walk(shape: &Shape, value: &Value, secret: bool, at: &At, found: &mut Found) {
    match (shape, value) {
        (Shape::Text(format), Value::String(text)) => {
            if let Some(rule) = of_text(*format, text, secret, at) {
                found.add(at, rule);
            }
        }
        (Shape::Object(_), Value::Object(entries)) => {
            if template::references(&value.to_string()).next().is_some() {
                found.add(at, NOT_RESOLVED);
            }
            entries.keys().filter(|key| is_note(key)).for_each(|key| template_key(at, key, found));
        }
        // A header such as x-team is ordinary.
        (Shape::Named(Format::Name | Format::Id, _), Value::Object(entries)) => {
            entries.keys().filter(|key| is_note(key)).for_each(|key| template_key(at, key, found));
        }
        _ => {}
    }
    each_part(shape, value, at, &mut |part, value, inner, at| walk(part, value, secret || inner, at, found));
}

fn template_key(map: &At, key: &str, found: &mut Found) {
    if found.used.contains(&map.key(key).to_string()) {
        return;
    }
    let becomes = match map {
        // A seat's list can only name a server that exists.
        At::Key(At::Key(..), "mcp_servers") | At::Key(_, "templates") => return,
        At::Key(_, "roles") => "a seat, which can spend tokens",
        At::Key(_, "mcp_servers") => "an MCP server, which nodes start",
        At::Key(_, "providers") => "a provider",
        At::Key(_, "integrations") => "an integration, which takes webhooks",
        At::Key(_, "schedules") => "a schedule, which fires",
        At::Key(_, "labels") => "a label that a node must have",
        _ => "a field of each request",
    };
    found.add(&map.key(key), &format!("an x- key is no note here: it is {becomes}. {TEMPLATES_BELONG}"));
}

fn of_text(format: Format, text: &str, secret: bool, at: &At) -> Option<&'static str> {
    let is_prose = format == Format::Free && matches!(at, At::Key(_, "instructions" | "message"));
    let is_label = format == Format::Free && matches!(at, At::Key(At::Key(_, "labels"), _));
    let is_template = matches!(format, Format::Template | Format::UrlTemplate);
    let mut references = template::references(text);
    match format {
        Format::Cron => cron::surprise(text),
        Format::Tool if text.contains(['*', ',', ' ']) => {
            Some("names one tool, letter for letter. Give each tool an item, or write SERVER for all of its tools")
        }
        // Prose may explain a placeholder such as ${customer} to the model.
        _ if is_prose => references.any(is_upper_case).then_some(NOT_RESOLVED),
        _ if !is_template && references.next().is_some() => Some("taken verbatim; a reference is not resolved here"),
        Format::IgnoreRule => IgnoreRule::read(text)?.surprise(),
        Format::Conversation => text.split(' ').find_map(pointer_surprise),
        _ if (is_template || is_label) && has_foreign_reference(text) => Some(match is_template {
            true => "taken verbatim; only ${NAME} is a reference",
            false => "taken verbatim; a reference is not resolved here",
        }),
        _ if (is_template || is_label) && has_stray_ends(text) => {
            Some("begins or ends with a space, a line end or an invisible character; remove it")
        }
        Format::Template if text.starts_with("~/") => Some("~ is not expanded here; write ${HOME}"),
        Format::Url | Format::UrlTemplate if has_wrong_port(text) => Some("the port is a number from 1 to 65535"),
        _ if is_template && secret && references.next().is_none() => {
            Some("the document states this value itself; `crewlet secrets set` keeps it out of every revision")
        }
        _ => None,
    }
}

/// A text of several lines, such as a script or a certificate, rightly ends with a line end.
fn has_stray_ends(text: &str) -> bool {
    let core = text.trim_matches(|letter: char| letter.is_whitespace() || matches!(letter, '\u{feff}' | '\u{200b}'));
    core.len() < text.len() && !core.contains('\n')
}

fn has_wrong_port(url: &str) -> bool {
    let host = url.split_once("://").and_then(|(_, rest)| rest.split(['/', '?', '#']).next()).unwrap_or_default();
    let port = host.rsplit(']').next().and_then(|end| end.split_once(':')).map(|(_, port)| port);
    port.is_some_and(|port| !port.is_empty() && !port.contains('$') && !matches!(port.parse::<u16>(), Ok(1..)))
}
