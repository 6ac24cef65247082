//! The facts that no single run shows: the keys of files, and error codes.

use regex::Regex;

use crate::schema::Schema;
use crate::{Facts, tree};

pub(crate) fn facts() -> Facts {
    let company = nodeproto::company::schema();
    let mut facts = Facts::from_iter(node_file());
    facts.extend(Schema { scope: "company", root: &company, is_input: true }.facts("", &company));

    let patterns = [
        (r#"\(StatusCode::([A-Z_]+), "([a-z_]+)"\)"#, "api: error $2 $1"),
        (r#"StatusCode::([A-Z_]+) => "([a-z_]+)""#, "api: error $2 $1"),
        (r#"refuse\("([a-z]+_token)"\)"#, "api: error $1 UNAUTHORIZED"),
        (r#""(no_such_[a-z_]+)""#, "api: error $1 NOT_FOUND"),
        (r#""(internal_error)""#, "api: error $1 INTERNAL_SERVER_ERROR"),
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
