//! Writes the reference pages of commands and routes.

use std::collections::{BTreeMap, BTreeSet};

use reqwest::StatusCode;
use serde_json::Value;

use crate::commands::Help;
use crate::tour::Tour;
use crate::{Facts, schema, scope, tree};

const UPDATE: &str = "UPDATE=1 cargo test --workspace --test surface";

const COMMANDS_LEAD: &str = "\
Every command of [crewlet](#crewlet) and [loadgen](#loadgen), with its arguments and options. A command's `--help` explains
them, with their defaults and examples. [Exit statuses](exit-statuses.md) has what the commands return.";

const COMMON_LEAD: &str = "A command takes these too, unless its entry says *only*:";

const ROUTES_LEAD: &str = "\
The HTTP API of a node, with its [errors](#errors) and [events](#events). `GET /openapi.json` describes each route's
parameters, request, reply and statuses. [Metrics](metrics.md) lists what `GET /metrics` exports.

- Send `Authorization: Bearer TOKEN` with a token of the [node file](node-file.md). That description needs none.
  A token needs one of [the route's scopes](../operating/security.md#tokens-and-scopes), or `operate`.
- A company document is [JSON or YAML](company.md#syntax). A refusal lists its `problems`, each with `path` and `rule`, and with `line`
  and `column` where the body has them. `PUT` and `PATCH /config` need a summary of the change, in
  the header `X-Summary` or the key `_summary`. With `dry_run=true` they answer 200, as `POST /config/plan` does.
- `ETag` has the revision's id. A change with `If-Match` needs that revision to be active, and one with `If-None-Match: *` needs none to be.
- A time is written as `2026-01-31T09:00:00Z`. A field without a value is null or absent. Later releases may add fields.";

/// Compares a page with its current text, or replaces it.
pub(crate) fn check(path: &str, written: &str) {
    let whole = tree::top().join(path);
    let page = std::fs::read_to_string(&whole).unwrap_or_default();
    if std::env::var_os("UPDATE").is_some() {
        return std::fs::write(whole, written).unwrap();
    }
    let differs = written.lines().zip(page.lines()).find(|(new, old)| new != old);
    assert!(written == page, "{path} differs from the code, first in {differs:?}. Run: {UPDATE}");
}

fn head(title: &str, lead: &str) -> String {
    format!("# {title}\n\n<!-- A test writes this page from the code: {UPDATE} -->\n\n{lead}\n")
}

fn row(entry: &str) -> String {
    let (name, meaning) = entry.split_once('\t').unwrap();
    format!("| `{}` | {} |\n", name.replace('|', "\\|"), meaning.replace('|', "\\|").replace('<', "\\<"))
}

fn table<'a>(entries: impl IntoIterator<Item = &'a String>) -> String {
    let rows: String = entries.into_iter().map(|entry| row(entry)).collect();
    if rows.is_empty() { rows } else { format!("\n| argument | meaning |\n| --- | --- |\n{rows}") }
}

fn names<'a>(names: impl IntoIterator<Item = &'a str>) -> String {
    names.into_iter().map(|name| format!("`{name}`")).collect::<Vec<_>>().join(", ")
}

/// The long flag of an entry of `Options:`.
fn long_flag(entry: &str) -> Option<&str> {
    entry.split_whitespace().find(|word| word.starts_with("--"))
}

