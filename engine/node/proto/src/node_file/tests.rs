use std::fmt::Write;
use std::sync::LazyLock;

use proptest::prelude::*;
use serde_json::json;

use super::*;
use crate::company::tests::generated::value;
use crate::company::tests::page::kind;

const PAGE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../../docs/reference/node-file.md");
const REWRITE: &str = "UPDATE=1 cargo test -p nodeproto node_file";
const HEAD: &str = "| key | value | |\n| --- | --- | --- |\n";

fn problems(file: Value) -> String {
    NodeFile::read(&file).expect_err("the file is wrong").to_string()
}

#[test]
fn empty_file_has_the_defaults() {
    let file = NodeFile::read(&json!({})).unwrap();
    assert_eq!(file, NodeFile::default());
    assert_eq!((file.node.roles.len(), file.node.max_concurrent, file.api.port), (4, 32, 8080));
    assert_eq!(file.node.drain_seconds, 20);
    assert_eq!(file.coordination(), CoordinationKind::EmbeddedKv);
    let memory = NodeFile::read(&json!({"stream": {"type": "memory"}})).unwrap();
    assert_eq!(memory.coordination(), CoordinationKind::Local);
}

#[test]
fn each_mistake_names_its_key_its_value_and_its_rule() {
    let peers = |n: usize| (0..n).map(|i| (format!("n{i}"), json!("10.0.0.1:6222"))).collect::<serde_json::Map<_, _>>();
    let cluster = |peers| json!({"stream": {"cluster": {"name": "c", "peers": peers, "secret": "hush"}}});
    let mut no_port = peers(3);
    no_port["n1"] = "10.0.0.1".into();
    for (file, told) in [
        (json!([]), "the document: an object"),
        (json!({"nodes": {}}), "nodes: unknown key; did you mean node?"),
        (json!({"stream": {"store-dir": "x"}}), "stream.store-dir: unknown key; did you mean store_dir?"),
        (json!({"logging": {"colour": "x"}}), "logging.colour: unknown key; known are level, format"),
        (json!({"secrets": {"keep_old_format": true}}), &format!("secrets.keep_old_format: {KEEP_OLD_FORMAT}")),
        (json!({"api": {"port": 99999}}), "api.port = 99999: a whole number from 0 to 65535"),
        (json!({"api": {"port": "http"}}), "api.port = \"http\": a whole number"),
        (json!({"stream": {"type": "kafka"}}), "stream.type = \"kafka\": one of embedded, nats, memory"),
        (
            json!({"node": {"id": "-a", "roles": ["seat"]}}),
            "node.id = \"-a\": a letter or digit, then letters, digits, ., _ and -, at most 64 in all\n\
             node.roles[0] = \"seat\": one of seats, workers, ingress, data",
        ),
        (
            json!({"coordination": {"type": "local"}, "stream": {"type": "nats", "urls": ["nats://a"]}}),
            "coordination.type = \"local\": embedded-kv beside stream.type nats: other nodes share that broker",
        ),
        (json!({"stream": {"type": "nats"}}), "stream.urls: missing; stream.type nats needs an address"),
        (json!({"stream": {"urls": ["nats://ann:hush@a"]}}), "stream.urls: only for stream.type nats"),
        (
            json!({"stream": {"type": "nats", "urls": ["hush${"]}}),
            "stream.urls[0]: a text in which ${NAME} names a variable, and $${ stands for ${ itself",
        ),
        (cluster(peers(2)), "stream.cluster.peers: 3 or 5 members: a cluster of 2 stops when one is away"),
        (cluster(no_port), "stream.cluster.peers.n1 = \"10.0.0.1\": an address such as 10.0.0.1:6222"),
        (
            json!({"secrets": {"keys": [{"id": "a"}, {"id": "b", "material": 7}]}}),
            "secrets.keys[0].material: missing; give material or material_file\nsecrets.keys[1].material: a text",
        ),
        (
            json!({"api": {"auth": {"tokens": [{"id": "a", "token": "hush", "token_file": "f"}]}}}),
            "api.auth.tokens[0].token_file = \"f\": token is there too; leave one out",
        ),
    ] {
        assert_eq!(problems(file), told);
    }
    let mut local = cluster(peers(3));
    assert!(NodeFile::read(&local).is_ok());
    local["coordination"] = json!({"type": "local"});
    assert!(problems(local).contains("local serves one node only"));
}

