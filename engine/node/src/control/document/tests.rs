//! The reader's promises, and the body of a revision.

mod any_text;

use serde_json::json;

use super::*;

#[test]
fn json_and_yaml_read_alike() {
    let want = json!({"name": "acme", "cap": 100, "rate": 0.5, "on": true, "list": ["a", null, {"b": -1}]});
    let yaml = "name: acme\ncap: 100\nrate: 0.5\non: true\nlist:\n  - a\n  - null\n  - b: -1\n";
    assert_eq!(read(want.to_string().as_bytes(), Format::Json).unwrap(), want);
    assert_eq!(read(yaml.as_bytes(), Format::Yaml).unwrap(), want);
    assert_eq!(read(want.to_string().as_bytes(), Format::Yaml).unwrap(), want);
}

#[test]
fn duplicate_key_is_refused_with_its_path() {
    for (text, path) in [
        (r#"{"cap":100,"cap":1}"#, "cap"),
        (r#"{"a":{"b":[{"c":{"cap":100,"x":{},"cap":"TOK_SECRET123"}}]}}"#, "a.b[0].c.cap"),
    ] {
        let error = read(text.as_bytes(), Format::Json).unwrap_err();
        assert_eq!((&*error.place, &*error.rule), (path, DUPLICATE));
    }
    let error = read(b"cap: 100\nname: x\ncap: 1\n", Format::Yaml).unwrap_err();
    assert_eq!(error.rule, DUPLICATE);
    assert!(error.place.starts_with("line 3"), "{error}");
}

#[test]
fn broken_text_is_refused_without_quoting_it() {
    let deep = "[".repeat(100_000);
    let bomb = "a: &a [x, x]\nb: &b [*a, *a]\n".to_owned()
        + &(0..40)
            .map(|n| format!("c{n}: &c{n} [*{p}, *{p}]\n", p = if n == 0 { "b".into() } else { format!("c{}", n - 1) }))
            .collect::<String>();
    for text in ["", "{", "{}{}", "{\"a\":TOK_SECRET123}", "{\"a\":\"TOK_SECRET123}", "[1e999]", "{\"a\":1,}", &deep] {
        let error = read(text.as_bytes(), Format::Json).unwrap_err();
        assert!(!error.to_string().contains("TOK"), "{error}");
    }
    for text in ["a: b: TOK_SECRET123", "a: [TOK_SECRET123", "- a\nb: 1", "? [x]\n: 1", &deep, &bomb] {
        let error = read(text.as_bytes(), Format::Yaml).unwrap_err();
        assert!(!error.to_string().contains("TOK"), "{error}");
    }
    assert_eq!(read(b"{\"a\":\"\xff\"}", Format::Json).unwrap_err().place, "line 1, column 7");
}

/// The text of a stored revision is read without the table of fields.
#[test]
fn stored_revision_keeps_its_values() {
    let text = br#"{"$schema":"a","name":"a","budget":{"day":500.000},"roles":{"a":{"title":1}}}"#;
    let content = Content { summary: String::new(), text: Zeroizing::new(text.to_vec()) };
    let want = json!({"$schema": "a", "name": "a", "budget": {"day": 500.0}, "roles": {"a": {"title": 1}}});
    assert_eq!(content.document().unwrap(), want);
    let twice = Content { summary: String::new(), text: Zeroizing::new(br#"{"a":{"b":1,"b":2}}"#.to_vec()) };
    assert_eq!(twice.document().unwrap_err().to_string(), "a.b: duplicate key");
}

#[test]
fn body_keeps_the_document_byte_for_byte() {
    let keyring = Keyring::default();
    let content = Content { summary: "ünï\ncode".into(), text: Zeroizing::new(b"{\"b\": 1,\n \"a\": 2}".to_vec()) };
    assert_eq!(Content::open(&keyring, &content.seal(&keyring).unwrap()).unwrap(), content);
    assert!(matches!(Content::open(&keyring, b"{}"), Err(SealError::Format)));
    assert!(!format!("{content:?}").contains("\"b\""));
}

#[test]
fn text_that_a_hash_cuts_short_gets_a_warning() {
    for (value, warns) in [
        ("Post in #support, and never refund.", true),
        ("Grüße,\n      see #12", true),
        ("#support is yours", true),
        ("Post. # a comment", false),
        ("Post.   #aligned", false),
        ("Write C#.", false),
        ("'Post in #support' #comment", false),
        ("|\n      Post in #support", false),
        ("#comment\n      Post.", false),
    ] {
        let text = format!("name: a\nroles: #all\n  ada:\n    instructions: {value}\n    max_rounds: 3 #few\n");
        let warnings = parse(text.as_bytes(), Syntax::Yaml, Kind::Company).unwrap().warnings(&[]);
        let places: Vec<_> = warnings.iter().map(|warning| (warning.line, &*warning.path)).collect();
        assert_eq!(places, Vec::from_iter(warns.then_some((4, "roles.ada.instructions"))), "{value}");
    }
}