pub(crate) fn commands(helps: &[Help]) -> String {
    let mut page = head("Commands", COMMANDS_LEAD);
    let options = |help: &Help| -> Vec<String> {
        help.entries("Options:").into_iter().filter(|entry| !entry.starts_with("-h, ")).collect()
    };
    for program in helps.iter().filter(|help| !help.command.contains(' ')) {
        // A command whose subcommand is optional also runs by itself.
        let runs = |help: &Help| help.entries("Commands:").is_empty() || help.usage().contains("[COMMAND]");
        let is_leaf = |help: &&Help| help.command.starts_with(&program.command) && runs(help);
        let leaves: Vec<&Help> = helps.iter().filter(is_leaf).collect();
        let mut common: BTreeMap<String, usize> = BTreeMap::new();
        for entry in leaves.iter().flat_map(|help| options(help)) {
            *common.entry(entry).or_insert(0) += 1;
        }
        common.retain(|_, count| *count * 2 > leaves.len());
        page += &format!("\n## {}\n\n{COMMON_LEAD}\n{}", program.command, table(common.keys()));
        for help in leaves {
            let summary = help.text.lines().next().unwrap().trim_end_matches('.');
            page += &format!("\n### {}\n\n{summary}.\n", help.command);
            let arguments = help.entries("Arguments:");
            let mut own = options(help);
            let has_common = common.keys().all(|entry| own.contains(entry));
            if has_common {
                own.retain(|entry| !common.contains_key(entry));
            }
            let flags: BTreeSet<&str> = own.iter().map(String::as_str).filter_map(long_flag).collect();
            let taken = names(arguments.iter().filter_map(|entry| entry.split('\t').next()).chain(flags));
            if !has_common {
                page += &format!("Takes only {taken}.\n");
            } else if !taken.is_empty() {
                page += &format!("Takes {taken}.\n");
            }
        }
    }
    page
}

/// The facts of one scope that begin with `kind`, without it.
fn of<'a>(facts: &'a Facts, within: &str, kind: &str) -> Vec<&'a str> {
    let prefix = format!("{within}: {kind} ");
    facts.iter().filter_map(|fact| fact.strip_prefix(&prefix)).collect()
}

/// Fields on one line, and those of each inner object on a line below.
fn fields(title: &str, paths: &[&str]) -> String {
    let mut objects: BTreeMap<&str, Vec<&str>> = BTreeMap::new();
    for path in paths {
        let (object, key) = path.rsplit_once('.').unwrap_or(("", path));
        objects.entry(object).or_default().push(key);
    }
    let line = |(object, keys): (&str, Vec<&str>)| match object {
        "" => format!("- {title}: {}\n", names(keys)),
        _ => format!("  - `{object}`: {}\n", names(keys)),
    };
    objects.into_iter().map(line).collect()
}

fn route_row(route: &str, operation: &Value) -> String {
    let security = operation["security"].as_array().unwrap();
    let mut scopes: Vec<&str> = security.iter().filter_map(|one| one["token"][0].as_str()).collect();
    if scopes.len() > 1 {
        scopes.retain(|name| *name != "operate");
    }
    let scopes = if scopes.is_empty() { "no token".to_owned() } else { names(scopes) };
    let summary = operation["summary"].as_str().unwrap_or_default().replace('\n', " ");
    let parameters = operation["parameters"].as_array().into_iter().flatten();
    let query = names(parameters.filter(|found| found["in"] == "query").filter_map(|found| found["name"].as_str()));
    let query = if query.is_empty() { query } else { format!(" Query: {query}.") };
    format!("| `{route}` | {scopes} | {summary}{query} |\n")
}

pub(crate) fn routes(Tour { openapi, .. }: &Tour, facts: &Facts) -> String {
    let mut page = head("Routes", ROUTES_LEAD);
    page += "\n| route | scopes | what it does |\n| --- | --- | --- |\n";
    for (route, operation) in schema::operations(openapi) {
        page += &route_row(&route, operation);
    }

    page += "\n## Errors\n\nEvery error is a JSON object. Programs read its code in `error`.\n\n";
    page += &fields("Fields", &of(facts, "schema ApiError", "field"));
    page += "\n| status | codes |\n| --- | --- |\n";
    let errors = of(facts, "api", "error");
    for status in (400..600).map(|number| StatusCode::from_u16(number).unwrap()) {
        let name = format!(" {}", status.canonical_reason().unwrap_or("-").to_uppercase().replace(' ', "_"));
        let codes: Vec<&str> = errors.iter().filter_map(|error| error.strip_suffix(&name)).collect();
        if !codes.is_empty() {
            page += &format!("| {} | {} |\n", status.as_u16(), names(codes));
        }
    }

    page += "\n## Events\n\nThe `type` of each event, and the fields of its `payload`.\n\n";
    let mut events: Vec<&str> = facts.iter().filter_map(|fact| scope(fact).strip_prefix("event ")).collect();
    events.dedup();
    for event in events {
        page += &fields(&format!("`{event}`"), &of(facts, &format!("event {event}"), "field"));
    }
    page
}