proptest! {
    #[test]
    fn what_the_table_accepts_the_typed_file_holds(file in value(&fields::FILE)) {
        if let Some(sound) = fields::FILE.check(&file, &At::Root, Unknown::Refuse, &mut vec![]) {
            prop_assert!(NodeFile::deserialize(&sound).is_ok(), "{}", sound);
        }
    }

    #[test]
    fn schema_accepts_what_the_table_accepts(file in value(&fields::FILE)) {
        static SCHEMA: LazyLock<jsonschema::Validator> = LazyLock::new(|| jsonschema::validator_for(&schema()).unwrap());
        let mut problems = Vec::new();
        let sound = fields::FILE.check(&file, &At::Root, Unknown::Refuse, &mut problems);
        // A required key with a problem is missing from the sound part.
        let sound = sound.filter(|sound| {
            let mut left = Vec::new();
            fields::FILE.check(sound, &At::Root, Unknown::Refuse, &mut left);
            left.is_empty()
        });
        prop_assert!(sound.is_none_or(|sound| SCHEMA.is_valid(&sound)), "{}", file);
        prop_assert!(NodeFile::read(&file).is_err() || SCHEMA.is_valid(&file), "{}", file);
        if problems.iter().any(|problem| problem.rule.starts_with("unknown key") || problem.rule == "missing") {
            prop_assert!(!SCHEMA.is_valid(&file), "{}", file);
        }
    }
}

#[test]
fn node_file_just_below_each_limit_is_read_and_far_above_refused() {
    use limits::{AUTHOR_BYTES_MAX, ENTRIES_MAX, LABEL_BYTES_MAX, LABELS_MAX};
    type Make = fn(usize) -> Value;
    let files: [(&str, usize, Make); 7] = [
        (
            "node.labels",
            LABELS_MAX,
            |n| json!({"node": {"labels": Value::from_iter((0..n).map(|i| (format!("l{i}"), "v")))}}),
        ),
        ("node.labels.a", LABEL_BYTES_MAX, |n| json!({"node": {"labels": {"a": "v".repeat(n)}}})),
        ("node.roles", ENTRIES_MAX, |n| json!({"node": {"roles": vec!["seats"; n]}})),
        ("stream.urls", ENTRIES_MAX, |n| json!({"stream": {"type": "nats", "urls": vec!["nats://a"; n]}})),
        ("secrets.keys", ENTRIES_MAX, |n| json!({"secrets": {"keys": vec![json!({"id": "k", "material": "m"}); n]}})),
        (
            "api.auth.tokens",
            ENTRIES_MAX,
            |n| json!({"api": {"auth": {"tokens": vec![json!({"id": "a", "token": "t"}); n]}}}),
        ),
        (
            "api.auth.tokens[0].id",
            AUTHOR_BYTES_MAX,
            |n| json!({"api": {"auth": {"tokens": [{"id": "a".repeat(n), "token": "t"}]}}}),
        ),
    ];
    for (path, most, file) in files {
        assert!(NodeFile::read(&file(most)).is_ok(), "{path}");
        let told = problems(file(20 * most));
        assert!(told.starts_with(path) && told.contains(&format!("at most {most} ")) && told.len() < 250, "{told}");
    }
}

/// `~` is expanded by a field's name, so a new path needs such a name.
#[test]
fn every_field_about_a_file_is_a_path() {
    let mut rows = String::new();
    keys(&fields::FILE, "", &mut rows);
    for row in rows.lines() {
        let name = row.split('`').nth(1).unwrap().rsplit('.').next().unwrap();
        let is_about_a_file = ["file with", "file of", "` file", "keeps its data", "The directory of"]
            .iter()
            .any(|words| row.contains(words));
        assert_eq!(prepare::is_path(name), is_about_a_file, "{row}");
    }
}

#[test]
fn table_on_the_reference_page_has_every_key() {
    let page = std::fs::read_to_string(PAGE).unwrap();
    let (before, rest) = page.split_once(HEAD).expect("the table of the node file");
    let (have, after) = rest.split_once("\n\n").expect("text after the table");
    let mut rows = String::new();
    keys(&fields::FILE, "", &mut rows);
    if std::env::var_os("UPDATE").is_some() {
        std::fs::write(PAGE, format!("{before}{HEAD}{rows}\n{after}")).unwrap();
    } else {
        assert!(have == rows.trim_end(), "docs/reference/node-file.md is stale. To write its table anew: {REWRITE}");
    }
}

/// A row for each key that has a value of its own.
fn keys(shape: &Shape, path: &str, rows: &mut String) {
    let Shape::Fields(fields) = shape else { return };
    for field in *fields {
        let path = if path.is_empty() { field.name.to_owned() } else { format!("{path}.{}", field.name) };
        match &field.shape {
            shape @ Shape::Fields(_) => keys(shape, &path, rows),
            Shape::List(of) if matches!(of, Shape::Fields(_)) => keys(of, &format!("{path}[]"), rows),
            shape => {
                let required = if field.required { ", required" } else { "" };
                writeln!(rows, "| `{path}` | {}{required} | {} |", kind(shape), field.about).unwrap();
            }
        }
    }
}
