//! The facts that no single run shows: the keys of files, log events, error codes, headers, features and environment variables.

use regex::Regex;
use serde_json::Value;

use crate::schema::Schema;
use crate::{Facts, tree};

pub(crate) fn facts() -> Facts {
    let company = coordproto::company::schema();
    let report: Value = serde_json::from_str(&tree::read("docs/report.schema.json")).unwrap();
    let mut facts = Facts::from_iter(node_file());
    facts.extend(Schema { scope: "company", root: &company, is_input: true }.facts("", &company));
    facts.extend(Schema { scope: "report.json", root: &report, is_input: false }.facts("", &report));

    for manifest in ["engine/Cargo.toml", "engine/node/Cargo.toml", "loadgen/Cargo.toml"] {
        let text = tree::read(manifest);
        let lines = text.lines().skip_while(|line| *line != "[features]").skip(1).take_while(|line| !line.is_empty());
        let features = lines.filter(|line| !line.starts_with('#')).filter_map(|line| line.split(" = ").next());
        facts.extend(features.map(|feature| format!("{manifest}: feature {feature}")));
    }

    let patterns = [
        // The event's name is the last text of the call that begins with a name.
        (
            r#"(?s)tracing::(?:error|warn|info|debug)!\((?:[^;]*?[ \n])??"([a-z0-9]+(?:_[a-z0-9]+)+)(?::[^"]*)?"\s*\)"#,
            "log: event $1",
        ),
        // The watchdog writes to standard error itself.
        (r#""crewlet: ([a-z]+(?:_[a-z]+)+): "#, "log: event $1"),
        (r#"\(StatusCode::([A-Z_]+), "([a-z_]+)"\)"#, "api: error $2 $1"),
        (r#"StatusCode::([A-Z_]+) => "([a-z_]+)""#, "api: error $2 $1"),
        (r#"refuse\("([a-z]+_token)"\)"#, "api: error $1 UNAUTHORIZED"),
        (r#""(no_such_[a-z_]+)""#, "api: error $1 NOT_FOUND"),
        (r#""(internal_error)""#, "api: error $1 INTERNAL_SERVER_ERROR"),
        (r#""(x-[a-z0-9-]+)""#, "api: header $1"),
        (r"\b(ETAG|IF_MATCH|IF_NONE_MATCH|RETRY_AFTER)\b", "api: header $1"),
        (r#""(CREWLET_[A-Z_]+)""#, "environment: variable $1"),
    ];
    let is_product =
        |path: &str| ["engine/", "loadgen/"].iter().any(|top| path.starts_with(top)) && path.contains("/src/");
    let files = tree::files(&[".rs"]).into_iter().filter(|file| is_product(&file.path) && !file.path.contains("tests"));
    let code: String =
        files.map(|file| file.text.split("#[cfg(test)]\nmod tests {").next().unwrap().to_owned()).collect();
    for (pattern, form) in patterns {
        for found in Regex::new(pattern).unwrap().captures_iter(&code) {
            let mut fact = String::new();
            found.expand(form, &mut fact);
            facts.insert(fact);
        }
    }
    facts
}

/// Reads the table that a test of `coordproto` writes from the parser's own description.
fn node_file() -> Vec<String> {
    let page = tree::read("docs/reference/node-file.md");
    let rows = page.lines().skip_while(|line| *line != "| key | value | |").skip(2);
    let mut facts = Vec::new();
    for row in rows.take_while(|row| row.starts_with("| `")) {
        let cells: Vec<&str> = row.split(" | ").collect();
        let (path, value) = (cells[0].trim_matches(['|', ' ', '`']), cells[1]);
        let (object, key) = path.rsplit_once('.').unwrap();
        facts.extend([format!("node file: field {path}"), format!("node file /{object}: object")]);
        facts.extend(value.contains("required").then(|| format!("node file /{object}: requires {key}")));
        facts.extend(value.split('`').skip(1).step_by(2).map(|value| format!("node file: {path} takes {value}")));
    }
    facts
}
