//! Writes `docs/reference/company.md` from the table of fields, with an example that is read here.

use std::fmt::Write;

use serde_json::{Value, json};

use super::super::fields::COMPANY;
use super::super::format::Format;
use super::super::shape::{Field, Shape};
use super::super::*;

const PAGE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../../docs/reference/company.md");

const REWRITE: &str = "UPDATE=1 cargo test -p nodeproto company::tests::page";

const INTRODUCTION: &str = "# The company document

One document describes a company to every node: its seats, providers, MCP servers, integrations and budgets. It is JSON or YAML.

- `${NAME}` in a value stands for a secret or an environment variable. Every revision keeps it verbatim, and a node resolves it
  where the value is used. `$${` stands for `${` itself.
- An unknown key is refused. Keys that begin with `x-` are free for notes and YAML anchors, beside the fields of an object. In a map of
  names, such as `roles`, an `x-` key is an ordinary name. Put anchors at the top of the document.
- Seats share long instructions through [`templates`](../agents/company.md#share-instructions-through-a-template).
- The limits in the tables hold for a new document. A stored revision stays valid. [Limits](limits.md) has the others.
- The API masks secrets in its replies. If a new document contains the mask, the secret stays unchanged.
- A field of version 2 or later needs [nodes that know that version](../operating/upgrade.md#mixed-fleets). A fleet with an older node
  refuses the document, and names the node.

## Example
";

fn example() -> Value {
    json!({
        "name": "Acme",
        "time_zone": "Europe/Berlin",
        "public_url": "https://crew.example.com",
        "budget": {"month": 20_000_000},
        "providers": {
            "main": {"base_url": "https://llm.example.com/v1", "model": "large", "api_keys": ["${LLM_KEY}"]},
        },
        "mcp_servers": {
            "wiki": {"command": "wiki-mcp", "env": {"WIKI_TOKEN": "${WIKI_TOKEN}"}},
            "mail": {"command": "mail-mcp", "shared": false},
        },
        "integrations": {"shop": {"seat": "ada", "signing_secret": "${SHOP_SECRET}"}},
        "roles": {
            "ada": {
                "title": "Support",
                "instructions": "Answer customers.",
                "budget": {"day": 500_000},
                "schedules": {"morning": {"cron": "30 9 * * MON-FRI", "message": "What is open?"}},
                "mcp_servers": {"mail": {"env": {"MAIL_PASSWORD": "${ADA_MAIL}"}}},
            },
            "bob": {"title": "Accounting", "placement": {"labels": {"zone": "office"}}},
        },
    })
}

#[test]
fn the_page_is_written_from_the_table() {
    assert!(Company::read(&example()).unwrap().warnings().is_empty());
    let mut page = format!("{INTRODUCTION}```yaml\n");
    // The order of the table reads better than that of the alphabet.
    yaml(&COMPANY, &example(), 0, &mut page);
    page.push_str("```\n");
    tables(&COMPANY, "", &mut page);
    page.push_str(include_str!("rules.md.in"));
    page.push_str(include_str!("syntax.md.in"));
    if std::env::var_os("UPDATE").is_some() {
        std::fs::write(PAGE, &page).unwrap();
    }
    let have = std::fs::read_to_string(PAGE).unwrap_or_default();
    assert!(have == page, "docs/reference/company.md is stale. To write it anew: {REWRITE}");
}

fn yaml(shape: &Shape, value: &Value, depth: usize, page: &mut String) {
    let Value::Object(entries) = value else { unreachable!("scalars and lists stand on their key's line") };
    let keys: Vec<&str> = match shape {
        Shape::Fields(fields) => {
            fields.iter().map(|field| field.name).filter(|name| entries.contains_key(*name)).collect()
        }
        _ => entries.keys().map(String::as_str).collect(),
    };
    for key in keys {
        let indent = "  ".repeat(depth);
        match (&entries[key], part(shape, key)) {
            (value @ Value::Object(_), Some(of)) => {
                writeln!(page, "{indent}{key}:").unwrap();
                yaml(of, value, depth + 1, page);
            }
            (value, _) => writeln!(page, "{indent}{key}: {value}").unwrap(),
        }
    }
}

fn part<'a>(shape: &'a Shape, key: &str) -> Option<&'a Shape> {
    match shape {
        Shape::Fields(fields) => fields.iter().find(|field| field.name == key).map(|field| &field.shape),
        Shape::Named(_, of) => Some(of),
        _ => None,
    }
}

/// A table for every object, the outer ones first.
fn tables(shape: &Shape, path: &str, page: &mut String) {
    let Shape::Fields(fields) = shape else { return };
    let title = if path.is_empty() { "The document".to_owned() } else { format!("`{path}`") };
    let mut table = "| field | value | at most | |\n| --- | --- | --- | --- |\n".to_owned();
    for field @ Field { name, about, shape, required, since, .. } in *fields {
        let required = if *required { ", required" } else { "" };
        let since = if *since > 1 { format!("; version {since}") } else { String::new() };
        writeln!(table, "| `{name}` | {}{required}{since} | {} | {about} |", kind(shape), limit(field)).unwrap();
    }
    if page.contains(&format!("\n## `budget`\n{table}\n")) {
        "The fields of [`budget`](#budget).\n".clone_into(&mut table);
    }
    write!(page, "\n## {title}\n{table}").unwrap();
    for field in *fields {
        let path = if path.is_empty() { field.name.to_owned() } else { format!("{path}.{}", field.name) };
        match &field.shape {
            Shape::Named(_, of) => tables(of, &format!("{path}.NAME"), page),
            of => tables(of, &path, page),
        }
    }
}

fn limit(field: &Field) -> String {
    let unit = match field.shape {
        Shape::Text(_) => " characters",
        Shape::Object(_) => " bytes as JSON",
        _ => "",
    };
    let each = field.each.map(|each| format!(", each of {each} characters")).unwrap_or_default();
    field.most.map(|most| format!("{most}{unit}{each}")).unwrap_or_default()
}

pub(crate) fn kind(shape: &Shape) -> String {
    match shape {
        Shape::Text(format) => match format {
            Format::Free | Format::Empty => "text",
            Format::Name | Format::Id | Format::Variable | Format::Header => "name",
            Format::TimeZone => "time zone",
            Format::Cron => "cron pattern",
            Format::Instant => "instant",
            Format::Conversation => "`shared`, `slack_thread`, `github_issue`, or JSON pointers",
            Format::IgnoreRule => "[rule](../agents/webhooks.md#ignore-webhooks-by-a-field)",
            Format::Tool => "`SERVER` or `SERVER/TOOL`",
            Format::Url => "URL",
            Format::Template => "text with references",
            Format::UrlTemplate => "URL with references",
        }
        .to_owned(),
        Shape::OneOf(known) => known.iter().map(|name| format!("`{name}`")).collect::<Vec<_>>().join(", "),
        Shape::Count(_, most) if *most > 1_000_000 => "number from 1".to_owned(),
        Shape::Count(least, most) => format!("number from {least} to {most}"),
        Shape::Flag => "true or false".to_owned(),
        Shape::List(of) => format!("list: {}", kind(of)),
        Shape::Named(_, of) => format!("by name: {}", kind(of)),
        Shape::Fields(_) => "object".to_owned(),
        Shape::Object(reserved) => format!("any object without `{}`", reserved.join("`, `")),
    }
}
